//! Pauses guests while snapshots are taken. A copy of a changing disk would contain a corrupt file system, and
//! snapshots of several volumes are only consistent if nothing is written between them. A container is paused by
//! freezing it. Some pools take a snapshot by copying each file. To keep the pause short, such a pool first makes a
//! preliminary copy (a [`Draft`]) while the guests run, and copies only the later changes during the pause.
//!
//! A guest is paused for one caller at a time. Otherwise the first caller to finish would resume the guest while the
//! second still needs the pause. The agent's task that manages the instance is idle meanwhile, so that it does not
//! report the guest as paused. Each paused guest has a marker file, so that the agent resumes the guest after a restart
//! if the agent is killed during the pause.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use basalt_driver::{Error, State};
use basalt_model::instance::{Instance, Intent, Kind};
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{ClusterState, InstanceId, SnapshotId, VolumeId};
use basalt_pools::{VolumeGuard, layout};
use basalt_runtime::{OnPanic, fs, ignore_missing};
use basalt_step::StepError;
use basalt_storage::{Draft, Progress, Recurrence, Store};

use crate::context::{Agent, Context};

/// Locked volumes of this member, each with its pool and the snapshot to take. No guest that uses them can start until
/// this value is dropped.
#[derive(Debug)]
pub struct LockedVolumes {
    snapshots: Vec<(Store, VolumeId, SnapshotId)>,
    _locks: Vec<VolumeGuard>,
}

impl LockedVolumes {
    /// Locks the volumes. No guest is paused yet, because this call may wait a long time for a volume that is being
    /// copied.
    pub async fn lock(
        ctx: &Context,
        view: &ClusterState,
        requested_snapshots: &[(VolumeId, SnapshotId)],
    ) -> Result<Self, StepError> {
        // All callers lock the volumes in the order of their ids, which prevents deadlocks.
        let requested_snapshots: BTreeMap<VolumeId, SnapshotId> = requested_snapshots.iter().copied().collect();
        let mut snapshots = Vec::new();
        let mut locks = Vec::new();
        for (volume, snapshot) in requested_snapshots {
            let pool = view.pool_of(volume).ok_or("one of its storage volumes no longer exists")?;
            snapshots.push((ctx.pools.get(&pool)?, volume, snapshot));
            locks.push(ctx.pools.volume_lock(volume).lock_for_snapshot().await);
        }
        Ok(LockedVolumes { snapshots, _locks: locks })
    }

    /// Takes all snapshots while every guest that writes to one of the volumes is paused. Can be repeated after a crash.
    pub async fn take_snapshots(self, agent: &Arc<dyn Agent>) -> Result<(), StepError> {
        let mut existing_snapshots = Vec::new();
        for (store, volume, snapshot) in &self.snapshots {
            if store.snapshots.list(*volume).await?.contains(snapshot) {
                existing_snapshots.push((store, *volume, *snapshot));
            }
        }
        if existing_snapshots.len() == self.snapshots.len() {
            return Ok(());
        }
        // Remove the snapshots of an interrupted attempt: the guests have run since then.
        for (store, volume, snapshot) in existing_snapshots {
            store.snapshots.remove(volume, snapshot).await?;
        }
        let ctx = agent.migration_context();
        let volumes: Vec<VolumeId> = self.snapshots.iter().map(|(_, volume, _)| *volume).collect();
        let view = ctx.cluster.view();
        let guests = writing_instances(ctx, &view, &volumes).await?;
        let prepared_snapshots = PreparedSnapshots::new(ctx, &guests, self.snapshots.clone(), Recurrence::Once).await?;
        // A volume may have been attached to another guest meanwhile.
        let view = ctx.cluster.view();
        let result = prepared_snapshots.take(agent, &writing_instances(ctx, &view, &volumes).await?).await;
        if result.is_err() {
            for (store, volume, snapshot) in &self.snapshots {
                if let Err(error) = store.snapshots.remove(*volume, *snapshot).await {
                    tracing::warn!(%volume, %error, "cannot remove a part of a failed snapshot");
                }
            }
        }
        result
    }
}

/// Snapshots of locked volumes, with all work done that needs no pause.
#[derive(Debug)]
pub(crate) struct PreparedSnapshots {
    /// Snapshots that their pools take entirely while the guests are paused.
    direct_snapshots: Vec<(Store, VolumeId, SnapshotId)>,
    drafts: Vec<(Box<dyn Draft>, SnapshotId)>,
}

impl PreparedSnapshots {
    /// In pools that take snapshots by copying files, makes a draft copy while the `guests` still run. `recurrence`
    /// says whether the snapshots are periodic, in which case the pool reuses a draft's files for the next draft.
    pub(crate) async fn new(
        ctx: &Context,
        guests: &[&Instance],
        snapshots: Vec<(Store, VolumeId, SnapshotId)>,
        recurrence: Recurrence,
    ) -> Result<Self, StepError> {
        let mut prepared = PreparedSnapshots { direct_snapshots: Vec::new(), drafts: Vec::new() };
        let is_idle =
            guest_states(ctx, guests).await.is_some_and(|states| states.iter().all(|state| *state == State::Stopped));
        if is_idle && recurrence == Recurrence::Once {
            return Ok(PreparedSnapshots { direct_snapshots: snapshots, ..prepared });
        }
        for (store, volume, snapshot) in snapshots {
            match store.snapshots.begin_draft_copy(volume, recurrence, &Progress::new()).await? {
                Some(draft) => prepared.drafts.push((draft, snapshot)),
                None => prepared.direct_snapshots.push((store, volume, snapshot)),
            }
        }
        Ok(prepared)
    }

