//! Storage volumes of users: made, changed, attached to guests, and removed.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use basalt_driver::State;
use basalt_driver::fake::Op;
use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::{Intent, Kind, Phase};
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{Content, CopyOf, CustomVolume, Origin, Report, Stage, Work};
use basalt_model::{
    Cluster, Command, Epoch, InstanceId, SnapshotId, SnapshotName, Timestamp, VolumeId, snapshot, testing,
};
use basalt_storage::{NewVolume, shift, supports_idmap_mounts};
use uuid::Uuid;

use crate::agent::bed::{ME, Node, volume};

impl Node {
    pub(crate) fn manage(&self, command: VolumeCommand) {
        self.cluster.apply(&Command::Volume(command)).unwrap();
    }

    /// Creates a volume, and waits until it is there.
    pub(crate) async fn made(&self, volume: CustomVolume, snapshots: Vec<Snapshot<VolumeSpec>>) -> VolumeId {
        let id = volume.id;
        self.manage(VolumeCommand::Create { volume: Box::new(volume), snapshots });
        let stage = self.until(|view| {
            let stage = view.volumes.get(&id)?.stage.clone();
            (stage != Stage::Pending).then_some(stage)
        });
        assert_eq!(stage.await, Stage::Ready);
        id
    }

    /// Waits until nothing is left of a deleted volume.
    async fn removed(&self, id: VolumeId) {
        self.until(|view| view.volumes.get(&id).is_none().then_some(())).await;
        assert!(!self.holds(id));
    }

    /// Whether a pool has anything of the volume.
    pub(crate) fn holds(&self, id: VolumeId) -> bool {
        volume(self.dir.path(), InstanceId(id.0))
    }

    /// Replaces the content of a volume. Returns why that fails, if it does.
    pub(crate) async fn job(&self, id: VolumeId, work: Work) -> Option<String> {
        self.manage(VolumeCommand::BeginJob { id, work, snapshots: Vec::new(), obsolete_snapshots: Vec::new() });
        self.until(|view| view.volumes.get(&id).filter(|v| v.job.work.is_none()).map(|v| v.job.failure.clone())).await
    }

    /// Returns the directory with the files of a volume.
    pub(crate) fn files(&self, pool: &str, id: VolumeId) -> PathBuf {
        self.root_in(pool, InstanceId(id.0))
    }

    pub(crate) async fn snapshot_of(&self, id: VolumeId) -> SnapshotId {
        let taken = record(id, snapshot::Stage::Pending);
        let key = (id, taken.id);
        self.manage(VolumeCommand::AddSnapshot(Box::new(taken)));
        let stage = self.until(|view| {
            let stage = view.volume_snapshots.get(&key)?.stage.clone();
            (stage != snapshot::Stage::Pending).then_some(stage)
        });
        assert_eq!(stage.await, snapshot::Stage::Ready);
        key.1
    }

    /// Gives an instance these devices of its own, and waits until its guest has them.
    pub(crate) async fn change(&self, id: InstanceId, devices: &[(&str, &[(&str, &str)])]) {
        let mut spec = self.cluster.view().instances.get(&id).unwrap().spec.clone();
        spec.devices = devices.iter().map(|(name, device)| ((*name).to_owned(), testing::map(device))).collect();
        self.propose(InstanceCommand::UpdateSpec { id, expected_generation: None, spec: Box::new(spec) });
        self.until(|view| {
            let instance = view.instances.get(&id)?;
            let follows = instance.report.as_ref().is_some_and(|report| report.generation >= instance.generation);
            (follows || !instance.is_running_or_frozen()).then_some(())
        })
        .await;
    }
}

pub(crate) fn record(volume: VolumeId, stage: snapshot::Stage) -> Snapshot<VolumeSpec> {
    Snapshot {
        id: SnapshotId(Uuid::now_v7()),
        volume,
        name: SnapshotName::new("s0").unwrap(),
        spec: VolumeSpec { description: String::new(), config: BTreeMap::new() },
        created_at: Timestamp(1),
        expires_at: Timestamp::NEVER,
        stage,
        size: 0,
    }
}

