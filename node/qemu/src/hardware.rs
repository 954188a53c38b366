//! Builds QEMU's command line, which defines a VM's hardware. It is a pure function of the guest's spec and of facts
//! about the host.
//!
//! ```text
//!   pcie.0 -- port0  balloon, rng, keyboard, tablet, vsock, serial (ports of the guest agents), usb, virtio-mem
//!          -- port1  SCSI: disks and CDs, unless they are on another bus
//!          -- port2  9p: the share `config`, from which the guest agent is installed
//!          -- port3  graphics
//!          -- port4  the first NIC: `enp5s0`, as public images expect; further NICs are on the following ports
//!          -- directories of the host, by virtiofs; disks on virtio-blk and NVMe; PCI devices of the host
//!          -- free ports, for devices that are plugged in later
//!          -- port-vsock  vsock, if the helper program vhost-device-vsock provides it
//!          -- 1c  the watchdog. With a BIOS, also 1d  SCSI, and 1e  graphics
//!          -- 1f  SATA: six disks and CDs, for guests that have no drivers for the other buses
//! ```
//! `portN` is a PCIe root port, and `1c` to `1f` are slots of the root bus. The first two arguments of `pci_function`
//! are the number of a port and the PCI function number on that port.
//!
//! A VM that has run before keeps its earlier layout: see [`HardwareRecord`].

pub(crate) mod arguments;
mod boot;
mod device;
mod drive;
// The CPU features of a VM.
mod features;
mod file_system;
// The processors and memory that can be hot-plugged into a running VM.
mod headroom;
mod interface;
// The positions of devices on the buses.
mod place;
mod processor;
// The hardware that a VM keeps from its first start.
mod recorded;
// The devices of a VM that resumes from saved memory.
mod saved;

use std::path::Path;

use basalt_driver::{Error, FirmwareKind, GuestSpec, RemoteDisk, Vm};
use basalt_layers::Chain;
use basalt_model::device::USB_PORTS;
use basalt_model::instance::DEFAULT_VM_MEMORY;
use serde_json::json;

use crate::accelerator::Accelerator;
use crate::firmware::{self, Firmware};
use crate::passthrough::ClaimingVm;
use crate::probe::Version;
use crate::screens::{ScreenProtocols, VNC_SOCKET};
use crate::tpm;
use crate::vsock::{self, Vsock};
use arguments::{Arguments, escape_commas, memory_backend, split_shell_words};
pub(crate) use basalt_vm::process::engine_uid;
pub(crate) use device::{Device, PluggedDevice};
pub(crate) use drive::{Drive, REMOTE_NODE, name_in_guest};
pub(crate) use features::HostCpu;
pub(crate) use file_system::FileSystem;
pub(crate) use headroom::{Headroom, VIRTIO_MEM_ID, default_processor_slots, next_processor_slots};
pub(crate) use interface::Interface;
pub(crate) use interface::VHOST_NET_PATH;
pub(crate) use place::Devices;
pub(crate) use processor::Processor;
pub(crate) use recorded::{HardwareRecord, NEWEST_MACHINE_TYPE};

/// The PCIe port of the vsock helper's device, which is plugged in again each time the guest reboots.
pub(crate) const VSOCK_PORT: &str = "port-vsock";
/// Name of the socket on which the guest's screen is served, in its runtime directory.
pub(crate) const SPICE_SOCKET: &str = "screen.sock";
/// The first version in which `-run-with user=` replaces `-runas`.
const MIN_VERSION_FOR_RUN_WITH: Version = Version(9, 1, 0);

