//! Which spec leads to which option.

mod board;
mod disks;
mod headroom;

use basalt_driver::testing::{disk_that_needs, nic_that_needs};
use basalt_driver::{Attachment, Disk, FirmwareKind, Guest, Limits, Medium, Nic, SwitchPort};
use basalt_model::device::{DiskIo, DiskLimits, NicBus};
use basalt_model::instance::{Ability, Engine};

use super::*;

fn guest() -> GuestSpec {
    let guest = Guest::Vm(Vm {
        uuid: uuid::Uuid::from_u128(1),
        generation_id: uuid::Uuid::from_u128(2),
        root_disk_path: "/pool/v1/root.img".into(),
        state_directory: "/pool/v1/a,b".into(),
        vcpu_count: 1,
        vsock_id: 42,
        rendered_templates_directory: "/pool/v1/files".into(),
        ..Vm::default()
    });
    basalt_driver::testing::spec("12345678-0000-4000-8000-000000000001".parse().unwrap(), "v1", guest)
}

fn nic(attachment: Attachment) -> Nic {
    let mac = "00:16:3e:00:00:01".parse().unwrap();
    Nic {
        device: "eth0".into(),
        name: "eth0".into(),
        host_interface_name: "tap1".into(),
        attachment,
        mac,
        mtu: Some(1400),
    }
}

/// A disk in an image.
fn drive(name: &str) -> Device {
    let path = format!("/pool/{name}").into();
    let name = name.into();
    let medium = Medium::Disk;
    let limits = DiskLimits::default();
    let io = DiskIo::default();
    Device::Drive(Drive {
        name,
        path,
        readonly: false,
        is_block_device: false,
        uses_direct_io: false,
        size: 1,
        medium,
        limits,
        io,
    })
}

fn text(guest: &GuestSpec, vsock: &Vsock) -> Vec<String> {
    text_on(guest, vsock, (Accelerator::Tcg, NEWEST_MACHINE_TYPE, ""))
}

/// A host that has all that it may have.
fn setup<'a>(vsock: &'a Vsock, devices: &'a Devices) -> LaunchSettings<'a> {
    LaunchSettings {
        runtime_directory: Path::new("/s/qemu/1"),
        layers: None,
        remote_root: None,
        version: Version(10, 0, 2),
        accelerator: Accelerator::Tcg,
        machine_type: NEWEST_MACHINE_TYPE,
        cpu_options: "",
        firmware: None,
        vsock,
        has_vhost_net: true,
        screen_protocols: ScreenProtocols { spice: true, vnc: true },
        devices,
        numa_nodes: &[],
        resumes_from_memory: false,
    }
}

fn text_on(
    guest: &GuestSpec,
    vsock: &Vsock,
    (accelerator, board, processor): (Accelerator, &str, &str),
) -> Vec<String> {
    let root = match drive("root") {
        Device::Drive(root) => Device::Drive(Drive { is_block_device: true, uses_direct_io: true, ..root }),
        other => other,
    };
    let mut devices = vec![root, drive("a-name-that-is-too-long-for-a-disk")];
    devices.extend(guest.nics.iter().map(|nic| Device::Interface(Interface::from_nic(nic).unwrap())));
    let firmware = Firmware { code_path: "/f/code", variables_template_path: "/f/vars", has_secure_boot: true };
    let devices = Devices::at_start(devices);
    let setup = LaunchSettings {
        accelerator,
        machine_type: board,
        cpu_options: processor,
        firmware: Some((firmware, Path::new("/pool/v1/vars"))),
        has_vhost_net: false,
        screen_protocols: ScreenProtocols {
            spice: !replaces_spice(guest.vm().unwrap()).unwrap(),
            vnc: !replaces_vnc(guest.vm().unwrap()).unwrap(),
        },
        ..setup(vsock, &devices)
    };
    build_arguments(guest, &setup).unwrap()
}

/// The first argument that contains `part`.
fn with<'a>(all: &'a [String], part: &str) -> &'a str {
    all.iter().find(|line| line.contains(part)).unwrap_or_else(|| panic!("no {part} in {all:#?}"))
}

