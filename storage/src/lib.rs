//! Storage on one host: pools, volumes, images, backups.
//!
//! ```text
//!  agent --import--> ImageStore (archives by fingerprint)
//!    |
//!    +--> Store, an open pool. Its driver (dir, btrfs, zfs or fake) implements these traits:
//!    |      Images      ensure --unpack--> image directory / dataset@readonly
//!    |      Volumes     ensure, open --> Attached: a directory (rootfs/) or a disk (root.img)
//!    |      Snapshots   take, restore, view (read the files)
//!    |      Streams     copy, send, receive --driver-independent stream--> Streams of another member
//!    |                  build --> Build: a volume that the caller fills, one snapshot after another
//!    |      Native      send and receive in the stream format of ZFS or Btrfs
//!    +--> backup        exports and imports volumes as backup files of LXD and Incus
//!    +--> backup target stores encrypted, incremental backups outside the pool
//!    +--> shift         changes the uids and gids of files, where the file system has no idmapped mounts
//! ```
//!
//! The `dir` driver creates a volume from an image as a copy or as qcow2 layers; the other drivers clone the image.
//! Every access to a directory tree that a guest or an image controls goes through `confined::Tree`.
//!
//! **Invariants.** Only a complete volume is valid: incomplete ones are found by `list` and recreated. Each volume is
//! stamped with the instance's id and epoch, and a call with another epoch changes nothing. Nothing that an image or a
//! guest controls can make the agent follow a link, leave the tree, or cross a mount. A refused image leaves no trace.
//!
//! **Failure.** Every call may be repeated after a crash or an error. A full disk is [`Error::NoSpace`] with the pool's
//! name. Host commands have deadlines; a command that failed may still have done its work, so drivers check the
//! actual state of the pool.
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
// The traits that a storage driver implements.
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
pub use native::{NativeBuild, NativeStreams};
pub use pool::{grow_pool, open_pool, pools_in_state_dir, probe, remove_pool, take_over_pool, update_pool};
pub use port::{Images, Snapshots, Store, Streams, Volumes};
pub use progress::Progress;
pub use properties::has_protected_files;
pub use space::Space;
pub use transfer::{catalog, delta};
pub(crate) use volume::ROOTFS;
pub use volume::{
    Accounting, Attached, Content, FoundVolume, InitialPermissions, NewVolume, Origin, Point, Root, Selection,
    StateGuid, TreeView, VolumePurpose,
};

/// File name of a volume's recovery record, which the agent stores beside the volume's root directory or disk. The file
/// is not part of the volume's content, so transfers leave it out.
pub const RECORD_FILE: &str = "record.json";
