//! Requests scheduled backups of instances and storage volumes (`backups.target` and `backups.schedule`). The member
//! that owns a volume makes the backup: see `basalt_backup::sender`.
//!
//! **Invariants.** As with scheduled snapshots, a backup's id is derived from the volume, the target and the minute, so
//! there are no duplicates. A failed backup is requested again after an hour. A backup that was missed because there
//! was no leader runs later: otherwise a host that is powered off every night would never be backed up. A backup is
//! also postponed while its instance is migrating or the Raft log accepts no proposals. A delay of more than an hour
//! raises a warning.
//!
//! Restricted projects are backed up, too: see [`are_backups_blocked`].
//!
//! A backup verification is a trial restore into temporary instances and volumes. If it is interrupted, this controller
//! deletes those leftovers. In this file, "target" means a backup target.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_backup::leftovers::trial_cleanup_commands;
use basalt_model::command::BackupTargetCommand;
use basalt_model::keys::{instance, project};
use basalt_model::schedule::Schedule;
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{
    BackupTargetName, Cluster, Command, ProjectName, ProposeError, Rejected, StateView, Timestamp, VolumeId,
    restriction,
};
use basalt_runtime::clock::Clock;
use basalt_scheduler::calendar::{self, MINUTE_MICROS};
use basalt_scheduler::snapshot_schedule::snapshot_id;
use tokio::sync::watch;

use crate::network::WarningMessages;
use crate::{Controller, Wake};

/// Time between two checks for a new minute.
const PERIOD: Duration = Duration::from_secs(5);
/// Seconds until a backup that has failed is requested again.
const RETRY_DELAY_SECS: u64 = 3600;
/// Minutes after which a backup that cannot begin raises a warning.
const OVERDUE_MINUTES: u64 = 60;
/// How far back a new leader looks for missed backups: a week.
const LOOK_BACK_MINUTES: u64 = 7 * 24 * 60;
/// Seconds after which the leftovers of a backup verification are deleted even if its member is online: a week.
const MAX_VERIFICATION_SECS: u64 = 7 * 86_400;

/// Identifies a series: the backups of one volume to one backup target.
type SeriesKey = (VolumeId, BackupTargetName);

/// Requests scheduled backups, and deletes the leftovers of interrupted backup verifications.
#[derive(Debug)]
pub struct BackupSchedule {
    cluster: Arc<dyn Cluster>,
    clock: Clock,
    /// The last minute already handled. Minutes in this file are counted from the Unix epoch.
    last_handled_minute: u64,
    /// Whether this member has just begun to lead.
    is_new_leader: bool,
    /// Backups that could not begin yet, each with the first minute in which it may have fallen due.
    postponed: BTreeMap<SeriesKey, u64>,
    /// Publishes a warning message for each backup that has been postponed for too long.
    overdue_warnings: watch::Sender<WarningMessages>,
}

impl BackupSchedule {
    /// Creates the controller, which first handles the next minute.
    pub fn new(cluster: Arc<dyn Cluster>, clock: Clock) -> Self {
        let last_minute = clock.now().0 / MINUTE_MICROS;
        BackupSchedule {
            cluster,
            clock,
            last_handled_minute: last_minute,
            is_new_leader: false,
            postponed: BTreeMap::new(),
            overdue_warnings: Default::default(),
        }
    }

    /// Returns the warnings about backups that have been postponed for too long.
    pub fn subscribe_overdue(&self) -> watch::Receiver<WarningMessages> {
        self.overdue_warnings.subscribe()
    }

