//! Determines which scheduled snapshots (`snapshots.schedule`) of instances and storage volumes are due.

use std::collections::BTreeSet;
use std::fmt::Display;

use basalt_model::instance::Instance;
use basalt_model::keys::{instance, project};
use basalt_model::quota::{self, Resource};
use basalt_model::schedule::Schedule;
use basalt_model::volume::Volume;
use basalt_model::{ClusterState, Command, ProjectName, SnapshotId, StateView, Timestamp, VolumeId, restriction};
use sha2::{Digest, Sha256};

use crate::calendar::{self, MINUTE_MICROS};
use crate::snapshot_name;

/// Returns the commands for the snapshots to take in the minute that begins at `now`, each with its volume. The volumes
/// in `postponed` are still due from an earlier minute.
pub fn due_snapshots(view: &StateView, now: Timestamp, postponed: &BTreeSet<VolumeId>) -> Vec<(VolumeId, Command)> {
    let minute = now.0 / MINUTE_MICROS;
    let is_due = |id: VolumeId, schedule: &Schedule| {
        postponed.contains(&id) || calendar::last_due(schedule, minute..=minute).is_some()
    };
    let due_volumes = view.ready_volumes().filter(|volume| {
        schedule(*volume).is_some_and(|schedule| is_due(volume.id, &schedule))
            && is_schedule_active(*volume)
            && volume.owner().is_some_and(|(owner, _)| view.is_online(owner))
    });
    due_volumes.filter_map(|volume| Some((volume.id, create_command(volume, now)?))).collect()
}

/// Whether a volume's schedule currently applies. By default, the schedule of a stopped instance does not.
pub fn is_schedule_active(volume: Volume<'_>) -> bool {
    volume.instance().is_none_or(|volume_instance| {
        volume_instance.is_running_or_frozen() || instance::SNAPSHOTS_SCHEDULE_STOPPED.of(&volume.config())
    })
}

/// Returns the schedule of a volume, if its project allows snapshots.
fn schedule(volume: Volume<'_>) -> Option<Schedule> {
    let schedule = instance::SNAPSHOTS_SCHEDULE.of(&volume.config())?;
    allows_scheduled_snapshots(volume.state, volume.project()).then_some(schedule)
}

/// Whether a project allows scheduled snapshots. By default, a restricted project does not, because its users can set
/// the schedule, and snapshots are unlimited without `limits.snapshots`.
pub fn allows_scheduled_snapshots(view: &ClusterState, project: &ProjectName) -> bool {
    let project = view.projects.get(project);
    project.is_some_and(|project| !restriction::is_blocked_by_restriction(project, &project::RESTRICTED_SNAPSHOTS))
}

/// Whether a project has as many snapshots as `limits.snapshots` allows.
pub fn is_at_snapshot_limit(view: &StateView, project: &ProjectName) -> bool {
    quota::remaining(view, project, &Resource::Snapshots) == Some(0)
}

/// Returns the command for the snapshot that the schedule requires at each start of the instance. The instance's owner
/// proposes it.
pub fn startup_snapshot(view: &StateView, instance: &Instance, now: Timestamp) -> Option<Command> {
    let root = Volume::root(view, instance);
    let reported_at = instance.current_report().filter(|report| report.is_root_created)?.at;
    // The owner reports every start. If a snapshot was taken after the last report, a failed start is being retried.
    // The files have then not changed, and need no further snapshot.
    let has_run_since_last_snapshot =
        !view.snapshots_of_instance(instance.id).any(|snapshot| snapshot.created_at > reported_at);
    let is_required = has_run_since_last_snapshot && schedule(root).is_some_and(|schedule| schedule.includes_startup);
    (is_required && !is_at_snapshot_limit(view, &instance.project)).then(|| create_command(root, now)).flatten()
}

fn create_command(volume: Volume<'_>, now: Timestamp) -> Option<Command> {
    match (snapshot_name::next_name(volume, now), snapshot_name::expiry(volume, now)) {
        (Ok(name), Ok(expires_at)) => {
            Some(volume.take_snapshot_command(snapshot_id(volume.id, now), name, now, expires_at))
        }
        (Err(why), _) | (_, Err(why)) => {
            tracing::warn!(of = %volume, why, "scheduled snapshot skipped: bad name pattern or expiry");
            None
        }
    }
}

/// Returns the id of a scheduled snapshot of `object`, such as a volume. The same object and time always give the same
/// id. The id is a version 7 UUID, so it begins with the time in milliseconds; a `Timestamp` is in microseconds.
pub fn snapshot_id(object: impl Display, taken_at: Timestamp) -> SnapshotId {
    let digest = Sha256::digest(format!("{object}/{}", taken_at.0));
    let mut random = [0u8; 10];
    random.copy_from_slice(&digest[..10]);
    SnapshotId(uuid::Builder::from_unix_timestamp_millis(taken_at.0 / 1000, &random).into_uuid())
}

#[cfg(test)]
mod tests {
    use basalt_model::InstanceId;

    use super::*;

    #[test]
    fn one_id_for_one_instance_and_minute() {
        let instance = InstanceId(uuid::Uuid::from_u128(1));
        let first = snapshot_id(instance, Timestamp(60_000_000));
        let later = snapshot_id(instance, Timestamp(120_000_000));
        assert_eq!(first, snapshot_id(instance, Timestamp(60_000_000)));
        assert!(first < later && first.0.get_version_num() == 7);
        assert_ne!(first, snapshot_id(InstanceId(uuid::Uuid::from_u128(2)), Timestamp(60_000_000)));
    }
}
