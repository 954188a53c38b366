//! Completes the takeover of an instance from a lost member. The instance's local volumes are made from this member's
//! standby copies.

use basalt_model::ClusterState;
use basalt_model::command::FailoverCommand;
use basalt_model::instance::{Instance, Move};
use basalt_step::StepError;

use crate::context::Context;

/// Returns the command that makes this member the owner. It lists the snapshots that the standby copies on this
/// member have; all other snapshots of these volumes are lost.
pub(crate) async fn completion_command(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
    current_move: &Move,
) -> Result<FailoverCommand, StepError> {
    let group = view.moving_group(instance);
    let mut snapshots = Vec::new();
    for id in group.volume_ids().filter(|id| !view.is_shared_volume(*id)).collect::<Vec<_>>() {
        let pool = view.pool_of(id).ok_or("the instance has no root disk")?;
        snapshots.extend(ctx.pools.get(&pool)?.snapshots.list(id).await?);
    }
    let id = instance.id;
    let target_epoch = current_move.target_epoch;
    let completed_at = ctx.clock.now();
    Ok(FailoverCommand::Complete {
        id,
        target_epoch,
        kept_snapshots: snapshots.into_iter().collect(),
        at: completed_at,
    })
}
