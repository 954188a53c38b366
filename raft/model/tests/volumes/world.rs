//! A small cluster, and the commands of its users and members.

use std::collections::BTreeMap;

use basalt_model::command::{ClusterCommand, InstanceCommand, PoolCommand, ProfileCommand, VolumeCommand};
use basalt_model::instance::{self, Config, Instance, Intent, Phase, StopMode};
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::testing::{self, map};
use basalt_model::volume::{CustomVolume, Report, Stage, Work};
use basalt_model::{
    ClusterState, Command, Epoch, InstanceId, NodeId, PoolName, ProfileName, ProjectName, Rejected, SnapshotId,
    SnapshotName, Timestamp, VolumeId, VolumeName, invariant, snapshot,
};
use uuid::Uuid;

pub(crate) const A: NodeId = NodeId(1);
pub(crate) const B: NodeId = NodeId(2);

/// Two members, the pools `p` and `q`, and an instance `a` that is made and stopped on the first member.
pub(crate) struct World(pub(crate) ClusterState);

impl World {
    pub(crate) fn new() -> Self {
        let mut world = World(ClusterState::default());
        world.ok(Command::Cluster(ClusterCommand::Init(Box::new(testing::init()))));
        world.0.members.insert(B, testing::member(B, "node2"));
        world.0.next_node_id = 3;
        for pool in ["p", "q"] {
            world.ok(Command::Pool(PoolCommand::Add(testing::pool(pool))));
        }
        world.ok(testing::set_default_profile(testing::root_disk("p")));
        world.place("a", A);
        world
    }

    pub(crate) fn ok(&mut self, command: Command) {
        self.0.apply(&command).unwrap_or_else(|e| panic!("{command:?}: {e}"));
        assert_eq!(invariant::check(&self.0), Vec::<String>::new(), "{command:?}");
    }

    pub(crate) fn refused(&mut self, command: Command) -> Rejected {
        let before = self.0.clone();
        let why = self.0.apply(&command).expect_err(&format!("{command:?}"));
        assert_eq!(self.0, before, "{command:?}");
        why
    }

    pub(crate) fn busy(&mut self, command: Command, because: &str) {
        let why = self.refused(command.clone());
        assert!(matches!(why, Rejected::Busy(_)) && why.to_string().contains(because), "{command:?}: {why}");
    }

    /// Creates an instance that is made and stopped.
    pub(crate) fn place(&mut self, name: &str, node: NodeId) {
        let new = testing::instance(name);
        let id = new.id;
        self.ok(Command::Instance(InstanceCommand::Create(Box::new(new))));
        self.ok(Command::Instance(InstanceCommand::Place { id, node, epoch: Epoch(1) }));
        self.settle(name);
    }

    /// The owner has brought the instance to its desired state.
    pub(crate) fn settle(&mut self, name: &str) {
        let found = self.get(name);
        let report = instance::Report {
            epoch: found.placement.owner().unwrap().1,
            generation: found.generation,
            phase: if found.desired_run.intent == Intent::Running { Phase::Running } else { Phase::Stopped },
            is_root_created: true,
            request_number: found.desired_run.request_number,
            reason: None,
            at: Timestamp(found.desired_run.request_number + 1),
        };
        let id = found.id;
        self.ok(Command::Instance(InstanceCommand::Report { id, report }));
    }

    /// Creates a volume that is ready.
    pub(crate) fn made(&mut self, volume: CustomVolume) {
        let id = volume.id.0.as_u128();
        self.ok(create(volume, &[]));
        self.ok(report(id, Report::Ready));
    }

    pub(crate) fn taken(&mut self, volume: u128, number: u128) {
        self.ok(Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot(volume, number)))));
        self.ok(report(volume, Report::SnapshotTaken { snapshot: shot(number), size: 1 }));
    }

    pub(crate) fn get(&self, name: &str) -> &Instance {
        self.0.instances.get(&testing::instance(name).id).unwrap()
    }

    pub(crate) fn volume(&self, number: u128) -> &CustomVolume {
        self.0.volumes.get(&id(number)).unwrap()
    }

    pub(crate) fn stage(&self, number: u128) -> &Stage {
        &self.volume(number).stage
    }

    /// What the device `data` of the instance is.
    pub(crate) fn source(&self, name: &str) -> &str {
        &self.get(name).spec.devices["data"]["source"]
    }

    /// Gives the instance a device `data`, or takes it away.
    pub(crate) fn attach(&self, name: &str, device: Option<&[(&str, &str)]>) -> Command {
        let mut spec = self.get(name).spec.clone();
        match device {
            Some(device) => spec.devices.insert("data".into(), map(device)),
            None => spec.devices.remove("data"),
        };
        let id = self.get(name).id;
        Command::Instance(InstanceCommand::UpdateSpec { id, expected_generation: None, spec: Box::new(spec) })
    }
}

