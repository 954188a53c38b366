//! What is on the board of a VM, as opposed to what is plugged in.

use super::*;

#[test]
fn what_users_ask_for_is_on_the_board() {
    let mut guest = guest();
    let plain = text(&guest, &Vsock::Absent);
    guest.limits.memory_bytes = Some((512 << 20) + (3 << 20));
    let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
    (vm.huge_pages, vm.is_windows) = (true, true);
    vm.smbios_oem_strings.insert("io.systemd.credential:motd".into(), "a,b".into());
    let all = text(&guest, &Vsock::Absent);
    assert!(with(&all, "memfd").contains(r#""hugetlb":true"#) && all.contains(&"514M".to_owned()));
    assert!(all.contains(&"type=11,value=io.systemd.credential:motd=a,,b".to_owned()));
    assert!(all.contains(&"base=localtime".to_owned()));
    assert!(!plain.iter().any(|word| ["hugetlb", "type=11", "localtime"].iter().any(|part| word.contains(part))));
}

#[test]
fn a_bios_finds_the_disks() {
    let mut guest = guest();
    let bus = |guest: &GuestSpec| {
        let device = with(&text(guest, &Vsock::Absent), "virtio-scsi-pci").to_owned();
        serde_json::from_str::<serde_json::Value>(&device).unwrap()["bus"].clone()
    };
    assert_eq!(bus(&guest), "port1");
    let Guest::Vm(vm) = &mut guest.kind_settings else { panic!("it is one") };
    vm.firmware = FirmwareKind::Bios;
    assert_eq!(bus(&guest), "pcie.0");
    let Guest::Vm(vm) = &guest.kind_settings else { panic!("it is one") };
    assert_eq!(choose_firmware(vm, None).unwrap(), None);
}

#[test]
fn a_tpm_comes_and_goes_only_at_a_start() {
    let [name, other] = ["secrets", "renamed"].map(str::to_owned);
    let without = Devices::at_start(Vec::new());
    let with = Devices { tpm_device: Some(name.clone()), watchdog: true, ..without.clone() };
    let waits = |devices: &Devices, wanted| devices.deferred_tpm_change(wanted).unwrap_or_default();
    assert_eq!(waits(&without, Some(&name)), "device secrets: the VM gets its TPM at its next start");
    assert_eq!(waits(&with, None), "device secrets: the VM loses its TPM at its next start");
    assert_eq!((waits(&with, Some(&other)), waits(&without, None)), (String::new(), String::new()));
    assert_eq!(without.migration_blocker(), None);
    assert!(with.migration_blocker().unwrap().starts_with("device secrets is a TPM"));
    assert!(!text(&guest(), &Vsock::Absent).iter().any(|word| word.contains("tpm")));
}

#[test]
fn extras_have_slots_of_their_own() {
    let devices = Devices { tpm_device: Some("secrets".into()), watchdog: true, ..Devices::at_start(Vec::new()) };
    let mut out = Arguments::default();
    add_tpm_and_watchdog(&mut out, &setup(&Vsock::Absent, &devices));
    assert_eq!(with(&out.0, "/tpm/"), "socket,id=tpm,path=/s/qemu/1/tpm/control");
    assert_eq!(with(&out.0, "emulator"), "emulator,id=tpm0,chardev=tpm");
    let watchdog = serde_json::from_str::<serde_json::Value>(with(&out.0, "i6300esb")).unwrap();
    assert_eq!((&watchdog["bus"], &watchdog["addr"]), (&json!("pcie.0"), &json!("1c")));
}