    /// Takes the snapshots in one pause of the guests. Must not be cancelled. After an error, some snapshots may exist.
    pub(crate) async fn take(self, agent: &Arc<dyn Agent>, guests: &[&Instance]) -> Result<(), StepError> {
        let PreparedSnapshots { direct_snapshots, drafts } = self;
        let capture = async {
            for (store, volume, snapshot) in &direct_snapshots {
                store.snapshots.take(*volume, *snapshot).await?;
            }
            let mut complete_drafts = Vec::new();
            for (draft, snapshot) in drafts {
                complete_drafts.push((draft.catch_up().await?, snapshot));
            }
            Ok(complete_drafts)
        };
        // Syncing the drafts to disk is slow, and needs no pause.
        for (draft, snapshot) in while_paused_verified(agent, guests, capture).await? {
            draft.into_snapshot(snapshot).await?;
        }
        Ok(())
    }
}

/// Brings a draft up to date while the guests that write to the volume are paused. Volume transfers call this function
/// through the trait [`Freezer`](basalt_transfer::volume::Freezer).
pub async fn catch_up_draft(
    agent: Arc<dyn Agent>,
    volume: VolumeId,
    draft: Box<dyn Draft>,
) -> Result<Box<dyn Draft>, StepError> {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let supervisor = agent.migration_context().supervisor.clone();
    // Run in a separate task, so that the guests are resumed even if the transfer is cancelled.
    supervisor.spawn("last pass of a copy", OnPanic::Log, async move {
        let last_pass = async {
            let view = agent.migration_context().cluster.view();
            let guests = writing_instances(agent.migration_context(), &view, &[volume]).await?;
            while_paused_verified(&agent, &guests, async { Ok(draft.catch_up().await?) }).await
        };
        // If the transfer was cancelled, the send fails and drops the draft, which deletes its files.
        let _ = sender.send(last_pass.await);
    });
    receiver.await.unwrap_or_else(|_| Err(StepError::Busy("the copy was interrupted: try again".into())))
}

/// Like [`while_paused`], but fails if one of the guests has run despite the pause, for example because a shutdown or
/// reboot had already begun.
async fn while_paused_verified<T>(
    agent: &Arc<dyn Agent>,
    guests: &[&Instance],
    work: impl Future<Output = Result<T, StepError>>,
) -> Result<T, StepError> {
    let ctx = agent.migration_context();
    let checked_work = async {
        let states_before = guest_states(ctx, guests).await.filter(|states| !states.contains(&State::Running));
        let output = work.await?;
        if states_before.is_none() || states_before != guest_states(ctx, guests).await {
            let reason = "a guest did not stay paused while its volumes were captured: try again";
            return Err(StepError::Busy(reason.into()));
        }
        Ok(output)
    };
    while_paused(agent, guests, checked_work).await
}

/// Returns the instances that can write to the volumes, in the order of their ids.
async fn writing_instances<'a>(
    ctx: &Context,
    view: &'a ClusterState,
    volumes: &[VolumeId],
) -> Result<Vec<&'a Instance>, StepError> {
    let mut writers = Vec::new();
    for id in volumes {
        // A root volume has the id of its instance.
        writers.extend(view.instances.get(&InstanceId(id.0)));
        if let Some(volume) = view.volumes.get(id).filter(|volume| volume.content != Content::Iso) {
            writers.extend(view.instances_using(volume).filter(|guest| can_write_to(view, guest, volume)));
            // A running VM can still write to a volume that was detached from it, until the guest releases the disk.
            writers.extend(ctx.transfer_context.volume_sender.writing_vms(view, *id).await?);
        }
    }
    writers.sort_by_key(|writer| writer.id);
    writers.dedup_by_key(|writer| writer.id);
    Ok(writers)
}

/// Returns the state of each guest; `None` if the state of any guest cannot be read.
pub(crate) async fn guest_states(ctx: &Context, guests: &[&Instance]) -> Option<Vec<State>> {
    let mut states = Vec::new();
    for guest in guests {
        let Some(driver) = ctx.drivers.for_instance(guest) else { continue };
        states.push(driver.inspect(guest.id).await.ok()?.map_or(State::Stopped, |status| status.state));
    }
    Some(states)
}

fn can_write_to(view: &ClusterState, instance: &Instance, volume: &CustomVolume) -> bool {
    let attached_volumes = layout::attached_volumes(view, volume.owner, instance);
    attached_volumes.iter().any(|(_, disk, attached_volume)| attached_volume.id == volume.id && !disk.readonly)
}

