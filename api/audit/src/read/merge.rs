//! Merges the records from all members into one page, ordered by time. The cursor has a position for each member, so
//! that records are neither repeated nor skipped even if the members' clocks differ.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use basalt_model::NodeId;
use basalt_service::Error;
use basalt_types::audit::Record;

use super::MemberPage;

/// A sequence number for each member. The member's records with lower numbers have not been returned yet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cursor(BTreeMap<NodeId, u64>);

impl Cursor {
    pub(super) fn position_of(&self, member: NodeId) -> u64 {
        self.0.get(&member).copied().unwrap_or(u64::MAX)
    }

    /// Whether the earlier pages have returned all records of this member.
    pub fn has_finished(&self, member: NodeId) -> bool {
        self.position_of(member) == 0
    }
}

impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse_position = |text: &str| {
            let (member, sequence) = text.split_once('-')?;
            Some((NodeId(member.parse().ok()?), sequence.parse().ok()?))
        };
        let positions = text.split_terminator('.').map(parse_position).collect::<Option<_>>();
        positions.map(Cursor).ok_or_else(|| Error::invalid("cursor", "must be the cursor of the previous page"))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let positions: Vec<String> =
            self.0.iter().map(|(member, sequence)| format!("{}-{sequence}", member.0)).collect();
        f.write_str(&positions.join("."))
    }
}

/// Returns the newest `limit` records of `member_pages`, and the cursor for the next page; `None` if those members have
/// no more records. Members that are not in `member_pages` keep their positions in the cursor.
pub fn merge(
    mut member_pages: Vec<(NodeId, MemberPage)>,
    mut cursor: Cursor,
    limit: usize,
) -> (Vec<Record>, Option<Cursor>) {
    member_pages.iter_mut().for_each(|(_, member_page)| member_page.records.reverse());
    // The position of a member's newest remaining record, or else `resume_position`, the position at which its scan
    // stopped.
    let next_position = |member_page: &MemberPage| {
        member_page.records.last().map(|(position, _)| *position).or(member_page.resume_position)
    };
    let mut page = Vec::new();
    while page.len() < limit {
        let newest_page = member_pages.iter_mut().max_by_key(|(_, member_page)| {
            (next_position(member_page).map(|log_position| log_position.time_micros), !member_page.records.is_empty())
        });
        // Stop at a member whose scan ended early: its unread records may be newer than those of the other members.
        let Some(entry) = newest_page.and_then(|(_, member_page)| member_page.records.pop()) else { break };
        page.push(entry);
    }
    cursor.0.extend(member_pages.iter().map(|(member, member_page)| {
        (*member, next_position(member_page).map_or(0, |log_position| log_position.before_sequence))
    }));
    let has_more = member_pages.iter().any(|(member, _)| !cursor.has_finished(*member));
    // A member's log is not strictly ordered by time: the record for the end of a very short operation may precede the
    // record of the request that started it. So the records are sorted again.
    page.sort_by_key(|(position, _)| Reverse(position.time_micros));
    (page.into_iter().map(|(_, record)| record).collect(), has_more.then_some(cursor))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::LogPosition;

    fn part(times: &[u64], resume_time: Option<u64>) -> MemberPage {
        let at = |time: u64| LogPosition { before_sequence: time * 10, time_micros: time };
        let record = |time: &u64| (at(*time), Record { count: *time, ..Record::default() });
        MemberPage { records: times.iter().map(record).collect(), resume_position: resume_time.map(at) }
    }

    fn merged(parts: [MemberPage; 2], limit: usize) -> (Vec<u64>, Option<String>) {
        let parts = [NodeId(1), NodeId(2)].into_iter().zip(parts).collect();
        let (records, cursor) = merge(parts, "3-7".parse().unwrap(), limit);
        (records.iter().map(|record| record.count).collect(), cursor.map(|cursor| cursor.to_string()))
    }

    #[test]
    fn the_newest_records_come_first_and_the_cursor_has_the_rest() {
        let parts = || [part(&[9, 5, 1], None), part(&[8, 7], None)];
        assert_eq!(merged(parts(), 3), (vec![9, 8, 7], Some("1-50.2-0.3-7".into())));
        assert_eq!(merged(parts(), 5), (vec![9, 8, 7, 5, 1], None));
    }

    #[test]
    fn an_unfinished_scan_holds_back_older_records() {
        assert_eq!(merged([part(&[9, 5], None), part(&[], Some(6))], 10), (vec![9], Some("1-50.2-60.3-7".into())));
    }
}
