//! Code shared by the two VM engines, QEMU and `basalt-vmm`.
//!
//! ```text
//!   agent, share               the guest agent, and the shared host directory from which a VM starts it
//!   launch, process, console   the engine's process and the VM's serial port
//!   tap, disk                  tap interfaces, and the names of disks
//! ```

pub mod agent;
pub mod console;
pub mod disk;

pub mod launch;
pub mod process;
pub mod share;
pub mod tap;

use std::path::PathBuf;
use std::sync::Arc;

use basalt_runtime::{CommandRunner, Supervisor};

/// Settings of an engine on its node.
#[derive(Debug, Clone)]
pub struct Options {
    /// The member's state directory. The engine keeps the runtime directory of each VM in a subdirectory of it.
    pub state_dir: PathBuf,
    /// The node's own cgroup, e.g. `basalt/node1`. Two nodes on one host must use different prefixes.
    pub cgroup_prefix: String,
    /// Runs the engine and the host's programs.
    pub runner: Arc<dyn CommandRunner>,
    /// Owns the tasks that wait for guests to end.
    pub supervisor: Supervisor,
}
