//! The fake driver passes the conformance suite, and its scripted failures work.

use std::sync::atomic::{AtomicU64, Ordering};

use basalt_model::Epoch;
use basalt_model::instance::{Instance, Kind};

use super::*;
use crate::{Container, Drivers, Guest, RootFs, Vm, testing};

fn guest() -> GuestSpec {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let n = NEXT.fetch_add(1, Ordering::Relaxed);
    let guest = Guest::Container(Container {
        root: RootFs { path: "/nowhere".into(), on_disk_id_map: None },
        id_map: None,
        privileged: false,
        nesting: false,
        environment: Default::default(),
        low_level: Default::default(),
        raw_lxc: None,
    });
    let spec = testing::spec(format!("00000000-0000-4000-8000-{n:012}").parse().unwrap(), &format!("g{n}"), guest);
    GuestSpec { epoch: Epoch(3), ..spec }
}

async fn running(driver: &FakeDriver) -> GuestSpec {
    let guest = guest();
    driver.prepare(&guest).await.unwrap();
    driver.start(&guest).await.unwrap();
    guest
}

#[tokio::test]
async fn conforms() {
    testing::suite(&FakeDriver::new(FakeHost::new()), guest).await;
}

#[tokio::test]
async fn conforms_in_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    testing::suite(&FakeDriver::new(FakeHost::in_directory(directory.path()).unwrap()), guest).await;
}

#[tokio::test]
async fn guests_outlive_the_driver() {
    let host = FakeHost::new();
    testing::check_adoption(|| async { FakeDriver::new(host.clone()) }, guest()).await;
}

#[tokio::test]
async fn guests_outlive_the_process_in_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    testing::check_adoption(|| async { FakeDriver::new(FakeHost::in_directory(directory.path()).unwrap()) }, guest())
        .await;
}

#[tokio::test]
async fn memory_is_saved() {
    let directory = tempfile::tempdir().unwrap();
    let vm = Vm { state_directory: directory.path().to_owned(), ..Vm::default() };
    let mut guest = GuestSpec { kind_settings: Guest::Vm(vm), ..guest() };
    let driver = FakeDriver::for_engine(FakeHost::new(), Engine::Qemu);
    driver.prepare(&guest).await.unwrap();
    driver.start(&guest).await.unwrap();
    assert!(!driver.host().resumed_from_memory(guest.id).unwrap());
    testing::check_saved_memory(&driver, &mut guest).await;
    assert!(driver.host().resumed_from_memory(guest.id).unwrap());
}

#[tokio::test]
async fn an_exit_sends_an_event() {
    let driver = FakeDriver::new(FakeHost::new());
    let guest = running(&driver).await;
    let mut events = driver.take_events().unwrap();
    assert!(driver.take_events().is_none(), "taken once");
    let kill = |_| async { assert!(driver.host().kill(guest.id).unwrap()) };
    testing::check_exit_event(&driver, &mut events, guest.id, kill).await;
}

#[tokio::test]
async fn an_exit_scripted_by_another_process_sends_an_event() {
    let directory = tempfile::tempdir().unwrap();
    let driver = FakeDriver::new(FakeHost::in_directory(directory.path()).unwrap());
    let guest = running(&driver).await;
    let mut events = driver.take_events().unwrap();
    let other = FakeHost::in_directory(directory.path()).unwrap();
    testing::check_exit_event(&driver, &mut events, guest.id, |_| async { assert!(other.kill(guest.id).unwrap()) })
        .await;
    assert!(!other.kill(guest.id).unwrap(), "it does not run any more");
}

