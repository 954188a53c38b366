//! Estimates the bytes that sending a state takes, from the attributes of its files and from samples of large ones.
//! Blocks.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::btrfs_kernel::extents::SharedExtents;

use super::State;
use super::compare::data_size;
use super::content::{PIECE_BYTES, ReceiverFile, read};
use super::kept::ChecksumCache;
use super::known::{BaseTree, disk_attributes, is_stamp_or_disk};
use crate::cancellation::Cancellation;
use crate::confined::{Attributes, Node, NodeKind, Tree, Visit};
use crate::copy::next_data_extent;
use crate::disk;
use crate::sparse::PAGE_BYTES;

/// Typical bytes for the name and attributes of a file.
const ENTRY_BYTES: u64 = 128;
/// The size of a sample, and the largest number of samples from one file.
type Sampling = (usize, u64);
/// Sampling for native streams, which send the blocks that were written.
const PAGE_SAMPLING: Sampling = (PAGE_BYTES, 4096);
/// Sampling for comparisons, which send whole pieces.
const PIECE_SAMPLING: Sampling = (PIECE_BYTES, 512);

/// What the receiver has before a state is sent.
#[derive(Debug)]
pub enum Baseline {
    Nothing,
    /// This state, which is compared with the next one.
    Compared(State),
    /// Nothing or this state, from which the file system sends its own stream.
    Native(Option<State>),
    /// The volume as it was at this time, of which this pool has no snapshot.
    Copied(SystemTime),
}

/// Inode, size and time of modification.
type Identity = (u64, u64, (i64, u32));

fn identity(found: &Attributes) -> Identity {
    (found.identity.1, found.size, found.modified)
}

struct Estimate {
    earlier: Option<BaseTree>,
    /// Files that cost nothing if they appear again under another name.
    seen_files: HashSet<Identity>,
    /// In a native stream, reflinks cost nothing either.
    shared_extents: Option<SharedExtents>,
    /// The receiver has the files that were last changed before this time.
    copied_at: Option<(i64, u32)>,
    /// Checksums from the last comparison, which stand in for a state that the pool does not have.
    checksum_cache: ChecksumCache,
    sampling: Sampling,
    is_live: bool,
    cancellation: Cancellation,
}

pub(super) fn bytes_to_send(baseline: &Baseline, new_state: &State, cancellation: &Cancellation) -> io::Result<u64> {
    let mut estimate = Estimate::new(baseline, new_state, cancellation)?;
    let mut bytes = estimate.disk_bytes(new_state)?;
    for_each_file(new_state, cancellation, |path, node| {
        bytes = bytes.saturating_add(estimate.file_bytes(path, node)?);
        Ok(())
    })?;
    Ok(bytes)
}

fn for_each_file(
    state: &State,
    cancellation: &Cancellation,
    mut each: impl FnMut(&Path, &Node) -> io::Result<()>,
) -> io::Result<()> {
    Tree::open(state.view.volume())?.walk(&mut |path, node, visit| {
        cancellation.check()?;
        let is_file = visit == Visit::Enter && node.attributes().kind == NodeKind::File && !is_stamp_or_disk(path);
        if is_file { each(path, node) } else { Ok(()) }
    })
}

impl Estimate {
    fn new(baseline: &Baseline, new_state: &State, cancellation: &Cancellation) -> io::Result<Self> {
        let mut new = Estimate {
            earlier: None,
            seen_files: HashSet::new(),
            shared_extents: None,
            copied_at: None,
            checksum_cache: ChecksumCache::NOTHING,
            sampling: PIECE_SAMPLING,
            is_live: new_state.is_live,
            cancellation: cancellation.clone(),
        };
        match baseline {
            Baseline::Nothing => {}
            Baseline::Compared(state) => new.earlier = Some(BaseTree::open(state, new_state)?),
            Baseline::Native(None) => new.shared_extents = Some(SharedExtents::default()),
            Baseline::Native(Some(state)) => {
                new.earlier = Some(BaseTree::open(state, new_state)?);
                new.sampling = PAGE_SAMPLING;
                let shared = new.shared_extents.insert(SharedExtents::default());
                // A file system sends a renamed file without its content.
                for_each_file(state, cancellation, |_, node| {
                    new.seen_files.insert(identity(node.attributes()));
                    if node.attributes().size > PIECE_BYTES as u64 {
                        shared.add(&node.reopen(true, false, false)?)?;
                    }
                    Ok(())
                })?;
            }
            Baseline::Copied(at) => {
                let at = at.duration_since(UNIX_EPOCH).unwrap_or_default();
                new.copied_at = Some((i64::try_from(at.as_secs()).unwrap_or(0), at.subsec_nanos()));
                new.checksum_cache = ChecksumCache::open(new_state.view.volume());
            }
        }
        Ok(new)
    }

