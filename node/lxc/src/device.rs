//! Devices that a running guest can gain and lose: its network interfaces, disks, device files and proxies, as its LXC
//! config lists them.
//!
//! ```text
//!   parts    a config, cut into what a running guest follows by itself: limits, and each device
//!   change   from the devices that a guest has to those that it should have
//! ```
//! The config is the record of a guest's current devices, which also works for guests started by earlier releases.

mod change;
mod parts;

use std::borrow::Cow;
use std::net::IpAddr;
use std::path::PathBuf;

use nix::mount::MsFlags;

use crate::config::IDMAP;
use crate::mount::Disk;
use crate::proxy::Proxy;
use crate::staged::{is_same_but_for_read_only, unescape};
pub(crate) use change::{changes, target};
pub(crate) use parts::{Entry, Parts, of_config};

/// A device with all its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Device {
    Interface(Interface),
    /// A disk or a device file, which is bind-mounted like any other host file.
    Disk(Disk),
    /// A device cgroup rule of a privileged container.
    Rule(String),
    Proxy(Proxy),
}

/// How an interface gets into the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Kind {
    /// One end of a veth pair. The other end stays on the host.
    #[default]
    Pair,
    /// A macvlan interface on a host interface.
    Macvlan,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Interface {
    pub(crate) kind: Kind,
    /// Name of the host end; empty if there is none.
    pub(crate) host_name: String,
    /// Name inside the guest.
    pub(crate) name: String,
    pub(crate) mac: String,
    /// `None` to inherit the link's MTU.
    pub(crate) mtu: Option<String>,
    /// The bridge, the parent interface, or the physical interface.
    pub(crate) link: Option<String>,
    /// Shell command that connects it to a userspace switch.
    pub(crate) hook: Option<String>,
    /// Whether the host end is attached to no network.
    pub(crate) loose: bool,
    /// Settings that only LXC can apply, when the guest starts, and undo when it stops.
    pub(crate) at_start: Vec<String>,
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
fn propagation(option: &str) -> Option<MsFlags> {
    let flag = |option: &str| PROPAGATIONS.iter().find(|(word, _)| *word == option).map(|(_, flag)| *flag);
    flag(option).or_else(|| Some(flag(option.strip_prefix('r')?)? | MsFlags::MS_REC))
}

impl Device {
    /// Whether the two devices are equivalent, so that a running guest need not replace one with the other.
    fn is_same(&self, other: &Device) -> bool {
        match (self, other) {
            (Device::Interface(one), Device::Interface(other)) => one.is_same(other),
            (Device::Disk(one), Device::Disk(other)) if one.readonly => {
                is_same_but_for_read_only(&one.source, &other.source)
                    && *one == Disk { source: one.source.clone(), ..other.clone() }
            }
            (Device::Disk(one), Device::Disk(other)) => one == other,
            (Device::Rule(one), Device::Rule(other)) => one == other,
            (Device::Proxy(one), Device::Proxy(other)) => one == other,
            (Device::Interface(_) | Device::Disk(_) | Device::Rule(_) | Device::Proxy(_), _) => false,
        }
    }

    /// Whether the device cannot be hot-plugged or unplugged.
    pub(crate) fn waits_for_start(&self) -> bool {
        matches!(self, Device::Interface(Interface { at_start, .. }) if !at_start.is_empty())
    }

    /// Whether a guest cannot have both at once.
    pub(crate) fn excludes(&self, other: &Device) -> bool {
        match (self, other) {
            (Device::Interface(one), Device::Interface(other)) => one.excludes(other),
            (Device::Disk(one), Device::Disk(other)) => one.path == other.path,
            (Device::Proxy(one), Device::Proxy(other)) => one.device == other.device,
            (Device::Interface(_) | Device::Disk(_) | Device::Rule(_) | Device::Proxy(_), _) => false,
        }
    }

    /// Whether this old device must be unplugged before the `new` one is plugged in.
    pub(crate) fn must_unplug_before(&self, new: &Device) -> bool {
        match (self, new) {
            // Unmounting a disk also unmounts everything below it.
            (Device::Disk(old), Device::Disk(new)) => {
                old.path.starts_with(&new.path) || new.path.starts_with(&old.path)
            }
            // They may listen at the same address.
            (Device::Proxy(_), Device::Proxy(_)) => true,
            (Device::Interface(_) | Device::Disk(_) | Device::Rule(_) | Device::Proxy(_), _) => self.excludes(new),
        }
    }

    /// Returns the device's name or path inside the guest.
    fn place(&self) -> Cow<'_, str> {
        match self {
            Device::Interface(interface) => interface.name.as_str().into(),
            Device::Disk(disk) => disk.path.to_string_lossy(),
            Device::Rule(rule) => rule.as_str().into(),
            Device::Proxy(proxy) => proxy.device.as_str().into(),
        }
    }

    /// Where a disk is mounted.
    pub(crate) fn path(&self) -> Option<&PathBuf> {
        match self {
            Device::Disk(disk) => Some(&disk.path),
            Device::Interface(_) | Device::Rule(_) | Device::Proxy(_) => None,
        }
    }
}

