//! Members are emptied and filled again, by the planner alone: each step is applied, and homes do what is asked of them.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failure here is a failure of the test")]

use basalt_model::command::{
    ClusterCommand, Init, InstanceCommand, MemberCommand, NetworkCommand, PoolCommand, VolumeCommand,
};
use basalt_model::evacuation::{MARK, Mode, Order, Stage, Task};
use basalt_model::instance::{Instance, Intent, Kind, LiveStage, MovePlan, Phase, Placement, Report, StopMode};
use basalt_model::member::{Duty, Health, Member};
use basalt_model::network::{Network, NetworkKind};
use basalt_model::pool::{Pool, PoolStatus};
use basalt_model::port::{Liveness, Load};
use basalt_model::target::Target;
use basalt_model::testing;
use basalt_model::volume::{Origin, Volume};
use basalt_model::{
    ClusterState, Command, Epoch, Generation, InstanceId, InstanceName, MemberName, NetworkName, NodeId, Rejected,
    Timestamp, VolumeId,
};
use basalt_scheduler::{Destinations, Guest, evacuations, forecast, forecast_return, give_up_move, next_home};
use serde_json::{Value, json};

struct Idle;

impl Liveness for Idle {
    fn load(&self, _: NodeId) -> Option<Load> {
        None
    }
}

/// Three members with a pool, a clock, and what the leader remembers.
struct World(ClusterState, u64, Destinations);

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

fn member(id: u64) -> Member {
    let mut member = testing::member(NodeId(id), &format!("node{id}"));
    member.announced.cpus = 4;
    member.announced.memory = 8 << 30;
    member.announced.drivers = testing::map(&[("container", "1")]);
    member
}

impl World {
    fn new() -> Self {
        let init = Init { member: member(1), ..testing::init() };
        let mut world = World(ClusterState::default(), 10, Destinations::default());
        world.ok(Command::Cluster(ClusterCommand::Init(Box::new(init))));
        for id in 2..=3 {
            world.0.members.insert(NodeId(id), member(id));
        }
        let status = NODES.map(|id| (id, PoolStatus::Ready { total: 1 << 40 })).into();
        world.ok(Command::Pool(PoolCommand::Add(Pool { status, ..testing::pool("p") })));
        world.ok(testing::set_default_profile(testing::root_disk("p")));
        world
    }

    fn ok(&mut self, command: Command) {
        self.0.apply(&command).unwrap_or_else(|e| panic!("{command:?}: {e}"));
    }

    /// An instance on a member, running or not.
    #[expect(clippy::too_many_arguments, reason = "all in which the instances of these tests differ")]
    fn add(&mut self, name: &str, node: u64, runs: bool, config: Value, devices: Value) -> InstanceId {
        let id = InstanceId(uuid::Uuid::from_u128(self.0.instances.len() as u128 + 1));
        let mut instance = Instance { id, ..testing::instance(name) };
        instance.target = Target::Member(MemberName::new(format!("node{node}")).unwrap());
        instance.run.intent = if runs { Intent::Running } else { Intent::Stopped };
        instance.spec.config = serde_json::from_value(config).unwrap();
        instance.spec.devices = serde_json::from_value(devices).unwrap();
        self.ok(Command::Instance(InstanceCommand::Create(Box::new(instance))));
        let place = InstanceCommand::Place { id, node: NodeId(node), epoch: Epoch(1) };
        self.0.apply(&Command::Instance(place)).unwrap();
        self.homes();
        id
    }

