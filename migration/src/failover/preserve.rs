//! Preserves the volumes that this member had when it was lost. Another member has continued from a standby copy, which
//! may lack the latest changes. So the old volumes become storage volumes, in which users can look for those changes.
//! The cluster state calls a volume "abandoned" under the epoch in which it was lost with its owner.
//!
//! A volume is first renamed in its pool, with its snapshots, and then recorded in the cluster state.
//! [`register_unrecorded`] finds the volumes that a crash has left unrecorded.

mod snapshots;

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::command::VolumeCommand;
use basalt_model::instance::Instance;
use basalt_model::volume::{Content, CustomVolume, JobRecord, Origin, Stage};
use basalt_model::{
    ClusterState, Command, Epoch, Generation, InstanceId, NodeId, PoolName, ProjectName, VolumeId, VolumeName,
};
use basalt_pools::layout;
use basalt_step::StepError;
use basalt_storage::{FoundVolume, NewVolume, Store};

use crate::context::Context;

/// Preserves the root volumes that this member has of the instance, if they were lost with it.
pub async fn preserve_root(ctx: &Context, view: &ClusterState, instance: &Instance) -> Result<(), StepError> {
    // `abandoned_epochs` has the epochs of the root volumes that were lost with former owners.
    if instance.pending.abandoned_epochs.is_empty() {
        return Ok(());
    }
    let _lock = ctx.pools.volume_lock(instance.id).write().await;
    for (pool, store) in ctx.pools.ready_pools() {
        // A pool error must fail the call: otherwise the caller could remove a volume that was not preserved.
        let Some(volume) = store.volumes.find(instance.id.into()).await? else { continue };
        preserve_volume(ctx, view, &store, &pool, &volume).await?;
    }
    Ok(())
}

/// Preserves a root or storage volume that is about to be removed, if it was lost with this member. The caller holds its lock.
pub async fn preserve_volume(
    ctx: &Context,
    view: &ClusterState,
    store: &Store,
    pool: &PoolName,
    volume: &FoundVolume,
) -> Result<(), StepError> {
    if !volume.is_complete || !view.was_abandoned(volume.id, volume.epoch) {
        return Ok(());
    }
    let Some(lost_volume) = LostVolume::new(view, volume.id, volume.epoch) else { return Ok(()) };
    let _lock = ctx.pools.volume_lock(lost_volume.id).write().await;
    let snapshots = snapshots::select_to_keep(view, store, volume.id, lost_volume.id).await?;
    let size = None;
    let preserved_volume = NewVolume::custom(lost_volume.id, Epoch(1), lost_volume.content, size);
    store.streams.rename(volume.id, snapshots, &preserved_volume).await?;
    register(ctx, view, store, pool, &lost_volume).await
}

/// Creates the missing records of preserved `volumes` on this member. The next call retries failures.
pub async fn register_unrecorded(ctx: &Context, volumes: &BTreeSet<(VolumeId, PoolName)>) {
    let view = ctx.cluster.view();
    for (id, pool) in volumes {
        if view.volumes.contains_key(id)
            || view.may_remove_volume_data(*id, Epoch::default())
            || LostVolume::find(&view, *id).is_none()
        {
            continue;
        }
        let Some(_lock) = ctx.pools.volume_lock(*id).try_write() else { continue };
        let register_volume = async {
            let latest_view =
                ctx.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))?;
            let store = ctx.pools.get(pool)?;
            let is_complete = store.volumes.open(*id).await?.is_some();
            match LostVolume::find(&latest_view, *id) {
                Some(lost_volume) if is_complete => register(ctx, &latest_view, &store, pool, &lost_volume).await,
                Some(_) | None => Ok(()),
            }
        };
        if let Err(error) = register_volume.await {
            tracing::warn!(volume = %id, why = %error, "cannot record the preserved volume yet");
        }
    }
}

/// A volume that was lost with this member, and is not yet recorded in the cluster state as a preserved volume.
#[derive(Debug)]
struct LostVolume<'a> {
    /// The new id under which the volume is preserved.
    id: VolumeId,
    /// The id that the volume had when this member was lost.
    original_id: VolumeId,
    /// The epoch in which the volume was lost.
    epoch: Epoch,
    name: &'a str,
    project: &'a ProjectName,
    content: Content,
    size: Option<u64>,
}

impl<'a> LostVolume<'a> {
    /// Returns `None` if there is nothing to preserve.
    fn new(view: &'a ClusterState, original: VolumeId, epoch: Epoch) -> Option<Self> {
        let lost_volume = match view.volumes.get(&original) {
            // An ISO image never changes, so its standby copy is complete.
            Some(old_volume) if old_volume.content == Content::Iso => return None,
            Some(old_volume) => LostVolume {
                id: VolumeId::abandoned(scrambled(original), epoch),
                original_id: original,
                epoch,
                name: old_volume.name.as_str(),
                project: &old_volume.project,
                content: old_volume.content,
                size: old_volume.size(),
            },
            // A root volume has the id of its instance.
            None => {
                let Instance { name, project, spec, .. } = view.instances.get(&InstanceId(original.0))?;
                let size = layout::root_disk_for_spec(view, project, spec).ok().and_then(|root| root.size);
                let id = VolumeId::abandoned(original, epoch);
                LostVolume {
                    id,
                    original_id: original,
                    epoch,
                    name: name.as_str(),
                    project,
                    content: spec.kind.into(),
                    size,
                }
            }
        };
        let is_known =
            view.volumes.contains_key(&lost_volume.id) || view.volume_tombstones.contains_key(&lost_volume.id);
        (!is_known).then_some(lost_volume)
    }

