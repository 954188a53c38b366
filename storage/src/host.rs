//! The host of the pools.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_layers::Engine;
use basalt_model::{MemberName, PoolName};
use basalt_runtime::CommandRunner;

/// The host, as drivers need it.
#[derive(Debug, Clone)]
pub struct StorageHost {
    /// The agent's state directory; everything without a `source` of its own is below it.
    pub state_dir: PathBuf,
    /// Runs host commands.
    pub runner: Arc<dyn CommandRunner>,
    /// The name of the state directory: one host may have several, each with its own pools.
    pub member: MemberName,
    /// Runs the guests whose disks have layers. Without it, layers that are in use cannot be frozen.
    pub engine: Option<Arc<dyn Engine>>,
}

impl StorageHost {
    /// The directory of a pool's volumes.
    pub fn pool_dir(&self, pool: &PoolName) -> PathBuf {
        Self::pools_dir(&self.state_dir).join(pool.as_str())
    }

    /// The directory that has those of all pools.
    pub fn pools_dir(state_dir: &Path) -> PathBuf {
        state_dir.join("storage-pools")
    }
}
