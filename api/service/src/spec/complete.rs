//! Final validation of a whole spec, whose type, keys, devices and profiles must be consistent.
//!
//! A spec often replaces the `present` one. What stays the same is not checked, as in [`ConfigInput`](super::ConfigInput).

use basalt_model::device::{self, Device};
use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::{self, instance};
use basalt_model::limit::{Cpu, max_processors};
use basalt_model::restriction::check_vm_directories;
use basalt_model::{ClusterState, Mac, ProjectName, StateView};
use basalt_types::{Devices, Map};
use rand::RngExt;

use super::{
    changed_devices, changed_values, check_unique_claims, clash, fixed_address, invalid_device_error, nat, root_disk,
    standby_gaps, taken_port, unenforced, vm,
};
use crate::error::Error;

/// Completes a spec assembled from user input: checks its keys against its type, and its devices against its engine and
/// its profiles, and gives every interface without an address an unused one (`volatile.<device>.hwaddr`).
///
/// # Errors
/// Names the keys that are for the other type, or the device that cannot be used and the key at fault.
pub fn complete(
    view: &StateView,
    project: &ProjectName,
    mut spec: Spec,
    current: Option<&Spec>,
) -> Result<Spec, Error> {
    let (config, devices) = replaced_config_and_devices(current);
    let new = changed_values(&spec.config, config);
    keys::check_kind(&new, spec.kind).map_err(|invalid| Error::invalid_keys("config", &invalid))?;
    // New instances need no check, because they are placed only on members with enough CPUs.
    if current.is_some() && spec.kind == Kind::VirtualMachine {
        check_processors(view, &new)?;
    }
    let parsed = view.parsed_devices(project, &spec);
    if current.is_none_or(|current| (&current.devices, &current.profiles) != (&spec.devices, &spec.profiles)) {
        check_engine(view, project, &spec, devices)?;
        check_unique_claims(clash::without_hidden_disks(parsed.clone(), &spec.devices), &spec.devices, devices)?;
        clash::check_interface_names(view, project, &spec, current)?;
        nat::check(view, project, &spec, devices)?;
    }
    vm::check(view, project, &spec, current)?;
    for (name, device) in parsed {
        if device.nic().is_some_and(|nic| nic.mac.is_none()) {
            spec.config.entry(instance::hwaddr_key(&name)).or_insert_with(|| generate_unused_mac(view).to_string());
        }
    }
    Ok(spec)
}

/// Refuses disks and limits that would have no effect, unless `previous` has them too: the instance that is changed or
/// copied. Saved data is exempt, so this is no part of [`complete`].
pub fn check_ineffective_settings(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    previous: Option<&Instance>,
) -> Result<(), Error> {
    clash::check_paths(state, project, spec, previous)?;
    unenforced::check(state, project, spec, previous)
}

/// Returns warnings for an accepted spec that replaces that of `current`: values that have no effect, or no immediate
/// effect.
pub fn warnings(state: &ClusterState, project: &ProjectName, spec: &Spec, current: Option<&Instance>) -> Vec<String> {
    if current.is_some_and(|current| current.spec.is_same_except_user_metadata(spec)) {
        return Vec::new();
    }
    let (_, devices) = replaced_config_and_devices(current.map(|current| &current.spec));
    let mut all = Vec::new();
    if current.is_none() {
        all.extend(unenforced::warning(state, project, spec));
        all.extend(clash::warning(state, project, spec));
    }
    if current.is_none() && spec.kind == Kind::VirtualMachine {
        let pool = state.root_pool(project, spec).and_then(|name| state.pools.get(&name));
        all.extend(pool.and_then(|pool| root_disk::zfs_fuse_warning(state, &pool.name, pool.kind)));
    }
    all.extend(current.and_then(|current| vm::shrinking_root_warning(state, spec, current)));
    all.extend(taken_port::warnings(state, &spec.devices, devices));
    all.extend(fixed_address::warnings(state, project, spec, current));
    all.extend(current.map(|current| standby_gaps::new_warnings(state, spec, current)).unwrap_or_default());
    all
}

/// Returns the configuration and the devices that a spec replaces.
fn replaced_config_and_devices(current: Option<&Spec>) -> (&Map, &Devices) {
    static NO_CONFIG: Map = Map::new();
    static NO_DEVICES: Devices = Devices::new();
    current.map_or((&NO_CONFIG, &NO_DEVICES), |current| (&current.config, &current.devices))
}

/// Checks that the instance's engine supports its own devices. Devices of its profiles, which containers and virtual
/// machines share, are not checked: an engine leaves out those that it does not support.
fn check_engine(state: &ClusterState, project: &ProjectName, spec: &Spec, current: &Devices) -> Result<(), Error> {
    for (name, properties) in changed_devices(&spec.devices, current) {
        let device = device::parse(properties).map_err(|wrong| invalid_device_error(name, wrong))?;
        device.check_engine(spec.default_engine()).map_err(|wrong| invalid_device_error(name, wrong))?;
        if spec.kind == Kind::VirtualMachine && matches!(device, Device::Mount(_)) {
            check_vm_directories(state, project)
                .map_err(|why| Error::invalid(format!("devices.{name}.{}", keys::disk::PATH), why))?;
        }
    }
    Ok(())
}

/// Checks that a member can start a virtual machine with its new number of CPUs.
///
/// # Errors
/// All members are too small.
fn check_processors(state: &ClusterState, new: &Map) -> Result<(), Error> {
    let Some(Cpu::Count(requested)) = instance::LIMITS_CPU.of(new) else { return Ok(()) };
    let Some(cpus) = state.members.values().map(|member| member.announced.cpus).max() else { return Ok(()) };
    let max_cpus = max_processors(cpus);
    if requested <= max_cpus {
        return Ok(());
    }
    let why = format!("{requested} is too many: the largest member can start VMs with at most {max_cpus} CPUs");
    Err(Error::invalid(format!("config.{}", instance::LIMITS_CPU), why))
}

fn generate_unused_mac(view: &StateView) -> Mac {
    loop {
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