    /// Requests the backups that fell due between minutes `first_minute` and `current_minute`, and those that were
    /// postponed.
    pub async fn request_due(&mut self, view: &StateView, first_minute: u64, current_minute: u64) {
        let postponed_backups = std::mem::take(&mut self.postponed);
        let first_minute_of = |key: &SeriesKey| postponed_backups.get(key).copied().unwrap_or(first_minute);
        let mut overdue_warnings = WarningMessages::new();
        for (key, begin_command) in due_backups(view, first_minute_of, current_minute) {
            let why = match self.cluster.propose(Command::BackupTarget(begin_command)).await {
                Ok(_) => continue,
                Err(ProposeError::Rejected(why @ Rejected::Busy(_))) => {
                    tracing::info!(%why, "scheduled backup postponed");
                    why.to_string()
                }
                Err(ProposeError::Rejected(why)) => {
                    tracing::info!(%why, "scheduled backup skipped");
                    continue;
                }
                // If the proposal was committed nevertheless, the backup is no longer due at the next attempt.
                Err(error) => {
                    tracing::warn!(%error, "cannot propose a scheduled backup; trying again");
                    error.to_string()
                }
            };
            let since_minute = first_minute_of(&key);
            if let Some(cause) = overdue_cause(view, &key, since_minute, current_minute) {
                overdue_warnings.insert(cause, format!("The backup to {} is overdue: {why}", key.1));
            }
            self.postponed.insert(key, since_minute);
        }
        self.overdue_warnings.send_replace(overdue_warnings);
    }
}

#[async_trait]
impl Controller for BackupSchedule {
    async fn run_pass(&mut self, view: &StateView) -> Wake {
        let now = self.clock.now();
        let minute = now.0 / MINUTE_MICROS;
        if minute > self.last_handled_minute {
            self.last_handled_minute = minute;
            let first_minute =
                if std::mem::take(&mut self.is_new_leader) { minute.saturating_sub(LOOK_BACK_MINUTES) } else { minute };
            self.request_due(view, first_minute, minute).await;
            let is_abandoned = |node, created_at: Timestamp| {
                !view.is_online(node) || created_at.plus_secs(MAX_VERIFICATION_SECS) < now
            };
            for command in trial_cleanup_commands(view, is_abandoned, now) {
                if let Err(error) = self.cluster.propose(command).await {
                    tracing::warn!(%error, "cannot delete the leftovers of a backup verification");
                }
            }
        }
        Wake::after(PERIOD)
    }

    fn on_leadership(&mut self, _term: u64) {
        self.is_new_leader = true;
    }

    /// Called repeatedly while this member does not lead. A minute counts as handled by the leader once it is
    /// `PERIOD` old.
    fn reset_as_follower(&mut self) {
        let finished_minute = self.clock.now().0.saturating_sub(PERIOD.as_micros() as u64) / MINUTE_MICROS;
        self.last_handled_minute = self.last_handled_minute.max(finished_minute);
        self.postponed.clear();
        self.overdue_warnings.send_replace(WarningMessages::new());
    }
}

/// Returns the commands for the backups that are due by `current_minute`. `first_minute_of` returns the earliest minute
/// to consider for a series.
fn due_backups(
    view: &StateView,
    first_minute_of: impl Fn(&SeriesKey) -> u64,
    current_minute: u64,
) -> Vec<(SeriesKey, BackupTargetCommand)> {
    if view.backup_targets.is_empty() {
        return Vec::new();
    }
    let command_if_due = |key: SeriesKey, schedule: Option<Schedule>| {
        let minutes = first_minute_of(&key)..=current_minute;
        begin_command_if_due(view, key, schedule, &minutes)
    };
    let allowed_volumes = view.ready_volumes().filter(|volume| !are_backups_blocked(view, volume.project()));
    let commands = allowed_volumes.filter_map(|volume| {
        let config = volume.config();
        command_if_due((volume.id, instance::BACKUPS_TARGET.of(&config)?), instance::BACKUPS_SCHEDULE.of(&config))
    });
    commands.collect()
}

/// Returns the cause for a backup failure warning, if this backup was already due [`OVERDUE_MINUTES`] minutes ago.
fn overdue_cause(view: &StateView, key: &SeriesKey, since_minute: u64, current_minute: u64) -> Option<WarningKey> {
    let volume = view.volume(key.0)?;
    let schedule = instance::BACKUPS_SCHEDULE.of(&volume.config());
    begin_command_if_due(view, key.clone(), schedule, &(since_minute..=current_minute.checked_sub(OVERDUE_MINUTES)?))?;
    Some(WarningKey {
        kind: Kind::BackupFailure,
        project: Some(volume.project().clone()),
        entity: volume.path(),
        node: None,
    })
}