#[test]
fn a_plain_vm() {
    let all = text(&guest(), &Vsock::Kernel);
    assert_eq!(with(&all, "user="), "user=1879048193:1879048193");
    assert_eq!(with(&all, "cpus="), "cpus=1,sockets=1,cores=1,threads=1");
    assert!(all.contains(&"1024M".to_owned()) && with(&all, "memfd").contains("\"size\":1073741824"));
    assert!(with(&all, "guest-cid").contains("\"guest-cid\":42"));
    assert_eq!(with(&all, "fsdev"), "-fsdev");
    assert!(all.contains(&"local,id=config,path=/pool/v1/a,,b/config,security_model=none,readonly=on".to_owned()));
    assert!(with(&all, "\"scsi-hd\"").contains("\"device_id\":\"incus_root\""));
    assert!(with(&all, "host_device").contains("\"aio\":\"native\""));
    let named = all.iter().filter(|word| word.contains("\"serial\":\"incus_")).count();
    assert_eq!(named, 2);
    assert!(!all.iter().any(|word| word.contains("too-long-for") && word.contains("scsi-hd")));
}

#[test]
fn limits_and_raw_arguments() {
    let mut guest = guest();
    guest.limits = Limits { cpu_set: Some(vec![0, 3]), memory_bytes: Some((512 << 20) + 7), ..Limits::default() };
    let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
    vm.vcpu_count = 2;
    vm.raw_qemu = Some("-cpu 'a b'  -x \"\" y\\ z\n".into());
    assert!(!replaces_firmware(vm).unwrap());
    let all = text(&guest, &Vsock::Absent);
    assert_eq!(all[all.len() - 5..], ["-cpu", "a b", "-x", "", "y z"].map(String::from));
    assert!(all.contains(&"512M".to_owned()) && all.contains(&"cpus=2,sockets=1,cores=2,threads=1".to_owned()));
    assert!(!all.iter().any(|word| word.contains("vsock")));
    let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
    vm.raw_qemu = Some("-kernel /k".into());
    assert!(replaces_firmware(vm).unwrap());
    vm.raw_qemu = Some("'".into());
    assert!(replaces_firmware(vm).unwrap_err().to_string().contains("raw.qemu"));
}

#[test]
fn the_screen_is_served_unless_raw_arguments_do_that() {
    let mut guest = guest();
    let served = |guest: &GuestSpec| {
        let all = text(guest, &Vsock::Absent);
        let options = all.iter().zip(&all[1..]).filter(|(name, _)| name.ends_with("-spice") || *name == "-vnc");
        options.map(|(_, value)| value.clone()).collect::<Vec<_>>()
    };
    let own = "unix=on,addr=/s/qemu/1/screen.sock,disable-ticketing=on,streaming-video=off";
    assert_eq!(served(&guest), [own, "unix:/s/qemu/1/vnc.sock"]);
    let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
    vm.raw_qemu = Some("--spice port=5900".into());
    assert_eq!(served(&guest), ["port=5900"]);
    let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
    vm.raw_qemu = Some("-vnc :1".into());
    assert_eq!(served(&guest), [own, ":1"]);
}

#[test]
fn a_vm_has_the_board_and_the_processor_of_its_first_start() {
    let guest = guest();
    let of = |guest: &GuestSpec, hardware| {
        let all = text_on(guest, &Vsock::Absent, hardware);
        let after = |option: &str| all[all.iter().position(|word| word == option).unwrap() + 1].clone();
        (after("-machine"), after("-cpu"))
    };
    let rest = "usb=off,vmport=off,memory-backend=memory";
    assert_eq!(
        of(&guest, (Accelerator::Tcg, NEWEST_MACHINE_TYPE, "")),
        (format!("q35,accel=tcg,{rest}"), "max".to_owned())
    );
    let old = (Accelerator::Kvm, "pc-q35-7.2", ",model=1,avx2=off");
    assert_eq!(of(&guest, old), (format!("pc-q35-7.2,accel=kvm,{rest}"), "host,model=1,avx2=off".to_owned()));
}

