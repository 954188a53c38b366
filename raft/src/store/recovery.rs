//! Recovery of a damaged log on the only member, which has no other member to get a good copy from.
//!
//! ```text
//!   log-1   log-2 [good | damage ... ]   log-3        before
//!   log-1   log-2 [good | vote ]                      after; damaged-1/ holds log-2 and log-3 as they were
//! ```
//! The dropped entries were once acknowledged, so recovery only runs on request. It is refused if the group had other
//! members: they have a copy, and may have acted on entries that would be dropped here.
//!
//! The log consists of numbered segment files. A segment has a head (its header), followed by frames with consecutive
//! sequence numbers. A frame is one write; its payload holds records, such as log entries and votes.

use std::collections::BTreeSet;
use std::fmt;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use basalt_model::command::ClusterCommand;
use basalt_model::{Command, NodeId, codec};
use basalt_runtime::fs;
use openraft::EntryPayload;

use super::content::Content;
use super::replay::{apply_records, erase, segment_numbers};
use super::segment::{self, HEAD_BYTES, HeadError, Kind};
use super::writer::{open_segment, segment_path};
use super::{Log, snapshot};
use crate::identity::sync_dir;
use crate::types::{Entry, LogId, Vote};
use crate::{Error, Options};

/// Result of a recovery.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovered {
    /// Index of the last entry of the recovered log.
    pub last_index: u64,
    /// Index of the last entry that was still readable after the damage.
    pub last_lost_index: Option<u64>,
    /// Directory with a copy of the damaged part.
    pub backup_directory: PathBuf,
}

impl fmt::Display for Recovered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "The log now ends with entry {}. ", self.last_index)?;
        match self.last_lost_index {
            Some(last_lost_index) => write!(f, "Entries {} to {last_lost_index} are lost", self.last_index + 1)?,
            None => write!(f, "All later entries are lost")?,
        }
        write!(
            f,
            ": check the most recent changes. A copy of the damaged part is in {}.",
            self.backup_directory.display()
        )
    }
}

/// The first damage in a log, and what is known of the entries around it.
#[derive(Debug)]
struct Damage {
    /// The number of the damaged segment.
    segment: u64,
    /// The byte offset of the damage in that segment.
    offset: usize,
    path: PathBuf,
    description: String,
    /// The last good entry, in the log or in the snapshot.
    last_good: Option<LogId>,
    /// The last vote that is stored before the damage.
    vote: Option<Vote>,
    last_lost_index: Option<u64>,
    /// The latest known members of the group, including changes in entries after the damage.
    group: BTreeSet<u64>,
}

impl Damage {
    /// Whether `local_id` is known to be the only member. If the membership is unknown, there may be others.
    fn is_only_member(&self, local_id: NodeId) -> bool {
        self.group == BTreeSet::from([local_id.0])
    }
}

/// Truncates the log after its last good entry. The caller holds the directory's lock.
pub(crate) fn recover(options: &Options, local_id: NodeId) -> Result<Recovered, Error> {
    let refuse = |reason: &str| Err(Error::NotRecovered(reason.into()));
    let dir = &options.raft_dir;
    let Some(damage) = find_damage(dir)? else { return refuse("it is not damaged") };
    if !damage.is_only_member(local_id) {
        return refuse(
            "other members may have a copy of it. To rejoin: on another member run `basalt cluster remove --force \
             NAME`, here delete only `raft` and `identity` in the state directory, then join again with a new token",
        );
    }
    let Some(last_good) = damage.last_good else { return refuse("it has no valid entry, and there is no snapshot") };
    let backup = back_up(dir, &damage)?;
    let vote = Vote::new(last_good.committed_leader_id().term, local_id.0);
    let vote = damage.vote.filter(|stored_vote| *stored_vote >= vote).unwrap_or(vote);
    truncate(dir, &damage, vote, options.segment_bytes)?;
    Ok(Recovered {
        last_index: last_good.index(),
        last_lost_index: damage.last_lost_index.filter(|lost_index| *lost_index > last_good.index()),
        backup_directory: backup,
    })
}

/// Replaces an error about a damaged log with one that suits the only member of a cluster, if this is the only member.
/// The usual error advises joining the cluster again, which requires another member.
pub(crate) fn with_recovery_advice(error: Error, dir: &Path, local_id: NodeId) -> Error {
    let Error::Damaged { .. } = error else { return error };
    match find_damage(dir) {
        Ok(Some(damage)) if damage.is_only_member(local_id) => {
            let Damage { path, description, last_good, .. } = damage;
            match last_good {
                Some(last_good) => {
                    Error::DamagedOnlyMember { path, damage: description, last_good_index: last_good.index() }
                }
                None => Error::DamagedFromStart { path, damage: description },
            }
        }
        Ok(_) | Err(_) => error,
    }
}

