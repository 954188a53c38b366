//! Waits for a shared pool that has just come back from an outage.

use std::time::Duration;

use basalt_model::pool::PoolStatus;
use basalt_model::{ClusterState, VolumeId};

use crate::context::TaskContext;

/// Time limit for the members to report the end of an outage. They check a failed pool every second, but a member that
/// started during the outage must first open the pool, which takes several calls to the storage.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);

/// If members have reported the shared pool of a volume as failed, gives them time to check the pool again, so that a
/// request is not refused for an outage that is over.
pub(crate) async fn await_pool_recovery(tasks: &TaskContext, volume: VolumeId) {
    let recovered = async {
        let mut view = tasks.view();
        while has_failed_shared_pool(&view, volume) {
            view = tasks.cluster.changed_since(view.version).await;
        }
    };
    // A timeout is not an error here. If the outage lasts, the request fails later, with the reason for the outage.
    let _ = tokio::time::timeout(RECOVERY_TIMEOUT, recovered).await;
}

fn has_failed_shared_pool(view: &ClusterState, volume: VolumeId) -> bool {
    view.volume(volume).and_then(|volume| volume.pool()).is_some_and(|pool| {
        let mut reports = pool.status.iter();
        pool.kind.is_shared()
            && reports.any(|(node, status)| view.is_online(*node) && matches!(status, PoolStatus::Failed { .. }))
    })
}
