//! Conformance suite for drivers, real or fake. Panics at the first violation.
//!
//! `make_guest` must return a new guest each time. The guest must start, stop cleanly within 20 s, and have `true`,
//! `false`, `echo`, `cat` and `sleep` in `/bin`. The suite destroys what it creates, unless an assertion fails.
//!
//! `GuestSpec::start_number` identifies a requested start. `GuestStatus::start_number` is the number of the last start
//! that the driver has carried out, or 0 if the guest has never started.

use std::collections::BTreeMap;
use std::fs::File;
use std::future::Future;
use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use basalt_model::instance::{Ability, StopMode};
use basalt_model::{Epoch, Generation, InstanceId, Mac};
use tokio::sync::mpsc;
use uuid::Uuid;

use crate::{
    Attachment, Container, Disk, Error, Event, ExecRequest, Guest, GuestAccess, GuestIo, GuestSpec, GuestStatus,
    InstanceDriver, Nic, State,
};

const FORCE: StopMode = StopMode { force: true, timeout_secs: None };
const CLEAN: StopMode = StopMode { force: false, timeout_secs: Some(20) };
/// Deadline for everything that must happen, long enough for a very busy VM.
const DEADLINE: Duration = Duration::from_secs(30);

/// Runs all checks except those that need a second driver or a killed guest: see [`check_adoption`] and
/// [`check_exit_event`].
pub async fn suite<D, M>(driver: &D, mut make_guest: M)
where
    D: InstanceDriver + ?Sized,
    M: FnMut() -> GuestSpec,
{
    check_missing_guest(driver, make_guest().id).await;
    life_cycle(driver, make_guest()).await;
    check_stale_epochs(driver, make_guest()).await;
    pausing(driver, make_guest()).await;
    destroy_running(driver, make_guest()).await;
    if let Some(access) = driver.access() {
        let guest = make_guest();
        exec_stopped(driver, access, &guest).await;
        driver.start(&guest).await.expect("start");
        exec_suite(access, guest.id).await;
        driver.destroy(guest.id).await.expect("destroy");
    }
}

/// A spec without devices or limits.
pub fn spec(id: InstanceId, hostname: &str, guest: Guest) -> GuestSpec {
    GuestSpec {
        id,
        epoch: Epoch(1),
        generation: Generation(1),
        start_number: 1,
        hostname: hostname.into(),
        project: "default".into(),
        architecture: "x86_64".into(),
        has_guest_api: false,
        limits: Default::default(),
        nics: Vec::new(),
        disks: Vec::new(),
        device_files: Vec::new(),
        proxies: Vec::new(),
        missing_devices: Default::default(),
        kind_settings: guest,
    }
}

/// Returns a mutable reference to the container settings of a spec.
pub fn container(spec: &mut GuestSpec) -> &mut Container {
    match &mut spec.kind_settings {
        Guest::Container(container) => container,
        Guest::Vm(_) => panic!("a container was requested"),
    }
}

/// A disk that requires `ability` of its engine; `None` if the ability is not about disks. A driver's tests compare
/// what the driver does with this disk to [`Engine::abilities`].
///
/// [`Engine::abilities`]: basalt_model::instance::Engine::abilities
pub fn disk_that_needs(ability: Ability, image: &Path) -> Option<Disk> {
    let path = match ability {
        Ability::Mounts => Some("/mnt".to_owned()),
        Ability::Drives => None,
        Ability::Interfaces => return None,
    };
    Some(Disk { device: "data".into(), source: image.to_owned(), path, ..Disk::default() })
}

/// Like [`disk_that_needs`], for network interfaces.
pub fn nic_that_needs(ability: Ability) -> Option<Nic> {
    let attachment = match ability {
        Ability::Interfaces => Attachment::Macvlan("eth0".into()),
        Ability::Mounts | Ability::Drives => return None,
    };
    let device = "nic".into();
    let name = "eth0".into();
    let host_name = "tap0".into();
    Some(Nic {
        device,
        name,
        host_interface_name: host_name,
        attachment,
        mac: Mac([0, 0x16, 0x3e, 0, 0, 1]),
        mtu: None,
    })
}

