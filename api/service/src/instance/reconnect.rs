//! Reconnects the network interfaces that a restore has set aside (disabled because their network or ACL was missing),
//! once that network or ACL exists. Such an interface is stored as a device of type `none` that keeps its settings and
//! is marked with `SET_ASIDE_KEY`.

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Spec};
use basalt_model::keys::disk;
use basalt_model::keys::instance::last_ipv4_key;
use basalt_model::{Command, InstanceId};
use basalt_types::{Devices, Map};

use super::set_aside::{SET_ASIDE_KEY, with_type};
use super::volatile;
use crate::backup::addresses;
use crate::call::Call;
use crate::error::Error;
use crate::spec;

/// Reconnects the interfaces that are valid again. Returns a warning for each of the others.
pub(super) async fn reconnect_interfaces(call: &Call, instance: &Instance) -> Vec<String> {
    let mut warnings = Vec::new();
    // A VM can resume from saved memory only with the devices that it had, so no interface may be added.
    if instance.spec.saved_memory_id().is_some() {
        return warnings;
    }
    for name in instance.spec.devices.keys() {
        if set_aside_settings(&instance.spec, name).is_some()
            && let Err(why) = connect_interface(call, instance.id, name).await
        {
            warnings.push(format!("interface {name} stays disconnected: {why}"));
        }
    }
    warnings.extend(restore_addresses(call, instance.id).await);
    warnings
}

/// Gives reconnected interfaces their former addresses. Returns a warning for each address that is not free.
async fn restore_addresses(call: &Call, id: InstanceId) -> Vec<String> {
    let view = call.latest_view();
    let Some(instance) = view.instances.get(&id) else { return Vec::new() };
    let mut former_addresses = addresses::former_addresses(&instance.spec);
    former_addresses.retain(|name, _| set_aside_settings(&instance.spec, name).is_none());
    if former_addresses.is_empty() {
        return Vec::new();
    }
    let warnings = addresses::reassign_saved_addresses(call, id, &former_addresses).await;
    // The keys with the former addresses are removed last, so that the next start repeats the work after a crash.
    if let Some((_, epoch)) = instance.placement.owner() {
        let removed_keys = former_addresses.keys().map(|name| (last_ipv4_key(name), None)).collect();
        if let Err(error) =
            call.propose(Command::Instance(InstanceCommand::SetVolatile { id, epoch, changes: removed_keys })).await
        {
            tracing::warn!(instance = %id, %error, "cannot forget the former addresses; trying again at the next start");
        }
    }
    warnings
}

/// Returns the original interface settings of a device, if it is an interface that was set aside.
fn set_aside_settings(spec: &Spec, name: &str) -> Option<Map> {
    let mut properties = spec.devices.get(name).filter(|device| disk::TYPE.text(device) == Some("none"))?.clone();
    properties.remove(SET_ASIDE_KEY)?;
    Some(with_type(properties, "nic"))
}

async fn connect_interface(call: &Call, id: InstanceId, name: &str) -> Result<(), Error> {
    let view = call.latest_view();
    let Some(instance) = view.instances.get(&id) else { return Ok(()) };
    let Some(properties) = set_aside_settings(&instance.spec, name) else { return Ok(()) };
    let interface = spec::validate_devices(&view, [(name.to_owned(), properties)].into(), &Devices::new())?;
    // Refuse settings that give access to the host. Anybody who may edit the instance can forge a device with
    // `SET_ASIDE_KEY`, and it would be connected with the rights of an administrator who later starts the instance.
    if let Some(setting) = view.find_host_access(&instance.project, &Map::new(), &interface) {
        return Err(Error::Refused(format!("{setting} gives access to the host: set its type to nic by hand")));
    }
    let mut new_spec = instance.spec.clone();
    new_spec.devices.extend(interface);
    let new_spec = spec::complete(&view, &instance.project, new_spec, Some(&instance.spec))?;
    let spec = Box::new(volatile::without_unchanged_volatile(&instance.spec, new_spec));
    let update = InstanceCommand::UpdateSpec { id, expected_generation: Some(instance.generation), spec };
    call.propose(Command::Instance(update)).await?;
    call.publish_instance_event("instance-updated", instance);
    Ok(())
}