/// Waits for something that the cluster's state does not show.
pub(crate) async fn soon(is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), waiting).await.expect("it came true in time");
}

pub(crate) const DATA: &[(&str, &str)] = &[("type", "disk"), ("pool", "default"), ("source", "data"), ("path", "/srv")];
pub(crate) const DISK: &[(&str, &str)] = &[("type", "disk"), ("pool", "default"), ("source", "disk")];

#[tokio::test]
async fn a_volume_from_creation_to_removal() {
    let node = Node::begin().await;
    let config = testing::map(&[("initial.mode", "750")]);
    let id = node.made(CustomVolume { config, ..testing::volume("default", "data") }, Vec::new()).await;
    assert_eq!(node.files("default", id).metadata().unwrap().mode() & 0o7777, 0o750);
    let diary = || node.files("default", id).join("diary");
    std::fs::write(diary(), "then").unwrap();
    let snapshot = node.snapshot_of(id).await;
    std::fs::write(diary(), "now").unwrap();
    assert_eq!(node.job(id, Work::Restore(snapshot)).await, None);
    assert_eq!(std::fs::read_to_string(diary()).unwrap(), "then");
    node.manage(VolumeCommand::DeleteSnapshot { volume: id, id: snapshot });
    node.until(|view| view.volume_snapshots.is_empty().then_some(())).await;
    node.manage(VolumeCommand::Delete { id });
    node.removed(id).await;
}

#[tokio::test]
async fn a_moved_volume_takes_everything_along_and_leaves_nothing() {
    let node = Node::begin().await;
    let id = node.made(testing::volume("default", "data"), Vec::new()).await;
    std::fs::write(node.files("default", id).join("diary"), "then").unwrap();
    let old = node.snapshot_of(id).await;
    std::fs::write(node.files("default", id).join("diary"), "now").unwrap();
    let moved = testing::volume("other", "moved");
    let new = record(moved.id, snapshot::Stage::Receiving);
    let taken = new.id;
    let copy =
        CopyOf { source: id, source_snapshot: None, snapshot_id_pairs: vec![(old, taken)], replaces_source: true };
    let moved = node.made(CustomVolume { origin: Origin::Copy(Box::new(copy)), ..moved }, vec![new]).await;
    node.removed(id).await;
    let diary = || std::fs::read_to_string(node.files("other", moved).join("diary")).unwrap();
    assert_eq!(diary(), "now");
    assert_eq!(node.job(moved, Work::Restore(taken)).await, None);
    assert_eq!(diary(), "then");
}

#[tokio::test]
async fn what_was_deleted_meanwhile_goes_and_what_nobody_knows_stays() {
    let mut node = Node::begin().await;
    let id = node.made(testing::volume("default", "data"), Vec::new()).await;
    let forgotten = node.made(testing::volume("default", "old"), Vec::new()).await;
    node.kill_agent().await;
    node.manage(VolumeCommand::Delete { id });
    // As after this member was removed by force, and has come back.
    node.manage(VolumeCommand::Delete { id: forgotten });
    node.manage(VolumeCommand::Report { id: forgotten, epoch: Epoch(1), report: Report::Gone });
    let store = node.store().await;
    let stranger = NewVolume::custom(VolumeId(Uuid::new_v4()), Epoch(1), Content::Files, None);
    store.volumes.ensure(&stranger, basalt_storage::Origin::Empty).await.unwrap();
    node.start_agent();
    node.removed(id).await;
    soon(|| !node.holds(forgotten)).await;
    assert!(node.holds(stranger.id));
}

#[tokio::test]
async fn a_volume_can_be_deleted_while_its_pool_is_lost() {
    let mut node = Node::begin().await;
    let id = node.made(testing::volume("other", "data"), Vec::new()).await;
    let pool = node.dir.path().join("storage-pools/other");
    let aside = node.dir.path().join("aside");
    node.kill_agent().await;
    std::fs::rename(&pool, &aside).unwrap();
    node.start_agent();
    node.manage(VolumeCommand::Delete { id });
    node.removed(id).await;
    // Its disk was only unmounted.
    node.kill_agent().await;
    std::fs::rename(&aside, &pool).unwrap();
    assert!(node.holds(id));
    node.start_agent();
    soon(|| !node.holds(id)).await;
}