    /// A storage volume on a member, and the devices of an instance that has it.
    fn volume(&mut self, (pool, name): (&str, &str), node: u64) -> Value {
        let id = VolumeId(uuid::Uuid::from_u128(self.0.volumes.len() as u128 + 1000));
        let volume = Volume { id, home: NodeId(node), origin: Origin::Recovered, ..testing::volume(pool, name) };
        self.ok(Command::Volume(VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() }));
        json!({"data": {"type": "disk", "pool": pool, "source": name, "path": "/data"}})
    }

    /// The guest of a running instance has ended by itself, or does what was asked.
    fn report(&mut self, id: InstanceId, phase: Phase) {
        let instance = self.0.instances.get(&id).unwrap();
        let (epoch, request) = (instance.placement.home().unwrap().1, instance.run.request);
        let (generation, at) = (Generation(1), Timestamp(self.1));
        let report = Report { epoch, generation, phase, made: true, request, reason: None, at };
        self.ok(Command::Instance(InstanceCommand::Report { id, report }));
    }

    fn pause(&mut self, id: InstanceId) {
        let (intent, stop, at) = (Intent::Frozen, StopMode::default(), Timestamp(self.1));
        self.ok(Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop, at }));
        self.report(id, Phase::Frozen);
    }

    fn get(&self, name: &str) -> &Instance {
        self.0.instances.values().find(|i| i.name == InstanceName::new(name).unwrap()).unwrap()
    }

    fn order(&mut self, node: u64, task: Task) {
        self.1 += 1;
        let order = Order { task, at: Timestamp(self.1) };
        self.0.apply(&Command::Member(MemberCommand::Order { id: NodeId(node), order })).unwrap();
    }

    /// Each home does what is asked of it; those called `stubborn` stop by force only, `lost…` cannot be moved,
    /// `unstartable` ones do not start but at `node1`, and `stiff` ones stay paused elsewhere.
    fn homes(&mut self) {
        let all: Vec<Instance> = self.0.instances.values().cloned().collect();
        let is_up = |instance: &Instance| instance.placement.home().is_none_or(|(node, _)| self.0.online(node));
        let all: Vec<Instance> = all.into_iter().filter(is_up).collect();
        for instance in all {
            let (id, name) = (instance.id, instance.name.as_str());
            let command = match &instance.placement {
                Placement::Moving(m) if name.starts_with("lost") => {
                    InstanceCommand::AbortMove { id, target_epoch: m.target_epoch, reason: "no space".into() }
                }
                Placement::Moving(m) => match m.to {
                    Some(_) => match m.stage().filter(|stage| !stage.is_last()) {
                        Some(now) => {
                            let stage =
                                if now == LiveStage::Copying { LiveStage::Stopping } else { LiveStage::Stopped };
                            InstanceCommand::AdvanceMove { id, target_epoch: m.target_epoch, stage }
                        }
                        None => InstanceCommand::CommitMove { id, target_epoch: m.target_epoch, at: Timestamp(self.1) },
                    },
                    None => match next_home(&self.0, &Idle, &instance).unwrap() {
                        Ok(node) => InstanceCommand::AssignMove { id, target_epoch: m.target_epoch, node },
                        Err(reason) => InstanceCommand::AbortMove { id, target_epoch: m.target_epoch, reason },
                    },
                },
                Placement::On { node, epoch } if !instance.settled() => {
                    let (phase, reason) = match instance.run.intent {
                        Intent::Running if name.starts_with("unstartable") && *node != NodeId(1) => {
                            (Phase::Stopped, Some("no such init".to_owned()))
                        }
                        Intent::Running if name.starts_with("stiff") && *node != NodeId(1) => {
                            (Phase::Frozen, Some("no such bridge".to_owned()))
                        }
                        Intent::Running => (Phase::Running, None),
                        _ if name.starts_with("stubborn") && !instance.run.stop.force && instance.made() => {
                            (Phase::Running, Some("it does not listen".to_owned()))
                        }
                        _ => (Phase::Stopped, None),
                    };
                    let (request, at) = (instance.run.request, Timestamp(self.1));
                    let generation = Generation(1);
                    let report = Report { epoch: *epoch, generation, phase, made: true, request, reason, at };
                    InstanceCommand::Report { id, report }
                }
                Placement::On { .. } | Placement::Unplaced { .. } => continue,
            };
            self.0.apply(&Command::Instance(command)).unwrap();
        }
    }

    /// The steps that are planned now.
    fn steps(&mut self) -> Vec<Command> {
        self.1 += 1;
        evacuations(&self.0, &Idle, &mut self.2, Timestamp(self.1))
    }

    /// Takes these steps. What has changed since the plan may refuse one.
    fn plan(&mut self) {
        for command in self.steps() {
            let _ = self.0.apply(&command);
        }
    }

    fn set_health(&mut self, node: u64, health: Health) {
        self.ok(Command::Member(MemberCommand::SetHealth { id: NodeId(node), health }));
    }

    /// Evacuates a member until an instance is copied while it runs.
    fn copy(&mut self, node: u64, name: &str) {
        self.order(node, Task::Evacuate(Mode::Own));
        while self.get(name).placement.moving().is_none() {
            self.plan();
        }
        assert_eq!(self.get(name).placement.moving().unwrap().stage(), Some(LiveStage::Copying));
    }

    /// Works until no member is being emptied or filled. Every second step is planned twice, as two leaders would.
    fn work(&mut self) {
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
            self.homes();
            if self.0.members.values().all(|m| m.order.is_none()) {
                return;
            }
        }
        panic!("it never ends: {:?}", self.0.instances.values().map(|i| &i.pending).collect::<Vec<_>>());
    }

    fn at(&self, name: &str) -> (u64, bool) {
        let instance = self.get(name);
        (instance.placement.home().unwrap().0.0, instance.phase() == Some(Phase::Running))
    }

    fn failed(&self, name: &str) -> Option<&str> {
        self.get(name).pending.evacuation.as_ref()?.failed.as_deref()
    }
}