/// Inputs of the command line besides the guest's spec.
#[derive(Debug)]
pub(crate) struct LaunchSettings<'a> {
    /// The guest's runtime directory.
    pub(crate) runtime_directory: &'a Path,
    pub(crate) version: Version,
    pub(crate) accelerator: Accelerator,
    /// QEMU's name of the machine type.
    pub(crate) machine_type: &'a str,
    /// Options that are appended to `-cpu host`, to turn the host's CPU model into the model that the VM sees.
    pub(crate) cpu_options: &'a str,
    /// The firmware, and the path of the guest's own file of UEFI variables.
    pub(crate) firmware: Option<(Firmware, &'a Path)>,
    pub(crate) vsock: &'a Vsock,
    /// Whether the kernel moves packets without QEMU (vhost-net).
    pub(crate) has_vhost_net: bool,
    /// In which protocols QEMU serves the screen.
    pub(crate) screen_protocols: ScreenProtocols,
    pub(crate) devices: &'a Devices,
    /// The qcow2 layers of the VM's root disk; `None` if the disk is raw.
    pub(crate) layers: Option<&'a Chain>,
    /// The root disk, if the pool describes it by the options of a QEMU block node instead of providing a local file.
    pub(crate) remote_root: Option<&'a RemoteDisk>,
    /// The NUMA nodes of the host to which the memory is bound; empty for no binding.
    pub(crate) numa_nodes: &'a [u32],
    /// Whether the VM waits for its memory, from another host or from a file.
    pub(crate) resumes_from_memory: bool,
}

/// Returns what is needed to reserve the host's PCI devices among `devices` for this VM: its id, its name, the user id
/// of its QEMU, and the PCI addresses.
pub(crate) fn claiming_vm_for<'a>(guest: &GuestSpec, devices: impl IntoIterator<Item = &'a Device>) -> ClaimingVm {
    let functions = devices.into_iter().filter_map(Device::as_pci).flat_map(|device| &device.functions);
    let functions = functions.map(|function| function.address).collect();
    ClaimingVm { id: guest.id, name: guest.hostname.clone(), qemu_uid: engine_uid(guest.id), pci_functions: functions }
}

/// The guest's memory at its start, in bytes.
pub(crate) fn boot_memory_bytes(guest: &GuestSpec) -> u64 {
    let has_huge_pages = guest.vm().is_ok_and(|vm| vm.huge_pages);
    // QEMU needs whole pages, so round down to huge pages of 2 MiB, or else to whole MiB.
    let page_bytes: u64 = if has_huge_pages { 2 << 20 } else { 1 << 20 };
    guest.limits.memory_bytes.unwrap_or(DEFAULT_VM_MEMORY) & !(page_bytes - 1)
}

/// Whether `raw.qemu` replaces the firmware, or boots a kernel without it.
pub(crate) fn replaces_firmware(vm: &Vm) -> Result<bool, Error> {
    has_raw_option(vm, &["bios", "kernel"])
}

/// Whether `raw.qemu` chooses the processor.
pub(crate) fn replaces_processor(vm: &Vm) -> Result<bool, Error> {
    has_raw_option(vm, &["cpu"])
}

/// Whether `raw.qemu` configures its own SPICE server.
pub(crate) fn replaces_spice(vm: &Vm) -> Result<bool, Error> {
    has_raw_option(vm, &["spice"])
}

/// Whether `raw.qemu` has a VNC server, or a display that may use OpenGL, which QEMU cannot combine with VNC.
pub(crate) fn replaces_vnc(vm: &Vm) -> Result<bool, Error> {
    has_raw_option(vm, &["vnc", "spice", "display"])
}

/// Whether `raw.qemu` has one of these options, which may begin with one or two hyphens.
fn has_raw_option(vm: &Vm, options: &[&str]) -> Result<bool, Error> {
    let raw_words = split_shell_words(vm.raw_qemu.as_deref().unwrap_or_default())?;
    Ok(raw_words.iter().any(|word| {
        let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
        name.is_some_and(|name| options.contains(&name))
    }))
}

/// Returns the firmware of a VM, preferring the one recorded at its last start. `None` if QEMU's built-in BIOS or
/// `raw.qemu` provides it.
pub(crate) fn choose_firmware(vm: &Vm, last_recorded: Option<&str>) -> Result<Option<Firmware>, Error> {
    if replaces_firmware(vm)? {
        Ok(None)
    } else {
        firmware::choose_for_vm(vm.firmware, last_recorded).map_err(Error::Host)
    }
}

