//! Final validation of a whole spec, whose type, keys, devices and profiles must be consistent.
//!
//! A spec often replaces a current one. Values that stay the same are not checked, because an earlier release may have
//! accepted values that are invalid in this one.

use basalt_model::device::{self, Device};
use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::{self, instance};
use basalt_model::limit::{Cpu, max_vcpus};
use basalt_model::restriction::check_vms_may_mount_host_directories;
use basalt_model::{ClusterState, Mac, ProjectName, StateView};
use basalt_types::{Devices, Map};
use rand::RngExt;

// `clash` finds devices with the same path or interface name. `unenforced` finds limits that a pool cannot enforce.
// `standby_gaps` finds data that standby copies omit. `nat` checks proxy devices with `nat=true`, and `taken_port`
// finds proxy devices whose port is already redirected.
use super::{
    changed_devices, changed_values, check_device_conflicts, clash, fixed_address, invalid_device_error, nat,
    root_disk, standby_gaps, taken_port, unenforced, vm,
};
use crate::error::Error;

/// Completes a spec assembled from user input: checks its keys against its type, and its devices against its engine and
/// its profiles, and gives every interface without a MAC address an unused one (`volatile.<device>.hwaddr`).
///
/// # Errors
/// A key is only valid for the other instance type, or a device cannot be used. The error names the key.
pub fn complete(
    view: &StateView,
    project: &ProjectName,
    mut spec: Spec,
    current_spec: Option<&Spec>,
) -> Result<Spec, Error> {
    let (old_config, old_devices) = replaced_config_and_devices(current_spec);
    let changed_config = changed_values(&spec.config, old_config);
    keys::check_kind(&changed_config, spec.kind)
        .map_err(|invalid_keys| Error::invalid_keys("config", &invalid_keys))?;
    // New instances need no check, because they are placed only on members with enough CPUs.
    if current_spec.is_some() && spec.kind == Kind::VirtualMachine {
        check_processors(view, &changed_config)?;
    }
    let parsed_devices = view.parsed_devices(project, &spec);
    if current_spec
        .is_none_or(|current_spec| (&current_spec.devices, &current_spec.profiles) != (&spec.devices, &spec.profiles))
    {
        check_engine(view, project, &spec, old_devices)?;
        // A disk from a profile is hidden if one of the instance's own disks has the same path.
        check_device_conflicts(
            clash::without_hidden_disks(parsed_devices.clone(), &spec.devices),
            &spec.devices,
            old_devices,
        )?;
        clash::check_interface_names(view, project, &spec, current_spec)?;
        nat::check(view, project, &spec, old_devices)?;
    }
    vm::check(view, project, &spec, current_spec)?;
    for (name, device) in parsed_devices {
        if device.nic().is_some_and(|nic| nic.mac.is_none()) {
            spec.config.entry(instance::hwaddr_key(&name)).or_insert_with(|| generate_unused_mac(view).to_string());
        }
    }
    Ok(spec)
}

/// Refuses disks and limits that would have no effect, unless `previous_instance`, the instance that is changed or
/// copied, has them too. This check is separate from [`complete`] because restored backups and snapshots are exempt
/// from it.
pub fn check_ineffective_settings(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    previous_instance: Option<&Instance>,
) -> Result<(), Error> {
    clash::check_paths(state, project, spec, previous_instance)?;
    unenforced::check(state, project, spec, previous_instance)
}

