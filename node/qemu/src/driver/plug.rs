//! Plugging devices into a running VM, and unplugging them.
//!
//! The VM's record, `machine.json`, lists each device from before it is plugged in until all its parts are removed.
//! After a crash, or when a guest releases a device too late, a listed device may be missing in QEMU. The VM then does
//! not match its configuration, and the next change first removes the remaining parts of that device.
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
use basalt_runtime::{BoxError, CommandRunner, block_in_place, error_chain, fs};
use basalt_vm::process::process_from_pid_file;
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
/// Time limit for connecting to QEMU to list its devices. The QMP socket serves one client at a time, and a change of
/// devices may occupy it for long.
const LIST_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason for each failed change, by device name.
type Failures = BTreeMap<String, BoxError>;

/// The error of a change that applies only at the next start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct DeferredToNextStart(String);

impl QemuDriver {
    /// Gives a running VM the devices of a new configuration, and notifies it of disks that have grown. Returns an
    /// error for each device that could not be changed.
    pub(super) async fn change_devices(&self, guest: &GuestSpec) -> Result<Vec<Error>, Error> {
        let id = guest.id;
        let record = VmRecord { usb_filters: usb_filters(guest.vm()?), ..self.host.read_vm_record(id)? };
        // The image of the CD with the guest agent may be rewritten only while it is not plugged into the VM.
        if record.agent_cd().is_none() {
            share::write_cd(&*self.host.runner, guest).await?;
        }
        let mut desired_devices = Vec::new();
        let mut unavailable_names = BTreeSet::new();
        let mut errors = Vec::new();
        // The version of the VM's hardware layout.
        let revision = record.devices.as_ref().map_or(0, |devices| devices.hardware_revision);
        for (name, device) in Device::list_for_guest(guest, revision) {
            let device_check = async {
                let device = device?;
                self.check_mountable(id, &record, &device).await.map(|()| device)
            };
            match device_check.await {
                Ok(device) => desired_devices.push(device),
                Err(error) => {
                    unavailable_names.insert(name);
                    errors.push(error);
                }
            }
        }
        let change_error = |detail| Error::StepFailed { id, action: LIVE_UPDATE_STEP, detail, source: None };
        // A root disk that is a chain of qcow2 layers grows by getting a new, larger top layer. QEMU must switch to
        // that layer before it resizes the disk. Otherwise it would grow a lower layer, which must never change.
        self.switch_layers_if_grown(id, &record, &desired_devices)
            .await
            .map_err(|cause| change_error(error_chain(&*cause)))?;
        let deferred_error = |detail| Error::DeferredToNextStart { id, action: LIVE_UPDATE_STEP, detail };
        let tpm = guest.vm()?.tpm_device.as_ref();
        errors.extend(record.devices.as_ref().and_then(|devices| devices.deferred_tpm_change(tpm)).map(deferred_error));
        // The call returns the host directories that the guest should have mounted, not the removed ones.
        let directories = self.unmount_removed_directories(guest, &record, &desired_devices, &unavailable_names).await;
        let cgroup_procs_files = if directories.is_empty() {
            Vec::new()
        } else {
            self.cgroup(id).create().map_err(step_error(id, LIVE_UPDATE_STEP))?
        };
        let runner = &*self.host.runner;
        let directory = self.directory(id);
        let claiming_vm = hardware::claiming_vm_for(guest, &desired_devices);
        let change_result = match record.devices.clone() {
            Some(devices) => {
                let qmp = self.connect_qmp(id).await.map_err(qmp_error(id, LIVE_UPDATE_STEP))?;
                let release_deadline = Instant::now() + RELEASE_TIMEOUT;
                DeviceChanger {
                    runner,
                    directory,
                    cgroup_procs_files,
                    claiming_vm,
                    qmp,
                    release_deadline,
                    record,
                    devices,
                }
                .apply_changes(&desired_devices, &unavailable_names)
                .await
            }
            None => Err("the devices of the running VM are not recorded: restart it to apply the change".into()),
        };
        // Record the devices even after an error, because some of them may have changed.
        errors.extend(self.record_devices(id).await.err());
        let failures = change_result.map_err(|cause| change_error(error_chain(&*cause)))?;
        let plugged_directories = directories.into_iter().filter(|directory| !failures.contains_key(&directory.name));
        errors.extend(self.mount_directories(id, &plugged_directories.collect::<Vec<_>>()).await);
        for (name, cause) in failures {
            let detail = format!("device {name}: {}", error_chain(&*cause));
            errors.push(if cause.is::<DeferredToNextStart>() { deferred_error(detail) } else { change_error(detail) });
        }
        Ok(errors)
    }

