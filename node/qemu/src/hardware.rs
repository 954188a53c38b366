//! The VM that a guest sees, as QEMU's command line: a pure function of its spec and of facts about the host.
//!
//! ```text
//!   pcie.0 -- port0  balloon, rng, keyboard, tablet, vsock, serial (ports of the agents), usb, more memory
//!          -- port1  SCSI: disks and CDs, unless they are on another bus
//!          -- port2  9p: the share `config`, from which the agent is installed
//!          -- port3  graphics
//!          -- port4  the first NIC: `enp5s0`, as public images expect it; the others behind it
//!          -- directories of the host, by virtiofs; disks on virtio-blk and NVMe; PCI devices of the host
//!          -- free ports, for devices that are plugged in later
//!          -- port-vsock  vsock, where a program carries it
//!          -- 1c  the watchdog. With a BIOS, also 1d  SCSI, and 1e  graphics
//!          -- 1f  SATA: six disks and CDs, for systems without other drivers
//! ```
//! A VM that has run before keeps its earlier layout: see [`Recorded`].

pub(crate) mod arguments;
mod boot;
mod device;
mod drive;
mod features;
mod file_system;
mod headroom;
mod interface;
mod place;
mod processor;
mod recorded;
mod saved;

use std::path::Path;

use basalt_driver::{Error, FirmwareKind, GuestSpec, RemoteDisk, Vm};
use basalt_layers::Chain;
use basalt_model::device::USB_PORTS;
use basalt_model::instance::VM_MEMORY;
use serde_json::json;

use crate::accelerator::Accelerator;
use crate::firmware::{self, Firmware};
use crate::passthrough::Owner;
use crate::probe::Version;
use crate::screens::{Screens, VNC_SOCKET};
use crate::tpm;
use crate::vsock::{self, Vsock};
use arguments::{Arguments, escape, memory_backend, words};
pub(crate) use basalt_vm::process::user;
pub(crate) use device::{Device, Plugged};
pub(crate) use drive::{Drive, REMOTE_NODE, guest_name};
pub(crate) use features::HostCpu;
pub(crate) use file_system::FileSystem;
pub(crate) use headroom::{Headroom, MORE_MEMORY, processor_slots, processor_slots_here};
pub(crate) use interface::Interface;
pub(crate) use interface::VHOST;
pub(crate) use place::Devices;
pub(crate) use processor::Processor;
pub(crate) use recorded::{NEWEST_BOARD, Recorded};

/// The device at this port is plugged in again each time the guest reboots.
pub(crate) const VSOCK_PORT: &str = "port-vsock";
/// Name of the socket on which the guest's screen is served, in its runtime directory.
pub(crate) const SCREEN_SOCKET: &str = "screen.sock";
/// The first version in which `-run-with user=` replaces `-runas`.
const RUN_WITH: Version = Version(9, 1, 0);

/// Inputs of the command line besides the guest's spec.
#[derive(Debug)]
pub(crate) struct Setup<'a> {
    /// The guest's runtime directory.
    pub(crate) directory: &'a Path,
    pub(crate) version: Version,
    pub(crate) accelerator: Accelerator,
    /// What QEMU calls the machine type.
    pub(crate) board: &'a str,
    /// Options that change the host's processor into that of the VM.
    pub(crate) processor: &'a str,
    /// The firmware, and the path of the guest's own variables.
    pub(crate) firmware: Option<(Firmware, &'a Path)>,
    pub(crate) vsock: &'a Vsock,
    /// Whether the kernel moves packets without QEMU (vhost-net).
    pub(crate) vhost_net: bool,
    /// In which protocols QEMU serves the screen.
    pub(crate) serves_screen: Screens,
    pub(crate) devices: &'a Devices,
    /// The layers of its root disk, unless that is raw.
    pub(crate) layers: Option<&'a Chain>,
    pub(crate) remote_root: Option<&'a RemoteDisk>,
    /// The NUMA nodes of the host to which the memory is bound; empty for no binding.
    pub(crate) nodes: &'a [u32],
    /// Whether the VM comes from another host, and waits for its memory.
    pub(crate) arrives: bool,
}

/// Describes a guest with these devices as the owner of passthrough devices.
pub(crate) fn owner<'a>(guest: &GuestSpec, devices: impl IntoIterator<Item = &'a Device>) -> Owner {
    let functions = devices.into_iter().filter_map(Device::pci).flat_map(|device| &device.functions);
    let functions = functions.map(|function| function.address).collect();
    Owner { id: guest.id, name: guest.hostname.clone(), user: user(guest.id), functions }
}

