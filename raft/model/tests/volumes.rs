//! Storage volumes, case by case: how they come and go, who may not lose them, and what follows them.

#![allow(clippy::unwrap_used, reason = "helpers of tests: a failure here is a failure of the test")]

mod backup_targets;
mod backups;
mod failover;
mod held;
mod kinds;
mod moves;
mod shared;
mod world;

use basalt_model::command::{
    InstanceCommand, MemberCommand, PoolCommand, ProjectCommand, VolumeCommand, WarningCommand,
};
use basalt_model::instance::{self, Instance, Intent, Placement};
use basalt_model::level::LEVEL_9;
use basalt_model::pool::{Pool, PoolKind};
use basalt_model::project::Project;
use basalt_model::snapshot::{Snapshot, Stage as Taken};
use basalt_model::testing::{self, map};
use basalt_model::volume::{Content, CopyOf, CustomVolume, JobRecord, Origin, Report, Stage, Work};
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{Command, Epoch, ProjectName, Rejected, SnapshotName, Timestamp, VolumeId, WarningId, quota};

use crate::volumes::world::{
    A, B, World, begin, create, delete, forget, id, mount, name, pool, profile, rename, report, run, shot, snapshot,
    update, volume,
};

#[test]
fn a_volume_comes_and_goes() {
    let mut world = World::new();
    let new = create(volume(1, "data"), &[]);
    world.ok(new.clone());
    world.ok(new.clone());
    assert_eq!(*world.stage(1), Stage::Pending);
    world.busy(rename(1, "z"), "not there yet");
    let other = VolumeCommand::Report { id: id(1), epoch: Epoch(2), report: Report::Ready };
    assert!(matches!(world.refused(Command::Volume(other)), Rejected::Stale(_)));
    world.ok(report(1, Report::Ready));
    assert!(matches!(world.refused(create(volume(2, "data"), &[])), Rejected::AlreadyExists { .. }));
    world.made(CustomVolume { owner: B, ..volume(2, "data") });
    assert_eq!(world.0.volumes_named(&pool("p"), &ProjectName::default_project(), &name("data")).count(), 2);

    world.ok(world.attach("a", Some(&mount("data"))));
    assert_eq!(world.0.volume_user_urls(id(1)), ["/1.0/instances/a"]);
    assert_eq!(world.0.volume_user_urls(id(2)), [""; 0], "the instance is on the other member");
    assert_eq!(world.refused(delete(1)).to_string(), "The storage volume is still in use");
    world.ok(world.attach("a", None));
    assert!(matches!(world.refused(report(1, Report::Gone)), Rejected::Busy(_)), "nobody wants that");
    world.ok(delete(1));
    world.ok(delete(1));
    world.ok(create(volume(3, "data"), &[]));
    world.ok(report(1, Report::Gone));
    world.ok(report(1, Report::Gone));
    world.ok(delete(1));
    assert!(matches!(world.refused(new), Rejected::Stale(_)), "it does not come back");
}

#[test]
fn one_that_cannot_be_made_stays_until_it_is_deleted() {
    let mut world = World::new();
    world.ok(create(volume(1, "data"), &[]));
    world.ok(report(1, Report::Failed { reason: "no space".into() }));
    world.ok(report(1, Report::Ready));
    assert_eq!(*world.stage(1), Stage::Failed { reason: "no space".into() });
    let attach = world.attach("a", Some(&mount("data")));
    assert!(matches!(world.refused(attach), Rejected::NotFound { .. }));
    world.ok(delete(1));
    world.ok(report(1, Report::Gone));
    assert!(world.0.volumes.is_empty() && world.0.volume_names.is_empty());
}

#[test]
fn one_that_cannot_be_made_is_not_in_use() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.ok(profile(Some(&mount("data"))));
    world.ok(create(CustomVolume { owner: B, ..volume(2, "data") }, &[]));
    world.ok(report(2, Report::Failed { reason: "no space".into() }));
    world.ok(delete(2));
    world.busy(delete(1), "in use");
}