/// It looks like the root volume of an instance that does not exist.
#[tokio::test]
async fn a_volume_with_a_damaged_stamp_stays() {
    let mut node = Node::begin().await;
    let id = node.made(testing::volume("default", "data"), Vec::new()).await;
    std::fs::write(node.files("default", id).with_file_name("volume.json"), "").unwrap();
    // The second time, the agent has looked at all that there was the first time.
    for name in ["old1", "old2"] {
        node.kill_agent().await;
        let old = node.create(name);
        node.run(old, Intent::Deleted);
        node.propose(InstanceCommand::Forget { id: old, epoch: Epoch(1) });
        let root = NewVolume::root(old, Epoch(1), Content::Files, None);
        node.store().await.volumes.ensure(&root, basalt_storage::Origin::Empty).await.unwrap();
        node.start_agent();
        soon(|| !volume(node.dir.path(), old)).await;
    }
    assert!(node.holds(id));
}

#[tokio::test]
async fn guests_gain_and_lose_a_volume_while_they_run() {
    let node = Node::begin().await;
    let id = node.made(testing::volume("default", "data"), Vec::new()).await;
    std::fs::create_dir(node.files("default", id).join("sub")).unwrap();
    let snapshot = node.snapshot_of(id).await;
    let guests = ["c1", "c2"].map(|name| node.create(name));
    for guest in guests {
        node.run(guest, Intent::Running);
        assert_eq!(node.settled(guest).await, (Phase::Running, None));
        let part = [DATA, &[("source", "data/sub"), ("path", "/sub")]].concat();
        node.change(guest, &[("all", DATA), ("part", &part[..])]).await;
        let disks = node.host.disks(guest).unwrap();
        assert_eq!(
            (&disks["all"], &disks["part"]),
            (&node.files("default", id), &node.files("default", id).join("sub"))
        );
    }
    let restore = VolumeCommand::BeginJob {
        id,
        work: Work::Restore(snapshot),
        snapshots: Vec::new(),
        obsolete_snapshots: Vec::new(),
    };
    assert!(node.cluster.apply(&Command::Volume(restore)).is_err(), "guests use it");
    for guest in guests {
        node.change(guest, &[]).await;
        assert!(node.host.disks(guest).unwrap().is_empty());
    }
    assert_eq!(node.job(id, Work::Restore(snapshot)).await, None);
}

#[tokio::test]
async fn a_guest_gains_and_loses_the_volume_of_a_profile() {
    let node = Node::begin().await;
    node.made(testing::volume("default", "data"), Vec::new()).await;
    let guest = node.create("c1");
    node.run(guest, Intent::Running);
    assert_eq!(node.settled(guest).await, (Phase::Running, None));
    for has_volume in [true, false] {
        let mut devices = testing::root_disk("default");
        devices.extend(has_volume.then(|| ("data".to_owned(), testing::map(DATA))));
        node.cluster.apply(&testing::set_default_profile(devices)).unwrap();
        soon(|| node.host.disks(guest).unwrap().contains_key("data") == has_volume).await;
    }
}

/// The files have the ids of a guest on disk. Their file system may have got id-mapped mounts since, with an update.
#[tokio::test]
async fn files_get_the_owners_that_the_guest_needs() {
    if !nix::unistd::geteuid().is_root() {
        return basalt_facility::skip(module_path!(), "owners can only be set by root");
    }
    let node = Node::begin().await;
    let id = node.made(testing::volume("default", "data"), Vec::new()).await;
    let files = node.files("default", id);
    shift::shift(&files, 1_700_000_000, 65_536).await.unwrap();
    let guest = node.create("c1");
    node.settled(guest).await;
    node.change(guest, &[("data", DATA)]).await;
    node.run(guest, Intent::Running);
    assert_eq!(node.settled(guest).await, (Phase::Running, None));
    let own = node.cluster.view().instances.get(&guest).unwrap().spec.config["volatile.idmap.base"].parse().unwrap();
    let needed = if supports_idmap_mounts(&files).unwrap() { 0 } else { own };
    assert_eq!(files.metadata().unwrap().uid(), needed);
}