/// Reads the log up to the first damage, then salvages what is known of the rest.
fn find_damage(dir: &Path) -> Result<Option<Damage>, Error> {
    let mut scan =
        Scan { content: Content::default(), next_sequence: None, snapshot_last: None, group: BTreeSet::new() };
    if let Some((meta, _)) = snapshot::load(dir)? {
        scan.snapshot_last = meta.last_log_id;
        scan.group = meta.last_membership.nodes().map(|(id, _)| *id).collect();
    }
    let numbers = segment_numbers(dir)?;
    let Some(first_number) = numbers.first() else {
        return scan.into_damage(dir, 1, 0, "the log is missing".into()).map(Some);
    };
    for (number, expected_number) in numbers.iter().zip(*first_number..) {
        let path = segment_path(dir, *number);
        let bytes = fs::read(&path).map_err(Error::io("read", &path))?;
        let damage = if *number == expected_number {
            scan.add_segment(&path, &bytes, numbers.last() == Some(number))?
        } else {
            Some((0, "a segment of the log is missing before this one".into()))
        };
        if let Some((offset, description)) = damage {
            return scan.into_damage(dir, *number, offset, description).map(Some);
        }
    }
    let first_index = scan.content.hard_state.purged.map_or(0, |purged| purged.index() + 1);
    if scan.content.entries().front().is_some_and(|entry| entry.log_id.index() != first_index) {
        // Entries after a gap cannot be applied.
        scan.content.clear();
        return scan.into_damage(dir, *first_number, 0, "the beginning of the log is missing".into()).map(Some);
    }
    match (scan.snapshot_last, scan.content.hard_state.vote) {
        // A snapshot without a vote means that a recovery created a new log, and was interrupted before writing the
        // vote.
        (Some(_), None) => scan.into_damage(dir, *first_number, 0, "the vote is missing".into()).map(Some),
        (Some(_) | None, _) => Ok(None),
    }
}

/// The log as read so far.
struct Scan {
    content: Content,
    /// The sequence number that the next frame must have; `None` before the first segment.
    next_sequence: Option<u64>,
    /// The last entry in the snapshot.
    snapshot_last: Option<LogId>,
    /// The latest known members of the Raft group.
    group: BTreeSet<u64>,
}

impl Scan {
    /// Adds a segment; returns the offset and description of its first damage. An intact segment that cannot be read
    /// was written by a newer version: that is an error, not damage.
    fn add_segment(&mut self, path: &Path, bytes: &[u8], is_last: bool) -> Result<Option<(usize, String)>, Error> {
        if is_last
            && self.next_sequence.is_some_and(|next_sequence| segment::has_incomplete_first_write(bytes, next_sequence))
        {
            return Ok(None);
        }
        let (scanned_segment, damage) = match segment::read(bytes, is_last) {
            Ok(result) => result,
            Err(error @ HeadError::NewerFormat) => return Err(Error::damaged(path, error.to_string())),
            Err(HeadError::Damaged(description)) => return Ok(Some((0, description.into()))),
        };
        if self.next_sequence.is_some_and(|next_sequence| next_sequence != scanned_segment.head.first_sequence) {
            return Ok(Some((0, "a segment of the log is cut off before this one".into())));
        }
        for payload in &scanned_segment.payloads {
            apply_records(path, payload, &mut self.content)?;
            entries(payload).for_each(|entry| self.update_group(&entry));
        }
        self.next_sequence = Some(scanned_segment.next_sequence);
        Ok(damage.map(|description| (scanned_segment.end_offset, description)))
    }

    fn update_group(&mut self, entry: &Entry) {
        // A membership from before the snapshot is outdated.
        if let EntryPayload::Membership(membership) = &entry.payload
            && Some(entry.log_id) >= self.snapshot_last
        {
            self.group = membership.nodes().map(|(id, _)| *id).collect();
        }
    }

    /// The last good entry, if the cluster was initialised by then.
    fn last_good_entry(&self) -> Option<LogId> {
        let is_init = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(request) => {
                matches!(request.decode(), Ok(Command::Cluster(ClusterCommand::Init(_))))
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => false,
        };
        let is_initialised = self.snapshot_last.is_some() || self.content.entries().iter().any(is_init);
        let last_id = self.snapshot_last.max(self.content.entries().back().map(|entry| entry.log_id));
        if is_initialised { last_id } else { None }
    }

