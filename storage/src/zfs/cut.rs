//! The parts of a volume's `zfs send` stream, and where its transfer was interrupted. A volume with a zvol is sent as
//! two parts: its file system dataset, and the zvol.

use super::names;
use basalt_model::SnapshotId;

/// The position at which a stream was interrupted: `part` of `snapshot` was being received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Interruption {
    pub(super) snapshot: SnapshotId,
    pub(super) part: StreamPart,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StreamPart {
    /// The volume's file system dataset.
    Volume,
    /// The zvol, which is a child of that dataset.
    Disk,
}

impl StreamPart {
    /// The letter that Basalt puts before a ZFS resume token, to record which part the token resumes.
    pub(super) fn token_prefix(self) -> char {
        match self {
            StreamPart::Volume => 'v',
            StreamPart::Disk => 'd',
        }
    }

    /// Given the name of a volume's dataset or snapshot, returns the name of the dataset or snapshot that holds this
    /// part.
    pub(super) fn dataset_name(self, name: &str) -> String {
        match self {
            StreamPart::Volume => name.to_owned(),
            StreamPart::Disk => names::zvol_of(name),
        }
    }
}