fn no() -> Value {
    json!({})
}

#[test]
fn what_can_move_moves_and_comes_back() {
    let mut world = World::new();
    world.add("runs", 1, true, no(), no());
    world.add("rests", 1, false, no(), no());
    world.add("stubborn", 1, true, json!({"cluster.evacuate": "migrate"}), no());
    world.add("other", 2, true, no(), no());
    let folder = json!({"srv": {"type": "disk", "source": "/srv", "path": "/srv"}});
    world.add("bound", 1, true, no(), folder.clone());
    let of_machines = json!({"data": {"type": "disk", "source": "/dev/sdb"}});
    world.add("free", 1, true, no(), of_machines);
    world.add("kept", 1, true, json!({"cluster.evacuate": "stop"}), no());
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    assert_eq!(world.0.members.get(&NodeId(1)).unwrap().duty, Duty::Evacuated);
    for (name, runs) in [("runs", true), ("rests", false), ("stubborn", true), ("free", true)] {
        let (home, running) = world.at(name);
        assert!(home != 1 && running == runs, "{name} is on {home}, running: {running}");
        assert_eq!(world.get(name).spec.config.get(MARK).map(String::as_str), Some("node1"));
    }
    assert_eq!((world.at("bound"), world.at("kept"), world.at("other")), ((1, false), (1, false), (2, true)));
    world.order(1, Task::Restore);
    world.work();
    let wanted = [("runs", true), ("rests", false), ("stubborn", true), ("bound", true), ("kept", true)];
    for (name, runs) in wanted {
        assert_eq!(world.at(name), (1, runs), "{name}");
        assert_eq!(
            (world.get(name).spec.config.get(MARK), &world.get(name).pending.evacuation),
            (None, &None),
            "{name}"
        );
        assert_eq!(world.get(name).target, Target::Member(MemberName::new("node1").unwrap()), "{name}");
    }
}

#[test]
fn volumes_leave_and_come_back_with_their_instances() {
    let mut world = World::new();
    let status = [(NodeId(1), PoolStatus::Ready { total: 1 << 40 })].into();
    world.ok(Command::Pool(PoolCommand::Add(Pool { status, ..testing::pool("q") })));
    let [data, logs, common, apart] =
        [("p", "data"), ("p", "logs"), ("p", "common"), ("q", "apart")].map(|volume| world.volume(volume, 1));
    world.volume(("p", "data"), 2);
    world.add("runs", 1, true, no(), data);
    world.add("rests", 1, false, no(), logs);
    let shares = world.add("shares", 1, true, no(), common.clone());
    world.add("too", 1, true, no(), common);
    let alone = world.add("alone", 1, true, no(), apart);
    let why =
        |all: &[basalt_scheduler::Forecast], id| all.iter().find(|told| told.id == id).unwrap().why.clone().unwrap();
    let told = forecast(&world.0, &Idle, NodeId(1), Mode::Own);
    assert!(why(&told, shares).contains("storage volume common is also used by instance too"), "{told:?}");
    assert!(why(&told, alone).contains("cannot take storage volume apart: storage pool q is not ready"), "{told:?}");
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    assert_eq!((world.at("runs"), world.at("shares"), world.at("alone")), ((3, true), (1, false), (1, false)));
    let homes = |world: &World| -> Vec<u64> { world.0.volumes.values().map(|volume| volume.home.0).collect() };
    assert_eq!(homes(&world), [3, world.at("rests").0, 1, 1, 2]);
    assert_ne!(world.at("rests").0, 1);
    // Its name has been taken meanwhile.
    world.volume(("p", "logs"), 1);
    let told = forecast_return(&world.0, NodeId(1));
    assert!(why(&told, world.get("rests").id).contains("node1 has another storage volume logs"), "{told:?}");
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((world.at("runs"), homes(&world)[0]), ((1, true), 1));
    assert!(world.failed("rests").unwrap().contains("node1 has another storage volume logs"));
}

