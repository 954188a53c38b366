//! Starts to build a volume whose snapshots and current content arrive in sequence.

use basalt_model::SnapshotId;
use basalt_storage::{Build, Built};
use basalt_transfer::{Error, Target};

/// A volume that is being created or refreshed.
#[derive(Debug)]
pub struct StartedBuild {
    /// Its first state begins empty, or with the present content if it is a refresh.
    pub build: Box<dyn Build>,
    /// A temporary snapshot to remove afterwards, on success or failure: see
    /// [`Scratch::end`](basalt_transfer::Scratch::end).
    pub temporary: Option<SnapshotId>,
}

/// Starts the build. Returns `None` if the volume is already complete.
pub async fn begin(target: Target<'_>) -> Result<Option<StartedBuild>, Error> {
    let Target { store, to, scratch, .. } = target;
    if !target.refresh {
        return Ok(match store.streams.build(to, None).await? {
            Built::Already(_) => None,
            Built::New(build) => Some(StartedBuild { build, temporary: None }),
        });
    }
    if let Some(build) = store.streams.renew(to).await? {
        return Ok(Some(StartedBuild { build, temporary: None }));
    }
    let present = scratch.begin(to.id).await?;
    let built = async {
        store.snapshots.take(to.id, present).await?;
        store.streams.build(to, Some(present)).await
    };
    match built.await {
        Ok(Built::New(build)) => Ok(Some(StartedBuild { build, temporary: Some(present) })),
        Ok(Built::Already(_)) => {
            scratch.end(store, to.id, present).await;
            Ok(None)
        }
        Err(error) => {
            scratch.end(store, to.id, present).await;
            Err(error.into())
        }
    }
}
