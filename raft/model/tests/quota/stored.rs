//! Images, standby copies, snapshots and backups count.

use basalt_model::command::{BackupCommand, ImageCommand, SnapshotCommand, VolumeCommand};
use basalt_model::image::Image;
use basalt_model::level::LEVEL_10;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{CopyOf, CustomVolume, Origin, Report, Work};
use basalt_model::{BackupName, SnapshotId, SnapshotName, Timestamp, instance, snapshot};

use super::*;

pub(super) const ROOT: [(&str, &str); 4] = [("type", "disk"), ("path", "/"), ("pool", "default"), ("size", "10MiB")];
const OWN_IMAGES: (&str, &str) = ("features.images", "true");

fn image(digit: &str, mebibytes: u64) -> Image {
    Image { project: p(), size: mebibytes << 20, ..testing::image(digit) }
}

fn add(image: Image) -> Command {
    Command::Image(ImageCommand::Add(Box::new(image)))
}

pub(super) fn volume(name: &str) -> CustomVolume {
    CustomVolume { project: p(), config: map(&[("size", "5MiB")]), ..testing::volume("default", name) }
}

fn report(volume: &CustomVolume, report: Report) -> Command {
    Command::Volume(VolumeCommand::Report { id: volume.id, epoch: volume.epoch, report })
}

pub(super) fn made(state: &mut ClusterState, name: &str) -> CustomVolume {
    let volume = volume(name);
    state.apply(&with_snapshots(&volume, Vec::new())).unwrap();
    state.apply(&report(&volume, Report::Ready)).unwrap();
    volume
}

pub(super) fn with_snapshots(volume: &CustomVolume, snapshots: Vec<Snapshot<VolumeSpec>>) -> Command {
    Command::Volume(VolumeCommand::Create { volume: Box::new(volume.clone()), snapshots })
}

pub(super) fn snapshot(volume: &CustomVolume, number: u128) -> Snapshot<VolumeSpec> {
    Snapshot {
        id: SnapshotId(Uuid::from_u128(number)),
        volume: volume.id,
        name: SnapshotName::new(format!("s{number}")).unwrap(),
        spec: VolumeSpec { description: String::new(), config: map(&[]) },
        created_at: Timestamp(5),
        expires_at: Timestamp::NEVER,
        stage: snapshot::Stage::Pending,
        size: 0,
    }
}

#[test]
fn images_count_as_disk_space_and_on_their_own() {
    let mut state = begun(LEVEL_10);
    state.apply(&profile(&[], &ROOT)).unwrap();
    state.apply(&bound(&[OWN_IMAGES, ("limits.disk", "40MiB"), ("limits.images", "35MiB")])).unwrap();
    state.apply(&add(image("a", 25))).unwrap();
    refused(&mut state, &add(image("b", 11)), "limits.images", &["35MiB", "36MiB"]);
    state.apply(&create(1, &[])).unwrap();
    refused(&mut state, &add(image("b", 6)), "limits.disk", &["40MiB", "41MiB"]);
    refused(&mut state, &create(2, &[]), "limits.disk", &["45MiB", "images"]);
}

#[test]
fn a_shared_image_counts_for_the_tenant_that_added_it() {
    let mut state = begun(LEVEL_10);
    state.apply(&bound(&[("limits.images", "3MiB")])).unwrap();
    let shared =
        |digit| Image { project: ProjectName::default_project(), tenant_project: Some(p()), ..image(digit, 2) };
    state.apply(&add(Image { auto_update: true, ..shared("a") })).unwrap();
    refused(&mut state, &add(shared("b")), "limits.images", &["4MiB"]);
    let to = ProjectName::new("q").unwrap();
    state.apply(&Command::Project(ProjectCommand::Rename { name: p(), to: to.clone() })).unwrap();
    assert_eq!(quota::remaining(&state, &to, &Resource::Images), Some(1 << 20));
    state.projects.get_mut(&ProjectName::default_project()).unwrap().config = map(&[("limits.images", "1MiB")]);
    state.apply(&Command::Project(ProjectCommand::Remove(to))).unwrap();
    let left = state.images.get(&shared("a").id()).unwrap();
    assert_eq!((&left.tenant_project, left.auto_update), (&None, false));
    assert_eq!(invariant::check(&state), Vec::<String>::new(), "the default project may exceed its limit");
}

