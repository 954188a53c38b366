//! Estimates how many bytes it takes to send a snapshot or volume, from the attributes of its files and from samples of
//! large files. All functions do blocking I/O.
//!
//! A `State` is a snapshot or the current content of a volume, and a `Node` is a handle of one of its files. A transfer
//! by comparison splits files into pieces of `PIECE_BYTES`, and sends the pieces that differ from the receiver's.

use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::btrfs_kernel::extents::SharedExtents;

use super::State;
use super::compare::data_size;
use super::content::{PIECE_BYTES, ReceiverFile, read_piece};
use super::kept::ChecksumCache;
use super::known::{BaseTree, disk_attributes, is_stamp_or_disk};
use crate::cancellation::Cancellation;
use crate::confined::{Attributes, Node, NodeKind, Tree, Visit};
use crate::copy::next_data_extent;
use crate::disk;
use crate::sparse::PAGE_BYTES;

/// The typical number of bytes that the name and attributes of a file take in a stream.
const ENTRY_BYTES: u64 = 128;
/// The size of a sample in bytes, and the largest number of samples from one file.
type Sampling = (usize, u64);
/// Sampling for the file system's own (native) send streams, which contain the blocks that were written.
const PAGE_SAMPLING: Sampling = (PAGE_BYTES, 4096);
/// Sampling for transfers by comparison, which send whole pieces of `PIECE_BYTES`.
const PIECE_SAMPLING: Sampling = (PIECE_BYTES, 512);

/// What the receiver has before a state is sent.
#[derive(Debug)]
pub enum Baseline {
    Nothing,
    /// The receiver has this state, and the changes are found by comparing it with the new state.
    Compared(State),
    /// The receiver has this state, or nothing, and the file system's own send stream is used.
    Native(Option<State>),
    /// The receiver has the volume as it was at this time, and this pool has no snapshot of that content.
    CopiedAt(SystemTime),
}

/// Inode number, size in bytes, and modification time (seconds and nanoseconds).
type Identity = (u64, u64, (i64, u32));

fn identity(attributes: &Attributes) -> Identity {
    (attributes.device_and_inode.1, attributes.size, attributes.modified)
}

struct Estimate {
    /// The state that the receiver has, if this pool has it too.
    base_tree: Option<BaseTree>,
    /// Files whose content is not sent again if they appear under another name.
    seen_files: HashSet<Identity>,
    /// Extents that were already counted. A native stream sends reflinked data only once.
    shared_extents: Option<SharedExtents>,
    /// The receiver has the files that were last changed before this Unix time (seconds and nanoseconds).
    copied_at: Option<(i64, u32)>,
    /// The checksums of pieces that the last transfer by comparison has saved in the volume. They stand in for the
    /// receiver's state if this pool has no snapshot of it.
    checksum_cache: ChecksumCache,
    sampling: Sampling,
    /// Whether the files of the new state may change while they are read.
    is_live: bool,
    cancellation: Cancellation,
}

/// Estimates the bytes to send for `new_state`, a snapshot or the current content of a volume.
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
    mut visit_file: impl FnMut(&Path, &Node) -> io::Result<()>,
) -> io::Result<()> {
    Tree::open(state.view.volume_directory())?.walk(&mut |path, node, visit| {
        cancellation.check()?;
        let is_file = visit == Visit::Enter && node.attributes().kind == NodeKind::File && !is_stamp_or_disk(path);
        if is_file { visit_file(path, node) } else { Ok(()) }
    })
}

