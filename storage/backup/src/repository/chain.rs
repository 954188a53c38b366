//! Chooses the base of each incremental backup, and the backups to retain. This module does no I/O. Periods are
//! calendar periods in UTC.
//!
//! ```text
//!  backup                 its base
//!  first of a month       none: it is a full backup
//!  first of a week        the first backup of its month
//!  first of a day         the first backup of its week, within the same month
//!  any other              the first backup of its day
//! ```
//! Retention keeps the first backup of each period, because the later backups of that period are based on it.

use std::collections::BTreeSet;

use basalt_model::Timestamp;
use basalt_model::backup_target::Retention;
use basalt_storage::{Error, StateGuid};
use time::OffsetDateTime;

use super::manifest::BackupEntry;
use crate::store::ERROR_SUBJECT;

const MINUTE_MICROS: u64 = 60_000_000;
const HOUR_SECS: u64 = 3600;
const DAY_SECS: u64 = 24 * HOUR_SECS;

/// The number of the hour, day, week or month that a time is in.
type Period = fn(Timestamp) -> u64;

fn hour(time: Timestamp) -> u64 {
    time.secs() / HOUR_SECS
}

fn day(time: Timestamp) -> u64 {
    time.secs() / DAY_SECS
}

/// Weeks begin on Monday; 1970 began on a Thursday.
fn week(time: Timestamp) -> u64 {
    (day(time) + 3) / 7
}

fn month(time: Timestamp) -> u64 {
    let date = i64::try_from(time.secs()).ok().and_then(|secs| OffsetDateTime::from_unix_timestamp(secs).ok());
    date.map_or(0, |date| u64::from(date.year().unsigned_abs()) * 12 + u64::from(u8::from(date.month())))
}

/// Returns the possible bases for a backup made at `backup_time`, best first. Without any, it must be a full backup.
pub(super) fn candidate_bases<'a>(
    backups: &'a [BackupEntry],
    damaged: &BTreeSet<StateGuid>,
    backup_time: Timestamp,
) -> Vec<&'a BackupEntry> {
    let newest_full = backups.iter().rposition(|backup| backup.base.is_none() && backup.taken_at < backup_time);
    let backups = &backups[newest_full.unwrap_or(backups.len())..];
    // If a backup since the newest full backup is damaged, its bases may be damaged too, so a new chain is started.
    if backups.iter().any(|backup| backup.taken_at < backup_time && damaged.contains(&backup.guid)) {
        return Vec::new();
    }
    let first_in_period = |is_same_period: &dyn Fn(Timestamp) -> bool| {
        backups.iter().find(|backup| is_same_period(backup.taken_at) && backup.taken_at < backup_time)
    };
    // Each month starts a new chain, even in the middle of a week.
    let is_same_month = |time: Timestamp| month(time) == month(backup_time);
    let mut bases = vec![
        first_in_period(&|time| day(time) == day(backup_time)),
        first_in_period(&|time| week(time) == week(backup_time) && is_same_month(time)),
        first_in_period(&is_same_month),
    ];
    bases.dedup();
    bases.into_iter().flatten().collect()
}

/// Returns a backup and all its bases, the full backup first.
pub(super) fn chain(backups: &[BackupEntry], guid: StateGuid) -> Result<Vec<BackupEntry>, Error> {
    let mut chain: Vec<BackupEntry> = Vec::new();
    let mut next_guid = Some(guid);
    while let Some(guid) = next_guid {
        let entry = backups.iter().find(|backup| backup.guid == guid && !chain.contains(backup));
        let entry = entry.ok_or_else(|| {
            if chain.is_empty() {
                Error::not_found(format!("backup {guid}"))
            } else {
                Error::invalid(ERROR_SUBJECT, format!("backup {guid} is missing, on which others build"))
            }
        })?;
        next_guid = entry.base;
        chain.push(*entry);
    }
    chain.reverse();
    Ok(chain)
}

/// Whether a backup was requested by a user, and not by a schedule. The time tells them apart: every release of Basalt
/// gives a scheduled backup a time that is exactly the start of a minute.
fn is_manual(backup: &BackupEntry) -> bool {
    !backup.taken_at.0.is_multiple_of(MINUTE_MICROS)
}