#[test]
fn a_forecast_comes_true() {
    let mut world = World::new();
    let folder = json!({"srv": {"type": "disk", "source": "/srv", "path": "/srv"}});
    for (name, runs, config, devices) in [
        ("runs", true, no(), no()),
        ("rests", false, no(), no()),
        ("bound", true, no(), folder.clone()),
        ("kept", true, json!({"cluster.evacuate": "stop"}), no()),
        ("held", true, json!({"cluster.evacuate": "migrate"}), folder),
    ] {
        world.add(name, 1, runs, config, devices);
    }
    world.add("other", 2, true, no(), no());
    let told = forecast(&world.0, &Idle, NodeId(1), Mode::Own);
    assert_eq!(told.len(), 5);
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    for told in told {
        let name = world.0.instances.get(&told.id).unwrap().name.clone();
        let (home, runs) = world.at(name.as_str());
        assert_eq!(told.to.is_some(), home != 1, "{name}");
        let expected = match told.guest {
            Guest::RunsOn => true,
            Guest::Stops => told.to.is_some(),
            Guest::Down => false,
        };
        assert_eq!(runs, expected, "{name}: {told:?}");
        let is_bound = ["bound", "held"].contains(&name.as_str());
        assert_eq!(told.why.is_some_and(|why| why.contains("srv")), is_bound, "{name}");
    }
}

#[test]
fn a_restore_is_foretold() {
    let mut world = World::new();
    world.add("away", 1, true, no(), no());
    world.add("rests", 1, false, no(), no());
    world.add("kept", 1, true, json!({"cluster.evacuate": "stop"}), no());
    world.add("other", 2, true, no(), no());
    assert_eq!(forecast_return(&world.0, NodeId(1)), []);
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    let told = forecast_return(&world.0, NodeId(1));
    assert_eq!(told.len(), 3, "{told:?}");
    let of = |name: &str| told.iter().find(|told| told.id == world.get(name).id).unwrap();
    assert_eq!((of("away").to, of("away").guest), (Some(NodeId(1)), Guest::RunsOn));
    assert_eq!((of("rests").to, of("rests").guest), (Some(NodeId(1)), Guest::Down));
    assert_eq!((of("kept").to, of("kept").why.as_deref()), (None, Some("it starts again")));
    let (home, _) = world.at("away");
    world.set_health(home, Health::Offline { since: Timestamp(world.1) });
    let told = forecast_return(&world.0, NodeId(1));
    let away = told.iter().find(|told| told.id == world.get("away").id).unwrap();
    assert!(away.to.is_none() && away.why.as_ref().is_some_and(|why| why.contains("offline")), "{away:?}");
}

#[test]
fn an_evacuation_keeps_to_its_forecast_while_it_can() {
    for (memory, home) in [("1GiB", 2), ("7GiB", 3)] {
        let mut world = World::new();
        world.add("a", 1, true, json!({"limits.memory": "2GiB"}), no());
        assert_eq!(forecast(&world.0, &Idle, NodeId(1), Mode::Own)[0].to, Some(NodeId(2)));
        world.order(1, Task::Evacuate(Mode::Own));
        world.steps();
        // The third member would be the better choice now.
        world.add("late", 2, true, json!({"limits.memory": memory}), no());
        world.work();
        assert_eq!(world.at("a"), (home, true), "{memory}");
    }
}

#[test]
fn a_forecast_says_that_machines_may_have_to_restart() {
    let mut world = World::new();
    let [container, machine] = ["container", "machine"].map(|name| world.add(name, 1, true, no(), no()));
    world.0.instances.get_mut(&machine).unwrap().spec.kind = Kind::VirtualMachine;
    for node in NODES {
        let drivers = testing::map(&[("container", "1"), ("virtual-machine", "1")]);
        world.0.members.get_mut(&node).unwrap().announced.drivers = drivers;
    }
    let told = forecast(&world.0, &Idle, NodeId(1), Mode::Own);
    for (id, may_restart) in [(container, false), (machine, true)] {
        let told = told.iter().find(|told| told.id == id).unwrap();
        assert!(told.to.is_some() && told.guest == Guest::RunsOn, "{told:?}");
        assert_eq!(told.why.as_ref().is_some_and(|why| why.contains("started again")), may_restart, "{told:?}");
    }
}

