//! Pools on btrfs.
//!
//! ```text
//! a loop file or a device       mounted on the pool's directory      <pool>/...   as in a pool of plain directories,
//! a directory of the operator   used as it is                                     but each tree is a subvolume
//! ```
//!
//! The driver for plain directories ([`crate::dir`]) manages the pool, and makes every change atomically. Only
//! operations on whole trees differ: volumes, snapshots and images are [subvolumes], which are copied atomically.
//! Subvolumes that a guest creates in its volume are copied, sent and removed with the volume.
//!
//! A stream from another server is untrusted, so this crate [applies](apply) it instead of `btrfs receive`.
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

use crate::btrfs_kernel::call;
pub(crate) use open::{grow, open, probe, remove, take_over, update_mount_options};
pub(crate) use source::pools_in_default_files;
