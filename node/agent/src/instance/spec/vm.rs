//! Settings that only virtual machines have.

use std::collections::BTreeMap;

use basalt_driver::{FirmwareKind, MicroVmSettings, Vm};
use basalt_model::device::{self, Device, DiskIo, DiskLimits, NicBus, Passthrough};
use basalt_model::instance::{Config, Instance};
use basalt_model::keys::instance as keys;
use basalt_model::keys::parse::is_true;
use basalt_model::limit::{Cpu, max_vcpus};
use basalt_model::{ClusterState, microvm};
use basalt_step::StepError;
use uuid::Uuid;

use super::{VmDisk, values_in_family};
use crate::instance::templates;

/// The name of the CD device that holds the guest agent. Images find the CD by this name.
const AGENT_CD_DEVICE: &str = "agent";

/// Values that were generated for a VM or derived from its limits.
pub(super) struct DerivedSettings {
    pub(super) vcpu_count: u32,
    pub(super) vsock_id: u32,
    /// The VM generation ID that QEMU shows to the guest (`vmgenid`).
    pub(super) generation_id: Uuid,
}

/// Returns the number of vCPUs for `limits.cpu`. Fails if that is too many for this host.
pub(super) fn vcpu_count(limit: Option<&Cpu>, host_cpu_count: u32) -> Result<u32, StepError> {
    let max_vcpus = max_vcpus(host_cpu_count);
    match limit {
        None => Ok(1),
        Some(Cpu::Set(set)) => Ok(u32::try_from(set.len()).unwrap_or(u32::MAX)),
        Some(Cpu::Count(count)) if *count <= max_vcpus => Ok(*count),
        Some(Cpu::Count(count)) => Err(StepError::Refused(format!(
            "limits.cpu is {count} and this host can start VMs with at most {max_vcpus} CPUs: lower it, or move the instance \
             to a larger member"
        ))),
    }
}

/// Builds the part of the specification that containers do not have.
pub(super) fn build(
    view: &ClusterState,
    instance: &Instance,
    config: &Config,
    DerivedSettings { vcpu_count, vsock_id, generation_id }: DerivedSettings,
    disk: VmDisk,
) -> Vm {
    let windows = microvm::is_windows(config);
    Vm {
        uuid: keys::VOLATILE_UUID.of(config).unwrap_or(instance.id.0),
        generation_id,
        rendered_templates_directory: templates::rendered_directory(&disk.state_directory),
        disk_limits: disk_limits(view, instance),
        disk_io: disk_io(view, instance),
        nic_buses: nic_buses(view, instance),
        // Whether the guest agent gives the interfaces their configured names.
        agent_renames_interfaces: keys::AGENT_NIC_CONFIG.of(config),
        agent_cd_device: agent_cd_device_name(view, instance, config),
        passthrough: passthrough(view, instance),
        iommu: keys::SECURITY_IOMMU.of(config),
        numa_nodes: keys::LIMITS_CPU_NODES.of(config),
        tpm_device: tpm_device_name(view, instance),
        boot_priorities: boot_priorities(view, instance),
        root_disk_path: disk.disk_path,
        state_directory: disk.state_directory,
        firmware: match keys::SECURITY_SECUREBOOT.of(config) {
            _ if keys::SECURITY_CSM.of(config) => FirmwareKind::Bios,
            true => FirmwareKind::SecureUefi,
            false => FirmwareKind::Uefi,
        },
        is_windows: windows,
        cpu_baseline: Box::new(view.cpu_baseline(instance)),
        needs_nested_virtualization: keys::HARDWARE_NESTED.of(config),
        // Shared memory is needed for mounting host directories. A VM whose memory can be saved cannot mount them, so
        // its memory is always private.
        private_memory: !keys::LIMITS_MEMORY_SHARED.of(config) || keys::MIGRATION_STATEFUL.of(config),
        vcpu_count,
        huge_pages: keys::LIMITS_MEMORY_HUGEPAGES.of(config),
        merges_memory: keys::LIMITS_MEMORY_MERGE.of(config),
        watchdog: keys::HARDWARE_WATCHDOG.of(config),
        skips_agent_metrics: !keys::SECURITY_AGENT_METRICS.of(config),
        smbios_oem_strings: values_in_family(config, &keys::SMBIOS11),
        vsock_id,
        hardware_version: keys::HARDWARE_VERSION.of(config),
        raw_qemu: keys::RAW_QEMU.of(config),
        microvm: microvm::is_microvm(config).then(|| {
            Box::new(MicroVmSettings {
                kernel: keys::VM_KERNEL.of(config).map(Into::into),
                initrd: keys::VM_INITRD.of(config).map(Into::into),
                kernel_arguments: keys::VM_CMDLINE.of(config).unwrap_or_default(),
            })
        }),
    }
}

