//! The parts of a native stream, and where its transfer was interrupted.

use super::names;
use basalt_model::SnapshotId;

/// A stream that was cut off while this part of snapshot `point` was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Interruption {
    pub(super) point: SnapshotId,
    pub(super) part: StreamPart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamPart {
    Volume,
    Disk,
}

impl StreamPart {
    /// The prefix of resume tokens for this part.
    pub(super) fn token_prefix(self) -> char {
        match self {
            StreamPart::Volume => 'v',
            StreamPart::Disk => 'd',
        }
    }

    /// The dataset or snapshot that has this part of a volume.
    pub(super) fn dataset_name(self, name: &str) -> String {
        match self {
            StreamPart::Volume => name.to_owned(),
            StreamPart::Disk => names::disk(name),
        }
    }
}
