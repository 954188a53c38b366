//! The hardware of a microVM. It is fixed at boot, and stays the same when the VM resumes from saved memory or
//! migrates to another member.

use std::path::{Path, PathBuf};

use basalt_driver::{Error, GuestSpec, Medium};
use basalt_model::Mac;
use basalt_model::instance::DEFAULT_VM_MEMORY;
use basalt_model::microvm::USE_QEMU_HINT;
use basalt_runtime::fs;
use basalt_vm::agent::cd;
use basalt_vm::disk::serial;
use basalt_vm::process::engine_uid;
use basalt_vm::tap::Tap;
use basalt_vmm::protocol::{Config, Disk, Interface, Limits};
use serde::{Deserialize, Serialize};

/// Name of the root disk.
pub(crate) const ROOT_DISK_NAME: &str = "root";

/// A network card.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NetworkCard {
    /// Name of the device in the instance's configuration.
    pub(crate) name: String,
    pub(crate) tap: Tap,
    pub(crate) mac: Mac,
    /// The MTU that is reported to the guest.
    mtu: Option<u16>,
    /// Whether the guest may offload checksums to the host.
    #[serde(rename = "offloads")]
    allows_offloads: bool,
}

impl NetworkCard {
    /// Whether the two cards are equivalent. On a logical network, the MTU and the commands that add the tap to Open
    /// vSwitch can change without a user's edit, so they are ignored.
    fn is_same(&self, other: &NetworkCard) -> bool {
        let compared_fields = |card: &NetworkCard| {
            (
                card.mac,
                card.tap.host_interface_name.clone(),
                card.tap.bridge.clone().map(|bridge_name| (bridge_name, card.tap.mtu, card.tap.vlans.clone())),
            )
        };
        compared_fields(self) == compared_fields(other)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hardware {
    #[serde(rename = "processors")]
    pub(crate) vcpu_count: u32,
    #[serde(rename = "memory")]
    pub(crate) memory_bytes: u64,
    /// The root disk comes first.
    pub(crate) disks: Vec<Disk>,
    #[serde(rename = "cards")]
    pub(crate) network_cards: Vec<NetworkCard>,
}

fn build_disks(guest: &GuestSpec) -> Result<Vec<Disk>, Error> {
    let vm = guest.vm()?;
    let build_disk = |name: &str, path: PathBuf, readonly, medium| {
        let configured_limits = vm.disk_limits.get(name).copied().unwrap_or_default();
        // Each pair has the limit for reads, then that for writes.
        let limits = Limits {
            bytes_per_second: [configured_limits.read_bytes, configured_limits.written_bytes],
            requests_per_second: [configured_limits.read_requests, configured_limits.write_requests],
        };
        let is_cd =
            medium == Medium::Cd || path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("iso"));
        let readonly = readonly || is_cd;
        let shared = medium == Medium::SharedDisk;
        Disk { name: name.to_owned(), serial: serial(name), path, readonly, shared, limits }
    };
    // A disk with qcow2 layers is a directory. A microVM can only use a raw disk.
    if fs::is_dir(&vm.root_disk_path) {
        return Err(Error::Unsupported(format!(
            "microVMs do not support a root disk with qcow2 layers: copy the instance, which gets a raw disk, or {USE_QEMU_HINT}"
        )));
    }
    let is_root_readonly = false;
    let mut disks = vec![build_disk(ROOT_DISK_NAME, vm.root_disk_path.clone(), is_root_readonly, Medium::Disk)];
    for extra_disk in &guest.disks {
        // `path` is a mount point in the guest, which only a shared directory or file has.
        if extra_disk.path.is_some() || fs::is_dir(&extra_disk.source) {
            return Err(Error::Unsupported(format!(
                "device {}: microVMs do not support shared directories: {USE_QEMU_HINT}",
                extra_disk.device
            )));
        }
        disks.push(build_disk(&extra_disk.device, extra_disk.source.clone(), extra_disk.readonly, extra_disk.medium));
    }
    // The CD that provides the guest agent.
    let readonly = true;
    disks.extend(
        vm.agent_cd_device
            .iter()
            .map(|name| build_disk(name, cd::image_path(&vm.state_directory), readonly, Medium::Cd)),
    );
    Ok(disks)
}

impl Hardware {
    /// Returns the hardware for a guest that boots now.
    pub(crate) fn for_boot(guest: &GuestSpec) -> Result<Self, Error> {
        let build_card = |nic| {
            let tap = Tap::from_nic(nic)?;
            let mtu = tap.mtu.and_then(|mtu| mtu.try_into().ok());
            // A tap with `switch_registration_commands` is on an Open vSwitch with a userspace datapath. That switch
            // does not compute offloaded checksums, so the guest must compute them.
            let offloads = tap.switch_registration_commands.is_empty();
            Ok(NetworkCard { name: nic.device.clone(), tap, mac: nic.mac, mtu, allows_offloads: offloads })
        };
        Ok(Hardware {
            vcpu_count: guest.vm()?.vcpu_count,
            // Rounded down to whole MiB.
            memory_bytes: guest.limits.memory_bytes.unwrap_or(DEFAULT_VM_MEMORY) >> 20 << 20,
            disks: build_disks(guest)?,
            network_cards: guest.nics.iter().map(build_card).collect::<Result<_, Error>>()?,
        })
    }