/// The guest's memory at its start, in bytes.
pub(crate) fn memory(guest: &GuestSpec) -> u64 {
    let has_huge_pages = guest.vm().is_ok_and(|vm| vm.huge_pages);
    // QEMU needs whole pages, and users give whole megabytes.
    let page: u64 = if has_huge_pages { 2 << 20 } else { 1 << 20 };
    guest.limits.memory.unwrap_or(VM_MEMORY) & !(page - 1)
}

/// Whether `raw.qemu` replaces the firmware, or boots a kernel without it.
pub(crate) fn replaces_firmware(vm: &Vm) -> Result<bool, Error> {
    has_raw(vm, &["bios", "kernel"])
}

/// Whether `raw.qemu` chooses the processor.
pub(crate) fn replaces_processor(vm: &Vm) -> Result<bool, Error> {
    has_raw(vm, &["cpu"])
}

/// Whether `raw.qemu` serves the screen in its own way.
pub(crate) fn replaces_spice(vm: &Vm) -> Result<bool, Error> {
    has_raw(vm, &["spice"])
}

/// Whether `raw.qemu` has a VNC server, or a display that may use OpenGL: QEMU does not start with that and VNC.
pub(crate) fn replaces_vnc(vm: &Vm) -> Result<bool, Error> {
    has_raw(vm, &["vnc", "spice", "display"])
}

/// Whether `raw.qemu` has one of these options, which may begin with one or two hyphens.
fn has_raw(vm: &Vm, options: &[&str]) -> Result<bool, Error> {
    let raw = words(vm.raw.as_deref().unwrap_or_default())?;
    Ok(raw.iter().any(|word| {
        let name = word.strip_prefix("--").or_else(|| word.strip_prefix('-'));
        name.is_some_and(|name| options.contains(&name))
    }))
}

/// Returns the firmware of a VM, preferring the one recorded at its `last` start. `None` if QEMU's built-in BIOS or
/// `raw.qemu` provides it.
pub(crate) fn firmware(vm: &Vm, last: Option<&str>) -> Result<Option<Firmware>, Error> {
    if replaces_firmware(vm)? { Ok(None) } else { firmware::of_vm(vm.firmware, last).map_err(Error::Host) }
}

/// QEMU's arguments for a guest.
pub(crate) fn arguments(guest: &GuestSpec, setup: &Setup<'_>) -> Result<Vec<String>, Error> {
    let vm = guest.vm()?;
    let mut out = Arguments::default();
    process(&mut out, guest, setup);
    board(&mut out, guest, vm, setup);
    if setup.devices.iommu {
        // The IOMMU must precede all other devices. Interrupt remapping needs QEMU, not the kernel, to emulate the I/O
        // APIC.
        out.option("-machine", "kernel-irqchip=split");
        out.option("-device", "intel-iommu,intremap=on,caching-mode=on");
    }
    out.option("-uuid", vm.uuid.to_string());
    out.device(json!({ "driver": "vmgenid", "guid": vm.generation_id.to_string() }));
    channels(&mut out, setup);
    let ports = (0..setup.devices.ports).map(|n| format!("port{n}"));
    let own = matches!(setup.vsock, Vsock::Program(_)).then(|| VSOCK_PORT.to_owned());
    for (n, id) in ports.chain(own).enumerate() {
        let slot = 1 + n / 8;
        let function = n % 8;
        out.device(json!({
            "driver": "pcie-root-port", "id": id, "bus": "pcie.0", "chassis": n + 1,
            "addr": format!("{slot:x}.{function}"), "multifunction": function == 0,
        }));
    }
    fixtures(&mut out, setup, vm);
    extras(&mut out, setup);
    controllers(&mut out, vm, setup.devices);
    let order = boot::order(&setup.devices.plugged, &vm.boot_priorities);
    for plugged in &setup.devices.plugged {
        let position = order.iter().position(|first| *first == plugged);
        plugged.add(&mut out, setup, position);
    }
    // Last, so that they override the rest. Set by the administrator, and not checked.
    out.0.extend(words(vm.raw.as_deref().unwrap_or_default())?);
    Ok(out.0)
}

