//! The host resources that storage drivers use.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_layers::Engine;
use basalt_model::{MemberName, PoolName};
use basalt_runtime::CommandRunner;

/// The state directory, command runner and engine that storage drivers use.
#[derive(Debug, Clone)]
pub struct StorageHost {
    /// The agent's state directory; everything without a `source` of its own is below it.
    pub state_dir: PathBuf,
    /// Runs host commands.
    pub runner: Arc<dyn CommandRunner>,
    /// Identifies the state directory as the owner of pools. One host may have several, each with its own pools.
    pub member: MemberName,
    /// Runs the guests whose disks have layers. Without it, layers that are in use cannot be frozen.
    pub engine: Option<Arc<dyn Engine>>,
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
