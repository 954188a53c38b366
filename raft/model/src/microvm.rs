//! Checks for the features that a microVM does not support. The supported features change between releases, and apply
//! must give the same result in every release, so apply must not make these checks. The API makes them before it
//! proposes a command, and the agent before it starts a guest.

use crate::device::{self, Device, DiskBus, DiskIo, NicBus};
use crate::instance::{Config, Devices, Engine, Kind, Spec};
use crate::keys::disk::{IO_BUS, PATH, TYPE};
use crate::keys::instance::{
    HARDWARE_NESTED, HARDWARE_WATCHDOG, IMAGE, LIMITS_CPU, LIMITS_CPU_NODES, LIMITS_MEMORY_HUGEPAGES,
    LIMITS_MEMORY_MERGE, RAW_QEMU, SECURITY_IOMMU, SECURITY_SECUREBOOT, SMBIOS11, VM_CMDLINE, VM_ENGINE, VM_INITRD,
    VM_KERNEL,
};
use crate::limit::Cpu;

/// The remedy for any feature that a microVM does not support.
pub const USE_QEMU_HINT: &str = "use vm.engine=qemu";

/// Maximum numbers of processors, disks and interfaces of a microVM.
pub const MAX_PROCESSORS: usize = 128;
pub const MAX_DISKS: usize = 26;
pub const MAX_INTERFACES: usize = 16;
/// Maximum length of the kernel command line, in bytes.
pub const MAX_COMMAND_LINE: usize = 2047;

/// A validation error: the path of the field, and the message.
pub type Fault = (String, String);

/// Whether a virtual machine with this expanded configuration is a microVM.
pub fn is_microvm(config: &Config) -> bool {
    VM_ENGINE.of(config) == Engine::Vmm.as_str()
}

/// Whether the image of an instance says that it is Windows, as in `Windows Server 2022`.
pub fn is_windows(config: &Config) -> bool {
    IMAGE.of(config).any(|(name, value)| name == "os" && value.to_lowercase().contains("windows"))
}

/// Returns the keys and devices of an instance that conflict with its `vm.engine`. `config` and `devices` are expanded:
/// they include the settings from profiles.
pub fn engine_conflicts(spec: &Spec, config: &Config, devices: &Devices) -> Vec<Fault> {
    if spec.kind != Kind::VirtualMachine {
        return Vec::new();
    }
    let prefix_with_config = |(key, why): Fault| (format!("config.{key}"), why);
    if !is_microvm(config) {
        // Only the instance's own keys are refused: a profile may set them for the microVMs that use it.
        let microvm_keys = [VM_KERNEL, VM_INITRD, VM_CMDLINE].into_iter().filter(|key| key.of(&spec.config).is_some());
        let why = format!("is only for microVMs: unset it, or set {VM_ENGINE}=micro");
        return microvm_keys.map(|key| prefix_with_config((key.to_string(), why.clone()))).collect();
    }
    let unsupported_fault =
        |(field, feature): (String, &str)| (field, format!("a microVM has no {feature}: {USE_QEMU_HINT}"));
    let key_faults = unsupported_keys(config)
        .into_iter()
        .map(unsupported_fault)
        .chain(boot_file_faults(config))
        .map(prefix_with_config);
    let device_faults = devices.iter().filter_map(|(name, device_config)| {
        let (key, feature) = unsupported_device(device_config, spec.devices.contains_key(name))?;
        Some(unsupported_fault((format!("devices.{name}.{key}"), feature)))
    });
    key_faults.chain(device_faults).chain(limit_faults(config, devices)).collect()
}

