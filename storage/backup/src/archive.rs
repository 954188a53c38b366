//! Backup files of instances and storage volumes, in the format of LXD and Incus.
//!
//! ```text
//!  Export: index, snapshots, volume --TreeViews--> tar, compressed --chunks--> download
//!                     upload --chunks--> BackupFile --index--> caller: checks, makes the record
//!                                            '--restore--> Build: state by state, oldest first
//!
//!  backup/index.yaml                                      first: what follows, with all configuration
//!  backup/volumes/N/PIECE                                 the file of storage volume N of an instance, in pieces
//!  backup/snapshots/S/..., backup/container/...           trees of a container
//!  backup/virtual-machine/..., backup/virtual-machine.img small files and the disk of a virtual machine
//!  backup/volume/... or backup/volume.img                 a storage volume; *.bin: a stream of the file system
//! ```
//!
//! Nothing is written beside the volume, in either direction: both ends are streams. **Invariants.** A file from outside
//! is untrusted, and may have been made by anybody: the index is bounded, every name is checked, everything is created
//! through [`basalt_storage::confined`] in a directory that nobody else knows, and what a stream of Btrfs says is done by [`btrfs`],
//! never by a program with the host's rights. **Failure.** A file that is refused, or ends early, leaves nothing.
//!
//! **Not here.** The meaning of the index: it is the caller's.

mod btrfs;
mod layout;
pub mod owners;
mod part;
mod read;
mod restore;
mod streams;
mod write;

pub use self::part::Part;
pub use layout::Subject;
pub use read::BackupFile;
pub use restore::{Contents, Snapshot};
pub use streams::Streams;
pub use write::Export;

use basalt_storage::image::pack::Fidelity;
use basalt_storage::transfer::is_sent_xattr;

/// All that belongs to a guest.
const WHOLE: Fidelity = Fidelity { devices: true, xattr: is_sent_xattr, properties: true };
/// What the files are called in errors.
const WHAT: &str = "backup";
/// The driver whose streams are understood here, in any pool.
const BTRFS: &str = "btrfs";
const INDEX: &str = "backup/index.yaml";
/// Directory with the files of an instance's storage volumes. A member needs its size in advance, so they are in pieces.
const ENCLOSED: &str = "backup/volumes";
/// Most bytes in one of these pieces.
const MAX_PIECE: usize = 4 << 20;
/// Copy of the configuration, next to the root of an instance.
const CONFIG: &str = "backup.yaml";
