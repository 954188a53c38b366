//! Hot-plugs disks, and changes the size and I/O limits of the disks that a running VM keeps.

use basalt_model::device::DiskLimits;
use basalt_model::keys::disk::{IO_BUS, IO_CACHE};
use basalt_runtime::BoxError;
use serde_json::json;

use super::{DeferredToNextStart, DeviceChanger, Failures};
use crate::hardware::{Device, Devices, Drive, Interface, PluggedDevice};
use crate::qmp::{BlockResize, BlockSetIoThrottle, DeviceAdd, Qmp, QmpError, QomSet};

/// Returns the settings that a device has right after it is hot-plugged. A disk has no I/O limits yet. They are
/// recorded only after they are applied, so that a crash cannot leave limits that are recorded but not in effect. A
/// network interface has one queue, because a running QEMU lacks the privileges to open more.
pub(super) fn as_hot_plugged(device: &Device) -> Device {
    match device {
        Device::Drive(drive) => Device::Drive(Drive { limits: DiskLimits::default(), ..drive.clone() }),
        Device::Interface(interface) => Device::Interface(Interface { extra_queue_count: 0, ..interface.clone() }),
        Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_) => device.clone(),
    }
}

/// Applies the I/O limits of a disk that a VM starts with. Does nothing for other devices.
pub(in crate::driver) async fn apply_initial_limits(qmp: &mut Qmp, plugged: &PluggedDevice) -> Result<(), QmpError> {
    match &plugged.device {
        Device::Drive(drive) if !drive.limits.is_unlimited() => {
            set_limits(qmp, plugged.disk_qom_path(), drive.limits).await
        }
        Device::Drive(_) | Device::Interface(_) | Device::FileSystem(_) | Device::Pci(_) | Device::Usb(_) => Ok(()),
    }
}

/// Adds the frontend of `plugged`, the device that the guest sees, to a running VM. `devices` describes that VM.
pub(super) async fn add_frontend(qmp: &mut Qmp, plugged: &PluggedDevice, devices: &Devices) -> Result<(), QmpError> {
    // A USB disk needs an adapter device, which is given by its QEMU id and its arguments.
    let adapter = plugged.usb_adapter();
    if let Some((_, device)) = &adapter {
        qmp.run(&DeviceAdd { device: device.clone() }).await?;
    }
    let mut device = plugged.frontend_arguments();
    devices.apply_disk_queue_count(&mut device);
    qmp.run(&DeviceAdd { device }).await?;
    if let Some((adapter_id, _)) = adapter {
        // Attach the adapter only now, so that the guest finds it with its disk.
        let path = format!("/machine/peripheral/{adapter_id}");
        qmp.run(&QomSet { path, property: "attached", value: true.into() }).await?;
    }
    Ok(())
}

async fn set_limits(qmp: &mut Qmp, qom_path: String, limits: DiskLimits) -> Result<(), QmpError> {
    // 0 means no limit. The combined limits for reading and writing are not used.
    let or_unlimited = |limit: Option<u64>| limit.unwrap_or_default();
    let limits = json!({
        "bps": 0, "bps_rd": or_unlimited(limits.read_bytes), "bps_wr": or_unlimited(limits.written_bytes),
        "iops": 0, "iops_rd": or_unlimited(limits.read_requests), "iops_wr": or_unlimited(limits.write_requests),
    });
    qmp.run(&BlockSetIoThrottle { id: qom_path, limits }).await.map(drop)
}

impl DeviceChanger<'_> {
    /// Notifies the guest of the sizes of disks that have grown, and applies new disk limits. Adds to `failures` the
    /// errors, and the settings that take effect only at the next start.
    pub(super) async fn adjust_disks(
        &mut self,
        desired_devices: &[Device],
        failures: &mut Failures,
    ) -> Result<(), BoxError> {
        for device in desired_devices {
            let Device::Drive(desired_drive) = device else { continue };
            let plugged = self.devices.plugged.iter_mut().find(|plugged| plugged.device.is_same(device));
            let Some(plugged) = plugged else { continue };
            let qom_path = plugged.disk_qom_path();
            let node_name = plugged.backend_id();
            let Device::Drive(drive) = &mut plugged.device else { continue };
            let previous_drive = drive.clone();
            let mut record_failure = |error: QmpError| {
                failures.entry(desired_drive.name.clone()).or_insert_with(|| error.into());
            };
            if desired_drive.size > drive.size && !drive.readonly {
                match self.qmp.run(&BlockResize { node_name, size: desired_drive.size }).await {
                    Ok(_) => drive.size = desired_drive.size,
                    Err(error) => record_failure(error),
                }
            }
            if desired_drive.limits != drive.limits {
                match set_limits(&mut self.qmp, qom_path, desired_drive.limits).await {
                    Ok(()) => drive.limits = desired_drive.limits,
                    Err(error) => record_failure(error),
                }
            }
            if desired_drive.io != drive.io {
                // The bus or the cache mode has changed. Defer that change, because it would briefly unplug the disk.
                let deferral = DeferredToNextStart(format!("{IO_BUS} and {IO_CACHE} change at its next start"));
                failures.entry(desired_drive.name.clone()).or_insert_with(|| deferral.into());
            }
            if *drive != previous_drive {
                // Updates the VM's record of its devices.
                self.write_vm_record()?;
            }
        }
        Ok(())
    }
}
