//! Backup files of instances and storage volumes, in the format of LXD and Incus. A file holds several states of a
//! volume: each of its snapshots, and its content at the time of the backup.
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
//! No temporary file is written in either direction: both ends are streams. **Invariants.** An imported file is
//! untrusted: the index has a size limit, every name is checked, everything is created through
//! [`basalt_storage::confined`] in a private directory, and Btrfs streams are applied by [`btrfs`], never by a program
//! with the host's privileges. **Failure.** A refused or truncated file leaves nothing behind.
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
/// Copy of the configuration, next to the root of an instance.
const CONFIG_FILE: &str = "backup.yaml";