#[test]
fn devices_follow_a_new_name() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.ok(world.attach("a", Some(&mount("data/sub"))));
    world.ok(profile(Some(&mount("data"))));
    world.ok(run("a", Intent::Running));
    world.busy(rename(1, "new"), "used by instance a");
    world.settle("a");
    world.busy(rename(1, "new"), "used by instance a");
    world.ok(update(1, &[("size", "1GiB")]));
    world.ok(run("a", Intent::Stopped));
    world.settle("a");
    let before = world.get("a").generation;
    world.ok(rename(1, "new"));
    assert_eq!(world.source("a"), "new/sub");
    assert_eq!(world.get("a").generation, before.next());
    let shared = world.0.profiles.values().next().unwrap();
    assert_eq!(shared.devices["shared"]["source"], "new");
    assert_eq!(world.0.volume_user_urls(id(1)), ["/1.0/instances/a", "/1.0/profiles/default"]);
}

#[test]
fn instances_on_other_members_keep_their_volume_of_that_name() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.made(CustomVolume { owner: B, ..volume(2, "data") });
    world.place("b", B);
    for instance in ["a", "b"] {
        world.ok(world.attach(instance, Some(&mount("data"))));
    }
    world.ok(rename(1, "new"));
    assert_eq!((world.source("a"), world.source("b")), ("new", "data"));
    assert_eq!(world.0.volume_user_urls(id(2)), ["/1.0/instances/b"]);
    let elsewhere = world.attach("b", Some(&mount("new")));
    let elsewhere = world.refused(elsewhere).to_string();
    assert!(elsewhere.contains("devices.data.source: storage volume new is on node1"), "{elsewhere}");
    // For those on both members, the profile can only mean what both have.
    world.ok(rename(1, "data"));
    world.ok(profile(Some(&mount("data"))));
    let refused = world.refused(rename(1, "new")).to_string();
    assert!(refused.contains("storage volume data is on node2"), "{refused}");
}

fn moved(source: u128, to: CustomVolume) -> Command {
    let snapshots = [snapshot(to.id.0.as_u128(), 2)];
    let copy = CopyOf {
        source: id(source),
        source_snapshot: None,
        snapshot_id_pairs: vec![(shot(1), shot(2))],
        replaces_source: true,
    };
    create(CustomVolume { origin: Origin::Copy(Box::new(copy)), ..to }, &snapshots)
}

#[test]
fn a_volume_that_moves_takes_its_devices_along() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.taken(1, 1);
    world.ok(world.attach("a", Some(&mount("data"))));
    let away = moved(1, CustomVolume { pool: pool("q"), ..volume(2, "new") });
    world.ok(run("a", Intent::Running));
    world.busy(away.clone(), "used by instance a");
    world.ok(run("a", Intent::Stopped));
    world.settle("a");
    let beyond = world.refused(moved(1, CustomVolume { owner: B, ..volume(2, "data") })).to_string();
    assert!(beyond.contains("used by instance a") && beyond.contains("detach it first"), "{beyond}");
    world.ok(away);
    // Nothing that is written from now on would come along.
    world.busy(run("a", Intent::Running), "is being moved");
    world.busy(rename(1, "z"), "is being moved");
    world.busy(update(1, &[]), "is being moved");
    world.busy(forget(1, 1), "copied to storage volume new");
    world.ok(report(2, Report::Ready));
    let device = &world.get("a").spec.devices["data"];
    assert_eq!((device["pool"].as_str(), device["source"].as_str()), ("q", "new"));
    assert_eq!((world.stage(1), world.stage(2)), (&Stage::Deleting, &Stage::Ready));
    assert!(world.0.snapshots_of_volume(id(2)).all(|snapshot| snapshot.is_ready()));
    world.ok(run("a", Intent::Running));
    world.ok(report(1, Report::Gone));
}

