//! Executes the planner's steps for a volume in its storage pool. Every step is idempotent. A `Store` is an open pool,
//! and a volume's users are the instances that have the volume as a disk.

use basalt_driver::State;
use basalt_model::instance::Instance;
use basalt_model::volume::{Content, CopyOf, Record, Stage, Volume, Work};
use basalt_model::{ClusterState, PoolName, SnapshotId, Timestamp, VolumeId, quota, restriction, snapshot};
use basalt_pools::layout;
use basalt_scheduler::snapshot_schedule;
use basalt_step::StepError;
use basalt_storage::{NewVolume, Point, Progress, Selection, Store};
use basalt_transfer::volume::{Source, copy_or_fetch, standby};

use super::plan::{MISSING_VOLUME_MESSAGE, SnapshotRequest};
use crate::Context;

/// Seconds by which the clocks of two members may differ.
const MAX_CLOCK_SKEW_SECS: u64 = 600;

fn require_pool_name(volume: Volume<'_>) -> Result<PoolName, StepError> {
    Ok(volume.pool_name().ok_or("the instance has no root disk")?)
}

pub(crate) fn store_of(ctx: &Context, volume: Volume<'_>) -> Result<Store, StepError> {
    Ok(ctx.pools.get(&require_pool_name(volume)?)?)
}

/// Takes a snapshot. The caller must hold the volume's lock.
pub(crate) async fn take_snapshot(ctx: &Context, volume: Volume<'_>, id: SnapshotId) -> Result<(), StepError> {
    Ok(store_of(ctx, volume)?.snapshots.take(volume.id, id).await?)
}

/// Refuses a scheduled snapshot (`snapshots.schedule`) once only the reserve of the pool is free. Scheduled snapshots
/// are taken unattended, so they could fill the pool, which stops all guests in it. Other snapshots are still allowed,
/// because they may be needed to move data out of the pool.
///
/// A disk quota does not count the data that snapshots retain. So a tenant with such a quota gets no snapshot, scheduled
/// or not, unless the pool has space for all of the volume's data to be overwritten afterwards.
pub(crate) async fn check_reserve(ctx: &Context, volume: Volume<'_>, id: SnapshotId) -> Result<(), StepError> {
    let Some(requested_snapshot) = volume.state.snapshot((volume.id, id)) else { return Ok(()) };
    // The id of a scheduled snapshot is derived from its volume and its time, so it can be recognised by its id.
    let is_scheduled = snapshot_schedule::snapshot_id(volume.id, requested_snapshot.created_at) == id;
    let pool = require_pool_name(volume)?;
    let pool_label = format!("storage pool {pool}");
    let project = volume.state.projects.get(volume.project());
    if project.is_some_and(|project| restriction::is_restricted(project) && quota::has_disk_quota(project, &pool)) {
        let store = store_of(ctx, volume)?;
        let retained_bytes = store.volumes.usage(volume.id).await?;
        store.volumes.space().await?.check_reserve(&pool_label, retained_bytes).map_err(|_| {
            StepError::NoSpace(format!(
                "{pool_label} is too full for a snapshot of {volume}: delete older snapshots, or ask an administrator to \
                 enlarge the pool"
            ))
        })?;
    } else if is_scheduled {
        store_of(ctx, volume)?.volumes.space().await?.check_reserve(&pool_label, 0)?;
    }
    Ok(())
}

/// Returns the size of a snapshot in bytes, or 0 if it is unknown. The hidden snapshot that belongs to a backup is
/// not measured, because users never see its size.
pub(crate) async fn snapshot_size(ctx: &Context, state: &ClusterState, volume: VolumeId, id: SnapshotId) -> u64 {
    if state.backups.contains_key(&(volume, id)) {
        return 0;
    }
    let Some(Ok(store)) = state.volume(volume).map(|volume| store_of(ctx, volume)) else { return 0 };
    store.snapshots.usage(volume, id).await.unwrap_or_default()
}

pub(crate) async fn remove_snapshot(ctx: &Context, volume: Volume<'_>, id: SnapshotId) -> Result<(), StepError> {
    let _guard = standby::lock_to_remove_snapshot(&ctx.pools, volume.id, id).await;
    Ok(store_of(ctx, volume)?.snapshots.remove(volume.id, id).await?)
}

