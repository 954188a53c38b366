//! Plugging devices into a running VM, and unplugging them.
//!
//! ```text
//!   machine.json   lists each device from before it is plugged in until nothing is left of it
//! ```
//! After a crash, or when a guest releases a device too late, a listed device may be missing in QEMU. The VM then does
//! not match its configuration, and the next change first removes what is left of the device.
//!
//! Each device is changed independently: if a change fails, the VM keeps the old device, and the agent retries. A
//! replacement that QEMU has refused is not retried before the next start, because each attempt would briefly unplug
//! the old device.

pub(super) mod disks;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use basalt_driver::error::CHANGE;
use basalt_driver::host::record::Directory;
use basalt_driver::host::{interface_exists, step};
use basalt_driver::{Error, GuestSpec, Vm};
use basalt_model::InstanceId;
use basalt_model::device::{NicBus, Passthrough, UsbFilter};
use basalt_runtime::{BoxError, CommandRunner, block_in_place, chain, fs};
use basalt_vm::process::process_of;
use basalt_vm::share;
use serde_json::json;

use super::vm_record::VmRecord;
use super::{QemuDriver, qmp_error};
use crate::hardware::{self, Device, Devices, FileSystem, Plugged, VHOST};
use crate::passthrough::{self, HostDevice, Owner};
use crate::qmp::{
    BlockdevDel, ChardevAdd, ChardevRemove, DeviceAdd, Getfd, NetdevAdd, NetdevDel, Qmp, QmpError, QomList,
};
use crate::virtiofs::{self, Server};

/// Total time for a guest to release all devices that are unplugged in one change. Clients wait for the result.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for each device once `RELEASE_TIMEOUT` has passed. Disks can be unplugged without the guest's cooperation.
const LAST_RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time limit for connecting to QEMU to list its devices. It serves one client at a time, and a change may take long.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for each failed change, by device name.
type Failures = BTreeMap<String, BoxError>;

/// The error of a change that applies only at the next start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Deferred(String);

impl QemuDriver {
    /// Gives a running VM the devices of a new configuration, and notifies it of disks that have grown. Returns why
    /// some devices have not changed.
    pub(super) async fn change_devices(&self, guest: &GuestSpec) -> Result<Vec<Error>, Error> {
        let id = guest.id;
        let record = VmRecord { usb: usb_filters(guest.vm()?), ..self.host.vm_record(id)? };
        if record.agent_cd().is_none() {
            share::write_cd(&*self.host.runner, guest).await?;
        }
        let mut wanted = Vec::new();
        let mut unknown = BTreeSet::new();
        let mut errors = Vec::new();
        let revision = record.devices.as_ref().map_or(0, |devices| devices.revision);
        for (name, device) in Device::each(guest, revision) {
            let checked = async {
                let device = device?;
                self.check_mountable(id, &record, &device).await.map(|()| device)
            };
            match checked.await {
                Ok(device) => wanted.push(device),
                Err(error) => {
                    unknown.insert(name);
                    errors.push(error);
                }
            }
        }
        let failed = |detail| Error::Step { id, doing: CHANGE, detail, source: None };
        self.follow_growth(id, &record, &wanted).await.map_err(|why| failed(chain(&*why)))?;
        let deferred = |detail| Error::Deferred { id, doing: CHANGE, detail };
        let tpm = guest.vm()?.tpm.as_ref();
        errors.extend(record.devices.as_ref().and_then(|devices| devices.deferred_tpm_change(tpm)).map(deferred));
        let directories = self.unmount_removed_directories(guest, &record, &wanted, &unknown).await;
        let groups =
            if directories.is_empty() { Vec::new() } else { self.group(id).create().map_err(step(id, CHANGE))? };
        let runner = &*self.host.runner;
        let directory = self.directory(id);
        let owner = hardware::owner(guest, &wanted);
        let changed = match record.devices.clone() {
            Some(devices) => {
                let qmp = self.qmp(id).await.map_err(qmp_error(id, CHANGE))?;
                let deadline = Instant::now() + RELEASE_TIMEOUT;
                Slots { runner, directory, groups, owner, qmp, deadline, record, devices }
                    .change(&wanted, &unknown)
                    .await
            }
            None => Err("the devices of the running VM are not recorded: restart it to apply the change".into()),
        };
        // Record the devices even after an error, because some of them may have changed.
        errors.extend(self.record_devices(id).await.err());
        let failures = changed.map_err(|why| failed(chain(&*why)))?;
        let plugged = directories.into_iter().filter(|directory| !failures.contains_key(&directory.name));
        errors.extend(self.mount_directories(id, &plugged.collect::<Vec<_>>()).await);
        for (name, why) in failures {
            let detail = format!("device {name}: {}", chain(&*why));
            errors.push(if why.is::<Deferred>() { deferred(detail) } else { failed(detail) });
        }
        Ok(errors)
    }