#[test]
fn standby_copies_count_with_the_attached_volumes() {
    let mut state = begun(LEVEL_10);
    state.apply(&profile(&[], &ROOT)).unwrap();
    state.apply(&bound(&[("limits.disk.pool.default", "40MiB")])).unwrap();
    made(&mut state, "data");
    state.apply(&create(1, &[("replication.targets", "2")])).unwrap();
    let attach = |targets| {
        let mut spec = Box::new(spec(&[("replication.targets", targets)]));
        let disk = map(&[("type", "disk"), ("path", "/mnt"), ("pool", "default"), ("source", "data")]);
        spec.devices.insert("data".into(), disk);
        Command::Instance(InstanceCommand::UpdateSpec {
            id: InstanceId(Uuid::from_u128(1)),
            expected_generation: None,
            spec,
        })
    };
    refused(&mut state, &attach("2"), "limits.disk.pool.default", &["45MiB", "standby copies"]);
    state.apply(&attach("1")).unwrap();
    state.apply(&create(2, &[])).unwrap();
    refused(&mut state, &profile(&[("replication.targets", "1")], &ROOT), "limits.disk.pool.default", &["50MiB"]);
}

#[test]
fn a_project_that_an_upgrade_puts_over_its_limit_can_work_and_shrink() {
    let mut state = begun(LEVEL_9);
    let limit = |size| bound(&[OWN_IMAGES, ("limits.disk", size)]);
    let copies = |count| [("replication.targets", count), ("user.note", count)];
    for command in [profile(&[], &ROOT), limit("15MiB"), add(image("a", 20)), create(1, &copies("2"))] {
        state.apply(&command).unwrap();
    }
    let data = made(&mut state, "data");
    let former = state.apply(&create(2, &[])).unwrap_err().to_string();
    assert_eq!(former, "limits.disk: project \"p\" is limited to 15MiB, and would use 25MiB");
    assert!(matches!(state.apply(&bound(&[("limits.images", "1GiB")])), Err(Rejected::FeatureLevel { .. })));

    state.feature_level = LEVEL_10;
    state.apply(&Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot(&data, 1))))).unwrap();
    state.apply(&profile(&[("limits.cpu", "1")], &ROOT)).unwrap();
    state.apply(&set(1, &copies("1"))).unwrap();
    refused(&mut state, &set(1, &copies("2")), "limits.disk", &["55MiB"]);
    refused(&mut state, &add(image("b", 1)), "limits.disk", &["46MiB"]);
    refused(&mut state, &limit("14MiB"), "limits.disk", &["45MiB"]);
    state.apply(&limit("30MiB")).unwrap();
    state.apply(&Command::Image(ImageCommand::Remove(image("a", 20).id()))).unwrap();
    assert_eq!(quota::remaining(&state, &p(), &Resource::Disk), Some(5 << 20));
}

#[test]
fn snapshots_are_limited_and_blocked_however_they_arrive() {
    let mut state = begun(LEVEL_10);
    let data = made(&mut state, "data");
    let take = |number| Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot(&data, number))));
    state.apply(&take(1)).unwrap();
    state.apply(&report(&data, Report::SnapshotTaken { snapshot: snapshot(&data, 1).id, size: 0 })).unwrap();
    state.apply(&bound(&[("limits.snapshots", "1"), ("restricted", "true")])).unwrap();
    let other =
        |origin| with_snapshots(&CustomVolume { origin, ..volume("other") }, vec![snapshot(&volume("other"), 2)]);
    let copy = |moves| {
        let snapshots = vec![(snapshot(&data, 1).id, snapshot(&data, 2).id)];
        other(Origin::Copy(Box::new(CopyOf {
            source: data.id,
            source_snapshot: None,
            snapshot_id_pairs: snapshots,
            replaces_source: moves,
        })))
    };
    let refresh = VolumeCommand::BeginJob {
        id: data.id,
        work: Work::Receive,
        snapshots: vec![snapshot(&data, 2)],
        obsolete_snapshots: Vec::new(),
    };
    for command in [take(2), other(Origin::External), copy(false), Command::Volume(refresh)] {
        refused(&mut state, &command, "limits.snapshots", &["limited to 1"]);
        assert!(state.check_new_snapshots(&command).is_err(), "{command:?}");
    }
    assert_eq!(
        (state.check_new_snapshots(&copy(true)), state.apply(&copy(true))),
        (Ok(()), Ok(())),
        "a move adds none"
    );
}

