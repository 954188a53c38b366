//! A cluster whose owners execute their requests.

use basalt_model::command::{ClusterCommand, Init, InstanceCommand, MemberCommand, PoolCommand, VolumeCommand};
use basalt_model::evacuation::{Mode, Order, Task};
use basalt_model::instance::{Instance, Intent, Kind, LiveStage, Phase, Placement, Report, StopMode};
use basalt_model::member::{Health, Member};
use basalt_model::pool::{Pool, PoolStatus};
use basalt_model::port::{Liveness, Load};
use basalt_model::target::PlacementTarget;
use basalt_model::volume::{CustomVolume, Origin};
use basalt_model::{
    ClusterState, Command, Epoch, Generation, InstanceId, InstanceName, MemberName, NodeId, Rejected, Timestamp,
    VolumeId, testing,
};
use basalt_scheduler::{Destinations, choose_move_target, give_up_move, next_evacuation_commands};
use serde_json::{Value, json};

pub(crate) struct Idle;

impl Liveness for Idle {
    fn load(&self, _: NodeId) -> Option<Load> {
        None
    }
}

/// Three members with a pool, a clock, and what the leader remembers.
pub(crate) struct World(pub(crate) ClusterState, pub(crate) u64, pub(crate) Destinations);

pub(crate) const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn member(id: u64) -> Member {
    let mut member = testing::member(NodeId(id), &format!("node{id}"));
    member.announced.cpus = 4;
    member.announced.memory_bytes = 8 << 30;
    member.announced.engine_versions = testing::map(&[("container", "1")]);
    member
}

impl World {
    pub(crate) fn new() -> Self {
        let init = Init { member: member(1), ..testing::init() };
        let mut world = World(ClusterState::default(), 10, Destinations::default());
        world.ok(Command::Cluster(ClusterCommand::Init(Box::new(init))));
        for id in 2..=3 {
            world.0.members.insert(NodeId(id), member(id));
        }
        let status = NODES.map(|id| (id, PoolStatus::Ready { total_bytes: 1 << 40 })).into();
        world.ok(Command::Pool(PoolCommand::Add(Pool { status, ..testing::pool("p") })));
        world.ok(testing::set_default_profile(testing::root_disk("p")));
        world
    }

    pub(crate) fn ok(&mut self, command: Command) {
        self.0.apply(&command).unwrap_or_else(|e| panic!("{command:?}: {e}"));
    }

    /// An instance on a member, running or not.
    pub(crate) fn add(&mut self, name: &str, node: u64, runs: bool, config: Value, devices: Value) -> InstanceId {
        let id = InstanceId(uuid::Uuid::from_u128(self.0.instances.len() as u128 + 1));
        let mut instance = Instance { id, ..testing::instance(name) };
        instance.placement_target = PlacementTarget::Member(MemberName::new(format!("node{node}")).unwrap());
        instance.desired_run.intent = if runs { Intent::Running } else { Intent::Stopped };
        instance.spec.config = serde_json::from_value(config).unwrap();
        instance.spec.devices = serde_json::from_value(devices).unwrap();
        self.ok(Command::Instance(InstanceCommand::Create(Box::new(instance))));
        let place = InstanceCommand::Place { id, node: NodeId(node), epoch: Epoch(1) };
        self.0.apply(&Command::Instance(place)).unwrap();
        self.owners();
        id
    }

    /// A running VM on a member.
    pub(crate) fn add_vm(&mut self, name: &str, node: u64, config: Value) -> InstanceId {
        for node in NODES {
            let drivers = testing::map(&[("container", "1"), ("virtual-machine", "1")]);
            self.0.members.get_mut(&node).unwrap().announced.engine_versions = drivers;
        }
        let id = self.add(name, node, true, config, no());
        self.0.instances.get_mut(&id).unwrap().spec.kind = Kind::VirtualMachine;
        id
    }

