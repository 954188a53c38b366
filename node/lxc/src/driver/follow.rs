//! Hot-plugs and unplugs devices until a running guest has its desired devices, as far as possible.
//!
//! ```text
//!   desired --.
//!              }--> target: the desired devices, except that those that have failed stay as they were
//!   previous -'        |
//!   current  <-- plug and unplug, one by one; a failure leads to another target
//! ```
//! Most errors are detected before any change. If a new device fails only after the one that it replaces was unplugged,
//! the old one is restored and the new one is not retried: each attempt would briefly interrupt the old one.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use async_trait::async_trait;
use basalt_driver::Error;
use basalt_driver::error::LIVE_UPDATE_STEP;
use basalt_driver::host::interface_exists;
use basalt_model::InstanceId;
use basalt_runtime::{chain, fs};
use serde::{Deserialize, Serialize};

use crate::device::{Device, DeviceEntry, Interface, desired_except_failed, removed_and_added};

const NEEDS_RESTART_MESSAGE: &str =
    "such an interface cannot change while the instance runs: it changes at its next start";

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
    NeedsRestart(String),
    /// It may work at a new start.
    Failed(String),
    /// It would also fail at a new start, so the guest must not be stopped for a restart.
    Refused(String),
}

/// A device that failed after another one was unplugged for it. It is not retried while the guest runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NoRetryDevice {
    /// The device's lines in the config.
    lines: Vec<String>,
    why: String,
}

/// Why devices fail, by their names.
pub(super) type Failures = BTreeMap<String, Failure>;

/// A running guest whose devices are being changed.
pub(super) struct DeviceReconciler<'a> {
    pub(super) guest: &'a dyn Hotplug,
    pub(super) current: Vec<DeviceEntry>,
    /// The devices before the change, except those that could not be restored.
    pub(super) previous: Vec<DeviceEntry>,
    pub(super) desired: Vec<DeviceEntry>,
    pub(super) failures: Failures,
    pub(super) no_retry: Vec<NoRetryDevice>,
}

impl Failure {
    /// Classifies the failure to plug in a device.
    fn for_failed_plug(device: &Device, why: String) -> Self {
        match device {
            // A host address that is in use is still in use at a new start, unlike an address inside the guest.
            Device::Proxy(proxy) if !proxy.listens_in_guest() => Failure::Refused(why),
            Device::Proxy(_) | Device::Interface(_) | Device::Disk(_) | Device::CgroupRule(_) => Failure::Failed(why),
        }
    }

    pub(super) fn into_error(self, id: InstanceId, device: &str) -> Error {
        let name = format!("device {device}: ");
        let with_device_name = |why: String| if why.starts_with(&name) { why } else { name + &why };
        match self {
            Failure::Refused(why) => Error::Unsupported(with_device_name(why)),
            Failure::NeedsRestart(why) => {
                Error::Deferred { id, doing: LIVE_UPDATE_STEP, detail: with_device_name(why) }
            }
            Failure::Failed(why) => {
                Error::Step { id, doing: LIVE_UPDATE_STEP, detail: with_device_name(why), source: None }
            }
        }
    }
}

