//! The parts of a native stream, and where its transfer was interrupted.

use super::names;
use basalt_model::SnapshotId;

/// A stream that was cut off while this part of snapshot `point` was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Cut {
    pub(super) point: SnapshotId,
    pub(super) part: Part,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Part {
    Volume,
    Disk,
}

impl Part {
    /// The prefix of resume tokens for this part.
    pub(super) fn letter(self) -> char {
        match self {
            Part::Volume => 'v',
            Part::Disk => 'd',
        }
    }

    /// The dataset or snapshot that has this part of a volume.
    pub(super) fn of(self, name: &str) -> String {
        match self {
            Part::Volume => name.to_owned(),
            Part::Disk => names::disk(name),
        }
    }
}