    /// Whether a listed device is missing in QEMU, or a USB filter now matches another host device. `false` if QEMU
    /// does not respond.
    pub(super) async fn has_device_drift(&self, id: InstanceId) -> bool {
        let Ok(VmRecord { devices: Some(devices), usb_filters: usb, .. }) = self.host.read_vm_record(id) else {
            return false;
        };
        let has_changed = |(name, filter): (String, UsbFilter)| {
            let plugged_device =
                devices.plugged.iter().map(|plugged| &plugged.device).find(|device| device.name() == name);
            passthrough::find(&name, &Passthrough::Usb(filter)).ok().flatten()
                != plugged_device.and_then(Device::as_host_device)
        };
        if usb.into_iter().any(has_changed) {
            return true;
        }
        let socket = self.directory(id).file("qmp.sock");
        let query = async { list_device_ids(&mut Qmp::connect(&socket, LIST_TIMEOUT).await?).await };
        query.await.is_ok_and(|ids_in_qemu| devices.plugged.iter().any(|plugged| !ids_in_qemu.contains(&plugged.id())))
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

/// Plugs and unplugs the devices of one running VM, and keeps its record up to date.
struct DeviceChanger<'a> {
    runner: &'a dyn CommandRunner,
    directory: Directory,
    /// The `cgroup.procs` files through which the helper programs of new devices join the VM's control groups.
    cgroup_procs_files: Vec<PathBuf>,
    /// The VM on whose behalf PCI and USB devices are taken from the host, and the user that its QEMU runs as.
    claiming_vm: ClaimingVm,
    qmp: Qmp,
    /// Deadline for the guest to release devices.
    release_deadline: Instant,
    record: VmRecord,
    /// The VM's current devices. Its list `refused_replacements` has the replacements that QEMU refused to hot-plug.
    devices: Devices,
}

impl DeviceChanger<'_> {
    /// Applies all possible changes. The devices in `unavailable_names` are configured but unusable, and stay as they
    /// are.
    async fn apply_changes(
        &mut self,
        desired_devices: &[Device],
        unavailable_names: &BTreeSet<&str>,
    ) -> Result<Failures, BoxError> {
        let mut failures = self.remove_leftovers().await?;
        self.devices
            .refused_replacements
            .retain(|(refused_device, _)| desired_devices.iter().any(|device| device.is_same(refused_device)));
        self.write_vm_record()?;
        let is_stuck =
            |device: &Device| unavailable_names.contains(device.name()) || failures.contains_key(device.name());
        let is_desired = |plugged: &PluggedDevice| desired_devices.iter().any(|device| device.is_same(&plugged.device));
        let should_keep = |plugged: &PluggedDevice| is_stuck(&plugged.device) || is_desired(plugged);
        let (retained_devices, obsolete_devices): (Vec<PluggedDevice>, Vec<PluggedDevice>) =
            self.devices.plugged.clone().into_iter().partition(should_keep);
        let is_new = |device: &&Device| {
            !is_stuck(device) && !retained_devices.iter().any(|plugged| plugged.device.is_same(device))
        };
        let new_devices: Vec<&Device> = desired_devices.iter().filter(is_new).collect();
        let stuck_devices: Vec<&PluggedDevice> =
            retained_devices.iter().filter(|plugged| is_stuck(&plugged.device)).collect();
        let mut failed_devices = Vec::new();
        for device in new_devices {
            let replace_result = match stuck_devices.iter().find(|plugged| plugged.device.conflicts_with(device)) {
                Some(plugged) => Err(format!("device {} is still in its place", plugged.device.name()).into()),
                None => self.replace(&obsolete_devices, device).await,
            };
            if let Err(error) = replace_result {
                failed_devices.push(device);
                failures.insert(device.name().to_owned(), error);
            }
        }
        for plugged in &obsolete_devices {
            let has_failed_replacement =
                failed_devices.iter().any(|failed_device: &&Device| failed_device.conflicts_with(&plugged.device));
            if !has_failed_replacement
                && self.devices.plugged.contains(plugged)
                && let Err(error) = self.unplug(plugged).await
            {
                failures.insert(plugged.device.name().to_owned(), error);
            }
        }
        self.adjust_disks(desired_devices, &mut failures).await?;
        Ok(failures)
    }