fn process(out: &mut Arguments, guest: &GuestSpec, setup: &Setup<'_>) {
    let user = user(guest.id);
    out.flags(&["-S", "-nodefaults", "-no-user-config"]);
    if setup.arrives {
        out.option("-incoming", "defer");
    }
    out.option("-display", "none");
    out.option("-name", format!("guest={},debug-threads=on", escape(&guest.hostname)));
    out.option("-pidfile", setup.directory.join("pid").to_string_lossy());
    // QEMU opens what it needs as root, then switches to its own user, which may start no programs.
    out.option("-sandbox", "on,obsolete=deny,elevateprivileges=allow,spawn=deny,resourcecontrol=deny");
    if setup.version >= RUN_WITH {
        out.option("-run-with", format!("user={user}:{user}"));
    } else {
        out.option("-runas", format!("{user}:{user}"));
    }
}

fn board(out: &mut Arguments, guest: &GuestSpec, vm: &Vm, setup: &Setup<'_>) {
    let memory = memory(guest);
    let processors = vm.processors;
    let (accelerator, processor) = match setup.accelerator {
        Accelerator::Kvm => ("kvm", format!("host{}", setup.processor)),
        Accelerator::Tcg => ("tcg", "max".to_owned()),
    };
    let options = format!("accel={accelerator},usb=off,vmport=off,memory-backend=memory");
    out.option("-machine", format!("{},{options}", setup.board));
    out.option("-cpu", processor);
    match setup.devices.headroom {
        None => {
            out.option("-smp", format!("cpus={processors},sockets=1,cores={processors},threads=1"));
            out.option("-m", format!("{}M", memory >> 20));
        }
        Some(Headroom { processors: most, memory: more }) => {
            out.option("-smp", format!("cpus={processors},maxcpus={most},sockets=1,cores={most},threads=1"));
            out.option("-m", format!("{}M,maxmem={}M", memory >> 20, (memory + more) >> 20));
        }
    }
    if setup.devices.headroom.is_some() && setup.accelerator == Accelerator::Tcg {
        // A hot-plugged emulated CPU hangs in the secure boot firmware. With these options, QEMU refuses the hot-plug
        // instead.
        out.option("-global", "ICH9-LPC.x-smi-cpu-hotplug=off");
        out.option("-global", "ICH9-LPC.x-smi-cpu-hotunplug=off");
    }
    let mut backend = memory_backend("memory", memory, setup);
    if vm.huge_pages {
        // Allocate all huge pages now: if they ran out later, QEMU would be killed.
        backend["hugetlb"] = true.into();
        backend["prealloc"] = true.into();
    }
    out.option("-object", backend.to_string());
    out.option("-boot", "strict=on");
    out.option("-global", "ICH9-LPC.disable_s3=1");
    out.option("-smbios", "type=2,manufacturer=LinuxContainers,product=Incus");
    for (name, value) in &vm.smbios {
        out.option("-smbios", format!("type=11,value={}", escape(&format!("{name}={value}"))));
    }
    if vm.windows && setup.devices.revision > 0 {
        out.option("-rtc", "base=localtime");
    }
    let Some((firmware, variables)) = setup.firmware else { return };
    let file = |path: &str| json!({ "driver": "file", "filename": path });
    let code = json!({ "driver": "raw", "node-name": "code", "read-only": true, "file": file(firmware.code) });
    let own = json!({ "driver": "raw", "node-name": "variables", "file": file(&variables.to_string_lossy()) });
    out.option("-blockdev", code.to_string());
    out.option("-blockdev", own.to_string());
    out.option("-machine", "pflash0=code,pflash1=variables");
    if firmware.secure {
        // Only the firmware may write the variables, not the guest's operating system.
        out.option("-global", "driver=cfi.pflash01,property=secure,value=on");
    }
}

/// Sockets for QEMU's control and events, and for the guest's serial port and screen.
fn channels(out: &mut Arguments, setup: &Setup<'_>) {
    let file = |name: &str| escape(&setup.directory.join(name).to_string_lossy());
    out.option("-chardev", "socket,id=qmp,fd=3,server=on,wait=off");
    out.option("-mon", "chardev=qmp,mode=control");
    out.option("-chardev", format!("socket,id=events,path={},server=on,wait=off", file("events.sock")));
    out.option("-mon", "chardev=events,mode=control");
    let socket = file("console.sock");
    let log = file("console.log");
    out.option("-chardev", format!("socket,id=console,path={socket},server=on,wait=off,logfile={log},logappend=on"));
    out.option("-serial", "chardev:console");
    if setup.serves_screen.spice {
        // SPICE is invisible to the guest. Video encoders would start programs, for which the sandbox kills QEMU.
        let options = "disable-ticketing=on,streaming-video=off";
        out.option("-spice", format!("unix=on,addr={},{options}", file(SCREEN_SOCKET)));
    }
    if setup.serves_screen.vnc {
        out.option("-vnc", format!("unix:{}", file(VNC_SOCKET)));
    }
}

