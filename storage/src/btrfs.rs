//! Pools on btrfs.
//!
//! ```text
//! a file of our own, a device   mounted on the pool's directory      <pool>/...   as in a pool of plain directories,
//! a directory of the operator      used as it is                                  but each tree is a subvolume
//! ```
//!
//! The pool is kept by the driver for plain directories ([`crate::dir`]), which makes every change visible at once. Only the
//! steps that concern a whole tree are different: volumes, snapshots and images are [subvolumes], which are copied at once.
//! Those that a guest makes in its volume are copied, sent and removed with it.
//!
//! A stream from another server is [applied](apply) here and not by `btrfs receive`, because nothing in it is trusted.
//!
//! Needs Linux 5.15 and `mkfs.btrfs`; `btrfs` for sending.

pub mod apply;
mod counted;
pub mod kernel;
pub(crate) mod open;
mod receive;
mod send;
mod source;
pub mod stream;
mod subvolumes;

use kernel::call;
pub(crate) use open::{grow, open, probe, remove, take, update};
pub(crate) use source::in_files;
