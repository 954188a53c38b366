//! Starts to build a volume whose snapshots and current content arrive in sequence.

use basalt_model::SnapshotId;
use basalt_storage::{Build, BuildStart};
use basalt_transfer::{DestinationVolume, Error};

/// A volume that is being created, or refreshed (updated from its source).
#[derive(Debug)]
pub struct StartedBuild {
    /// The build starts empty, or with the volume's current content in a refresh.
    pub build: Box<dyn Build>,
    /// A temporary snapshot to remove afterwards, on success or failure, with `TemporarySnapshots::remove_snapshot`.
    pub temporary_snapshot: Option<SnapshotId>,
}

/// Starts the build. Returns `None` if the volume is already complete.
pub async fn begin(target: DestinationVolume<'_>) -> Result<Option<StartedBuild>, Error> {
    let DestinationVolume { store, new_volume, temporary_snapshots, .. } = target;
    if !target.is_refresh {
        let base_snapshot = None;
        return Ok(match store.streams.build(new_volume, base_snapshot).await? {
            BuildStart::AlreadyComplete(_) => None,
            BuildStart::New(build) => Some(StartedBuild { build, temporary_snapshot: None }),
        });
    }
    if let Some(build) = store.streams.begin_refresh(new_volume).await? {
        return Ok(Some(StartedBuild { build, temporary_snapshot: None }));
    }
    // `begin_refresh` returns `None` for a pool in which snapshots are cheap. In such a pool, the build starts from a
    // temporary snapshot of the current content. Its id is recorded first, so that it can be removed after a crash.
    let base_snapshot = temporary_snapshots.record_new(new_volume.id).await?;
    let start_build = async {
        store.snapshots.take(new_volume.id, base_snapshot).await?;
        store.streams.build(new_volume, Some(base_snapshot)).await
    };
    match start_build.await {
        Ok(BuildStart::New(build)) => Ok(Some(StartedBuild { build, temporary_snapshot: Some(base_snapshot) })),
        Ok(BuildStart::AlreadyComplete(_)) => {
            temporary_snapshots.remove_snapshot(store, new_volume.id, base_snapshot).await;
            Ok(None)
        }
        Err(error) => {
            temporary_snapshots.remove_snapshot(store, new_volume.id, base_snapshot).await;
            Err(error.into())
        }
    }
}