/// Checks exec in a running guest.
pub async fn exec_suite(access: &dyn GuestAccess, id: InstanceId) {
    exec_pipes(access, id).await;
    exec_codes(access, id).await;
    exec_signals(access, id).await;
    exec_terminal(access, id).await;
}

/// Status of a guest that must exist.
pub async fn status<D: InstanceDriver + ?Sized>(driver: &D, id: InstanceId) -> GuestStatus {
    driver.inspect(id).await.expect("inspect").expect("a prepared guest is found")
}

async fn check_missing_guest<D: InstanceDriver + ?Sized>(driver: &D, id: InstanceId) {
    assert_eq!(driver.inspect(id).await.expect("inspect"), None);
    assert!(matches!(driver.pause(id).await, Err(Error::NotFound { .. } | Error::NotRunning { .. })));
    assert!(matches!(driver.usage(id).await, Err(Error::NotFound { .. } | Error::NotRunning { .. })));
    driver.stop(id, CLEAN).await.expect("stopping what does not run succeeds");
    driver.destroy(id).await.expect("destroying a missing guest succeeds");
}

async fn life_cycle<D: InstanceDriver + ?Sized>(driver: &D, mut guest: GuestSpec) {
    let id = guest.id;
    driver.prepare(&guest).await.expect("prepare");
    driver.prepare(&guest).await.expect("prepare again");
    let prepared_status = status(driver, id).await;
    assert_eq!((prepared_status.state, prepared_status.start_number, prepared_status.pid), (State::Stopped, 0, None));
    assert_eq!((prepared_status.epoch, prepared_status.generation), (guest.epoch, guest.generation));

    guest.start_number = 1;
    driver.start(&guest).await.expect("start");
    let running_status = status(driver, id).await;
    assert_eq!(
        (running_status.state, running_status.start_number, running_status.started_in_this_boot),
        (State::Running, 1, true)
    );
    let pid = running_status.pid.expect("a running guest has a pid");
    assert!(running_status.started_at.is_some());
    driver.start(&guest).await.expect("start again");
    assert_eq!(status(driver, id).await.pid, Some(pid), "the second start did nothing");
    assert!(driver.list().await.expect("list").contains(&running_status), "list and inspect agree");
    let usage = driver.usage(id).await.expect("usage");
    assert!(usage.process_count > 0 && usage.memory_total > 0, "{usage:?}");

    guest.generation = Generation(guest.generation.0 + 1);
    driver.prepare(&guest).await.expect("prepare while running");
    let updated_status = status(driver, id).await;
    assert_eq!(
        (updated_status.state, updated_status.pid, updated_status.generation),
        (State::Running, Some(pid), guest.generation)
    );

    driver.stop(id, CLEAN).await.expect("clean stop");
    let stopped_status = status(driver, id).await;
    assert_eq!((stopped_status.state, stopped_status.start_number, stopped_status.pid), (State::Stopped, 1, None));
    driver.stop(id, CLEAN).await.expect("stopping a stopped guest succeeds");

    guest.start_number = 2;
    driver.start(&guest).await.expect("second start");
    let restarted_status = status(driver, id).await;
    assert_eq!((restarted_status.state, restarted_status.start_number), (State::Running, 2));
    driver.stop(id, FORCE).await.expect("forced stop");
    assert_eq!(status(driver, id).await.state, State::Stopped);
    driver.destroy(id).await.expect("destroy");
    driver.destroy(id).await.expect("destroy again");
    assert_eq!(driver.inspect(id).await.expect("inspect"), None);
}

async fn check_stale_epochs<D: InstanceDriver + ?Sized>(driver: &D, mut guest: GuestSpec) {
    guest.epoch = Epoch(guest.epoch.0 + 1);
    driver.prepare(&guest).await.expect("prepare");
    let mut stale_spec = guest.clone();
    stale_spec.epoch = Epoch(guest.epoch.0 - 1);
    assert!(matches!(driver.prepare(&stale_spec).await, Err(Error::EpochMismatch { .. })), "a stale owner is rejected");
    assert!(matches!(driver.start(&stale_spec).await, Err(Error::EpochMismatch { .. })), "a stale owner is rejected");
    assert_eq!(status(driver, guest.id).await.state, State::Stopped);
    guest.epoch = guest.epoch.next();
    driver.prepare(&guest).await.expect("a newer owner takes over");
    assert_eq!(status(driver, guest.id).await.epoch, guest.epoch);
    driver.destroy(guest.id).await.expect("destroy");
}

