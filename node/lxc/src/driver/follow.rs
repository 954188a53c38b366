//! Hot-plugs and unplugs devices until a running guest has its desired devices, as far as possible.
//!
//! ```text
//!   desired --.
//!              }--> target: the desired devices, except that those that have failed stay as they were
//!   previous -'        |
//!   current  <-- plug and unplug, one by one; a failure leads to another target
//! ```
//! `previous` is the list of devices before the change, `current` is what the guest has at the moment, and `target` is
//! the list that the next attempt tries to reach.
//!
//! Most errors are detected before any change. If a new device fails only after the device that it replaces was
//! unplugged, the old device is restored and the new one is not retried, because each attempt would briefly interrupt
//! the old device.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use async_trait::async_trait;
use basalt_driver::Error;
use basalt_driver::error::LIVE_UPDATE_STEP;
use basalt_driver::host::interface_exists;
use basalt_model::InstanceId;
use basalt_runtime::{error_chain, fs};
use serde::{Deserialize, Serialize};

use crate::device::{Device, DeviceEntry, Interface, desired_except_failed, removed_and_added};

const NEEDS_RESTART_MESSAGE: &str =
    "such an interface cannot change while the instance runs: it changes at its next start";

/// Plugs devices into a running guest, and unplugs them.
#[async_trait]
pub(super) trait Hotplug: Send + Sync {
    /// Plugs in a device. A failure leaves no part of the device in the guest.
    async fn plug(&self, device: &Device) -> io::Result<()>;

    /// Unplugs a device. Also succeeds if the guest does not have the device.
    async fn unplug(&self, device: &Device) -> io::Result<()>;

    /// Whether the guest has an interface of this name, even one that the guest has created itself.
    fn has_interface(&self, name: &str) -> bool;
}

/// Why a device change failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Failure {
    /// The change is possible only at the next start.
    NeedsRestart(String),
    /// The change has failed, but may work at the next start.
    Failed(String),
    /// The change would also fail at the next start, so the guest must not be stopped for a restart.
    Refused(String),
}

/// A device that failed after another one was unplugged for it. It is not retried while the guest runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NoRetryDevice {
    /// The device's lines in the LXC configuration file, which identify its settings.
    lines: Vec<String>,
    /// The error message.
    why: String,
}

/// The failures by device name.
pub(super) type Failures = BTreeMap<String, Failure>;

/// A running guest whose devices are being changed.
pub(super) struct DeviceReconciler<'a> {
    pub(super) guest: &'a dyn Hotplug,
    /// The devices that the guest has at this point of the change.
    pub(super) current: Vec<DeviceEntry>,
    /// The devices before the change, except those that could not be restored.
    pub(super) previous: Vec<DeviceEntry>,
    pub(super) desired: Vec<DeviceEntry>,
    pub(super) failures: Failures,
    pub(super) devices_not_to_retry: Vec<NoRetryDevice>,
}

impl Failure {
    /// Classifies the failure to plug in a device.
    fn for_failed_plug(device: &Device, reason: String) -> Self {
        match device {
            // If a proxy cannot listen on the host, restarting the guest does not help. A restart can, however, free
            // a listen address inside the guest.
            Device::Proxy(proxy) if !proxy.listens_in_guest() => Failure::Refused(reason),
            Device::Proxy(_) | Device::Interface(_) | Device::Disk(_) | Device::CgroupRule(_) => {
                Failure::Failed(reason)
            }
        }
    }

    pub(super) fn into_error(self, id: InstanceId, device: &str) -> Error {
        let prefix = format!("device {device}: ");
        let with_device_name = |reason: String| if reason.starts_with(&prefix) { reason } else { prefix + &reason };
        match self {
            Failure::Refused(reason) => Error::Unsupported(with_device_name(reason)),
            Failure::NeedsRestart(reason) => {
                Error::DeferredToNextStart { id, action: LIVE_UPDATE_STEP, detail: with_device_name(reason) }
            }
            Failure::Failed(reason) => {
                Error::StepFailed { id, action: LIVE_UPDATE_STEP, detail: with_device_name(reason), source: None }
            }
        }
    }
}