    /// Plugs in a device. Those of `obsolete_devices` that conflict with it are unplugged first, and restored if it
    /// fails.
    async fn replace(&mut self, obsolete_devices: &[PluggedDevice], device: &Device) -> Result<(), BoxError> {
        // Detect a missing bridge, the most common mistake, before the old device is unplugged.
        if let Device::Interface(interface) = device
            && let Some(bridge) = interface.bridge.as_ref().filter(|bridge| !interface_exists(bridge))
        {
            return Err(format!("this member has no bridge {bridge}").into());
        }
        if let Some(description) = device.describe_if_not_hotpluggable() {
            return Err(DeferredToNextStart(format!("the VM gets {description} at its next start")).into());
        }
        let is_conflicting =
            |plugged: &&PluggedDevice| plugged.device.conflicts_with(device) && self.devices.plugged.contains(plugged);
        let obsolete_devices: Vec<&PluggedDevice> = obsolete_devices.iter().filter(is_conflicting).collect();
        if obsolete_devices.is_empty() {
            return self.plug(device).await;
        }
        if let Some((_, reason)) =
            self.devices.refused_replacements.iter().find(|(refused_device, _)| refused_device.is_same(device))
        {
            return Err(reason.clone().into());
        }
        let mut unplugged_devices = Vec::new();
        for plugged in obsolete_devices {
            if let Err(reason) = self.unplug(plugged).await {
                self.restore_devices(&unplugged_devices).await;
                return Err(reason);
            }
            unplugged_devices.push(plugged);
        }
        let Err(reason) = self.plug(device).await else { return Ok(()) };
        let reason =
            format!("{}; until its next start, the VM keeps the previous configuration", error_chain(&*reason));
        self.devices.refused_replacements.push((device.clone(), reason.clone()));
        self.restore_devices(&unplugged_devices).await;
        Err(reason.into())
    }

    async fn restore_devices(&mut self, unplugged_devices: &[&PluggedDevice]) {
        for plugged in unplugged_devices {
            if let Err(error) = self.plug(&plugged.device).await {
                let device = plugged.device.name();
                let error = error_chain(&*error);
                tracing::error!(device, error, "cannot restore a device of the running VM");
            }
        }
    }

    /// Removes what is left of devices that are missing in QEMU. Returns the reasons for failures.
    async fn remove_leftovers(&mut self) -> Result<Failures, BoxError> {
        let ids_in_qemu = list_device_ids(&mut self.qmp).await?;
        let is_missing = |plugged: &&PluggedDevice| !ids_in_qemu.contains(&plugged.id());
        let missing_devices: Vec<PluggedDevice> = self.devices.plugged.iter().filter(is_missing).cloned().collect();
        let mut failures = Failures::new();
        for plugged in missing_devices {
            if let Err(error) = self.unplug(&plugged).await {
                failures.insert(plugged.device.name().to_owned(), error);
            }
        }
        Ok(failures)
    }

    /// Plugs in a device. After a failure, removes the parts that were already created.
    async fn plug(&mut self, device: &Device) -> Result<(), BoxError> {
        let new_device =
            PluggedDevice { position: self.devices.first_free_position(device), device: disks::as_hot_plugged(device) };
        let defer = |reason: &str| Err(DeferredToNextStart(format!("{reason} at its next start")).into());
        if !self.devices.has_position(&new_device) {
            return defer("all ports of the VM are in use: the device is added");
        }
        // virtiofsd, which serves a host directory, needs the VM's memory to be a shared mapping. Memory that the
        // kernel may merge (KSM) is a private mapping too.
        if self.devices.merges_memory && matches!(device, Device::FileSystem(_)) {
            return defer("the VM was started with limits.memory.merge: the directory is added");
        }
        if self.devices.private_memory && matches!(device, Device::FileSystem(_)) {
            return defer("the VM was started with private memory: the directory is added");
        }
        self.devices.plugged.push(new_device.clone());
        let create_result = match self.write_vm_record() {
            Ok(()) => self.create_device(&new_device).await,
            Err(error) => Err(error),
        };
        if create_result.is_err()
            && let Err(error) = self.unplug(&new_device).await
        {
            // The next change retries the cleanup first.
            tracing::warn!(device = device.name(), error = error_chain(&*error), "cannot clean up after a device");
        }
        create_result?;
        // Apply a disk's I/O limits immediately, because changing the remaining devices may take long. A failure is
        // ignored here: `apply_changes` adjusts all disks again at its end, and reports the failures.
        self.adjust_disks(std::slice::from_ref(device), &mut Failures::new()).await
    }

