//! Instances that this member takes over from a lost one: their local volumes are made of its standby copies.

use basalt_model::ClusterState;
use basalt_model::command::FailoverCommand;
use basalt_model::instance::{Instance, Move};
use basalt_step::StepError;

use crate::context::Context;

/// Returns the command that makes this member the owner.
pub(crate) async fn completion_command(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    moving: &Move,
) -> Result<FailoverCommand, StepError> {
    let group = view.moving_group(instance);
    let mut snapshots = Vec::new();
    for id in group.volume_ids().filter(|id| !view.is_shared_volume(*id)).collect::<Vec<_>>() {
        let pool = view.pool_of(id).ok_or("the instance has no root disk")?;
        snapshots.extend(ctx.pools.get(&pool)?.snapshots.list(id).await?);
    }
    let id = instance.id;
    let target_epoch = moving.target_epoch;
    let at = ctx.clock.now();
    Ok(FailoverCommand::Complete { id, target_epoch, snapshots: snapshots.into_iter().collect(), at })
}
