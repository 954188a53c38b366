use serde_json::json;

use super::super::vm::Disk;
use super::*;

fn map(pairs: &[(&str, &str)]) -> Map {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn disk(bus: Option<Bus>) -> Disk {
    Disk { id: "d".into(), source: "f".into(), bus, ..Disk::default() }
}

fn nic(mac: &str, network: &str) -> Nic {
    Nic { mac: Some(mac.into()), network: network.into(), ..Nic::default() }
}

/// A cluster with these keys, and a profile with one interface.
fn cluster(keys: bool) -> ClusterInfo {
    let instance = json!({"common": {"keys": [{"security.csm": {}}]}});
    let buses = |list: &str| json!({"common": {"keys": [{"io.bus": {"longdesc": format!("Takes {list}.")}}]}});
    let disk = buses("`virtio-scsi`, `virtio-blk`, `nvme`, `sata`, `usb`");
    let nic = buses("`virtio`, `e1000`, `e1000e`");
    let all = if keys { json!({"instance": instance, "device-disk": disk, "device-nic": nic}) } else { json!({}) };
    let keys = serde_json::from_value(json!({"configs": all})).unwrap();
    let nic = map(&[("type", "nic"), ("network", "lan"), ("name", "eth0"), ("ipv4.address", "10.0.0.9")]);
    let root = map(&[("type", "disk"), ("path", "/"), ("pool", "default")]);
    ClusterInfo { supported_keys: keys, profile_devices: [("net0".to_owned(), nic), ("root".to_owned(), root)].into() }
}

fn vm() -> Vm {
    Vm {
        name: "Mail & News".into(),
        cpu_count: Some(4),
        memory_bytes: Some(6 << 30),
        disks: vec![disk(None), disk(Some(Bus::Nvme))],
        nics: vec![nic("00:50:56:00:00:01", "VM Network"), nic("00:50:56:00:00:02", "Storage")],
        ..Vm::default()
    }
}

#[test]
fn a_vm_becomes_an_instance_and_volumes() {
    let mut warnings = Vec::new();
    let wanted = ImportOptions {
        profiles: vec!["default".into()],
        pool: Some("fast".into()),
        network_mapping: map(&[("Storage", "san")]),
        ..ImportOptions::default()
    };
    let sizes = [40 << 30, (1 << 30) + 512];
    let plan = Plan::new(&vm(), Firmware::Uefi, &sizes, wanted, &cluster(true), &mut warnings).unwrap();
    let shown = json!({
        "name": "Mail-News",
        "profiles": ["default"],
        "config": {"limits.cpu": "4", "limits.memory": "6GiB", "security.secureboot": "false"},
        "devices": {
            "eth1": {"type": "nic", "network": "san", "hwaddr": "00:50:56:00:00:02"},
            "net0": {"type": "nic", "network": "lan", "hwaddr": "00:50:56:00:00:01"},
            "root": {"type": "disk", "path": "/", "pool": "fast", "size": "40GiB"},
        },
        "volumes": [{"device": "disk2", "volume": "Mail-News-disk2", "size": "1073742336B", "io.bus": "nvme"}],
    });
    assert_eq!((serde_json::to_value(&plan).unwrap(), warnings.len()), (shown, 0));
    let attached = [("type", "disk"), ("pool", "p"), ("source", "Mail-News-disk2"), ("io.bus", "nvme")];
    assert_eq!(plan.volumes[0].disk_device("p"), map(&attached));
    assert_eq!(plan.backup_index().config.container.unwrap().devices, plan.devices);
    assert_eq!(plan.volumes[0].backup_index().config.volume.unwrap().content_type, "block");
}

#[test]
fn the_firmware_decides_on_the_keys() {
    let config = |firmware, secure_boot, keys| {
        let vm = Vm { secure_boot, ..vm() };
        let plan = Plan::new(&vm, firmware, &[1, 1], ImportOptions::default(), &cluster(keys), &mut Vec::new());
        plan.map(|plan| (plan.config.get(CSM_KEY).cloned(), plan.config.get(SECURE_BOOT_KEY).cloned()))
    };
    let text = |text: &str| Some(text.to_owned());
    assert_eq!(config(Firmware::Uefi, true, false).unwrap(), (None, None));
    assert_eq!(config(Firmware::Uefi, false, false).unwrap(), (None, text("false")));
    assert_eq!(config(Firmware::Bios, true, true).unwrap(), (text("true"), text("false")));
    assert!(config(Firmware::Bios, false, false).unwrap_err().to_string().contains("does not support"));
}

#[test]
fn the_configuration_has_what_is_known() {
    let found = |vm: &Vm| instance_config(vm, Firmware::Uefi, &Configuration::default()).unwrap();
    let bare = Vm { secure_boot: true, ..Vm::default() };
    assert_eq!(found(&bare), Map::new(), "the profiles decide on the rest");
    let windows = Vm { is_windows: true, ..bare };
    assert_eq!(found(&windows), map(&[("image.os", "Windows")]));
}

#[test]
fn disks_are_on_a_bus_that_their_system_knows() {
    let found = |is_windows, wanted, own, keys| {
        let vm = Vm { is_windows, disks: vec![disk(own)], ..vm() };
        let mut warnings = Vec::new();
        let wanted = ImportOptions { bus: wanted, ..ImportOptions::default() };
        let plan = Plan::new(&vm, Firmware::Uefi, &[1], wanted, &cluster(keys), &mut warnings).unwrap();
        (plan.devices["root"].get(BUS_KEY).cloned().unwrap_or_default(), warnings.len())
    };
    let is = |bus: &str, warnings| (bus.to_owned(), warnings);
    assert_eq!(found(false, None, None, true), is("", 0));
    assert_eq!(found(true, None, None, true), is("sata", 0));
    assert_eq!(found(true, None, Some(Bus::VirtioBlk), true), is("virtio-blk", 0));
    assert_eq!(found(true, Some(Bus::VirtioScsi), None, true), is("", 0));
    assert_eq!(found(false, Some(Bus::Usb), Some(Bus::Nvme), true), is("usb", 0));
    assert_eq!(found(true, None, None, false), is("", 1));
}

#[test]
fn windows_gets_hardware_that_it_has_drivers_for() {
    let plan = |disks: Vec<Disk>| {
        let vm = Vm { is_windows: true, disks, ..vm() };
        Plan::new(&vm, Firmware::Uefi, &[1; 7], ImportOptions::default(), &cluster(true), &mut Vec::new()).unwrap()
    };
    let many = plan(vec![disk(None); 7]);
    assert_eq!(many.devices["net0"][BUS_KEY], "e1000e");
    assert_eq!([4, 5].map(|volume| many.volumes[volume].bus.as_deref()), [Some("sata"), Some("nvme")]);
    assert_eq!(plan(vec![disk(Some(Bus::VirtioScsi))]).devices["net0"].get(BUS_KEY), None, "it has those of virtio");
    let old = Vm { is_windows: true, is_old_windows: true, ..vm() };
    let old = Plan::new(&old, Firmware::Bios, &[1; 2], ImportOptions::default(), &cluster(true), &mut Vec::new());
    assert_eq!(old.unwrap().devices["net0"][BUS_KEY], "e1000");
}

#[test]
fn an_interface_that_was_not_connected_is_on_no_network() {
    let found = |vm: &Vm| nic_devices(vm, &Map::new(), &cluster(true).profile_devices).unwrap();
    let mut vm = vm();
    vm.nics[0].is_disconnected = true;
    // It hides that of the profile.
    assert_eq!(found(&vm)["net0"], map(&[("type", "none")]));
    assert_eq!(found(&vm)["eth1"]["hwaddr"], "00:50:56:00:00:02");
    let isolated = Vm { is_without_network: true, ..Vm::default() };
    assert_eq!(found(&isolated), [("net0".to_owned(), map(&[("type", "none")]))].into());
}

#[test]
fn keys_are_carried_over_or_named() {
    let mut cluster = cluster(true);
    let readonly = serde_json::from_value(json!({"readonly": {}})).unwrap();
    cluster.supported_keys.configs.get_mut("device-disk").unwrap().get_mut("common").unwrap().keys.push(readonly);
    let disk = |id: &str, bus| Disk { id: id.into(), device_keys: map(&[("readonly", "true")]), ..disk(bus) };
    let disks = vec![disk("a", None), disk("b", None), disk("c", Some(Bus::Sata))];
    let vm = Vm { disks, config: map(&[("boot.autostart", "true")]), has_tpm: true, ..vm() };
    let mut warnings = Vec::new();
    let plan = Plan::new(&vm, Firmware::Uefi, &[1; 3], ImportOptions::default(), &cluster, &mut warnings).unwrap();
    let readonly = |device: &Map| device.contains_key("readonly");
    let disks = [plan.devices["root"].clone(), plan.volumes[0].disk_device("p"), plan.volumes[1].disk_device("p")];
    assert_eq!(disks.each_ref().map(readonly), [false, true, false]);
    let reported = [
        "omitted: not supported by this server: boot.autostart",
        "disk a is no longer read-only: a root disk cannot be read-only",
        "disk c is no longer read-only: a disk on sata cannot be read-only",
        "omitted: not supported by this server: the TPM",
    ];
    assert_eq!(warnings, reported);
}

#[test]
fn networks_are_chosen_by_their_old_names() {
    let found = |vm: &Vm, networks: &[(&str, &str)], cluster: &ClusterInfo| {
        let devices = nic_devices(vm, &map(networks), &cluster.profile_devices).map_err(|error| error.to_string())?;
        Ok::<_, String>(devices.values().map(|device| device["network"].clone()).collect::<Vec<_>>().join(" "))
    };
    let all = cluster(true);
    let none = ClusterInfo::default();
    let bare = Vm::default();
    assert_eq!(found(&vm(), &[("VM Network", "a"), ("", "b")], &none), Ok("a b".into()));
    assert_eq!(found(&vm(), &[], &all), Ok("lan lan".into()));
    assert_eq!(found(&bare, &[], &none), Ok(String::new()));
    assert_eq!(found(&bare, &[("", "b")], &none), Ok("b".into()));
    assert!(found(&vm(), &[("LAN", "a")], &all).unwrap_err().contains("VM Network"));
    assert!(found(&vm(), &[], &none).unwrap_err().contains("--network"));
}

#[test]
fn every_vm_has_a_valid_name() {
    for (old, new) in [
        ("web", "web"),
        ("web.example.org", "web-example-org"),
        ("  Büro (alt) ", "B-ro-alt"),
        ("100", "vm-100"),
        ("2024 05", "2024-05"),
    ] {
        assert_eq!(instance_name(old).as_deref(), Some(new));
    }
    assert_eq!(instance_name(&format!("{}-b", "a".repeat(62))), Some("a".repeat(62)));
    assert_eq!([instance_name(""), instance_name("数据")], [None, None]);
}
