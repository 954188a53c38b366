//! Guests that are paused while snapshots are taken: a copy of a changing disk contains a corrupt file system, and
//! snapshots of several volumes only match if nothing is written between them. Containers are frozen.
//!
//! A guest is paused for one caller at a time. Otherwise the first to finish would resume it in the middle of the next
//! one's work. Its own task skips it meanwhile: it would report that someone has paused the guest. Each paused guest is
//! recorded in a file, so that the next agent resumes it if this one is killed.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use basalt_driver::{Error, State};
use basalt_model::instance::{Instance, Intent, Kind};
use basalt_model::volume::{Content, CustomVolume};
use basalt_model::{ClusterState, InstanceId, SnapshotId, VolumeId};
use basalt_pools::{VolumeGuard, layout};
use basalt_runtime::ignore_missing;
use basalt_step::StepError;
use basalt_storage::Store;

use crate::context::{Agent, Context};

/// Volumes of this member, each with the snapshot to take. No guest starts with them until this is dropped.
#[derive(Debug)]
pub struct LockedVolumes {
    snapshots: Vec<(Store, VolumeId, SnapshotId)>,
    _held: Vec<VolumeGuard>,
}

impl LockedVolumes {
    /// Waits for the volumes. A copy may hold one for a long time, so nothing is paused yet.
    pub async fn lock(
        ctx: &Context,
        view: &ClusterState,
        wanted: &[(VolumeId, SnapshotId)],
    ) -> Result<Self, StepError> {
        // One order for all callers prevents deadlocks.
        let wanted: BTreeMap<VolumeId, SnapshotId> = wanted.iter().copied().collect();
        let (mut snapshots, mut held) = (Vec::new(), Vec::new());
        for (volume, snapshot) in wanted {
            let pool = view.pool_of(volume).ok_or("one of its storage volumes no longer exists")?;
            snapshots.push((ctx.pools.get(&pool)?, volume, snapshot));
            held.push(ctx.pools.lock(volume).snapshot().await);
        }
        Ok(LockedVolumes { snapshots, _held: held })
    }

    /// Takes all snapshots while every guest that writes to one of the volumes is paused. Can be repeated after a crash.
    pub async fn take(self, agent: &Arc<dyn Agent>) -> Result<(), StepError> {
        let mut present = Vec::new();
        for (store, volume, snapshot) in &self.snapshots {
            if store.snapshots.list(*volume).await?.contains(snapshot) {
                present.push((store, *volume, *snapshot));
            }
        }
        if present.len() == self.snapshots.len() {
            return Ok(());
        }
        // The guests have run since an interrupted attempt took these.
        for (store, volume, snapshot) in present {
            store.snapshots.remove(volume, snapshot).await?;
        }
        // A volume may have been attached to another guest during the wait for the locks.
        let view = agent.migration().cluster.view();
        let writers = self.writers(agent.migration(), &view).await?;
        let take = async {
            let before = states(agent.migration(), &writers).await;
            for (store, volume, snapshot) in &self.snapshots {
                store.snapshots.take(*volume, *snapshot).await?;
            }
            let before = before.filter(|all| !all.contains(&State::Running));
            Ok(before.is_some() && before == states(agent.migration(), &writers).await)
        };
        if while_paused(agent, &writers, take).await? {
            return Ok(());
        }
        // A shutdown or reboot that had already begun lets a guest run.
        for (store, volume, snapshot) in &self.snapshots {
            store.snapshots.remove(*volume, *snapshot).await?;
        }
        Err(StepError::Busy("a guest did not stay paused while its volumes were captured: try again".into()))
    }

    /// Returns the instances that can write to the volumes, in the order of their ids.
    async fn writers<'a>(&self, ctx: &Context, view: &'a ClusterState) -> Result<Vec<&'a Instance>, StepError> {
        let mut all = Vec::new();
        for (_, id, _) in &self.snapshots {
            all.extend(view.instances.get(&InstanceId(id.0)));
            if let Some(volume) = view.volumes.get(id).filter(|volume| volume.content != Content::Iso) {
                all.extend(view.instances_with(volume).filter(|user| writes(view, user, volume)));
                all.extend(ctx.transfers.volume_sender.holders(view, *id).await?);
            }
        }
        all.sort_by_key(|instance| instance.id);
        all.dedup_by_key(|instance| instance.id);
        Ok(all)
    }
}

/// Returns the state of each guest; `None` if one is unknown.
pub(crate) async fn states(ctx: &Context, guests: &[&Instance]) -> Option<Vec<State>> {
    let mut states = Vec::new();
    for guest in guests {
        let Some(driver) = ctx.drivers.of(guest) else { continue };
        states.push(driver.inspect(guest.id).await.ok()?.map_or(State::Stopped, |found| found.state));
    }
    Some(states)
}

