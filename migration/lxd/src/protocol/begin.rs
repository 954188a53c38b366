//! Starts to build a volume whose snapshots and current content arrive in sequence.

use basalt_model::SnapshotId;
use basalt_storage::{Build, BuildStart};
use basalt_transfer::{Error, Target};

/// A volume that is being created or refreshed.
#[derive(Debug)]
pub struct StartedBuild {
    /// Its first state begins empty, or with the present content if it is a refresh.
    pub build: Box<dyn Build>,
    /// A temporary snapshot to remove afterwards, on success or failure: see
    /// [`Scratch::remove_snapshot`](basalt_transfer::Scratch::remove_snapshot).
    pub temporary_snapshot: Option<SnapshotId>,
}

/// Starts the build. Returns `None` if the volume is already complete.
pub async fn begin(target: Target<'_>) -> Result<Option<StartedBuild>, Error> {
    let Target { store, to, scratch, .. } = target;
    if !target.refresh {
        return Ok(match store.streams.build(to, None).await? {
            BuildStart::Already(_) => None,
            BuildStart::New(build) => Some(StartedBuild { build, temporary_snapshot: None }),
        });
    }
    if let Some(build) = store.streams.begin_refresh(to).await? {
        return Ok(Some(StartedBuild { build, temporary_snapshot: None }));
    }
    let base_snapshot = scratch.record_new(to.id).await?;
    let built = async {
        store.snapshots.take(to.id, base_snapshot).await?;
        store.streams.build(to, Some(base_snapshot)).await
    };
    match built.await {
        Ok(BuildStart::New(build)) => Ok(Some(StartedBuild { build, temporary_snapshot: Some(base_snapshot) })),
        Ok(BuildStart::Already(_)) => {
            scratch.remove_snapshot(store, to.id, base_snapshot).await;
            Ok(None)
        }
        Err(error) => {
            scratch.remove_snapshot(store, to.id, base_snapshot).await;
            Err(error.into())
        }
    }
}
