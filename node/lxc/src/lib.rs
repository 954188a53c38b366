//! System containers through LXC. The driver runs LXC's programs as child processes. Each container has a monitor, an
//! LXC daemon that supervises it and outlives the agent.
//!
//! ```text
//!   agent --> LxcDriver --lxc-start-->  [lxc monitor] --> init of the guest        outside the agent's session and cgroup
//!                 |  \--lxc-attach, lxc-console: exec, console (end with the agent)
//!                 |--- STATE/lxc/<id>/   config, seccomp, runtime.json, run.json, logs    see `host::record`
//!                 |                      devices/, proxies/, made                 see `device_file`, `proxy`, `mount_points`
//!                 |--- cgroup files: limits, usage, freezer                               see `host::cgroup`
//!                 |--- ip, and a thread in the guest's mount namespace: hot-plugging      see `driver::change`
//!                 |--- a socket for each guest, for the guest API                         see `driver::guest_api`
//!                 |--- a process for each proxy, which ends with the guest                see `proxy`
//!                 |--- mounts on the host, for disks with options of their own            see `staged`
//!                 |--- LXC's post-stop hook: restarts a guest that reboots from inside    see `reboot`
//!                 '--- pidfd of the monitor: its exit means that the guest has ended      see `host::watch`
//! ```
//!
//! `STATE` is the agent's state directory, and `STATE/lxc/<id>` is the runtime directory of one guest. The file `made`
//! lists the mount points that the driver has created in the guest. A proxy is a device of the type `proxy`.
//!
//! **Invariants.** No state exists only in this process: a new driver finds every guest by its runtime directory, and
//! the guest's processes by pid and start time. A guest counts as stopped when its init is gone; it is started again
//! only after its old monitor, cgroups and network interfaces are gone too. The driver polls only for short state
//! changes for which the kernel sends no notification, and always with a deadline.
//!
//! **Failure.** A start that fails or is interrupted leaves either a running guest or only the runtime directory; the
//! driver finds out which. Killing a monitor also ends its guest, and the driver then does the monitor's cleanup.
//!
//! **Out of scope.** The agent creates root file systems and bridges before `start`.

mod apparmor;
mod blocking;
mod config;
mod device;
mod device_file;
mod driver;
mod exec;
// Threads that work inside a running guest.
mod guest;
// Detects a guest's init, and the signal that shuts it down.
mod init;
// Resolves symbolic links in a guest's paths.
mod links;
mod lxcfs;
// Loads kernel modules of the host.
mod modules;
mod mount;
mod mount_attributes;
mod mount_points;
// Checks the host for everything that containers need.
mod probe;
mod process;
mod programs;
pub mod proxy;
mod reboot;
// An immutable in-memory copy of `lxc-attach`.
mod sealed;
mod seccomp;
// Bind mounts that the host prepares for a guest.
mod staged;

use std::path::PathBuf;
use std::sync::Arc;

use basalt_driver::host::{cgroup, record, watch};
use basalt_runtime::{CommandRunner, Supervisor};

pub use driver::LxcDriver;

/// Settings of the driver on its node.
#[derive(Debug, Clone)]
pub struct LxcOptions {
    /// Parent of the directory `lxc/`, which holds the runtime directories.
    pub state_dir: PathBuf,
    /// The node's own cgroup, e.g. `basalt/node1`. Two nodes on one host must use different prefixes.
    pub cgroup_prefix: String,
    /// Runs LXC's programs.
    pub runner: Arc<dyn CommandRunner>,
    /// Owns the tasks that wait for guests to end.
    pub supervisor: Supervisor,
}