/// Defers the removal of expired snapshots that are being sent to a standby copy. No client waits for their removal,
/// and removing such a snapshot would force the transfer to restart.
pub(crate) fn defer_removals(
    ctx: &Context,
    state: &ClusterState,
    volume: VolumeId,
    requests: &mut Vec<SnapshotRequest>,
) {
    // The leader decides by its own clock that a snapshot has expired, and that clock may be ahead of this member's.
    let latest_expiry = ctx.clock.now().plus_secs(MAX_CLOCK_SKEW_SECS);
    let has_expired = |id| {
        state
            .snapshot((volume, id))
            .is_some_and(|record| record.expires_at != Timestamp::NEVER && record.expires_at <= latest_expiry)
    };
    requests.retain(|request| match *request {
        SnapshotRequest::Remove(id) => !has_expired(id) || !standby::is_being_sent(&ctx.pools, id),
        SnapshotRequest::Take(_) => true,
    });
}

/// Returns the instances that use a volume and whose guests are running or paused.
pub(crate) async fn running_users<'a>(ctx: &Context, volume: Volume<'a>) -> Result<Vec<&'a Instance>, StepError> {
    let mut running_instances = Vec::new();
    for user in volume.users() {
        let Some(driver) = ctx.drivers.for_instance(user) else { continue };
        if driver.inspect(user.id).await?.is_some_and(|guest| guest.state != State::Stopped) {
            running_instances.push(user);
        }
    }
    Ok(running_instances)
}

/// Runs the volume's job with this number: a restore or a refresh, which replaces the volume's content.
pub(crate) async fn run_job(ctx: &Context, volume: Volume<'_>, number: u64) -> Result<(), StepError> {
    let store = store_of(ctx, volume)?;
    // No guest starts while the lock is held. A guest that is to start later finds the job in the cluster state, and
    // waits until the job has ended.
    let _guard = ctx.pools.volume_lock(volume.id).write().await;
    // After a crash, the local view may show a job that has already ended. Running it again would discard what guests
    // have written since, so the job is confirmed with a linearizable read.
    let latest_state = ctx.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))?;
    let job = latest_state
        .volume(volume.id)
        .filter(|latest_volume| latest_volume.owner() == volume.owner())
        .and_then(Volume::job);
    let job = job.filter(|job| job.number == number).ok_or(StepError::Superseded)?;
    if let Some(user) = running_users(ctx, volume).await?.first() {
        return Err(StepError::Refused(format!("{volume} is used by instance {}: stop it first", user.name)));
    }
    // Refuse the job if a running VM can still write to the volume.
    ctx.volume_sender.check_released(volume.id).await?;
    match job.work {
        Work::Restore(snapshot) => restore(&store, volume, snapshot).await,
        Work::Receive | Work::Refresh(_) if is_refreshed(&store, volume).await? => Ok(()),
        // `Receive` is a refresh whose content comes from another program or server.
        Work::Receive => ctx.incoming_volumes.refresh(&store, &refresh_target(&store, volume).await?, number).await,
        Work::Refresh(source) => copy_volume(ctx, volume, &source, &refresh_target(&store, volume).await?).await,
    }
}

async fn restore(store: &Store, volume: Volume<'_>, snapshot: SnapshotId) -> Result<(), StepError> {
    check_quota(store, volume, snapshot).await?;
    store.snapshots.restore(volume.id, snapshot).await?;
    // The disk now has the snapshot's size. For a root disk this is correct, because a restore also reverts the
    // instance's configuration. A custom volume keeps its configuration, so its disk is resized to the configured size.
    if let Record::Custom(custom) = volume.record
        && custom.content == Content::Block
    {
        store.volumes.resize(volume.id, custom.size(), layout::volume_size_accounting(custom)).await?;
    }
    Ok(())
}

