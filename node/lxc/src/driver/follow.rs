//! Hot-plugs and unplugs devices until a running guest has its desired devices, as far as possible.
//!
//! ```text
//!   wanted --.
//!             }--> target: what is wanted but, of devices that have failed, what was held
//!   held   --'        |
//!   has     <-- plug and unplug, one by one; a failure leads to another target
//! ```
//! Most errors are detected before any change. If a new device fails only after the one that it replaces was unplugged,
//! the old one is restored and the new one is not retried: each attempt would briefly interrupt the old one.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use async_trait::async_trait;
use basalt_driver::Error;
use basalt_driver::error::CHANGE;
use basalt_driver::host::interface_exists;
use basalt_model::InstanceId;
use basalt_runtime::{chain, fs};
use serde::{Deserialize, Serialize};

use crate::device::{Device, Entry, Interface, changes, target};

const NEEDS_RESTART: &str = "such an interface cannot change while the instance runs: it changes at its next start";

/// Plugs devices into a running guest, and unplugs them.
#[async_trait]
pub(super) trait Hotplug: Send + Sync {
    /// If it fails, nothing is left of the device.
    async fn plug(&self, device: &Device) -> io::Result<()>;

    /// Succeeds if the guest does not have the device.
    async fn unplug(&self, device: &Device) -> io::Result<()>;

    /// Whether the guest has an interface of this name, whoever made it.
    fn has_interface(&self, name: &str) -> bool;
}

/// Why a device change failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// Only a new start can change it.
    Waits(String),
    /// It may work at a new start.
    Failed(String),
    /// It would also fail at a new start, so the guest must not be stopped for a restart.
    Refused(String),
}

/// A device that failed after another one was unplugged for it. It is not retried while the guest runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Spoiled {
    /// The device's lines in the config.
    lines: Vec<String>,
    why: String,
}

/// Why devices fail, by their names.
pub(super) type Failures = BTreeMap<String, Failure>;

/// A running guest whose devices are being changed.
pub(super) struct Follower<'a> {
    pub(super) guest: &'a dyn Hotplug,
    pub(super) has: Vec<Entry>,
    /// The devices before the change, except those that could not be restored.
    pub(super) previous: Vec<Entry>,
    pub(super) wanted: Vec<Entry>,
    pub(super) failures: Failures,
    pub(super) spoiled: Vec<Spoiled>,
}

impl Failure {
    /// Classifies the failure to plug in a device.
    fn of(device: &Device, why: String) -> Self {
        match device {
            // A host address that is in use is still in use at a new start, unlike an address inside the guest.
            Device::Proxy(proxy) if !proxy.listens_inside() => Failure::Refused(why),
            Device::Proxy(_) | Device::Interface(_) | Device::Disk(_) | Device::Rule(_) => Failure::Failed(why),
        }
    }

    pub(super) fn into_error(self, id: InstanceId, device: &str) -> Error {
        let name = format!("device {device}: ");
        let named = |why: String| if why.starts_with(&name) { why } else { name + &why };
        match self {
            Failure::Refused(why) => Error::Unsupported(named(why)),
            Failure::Waits(why) => Error::Deferred { id, doing: CHANGE, detail: named(why) },
            Failure::Failed(why) => Error::Step { id, doing: CHANGE, detail: named(why), source: None },
        }
    }
}

