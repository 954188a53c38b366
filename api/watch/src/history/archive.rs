//! The history file of one instance, member or pool: three ring buffers of points, at intervals of 5 minutes, one hour
//! and one day. A point holds the use of CPU, memory, disk and network during one interval.
//!
//! The file has a fixed size. It is changed in place and never synced, so a power failure may lose the latest points.

use std::fs::{DirBuilder, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::Path;

use super::ring::{Point, Ring};

/// Seconds per point of the finest ring.
pub(super) const STEP_SECS: u64 = 300;
/// For each ring, the seconds per point and the number of points. The rings cover 2, 35 and 400 days.
const RING_SHAPES: [(u64, usize); 3] = [(STEP_SECS, 576), (3600, 840), (86_400, 400)];
const MAGIC: &[u8; 8] = b"BASALTH1";
/// Size of the pages in which the file is compared and written. Only changed pages are written.
const PAGE_SIZE: usize = 4096;
/// Limit for reading a file, larger than any valid archive.
const MAX_FILE_BYTES: u64 = 1 << 16;

#[derive(Debug)]
pub(super) struct Archive {
    pub(super) rings: [Ring; 3],
}

impl Archive {
    fn empty() -> Self {
        Archive { rings: RING_SHAPES.map(|(step, slots)| Ring::new(step, slots)) }
    }

    /// Reads a file. A file that is missing or damaged yields an archive without points.
    pub(super) fn read(path: &Path) -> Self {
        Archive::decode_or_empty(&read_or_empty(path))
    }

    fn decode_or_empty(bytes: &[u8]) -> Self {
        Archive::decode(bytes).filter(|(_, rest)| rest.is_empty()).map_or_else(Archive::empty, |(archive, _)| archive)
    }

    /// Changes a file, which is created if it is missing.
    pub(super) fn update(path: &Path, change: impl FnOnce(&mut Archive)) -> io::Result<()> {
        let old_bytes = read_or_empty(path);
        let mut archive = Archive::decode_or_empty(&old_bytes);
        change(&mut archive);
        let new_bytes = archive.encode();
        if old_bytes.is_empty()
            && let Some(directory) = path.parent()
        {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        let has_same_size = old_bytes.len() == new_bytes.len();
        let file = OpenOptions::new().write(true).create(true).truncate(!has_same_size).open(path)?;
        for (page_index, page) in new_bytes.chunks(PAGE_SIZE).enumerate() {
            if !has_same_size || old_bytes.chunks(PAGE_SIZE).nth(page_index) != Some(page) {
                file.write_all_at(page, (page_index * PAGE_SIZE) as u64)?;
            }
        }
        Ok(())
    }

    /// Stores the point of the 5-minute interval that contains `time_secs`, and recomputes the points of that hour and
    /// that day.
    pub(super) fn put(&mut self, time_secs: u64, point: Point) {
        let [minutes, hours, days] = &mut self.rings;
        minutes.put(time_secs, point);
        hours.put(time_secs, minutes.combine_interval(time_secs, hours.step_secs));
        days.put(time_secs, hours.combine_interval(time_secs, days.step_secs));
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        self.rings.iter().for_each(|ring| ring.encode(&mut bytes));
        bytes
    }

    /// Returns the archive at the start of `bytes`, and what follows it.
    pub(super) fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let mut archive = Archive::empty();
        let rest = archive.rings.iter_mut().try_fold(bytes.strip_prefix(MAGIC)?, |rest, ring| ring.decode(rest))?;
        Some((archive, rest))
    }
}

fn read_or_empty(path: &Path) -> Vec<u8> {
    let mut bytes = Vec::new();
    let result = std::fs::File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes));
    if result.is_ok() { bytes } else { Vec::new() }
}