async fn pausing<D: InstanceDriver + ?Sized>(driver: &D, mut guest: GuestSpec) {
    let id = guest.id;
    guest.start_number = 1;
    driver.prepare(&guest).await.expect("prepare");
    assert!(matches!(driver.pause(id).await, Err(Error::NotRunning { .. })));
    driver.start(&guest).await.expect("start");
    for _ in 0..2 {
        driver.pause(id).await.expect("pause");
        assert_eq!(status(driver, id).await.state, State::Frozen);
    }
    driver.start(&guest).await.expect("starting a frozen guest is not an error");
    assert_eq!(status(driver, id).await.state, State::Frozen, "and does not thaw it");
    for _ in 0..2 {
        driver.resume(id).await.expect("resume");
        assert_eq!(status(driver, id).await.state, State::Running);
    }
    driver.pause(id).await.expect("pause");
    if let Some(access) = driver.access() {
        assert!(access.exec(id, request(&["true"])).await.is_err(), "nothing hangs in a frozen guest");
    }
    driver.stop(id, FORCE).await.expect("a frozen guest can be killed");
    assert_eq!(status(driver, id).await.state, State::Stopped);
    guest.start_number = 2;
    driver.start(&guest).await.expect("start");
    driver.pause(id).await.expect("pause");
    driver.stop(id, CLEAN).await.expect("a frozen guest is thawed to stop cleanly");
    assert_eq!(status(driver, id).await.state, State::Stopped);
    driver.destroy(id).await.expect("destroy");
}

/// Checks saving and restoring the memory of a running virtual machine. Leaves the VM running.
pub async fn check_saved_memory<D: InstanceDriver + ?Sized>(driver: &D, guest: &mut GuestSpec) {
    let id = guest.id;
    let name = Uuid::new_v4();
    let directory = guest.vm().expect("it is a virtual machine").state_directory.clone();
    let stateful = driver.stateful().expect("its memory can be saved");
    let state_and_saved_memory = async || {
        (status(driver, id).await.state, stateful.saved_memory_name(&directory).await.expect("look for memory"))
    };
    assert_eq!(state_and_saved_memory().await, (State::Running, None));
    let one_byte_limit = Some(1);
    assert!(matches!(stateful.save(id, name, one_byte_limit).await, Err(Error::OverLimit(_))), "there is no room");
    assert_eq!(state_and_saved_memory().await, (State::Running, None), "it runs on");
    stateful.save(id, name, None).await.expect("save");
    assert_eq!(state_and_saved_memory().await, (State::Frozen, Some(name)));
    driver.resume(id).await.expect("resume");
    assert_eq!(state_and_saved_memory().await, (State::Running, None), "it would no longer match the disk");

    stateful.save(id, name, None).await.expect("save again");
    driver.stop(id, FORCE).await.expect("stop");
    assert_eq!(state_and_saved_memory().await, (State::Stopped, Some(name)));
    guest.start_number += 1;
    driver.start(guest).await.expect("start with it");
    assert_eq!(state_and_saved_memory().await, (State::Running, None), "it is used once");
}

async fn destroy_running<D: InstanceDriver + ?Sized>(driver: &D, mut guest: GuestSpec) {
    guest.start_number = 1;
    driver.prepare(&guest).await.expect("prepare");
    driver.start(&guest).await.expect("start");
    driver.destroy(guest.id).await.expect("destroy kills first");
    assert_eq!(driver.inspect(guest.id).await.expect("inspect"), None);
    assert!(!driver.list().await.expect("list").iter().any(|listed_status| listed_status.id == guest.id));
}

