//! Pools on btrfs.
//!
//! A pool is either a loop file or device that is mounted on the pool's directory, or an existing directory on btrfs
//! that the operator provides. It has the layout of a pool of plain directories.
//!
//! The driver for plain directories ([`crate::dir`]) manages the pool, and makes every change atomically. Only
//! operations on whole directory trees differ: volumes, snapshots and images are [subvolumes], which are copied
//! atomically.
//!
//! Subvolumes that a guest creates in its volume are copied, sent and removed with the volume.
//!
//! A btrfs send stream from another server is untrusted, so the module [`apply`] executes its commands instead of the
//! program `btrfs receive`.
//!
//! Needs Linux 5.15 and `mkfs.btrfs`. Sending also needs the program `btrfs`.

pub mod apply;
// Size limits of subvolumes, through quota groups.
mod counted;
pub(crate) mod open;
mod receive;
mod send;
// Where a pool keeps its data: at the configured path, or in a loop file.
mod source;
pub mod stream;
mod subvolumes;

// The wrappers of the btrfs system calls, which the submodules use.
use crate::btrfs_kernel::call;
pub(crate) use open::{grow, open, probe, remove, take_over, update_mount_options};
pub(crate) use source::pools_in_default_files;