/// QEMU's arguments for a guest.
pub(crate) fn build_arguments(guest: &GuestSpec, settings: &LaunchSettings<'_>) -> Result<Vec<String>, Error> {
    let vm = guest.vm()?;
    let mut arguments = Arguments::default();
    add_process_options(&mut arguments, guest, settings);
    add_machine_options(&mut arguments, guest, vm, settings);
    if settings.devices.iommu {
        // The IOMMU must precede all other devices. Interrupt remapping needs QEMU, not the kernel, to emulate the I/O
        // APIC.
        arguments.option("-machine", "kernel-irqchip=split");
        arguments.option("-device", "intel-iommu,intremap=on,caching-mode=on");
    }
    arguments.option("-uuid", vm.uuid.to_string());
    arguments.device(json!({ "driver": "vmgenid", "guid": vm.generation_id.to_string() }));
    add_sockets(&mut arguments, settings);
    let ports = (0..settings.devices.pcie_port_count).map(|n| format!("port{n}"));
    let vsock_port = matches!(settings.vsock, Vsock::Helper(_)).then(|| VSOCK_PORT.to_owned());
    for (n, id) in ports.chain(vsock_port).enumerate() {
        // Each slot of the root bus has eight functions, and each function is one port.
        let slot = 1 + n / 8;
        let function = n % 8;
        arguments.device(json!({
            "driver": "pcie-root-port", "id": id, "bus": "pcie.0", "chassis": n + 1,
            "addr": format!("{slot:x}.{function}"), "multifunction": function == 0,
        }));
    }
    add_standard_devices(&mut arguments, settings, vm);
    add_tpm_and_watchdog(&mut arguments, settings);
    add_scsi_and_graphics(&mut arguments, vm, settings.devices);
    let boot_order = boot::order(&settings.devices.plugged, &vm.boot_priorities);
    for plugged in &settings.devices.plugged {
        let boot_index = boot_order.iter().position(|device| *device == plugged);
        plugged.add_to_command_line(&mut arguments, settings, boot_index);
    }
    // `raw.qemu` comes last, so that it overrides the other options. The administrator sets it, and it is not checked.
    arguments.0.extend(split_shell_words(vm.raw_qemu.as_deref().unwrap_or_default())?);
    Ok(arguments.0)
}

fn add_process_options(arguments: &mut Arguments, guest: &GuestSpec, settings: &LaunchSettings<'_>) {
    let user = engine_uid(guest.id);
    arguments.flags(&["-S", "-nodefaults", "-no-user-config"]);
    if settings.resumes_from_memory {
        arguments.option("-incoming", "defer");
    }
    arguments.option("-display", "none");
    arguments.option("-name", format!("guest={},debug-threads=on", escape_commas(&guest.hostname)));
    arguments.option("-pidfile", settings.runtime_directory.join("pid").to_string_lossy());
    // QEMU opens what it needs as root, then switches to its own user, which may start no programs.
    arguments.option("-sandbox", "on,obsolete=deny,elevateprivileges=allow,spawn=deny,resourcecontrol=deny");
    if settings.version >= MIN_VERSION_FOR_RUN_WITH {
        arguments.option("-run-with", format!("user={user}:{user}"));
    } else {
        arguments.option("-runas", format!("{user}:{user}"));
    }
}

