//! The parts of a backup file that is being written.

use basalt_storage::Point;
use basalt_storage::image::archive::Archive;
use basalt_storage::image::publish::output::Compressor;

pub(super) type ArchiveWriter = Archive<Compressor>;

/// A part of the file: one snapshot of the volume, or the volume itself.
#[derive(Debug, Clone)]
pub struct Part {
    pub point: Point,
    /// Name of the snapshot; empty for the volume itself.
    pub name: String,
    /// Configuration at that time, for instances: LXD and Incus look for it next to the root.
    pub config: Option<Vec<u8>>,
}
