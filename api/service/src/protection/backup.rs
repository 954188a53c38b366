//! Assesses the scheduled backups of a volume, and backup targets. In this file, "target" means a backup target.
//!
//! A series is the record of one volume's backups in one target, and a trial is a test restore of one of those backups.
//! The checked contents of a series are the result of the last check of its stored backups, and are current until the
//! next backup. A target that is a directory on one member has that member as its owner.

use basalt_model::backup_target::{BackupTarget, Series};
use basalt_model::keys::instance::{BACKUPS_SCHEDULE, BACKUPS_TARGET};
use basalt_model::port::RaftStatus;
use basalt_model::{ClusterState, Timestamp, VolumeId};
use basalt_scheduler::backup_due::DueTimes;
use basalt_types::protection::{Level, Verdict};

use super::{downgrade_without_quorum, is_cut_off_from_quorum, verdict};

/// Assesses the backups of a root volume or storage volume in the target that its `backups.target` names.
pub(super) fn assess_volume(view: &ClusterState, id: VolumeId, due_times: &mut DueTimes) -> Verdict {
    let volume = view.volume(id);
    let target_name = volume.and_then(|volume| BACKUPS_TARGET.read(volume.config_value(BACKUPS_TARGET.name())));
    let (Some(volume), Some(target_name)) = (volume, target_name) else {
        return verdict(Level::Off, "No backup target", "");
    };
    let Some(target) = view.backup_targets.get(&target_name).filter(|target| !target.has_lost_owner(view)) else {
        return verdict(
            Level::Bad,
            "Target is gone",
            format!("create the backup target {target_name}, or choose another one"),
        );
    };
    let remedy = format!("an administrator can make a new one with `basalt backup run {target_name} NAME`");
    let series = view.backup_series.get(&(id, target_name.clone()));
    if let Some(series) = series {
        let damaged_count = series.current_checked_contents().map_or(0, |contents| contents.damaged_count);
        if series.last_success_at != Timestamp::NEVER && series.last_good_at().is_none() {
            let summary = if damaged_count > 0 { "Damaged" } else { "Deleted" };
            return verdict(Level::Bad, summary, format!("{target_name} has no backup that can be restored; {remedy}"));
        }
        if failed_trial_time(series).is_some_and(|failed_at| failed_at >= series.last_success_at) {
            let reason = format!("an administrator finds the cause with `basalt backup verify {target_name} NAME`");
            return verdict(Level::Bad, "Trial restore failed", reason);
        }
        if series.last_attempt.as_ref().is_some_and(|last_attempt| last_attempt.failure.is_some()) {
            return verdict(Level::Bad, "Last backup failed", format!("`basalt warning list` has the cause; {remedy}"));
        }
    }
    let Some(series) = series.filter(|series| series.last_success_at != Timestamp::NEVER) else {
        return verdict(Level::Warning, "No backup yet", format!("the first backup to {target_name} is not complete"));
    };
    if due_times.is_overdue(target, volume.config_value(BACKUPS_SCHEDULE.name()), Some(series), volume.created_at()) {
        return verdict(Level::Bad, "Overdue", format!("the last scheduled backup was not made; {remedy}"));
    }
    if target.owner.is_some_and(|owner| !view.is_online(owner)) {
        return verdict(Level::Warning, "Target offline", format!("the member that has {target_name} is offline"));
    }
    if series.current_checked_contents().is_some_and(|contents| contents.damaged_count > 0) {
        return verdict(Level::Warning, "Partly damaged", format!("see `basalt backup list {target_name}`"));
    }
    if failed_trial_time(series).is_some() {
        let reason =
            format!("the trial restore of an earlier backup failed: run `basalt backup verify {target_name} NAME`");
        return verdict(Level::Warning, "Not verified", reason);
    }
    verdict(Level::Good, "Backed up", "")
}

fn failed_trial_time(series: &Series) -> Option<Timestamp> {
    series.last_trial_restore.as_ref().filter(|trial| trial.failure.is_some()).map(|trial| trial.ended_at)
}

/// Assesses a backup target together with all the backups in it.
pub fn assess_target(view: &ClusterState, raft_status: &RaftStatus, target: &BackupTarget) -> Verdict {
    let recorded_verdict = assess_recorded_state(view, target);
    if is_cut_off_from_quorum(raft_status) { downgrade_without_quorum(recorded_verdict) } else { recorded_verdict }
}

fn assess_recorded_state(view: &ClusterState, target: &BackupTarget) -> Verdict {
    let name = &target.name;
    if target.has_lost_owner(view) {
        return verdict(Level::Bad, "Member removed", "create the target again, on a member that has its directory");
    }
    if target.owner.is_some_and(|owner| !view.is_online(owner)) {
        return verdict(Level::Bad, "Offline", "the member that has its directory is offline: bring it back");
    }
    let target_series: Vec<&Series> = view
        .backup_series
        .iter()
        .filter(|((_, target_name), _)| target_name == name)
        .map(|(_, series)| series)
        .collect();
    let damaged_count = view.count_damaged_backups(name);
    if damaged_count > 0 {
        let reason = format!("check its storage, then delete what `basalt backup list {name}` shows as damaged");
        return verdict(Level::Bad, &format!("{damaged_count} damaged"), reason);
    }
    if !view.failed_trial_restores(target).is_empty() {
        let reason = format!("`basalt warning list` has the cause; then run `basalt backup verify {name} NAME`");
        return verdict(Level::Bad, "Trial restore failed", reason);
    }
    let failed_count = target_series
        .iter()
        .filter(|series| series.last_attempt.as_ref().is_some_and(|last_attempt| last_attempt.failure.is_some()))
        .count();
    if failed_count > 0 {
        return verdict(Level::Bad, &format!("{failed_count} failed"), "`basalt warning list` has the causes");
    }
    if target_series.iter().all(|series| series.last_good_at().is_none()) {
        return verdict(Level::Off, "No backups yet", "");
    }
    if target.last_trial_restore.is_none() {
        return verdict(Level::Warning, "Never verified", format!("run `basalt backup verify {name}`"));
    }
    verdict(Level::Good, "Good", "")
}
