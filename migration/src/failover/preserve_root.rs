//! Root volumes that this member had when it was lost. Another member continued from a standby copy, which may be
//! missing the latest changes, so they become storage volumes in which users can look for those changes.

use std::collections::BTreeMap;

use basalt_model::command::VolumeCommand;
use basalt_model::instance::Instance;
use basalt_model::volume::{Job, Origin, Stage, Volume};
use basalt_model::{ClusterState, Command, Epoch, Generation, NodeId, PoolName, VolumeId, VolumeName};
use basalt_pools::layout;
use basalt_step::StepError;
use basalt_storage::{NewVolume, Point, Progress, Selection};

use crate::context::Context;

/// Sets the volumes aside that this member has of the instance, if they were lost with it.
pub async fn set(ctx: &Context, view: &ClusterState, instance: &Instance) -> Result<(), StepError> {
    if instance.pending.abandoned.is_empty() {
        return Ok(());
    }
    for (pool, store) in ctx.pools.open() {
        // What a pool fails to report now may be removed a moment later.
        let Some(found) = store.volumes.find(instance.id.into()).await? else { continue };
        let id = VolumeId::abandoned(instance.id, found.epoch);
        let is_lost = found.complete && instance.pending.abandoned.contains(&found.epoch);
        if !is_lost || view.volumes.contains_key(&id) || view.volume_tombstones.contains_key(&id) {
            continue;
        }
        let content = layout::content(instance.spec.kind);
        let _held = ctx.pools.lock(instance.id).write().await;
        let selection = Selection { point: Point::Now, snapshots: Vec::new() };
        let to = NewVolume::custom(id, Epoch(1), content, None);
        store.streams.copy(instance.id.into(), &selection, &to, &Progress::new()).await?;
        let name = free_name(view, (&pool, ctx.me), instance, found.epoch)?;
        let member = view.members.get(&ctx.me).map(|member| member.name.to_string()).unwrap_or_default();
        let size = layout::root_of(view, &instance.project, &instance.spec).ok().and_then(|root| root.size);
        let volume = Volume {
            id,
            pool,
            project: view.volume_project(&instance.project),
            name,
            owner: ctx.me,
            epoch: Epoch(1),
            content,
            origin: Origin::Abandoned,
            description: format!("Disk of {} when {member} was lost: delete it if no data is missing", instance.name),
            config: size.map(|size| ("size".to_owned(), size.to_string())).into_iter().collect::<BTreeMap<_, _>>(),
            created_at: ctx.clock.now(),
            generation: Generation(1),
            stage: Stage::Pending,
            job: Job::default(),
        };
        tracing::warn!(instance = %instance.name, volume = %volume.name, "preserving this member's data from when it was lost");
        let create = VolumeCommand::Create { volume: Box::new(volume), snapshots: Vec::new() };
        ctx.cluster.propose(Command::Volume(create)).await?;
    }
    Ok(())
}

/// Returns a name that no volume on this member has: an earlier instance of the same name may have been lost, too.
fn free_name(
    view: &ClusterState,
    (pool, me): (&PoolName, NodeId),
    instance: &Instance,
    epoch: Epoch,
) -> Result<VolumeName, StepError> {
    let first = format!("{}-lost-{epoch}", instance.name);
    let (mut name, mut number) = (first.clone(), 1);
    loop {
        let found = VolumeName::new(name.as_str()).map_err(|why| StepError::Refused(why.to_string()))?;
        if !view.volumes_named(pool, &instance.project, &found).any(|volume| volume.owner == me) {
            return Ok(found);
        }
        number += 1;
        name = format!("{first}-{number}");
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::testing;

    use super::*;

    #[test]
    fn the_disks_of_two_instances_of_the_same_name_are_kept() {
        let (mut state, web) = (ClusterState::default(), testing::instance("web"));
        let earlier = testing::volume("default", "web-lost-1");
        let (pool, project, name) = (earlier.pool.clone(), earlier.project.clone(), earlier.name.clone());
        state.volume_names.insert((pool.clone(), project, name, earlier.owner), earlier.id);
        state.volumes.insert(earlier.id, earlier);
        let named = |me, epoch| free_name(&state, (&pool, me), &web, Epoch(epoch)).unwrap().to_string();
        assert_eq!(named(NodeId(1), 1), "web-lost-1-2");
        assert_eq!([named(NodeId(1), 3), named(NodeId(2), 1)], ["web-lost-3", "web-lost-1"]);
    }
}