    fn is_unchanged(&self, old: Option<&Attributes>, found: &Attributes) -> bool {
        // In a snapshot that is a copy, every ctime is the time of the copy, so use the modification time.
        let changed = if self.is_live { found.status_changed } else { found.modified };
        self.copied_at.is_some_and(|since| changed < since)
            || old.is_some_and(|old| (old.size, old.modified) == (found.size, found.modified))
    }

    fn file_bytes(&mut self, path: &Path, node: &Node) -> io::Result<u64> {
        let found = node.attributes();
        if self.seen_files.contains(&identity(found)) {
            return Ok(0);
        }
        if found.links > 1 {
            self.seen_files.insert(identity(found));
        }
        let old = self.earlier.as_ref().map(|earlier| earlier.node(path)).transpose()?.flatten();
        let old = old.filter(|old| old.attributes().kind == NodeKind::File);
        if self.is_unchanged(old.as_ref().map(Node::attributes), found) {
            return Ok(0);
        }
        if found.size <= PIECE_BYTES as u64 {
            return Ok(ENTRY_BYTES + found.size);
        }
        let earlier = match (old, self.checksum_cache.find_possibly_stale(path)) {
            (Some(old), _) => ReceiverFile::file(old.reopen(true, false, false)?),
            (None, Some(sums)) => ReceiverFile::Sums(sums, None),
            (None, None) => ReceiverFile::Empty,
        };
        let file = node.reopen(true, false, false)?;
        let shared = match (&earlier, &mut self.shared_extents) {
            (ReceiverFile::Empty, Some(shared)) => shared.add(&file)?,
            (_, _) => 0,
        };
        let bytes = sample_content(&file, found.size, found.allocated, earlier, self.sampling, &self.cancellation)?;
        Ok(ENTRY_BYTES + bytes.saturating_sub(shared))
    }

    fn disk_bytes(&self, new_state: &State) -> io::Result<u64> {
        let Some((path, size)) = disk::image(&new_state.view)? else { return Ok(0) };
        let old = self.earlier.as_ref().and_then(|earlier| earlier.disk.as_ref()).map(|(path, _)| path);
        let old_attributes = old.map(|old| disk_attributes(old)).transpose()?.flatten();
        let found = disk_attributes(&path)?;
        if found.as_ref().is_some_and(|found| self.is_unchanged(old_attributes.as_ref(), found)) {
            return Ok(0);
        }
        let earlier = old.map(File::open).transpose()?.map_or(ReceiverFile::Empty, ReceiverFile::file);
        let allocated = found.map_or(0, |found| found.allocated);
        sample_content(&File::open(path)?, size, allocated, earlier, self.sampling, &self.cancellation)
    }
}