#[test]
fn a_forecast_says_that_what_is_paused_will_run() {
    let mut world = World::new();
    let folder = json!({"srv": {"type": "disk", "source": "/srv", "path": "/srv"}});
    for (name, devices) in [("free", no()), ("bound", folder)] {
        let id = world.add(name, 1, true, no(), devices);
        world.pause(id);
    }
    let told = forecast(&world.0, &Idle, NodeId(1), Mode::Own);
    assert_eq!(told.len(), 2);
    for told in told {
        assert!(told.guest == Guest::Stops && told.why.as_ref().is_some_and(|why| why.contains("paused")), "{told:?}");
    }
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    let (home, runs) = world.at("free");
    assert!(home != 1 && runs, "it is on {home}, running: {runs}");
    assert_eq!(world.at("bound"), (1, false));
    world.order(1, Task::Restore);
    world.work();
    assert_eq!(["free", "bound"].map(|name| world.at(name)), [(1, true); 2]);
}

#[test]
fn a_forecast_does_not_promise_the_same_memory_twice() {
    let mut world = World::new();
    let memory = |size: &str| json!({"limits.memory": size});
    world.add("full", 2, true, memory("6GiB"), no());
    let first = world.add("first", 1, true, memory("5GiB"), no());
    let second = world.add("second", 1, true, memory("5GiB"), no());
    let told = forecast(&world.0, &Idle, NodeId(1), Mode::Migrate);
    assert_eq!((told[0].id, told[0].to, told[0].guest), (first, Some(NodeId(3)), Guest::RunsOn));
    assert_eq!((told[1].id, told[1].to, told[1].guest), (second, None, Guest::RunsOn));
    assert!(told[1].why.as_ref().unwrap().contains("not enough memory"), "{told:?}");
}

#[test]
fn a_forecast_knows_of_standby_copies() {
    let mut world = World::new();
    let id = world.add("a", 1, true, no(), no());
    let to = |world: &World| forecast(&world.0, &Idle, NodeId(1), Mode::Own)[0].to;
    assert_eq!(to(&world), Some(NodeId(2)));
    world.0.standbys.insert(id, [NodeId(3)].into());
    assert_eq!(to(&world), Some(NodeId(3)));
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    assert_eq!(world.at("a"), (3, true));
}

#[test]
fn guests_have_the_time_to_shut_down_that_is_configured() {
    let mut world = World::new();
    world.add("usual", 1, true, no(), no());
    world.add("slow", 1, true, json!({"boot.host_shutdown_timeout": "120"}), no());
    world.order(1, Task::Evacuate(Mode::Stop));
    for command in world.steps() {
        world.0.apply(&command).unwrap();
    }
    let patience = |name: &str| (world.get(name).run.intent, world.get(name).run.stop.timeout_secs);
    assert_eq!(patience("usual"), (Intent::Stopped, Some(30)));
    assert_eq!(patience("slow"), (Intent::Stopped, Some(120)));
}

#[test]
fn what_cannot_move_runs_on_when_it_was_to_move_and_is_named() {
    let mut world = World::new();
    let folder = json!({"srv": {"type": "disk", "source": "/srv", "path": "/srv"}});
    world.add("bound", 1, true, no(), folder);
    world.add("big", 1, true, json!({"limits.memory": "7GiB"}), no());
    for node in [2, 3] {
        world.add(&format!("full-{node}"), node, true, json!({"limits.memory": "6GiB"}), no());
    }
    world.add("lost", 1, true, no(), no());
    world.order(1, Task::Evacuate(Mode::Migrate));
    world.work();
    assert_eq!((world.at("bound"), world.at("big")), ((1, true), (1, true)));
    assert!(world.failed("bound").unwrap().contains("srv"));
    assert!(world.failed("big").unwrap().contains("not enough memory"));
    assert_eq!((world.at("lost"), world.failed("lost")), ((1, true), Some("no space")));
    world.order(1, Task::Restore);
    world.work();
    for name in ["bound", "big", "lost"] {
        assert_eq!((world.at(name), world.failed(name)), ((1, true), None), "{name}");
    }
}

