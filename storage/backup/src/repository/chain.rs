//! Chooses the base of each backup, and the backups to retain. Pure. Periods are calendar periods in UTC.
//!
//! ```text
//!  month   1st ------------------------------------- full
//!  week     |<--- Mon --------- Mon
//!  day      |      |<-- Tue      |<-- Tue   Wed -->| (that of its Monday)
//!  other           |<- 10:00, 11:00
//! ```
//! Retention keeps the first backup of each period, which is the one that others are based on.

use std::collections::BTreeSet;

use basalt_model::Timestamp;
use basalt_model::backup_target::Retention;
use basalt_storage::{Error, Guid};
use time::OffsetDateTime;

use super::manifest::BackupEntry;
use crate::store::ERROR_SUBJECT;

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// The number of the hour, day, week or month that a time is in.
type Period = fn(Timestamp) -> u64;

fn hour(at: Timestamp) -> u64 {
    at.secs() / HOUR
}

fn day(at: Timestamp) -> u64 {
    at.secs() / DAY
}

/// Weeks begin on Monday; 1970 began on a Thursday.
fn week(at: Timestamp) -> u64 {
    (day(at) + 3) / 7
}

fn month(at: Timestamp) -> u64 {
    let date = i64::try_from(at.secs()).ok().and_then(|secs| OffsetDateTime::from_unix_timestamp(secs).ok());
    date.map_or(0, |date| u64::from(date.year().unsigned_abs()) * 12 + u64::from(u8::from(date.month())))
}

/// Returns the possible bases for a backup made at this time, best first. Without any, it must be a full backup.
pub(super) fn candidate_bases<'a>(
    backups: &'a [BackupEntry],
    damaged: &BTreeSet<Guid>,
    at: Timestamp,
) -> Vec<&'a BackupEntry> {
    let newest_full = backups.iter().rposition(|saved| saved.base.is_none() && saved.at < at);
    let backups = &backups[newest_full.unwrap_or(backups.len())..];
    // A store that has damaged one backup may have damaged its bases, too.
    if backups.iter().any(|saved| saved.at < at && damaged.contains(&saved.guid)) {
        return Vec::new();
    }
    let first_in_period = |is_same_period: &dyn Fn(Timestamp) -> bool| {
        backups.iter().find(|saved| is_same_period(saved.at) && saved.at < at)
    };
    // Each month starts a new chain, even in the middle of a week.
    let this_month = |other: Timestamp| month(other) == month(at);
    let mut bases = vec![
        first_in_period(&|other| day(other) == day(at)),
        first_in_period(&|other| week(other) == week(at) && this_month(other)),
        first_in_period(&this_month),
    ];
    bases.dedup();
    bases.into_iter().flatten().collect()
}

/// Returns a backup and all its bases, the full backup first.
pub(super) fn chain(backups: &[BackupEntry], guid: Guid) -> Result<Vec<BackupEntry>, Error> {
    let mut chain: Vec<BackupEntry> = Vec::new();
    let mut next = Some(guid);
    while let Some(guid) = next {
        let found = backups.iter().find(|saved| saved.guid == guid && !chain.contains(saved));
        let found = found.ok_or_else(|| {
            if chain.is_empty() {
                Error::not_found(format!("backup {guid}"))
            } else {
                Error::invalid(ERROR_SUBJECT, format!("backup {guid} is missing, on which others build"))
            }
        })?;
        next = found.base;
        chain.push(*found);
    }
    chain.reverse();
    Ok(chain)
}

/// Whether a user has requested a backup. All releases date scheduled ones to the first microsecond of their minute.
fn is_manual(saved: &BackupEntry) -> bool {
    !saved.at.0.is_multiple_of(60_000_000)
}

/// The newest backup, and the first one of each period that is kept.
fn retained_backups(backups: &[BackupEntry], keep: Retention) -> BTreeSet<Guid> {
    let mut kept: BTreeSet<Guid> = backups.last().map(|newest| newest.guid).into_iter().collect();
    let rules: [(Period, usize); 4] =
        [(hour, keep.hourly), (day, keep.daily), (week, keep.weekly), (month, keep.monthly)];
    for (period, count) in rules {
        let first = |at: &usize| *at == 0 || period(backups[*at - 1].at) != period(backups[*at].at);
        kept.extend((0..backups.len()).rev().filter(first).take(count).map(|at| backups[at].guid));
    }
    kept
}