/// Checks that a guest outlives its driver. `make_driver` returns a new driver on the same host each time.
pub async fn check_adoption<D, F, Fut>(make_driver: F, mut guest: GuestSpec)
where
    D: InstanceDriver,
    F: Fn() -> Fut,
    Fut: Future<Output = D>,
{
    guest.start_number = 7;
    let first_driver = make_driver().await;
    first_driver.prepare(&guest).await.expect("prepare");
    first_driver.start(&guest).await.expect("start");
    let original_status = status(&first_driver, guest.id).await;
    drop(first_driver);
    let second_driver = make_driver().await;
    assert_eq!(status(&second_driver, guest.id).await, original_status, "found unchanged");
    second_driver.start(&guest).await.expect("start of an adopted guest");
    assert_eq!(status(&second_driver, guest.id).await, original_status, "and not started again");
    second_driver.pause(guest.id).await.expect("pause");
    drop(second_driver);
    let third_driver = make_driver().await;
    assert_eq!(status(&third_driver, guest.id).await.state, State::Frozen);
    third_driver.resume(guest.id).await.expect("resume");
    third_driver.stop(guest.id, CLEAN).await.expect("clean stop");
    drop(third_driver);
    let last_driver = make_driver().await;
    let stopped_status = status(&last_driver, guest.id).await;
    assert_eq!((stopped_status.state, stopped_status.start_number, stopped_status.pid), (State::Stopped, 7, None));
    last_driver.destroy(guest.id).await.expect("destroy");
}

/// Checks that an event arrives, and the guest is found stopped, when `kill` ends the running guest without using the
/// driver.
pub async fn check_exit_event<D, K, Fut>(driver: &D, events: &mut mpsc::Receiver<Event>, id: InstanceId, kill: K)
where
    D: InstanceDriver + ?Sized,
    K: FnOnce(GuestStatus) -> Fut,
    Fut: Future<Output = ()>,
{
    let running_status = status(driver, id).await;
    assert_ne!(running_status.state, State::Stopped);
    while events.try_recv().is_ok() {}
    kill(running_status).await;
    let wait_for_event = async {
        while let Some(event) = events.recv().await {
            if event.id == id && status(driver, id).await.state == State::Stopped {
                return;
            }
        }
        panic!("the driver closed its event stream");
    };
    tokio::time::timeout(DEADLINE, wait_for_event).await.expect("an event reports that the guest exited");
}

/// An exec request for `command` with a typical environment.
pub fn request(command: &[&str]) -> ExecRequest {
    let environment =
        BTreeMap::from([("PATH".to_owned(), "/usr/sbin:/usr/bin:/sbin:/bin".to_owned()), ("A".into(), "b c".into())]);
    ExecRequest { command: command.iter().map(|&arg| arg.to_owned()).collect(), environment, ..ExecRequest::default() }
}

/// Exit code and output of a finished command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Output {
    pub exit_code: i32,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
}

/// Runs a command on pipes, with `input` as its stdin, and collects its output.
pub async fn run(access: &dyn GuestAccess, id: InstanceId, request: ExecRequest, input: Vec<u8>) -> Output {
    let (io, mut process) = access.exec(id, request).await.expect("exec");
    let GuestIo::Pipes { stdin, stdout, stderr } = io else { panic!("pipes were asked for") };
    let input_thread = std::thread::spawn(move || {
        // A program that does not read its input is fine.
        let _ = File::from(stdin).write_all(&input);
    });
    let spawn_reader = |pipe| {
        std::thread::spawn(move || {
            let mut bytes = Vec::new();
            File::from(pipe).read_to_end(&mut bytes).expect("read the output");
            bytes
        })
    };
    let stdout_thread = spawn_reader(stdout);
    let stderr_thread = spawn_reader(stderr);
    let code = tokio::time::timeout(DEADLINE * 4, process.wait()).await.expect("it ends").expect("wait");
    let join_threads =
        move || (input_thread.join(), stdout_thread.join().expect("reader"), stderr_thread.join().expect("reader"));
    let (_, stdout, stderr) = tokio::task::spawn_blocking(join_threads).await.expect("join");
    Output { exit_code: code, stdout, stderr }
}

