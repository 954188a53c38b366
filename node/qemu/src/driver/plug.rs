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

use basalt_driver::error::LIVE_UPDATE_STEP;
use basalt_driver::host::record::Directory;
use basalt_driver::host::{interface_exists, step_error};
use basalt_driver::{Error, GuestSpec, Vm};
use basalt_model::InstanceId;
use basalt_model::device::{NicBus, Passthrough, UsbFilter};
use basalt_runtime::{BoxError, CommandRunner, block_in_place, chain, fs};
use basalt_vm::process::process_of;
use basalt_vm::share;
use serde_json::json;

use super::vm_record::VmRecord;
use super::{QemuDriver, qmp_error};
use crate::hardware::{self, Device, Devices, FileSystem, PluggedDevice, VHOST_NET_PATH};
use crate::passthrough::{self, ClaimingVm, HostDevice};
use crate::qmp::{
    BlockdevDel, ChardevAdd, ChardevRemove, DeviceAdd, Getfd, NetdevAdd, NetdevDel, Qmp, QmpError, QomList,
};
use crate::virtiofs::{self, Server};

/// Total time for a guest to release all devices that are unplugged in one change. Clients wait for the result.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for each device once `RELEASE_TIMEOUT` has passed. Disks can be unplugged without the guest's cooperation.
const MIN_RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// Time limit for connecting to QEMU to list its devices. It serves one client at a time, and a change may take long.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for each failed change, by device name.
type Failures = BTreeMap<String, BoxError>;

/// The error of a change that applies only at the next start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct DeferredToNextStart(String);

impl QemuDriver {
    /// Gives a running VM the devices of a new configuration, and notifies it of disks that have grown. Returns why
    /// some devices have not changed.
    pub(super) async fn change_devices(&self, guest: &GuestSpec) -> Result<Vec<Error>, Error> {
        let id = guest.id;
        let record = VmRecord { usb: usb_filters(guest.vm()?), ..self.host.read_vm_record(id)? };
        if record.agent_cd().is_none() {
            share::write_cd(&*self.host.runner, guest).await?;
        }
        let mut desired = Vec::new();
        let mut unavailable = BTreeSet::new();
        let mut errors = Vec::new();
        let revision = record.devices.as_ref().map_or(0, |devices| devices.revision);
        for (name, device) in Device::list_for_guest(guest, revision) {
            let checked = async {
                let device = device?;
                self.check_mountable(id, &record, &device).await.map(|()| device)
            };
            match checked.await {
                Ok(device) => desired.push(device),
                Err(error) => {
                    unavailable.insert(name);
                    errors.push(error);
                }
            }
        }
        let change_error = |detail| Error::Step { id, doing: LIVE_UPDATE_STEP, detail, source: None };
        self.switch_layers_if_grown(id, &record, &desired).await.map_err(|why| change_error(chain(&*why)))?;
        let deferred_error = |detail| Error::Deferred { id, doing: LIVE_UPDATE_STEP, detail };
        let tpm = guest.vm()?.tpm.as_ref();
        errors.extend(record.devices.as_ref().and_then(|devices| devices.deferred_tpm_change(tpm)).map(deferred_error));
        let directories = self.unmount_removed_directories(guest, &record, &desired, &unavailable).await;
        let groups = if directories.is_empty() {
            Vec::new()
        } else {
            self.cgroup(id).create().map_err(step_error(id, LIVE_UPDATE_STEP))?
        };
        let runner = &*self.host.runner;
        let directory = self.directory(id);
        let owner = hardware::passthrough_owner(guest, &desired);
        let changed = match record.devices.clone() {
            Some(devices) => {
                let qmp = self.connect_qmp(id).await.map_err(qmp_error(id, LIVE_UPDATE_STEP))?;
                let deadline = Instant::now() + RELEASE_TIMEOUT;
                DeviceChanger {
                    runner,
                    directory,
                    cgroup_procs_files: groups,
                    owner,
                    qmp,
                    release_deadline: deadline,
                    record,
                    devices,
                }
                .apply_changes(&desired, &unavailable)
                .await
            }
            None => Err("the devices of the running VM are not recorded: restart it to apply the change".into()),
        };
        // Record the devices even after an error, because some of them may have changed.
        errors.extend(self.record_devices(id).await.err());
        let failures = changed.map_err(|why| change_error(chain(&*why)))?;
        let plugged = directories.into_iter().filter(|directory| !failures.contains_key(&directory.name));
        errors.extend(self.mount_directories(id, &plugged.collect::<Vec<_>>()).await);
        for (name, why) in failures {
            let detail = format!("device {name}: {}", chain(&*why));
            errors.push(if why.is::<DeferredToNextStart>() { deferred_error(detail) } else { change_error(detail) });
        }
        Ok(errors)
    }