    /// Whether a listed device is missing in QEMU, or a USB filter now matches another host device. `false` if QEMU
    /// does not respond.
    pub(super) async fn lacks_device(&self, id: InstanceId) -> bool {
        let Ok(VmRecord { devices: Some(devices), usb, .. }) = self.host.vm_record(id) else { return false };
        let has_changed = |(name, filter): (String, UsbFilter)| {
            let attached = devices.plugged.iter().map(|attached| &attached.device).find(|device| device.name() == name);
            passthrough::find(&name, &Passthrough::Usb(filter)).ok().flatten() != attached.and_then(Device::of_host)
        };
        if usb.into_iter().any(has_changed) {
            return true;
        }
        let socket = self.directory(id).file("qmp.sock");
        let found = async { names(&mut Qmp::connect(&socket, LIST_TIMEOUT).await?).await };
        found.await.is_ok_and(|found| devices.plugged.iter().any(|attached| !found.contains(&attached.id())))
    }
}

/// The USB devices that a VM should have, by name.
pub(super) fn usb_filters(vm: &Vm) -> BTreeMap<String, UsbFilter> {
    let filters = vm.passthrough.iter().filter_map(|(name, hardware)| match hardware {
        Passthrough::Usb(filter) => Some((name.clone(), filter.clone())),
        Passthrough::Pci(_) | Passthrough::Gpu(_) => None,
    });
    filters.collect()
}

/// Returns the ids of the devices in QEMU.
async fn names(qmp: &mut Qmp) -> Result<BTreeSet<String>, QmpError> {
    let found = qmp.run(&QomList { path: "/machine/peripheral" }).await?;
    Ok(found.into_iter().map(|object| object.name).collect())
}

/// The devices of one running VM, and the means to change them.
struct Slots<'a> {
    runner: &'a dyn CommandRunner,
    directory: Directory,
    /// Files through which programs for new devices enter the VM's control groups.
    groups: Vec<PathBuf>,
    owner: Owner,
    qmp: Qmp,
    /// Deadline for the guest to release devices.
    deadline: Instant,
    record: VmRecord,
    devices: Devices,
}

