//! Runs a round: one update of the standby copies of an instance group on this member.
//!
//! ```text
//!  lock all copies --> the owner snapshots all volumes --> fetch each --> record the round --> remove earlier snapshots
//! ```
//! A failover uses the snapshots of the last recorded round, so a round that is interrupted before it is recorded has
//! no effect.

use basalt_model::volume::InstanceGroup;
use basalt_model::{ClusterState, InstanceId};
use basalt_step::StepError;
use basalt_transfer::volume::standby::RoundRequest;

use super::contact::Contact;
use super::original::Original;
use super::updatable_group;
use super::update::Update;
use crate::context::Context;

/// Brings the copies of an instance and its group up to date. `is_first` marks the initial copy, which takes too long
/// to be restarted after a network outage. `contact` tracks whether the owner is reachable.
pub(super) async fn run(ctx: &Context, id: InstanceId, contact: &Contact, is_first: bool) -> Result<(), StepError> {
    let view = ctx.cluster.view();
    // The originals are the group's volumes on their owner.
    let (group, originals) = updatable_group(&view, ctx.local_member, id).ok_or(StepError::Superseded)?;
    let transfer = async {
        let result = tokio::select! {
            biased;
            result = fetch(ctx, &view, &group, &originals) => result,
            () = contact.until_restart_is_due(ctx, !is_first) => return Err(StepError::Superseded),
        };
        if result.is_err() && contact.wait_out_outage(ctx).await {
            return Err(StepError::Superseded);
        }
        result
    };
    let updates = tokio::select! {
        biased;
        () = until_originals_change(ctx, id, &originals) => return Err(StepError::Superseded),
        result = transfer => result?,
    };
    // This step is not cancelled, and runs under the locks: in a failover, all volumes must use the same recorded
    // round, even across a restart.
    // Root volumes have no name.
    let root_updates = updates.iter().filter(|update| update.original.name.is_none());
    let capture_times: Vec<_> = root_updates.map(|root| (InstanceId(root.original.id.0), root.captured_at)).collect();
    let volumes = updates.iter().map(|update| (update.original.id, update.next_record.clone())).collect();
    let record_result = ctx.pools.standby_copies.record_round(&capture_times, &volumes).await;
    record_result
        .map_err(|error| StepError::Host(format!("cannot record the copy in the state directory: {error}")))?;
    for update in &updates {
        update.prune().await?;
    }
    Ok(())
}

/// Waits until the volumes to copy have changed. An unreachable owner alone does not end a transfer, which would have
/// to restart.
async fn until_originals_change(ctx: &Context, id: InstanceId, originals: &[Original]) {
    let current_originals = |view: &ClusterState| {
        Original::all_of_group(
            view,
            ctx.local_member,
            &view.standby_group_on(ctx.local_member, view.instances.get(&id)?),
        )
    };
    let mut view = ctx.cluster.view();
    while current_originals(&view).as_deref() == Some(originals) {
        view = ctx.cluster.changed_since(view.version).await;
    }
}

/// Locks the copies and fetches the changes of each volume. If the copies must be from one point in time, the owner is
/// first asked to snapshot all volumes.
async fn fetch<'a>(
    ctx: &'a Context,
    view: &ClusterState,
    group: &InstanceGroup<'_>,
    originals: &'a [Original],
) -> Result<Vec<Update<'a>>, StepError> {
    let mut updates = Vec::new();
    for original in originals {
        updates.push(Update::begin(ctx, original, group.needs_atomic_copy()).await?);
    }
    if group.needs_atomic_copy() {
        let (owner, epoch) = group.first().placement.owner().ok_or(StepError::Superseded)?;
        let states = updates.iter().filter_map(Update::state_to_capture).collect();
        let request = RoundRequest { standby_member: ctx.local_member, instance: group.first().id, epoch, states };
        ctx.transfer_context.transport.capture(owner, &request).await?;
    }
    for update in &mut updates {
        match (update.fetch(view).await, &update.original.name) {
            (Err(error), Some(name)) => return Err(error.with_volume_name(name)),
            (result, _) => result?,
        }
    }
    Ok(updates)
}
