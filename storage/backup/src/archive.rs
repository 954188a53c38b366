//! Backup files of instances and storage volumes, in the format of LXD and Incus. A file holds several states of a
//! volume: each of its snapshots, and its content at the time of the backup.
//!
//! ```text
//!  Export: index, files of the snapshots and of the volume --> tar, compressed --chunks--> download
//!  upload --chunks--> BackupFile --index--> the caller checks it, and records the instance or volume in the cluster
//!                         '--restore--> a new volume, built state by state, oldest first
//!
//!  backup/index.yaml                                      the index, always first: contents and all configuration
//!  backup/volumes/N/PIECE                                 the backup file of an instance's volume N, in pieces
//!  backup/snapshots/S/..., backup/container/...           the directory trees of a container
//!  backup/virtual-machine/..., backup/virtual-machine.img a VM's state files, such as NVRAM, and its disk
//!  backup/volume/... or backup/volume.img                 a storage volume; *.bin: a file system's send stream
//! ```
//!
//! No temporary file is written in either direction: both ends are streams. **Invariants.** An imported file is
//! untrusted: the index has a size limit, every name is checked, everything is created through
//! [`basalt_storage::confined`], which lets no path escape from a private directory, and Btrfs streams are applied by
//! the module [`btrfs`], never by a program with the host's privileges.
//!
//! **Failure.** A refused or truncated file leaves nothing behind.
//!
//! **Out of scope.** The caller interprets the index.

mod btrfs;
mod layout;
// Reads the uid and gid mappings of the files in a backup.
pub mod owners;
// The parts of a file that is being written: the snapshots, and the volume itself.
mod part;
mod read;
mod restore;
// Exports an instance as `btrfs send` streams.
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

/// Preserves all properties of a guest's files: device nodes, extended attributes, `chattr` flags and Btrfs subvolumes.
const FULL_FIDELITY: Fidelity =
    Fidelity { includes_devices: true, includes_xattr: is_sent_xattr, includes_flags_and_subvolumes: true };
/// How error messages name a backup file.
const ERROR_SUBJECT: &str = "backup";
/// The only storage driver whose native streams can be imported, into any pool.
const BTRFS: &str = "btrfs";
const INDEX_PATH: &str = "backup/index.yaml";
/// Directory with the backup files of an instance's storage volumes. They are split into pieces, because a tar member
/// needs its size in advance.
const ENCLOSED_DIRECTORY: &str = "backup/volumes";
/// Maximum size of one piece, in bytes.
const MAX_PIECE_BYTES: usize = 4 << 20;
/// The file with a copy of an instance's configuration, next to its root file system.
const CONFIG_FILE: &str = "backup.yaml";