#[test]
fn orders_that_cross_end_well() {
    let mut world = World::new();
    world.add("a", 1, true, no(), no());
    // Called off before anything has happened, in the middle, and once it has left.
    for steps in 0..8 {
        world.order(1, Task::Evacuate(Mode::Own));
        for _ in 0..steps {
            world.plan();
            world.homes();
        }
        world.order(1, Task::Restore);
        world.work();
        assert_eq!((world.at("a"), &world.get("a").pending.evacuation), ((1, true), &None), "after {steps} steps");
    }
    // Driven from member to member, it comes back to where it belongs.
    for node in [1, 2] {
        world.order(node, Task::Evacuate(Mode::Own));
        world.work();
    }
    assert_eq!(world.at("a"), (3, true));
    world.order(2, Task::Restore);
    world.work();
    assert_eq!(world.at("a"), (3, true));
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((world.at("a"), &world.get("a").pending.evacuation), ((1, true), &None));
}

#[test]
fn what_still_runs_on_a_restored_member_stays_there() {
    let mut world = World::new();
    world.add("a", 1, true, no(), no());
    let home = |world: &World| world.get("a").placement.home().unwrap();
    let first = home(&world);
    world.copy(1, "a");
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((home(&world), world.at("a").1, &world.get("a").pending.evacuation), (first, true, &None));
    // The same on a member where it is only a guest.
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    let second = home(&world);
    world.copy(second.0.0, "a");
    world.order(second.0.0, Task::Restore);
    world.work();
    while world.get("a").pending.evacuation.as_ref().unwrap().under_way() {
        world.plan();
    }
    assert_eq!((home(&world), world.at("a").1, world.failed("a")), (second, true, None));
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((world.at("a"), &world.get("a").pending.evacuation), ((1, true), &None));
}

#[test]
fn what_is_still_copied_from_a_restored_member_stays_there() {
    let mut world = World::new();
    world.add("a", 1, false, no(), no());
    let home = world.get("a").placement.home();
    world.order(1, Task::Evacuate(Mode::Own));
    while world.get("a").placement.moving().is_none() {
        world.plan();
    }
    world.order(1, Task::Restore);
    world.work();
    assert_eq!((world.get("a").placement.home(), &world.get("a").pending.evacuation), (home, &None));
}

/// They are stopped and moved, or run on, and their member goes offline at different moments of that.
#[test]
fn a_restore_ends_without_what_is_on_an_offline_member() {
    for steps in 0..4 {
        let mut world = World::new();
        for (name, runs) in [("runs", true), ("paused", true), ("rests", false)] {
            world.add(name, 1, runs, no(), no());
        }
        for node in [3, 1] {
            world.order(node, Task::Evacuate(Mode::Own));
            world.work();
        }
        let paused = world.get("paused").id;
        world.pause(paused);
        world.order(1, Task::Restore);
        for _ in 0..steps {
            world.plan();
        }
        world.set_health(2, Health::Offline { since: Timestamp(world.1) });
        world.work();
        for name in ["runs", "paused", "rests"] {
            assert_eq!(world.at(name).0, 2, "{name} after {steps} steps");
            assert_eq!(world.failed(name), Some("it is on node2, which is offline"), "{name} after {steps} steps");
        }
        world.set_health(2, Health::Online);
        world.homes();
        world.order(1, Task::Restore);
        world.work();
        assert_eq!(["runs", "paused", "rests"].map(|name| world.at(name)), [(1, true), (1, true), (1, false)]);
    }
}

#[test]
fn a_restore_does_not_wait_for_an_evacuation_that_waits_for_its_member() {
    let mut world = World::new();
    world.add("a", 1, true, no(), no());
    for node in [3, 1] {
        world.order(node, Task::Evacuate(Mode::Own));
        world.work();
    }
    world.order(2, Task::Evacuate(Mode::Own));
    world.plan();
    world.set_health(2, Health::Offline { since: Timestamp(world.1) });
    world.order(1, Task::Restore);
    for _ in 0..10 {
        world.plan();
    }
    let order = |world: &World, node| world.0.members.get(&NodeId(node)).unwrap().order;
    assert!(order(&world, 1).is_none() && order(&world, 2).is_some());
    assert_eq!((world.at("a").0, world.failed("a")), (2, Some("it is on node2, which is offline")));
    assert!(world.steps().is_empty(), "nobody fights for it");
    world.set_health(2, Health::Online);
    world.work();
    assert_eq!(world.at("a"), (1, true));
}