#[test]
fn a_move_leaves_nothing_behind() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.taken(1, 1);
    let to = CustomVolume { pool: pool("q"), ..volume(2, "data") };
    let moved = |point, snapshots: Vec<_>| {
        let incoming: Vec<_> = snapshots.iter().map(|_| snapshot(2, 2)).collect();
        let copy =
            CopyOf { source: id(1), source_snapshot: point, snapshot_id_pairs: snapshots, replaces_source: true };
        create(CustomVolume { origin: Origin::Copy(Box::new(copy)), ..to.clone() }, &incoming)
    };
    let all = || vec![(shot(1), shot(2))];
    world.busy(moved(None, Vec::new()), "snapshot s1 would be lost");
    assert!(matches!(world.refused(moved(Some(shot(1)), all())), Rejected::Invalid { field, .. } if field == "source"));
    // It is not ready, so it cannot come along.
    world.ok(Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot(1, 3)))));
    world.busy(moved(None, all()), "snapshot s3 would be lost");
    world.ok(report(1, Report::SnapshotFailed { snapshot: shot(3), reason: "no space".into() }));
    world.ok(moved(None, all()));
}

#[test]
fn the_source_of_a_copy_stays_until_the_copy_is_made() {
    for made in [true, false] {
        let mut world = World::new();
        world.made(volume(1, "data"));
        world.taken(1, 1);
        let copy = CopyOf {
            source: id(1),
            source_snapshot: Some(shot(1)),
            snapshot_id_pairs: Vec::new(),
            replaces_source: false,
        };
        let copy = CustomVolume { origin: Origin::Copy(Box::new(copy)), ..volume(2, "copy") };
        let disk = CustomVolume { content: Content::Block, ..copy.clone() };
        assert!(matches!(world.refused(create(disk, &[])), Rejected::Invalid { .. }));
        world.ok(create(copy, &[]));
        for command in [delete(1), forget(1, 1), begin(1, Work::Restore(shot(1)), &[])] {
            world.busy(command, "copied to storage volume copy");
        }
        world.ok(rename(1, "renamed"));
        world.ok(if made { report(2, Report::Ready) } else { delete(2) });
        world.ok(delete(1));
    }
}

#[test]
fn a_restore_and_what_must_wait_for_it() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.taken(1, 1);
    world.ok(world.attach("a", Some(&mount("data"))));
    let restore = begin(1, Work::Restore(shot(1)), &[]);
    world.ok(run("a", Intent::Running));
    world.busy(restore.clone(), "used by instance a");
    world.ok(run("a", Intent::Stopped));
    world.settle("a");
    world.ok(restore.clone());
    for command in [restore.clone(), run("a", Intent::Running), forget(1, 1)] {
        world.busy(command, "being restored");
    }
    let ended =
        |job, failed: Option<&str>| report(1, Report::JobEnded { job_number: job, failure: failed.map(str::to_owned) });
    world.ok(ended(1, Some("no space")));
    assert_eq!(world.volume(1).job, JobRecord { number: 1, work: None, failure: Some("no space".into()) });
    world.ok(restore);
    world.ok(ended(1, None));
    assert!(world.volume(1).job.work.is_some(), "that was the first one");
    world.ok(ended(2, None));
    assert_eq!(world.volume(1).job, JobRecord { number: 2, work: None, failure: None });
    world.ok(run("a", Intent::Running));
}

#[test]
fn snapshots_arrive_with_the_content_or_never() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.taken(1, 1);
    let ended =
        |job, failed: Option<&str>| report(1, Report::JobEnded { job_number: job, failure: failed.map(str::to_owned) });
    let found = |world: &World| world.0.snapshots_of_volume(id(1)).map(|s| (s.id, s.stage.clone())).collect::<Vec<_>>();
    let ready = |number| (shot(number), Taken::Ready);
    world.ok(begin(1, Work::Receive, &[snapshot(1, 2)]));
    world.busy(forget(1, 2), "still being copied");
    world.ok(ended(1, Some("cut off")));
    assert_eq!(found(&world), [ready(1)]);
    let again = world.refused(begin(1, Work::Receive, &[snapshot(1, 2)]));
    assert!(matches!(again, Rejected::Stale(_)), "{again}");
    world.made(volume(5, "source"));
    world.taken(5, 6);
    let copy = CopyOf {
        source: id(5),
        source_snapshot: None,
        snapshot_id_pairs: vec![(shot(6), shot(7))],
        replaces_source: false,
    };
    let refresh = Work::Refresh(Box::new(copy));
    assert!(matches!(world.refused(begin(1, refresh.clone(), &[])), Rejected::Invalid { .. }), "one is missing");
    world.ok(begin(1, refresh, &[snapshot(1, 7)]));
    world.busy(delete(5), "copied to storage volume data");
    world.ok(ended(2, None));
    assert_eq!(found(&world), [ready(1), ready(7)]);
}