impl Follower<'_> {
    /// Makes all changes that are possible. Returns the devices that the guest then has.
    pub(super) async fn follow(&mut self) -> Vec<Entry> {
        loop {
            let target = self.target();
            let (old, new) = changes(&self.has, &target);
            let [old, new] = [old, new].map(|all| all.into_iter().cloned().collect::<Vec<Entry>>());
            if self.change(old, &new).await {
                self.spoiled.retain(|spoiled| self.wanted.iter().any(|entry| entry.lines == spoiled.lines));
                return target;
            }
        }
    }

    /// Returns the target devices, after excluding the changes that are already known to fail.
    pub(super) fn target(&mut self) -> Vec<Entry> {
        loop {
            let target = target(&self.previous, &self.wanted, |name| self.failures.contains_key(name));
            let Some((name, failure)) = self.obstacle(&target) else { return target };
            self.failures.insert(name, failure);
        }
    }

    /// Finds a device that cannot change on the way to `target`.
    fn obstacle(&self, target: &[Entry]) -> Option<(String, Failure)> {
        let (old, new) = changes(&self.has, target);
        let is_open = |entry: &&&Entry| !self.failures.contains_key(&*entry.id());
        let found = |entry: &Entry, failure| (entry.id().into_owned(), failure);
        // Include devices that were plugged in before another one failed.
        let (_, not_held) = changes(&self.previous, target);
        let blocked = not_held.iter().filter(is_open).find_map(|entry| Some(found(entry, self.blocked(entry)?)));
        let wrong = || new.iter().filter(is_open).find_map(|entry| Some(found(entry, self.check(entry, &old)?)));
        let waits = || old.iter().filter(is_open).find(|entry| entry.device.waits_for_start());
        blocked.or_else(wrong).or_else(|| Some(found(waits()?, Failure::Waits(NEEDS_RESTART.to_owned()))))
    }

    /// Checks whether a device whose change has failed conflicts with the `new` one.
    fn blocked(&self, new: &Entry) -> Option<Failure> {
        let keeps = |entry: &&Entry| entry.device.excludes(&new.device) && self.failures.contains_key(&*entry.id());
        let kept = self.previous.iter().find(keeps)?;
        let why = format!("device {} is still in its place", kept.id());
        Some(match self.failures.get(&*kept.id()) {
            Some(Failure::Waits(_)) => Failure::Waits(format!("{why}, and both change at its next start")),
            Some(Failure::Failed(_) | Failure::Refused(_)) | None => Failure::Failed(why),
        })
    }

    /// Finds the usual mistakes in a `new` device, before the `old` ones are touched.
    fn check(&self, new: &Entry, old: &[&Entry]) -> Option<Failure> {
        let spoiled = self.spoiled.iter().find(|spoiled| spoiled.lines == new.lines);
        let found = match &new.device {
            Device::Interface(interface) => self.check_interface(interface, new.device.waits_for_start(), old),
            Device::Disk(disk) => {
                let error = fs::metadata(&disk.source).err();
                error.map(|error| Failure::Refused(format!("source: {}: {error}", disk.source.display())))
            }
            Device::Proxy(proxy) if proxy.listens_inside() => None,
            Device::Proxy(proxy) => {
                // The address may be in use by a proxy that is about to be removed.
                let may_pass = spoiled.is_none() && old.iter().any(|old| matches!(old.device, Device::Proxy(_)));
                let error = proxy.listen().err();
                let error = error.filter(|error| !may_pass || error.kind() != io::ErrorKind::AddrInUse);
                return error.map(|error| Failure::Refused(error.to_string()));
            }
            Device::Rule(_) => None,
        };
        found.or_else(|| Some(Failure::of(&new.device, spoiled?.why.clone())))
    }

    fn check_interface(&self, new: &Interface, waits: bool, old: &[&Entry]) -> Option<Failure> {
        if let Some(link) = new.link.as_ref().filter(|link| new.is_bridged() && is_known_non_bridge(link)) {
            return Some(Failure::Refused(format!("{link} is not a bridge")));
        }
        let missing = new.link.as_ref().filter(|link| !interface_exists(link));
        // A physical interface inside the guest returns to the host before the next start.
        let is_physical = |link: &str| {
            let is_it =
                |entry: &Entry| matches!(&entry.device, Device::Interface(interface) if interface.is_physical(link));
            self.has.iter().any(is_it)
        };
        let is_removed = |entry: &&Entry| matches!(&entry.device, Device::Interface(old) if old.name == new.name);
        match missing {
            Some(link) if !is_physical(link) => {
                let what = if new.is_bridged() { "bridge" } else { "interface" };
                Some(Failure::Refused(format!("this member has no {what} {link}")))
            }
            Some(_) => Some(Failure::Waits(NEEDS_RESTART.to_owned())),
            None if waits => Some(Failure::Waits(NEEDS_RESTART.to_owned())),
            // One that the guest made itself, or that an earlier release left until the next start. Not `Refused`,
            // which would also prevent the restart that frees the name.
            None if self.guest.has_interface(&new.name) && !old.iter().any(is_removed) => {
                Some(Failure::Failed(format!("name: the guest already has an interface {}", new.name)))
            }
            None => None,
        }
    }

    /// Makes these changes, and returns whether all succeeded. Stops at the first failure, which requires a new target.
    async fn change(&mut self, mut old: Vec<Entry>, new: &[Entry]) -> bool {
        for entry in new {
            let makes_way = |old: &Entry| old.device.must_unplug_before(&entry.device);
            let (gone, rest): (Vec<Entry>, Vec<Entry>) = old.into_iter().partition(makes_way);
            old = rest;
            // Nested disks are unmounted too, and mounted again later.
            let returns = |old: &Entry| old.device != entry.device && new.iter().any(|new| new.device == old.device);
            let has_others = gone.iter().any(returns);
            if !self.unplug_all(gone).await {
                return false;
            }
            // The device that it replaces may already have been unplugged for another one.
            let is_replaced = |previous: &Entry| {
                previous.id() == entry.id() && previous.device != entry.device && !self.has.contains(previous)
            };
            let is_replacement = has_others || self.previous.iter().any(is_replaced);
            if !self.plug_device(entry, is_replacement).await {
                return false;
            }
        }
        self.unplug_all(old).await
    }

    async fn unplug_all(&mut self, mut old: Vec<Entry>) -> bool {
        // Unmount nested disks before their parents.
        old.sort_by(|one, other| other.device.path().cmp(&one.device.path()));
        for entry in old {
            let name = entry.id().into_owned();
            if let Err(error) = self.guest.unplug(&entry.device).await {
                let why = chain(&error);
                let has_failed = self.failures.contains_key(&name);
                if !has_failed {
                    self.failures.insert(name, Failure::Failed(why));
                    return false;
                }
                tracing::error!(device = name, why, "cannot unplug a failed device");
            }
            self.has.retain(|previous| *previous != entry);
        }
        true
    }

    async fn plug_device(&mut self, new: &Entry, is_replacement: bool) -> bool {
        let Err(error) = self.guest.plug(&new.device).await else {
            self.has.push(new.clone());
            return true;
        };
        let name = new.id().into_owned();
        let why = chain(&error);
        if self.failures.contains_key(&name) {
            tracing::error!(device = name, why, "cannot restore a device of the running guest");
            self.previous.retain(|previous| previous != new);
            return false;
        }
        let listens_here = matches!(&new.device, Device::Proxy(proxy) if !proxy.listens_inside());
        let why = if is_replacement && !listens_here {
            format!("{why}; until its next start, the instance keeps the previous configuration")
        } else {
            why
        };
        if is_replacement {
            self.spoiled.push(Spoiled { lines: new.lines.clone(), why: why.clone() });
        }
        self.failures.insert(name, Failure::of(&new.device, why));
        false
    }
}

/// Whether the host has an interface of this name that is certainly not a bridge. `/sys` may show another network
/// namespace. It shows Open vSwitch bridges, which LXC can use at a start, as Ethernet devices without hardware.
fn is_known_non_bridge(interface: &str) -> bool {
    /// As in the kernel's `ARPHRD_ETHER`.
    const ETHERNET: &str = "1";
    let shown = Path::new("/sys/class/net").join(interface);
    let Ok(kind) = fs::read_to_string(shown.join("type")) else { return false };
    !fs::exists(shown.join("bridge")) && (kind.trim() != ETHERNET || fs::exists(shown.join("device")))
}

#[cfg(test)]
mod tests;