    /// Finds the lost volume that is preserved under this id.
    fn find(view: &'a ClusterState, id: VolumeId) -> Option<Self> {
        let root_volumes =
            view.instances.values().map(|instance| (VolumeId::from(instance.id), &instance.pending.abandoned_epochs));
        let storage_volumes = view.abandoned_volume_epochs.iter().map(|(volume, epochs)| (*volume, epochs));
        let abandoned_volumes = root_volumes
            .chain(storage_volumes)
            .flat_map(|(volume, epochs)| epochs.iter().map(move |epoch| (volume, *epoch)));
        abandoned_volumes
            .filter_map(|(volume, epoch)| LostVolume::new(view, volume, epoch))
            .find(|candidate| candidate.id == id)
    }
}

/// Makes a preserved volume known to the cluster.
async fn register(
    ctx: &Context,
    view: &ClusterState,
    store: &Store,
    pool: &PoolName,
    lost_volume: &LostVolume<'_>,
) -> Result<(), StepError> {
    let LostVolume { id, original_id: original, epoch, name: old_name, project, content, size } = *lost_volume;
    let member = view.members.get(&ctx.local_member).map(|member| member.name.to_string()).unwrap_or_default();
    let volume = CustomVolume {
        id,
        pool: pool.clone(),
        project: view.volume_project(project),
        name: free_name(view, pool, ctx.local_member, project, old_name, epoch)?,
        owner: ctx.local_member,
        epoch: Epoch(1),
        content,
        origin: Origin::Abandoned,
        description: format!("Disk of {old_name} when {member} was lost: delete it if no data is missing"),
        config: size.map(|size| ("size".to_owned(), size.to_string())).into_iter().collect::<BTreeMap<_, _>>(),
        created_at: ctx.clock.now(),
        generation: Generation(1),
        stage: Stage::Pending,
        job: JobRecord::default(),
    };
    tracing::warn!(volume = %volume.name, "preserving this member's data from when it was lost");
    let snapshots = snapshots::records(view, store, original, &volume).await?;
    let create = VolumeCommand::Create { volume: Box::new(volume), snapshots };
    ctx.cluster.propose(Command::Volume(create)).await?;
    Ok(())
}

/// Changes the random bits of an id with a multiplicative hash. [`VolumeId::abandoned`] derives the id of a preserved
/// volume by an XOR with the epoch. Without scrambling, a preserved volume that is lost again with the same epoch
/// number would therefore get the id of its original.
fn scrambled(id: VolumeId) -> VolumeId {
    let (high, low) = id.0.as_u64_pair();
    VolumeId(uuid::Uuid::from_u64_pair(high, low ^ (((high ^ low).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2) | 1)))
}

/// Returns a name for the preserved volume that is unused on this member. A number is appended if necessary, because an
/// instance or volume of the same name may have been lost, too.
fn free_name(
    view: &ClusterState,
    pool: &PoolName,
    local_member: NodeId,
    project: &ProjectName,
    old_name: &str,
    epoch: Epoch,
) -> Result<VolumeName, StepError> {
    // The old name is truncated to leave room for the suffixes, because a name has at most 128 characters.
    let base_name = format!("{old_name:.100}-lost-{epoch}");
    let mut name = base_name.clone();
    let mut number = 1;
    loop {
        let candidate = VolumeName::new(name.as_str()).map_err(|error| StepError::Refused(error.to_string()))?;
        if !view.volumes_named(pool, project, &candidate).any(|volume| volume.owner == local_member) {
            return Ok(candidate);
        }
        number += 1;
        name = format!("{base_name}-{number}");
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing;

    use super::*;

    #[test]
    fn a_volume_that_is_lost_again_and_again_gets_new_ids_and_valid_names() {
        let state = ClusterState::default();
        let mut volume = testing::volume("default", "data");
        volume.id = "01a2c707-49d2-76b1-8edd-a5d84c323d56".parse().unwrap();
        let mut ids = BTreeSet::from([volume.id]);
        for _ in 0..30 {
            volume.id = VolumeId::abandoned(scrambled(volume.id), Epoch(1));
            assert!(ids.insert(volume.id) && !volume.id.is_standby());
            volume.name =
                free_name(&state, &volume.pool, NodeId(1), &volume.project, volume.name.as_str(), Epoch(1)).unwrap();
        }
    }

    #[test]
    fn the_disks_of_two_instances_of_the_same_name_are_kept() {
        let mut state = ClusterState::default();
        let web = testing::instance("web");
        let earlier = testing::volume("default", "web-lost-1");
        let pool = earlier.pool.clone();
        let project = earlier.project.clone();
        let name = earlier.name.clone();
        state.volume_names.insert((pool.clone(), project, name, earlier.owner), earlier.id);
        state.volumes.insert(earlier.id, earlier);
        let name_on =
            |member, epoch| free_name(&state, &pool, member, &web.project, "web", Epoch(epoch)).unwrap().to_string();
        assert_eq!(name_on(NodeId(1), 1), "web-lost-1-2");
        assert_eq!([name_on(NodeId(1), 3), name_on(NodeId(2), 1)], ["web-lost-3", "web-lost-1"]);
    }
}