/// Devices on the board that a VM has only if its user wants them.
fn extras(out: &mut Arguments, setup: &Setup<'_>) {
    if setup.devices.tpm.is_some() {
        let control = tpm::control(setup.directory);
        out.option("-chardev", format!("socket,id=tpm,path={}", escape(&control.to_string_lossy())));
        out.option("-tpmdev", "emulator,id=tpm0,chardev=tpm");
        out.device(json!({ "driver": "tpm-crb", "tpmdev": "tpm0" }));
    }
    if setup.devices.watchdog {
        out.device(json!({ "driver": "i6300esb", "id": "watchdog", "bus": "pcie.0", "addr": "1c" }));
    }
}

/// Devices that every VM has.
fn fixtures(out: &mut Arguments, setup: &Setup<'_>, vm: &Vm) {
    out.device(json!({ "driver": "vmcoreinfo" }));
    if setup.devices.headroom.is_some() {
        // Reports a crash of the guest's system. What happens next is up to that system.
        out.device(json!({ "driver": "pvpanic" }));
        out.option("-action", "panic=none");
    }
    out.function(0, 0, json!({ "driver": "virtio-balloon-pci", "id": "balloon" }));
    out.function(0, 1, json!({ "driver": "virtio-rng-pci", "id": "rng" }));
    out.function(0, 2, json!({ "driver": "virtio-keyboard-pci", "id": "keyboard" }));
    out.function(0, 3, json!({ "driver": "virtio-tablet-pci", "id": "tablet" }));
    match setup.vsock {
        Vsock::Kernel => {
            let device = json!({ "driver": "vhost-vsock-pci", "id": "vsock", "guest-cid": vm.vsock_id });
            out.function(0, 4, device);
        }
        // This device cannot be migrated: it was unplugged on the source, and is plugged in again afterwards.
        Vsock::Program(_) if setup.arrives => {}
        Vsock::Program(_) => {
            let control = vsock::control(setup.directory);
            out.option("-chardev", format!("socket,id=vsock,path={}", escape(&control.to_string_lossy())));
            out.device(json!({
                "driver": "vhost-user-vsock-pci", "id": "vsock", "bus": VSOCK_PORT, "chardev": "vsock",
            }));
        }
        Vsock::Absent => {}
    }
    out.function(0, 5, json!({ "driver": "virtio-serial-pci", "id": "serial" }));
    // Images start the agent when they see its port, and the agent reports there that it is ready.
    for flavour in ["incus", "lxd"] {
        out.option("-chardev", format!("ringbuf,id={flavour},size=16"));
        let name = format!("org.linuxcontainers.{flavour}");
        out.device(json!({ "driver": "virtserialport", "bus": "serial.0", "name": name, "chardev": flavour }));
    }
    out.function(0, 6, json!({ "driver": "qemu-xhci", "id": "usb", "p2": USB_PORTS, "p3": USB_PORTS }));
    if let Some(headroom) = setup.devices.headroom {
        headroom.add(out, setup);
    }
    let share = escape(&vm.state.join("config").to_string_lossy());
    out.option("-fsdev", format!("local,id=config,path={share},security_model=none,readonly=on"));
    out.function(2, 0, json!({ "driver": "virtio-9p-pci", "id": "config", "fsdev": "config", "mount_tag": "config" }));
}

/// Adds the SCSI controller and the graphics card. With a BIOS, guests may not find devices behind PCIe root ports.
fn controllers(out: &mut Arguments, vm: &Vm, devices: &Devices) {
    let mut scsi = json!({ "driver": "virtio-scsi-pci", "id": "scsi", "bus": "port1" });
    let card = if devices.standard_vga { "VGA" } else { "virtio-vga" };
    let mut graphics = json!({ "driver": card, "id": "graphics", "bus": "port3" });
    if vm.firmware == FirmwareKind::Bios {
        for (device, slot) in [(&mut scsi, "1d"), (&mut graphics, "1e")] {
            device["bus"] = "pcie.0".into();
            device["addr"] = slot.into();
        }
    }
    devices.set_queues(&mut scsi);
    out.device(graphics);
    out.device(scsi);
}

#[cfg(test)]
mod tests;
