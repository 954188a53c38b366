//! The ranges (extents) of a disk that hold data. The rest is zeros, which are not uploaded.

use std::ops::Range;

/// Granularity of the extents, in bytes.
pub(super) const GRANULARITY: u64 = 64 << 10;
/// Maximum number of extents. Members refuse an uploaded sparse file with more than 65,536 extents.
const MAX_EXTENTS: usize = 16 << 10;

/// The ranges of a disk that hold data, sorted and without overlaps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Extents {
    /// Size of the disk in bytes.
    pub(super) disk_size: u64,
    pub(super) ranges: Vec<Range<u64>>,
    granularity: u64,
}

impl Extents {
    pub(super) fn new(size: u64) -> Self {
        Self { disk_size: size, ranges: Vec::new(), granularity: GRANULARITY }
    }

    /// Adds an extent, which must not begin before the last one. Beyond `MAX_EXTENTS`, the granularity is doubled,
    /// which merges extents across small gaps.
    pub(super) fn add(&mut self, extent: Range<u64>) {
        self.join(extent);
        while self.ranges.len() > MAX_EXTENTS {
            self.granularity *= 2;
            for extent in std::mem::take(&mut self.ranges) {
                self.join(extent);
            }
        }
    }

    /// Rounds an extent to the granularity, and appends it or merges it into the last one.
    fn join(&mut self, extent: Range<u64>) {
        let start = extent.start - extent.start % self.granularity;
        let end = extent.end.next_multiple_of(self.granularity).min(self.disk_size);
        match self.ranges.last_mut() {
            Some(last_range) if start <= last_range.end => last_range.end = last_range.end.max(end),
            _ if start < end => self.ranges.push(start..end),
            _ => {}
        }
    }

    /// Number of bytes in all extents.
    pub(super) fn data_bytes(&self) -> u64 {
        self.ranges.iter().map(|extent| extent.end - extent.start).sum()
    }

    /// Cuts the extents into chunks of at most `max_size` bytes.
    pub(super) fn chunks(&self, max_size: u64) -> impl Iterator<Item = Range<u64>> {
        let split_extent = move |extent: &Range<u64>| {
            let end = extent.end;
            let next_start = move |start: &u64| Some(start + max_size).filter(|start| *start < end);
            std::iter::successors(Some(extent.start), next_start).map(move |start| start..end.min(start + max_size))
        };
        self.ranges.iter().flat_map(split_extent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearby_extents_are_merged() {
        let mut extents = Extents::new(10 * GRANULARITY + 5);
        for range in [
            10..20,
            GRANULARITY - 1..GRANULARITY,
            GRANULARITY + 1..GRANULARITY + 2,
            5 * GRANULARITY..6 * GRANULARITY,
            10 * GRANULARITY + 1..10 * GRANULARITY + 5,
        ] {
            extents.add(range);
        }
        assert_eq!(
            extents.ranges,
            [0..2 * GRANULARITY, 5 * GRANULARITY..6 * GRANULARITY, 10 * GRANULARITY..10 * GRANULARITY + 5]
        );
        assert_eq!(extents.data_bytes(), 3 * GRANULARITY + 5);
        let chunks: Vec<_> = extents.chunks(GRANULARITY).collect();
        assert_eq!(chunks[..3], [0..GRANULARITY, GRANULARITY..2 * GRANULARITY, 5 * GRANULARITY..6 * GRANULARITY]);
        assert_eq!(chunks.len(), 4);
    }

    #[test]
    fn too_many_extents_increase_the_granularity() {
        let count = 5 * MAX_EXTENTS as u64;
        let mut extents = Extents::new(3 * count * GRANULARITY);
        (0..count).for_each(|number| extents.add(3 * number * GRANULARITY..(3 * number + 1) * GRANULARITY));
        assert!(extents.ranges.len() <= MAX_EXTENTS, "{}", extents.ranges.len());
        let mut samples = (0..count).step_by(1000);
        assert!(samples.all(|number| extents.ranges.iter().any(|range| range.contains(&(3 * number * GRANULARITY)))));
    }
}