pub(crate) fn id(number: u128) -> VolumeId {
    VolumeId(Uuid::from_u128(number))
}

pub(crate) fn shot(number: u128) -> SnapshotId {
    SnapshotId(Uuid::from_u128(number))
}

pub(crate) fn name(text: &str) -> VolumeName {
    VolumeName::new(text).unwrap()
}

pub(crate) fn pool(text: &str) -> PoolName {
    PoolName::new(text).unwrap()
}

/// An empty file system in pool `p` of the first member.
pub(crate) fn volume(number: u128, called: &str) -> CustomVolume {
    CustomVolume { id: id(number), ..testing::volume("p", called) }
}

/// A snapshot, named after its number.
pub(crate) fn snapshot(volume: u128, number: u128) -> Snapshot<VolumeSpec> {
    Snapshot {
        id: shot(number),
        volume: id(volume),
        name: SnapshotName::new(format!("s{number}")).unwrap(),
        spec: VolumeSpec { description: String::new(), config: Config::new() },
        created_at: Timestamp(5),
        expires_at: Timestamp::NEVER,
        stage: snapshot::Stage::Pending,
        size: 0,
    }
}

/// The device of a file system.
pub(crate) fn mount(source: &str) -> [(&str, &str); 4] {
    [("type", "disk"), ("path", "/mnt"), ("pool", "p"), ("source", source)]
}

pub(crate) fn create(volume: CustomVolume, snapshots: &[Snapshot<VolumeSpec>]) -> Command {
    Command::Volume(VolumeCommand::Create { volume: Box::new(volume), snapshots: snapshots.to_vec() })
}

pub(crate) fn update(number: u128, config: &[(&str, &str)]) -> Command {
    let id = id(number);
    let description = String::new();
    let config = map(config);
    Command::Volume(VolumeCommand::Update { id, expected_generation: None, description, config })
}

pub(crate) fn rename(number: u128, to: &str) -> Command {
    Command::Volume(VolumeCommand::Rename { id: id(number), name: name(to) })
}

pub(crate) fn begin(number: u128, work: Work, snapshots: &[Snapshot<VolumeSpec>]) -> Command {
    Command::Volume(VolumeCommand::BeginJob {
        id: id(number),
        work,
        snapshots: snapshots.to_vec(),
        obsolete_snapshots: Vec::new(),
    })
}

pub(crate) fn delete(number: u128) -> Command {
    Command::Volume(VolumeCommand::Delete { id: id(number) })
}

pub(crate) fn forget(volume: u128, number: u128) -> Command {
    Command::Volume(VolumeCommand::DeleteSnapshot { volume: id(volume), id: shot(number) })
}

pub(crate) fn report(number: u128, report: Report) -> Command {
    Command::Volume(VolumeCommand::Report { id: id(number), epoch: Epoch(1), report })
}

pub(crate) fn run(name: &str, intent: Intent) -> Command {
    let id: InstanceId = testing::instance(name).id;
    let stop = StopMode::default();
    Command::Instance(InstanceCommand::SetRun { id, intent, restart: false, stop_mode: stop, at: Timestamp(1) })
}

/// Gives the default profile a root disk, and this device as `shared`.
pub(crate) fn profile(device: Option<&[(&str, &str)]>) -> Command {
    let mut devices = testing::root_disk("p");
    devices.extend(device.map(|device| ("shared".to_owned(), map(device))));
    Command::Profile(ProfileCommand::Update {
        project: ProjectName::default_project(),
        name: ProfileName::default_profile(),
        expected_generation: None,
        description: String::new(),
        config: BTreeMap::new(),
        devices,
    })
}