    /// Whether a listed device is missing in QEMU, or a USB filter now matches another host device. `false` if QEMU
    /// does not respond.
    pub(super) async fn has_device_drift(&self, id: InstanceId) -> bool {
        let Ok(VmRecord { devices: Some(devices), usb, .. }) = self.host.read_vm_record(id) else { return false };
        let has_changed = |(name, filter): (String, UsbFilter)| {
            let attached = devices.plugged.iter().map(|attached| &attached.device).find(|device| device.name() == name);
            passthrough::find(&name, &Passthrough::Usb(filter)).ok().flatten()
                != attached.and_then(Device::as_host_device)
        };
        if usb.into_iter().any(has_changed) {
            return true;
        }
        let socket = self.directory(id).file("qmp.sock");
        let ids_in_qemu = async { list_device_ids(&mut Qmp::connect(&socket, LIST_TIMEOUT).await?).await };
        ids_in_qemu
            .await
            .is_ok_and(|ids_in_qemu| devices.plugged.iter().any(|attached| !ids_in_qemu.contains(&attached.id())))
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
async fn list_device_ids(qmp: &mut Qmp) -> Result<BTreeSet<String>, QmpError> {
    let objects = qmp.run(&QomList { path: "/machine/peripheral" }).await?;
    Ok(objects.into_iter().map(|object| object.name).collect())
}

/// The devices of one running VM, and the means to change them.
struct DeviceChanger<'a> {
    runner: &'a dyn CommandRunner,
    directory: Directory,
    /// Files through which programs for new devices enter the VM's control groups.
    cgroup_procs_files: Vec<PathBuf>,
    owner: ClaimingVm,
    qmp: Qmp,
    /// Deadline for the guest to release devices.
    release_deadline: Instant,
    record: VmRecord,
    devices: Devices,
}

impl DeviceChanger<'_> {
    /// Applies all possible changes. The devices named in `unavailable` are configured but unusable, and stay as they
    /// are.
    async fn apply_changes(&mut self, desired: &[Device], unavailable: &BTreeSet<&str>) -> Result<Failures, BoxError> {
        let mut failures = self.remove_leftovers().await?;
        self.devices.refused.retain(|(refused, _)| desired.iter().any(|device| device.is_same(refused)));
        self.write()?;
        let is_stuck = |device: &Device| unavailable.contains(device.name()) || failures.contains_key(device.name());
        let is_desired = |attached: &PluggedDevice| desired.iter().any(|device| device.is_same(&attached.device));
        let stays = |attached: &PluggedDevice| is_stuck(&attached.device) || is_desired(attached);
        let (kept, obsolete): (Vec<PluggedDevice>, Vec<PluggedDevice>) =
            self.devices.plugged.clone().into_iter().partition(stays);
        let is_new =
            |device: &&Device| !is_stuck(device) && !kept.iter().any(|attached| attached.device.is_same(device));
        let added: Vec<&Device> = desired.iter().filter(is_new).collect();
        let stuck: Vec<&PluggedDevice> = kept.iter().filter(|attached| is_stuck(&attached.device)).collect();
        let mut refused = Vec::new();
        for device in added {
            let replaced = match stuck.iter().find(|attached| attached.device.conflicts_with(device)) {
                Some(attached) => Err(format!("device {} is still in its place", attached.device.name()).into()),
                None => self.replace(&obsolete, device).await,
            };
            if let Err(why) = replaced {
                refused.push(device);
                failures.insert(device.name().to_owned(), why);
            }
        }
        for attached in &obsolete {
            let stays = refused.iter().any(|added: &&Device| added.conflicts_with(&attached.device));
            if !stays
                && self.devices.plugged.contains(attached)
                && let Err(why) = self.unplug(attached).await
            {
                failures.insert(attached.device.name().to_owned(), why);
            }
        }
        self.adjust_disks(desired, &mut failures).await?;
        Ok(failures)
    }