impl DeviceReconciler<'_> {
    /// Makes all changes that are possible. Returns the devices that the guest then has.
    pub(super) async fn reconcile(&mut self) -> Vec<DeviceEntry> {
        loop {
            let target = self.compute_target();
            let (removed, added) = removed_and_added(&self.current, &target);
            let [removed, added] = [removed, added].map(|all| all.into_iter().cloned().collect::<Vec<DeviceEntry>>());
            if self.try_apply_changes(removed, &added).await {
                self.no_retry.retain(|spoiled| self.desired.iter().any(|entry| entry.lines == spoiled.lines));
                return target;
            }
        }
    }

    /// Returns the target devices, after excluding the changes that are already known to fail.
    pub(super) fn compute_target(&mut self) -> Vec<DeviceEntry> {
        loop {
            let target = desired_except_failed(&self.previous, &self.desired, |name| self.failures.contains_key(name));
            let Some((name, failure)) = self.find_unchangeable_device(&target) else { return target };
            self.failures.insert(name, failure);
        }
    }

    /// Finds a device that cannot change on the way to `target`.
    fn find_unchangeable_device(&self, target: &[DeviceEntry]) -> Option<(String, Failure)> {
        let (removed, added) = removed_and_added(&self.current, target);
        let has_not_failed = |entry: &&&DeviceEntry| !self.failures.contains_key(&*entry.id());
        let with_name = |entry: &DeviceEntry, failure| (entry.id().into_owned(), failure);
        // Include devices that were plugged in before another one failed.
        let (_, added_since_previous) = removed_and_added(&self.previous, target);
        let blocked = added_since_previous
            .iter()
            .filter(has_not_failed)
            .find_map(|entry| Some(with_name(entry, self.conflict_with_failed_device(entry)?)));
        let find_invalid = || {
            added
                .iter()
                .filter(has_not_failed)
                .find_map(|entry| Some(with_name(entry, self.predict_failure(entry, &removed)?)))
        };
        let find_start_only = || removed.iter().filter(has_not_failed).find(|entry| entry.device.needs_restart());
        blocked
            .or_else(find_invalid)
            .or_else(|| Some(with_name(find_start_only()?, Failure::NeedsRestart(NEEDS_RESTART_MESSAGE.to_owned()))))
    }

    /// Checks whether a device whose change has failed conflicts with the `new` one.
    fn conflict_with_failed_device(&self, new: &DeviceEntry) -> Option<Failure> {
        let is_failed_and_conflicts =
            |entry: &&DeviceEntry| entry.device.conflicts_with(&new.device) && self.failures.contains_key(&*entry.id());
        let blocker = self.previous.iter().find(is_failed_and_conflicts)?;
        let why = format!("device {} is still in its place", blocker.id());
        Some(match self.failures.get(&*blocker.id()) {
            Some(Failure::NeedsRestart(_)) => {
                Failure::NeedsRestart(format!("{why}, and both change at its next start"))
            }
            Some(Failure::Failed(_) | Failure::Refused(_)) | None => Failure::Failed(why),
        })
    }

    /// Finds the usual mistakes in a `new` device, before the `old` ones are touched.
    fn predict_failure(&self, new: &DeviceEntry, old: &[&DeviceEntry]) -> Option<Failure> {
        let spoiled = self.no_retry.iter().find(|spoiled| spoiled.lines == new.lines);
        let failure = match &new.device {
            Device::Interface(interface) => self.predict_interface_failure(interface, new.device.needs_restart(), old),
            Device::Disk(disk) => {
                let error = fs::metadata(&disk.source).err();
                error.map(|error| Failure::Refused(format!("source: {}: {error}", disk.source.display())))
            }
            Device::Proxy(proxy) if proxy.listens_in_guest() => None,
            Device::Proxy(proxy) => {
                // The address may be in use by a proxy that is about to be removed.
                let may_become_free = spoiled.is_none() && old.iter().any(|old| matches!(old.device, Device::Proxy(_)));
                let error = proxy.listen().err();
                let error = error.filter(|error| !may_become_free || error.kind() != io::ErrorKind::AddrInUse);
                return error.map(|error| Failure::Refused(error.to_string()));
            }
            Device::CgroupRule(_) => None,
        };
        failure.or_else(|| Some(Failure::for_failed_plug(&new.device, spoiled?.why.clone())))
    }

    fn predict_interface_failure(&self, new: &Interface, is_start_only: bool, old: &[&DeviceEntry]) -> Option<Failure> {
        if let Some(link) = new.link.as_ref().filter(|link| new.is_bridged() && is_known_non_bridge(link)) {
            return Some(Failure::Refused(format!("{link} is not a bridge")));
        }
        let missing = new.link.as_ref().filter(|link| !interface_exists(link));
        // A physical interface inside the guest returns to the host before the next start.
        let is_physical = |link: &str| {
            let holds_link = |entry: &DeviceEntry| matches!(&entry.device, Device::Interface(interface) if interface.is_physical(link));
            self.current.iter().any(holds_link)
        };
        let is_removed = |entry: &&DeviceEntry| matches!(&entry.device, Device::Interface(old) if old.name == new.name);
        match missing {
            Some(link) if !is_physical(link) => {
                let link_kind = if new.is_bridged() { "bridge" } else { "interface" };
                Some(Failure::Refused(format!("this member has no {link_kind} {link}")))
            }
            Some(_) => Some(Failure::NeedsRestart(NEEDS_RESTART_MESSAGE.to_owned())),
            None if is_start_only => Some(Failure::NeedsRestart(NEEDS_RESTART_MESSAGE.to_owned())),
            // One that the guest made itself, or that an earlier release left until the next start. Not `Refused`,
            // which would also prevent the restart that frees the name.
            None if self.guest.has_interface(&new.name) && !old.iter().any(is_removed) => {
                Some(Failure::Failed(format!("name: the guest already has an interface {}", new.name)))
            }
            None => None,
        }
    }

    /// Makes these changes, and returns whether all succeeded. Stops at the first failure, which requires a new target.
    async fn try_apply_changes(&mut self, mut old: Vec<DeviceEntry>, new: &[DeviceEntry]) -> bool {
        for entry in new {
            let must_unplug_first = |old: &DeviceEntry| old.device.must_unplug_before(&entry.device);
            let (unplug_first, rest): (Vec<DeviceEntry>, Vec<DeviceEntry>) =
                old.into_iter().partition(must_unplug_first);
            old = rest;
            // Nested disks are unmounted too, and mounted again later.
            let is_plugged_again =
                |old: &DeviceEntry| old.device != entry.device && new.iter().any(|new| new.device == old.device);
            let interrupts_others = unplug_first.iter().any(is_plugged_again);
            if !self.try_unplug_all(unplug_first).await {
                return false;
            }
            // The device that it replaces may already have been unplugged for another one.
            let is_replaced = |previous: &DeviceEntry| {
                previous.id() == entry.id() && previous.device != entry.device && !self.current.contains(previous)
            };
            let is_replacement = interrupts_others || self.previous.iter().any(is_replaced);
            if !self.try_plug(entry, is_replacement).await {
                return false;
            }
        }
        self.try_unplug_all(old).await
    }

    async fn try_unplug_all(&mut self, mut old: Vec<DeviceEntry>) -> bool {
        // Unmount nested disks before their parents.
        old.sort_by(|one, other| other.device.mount_point().cmp(&one.device.mount_point()));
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
            self.current.retain(|previous| *previous != entry);
        }
        true
    }

    async fn try_plug(&mut self, new: &DeviceEntry, is_replacement: bool) -> bool {
        let Err(error) = self.guest.plug(&new.device).await else {
            self.current.push(new.clone());
            return true;
        };
        let name = new.id().into_owned();
        let why = chain(&error);
        if self.failures.contains_key(&name) {
            tracing::error!(device = name, why, "cannot restore a device of the running guest");
            self.previous.retain(|previous| previous != new);
            return false;
        }
        let listens_on_host = matches!(&new.device, Device::Proxy(proxy) if !proxy.listens_in_guest());
        let why = if is_replacement && !listens_on_host {
            format!("{why}; until its next start, the instance keeps the previous configuration")
        } else {
            why
        };
        if is_replacement {
            self.no_retry.push(NoRetryDevice { lines: new.lines.clone(), why: why.clone() });
        }
        self.failures.insert(name, Failure::for_failed_plug(&new.device, why));
        false
    }
}

/// Whether the host has an interface of this name that is certainly not a bridge. `/sys` may show another network
/// namespace. It shows Open vSwitch bridges, which LXC can use at a start, as Ethernet devices without hardware.
fn is_known_non_bridge(interface: &str) -> bool {
    /// As in the kernel's `ARPHRD_ETHER`.
    const ETHERNET: &str = "1";
    let sysfs_directory = Path::new("/sys/class/net").join(interface);
    let Ok(kind) = fs::read_to_string(sysfs_directory.join("type")) else { return false };
    !fs::exists(sysfs_directory.join("bridge"))
        && (kind.trim() != ETHERNET || fs::exists(sysfs_directory.join("device")))
}

#[cfg(test)]
mod tests;