/// Checks the numbers of CPUs, disks and interfaces, and the length of the kernel command line. Each device above a
/// limit gets its own fault, so that the excess devices can be removed from a VM one by one.
fn limit_faults(config: &Config, devices: &Devices) -> Vec<Fault> {
    let describe_limit = |limit, noun| format!("a microVM has at most {limit} {noun}");
    let mut faults = Vec::new();
    let processors = match LIMITS_CPU.of(config) {
        Some(Cpu::Count(count)) => count as usize,
        Some(Cpu::Set(set)) => set.len(),
        None => 1,
    };
    if processors > MAX_PROCESSORS {
        faults.push((
            format!("config.{LIMITS_CPU}"),
            format!("{}: {USE_QEMU_HINT}", describe_limit(MAX_PROCESSORS, "CPUs")),
        ));
    }
    if VM_CMDLINE.of(config).is_some_and(|text| text.len() > MAX_COMMAND_LINE) {
        faults.push((format!("config.{VM_CMDLINE}"), describe_limit(MAX_COMMAND_LINE, "bytes in its command line")));
    }
    let parsed_devices: Vec<Device> =
        devices.values().filter_map(|device_config| device::parse(device_config).ok()).collect();
    let disks =
        parsed_devices.iter().filter(|device| matches!(device, Device::Root(_) | Device::Drive(_) | Device::Volume(_)));
    let interfaces = parsed_devices.iter().filter_map(Device::nic);
    for (count, limit, noun) in
        [(disks.count(), MAX_DISKS, "disks"), (interfaces.count(), MAX_INTERFACES, "interfaces")]
    {
        let describe_excess =
            |number| format!("{}, and this is number {number}: {USE_QEMU_HINT}", describe_limit(limit, noun));
        faults.extend((limit + 1..=count).map(|number| ("devices".to_owned(), describe_excess(number))));
    }
    faults
}

/// Returns the keys that request a feature that microVMs do not support, each with that feature.
fn unsupported_keys(config: &Config) -> Vec<(String, &'static str)> {
    // Only an explicit setting counts. The key is true by default, and a microVM then boots without secure boot.
    let wants_secure_boot = SECURITY_SECUREBOOT.text(config).is_some() && SECURITY_SECUREBOOT.of(config);
    let features = [
        (IMAGE.key_for("os"), is_windows(config), "firmware, which Windows needs"),
        (SECURITY_SECUREBOOT.to_string(), wants_secure_boot, "secure boot"),
        (HARDWARE_NESTED.to_string(), HARDWARE_NESTED.of(config), "nested virtualisation"),
        (HARDWARE_WATCHDOG.to_string(), HARDWARE_WATCHDOG.of(config), "watchdog"),
        (SECURITY_IOMMU.to_string(), SECURITY_IOMMU.of(config), "IOMMU"),
        (LIMITS_CPU_NODES.to_string(), LIMITS_CPU_NODES.of(config).is_some(), "NUMA nodes"),
        (LIMITS_MEMORY_HUGEPAGES.to_string(), LIMITS_MEMORY_HUGEPAGES.of(config), "huge pages"),
        (LIMITS_MEMORY_MERGE.to_string(), LIMITS_MEMORY_MERGE.of(config), "merged memory"),
        (RAW_QEMU.to_string(), RAW_QEMU.of(config).is_some(), "QEMU"),
    ];
    let requested_features =
        features.into_iter().filter(|(_, is_requested, _)| *is_requested).map(|(key, _, feature)| (key, feature));
    requested_features.chain(SMBIOS11.of(config).map(|(name, _)| (SMBIOS11.key_for(name), "SMBIOS"))).collect()
}

fn boot_file_faults(config: &Config) -> Vec<Fault> {
    let mut faults = Vec::new();
    for key in [VM_KERNEL, VM_INITRD] {
        if key.of(config).is_some_and(|path| !path.starts_with('/')) {
            faults.push((key.to_string(), "is not an absolute path".to_owned()));
        }
    }
    if VM_INITRD.of(config).is_some() && VM_KERNEL.of(config).is_none() {
        faults.push((VM_INITRD.to_string(), format!("needs {VM_KERNEL}: the kernel on the root disk has its own")));
    }
    faults
}

