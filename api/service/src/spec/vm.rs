//! Refuses keys and devices with which no member could start a virtual machine. They may come from the VM and from its
//! profiles. Each problem is described by a `Fault`: the path of the field and the error message. Members repeat the
//! checks when they start a VM, because configurations that were stored earlier may not have been checked.

use basalt_model::device::{self, Device, DiskBus, DiskIo, NicBus, SATA_PORTS, USB_PORTS};
use basalt_model::instance::{Instance, Kind, Origin, Spec};
use basalt_model::keys::disk::{IO_BUS, READONLY, REQUIRED, SIZE, SOURCE};
use basalt_model::microvm::{self, Fault};
use basalt_model::profile::Profile;
use basalt_model::vm_rules::key_conflicts;
use basalt_model::volume::Content;
use basalt_model::{ClusterState, ProjectName, held_device};
use basalt_types::{Devices, Map};

use super::saved_memory;
use crate::error::Error;

/// Checks a VM, ignoring faults that `current_spec` already has.
pub(super) fn check(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current_spec: Option<&Spec>,
) -> Result<(), Error> {
    match current_spec {
        Some(current_spec) => refuse_new_fault(&faults(state, project, current_spec), faults(state, project, spec)),
        // Accept the faults of an imported VM, because the user can correct its configuration only after the import.
        None if spec.origin == Origin::External => Ok(()),
        None => refuse_new_fault(&[], faults(state, project, spec)),
    }?;
    // Refuse devices that would prevent saving the memory of a VM with `migration.stateful`.
    saved_memory::check(state, project, spec, current_spec)
}

/// Checks the VMs that use `current_profile`, which is about to become `new_profile`.
pub fn check_profile_users(
    state: &ClusterState,
    current_profile: &Profile,
    new_profile: &Profile,
) -> Result<(), Error> {
    let users = state.instances_using_profile(&current_profile.project, &current_profile.name);
    let vms: Vec<&Instance> = users.filter(|user| user.spec.kind == Kind::VirtualMachine).collect();
    if vms.is_empty() {
        return Ok(());
    }
    let mut new_state = state.clone();
    new_state.profiles.insert((current_profile.project.clone(), current_profile.name.clone()), new_profile.clone());
    vms.into_iter().try_for_each(|user| {
        let add_instance_name = |error| match error {
            Error::Invalid { field, why } => Error::invalid(field, format!("{why} (instance {})", user.name)),
            other => other,
        };
        refuse_new_fault(&faults(state, &user.project, &user.spec), faults(&new_state, &user.project, &user.spec))
            .and_then(|()| saved_memory::check_profile_user(state, &new_state, user))
            // Refuse to remove a disk or an interface from a running microVM, which cannot detach them until it stops.
            .and_then(|()| held_device::check_profile_change(state, &new_state, user).map_err(Error::from))
            .map_err(add_instance_name)
    })
}

/// Returns a warning if a VM's root disk would shrink while its owner is offline. This is not an error: only the owner
/// knows whether the disk has already been grown to the larger size, and users must be able to correct a mistyped size.
pub(super) fn shrinking_root_warning(state: &ClusterState, spec: &Spec, current_instance: &Instance) -> Option<String> {
    let root_size_of = |spec: &Spec| state.root_disk(&current_instance.project, spec)?.size;
    let is_owner_offline = current_instance.placement.owner().is_some_and(|(owner, _)| !state.is_online(owner));
    let shrinks = spec.kind == Kind::VirtualMachine
        && is_owner_offline
        && root_size_of(spec)? < root_size_of(&current_instance.spec)?;
    shrinks.then(|| {
        format!(
            "a disk cannot shrink: if the root disk already has the previous {SIZE}, the VM starts only with that \
             value"
        )
    })
}

/// Refuses the first fault that is new.
pub(super) fn refuse_new_fault(old_faults: &[Fault], new_faults: Vec<Fault>) -> Result<(), Error> {
    match new_faults.into_iter().find(|fault| !old_faults.contains(fault)) {
        None => Ok(()),
        Some((field, why)) => Err(Error::invalid(field, why)),
    }
}

