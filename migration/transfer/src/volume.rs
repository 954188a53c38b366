//! Copies, moves and refreshes (updates of an existing copy) of root volumes and storage volumes between the pools of
//! the cluster.
//!
//! ```text
//!   within one pool of this member   the pool's driver copies the volume
//!   otherwise, and for a refresh     `fetch` opens a transfer session with the volume's owner, whose `VolumeSender`
//!                                    checks the request, locks the volume, and sends its snapshots and content
//! ```
//! **Invariants.** A volume is not restored, resized or destroyed while it is being sent: see [`Pools::volume_lock`].
//! During the final transfer of a move the guest is down and stays down: the owner sends nothing until its own view
//! contains the move, and does not start a guest that is being moved.
//!
//! **Failure.** No part of a volume is visible until all of it has arrived. The temporary snapshots of a transfer are
//! recorded in the state directory, and removed by the next agent if this one is killed.
//!
//! [`Pools::volume_lock`]: basalt_pools::Pools::volume_lock

mod estimate;
// Point-in-time copies of volumes in pools without instant snapshots.
mod moment;
mod request;
mod sender;
pub mod standby;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::keys::pool::transfer_rate;
use basalt_model::snapshot::{AnySnapshot, Stage};
use basalt_model::{Cluster, ClusterState, Epoch, NodeId, PoolName, VolumeId};
use basalt_pools::Pools;
use basalt_runtime::clock::Clock;
use basalt_runtime::{OnPanic, Supervisor};
use basalt_step::StepError;
use basalt_storage::{Attached, NewVolume, Progress, Selection, Store};

use crate::{DestinationVolume, FetchOptions, Link, LocalLink, StreamFormat};

pub use estimate::StandbyCopy;
pub use moment::TransferSnapshot;
use request::VolumeRequest;
pub use sender::{Freezer, VolumeSender};

/// Interval between attempts to remove leftover snapshots from volumes that are in use.
const CLEANUP_RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// What a member needs to fetch volumes and to send its own.
#[derive(Debug, Clone)]
pub struct Context {
    /// The id of this member.
    pub local_member: NodeId,
    pub cluster: Arc<dyn Cluster>,
    pub pools: Arc<Pools>,
    pub volume_sender: Arc<VolumeSender>,
    pub transport: Arc<dyn VolumeTransport>,
    pub supervisor: Supervisor,
    pub clock: Clock,
}

/// Identifies a volume on any member, and the snapshots and content to fetch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub node: NodeId,
    pub pool: PoolName,
    pub volume: VolumeId,
    /// Epoch under which that member owns the volume.
    pub epoch: Epoch,
    pub selection: Selection,
    /// Whether this is a precopy round: the guest still runs, so more will change.
    pub is_guest_running: bool,
}

/// Transport for volumes of other members.
#[async_trait]
pub trait VolumeTransport: Send + Sync + std::fmt::Debug {
    /// Asks a volume's owner how many bytes it uses there. `None` if the owner does not report it.
    async fn usage(&self, owner: NodeId, id: VolumeId) -> Option<u64>;

    /// Asks the owner of an instance group to take the snapshots for one update of the group's standby copies.
    async fn capture(&self, owner: NodeId, request: &standby::RoundRequest) -> Result<(), StepError>;

    /// Returns a link that connects to a member's transfer sessions.
    fn link(&self, owner: NodeId) -> Box<dyn Link>;
}

/// Creates the volume `to` in `pool`, as a copy of `source`, which may be in any pool on any member. With `refresh`,
/// `to` already exists, and keeps its snapshots. It changes only once all data has arrived. Returns the local directory
/// or device of the volume (`Attached`).
///
/// The caller holds the lock of `to`, except in a move, where `to` is the source volume itself and this function takes
/// the lock. The call may be repeated after a crash or an error at any point. `progress` counts the processed bytes of
/// the volume, including those that did not need to be sent.
pub async fn copy_or_fetch(
    ctx: &Context,
    source: &Source,
    store: &Store,
    pool: &PoolName,
    to: &NewVolume,
    refresh: bool,
    progress: &Progress,
) -> Result<Attached, StepError> {
    let view = ctx.cluster.view();
    let target_pool = view.pools.get(pool);
    let _published_progress = ctx.pools.transfers.publish_progress(to.id, progress);
    let volume_request = VolumeRequest::new(source, to);
    let is_move = volume_request.target_epoch.is_some();
    if source.node == ctx.local_member && source.pool == *pool && !is_move && !refresh {
        let is_instant_copy =
            target_pool.is_some_and(|pool| pool.kind.has_instant_clones()) || store.has_layers(source.volume).await;
        let _lock = ctx.volume_sender.lock_for_reading(&volume_request, is_instant_copy).await?;
        ctx.volume_sender.check_not_moving(source.volume)?;
        return ctx.volume_sender.copy_in_pool(store, source.volume, &source.selection, to, progress).await;
    }
    // A moved volume normally keeps its id. A storage volume that moves without an instance gets a new id, and is
    // recorded as a copy that replaces its source.
    if to.id == source.volume
        || view
            .volumes
            .get(&to.id)
            .and_then(|new_volume| new_volume.copy_source())
            .is_some_and(|copy| copy.replaces_source)
    {
        progress.mark_as_move();
    }
    let destination = Destination { store, pool, new_volume: to, is_refresh: refresh, format: StreamFormat::Any };
    Ok(fetch(ctx, source, destination, progress).await?)
}

