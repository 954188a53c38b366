use super::*;

const VMWARE: &str = include_str!("vmware.ovf");
const VIRTUALBOX: &str = include_str!("virtualbox.ovf");

fn disk(id: &str, source: &str, gib: Option<u64>, bus: Option<Bus>) -> Disk {
    Disk { id: id.into(), source: source.into(), size: gib.map(|gib| gib << 30), bus, ..Disk::default() }
}

fn nic(mac: Option<&str>, network: &str) -> Nic {
    Nic { mac: mac.map(str::to_owned), network: network.into(), ..Nic::default() }
}

#[test]
fn exports_of_vmware() {
    let wanted = Vm {
        name: "Mail & News".into(),
        cpu_count: Some(4),
        memory_bytes: Some(6 << 30),
        firmware: Some(Firmware::Uefi),
        secure_boot: true,
        is_windows: true,
        disks: vec![
            disk("vmdisk1", "Mail & News-1.vmdk", Some(40), None),
            disk("vmdisk2", "Mail & News-2.vmdk", Some(100), Some(Bus::Nvme)),
            disk("vmdisk3", "", Some(8), None),
        ],
        nics: vec![nic(Some("00:50:56:9a:00:01"), "VM Network"), nic(None, "Storage")],
        omitted: vec!["model VmxNet3 of interface 1".into(), "model VmxNet3 of interface 2".into()],
        ..Vm::default()
    };
    // Editors on Windows add a mark and change the ends of lines.
    for text in [VMWARE.to_owned(), VMWARE.replace('\n', "\r\n")] {
        assert_eq!(read(&text).unwrap(), wanted);
    }
    let bios = VMWARE.replace("vmw:value=\"efi\"", "vmw:value=\"bios\"");
    let vm = read(&bios).unwrap();
    assert_eq!((vm.firmware, vm.secure_boot), (Some(Firmware::Bios), false));
    let unsaid = VMWARE.replace("vmw:key=\"firmware\"", "vmw:key=\"other\"");
    assert_eq!(read(&unsaid).unwrap().firmware, None);
}

#[test]
fn exports_of_virtualbox() {
    let wanted = Vm {
        name: "lab".into(),
        cpu_count: Some(1),
        memory_bytes: Some(2 << 30),
        firmware: Some(Firmware::Uefi),
        disks: vec![disk("vmdisk1", "lab-disk001.vmdk", Some(10), Some(Bus::Sata))],
        nics: vec![Nic {
            device_keys: [("io.bus".into(), "e1000".into())].into(),
            ..nic(Some("08:00:27:00:00:0a"), "NAT")
        }],
        omitted: vec!["a USB controller".into(), "a sound card".into(), "the shared directory src".into()],
        ..Vm::default()
    };
    assert_eq!(read(VIRTUALBOX).unwrap(), wanted);
    // It does not mention its usual firmware.
    let bios = VIRTUALBOX.replace("<Firmware type=\"EFI\" secureBootEnabled=\"false\"/>", "");
    assert_eq!(read(&bios).unwrap().firmware, Some(Firmware::Bios));
    let virtio = VIRTUALBOX.replace(">AHCI<", ">VirtioSCSI<");
    assert_eq!(read(&virtio).unwrap().disks[0].bus, Some(Bus::VirtioScsi));
}

#[test]
fn each_part_arrives_or_is_named() {
    let unplugged = VMWARE.replacen("<rasd:AutomaticAllocation>true", "<rasd:AutomaticAllocation>False", 1);
    let vm = read(&unplugged).unwrap();
    assert_eq!((vm.nics[0].is_disconnected, vm.nics[1].is_disconnected), (true, false));
    assert_eq!(vm.omitted[0], "the disconnected interface 1 (00:50:56:9a:00:01)");
    for (model, bus) in [("E1000", "e1000"), ("E1000E", "e1000e"), ("virtio-net", "virtio")] {
        let vm = read(&VMWARE.replace("VmxNet3", model)).unwrap();
        assert_eq!((vm.nics[0].device_keys["io.bus"].as_str(), vm.omitted.len()), (bus, 0));
    }
    for (system, is_old) in [("windows7Server64Guest", true), ("winNetStandardGuest", true), ("windows9Guest", false)] {
        assert_eq!(read(&VMWARE.replace("windows2019srv_64Guest", system)).unwrap().is_old_windows, is_old, "{system}");
    }
    let tpm = "<Item><ResourceSubType>vmware.vtpm</ResourceSubType><ResourceType>1</ResourceType></Item>";
    let end = "</VirtualHardwareSection>";
    for text in [
        VMWARE.replace(end, &format!("{tpm}{end}")),
        VIRTUALBOX.replace("<Hardware>", "<Hardware><TrustedPlatformModule type=\"v2_0\"/>"),
    ] {
        let vm = read(&text).unwrap();
        assert!(vm.has_tpm && vm.omitted.contains(&"the keys in its TPM".to_owned()), "{vm:?}");
    }
    let vm = read(&VMWARE.replace(" ovf:fileRef=\"file1\"", "")).unwrap();
    assert_eq!(vm.disks.iter().map(|disk| disk.id.as_str()).collect::<Vec<_>>(), ["vmdisk2", "vmdisk1", "vmdisk3"]);
}

#[test]
fn an_appliance_has_its_usual_size() {
    let wanted = Vm {
        name: "router".into(),
        cpu_count: Some(8),
        memory_bytes: Some(16 << 30),
        is_without_network: true,
        disks: vec![disk("file1", "router-disk1.vmdk", None, None)],
        ..Vm::default()
    };
    assert_eq!(read(include_str!("appliance.ovf")).unwrap(), wanted);
}

#[test]
fn what_cannot_be_imported_is_refused() {
    let file = "ovf:href=\"lab-disk001.vmdk\"";
    let disk = "ovf:diskId=\"vmdisk1\"";
    let system = "<VirtualSystem ovf:id=\"lab\">";
    for (old, new, why) in [
        ("Envelope", "Machine".to_owned(), "not an OVF"),
        (system, format!("<VirtualSystem/>{system}"), "2 VMs"),
        (file, format!("{file} ovf:compression=\"gzip\""), "compressed"),
        (file, format!("{file} ovf:chunkSize=\"1000\""), "split into chunks"),
        ("ovf:fileRef=\"file1\"", "ovf:fileRef=\"file7\"".to_owned(), "which file"),
        (disk, format!("{disk} ovf:parentRef=\"vmdisk0\""), "without snapshots"),
        ("VirtualHardwareSection", "Nothing".to_owned(), "no hardware"),
    ] {
        let said = read(&VIRTUALBOX.replace(old, &new)).unwrap_err().to_string();
        assert!(said.contains(why), "{new}: {said}");
    }
}

#[test]
fn units_are_words_or_powers() {
    for (text, bytes) in [
        ("byte", 1),
        ("byte * 2^20", 1 << 20),
        ("byte*10^9", 1_000_000_000),
        ("MegaBytes", 1 << 20),
        ("GB", 1 << 30),
        ("", 7),
        ("byte * 2^99", 7),
        ("parsec", 7),
    ] {
        assert_eq!(unit_bytes(text, 7), bytes, "{text}");
    }
}

#[test]
fn every_device_arrives_or_is_named() {
    let vm = read(&VMWARE.replace("ResourceType>10<", "ResourceType>1<")).unwrap();
    assert!(vm.is_without_network);
    assert_eq!(vm.omitted[0], "the device \"Network adapter 1\" of type 1");
    assert_eq!(vm.omitted.len(), 2);
}