/// Returns the VM's disk limits, by device. The root disk is keyed as `root`.
fn disk_limits(view: &ClusterState, instance: &Instance) -> BTreeMap<String, DiskLimits> {
    collect_by_device(view, instance, |config| Some(DiskLimits::of(config)).filter(|limits| !limits.is_unlimited()))
}

/// Returns the non-default I/O settings of the VM's disks, by device. The root disk is keyed as `root`.
fn disk_io(view: &ClusterState, instance: &Instance) -> BTreeMap<String, DiskIo> {
    collect_by_device(view, instance, |config| Some(DiskIo::of(config)).filter(|io| *io != DiskIo::default()))
}

/// Returns the bus of each interface that is not virtio, by device.
fn nic_buses(view: &ClusterState, instance: &Instance) -> BTreeMap<String, NicBus> {
    collect_by_device(view, instance, |config| Some(NicBus::of(config)).filter(|bus| *bus != NicBus::default()))
}

/// Returns the name of the device that is the guest agent's CD. If none is configured and the image requires the CD,
/// it gets the name `AGENT_CD_DEVICE`, unless another device has that name.
fn agent_cd_device_name(view: &ClusterState, instance: &Instance, config: &Config) -> Option<String> {
    let devices = view.parsed_devices(&instance.project, &instance.spec);
    let configured_device =
        devices.iter().find(|(_, device)| matches!(device, Device::Drive(drive) if drive.is_guest_agent_disk()));
    let is_needed = keys::IMAGE.of(config).any(|(name, value)| name == "requirements.cdrom_agent" && is_true(value));
    let is_free = devices.iter().all(|(name, _)| name != AGENT_CD_DEVICE);
    configured_device
        .map(|(name, _)| name.clone())
        .or_else(|| (is_needed && is_free).then(|| AGENT_CD_DEVICE.to_owned()))
}

/// Returns the host hardware that is passed through to the VM, by device.
fn passthrough(view: &ClusterState, instance: &Instance) -> BTreeMap<String, Passthrough> {
    collect_by_device(view, instance, |config| match device::parse(config) {
        Ok(Device::Passthrough(hardware)) => Some(hardware),
        Ok(_) | Err(_) => None,
    })
}

/// Returns the name of the TPM device. If profiles define several, the VM still gets only one.
fn tpm_device_name(view: &ClusterState, instance: &Instance) -> Option<String> {
    let devices = view.parsed_devices(&instance.project, &instance.spec);
    devices.into_iter().find(|(_, device)| *device == Device::Tpm).map(|(name, _)| name)
}

/// Returns the priorities of the devices to boot from. The root disk counts as `root`.
fn boot_priorities(view: &ClusterState, instance: &Instance) -> BTreeMap<String, u32> {
    collect_by_device(view, instance, device::boot_priority)
}