#[tokio::test]
async fn failures_happen_once_before_or_after_the_effect() {
    let driver = FakeDriver::new(FakeHost::new());
    let guest = guest();
    let host = driver.host().clone();
    driver.prepare(&guest).await.unwrap();
    host.fail_next(guest.id, Op::Start, "no memory").unwrap();
    let error = driver.start(&guest).await.unwrap_err().to_string();
    assert_eq!(error, format!("start of instance {}: no memory", guest.id));
    assert_eq!(host.running_count().unwrap(), 0);
    host.fail_next_after_effect(guest.id, Op::Start, "lost").unwrap();
    assert!(driver.start(&guest).await.is_err());
    assert_eq!(host.running_count().unwrap(), 1, "it started all the same");
    driver.start(&guest).await.unwrap();
    assert_eq!(host.call_count(guest.id, Op::Start).unwrap(), 3);
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_ignores_stop_times_out_until_killed() {
    let driver = FakeDriver::new(FakeHost::new());
    let guest = running(&driver).await;
    driver.host().ignore_stop(guest.id, true).unwrap();
    let clean = StopMode { force: false, timeout_secs: Some(5) };
    assert!(matches!(driver.stop(guest.id, clean).await, Err(Error::Timeout { secs: 5, .. })));
    assert_eq!(driver.host().running_count().unwrap(), 1);
    let kill = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        driver.host().kill(guest.id).unwrap();
    };
    let (stopped, ()) = tokio::join!(driver.stop(guest.id, clean), kill);
    stopped.unwrap();
    driver.start(&guest).await.unwrap();
    driver.stop(guest.id, StopMode { force: true, timeout_secs: None }).await.unwrap();
}

#[tokio::test]
async fn a_reboot_stops_everything() {
    for directory in [None, Some(tempfile::tempdir().unwrap())] {
        let host = || directory.as_ref().map_or_else(FakeHost::new, |f| FakeHost::in_directory(f.path()).unwrap());
        let driver = FakeDriver::new(host());
        let guest = running(&driver).await;
        driver.host().reboot().unwrap();
        let found = driver.inspect(guest.id).await.unwrap().unwrap();
        assert_eq!((found.state, found.started_in_this_boot, found.start_number), (State::Stopped, false, 1));
        driver.start(&guest).await.unwrap();
        assert!(driver.inspect(guest.id).await.unwrap().unwrap().started_in_this_boot);
    }
}

#[tokio::test(start_paused = true)]
async fn delays_apply() {
    let driver = FakeDriver::new(FakeHost::new());
    driver.host().set_delay(Op::Start, Duration::from_secs(9));
    let before = tokio::time::Instant::now();
    running(&driver).await;
    assert_eq!(before.elapsed(), Duration::from_secs(9));
}

#[tokio::test]
async fn a_vm_changes_engines_only_while_it_is_stopped() {
    let driver = |engine| Arc::new(FakeDriver::for_engine(FakeHost::new(), engine)) as Arc<dyn InstanceDriver>;
    let qemu = driver(Engine::Qemu);
    let vmm = driver(Engine::Vmm);
    let drivers = Drivers::new([qemu.clone(), vmm.clone()]);
    let usual = GuestSpec { kind_settings: Guest::Vm(Vm::default()), ..guest() };
    let micro = Vm { microvm: Some(Box::default()), ..Vm::default() };
    let micro = GuestSpec { kind_settings: Guest::Vm(micro), ..usual.clone() };
    let mut instance = Instance { id: usual.id, ..basalt_model::testing::instance("v1") };
    instance.spec.kind = Kind::VirtualMachine;
    for (wanted, other) in [(&usual, &micro), (&micro, &usual), (&usual, &micro)] {
        drivers.prepare(wanted).await.unwrap();
        drivers.start(wanted).await.unwrap();
        drivers.prepare(other).await.unwrap();
        assert!(qemu.has_guest(usual.id) != vmm.has_guest(usual.id));
        let running = drivers.for_instance(&instance).unwrap();
        assert_eq!(running.engine(), wanted.engine());
        running.stop(usual.id, StopMode { force: true, timeout_secs: None }).await.unwrap();
    }
    let described = |text| drivers.for_description(text).unwrap().engine();
    assert_eq!([described(r#"{"engine": "micro"}"#), described("{}")], [Engine::Vmm, Engine::Qemu]);
}
