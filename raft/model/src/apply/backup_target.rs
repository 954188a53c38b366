//! Applies the commands for backup targets, and for the backups that are sent to them. A series tracks the backups of
//! one volume to one target. The owner of a backup target is the member that has the target's directory. A backup is
//! made from a temporary snapshot, whose id is also the id of the backup.

use super::{Outcome, invalid, next_generation, not_found};
use crate::backup::Options;
use crate::backup_target::{self, BackupAttempt, BackupTarget, OBJECT_TYPE, Series};
use crate::change::{Change, ProjectObject};
use crate::command::{BackupCommand, BackupTargetCommand};
use crate::generation::Expect;
use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use crate::snapshot::Stage;
use crate::{
    BackupName, BackupTargetName, ClusterState, InstanceId, ProjectName, Rejected, SnapshotId, Timestamp, VolumeId,
};

/// Key of a backup series: the volume and the backup target.
type Key = (VolumeId, BackupTargetName);

impl Change for BackupTargetCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            BackupTargetCommand::Put { backup_target, expect } => put(state, backup_target, *expect),
            BackupTargetCommand::Remove(name) => remove(state, name),
            BackupTargetCommand::Begin { backup_target, volume, id, at } => {
                begin(state, (*volume, backup_target.clone()), *id, *at)
            }
            BackupTargetCommand::End { backup_target, volume, id, at, failure } => {
                let attempt = BackupAttempt { id: *id, ended_at: *at, failure: failure.clone() };
                end(state, &(*volume, backup_target.clone()), attempt);
                Ok(())
            }
            // The volume's owner reports what it has found when it checked the series' backups in the backup target.
            BackupTargetCommand::RecordContents { backup_target, volume, contents } => {
                // The volume may have been deleted meanwhile.
                if let Some(series) = state.backup_series.get_mut(&(*volume, backup_target.clone())) {
                    series.checked_contents = *contents;
                }
                Ok(())
            }
            // A trial restore tests a backup by restoring it into a temporary instance.
            BackupTargetCommand::RecordTrialRestore { backup_target, trial_result, series } => {
                let target =
                    state.backup_targets.get_mut(backup_target).ok_or_else(|| not_found(OBJECT_TYPE, backup_target))?;
                target.last_trial_restore = Some(trial_result.clone());
                let entry = state.backup_series.iter().find(|((_, target_name), candidate)| {
                    target_name == backup_target && Some(candidate.id) == *series
                });
                let key = entry.map(|(key, _)| key.clone());
                if let Some(verified_series) = key.and_then(|key| state.backup_series.get_mut(&key)) {
                    verified_series.last_trial_restore = Some(trial_result.clone());
                    if trial_result.failure.is_none() {
                        verified_series.last_trial_success_at = Some(trial_result.ended_at);
                    }
                }
                Ok(())
            }
        }
    }

    fn feature_level(&self) -> u32 {
        if matches!(self, BackupTargetCommand::RecordContents { .. }) {
            return LEVEL_11;
        }
        if matches!(self, BackupTargetCommand::RecordTrialRestore { series: Some(_), .. }) { LEVEL_10 } else { LEVEL_9 }
    }

    /// Returns no objects, because backup targets belong to no project.
    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        for backup_target in state.backup_targets.values() {
            if let Err(why) = backup_target::check(backup_target, state.feature_level) {
                violations.push(format!("backup target {} may not be as it is: {why}", backup_target.name));
            }
        }
        for ((volume, backup_target), series) in state.backup_series.iter() {
            let has_volume = state.volume(*volume).is_some();
            if !has_volume || !state.backup_targets.contains_key(backup_target) {
                violations.push(format!("backups of {volume} go to {backup_target}, and one of both does not exist"));
            }
            if series.running_backup_id.is_some()
                && series.running_backup_id == series.last_attempt.as_ref().map(|run| run.id)
            {
                violations.push(format!("a backup of {volume} to {backup_target} is over, and is still being made"));
            }
        }
    }
}

