//! The agent in a real guest: steps for the VM of `vm`, and what needs a VM of its own.

#![allow(clippy::unwrap_used, reason = "helpers of tests")]

use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use basalt_driver::{FirmwareKind, GuestAccess, GuestIo, GuestSpec, InstanceDriver, State, testing};
use basalt_model::InstanceId;
use basalt_qemu::QemuDriver;
use basalt_runtime::spawn;
use basalt_vm::agent::{self, Agent, Keys, Transport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::bed::{CLEAN, TestBed, access, agent_answers, run, vm};

/// Keeps the guest's kernel from binding the next vsock device, but not the one after it.
const MISS_DEVICE: &str = r#"
cd /sys/bus/virtio
is_unused() { grep -qx 0x0013 devices/*/device && ! ls drivers/vmw_vsock_virtio_transport/virtio*; }
echo 0 >drivers_autoprobe
until is_unused && sleep 2 && is_unused; do sleep 0.5; done
touch /run/missed
echo 1 >drivers_autoprobe
"#;

/// A client of the guest's agent that does not go through the driver.
fn client(bed: &TestBed, guest: &GuestSpec) -> Agent {
    let vm = guest.vm().unwrap();
    let transport = if bed.log(guest.id, "vsock").exists() {
        Transport::HelperSocket(bed.log(guest.id, "vsock/guest"))
    } else {
        Transport::Kernel(vm.vsock_id)
    };
    Agent::new(guest.id, transport, &Keys::load_or_make(&vm.state_directory).unwrap()).unwrap()
}

async fn sh(driver: &QemuDriver, id: InstanceId, script: &str) -> String {
    let output = testing::run(access(driver), id, testing::request(&["sh", "-c", script]), Vec::new()).await;
    assert_eq!((output.exit_code, output.stderr.as_slice()), (0, &b""[..]), "{script}");
    String::from_utf8(output.stdout).unwrap()
}

/// Checks that a stopped guest has no agent.
pub(crate) async fn is_absent(bed: &TestBed, guest: &GuestSpec) {
    assert!(matches!(client(bed, guest).server_info().await, Err(agent::Error::Absent)));
}

/// Checks each kind of call to the agent.
pub(crate) async fn serves(bed: &TestBed, driver: &QemuDriver, guest: &GuestSpec) {
    let agent = client(bed, guest);
    let id = guest.id;
    let server = agent.server_info().await.unwrap();
    assert!(agent::find_agent_program().unwrap().ends_with(&server.name), "{server:?}");

    sh(driver, id, "ip address add 10.0.2.15/24 dev enp5s0").await;
    let state = agent.state().await.unwrap();
    assert!(state.processes > 1 && state.memory.usage > 1 << 20, "{state:?}");
    assert!(state.network["enp5s0"].addresses.iter().any(|at| at.address == "10.0.2.15"), "{state:?}");

    assert_eq!(sh(driver, id, "hostname; cat /etc/hostname").await, "v1\nv1\n");
    testing::exec_suite(access(driver), id).await;
    timeout(Duration::from_secs(60), check_terminal_sizes(access(driver), id)).await.unwrap();

    // The first packet of the protocol, and its answer: length, VERSION, 3.
    let mut files = agent.open_sftp().await.unwrap();
    files.write_all(&[0, 0, 0, 5, 1, 0, 0, 0, 3]).await.unwrap();
    let mut answer = [0; 9];
    files.read_exact(&mut answer).await.unwrap();
    assert_eq!(answer[4..], [2, 0, 0, 0, 3]);
}

/// Checks that an open connection survives a caller that gives up, and pauses that come during a report.
pub(crate) async fn keeps_its_connections(bed: &TestBed, driver: &QemuDriver, guest: &GuestSpec) {
    let agent = client(bed, guest);
    let id = guest.id;
    let (io, mut process) = access(driver).exec(id, testing::request(&["cat"])).await.unwrap();
    let GuestIo::Pipes { stdin, stdout: _stdout, stderr: _stderr } = io else { panic!("pipes were asked for") };

    // The guest gets no CPU time.
    let qemu = testing::status(driver, id).await.pid.unwrap().to_string();
    run("kill", &["-STOP", &qemu]).await;
    let asked = timeout(Duration::from_millis(500), agent.server_info()).await;
    run("kill", &["-CONT", &qemu]).await;
    assert!(!matches!(asked, Ok(Ok(_))), "{asked:?}");
    agent.server_info().await.expect("the agent answers after a caller has given up");

    for delay in [20, 60] {
        let pause = async {
            sleep(Duration::from_millis(delay)).await;
            driver.pause(id).await
        };
        // The report is refused if the pause comes first.
        let (_report, paused) = tokio::join!(driver.links(id), pause);
        paused.unwrap();
        driver.resume(id).await.unwrap();
        agent.server_info().await.expect("the agent answers after a pause");
    }
    drop(stdin);
    assert_eq!(timeout(Duration::from_secs(60), process.wait()).await.unwrap().unwrap(), 0);
}

/// Checks that a program runs exactly once if one of its websockets comes later than the 5 s that the agent waits for them.
pub(crate) async fn runs_a_program_despite_a_late_connection(bed: &TestBed, guest: &GuestSpec) {
    let socket = bed.log(guest.id, "vsock/guest");
    let proxy = bed.directory.path().join("proxy");
    // The kernel's vsock has no socket to put a proxy in front of.
    if !socket.exists() {
        return;
    }
    let listener = UnixListener::bind(&proxy).unwrap();
    let _proxy = spawn("proxy", async move {
        let mut connections = Vec::new();
        while let Ok((mut caller, _)) = listener.accept().await {
            // The first connection creates the operation.
            let delay = Duration::from_secs(if connections.len() == 1 { 6 } else { 0 });
            let socket = socket.clone();
            connections.push(spawn("proxy connection", async move {
                sleep(delay).await;
                tokio::io::copy_bidirectional(&mut caller, &mut UnixStream::connect(socket).await?).await
            }));
        }
    });
    let keys = Keys::load_or_make(&guest.vm().unwrap().state_directory).unwrap();
    let agent = Agent::new(guest.id, Transport::HelperSocket(proxy), &keys).unwrap();
    let script = "echo >>/run/runs; exit $(wc -l </run/runs)";
    let (_io, mut process) = agent.exec(testing::request(&["sh", "-c", script])).await.unwrap();
    assert_eq!(process.wait().await.unwrap(), 1);
}

/// Checks that a guest gets another vsock device if it has missed one.
async fn gets_another_device(driver: &QemuDriver, id: InstanceId) {
    let detached = ["sh", "-c", r#"setsid sh -c "$0" </dev/null >/dev/null 2>&1 & sleep 1"#, MISS_DEVICE];
    assert_eq!(testing::run(access(driver), id, testing::request(&detached), Vec::new()).await.exit_code, 0);
    // The device is unplugged before capacity is found to be insufficient.
    driver.stateful().unwrap().save(id, Uuid::new_v4(), Some(1)).await.unwrap_err();
    agent_answers(driver, id).await;
    sh(driver, id, "ls /run/missed").await;
}

/// With secure boot, an emulated VM cannot get more processors, so that of `vm` has none.
#[tokio::test]
#[ignore = "make deep"]
async fn a_vm_with_secure_boot_and_the_agent_from_its_share() {
    let Some(bed) = TestBed::new().await else { return };
    let driver = bed.driver();
    let mut guest = bed.guest();
    let id = guest.id;
    (vm(&mut guest).firmware, vm(&mut guest).agent_cd_device) = (FirmwareKind::SecureUefi, None);
    driver.prepare(&guest).await.unwrap();
    driver.start(&guest).await.unwrap();
    agent_answers(&driver, id).await;
    assert_eq!(sh(&driver, id, "hostname; cat /etc/hostname").await, "v1\nv1\n");
    let secure = sh(&driver, id, "tail -c 1 /sys/firmware/efi/efivars/SecureBoot-*").await;
    assert_eq!(secure, "\u{1}", "secure boot is on");
    // The kernel's vsock device is never unplugged.
    if bed.log(id, "vsock").exists() {
        gets_another_device(&driver, id).await;
    }
    driver.stop(id, CLEAN).await.unwrap();
    assert_eq!(testing::status(&driver, id).await.state, State::Stopped);
    driver.destroy(id).await.unwrap();
}

/// Checks that the guest's terminal gets the size that ours was given.
async fn check_terminal_sizes(guest: &dyn GuestAccess, id: InstanceId) {
    let script = "trap 'stty size; exit 7' WINCH; stty size; while :; do sleep 0.1; done";
    let mut request = testing::request(&["sh", "-c", script]);
    request.terminal = Some((100, 30));
    let (io, mut process) = guest.exec(id, request).await.unwrap();
    let GuestIo::Terminal(terminal) = io else { panic!("a terminal was asked for") };
    // Users keep their terminal open until the process has ended.
    let _open = terminal.try_clone().unwrap();
    let (notify, mut lines) = tokio::sync::mpsc::channel(8);
    std::thread::spawn(move || {
        let output = BufReader::new(std::fs::File::from(terminal)).lines();
        output.map_while(Result::ok).try_for_each(|line| notify.blocking_send(line))
    });
    assert_eq!(lines.recv().await.unwrap().trim(), "30 100");
    process.resize(120, 40).unwrap();
    assert_eq!(lines.recv().await.unwrap().trim(), "40 120");
    assert_eq!(process.wait().await.unwrap(), 7);
}