    /// A storage volume on a member, and the devices of an instance that has it.
    pub(crate) fn volume(&mut self, (pool, name): (&str, &str), node: u64) -> Value {
        let id = VolumeId(uuid::Uuid::from_u128(self.0.volumes.len() as u128 + 1000));
        let volume = CustomVolume { id, owner: NodeId(node), origin: Origin::Recovered, ..testing::volume(pool, name) };
        self.ok(Command::Volume(VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() }));
        json!({"data": {"type": "disk", "pool": pool, "source": name, "path": "/data"}})
    }

    /// The guest of a running instance has ended by itself, or does what was asked.
    pub(crate) fn report(&mut self, id: InstanceId, phase: Phase) {
        let instance = self.0.instances.get(&id).unwrap();
        let epoch = instance.placement.owner().unwrap().1;
        let request = instance.desired_run.request_number;
        let generation = Generation(1);
        let at = Timestamp(self.1);
        let report =
            Report { epoch, generation, phase, is_root_created: true, request_number: request, reason: None, at };
        self.ok(Command::Instance(InstanceCommand::Report { id, report }));
    }

    pub(crate) fn pause(&mut self, id: InstanceId) {
        let intent = Intent::Frozen;
        let stop = StopMode::default();
        let at = Timestamp(self.1);
        self.ok(Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop_mode: stop, at }));
        self.report_paused_migration(id, Some(true));
        self.report(id, Phase::Frozen);
    }

    /// Records what the owner finds when it pauses a guest.
    pub(crate) fn report_paused_migration(&mut self, id: InstanceId, migrates: Option<bool>) {
        let (_, epoch) = self.0.instances.get(&id).unwrap().placement.owner().unwrap();
        let set = [("volatile.vm.migrates_paused".to_owned(), migrates.map(|value| value.to_string()))].into();
        self.ok(Command::Instance(InstanceCommand::SetVolatile { id, epoch, changes: set }));
    }

    pub(crate) fn get(&self, name: &str) -> &Instance {
        self.0.instances.values().find(|i| i.name == InstanceName::new(name).unwrap()).unwrap()
    }

    pub(crate) fn order(&mut self, node: u64, task: Task) {
        self.1 += 1;
        let order = Order { task, ordered_at: Timestamp(self.1) };
        self.ok(Command::Member(MemberCommand::OrderEvacuationOrRestore {
            id: NodeId(node),
            order,
            planned_members: Default::default(),
        }));
    }

    /// Each owner executes its requests; instances named `stubborn` stop only by force, `lost…` cannot be moved,
    /// `unstartable` ones start only on `node1`, and `stiff` ones stay paused elsewhere. The target of
    /// `interrupted` restarts in the cutover of every other move.
    pub(crate) fn owners(&mut self) {
        let all: Vec<Instance> = self.0.instances.values().cloned().collect();
        let is_up = |instance: &Instance| instance.placement.owner().is_none_or(|(node, _)| self.0.is_online(node));
        let all: Vec<Instance> = all.into_iter().filter(is_up).collect();
        for instance in all {
            let id = instance.id;
            let name = instance.name.as_str();
            let command = match &instance.placement {
                Placement::Moving(m) if name.starts_with("lost") => {
                    InstanceCommand::AbortMove { id, target_epoch: m.target_epoch, reason: "no space".into() }
                }
                Placement::Moving(m)
                    if name == "interrupted"
                        && m.stage() == Some(LiveStage::Stopped)
                        && m.target_epoch.0.is_multiple_of(2) =>
                {
                    let reason = basalt_model::reason::TARGET_RESTARTED.into();
                    InstanceCommand::AbortMove { id, target_epoch: m.target_epoch, reason }
                }
                Placement::Moving(m) => match m.to {
                    Some(_) => match m.stage().filter(|stage| !stage.can_commit()) {
                        Some(now) => {
                            let stage = match (now, instance.desired_run.intent) {
                                (LiveStage::Copying, Intent::Frozen) => LiveStage::Paused,
                                (LiveStage::Copying, _) => LiveStage::Stopping,
                                (LiveStage::Paused, _) => LiveStage::Sent,
                                _ => LiveStage::Stopped,
                            };
                            InstanceCommand::AdvanceMove { id, target_epoch: m.target_epoch, stage }
                        }
                        None => InstanceCommand::CommitMove { id, target_epoch: m.target_epoch, at: Timestamp(self.1) },
                    },
                    None => match choose_move_target(&self.0, &Idle, &instance).unwrap() {
                        Ok(node) => InstanceCommand::AssignMove { id, target_epoch: m.target_epoch, node },
                        Err(why) => InstanceCommand::AbortMove {
                            id,
                            target_epoch: m.target_epoch,
                            reason: why.to_string().into(),
                        },
                    },
                },
                Placement::On { node, epoch } if !instance.is_settled() => {
                    let (phase, reason) = match instance.desired_run.intent {
                        Intent::Running if name.starts_with("unstartable") && *node != NodeId(1) => {
                            (Phase::Stopped, Some("no such init".into()))
                        }
                        Intent::Running if name.starts_with("stiff") && *node != NodeId(1) => {
                            (Phase::Frozen, Some("no such bridge".into()))
                        }
                        Intent::Running => (Phase::Running, None),
                        Intent::Frozen => (Phase::Frozen, None),
                        _ if name.starts_with("stubborn")
                            && !instance.desired_run.stop_mode.force
                            && instance.has_root_volume() =>
                        {
                            (Phase::Running, Some("it does not listen".into()))
                        }
                        _ => (Phase::Stopped, None),
                    };
                    let request = instance.desired_run.request_number;
                    let at = Timestamp(self.1);
                    let generation = Generation(1);
                    let report = Report {
                        epoch: *epoch,
                        generation,
                        phase,
                        is_root_created: true,
                        request_number: request,
                        reason,
                        at,
                    };
                    InstanceCommand::Report { id, report }
                }
                Placement::On { .. } | Placement::Unplaced { .. } => continue,
            };
            self.0.apply(&Command::Instance(command)).unwrap();
        }
    }

    /// The steps that are planned now.
    pub(crate) fn steps(&mut self) -> Vec<Command> {
        self.1 += 1;
        next_evacuation_commands(&self.0, &Idle, &mut self.2, Timestamp(self.1))
    }

    /// Takes these steps. What has changed since the plan may refuse one.
    pub(crate) fn plan(&mut self) {
        for command in self.steps() {
            let _ = self.0.apply(&command);
        }
    }

    pub(crate) fn set_health(&mut self, node: u64, health: Health) {
        self.ok(Command::Member(MemberCommand::SetHealth { id: NodeId(node), health }));
    }

    /// Evacuates a member until an instance is copied while it runs.
    pub(crate) fn copy(&mut self, node: u64, name: &str) {
        self.order(node, Task::Evacuate(Mode::PerInstance));
        while self.get(name).placement.current_move().is_none() {
            self.plan();
        }
        assert_eq!(self.get(name).placement.current_move().unwrap().stage(), Some(LiveStage::Copying));
    }

    /// Works until no member is being emptied or filled. Every second step is planned twice, as two leaders would.
    pub(crate) fn work(&mut self) {
        for round in 0..100 {
            let commands = self.steps();
            for _ in 0..=round % 2 {
                for command in &commands {
                    match self.0.apply(command) {
                        Ok(()) | Err(Rejected::Busy(_) | Rejected::Stale(_) | Rejected::Changed { .. }) => {}
                        Err(why) => {
                            let Command::Instance(
                                InstanceCommand::Move { id, .. } | InstanceCommand::MoveRunning { id, .. },
                            ) = command
                            else {
                                panic!("{why}")
                            };
                            let up = give_up_move(&self.0, *id, &why.to_string(), Timestamp(self.1)).unwrap();
                            self.0.apply(&up).unwrap();
                        }
                    }
                }
            }
            self.owners();
            if self.0.members.values().all(|m| m.evacuation_order.is_none()) {
                return;
            }
        }
        panic!("it never ends: {:?}", self.0.instances.values().map(|i| &i.pending).collect::<Vec<_>>());
    }

    pub(crate) fn at(&self, name: &str) -> (u64, bool) {
        let instance = self.get(name);
        (instance.placement.owner().unwrap().0.0, instance.phase() == Some(Phase::Running))
    }

    pub(crate) fn failed(&self, name: &str) -> Option<&str> {
        self.get(name).pending.evacuation.as_ref()?.failure.as_deref()
    }
}

pub(crate) fn no() -> Value {
    json!({})
}
