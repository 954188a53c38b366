//! Reboots from inside a guest.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use basalt_driver::{Disk, InstanceDriver, State, testing};
use basalt_lxc::LxcDriver;
use basalt_model::{Generation, InstanceId};

use crate::bed::{CLEAN, FORCE, RootKind, TestBed, control, cpu_weight, launch, sh, text};

/// Reboots the guest from inside, and waits until it is up again.
pub(crate) async fn reboot(driver: &LxcDriver, id: InstanceId) {
    let before = testing::status(driver, id).await;
    // The shell may be killed before it reports its exit code.
    sh(driver, id, "reboot").await;
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let now = testing::status(driver, id).await;
        assert_eq!((now.state, now.start_number), (State::Running, before.start_number));
        if now.pid.is_some() && now.pid != before.pid {
            return;
        }
        assert!(Instant::now() < deadline, "it does not come up again");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Prints what a start sets up, as the guest sees it.
const SET_UP: &str = r#"busybox stat -c "%u %g %n" /*; busybox awk '$5 == "/" {print $6}' /proc/self/mountinfo
busybox grep -c MARK=1 /proc/1/environ; busybox grep open /proc/1/limits; cat /proc/1/uid_map /data/file"#;

#[tokio::test(flavor = "multi_thread")]
async fn a_reboot_from_inside_is_the_same_run() {
    for kind in [RootKind::Mapped, RootKind::Privileged, RootKind::Shifted] {
        let Some(bed) = TestBed::new() else { return };
        let driver = bed.driver();
        let mut guest = bed.guest(kind);
        let data = bed.directory.path().join("data");
        std::fs::create_dir(&data).unwrap();
        std::fs::write(data.join("file"), "of the host").unwrap();
        let path = Some("/data".into());
        guest.disks = vec![Disk { device: "data".into(), source: data, path, readonly: true, ..Disk::default() }];
        testing::container(&mut guest).environment.insert("MARK".into(), "1".into());
        guest.limits.rlimits.insert("nofile".into(), "512".into());
        launch(&driver, &guest).await;
        let before = text(&sh(&driver, guest.id, SET_UP).await);
        assert!(before.contains("0 0 /etc") && before.contains("of the host"), "{before}");
        // Changed while the guest runs: must survive its reboots.
        guest.generation = Generation(2);
        guest.limits.processes = Some(77);
        guest.limits.cpu_share_percent = Some(50);
        driver.prepare(&guest).await.unwrap();
        for _ in 0..2 {
            reboot(&driver, guest.id).await;
            assert_eq!(text(&sh(&driver, guest.id, SET_UP).await), before, "{kind:?}");
            assert_eq!(control(&bed, &guest, "pids.max", "pids.max"), "77");
            assert!(["512", "50"].contains(&cpu_weight(&bed, &guest).as_str()));
        }
        // The next driver finds the guest by its new init, too.
        drop(driver);
        let driver = bed.driver();
        driver.stop(guest.id, CLEAN).await.unwrap();
        assert_eq!(testing::status(&driver, guest.id).await.state, State::Stopped);
        driver.destroy(guest.id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reboot_needs_no_driver() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    let before = testing::status(&driver, guest.id).await;
    let init = |pid: u32| PathBuf::from(format!("/proc/{pid}/exe"));
    sh(&driver, guest.id, "reboot").await;
    drop(driver);
    let deadline = Instant::now() + Duration::from_secs(30);
    while init(before.pid.unwrap()).exists() {
        assert!(Instant::now() < deadline, "it does not end");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let driver = bed.driver();
    let now = testing::status(&driver, guest.id).await;
    assert_eq!((now.state, now.start_number), (State::Running, 1));
    // Stop and destroy also catch a guest that is about to come back.
    sh(&driver, guest.id, "reboot").await;
    driver.stop(guest.id, FORCE).await.unwrap();
    assert_eq!(testing::status(&driver, guest.id).await.state, State::Stopped);
    driver.destroy(guest.id).await.unwrap();
}

/// The source of a disk may be gone by then.
#[tokio::test(flavor = "multi_thread")]
async fn a_reboot_that_fails_says_why() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    let data = bed.directory.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let path = Some("/data".into());
    guest.disks = vec![Disk { device: "data".into(), source: data.clone(), path, ..Disk::default() }];
    // As on a busy host, the monitor of the failed start outlives `lxc-start` by seconds.
    testing::container(&mut guest).raw_lxc = Some("lxc.hook.post-stop = /bin/sleep 4 #".into());
    launch(&driver, &guest).await;
    std::fs::remove_dir(&data).unwrap();
    sh(&driver, guest.id, "reboot").await;
    // On an emulated host, LXC takes long to compile its AppArmor profile.
    let deadline = Instant::now() + Duration::from_secs(120);
    let ended = loop {
        let now = testing::status(&driver, guest.id).await;
        if now.state == State::Stopped {
            break now;
        }
        assert!(Instant::now() < deadline, "it does not end");
        tokio::time::sleep(Duration::from_millis(50)).await;
    };
    let why = ended.failure.unwrap().text;
    assert!(why.contains("/data") && why.contains("No such file"), "{why}");
    std::fs::create_dir(&data).unwrap();
    guest.start_number = 2;
    driver.start(&guest).await.unwrap();
    driver.stop(guest.id, FORCE).await.unwrap();
    assert_eq!(testing::status(&driver, guest.id).await.failure, None);
    driver.destroy(guest.id).await.unwrap();
}
