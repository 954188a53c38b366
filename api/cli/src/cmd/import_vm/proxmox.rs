//! Configuration files of virtual machines on Proxmox servers: `/etc/pve/qemu-server/100.conf`.
//!
//! ```text
//!  name: web                                                    key: value
//!  scsi0: local-lvm:vm-100-disk-0,iothread=1,size=32G           key: volume, then options
//!  net0: virtio=BC:24:11:00:00:01,bridge=vmbr0
//!  [before-upgrade]                                             a snapshot, with the configuration of that time
//! ```

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::machine::{Bus, Disk, Firmware, Machine, Nic, mac};

/// Kinds of devices that are left out, by the beginnings of their keys.
const OTHERS: &[(&str, &str)] = &[
    ("args", "extra arguments for QEMU"),
    ("audio", "a sound card"),
    ("hostpci", "a PCI device of the host"),
    ("parallel", "a parallel port"),
    ("serial", "a serial port"),
    ("tpmstate", "the TPM and the keys in it"),
    ("unused", "a disk that it does not use"),
    ("usb", "a USB device"),
    ("virtiofs", "a shared folder"),
];

/// Reads a configuration file.
///
/// # Errors
/// Says what is wrong with it, as the end of a sentence about the file.
pub(super) fn read(text: &str) -> Result<Machine> {
    let mut keys = BTreeMap::new();
    let mut machine = Machine::default();
    let mut is_now = true;
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if let Some(section) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            is_now = false;
            // Others hold changes that wait for the next start, and the like.
            if section != "PENDING" && !section.starts_with("special:") {
                machine.leave_out(format!("snapshot {section}"));
            }
        } else if let Some((key, value)) = line.split_once(':').filter(|_| is_now && !line.starts_with('#')) {
            let (key, value) = (key.trim(), value.trim());
            keys.insert(key, value);
            if let Some(disk) = disk(key, value) {
                machine.disks.push(disk);
            } else if numbered(key, "net") {
                machine.nics.push(nic(value));
                if let Some(tag) = option(value, "tag") {
                    machine.leave_out(format!("VLAN {tag} of {key}"));
                }
            } else if let Some((_, name)) = OTHERS.iter().find(|(kind, _)| *kind == key || numbered(key, kind)) {
                machine.leave_out(*name);
            }
        }
    }
    ensure!(!keys.contains_key("rootfs"), "describes a container, not a virtual machine");
    ensure!(keys.contains_key("memory") || !machine.disks.is_empty(), "describes no virtual machine of Proxmox");
    let get = |key: &str| keys.get(key).copied();
    let number = |key: &str| get(key)?.parse::<u64>().ok();
    let all = number("cores").unwrap_or(1).saturating_mul(number("sockets").unwrap_or(1));
    machine.cpus = Some(number("vcpus").unwrap_or(all));
    let memory = get("memory").map(|memory| option(memory, "current").unwrap_or(memory));
    machine.memory = memory.and_then(|memory| memory.parse::<u64>().ok()?.checked_mul(1 << 20));
    machine.name = get("name").unwrap_or_default().to_owned();
    machine.is_windows = get("ostype").is_some_and(|system| system.starts_with('w'));
    machine.firmware = Some(if get("bios") == Some("ovmf") { Firmware::Uefi } else { Firmware::Bios });
    machine.secure_boot = get("efidisk0").is_some_and(|disk| option(disk, "pre-enrolled-keys") == Some("1"));
    let has_virtio = get("scsihw").is_some_and(|model| model.starts_with("virtio"));
    for disk in machine.disks.iter_mut().filter(|disk| has_virtio && disk.id.starts_with("scsi")) {
        disk.bus = Some(Bus::VirtioScsi);
    }
    let order = get("boot").and_then(|boot| option(boot, "order")).or(get("bootdisk")).unwrap_or_default();
    if let Some(first) = order.split(';').find_map(|id| machine.disks.iter().position(|disk| disk.id == id)) {
        machine.disks[..=first].rotate_right(1);
    }
    Ok(machine)
}

/// Whether the key is this word and a number.
fn numbered(key: &str, word: &str) -> bool {
    key.strip_prefix(word)
        .is_some_and(|number| !number.is_empty() && number.bytes().all(|digit| digit.is_ascii_digit()))
}

/// The value of an option, such as `size` in `VOLUME,size=32G`.
fn option<'a>(value: &'a str, name: &str) -> Option<&'a str> {
    value
        .split(',')
        .filter_map(|option| option.split_once('='))
        .find(|(known, _)| *known == name)
        .map(|(_, value)| value)
}

/// The disk of a key; `None` if it has another meaning, or is of a CD.
fn disk(key: &str, value: &str) -> Option<Disk> {
    let bus = ["ide", "sata", "scsi", "virtio"].into_iter().find(|bus| numbered(key, bus))?;
    let first = value.split(',').next().unwrap_or_default();
    let volume = option(value, "file").unwrap_or(first);
    let is_disk = option(value, "media") != Some("cdrom") && volume != "none";
    let bus = match bus {
        "virtio" => Some(Bus::VirtioBlk),
        "scsi" => None,
        _ => Some(Bus::Sata),
    };
    is_disk.then(|| Disk { id: key.to_owned(), source: volume.to_owned(), bus })
}

