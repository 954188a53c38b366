//! Options of disks.

use basalt_schema::mount::MountFlag;

use super::*;

#[test]
fn vms_boot_from_disks_and_interfaces() {
    let with = |base: &[(&str, &str)]| map(&[base, &[("boot.priority", "5")]].concat());
    for device in [ROOT, DRIVE, NIC, BRIDGED, P2P] {
        assert_eq!(boot_priority(&map(device)), None);
        assert_eq!(boot_priority(&with(device)), Some(5));
        assert!(validate(&with(device), LEVEL_9).is_ok());
    }
    assert_eq!(validate(&with(PHYSICAL), LEVEL_9).unwrap_err().key, "boot.priority", "containers only");
}

#[test]
fn only_directories_in_containers_have_mount_options() {
    let read = |(key, value): (&str, &str)| match parse(&map(&[MOUNT, &[(key, value)]].concat())) {
        Ok(Device::Mount(mount)) => mount.options,
        other => panic!("{key}: {other:?}"),
    };
    let none = MountOptions::default();
    let noexec = vec![MountFlag::NoExec];
    for (pair, options) in [
        (("recursive", "false"), MountOptions { is_non_recursive: true, ..none.clone() }),
        (("raw.mount.options", "noexec"), MountOptions { flags: noexec, ..none.clone() }),
        (("shift", "true"), MountOptions { is_id_mapped: true, ..none.clone() }),
        (("propagation", "private"), MountOptions { propagation: Some("private"), ..none.clone() }),
    ] {
        assert_eq!(read(pair), options);
        for other in [ROOT, DRIVE] {
            assert_eq!(parse(&map(&[other, &[pair]].concat())).unwrap_err().key, pair.0);
        }
        assert!(validate(&map(&[MOUNT, &[pair]].concat()), 2).is_err(), "some members do not know it");
    }
    assert_eq!(read(("recursive", "true")), none);
}

#[test]
fn a_disk_for_cloud_init_needs_no_path_of_the_member() {
    let seed = [("type", "disk"), ("source", "cloud-init:config")];
    let device = validate(&map(&seed), LEVEL_9).unwrap();
    assert!(matches!(&device, Device::Drive(drive) if drive.is_for_cloud_init() && drive.readonly));
    assert!(device.references().is_empty());
    assert!(device.check_engine(Engine::Qemu).is_ok());
    assert_eq!(device.check_engine(Engine::Lxc).unwrap_err().key, "source");
    assert!(validate(&map(&seed), 2).is_err(), "some members do not know it");
    assert_eq!(parse(&map(&[&seed[..], &[("path", "/mnt")]].concat())).unwrap_err().key, "path");
    let misspelt = parse(&map(&[("type", "disk"), ("source", "cloud-init:confg")])).unwrap_err();
    assert_eq!(misspelt.key, "source");
    assert!(misspelt.why.ends_with("or cloud-init:config"), "{misspelt:?}");
}