async fn exec_stopped<D: InstanceDriver + ?Sized>(driver: &D, access: &dyn GuestAccess, guest: &GuestSpec) {
    driver.prepare(guest).await.expect("prepare");
    let result = access.exec(guest.id, request(&["true"])).await;
    assert!(matches!(result, Err(Error::NotRunning { .. })), "{result:?}");
}

async fn exec_pipes(access: &dyn GuestAccess, id: InstanceId) {
    let output = run(access, id, request(&["echo", "two words", "x"]), Vec::new()).await;
    assert_eq!(output, Output { exit_code: 0, stdout: b"two words x\n".to_vec(), stderr: Vec::new() });
    // More than a pipe can buffer, and bytes that a terminal would change.
    let blob: Vec<u8> = (0..3_000_000u32).map(|n| n.to_le_bytes()[(n % 3) as usize]).collect();
    let output = run(access, id, request(&["cat"]), blob.clone()).await;
    assert_eq!((output.exit_code, output.stdout.len()), (0, blob.len()));
    assert!(output.stdout == blob, "bytes were altered in transit");
}

async fn exec_codes(access: &dyn GuestAccess, id: InstanceId) {
    for (command, code) in [("true", 0), ("false", 1), ("/bin/true", 0), ("no-such-program", 127)] {
        assert_eq!(run(access, id, request(&[command]), Vec::new()).await.exit_code, code, "{command}");
    }
}

async fn exec_signals(access: &dyn GuestAccess, id: InstanceId) {
    const SIGTERM: i32 = 15;
    const SIGKILL: i32 = 9;
    for signal in [SIGTERM, SIGKILL] {
        let (_io, mut process) = access.exec(id, request(&["sleep", "1000"])).await.expect("exec");
        process.signal(signal).expect("signal");
        let code = tokio::time::timeout(DEADLINE, process.wait()).await.expect("it ends").expect("wait");
        assert_eq!(code, 128 + signal);
    }
    // Waiting can be cancelled and resumed.
    let (_io, mut process) = access.exec(id, request(&["sleep", "0.3"])).await.expect("exec");
    assert!(tokio::time::timeout(Duration::from_millis(20), process.wait()).await.is_err(), "it sleeps");
    assert_eq!(tokio::time::timeout(DEADLINE, process.wait()).await.expect("it ends").expect("wait"), 0);
    // Dropping the process kills it, which closes the write end of its stdout.
    let (io, process) = access.exec(id, request(&["sleep", "1000"])).await.expect("exec");
    drop(process);
    let GuestIo::Pipes { stdout, .. } = io else { panic!("pipes were asked for") };
    let read_task = tokio::task::spawn_blocking(move || File::from(stdout).read(&mut [0; 1]));
    let bytes_read =
        tokio::time::timeout(DEADLINE, read_task).await.expect("stdout is closed").expect("join").expect("read");
    assert_eq!(bytes_read, 0);
}

async fn exec_terminal(access: &dyn GuestAccess, id: InstanceId) {
    let mut exec_request = request(&["cat"]);
    let columns = 100;
    let rows = 30;
    exec_request.terminal = Some((columns, rows));
    let (io, mut process) = access.exec(id, exec_request).await.expect("exec");
    let GuestIo::Terminal(master) = io else { panic!("a terminal was asked for") };
    process.resize(120, 40).expect("resize");
    let exchange_text = move || {
        let mut master = File::from(master);
        master.write_all(b"hello\n").expect("write");
        let mut output = Vec::new();
        // The word arrives twice: from the terminal's echo, and from cat.
        while output.windows(5).filter(|window| window == b"hello").count() < 2 {
            let mut buffer = [0; 256];
            let n = master.read(&mut buffer).expect("read");
            output.extend_from_slice(&buffer[..n]);
        }
        // Byte 4 is Ctrl-D, which ends the input.
        master.write_all(&[4]).expect("write");
        master
    };
    let exchange_task = tokio::task::spawn_blocking(exchange_text);
    let _master = tokio::time::timeout(DEADLINE, exchange_task).await.expect("the terminal answers").expect("join");
    assert_eq!(tokio::time::timeout(DEADLINE, process.wait()).await.expect("it ends").expect("wait"), 0);
}
