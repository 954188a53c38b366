//! Storage on one host: pools, volumes, images, backups.
//!
//! ```text
//!  agent --import--> ImageStore (archives by fingerprint)
//!    |
//!    +--> Store, an open pool, served by dir | btrfs | zfs | fake:
//!    |      Images      ensure --unpack--> image directory / dataset@readonly
//!    |      Volumes     ensure, open --> Attached: a directory (rootfs/) or a disk (root.img); dir: a copy or layers, others: a clone
//!    |      Snapshots   take, restore, view
//!    |      Streams     copy, send, receive --tree stream--> Streams of another member
//!    |                  build --> Build: any other content, state by state
//!    |      Native      the same in the format of the file system, where it has one
//!    +--> backup        volumes as files of LXD and Incus, and volumes made of such files
//!    +--> backup target         backups in another place: encrypted, with only what has changed
//!    +--shift-->  owner ids of a tree, where the file system has no idmapped mounts
//!  every access to a tree that a guest or an image controls: confined::Tree
//! ```
//!
//! **Invariants.** Only a complete volume is valid: incomplete ones are found by `list` and recreated. Each volume is
//! stamped with the instance's id and epoch, and a call with another epoch changes nothing. Nothing that an image or a
//! guest controls can make the agent follow a link, leave the tree, or cross a mount. A refused image leaves no trace.
//!
//! **Failure.** Every call may be repeated after a crash or an error. A full disk is [`Error::NoSpace`] with the pool's
//! name. Host commands have deadlines; a command that failed may still have done its work, so drivers check.
//!
//! **Not here.** The agent decides which images, volumes and snapshots should exist, and connects members with each
//! other.

pub mod btrfs;
pub mod btrfs_kernel;
// Builds volumes whose content comes from another member, a backup or an upload.
mod build;
mod cancellation;
mod changed_blocks;
// File access that cannot leave a tree which a guest or an image controls.
pub mod confined;
pub mod copy;
mod dir;
pub mod disk;
// Point-in-time copies of a volume that is in use.
mod draft;
mod error;
pub mod filesystem;
mod host;
pub mod image;
mod loop_file;
// Records where each pool was created, to detect a missing disk.
mod memory;
// The file systems' own send streams.
mod native;
mod pool;
mod port;
mod progress;
// `chattr` flags, and other properties of files that are not extended attributes.
mod properties;
// A small image and volumes, for tests and benchmarks.
pub mod samples;
// Shifts the user and group ids of a tree.
pub mod shift;
mod space;
mod sparse;
// The name that identifies a state directory on its host.
mod state_id;
pub mod transfer;
pub mod volume;
mod zfs;
mod zpool;

#[cfg(feature = "testing")]
pub mod fake;
#[cfg(feature = "testing")]
pub mod testing;

pub use build::{Build, BuildStart};
pub use changed_blocks::ChangedBlocks;
pub use dir::{make_directory, make_empty};
pub use disk::disk_of;
pub use draft::{Draft, Recurrence};
pub use error::{Error, ErrorKind};
pub use filesystem::supports_idmap_mounts;
pub use host::StorageHost;
pub use loop_file::overcommitted_pools;
pub use native::{Native, NativeBuild};
pub use pool::{grow_pool, open_pool, pools_in_state_dir, probe, remove_pool, take_over_pool, update_pool};
pub use port::{Images, Snapshots, Store, Streams, Volumes};
pub use progress::Progress;
pub use properties::has_protected_files;
pub use space::Space;
pub use transfer::{catalog, delta};
pub(crate) use volume::ROOTFS;
pub use volume::{
    Accounting, Attached, Content, FoundVolume, Guid, InitialPermissions, NewVolume, Origin, Owner, Point, Root,
    Selection, TreeView,
};

/// Name of the file, beside a volume's root or disk, in which the agent records the cluster's state of the volume. The
/// file belongs to the pool, so streams leave it out.
pub const RECORD_FILE: &str = "record.json";