#[test]
fn one_that_is_moved_by_its_user_as_soon_as_it_is_back_belongs_there() {
    let mut world = World::new();
    let id = world.add("a", 1, false, no(), no());
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    world.order(1, Task::Restore);
    while world.get("a").pending.evacuation.as_ref().is_none_or(|evacuation| evacuation.stage != Stage::Arrived) {
        world.plan();
        if world.get("a").placement.moving().is_some() {
            world.homes();
        }
    }
    assert_eq!(world.at("a").0, 1);
    let Instance { project, name, spec, target, .. } = world.get("a").clone();
    let plan = Box::new(MovePlan { target, project, name, spec });
    let away = InstanceCommand::Move { id, to: Some(NodeId(2)), plan, expect: None };
    world.0.apply(&Command::Instance(away)).unwrap();
    world.homes();
    world.work();
    assert_eq!((world.at("a").0, &world.get("a").pending.evacuation), (2, &None));
}

#[test]
fn what_had_ended_by_itself_stays_so() {
    let mut world = World::new();
    for (name, way) in [("kept", "stop"), ("moved", "migrate")] {
        let id = world.add(name, 1, true, json!({"cluster.evacuate": way}), no());
        world.report(id, Phase::Stopped);
    }
    for task in [Task::Evacuate(Mode::Own), Task::Restore] {
        world.order(1, task);
        world.work();
    }
    for name in ["kept", "moved"] {
        assert_eq!((world.at(name), &world.get(name).pending.evacuation), ((1, false), &None), "{name}");
    }
}

#[test]
fn what_ends_by_itself_before_it_is_stopped_stays_so() {
    for is_copied in [false, true] {
        let mut world = World::new();
        let id = world.add("a", 1, true, no(), no());
        if is_copied {
            world.copy(1, "a");
        } else {
            world.order(1, Task::Evacuate(Mode::Own));
            world.plan();
            assert!(world.get("a").pending.evacuation.as_ref().unwrap().moves_away());
        }
        world.report(id, Phase::Stopped);
        world.work();
        let (home, runs) = world.at("a");
        assert!(home != 1 && !runs && world.failed("a").is_none(), "it is on {home}, running: {runs}");
        world.order(1, Task::Restore);
        world.work();
        assert_eq!((world.at("a"), &world.get("a").pending.evacuation), ((1, false), &None));
    }
}

#[test]
fn a_managed_bridge_is_on_every_member_however_it_is_named() {
    let mut world = World::new();
    let lab = Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge);
    world.ok(Command::Network(NetworkCommand::Add(lab)));
    for (name, bridge) in [("free", "lab"), ("bound", "br0")] {
        let nic = json!({"eth0": {"type": "nic", "nictype": "bridged", "parent": bridge}});
        world.add(name, 1, true, no(), nic);
    }
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    let (home, runs) = world.at("free");
    assert!(home != 1 && runs, "it is on {home}, running: {runs}");
    assert_eq!(world.at("bound"), (1, false));
}

#[test]
fn what_does_not_start_and_what_has_nowhere_to_return_to() {
    let mut world = World::new();
    world.add("unstartable", 1, true, no(), no());
    world.add("stiff", 1, true, no(), no());
    world.add("a", 1, true, no(), no());
    world.order(1, Task::Evacuate(Mode::Own));
    world.work();
    assert_eq!((world.at("unstartable").1, world.failed("unstartable")), (false, Some("no such init")));
    assert_eq!((world.at("stiff").1, world.failed("stiff")), (false, Some("no such bridge")));
    world.0.apply(&Command::Member(MemberCommand::Remove { id: NodeId(1), force: true })).unwrap();
    for command in world.steps() {
        world.0.apply(&command).unwrap();
    }
    assert_eq!((&world.get("a").pending.evacuation, world.at("a").1), (&None, true));
}

#[test]
fn few_are_under_way_at_a_time() {
    for (config, few) in [(&[][..], 8), (&[("cluster.evacuation_parallelism", "3")], 3)] {
        let mut world = World::new();
        world.0.config = testing::map(config);
        for at in 0..20 {
            world.add(&format!("web-{at}"), 1, true, no(), no());
        }
        world.order(1, Task::Evacuate(Mode::Stop));
        for command in world.steps() {
            world.0.apply(&command).unwrap();
        }
        let under_way = world.0.instances.values().filter(|i| i.pending.evacuation.is_some()).count();
        assert_eq!(under_way, few);
        assert!(world.steps().is_empty());
        world.work();
        assert!(world.0.instances.values().all(|i| i.phase() == Some(Phase::Stopped)));
    }
}
