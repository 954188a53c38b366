//! Device files in containers.

use basalt_driver::{DeviceFile, InstanceDriver};
use basalt_model::device::FileKind;

use crate::bed::{RootKind, TestBed, launch, sh, text};
use crate::reboot::reboot;

fn file(minor: u32, path: &str) -> DeviceFile {
    DeviceFile {
        device: "memory".into(),
        kind: FileKind::Character,
        major: 1,
        minor,
        path: path.into(),
        uid: 0,
        gid: 5,
        mode: 0o620,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn device_files_are_there_at_start_and_change_at_once() {
    for kind in [RootKind::Mapped, RootKind::Privileged, RootKind::Shifted] {
        let Some(bed) = TestBed::new() else { return };
        let driver = bed.driver();
        let mut guest = bed.guest(kind);
        // The same as /dev/null.
        guest.device_files = vec![file(3, "/dev/mine/null")];
        launch(&driver, &guest).await;
        let id = guest.id;
        let null = "busybox stat -c '%u %g %a %t %T' /dev/mine/null; echo x > /dev/mine/null && echo written";
        assert_eq!(text(&sh(&driver, id, null).await), "0 5 620 1 3\nwritten", "{kind:?}");

        // The host's /dev/kmsg, which a privileged container may open only through this device.
        guest.device_files = vec![file(11, "/dev/log2")];
        driver.prepare(&guest).await.unwrap();
        let log = "ls /dev/mine; true > /dev/log2 && echo opened";
        assert_eq!(text(&sh(&driver, id, log).await), "opened", "{kind:?}");
        reboot(&driver, id).await;
        assert_eq!(text(&sh(&driver, id, log).await), "opened", "{kind:?}");

        guest.device_files.clear();
        driver.prepare(&guest).await.unwrap();
        assert_eq!(text(&sh(&driver, id, "ls /dev/log2 || echo gone").await), "gone", "{kind:?}");
        if kind == RootKind::Privileged {
            let made = "busybox mknod /dev/log3 c 1 11; true > /dev/log3 || echo refused";
            assert_eq!(text(&sh(&driver, id, made).await), "refused");
        }
        driver.destroy(id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn device_files_work_outside_dev() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    guest.device_files = vec![file(5, "/srv/jail/zero")];
    launch(&driver, &guest).await;
    guest.device_files.push(file(5, "/opt/zero"));
    driver.prepare(&guest).await.unwrap();
    let read = "{ busybox head -c 2 /srv/jail/zero; busybox head -c 3 /opt/zero; } | busybox wc -c";
    assert_eq!(text(&sh(&driver, guest.id, read).await), "5");
    driver.destroy(guest.id).await.unwrap();
}

/// LXC leaves out its own device where another one is as the guest starts.
#[tokio::test(flavor = "multi_thread")]
async fn a_guest_gets_its_own_device_back() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    // The same as /dev/zero.
    guest.device_files = vec![file(5, "/dev/null")];
    launch(&driver, &guest).await;
    let number = "busybox stat -c %t,%T /dev/null";
    for _ in 0..2 {
        assert_eq!(text(&sh(&driver, guest.id, number).await), "1,5");
        guest.device_files.clear();
        driver.prepare(&guest).await.unwrap();
        assert_eq!(text(&sh(&driver, guest.id, number).await), "1,3");
        guest.device_files.push(file(5, "/dev/null"));
        driver.prepare(&guest).await.unwrap();
        reboot(&driver, guest.id).await;
    }
    driver.destroy(guest.id).await.unwrap();
}