    /// Plugs in a device. The `obsolete` devices that conflict with it are unplugged first, and restored if it fails.
    async fn replace(&mut self, obsolete: &[PluggedDevice], device: &Device) -> Result<(), BoxError> {
        // Detect a missing bridge, the most common mistake, before the old device is unplugged.
        if let Device::Interface(interface) = device
            && let Some(bridge) = interface.bridge.as_ref().filter(|bridge| !interface_exists(bridge))
        {
            return Err(format!("this member has no bridge {bridge}").into());
        }
        if let Some(description) = device.describe_if_not_hotpluggable() {
            return Err(DeferredToNextStart(format!("the VM gets {description} at its next start")).into());
        }
        let conflicts = |attached: &&PluggedDevice| {
            attached.device.conflicts_with(device) && self.devices.plugged.contains(attached)
        };
        let obsolete: Vec<&PluggedDevice> = obsolete.iter().filter(conflicts).collect();
        if obsolete.is_empty() {
            return self.plug(device).await;
        }
        if let Some((_, why)) = self.devices.refused.iter().find(|(refused, _)| refused.is_same(device)) {
            return Err(why.clone().into());
        }
        let mut unplugged = Vec::new();
        for attached in obsolete {
            if let Err(why) = self.unplug(attached).await {
                self.plug_again(&unplugged).await;
                return Err(why);
            }
            unplugged.push(attached);
        }
        let Err(why) = self.plug(device).await else { return Ok(()) };
        let why = format!("{}; until its next start, the VM keeps the previous configuration", chain(&*why));
        self.devices.refused.push((device.clone(), why.clone()));
        self.plug_again(&unplugged).await;
        Err(why.into())
    }

    async fn plug_again(&mut self, unplugged: &[&PluggedDevice]) {
        for attached in unplugged {
            if let Err(error) = self.plug(&attached.device).await {
                let device = attached.device.name();
                let error = chain(&*error);
                tracing::error!(device, error, "cannot restore a device of the running VM");
            }
        }
    }

    /// Removes what is left of devices that are missing in QEMU. Returns the reasons for failures.
    async fn remove_leftovers(&mut self) -> Result<Failures, BoxError> {
        let ids_in_qemu = list_device_ids(&mut self.qmp).await?;
        let is_gone = |attached: &&PluggedDevice| !ids_in_qemu.contains(&attached.id());
        let gone: Vec<PluggedDevice> = self.devices.plugged.iter().filter(is_gone).cloned().collect();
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
        let new =
            PluggedDevice { place: self.devices.first_free_position(device), device: disks::as_hot_plugged(device) };
        let deferred = |why: &str| Err(DeferredToNextStart(format!("{why} at its next start")).into());
        if !self.devices.has_position(&new) {
            return deferred("all ports of the VM are in use: the device is added");
        }
        if self.devices.merges_memory && matches!(device, Device::FileSystem(_)) {
            return deferred("the VM was started with limits.memory.merge: the directory is added");
        }
        if self.devices.private_memory && matches!(device, Device::FileSystem(_)) {
            return deferred("the VM was started with private memory: the directory is added");
        }
        self.devices.plugged.push(new.clone());
        let create_result = match self.write() {
            Ok(()) => self.create_device(&new).await,
            Err(error) => Err(error),
        };
        if create_result.is_err()
            && let Err(error) = self.unplug(&new).await
        {
            // The next change retries the cleanup first.
            tracing::warn!(device = device.name(), error = chain(&*error), "cannot clean up after a device");
        }
        create_result?;
        // Immediately, as other devices may be slow. Failures are retried with the changes to all disks, and reported
        // then.
        self.adjust_disks(std::slice::from_ref(device), &mut Failures::new()).await
    }

