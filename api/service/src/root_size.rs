//! Refuses to lower the `size` of a stopped instance's root disk below the space that the disk uses. The instance's
//! owner resizes the disk only for a running guest, so the size for a stopped instance has to be checked in advance.
//! Only the owner knows how much space is used, so the check asks the owner.

use basalt_model::instance::{Instance, Kind};
use basalt_model::{ClusterState, Command};

use crate::call::Call;
use crate::error::Error;

/// Checks the root disks that `command` makes smaller, among those of `instances`. If an owner does not answer, the new
/// size is accepted unchecked, and the old size stays in effect on the disk until the content fits.
pub(crate) async fn check_content_fits(call: &Call, command: &Command, instances: &[&Instance]) -> Result<(), Error> {
    let mut new_state = ClusterState::clone(&call.view);
    if new_state.apply(command).is_err() {
        // The proposal itself will report the error.
        return Ok(());
    }
    for instance in instances {
        let Some(size) = lowered_root_size(&call.view, &new_state, instance) else { continue };
        let Some(minimum_size) = call.ports.volumes.minimum_size(instance.id.into()).await else { continue };
        if size >= minimum_size {
            continue;
        }
        let needed_mib = minimum_size.div_ceil(1 << 20);
        let instance_name =
            if call.caller.is_allowed_in(&instance.project) { instance.name.as_str() } else { "another instance" };
        let why = match instance.spec.kind {
            Kind::Container => {
                format!("the root disk of {instance_name} holds {needed_mib}MiB: set at least that, or delete files")
            }
            Kind::VirtualMachine => {
                format!("the root disk of {instance_name} has {needed_mib}MiB, and a disk cannot shrink")
            }
        };
        let device = new_state
            .instances
            .get(&instance.id)
            .and_then(|new_instance| new_state.root_device(&new_instance.project, &new_instance.spec));
        return Err(Error::invalid(format!("devices.{}.size", device.map(|(name, _)| name).unwrap_or_default()), why));
    }
    Ok(())
}

/// Returns the new size of a stopped instance's root disk, if it is lower than the old size and the pool enforces it.
/// Returns `None` if the owner is offline.
fn lowered_root_size(old_state: &ClusterState, new_state: &ClusterState, instance: &Instance) -> Option<u64> {
    let is_online = instance.placement.owner().is_some_and(|(owner, _)| old_state.is_online(owner));
    if !is_online || !instance.has_root_volume() || instance.is_running_or_frozen() {
        return None;
    }
    let old_disk = old_state.root_disk(&instance.project, &instance.spec)?;
    let new_size = new_state.root_disk(&instance.project, &new_state.instances.get(&instance.id)?.spec)?.size?;
    let is_ignored =
        instance.spec.kind == Kind::Container && !old_state.pools.get(&old_disk.pool)?.kind.enforces_file_system_size();
    (!is_ignored && old_disk.size.is_none_or(|old_size| new_size < old_size)).then_some(new_size)
}