#[test]
fn a_failed_refresh_returns_the_names_of_obsolete_snapshots() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    world.taken(1, 1);
    world.taken(1, 2);
    let refresh = VolumeCommand::BeginJob {
        id: id(1),
        work: Work::Receive,
        snapshots: vec![],
        obsolete_snapshots: vec![shot(1)],
    };
    world.ok(Command::Volume(refresh));
    let take_name = Command::Volume(VolumeCommand::UpdateSnapshot {
        volume: id(1),
        id: shot(2),
        name: SnapshotName::new("s1").unwrap(),
        description: String::new(),
        expires_at: Timestamp::NEVER,
    });
    world.busy(take_name.clone(), "being refreshed");
    world.ok(report(1, Report::JobEnded { job_number: 1, failure: Some("cut off".into()) }));
    assert!(matches!(world.refused(take_name), Rejected::AlreadyExists { .. }));
}

#[test]
fn a_snapshot_that_is_gone_does_not_come_back() {
    let mut world = World::new();
    world.made(CustomVolume { config: map(&[("size", "1GiB")]), ..volume(1, "data") });
    let take = Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot(1, 1))));
    world.ok(take.clone());
    world.ok(take.clone());
    world.busy(begin(1, Work::Restore(shot(1)), &[]), "being taken");
    world.ok(report(1, Report::SnapshotFailed { snapshot: shot(1), reason: "no space".into() }));
    world.ok(report(1, Report::SnapshotTaken { snapshot: shot(1), size: 1 }));
    let found = world.0.snapshots_of_volume(id(1)).next().unwrap();
    assert_eq!(found.stage, Taken::Failed { reason: "no space".into() });
    assert_eq!(found.spec.config["size"], "1GiB");
    world.taken(1, 2);
    let edit = |number, to: &str| {
        Command::Volume(VolumeCommand::UpdateSnapshot {
            volume: id(1),
            id: shot(number),
            name: SnapshotName::new(to).unwrap(),
            description: "d".into(),
            expires_at: Timestamp(9),
        })
    };
    world.taken(1, 3);
    assert!(matches!(world.refused(edit(2, "s3")), Rejected::AlreadyExists { .. }));
    world.ok(edit(2, "new"));
    world.ok(report(1, Report::SnapshotRemoved(shot(2))));
    assert_eq!(world.0.snapshots_of_volume(id(1)).count(), 3, "nobody wants that");
    world.ok(forget(1, 1));
    world.ok(report(1, Report::SnapshotRemoved(shot(1))));
    world.ok(forget(1, 1));
    assert!(matches!(world.refused(take), Rejected::Stale(_)));
}

#[test]
fn disks_grow_and_have_one_writer() {
    let mut world = World::new();
    let disk = CustomVolume { content: Content::Block, ..volume(1, "disk") };
    world.made(disk);
    let [drive, path] = [
        &[("type", "disk"), ("pool", "p"), ("source", "disk")][..],
        &[("type", "disk"), ("pool", "p"), ("source", "disk"), ("path", "/mnt")],
    ];
    let wrong = world.attach("a", Some(path));
    assert!(matches!(world.refused(wrong), Rejected::Invalid { field, .. } if field == "devices.data.path"));
    world.ok(world.attach("a", Some(drive)));
    world.place("b", A);
    let second = world.attach("b", Some(drive));
    world.busy(second.clone(), "disk of instance a");
    world.busy(profile(Some(drive)), "disk of instance");
    world.ok(update(1, &[("size", "20GiB"), ("security.shared", "true")]));
    world.ok(second);
    world.busy(update(1, &[("size", "20GiB")]), "security.shared=true");
    let shared = |size| update(1, &[("size", size), ("security.shared", "true")]);
    assert!(matches!(world.refused(shared("19GiB")), Rejected::Invalid { field, .. } if field == "config.size"));
    world.ok(shared("21GiB"));
    let scheduled = update(1, &[("size", "21GiB"), ("security.shared", "true"), ("snapshots.schedule", "@startup")]);
    assert!(world.refused(scheduled).to_string().starts_with("config.snapshots.schedule: "));
}

