//! Starts the backup verifications (trial restores) that the key `verify.schedule` of a backup target requests.
//!
//! Each member verifies the backups of its own instances and volumes, because it is known to have the engine and the
//! pool that restoring them requires. It verifies one backup at a time. A series (the backups of one instance or
//! volume) is due if none of its verifications has ended since the last scheduled time, so a missed or interrupted
//! verification runs later.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::backup_target::BackupTarget;
use basalt_model::keys::backup_target::VERIFY_SCHEDULE;
use basalt_model::member::Duty;
use basalt_model::{ClusterState, NodeId, Timestamp, VolumeId};
use basalt_port::clock;
use basalt_scheduler::calendar::{self, MINUTE_MICROS};

use super::verify::{self, BackupChoice};
use crate::call::{Call, Parameters};
use crate::identity::{Identity, Trust};
use crate::service::Service;

/// Time between two checks of the schedules.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Minutes for which a missed verification stays due: one month.
const LOOK_BACK_MINUTES: u64 = 31 * 24 * 60;

/// Runs the scheduled verifications until the future is dropped.
pub async fn run(service: Arc<Service>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        run_due(&service).await;
    }
}

/// Runs the verifications that are due now.
pub async fn run_due(service: &Arc<Service>) {
    let local_member = service.tasks.cluster.raft_status().local_id;
    let verifications = due_verifications(&service.latest_view(), local_member, clock::now());
    for (target, series) in verifications {
        // Read the state again, with a quorum: the previous verification may have taken hours, and a verification would
        // fail without a quorum.
        let Ok(view) = service.confirmed_view().await else { return };
        if !due_verifications(&view, local_member, clock::now())
            .iter()
            .any(|(due_target, id)| due_target.name == target.name && *id == series)
        {
            continue;
        }
        // A verification runs in the context of an API request (`Call`), so build one for a fully trusted caller.
        let caller = Identity::with_trust(Trust::Full);
        let parameters = Parameters::default();
        let call = Call { service: Arc::clone(service), caller, view, parameters };
        // With an empty pool name, the pool for the trial restore is chosen automatically.
        let pool_name = String::new();
        let operation = verify::start_verification(call, target, BackupChoice::NewestOf(series), pool_name);
        if let Some(handle) = operation.id.parse().ok().and_then(|id| service.tasks.operations.get(id)) {
            handle.wait_until_done().await;
        }
    }
}

/// Returns the series that this member has to verify now, each as its backup target and the id of the series.
fn due_verifications(state: &ClusterState, local_member: NodeId, now: Timestamp) -> Vec<(BackupTarget, VolumeId)> {
    let mut verifications = Vec::new();
    // An evacuated member verifies nothing.
    if state.members.get(&local_member).is_none_or(|member| member.duty != Duty::Active) {
        return verifications;
    }
    let minute = now.0 / MINUTE_MICROS;
    let first_minute = minute.saturating_sub(LOOK_BACK_MINUTES);
    for target in state.backup_targets.values() {
        let Some(schedule) = VERIFY_SCHEDULE.of(&target.config) else { continue };
        let Some(scheduled_at) = calendar::last_due(&schedule, first_minute..=minute) else { continue };
        let local_volumes = state.backup_sources(local_member, &target.name).into_iter();
        let series = local_volumes.filter_map(|volume| state.backup_series.get(&(volume, target.name.clone())));
        let series = series.filter(|series| {
            series.last_success_at != Timestamp::NEVER
                && series.last_trial_restore.as_ref().is_none_or(|trial| trial.ended_at < scheduled_at)
        });
        verifications.extend(series.map(|series| (target.clone(), series.id)));
    }
    verifications
}

#[cfg(test)]
mod tests {
    use basalt_model::backup_target::{Series, TrialRestoreResult};
    use basalt_model::testing::{self, map};
    use basalt_model::volume::CustomVolume;

    use super::*;

    #[test]
    fn the_owner_tries_each_series_once_per_scheduled_time() {
        let hour = |number: u64| Timestamp(number * 60 * MINUTE_MICROS);
        let target = BackupTarget { config: map(&[("verify.schedule", "@daily")]), ..testing::backup_target("nas") };
        let volume = CustomVolume { config: map(&[("backups.target", "nas")]), ..testing::volume("default", "mail") };
        let id = volume.id;
        let owner = volume.owner;
        let other = NodeId(9);
        let mut state = ClusterState::default();
        state.members.insert(owner, testing::member(owner, "m1"));
        state.members.insert(other, testing::member(other, "m9"));
        state.backup_targets.insert(target.name.clone(), target.clone());
        state.volumes.insert(id, volume);
        // Each case has the time of the newest backup, the hour of the last verification, the current hour, and the
        // expected number of due verifications.
        for (newest, tried, now, count) in [
            (Timestamp::NEVER, None, 30, 0),
            (hour(1), None, 30, 1),
            (hour(1), Some(25), 47, 0),
            (hour(1), Some(25), 48, 1),
            (hour(1), Some(25), 60, 1),
        ] {
            let trial =
                tried.map(|at| TrialRestoreResult { ended_at: hour(at), restored_name: String::new(), failure: None });
            state.backup_series.insert(
                (id, target.name.clone()),
                Series { last_success_at: newest, last_trial_restore: trial, ..Series::new(id) },
            );
            assert_eq!(
                [owner, other].map(|member| due_verifications(&state, member, hour(now)).len()),
                [count, 0],
                "{tried:?} {now}"
            );
        }
    }
}
