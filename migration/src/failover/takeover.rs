//! Instances that this member takes over from a lost one: their root volume is made of its standby copy.

use basalt_model::command::FailoverCommand;
use basalt_model::instance::{Instance, Move};
use basalt_model::{ClusterState, VolumeId};
use basalt_pools::layout;
use basalt_step::StepError;

use crate::context::Context;

/// Returns the command that makes this member the owner.
pub(crate) async fn complete(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    moving: &Move,
) -> Result<FailoverCommand, StepError> {
    let root = layout::root_of(view, &moving.plan.project, &moving.plan.spec)?;
    let snapshots = ctx.pools.get(&root.pool)?.snapshots.list(VolumeId::from(instance.id)).await?;
    let (id, target_epoch, at) = (instance.id, moving.target_epoch, ctx.clock.now());
    Ok(FailoverCommand::Complete { id, target_epoch, snapshots: snapshots.into_iter().collect(), at })
}