fn writes(view: &ClusterState, user: &Instance, volume: &CustomVolume) -> bool {
    let attached = layout::attached_volumes(view, volume.owner, user);
    attached.iter().any(|(_, disk, found)| found.id == volume.id && !disk.readonly)
}

/// Runs `work` while these guests are paused, if they are running. The caller holds the locks of the volumes, so no other
/// guest starts with them. Must not be cancelled: the guests would stay paused until the agent restarts.
pub async fn while_paused<T>(
    agent: &Arc<dyn Agent>,
    guests: &[&Instance],
    work: impl Future<Output = Result<T, StepError>>,
) -> Result<T, StepError> {
    let ctx = agent.migration();
    let mut locks = Vec::new();
    // All callers have them in the order of their ids, so nobody waits in a circle.
    for guest in guests {
        locks.push(ctx.paused.lock(guest.id).await);
    }
    let (mut running, mut failed) = (Vec::new(), None);
    for guest in guests {
        let ran = pause(ctx, guest).await;
        // One that could not be paused may be paused nevertheless.
        running.extend((!matches!(ran, Ok(false))).then_some(guest.id));
        failed = failed.or(ran.err());
    }
    let done = match failed {
        None => work.await,
        Some(why) => Err(why),
    };
    for id in running {
        resume(ctx, id).await;
    }
    drop(locks);
    guests.iter().for_each(|guest| Arc::clone(agent).wake(guest.id));
    done
}

/// Resumes the guests that a killed agent left paused.
pub async fn resume_all(ctx: &Context) {
    for id in marked(ctx) {
        // Another member may already have requested snapshots for a standby copy.
        let _lock = ctx.paused.lock(id).await;
        tracing::info!(instance = %id, "resuming the guest: a snapshot was interrupted");
        resume(ctx, id).await;
    }
}

/// Thaws the containers that a killed agent left frozen, and that no other member can take over. This needs no quorum, so
/// the view may be stale: the markers stay for [`resume_all`].
pub async fn thaw_containers(ctx: &Context) {
    let view = ctx.cluster.view();
    for id in marked(ctx) {
        let Some(guest) = view.instances.get(&id).filter(|guest| guest.spec.kind == Kind::Container) else { continue };
        let may_run = !guest.is_guarded() && !view.is_fenced(ctx.me) && guest.run.intent != Intent::Frozen;
        let _lock = ctx.paused.lock(id).await;
        if let Some(driver) = ctx.drivers.of(guest).filter(|_| may_run)
            && let Err(error) = driver.resume(id).await
        {
            tracing::debug!(instance = %id, %error, "cannot thaw the container yet");
        }
    }
}

fn marked(ctx: &Context) -> Vec<InstanceId> {
    let notes = std::fs::read_dir(directory(ctx)).into_iter().flatten().flatten();
    notes.filter_map(|note| note.file_name().to_string_lossy().parse().ok()).collect()
}

fn directory(ctx: &Context) -> PathBuf {
    ctx.pools.host().state_dir.join("paused")
}

/// Pauses a guest. Returns whether it must be resumed.
async fn pause(ctx: &Context, guest: &Instance) -> Result<bool, StepError> {
    let Some(driver) = ctx.drivers.of(guest) else { return Ok(false) };
    if driver.inspect(guest.id).await?.is_none_or(|found| found.state != State::Running) {
        return Ok(false);
    }
    let (directory, name) = (directory(ctx), guest.id.to_string());
    let noted = std::fs::create_dir_all(&directory).and_then(|()| std::fs::write(directory.join(name), ""));
    noted.map_err(|error| format!("cannot record in {} that the guest is paused: {error}", directory.display()))?;
    match driver.pause(guest.id).await {
        // It has ended meanwhile.
        Ok(()) | Err(Error::NotRunning { .. } | Error::NotFound { .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Resumes a guest, unless its user wants it paused, or another owner may be running it by now.
async fn resume(ctx: &Context, id: InstanceId) {
    let view = ctx.cluster.view();
    let is_ours = |guest: &&Instance| {
        // A container that is being moved has to run in order to shut down.
        let may_run = guest.placement.is_tended() || guest.spec.kind == Kind::Container;
        may_run && guest.placement.owner().is_some_and(|(owner, _)| owner == ctx.me)
    };
    let guest = view.instances.get(&id).filter(is_ours).filter(|guest| guest.run.intent != Intent::Frozen);
    if let Some(driver) = guest.and_then(|guest| ctx.drivers.of(guest))
        && let Err(error) = driver.resume(id).await
        && !matches!(error, Error::NotRunning { .. } | Error::NotFound { .. })
    {
        tracing::error!(instance = %id, %error, "cannot resume the guest after a snapshot: start it");
        return;
    }
    if let Err(error) = ignore_missing(std::fs::remove_file(directory(ctx).join(id.to_string()))) {
        tracing::warn!(instance = %id, %error, "cannot remove the guest's pause marker");
    }
}
