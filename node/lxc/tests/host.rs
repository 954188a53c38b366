//! The driver on the real host: busybox containers, privileged and with an id map. Skipped, with a message, where the
//! host cannot run them.

#![allow(
    clippy::unwrap_used,
    reason = "tests may panic; the lint knows only those functions that are tests themselves"
)]

#[path = "host/bed.rs"]
mod bed;
#[path = "host/device_files.rs"]
mod device_files;
#[path = "host/exec.rs"]
mod exec;
#[path = "host/hotplug.rs"]
mod hotplug;
#[path = "host/links.rs"]
mod links;
#[path = "host/mounts.rs"]
mod mounts;
#[path = "host/network.rs"]
mod network;
#[path = "host/reboot.rs"]
mod reboot;
#[path = "host/recovery.rs"]
mod recovery;
#[cfg(target_arch = "x86_64")]
#[path = "host/syscalls.rs"]
mod syscalls;
#[path = "host/systemd.rs"]
mod systemd;

use std::path::Path;

use basalt_driver::{Error, GuestSpec, InstanceDriver, Limits, State, testing};
use basalt_model::Generation;
use basalt_model::instance::StopMode;

use bed::{FORCE, RootKind, TestBed, control, cpu_weight, driver_file, launch, sh, text};

#[tokio::test(flavor = "multi_thread")]
async fn conforms_privileged() {
    let Some(bed) = TestBed::new() else { return };
    testing::suite(&bed.driver(), || bed.guest(RootKind::Privileged)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conforms_mapped() {
    let Some(bed) = TestBed::new() else { return };
    testing::suite(&bed.driver(), || bed.guest(RootKind::Mapped)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn guests_outlive_the_driver() {
    let Some(bed) = TestBed::new() else { return };
    testing::check_adoption(|| async { bed.driver() }, bed.guest(RootKind::Mapped)).await;
}

/// Another guest, of this node or its neighbour on the host, may be about to start there.
#[tokio::test(flavor = "multi_thread")]
async fn the_end_of_a_guest_removes_nothing_that_others_share() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    let locks = Path::new("/run/lxc/lock").join(bed.directory.path().strip_prefix("/").unwrap()).join("state/lxc");
    let shared = (bed.cgroups(), locks.exists());
    assert!(!shared.0.is_empty());
    driver.destroy(guest.id).await.unwrap();
    assert_eq!((bed.cgroups(), locks.exists()), shared);
}

#[tokio::test(flavor = "multi_thread")]
async fn exits_send_events() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut events = driver.take_events().unwrap();
    let mut guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    let kill = |found: basalt_driver::GuestStatus| async move {
        let pid = nix::unistd::Pid::from_raw(i32::try_from(found.pid.unwrap()).unwrap());
        nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL).unwrap();
    };
    testing::check_exit_event(&driver, &mut events, guest.id, kill).await;
    // Powered off from inside, and seen by a driver that adopted the guest.
    guest.start_number = 2;
    driver.start(&guest).await.unwrap();
    let adopting = bed.driver();
    let mut events = adopting.take_events().unwrap();
    assert_eq!(adopting.list().await.unwrap().len(), 1);
    // The shell may be killed before it reports its exit code.
    let off = |_| async { drop(sh(&adopting, guest.id, "poweroff").await) };
    testing::check_exit_event(&adopting, &mut events, guest.id, off).await;
    assert_eq!(adopting.inspect(guest.id).await.unwrap().unwrap().start_number, 2);
    adopting.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn limits_are_applied_at_start_and_live() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    guest.limits = Limits {
        cpu_set: Some(vec![0]),
        cpu_quota: Some((30_000, 100_000)),
        cpu_share_percent: Some(25),
        memory_bytes: Some(64 << 20),
        processes: Some(50),
        ..Limits::default()
    };
    launch(&driver, &guest).await;
    let read = |one, two| control(&bed, &guest, one, two);
    assert_eq!(read("memory.limit_in_bytes", "memory.max"), (64u64 << 20).to_string());
    assert_eq!(read("pids.max", "pids.max"), "50");
    assert_eq!(read("cpuset.cpus", "cpuset.cpus"), "0");
    assert!(read("cpu.cfs_quota_us", "cpu.max").starts_with("30000"));
    assert!(["256", "25"].contains(&cpu_weight(&bed, &guest).as_str()));
    let usage = driver.usage(guest.id).await.unwrap();
    assert_eq!(usage.memory_total, 64 << 20);
    assert!(usage.memory_used_bytes > 0 && usage.process_count >= 1 && usage.cpu_ns > 0, "{usage:?}");

    guest.limits = Limits { memory_bytes: Some(128 << 20), cpu_share_percent: Some(50), ..Limits::default() };
    driver.prepare(&guest).await.unwrap();
    let read = |one, two| control(&bed, &guest, one, two);
    assert_eq!(read("memory.limit_in_bytes", "memory.max"), (128u64 << 20).to_string());
    assert_eq!(read("pids.max", "pids.max"), "max");
    let has_one_cpu = std::thread::available_parallelism().unwrap().get() == 1;
    assert!(has_one_cpu || read("cpuset.cpus", "cpuset.cpus") != "0");
    assert!(["-1", "max 100000"].contains(&read("cpu.cfs_quota_us", "cpu.max").as_str()));
    assert!(["512", "50"].contains(&cpu_weight(&bed, &guest).as_str()));

    // What the host refuses costs nothing else, and is not in the config that a reboot uses.
    let config = || std::fs::read_to_string(driver_file(&bed, guest.id, "config")).unwrap();
    let limits = Limits { memory_bytes: Some(96 << 20), processes: Some(u64::MAX), ..Limits::default() };
    let impossible = GuestSpec { generation: Generation(9), limits, ..guest.clone() };
    for _ in 0..2 {
        assert!(driver.prepare(&impossible).await.unwrap_err().to_string().contains("pids.max"));
        assert_ne!(testing::status(&driver, guest.id).await.generation, Generation(9), "to be tried again");
        assert_eq!(read("memory.limit_in_bytes", "memory.max"), (96u64 << 20).to_string());
        assert!(read("pids.max", "pids.max") == "max" && !config().contains("pids.max"), "{}", config());
    }
    let mut broken = GuestSpec { generation: Generation(9), ..guest.clone() };
    testing::container(&mut broken).environment.insert("A".into(), "b\nlxc.init.cmd = /bin/false".into());
    assert!(driver.prepare(&broken).await.unwrap_err().to_string().contains("line break"));
    assert_eq!(read("memory.limit_in_bytes", "memory.max"), (128u64 << 20).to_string());
    reboot::reboot(&driver, guest.id).await;
    assert_eq!(read("memory.limit_in_bytes", "memory.max"), (128u64 << 20).to_string());
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guest_is_confined() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    let status = text(&sh(&driver, guest.id, "cat /proc/1/status /proc/self/status").await);
    assert_eq!(status.matches("Seccomp:\t2").count(), 2, "{status}");
    let map = text(&sh(&driver, guest.id, "cat /proc/self/uid_map").await);
    assert_eq!(map.split_whitespace().collect::<Vec<_>>(), ["0", "1000000", "65536"]);
    sh(&driver, guest.id, "echo x > /root/mine").await;
    let owner = std::os::unix::fs::MetadataExt::uid(
        &std::fs::metadata(guest.container().unwrap().root.path.join("root/mine")).unwrap(),
    );
    assert_eq!(owner, 0, "files on disk have the guest's own ids");
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_start_says_why_and_leaves_nothing() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    testing::container(&mut guest).raw_lxc = Some("lxc.net.0.type = veth\nlxc.net.0.link = no-such-bridge\n".into());
    driver.prepare(&guest).await.unwrap();
    let error = driver.start(&guest).await.unwrap_err();
    assert!(
        matches!(&error, Error::StepFailed { action: "start", detail, .. } if detail.contains("no-such-bridge")),
        "{error}"
    );
    let found = testing::status(&driver, guest.id).await;
    assert_eq!((found.state, found.start_number), (State::Stopped, 0));
    assert_eq!(
        bed.cgroups()
            .iter()
            .flat_map(|path| std::fs::read_dir(path).unwrap())
            .filter(|e| e.as_ref().unwrap().path().is_dir())
            .count(),
        0
    );
    testing::container(&mut guest).raw_lxc = None;
    guest.generation = guest.generation.next();
    launch(&driver, &guest).await;
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guest_that_ignores_stop_times_out_and_keeps_running() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    std::fs::remove_file(guest.container().unwrap().root.path.join("sbin/init")).unwrap();
    std::fs::write(
        guest.container().unwrap().root.path.join("sbin/init"),
        "#!/bin/sh\nwhile true; do sleep 1000; done\n",
    )
    .unwrap();
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(guest.container().unwrap().root.path.join("sbin/init"), open).unwrap();
    launch(&driver, &guest).await;
    let short = StopMode { force: false, timeout_secs: Some(1) };
    assert!(matches!(driver.stop(guest.id, short).await, Err(Error::Timeout { secs: 1, .. })));
    assert_eq!(testing::status(&driver, guest.id).await.state, State::Running);
    driver.stop(guest.id, FORCE).await.unwrap();
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_probe_reports_the_host() {
    let Some(bed) = TestBed::new() else { return };
    let probe = bed.driver().probe().await;
    println!("{probe:#?}");
    assert!(probe.version.is_some_and(|version| version.chars().next().is_some_and(|c| c.is_ascii_digit())));
    assert_eq!(probe.features.get("freezer"), Some(&true));
}
