//! Devices of an instance, converted to the form its engine takes. Each device type has its own file.
//!
//! A device of type `disk` is the root disk, a storage volume, a mount (a host path that appears at a path in the
//! guest), or a drive (a virtual block device of a VM).

mod disk;
mod file;
pub(super) mod nic;
// Checks that the host paths and interfaces behind devices exist.
mod source;
pub(super) mod volume;

use basalt_driver::{DeviceFile, Disk, Nic, Proxy};
use basalt_model::StateView;
use basalt_model::device::Device;
use basalt_model::instance::{Ability, Instance};
use basalt_model::restriction::check_vms_may_mount_host_directories;
use basalt_step::StepError;

use crate::Context;
use crate::volatile::VolatileChanges;
pub(super) use source::{check as check_sources, check_interfaces};

/// Devices of a guest, without its root disk.
#[derive(Debug, Default)]
pub(super) struct GuestDevices {
    pub(super) nics: Vec<Nic>,
    pub(super) disks: Vec<Disk>,
    pub(super) device_files: Vec<DeviceFile>,
    pub(super) proxies: Vec<Proxy>,
    /// Attached file system volumes.
    pub(super) volumes: Vec<volume::FilesystemVolume>,
    pub(super) missing_devices: MissingDevices,
}

/// The name of each device that this host cannot provide, with the reason.
pub(super) type MissingDevices = Vec<(String, StepError)>;

/// Builds the devices of an instance. Containers and VMs share profiles, so a profile's device that the engine does not
/// support is skipped, as in Incus; such a device of the instance itself is an error. `volatile_changes` collects the
/// values, such as interface names, to be recorded in the instance's `volatile.*` keys.
///
/// If the instance `is_running`, an interface may not take the generated name of another interface. In addition, an
/// optional volume whose pool does not respond counts as missing instead of being skipped, which would detach it.
pub(super) async fn build(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    volatile_changes: &mut VolatileChanges<'_>,
    is_running: bool,
) -> Result<GuestDevices, StepError> {
    let mut guest_devices = GuestDevices::default();
    let allowed_directories = view.allowed_disk_paths(&instance.project);
    let supports_mounts = instance.spec.default_engine().abilities().contains(&Ability::Mounts);
    let mut devices = view.parsed_devices(&instance.project, &instance.spec);
    if is_running {
        guest_devices.missing_devices = nic::remove_name_conflicts(&mut devices, instance);
    }
    let mut interface_names = nic::assign_guest_names(&devices, volatile_changes);
    for (name, device) in devices {
        let is_instance_device = instance.spec.devices.contains_key(&name);
        let device = match device {
            // A VM gets a mount as a drive if its source is a block device or a disk image. The host shares any other
            // source with the VM through virtiofs.
            Device::Mount(mount) if !supports_mounts => match disk::mount_as_drive(&mount, is_instance_device) {
                Some(drive) => Device::Drive(drive),
                None if is_instance_device => {
                    let permission = check_vms_may_mount_host_directories(view, &instance.project);
                    permission.map_err(|reason| StepError::Refused(format!("device {name}: {reason}")))?;
                    Device::Mount(mount)
                }
                // Skip a profile's directory: a VM that shares the profile with containers must not depend on
                // virtiofsd.
                None => continue,
            },
            other => other,
        };
        if let Err(error) = device.check_engine(instance.spec.default_engine()) {
            if is_instance_device {
                return Err(StepError::Refused(format!("device {name}: {error}")));
            }
            tracing::warn!(instance = %instance.name, device = name, %error, "skipping a device from a profile");
            continue;
        }
        let add_result = match &device {
            Device::Mount(mount) if supports_mounts && disk::is_block_device(&mount.source).await => {
                Err(StepError::Refused(format!(
                    "device {name}: source: {} is a block device, which a container cannot mount: mount it on the host \
                     and use that directory, or pass it on as a device of type unix-block",
                    mount.source
                )))
            }
            Device::Mount(mount) => disk::build_mount(&name, mount, allowed_directories.as_deref())
                .map(|disk| guest_devices.disks.extend(disk)),
            // The cloud-init drive needs values that are not recorded yet, so `instance::spec::cloud_init` builds it.
            Device::Drive(drive) if drive.is_for_cloud_init() => Ok(()),
            // The engine creates the guest agent's drive.
            Device::Drive(drive) if drive.is_guest_agent_disk() => Ok(()),
            Device::Drive(drive) => disk::build_drive(&name, drive, allowed_directories.as_deref())
                .map(|disk| guest_devices.disks.extend(disk)),
            Device::Volume(disk) => {
                volume::build(ctx, view, instance, &name, disk, is_running).await.map(|volume_disk| {
                    let (disk, filesystem_volume) = volume_disk.unzip();
                    guest_devices.disks.extend(disk);
                    guest_devices.volumes.extend(filesystem_volume.flatten());
                })
            }
            Device::Nic(nic) => {
                let name_in_guest = interface_names.remove(&name).unwrap_or_else(|| name.clone());
                nic::build(ctx, view, &name, nic, name_in_guest, volatile_changes)
                    .await
                    .map(|nic| guest_devices.nics.push(nic))
            }
            Device::Unix(file) => file::build(&name, file).map(|file| guest_devices.device_files.extend(file)),
            // NAT proxies are rules in the host's firewall: see `network::proxies`.
            Device::Proxy(proxy) if proxy.nat => Ok(()),
            Device::Proxy(proxy) => {
                guest_devices.proxies.push(Proxy { device: name.clone(), settings: proxy.clone() });
                Ok(())
            }
            // The root disk, the TPM and passthrough devices are set in other parts of the guest's spec.
            Device::Root(_) | Device::Tpm | Device::Passthrough(_) | Device::None => Ok(()),
        };
        guest_devices.missing_devices.extend(add_result.err().map(|error| (name, error)));
    }
    Ok(guest_devices)
}

#[cfg(test)]
mod tests {
    use basalt_model::ClusterState;
    use basalt_model::instance::Kind;
    use basalt_model::pool::{Pool, PoolKind};
    use basalt_model::testing::{self, map};

    #[test]
    fn a_pool_of_directories_limits_only_disks_of_vms() {
        let mut state = ClusterState::default();
        let mut instance = testing::instance("c1");
        let root = map(&[("type", "disk"), ("path", "/"), ("pool", "p"), ("size", "1GiB")]);
        instance.spec.devices.insert("root".into(), root);
        for (pool, kind, size) in [
            (PoolKind::Dir, Kind::Container, None),
            (PoolKind::Dir, Kind::VirtualMachine, Some(1 << 30)),
            (PoolKind::Zfs, Kind::Container, Some(1 << 30)),
        ] {
            let pool = Pool { kind: pool, ..testing::pool("p") };
            state.pools.insert(pool.name.clone(), pool);
            instance.spec.kind = kind;
            assert_eq!(basalt_pools::layout::root_disk(&state, &instance).unwrap().size, size);
        }
    }
}