/// Whether an administrator has blocked the backups of a project by setting `restricted.backups` explicitly. The
/// default value of that key blocks only the backup files that users download. It does not block scheduled backups,
/// because setting `restricted=true` alone must not leave a project's data without them.
pub(super) fn are_backups_blocked(view: &StateView, name: &ProjectName) -> bool {
    let key = &project::RESTRICTED_BACKUPS;
    view.projects
        .get(name)
        .is_some_and(|record| key.text(&record.config).is_some() && restriction::is_blocked_by_restriction(record, key))
}

/// Returns the request for a backup, if one is due.
fn begin_command_if_due(
    view: &StateView,
    key: SeriesKey,
    schedule: Option<Schedule>,
    minutes: &RangeInclusive<u64>,
) -> Option<(SeriesKey, BackupTargetCommand)> {
    let target = view.backup_targets.get(&key.1)?;
    let series = view.backup_series.get(&key);
    if series.is_some_and(|series_record| series_record.running_backup_id.is_some()) {
        return None;
    }
    let first_minute = *minutes.start();
    let current_minute = *minutes.end();
    // The time must be the exact start of a minute: the retention policy treats any other time as a manual backup.
    let scheduled_at = Timestamp(current_minute * MINUTE_MICROS);
    let last_backup = series.and_then(|series| series.last_attempt.as_ref());
    let is_retry_due = last_backup.is_some_and(|last_backup| {
        last_backup.failure.is_some() && last_backup.ended_at.plus_secs(RETRY_DELAY_SECS) <= scheduled_at
    });
    let schedule = schedule.unwrap_or_else(|| target.schedule());
    let created_at = view.volume(key.0)?.created_at();
    // A volume has missed no backup that was due before it existed.
    let since_minute = first_minute.max(
        last_backup.map_or(created_at.0 / MINUTE_MICROS, |last_backup| last_backup.ended_at.0 / MINUTE_MICROS + 1),
    );
    let is_due = is_retry_due || calendar::last_due(&schedule, since_minute..=current_minute).is_some();
    let (volume, backup_target) = key.clone();
    let id = snapshot_id(format!("{volume}/{backup_target}"), scheduled_at);
    is_due.then_some((key, BackupTargetCommand::Begin { backup_target, volume, id, at: scheduled_at }))
}

#[cfg(test)]
mod tests {
    use basalt_model::backup_target::{BackupAttempt, BackupTarget, Series};
    use basalt_model::command::{InstanceCommand, PoolCommand, VolumeCommand};
    use basalt_model::generation::Expect;
    use basalt_model::instance::{Instance, MovePlan, Phase, Placement, Report};
    use basalt_model::volume::CustomVolume;
    use basalt_model::{ClusterState, Epoch, Generation, NodeId, SnapshotId, Version, testing};
    use basalt_raft::testing::LocalCluster;

    use super::*;

    /// A cluster with the target `nas`, and a volume with this configuration.
    fn state(config: &[(&str, &str)]) -> (ClusterState, VolumeId) {
        let mut state = ClusterState::default();
        let project = testing::project("default");
        state.projects.insert(project.name.clone(), project);
        let backup_target =
            BackupTarget { config: testing::map(&[("schedule", "@daily")]), ..testing::backup_target("nas") };
        state.backup_targets.insert(backup_target.name.clone(), backup_target);
        let volume = CustomVolume { config: testing::map(config), ..testing::volume("default", "mail") };
        let id = volume.id;
        state.volumes.insert(id, volume);
        (state, id)
    }

    fn is_due(state: &ClusterState, minute: u64) -> bool {
        is_due_since(state, minute, minute)
    }

