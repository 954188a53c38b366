//! Which scheduled backups are overdue.

use std::collections::BTreeMap;

use basalt_model::backup_target::{BackupTarget, Series};
use basalt_model::keys::instance::BACKUPS_SCHEDULE;
use basalt_model::{BackupTargetName, Timestamp};

use crate::calendar::{self, MINUTE_MICROS};

/// Minutes that a backup may take to begin.
const GRACE_MINUTES: u64 = 60;
/// The minutes of 32 days, which is enough to contain one time of a monthly schedule.
pub const MONTH_MINUTES: u64 = 32 * 24 * 60;

/// The times at which backups were last due. Many volumes share few schedules, so each is evaluated once.
#[derive(Debug)]
pub struct DueTimes {
    now: Timestamp,
    /// The last due time, by backup target and by the volume's own schedule.
    cache: BTreeMap<(BackupTargetName, Option<String>), Option<Timestamp>>,
}

impl DueTimes {
    pub fn new(now: Timestamp) -> Self {
        DueTimes { now, cache: BTreeMap::new() }
    }

    /// Whether a backup of a volume should have begun since its last one, or since its creation. `own_schedule` is the
    /// value of its key `backups.schedule`.
    pub fn is_overdue(
        &mut self,
        target: &BackupTarget,
        own_schedule: Option<&str>,
        series: Option<&Series>,
        created_at: Timestamp,
    ) -> bool {
        if series.is_some_and(|series| series.current.is_some()) {
            return false;
        }
        let last_minute = (self.now.0 / MINUTE_MICROS).saturating_sub(GRACE_MINUTES);
        let key = (target.name.clone(), own_schedule.map(str::to_owned));
        let due = self.cache.entry(key).or_insert_with(|| {
            let schedule = BACKUPS_SCHEDULE.read(own_schedule).unwrap_or_else(|| target.schedule());
            calendar::last_due(&schedule, last_minute.saturating_sub(MONTH_MINUTES)..=last_minute)
        });
        let since = series.and_then(|series| series.last.as_ref()).map_or(created_at, |run| run.at);
        due.is_some_and(|due| due > since)
    }
}
