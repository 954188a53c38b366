//! The parts of a backup file that is being written.

use basalt_storage::Point;
use basalt_storage::image::archive::Archive;
use basalt_storage::image::publish::output::Compressor;

pub(super) type ArchiveWriter = Archive<Compressor>;

/// A part of the file: one snapshot of the volume, or the volume itself.
#[derive(Debug, Clone)]
pub struct Part {
    /// The content to store: that of a snapshot, or the current content.
    pub point: Point,
    /// Name of the snapshot; empty for the volume itself.
    pub name: String,
    /// For an instance: its configuration at `point`. LXD and Incus expect it in a file next to the root file system.
    pub config: Option<Vec<u8>>,
}
