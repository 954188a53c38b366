//! Actual state of instances on this host, read from the host each time.

use std::collections::BTreeSet;

use basalt_driver::GuestStatus;
use basalt_model::instance::{Instance, Intent};
use basalt_model::{Epoch, InstanceId, PoolName, VolumeId};
use basalt_step::StepError;
use basalt_storage::{Store, VolumePurpose};

use super::plan::Actual;
use crate::Context;
use crate::volume::plan::FoundVolume;

/// Instances and volumes found on this host.
#[derive(Debug, Default)]
pub(crate) struct HostInventory {
    pub(crate) instances: BTreeSet<InstanceId>,
    /// Custom volumes and standby copies, with their pools.
    pub(crate) volumes: BTreeSet<(VolumeId, PoolName)>,
}

/// Returns every instance and volume that has a guest or data on this host. A driver or pool that cannot be listed now
/// is skipped, and is listed again in the next pass.
pub(crate) async fn list_host_inventory(ctx: &Context) -> HostInventory {
    let mut inventory = HostInventory::default();
    for driver in ctx.drivers.all() {
        match driver.list().await {
            Ok(guests) => inventory.instances.extend(guests.into_iter().map(|guest| guest.id)),
            Err(error) => tracing::warn!(%error, "cannot list the guests on this host"),
        }
    }
    for (name, store) in ctx.pools.ready_pools() {
        match store.volumes.list().await {
            Ok(volumes) => {
                let view = ctx.cluster.view();
                for volume in volumes {
                    match volume.belongs_to {
                        // A custom volume that a move has left behind may have no stamp, and the pool then reports it
                        // as the root volume of an instance. The replicated state shows which kind it really is.
                        VolumePurpose::Instance(id) if !view.volumes.contains_key(&volume.id) => {
                            inventory.instances.extend([id])
                        }
                        VolumePurpose::Instance(_) | VolumePurpose::Custom => {
                            inventory.volumes.extend([(volume.id, name.clone())])
                        }
                    }
                }
            }
            Err(error) => tracing::warn!(pool = %name, %error, "cannot list volumes"),
        }
    }
    inventory
}

/// Returns the state of the guest and the root volume of one instance on this host. `instance` is the record from the
/// replicated state, which determines the driver and the pool. If it is `None`, all drivers and pools are searched.
///
/// # Errors
/// Fails if a driver or the instance's own pool cannot be queried. Errors of other pools are left to a later pass.
pub(super) async fn read_actual_state(
    ctx: &Context,
    id: InstanceId,
    instance: Option<&Instance>,
) -> Result<Actual, StepError> {
    let mut actual = Actual { guest: inspect_guest(ctx, id, instance).await?, ..Actual::default() };
    let view = ctx.cluster.view();
    let root_pool = instance.and_then(|i| view.root_pool(&i.project, &i.spec));
    // If the root volume has been created but its pool is unavailable, fail, so that the volume is not taken for lost.
    let created_instance = instance
        .filter(|i| i.desired_run.intent != Intent::Deleted && i.report.as_ref().is_some_and(|r| r.is_root_created));
    if let Some(root_pool_name) = root_pool.as_ref()
        && created_instance.is_some()
    {
        ctx.pools.get(root_pool_name)?;
    }
    for (name, store) in pools_to_search(ctx, instance) {
        let is_other_pool = root_pool.as_ref().is_some_and(|root_pool_name| *root_pool_name != name);
        match store.volumes.find(id.into()).await {
            // A stray volume is a leftover of the root volume in a pool other than the instance's own.
            Ok(Some(volume_on_disk)) if is_other_pool => {
                actual.has_stray_volumes |= view.may_remove_volume_data(id.into(), volume_on_disk.epoch)
            }
            // If `instance` is `None`, several pools may have such a volume: keep the one with the highest epoch.
            Ok(Some(volume_on_disk)) if actual.volume.is_none_or(|other| other.epoch < volume_on_disk.epoch) => {
                actual.volume =
                    Some(FoundVolume { epoch: volume_on_disk.epoch, is_complete: volume_on_disk.is_complete });
            }
            Ok(_) => {}
            Err(error) if root_pool.is_none() || is_other_pool => {
                tracing::debug!(instance = %id, pool = %name, %error, "cannot look up its volume on this member");
            }
            Err(error) => return Err(StepError::Host(format!("its volume cannot be inspected: {error}"))),
        }
    }
    Ok(actual)
}

/// Returns the status of an instance's guest. Asks the instance's driver, or all drivers if `instance` is `None`.
pub(super) async fn inspect_guest(
    ctx: &Context,
    id: InstanceId,
    instance: Option<&Instance>,
) -> Result<Option<GuestStatus>, StepError> {
    let mut guest = None;
    let instance_engine = instance.map(|instance| ctx.drivers.for_instance(instance).map(|driver| driver.engine()));
    for driver in ctx
        .drivers
        .all()
        .filter(|driver| instance_engine.is_none_or(|instance_engine| instance_engine == Some(driver.engine())))
    {
        let status = driver.inspect(id).await;
        guest = status.map_err(|error| format!("its guest cannot be inspected: {error}"))?.or(guest);
    }
    Ok(guest)
}

/// Returns the open pools that may hold a volume of an instance: the pool of its root disk, or all pools if the
/// instance has ever moved or `instance` is `None`.
pub(super) fn pools_to_search(ctx: &Context, instance: Option<&Instance>) -> Vec<(PoolName, Store)> {
    // Only moves leave volumes in other pools. `highest_epoch` is 0 until the first move or rebuild begins.
    let unmoved_instance = instance.filter(|instance| instance.pending.highest_epoch == Epoch(0));
    let root_pool =
        unmoved_instance.and_then(|instance| ctx.cluster.view().root_pool(&instance.project, &instance.spec));
    let mut open_pools = ctx.pools.ready_pools();
    open_pools.retain(|(name, _)| root_pool.as_ref().is_none_or(|root_pool| root_pool == name));
    open_pools
}
