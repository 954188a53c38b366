//! Two members with an instance, and the commands of its user and its owner.

use basalt_model::command::{ClusterCommand, Init, InstanceCommand, PoolCommand, SnapshotCommand};
use basalt_model::instance::{CopyOf, Instance, Intent, MovePlan, Origin, Phase, Report, StopMode};
use basalt_model::member::Member;
use basalt_model::target::PlacementTarget;
use basalt_model::{
    ClusterState, Command, Epoch, Generation, InstanceId, NodeId, Rejected, SnapshotId, SnapshotName, Timestamp,
    invariant, testing,
};
use uuid::Uuid;

pub(crate) const A: NodeId = NodeId(1);
pub(crate) const B: NodeId = NodeId(2);

pub(crate) fn member(id: NodeId) -> Member {
    let mut member = testing::member(id, &format!("node{id}"));
    member.announced.feature_level = 2;
    member
}

/// Two members, two pools, and an instance `a` that is made and stopped on the first.
pub(crate) struct World(pub(crate) ClusterState);

impl World {
    pub(crate) fn new() -> Self {
        let init = Init { member: member(A), ..testing::init() };
        let mut world = World(ClusterState::default());
        world.ok(Command::Cluster(ClusterCommand::Init(Box::new(init))));
        world.0.members.insert(B, member(B));
        world.0.next_node_id = 3;
        for pool in ["p", "q"] {
            world.ok(Command::Pool(PoolCommand::Add(testing::pool(pool))));
        }
        world.ok(testing::set_default_profile(testing::root_disk("p")));
        world.create("a", Origin::Empty);
        world.report(id("a"), 1, 0);
        world
    }

    pub(crate) fn ok(&mut self, command: Command) {
        self.0.apply(&command).unwrap_or_else(|e| panic!("{command:?}: {e}"));
        assert_eq!(invariant::check(&self.0), Vec::<String>::new(), "{command:?}");
    }

    pub(crate) fn refused(&mut self, command: Command) -> Rejected {
        let before = self.0.clone();
        let why = self.0.apply(&command).unwrap_err();
        assert_eq!(self.0, before, "{command:?}");
        why
    }

    pub(crate) fn busy(&mut self, command: Command, because: &str) {
        let why = self.refused(command.clone());
        assert!(matches!(why, Rejected::Busy(_)) && why.to_string().contains(because), "{command:?}: {why}");
    }

    pub(crate) fn create(&mut self, name: &str, origin: Origin) {
        self.ok(Command::Instance(create(name, origin)));
        self.ok(Command::Instance(InstanceCommand::Place { id: id(name), node: A, epoch: Epoch(1) }));
    }

    pub(crate) fn report(&mut self, id: InstanceId, epoch: u64, request: u64) {
        self.notify(id, epoch, Phase::Stopped, request);
    }

    /// The first owner reports the phase of `a` after a request.
    pub(crate) fn phase(&mut self, phase: Phase, request: u64) {
        self.notify(id("a"), 1, phase, request);
    }

    fn notify(&mut self, id: InstanceId, epoch: u64, phase: Phase, request: u64) {
        let report = Report {
            epoch: Epoch(epoch),
            generation: Generation(1),
            phase,
            is_root_created: true,
            request_number: request,
            reason: None,
            at: Timestamp(request + 1),
        };
        self.ok(Command::Instance(InstanceCommand::Report { id, report }));
    }

    pub(crate) fn snapshot(&mut self, number: u128) {
        self.ok(take(number));
        self.ok(taken(number));
    }

    pub(crate) fn get(&self, name: &str) -> &Instance {
        self.0.instances.get(&id(name)).unwrap()
    }

    pub(crate) fn plan(&self) -> MovePlan {
        let found = self.get("a").clone();
        MovePlan { placement_target: PlacementTarget::Any, project: found.project, name: found.name, spec: found.spec }
    }

    pub(crate) fn relocate(&self, to: NodeId, plan: MovePlan) -> Command {
        Command::Instance(InstanceCommand::Move {
            id: id("a"),
            to: Some(to),
            plan: Box::new(plan),
            expected_generation: None,
        })
    }
}

pub(crate) fn id(name: &str) -> InstanceId {
    InstanceId(Uuid::from_u128(u128::from(name.as_bytes()[0])))
}

pub(crate) fn shot(number: u128) -> SnapshotId {
    SnapshotId(Uuid::from_u128(number))
}

pub(crate) fn create(name: &str, origin: Origin) -> InstanceCommand {
    let mut instance = Instance { id: id(name), ..testing::instance(name) };
    instance.spec.origin = origin;
    InstanceCommand::Create(Box::new(instance))
}

pub(crate) fn take(number: u128) -> Command {
    let name = SnapshotName::new(format!("s{number}")).unwrap();
    let at = Timestamp(5);
    let instance = id("a");
    let id = shot(number);
    Command::Snapshot(SnapshotCommand::Create { instance, id, name, at, expires_at: Timestamp::NEVER })
}

pub(crate) fn taken(number: u128) -> Command {
    Command::Snapshot(SnapshotCommand::Taken { instance: id("a"), id: shot(number), epoch: Epoch(1), size: 1 })
}

pub(crate) fn remove(number: u128) -> Command {
    Command::Snapshot(SnapshotCommand::Delete { instance: id("a"), id: shot(number) })
}

pub(crate) fn forget(number: u128) -> Command {
    Command::Snapshot(SnapshotCommand::Forget { instance: id("a"), id: shot(number), epoch: Epoch(1) })
}

pub(crate) fn run(intent: Intent) -> Command {
    let stop = StopMode::default();
    Command::Instance(InstanceCommand::SetRun {
        id: id("a"),
        intent,
        restart: false,
        stop_mode: stop,
        at: Timestamp(1),
    })
}

pub(crate) fn restore(world: &World, number: u128) -> Command {
    let spec = Box::new(world.get("a").spec.clone());
    let stop = StopMode::default();
    Command::Instance(InstanceCommand::Restore { id: id("a"), snapshot: shot(number), spec, stop_mode: stop })
}

pub(crate) fn landed(target_epoch: u64) -> Command {
    Command::Instance(InstanceCommand::CommitMove { id: id("a"), target_epoch: Epoch(target_epoch), at: Timestamp(9) })
}

pub(crate) fn abort(target_epoch: u64) -> Command {
    let reason = "no space".into();
    Command::Instance(InstanceCommand::AbortMove { id: id("a"), target_epoch: Epoch(target_epoch), reason })
}

pub(crate) fn copy_of_a(snapshots: &[(u128, u128)], point: Option<u128>) -> Origin {
    let snapshots = snapshots.iter().map(|(old, new)| (shot(*old), shot(*new))).collect();
    Origin::Copy(Box::new(CopyOf { source: id("a"), source_snapshot: point.map(shot), snapshot_id_pairs: snapshots }))
}