#[tokio::test]
async fn only_a_required_volume_has_to_be_there() {
    let node = Node::begin().await;
    let id = node.made(testing::volume("default", "data"), Vec::new()).await;
    let guest = node.create("c1");
    assert_eq!(node.settled(guest).await, (Phase::Stopped, None));
    node.change(guest, &[("data", DATA)]).await;
    std::fs::remove_dir_all(node.files("default", id).parent().unwrap()).unwrap();
    node.run(guest, Intent::Running);
    let (phase, reason) = node.settled(guest).await;
    let reason = reason.unwrap();
    assert_eq!(phase, Phase::Failed);
    assert!(reason.starts_with("device data: storage volume data is missing from storage pool default"), "{reason}");
    node.change(guest, &[("data", &[DATA, &[("required", "false")]].concat()[..])]).await;
    node.run(guest, Intent::Running);
    assert_eq!(node.settled(guest).await, (Phase::Running, None));
}

#[tokio::test]
async fn no_guest_loses_a_volume_because_its_pool_is_closed() {
    let mut node = Node::begin().await;
    node.made(testing::volume("other", "data"), Vec::new()).await;
    let guest = node.create("c1");
    node.settled(guest).await;
    let optional = [DATA, &[("pool", "other"), ("required", "false")]].concat();
    node.change(guest, &[("data", &optional[..])]).await;
    node.run(guest, Intent::Running);
    assert_eq!(node.settled(guest).await, (Phase::Running, None));
    node.kill_agent().await;
    let pool = node.dir.path().join("storage-pools/other");
    std::fs::rename(&pool, node.dir.path().join("aside")).unwrap();
    std::fs::write(&pool, "no directory").unwrap();
    node.start_agent();
    let more = [("type", "disk"), ("source", "/"), ("path", "/host")];
    node.change(guest, &[("data", &optional[..]), ("more", &more[..])]).await;
    let report = node.cluster.view().instances.get(&guest).unwrap().report.clone().unwrap();
    let reason = report.reason_text().unwrap_or_default();
    assert!(report.phase == Phase::Running && reason.contains("device data: storage pool other is not"), "{reason}");
}

/// Starts a VM that has a 1 MiB volume as a disk.
pub(crate) async fn vm_with_disk(node: &Node) -> (InstanceId, VolumeId) {
    let config = testing::map(&[("size", "1MiB")]);
    let disk = CustomVolume { content: Content::Block, config, ..testing::volume("default", "disk") };
    let id = node.made(disk, Vec::new()).await;
    let mut vm = testing::instance("v1");
    vm.spec.kind = Kind::VirtualMachine;
    vm.spec.devices = [("more".to_owned(), testing::map(DISK))].into();
    let guest = vm.id;
    node.propose(InstanceCommand::Create(Box::new(vm)));
    node.propose(InstanceCommand::Place { id: guest, node: ME, epoch: Epoch(1) });
    node.run(guest, Intent::Running);
    assert_eq!(node.settled(guest).await, (Phase::Running, None));
    (guest, id)
}