impl Estimate {
    fn new(baseline: &Baseline, new_state: &State, cancellation: &Cancellation) -> io::Result<Self> {
        let mut estimate = Estimate {
            base_tree: None,
            seen_files: HashSet::new(),
            shared_extents: None,
            copied_at: None,
            checksum_cache: ChecksumCache::EMPTY,
            sampling: PIECE_SAMPLING,
            is_live: new_state.is_live,
            cancellation: cancellation.clone(),
        };
        match baseline {
            Baseline::Nothing => {}
            Baseline::Compared(state) => estimate.base_tree = Some(BaseTree::open(state, new_state)?),
            Baseline::Native(None) => estimate.shared_extents = Some(SharedExtents::default()),
            Baseline::Native(Some(state)) => {
                estimate.base_tree = Some(BaseTree::open(state, new_state)?);
                estimate.sampling = PAGE_SAMPLING;
                let shared_extents = estimate.shared_extents.insert(SharedExtents::default());
                // A file system sends a renamed file without its content.
                for_each_file(state, cancellation, |_, node| {
                    estimate.seen_files.insert(identity(node.attributes()));
                    if node.attributes().size > PIECE_BYTES as u64 {
                        shared_extents.add(&node.open_for_reading()?)?;
                    }
                    Ok(())
                })?;
            }
            Baseline::CopiedAt(copy_time) => {
                let since_epoch = copy_time.duration_since(UNIX_EPOCH).unwrap_or_default();
                estimate.copied_at =
                    Some((i64::try_from(since_epoch.as_secs()).unwrap_or(0), since_epoch.subsec_nanos()));
                estimate.checksum_cache = ChecksumCache::open(new_state.view.volume_directory());
            }
        }
        Ok(estimate)
    }

    fn is_unchanged(&self, old_attributes: Option<&Attributes>, attributes: &Attributes) -> bool {
        // Some pools take a snapshot by copying the files, which sets every ctime to the time of the copy. So use the
        // modification time for snapshots.
        let changed_at = if self.is_live { attributes.ctime } else { attributes.modified };
        self.copied_at.is_some_and(|copied_at| changed_at < copied_at)
            || old_attributes.is_some_and(|old_attributes| {
                (old_attributes.size, old_attributes.modified) == (attributes.size, attributes.modified)
            })
    }

    fn file_bytes(&mut self, path: &Path, node: &Node) -> io::Result<u64> {
        let attributes = node.attributes();
        if self.seen_files.contains(&identity(attributes)) {
            return Ok(0);
        }
        if attributes.link_count > 1 {
            self.seen_files.insert(identity(attributes));
        }
        let old_node = self.base_tree.as_ref().map(|tree| tree.node(path)).transpose()?.flatten();
        let old_node = old_node.filter(|old_node| old_node.attributes().kind == NodeKind::File);
        if self.is_unchanged(old_node.as_ref().map(Node::attributes), attributes) {
            return Ok(0);
        }
        if attributes.size <= PIECE_BYTES as u64 {
            return Ok(ENTRY_BYTES + attributes.size);
        }
        let receiver_file = match (old_node, self.checksum_cache.find_possibly_stale(path)) {
            (Some(old_node), _) => ReceiverFile::file(old_node.open_for_reading()?),
            (None, Some(checksums)) => ReceiverFile::Checksums(checksums, None),
            (None, None) => ReceiverFile::Empty,
        };
        let file = node.open_for_reading()?;
        let shared_bytes = match (&receiver_file, &mut self.shared_extents) {
            (ReceiverFile::Empty, Some(shared_extents)) => shared_extents.add(&file)?,
            (_, _) => 0,
        };
        let bytes = sample_content(
            &file,
            attributes.size,
            attributes.allocated_bytes,
            receiver_file,
            self.sampling,
            &self.cancellation,
        )?;
        Ok(ENTRY_BYTES + bytes.saturating_sub(shared_bytes))
    }

    fn disk_bytes(&self, new_state: &State) -> io::Result<u64> {
        let Some((path, size)) = disk::path_and_length(&new_state.view)? else { return Ok(0) };
        let old_disk = self.base_tree.as_ref().and_then(|tree| tree.disk.as_ref()).map(|(path, _)| path);
        let old_attributes = old_disk.map(|old_disk| disk_attributes(old_disk)).transpose()?.flatten();
        let attributes = disk_attributes(&path)?;
        if attributes.as_ref().is_some_and(|attributes| self.is_unchanged(old_attributes.as_ref(), attributes)) {
            return Ok(0);
        }
        let receiver_file = old_disk.map(File::open).transpose()?.map_or(ReceiverFile::Empty, ReceiverFile::file);
        let allocated_bytes = attributes.map_or(0, |attributes| attributes.allocated_bytes);
        sample_content(&File::open(path)?, size, allocated_bytes, receiver_file, self.sampling, &self.cancellation)
    }
}

