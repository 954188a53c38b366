//! Validation and replacement of instance specs, and validation of the devices of instances and profiles.

use super::address::update_instance_addresses;
use super::lookup::find_instance_mut;
use super::{Outcome, evacuation_mark, invalid, not_found};
use crate::device::{self, Reference};
use crate::instance::{Devices, Instance, Spec};
use crate::keys::{self, InvalidKey};
use crate::level::LEVEL_9;
use crate::network::{Network, nic, port};
use crate::{ClusterState, ProjectName};

/// Checks that the profiles, networks and pools in the spec exist, and that there is exactly one root disk.
pub(super) fn check_spec(state: &ClusterState, project: &ProjectName, spec: &Spec) -> Outcome {
    for profile in &spec.profiles {
        if state.profile_of(project, profile).is_none() {
            return Err(not_found("profile", profile));
        }
    }
    let devices = state.configured_devices(project, spec);
    check_devices(state, project, &devices)?;
    match devices.values().filter(|device_config| device::is_root(device_config)).count() {
        1 => Ok(()),
        0 => Err(invalid(
            "devices",
            "no root disk: add a disk device with path=/ and pool=<storage pool> to the instance or one of its profiles",
        )),
        _ => Err(invalid("devices", "more than one root disk: only one disk device may have path=/")),
    }
}

/// Checks that devices can be parsed, and that the networks and pools that they name exist. The feature level of the
/// command already guarantees that all members know the devices.
pub(super) fn check_devices(state: &ClusterState, project: &ProjectName, devices: &Devices) -> Outcome {
    for (name, device_config) in devices {
        let key_error = |e: InvalidKey| invalid(&format!("devices.{name}.{}", e.key), e.why);
        let device = device::parse(device_config).map_err(key_error)?;
        for reference in device.references() {
            match reference {
                Reference::Pool(pool) if !state.has_referenced_object(project, reference) => {
                    return Err(not_found("storage pool", pool));
                }
                Reference::Volume(_, volume) if !state.has_referenced_object(project, reference) => {
                    return Err(not_found("storage volume", volume));
                }
                Reference::Network(network) if !state.has_referenced_object(project, reference) => {
                    return Err(not_found("network", network));
                }
                // A missing access control list is left to the check of the interface below, whose error names the
                // configuration key.
                Reference::Pool(_)
                | Reference::Volume(..)
                | Reference::Network(_)
                | Reference::Acl(_)
                | Reference::Bridge(_)
                | Reference::Interface(_)
                | Reference::Member
                | Reference::Path(_)
                | Reference::Hardware => {}
            }
        }
        if let Some(disk) = device.volume() {
            super::volume::check_disk(state, project, disk).map_err(key_error)?;
        }
        if let Some(nic) = device.nic() {
            match nic.network().and_then(|network| state.find_network(project, network)) {
                Some(network) => nic::check_on_network(state, network, device_config, nic),
                None => nic::check_unmanaged(state, project, device_config, nic),
            }
            .map_err(key_error)?;
        }
    }
    Ok(())
}

/// Checks that `spec` keeps the kind of the instance and its origin (the initial content of its root disk, such as an
/// image). An update can change neither.
pub(super) fn check_same_kind_and_origin(instance: &Instance, spec: &Spec) -> Outcome {
    if instance.spec.kind == spec.kind && instance.spec.origin == spec.origin {
        Ok(())
    } else {
        Err(invalid("type", "an instance's type and origin cannot change"))
    }
}

/// Returns `spec` with the volatile keys of `old_spec` that it lacks. The owner may have set them after the user read
/// the instance, so an update does not remove volatile keys.
pub(super) fn with_volatile_keys(old_spec: &Spec, spec: &Spec) -> Spec {
    let mut spec = spec.clone();
    for (key, value) in old_spec.config.iter().filter(|(key, _)| keys::instance::VOLATILE.wildcard_part(key).is_some())
    {
        spec.config.entry(key.clone()).or_insert_with(|| value.clone());
    }
    spec
}

/// Removes the generated keys of interfaces that an instance no longer has, so that a new interface of the same name
/// gets new values. The old state is needed because the interface may have been removed from a profile.
pub(super) fn remove_stale_interface_keys(
    old_state: &ClusterState,
    old_instance: &Instance,
    state: &ClusterState,
    new_instance: &mut Instance,
) {
    // Members of earlier releases keep these keys, and all members must have the same state.
    if state.feature_level < LEVEL_9 {
        return;
    }
    let current_interfaces = state.interface_names(&new_instance.project, &new_instance.spec);
    for removed_interface in
        old_state.interface_names(&old_instance.project, &old_instance.spec).difference(&current_interfaces)
    {
        for key in keys::instance::interface_keys(removed_interface) {
            new_instance.spec.config.remove(&key);
        }
    }
}

