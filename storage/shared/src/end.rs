//! Ends exports without an open pool and without the cluster, after their guests have stopped.

use std::io;
use std::path::Path;
use std::time::Duration;

use basalt_model::{PoolName, VolumeId};
use basalt_runtime::{CommandRunner, Invocation, fs};
use basalt_storage::StorageHost;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::export::{BUSY_PAUSE, find_daemons, is_mount_point, path_text};
use crate::mapping::Mapping;

/// Timeouts for flushing and for closing an export: after the member's lease has expired, and at host shutdown.
const LEASE_END_TIMEOUT: Duration = Duration::from_secs(2);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Ends the export of a volume, and with that its lock, so that another member can take over.
pub async fn end_export(runner: &dyn CommandRunner, state_dir: &Path, pool: &PoolName, id: VolumeId) -> io::Result<()> {
    close_export(runner, &StorageHost::pools_dir(state_dir).join(pool.as_str()), id, LEASE_END_TIMEOUT).await
}

/// Ends the exports of all volumes. Must run early in the host's shutdown, while the network is up for flushing.
pub async fn end_exports(runner: &dyn CommandRunner, state_dir: &Path) {
    let entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    let mut ends = Vec::new();
    for pool in entries(&StorageHost::pools_dir(state_dir)) {
        let ids = entries(&pool.path().join("devices")).filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        ends.extend(ids.map(|id| (pool.path(), id)));
    }
    for ended in join_all(ends.iter().map(|(pool, id)| close_export(runner, pool, *id, SHUTDOWN_TIMEOUT))).await {
        if let Err(error) = ended {
            tracing::warn!(%error, "cannot close a shared volume");
        }
    }
}

async fn close_export(runner: &dyn CommandRunner, pool: &Path, id: VolumeId, step_timeout: Duration) -> io::Result<()> {
    let base = fs::canonicalize(pool)?;
    let [directory, volume] = ["devices", "volumes"].map(|name| base.join(name).join(id.to_string()));
    let running_daemons = find_daemons(&directory)?;
    let mapping = Mapping(&directory);
    if (!running_daemons.is_empty() || mapping.device().is_some()) && is_mount_point(&volume) {
        // Removing the mount point makes writes through an old path fail.
        let script = r#"sync -f "$0" && umount --no-canonicalize "$0" && rmdir "$0""#;
        // Use a timeout instead of a command deadline, because the command cannot be killed while the storage hangs.
        let unmounted =
            timeout(step_timeout, runner.run(Invocation::new("sh").args(["-c", script, &path_text(&volume)]))).await;
        if !matches!(unmounted, Ok(Ok(_))) {
            tracing::warn!(volume = %id, "closing a volume that cannot be unmounted");
        }
    }
    for daemon in running_daemons {
        if !daemon.terminate(step_timeout).await? {
            daemon.kill()?;
        }
    }
    let unmap = async {
        while matches!(mapping.unmap(runner, false).await, Ok(false)) {
            tokio::time::sleep(BUSY_PAUSE).await;
        }
    };
    // If the mapping remains, the next holder fences it.
    if timeout(step_timeout, unmap).await.is_err() || mapping.find_device_number().is_some() {
        tracing::warn!(volume = %id, "cannot unmap a volume");
    }
    Ok(())
}