/// Estimates the bytes of a file that the receiver lacks, from evenly spaced samples of its data.
fn sample_content(
    file: &File,
    size: u64,
    allocated_bytes: u64,
    mut receiver_file: ReceiverFile<'_>,
    sampling: Sampling,
    cancellation: &Cancellation,
) -> io::Result<u64> {
    let data_bytes = data_size(file, size)?;
    let (sample_bytes, max_samples) = match receiver_file {
        // Devices and some file systems report their holes as data. If far less is allocated than is reported, take
        // samples to find out how much is really data.
        ReceiverFile::Empty if allocated_bytes < data_bytes / 8 => PAGE_SAMPLING,
        ReceiverFile::Empty => return Ok(data_bytes),
        ReceiverFile::File(..) | ReceiverFile::Checksums(..) => sampling,
    };
    // An odd step avoids aliasing with periodic structures of the guest's file system.
    let step = data_bytes.div_ceil(sample_bytes as u64).div_ceil(max_samples) | 1;
    let mut position = 0;
    let mut samples_to_skip = step / 2;
    let mut bytes = 0u64;
    let mut sample = Vec::new();
    while let Some((start, end)) = next_data_extent(file, position, size)? {
        let mut sample_index = start / sample_bytes as u64 + samples_to_skip;
        let end_index = end.div_ceil(sample_bytes as u64);
        while sample_index < end_index {
            cancellation.check()?;
            let offset = sample_index * sample_bytes as u64;
            let length = sample_bytes.min(usize::try_from(size - offset).unwrap_or(sample_bytes));
            let must_be_complete = false;
            read_piece(file, offset, length, &mut sample, must_be_complete)?;
            if !receiver_file.has_piece(offset, &sample)? {
                bytes = bytes.saturating_add(step * length as u64);
            }
            sample_index += step;
        }
        position = end_index.saturating_mul(sample_bytes as u64);
        samples_to_skip = sample_index - end_index;
    }
    Ok(bytes.min(data_bytes))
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

    /// Writes `mib` MiB of `byte` at the offset `at`, and sets the modification time to `byte` seconds after 1970.
    fn write(path: &Path, at: u64, mib: usize, byte: u8) {
        let file = File::options().write(true).create(true).truncate(false).open(path).unwrap();
        file.write_all_at(&vec![byte; mib << 20], at).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(byte.into())).unwrap();
    }

    /// Asserts that the estimate for `volume` is within 2% of `sent` bytes.
    fn assert_near(baseline: &Baseline, volume: &Path, sent: u64) {
        let estimated = bytes_to_send(baseline, &state(volume), &Cancellation::default()).unwrap();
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
        copy::copy_volume(old, new, &[], &mut |_| {}).unwrap();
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
        let later = Baseline::CopiedAt(SystemTime::now() + Duration::from_secs(9));
        let cancellation = Cancellation::default();
        assert_eq!(bytes_to_send(&later, &state(volume), &cancellation).unwrap(), 0);
        drop(cancellation.cancel_on_drop());
        assert!(bytes_to_send(&later, &state(volume), &cancellation).is_err(), "a cancelled walk stops");
        assert_near(&Baseline::CopiedAt(UNIX_EPOCH), volume, 4 * MIB);
        let mut description = Vec::new();
        delta::describe(state(volume), &mut description).await.unwrap();
        std::fs::write(volume.join(crate::transfer::CHECKSUMS_FILE), description).unwrap();
        write(&table, MIB, 1, 2);
        assert_near(&Baseline::CopiedAt(UNIX_EPOCH), volume, MIB);
    }
}