/// Otherwise a long transfer would end with that.
#[test]
fn a_disk_gets_no_content_that_is_larger() {
    let mut world = World::new();
    let disk = |number, size| {
        let config = map(&[("size", size)]);
        CustomVolume { content: Content::Block, config, ..volume(number, &format!("disk{number}")) }
    };
    world.made(disk(1, "20GiB"));
    world.taken(1, 1);
    world.ok(update(1, &[("size", "30GiB")]));
    world.made(disk(2, "25GiB"));
    let copy = |point| {
        Box::new(CopyOf {
            source: id(1),
            source_snapshot: point,
            snapshot_id_pairs: Vec::new(),
            replaces_source: false,
        })
    };
    for command in [
        begin(2, Work::Refresh(copy(None)), &[]),
        create(CustomVolume { origin: Origin::Copy(copy(None)), ..disk(3, "25GiB") }, &[]),
    ] {
        assert!(matches!(world.refused(command), Rejected::Invalid { field, .. } if field == "config.size"));
    }
    world.ok(begin(2, Work::Refresh(copy(Some(shot(1)))), &[]));
}

#[test]
fn a_new_instance_is_placed_where_its_volumes_are() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    let mut new = testing::instance("b");
    new.spec.devices.insert("data".into(), map(&mount("data")));
    let id = new.id;
    world.ok(Command::Instance(InstanceCommand::Create(Box::new(new))));
    let place = |node| Command::Instance(InstanceCommand::Place { id, node, epoch: Epoch(1) });
    assert!(world.refused(place(B)).to_string().contains("storage volume data is on node1"));
    world.ok(place(A));
}

#[test]
fn pools_and_members_with_volumes_stay() {
    let mut world = World::new();
    world.made(CustomVolume { owner: B, pool: pool("q"), ..volume(1, "data") });
    world.made(CustomVolume { owner: B, ..volume(2, "data") });
    let remove_pool = Command::Pool(PoolCommand::Remove(pool("q")));
    world.busy(remove_pool.clone(), "/1.0/storage-pools/q/volumes/custom/data");
    world.ok(delete(1));
    world.busy(remove_pool.clone(), "storage volume data in storage pool q is still being deleted");
    world.ok(report(1, Report::Gone));
    world.ok(remove_pool);
    let mut waiting = testing::instance("b");
    waiting.spec.devices.insert("data".into(), map(&mount("data")));
    let instance = waiting.id;
    world.ok(Command::Instance(InstanceCommand::Create(Box::new(waiting))));
    let remove = |force| Command::Member(MemberCommand::Remove { id: B, force });
    world.busy(remove(false), "1 storage volume(s), among them data");
    world.ok(remove(true));
    assert!(world.0.volumes.is_empty() && world.0.volume_names.is_empty());
    // The device stays: the volume may come back.
    let place = Command::Instance(InstanceCommand::Place { id: instance, node: A, epoch: Epoch(1) });
    assert!(matches!(world.refused(place), Rejected::NotFound { .. }));
}

fn set_project(name: &str, config: &[(&str, &str)]) -> Command {
    let name = ProjectName::new(name).unwrap();
    let config = map(config);
    Command::Project(ProjectCommand::Update { name, expected_generation: None, description: String::new(), config })
}

