//! Devices of an instance, converted to the form its engine takes. Each device type has its own file.

mod disk;
mod file;
pub(super) mod nic;
mod source;
pub(super) mod volume;

use basalt_driver::{DeviceFile, Disk, Nic, Proxy};
use basalt_model::StateView;
use basalt_model::device::Device;
use basalt_model::instance::{Ability, Instance};
use basalt_model::restriction::check_vm_directories;
use basalt_step::StepError;

use crate::Context;
use crate::volatile::VolatileChanges;
pub(super) use source::{check as check_sources, check_interfaces};

/// Devices of a guest, without its root disk.
#[derive(Debug, Default)]
pub(super) struct GuestDevices {
    pub(super) nics: Vec<Nic>,
    pub(super) disks: Vec<Disk>,
    pub(super) files: Vec<DeviceFile>,
    pub(super) proxies: Vec<Proxy>,
    /// Attached file system volumes.
    pub(super) volumes: Vec<volume::Files>,
    pub(super) missing: MissingDevices,
}

/// Devices that this host cannot provide, and why.
pub(super) type MissingDevices = Vec<(String, StepError)>;

/// Builds the devices of an instance. Containers and VMs share profiles, so a profile's device that the engine does not
/// support is skipped, as in Incus; such a device of the instance itself is an error. If the instance `runs`, it keeps
/// its interface names and its volumes in unresponsive pools.
pub(super) async fn build(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    volatile_changes: &mut VolatileChanges<'_>,
    runs: bool,
) -> Result<GuestDevices, StepError> {
    let mut built = GuestDevices::default();
    let directories = view.disk_paths(&instance.project);
    let mounts = instance.spec.default_engine().abilities().contains(&Ability::Mounts);
    let mut devices = view.parsed_devices(&instance.project, &instance.spec);
    if runs {
        built.missing = nic::take_blocked(&mut devices, instance);
    }
    let mut interfaces = nic::names(&devices, volatile_changes);
    for (name, device) in devices {
        let own = instance.spec.devices.contains_key(&name);
        let device = match device {
            Device::Mount(mount) if !mounts => match disk::drive_with_path(&mount, own) {
                Some(drive) => Device::Drive(drive),
                None if own => {
                    let allowed = check_vm_directories(view, &instance.project);
                    allowed.map_err(|why| StepError::Refused(format!("device {name}: {why}")))?;
                    Device::Mount(mount)
                }
                // VMs that share the profile with containers must not depend on a program that serves directories.
                None => continue,
            },
            other => other,
        };
        if let Err(error) = device.check_engine(instance.spec.default_engine()) {
            if own {
                return Err(StepError::Refused(format!("device {name}: {error}")));
            }
            tracing::warn!(instance = %instance.name, device = name, %error, "skipping a device from a profile");
            continue;
        }
        let added = match &device {
            Device::Mount(mount) if mounts && disk::is_block_device(&mount.source).await => {
                Err(StepError::Refused(format!(
                    "device {name}: source: {} is a block device, which a container cannot mount: mount it on the host \
                     and use that directory, or pass it on as a device of type unix-block",
                    mount.source
                )))
            }
            Device::Mount(mount) => {
                disk::mount(&name, mount, directories.as_deref()).map(|disk| built.disks.extend(disk))
            }
            // The cloud-init drive needs values that are not recorded yet: see `instance::spec::cloud_init`.
            Device::Drive(drive) if drive.is_for_cloud_init() => Ok(()),
            // The engine creates the guest agent's drive.
            Device::Drive(drive) if drive.is_for_agent() => Ok(()),
            Device::Drive(drive) => {
                disk::drive(&name, drive, directories.as_deref()).map(|disk| built.disks.extend(disk))
            }
            Device::Volume(disk) => volume::build(ctx, view, instance, &name, disk, runs).await.map(|found| {
                let (disk, files) = found.unzip();
                built.disks.extend(disk);
                built.volumes.extend(files.flatten());
            }),
            Device::Nic(nic) => {
                let inside = interfaces.remove(&name).unwrap_or_else(|| name.clone());
                nic::build(ctx, view, &name, nic, inside, volatile_changes).await.map(|nic| built.nics.push(nic))
            }
            Device::Unix(file) => file::build(&name, file).map(|file| built.files.extend(file)),
            // NAT proxies are rules in the host's firewall: see `network::proxies`.
            Device::Proxy(proxy) if proxy.nat => Ok(()),
            Device::Proxy(proxy) => {
                built.proxies.push(Proxy { device: name.clone(), settings: proxy.clone() });
                Ok(())
            }
            // The root disk is a volume and part of the guest itself, as is a VM's hardware.
            Device::Root(_) | Device::Tpm | Device::Passthrough(_) | Device::None => Ok(()),
        };
        built.missing.extend(added.err().map(|error| (name, error)));
    }
    Ok(built)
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
            assert_eq!(basalt_pools::layout::root(&state, &instance).unwrap().size, size);
        }
    }
}
