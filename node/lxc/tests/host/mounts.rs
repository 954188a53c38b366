//! Options of disks that only the host can set.

use std::path::Path;

use basalt_driver::{Disk, InstanceDriver, MountOptions};
use basalt_model::InstanceId;
use basalt_model::mount::MountFlag;
use nix::mount::{MsFlags, mount, umount};

use crate::bed::{RootKind, TestBed, launch, sh, text};
use crate::reboot::reboot;

const NONE: Option<&str> = None;

fn disk(source: &Path, options: MountOptions) -> Disk {
    Disk { device: "data".into(), source: source.into(), path: Some("/data".into()), options, ..Disk::default() }
}

/// Whether the host has mounts for the guest.
fn has_mounts(id: InstanceId) -> bool {
    let guests = std::fs::read_dir("/run/basalt/mounts").unwrap();
    guests.map(|guest| guest.unwrap().file_name()).any(|name| name.to_string_lossy().ends_with(&id.to_string()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_has_mount_options_of_its_own() {
    for kind in [RootKind::Mapped, RootKind::Privileged] {
        let Some(bed) = TestBed::new() else { return };
        let data = bed.directory.path().join("my data");
        let below = data.join("below");
        for place in [&data, &below] {
            std::fs::create_dir(place).unwrap();
            mount(Some("tmpfs"), place, Some("tmpfs"), MsFlags::empty(), NONE).unwrap();
            // As systemd has it: a copy of such a mount loses what is mounted below it together with the original.
            mount(NONE, place, NONE, MsFlags::MS_SHARED, NONE).unwrap();
        }
        std::fs::copy("/bin/busybox", data.join("busybox")).unwrap();
        std::fs::write(below.join("file"), "").unwrap();

        let driver = bed.driver();
        let mut guest = bed.guest(kind);
        let noexec = MountOptions { flags: vec![MountFlag::NoExec], ..MountOptions::default() };
        let special = disk(&data, MountOptions { is_non_recursive: true, ..noexec.clone() });
        let seen = "cd /data; ls below; ./busybox true && echo runs || echo refused";
        guest.disks = vec![special.clone()];
        launch(&driver, &guest).await;
        assert_eq!(text(&sh(&driver, guest.id, seen).await), "refused", "{kind:?}");
        reboot(&driver, guest.id).await;
        assert_eq!(text(&sh(&driver, guest.id, seen).await), "refused", "{kind:?}");
        let [plain, all] = [MountOptions::default(), noexec].map(|options| disk(&data, options));
        for (disk, expected) in [(plain, "file\nruns"), (all.clone(), "file\nrefused"), (special, "refused")] {
            guest.disks = vec![disk];
            driver.prepare(&guest).await.unwrap();
            assert_eq!(text(&sh(&driver, guest.id, seen).await), expected, "{kind:?}");
            assert!(below.join("file").exists(), "the host keeps its mounts");
        }
        guest.disks = vec![all];
        driver.prepare(&guest).await.unwrap();
        assert!(has_mounts(guest.id));
        driver.destroy(guest.id).await.unwrap();
        assert!(!has_mounts(guest.id));
        assert!(below.join("file").exists(), "the files of the user stay");
        umount(&below).unwrap();
        umount(&data).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_in_a_read_only_disk_can_be_written() {
    let Some(bed) = TestBed::new() else { return };
    let data = bed.directory.path().join("data");
    let below = data.join("below");
    let later = data.join("later");
    let mount_shared = |place: &Path| {
        std::fs::set_permissions(place, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        // Not a tmpfs, whose IDs Linux 6.1 cannot map.
        mount(Some(place), place, NONE, MsFlags::MS_BIND, NONE).unwrap();
        mount(NONE, place, NONE, MsFlags::MS_SHARED, NONE).unwrap();
    };
    for place in [&data, &below] {
        std::fs::create_dir(place).unwrap();
        mount_shared(place);
    }
    std::fs::create_dir(&later).unwrap();
    let driver = bed.driver();
    // Root in the guest first tries to lift the option.
    let written = "for place in /data /data/below /data/later; do mount -o remount,bind,rw $place; \
                   busybox touch $place/file && echo $place; done";
    for shift in [false, true] {
        let writable = disk(&data, MountOptions { is_id_mapped: shift, ..MountOptions::default() });
        let read_only = Disk { readonly: true, ..writable.clone() };
        let mut guest = bed.guest(RootKind::Mapped);
        guest.disks = vec![read_only.clone()];
        launch(&driver, &guest).await;
        for step in ["start", "hot-plug"] {
            mount_shared(&later);
            assert_eq!(text(&sh(&driver, guest.id, written).await), "", "{step}, shift={shift}");
            umount(&later).unwrap();
            guest.disks = vec![writable.clone()];
            driver.prepare(&guest).await.unwrap();
            let control =
                "for place in /data /data/below; do echo > $place/new && busybox rm $place/new && echo yes; done";
            assert_eq!(text(&sh(&driver, guest.id, control).await), "yes\nyes", "{step}, shift={shift}");
            guest.disks = vec![read_only.clone()];
            driver.prepare(&guest).await.unwrap();
        }
        driver.destroy(guest.id).await.unwrap();
    }
    umount(&below).unwrap();
    umount(&data).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_disk_keeps_no_volume_of_the_member_busy() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let volume = bed.directory.path().join("state/volume");
    std::fs::create_dir(&volume).unwrap();
    mount(Some("tmpfs"), &volume, Some("tmpfs"), MsFlags::empty(), NONE).unwrap();
    let mut guest = bed.guest(RootKind::Mapped);
    guest.disks = vec![Disk { readonly: true, ..disk(bed.directory.path(), MountOptions::default()) }];
    launch(&driver, &guest).await;
    umount(&volume).unwrap();
    let removed = std::fs::remove_dir(&volume);
    driver.destroy(guest.id).await.unwrap();
    removed.unwrap();
}

/// Such a start has made no control groups yet, by which guests that have ended are noticed.
#[tokio::test(flavor = "multi_thread")]
async fn a_start_that_fails_early_leaves_no_mounts() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    let single = MountOptions { is_non_recursive: true, ..MountOptions::default() };
    let missing = disk(Path::new("/no/such"), single.clone());
    let missing = Disk { device: "more".into(), path: Some("/more".into()), ..missing };
    guest.disks = vec![disk(bed.directory.path(), single), missing];
    driver.prepare(&guest).await.unwrap();
    let error = driver.start(&guest).await.unwrap_err().to_string();
    assert!(error.starts_with("device more: source: /no/such: "), "{error}");
    assert!(has_mounts(guest.id));
    driver.inspect(guest.id).await.unwrap();
    assert!(!has_mounts(guest.id));
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn files_keep_the_numbers_of_their_owners() {
    for kind in [RootKind::Mapped, RootKind::Shifted, RootKind::Privileged] {
        let Some(bed) = TestBed::new() else { return };
        let data = bed.directory.path().join("data");
        std::fs::create_dir(&data).unwrap();
        std::fs::write(data.join("file"), "").unwrap();
        std::os::unix::fs::chown(data.join("file"), Some(1000), Some(1001)).unwrap();

        let driver = bed.driver();
        let mut guest = bed.guest(kind);
        let shifted = disk(&data, MountOptions { is_id_mapped: true, ..MountOptions::default() });
        let seen = "busybox stat -c %u:%g /data /data/file; echo > /data/new && busybox rm /data/new && echo written";
        let expected = "0:0\n1000:1001\nwritten";
        guest.disks = vec![shifted.clone()];
        launch(&driver, &guest).await;
        assert_eq!(text(&sh(&driver, guest.id, seen).await), expected, "{kind:?}");
        reboot(&driver, guest.id).await;
        assert_eq!(text(&sh(&driver, guest.id, seen).await), expected, "{kind:?}");
        guest.disks.clear();
        driver.prepare(&guest).await.unwrap();
        guest.disks = vec![shifted];
        driver.prepare(&guest).await.unwrap();
        assert_eq!(text(&sh(&driver, guest.id, seen).await), expected, "{kind:?}");
        guest.disks[0].readonly = true;
        driver.prepare(&guest).await.unwrap();
        assert_eq!(text(&sh(&driver, guest.id, seen).await), "0:0\n1000:1001", "{kind:?}");
        driver.destroy(guest.id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_is_plugged_in_wherever_the_root_of_the_guest_could_mount_it() {
    for kind in [RootKind::Mapped, RootKind::Shifted] {
        let Some(bed) = TestBed::new() else { return };
        let data = bed.directory.path().join("data");
        std::fs::create_dir(&data).unwrap();
        std::fs::write(data.join("file"), "").unwrap();
        let driver = bed.driver();
        let mut guest = bed.guest(kind);
        launch(&driver, &guest).await;
        sh(&driver, guest.id, "busybox mkdir -m 644 /shut").await;
        let seen = "ls /shut/a; ls /shut/a/b";
        guest.disks = vec![Disk { path: Some("/shut/a/b".into()), ..disk(&data, MountOptions::default()) }];
        driver.prepare(&guest).await.unwrap();
        assert_eq!(text(&sh(&driver, guest.id, seen).await), "b\nfile", "{kind:?}");
        guest.disks.clear();
        driver.prepare(&guest).await.unwrap();
        assert_eq!(text(&sh(&driver, guest.id, seen).await), "", "{kind:?}");
        driver.destroy(guest.id).await.unwrap();
    }
}
