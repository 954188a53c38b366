//! The host resources that storage drivers use.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_layers::LayerSwitcher;
use basalt_model::{MemberName, PoolName};
use basalt_runtime::CommandRunner;

/// The state directory, command runner and hypervisor interface that storage drivers use.
#[derive(Debug, Clone)]
pub struct StorageHost {
    /// The agent's state directory. Pools without a `source` setting are stored below it.
    pub state_dir: PathBuf,
    /// Runs host commands.
    pub runner: Arc<dyn CommandRunner>,
    /// The member's name, which is recorded in its pools. One host may run several members, each with its own state
    /// directory and pools.
    pub member_name: MemberName,
    /// Makes a running VM write to a new top layer of its qcow2 disk, so that the former top layer can become a
    /// snapshot. `None` if this host has no QEMU driver.
    pub layer_switcher: Option<Arc<dyn LayerSwitcher>>,
}

impl StorageHost {
    /// The directory of a pool's volumes.
    pub fn pool_dir(&self, pool: &PoolName) -> PathBuf {
        Self::pools_dir(&self.state_dir).join(pool.as_str())
    }

    /// The parent of all pool directories.
    pub fn pools_dir(state_dir: &Path) -> PathBuf {
        state_dir.join("storage-pools")
    }
}