/// Estimates the bytes of a file that the receiver lacks, from evenly spaced samples of its data.
fn sample_content(
    file: &File,
    size: u64,
    allocated: u64,
    mut earlier: ReceiverFile<'_>,
    sampling: Sampling,
    cancellation: &Cancellation,
) -> io::Result<u64> {
    let data = data_size(file, size)?;
    let (unit, samples) = match earlier {
        // Devices and some file systems report their holes as data.
        ReceiverFile::Empty if allocated < data / 8 => PAGE_SAMPLING,
        ReceiverFile::Empty => return Ok(data),
        ReceiverFile::File(..) | ReceiverFile::Sums(..) => sampling,
    };
    // An odd step avoids aliasing with periodic structures of the guest's file system.
    let step = data.div_ceil(unit as u64).div_ceil(samples) | 1;
    let mut at = 0;
    let mut skip = step / 2;
    let mut bytes = 0u64;
    let mut sample = Vec::new();
    while let Some((start, end)) = next_data_extent(file, at, size)? {
        let mut number = start / unit as u64 + skip;
        let last = end.div_ceil(unit as u64);
        while number < last {
            cancellation.check()?;
            let offset = number * unit as u64;
            let length = unit.min(usize::try_from(size - offset).unwrap_or(unit));
            read(file, offset, length, &mut sample, false)?;
            if !earlier.has_piece(offset, &sample)? {
                bytes = bytes.saturating_add(step * length as u64);
            }
            number += step;
        }
        at = last.saturating_mul(unit as u64);
        skip = number - last;
    }
    Ok(bytes.min(data))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::transfer::delta::{self, ReceiverContent};
    use crate::{TreeView, copy};

    const MIB: u64 = 1 << 20;

    fn state(volume: &Path) -> State {
        State { view: Arc::new(TreeView::new(volume.to_owned(), None, None)), is_live: true }
    }

    fn write(path: &Path, at: u64, mib: usize, byte: u8) {
        let file = File::options().write(true).create(true).truncate(false).open(path).unwrap();
        file.write_all_at(&vec![byte; mib << 20], at).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(byte.into())).unwrap();
    }

    fn assert_near(baseline: &Baseline, now: &Path, sent: u64) {
        let estimated = bytes_to_send(baseline, &state(now), &Cancellation::default()).unwrap();
        assert!(estimated.abs_diff(sent) < sent / 50, "{baseline:?}: {estimated} for {sent}");
    }

    #[tokio::test]
    async fn holes_links_and_unchanged_parts_do_not_count() {
        let old = tempfile::tempdir().unwrap();
        let new = tempfile::tempdir().unwrap();
        let old = old.path();
        let new = new.path();
        write(&old.join(disk::DISK_FILE), 1 << 30, 40, 1);
        write(&old.join("table"), 0, 4, 1);
        write(&old.join("program"), 0, 2, 1);
        std::fs::hard_link(old.join("program"), old.join("alias")).unwrap();
        copy::volume(old, new, &[], &mut |_| {}).unwrap();
        write(&new.join(disk::DISK_FILE), (1 << 30) + 7 * MIB, 3, 2);
        write(&new.join("table"), MIB, 1, 2);
        for (before, baseline) in [
            (ReceiverContent::Nothing, Baseline::Nothing),
            (ReceiverContent::Tree(state(old)), Baseline::Compared(state(old))),
        ] {
            let mut stream = Vec::new();
            delta::send_changes(before, &state(new), &mut stream).await.unwrap();
            assert_near(&baseline, new, stream.len() as u64);
        }
        assert_near(&Baseline::Native(Some(state(old))), new, 4 * MIB);
    }

    #[tokio::test]
    async fn without_a_snapshot_the_last_checksums_show_what_has_changed() {
        let volume = tempfile::tempdir().unwrap();
        let table = volume.path().join("table");
        let volume = volume.path();
        write(&table, 0, 4, 1);
        let later = Baseline::Copied(SystemTime::now() + Duration::from_secs(9));
        let cancellation = Cancellation::default();
        assert_eq!(bytes_to_send(&later, &state(volume), &cancellation).unwrap(), 0);
        drop(cancellation.cancel_on_drop());
        assert!(bytes_to_send(&later, &state(volume), &cancellation).is_err(), "a cancelled walk stops");
        assert_near(&Baseline::Copied(UNIX_EPOCH), volume, 4 * MIB);
        let mut description = Vec::new();
        delta::describe(state(volume), &mut description).await.unwrap();
        std::fs::write(volume.join(crate::transfer::CHECKSUMS_FILE), description).unwrap();
        write(&table, MIB, 1, 2);
        assert_near(&Baseline::Copied(UNIX_EPOCH), volume, MIB);
    }
}