fn faults(state: &ClusterState, project: &ProjectName, spec: &Spec) -> Vec<Fault> {
    if spec.kind != Kind::VirtualMachine {
        return Vec::new();
    }
    let devices = state.expanded_devices(project, spec);
    let config = state.expanded_config(project, spec);
    let mut faults = microvm::engine_conflicts(spec, &config, &devices);
    faults.extend(key_conflicts(&config));
    for (name, properties) in &devices {
        let fault = disk_fault(state, project, name, properties);
        faults.extend(fault.map(|(key, why)| (format!("devices.{name}{key}"), why)));
    }
    faults.extend(bus_faults(&devices));
    faults
}

/// Returns the fault of a disk other than the root disk. The field in the fault is relative to the device, such as
/// `.source`.
fn disk_fault(state: &ClusterState, project: &ProjectName, name: &str, properties: &Map) -> Option<Fault> {
    let is_readonly_disk = match device::parse(properties).ok()? {
        Device::Drive(drive) => {
            if let Some(message) = device::non_raw_image_error(drive.source.as_ref()) {
                return Some((format!(".{SOURCE}"), message));
            }
            let is_cd = drive.is_guest_agent_disk()
                || drive.is_for_cloud_init()
                || drive.source.to_lowercase().ends_with(".iso");
            drive.readonly && !is_cd
        }
        Device::Volume(disk) if disk.path.is_none() => {
            let mut volumes = state.volumes_named(&disk.pool, project, &disk.volume);
            disk.readonly && volumes.all(|volume| volume.content == Content::Block)
        }
        Device::Root(_)
        | Device::Mount(_)
        | Device::Volume(_)
        | Device::Nic(_)
        | Device::Unix(_)
        | Device::Proxy(_)
        | Device::Tpm
        | Device::Passthrough(_)
        | Device::None => return None,
    };
    if name == "root" {
        return Some((String::new(), "only the root disk can have this name".to_owned()));
    }
    let message = || format!("only CDs on sata can be read-only: choose another {IO_BUS}");
    (is_readonly_disk && DiskIo::of(properties).bus == DiskBus::Sata).then(|| (format!(".{READONLY}"), message()))
}

