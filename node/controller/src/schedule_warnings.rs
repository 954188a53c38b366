//! Finds the snapshot and backup schedules that cannot run, and the snapshots that have failed. The warnings about
//! failed backups come from `basalt_model::decision::warning`.

use std::collections::BTreeMap;

use basalt_model::instance::Config;
use basalt_model::keys::instance::{BACKUPS_SCHEDULE, BACKUPS_TARGET, SNAPSHOTS_SCHEDULE};
use basalt_model::keys::project::{RESTRICTED_BACKUPS, RESTRICTED_SNAPSHOTS};
use basalt_model::level::LEVEL_11;
use basalt_model::restriction::remedy;
use basalt_model::snapshot::Stage;
use basalt_model::volume::Volume;
use basalt_model::warning::{Kind, Status, Warning, WarningKey};
use basalt_model::{NodeId, StateView, Timestamp};
use basalt_scheduler::snapshot_name;
use basalt_scheduler::snapshot_schedule::{allows_scheduled_snapshots, is_at_snapshot_limit, is_schedule_active};

use crate::backup_schedule::are_backups_blocked;

/// A volume that has a schedule or a backup target.
struct ScheduledVolume<'a> {
    volume: Volume<'a>,
    owner: NodeId,
    config: Config,
}

/// Returns the message of each warning.
pub(super) fn warnings_by_cause(view: &StateView, now: Timestamp) -> BTreeMap<WarningKey, String> {
    let mut problems = BTreeMap::new();
    let open_warnings = view.warnings.values().filter(|warning| warning.status != Status::Resolved);
    let open_warnings: BTreeMap<&WarningKey, &Warning> =
        open_warnings.map(|warning| (&warning.cause, warning)).collect();
    for scheduled_volume in view.ready_volumes().filter_map(as_scheduled_volume) {
        if let Some(why) = scheduled_volume.backup_obstacle(view) {
            let cause = scheduled_volume.cause(Kind::BackupFailure, "backups");
            problems.insert(cause, format!("Scheduled backups are not created: {why}"));
        }
        let snapshot_schedule = SNAPSHOTS_SCHEDULE.of(&scheduled_volume.config);
        if !snapshot_schedule.is_some_and(|schedule| schedule.has_times() || schedule.includes_startup) {
            continue;
        }
        let obstacle_cause = scheduled_volume.cause(Kind::BackupFailure, "snapshots");
        let failure_cause = scheduled_volume.cause(Kind::SnapshotFailure, "snapshots");
        let open_failure_warning = open_warnings.get(&failure_cause).copied();
        if let Some(why) = scheduled_volume.snapshot_obstacle(view, now) {
            problems.insert(obstacle_cause, format!("Scheduled snapshots are not taken: {why}"));
        } else if let Some(message) = scheduled_volume.failed_snapshot_message(view, open_failure_warning) {
            // Members below feature level 11 do not know `Kind::SnapshotFailure`.
            let cause = if view.feature_level >= LEVEL_11 { failure_cause } else { obstacle_cause };
            problems.insert(cause, message);
        }
    }
    problems
}

fn as_scheduled_volume(volume: Volume<'_>) -> Option<ScheduledVolume<'_>> {
    let keys = [BACKUPS_SCHEDULE.name(), BACKUPS_TARGET.name(), SNAPSHOTS_SCHEDULE.name()];
    let (owner, _) = volume.owner()?;
    if !keys.iter().any(|key| volume.config_value(key).is_some()) {
        return None;
    }
    Some(ScheduledVolume { volume, owner, config: volume.config() })
}

impl ScheduledVolume<'_> {
    /// Returns the cause of a warning about the volume's `collection`, which is "backups" or "snapshots".
    fn cause(&self, kind: Kind, collection: &str) -> WarningKey {
        // Members may have volumes of the same name.
        let node = self.volume.instance().is_none().then_some(self.owner);
        let project = Some(self.volume.project().clone());
        let entity = format!("{}/{collection}", self.volume.path());
        WarningKey { kind, project, entity, node }
    }

    fn owner_offline_reason(&self, view: &StateView) -> Option<String> {
        let member = view.members.get(&self.owner).filter(|member| !view.is_online(member.id))?;
        Some(format!("member {} is offline", member.name))
    }

    /// Returns why the volume's scheduled backups cannot run, if they cannot.
    fn backup_obstacle(&self, view: &StateView) -> Option<String> {
        let Some(target) = BACKUPS_TARGET.of(&self.config) else {
            let has_schedule = BACKUPS_SCHEDULE.of(&self.config).is_some_and(|schedule| schedule.has_times());
            return has_schedule.then(|| format!("{BACKUPS_TARGET} is not set: set it, or unset {BACKUPS_SCHEDULE}"));
        };
        if are_backups_blocked(view, self.volume.project()) {
            return Some(format!(
                "project {} has {RESTRICTED_BACKUPS}=block: unset {BACKUPS_TARGET}, or {}",
                self.volume.project(),
                remedy(RESTRICTED_BACKUPS.name())
            ));
        }
        if !view.backup_targets.contains_key(&target) {
            return Some(format!("there is no backup target {target}: create it, or change {BACKUPS_TARGET}"));
        }
        let has_backup_in_progress =
            view.backup_series.get(&(self.volume.id, target)).is_some_and(|series| series.running_backup_id.is_some());
        if has_backup_in_progress { self.owner_offline_reason(view) } else { None }
    }

    /// Returns why the volume's scheduled snapshots cannot be taken, if they cannot.
    fn snapshot_obstacle(&self, view: &StateView, now: Timestamp) -> Option<String> {
        if !allows_scheduled_snapshots(view, self.volume.project()) {
            let project = self.volume.project();
            return Some(format!(
                "project {project} blocks snapshots: unset {SNAPSHOTS_SCHEDULE}, or {}",
                remedy(RESTRICTED_SNAPSHOTS.name())
            ));
        }
        if is_at_snapshot_limit(view, self.volume.project()) {
            let project = self.volume.project();
            return Some(format!(
                "project {project} has reached limits.snapshots: delete some, set snapshots.expiry, or raise the limit"
            ));
        }

        // Omit the error's text, which may contain the time: each changed message would be a write to the Raft log.
        match (snapshot_name::next_name(self.volume, now), snapshot_name::expiry(self.volume, now)) {
            (Err(_), _) => Some("snapshots.pattern does not produce a valid name: change it".into()),
            (_, Err(_)) => Some("snapshots.expiry is not valid: change it".into()),
            // An offline member is no obstacle if no snapshot is due: by default, stopped instances get none.
            (Ok(_), Ok(_)) if is_schedule_active(self.volume) => self.owner_offline_reason(view),
            (Ok(_), Ok(_)) => None,
        }
    }

    /// Returns the message about the last snapshot if it has failed. The record of a failed snapshot is removed after
    /// some minutes, so the message of `open_warning` is kept until a later snapshot succeeds.
    fn failed_snapshot_message(&self, view: &StateView, open_warning: Option<&Warning>) -> Option<String> {
        let outcomes = view.snapshots_of_any_volume(self.volume.id).filter_map(|snapshot| match &snapshot.stage {
            Stage::Ready => Some((snapshot.created_at, None)),
            Stage::Failed { reason } => {
                Some((snapshot.created_at, Some(format!("The last snapshot has failed: {reason}"))))
            }
            Stage::Pending | Stage::Deleting | Stage::Receiving | Stage::Obsolete => None,
        });
        let earlier_failure = open_warning.map(|warning| (warning.last_seen, Some(warning.message.clone())));
        outcomes.chain(earlier_failure).max_by_key(|(time, _)| *time)?.1
    }
}
