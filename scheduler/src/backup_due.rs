//! Determines which scheduled backups are overdue.

use std::collections::BTreeMap;

use basalt_model::backup_target::{BackupTarget, Series};
use basalt_model::keys::instance::BACKUPS_SCHEDULE;
use basalt_model::{BackupTargetName, Timestamp};

use crate::calendar::{self, MINUTE_MICROS};

/// Minutes after its scheduled time before a backup that has not begun is overdue.
const GRACE_MINUTES: u64 = 60;
/// The minutes of 32 days. A monthly schedule is due at least once in this period.
pub const MONTH_MINUTES: u64 = 32 * 24 * 60;

/// The times at which backups were last due. Many volumes have the same schedule, so the result is cached.
#[derive(Debug)]
pub struct DueTimes {
    now: Timestamp,
    /// The last due time, by backup target and by the volume's own schedule, which overrides that of the backup target.
    cache: BTreeMap<(BackupTargetName, Option<String>), Option<Timestamp>>,
}

impl DueTimes {
    pub fn new(now: Timestamp) -> Self {
        DueTimes { now, cache: BTreeMap::new() }
    }

    /// Whether a backup of a volume should have begun since its last backup, or since its creation. `volume_schedule`
    /// is the volume's key `backups.schedule`, and `series` is the record of its backups on `target`.
    pub fn is_overdue(
        &mut self,
        target: &BackupTarget,
        volume_schedule: Option<&str>,
        series: Option<&Series>,
        created_at: Timestamp,
    ) -> bool {
        // A backup that is in progress is not overdue.
        if series.is_some_and(|series| series.running_backup_id.is_some()) {
            return false;
        }
        let last_minute = (self.now.0 / MINUTE_MICROS).saturating_sub(GRACE_MINUTES);
        let key = (target.name.clone(), volume_schedule.map(str::to_owned));
        let last_due_at = self.cache.entry(key).or_insert_with(|| {
            let schedule = BACKUPS_SCHEDULE.read(volume_schedule).unwrap_or_else(|| target.schedule());
            calendar::last_due(&schedule, last_minute.saturating_sub(MONTH_MINUTES)..=last_minute)
        });
        let last_backup_at =
            series.and_then(|series| series.last_attempt.as_ref()).map_or(created_at, |run| run.ended_at);
        last_due_at.is_some_and(|last_due_at| last_due_at > last_backup_at)
    }
}
