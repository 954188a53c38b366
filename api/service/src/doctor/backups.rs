//! Findings about scheduled backups that are overdue, damaged or unverified. Failed backups are left out here,
//! because the cluster records a warning for each of them.
//!
//! In this file, a target is a backup target. A verification, also called a trial restore, tests that a backup can be
//! restored.

use basalt_model::backup_target::BackupTarget;
use basalt_model::keys::backup_target::VERIFY_SCHEDULE;
use basalt_model::keys::instance::{BACKUPS_SCHEDULE, BACKUPS_TARGET};
use basalt_model::{ClusterState, Timestamp};
use basalt_port::clock;
use basalt_scheduler::backup_due::{DueTimes, MONTH_MINUTES};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{ERROR, NOTE, WARNING};
use basalt_types::manual;

pub(crate) fn check(state: &ClusterState, now: Timestamp) -> Vec<Finding> {
    if state.backup_targets.is_empty() {
        let remedy = format!("create a backup target: see {}", manual::path("scheduled-backups.md"));
        let finding = Finding::new(NOTE, "backups", "no instance has scheduled backups", remedy);
        // The note is shown only if there is a volume that could be backed up.
        return state.ready_volumes().next().map(|_| finding).into_iter().collect();
    }
    let mut findings = find_overdue_backups(state, now);
    findings.extend(state.backup_targets.values().filter_map(|target| check_damaged_backups(state, target)));
    findings.extend(state.backup_targets.values().filter_map(|target| check_verification_age(state, target, now)));
    findings
}

fn find_overdue_backups(state: &ClusterState, now: Timestamp) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut due_times = DueTimes::new(now);
    for volume in state.ready_volumes() {
        let target_name = BACKUPS_TARGET.read(volume.config_value(BACKUPS_TARGET.name()));
        let Some(target) = target_name.and_then(|target_name| state.backup_targets.get(&target_name)) else { continue };
        let volume_schedule = volume.config_value(BACKUPS_SCHEDULE.name());
        let series = state.backup_series.get(&(volume.id, target.name.clone()));
        let last_run = series.and_then(|series| series.last_attempt.as_ref());
        let has_failed = last_run.is_some_and(|run| run.failure.is_some());
        if has_failed || !due_times.is_overdue(target, volume_schedule, series, volume.created_at()) {
            continue;
        }
        let object = format!("{}{}", volume.path().trim_start_matches("/1.0/"), volume.project().query_suffix());
        let (severity, message) = match last_run {
            Some(run) => (ERROR, format!("is overdue: the last one ended at {}", clock::to_rfc3339(run.ended_at))),
            // This is no error, because the volume may have been assigned to the backup target only after the
            // scheduled time.
            None => (WARNING, "has never been made".to_owned()),
        };
        let message = format!("the backup of {object} to {} {message}", target.name);
        let remedy = format!("see `basalt warning list`, and run `basalt backup run {} NAME`", target.name);
        findings.push(Finding::new(severity, "backups", message, remedy));
    }
    findings
}

/// Reports a target that has damaged backups. A restore can detect damage even if no verification has run.
fn check_damaged_backups(state: &ClusterState, target: &BackupTarget) -> Option<Finding> {
    let name = &target.name;
    let count = state.count_damaged_backups(name);
    let remedy =
        format!("check the storage of the target, then delete what `basalt backup list {name}` shows as damaged");
    // If a verification has failed, the cluster's warning about that failure already reports the damage.
    let is_unreported = count > 0 && state.failed_trial_restores(target).is_empty();
    is_unreported
        .then(|| Finding::new(ERROR, "backups", format!("{count} of the backups in {name} cannot be restored"), remedy))
}

fn check_verification_age(state: &ClusterState, target: &BackupTarget, now: Timestamp) -> Option<Finding> {
    let name = &target.name;
    let has_backups = state
        .backup_series
        .iter()
        .any(|((_, target_name), series)| target_name == name && series.last_success_at != Timestamp::NEVER);
    let message = match &target.last_trial_restore {
        None => format!("no backup in {name} has ever been verified"),
        Some(last_verification) if last_verification.ended_at.plus_secs(MONTH_MINUTES * 60) < now => {
            format!("no backup in {name} was verified for a month")
        }
        Some(_) => return None,
    };
    let remedy =
        format!("run `basalt backup verify {name}`, and `basalt backup target set {name} {VERIFY_SCHEDULE}=@weekly`");
    has_backups.then(|| Finding::new(WARNING, "backups", message, remedy))
}