fn add_machine_options(arguments: &mut Arguments, guest: &GuestSpec, vm: &Vm, settings: &LaunchSettings<'_>) {
    let memory_bytes = boot_memory_bytes(guest);
    let processors = vm.vcpu_count;
    let (accelerator, processor) = match settings.accelerator {
        Accelerator::Kvm => ("kvm", format!("host{}", settings.cpu_options)),
        Accelerator::Tcg => ("tcg", "max".to_owned()),
    };
    let options = format!("accel={accelerator},usb=off,vmport=off,memory-backend=memory");
    arguments.option("-machine", format!("{},{options}", settings.machine_type));
    arguments.option("-cpu", processor);
    match settings.devices.headroom {
        None => {
            arguments.option("-smp", format!("cpus={processors},sockets=1,cores={processors},threads=1"));
            arguments.option("-m", format!("{}M", memory_bytes >> 20));
        }
        Some(Headroom { max_vcpu_count: max_cpus, max_hotplug_bytes: extra_memory }) => {
            arguments
                .option("-smp", format!("cpus={processors},maxcpus={max_cpus},sockets=1,cores={max_cpus},threads=1"));
            arguments.option("-m", format!("{}M,maxmem={}M", memory_bytes >> 20, (memory_bytes + extra_memory) >> 20));
        }
    }
    if settings.devices.headroom.is_some() && settings.accelerator == Accelerator::Tcg {
        // A hot-plugged emulated CPU hangs in the secure boot firmware. With these options, QEMU refuses the hot-plug
        // instead.
        arguments.option("-global", "ICH9-LPC.x-smi-cpu-hotplug=off");
        arguments.option("-global", "ICH9-LPC.x-smi-cpu-hotunplug=off");
    }
    let mut backend = memory_backend("memory", memory_bytes, settings);
    if vm.huge_pages {
        // Allocate all huge pages now: if they ran out later, QEMU would be killed.
        backend["hugetlb"] = true.into();
        backend["prealloc"] = true.into();
    }
    arguments.option("-object", backend.to_string());
    arguments.option("-boot", "strict=on");
    arguments.option("-global", "ICH9-LPC.disable_s3=1");
    arguments.option("-smbios", "type=2,manufacturer=LinuxContainers,product=Incus");
    for (name, value) in &vm.smbios_oem_strings {
        arguments.option("-smbios", format!("type=11,value={}", escape_commas(&format!("{name}={value}"))));
    }
    // Windows expects the real-time clock to show local time. A VM keeps the hardware revision (the version of these
    // defaults) of its first start, and in revision 0 the clock shows UTC.
    if vm.is_windows && settings.devices.hardware_revision > 0 {
        arguments.option("-rtc", "base=localtime");
    }
    let Some((firmware, variables)) = settings.firmware else { return };
    let file_node = |path: &str| json!({ "driver": "file", "filename": path });
    let code_node =
        json!({ "driver": "raw", "node-name": "code", "read-only": true, "file": file_node(firmware.code_path) });
    let variables_node =
        json!({ "driver": "raw", "node-name": "variables", "file": file_node(&variables.to_string_lossy()) });
    arguments.option("-blockdev", code_node.to_string());
    arguments.option("-blockdev", variables_node.to_string());
    arguments.option("-machine", "pflash0=code,pflash1=variables");
    if firmware.has_secure_boot {
        // Only the firmware may write the variables, not the guest's operating system.
        arguments.option("-global", "driver=cfi.pflash01,property=secure,value=on");
    }
}

/// Sockets for QEMU's control and events, and for the guest's serial port and screen.
fn add_sockets(arguments: &mut Arguments, settings: &LaunchSettings<'_>) {
    let escaped_path = |name: &str| escape_commas(&settings.runtime_directory.join(name).to_string_lossy());
    // QEMU inherits the QMP socket as file descriptor 3.
    arguments.option("-chardev", "socket,id=qmp,fd=3,server=on,wait=off");
    arguments.option("-mon", "chardev=qmp,mode=control");
    arguments.option("-chardev", format!("socket,id=events,path={},server=on,wait=off", escaped_path("events.sock")));
    arguments.option("-mon", "chardev=events,mode=control");
    let socket = escaped_path("console.sock");
    let log = escaped_path("console.log");
    arguments
        .option("-chardev", format!("socket,id=console,path={socket},server=on,wait=off,logfile={log},logappend=on"));
    arguments.option("-serial", "chardev:console");
    if settings.screen_protocols.spice {
        // The SPICE server adds no hardware that the guest can see. Video streaming is off because the encoders would
        // start other programs, and the sandbox kills QEMU if it does that.
        let options = "disable-ticketing=on,streaming-video=off";
        arguments.option("-spice", format!("unix=on,addr={},{options}", escaped_path(SPICE_SOCKET)));
    }
    if settings.screen_protocols.vnc {
        arguments.option("-vnc", format!("unix:{}", escaped_path(VNC_SOCKET)));
    }
}

/// Devices on the board that a VM has only if its user wants them.
fn add_tpm_and_watchdog(arguments: &mut Arguments, settings: &LaunchSettings<'_>) {
    if settings.devices.tpm_device.is_some() {
        let control = tpm::control_socket(settings.runtime_directory);
        arguments.option("-chardev", format!("socket,id=tpm,path={}", escape_commas(&control.to_string_lossy())));
        arguments.option("-tpmdev", "emulator,id=tpm0,chardev=tpm");
        arguments.device(json!({ "driver": "tpm-crb", "tpmdev": "tpm0" }));
    }
    if settings.devices.watchdog {
        arguments.device(json!({ "driver": "i6300esb", "id": "watchdog", "bus": "pcie.0", "addr": "1c" }));
    }
}

