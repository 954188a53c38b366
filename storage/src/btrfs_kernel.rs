//! The kernel's interface to Btrfs: subvolumes, quotas, devices, and the extents of files.
//!
//! **Invariants.** Each system call has a safe wrapper. All functions block.
//!
//! **Failure.** Errors are those of the kernel. Most calls need `CAP_SYS_ADMIN`.

// System calls for which neither nix nor rustix has wrappers.
pub mod call;
pub mod devices;
pub mod extents;