/// Refuses to restore a snapshot that is larger than the volume size that counts for a tenant's quota. The size of the
/// snapshot is read from the pool, because the configured sizes do not bound it: the volume may have shrunk since the
/// snapshot or be a smaller copy, and an imported backup file can state any size.
async fn check_quota(store: &Store, volume: Volume<'_>, snapshot: SnapshotId) -> Result<(), StepError> {
    if !volume.state.must_enforce_disk_sizes(volume.project(), &require_pool_name(volume)?) {
        return Ok(());
    }
    let Some(size) = refresh_target(store, volume).await?.size.filter(|size| *size > 0) else { return Ok(()) };
    let needed_bytes = store.snapshots.size(volume.id, snapshot).await?;
    // Tolerate 10 % plus 1 MiB: file systems let a full volume exceed its limit slightly, and disk sizes are rounded
    // up.
    if needed_bytes <= size.saturating_add(size / 10 + (1 << 20)) {
        return Ok(());
    }
    Err(StepError::Refused(format!(
        "the snapshot needs {}MiB, more than the size that counts for the project's disk quota: raise the size of {volume} first",
        needed_bytes.div_ceil(1 << 20)
    )))
}

/// Whether a refresh completed before the agent was killed. The received snapshots appear together with the new
/// content, so their presence shows completion.
async fn is_refreshed(store: &Store, volume: Volume<'_>) -> Result<bool, StepError> {
    let snapshots_in_pool = store.snapshots.list(volume.id).await?;
    let snapshots = volume.state.snapshots_of_any_volume(volume.id);
    let mut incoming_snapshots = snapshots.filter(|record| record.stage == snapshot::Stage::Receiving).peekable();
    Ok(incoming_snapshots.peek().is_some() && incoming_snapshots.all(|record| snapshots_in_pool.contains(&record.id)))
}

/// Describes an existing volume as the target of a refresh.
async fn refresh_target(store: &Store, volume: Volume<'_>) -> Result<NewVolume, StepError> {
    Ok(match volume.record {
        Record::Custom(custom) => layout::new_custom_volume(store, custom),
        Record::Root(instance) => {
            // After a failed rebuild, the root volume has an earlier epoch than its instance.
            let epoch = store.volumes.find(volume.id).await?.ok_or(MISSING_VOLUME_MESSAGE)?.epoch;
            layout::new_root_volume(volume.state, instance, epoch, &layout::root_disk(volume.state, instance)?)
        }
    })
}

/// Creates a volume as a copy of the source in `copy_spec`. If the volume has a job, refreshes the existing volume from
/// that source instead. The caller must hold the volume's lock.
pub(crate) async fn copy_volume(
    ctx: &Context,
    volume: Volume<'_>,
    copy_spec: &CopyOf,
    target: &NewVolume,
) -> Result<(), StepError> {
    let gone_message = "the source of the copy no longer exists";
    let source_volume = volume.state.volume(copy_spec.source).ok_or(gone_message)?;
    let (node, epoch) = source_volume.owner().ok_or(gone_message)?;
    // The copy gets the source's current content or that of one snapshot, and the listed snapshots under new ids.
    let selection = Selection {
        content_point: copy_spec.source_snapshot.map_or(Point::Now, Point::Snapshot),
        snapshots: copy_spec.snapshot_id_pairs.clone(),
    };
    let source = Source {
        node,
        pool: require_pool_name(source_volume)?,
        volume: source_volume.id,
        epoch,
        selection,
        // This flag is set only for a precopy round of a migration.
        is_guest_running: false,
    };
    let is_refresh = volume.job().is_some();
    tracing::info!(source = %source_volume, copy = %volume, owner = %node, refresh = is_refresh, "copying");
    let store = store_of(ctx, volume)?;
    let pool = require_pool_name(volume)?;
    let transfers = ctx.transfer_context();
    let progress = Progress::new();
    tokio::select! {
        copy_result = copy_or_fetch(&transfers, &source, &store, &pool, target, is_refresh, &progress) => copy_result.map(drop),
        () = wait_for_deletion_request(ctx, volume.id) => Err(StepError::Superseded),
    }
}

/// Waits until the deletion of a volume is requested.
async fn wait_for_deletion_request(ctx: &Context, id: VolumeId) {
    let mut view = ctx.cluster.view();
    while view.volume(id).is_some_and(|volume| volume.stage() != Stage::Deleting) {
        view = ctx.cluster.changed_since(view.version).await;
    }
}