fn put(state: &mut ClusterState, backup_target: &BackupTarget, expect: Expect) -> Outcome {
    let old_target = state.backup_targets.get(&backup_target.name);
    let generation =
        next_generation(OBJECT_TYPE, &backup_target.name, old_target.map(|old_target| old_target.generation), expect)?;
    // A backup target may get a new owner only if its former owner has been removed from the cluster.
    let may_move = |old_target: &BackupTarget| state.feature_level >= LEVEL_9 && old_target.has_lost_owner(state);
    let has_new_owner = old_target.is_none_or(|old_target| old_target.owner != backup_target.owner);
    if let Some(old_target) = old_target
        && (old_target.kind != backup_target.kind || (has_new_owner && !may_move(old_target)))
    {
        return Err(invalid("driver", "a backup target stays where it is: create another one"));
    }
    if let Some(owner) = backup_target.owner.filter(|owner| has_new_owner && !state.members.contains_key(owner)) {
        return Err(not_found("member", owner));
    }
    backup_target::check(backup_target, state.feature_level)
        .map_err(|error| invalid(&format!("config.{}", error.key), error.why))?;
    let last_trial_restore = old_target.and_then(|old_target| old_target.last_trial_restore.clone());
    state
        .backup_targets
        .insert(backup_target.name.clone(), BackupTarget { generation, last_trial_restore, ..backup_target.clone() });
    Ok(())
}

fn remove(state: &mut ClusterState, name: &BackupTargetName) -> Outcome {
    if !state.backup_targets.contains_key(name) {
        return Err(not_found(OBJECT_TYPE, name));
    }
    if let Some(user) = state.backup_target_user_urls(name).into_iter().next() {
        return Err(Rejected::Busy(format!("{OBJECT_TYPE} {name} is used by {user}")));
    }
    let running_backups: Vec<(VolumeId, SnapshotId)> = state
        .backup_series
        .iter()
        .filter(|((_, target_name), _)| target_name == name)
        .filter_map(|((volume, _), series)| Some((*volume, series.running_backup_id?)))
        .collect();
    running_backups.into_iter().for_each(|key| request_snapshot_deletion(state, key));
    state.backup_series.retain(|(_, target_name), _| target_name != name);
    state.backup_targets.remove(name);
    Ok(())
}

fn begin(state: &mut ClusterState, key: Key, id: SnapshotId, started_at: Timestamp) -> Outcome {
    let (volume, backup_target) = &key;
    if !state.backup_targets.contains_key(backup_target) {
        return Err(not_found(OBJECT_TYPE, backup_target));
    }
    let series = state.backup_series.get(&key).cloned();
    if let Some(Series { running_backup_id, last_attempt, .. }) = &series {
        // A known id means that this command is a retry after a lost reply, which must succeed.
        if *running_backup_id == Some(id) || last_attempt.as_ref().is_some_and(|run| run.id == id) {
            return Ok(());
        }
        if running_backup_id.is_some() {
            return Err(Rejected::Busy(format!("the last backup to {backup_target} is still being made")));
        }
    }
    // The id makes the name unique.
    let name = BackupName::new(format!("{backup_target}-{id}")).map_err(|error| invalid("target", error.why))?;
    let options =
        Options { omits_snapshots: true, with_volumes: state.feature_level >= LEVEL_10, ..Options::default() };
    let create =
        BackupCommand::Create { volume: *volume, id, name, options, at: started_at, expires_at: Timestamp::NEVER };
    create.apply(state)?;
    let series = series.unwrap_or_else(|| Series::new(*volume));
    state.backup_series.insert(key, Series { running_backup_id: Some(id), ..series });
    Ok(())
}

/// Records the result of the backup in progress. A duplicate or late result changes nothing.
fn end(state: &mut ClusterState, key: &Key, run: BackupAttempt) {
    let Some(series) = state.backup_series.get_mut(key).filter(|series| series.running_backup_id == Some(run.id))
    else {
        return;
    };
    let id = run.id;
    if run.failure.is_none() {
        series.last_success_at = run.ended_at;
    }
    series.running_backup_id = None;
    series.last_attempt = Some(run);
    request_snapshot_deletion(state, (key.0, id));
}

/// Makes the volume's owner remove the snapshot of a backup.
fn request_snapshot_deletion(state: &mut ClusterState, (volume, snapshot): (VolumeId, SnapshotId)) {
    if let Some(backup) = state.backups.get_mut(&(volume, snapshot)) {
        backup.stage = Stage::Deleting;
        // A root disk has the id of its instance.
        state.instances.mark_changed(InstanceId(volume.0));
    }
}

/// Transfers the backup series of a volume to its replacement, so that later backups continue them.
pub(super) fn transfer_series(state: &mut ClusterState, from: VolumeId, to: VolumeId) {
    let moved_series: Vec<(Key, Series)> = state
        .backup_series
        .iter()
        .filter(|((volume, _), _)| *volume == from)
        .map(|(key, series)| (key.clone(), series.clone()))
        .collect();
    for (key, series) in moved_series {
        state.backup_series.remove(&key);
        if let Some(current) = series.running_backup_id {
            request_snapshot_deletion(state, (from, current));
        }
        state.backup_series.insert((to, key.1), Series { running_backup_id: None, ..series });
    }
}