impl Interface {
    /// Creates an interface of an LXC network type; `None` for `empty`.
    fn of_type(name: &str) -> Option<Self> {
        let new = Interface::default();
        match name {
            "empty" => None,
            "veth" => Some(new),
            "macvlan" => Some(Interface { kind: Kind::Macvlan, ..new }),
            other => Some(Interface { at_start: vec![format!("type = {other}")], ..new }),
        }
    }

    /// Whether the two interfaces are equivalent. On a logical network, the MTU depends on the host's links, and the
    /// hook on its switch. Both may change without a user's edit, and are guesses while the switch is unreachable, so
    /// differences in them wait for the next start.
    fn is_same(&self, other: &Interface) -> bool {
        if self.link.is_some() || self.loose {
            return self == other;
        }
        let hook = self.hook.as_ref().and(other.hook.as_ref()).or(self.hook.as_ref());
        *self == Interface { mtu: self.mtu.clone(), hook: hook.cloned(), ..other.clone() }
    }

    fn excludes(&self, other: &Interface) -> bool {
        let is_pair = !self.host_name.is_empty() && self.host_name == other.host_name;
        // Two macvlan interfaces on the same parent cannot have the same MAC address.
        let is_shared = [self, other].iter().all(|one| one.kind == Kind::Macvlan) && self.link == other.link;
        self.name == other.name || is_pair || (is_shared && self.mac == other.mac)
    }

    /// Whether its link is a bridge.
    pub(crate) fn is_bridged(&self) -> bool {
        let is_other = |setting: &String| setting.starts_with("type = ") || setting.starts_with("veth.mode");
        self.kind == Kind::Pair && !self.at_start.iter().any(is_other)
    }

    /// Returns the guest's addresses for which the host has proxy ARP/NDP entries on the link.
    pub(crate) fn proxied_addresses(&self) -> Vec<IpAddr> {
        let address = |setting: &String| {
            let (key, value) = setting.split_once(" = ")?;
            if !key.ends_with(".address") {
                return None;
            }
            let address = value.split('/').next()?;
            address.parse::<IpAddr>().ok()
        };
        if self.at_start.iter().any(|setting| setting == "l2proxy = 1") {
            self.at_start.iter().filter_map(address).collect()
        } else {
            Vec::new()
        }
    }

    /// Returns the mode of an ipvlan interface.
    pub(crate) fn ipvlan_mode(&self) -> Option<&str> {
        self.at_start.iter().find_map(|setting| setting.strip_prefix("ipvlan.mode = "))
    }

    /// Whether this is the host's physical interface `link`, which returns to the host when the guest stops.
    pub(crate) fn is_physical(&self, link: &str) -> bool {
        self.link.as_deref() == Some(link) && self.at_start.iter().any(|setting| setting == PHYSICAL_TYPE)
    }

    fn set(&mut self, key: &str, value: &str) {
        let value = value.to_owned();
        match key {
            "veth.pair" => self.host_name = value,
            "name" => self.name = value,
            "hwaddr" => self.mac = value,
            "mtu" => self.mtu = Some(value),
            "link" => self.link = Some(value),
            // `ip link set dev HOST master BRIDGE`, where LXC does not see the bridge.
            "script.up" => {
                let bridge = value.split(' ').skip_while(|word| *word != "master").nth(1).map(str::to_owned);
                self.link = bridge.or_else(|| self.link.take());
            }
            "veth.mode" if value == "bridge" => self.loose = true,
            "flags" | "macvlan.mode" => {}
            other => self.at_start.push(format!("{other} = {value}")),
        }
    }
}

/// Returns the disk behind a mount entry. Other entries, of devices and file systems of the kernel, are not recursive.
fn disk(entry: &str) -> Option<Disk> {
    let mut fields = entry.split(' ');
    let source = fields.next()?;
    let path = fields.next()?;
    let options = fields.nth(1)?;
    let options = options.strip_prefix("rbind,")?;
    Some(Disk {
        source: unescape(source).into(),
        path: format!("/{}", unescape(path)).into(),
        readonly: options.split(',').any(|option| option == "ro"),
        propagation: options.split(',').find_map(propagation),
        shift: options.split(',').any(|option| option == IDMAP),
    })
}

#[cfg(test)]
mod tests;
