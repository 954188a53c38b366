//! Warnings about schedules of snapshots and backups that cannot run.

#![allow(clippy::unwrap_used)] // test helpers also fail by panicking

use std::sync::Arc;

use basalt_controller::Controller;
use basalt_controller::backup_schedule::BackupSchedule;
use basalt_controller::network::WarningMessages;
use basalt_controller::warnings::ClusterWarnings;
use basalt_model::backup_target::BackupTarget;
use basalt_model::command::{
    BackupTargetCommand, InstanceCommand, MemberCommand, PoolCommand, ProjectCommand, VolumeCommand,
};
use basalt_model::generation::Expect;
use basalt_model::instance::{self, Instance, Phase};
use basalt_model::member::Health;
use basalt_model::project::Project;
use basalt_model::snapshot::{Snapshot, Stage, VolumeSpec};
use basalt_model::volume::{CustomVolume, Report};
use basalt_model::warning::Status;
use basalt_model::{
    Cluster, Command, Epoch, Generation, NodeId, ProjectName, ProposeError, Rejected, SnapshotId, SnapshotName,
    Timestamp, testing,
};
use basalt_raft::testing::LocalCluster;
use basalt_runtime::clock::Clock;
use tokio::sync::watch;

/// A cluster with the volume `data` in a project `lab`, each with this configuration.
fn cluster(project: &[(&str, &str)], volume: &[(&str, &str)]) -> (Arc<LocalCluster>, CustomVolume) {
    let cluster = LocalCluster::initialised_with(testing::init());
    let project = Project { config: testing::map(project), ..testing::project("lab") };
    let name = ProjectName::new("lab").unwrap();
    let config = testing::map(volume);
    let volume = CustomVolume { project: name, config, ..testing::volume("default", "data") };
    for command in [
        Command::Pool(PoolCommand::Add(testing::pool("default"))),
        Command::Project(ProjectCommand::Add(project)),
        Command::Volume(VolumeCommand::Create { volume: Box::new(volume.clone()), snapshots: Vec::new() }),
        report(&volume, Report::Ready),
    ] {
        cluster.apply(&command).unwrap();
    }
    (cluster, volume)
}

fn report(volume: &CustomVolume, report: Report) -> Command {
    Command::Volume(VolumeCommand::Report { id: volume.id, epoch: volume.epoch, report })
}

/// Returns the open warnings after a pass of the leader.
async fn warnings(cluster: &Arc<LocalCluster>) -> String {
    warnings_with(cluster, watch::channel(WarningMessages::new()).1).await
}

async fn warnings_with(cluster: &Arc<LocalCluster>, backups: watch::Receiver<WarningMessages>) -> String {
    let networks = watch::channel(Default::default()).1;
    ClusterWarnings {
        cluster: cluster.clone(),
        network_findings: networks,
        overdue_backups: backups,
        clock: Clock::default(),
    }
    .run_pass(&cluster.view())
    .await;
    let view = cluster.view();
    let open = view.warnings.values().filter(|warning| warning.status != Status::Resolved);
    open.map(|warning| format!("{}: {}", warning.cause.entity, warning.message)).collect::<Vec<_>>().join("\n")
}

#[tokio::test]
async fn a_schedule_that_cannot_run_raises_a_warning() {
    let restricted = ("restricted", "true");
    let daily = ("snapshots.schedule", "@daily");
    for (project, volume, why) in [
        (&[restricted][..], &[daily][..], "set restricted.snapshots=allow"),
        (&[restricted, ("restricted.backups", "block")], &[("backups.target", "nas")], "restricted.backups=block"),
        (&[("limits.snapshots", "0")], &[daily], "has reached limits.snapshots"),
        (&[], &[("backups.schedule", "@daily")], "backups.target is not set"),
        (&[], &[("backups.target", "nas")], "there is no backup target nas"),
    ] {
        let reported = warnings(&cluster(project, volume).0).await;
        assert!(
            reported.starts_with("/1.0/storage-pools/default/volumes/custom/data/") && reported.contains(why),
            "{reported:?}"
        );
    }
    assert_eq!(warnings(&cluster(&[restricted, ("restricted.snapshots", "allow")], &[daily]).0).await, "");
}

