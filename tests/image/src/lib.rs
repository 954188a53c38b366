//! Small images, built locally from Debian's static busybox, without an image server.
//!
//! ```text
//!   busybox    container: an init that shuts down at once, a shell, DHCP on eth0, a web server
//!      |
//!   machine    virtual machine: the same root file system below Debian's signed kernel
//!      |
//!   archive    the unified tar.gz that `basalt image import` takes
//! ```
//!
//! **Invariants.** A container image depends on the installed busybox alone and needs neither root nor a network.
//!
//! **Failure.** An error names the file, program or Debian package that is missing.

// The ban on host commands outside the command runner is for the agent. This is a tool that a user runs in a shell.
#![allow(clippy::disallowed_methods)]

mod archive;
pub mod busybox;
pub mod machine;

pub use archive::{Archive, metadata};
pub use busybox::{busybox, busybox_root, templated};
pub use machine::machine;