    fn is_due_since(state: &ClusterState, first: u64, minute: u64) -> bool {
        let view = StateView::new(Version(1), Arc::new(state.clone()));
        let due = due_backups(&view, |_| first, minute);
        assert!(due.iter().all(|(_, command)| matches!(command, BackupTargetCommand::Begin { .. })) && due.len() < 2);
        !due.is_empty()
    }

    #[test]
    fn a_volume_uses_its_own_schedule_or_that_of_its_backup_target() {
        const HOUR: u64 = 60;
        for (config, minute, wanted) in [
            (&[][..], 0, false),
            (&[("backups.target", "nas")], 0, true),
            (&[("backups.target", "nas")], HOUR, false),
            (&[("backups.target", "nas"), ("backups.schedule", "@hourly")], HOUR, true),
            (&[("backups.target", "lost")], 0, false),
        ] {
            assert_eq!(is_due(&state(config).0, minute), wanted, "{config:?} {minute}");
        }
    }

    #[test]
    fn restricted_projects_are_backed_up_unless_that_is_blocked() {
        let config = [("backups.target", "nas")];
        let restricted = ("restricted", "true");
        let epoch = Epoch(1);
        let generation = Generation(1);
        let phase = Phase::Stopped;
        let at = Timestamp(1);
        let report =
            Some(Report { epoch, generation, phase, is_root_created: true, request_number: 0, reason: None, at });
        let mut instance =
            Instance { placement: Placement::On { node: NodeId(1), epoch }, report, ..testing::instance("c1") };
        instance.spec.config = testing::map(&config);
        let (mut with_instance, _) = state(&[]);
        with_instance.instances.insert(instance.id, instance);
        for mut state in [state(&config).0, with_instance] {
            for (keys, wanted) in [(&[restricted][..], true), (&[restricted, ("restricted.backups", "block")], false)] {
                let config = testing::map(keys);
                let project = basalt_model::project::Project { config, ..testing::project("default") };
                state.projects.insert(project.name.clone(), project);
                assert_eq!(is_due(&state, 0), wanted, "{keys:?}");
            }
        }
    }

    #[test]
    fn failed_backups_are_made_again() {
        let (mut state, volume) = state(&[("backups.target", "nas")]);
        // The last attempt ended in minute 10, so a retry is due in minute 70.
        let mut is_due_with = |running_id: Option<u128>, last_failure: Option<&str>, minute: u64| {
            let id = |number| SnapshotId(uuid::Uuid::from_u128(number));
            let last = Some(BackupAttempt {
                id: id(1),
                ended_at: Timestamp(10 * MINUTE_MICROS),
                failure: last_failure.map(Into::into),
            });
            let series = Series { running_backup_id: running_id.map(id), last_attempt: last, ..Series::new(volume) };
            state.backup_series.insert((volume, BackupTargetName::new("nas").unwrap()), series);
            is_due(&state, minute)
        };
        assert!(!is_due_with(None, Some("full"), 69) && is_due_with(None, Some("full"), 70));
        assert!(!is_due_with(None, None, 70), "it has succeeded");
        assert!(!is_due_with(Some(2), Some("full"), 70), "it is being made");
    }

    #[test]
    fn a_missed_backup_is_made_later() {
        const DAY: u64 = 24 * 60;
        let (mut state, volume) = state(&[("backups.target", "nas")]);
        assert!(is_due_since(&state, 1, DAY + 500) && !is_due_since(&state, DAY + 1, DAY + 500));
        for (last, wanted) in [(DAY - 1, true), (DAY + 10, false)] {
            let run = BackupAttempt {
                id: SnapshotId(uuid::Uuid::nil()),
                ended_at: Timestamp(last * MINUTE_MICROS),
                failure: None,
            };
            let series = Series { last_attempt: Some(run), ..Series::new(volume) };
            state.backup_series.insert((volume, BackupTargetName::new("nas").unwrap()), series);
            assert_eq!(is_due_since(&state, 1, DAY + 500), wanted, "{last}");
        }
    }

