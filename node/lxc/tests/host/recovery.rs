//! Starts that crashes interrupted, and agents that die.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_driver::{Error, GuestSpec, InstanceDriver, State, testing};
use basalt_lxc::{LxcDriver, LxcOptions};
use basalt_model::InstanceId;
use basalt_runtime::{CommandRunner, HostRunner, Invocation, Shutdown, Supervisor};

use crate::bed::{FORCE, RootKind, TestBed, access, guest, launch, run_file, sh};

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_start_is_recovered() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    guest.start_number = 5;
    launch(&driver, &guest).await;
    let after = testing::status(&driver, guest.id).await;
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    // As a crash left it: the start was recorded, its result was not.
    let cut = format!(r#"{{"last":null,"starting":{{"start":5,"boot":"{}"}}}}"#, boot.trim());
    std::fs::write(run_file(&bed, &guest), &cut).unwrap();
    let found = testing::status(&bed.driver(), guest.id).await;
    assert_eq!((found.pid, found.state, found.start_number), (after.pid, State::Running, 5));
    // The host lost the file's content in a crash.
    std::fs::write(run_file(&bed, &guest), "").unwrap();
    let found = testing::status(&bed.driver(), guest.id).await;
    assert_eq!((found.pid, found.state), (after.pid, State::Running));
    driver.stop(guest.id, FORCE).await.unwrap();
    // The interrupted start left no guest: it counts as never started.
    std::fs::write(run_file(&bed, &guest), &cut).unwrap();
    let found = testing::status(&bed.driver(), guest.id).await;
    assert_eq!((found.state, found.start_number), (State::Stopped, 0));
    // A power failure leaves the record empty or missing. The guest must not seem to have shut itself down.
    std::fs::write(run_file(&bed, &guest), "").unwrap();
    assert!(!testing::status(&bed.driver(), guest.id).await.started_in_this_boot);
    std::fs::remove_file(run_file(&bed, &guest)).unwrap();
    assert!(!testing::status(&bed.driver(), guest.id).await.started_in_this_boot);
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_in_flight_when_the_agent_dies_is_waited_for() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let guest = bed.guest(RootKind::Mapped);
    driver.prepare(&guest).await.unwrap();
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let cut = format!(r#"{{"last":null,"starting":{{"start":1,"boot":"{}"}}}}"#, boot.trim());
    std::fs::write(run_file(&bed, &guest), &cut).unwrap();
    let lxc = std::fs::canonicalize(bed.directory.path().join("state/lxc")).unwrap();
    let directory = lxc.join(guest.id.to_string());
    let start = Invocation::new("/usr/bin/lxc-start")
        .args(["-P".to_owned(), lxc.to_string_lossy().into_owned(), "-n".to_owned(), guest.id.to_string()])
        .args(["-f".to_owned(), directory.join("config").to_string_lossy().into_owned(), "-d".to_owned()])
        .env("PATH", "/usr/sbin:/sbin");
    let started = basalt_runtime::spawn("start", async move { HostRunner.run(start).await });
    tokio::time::sleep(Duration::from_millis(3)).await;
    let found = testing::status(&bed.driver(), guest.id).await;
    started.join().await.unwrap().unwrap();
    let later = testing::status(&bed.driver(), guest.id).await;
    // Either the guest did not exist yet at the first look, or the driver waited for it: then both agree.
    assert!(found.state == State::Stopped || found.pid == later.pid, "{found:?} {later:?}");
    driver.destroy(guest.id).await.unwrap();
    assert_eq!(bed.driver().list().await.unwrap(), Vec::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_monitor_ends_its_guest_and_sends_an_event() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut events = driver.take_events().unwrap();
    let guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    let run = std::fs::read_to_string(run_file(&bed, &guest)).unwrap();
    let run: serde_json::Value = serde_json::from_str(&run).unwrap();
    let monitor = i32::try_from(run["last"]["monitor"]["pid"].as_i64().unwrap()).unwrap();
    let kill = |_| async {
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(monitor), nix::sys::signal::Signal::SIGKILL).unwrap();
    };
    testing::check_exit_event(&driver, &mut events, guest.id, kill).await;
    // The monitor has cleaned up nothing.
    driver.start(&GuestSpec { start_number: 2, ..guest.clone() }).await.unwrap();
    assert_eq!(sh(&driver, guest.id, "true").await.exit_code, 0);
    driver.destroy(guest.id).await.unwrap();
}

/// The agent process of `the_agent_may_be_killed_at_any_moment`: does nothing when run as a test.
#[tokio::test(flavor = "multi_thread")]
async fn child_agent() {
    let (Ok(state), Ok(prefix)) = (std::env::var("CHILD_STATE"), std::env::var("CHILD_PREFIX")) else { return };
    let text = |name| std::env::var(name).unwrap();
    let supervisor = Supervisor::new(Shutdown::new());
    let runner = Arc::new(HostRunner);
    let driver =
        LxcDriver::new(LxcOptions { state_dir: state.into(), cgroup_prefix: prefix, runner, supervisor }).unwrap();
    let guest = guest(text("CHILD_ID").parse().unwrap(), text("CHILD_ROOT").into(), RootKind::Mapped);
    for start in 1..=u64::MAX {
        let guest = GuestSpec { start_number: start, ..guest.clone() };
        driver.prepare(&guest).await.unwrap();
        driver.start(&guest).await.unwrap();
        driver.stop(guest.id, FORCE).await.unwrap();
        if start % 3 == 0 {
            driver.destroy(guest.id).await.unwrap();
        }
    }
}

/// Whether a program can run in the guest. Not so in a guest that is about to end.
async fn enters(driver: &LxcDriver, id: InstanceId) -> bool {
    match access(driver).exec(id, testing::request(&["true"])).await {
        Ok((_io, mut process)) => process.wait().await.is_ok_and(|code| code == 0),
        Err(Error::NotRunning { .. }) => false,
        Err(error) => panic!("{error}"),
    }
}

async fn ends_soon(driver: &LxcDriver, id: InstanceId, round: u64) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while testing::status(driver, id).await.state != State::Stopped {
        assert!(Instant::now() < deadline, "round {round}: it runs but cannot be entered");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Number of monitors of this guest on the host.
fn monitors(id: InstanceId) -> usize {
    let lines =
        std::fs::read_dir("/proc").unwrap().filter_map(|entry| std::fs::read(entry.ok()?.path().join("cmdline")).ok());
    let lines = lines.map(|line| String::from_utf8_lossy(&line).into_owned());
    lines.filter(|line| line.starts_with("[lxc monitor]") && line.contains(&id.to_string())).count()
}

#[tokio::test(flavor = "multi_thread")]
#[expect(clippy::disallowed_methods, reason = "the child stands for an agent and is killed like one")]
async fn the_agent_may_be_killed_at_any_moment() {
    let Some(bed) = TestBed::new() else { return };
    let spec = bed.guest(RootKind::Mapped);
    let mut random: u64 = std::env::var("HOST_SEED").map_or(1, |seed| seed.parse().unwrap());
    println!("HOST_SEED={random} replays this run");
    let mut running = 0;
    let mut none = 0;
    for round in 0..25 {
        let mut child = std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "recovery::child_agent"])
            .env("CHILD_STATE", bed.directory.path().join("state"))
            .env("CHILD_PREFIX", &bed.prefix)
            .env("CHILD_ID", spec.id.to_string())
            .env("CHILD_ROOT", &spec.container().unwrap().root.path)
            .stdout(std::process::Stdio::null())
            .spawn()
            .unwrap();
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        tokio::time::sleep(Duration::from_micros(10_000 + (random >> 33) % 250_000)).await;
        child.kill().unwrap();
        child.wait().unwrap();

        let driver = bed.driver();
        match driver.inspect(spec.id).await.unwrap() {
            Some(found) if found.state == State::Running => {
                running += 1;
                if enters(&driver, spec.id).await {
                    let again = GuestSpec { start_number: found.start_number, ..spec.clone() };
                    driver.start(&again).await.unwrap();
                    assert_eq!(testing::status(&driver, spec.id).await.pid, found.pid);
                } else {
                    // The agent died just after it had killed the guest.
                    ends_soon(&driver, spec.id, round).await;
                }
            }
            Some(_) => {}
            None => none += 1,
        }
        assert!(monitors(spec.id) <= 1, "round {round}: two of one guest");
        let next = GuestSpec { start_number: 1000 + round, ..spec.clone() };
        driver.stop(spec.id, FORCE).await.unwrap();
        launch(&driver, &next).await;
        assert_eq!(monitors(spec.id), 1, "round {round}");
        if round % 2 == 0 {
            driver.stop(spec.id, FORCE).await.unwrap();
        } else {
            driver.destroy(spec.id).await.unwrap();
        }
    }
    println!("found {running} times running, {none} times gone");
    bed.driver().destroy(spec.id).await.unwrap();
    assert_eq!(monitors(spec.id), 0);
}