    /// Returns `saved_hardware`, the hardware that the VM had when its memory was saved, backed by the files and taps
    /// of `self`. If the instance is a copy of the saved one (`is_copy`), it gets the MAC addresses of `self`. The
    /// error names a device that is missing or incompatible.
    pub(crate) fn adapt_to_saved(&self, saved_hardware: &Hardware, is_copy: bool) -> Result<Hardware, String> {
        let missing_message = |name: &str| format!("it had the device {name}, which was removed or changed");
        let adapt_disk = |saved_device: &Disk| {
            let local_device = self.disks.iter().find(|local_device| {
                (&local_device.name, local_device.readonly) == (&saved_device.name, saved_device.readonly)
            });
            local_device.cloned().ok_or_else(|| missing_message(&saved_device.name))
        };
        let adapt_card = |saved_device: &NetworkCard| {
            let local_device = self
                .network_cards
                .iter()
                .find(|local_device| local_device.name == saved_device.name)
                .ok_or_else(|| missing_message(&saved_device.name))?;
            if saved_device.allows_offloads && !local_device.allows_offloads {
                return Err(format!(
                    "its device {} offloads checksums, which the switch here does not compute",
                    saved_device.name
                ));
            }
            Ok(NetworkCard {
                tap: local_device.tap.clone(),
                mac: if is_copy { local_device.mac } else { saved_device.mac },
                ..saved_device.clone()
            })
        };
        Ok(Hardware {
            disks: saved_hardware.disks.iter().map(adapt_disk).collect::<Result<_, _>>()?,
            network_cards: saved_hardware.network_cards.iter().map(adapt_card).collect::<Result<_, _>>()?,
            ..*saved_hardware
        })
    }

    /// Names the devices that would be added, removed or replaced by a change to `desired_hardware`.
    pub(crate) fn changed_devices<'a>(&'a self, desired_hardware: &'a Hardware) -> Vec<&'a str> {
        let only_in_first = |first: &'a Hardware, second: &'a Hardware| {
            let is_same = |a: &Disk, b: &Disk| {
                a.name == b.name && (a.name == ROOT_DISK_NAME || (&a.path, a.readonly) == (&b.path, b.readonly))
            };
            let disks =
                first.disks.iter().filter(move |disk| !second.disks.iter().any(|candidate| is_same(disk, candidate)));
            let cards = first.network_cards.iter().filter(|card| {
                !second.network_cards.iter().any(|candidate| candidate.name == card.name && candidate.is_same(card))
            });
            disks.map(|disk| disk.name.as_str()).chain(cards.map(|card| card.name.as_str()))
        };
        let mut names: Vec<&str> =
            only_in_first(self, desired_hardware).chain(only_in_first(desired_hardware, self)).collect();
        names.sort_unstable();
        names.dedup();
        names
    }

    /// Whether a change to `desired_hardware` would take the disk or card `name` from the guest.
    pub(crate) fn would_remove_device(&self, name: &str, desired_hardware: &Hardware) -> bool {
        let disk_path =
            |hardware: &Hardware| hardware.disks.iter().find(|disk| disk.name == name).map(|disk| disk.path.clone());
        let has_card = |hardware: &Hardware| hardware.network_cards.iter().any(|card| card.name == name);
        disk_path(self).is_some_and(|current_path| disk_path(desired_hardware) != Some(current_path))
            || (has_card(self) && !has_card(desired_hardware))
    }

