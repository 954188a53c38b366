//! How disks are connected, and where.

use basalt_model::device::{DiskBus, DiskCache};

use super::*;

/// An interface with this name.
fn interface(name: &str) -> Device {
    Device::Interface(Interface::from_nic(&Nic { device: name.into(), ..nic(Attachment::KernelSwitch) }).unwrap())
}

/// What the release before revisions wrote, of a VM with a CD in a file, and what QEMU gets for it ever since.
#[test]
fn a_vm_from_before_revisions_stays_as_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let source = directory.path().join("setup.iso");
    std::fs::write(&source, "").unwrap();
    let record = r#"{"version":null,"board":"pc-q35-7.2","processor":null,
        "places":{"ports":12,"devices":{"root":1,"setup":3,"eth0":4,"eth1":6}}}"#;
    let before: HardwareRecord = serde_json::from_str(record).unwrap();
    let image = Disk { device: "setup".into(), source, ..Disk::default() };
    let setup = |revision| Device::Drive(Drive::from_disk(&image, revision).unwrap());
    let all =
        vec![drive("root"), setup(before.device_positions.hardware_revision), interface("eth0"), interface("eth1")];
    let devices = Devices::arrange_for_boot(all, &before.device_positions);
    let disk = |name: &str, lun| {
        let id = format!("incus_{name}");
        let device = format!("dev-incus_{name}");
        json!({
            "driver": "scsi-hd", "bus": "scsi.0", "channel": 0, "scsi-id": 0, "lun": lun, "device_id": id, "serial": id,
            "drive": id, "id": device,
        })
    };
    let nic = |port| {
        json!({
            "driver": "virtio-net-pci", "mac": "00:16:3e:00:00:01", "romfile": "", "host_mtu": 1400,
            "bus": format!("port{port}"), "netdev": format!("nic{port}"), "id": format!("dev-nic{port}"),
        })
    };
    let seen = devices.plugged.iter().map(PluggedDevice::frontend_arguments).collect::<Vec<_>>();
    assert_eq!(seen, [disk("root", 1), disk("setup", 3), nic(4), nic(6)]);
    assert_eq!((devices.pcie_port_count, devices.positions()), (12, before.device_positions));
    let Device::Drive(cd) = setup(Devices::at_start(Vec::new()).hardware_revision) else { panic!("it is a disk") };
    assert_eq!((cd.medium, cd.readonly), (Medium::Cd, true), "in a new VM");
}

#[test]
fn disks_are_on_the_bus_that_they_name() {
    let on = |name: &str, bus| match drive(name) {
        Device::Drive(drive) => Device::Drive(Drive { io: DiskIo { bus, cache: DiskCache::None }, ..drive }),
        other => other,
    };
    let found = |devices: &Devices| -> Vec<(String, usize)> {
        devices.plugged.iter().map(|attached| (attached.device.name().to_owned(), attached.position)).collect()
    };
    let disks = vec![on("root", DiskBus::Nvme), on("a", DiskBus::VirtioBlk), on("b", DiskBus::Usb), drive("c")];
    let first = Devices::at_start([disks, vec![interface("eth0"), interface("eth1")]].concat());
    let places = [("b", 1), ("c", 1), ("eth0", 4), ("eth1", 5), ("root", 6), ("a", 7)];
    assert_eq!(found(&first), places.map(|(name, place)| (name.to_owned(), place)), "interfaces come first");
    let seen = |name: &str| {
        let attached = first.plugged.iter().find(|attached| attached.device.name() == name).unwrap();
        let device = attached.frontend_arguments();
        (
            device["driver"].as_str().unwrap().to_owned(),
            device["bus"].as_str().unwrap().to_owned(),
            attached.usb_adapter(),
        )
    };
    assert_eq!(seen("root"), ("nvme".into(), "port6".into(), None));
    assert_eq!(seen("a"), ("virtio-blk-pci".into(), "port7".into(), None));
    let adapter = json!({ "driver": "usb-bot", "id": "usb-incus_b", "bus": "usb.0", "port": "1" });
    assert_eq!(seen("b"), ("scsi-hd".into(), "usb-incus_b.0".into(), Some(("usb-incus_b".into(), adapter))));
    assert!(first.migration_blocker().unwrap().contains("device root is a disk on nvme"));

    // One that is connected in another way gets another place, and costs no other device its own.
    let next =
        [vec![drive("root"), on("a", DiskBus::VirtioBlk), drive("b")], vec![interface("eth1"), interface("eth2")]]
            .concat();
    let next = Devices::arrange_for_boot(next, &first.positions());
    let places = [("a", 7), ("eth1", 5), ("root", 1), ("b", 2), ("eth2", 4)];
    assert_eq!(found(&next), places.map(|(name, place)| (name.to_owned(), place)));
}

#[test]
fn the_host_keeps_what_a_cache_says() {
    let Device::Drive(fast) = drive("root") else { panic!("it is a disk") };
    let node = |cache| {
        let mut guest = guest();
        let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
        vm.disk_io.insert("root".into(), DiskIo { cache, ..DiskIo::default() });
        let node = Drive { uses_direct_io: true, ..fast.clone() }.with_vm_settings(vm).unwrap().block_node("/x");
        (node["file"]["aio"].clone(), node["cache"].clone())
    };
    assert_eq!(node(DiskCache::None), (json!("native"), json!({ "direct": true, "no-flush": false })));
    assert_eq!(node(DiskCache::Writeback), (json!("threads"), json!({ "direct": false, "no-flush": false })));
    assert_eq!(node(DiskCache::Unsafe), (json!("threads"), json!({ "direct": false, "no-flush": true })));
}
