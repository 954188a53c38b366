//! Ends exports (the local devices of shared volumes) after their guests have stopped. This needs neither an open pool
//! nor the cluster.

use std::io;
use std::path::Path;
use std::time::Duration;

use basalt_model::{PoolName, VolumeId};
use basalt_runtime::{CommandRunner, Invocation, fs};
use basalt_storage::StorageHost;
use futures_util::future::join_all;
use tokio::time::timeout;

use crate::export::{BUSY_RETRY_INTERVAL, find_daemons, is_mount_point, path_text};
use crate::mapping::Mapping;

/// Timeout for each step of closing an export after the member's failover lease has expired.
const LEASE_END_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for each step of closing an export at host shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Ends the export of a volume. This releases the volume's lock in the shared storage, so that another member can take
/// over.
pub async fn end_export(runner: &dyn CommandRunner, state_dir: &Path, pool: &PoolName, id: VolumeId) -> io::Result<()> {
    close_export(runner, &StorageHost::pools_dir(state_dir).join(pool.as_str()), id, LEASE_END_TIMEOUT).await
}

/// Ends the exports of all volumes. Must run early in the host's shutdown, while the network is up for flushing.
pub async fn end_exports(runner: &dyn CommandRunner, state_dir: &Path) {
    let list_entries = |directory: &Path| fs::read_dir(directory).into_iter().flatten().flatten();
    let mut exports = Vec::new();
    for pool_entry in list_entries(&StorageHost::pools_dir(state_dir)) {
        let ids = list_entries(&pool_entry.path().join("devices"))
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        exports.extend(ids.map(|id| (pool_entry.path(), id)));
    }
    for result in
        join_all(exports.iter().map(|(pool_directory, id)| close_export(runner, pool_directory, *id, SHUTDOWN_TIMEOUT)))
            .await
    {
        if let Err(error) = result {
            tracing::warn!(%error, "cannot close a shared volume");
        }
    }
}

async fn close_export(
    runner: &dyn CommandRunner,
    pool_directory: &Path,
    id: VolumeId,
    step_timeout: Duration,
) -> io::Result<()> {
    let pool_directory = fs::canonicalize(pool_directory)?;
    let [export_directory, volume_directory] =
        ["devices", "volumes"].map(|name| pool_directory.join(name).join(id.to_string()));
    // An export is served either by `qemu-storage-daemon` or by a mapping: a kernel block device for an RBD image.
    let running_daemons = find_daemons(&export_directory)?;
    let mapping = Mapping(&export_directory);
    if (!running_daemons.is_empty() || mapping.device().is_some()) && is_mount_point(&volume_directory) {
        // Also remove the mount point, so that later writes to the volume's path fail instead of going to the host's
        // disk.
        let script = r#"sync -f "$0" && umount --no-canonicalize "$0" && rmdir "$0""#;
        // Only stop waiting after the timeout. The runner's time limit would try to kill the command, which is
        // impossible while the storage hangs.
        let unmount_result = timeout(
            step_timeout,
            runner.run(Invocation::new("sh").args(["-c", script, &path_text(&volume_directory)])),
        )
        .await;
        if !matches!(unmount_result, Ok(Ok(_))) {
            tracing::warn!(volume = %id, "closing a volume that cannot be unmounted");
        }
    }
    for daemon in running_daemons {
        if !daemon.terminate(step_timeout).await? {
            daemon.kill()?;
        }
    }
    let unmap = async {
        let is_forced = false;
        // `Ok(false)` means that the device is still busy.
        while matches!(mapping.unmap(runner, is_forced).await, Ok(false)) {
            tokio::time::sleep(BUSY_RETRY_INTERVAL).await;
        }
    };
    // If the mapping remains, the next member that claims the volume cuts off the mapping's access to the image.
    if timeout(step_timeout, unmap).await.is_err() || mapping.find_device_number().is_some() {
        tracing::warn!(volume = %id, "cannot unmap a volume");
    }
    Ok(())
}