    async fn create_device(&mut self, new_device: &PluggedDevice) -> Result<(), BoxError> {
        match &new_device.device {
            Device::Interface(interface) => {
                interface.tap().create(self.runner, self.claiming_vm.qemu_uid).await?;
                let mut netdev = json!({
                    "type": "tap", "id": new_device.backend_id(), "ifname": interface.host_interface_name,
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
                self.qmp.add_block_node(&file, |filename| drive.block_node(filename)).await?;
            }
            Device::FileSystem(FileSystem { source, readonly, .. }) => {
                let directory = self.directory.path();
                let port = new_device.position;
                let readonly = *readonly;
                let user = self.claiming_vm.qemu_uid;
                let server = Server {
                    runtime_directory: directory,
                    cgroup_procs_files: &self.cgroup_procs_files,
                    qemu_uid: user,
                    pcie_port: port,
                    source,
                    readonly,
                };
                server.start(self.runner).await?;
                let address = json!({ "type": "unix", "data": { "path": virtiofs::socket_path(directory, port) } });
                let backend = json!({ "type": "socket", "data": { "addr": address, "server": false } });
                self.qmp.run(&ChardevAdd { id: new_device.backend_id(), backend }).await?;
            }
            Device::Pci(pci) => {
                passthrough::take_from_host(self.runner, &self.claiming_vm, HostDevice::Pci(pci.clone())).await?;
                let qemu = process_from_pid_file(&self.directory).ok_or("QEMU's process is gone")?;
                passthrough::allow_memory_locking(self.runner, qemu.pid).await?;
            }
            Device::Usb(usb) => {
                passthrough::take_from_host(self.runner, &self.claiming_vm, HostDevice::Usb(usb.clone())).await?;
                let file = block_in_place(|| File::options().read(true).write(true).open(usb.device_file()))?;
                let mut device = new_device.frontend_arguments();
                let build_command = |name: String| {
                    device["hostdevice"] = name.into();
                    DeviceAdd { device }
                };
                return Ok(self.qmp.run_with_fdset(&file, build_command).await.map(drop)?);
            }
        }
        disks::add_frontend(&mut self.qmp, new_device, &self.devices).await?;
        Ok(())
    }

    /// Unplugs a device, or removes what is left of it.
    async fn unplug(&mut self, plugged: &PluggedDevice) -> Result<(), BoxError> {
        if let Some(description) = plugged.device.describe_if_not_hotpluggable() {
            return Err(DeferredToNextStart(format!("the VM loses {description} at its next start")).into());
        }
        let time_limit = self.release_deadline.saturating_duration_since(Instant::now()).max(MIN_RELEASE_TIMEOUT);
        self.qmp.unplug(&plugged.id(), time_limit).await?;
        if let Some((adapter, _)) = plugged.usb_adapter() {
            self.qmp.unplug(&adapter, time_limit).await?;
        }
        match &plugged.device {
            Device::Interface(interface) => {
                self.qmp.run_removal(&NetdevDel { id: plugged.backend_id() }).await?;
                interface.tap().remove(self.runner).await?;
            }
            Device::Drive(_) => self.qmp.run_removal(&BlockdevDel { node_name: plugged.backend_id() }).await?,
            Device::FileSystem(_) => {
                // virtiofsd exits when its connection closes.
                self.qmp.run_removal(&ChardevRemove { id: plugged.backend_id() }).await?;
                virtiofs::stop_unconnected_server(self.directory.path(), plugged.position);
            }
            Device::Pci(_) | Device::Usb(_) => {
                let other_devices = self.devices.plugged.iter().filter(|other| *other != plugged);
                let other_devices: Vec<HostDevice> =
                    other_devices.filter_map(|other| other.device.as_host_device()).collect();
                passthrough::return_to_host(self.claiming_vm.id, &other_devices).await?;
            }
        }
        self.devices.plugged.retain(|other| other != plugged);
        self.write_vm_record()
    }

    /// Writes the VM's record with the current devices.
    fn write_vm_record(&self) -> Result<(), BoxError> {
        let record = VmRecord { devices: Some(self.devices.clone()), ..self.record.clone() };
        Ok(record.write(&self.directory)?)
    }
}

#[cfg(test)]
mod tests;