#[test]
fn interfaces_by_attachment() {
    let mut guest = guest();
    guest.nics.push(nic(Attachment::Bridge("br0".into())));
    let all = text(&guest, &Vsock::Helper("/x".into()));
    assert_eq!(with(&all, "tap1"), "tap,id=nic4,ifname=tap1,script=no,downscript=no,vhost=off");
    let device = with(&all, "virtio-net-pci");
    assert!(device.contains("\"bus\":\"port4\"") && device.contains("\"host_mtu\":1400"), "{device}");
    assert!(!device.contains("csum"));
    let port = SwitchPort {
        database_socket: "/db".into(),
        bridge: "br-int".into(),
        logical_port: "p".into(),
        external_id_keys: Vec::new(),
    };
    guest.nics = vec![nic(Attachment::KernelSwitch), nic(Attachment::UserspaceSwitch(port))];
    let all = text(&guest, &Vsock::Helper("/x".into()));
    assert!(with(&all, "\"netdev\":\"nic5\"").contains("\"csum\":false"));
    assert_eq!(with(&all, "/vsock/"), "socket,id=vsock,path=/s/qemu/1/vsock/control");
    guest.nics[0].host_interface_name = "a,script=x".into();
    assert!(Interface::from_nic(&guest.nics[0]).is_err());
}

#[test]
fn interfaces_have_a_queue_for_each_processor() {
    let mut guest = guest();
    guest.nics.push(nic(Attachment::Bridge("br0".into())));
    let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
    vm.vcpu_count = 4;
    let of = |guest: &GuestSpec, revision| {
        let vm = guest.vm().unwrap();
        let devices =
            vec![Device::Interface(Interface::from_nic(&guest.nics[0]).unwrap().with_vm_settings(vm, revision))];
        let devices = Devices::at_start(devices);
        let mut out = Arguments::default();
        devices.plugged[0].add_to_command_line(&mut out, &setup(&Vsock::Absent, &devices), None);
        (out.0[1].clone(), serde_json::from_str::<serde_json::Value>(&out.0[3]).unwrap())
    };
    let tap = "ifname=tap1,script=no,downscript=no,vhost";
    let (backend, device) = of(&guest, 1);
    assert_eq!((backend, &device["mq"]), (format!("tap,id=nic4,{tap}=on,queues=4"), &json!(true)));
    let (backend, device) = of(&guest, 0);
    assert_eq!((backend, device.get("mq")), (format!("tap,id=nic4,{tap}=on"), None), "as it was first started");
    let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
    vm.nic_buses.insert("eth0".into(), NicBus::Usb);
    let (backend, device) = of(&guest, 1);
    assert_eq!(backend, format!("tap,id=usbnic1,{tap}=off"));
    let expected = json!({
        "driver": "usb-net", "bus": "usb.0", "port": "1", "mac": "00:16:3e:00:00:01", "netdev": "usbnic1",
        "id": "dev-usbnic1",
    });
    assert_eq!(device, expected);
}

#[test]
fn vms_boot_from_what_has_a_priority() {
    let mut guest = guest();
    guest.nics.push(nic(Attachment::KernelSwitch));
    let order = |guest: &GuestSpec| {
        let all = text(guest, &Vsock::Absent);
        ["scsi-hd", "virtio-net-pci"].map(|device| {
            let device: serde_json::Value = serde_json::from_str(with(&all, &format!("\"{device}\""))).unwrap();
            device["bootindex"].as_u64()
        })
    };
    assert_eq!(order(&guest), [Some(0), None]);
    for (priorities, expected) in
        [(&[("eth0", 0)][..], [0, 1]), (&[("eth0", 1)], [1, 0]), (&[("eth0", 1), ("root", 1)], [0, 1])]
    {
        let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
        vm.boot_priorities = priorities.iter().map(|(name, priority)| ((*name).to_owned(), *priority)).collect();
        assert_eq!(order(&guest), expected.map(Some), "{priorities:?}");
    }
}

#[test]
fn devices_get_the_first_free_place() {
    let [first, second] = ["tap1", "tap2"].map(|host_name| {
        let nic = Nic { host_interface_name: host_name.into(), ..nic(Attachment::KernelSwitch) };
        Device::Interface(Interface::from_nic(&nic).unwrap())
    });
    let mut devices = Devices::at_start(vec![first.clone(), second.clone()]);
    assert_eq!(devices.plugged.iter().map(|attached| attached.position).collect::<Vec<_>>(), [4, 5]);
    devices.plugged.remove(0);
    assert_eq!(devices.first_free_position(&first), 4);
    let last = |place| PluggedDevice { position: place, device: first.clone() };
    assert!(devices.has_position(&last(9)) && !devices.has_position(&last(10)), "four are free after the first two");
}