/// The newest backup, and the first one of each period that is kept.
fn retained_backups(backups: &[BackupEntry], retention: Retention) -> BTreeSet<StateGuid> {
    let mut retained_guids: BTreeSet<StateGuid> = backups.last().map(|newest| newest.guid).into_iter().collect();
    let period_counts: [(Period, usize); 4] =
        [(hour, retention.hourly), (day, retention.daily), (week, retention.weekly), (month, retention.monthly)];
    for (period, count) in period_counts {
        let is_first_in_period =
            |index: &usize| *index == 0 || period(backups[*index - 1].taken_at) != period(backups[*index].taken_at);
        retained_guids
            .extend((0..backups.len()).rev().filter(is_first_in_period).take(count).map(|index| backups[index].guid));
    }
    retained_guids
}

/// The backups that can be removed, in an order that never leaves a backup without its base. `backups` are ordered by
/// age.
pub(super) fn expired_backups<'a>(
    backups: &'a [BackupEntry],
    damaged_guids: &BTreeSet<StateGuid>,
    retention: Retention,
    now: Timestamp,
) -> Vec<&'a BackupEntry> {
    // Retention is applied twice. Applying it to the intact backups alone ensures that a damaged backup never displaces
    // an intact one. Applying it to all backups keeps a damaged backup for its normal time, because most of its files
    // can still be read.
    let intact_backups: Vec<BackupEntry> =
        backups.iter().filter(|backup| !damaged_guids.contains(&backup.guid)).copied().collect();
    let mut retained_guids = &retained_backups(backups, retention) | &retained_backups(&intact_backups, retention);
    let is_recent =
        |backup: &BackupEntry| now.secs().saturating_sub(backup.taken_at.secs()) / DAY_SECS < retention.daily as u64;
    retained_guids
        .extend(backups.iter().filter(|backup| is_manual(backup) && is_recent(backup)).map(|backup| backup.guid));
    let mut unvisited_guids: Vec<StateGuid> = retained_guids.iter().copied().collect();
    while let Some(dependent_guid) = unvisited_guids.pop() {
        let base = backups.iter().find(|backup| backup.guid == dependent_guid).and_then(|backup| backup.base);
        unvisited_guids.extend(base.filter(|base| retained_guids.insert(*base)));
    }
    backups.iter().rev().filter(|backup| !retained_guids.contains(&backup.guid)).collect()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// 2024-01-01, a Monday.
    const MONDAY: u64 = 1_704_067_200;

    fn at(days: u64, hours: u64) -> Timestamp {
        Timestamp((MONDAY + days * DAY_SECS + hours * HOUR_SECS) * 1_000_000)
    }

    fn guid(number: usize) -> StateGuid {
        StateGuid(Uuid::from_u128(number as u128))
    }

    /// Returns backups made at these times, each with its best base.
    fn backups_taken_at(times: impl IntoIterator<Item = Timestamp>) -> Vec<BackupEntry> {
        let mut all: Vec<BackupEntry> = Vec::new();
        for (number, at) in times.into_iter().enumerate() {
            let base = candidate_bases(&all, &BTreeSet::new(), at).first().map(|base| base.guid);
            all.push(BackupEntry { taken_at: at, guid: guid(number), base, bytes: 1 });
        }
        all
    }

    /// Removes the expired backups, and returns the day of each remaining backup, counted from `MONDAY`.
    fn remaining_days(all: &[BackupEntry], keep: Retention) -> Vec<u64> {
        let gone: Vec<BackupEntry> =
            expired_backups(all, &BTreeSet::new(), keep, at(0, 0)).into_iter().copied().collect();
        let mut rest = all.to_vec();
        for saved in gone {
            assert!(rest.iter().all(|other| other.base != Some(saved.guid)), "something builds on {saved}");
            rest.retain(|other| *other != saved);
        }
        for saved in &rest {
            assert!(chain(&rest, saved.guid).is_ok(), "{saved} has lost its base");
        }
        rest.iter().map(|saved| day(saved.taken_at) - MONDAY / DAY_SECS).collect()
    }

    #[test]
    fn backups_build_on_the_first_of_their_period() {
        let all = backups_taken_at([
            at(0, 2),
            at(0, 3),
            at(1, 2),
            at(1, 3),
            at(6, 2),
            at(7, 2),
            at(8, 2),
            at(31, 2),
            at(32, 2),
        ]);
        let bases: Vec<Option<StateGuid>> = all.iter().map(|saved| saved.base).collect();
        // The 1st of February is a Thursday.
        let expected = [None, Some(0), Some(0), Some(2), Some(0), Some(0), Some(5), None, Some(7)];
        assert_eq!(bases, expected.map(|base| base.map(guid)));
        assert!(all.iter().all(|saved| chain(&all, saved.guid).unwrap().len() <= 4));
        assert_eq!(chain(&all, guid(6)).unwrap(), [all[0], all[5], all[6]]);
    }

    #[test]
    fn a_chain_with_a_gap_is_no_backup() {
        let all = backups_taken_at([at(0, 2), at(1, 2)]);
        assert!(chain(&all[1..], guid(1)).unwrap_err().to_string().contains("on which others build"));
        assert_eq!(chain(&all, guid(9)).unwrap_err().kind(), basalt_storage::ErrorKind::NotFound);
        let circle = [BackupEntry { base: Some(guid(1)), ..all[0] }, all[1]];
        assert!(chain(&circle, guid(1)).is_err());
    }

    #[test]
    fn what_is_kept() {
        let none = Retention::default();
        let daily = || (0..70).map(|day| at(day, 2));
        let weekly = |weekly| Retention { weekly, ..none };
        for (times, keep, expected) in [
            // The newest backup is always kept, with its bases: the first backups of its week and of its month.
            (backups_taken_at(daily()), none, vec![60, 63, 69]),
            (backups_taken_at(daily()), Retention { daily: 3, ..none }, vec![60, 63, 67, 68, 69]),
            (backups_taken_at(daily()), weekly(2), vec![31, 56, 60, 63, 69]),
            (backups_taken_at(daily()), Retention { monthly: 2, ..none }, vec![31, 60, 63, 69]),
            (backups_taken_at(daily()), Retention { monthly: 9, daily: 1, ..none }, vec![0, 31, 60, 63, 69]),
            // Periods without a backup do not count.
            (backups_taken_at([at(0, 2), at(9, 2), at(20, 2)]), Retention { daily: 2, ..none }, vec![0, 9, 20]),
            (backups_taken_at((0..30).map(|hour| at(0, hour))), Retention { hourly: 2, ..none }, vec![0, 1, 1, 1]),
            (backups_taken_at((0..30).map(|hour| at(0, hour))), Retention { daily: 7, ..none }, vec![0, 1, 1]),
            (Vec::new(), Retention { daily: 7, ..none }, vec![]),
        ] {
            assert_eq!(remaining_days(&times, keep), expected, "{keep:?}");
        }
    }

    #[test]
    fn a_manual_backup_is_kept_for_as_many_days_as_daily_ones() {
        let mut all = backups_taken_at([at(0, 1), at(0, 2), at(0, 3), at(0, 4)]);
        // A time that is not the start of a minute marks a manual backup.
        all[1].taken_at.0 += 1;
        let gone = |now| expired_backups(&all, &BTreeSet::new(), Retention { daily: 3, ..Retention::default() }, now);
        assert_eq!(gone(at(3, 1)), [&all[2]]);
        assert_eq!(gone(at(3, 2)), [&all[2], &all[1]]);
    }

    /// Applies retention after each backup, as in production, and checks that the number of backups stays bounded.
    #[test]
    fn retention_bounds_the_number_of_backups() {
        let keep = Retention { hourly: 0, daily: 7, weekly: 4, monthly: 6 };
        let mut all: Vec<BackupEntry> = Vec::new();
        for number in 0..400 {
            let at = at(number as u64, 2);
            let base = candidate_bases(&all, &BTreeSet::new(), at).first().map(|base| base.guid);
            all.push(BackupEntry { taken_at: at, guid: guid(number), base, bytes: 1 });
            let gone: Vec<StateGuid> =
                expired_backups(&all, &BTreeSet::new(), keep, at).iter().map(|saved| saved.guid).collect();
            all.retain(|saved| !gone.contains(&saved.guid));
            assert!(all.iter().all(|saved| chain(&all, saved.guid).is_ok()));
        }
        assert!((15..=20).contains(&all.len()), "{}", all.len());
    }
}