/// Returns the device key that requests a feature that microVMs do not support, and that feature. `is_instance_device`
/// is false for a device that comes from a profile.
fn unsupported_device(device_config: &Config, is_instance_device: bool) -> Option<(&'static str, &'static str)> {
    let is_virtio = matches!(DiskIo::of(device_config).bus, DiskBus::VirtioScsi | DiskBus::VirtioBlk);
    if !is_virtio || NicBus::of(device_config) != NicBus::Virtio {
        return Some((IO_BUS.name(), "other buses than virtio-blk for disks and virtio for network cards"));
    }
    let shared_directory_fault = (PATH.name(), "shared directories");
    match device::parse(device_config).ok()? {
        Device::Tpm => Some((TYPE.name(), "TPM")),
        Device::Passthrough(_) => Some((TYPE.name(), "PCI or USB devices of its member")),
        // Mounts from profiles are meant for containers, and are not refused.
        Device::Mount(_) => is_instance_device.then_some(shared_directory_fault),
        Device::Volume(volume) => volume.path.is_some().then_some(shared_directory_fault),
        Device::Root(_) | Device::Drive(_) | Device::Nic(_) | Device::Unix(_) | Device::Proxy(_) | Device::None => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::instance::Origin;
    use crate::testing::map;

    const MICRO: (&str, &str) = ("vm.engine", "micro");

    fn reported(kind: Kind, config: &[(&str, &str)], device: &[(&str, &str)]) -> Vec<String> {
        let devices: Devices = [("d".to_owned(), map(device))].into();
        let spec = Spec {
            kind,
            architecture: String::new(),
            origin: Origin::Empty,
            description: String::new(),
            ephemeral: false,
            config: map(config),
            devices,
            profiles: Vec::new(),
        };
        engine_conflicts(&spec, &spec.config, &spec.devices)
            .into_iter()
            .map(|(field, why)| format!("{field}: {why}"))
            .collect()
    }

    #[test]
    fn what_a_microvm_lacks_is_named_with_the_other_engine() {
        let none: &[(&str, &str)] = &[("type", "none")];
        for (key, device, field) in [
            (("image.os", "Windows Server 2022"), none, "config.image.os"),
            (("security.secureboot", "true"), none, "config.security.secureboot"),
            (("limits.cpu", "129"), none, "config.limits.cpu"),
            (("smbios11.a", "b"), none, "config.smbios11.a"),
            (MICRO, &[("type", "pci"), ("address", "01:00.0")], "devices.d.type"),
            (MICRO, &[("type", "tpm")], "devices.d.type"),
            (MICRO, &[("type", "disk"), ("source", "/srv"), ("path", "/srv")], "devices.d.path"),
            (MICRO, &[("type", "disk"), ("source", "/dev/sdb"), ("io.bus", "nvme")], "devices.d.io.bus"),
        ] {
            let found = reported(Kind::VirtualMachine, &[MICRO, key], device);
            assert!(matches!(&found[..], [one] if one.starts_with(field) && one.ends_with(USE_QEMU_HINT)), "{found:?}");
            assert_eq!(reported(Kind::Container, &[MICRO, key], device), [""; 0], "a profile may be for both");
        }
        let disk = [("type", "disk"), ("source", "/dev/sdb"), ("limits.max", "10MB")];
        assert_eq!(reported(Kind::VirtualMachine, &[MICRO, ("security.secureboot", "false")], &disk), [""; 0]);
    }

    #[test]
    fn too_many_devices_and_arguments_are_refused() {
        let many = |count, device: &[(&str, &str)]| {
            let devices: Devices = (0..count).map(|number| (format!("d{number}"), map(device))).collect();
            limit_faults(&Config::new(), &devices).len()
        };
        assert_eq!([16, 17, 18].map(|count| many(count, &[("type", "nic"), ("network", "br0")])), [0, 1, 2]);
        assert_eq!([26, 27].map(|count| many(count, &[("type", "disk"), ("source", "/dev/sdb")])), [0, 1]);
        let long = |bytes| limit_faults(&map(&[("vm.cmdline", &"x".repeat(bytes))]), &Devices::new()).len();
        assert_eq!([2047, 2048].map(long), [0, 1]);
    }

    #[test]
    fn a_kernel_is_a_file_of_the_member_and_only_for_microvms() {
        let reported = |config: &[(&str, &str)]| reported(Kind::VirtualMachine, config, &[("type", "none")]).join("\n");
        assert_eq!(reported(&[MICRO, ("vm.kernel", "/k"), ("vm.initrd", "/i")]), "");
        assert!(reported(&[("vm.kernel", "/k")]).starts_with("config.vm.kernel: is only for microVMs"));
        assert_eq!(reported(&[MICRO, ("vm.kernel", "k")]), "config.vm.kernel: is not an absolute path");
        assert!(reported(&[MICRO, ("vm.initrd", "/i")]).starts_with("config.vm.initrd: needs vm.kernel"));
    }
}