/// Plain directories copy a disk bit by bit.
#[tokio::test]
async fn a_vm_pauses_while_its_disk_is_copied_and_learns_that_it_has_grown() {
    let node = Node::begin().await;
    let (guest, id) = vm_with_disk(&node).await;
    let source = node.vms.disks(guest).unwrap()["more"].clone();
    assert_eq!(source.metadata().unwrap().len(), 1 << 20);

    let calls = |op| node.vms.call_count(guest, op).unwrap();
    node.snapshot_of(id).await;
    assert_eq!((calls(Op::Pause), calls(Op::Resume)), (1, 1));
    assert_eq!(node.cluster.view().instances.get(&guest).unwrap().phase(), Some(Phase::Running));

    let before = calls(Op::Prepare);
    let description = String::new();
    let config = testing::map(&[("size", "2MiB")]);
    node.manage(VolumeCommand::Update { id, expected_generation: None, description, config });
    soon(|| calls(Op::Prepare) > before).await;
    assert_eq!(source.metadata().unwrap().len(), 2 << 20, "the disk has grown before");
}

#[tokio::test]
async fn a_vm_that_was_left_paused_resumes() {
    let mut node = Node::begin().await;
    let (guest, id) = vm_with_disk(&node).await;
    let is = |node: &Node, state| node.vms.guests().unwrap().iter().any(|found| found.state == state);
    node.vms.set_delay(Op::Resume, Duration::from_secs(3600));
    let taken = record(id, snapshot::Stage::Pending);
    let snapshot = taken.id;
    node.manage(VolumeCommand::AddSnapshot(Box::new(taken)));
    soon(|| is(&node, State::Frozen)).await;
    node.kill_agent().await;
    node.vms.set_delay(Op::Resume, Duration::ZERO);
    // So nobody copies the disk again.
    node.manage(VolumeCommand::DeleteSnapshot { volume: id, id: snapshot });
    node.start_agent();
    soon(|| is(&node, State::Running)).await;
    assert_eq!(node.settled(guest).await, (Phase::Running, None));
}

/// Requests a snapshot of an instance with its one volume. Returns the snapshot of each.
fn request_group(node: &Node, instance: InstanceId) -> [(VolumeId, SnapshotId); 2] {
    let id = SnapshotId(Uuid::now_v7());
    let at = Timestamp(1);
    let expires_at = Timestamp::NEVER;
    let name = SnapshotName::new(id.to_string()).unwrap();
    node.ask(basalt_model::command::SnapshotCommand::CreateWithVolumes { instance, id, name, at, expires_at });
    [(instance.into(), id), node.cluster.view().snapshot_group_volumes(instance, id)[0].key()]
}

#[tokio::test]
async fn a_vm_pauses_once_for_a_snapshot_group() {
    let node = Node::begin().await;
    let (guest, _) = vm_with_disk(&node).await;
    let [root, disk] = request_group(&node, guest);
    assert_eq!(node.stage(guest, root.1).await, Some(snapshot::Stage::Ready));
    assert!(node.cluster.view().volume_snapshots.get(&disk).unwrap().is_ready());
    assert_eq!([Op::Pause, Op::Resume].map(|op| node.vms.call_count(guest, op).unwrap()), [1, 1]);
}

#[tokio::test]
async fn an_interrupted_snapshot_group_never_mixes_two_moments() {
    let mut node = Node::begin().await;
    let data = node.made(testing::volume("default", "data"), Vec::new()).await;
    let guest = node.create("c1");
    node.settled(guest).await;
    node.change(guest, &[("data", DATA)]).await;
    let files = [node.root(guest), node.files("default", data)].map(|directory| directory.join("record"));
    let write = |text: &str| files.iter().for_each(|file| std::fs::write(file, text).unwrap());
    for (taken, expected) in [(0..1, "after"), (1..2, "after"), (0..2, "before")] {
        node.kill_agent().await;
        write("before");
        let group = request_group(&node, guest);
        for (volume, snapshot) in &group[taken.clone()] {
            node.store().await.snapshots.take(*volume, *snapshot).await.unwrap();
        }
        write("after");
        node.start_agent();
        assert_eq!(node.stage(guest, group[0].1).await, Some(snapshot::Stage::Ready));
        write("later");
        assert_eq!(node.job(data, Work::Restore(group[1].1)).await, None);
        node.restore(guest, group[0].1);
        node.settled(guest).await;
        assert_eq!(files.each_ref().map(|file| std::fs::read_to_string(file).unwrap()), [expected; 2], "{taken:?}");
    }
}