#[tokio::test]
async fn the_schedule_of_an_instance_is_reported_too() {
    for (snapshots, why) in [("block", "set restricted.snapshots=allow"), ("allow", "is offline")] {
        let (cluster, _) = cluster(&[("restricted", "true"), ("restricted.snapshots", snapshots)], &[]);
        let mut instance = Instance { project: ProjectName::new("lab").unwrap(), ..testing::instance("c1") };
        instance.spec.config =
            testing::map(&[("snapshots.schedule", "@daily"), ("snapshots.schedule.stopped", "true")]);
        instance.spec.devices = testing::root_disk("default");
        instance.spec.profiles.clear();
        let id = instance.id;
        let node = NodeId(1);
        let epoch = Epoch(1);
        let generation = Generation(1);
        let phase = Phase::Stopped;
        let at = Timestamp(1);
        let report =
            instance::Report { epoch, generation, phase, is_root_created: true, request_number: 0, reason: None, at };
        for command in [
            Command::Instance(InstanceCommand::Create(Box::new(instance))),
            Command::Instance(InstanceCommand::Place { id, node, epoch }),
            Command::Instance(InstanceCommand::Report { id, report }),
            Command::Member(MemberCommand::SetHealth { id: node, health: Health::Offline { since: at } }),
        ] {
            cluster.apply(&command).unwrap();
        }
        let reported = warnings(&cluster).await;
        let is_expected = |line: &str| line.starts_with("/1.0/instances/c1/snapshots") && line.contains(why);
        assert!(reported.lines().any(is_expected), "{reported}");
    }
}

#[tokio::test]
async fn a_failed_snapshot_is_reported_until_one_succeeds() {
    let (cluster, volume) = cluster(&[], &[("snapshots.schedule", "@daily")]);
    let request = |name: &str| {
        let snapshot = Snapshot {
            id: SnapshotId(uuid::Uuid::now_v7()),
            volume: volume.id,
            name: SnapshotName::new(name).unwrap(),
            spec: VolumeSpec { description: String::new(), config: volume.config.clone() },
            created_at: Clock::default().now(),
            expires_at: Timestamp::NEVER,
            stage: Stage::Pending,
            size: 0,
        };
        let id = snapshot.id;
        cluster.apply(&Command::Volume(VolumeCommand::AddSnapshot(Box::new(snapshot)))).unwrap();
        id
    };
    let snapshot = request("snap0");
    cluster.apply(&report(&volume, Report::SnapshotFailed { snapshot, reason: "no space".into() })).unwrap();
    assert!(warnings(&cluster).await.contains("no space"));
    // The leader removes the record of a failed snapshot after a few minutes.
    cluster.apply(&Command::Volume(VolumeCommand::DeleteSnapshot { volume: volume.id, id: snapshot })).unwrap();
    assert!(warnings(&cluster).await.contains("no space"));
    cluster.apply(&report(&volume, Report::SnapshotTaken { snapshot: request("snap1"), size: 0 })).unwrap();
    assert_eq!(warnings(&cluster).await, "");
}

#[tokio::test]
async fn a_backup_that_is_postponed_for_an_hour_is_reported_until_it_begins() {
    let (cluster, _) = cluster(&[], &[("backups.target", "nas")]);
    let config = testing::map(&[("path", "/srv/backups"), ("schedule", "@daily")]);
    let backup_target = Box::new(BackupTarget { config, ..testing::backup_target("nas") });
    cluster.apply(&Command::BackupTarget(BackupTargetCommand::Put { backup_target, expect: Expect::Absent })).unwrap();
    let mut schedule = BackupSchedule::new(cluster.clone(), Clock::default());
    for (minute, is_overdue) in [(0, false), (59, false), (60, true), (61, true)] {
        let busy = ProposeError::Rejected(Rejected::Busy("it is being moved".into()));
        cluster.fail_next(|command: &Command| matches!(command, Command::BackupTarget(_)), busy);
        schedule.request_due(&cluster.view(), minute, minute).await;
        let reported = warnings_with(&cluster, schedule.subscribe_overdue()).await;
        assert_eq!(
            reported.contains("The backup to nas is overdue: it is being moved"),
            is_overdue,
            "{minute}: {reported}"
        );
    }
    schedule.request_due(&cluster.view(), 62, 62).await;
    assert_eq!(warnings_with(&cluster, schedule.subscribe_overdue()).await, "");
}