#[test]
fn projects_have_volumes_of_their_own_or_those_of_all() {
    let mut world = World::new();
    let shares = [("features.storage.volumes", "false")];
    for (name, config) in [("own", &[][..]), ("plain", &shares[..])] {
        let project = Project { config: map(config), ..testing::project(name) };
        world.ok(Command::Project(ProjectCommand::Add(project)));
    }
    let [own, plain] = ["own", "plain"].map(|name| ProjectName::new(name).unwrap());
    let beyond = world.refused(create(CustomVolume { project: plain.clone(), ..volume(1, "data") }, &[]));
    assert!(matches!(beyond, Rejected::Invalid { field, .. } if field == "project"));
    world.made(volume(1, "data"));
    world.made(CustomVolume { project: own.clone(), ..volume(2, "own data") });
    let with = |name: &str, project: &ProjectName, source: &str| {
        let mut new = Instance { project: project.clone(), ..testing::instance(name) };
        new.spec.devices = testing::root_disk("p");
        new.spec.devices.insert("data".into(), map(&mount(source)));
        Command::Instance(InstanceCommand::Create(Box::new(new)))
    };
    assert!(matches!(world.refused(with("b", &own, "data")), Rejected::NotFound { .. }));
    world.ok(with("b", &own, "own data"));
    world.ok(with("c", &plain, "data"));
    assert_eq!(world.0.volume_user_urls(id(1)), ["/1.0/instances/c?project=plain"]);
    world.busy(set_project("plain", &[]), "the project uses one in instance c");
    world.busy(set_project("own", &shares), "the project has storage volume own data");
    let held = world.0.objects_in_project(&own).pop().unwrap();
    assert_eq!(held.path(), "/1.0/storage-pools/p/volumes/custom/own%20data");
    assert_eq!(held.removal_command, Some(delete(2)));
}

#[test]
fn volumes_count_towards_the_limits_of_their_project() {
    let mut world = World::new();
    world.ok(Command::Project(ProjectCommand::Add(testing::project("own"))));
    let own = ProjectName::new("own").unwrap();
    let sized = |number, size: &str| {
        let config = map(&[("size", size)]);
        create(CustomVolume { project: own.clone(), config, ..volume(number, &format!("v{number}")) }, &[])
    };
    world.ok(set_project("own", &[("limits.disk", "5GiB"), ("limits.disk.pool.q", "0")]));
    let none = "must have a size";
    for (size, why) in [("", none), ("0", none), ("6GiB", "limited to 5120MiB, and would use 6144MiB")] {
        let refused = world.refused(sized(1, size)).to_string();
        assert!(refused.contains(why), "{refused}");
    }
    world.ok(sized(1, "3GiB"));
    world.ok(report(1, Report::Ready));
    assert!(world.refused(update(1, &[("size", "6GiB")])).to_string().contains("would use 6144MiB"));
    assert!(world.refused(update(1, &[("size", "6GB")])).to_string().contains("5120MiB, and would use 5722.1MiB"));
    world.refused(sized(2, "3GiB"));
    let shares = quota::limits_and_use(&world.0, world.0.projects.get(&own).unwrap());
    assert_eq!(shares[&quota::Resource::Disk].used, 3 << 30);
    // What moves counts once.
    let copy = CopyOf { source: id(1), source_snapshot: None, snapshot_id_pairs: Vec::new(), replaces_source: true };
    let there =
        CustomVolume { project: own.clone(), owner: B, origin: Origin::Copy(Box::new(copy)), ..volume(3, "v1") };
    for (number, size, is_there) in [(3, "4GiB", false), (4, "4GiB", true)] {
        let there = CustomVolume { id: id(number), config: map(&[("size", size)]), ..there.clone() };
        world.ok(create(there, &[]));
        assert!(world.refused(sized(2, "2GiB")).to_string().contains("would use 6144MiB"));
        world.ok(report(number, if is_there { Report::Ready } else { Report::Failed { reason: "no space".into() } }));
        world.ok(delete(number));
    }
    world.ok(sized(2, "3GiB"));
    // What a lost member has kept takes its space anyway.
    let config = map(&[("size", "9GiB")]);
    world.ok(create(CustomVolume { project: own.clone(), origin: Origin::Abandoned, config, ..volume(5, "v5") }, &[]));
    world.ok(sized(6, "2GiB"));
}

