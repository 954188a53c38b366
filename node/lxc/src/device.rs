//! Devices that a running guest can gain and lose: its network interfaces, disks, device files and proxies, as its LXC
//! config lists them.
//!
//! ```text
//!   parts    splits a config into the parts that are updated independently in a running guest: limits, each device
//!   change   computes the difference between the devices that a guest has and those that it should have
//! ```
//! A guest's current devices are read from its LXC config, and there is no separate record of them. They are therefore
//! also known for guests that an earlier release started.

mod change;
mod parts;

use std::borrow::Cow;
use std::net::IpAddr;
use std::path::PathBuf;

use nix::mount::MsFlags;

use crate::config::IDMAP_OPTION;
use crate::mount::Disk;
use crate::proxy::Proxy;
use crate::staged::{is_same_but_for_read_only, unescape};
// `desired_except_failed` returns the desired devices, but with the current version of each device whose change failed.
pub(crate) use change::{desired_except_failed, removed_and_added};
pub(crate) use parts::{ConfigParts, DeviceEntry, parse_devices};

/// A device with all its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Device {
    Interface(Interface),
    /// A disk or a device file, which is bind-mounted like any other host file.
    Disk(Disk),
    /// A device cgroup rule of a privileged container.
    CgroupRule(String),
    Proxy(Proxy),
}

/// How an interface gets into the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum InterfaceKind {
    /// One end of a veth pair. The other end stays on the host.
    #[default]
    Veth,
    /// A macvlan interface on a host interface.
    Macvlan,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Interface {
    pub(crate) kind: InterfaceKind,
    /// Name of the host end; empty if there is none.
    pub(crate) host_interface_name: String,
    /// Name inside the guest.
    pub(crate) name: String,
    pub(crate) mac: String,
    /// `None` to inherit the link's MTU.
    pub(crate) mtu: Option<String>,
    /// LXC's `link`, a host interface: the bridge, the parent interface, or the physical interface.
    pub(crate) link: Option<String>,
    /// Shell command that connects the host end to a userspace switch.
    pub(crate) switch_hook: Option<String>,
    /// Whether the host end is attached to no network.
    pub(crate) is_unattached: bool,
    /// Settings that only LXC can apply, when the guest starts, and undo when it stops.
    pub(crate) start_only_settings: Vec<String>,
}

/// The setting of a physical interface that moves into the guest.
const PHYSICAL_TYPE: &str = "type = phys";
/// Mount propagation options.
const PROPAGATIONS: [(&str, MsFlags); 4] = [
    ("private", MsFlags::MS_PRIVATE),
    ("shared", MsFlags::MS_SHARED),
    ("slave", MsFlags::MS_SLAVE),
    ("unbindable", MsFlags::MS_UNBINDABLE),
];

/// Returns the flags for a propagation option, including the recursive forms with an `r` prefix. `None` for other mount
/// options.
fn parse_propagation(option: &str) -> Option<MsFlags> {
    let find_flag = |option: &str| PROPAGATIONS.iter().find(|(name, _)| *name == option).map(|(_, flag)| *flag);
    find_flag(option).or_else(|| Some(find_flag(option.strip_prefix('r')?)? | MsFlags::MS_REC))
}

impl Device {
    /// Whether the two devices are equivalent, so that a running guest need not replace one with the other.
    fn is_same(&self, other: &Device) -> bool {
        match (self, other) {
            (Device::Interface(this), Device::Interface(other)) => this.is_same(other),
            (Device::Disk(this), Device::Disk(other)) if this.readonly => {
                // Either LXC or a bind mount on the host can make a disk read-only. The source path differs between the
                // two methods, but the disk is the same.
                is_same_but_for_read_only(&this.source, &other.source)
                    && *this == Disk { source: this.source.clone(), ..other.clone() }
            }
            (Device::Disk(this), Device::Disk(other)) => this == other,
            (Device::CgroupRule(this), Device::CgroupRule(other)) => this == other,
            (Device::Proxy(this), Device::Proxy(other)) => this == other,
            (Device::Interface(_) | Device::Disk(_) | Device::CgroupRule(_) | Device::Proxy(_), _) => false,
        }
    }

    /// Whether the device cannot be hot-plugged or unplugged.
    pub(crate) fn needs_restart(&self) -> bool {
        matches!(self, Device::Interface(Interface { start_only_settings: settings, .. }) if !settings.is_empty())
    }

    /// Whether a guest cannot have both at once.
    pub(crate) fn conflicts_with(&self, other: &Device) -> bool {
        match (self, other) {
            (Device::Interface(this), Device::Interface(other)) => this.conflicts_with(other),
            (Device::Disk(this), Device::Disk(other)) => this.path == other.path,
            (Device::Proxy(this), Device::Proxy(other)) => this.device == other.device,
            (Device::Interface(_) | Device::Disk(_) | Device::CgroupRule(_) | Device::Proxy(_), _) => false,
        }
    }

    /// Whether this old device must be unplugged before `new_device` is plugged in.
    pub(crate) fn must_unplug_before(&self, new_device: &Device) -> bool {
        match (self, new_device) {
            // Unmounting a disk also unmounts everything below it.
            (Device::Disk(old_disk), Device::Disk(new_disk)) => {
                old_disk.path.starts_with(&new_disk.path) || new_disk.path.starts_with(&old_disk.path)
            }
            // The two proxies may listen at the same address.
            (Device::Proxy(_), Device::Proxy(_)) => true,
            (Device::Interface(_) | Device::Disk(_) | Device::CgroupRule(_) | Device::Proxy(_), _) => {
                self.conflicts_with(new_device)
            }
        }
    }

