//! The changes of a disk between two of its snapshots, as a pool reports them.

use std::ops::Range;

use sha2::{Digest, Sha256};

/// Files are compared, sent and checksummed in pieces of this size.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

/// A hash that identifies the content of a disk at one time (a state).
type StateHash = [u8; 16];

/// Identifies the state of a snapshot's disk and, if known, how it differs from the state of an earlier snapshot (the
/// base).
#[derive(Debug)]
pub struct ChangedBlocks {
    pub(crate) state_hash: StateHash,
    /// The state of the earlier snapshot, and the pieces that may have changed since.
    changes_since_base: Option<(StateHash, ChangedPieces)>,
}

/// The parts of a disk that may have changed.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ChangedPieces {
    pub(crate) written: PieceRanges,
    /// Pieces that read as zeros, and may have done so before.
    pub(crate) freed: PieceRanges,
}

impl ChangedBlocks {
    /// `state` and the base in `changes_since_base` are each three numbers, which must be equal only for disks of equal
    /// size and content. ZFS uses the snapshot's GUID, the file's object number and its size.
    pub(crate) fn new(state: [u64; 3], changes_since_base: Option<([u64; 3], ChangedPieces)>) -> Self {
        let hash_state = |state: [u64; 3]| -> StateHash {
            let digest = Sha256::digest(state.map(u64::to_le_bytes).as_flattened());
            std::array::from_fn(|index| digest[index])
        };
        let changes_since_base = changes_since_base.map(|(base, ChangedPieces { written, freed })| {
            (hash_state(base), ChangedPieces { written: written.sorted(), freed: freed.sorted() })
        });
        ChangedBlocks { state_hash: hash_state(state), changes_since_base }
    }

    /// Whether the piece at this offset still has the content that it had in state `old_state`. `was_zeros` says
    /// whether that content was all zeros.
    pub(crate) fn is_unchanged(&self, offset: u64, old_state: StateHash, was_zeros: bool) -> bool {
        self.changes_since_base.as_ref().is_some_and(|(base, ChangedPieces { written, freed })| {
            *base == old_state && !written.contains(offset) && (was_zeros || !freed.contains(offset))
        })
    }
}

/// Ranges of piece numbers. Unlike ranges of bytes, they take little memory however scattered the writes are.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct PieceRanges(Vec<Range<u64>>);

impl PieceRanges {
    /// Adds the pieces that these bytes are in.
    pub(crate) fn add(&mut self, offset: u64, length: u64) {
        self.push(offset / PIECE_BYTES as u64..offset.saturating_add(length).div_ceil(PIECE_BYTES as u64));
    }

    fn push(&mut self, range: Range<u64>) {
        match self.0.last_mut() {
            Some(last_range) if (last_range.start..=last_range.end).contains(&range.start) => {
                last_range.end = last_range.end.max(range.end)
            }
            Some(_) | None => self.0.push(range),
        }
    }

    fn sorted(mut self) -> Self {
        self.0.sort_unstable_by_key(|range| range.start);
        let mut merged_ranges = PieceRanges::default();
        for range in self.0 {
            merged_ranges.push(range);
        }
        merged_ranges
    }

    /// The ranges must be [sorted](Self::sorted).
    fn contains(&self, offset: u64) -> bool {
        let piece = offset / PIECE_BYTES as u64;
        self.0.get(self.0.partition_point(|range| range.end <= piece)).is_some_and(|range| range.contains(&piece))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_untouched_pieces_of_the_base_are_unchanged() {
        let piece = PIECE_BYTES as u64;
        let mut touched = ChangedPieces::default();
        touched.freed.add(6 * piece + 1, u64::MAX);
        touched.freed.add(0, 1);
        touched.written.add(3 * piece - 1, 2);
        touched.written.add(7 * piece, piece);
        let base = ChangedBlocks::new([1; 3], None);
        let changes = ChangedBlocks::new([2; 3], Some(([1; 3], touched)));
        let unchanged = |old_state, was_zeros| -> Vec<u64> {
            (0..9).filter(|number| changes.is_unchanged(number * piece, old_state, was_zeros)).collect()
        };
        assert_eq!(unchanged(base.state_hash, false), [1, 4, 5]);
        assert_eq!(unchanged(base.state_hash, true), [0, 1, 4, 5, 6, 8]);
        assert!(unchanged(StateHash::default(), true).is_empty(), "the map of another state proves nothing");
    }
}