impl Slots<'_> {
    /// Applies all possible changes. The devices named in `unknown` are configured but unavailable, and stay as they
    /// are.
    async fn change(&mut self, wanted: &[Device], unknown: &BTreeSet<&str>) -> Result<Failures, BoxError> {
        let mut failures = self.remove_leftovers().await?;
        self.devices.refused.retain(|(refused, _)| wanted.iter().any(|device| device.is_same(refused)));
        self.write()?;
        let is_stuck = |device: &Device| unknown.contains(device.name()) || failures.contains_key(device.name());
        let is_wanted = |attached: &Plugged| wanted.iter().any(|device| device.is_same(&attached.device));
        let stays = |attached: &Plugged| is_stuck(&attached.device) || is_wanted(attached);
        let (kept, old): (Vec<Plugged>, Vec<Plugged>) = self.devices.plugged.clone().into_iter().partition(stays);
        let is_new =
            |device: &&Device| !is_stuck(device) && !kept.iter().any(|attached| attached.device.is_same(device));
        let new: Vec<&Device> = wanted.iter().filter(is_new).collect();
        let stuck: Vec<&Plugged> = kept.iter().filter(|attached| is_stuck(&attached.device)).collect();
        let mut refused = Vec::new();
        for device in new {
            let replaced = match stuck.iter().find(|attached| attached.device.excludes(device)) {
                Some(attached) => Err(format!("device {} is still in its place", attached.device.name()).into()),
                None => self.replace(&old, device).await,
            };
            if let Err(why) = replaced {
                refused.push(device);
                failures.insert(device.name().to_owned(), why);
            }
        }
        for attached in &old {
            let stays = refused.iter().any(|new: &&Device| new.excludes(&attached.device));
            if !stays
                && self.devices.plugged.contains(attached)
                && let Err(why) = self.unplug(attached).await
            {
                failures.insert(attached.device.name().to_owned(), why);
            }
        }
        self.adjust_disks(wanted, &mut failures).await?;
        Ok(failures)
    }

    /// Plugs in a device. The `old` devices that conflict with it are unplugged first, and restored if it fails.
    async fn replace(&mut self, old: &[Plugged], device: &Device) -> Result<(), BoxError> {
        // Detect a missing bridge, the most common mistake, before the old device is unplugged.
        if let Device::Interface(interface) = device
            && let Some(bridge) = interface.bridge.as_ref().filter(|bridge| !interface_exists(bridge))
        {
            return Err(format!("this member has no bridge {bridge}").into());
        }
        if let Some(what) = device.built_in() {
            return Err(Deferred(format!("the VM gets {what} at its next start")).into());
        }
        let excluded =
            |attached: &&Plugged| attached.device.excludes(device) && self.devices.plugged.contains(attached);
        let old: Vec<&Plugged> = old.iter().filter(excluded).collect();
        if old.is_empty() {
            return self.plug(device).await;
        }
        if let Some((_, why)) = self.devices.refused.iter().find(|(refused, _)| refused.is_same(device)) {
            return Err(why.clone().into());
        }
        let mut gone = Vec::new();
        for attached in old {
            if let Err(why) = self.unplug(attached).await {
                self.restore(&gone).await;
                return Err(why);
            }
            gone.push(attached);
        }
        let Err(why) = self.plug(device).await else { return Ok(()) };
        let why = format!("{}; until its next start, the VM keeps the previous configuration", chain(&*why));
        self.devices.refused.push((device.clone(), why.clone()));
        self.restore(&gone).await;
        Err(why.into())
    }

    async fn restore(&mut self, gone: &[&Plugged]) {
        for attached in gone {
            if let Err(error) = self.plug(&attached.device).await {
                let device = attached.device.name();
                let error = chain(&*error);
                tracing::error!(device, error, "cannot restore a device of the running VM");
            }
        }
    }

    /// Removes what is left of devices that are missing in QEMU. Returns the reasons for failures.
    async fn remove_leftovers(&mut self) -> Result<Failures, BoxError> {
        let found = names(&mut self.qmp).await?;
        let is_gone = |attached: &&Plugged| !found.contains(&attached.id());
        let gone: Vec<Plugged> = self.devices.plugged.iter().filter(is_gone).cloned().collect();
        let mut failures = Failures::new();
        for attached in gone {
            if let Err(why) = self.unplug(&attached).await {
                failures.insert(attached.device.name().to_owned(), why);
            }
        }
        Ok(failures)
    }

    /// Plugs in a device. After a failure, removes the parts that were already created.
    async fn plug(&mut self, device: &Device) -> Result<(), BoxError> {
        let new = Plugged { place: self.devices.free_place(device), device: disks::as_plugged(device) };
        let deferred = |why: &str| Err(Deferred(format!("{why} at its next start")).into());
        if !self.devices.has_place(&new) {
            return deferred("all ports of the VM are in use: the device is added");
        }
        if self.devices.merges_memory && matches!(device, Device::FileSystem(_)) {
            return deferred("the VM was started with limits.memory.merge: the directory is added");
        }
        if self.devices.private_memory && matches!(device, Device::FileSystem(_)) {
            return deferred("the VM was started with private memory: the directory is added");
        }
        self.devices.plugged.push(new.clone());
        let made = match self.write() {
            Ok(()) => self.create_device(&new).await,
            Err(error) => Err(error),
        };
        if made.is_err()
            && let Err(error) = self.unplug(&new).await
        {
            // The next change retries the cleanup first.
            tracing::warn!(device = device.name(), error = chain(&*error), "cannot clean up after a device");
        }
        made?;
        // Immediately, as other devices may be slow. Failures are retried with the changes to all disks, and reported
        // then.
        self.adjust_disks(std::slice::from_ref(device), &mut Failures::new()).await
    }

    async fn create_device(&mut self, new: &Plugged) -> Result<(), BoxError> {
        match &new.device {
            Device::Interface(interface) => {
                interface.tap().create(self.runner, self.owner.user).await?;
                let mut netdev = json!({
                    "type": "tap", "id": new.backend(), "ifname": interface.host_name,
                    "script": "no", "downscript": "no",
                });
                if fs::exists(VHOST) && interface.bus == NicBus::Virtio {
                    let file = block_in_place(|| File::options().read(true).write(true).open(VHOST))?;
                    self.qmp.run_with(&Getfd { fdname: "vhost" }, Some(&file)).await?;
                    netdev["vhost"] = true.into();
                    netdev["vhostfd"] = "vhost".into();
                }
                self.qmp.run(&NetdevAdd { netdev }).await?;
                interface.tap().attach(self.runner).await?;
            }
            Device::Drive(drive) => {
                let file = drive.open()?;
                self.qmp.add_disk(&file, |filename| drive.node(filename)).await?;
            }
            Device::FileSystem(FileSystem { source, readonly, .. }) => {
                let directory = self.directory.path();
                let port = new.place;
                let readonly = *readonly;
                let user = self.owner.user;
                let server = Server { directory, groups: &self.groups, user, port, source, readonly };
                server.start(self.runner).await?;
                let address = json!({ "type": "unix", "data": { "path": virtiofs::socket(directory, port) } });
                let backend = json!({ "type": "socket", "data": { "addr": address, "server": false } });
                self.qmp.run(&ChardevAdd { id: new.backend(), backend }).await?;
            }
            Device::Pci(pci) => {
                passthrough::take(self.runner, &self.owner, HostDevice::Pci(pci.clone())).await?;
                let qemu = process_of(&self.directory).ok_or("QEMU's process is gone")?;
                passthrough::allow_locking(self.runner, qemu.pid).await?;
            }
            Device::Usb(usb) => {
                passthrough::take(self.runner, &self.owner, HostDevice::Usb(usb.clone())).await?;
                let file = block_in_place(|| File::options().read(true).write(true).open(usb.file()))?;
                let mut device = new.frontend();
                let opened_as = |name: String| {
                    device["hostdevice"] = name.into();
                    DeviceAdd { device }
                };
                return Ok(self.qmp.run_on(&file, opened_as).await.map(drop)?);
            }
        }
        disks::show(&mut self.qmp, new, &self.devices).await?;
        Ok(())
    }

    /// Unplugs a device, or removes what is left of it.
    async fn unplug(&mut self, attached: &Plugged) -> Result<(), BoxError> {
        if let Some(what) = attached.device.built_in() {
            return Err(Deferred(format!("the VM loses {what} at its next start")).into());
        }
        let limit = self.deadline.saturating_duration_since(Instant::now()).max(LAST_RELEASE_TIMEOUT);
        self.qmp.unplug(&attached.id(), limit).await?;
        if let Some((adapter, _)) = attached.adapter() {
            self.qmp.unplug(&adapter, limit).await?;
        }
        match &attached.device {
            Device::Interface(interface) => {
                self.qmp.remove(&NetdevDel { id: attached.backend() }).await?;
                interface.tap().remove(self.runner).await?;
            }
            Device::Drive(_) => self.qmp.remove(&BlockdevDel { node_name: attached.backend() }).await?,
            Device::FileSystem(_) => {
                // virtiofsd exits when its connection closes.
                self.qmp.remove(&ChardevRemove { id: attached.backend() }).await?;
                virtiofs::dismiss(self.directory.path(), attached.place);
            }
            Device::Pci(_) | Device::Usb(_) => {
                let others = self.devices.plugged.iter().filter(|other| *other != attached);
                let others: Vec<HostDevice> = others.filter_map(|other| other.device.of_host()).collect();
                passthrough::give_back(self.owner.id, &others).await?;
            }
        }
        self.devices.plugged.retain(|other| other != attached);
        self.write()
    }

    fn write(&self) -> Result<(), BoxError> {
        let record = VmRecord { devices: Some(self.devices.clone()), ..self.record.clone() };
        Ok(record.write(&self.directory)?)
    }
}

#[cfg(test)]
mod tests;
