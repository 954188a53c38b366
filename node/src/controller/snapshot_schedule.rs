//! Takes scheduled snapshots of instances and storage volumes: `snapshots.schedule`.
//!
//! **Invariants.** The id of a scheduled snapshot is derived from that of its object and the minute, so two leaders around a
//! change of leadership, or a lost reply, create only one. A minute without a leader is skipped, as cron skips one
//! while the machine is off. So is one while the home is offline: it would take all those snapshots at once when it returns.
//! A snapshot that is refused because its object is busy is tried again each minute.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::command::{SnapshotCommand, VolumeCommand};
use basalt_model::instance::{Config, Instance};
use basalt_model::keys::{instance, project, volume};
use basalt_model::member::Health;
use basalt_model::restriction;
use basalt_model::schedule::Schedule;
use basalt_model::snapshot::Stage;
use basalt_model::volume::{Volume, VolumeSnapshot};
use basalt_model::{
    Cluster, Command, NodeId, ProjectName, ProposeError, Rejected, SnapshotId, SnapshotName, StateView, Timestamp,
    VolumeId,
};
use basalt_tasks::{clock, snapshot_name};
use sha2::{Digest, Sha256};

use super::{Controller, Wake};
use crate::fact::Clock;

/// Time between two checks for a new minute. If leadership changes within this time of a minute's start, the new leader
/// still takes that minute's snapshots.
const PERIOD: Duration = Duration::from_secs(5);
/// One minute in microseconds, the clock's unit.
pub(super) const MINUTE: u64 = 60_000_000;

/// Takes snapshots.
#[derive(Debug)]
pub struct SnapshotSchedule {
    cluster: Arc<dyn Cluster>,
    clock: Clock,
    /// The last minute already handled.
    done: u64,
    /// Volumes whose snapshots have fallen due and could not be requested yet.
    put_off: BTreeSet<VolumeId>,
}

impl SnapshotSchedule {
    /// Starts with the next minute.
    pub fn new(cluster: Arc<dyn Cluster>, clock: Clock) -> Self {
        let done = clock.now().0 / MINUTE;
        SnapshotSchedule { cluster, clock, done, put_off: BTreeSet::new() }
    }

    /// Requests the snapshots of the minute that begins at `at`, and those that were put off.
    async fn request_due(&mut self, view: &StateView, at: Timestamp) {
        for (volume, create) in due(view, at, &std::mem::take(&mut self.put_off)) {
            match self.cluster.propose(create).await {
                Ok(_) => {}
                Err(ProposeError::Rejected(why @ Rejected::Busy(_))) => {
                    tracing::info!(%why, "scheduled snapshot put off");
                    self.put_off.insert(volume);
                }
                Err(ProposeError::Rejected(why)) => tracing::info!(%why, "scheduled snapshot skipped"),
                Err(error) => tracing::warn!(%error, "cannot propose a scheduled snapshot"),
            }
        }
    }
}

#[async_trait]
impl Controller for SnapshotSchedule {
    async fn pass(&mut self, view: &StateView) -> Wake {
        let minute = self.clock.now().0 / MINUTE;
        if minute > self.done {
            self.done = minute;
            self.request_due(view, Timestamp(minute * MINUTE)).await;
        }
        Wake::after(PERIOD)
    }

    fn follow(&mut self) {
        let over = self.clock.now().0.saturating_sub(PERIOD.as_micros() as u64) / MINUTE;
        self.done = self.done.max(over);
        self.put_off.clear();
    }
}

/// Returns the snapshots to take in the minute that begins at `at`, each with its volume.
fn due(view: &StateView, at: Timestamp, put_off: &BTreeSet<VolumeId>) -> Vec<(VolumeId, Command)> {
    let is_due = |id: VolumeId, schedule: &Schedule| put_off.contains(&id) || schedule.names(clock::minute(at));
    let instances = view.instances.values().filter(|found| wants(view, found, |when| is_due(found.id.into(), when)));
    let instances = instances.filter_map(|found| Some((found.id.into(), Command::Snapshot(create(view, found, at)?))));
    let volumes = view.volumes.values().filter(|found| volume_wants(view, found, |when| is_due(found.id, when)));
    let volumes = volumes.filter_map(|found| of_volume(view, found, at));
    instances
        .chain(volumes.map(|one| (one.volume, Command::Volume(VolumeCommand::AddSnapshot(Box::new(one))))))
        .collect()
}