    /// Returns the device's name or path inside the guest.
    fn name_in_guest(&self) -> Cow<'_, str> {
        match self {
            Device::Interface(interface) => interface.name.as_str().into(),
            Device::Disk(disk) => disk.path.to_string_lossy(),
            Device::CgroupRule(rule) => rule.as_str().into(),
            Device::Proxy(proxy) => proxy.device.as_str().into(),
        }
    }

    /// Where a disk is mounted.
    pub(crate) fn mount_point(&self) -> Option<&PathBuf> {
        match self {
            Device::Disk(disk) => Some(&disk.path),
            Device::Interface(_) | Device::CgroupRule(_) | Device::Proxy(_) => None,
        }
    }
}

impl Interface {
    /// Creates an interface of an LXC network type; `None` for `empty`.
    fn of_type(name: &str) -> Option<Self> {
        let interface = Interface::default();
        match name {
            "empty" => None,
            "veth" => Some(interface),
            "macvlan" => Some(Interface { kind: InterfaceKind::Macvlan, ..interface }),
            other_type => Some(Interface { start_only_settings: vec![format!("type = {other_type}")], ..interface }),
        }
    }

    /// Whether the two interfaces are equivalent. On a logical network, the MTU depends on the host's own interfaces,
    /// and `switch_hook` depends on the host's Open vSwitch. Both values may change without a user's edit, and the
    /// agent has to guess them while Open vSwitch is unreachable. Differences in them are therefore ignored until the
    /// next start.
    fn is_same(&self, other: &Interface) -> bool {
        // An interface that has a link, or that is unattached, is not on a logical network.
        if self.link.is_some() || self.is_unattached {
            return self == other;
        }
        let hook = self.switch_hook.as_ref().and(other.switch_hook.as_ref()).or(self.switch_hook.as_ref());
        *self == Interface { mtu: self.mtu.clone(), switch_hook: hook.cloned(), ..other.clone() }
    }

    fn conflicts_with(&self, other: &Interface) -> bool {
        let has_same_host_end =
            !self.host_interface_name.is_empty() && self.host_interface_name == other.host_interface_name;
        // Two macvlan interfaces on the same parent cannot have the same MAC address.
        let share_macvlan_parent =
            [self, other].iter().all(|interface| interface.kind == InterfaceKind::Macvlan) && self.link == other.link;
        self.name == other.name || has_same_host_end || (share_macvlan_parent && self.mac == other.mac)
    }

    /// Whether its link is a bridge.
    pub(crate) fn is_bridged(&self) -> bool {
        let rules_out_bridge = |setting: &String| setting.starts_with("type = ") || setting.starts_with("veth.mode");
        self.kind == InterfaceKind::Veth && !self.start_only_settings.iter().any(rules_out_bridge)
    }

    /// Returns the guest's addresses for which the host has proxy ARP/NDP entries on the link.
    pub(crate) fn proxied_addresses(&self) -> Vec<IpAddr> {
        let parse_address = |setting: &String| {
            let (key, value) = setting.split_once(" = ")?;
            if !key.ends_with(".address") {
                return None;
            }
            let address = value.split('/').next()?;
            address.parse::<IpAddr>().ok()
        };
        if self.start_only_settings.iter().any(|setting| setting == "l2proxy = 1") {
            self.start_only_settings.iter().filter_map(parse_address).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns the mode of an ipvlan interface.
    pub(crate) fn ipvlan_mode(&self) -> Option<&str> {
        self.start_only_settings.iter().find_map(|setting| setting.strip_prefix("ipvlan.mode = "))
    }

    /// Whether this is the host's physical interface `link`, which returns to the host when the guest stops.
    pub(crate) fn is_physical(&self, link: &str) -> bool {
        self.link.as_deref() == Some(link) && self.start_only_settings.iter().any(|setting| setting == PHYSICAL_TYPE)
    }

    fn parse_setting(&mut self, key: &str, value: &str) {
        let value = value.to_owned();
        match key {
            "veth.pair" => self.host_interface_name = value,
            "name" => self.name = value,
            "hwaddr" => self.mac = value,
            "mtu" => self.mtu = Some(value),
            "link" => self.link = Some(value),
            // If LXC cannot see the bridge, the config has the script `ip link set dev HOST master BRIDGE` instead of
            // the key `link`.
            "script.up" => {
                let bridge = value.split(' ').skip_while(|word| *word != "master").nth(1).map(str::to_owned);
                self.link = bridge.or_else(|| self.link.take());
            }
            // `bridge` is LXC's default mode. Basalt writes it explicitly only to mark an unattached interface.
            "veth.mode" if value == "bridge" => self.is_unattached = true,
            "flags" | "macvlan.mode" => {}
            other_key => self.start_only_settings.push(format!("{other_key} = {value}")),
        }
    }
}

/// Parses the value of an `lxc.mount.entry` as a disk. Returns `None` for an entry that is not a recursive bind mount,
/// such as those for the host's devices and the kernel's file systems.
fn parse_disk_entry(entry: &str) -> Option<Disk> {
    let mut fields = entry.split(' ');
    let source = fields.next()?;
    let path = fields.next()?;
    let options = fields.nth(1)?;
    let options = options.strip_prefix("rbind,")?;
    Some(Disk {
        source: unescape(source).into(),
        path: format!("/{}", unescape(path)).into(),
        readonly: options.split(',').any(|option| option == "ro"),
        propagation: options.split(',').find_map(parse_propagation),
        is_id_mapped: options.split(',').any(|option| option == IDMAP_OPTION),
    })
}

#[cfg(test)]
mod tests;
