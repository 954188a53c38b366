//! Which scheduled snapshots of instances and storage volumes are due: `snapshots.schedule`.

use std::collections::BTreeSet;
use std::fmt::Display;

use basalt_model::command::{SnapshotCommand, VolumeCommand};
use basalt_model::instance::{Config, Instance};
use basalt_model::keys::{instance, project, volume};
use basalt_model::member::Health;
use basalt_model::quota::{self, Resource};
use basalt_model::schedule::Schedule;
use basalt_model::snapshot::Stage;
use basalt_model::volume::{Volume, VolumeSnapshot};
use basalt_model::{
    Command, NodeId, ProjectName, SnapshotId, SnapshotName, StateView, Timestamp, VolumeId, restriction,
};
use sha2::{Digest, Sha256};

use crate::{calendar, snapshot_name};

/// One minute in microseconds, the clock's unit.
pub const MINUTE: u64 = 60_000_000;

/// Returns the snapshots to take in the minute that begins at `at`, each with its volume.
pub fn due(view: &StateView, at: Timestamp, put_off: &BTreeSet<VolumeId>) -> Vec<(VolumeId, Command)> {
    let is_due = |id: VolumeId, schedule: &Schedule| put_off.contains(&id) || schedule.names(calendar::minute(at));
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
    is_due && instance.placement.owner().is_some_and(|(owner, _)| is_online(view, owner))
}

fn volume_wants(view: &StateView, volume: &Volume, is_due: impl Fn(&Schedule) -> bool) -> bool {
    volume.is_ready()
        && volume::SNAPSHOTS_SCHEDULE.of(&volume.config).is_some_and(|schedule| is_due(&schedule))
        && are_allowed(view, &volume.project)
        && is_online(view, volume.owner)
}

fn is_online(view: &StateView, owner: NodeId) -> bool {
    view.members.get(&owner).is_some_and(|member| member.health == Health::Online)
}

/// Returns the schedule of an instance, if its project allows snapshots.
fn schedule(view: &StateView, instance: &Instance, config: &Config) -> Option<Schedule> {
    instance::SNAPSHOTS_SCHEDULE.of(config).filter(|_| are_allowed(view, &instance.project))
}

/// Whether a project allows scheduled snapshots. A restricted one does not by default: its users can set the schedule, and
/// snapshots are unlimited without `limits.snapshots`.
pub fn are_allowed(view: &StateView, project: &ProjectName) -> bool {
    let project = view.projects.get(project);
    project.is_some_and(|project| !restriction::blocks(project, &project::RESTRICTED_SNAPSHOTS))
}

/// Whether a project has as many snapshots as `limits.snapshots` allows.
pub fn is_at_limit(view: &StateView, project: &ProjectName) -> bool {
    quota::remaining(view, project, &Resource::Snapshots) == Some(0)
}

/// Returns the snapshot that the schedule requires at each start of the instance. Its owner takes it.
pub fn at_start(view: &StateView, instance: &Instance, at: Timestamp) -> Option<SnapshotCommand> {
    let config = view.expanded_config(&instance.project, &instance.spec);
    let last = instance.current_report().filter(|report| report.made)?.at;
    // The owner reports every start. A snapshot since then has the same files: the start failed and is being retried.
    let has_run = !view.snapshots_of(instance.id).any(|snapshot| snapshot.created_at > last);
    let wanted = has_run && schedule(view, instance, &config).is_some_and(|schedule| schedule.at_start);
    (wanted && !is_at_limit(view, &instance.project)).then(|| create(view, instance, at)).flatten()
}

pub fn create(view: &StateView, instance: &Instance, at: Timestamp) -> Option<SnapshotCommand> {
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
        stage: Stage::Pending,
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
pub fn id(of: impl Display, at: Timestamp) -> SnapshotId {
    let digest = Sha256::digest(format!("{of}/{}", at.0));
    let mut random = [0u8; 10];
    random.copy_from_slice(&digest[..10]);
    SnapshotId(uuid::Builder::from_unix_timestamp_millis(at.0 / 1000, &random).into_uuid())
}

#[cfg(test)]
mod tests {
    use basalt_model::InstanceId;

    use super::*;

    #[test]
    fn one_id_for_one_instance_and_minute() {
        let instance = InstanceId(uuid::Uuid::from_u128(1));
        let (first, later) = (id(instance, Timestamp(60_000_000)), id(instance, Timestamp(120_000_000)));
        assert_eq!(first, id(instance, Timestamp(60_000_000)));
        assert!(first < later && first.0.get_version_num() == 7);
        assert_ne!(first, id(InstanceId(uuid::Uuid::from_u128(2)), Timestamp(60_000_000)));
    }
}