fn wants(view: &StateView, instance: &Instance, is_due: impl Fn(&Schedule) -> bool) -> bool {
    let config = view.expanded_config(&instance.project, &instance.spec);
    let Some(schedule) = schedule(view, instance, &config) else { return false };
    let stopped_too = instance::SNAPSHOTS_SCHEDULE_STOPPED.of(&config);
    let is_due = instance.made() && (instance.runs() || stopped_too) && is_due(&schedule);
    is_due && instance.placement.home().is_some_and(|(home, _)| is_online(view, home))
}

fn volume_wants(view: &StateView, volume: &Volume, is_due: impl Fn(&Schedule) -> bool) -> bool {
    volume.is_ready()
        && volume::SNAPSHOTS_SCHEDULE.of(&volume.config).is_some_and(|schedule| is_due(&schedule))
        && are_allowed(view, &volume.project)
        && is_online(view, volume.home)
}

fn is_online(view: &StateView, home: NodeId) -> bool {
    view.members.get(&home).is_some_and(|member| member.health == Health::Online)
}

/// Returns the schedule of an instance, if its project allows snapshots.
fn schedule(view: &StateView, instance: &Instance, config: &Config) -> Option<Schedule> {
    instance::SNAPSHOTS_SCHEDULE.of(config).filter(|_| are_allowed(view, &instance.project))
}

/// Whether a project allows scheduled snapshots. A restricted one does not by default: its users can set the schedule, and
/// snapshots count towards no quota.
pub(super) fn are_allowed(view: &StateView, project: &ProjectName) -> bool {
    let project = view.projects.get(project);
    project.is_some_and(|project| !restriction::blocks(project, &project::RESTRICTED_SNAPSHOTS))
}

/// Returns the snapshot that the schedule wants at each start of the instance. Its home takes it.
pub(crate) fn at_start(view: &StateView, instance: &Instance, at: Timestamp) -> Option<SnapshotCommand> {
    let config = view.expanded_config(&instance.project, &instance.spec);
    let last = instance.current_report().filter(|report| report.made)?.at;
    // The home reports every start. A snapshot since then has the same files: the start failed, and is tried again.
    let has_run = !view.snapshots_of(instance.id).any(|snapshot| snapshot.created_at > last);
    let wanted = has_run && schedule(view, instance, &config).is_some_and(|schedule| schedule.at_start);
    wanted.then(|| create(view, instance, at)).flatten()
}

fn create(view: &StateView, instance: &Instance, at: Timestamp) -> Option<SnapshotCommand> {
    let (name, expires_at) = (snapshot_name::name(view, instance, at), snapshot_name::expiry(view, instance, at));
    let (name, expires_at) = valid(&instance.name, name, expires_at)?;
    Some(SnapshotCommand::Create { instance: instance.id, id: id(instance.id, at), name, at, expires_at })
}

fn of_volume(view: &StateView, volume: &Volume, at: Timestamp) -> Option<VolumeSnapshot> {
    let name = snapshot_name::name_for_volume(view, volume, at);
    let (name, expires_at) = valid(&volume.name, name, snapshot_name::expiry_for_volume(volume, at))?;
    Some(VolumeSnapshot {
        id: id(volume.id, at),
        volume: volume.id,
        name,
        description: String::new(),
        config: volume.config.clone(),
        created_at: at,
        expires_at,
        stage: Stage::Wanted,
        size: 0,
    })
}

/// Returns name and expiry of a snapshot of `of`, if the configuration of that is understood.
fn valid(
    of: &dyn Display,
    name: Result<SnapshotName, String>,
    expires_at: Result<Timestamp, String>,
) -> Option<(SnapshotName, Timestamp)> {
    match (name, expires_at) {
        (Ok(name), Ok(expires_at)) => Some((name, expires_at)),
        (Err(why), _) | (_, Err(why)) => {
            tracing::warn!(%of, why, "scheduled snapshot skipped: bad name pattern or expiry");
            None
        }
    }
}