/// Runs `work` while these guests are paused, if they are running. The caller holds the locks of the volumes, so no other
/// guest starts with them. Must not be cancelled: the guests would stay paused until the agent restarts.
pub async fn while_paused<T>(
    agent: &Arc<dyn Agent>,
    guests: &[&Instance],
    work: impl Future<Output = Result<T, StepError>>,
) -> Result<T, StepError> {
    let ctx = agent.migration_context();
    let mut locks = Vec::new();
    // All callers lock the guests in the order of their ids, which prevents deadlocks.
    for guest in guests {
        locks.push(ctx.pause_locks.lock(guest.id).await);
    }
    let mut guests_to_resume = Vec::new();
    let mut first_error = None;
    for guest in guests {
        let was_running = pause(ctx, guest).await;
        // A guest may be paused even though the call failed, so it is resumed, too.
        guests_to_resume.extend((!matches!(was_running, Ok(false))).then_some(guest.id));
        first_error = first_error.or(was_running.err());
    }
    let result = match first_error {
        None => work.await,
        Some(error) => Err(error),
    };
    for id in guests_to_resume {
        resume(ctx, id).await;
    }
    drop(locks);
    guests.iter().for_each(|guest| Arc::clone(agent).wake(guest.id));
    result
}

/// Resumes the guests that a killed agent left paused.
pub async fn resume_all(ctx: &Context) {
    for id in marked_guests(ctx) {
        // Take the lock, because another member may already have requested snapshots for a standby copy, and the guest
        // must stay paused until those are taken.
        let _lock = ctx.pause_locks.lock(id).await;
        tracing::info!(instance = %id, "resuming the guest: a snapshot was interrupted");
        resume(ctx, id).await;
    }
}

/// Thaws the containers that a killed agent left frozen, and that no other member can take over. This function runs
/// without a quorum, so its view may be stale. It therefore keeps the marker files, and [`resume_all`] handles them
/// later.
pub async fn thaw_containers(ctx: &Context) {
    let view = ctx.cluster.view();
    for id in marked_guests(ctx) {
        let Some(guest) = view.instances.get(&id).filter(|guest| guest.spec.kind == Kind::Container) else { continue };
        // A lease-guarded guest has failover, so another member may have taken it over.
        let may_run = !guest.is_lease_guarded()
            && !view.is_fenced(ctx.local_member)
            && guest.desired_run.intent != Intent::Frozen;
        let _lock = ctx.pause_locks.lock(id).await;
        if may_run
            && let Some(driver) = ctx.drivers.for_instance(guest)
            && let Err(error) = driver.resume(id).await
        {
            tracing::debug!(instance = %id, %error, "cannot thaw the container yet");
        }
    }
}

fn marked_guests(ctx: &Context) -> Vec<InstanceId> {
    let markers = fs::read_dir(marker_directory(ctx)).into_iter().flatten().flatten();
    markers.filter_map(|marker| marker.file_name().to_string_lossy().parse().ok()).collect()
}

fn marker_directory(ctx: &Context) -> PathBuf {
    ctx.pools.host().state_dir.join("paused")
}

/// Pauses a guest. Returns whether it must be resumed.
async fn pause(ctx: &Context, guest: &Instance) -> Result<bool, StepError> {
    let Some(driver) = ctx.drivers.for_instance(guest) else { return Ok(false) };
    if driver.inspect(guest.id).await?.is_none_or(|status| status.state != State::Running) {
        return Ok(false);
    }
    let directory = marker_directory(ctx);
    let name = guest.id.to_string();
    let marker_result = fs::create_dir_all(&directory).and_then(|()| fs::write(directory.join(name), ""));
    marker_result
        .map_err(|error| format!("cannot record in {} that the guest is paused: {error}", directory.display()))?;
    match driver.pause(guest.id).await {
        // The guest may have stopped meanwhile.
        Ok(()) | Err(Error::NotRunning { .. } | Error::NotFound { .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Resumes a guest, unless its user wants it paused, or another owner may be running it by now.
async fn resume(ctx: &Context, id: InstanceId) {
    let view = ctx.cluster.view();
    let may_resume_here = |guest: &&Instance| {
        // `is_supervised` is false for an instance that is being moved, except during the precopy. Such a VM stays
        // paused. Such a container is resumed, because it has to run in order to shut down.
        let may_run = guest.placement.is_supervised() || guest.spec.kind == Kind::Container;
        may_run && guest.placement.owner().is_some_and(|(owner, _epoch)| owner == ctx.local_member)
    };
    let guest =
        view.instances.get(&id).filter(may_resume_here).filter(|guest| guest.desired_run.intent != Intent::Frozen);
    if let Some(driver) = guest.and_then(|guest| ctx.drivers.for_instance(guest))
        && let Err(error) = driver.resume(id).await
        && !matches!(error, Error::NotRunning { .. } | Error::NotFound { .. })
    {
        tracing::error!(instance = %id, %error, "cannot resume the guest after a snapshot: start it");
        return;
    }
    if let Err(error) = ignore_missing(fs::remove_file(marker_directory(ctx).join(id.to_string()))) {
        tracing::warn!(instance = %id, %error, "cannot remove the guest's pause marker");
    }
}