/// Returns one fault for each device beyond the capacity of its bus, so that removing the surplus devices one at a time
/// is not refused as a new fault.
fn bus_faults(devices: &Devices) -> Vec<Fault> {
    // Optional disks are not counted, because their source may be missing.
    let required_devices = || devices.values().filter(|properties| REQUIRED.of(properties));
    let sata_count = required_devices().filter(|device| DiskIo::of(device).bus == DiskBus::Sata).count();
    let usb_devices =
        required_devices().filter(|device| DiskIo::of(device).bus == DiskBus::Usb || NicBus::of(device) == NicBus::Usb);
    let surplus_faults = |(bus, count, max_devices): (&'static str, usize, usize)| {
        let why = format!("a VM has at most {max_devices} devices with {IO_BUS}={bus}: choose another bus");
        (max_devices + 1..=count).map(move |number| ("devices".to_owned(), format!("{why} for number {number}")))
    };
    [("sata", sata_count, SATA_PORTS), ("usb", usb_devices.count(), USB_PORTS)]
        .into_iter()
        .flat_map(surplus_faults)
        .collect()
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::{self, map};

    use super::*;

    type Pairs<'a> = &'a [(&'a str, &'a str)];

    fn vm(config: Pairs<'_>, disks: &[Pairs<'_>]) -> Spec {
        let disk =
            |(number, keys): (usize, &Pairs<'_>)| (format!("d{number}"), map(&[&[("type", "disk")], *keys].concat()));
        let devices = disks.iter().enumerate().map(disk).collect();
        let spec = testing::instance("v1").spec;
        Spec { kind: Kind::VirtualMachine, origin: Origin::Empty, config: map(config), devices, ..spec }
    }

    fn refusal(spec: &Spec, current_spec: Option<&Spec>) -> String {
        let checked = check(&ClusterState::default(), &ProjectName::default_project(), spec, current_spec);
        checked.err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn what_could_not_start_is_refused() {
        let sata: Pairs<'_> = &[("source", "/dev/sdb"), ("io.bus", "sata")];
        let usb: Pairs<'_> = &[("source", "/dev/sdb"), ("io.bus", "usb"), ("readonly", "true")];
        let readonly = |source| [("source", source), ("io.bus", "sata"), ("readonly", "true")];
        let volume = [&readonly("data")[..], &[("pool", "p")]].concat();
        for (spec, expected) in [
            (vm(&[], &[&readonly("/dev/sdb")]), "devices.d0.readonly: only CDs on sata"),
            (vm(&[], &[&volume]), "devices.d0.readonly: only CDs on sata"),
            (vm(&[], &[&readonly("/srv/a.ISO"), &readonly("cloud-init:config"), usb]), ""),
            (vm(&[], &[&[("source", "/srv/a.qcow2")]]), "devices.d0.source: the VM would see the qcow2"),
            (vm(&[], &[sata; 6]), ""),
            (vm(&[], &[sata; 7]), "devices: a VM has at most 6 devices with io.bus=sata"),
            (vm(&[], &[usb; 9]), "devices: a VM has at most 8 devices with io.bus=usb"),
            (vm(&[("security.csm", "true")], &[]), "config.security.csm: "),
            (vm(&[("security.csm", "true"), ("security.secureboot", "false")], &[]), ""),
            (
                vm(&[("limits.memory.merge", "true"), ("limits.memory.hugepages", "true")], &[]),
                "config.limits.memory.merge: ",
            ),
        ] {
            let why = refusal(&spec, None);
            assert!(why.starts_with(expected) && why.is_empty() == expected.is_empty(), "{expected}: {why}");
            assert_eq!(refusal(&spec, Some(&vm(&[], &[]))), why);
            assert_eq!(refusal(&spec, Some(&spec)), "", "it was there before");
            assert_eq!(refusal(&Spec { origin: Origin::External, ..spec.clone() }, None), "");
            assert_eq!(refusal(&Spec { kind: Kind::Container, ..spec }, None), "");
        }
        assert_eq!(refusal(&vm(&[], &[sata; 7]), Some(&vm(&[], &[sata; 8]))), "");
    }

    #[test]
    fn a_profile_keeps_its_vms_able_to_start() {
        let mut state = ClusterState::default();
        let profile = testing::profile("default");
        let user = Instance { spec: vm(&[], &[&[("source", "/dev/sdb")]]), ..testing::instance("v1") };
        state.instances.insert(user.id, user);
        state.profiles.insert((profile.project.clone(), profile.name.clone()), profile.clone());
        for (key, field) in [("migration.stateful", "devices.d0: "), ("security.csm", "config.security.csm: ")] {
            let changed = Profile { config: map(&[(key, "true")]), ..profile.clone() };
            let why = check_profile_users(&state, &profile, &changed).unwrap_err().to_string();
            assert!(why.starts_with(field) && why.ends_with("(instance v1)"), "{why}");
        }
        assert!(check_profile_users(&state, &profile, &profile).is_ok());
    }

    #[test]
    fn a_smaller_root_disk_is_warned_of_while_its_member_is_offline() {
        let sized = |size| vm(&[], &[&[("path", "/"), ("pool", "p"), ("size", size)]]);
        let placement =
            basalt_model::instance::Placement::On { node: basalt_model::NodeId(9), epoch: basalt_model::Epoch(1) };
        let instance = Instance { spec: sized("2GiB"), placement, ..testing::instance("v1") };
        let warns = |size| shrinking_root_warning(&ClusterState::default(), &sized(size), &instance).is_some();
        assert_eq!(["1GiB", "2GiB", "3GiB"].map(warns), [true, false, false]);
    }
}