/// Whether an update leaves the devices and their addresses unchanged, so that their checks can be skipped. Most
/// updates change neither, and skipping the checks saves time on every member.
fn has_same_devices(state: &ClusterState, old_spec: &Spec, new_spec: &Spec) -> bool {
    // Members of earlier releases check every update, and all members must reach the same result.
    state.feature_level >= LEVEL_9
        && old_spec.devices == new_spec.devices
        && old_spec.profiles == new_spec.profiles
        && volatile_entries(old_spec).eq(volatile_entries(new_spec))
}

fn volatile_entries(spec: &Spec) -> impl Iterator<Item = (&String, &String)> {
    spec.config.iter().filter(|(key, _)| keys::instance::VOLATILE.wildcard_part(key).is_some())
}

/// Replaces the spec of `old_instance`, if the instance can use the new one without being moved.
pub(super) fn replace_spec(state: &mut ClusterState, old_instance: &Instance, spec: &Spec) -> Outcome {
    check_same_kind_and_origin(old_instance, spec)?;
    let mut new_spec = with_volatile_keys(&old_instance.spec, spec);
    if !has_same_devices(state, &old_instance.spec, &new_spec) {
        let mut new_instance = Instance { spec: new_spec, ..old_instance.clone() };
        check_spec(state, &old_instance.project, spec)?;
        let old_pool = state.root_pool(&old_instance.project, &old_instance.spec);
        let new_pool = state.root_pool(&old_instance.project, spec);
        if old_pool != new_pool {
            return Err(invalid("devices", "the root disk's pool cannot be changed by an update: move the instance"));
        }
        super::volume::check_instance_can_use_volumes(state, &new_instance, old_instance.is_running_or_starting())?;
        remove_stale_interface_keys(state, old_instance, state, &mut new_instance);
        update_instance_addresses(state, &new_instance)?;
        new_spec = new_instance.spec;
    }
    let mut instance = find_instance_mut(state, old_instance.id)?;
    instance.spec = new_spec;
    instance.generation = instance.generation.next();
    drop(instance);
    // The evacuation mark is the key `volatile.evacuate.origin`. Users must not change it, so it is set again from the
    // instance's record.
    evacuation_mark::update_evacuation_origin_key(state, old_instance.id)
}

/// Checks the objects that `devices` refer to, and returns the number of root disks. `subject` names the instance or
/// profile in messages.
pub(super) fn check_device_invariants(
    state: &ClusterState,
    subject: &str,
    project: &ProjectName,
    devices: &Devices,
    violations: &mut Vec<String>,
) -> usize {
    let mut root_disk_count = 0;
    for (name, device_config) in devices {
        match device::parse(device_config) {
            Ok(device) => {
                root_disk_count += usize::from(device.root().is_some());
                // A missing volume is no violation: volumes disappear from the state when their member is removed by
                // force, and can later be recovered from that member's pools.
                let references = device.references().into_iter().filter(|r| !matches!(r, Reference::Volume(..)));
                let missing_references =
                    references.filter(|reference| !state.has_referenced_object(project, *reference));
                violations.extend(
                    missing_references
                        .map(|reference| format!("{subject} refers to {reference}, which does not exist")),
                );
            }
            Err(error) => violations.push(format!("{subject} has device {name}, which cannot be read: {error}")),
        }
    }
    root_disk_count
}

/// Updates interfaces after a change to their logical network. Addresses that still fit are kept.
///
/// # Errors
/// Refuses the change if it invalidates a static address that a user has configured.
pub(super) fn update_addresses_on_network(state: &mut ClusterState, network: &Network) -> Outcome {
    let is_on_network =
        |i: &&Instance| port::logical_ports_of(state, i).iter().any(|p| p.network.is_same_network(network));
    let instances: Vec<Instance> = state.instances.values().filter(is_on_network).cloned().collect();
    for instance in instances {
        check_spec(state, &instance.project, &instance.spec)?;
        update_instance_addresses(state, &instance)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, map};

    #[test]
    fn generated_keys_are_removed_with_their_interface() {
        let mut before = testing::instance("c1");
        for device in ["eth0", "eth1", "eth2"] {
            before.spec.devices.insert(device.into(), map(&[("type", "nic"), ("nictype", "p2p")]));
            before.spec.config.extend(keys::instance::interface_keys(device).map(|key| (key, "x".to_owned())));
        }
        // Set by the user for an interface that is still to come.
        let others = map(&[("volatile.eth9.hwaddr", "00:16:3e:00:00:09"), ("volatile.uuid", "x")]);
        before.spec.config.extend(others.clone());
        let mut after = before.clone();
        after.spec.devices.remove("eth0");
        after.spec.devices.insert("eth1".into(), map(&[("type", "none")]));
        for level in [2, LEVEL_9] {
            let state = ClusterState { feature_level: level, ..ClusterState::default() };
            let mut now = after.clone();
            remove_stale_interface_keys(&state, &before, &state, &mut now);
            if level < LEVEL_9 {
                assert_eq!(now, after);
                continue;
            }
            let mut left = others.clone();
            left.extend(keys::instance::interface_keys("eth2").map(|key| (key, "x".to_owned())));
            assert_eq!(now.spec.config, left);
        }
    }
}
