//! System containers through LXC: its programs as child processes, its monitors as daemons that outlive the agent.
//!
//! ```text
//!   agent --> LxcDriver --lxc-start-->  [lxc monitor] --> init of the guest        own session, own cgroup: not ours
//!                 |  \--lxc-attach, lxc-console: exec, console (end with us)
//!                 |--- STATE/lxc/<id>/   config, seccomp, runtime.json, run.json, logs    see `host::record`
//!                 |                      devices/, proxies/, made                 see `device_file`, `proxy`, `mount_points`
//!                 |--- cgroup files: limits, usage, freezer                               see `host::cgroup`
//!                 |--- ip, and a thread in its mount namespace: devices of a running guest    see `driver::change`
//!                 |--- a socket for each guest, to call its host                        see `driver::guest_api`
//!                 |--- a process for each proxy, which ends with the guest               see `proxy`
//!                 |--- mounts on the host, for disks with options of their own           see `staged`
//!                 |--- LXC's last hook: starts a guest again that reboots from inside     see `reboot`
//!                 '--- pidfd of the monitor: its end is the guest's end --> Event         see `host::watch`
//! ```
//!
//! **Invariants.** Nothing is known only to this process: a new driver finds every guest by its runtime directory, and its
//! processes by pid and start time. A guest counts as stopped when its init is gone; it is started again only after its
//! old monitor, cgroups and network interfaces are gone, too. Only short transitions of the kernel that have no event
//! are polled, each with a deadline.
//!
//! **Failure.** A start that fails or is interrupted leaves either a running guest or nothing but the directory; the
//! driver finds out which. A killed monitor takes its guest along; the driver removes what the monitor would have.
//!
//! **Not here.** Root file systems and bridges: the agent creates them before `start`.

mod apparmor;
mod config;
mod device;
mod device_file;
mod driver;
mod exec;
mod guest;
mod init;
mod links;
mod lxcfs;
mod modules;
mod mount;
mod mount_attributes;
mod mount_points;
mod probe;
mod process;
mod programs;
pub mod proxy;
mod reboot;
mod sealed;
mod seccomp;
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
    /// The node's own cgroup, e.g. `basalt/node1`: two nodes on one host must differ.
    pub cgroup_prefix: String,
    /// Runs LXC's programs.
    pub runner: Arc<dyn CommandRunner>,
    /// Owns the tasks that wait for guests to end.
    pub supervisor: Supervisor,
}