    #[test]
    fn nothing_was_missed_before_a_volume_existed() {
        const DAY: u64 = 24 * 60;
        let (mut state, id) = state(&[("backups.target", "nas")]);
        for (created, wanted) in [(DAY - 1, true), (DAY + 1, false)] {
            let volume = CustomVolume {
                created_at: Timestamp(created * MINUTE_MICROS),
                ..state.volumes.get(&id).unwrap().clone()
            };
            state.volumes.insert(id, volume);
            assert_eq!(is_due_since(&state, 1, DAY + 500), wanted, "{created}");
        }
    }

    #[tokio::test]
    async fn a_moving_instance_is_backed_up_after_the_move() {
        let config = testing::map(&[("path", "/srv/backups"), ("schedule", "@daily")]);
        let backup_target = BackupTarget { config, ..testing::backup_target("nas") };
        let mut instance = testing::instance("c1");
        instance.spec.config = testing::map(&[("backups.target", "nas")]);
        let id = instance.id;
        let node = NodeId(1);
        let epoch = Epoch(1);
        let target_epoch = Epoch(2);
        let generation = Generation(1);
        let phase = Phase::Stopped;
        let at = Timestamp(1);
        let report = Report { epoch, generation, phase, is_root_created: true, request_number: 0, reason: None, at };
        let Instance { placement_target: target, project, name, mut spec, .. } = instance.clone();
        spec.devices = testing::root_disk("other");
        let plan = Box::new(MovePlan { placement_target: target, project, name, spec });
        let cluster = LocalCluster::initialised_with(testing::init());
        for command in [
            Command::Pool(PoolCommand::Add(testing::pool("default"))),
            Command::Pool(PoolCommand::Add(testing::pool("other"))),
            testing::set_default_profile(testing::root_disk("default")),
            Command::BackupTarget(BackupTargetCommand::Put {
                backup_target: Box::new(backup_target),
                expect: Expect::Absent,
            }),
            Command::Instance(InstanceCommand::Create(Box::new(instance))),
            Command::Instance(InstanceCommand::Place { id, node, epoch }),
            Command::Instance(InstanceCommand::Report { id, report }),
            Command::Instance(InstanceCommand::Move { id, to: Some(node), plan, expected_generation: None }),
        ] {
            cluster.apply(&command).unwrap();
        }
        let mut schedule = BackupSchedule::new(cluster.clone(), Clock::default());
        schedule.request_due(&cluster.view(), 0, 0).await;
        assert!(cluster.view().backup_series.is_empty());
        let abort = InstanceCommand::AbortMove { id, target_epoch, reason: "no space".into() };
        cluster.apply(&Command::Instance(abort)).unwrap();
        // A backup whose proposal fails for lack of a leader is postponed too.
        let is_backup = |command: &Command| matches!(command, Command::BackupTarget(_));
        cluster.fail_next(is_backup, ProposeError::NoLeader("there is none".into()));
        schedule.request_due(&cluster.view(), 1, 1).await;
        assert!(cluster.view().backup_series.is_empty());
        schedule.request_due(&cluster.view(), 2, 2).await;
        let key: SeriesKey = (id.into(), BackupTargetName::new("nas").unwrap());
        assert!(cluster.view().backup_series.get(&key).is_some_and(|series| series.running_backup_id.is_some()));
    }

    #[test]
    fn verification_leftovers_of_lost_members_are_deleted() {
        // `volatile.verifies` marks a temporary volume, and holds the id of the member that runs the verification.
        let (state, volume) = state(&[("volatile.verifies", "3")]);
        let view = StateView::new(Version(1), Arc::new(state));
        let commands_if_lost =
            |lost: u64| trial_cleanup_commands(&view, |member, _| member == NodeId(lost), Timestamp(1));
        assert_eq!(commands_if_lost(3), [Command::Volume(VolumeCommand::Delete { id: volume })]);
        assert!(commands_if_lost(2).is_empty());
    }
}