/// Devices that every VM has.
fn add_standard_devices(arguments: &mut Arguments, settings: &LaunchSettings<'_>, vm: &Vm) {
    arguments.device(json!({ "driver": "vmcoreinfo" }));
    if settings.devices.headroom.is_some() {
        // `pvpanic` reports a crash of the guest's kernel. QEMU takes no action, and leaves any reboot to the guest.
        // A VM that was recorded without headroom for hot-plugging keeps its layout, which lacks this device.
        arguments.device(json!({ "driver": "pvpanic" }));
        arguments.option("-action", "panic=none");
    }
    arguments.pci_function(0, 0, json!({ "driver": "virtio-balloon-pci", "id": "balloon" }));
    arguments.pci_function(0, 1, json!({ "driver": "virtio-rng-pci", "id": "rng" }));
    arguments.pci_function(0, 2, json!({ "driver": "virtio-keyboard-pci", "id": "keyboard" }));
    arguments.pci_function(0, 3, json!({ "driver": "virtio-tablet-pci", "id": "tablet" }));
    match settings.vsock {
        Vsock::Kernel => {
            let device = json!({ "driver": "vhost-vsock-pci", "id": "vsock", "guest-cid": vm.vsock_id });
            arguments.pci_function(0, 4, device);
        }
        // This device cannot be migrated: it was unplugged on the source, and is plugged in again afterwards.
        Vsock::Helper(_) if settings.resumes_from_memory => {}
        Vsock::Helper(_) => {
            let control = vsock::control_socket(settings.runtime_directory);
            arguments.option("-chardev", format!("socket,id=vsock,path={}", escape_commas(&control.to_string_lossy())));
            arguments.device(json!({
                "driver": "vhost-user-vsock-pci", "id": "vsock", "bus": VSOCK_PORT, "chardev": "vsock",
            }));
        }
        Vsock::Absent => {}
    }
    arguments.pci_function(0, 5, json!({ "driver": "virtio-serial-pci", "id": "serial" }));
    // The public images start the guest agent when they see its serial port, and the guest agent reports on that port
    // that it is ready.
    for flavour in ["incus", "lxd"] {
        arguments.option("-chardev", format!("ringbuf,id={flavour},size=16"));
        let name = format!("org.linuxcontainers.{flavour}");
        arguments.device(json!({ "driver": "virtserialport", "bus": "serial.0", "name": name, "chardev": flavour }));
    }
    // `p2` and `p3` are the numbers of USB 2 and USB 3 ports.
    arguments.pci_function(0, 6, json!({ "driver": "qemu-xhci", "id": "usb", "p2": USB_PORTS, "p3": USB_PORTS }));
    if let Some(headroom) = settings.devices.headroom {
        headroom.add_virtio_mem(arguments, settings);
    }
    let share = escape_commas(&vm.state_directory.join("config").to_string_lossy());
    arguments.option("-fsdev", format!("local,id=config,path={share},security_model=none,readonly=on"));
    arguments.pci_function(
        2,
        0,
        json!({ "driver": "virtio-9p-pci", "id": "config", "fsdev": "config", "mount_tag": "config" }),
    );
}

/// Adds the SCSI controller and the graphics card. With a BIOS, guests may not find devices behind PCIe root ports.
fn add_scsi_and_graphics(arguments: &mut Arguments, vm: &Vm, devices: &Devices) {
    let mut scsi = json!({ "driver": "virtio-scsi-pci", "id": "scsi", "bus": "port1" });
    let card = if devices.standard_vga { "VGA" } else { "virtio-vga" };
    let mut graphics = json!({ "driver": card, "id": "graphics", "bus": "port3" });
    if vm.firmware == FirmwareKind::Bios {
        for (device, slot) in [(&mut scsi, "1d"), (&mut graphics, "1e")] {
            device["bus"] = "pcie.0".into();
            device["addr"] = slot.into();
        }
    }
    devices.apply_disk_queue_count(&mut scsi);
    arguments.device(graphics);
    arguments.device(scsi);
}

#[cfg(test)]
mod tests;