fn collect_by_device<T>(
    view: &ClusterState,
    instance: &Instance,
    read_setting: impl Fn(&BTreeMap<String, String>) -> Option<T>,
) -> BTreeMap<String, T> {
    let devices = view.expanded_devices(&instance.project, &instance.spec).into_iter();
    let settings = devices.filter_map(|(name, device_config)| {
        let name = if device::is_root(&device_config) { "root".to_owned() } else { name };
        Some((name, read_setting(&device_config)?))
    });
    settings.collect()
}

#[cfg(test)]
mod tests {
    use basalt_model::device::{DiskBus, DiskCache};
    use basalt_model::testing::{self, map};

    use super::*;

    #[test]
    fn a_host_gives_a_vm_a_few_times_its_own_processors() {
        assert_eq!(vcpu_count(None, 2).unwrap(), 1);
        assert_eq!(vcpu_count(Some(&Cpu::Set(vec![0, 1])), 2).unwrap(), 2);
        assert_eq!(vcpu_count(Some(&Cpu::Count(8)), 2).unwrap(), 8);
        let refused = vcpu_count(Some(&Cpu::Count(500)), 2).unwrap_err().to_string();
        assert!(refused.starts_with("limits.cpu is 500") && refused.contains("at most 8 CPUs: lower it"), "{refused}");
    }

    #[test]
    fn an_image_that_needs_a_cd_with_the_agent_gets_one() {
        let state = ClusterState::default();
        let mut instance = testing::instance("v1");
        let needs = map(&[("image.requirements.cdrom_agent", "true")]);
        assert_eq!(agent_cd_device_name(&state, &instance, &map(&[])), None);
        assert_eq!(agent_cd_device_name(&state, &instance, &needs).as_deref(), Some("agent"));
        instance.spec.devices.insert("agent".into(), map(&[("type", "none")]));
        assert_eq!(agent_cd_device_name(&state, &instance, &needs), None, "its user wants none");
        instance.spec.devices.insert("cd".into(), map(&[("type", "disk"), ("source", "agent:config")]));
        assert_eq!(agent_cd_device_name(&state, &instance, &map(&[])).as_deref(), Some("cd"));
    }

    #[test]
    fn each_device_has_its_settings() {
        let mut instance = testing::instance("v1");
        let root = [
            ("type", "disk"),
            ("path", "/"),
            ("pool", "p"),
            ("limits.read", "30MB"),
            ("boot.priority", "1"),
            ("io.bus", "nvme"),
        ];
        let data = map(&[("type", "disk"), ("source", "/dev/sdb"), ("limits.write", "9iops")]);
        let other = map(&[("type", "disk"), ("source", "/dev/sdc")]);
        let [nic, usb] = ["virtio", "usb"].map(|bus| map(&[("type", "nic"), ("nictype", "p2p"), ("io.bus", bus)]));
        let devices = [("disk", map(&root)), ("data", data), ("more", other), ("eth0", nic), ("eth1", usb)];
        instance.spec.devices = devices.map(|(name, device)| (name.to_owned(), device)).into();
        let limits = DiskLimits::default();
        let wanted = [
            ("data".to_owned(), DiskLimits { write_requests: Some(9), ..limits }),
            ("root".to_owned(), DiskLimits { read_bytes: Some(30_000_000), ..limits }),
        ];
        assert_eq!(disk_limits(&ClusterState::default(), &instance), wanted.into());
        assert_eq!(boot_priorities(&ClusterState::default(), &instance), [("root".to_owned(), 1)].into());
        assert_eq!(nic_buses(&ClusterState::default(), &instance), [("eth1".to_owned(), NicBus::Usb)].into());
        assert_eq!(tpm_device_name(&ClusterState::default(), &instance), None);
        instance.spec.devices.insert("secrets".to_owned(), map(&[("type", "tpm")]));
        assert_eq!(tpm_device_name(&ClusterState::default(), &instance).as_deref(), Some("secrets"));
        let io = DiskIo { bus: DiskBus::Nvme, cache: DiskCache::None };
        assert_eq!(disk_io(&ClusterState::default(), &instance), [("root".to_owned(), io)].into());
    }
}