/// An interface: `MODEL=ADDRESS,bridge=BRIDGE`, or `model=MODEL,macaddr=ADDRESS,bridge=BRIDGE`.
fn nic(value: &str) -> Nic {
    let mac = value.split(',').find_map(|option| mac(option.split_once('=')?.1));
    Nic { mac, network: option(value, "bridge").unwrap_or_default().to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: &str = "\
#Runs the shop%3A ask Eve
#scsi9: not a disk
agent: 1,fstrim_cloned_disks=1
bios: ovmf
boot: order=ide2;virtio1;scsi0;net0
cores: 2
cpu: host
efidisk0: local-lvm:vm-100-disk-0,efitype=4m,pre-enrolled-keys=1,size=4M
ide2: local:iso/debian-12.iso,media=cdrom,size=628M
memory: 4096
meta: creation-qemu=9.0.2,ctime=1730000000
name: web.example.org
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,firewall=1,tag=20
net1: e1000=BC:24:11:00:00:02,bridge=vmbr1
numa: 0
ostype: l26
scsi0: local-lvm:vm-100-disk-1,discard=on,iothread=1,size=32G
scsihw: virtio-scsi-single
smbios1: uuid=00000000-0000-4000-8000-000000000003
sockets: 2
tpmstate0: local-lvm:vm-100-disk-3,size=4M,version=v2.0
unheard-of: 1
usb0: host=1234:5678
usb1: spice
virtio1: local:100/vm-100-disk-2.qcow2,size=8G

[PENDING]
memory: 8192

[before-upgrade]
#Note
memory: 1024
scsi0: local-lvm:vm-100-disk-1,size=16G
snaptime: 1730000001
";

    fn disk(id: &str, source: &str, bus: Option<Bus>) -> Disk {
        Disk { id: id.into(), source: source.into(), bus }
    }

    fn nic(mac: &str, network: &str) -> Nic {
        Nic { mac: Some(mac.into()), network: network.into() }
    }

    #[test]
    fn a_configuration_file_describes_a_machine() {
        let wanted = Machine {
            name: "web.example.org".into(),
            cpus: Some(4),
            memory: Some(4 << 30),
            firmware: Some(Firmware::Uefi),
            secure_boot: true,
            is_windows: false,
            disks: vec![
                disk("virtio1", "local:100/vm-100-disk-2.qcow2", Some(Bus::VirtioBlk)),
                disk("scsi0", "local-lvm:vm-100-disk-1", Some(Bus::VirtioScsi)),
            ],
            nics: vec![nic("bc:24:11:00:00:01", "vmbr0"), nic("bc:24:11:00:00:02", "vmbr1")],
            left_out: ["VLAN 20 of net0", "the TPM and the keys in it", "a USB device", "snapshot before-upgrade"]
                .map(str::to_owned)
                .into(),
        };
        for text in [WEB.to_owned(), format!("\u{feff}{}", WEB.replace('\n', "\r\n"))] {
            assert_eq!(read(&text).unwrap(), wanted);
        }
    }

    #[test]
    fn old_files_say_less() {
        let text = "bootdisk: sata1\nide0: none,media=cdrom\nmemory: current=512\nostype: win10\n\
                    net0: model=e1000,macaddr=BC:24:11:00:00:03,bridge=vmbr0\n\
                    sata0: file=a:vm-7-disk-1,size=1G\nsata1: a:vm-7-disk-2\nscsi5: a:vm-7-disk-3\nvcpus: 3\ncores: 4";
        let machine = read(text).unwrap();
        let ids: Vec<_> = machine.disks.iter().map(|disk| (disk.id.as_str(), disk.source.as_str())).collect();
        assert_eq!(ids, [("sata1", "a:vm-7-disk-2"), ("sata0", "a:vm-7-disk-1"), ("scsi5", "a:vm-7-disk-3")]);
        // Without scsihw, the controller is one of LSI.
        let buses: Vec<_> = machine.disks.iter().map(|disk| disk.bus).collect();
        assert_eq!(buses, [Some(Bus::Sata), Some(Bus::Sata), None]);
        assert_eq!((machine.cpus, machine.memory, machine.name.as_str()), (Some(3), Some(512 << 20), ""));
        assert_eq!((machine.firmware, machine.is_windows), (Some(Firmware::Bios), true));
        assert_eq!(machine.nics, [nic("bc:24:11:00:00:03", "vmbr0")]);
    }

    #[test]
    fn only_virtual_machines_can_be_imported() {
        let container = "arch: amd64\nmemory: 512\nrootfs: local-lvm:vm-101-disk-0,size=8G\n";
        assert!(read(container).unwrap_err().to_string().contains("container"));
        for other in ["", "a: b\n", "[global]\nmemory: 1\n", "\0\0\0"] {
            assert!(read(other).unwrap_err().to_string().contains("no virtual machine"), "{other:?}");
        }
        assert!(read("memory: 512").unwrap().disks.is_empty());
    }
}