#[test]
fn an_instance_from_elsewhere_has_its_owner_from_the_start() {
    let mut world = World::new();
    let mut new = Instance { placement: Placement::On { node: B, epoch: Epoch(3) }, ..testing::instance("b") };
    new.spec.origin = instance::Origin::External;
    let taken = Snapshot {
        id: shot(1),
        volume: new.id.into(),
        name: SnapshotName::new("s1").unwrap(),
        created_at: Timestamp(1),
        expires_at: Timestamp::NEVER,
        spec: new.spec.clone(),
        stage: Taken::Ready,
        size: 0,
    };
    let import = |instance: &Instance| {
        let instance = Box::new(instance.clone());
        let snapshots = vec![taken.clone()];
        Command::Instance(InstanceCommand::Import { instance, snapshots })
    };
    let created = Command::Instance(InstanceCommand::Create(Box::new(new.clone())));
    assert!(matches!(world.refused(created), Rejected::Invalid { field, .. } if field == "source"));
    let unplaced = Instance { placement: Placement::Unplaced { refusal: None }, ..new.clone() };
    assert!(matches!(world.refused(import(&unplaced)), Rejected::Stale(_)));
    world.ok(import(&new));
    world.ok(import(&new));
    assert_eq!(world.get("b").placement, new.placement);
    assert_eq!(world.0.snapshots_of_instance(new.id).next().unwrap().stage, Taken::Receiving);
    world.settle("b");
    assert!(world.0.snapshots_of_instance(new.id).all(Snapshot::is_ready));
}

#[test]
fn what_went_with_its_member_can_come_back() {
    let mut world = World::new();
    world.made(CustomVolume { owner: B, ..volume(1, "data") });
    world.place("b", B);
    let lost = world.get("b").clone();
    let root = VolumeId::from(lost.id);
    for volume in [root, id(1)] {
        assert!(world.0.may_remove_volume_data(volume, Epoch(1)), "another member has {volume} by mistake");
        assert!(!world.0.may_remove_volume_data(volume, Epoch(2)), "that of the cluster is older");
    }
    world.ok(Command::Member(MemberCommand::Remove { id: B, force: true }));
    for volume in [root, id(1), id(9)] {
        assert!(!world.0.may_remove_volume_data(volume, Epoch(1)), "nobody has deleted {volume}");
    }
    let again = Command::Instance(InstanceCommand::Create(Box::new(testing::instance("b"))));
    assert!(matches!(world.refused(again), Rejected::Stale(_)), "a late repetition does not bring it back");
    let mut back = Instance { placement: Placement::On { node: A, epoch: Epoch(1) }, ..lost };
    back.spec.origin = instance::Origin::External;
    world.ok(Command::Instance(InstanceCommand::Import { instance: Box::new(back), snapshots: Vec::new() }));
    world.settle("b");
    world.ok(create(CustomVolume { origin: Origin::Recovered, ..volume(1, "data") }, &[]));
    assert!(world.0.volumes.get(&id(1)).unwrap().is_ready(), "a disk that is slow to appear must not make it fail");
    world.ok(delete(1));
    world.ok(report(1, Report::Gone));
    assert!(world.0.may_remove_volume_data(id(1), Epoch(1)), "now it is deleted");
    assert!(matches!(world.refused(create(volume(1, "data"), &[])), Rejected::Stale(_)));
}

#[test]
fn members_of_earlier_releases_know_nothing_of_it() {
    let mut world = World::new();
    world.made(volume(1, "data"));
    let attach = world.attach("a", Some(&mount("data")));
    let imported = Box::new(testing::instance("b"));
    let plain = Project { config: map(&[("features.storage.volumes", "false")]), ..testing::project("plain") };
    let btrfs = Pool { kind: PoolKind::Btrfs, ..testing::pool("new") };
    let cause =
        WarningKey { kind: Kind::PoolFilling, project: None, entity: "/1.0/storage-pools/p".into(), node: Some(A) };
    let warning = WarningId(uuid::Uuid::from_u128(1));
    let commands = [
        create(volume(2, "new"), &[]),
        attach,
        profile(Some(&mount("data"))),
        Command::Instance(InstanceCommand::Import { instance: imported, snapshots: Vec::new() }),
        Command::Pool(PoolCommand::Add(btrfs)),
        Command::Project(ProjectCommand::Add(plain)),
        Command::Warning(WarningCommand::Raise { id: warning, cause, message: "90%".into(), at: Timestamp(1) }),
    ];
    world.0.feature_level = 2;
    for command in commands {
        let needed = Rejected::FeatureLevel { required_level: LEVEL_9, current_level: 2 };
        assert_eq!(world.refused(command.clone()), needed, "{command:?}");
    }
}