#[test]
fn backups_are_limited() {
    let mut state = begun(LEVEL_10);
    state.apply(&bound(&[("limits.backups", "1")])).unwrap();
    let volume = made(&mut state, "data").id;
    let id = |number| SnapshotId(Uuid::from_u128(number));
    let back_up = |number| {
        let name = BackupName::new(format!("b{number}")).unwrap();
        let options = Default::default();
        let at = Timestamp(1);
        let expires_at = Timestamp::NEVER;
        Command::Backup(BackupCommand::Create { volume, id: id(number), name, options, at, expires_at })
    };
    state.apply(&back_up(1)).unwrap();
    refused(&mut state, &back_up(2), "limits.backups", &["limited to 1"]);
    state.apply(&Command::Backup(BackupCommand::Delete { volume, id: id(1) })).unwrap();
    state.apply(&back_up(2)).unwrap();
}

#[test]
fn a_disk_that_a_lost_member_has_kept_counts_once_it_is_used() {
    let mut state = begun(LEVEL_10);
    let kept = CustomVolume { origin: Origin::Abandoned, ..volume("kept") };
    for command in
        [profile(&[], &ROOT), bound(&[("limits.disk", "10MiB")]), create(1, &[]), with_snapshots(&kept, Vec::new())]
    {
        state.apply(&command).unwrap();
    }
    let grow = VolumeCommand::Update {
        id: kept.id,
        expected_generation: None,
        description: String::new(),
        config: map(&[("size", "90MiB")]),
    };
    refused(&mut state, &Command::Volume(grow), "limits.disk", &["100MiB"]);
    let mut spec = Box::new(spec(&[]));
    spec.devices
        .insert("old".into(), map(&[("type", "disk"), ("path", "/mnt"), ("pool", "default"), ("source", "kept")]));
    let attach = InstanceCommand::UpdateSpec { id: InstanceId(Uuid::from_u128(1)), expected_generation: None, spec };
    refused(&mut state, &Command::Instance(attach), "limits.disk", &["15MiB"]);
}

#[test]
fn snapshots_of_shared_volumes_count_for_the_default_project() {
    let mut state = begun(LEVEL_10);
    let default = ProjectName::default_project();
    let data = CustomVolume { project: default.clone(), ..volume("data") };
    let id = InstanceId(Uuid::from_u128(1));
    let epoch = data.epoch;
    let at = Timestamp(1);
    let mut spec = Box::new(spec(&[]));
    let disk = map(&[("type", "disk"), ("path", "/mnt"), ("pool", "default"), ("source", "data")]);
    spec.devices.insert("data".into(), disk);
    let (Instance { generation, desired_run: run, .. }, phase) = (testing::instance("c1"), instance::Phase::Stopped);
    let made = instance::Report {
        epoch,
        generation,
        phase,
        is_root_created: true,
        request_number: run.request_number,
        reason: None,
        at,
    };
    for command in [
        bound(&[("features.storage.volumes", "false")]),
        with_snapshots(&data, Vec::new()),
        report(&data, Report::Ready),
        create(1, &[]),
        Command::Instance(InstanceCommand::Place { id, node: data.owner, epoch }),
        Command::Instance(InstanceCommand::Report { id, report: made }),
        Command::Instance(InstanceCommand::UpdateSpec { id, expected_generation: None, spec }),
    ] {
        state.apply(&command).unwrap();
    }
    state.projects.get_mut(&default).unwrap().config = map(&[("limits.snapshots", "0")]);
    let Snapshot { id: new, name, expires_at, .. } = snapshot(&data, 1);
    let take = SnapshotCommand::CreateWithVolumes { instance: id, id: new, name, at, expires_at };
    refused(&mut state, &Command::Snapshot(take), "limits.snapshots", &["default"]);
}
