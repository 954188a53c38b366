//! The owner's first step when another member updates the standby copies of an instance group: takes snapshots of all
//! the group's volumes in one pause of its guests.

use std::sync::Arc;
use std::time::Duration;

use basalt_step::StepError;
use basalt_storage::Recurrence;
use basalt_transfer::volume::standby::{RoundRequest, copyable_instance, prepare_round};

use crate::context::Agent;
use crate::pause::PreparedSnapshots;

/// How long to wait for the locks of all volumes. The locks that were already acquired are held meanwhile.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Takes the requested snapshots. Must not be cancelled, because the guests would stay paused.
pub async fn take_round_snapshots(agent: &Arc<dyn Agent>, request: &RoundRequest) -> Result<(), StepError> {
    let ctx = agent.migration_context();
    // `prepare_round` takes only read locks on the volumes. A write lock would have to wait for other readers, such as
    // backups, which may hold their locks for hours.
    let lock_result = tokio::time::timeout(LOCK_TIMEOUT, prepare_round(&ctx.transfer_context, request)).await;
    let (stores, _locks) = lock_result.map_err(|_| StepError::Busy("one of the volumes is busy".into()))??;
    let view = ctx.cluster.linearizable().await.map_err(|error| StepError::NoQuorum(error.to_string()))?;
    // Check that `standby_member` is still assigned a standby copy of the instance, that the instance's disk is not
    // being moved or replaced, and that this member owns the instance in the requested epoch.
    let instance_and_owner = copyable_instance(&view, request.standby_member, request.instance)
        .filter(|(_, owner)| *owner == (ctx.local_member, request.epoch));
    let (instance, _) = instance_and_owner.ok_or("the instance is being moved, or its disk is being replaced")?;
    // Each of the `states` requests one snapshot: `volume` is its volume, and `new_snapshot` the id for the snapshot.
    if request.states.is_empty() {
        return Ok(());
    }
    let mut guests = view.instance_group_of(instance).instances;
    for requested_snapshot in &request.states {
        // A VM may still write to a volume that was detached from it.
        guests.extend(ctx.transfer_context.volume_sender.writing_vms(&view, requested_snapshot.volume).await?);
    }
    guests.sort_by_key(|guest| guest.id);
    guests.dedup_by_key(|guest| guest.id);
    let snapshots = stores.into_iter().zip(&request.states);
    let snapshots = snapshots
        .map(|(store, requested_snapshot)| (store, requested_snapshot.volume, requested_snapshot.new_snapshot))
        .collect();
    // `Periodic` lets a pool keep the snapshot's files for a while, so that the next update copies only changes.
    PreparedSnapshots::new(ctx, &guests, snapshots, Recurrence::Periodic).await?.take(agent, &guests).await
}