impl DeviceReconciler<'_> {
    /// Makes all changes that are possible. Returns the devices that the guest then has.
    pub(super) async fn reconcile(&mut self) -> Vec<DeviceEntry> {
        loop {
            let target = self.compute_target();
            let (removed_devices, added_devices) = removed_and_added(&self.current, &target);
            let [removed_devices, added_devices] = [removed_devices, added_devices]
                .map(|entries| entries.into_iter().cloned().collect::<Vec<DeviceEntry>>());
            if self.try_apply_changes(removed_devices, &added_devices).await {
                self.devices_not_to_retry
                    .retain(|no_retry_device| self.desired.iter().any(|entry| entry.lines == no_retry_device.lines));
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

    /// Finds a device whose change from `current` to `target` is known to fail. Returns its name and the failure.
    fn find_unchangeable_device(&self, target: &[DeviceEntry]) -> Option<(String, Failure)> {
        let (removed_devices, added_devices) = removed_and_added(&self.current, target);
        let has_not_failed = |entry: &&&DeviceEntry| !self.failures.contains_key(&*entry.id());
        let with_name = |entry: &DeviceEntry, failure| (entry.id().into_owned(), failure);
        // Compare with `previous`, to include the devices that were already plugged in before another device failed.
        let (_, added_since_previous) = removed_and_added(&self.previous, target);
        let blocked_device = added_since_previous
            .iter()
            .filter(has_not_failed)
            .find_map(|entry| Some(with_name(entry, self.conflict_with_failed_device(entry)?)));
        let find_invalid = || {
            added_devices
                .iter()
                .filter(has_not_failed)
                .find_map(|entry| Some(with_name(entry, self.predict_failure(entry, &removed_devices)?)))
        };
        let find_start_only =
            || removed_devices.iter().filter(has_not_failed).find(|entry| entry.device.needs_restart());
        blocked_device
            .or_else(find_invalid)
            .or_else(|| Some(with_name(find_start_only()?, Failure::NeedsRestart(NEEDS_RESTART_MESSAGE.to_owned()))))
    }

    /// Returns a failure for `new_entry` if it conflicts with an old device that stays because its own change failed.
    fn conflict_with_failed_device(&self, new_entry: &DeviceEntry) -> Option<Failure> {
        let is_failed_and_conflicts = |entry: &&DeviceEntry| {
            entry.device.conflicts_with(&new_entry.device) && self.failures.contains_key(&*entry.id())
        };
        let blocker = self.previous.iter().find(is_failed_and_conflicts)?;
        let reason = format!("device {} is still in its place", blocker.id());
        Some(match self.failures.get(&*blocker.id()) {
            Some(Failure::NeedsRestart(_)) => {
                Failure::NeedsRestart(format!("{reason}, and both change at its next start"))
            }
            Some(Failure::Failed(_) | Failure::Refused(_)) | None => Failure::Failed(reason),
        })
    }

    /// Detects common reasons why plugging in `new_entry` would fail, before `removed_devices` are unplugged for it.
    fn predict_failure(&self, new_entry: &DeviceEntry, removed_devices: &[&DeviceEntry]) -> Option<Failure> {
        let no_retry_device =
            self.devices_not_to_retry.iter().find(|no_retry_device| no_retry_device.lines == new_entry.lines);
        let failure = match &new_entry.device {
            Device::Interface(interface) => {
                self.predict_interface_failure(interface, new_entry.device.needs_restart(), removed_devices)
            }
            Device::Disk(disk) => {
                let error = fs::metadata(&disk.source).err();
                error.map(|error| Failure::Refused(format!("source: {}: {error}", disk.source.display())))
            }
            Device::Proxy(proxy) if proxy.listens_in_guest() => None,
            Device::Proxy(proxy) => {
                // The address may be in use by a proxy that is about to be removed.
                let may_become_free = no_retry_device.is_none()
                    && removed_devices.iter().any(|entry| matches!(entry.device, Device::Proxy(_)));
                let error = proxy.listen().err();
                let error = error.filter(|error| !may_become_free || error.kind() != io::ErrorKind::AddrInUse);
                return error.map(|error| Failure::Refused(error.to_string()));
            }
            Device::CgroupRule(_) => None,
        };
        failure.or_else(|| Some(Failure::for_failed_plug(&new_entry.device, no_retry_device?.why.clone())))
    }

    /// Detects the usual mistakes in a new interface. Its `link` is the host's bridge, parent interface or physical
    /// interface. `is_start_only` means that it cannot be hot-plugged.
    fn predict_interface_failure(
        &self,
        new_interface: &Interface,
        is_start_only: bool,
        removed_devices: &[&DeviceEntry],
    ) -> Option<Failure> {
        if let Some(link) =
            new_interface.link.as_ref().filter(|link| new_interface.is_bridged() && is_known_non_bridge(link))
        {
            return Some(Failure::Refused(format!("{link} is not a bridge")));
        }
        let missing_link = new_interface.link.as_ref().filter(|link| !interface_exists(link));
        // The link may be missing only because it is a physical interface that was moved into this guest. It returns to
        // the host when the guest stops, so the change can be made at the next start.
        let is_physical = |link: &str| {
            let holds_link = |entry: &DeviceEntry| matches!(&entry.device, Device::Interface(interface) if interface.is_physical(link));
            self.current.iter().any(holds_link)
        };
        let is_removed = |entry: &&DeviceEntry| matches!(&entry.device, Device::Interface(interface) if interface.name == new_interface.name);
        match missing_link {
            Some(link) if !is_physical(link) => {
                let link_kind = if new_interface.is_bridged() { "bridge" } else { "interface" };
                Some(Failure::Refused(format!("this member has no {link_kind} {link}")))
            }
            Some(_) => Some(Failure::NeedsRestart(NEEDS_RESTART_MESSAGE.to_owned())),
            None if is_start_only => Some(Failure::NeedsRestart(NEEDS_RESTART_MESSAGE.to_owned())),
            // The name is taken by an interface that the guest has created itself, or whose removal an earlier release
            // of Basalt deferred to the next start. The failure is not `Refused`, because that would also prevent the
            // restart that frees the name.
            None if self.guest.has_interface(&new_interface.name) && !removed_devices.iter().any(is_removed) => {
                Some(Failure::Failed(format!("name: the guest already has an interface {}", new_interface.name)))
            }
            None => None,
        }
    }

    /// Makes these changes, and returns whether all succeeded. Stops at the first failure, which requires a new target.
    async fn try_apply_changes(
        &mut self,
        mut removed_devices: Vec<DeviceEntry>,
        added_devices: &[DeviceEntry],
    ) -> bool {
        for entry in added_devices {
            let must_unplug_first = |old_entry: &DeviceEntry| old_entry.device.must_unplug_before(&entry.device);
            let (unplug_first, unplug_later): (Vec<DeviceEntry>, Vec<DeviceEntry>) =
                removed_devices.into_iter().partition(must_unplug_first);
            removed_devices = unplug_later;
            // Disks whose mount points are nested with that of `entry` are unmounted too, and mounted again later.
            let is_plugged_again = |old_entry: &DeviceEntry| {
                old_entry.device != entry.device && added_devices.iter().any(|e| e.device == old_entry.device)
            };
            let interrupts_others = unplug_first.iter().any(is_plugged_again);
            if !self.try_unplug_all(unplug_first).await {
                return false;
            }
            // The device that `entry` replaces may already have been unplugged for another new device.
            let is_replaced = |old_entry: &DeviceEntry| {
                old_entry.id() == entry.id() && old_entry.device != entry.device && !self.current.contains(old_entry)
            };
            let is_replacement = interrupts_others || self.previous.iter().any(is_replaced);
            if !self.try_plug(entry, is_replacement).await {
                return false;
            }
        }
        self.try_unplug_all(removed_devices).await
    }

    async fn try_unplug_all(&mut self, mut entries: Vec<DeviceEntry>) -> bool {
        // Unmount nested disks before their parents.
        entries.sort_by(|a, b| b.device.mount_point().cmp(&a.device.mount_point()));
        for entry in entries {
            let name = entry.id().into_owned();
            if let Err(error) = self.guest.unplug(&entry.device).await {
                let reason = error_chain(&error);
                let has_failed = self.failures.contains_key(&name);
                if !has_failed {
                    self.failures.insert(name, Failure::Failed(reason));
                    return false;
                }
                tracing::error!(device = name, why = reason, "cannot unplug a failed device");
            }
            self.current.retain(|current_entry| *current_entry != entry);
        }
        true
    }

    /// Plugs in a device, and returns whether that succeeded. `is_replacement` means that another device was unplugged
    /// for it, in which case it is not retried after a failure.
    async fn try_plug(&mut self, new_entry: &DeviceEntry, is_replacement: bool) -> bool {
        let Err(error) = self.guest.plug(&new_entry.device).await else {
            self.current.push(new_entry.clone());
            return true;
        };
        let name = new_entry.id().into_owned();
        let reason = error_chain(&error);
        if self.failures.contains_key(&name) {
            tracing::error!(device = name, why = reason, "cannot restore a device of the running guest");
            self.previous.retain(|old_entry| old_entry != new_entry);
            return false;
        }
        let listens_on_host = matches!(&new_entry.device, Device::Proxy(proxy) if !proxy.listens_in_guest());
        let reason = if is_replacement && !listens_on_host {
            format!("{reason}; until its next start, the instance keeps the previous configuration")
        } else {
            reason
        };
        if is_replacement {
            self.devices_not_to_retry.push(NoRetryDevice { lines: new_entry.lines.clone(), why: reason.clone() });
        }
        self.failures.insert(name, Failure::for_failed_plug(&new_entry.device, reason));
        false
    }
}

/// Whether the host has an interface of this name that is certainly not a bridge.
///
/// Two cases are uncertain, and return `false`. An interface that is missing from `/sys` may still exist, because
/// `/sys` may show another network namespace. An Ethernet interface without a hardware device may be an Open vSwitch
/// bridge, which LXC can use when it starts a guest.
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