    /// Returns the monitor's configuration. `directory` is the runtime directory.
    pub(crate) fn monitor_config(&self, guest: &GuestSpec, directory: &Path) -> Result<Config, Error> {
        let vm = guest.vm()?;
        let micro = vm.microvm.clone().unwrap_or_default();
        let to_interface = |card: &NetworkCard| Interface {
            tap_name: card.tap.host_interface_name.clone(),
            mac: card.mac.0,
            mtu: card.mtu,
            allows_offloads: card.allows_offloads,
        };
        Ok(Config {
            runtime_directory: directory.to_owned(),
            monitor_uid: engine_uid(guest.id),
            vcpu_count: self.vcpu_count,
            memory_bytes: self.memory_bytes,
            // The VM generation ID, by which the guest detects that it was restored or copied.
            generation: vm.generation_id.into_bytes(),
            kernel: micro.kernel,
            initrd: micro.initrd,
            kernel_arguments: micro.kernel_arguments,
            disks: self.disks.clone(),
            interfaces: self.network_cards.iter().map(to_interface).collect(),
            // The directory that the guest can read over 9P.
            shared_directory: vm.state_directory.join("config"),
        })
    }
}

#[cfg(test)]
mod tests {
    use basalt_driver::{Attachment, Guest, Nic, Vm};

    use super::*;

    fn hardware(memory: u64, disks: &[(&str, &str)], mac: u8) -> Hardware {
        let disk = |(name, path): &(&str, &str)| Disk {
            name: (*name).to_owned(),
            serial: serial(name),
            path: path.into(),
            readonly: false,
            shared: false,
            limits: Limits::default(),
        };
        let tap = Tap {
            host_interface_name: "tap0".into(),
            mtu: None,
            bridge: Some("br0".into()),
            switch_registration_commands: Vec::new(),
            vlans: basalt_model::device::Vlans::default(),
        };
        let card = NetworkCard { name: "eth0".into(), tap, mac: Mac([mac; 6]), mtu: None, allows_offloads: true };
        Hardware {
            vcpu_count: 1,
            memory_bytes: memory,
            disks: disks.iter().map(disk).collect(),
            network_cards: vec![card],
        }
    }

    /// The firewall rules that confine a guest match the name of its tap.
    #[test]
    fn the_tap_has_the_name_that_the_agent_chose() {
        let id = "12345678-0000-4000-8000-000000000001".parse().unwrap();
        let mut guest = basalt_driver::testing::spec(id, "v1", Guest::Vm(Vm::default()));
        guest.nics = vec![Nic {
            device: "eth0".into(),
            name: "eth0".into(),
            host_interface_name: "bst0123456789".into(),
            attachment: Attachment::Bridge("lab".into()),
            mac: Mac([2; 6]),
            mtu: None,
        }];
        let hardware = Hardware::for_boot(&guest).unwrap();
        assert_eq!(hardware.network_cards[0].tap.bridge.as_deref(), Some("lab"));
        let interfaces = hardware.monitor_config(&guest, Path::new("/run")).unwrap().interfaces;
        let taps: Vec<_> = interfaces.iter().map(|interface| (interface.tap_name.as_str(), interface.mac)).collect();
        assert_eq!(taps, [("bst0123456789", [2; 6])]);
    }

    #[test]
    fn the_api_knows_the_limits_of_the_monitor() {
        use basalt_model::microvm as api;
        use basalt_vmm::protocol as monitor;
        assert_eq!(
            [api::MAX_PROCESSORS, api::MAX_DISKS, api::MAX_INTERFACES, api::MAX_COMMAND_LINE],
            [monitor::MAX_PROCESSORS as usize, monitor::MAX_DISKS, monitor::MAX_INTERFACES, monitor::MAX_COMMAND_LINE]
        );
    }

    #[test]
    fn a_guest_resumes_with_its_saved_hardware_and_only_a_copy_gets_a_new_mac() {
        let had = hardware(1, &[(ROOT_DISK_NAME, "/old"), ("b", "/old/b")], 2);
        let here = hardware(9, &[(ROOT_DISK_NAME, "/new"), ("a", "/a"), ("b", "/new/b")], 4);
        let wanted = |mac| Ok(hardware(1, &[(ROOT_DISK_NAME, "/new"), ("b", "/new/b")], mac));
        assert_eq!([here.adapt_to_saved(&had, false), here.adapt_to_saved(&had, true)], [wanted(2), wanted(4)]);
        assert_eq!(had.adapt_to_saved(&here, false), Err("it had the device a, which was removed or changed".into()));
        assert_eq!(had.changed_devices(&here), ["a", "b", "eth0"]);
        assert_eq!(["a", "b", "eth0"].map(|name| had.would_remove_device(name, &here)), [false, true, false]);
        let bare = Hardware { network_cards: Vec::new(), ..hardware(1, &[(ROOT_DISK_NAME, "/old")], 2) };
        assert!(had.would_remove_device("b", &bare) && had.would_remove_device("eth0", &bare));
        assert_eq!(had.changed_devices(&hardware(9, &[(ROOT_DISK_NAME, "/new"), ("b", "/old/b")], 2)), [""; 0]);
    }
}