/// Returns the id of an object's scheduled snapshot: a version 7 UUID, so it begins with the time.
pub(super) fn id(of: impl Display, at: Timestamp) -> SnapshotId {
    let digest = Sha256::digest(format!("{of}/{}", at.0));
    let mut random = [0u8; 10];
    random.copy_from_slice(&digest[..10]);
    SnapshotId(uuid::Builder::from_unix_timestamp_millis(at.0 / 1000, &random).into_uuid())
}

#[cfg(test)]
mod tests {
    use basalt_model::member::Member;
    use basalt_model::{ClusterState, InstanceId, Version, testing};

    use super::*;

    #[test]
    fn one_id_for_one_instance_and_minute() {
        let instance = InstanceId(uuid::Uuid::from_u128(1));
        let (first, later) = (id(instance, Timestamp(60_000_000)), id(instance, Timestamp(120_000_000)));
        assert_eq!(first, id(instance, Timestamp(60_000_000)));
        assert!(first < later && first.0.get_version_num() == 7);
        assert_ne!(first, id(InstanceId(uuid::Uuid::from_u128(2)), Timestamp(60_000_000)));
    }

    #[tokio::test]
    async fn what_is_busy_gets_its_snapshot_afterwards() {
        let cluster = basalt_raft::testing::LocalCluster::begun(testing::init());
        let config = testing::map(&[("snapshots.schedule", "@daily")]);
        let volume = Volume { config, ..testing::volume("default", "mail") };
        let (id, epoch, report) = (volume.id, volume.epoch, basalt_model::volume::Report::Ready);
        for command in [
            Command::Pool(basalt_model::command::PoolCommand::Add(testing::pool("default"))),
            Command::Volume(VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() }),
            Command::Volume(VolumeCommand::Report { id, epoch, report }),
        ] {
            cluster.apply(&command).unwrap();
        }
        cluster.fail_next(|_| true, ProposeError::Rejected(Rejected::Busy("it is being restored".into())));
        let mut schedule = SnapshotSchedule::new(cluster.clone(), Clock::default());
        for (minute, snapshots) in [(0, 0), (1, 1), (2, 1)] {
            schedule.request_due(&cluster.view(), Timestamp((24 * 60 + minute) * MINUTE)).await;
            assert_eq!(cluster.view().snapshots_of_volume(id).count(), snapshots, "{minute}");
        }
    }

    #[test]
    fn volumes_have_schedules_too() {
        let mut state = ClusterState::default();
        let guarded = testing::map(&[("restricted", "true"), ("restricted.snapshots", "block")]);
        for (project, config) in [("default", Default::default()), ("guarded", guarded)] {
            let project = basalt_model::project::Project { config, ..testing::project(project) };
            state.projects.insert(project.name.clone(), project);
        }
        let daily = testing::map(&[("snapshots.schedule", "@daily"), ("snapshots.expiry", "1d")]);
        let volume = |name: &str, project: &str, config: &Config| Volume {
            project: ProjectName::new(project).unwrap(),
            config: config.clone(),
            ..testing::volume("default", name)
        };
        let idle = Config::new();
        let away = Volume { home: NodeId(2), ..volume("d", "default", &daily) };
        let all = [volume("a", "default", &daily), volume("b", "default", &idle), volume("c", "guarded", &daily), away];
        for volume in all {
            state.volumes.insert(volume.id, volume);
        }
        let offline = Member { health: Health::Offline { since: Timestamp(1) }, ..testing::member(NodeId(2), "node2") };
        for member in [testing::member(NodeId(1), "node1"), offline] {
            state.members.insert(member.id, member);
        }
        let view = StateView::new(Version(1), Arc::new(state));
        let day = 24 * 60 * MINUTE;
        assert!(due(&view, Timestamp(day + MINUTE), &BTreeSet::new()).is_empty());
        let due = due(&view, Timestamp(day), &BTreeSet::new());
        let [(_, Command::Volume(VolumeCommand::AddSnapshot(snapshot)))] = &due[..] else { panic!("{due:?}") };
        assert_eq!((snapshot.name.as_str(), snapshot.expires_at), ("snap0", Timestamp(2 * day)));
        assert_eq!(snapshot.volume, testing::volume("default", "a").id);
    }
}