/// The volume that [`fetch`] creates or refreshes.
#[derive(Debug, Clone, Copy)]
pub struct Destination<'a> {
    pub store: &'a Store,
    pub pool: &'a PoolName,
    pub new_volume: &'a NewVolume,
    /// Whether the volume exists, and receives only the changes.
    pub is_refresh: bool,
    /// The accepted stream formats.
    pub format: StreamFormat,
}

/// Fetches a volume, or its changes, in a session with its owner.
pub async fn fetch(
    ctx: &Context,
    source: &Source,
    destination: Destination<'_>,
    progress: &Progress,
) -> Result<Attached, crate::Error> {
    let Destination { store, pool, new_volume, is_refresh, format } = destination;
    let link: Box<dyn Link> = if source.node == ctx.local_member {
        Box::new(LocalLink(ctx.volume_sender.sessions()))
    } else {
        ctx.transport.link(source.node)
    };
    let options = FetchOptions {
        source_volume: source.volume,
        epoch: source.epoch,
        target_epoch: VolumeRequest::new(source, new_volume).target_epoch,
        selection: source.selection.clone(),
        rate_limit: ctx.cluster.view().pools.get(pool).and_then(|pool| transfer_rate(&pool.config)),
    };
    let temporary_snapshots = ctx.volume_sender.temporary_snapshots();
    let error_context = format!("pool {pool}");
    let target = DestinationVolume {
        store,
        error_context: &error_context,
        new_volume,
        is_refresh,
        temporary_snapshots: &temporary_snapshots,
        format,
    };
    crate::fetch(&*link, target, &options, progress).await
}

/// Removes the temporary snapshots that the transfers of an earlier agent process have left. Works in the background,
/// because a snapshot cannot be removed while its volume is locked.
pub fn clean_up(ctx: &Context) {
    let sender = ctx.volume_sender.clone();
    let pools = ctx.pools.clone();
    let cluster = ctx.cluster.clone();
    let shutdown = ctx.supervisor.shutdown().clone();
    ctx.supervisor.spawn("leftovers of transfers", OnPanic::Log, async move {
        let temporary_snapshots = sender.temporary_snapshots();
        let mut leftovers = temporary_snapshots.list_recorded().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot scan for snapshots left by transfers");
            Vec::new()
        });
        loop {
            let mut busy_leftovers = Vec::new();
            for (volume, snapshot) in leftovers {
                // The transfer may have resumed, and may take hours. Waiting for the lock would keep a guest from
                // starting.
                let Some(_lock) = pools.volume_lock(volume).try_write() else {
                    busy_leftovers.push((volume, snapshot));
                    continue;
                };
                let open_stores: Vec<Store> = pools.ready_pools().into_iter().map(|(_, store)| store).collect();
                let are_all_pools_open = open_stores.len() == cluster.view().pools.len();
                temporary_snapshots.remove_leftover(volume, snapshot, &open_stores, are_all_pools_open).await;
            }
            if busy_leftovers.is_empty() {
                return;
            }
            leftovers = busy_leftovers;
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = tokio::time::sleep(CLEANUP_RETRY_INTERVAL) => {}
            }
        }
    });
}

/// Returns the snapshots that are copied with a volume, oldest first, each as its id in the source and its id in the
/// copy, which are equal. Snapshots that a running refresh would replace (`Stage::Obsolete`) are included, because they
/// remain if that refresh loses its source and cannot complete.
pub fn snapshots_to_copy(
    view: &ClusterState,
    id: VolumeId,
) -> Vec<(basalt_model::SnapshotId, basalt_model::SnapshotId)> {
    let is_copied = |snapshot: &&AnySnapshot| matches!(snapshot.stage, Stage::Ready | Stage::Obsolete);
    view.snapshots_of_any_volume(id).filter(is_copied).map(|snapshot| (snapshot.id, snapshot.id)).collect()
}