#[test]
fn devices_keep_their_places() {
    let nic = |name: &str| {
        Device::Interface(Interface::from_nic(&Nic { device: name.into(), ..nic(Attachment::KernelSwitch) }).unwrap())
    };
    let found = |devices: &Devices| -> Vec<String> {
        devices.plugged.iter().map(|attached| format!("{} {}", attached.device.name(), attached.position)).collect()
    };
    let first = Devices::at_start(vec![drive("root"), drive("a"), drive("c"), nic("eth0"), nic("eth1"), nic("eth2")]);
    assert_eq!(found(&first), ["root 1", "a 2", "c 3", "eth0 4", "eth1 5", "eth2 6"]);
    // Two go, and others come, whose names are before those of the rest.
    let second =
        vec![drive("root"), drive("b"), drive("c"), drive("d"), nic("dmz"), nic("eth1"), nic("eth2"), nic("lan")];
    let second = Devices::arrange_for_boot(second, &first.positions());
    assert_eq!(found(&second), ["root 1", "c 3", "eth1 5", "eth2 6", "b 2", "d 4", "dmz 4", "lan 7"]);
    assert_eq!(second.pcie_port_count, 12, "four are free");
    let third = Devices::arrange_for_boot(vec![drive("root"), nic("eth2")], &second.positions());
    assert_eq!((found(&third), third.pcie_port_count), (vec!["root 1".to_owned(), "eth2 6".to_owned()], 12));
    // A disk has become an interface, and the other way round.
    let turned = Devices::arrange_for_boot(vec![drive("root"), drive("eth2"), nic("c")], &first.positions());
    assert_eq!(found(&turned), ["root 1", "eth2 6", "c 4"]);
}

#[test]
fn abilities_are_those_of_the_table() {
    let image = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    for ability in Ability::ALL {
        let with = GuestSpec { disks: disk_that_needs(ability, &image).into_iter().collect(), ..guest() };
        let disk = Device::list_for_guest(&with, 1).all(|(name, device)| name != "data" || device.is_ok());
        let nic = nic_that_needs(ability);
        let nic = nic.is_none_or(|nic| Interface::from_nic(&nic).is_ok());
        assert_eq!(disk && nic, Engine::Qemu.abilities().contains(&ability), "{ability:?}");
    }
}

#[test]
fn volumes_are_disks_cds_and_directories() {
    let image = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml");
    let of =
        |medium| Drive::from_disk(&Disk { device: "data".into(), source: image.clone(), medium, ..Disk::default() }, 1);
    let [disk, shared, cd] = [Medium::Disk, Medium::SharedDisk, Medium::Cd].map(|medium| of(medium).unwrap());
    assert!(
        cd.readonly
            && cd.frontend_arguments(1)["driver"] == "scsi-cd"
            && shared.frontend_arguments(1)["driver"] == "scsi-hd"
    );
    // By default, no second VM can write to a disk by mistake.
    assert!(
        disk.block_node("/x")["file"].get("locking").is_none() && shared.block_node("/x")["file"]["locking"] == "off"
    );
    assert!(disk.is_same(&shared) && !disk.is_same(&cd));
    let packed = Disk { device: "data".into(), source: "/srv/a.QCOW2".into(), ..Disk::default() };
    assert!(Drive::from_disk(&packed, 1).unwrap_err().to_string().contains("qemu-img convert"));

    let [name, path] = ["data", "/srv"].map(str::to_owned);
    let directory = Device::FileSystem(FileSystem { name, source: "/pool/v1/rootfs".into(), path, readonly: false });
    let nic = Device::Interface(Interface::from_nic(&nic(Attachment::KernelSwitch)).unwrap());
    let devices = Devices::at_start(vec![directory, nic]);
    assert_eq!(
        devices.plugged.iter().map(|attached| attached.position).collect::<Vec<_>>(),
        [5, 4],
        "images expect enp5s0"
    );
    let device = devices.plugged[0].frontend_arguments();
    assert_eq!(
        (&device["tag"], &device["chardev"], &device["bus"]),
        (&json!("incus_data"), &json!("fs5"), &json!("port5"))
    );
}