/// The backups that can be removed, in an order that never leaves a backup without its base. `backups` are ordered by age.
pub(super) fn expired_backups<'a>(
    backups: &'a [BackupEntry],
    damaged: &BTreeSet<Guid>,
    keep: Retention,
    now: Timestamp,
) -> Vec<&'a BackupEntry> {
    // A damaged backup never displaces a good one. Nor does it expire early: most of its files can still be read.
    let good: Vec<BackupEntry> = backups.iter().filter(|saved| !damaged.contains(&saved.guid)).copied().collect();
    let mut kept = &retained_backups(backups, keep) | &retained_backups(&good, keep);
    let is_recent = |saved: &BackupEntry| now.secs().saturating_sub(saved.at.secs()) / DAY < keep.daily as u64;
    kept.extend(backups.iter().filter(|saved| is_manual(saved) && is_recent(saved)).map(|saved| saved.guid));
    let mut unvisited: Vec<Guid> = kept.iter().copied().collect();
    while let Some(dependent) = unvisited.pop() {
        let base = backups.iter().find(|saved| saved.guid == dependent).and_then(|saved| saved.base);
        unvisited.extend(base.filter(|base| kept.insert(*base)));
    }
    backups.iter().rev().filter(|saved| !kept.contains(&saved.guid)).collect()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    /// 2024-01-01, a Monday.
    const MONDAY: u64 = 1_704_067_200;

    fn at(days: u64, hours: u64) -> Timestamp {
        Timestamp((MONDAY + days * DAY + hours * HOUR) * 1_000_000)
    }

    fn guid(number: usize) -> Guid {
        Guid(Uuid::from_u128(number as u128))
    }

    /// Backups made at these times, each with what it builds on.
    fn made(times: impl IntoIterator<Item = Timestamp>) -> Vec<BackupEntry> {
        let mut all: Vec<BackupEntry> = Vec::new();
        for (number, at) in times.into_iter().enumerate() {
            let base = candidate_bases(&all, &BTreeSet::new(), at).first().map(|base| base.guid);
            all.push(BackupEntry { at, guid: guid(number), base, bytes: 1 });
        }
        all
    }

    /// Removes what retention does not keep, and says what is left: the days since that Monday.
    fn left(all: &[BackupEntry], keep: Retention) -> Vec<u64> {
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
        rest.iter().map(|saved| day(saved.at) - MONDAY / DAY).collect()
    }

    #[test]
    fn backups_build_on_the_first_of_their_period() {
        let all = made([at(0, 2), at(0, 3), at(1, 2), at(1, 3), at(6, 2), at(7, 2), at(8, 2), at(31, 2), at(32, 2)]);
        let bases: Vec<Option<Guid>> = all.iter().map(|saved| saved.base).collect();
        // The 1st of February is a Thursday.
        let expected = [None, Some(0), Some(0), Some(2), Some(0), Some(0), Some(5), None, Some(7)];
        assert_eq!(bases, expected.map(|base| base.map(guid)));
        assert!(all.iter().all(|saved| chain(&all, saved.guid).unwrap().len() <= 4));
        assert_eq!(chain(&all, guid(6)).unwrap(), [all[0], all[5], all[6]]);
    }

    #[test]
    fn a_chain_with_a_gap_is_no_backup() {
        let all = made([at(0, 2), at(1, 2)]);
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
            // The newest one is always kept, with what it builds on: that of the Monday, and that of the month.
            (made(daily()), none, vec![60, 63, 69]),
            (made(daily()), Retention { daily: 3, ..none }, vec![60, 63, 67, 68, 69]),
            (made(daily()), weekly(2), vec![31, 56, 60, 63, 69]),
            (made(daily()), Retention { monthly: 2, ..none }, vec![31, 60, 63, 69]),
            (made(daily()), Retention { monthly: 9, daily: 1, ..none }, vec![0, 31, 60, 63, 69]),
            // Periods without a backup do not count.
            (made([at(0, 2), at(9, 2), at(20, 2)]), Retention { daily: 2, ..none }, vec![0, 9, 20]),
            (made((0..30).map(|hour| at(0, hour))), Retention { hourly: 2, ..none }, vec![0, 1, 1, 1]),
            (made((0..30).map(|hour| at(0, hour))), Retention { daily: 7, ..none }, vec![0, 1, 1]),
            (Vec::new(), Retention { daily: 7, ..none }, vec![]),
        ] {
            assert_eq!(left(&times, keep), expected, "{keep:?}");
        }
    }

    #[test]
    fn a_manual_backup_is_kept_for_as_many_days_as_daily_ones() {
        let mut all = made([at(0, 1), at(0, 2), at(0, 3), at(0, 4)]);
        all[1].at.0 += 1;
        let gone = |now| expired_backups(&all, &BTreeSet::new(), Retention { daily: 3, ..Retention::default() }, now);
        assert_eq!(gone(at(3, 1)), [&all[2]]);
        assert_eq!(gone(at(3, 2)), [&all[2], &all[1]]);
    }

    /// As it is used: after each backup.
    #[test]
    fn retention_settles() {
        let keep = Retention { hourly: 0, daily: 7, weekly: 4, monthly: 6 };
        let mut all: Vec<BackupEntry> = Vec::new();
        for number in 0..400 {
            let at = at(number as u64, 2);
            let base = candidate_bases(&all, &BTreeSet::new(), at).first().map(|base| base.guid);
            all.push(BackupEntry { at, guid: guid(number), base, bytes: 1 });
            let gone: Vec<Guid> =
                expired_backups(&all, &BTreeSet::new(), keep, at).iter().map(|saved| saved.guid).collect();
            all.retain(|saved| !gone.contains(&saved.guid));
            assert!(all.iter().all(|saved| chain(&all, saved.guid).is_ok()));
        }
        assert!((15..=20).contains(&all.len()), "{}", all.len());
    }
}