/// Returns warnings about the values in an accepted spec that have no effect, or no immediate effect.
/// `current_instance` is the instance whose spec is replaced, or `None` for a new instance.
pub fn warnings(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current_instance: Option<&Instance>,
) -> Vec<String> {
    if current_instance.is_some_and(|current_instance| current_instance.spec.is_same_except_user_metadata(spec)) {
        return Vec::new();
    }
    let (_, old_devices) = replaced_config_and_devices(current_instance.map(|current_instance| &current_instance.spec));
    let mut messages = Vec::new();
    if current_instance.is_none() {
        messages.extend(unenforced::warning(state, project, spec));
        messages.extend(clash::warning(state, project, spec));
    }
    if current_instance.is_none() && spec.kind == Kind::VirtualMachine {
        let pool = state.root_pool(project, spec).and_then(|name| state.pools.get(&name));
        messages.extend(pool.and_then(|pool| root_disk::zfs_fuse_warning(state, &pool.name, pool.kind)));
    }
    messages.extend(
        current_instance.and_then(|current_instance| vm::shrinking_root_warning(state, spec, current_instance)),
    );
    messages.extend(taken_port::warnings(state, &spec.devices, old_devices));
    messages.extend(fixed_address::warnings(state, project, spec, current_instance));
    messages.extend(
        current_instance
            .map(|current_instance| standby_gaps::new_warnings(state, spec, current_instance))
            .unwrap_or_default(),
    );
    messages
}

/// Returns the configuration and the devices that a spec replaces.
fn replaced_config_and_devices(current_spec: Option<&Spec>) -> (&Map, &Devices) {
    static NO_CONFIG: Map = Map::new();
    static NO_DEVICES: Devices = Devices::new();
    current_spec.map_or((&NO_CONFIG, &NO_DEVICES), |current_spec| (&current_spec.config, &current_spec.devices))
}

/// Checks that the engine supports the instance's own devices. Devices from profiles, which containers and virtual
/// machines share, are not checked: an engine leaves out those that it does not support.
fn check_engine(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current_devices: &Devices,
) -> Result<(), Error> {
    for (name, properties) in changed_devices(&spec.devices, current_devices) {
        let device = device::parse(properties).map_err(|invalid_key| invalid_device_error(name, invalid_key))?;
        device.check_engine(spec.default_engine()).map_err(|invalid_key| invalid_device_error(name, invalid_key))?;
        if spec.kind == Kind::VirtualMachine && matches!(device, Device::Mount(_)) {
            check_vms_may_mount_host_directories(state, project)
                .map_err(|why| Error::invalid(format!("devices.{name}.{}", keys::disk::PATH), why))?;
        }
    }
    Ok(())
}

/// Checks that a member can start a virtual machine with its new number of CPUs.
///
/// # Errors
/// All members are too small.
fn check_processors(state: &ClusterState, changed_config: &Map) -> Result<(), Error> {
    let Some(Cpu::Count(requested_cpus)) = instance::LIMITS_CPU.of(changed_config) else { return Ok(()) };
    let Some(largest_host_cpus) = state.members.values().map(|member| member.announced.cpus).max() else {
        return Ok(());
    };
    let max_cpus = max_vcpus(largest_host_cpus);
    if requested_cpus <= max_cpus {
        return Ok(());
    }
    let why = format!("{requested_cpus} is too many: the largest member can start VMs with at most {max_cpus} CPUs");
    Err(Error::invalid(format!("config.{}", instance::LIMITS_CPU), why))
}

fn generate_unused_mac(view: &StateView) -> Mac {
    loop {
        // 00:16:3e is the vendor prefix that LXC uses too.
        let mut bytes = [0x00, 0x16, 0x3e, 0, 0, 0];
        rand::rng().fill(&mut bytes[3..]);
        if !view.instances.has_mac(Mac(bytes)) {
            return Mac(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::NodeId;
    use basalt_model::testing::{map, member};

    use super::*;

    #[test]
    fn some_member_can_start_a_vm_with_its_processors() {
        let mut state = ClusterState::default();
        for (number, cpus) in [(1, 2), (2, 4)] {
            let mut member = member(NodeId(number), &format!("n{number}"));
            member.announced.cpus = cpus;
            state.members.insert(member.id, member);
        }
        let check = |cpus: &str| check_processors(&state, &map(&[("limits.cpu", cpus)])).map_err(|e| e.to_string());
        assert_eq!(check("16"), Ok(()));
        let refused = check("500").unwrap_err();
        assert!(
            refused.starts_with("config.limits.cpu: 500 is too many") && refused.ends_with("at most 16 CPUs"),
            "{refused}"
        );
    }
}