    async fn create_device(&mut self, new: &PluggedDevice) -> Result<(), BoxError> {
        match &new.device {
            Device::Interface(interface) => {
                interface.tap().create(self.runner, self.owner.user).await?;
                let mut netdev = json!({
                    "type": "tap", "id": new.backend_id(), "ifname": interface.host_name,
                    "script": "no", "downscript": "no",
                });
                if fs::exists(VHOST_NET_PATH) && interface.bus == NicBus::Virtio {
                    let file = block_in_place(|| File::options().read(true).write(true).open(VHOST_NET_PATH))?;
                    self.qmp.run_with_descriptor(&Getfd { fdname: "vhost" }, Some(&file)).await?;
                    netdev["vhost"] = true.into();
                    netdev["vhostfd"] = "vhost".into();
                }
                self.qmp.run(&NetdevAdd { netdev }).await?;
                interface.tap().attach(self.runner).await?;
            }
            Device::Drive(drive) => {
                let file = drive.open()?;
                self.qmp.add_disk(&file, |filename| drive.block_node(filename)).await?;
            }
            Device::FileSystem(FileSystem { source, readonly, .. }) => {
                let directory = self.directory.path();
                let port = new.place;
                let readonly = *readonly;
                let user = self.owner.user;
                let server =
                    Server { directory, cgroup_procs_files: &self.cgroup_procs_files, user, port, source, readonly };
                server.start(self.runner).await?;
                let address = json!({ "type": "unix", "data": { "path": virtiofs::socket_path(directory, port) } });
                let backend = json!({ "type": "socket", "data": { "addr": address, "server": false } });
                self.qmp.run(&ChardevAdd { id: new.backend_id(), backend }).await?;
            }
            Device::Pci(pci) => {
                passthrough::take_from_host(self.runner, &self.owner, HostDevice::Pci(pci.clone())).await?;
                let qemu = process_of(&self.directory).ok_or("QEMU's process is gone")?;
                passthrough::allow_memory_locking(self.runner, qemu.pid).await?;
            }
            Device::Usb(usb) => {
                passthrough::take_from_host(self.runner, &self.owner, HostDevice::Usb(usb.clone())).await?;
                let file = block_in_place(|| File::options().read(true).write(true).open(usb.device_file()))?;
                let mut device = new.frontend_arguments();
                let opened_as = |name: String| {
                    device["hostdevice"] = name.into();
                    DeviceAdd { device }
                };
                return Ok(self.qmp.run_with_fdset(&file, opened_as).await.map(drop)?);
            }
        }
        disks::add_frontend(&mut self.qmp, new, &self.devices).await?;
        Ok(())
    }

    /// Unplugs a device, or removes what is left of it.
    async fn unplug(&mut self, attached: &PluggedDevice) -> Result<(), BoxError> {
        if let Some(description) = attached.device.describe_if_not_hotpluggable() {
            return Err(DeferredToNextStart(format!("the VM loses {description} at its next start")).into());
        }
        let limit = self.release_deadline.saturating_duration_since(Instant::now()).max(MIN_RELEASE_TIMEOUT);
        self.qmp.unplug(&attached.id(), limit).await?;
        if let Some((adapter, _)) = attached.usb_adapter() {
            self.qmp.unplug(&adapter, limit).await?;
        }
        match &attached.device {
            Device::Interface(interface) => {
                self.qmp.run_removal(&NetdevDel { id: attached.backend_id() }).await?;
                interface.tap().remove(self.runner).await?;
            }
            Device::Drive(_) => self.qmp.run_removal(&BlockdevDel { node_name: attached.backend_id() }).await?,
            Device::FileSystem(_) => {
                // virtiofsd exits when its connection closes.
                self.qmp.run_removal(&ChardevRemove { id: attached.backend_id() }).await?;
                virtiofs::stop_unconnected_server(self.directory.path(), attached.place);
            }
            Device::Pci(_) | Device::Usb(_) => {
                let others = self.devices.plugged.iter().filter(|other| *other != attached);
                let others: Vec<HostDevice> = others.filter_map(|other| other.device.as_host_device()).collect();
                passthrough::return_to_host(self.owner.id, &others).await?;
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
