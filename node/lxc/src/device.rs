//! Devices that a running guest can gain and lose: its network interfaces, disks, device files and proxies, as its LXC
//! config lists them.
//!
//! ```text
//!   parts    a config, cut into what a running guest follows by itself: limits, and each device
//!   change   from the devices that a guest has to those that it should have
//! ```
//! The config is the record of what a guest has, so that guests of earlier releases are understood, too.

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

/// A device with everything it is made from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Device {
    Interface(Interface),
    /// Also a device file, which is mounted like any other file of the host.
    Disk(Disk),
    /// What a privileged container may do with a device, as the cgroup's controller of devices takes it.
    Rule(String),
    Proxy(Proxy),
}

/// How an interface gets into the guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Kind {
    /// It is one end of a pair. The other end stays on the host.
    #[default]
    Pair,
    /// It shares an interface of the host.
    Macvlan,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Interface {
    pub(crate) kind: Kind,
    /// Name of its other end; empty if it has none.
    pub(crate) host_name: String,
    /// Name inside the guest.
    pub(crate) name: String,
    pub(crate) mac: String,
    /// `None`: that of the link.
    pub(crate) mtu: Option<String>,
    /// The bridge that it is on, or the interface that it shares or is.
    pub(crate) link: Option<String>,
    /// Shell command that connects it to a userspace switch.
    pub(crate) hook: Option<String>,
    /// Whether its other end is on no network.
    pub(crate) loose: bool,
    /// Settings that only LXC can make, as the guest starts, and undo when it ends.
    pub(crate) at_start: Vec<String>,
}

/// The setting of an interface that is one of the host.
const MOVED: &str = "type = phys";
/// Words for how mounts spread.
const PROPAGATIONS: [(&str, MsFlags); 4] = [
    ("private", MsFlags::MS_PRIVATE),
    ("shared", MsFlags::MS_SHARED),
    ("slave", MsFlags::MS_SLAVE),
    ("unbindable", MsFlags::MS_UNBINDABLE),
];

/// Returns the flags for such a word, or for one with `r` in front, which also covers the mounts below. `None` for other
/// mount options.
fn propagation(option: &str) -> Option<MsFlags> {
    let flag = |option: &str| PROPAGATIONS.iter().find(|(word, _)| *word == option).map(|(_, flag)| *flag);
    flag(option).or_else(|| Some(flag(option.strip_prefix('r')?)? | MsFlags::MS_REC))
}

impl Device {
    /// Whether a guest that has one of the two need not lose it for the other.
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

    /// Whether a running guest can neither gain nor lose the device.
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

    /// Whether the device, which the guest loses, must be gone before it gains the `new` one.
    pub(crate) fn makes_way_for(&self, new: &Device) -> bool {
        match (self, new) {
            // What is mounted below another disk goes with that.
            (Device::Disk(old), Device::Disk(new)) => {
                old.path.starts_with(&new.path) || new.path.starts_with(&old.path)
            }
            // They may listen at the same address.
            (Device::Proxy(_), Device::Proxy(_)) => true,
            (Device::Interface(_) | Device::Disk(_) | Device::Rule(_) | Device::Proxy(_), _) => self.excludes(new),
        }
    }

    /// What the guest knows the device by.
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
    /// Reads LXC's type; `None` if that is no interface.
    fn of_type(name: &str) -> Option<Self> {
        let new = Interface::default();
        match name {
            "empty" => None,
            "veth" => Some(new),
            "macvlan" => Some(Interface { kind: Kind::Macvlan, ..new }),
            other => Some(Interface { at_start: vec![format!("type = {other}")], ..new }),
        }
    }

    /// On a logical network, the MTU follows from the host's links, and the need for a hook from its switch. Both may
    /// change without the user, and are guesses while the switch is unreachable, so they wait for the next start.
    fn is_same(&self, other: &Interface) -> bool {
        if self.link.is_some() || self.loose {
            return self == other;
        }
        let hook = self.hook.as_ref().and(other.hook.as_ref()).or(self.hook.as_ref());
        *self == Interface { mtu: self.mtu.clone(), hook: hook.cloned(), ..other.clone() }
    }

    fn excludes(&self, other: &Interface) -> bool {
        let is_pair = !self.host_name.is_empty() && self.host_name == other.host_name;
        // Two that share an interface cannot share an address, too.
        let is_shared = [self, other].iter().all(|one| one.kind == Kind::Macvlan) && self.link == other.link;
        self.name == other.name || is_pair || (is_shared && self.mac == other.mac)
    }

    /// Whether its link is a bridge.
    pub(crate) fn is_bridged(&self) -> bool {
        let is_other = |setting: &String| setting.starts_with("type = ") || setting.starts_with("veth.mode");
        self.kind == Kind::Pair && !self.at_start.iter().any(is_other)
    }

    /// Addresses of the guest for which the host answers on the link.
    pub(crate) fn answered(&self) -> Vec<IpAddr> {
        let address = |setting: &String| {
            let (key, value) = setting.split_once(" = ")?;
            let address = value.split('/').next().filter(|_| key.ends_with(".address"))?;
            address.parse::<IpAddr>().ok()
        };
        if self.at_start.iter().any(|setting| setting == "l2proxy = 1") {
            self.at_start.iter().filter_map(address).collect()
        } else {
            Vec::new()
        }
    }

    /// The mode of an interface that shares the hardware address of one of the host.
    pub(crate) fn ipvlan_mode(&self) -> Option<&str> {
        self.at_start.iter().find_map(|setting| setting.strip_prefix("ipvlan.mode = "))
    }

    /// Whether it is this interface of the host, which it will be again when the guest ends.
    pub(crate) fn took(&self, link: &str) -> bool {
        self.link.as_deref() == Some(link) && self.at_start.iter().any(|setting| setting == MOVED)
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
