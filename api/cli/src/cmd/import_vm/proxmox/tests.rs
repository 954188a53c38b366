//! The files have the shapes of those that people post in bug reports and guides, with other names and addresses.

use super::super::vm::{Disk, Nic};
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
net1: e1000=BC:24:11:00:00:02,bridge=vmbr1,link_down=1
numa: 0
ostype: l26
parent: before-upgrade
scsi0: local-lvm:vm-100-disk-1,discard=on,iothread=1,ro=1,size=32G
scsihw: virtio-scsi-single
smbios1: uuid=00000000-0000-4000-8000-000000000003
sockets: 2
tpmstate0: local-lvm:vm-100-disk-3,size=4M,version=v2.0
unheard-of: 1
usb0: host=1234:5678
virtio1: local:100/vm-100-disk-2.qcow2,size=8G

[PENDING]
delete: usb0
memory: 8192

[before-upgrade]
#Note
memory: 1024
scsi0: local-lvm:vm-100-disk-1,size=16G
snaptime: 1730000001
vmstate: local-lvm:vm-100-state-before-upgrade
";

fn map(pairs: &[(&str, &str)]) -> basalt_types::Map {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn disks(vm: &Vm) -> Vec<&str> {
    vm.disks.iter().map(|disk| disk.id.as_str()).collect()
}

#[test]
fn a_configuration_file_describes_a_vm() {
    let disk = |id: &str, source: &str, gib: u64, bus, keys| Disk {
        id: id.into(),
        source: source.into(),
        size: Some(gib << 30),
        bus: Some(bus),
        device_keys: keys,
    };
    let nic = |mac: &str, network: &str| Nic { mac: Some(mac.into()), network: network.into(), ..Nic::default() };
    let left_out = [
        "the CD in ide2 (local:iso/debian-12.iso)",
        "iothread=1 of scsi0",
        "VLAN 20 of net0",
        "the firewall of net0",
        "the disconnected interface net1 (bc:24:11:00:00:02)",
        "the QEMU guest agent (agent)",
        "the UEFI variables (efidisk0)",
        "the keys in its TPM (tpmstate0)",
        "the line unheard-of",
        "a USB device (usb0)",
        "snapshot before-upgrade",
        "changes pending until its next start (usb0, memory)",
    ];
    let wanted = Vm {
        name: "web.example.org".into(),
        description: "Runs the shop: ask Eve\nscsi9: not a disk".into(),
        cpu_count: Some(4),
        memory_bytes: Some(4 << 30),
        firmware: Some(Firmware::Uefi),
        secure_boot: true,
        has_tpm: true,
        config: map(&[("volatile.uuid", "00000000-0000-4000-8000-000000000003")]),
        disks: vec![
            disk("virtio1", "local:100/vm-100-disk-2.qcow2", 8, Bus::VirtioBlk, map(&[])),
            disk("scsi0", "local-lvm:vm-100-disk-1", 32, Bus::VirtioScsi, map(&[("readonly", "true")])),
        ],
        nics: vec![
            Nic { device_keys: map(&[("io.bus", "virtio")]), ..nic("bc:24:11:00:00:01", "vmbr0") },
            Nic { is_disconnected: true, ..nic("bc:24:11:00:00:02", "vmbr1") },
        ],
        omitted: left_out.map(str::to_owned).into(),
        ..Vm::default()
    };
    for text in [WEB.to_owned(), WEB.replace('\n', "\r\n")] {
        assert_eq!(read(&text).unwrap(), wanted);
    }
}

#[test]
fn old_files_say_less() {
    let text = "boot: dcn\nbootdisk: sata1\nide0: none,media=cdrom\nmemory: current=512\nostype: win10\n\
                net0: model=e1000,macaddr=BC:24:11:00:00:03,bridge=vmbr0\n\
                sata0: file=a:vm-7-disk-1,size=1G\nsata1: a:vm-7-disk-2\nscsi5: volume=a:vm-7-disk-3\nvcpus: 3\ncores: 4";
    let vm = read(text).unwrap();
    let found: Vec<_> = vm.disks.iter().map(|disk| (disk.source.as_str(), disk.bus)).collect();
    // Without scsihw, the controller is one of LSI.
    assert_eq!(
        found,
        [("a:vm-7-disk-2", Some(Bus::Sata)), ("a:vm-7-disk-3", None), ("a:vm-7-disk-1", Some(Bus::Sata))]
    );
    assert_eq!((vm.cpu_count, vm.memory_bytes, vm.name.as_str()), (Some(3), Some(512 << 20), ""));
    assert_eq!((vm.firmware, vm.is_windows), (Some(Firmware::Bios), true));
    let mac = Some("bc:24:11:00:00:03".into());
    let keys = map(&[("io.bus", "e1000")]);
    assert_eq!(vm.nics, [Nic { mac, network: "vmbr0".into(), is_disconnected: false, device_keys: keys }]);
    assert_eq!(vm.omitted, ["the empty drive ide0"]);
}

#[test]
fn what_is_not_carried_over_is_named() {
    for (text, first, left_out) in [
        // A linked clone of a template with cloud-init.
        (
            "boot: c\nbootdisk: scsi0\ncipassword: $5$secret\nide2: local-lvm:vm-101-cloudinit,media=cdrom\n\
             scsi0: local-lvm:base-9000-disk-0/vm-101-disk-0,size=2252M\nserial0: socket\n\n[special:cloudinit]\nname: old",
            "scsi0",
            "the cloud-init drive ide2; settings for cloud-init (cipassword)",
        ),
        ("ide0: nfs:9003/vm-9003-cloudinit.qcow2\nvirtio0: nfs:9003/a.qcow2", "virtio0", "the cloud-init drive ide0"),
        // For games.
        (
            "args: -cpu host,hypervisor=off -smbios type=0\ncpu: host,hidden=1\nhostpci0: 0000:01:00,pcie=1,x-vga=1\n\
             machine: pc-q35-9.2+pve1,enable-s3=1\nsata0: a:b,ssd=1\nsmbios1: uuid=auto,manufacturer=QQ==,base64=1",
            "sata0",
            "ssd=1 of sata0; extra arguments for QEMU (args); the model of its CPUs (cpu); a PCI device of the host \
             (hostpci0); its machine type (machine); its SMBIOS strings (smbios1)",
        ),
        // With a disk of the host, and one that was detached.
        (
            "scsi10: /dev/disk/by-id/ata-X,serial=X1\nscsi2: a:b,backup=0\nunused0: a:vm-1-disk-9",
            "scsi2",
            "backup=0 of scsi2; serial=X1 of scsi10; a disk that it does not use (unused0)",
        ),
        // Hibernated.
        (
            "lock: suspended\nscsi0: a:b\nvmstate: a:vm-1-state-suspend",
            "scsi0",
            "the line lock; its saved memory (vmstate)",
        ),
        // From VMware, and installed through the network.
        (
            "boot: order=net0;scsi0\nnet0: vmxnet3=00:50:56:00:00:01,bridge=vmbr0,queues=4,trunks=10;20\nscsi0: a:b",
            "scsi0",
            "model vmxnet3 of net0; queues=4 of net0; trunks=10;20 of net0; booting from the network",
        ),
        // Edited by hand.
        (
            "cdrom: cdrom\ncores: two\nmemory = 512\nscsi0: a:b,ssd=1\nscsi0: a:c\n[pending]\n",
            "scsi0",
            "the CD in ide2 (cdrom); the line cores; line 3, which is not KEY: VALUE",
        ),
    ] {
        let vm = read(text).unwrap();
        assert_eq!((disks(&vm)[0], vm.omitted.join("; ").as_str()), (first, left_out));
    }
}

#[test]
fn limits_and_settings_are_carried_over() {
    let text = "cpulimit: 1.5\nonboot: 1\nprotection: 1\nstartup: order=2,up=30,down=60\ntags: prod;db\n\
                watchdog: model=i6300esb,action=poweroff\nnet0: virtio,bridge=vmbr0,mtu=1400,rate=12.5,firewall=0\n\
                scsi0: a:b,cache=writeback,iops_rd=500,mbps_wr=10,iops_wr=9\nscsi1: a:c,cache=directsync,mbps=0.5";
    let vm = read(text).unwrap();
    let config = [
        ("boot.autostart", "true"),
        ("boot.autostart.delay", "30"),
        ("boot.autostart.priority", "999998"),
        ("boot.host_shutdown_timeout", "60"),
        ("hardware.watchdog", "true"),
        ("limits.cpu.allowance", "150ms/100ms"),
        ("security.protection.delete", "true"),
        ("user.tags", "prod;db"),
    ];
    assert_eq!(vm.config, map(&config));
    let first = map(&[("io.cache", "writeback"), ("limits.read", "500iops"), ("limits.write", "10485760B")]);
    assert_eq!([&vm.disks[0].device_keys, &vm.disks[1].device_keys], [&first, &map(&[("limits.max", "524288B")])]);
    assert_eq!(vm.nics[0].device_keys, map(&[("io.bus", "virtio"), ("mtu", "1400"), ("limits.max", "104857600bit")]));
    assert_eq!(vm.omitted, ["iops_wr=9 of scsi0", "cache=directsync of scsi1", "action=poweroff of watchdog"]);
}

#[test]
fn the_notes_of_a_backup_are_no_description() {
    let vm = read("#B%C3%BCro\nvirtio0: a:b\nide0: a:c\n#qmdump#map:virtio0:drive-virtio0:a:raw:\n").unwrap();
    assert_eq!((vm.description.as_str(), disks(&vm)), ("Büro", vec!["ide0", "virtio0"]));
    assert_eq!((vm.memory_bytes, vm.is_without_network, vm.omitted.len()), (Some(512 << 20), true, 0));
}

#[test]
fn only_virtual_machines_can_be_imported() {
    let container = "arch: amd64\nmemory: 512\nrootfs: local-lvm:vm-101-disk-0,size=8G\n";
    assert!(read(container).unwrap_err().to_string().contains("container"));
    assert!(read("arch: aarch64\nmemory: 512").unwrap_err().to_string().contains("for aarch64"));
    for other in ["", "a: b\n", "[global]\nmemory: 1\n", "\0\0\0"] {
        assert!(read(other).unwrap_err().to_string().contains("no virtual machine"), "{other:?}");
    }
    assert!(read("memory: 512").unwrap().disks.is_empty());
}
