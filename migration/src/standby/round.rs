//! Runs a round: one update of the standby copies of an instance group on this member.
//!
//! ```text
//!  lock all copies --> the owner snapshots all volumes --> fetch each --> record the round --> remove earlier snapshots
//! ```
//! A failover uses the snapshots of the last recorded round, so a round that is interrupted before it is recorded has
//! no effect. An `Original` is a volume of the group on its owner, and an `Update` is the work on its local copy. A
//! round that must be abandoned and started again returns `StepError::Superseded`.

use basalt_model::volume::InstanceGroup;
use basalt_model::{ClusterState, InstanceId};
use basalt_step::StepError;
use basalt_transfer::volume::standby::RoundRequest;

use super::contact::Contact;
use super::original::Original;
use super::updatable_group;
use super::update::Update;
use crate::context::Context;

/// Brings the copies of an instance and its group up to date. `contact` tracks whether the owner is
/// reachable. When a long network outage ends, the round is started again, unless it `is_first`: the initial copy takes
/// too long for that.
pub(super) async fn run(ctx: &Context, id: InstanceId, contact: &Contact, is_first: bool) -> Result<(), StepError> {
    let view = ctx.cluster.view();
    let may_restart = !is_first;
    let (group, originals) = updatable_group(&view, ctx.local_member, id).ok_or(StepError::Superseded)?;
    let transfer = async {
        let result = tokio::select! {
            biased;
            result = fetch(ctx, &view, &group, &originals) => result,
            () = contact.until_restart_is_due(ctx, may_restart) => return Err(StepError::Superseded),
        };
        // If there was an outage, it explains the failure, so retry after the outage instead of reporting the error.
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
    // The round is recorded outside the `select!`, so that the recording cannot be cancelled, and while `updates` holds
    // the locks of the copies. A failover must find the same round for all volumes, even after an agent restart.
    //
    // The originals without a name are the root volumes, which have the ids of their instances.
    let root_updates = updates.iter().filter(|update| update.original.name.is_none());
    let capture_times: Vec<_> = root_updates.map(|root| (InstanceId(root.original.id.0), root.captured_at)).collect();
    let volumes = updates.iter().map(|update| (update.original.id, update.next_record.clone())).collect();
    let record_result = ctx.pools.standby_copies.record_round(&capture_times, &volumes).await;
    record_result
        .map_err(|error| StepError::Host(format!("cannot record the copy in the state directory: {error}")))?;
    for update in &updates {
        update.remove_earlier_states().await?;
    }
    Ok(())
}

/// Waits until the set of volumes to copy has changed, or a property such as their owner or pool. It keeps waiting if
/// the owner is merely unreachable, because an abandoned transfer would have to start again.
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