    fn into_damage(mut self, dir: &Path, segment: u64, offset: usize, description: String) -> Result<Damage, Error> {
        let last_good = self.last_good_entry();
        let vote = self.content.hard_state.vote;
        let mut last_lost_index = None;
        for number in segment_numbers(dir)?.into_iter().filter(|number| *number >= segment) {
            let path = segment_path(dir, number);
            let bytes = fs::read(&path).map_err(Error::io("read", &path))?;
            for entry in segment::salvage(&bytes, if number == segment { offset } else { 0 }).flat_map(entries) {
                self.update_group(&entry);
                last_lost_index = last_lost_index.max(Some(entry.log_id.index()));
            }
        }
        let path = segment_path(dir, segment);
        Ok(Damage { segment, offset, path, description, last_good, vote, last_lost_index, group: self.group })
    }
}

/// The readable entries of a frame.
fn entries(payload: &[u8]) -> impl Iterator<Item = Entry> {
    let bodies = segment::records(payload).filter_map(|record| record.ok().filter(|(kind, _)| *kind == Kind::Entry));
    bodies.filter_map(|(_, body)| codec::decode(body).ok())
}

/// Copies the damaged segment and all later ones into a new directory.
fn back_up(dir: &Path, damage: &Damage) -> Result<PathBuf, Error> {
    let mut number = 1;
    while dir.join(format!("damaged-{number}")).exists() {
        number += 1;
    }
    let backup = dir.join(format!("damaged-{number}"));
    DirBuilder::new().mode(0o700).create(&backup).map_err(Error::io("create", &backup))?;
    for number in segment_numbers(dir)?.into_iter().filter(|number| *number >= damage.segment) {
        let from = segment_path(dir, number);
        let to = segment_path(&backup, number);
        std::fs::copy(&from, &to).and_then(|_| File::open(&to)?.sync_all()).map_err(Error::io("write", &to))?;
    }
    sync_dir(&backup)?;
    sync_dir(dir)?;
    Ok(backup)
}

/// Truncates the log before the damage, and appends a vote: the previous vote may be in the lost part, and the next
/// term must be above that of the last entry. The vote is written before the damaged data is erased, so that an
/// interrupted recovery still finds the damage and can be repeated.
fn truncate(dir: &Path, damage: &Damage, vote: Vote, segment_bytes: u64) -> Result<(), Error> {
    let numbers = segment_numbers(dir)?;
    // Remove the later segments, newest first, so that an interruption leaves no gap between the remaining segments.
    for number in numbers.iter().rev().filter(|number| **number > damage.segment) {
        let path = segment_path(dir, *number);
        fs::remove_file(&path).map_err(Error::io("remove", &path))?;
    }
    let path = &damage.path;
    if damage.offset > HEAD_BYTES {
        let (file, end) = append_vote(path, vote)?;
        let size = file.metadata().map_err(Error::io("read", path))?.len();
        return erase(&file, end, usize::try_from(size).unwrap_or(usize::MAX)).map_err(Error::io("write", path));
    }
    let Some(previous_number) = numbers.iter().rev().find(|number| **number < damage.segment) else {
        Log::create(dir, segment_bytes)?;
        return append_vote(&segment_path(dir, 1), vote).map(drop);
    };
    append_vote(&segment_path(dir, *previous_number), vote)?;
    if path.exists() {
        fs::remove_file(path).map_err(Error::io("remove", path))?;
    }
    sync_dir(dir)
}

/// Appends a vote to the intact part of a segment. Returns the open file and the offset after the vote.
pub(super) fn append_vote(path: &Path, vote: Vote) -> Result<(File, usize), Error> {
    let bytes = fs::read(path).map_err(Error::io("read", path))?;
    let is_last_segment = true;
    let (intact_part, _) =
        segment::read(&bytes, is_last_segment).map_err(|error| Error::damaged(path, error.to_string()))?;
    let mut payload = Vec::new();
    let mut frame = Vec::new();
    segment::put_record(&mut payload, Kind::Vote, &vote).map_err(Error::io("write", path))?;
    segment::put_frame(&mut frame, &payload, intact_part.next_sequence, intact_part.head.salt);
    let file = open_segment(path).map_err(Error::io("open", path))?;
    let result = file.write_all_at(&frame, intact_part.end_offset as u64).and_then(|()| file.sync_all());
    result.map_err(Error::io("write", path))?;
    Ok((file, intact_part.end_offset + frame.len()))
}
