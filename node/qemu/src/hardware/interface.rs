//! Network interfaces of virtual machines.
//!
//! A userspace switch is an Open vSwitch with a userspace datapath. The tap of an interface has to be registered with
//! such a switch by commands.

use basalt_driver::{Error, Nic, Vm};
use basalt_model::Mac;
use basalt_model::device::{NicBus, Vlans};
use basalt_vm::tap::Tap;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// If this device exists, the kernel forwards packets without QEMU.
pub(crate) const VHOST_NET_PATH: &str = "/dev/vhost-net";
/// The kernel's limit on the queues of a tap.
const MAX_QUEUES: u32 = 256;

/// A network interface of a VM, with all settings needed to create it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Interface {
    /// Name of the device in the instance's configuration.
    pub(crate) name: String,
    /// Name of its host end, a tap.
    #[serde(rename = "host_name")]
    pub(crate) host_interface_name: String,
    pub(crate) mac: Mac,
    pub(crate) mtu: Option<u32>,
    /// `None` on a logical network.
    pub(crate) bridge: Option<String>,
    /// Commands that connect it to a userspace switch: program and arguments of each.
    #[serde(rename = "registration")]
    pub(crate) switch_registration_commands: Vec<Vec<String>>,
    #[serde(default, skip_serializing_if = "Vlans::is_default")]
    pub(crate) vlans: Vlans,
    #[serde(default)]
    pub(crate) bus: NicBus,
    /// The number of packet queues besides the first one. Each processor can use its own queue.
    #[serde(default)]
    #[serde(rename = "more_queues")]
    pub(crate) extra_queue_count: u32,
}

impl Interface {
    pub(crate) fn from_nic(nic: &Nic) -> Result<Self, Error> {
        let Tap { host_interface_name, mtu, bridge, switch_registration_commands, vlans } = Tap::from_nic(nic)?;
        let name = nic.device.clone();
        let mac = nic.mac;
        Ok(Interface {
            name,
            host_interface_name,
            mac,
            mtu,
            bridge,
            switch_registration_commands,
            vlans,
            bus: NicBus::Virtio,
            extra_queue_count: 0,
        })
    }

    /// Returns the tap device on the host. QEMU creates the taps that a VM starts with, and they disappear when it
    /// exits. A running QEMU lacks the privileges to create the tap of a hot-plugged interface.
    pub(crate) fn tap(&self) -> Tap {
        let Interface { host_interface_name, mtu, bridge, switch_registration_commands, vlans, .. } = self.clone();
        Tap { host_interface_name, mtu, bridge, switch_registration_commands, vlans }
    }

    /// Returns the interface with its settings in the VM's configuration. `revision` is the version of the VM's
    /// hardware layout; in revision 0, every interface has a single queue.
    pub(super) fn with_vm_settings(self, vm: &Vm, revision: u32) -> Self {
        let bus = vm.nic_buses.get(&self.name).copied().unwrap_or_default();
        // A userspace switch reads only one queue.
        let has_single_queue = bus != NicBus::Virtio || !self.switch_registration_commands.is_empty() || revision == 0;
        let extra_queue_count = if has_single_queue { 0 } else { vm.vcpu_count.clamp(1, MAX_QUEUES) - 1 };
        Interface { bus, extra_queue_count, ..self }
    }

    /// Whether a running VM can change from `self` to `other` without unplugging the interface.
    ///
    /// On a logical network, the MTU depends on the host's links, and the registration commands depend on the host's
    /// switch. Both may change without a user's action, and are only estimates while the switch is unreachable. A
    /// different MTU, or commands that only one of the two interfaces has, therefore take effect at the next start.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        // Ignore the number of queues, which follows the number of processors at the VM's start.
        let other = &Interface { extra_queue_count: self.extra_queue_count, ..other.clone() };
        if self.bridge.is_some() {
            return self == other;
        }
        let is_registration_unknown =
            self.switch_registration_commands.is_empty() || other.switch_registration_commands.is_empty();
        let registration = if is_registration_unknown {
            &self.switch_registration_commands
        } else {
            &other.switch_registration_commands
        };
        *self == Interface { mtu: self.mtu, switch_registration_commands: registration.clone(), ..other.clone() }
    }

    /// Returns QEMU's options for the guest-visible device, without its id and backend. `position` is the number of its
    /// PCIe or USB port.
    pub(super) fn frontend_arguments(&self, position: usize) -> Value {
        let mac = self.mac.to_string();
        let port = format!("port{position}");
        let pci_card = |driver: &str| json!({ "driver": driver, "bus": port, "mac": mac, "romfile": "" });
        match self.bus {
            NicBus::Virtio => self.with_virtio_settings(pci_card("virtio-net-pci")),
            NicBus::E1000 => pci_card("e1000"),
            NicBus::E1000e => {
                let mut device = pci_card("e1000e");
                // Without the vnet header, QEMU computes checksums and segments packets. A userspace switch does
                // neither.
                device["disable_vnet_hdr"] = u8::from(!self.switch_registration_commands.is_empty()).into();
                device
            }
            NicBus::Usb => json!({ "driver": "usb-net", "bus": "usb.0", "port": position.to_string(), "mac": mac }),
        }
    }

    /// Adds the settings that only virtio has.
    fn with_virtio_settings(&self, mut device: Value) -> Value {
        if self.extra_queue_count > 0 {
            device["mq"] = true.into();
        }
        if let Some(mtu) = self.mtu {
            device["host_mtu"] = mtu.into();
        }
        if !self.switch_registration_commands.is_empty() {
            // The switch reads packets as the guest wrote them: the guest must fill in checksums and cut segments
            // itself.
            for offload in ["csum", "gso", "host_tso4", "host_tso6", "host_ecn", "host_ufo"] {
                device[offload] = false.into();
            }
        }
        device
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interface_stays_plugged_when_only_the_host_changes() {
        let logical = Interface {
            name: "eth0".into(),
            host_interface_name: "tap1".into(),
            mac: "00:16:3e:00:00:01".parse().unwrap(),
            mtu: Some(1400),
            bridge: None,
            switch_registration_commands: vec![vec!["register".into()]],
            vlans: Vlans::default(),
            bus: NicBus::Virtio,
            extra_queue_count: 0,
        };
        let smaller = Interface { mtu: Some(1300), ..logical.clone() };
        let unregistered = Interface { switch_registration_commands: Vec::new(), ..logical.clone() };
        let elsewhere =
            Interface { switch_registration_commands: vec![vec!["register elsewhere".into()]], ..logical.clone() };
        let bridged = Interface { bridge: Some("br0".into()), ..unregistered.clone() };
        let smaller_on_bridge = Interface { mtu: Some(1300), ..bridged.clone() };
        let multiqueue = Interface { extra_queue_count: 3, ..bridged.clone() };
        let usb = Interface { bus: NicBus::Usb, ..bridged.clone() };
        for (one, other, stays_plugged) in [
            (&logical, &smaller, true),
            (&logical, &unregistered, true),
            (&logical, &elsewhere, false),
            (&logical, &bridged, false),
            (&bridged, &smaller_on_bridge, false),
            (&bridged, &multiqueue, true),
            (&bridged, &usb, false),
        ] {
            assert_eq!((one.is_same(other), other.is_same(one)), (stays_plugged, stays_plugged), "{one:?} {other:?}");
        }
    }
}
