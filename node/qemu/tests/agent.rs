//! The agent in a real guest: the small image of `basalt-image --vm`, started once, without KVM.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // tests run programs, and fail by panicking

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_driver::{Error, ExecRequest, GuestAccess, GuestIo, GuestProcess, testing};
use basalt_machine::agent::{self, Agent, Keys, Share, Templates, Transport};
use basalt_model::InstanceId;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Booting may take minutes on a busy machine.
const BOOT: Duration = Duration::from_secs(400);
const FIRMWARE: &str = "/usr/share/OVMF";
/// The image's template for its host name.
const METADATA: &[u8] = b"templates:\n  /etc/hostname:\n    when: [create]\n    template: hostname.tpl\n";

/// The first requirement that is missing here, if any.
fn missing_requirement() -> Option<String> {
    let found =
        |name: &&str| std::env::split_paths(&std::env::var_os("PATH").unwrap()).any(|at| at.join(name).exists());
    let programs = ["qemu-system-x86_64", "vhost-device-vsock", "qemu-img", "sfdisk", "mcopy", "depmod"];
    if let Some(missing) = programs.iter().find(|name| !found(name)) {
        return Some(format!("{missing} is not installed"));
    }
    let firmware = Path::new(FIRMWARE).join("OVMF_CODE_4M.ms.fd");
    (!firmware.exists())
        .then(|| "the firmware is not installed (package ovmf)".to_owned())
        .or_else(|| agent::program().err().map(|error| error.to_string()))
        .or_else(|| (!image_builder().exists()).then(|| format!("{} is not built", image_builder().display())))
}

/// `basalt-image`, built beside this test.
fn image_builder() -> PathBuf {
    std::env::current_exe().unwrap().ancestors().nth(2).unwrap().join("basalt-image")
}

fn run(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

/// QEMU and the program for vsock; killed when dropped.
struct Machine {
    folder: PathBuf,
    children: Vec<Child>,
}

impl Drop for Machine {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Machine {
    fn start(folder: &Path) -> Self {
        run(Command::new(image_builder()).arg("--vm").arg(folder.join("image.tar.gz")));
        run(Command::new("tar").current_dir(folder).args(["-xzf", "image.tar.gz", "rootfs.img"]));
        std::fs::copy(Path::new(FIRMWARE).join("OVMF_VARS_4M.ms.fd"), folder.join("nvram")).unwrap();
        let mut machine = Self { folder: folder.to_owned(), children: Vec::new() };
        machine.spawn(
            "vhost-device-vsock",
            &format!("--guest-cid=3 --socket={0}/control --uds-path={0}/guest", folder.display()),
        );
        let deadline = Instant::now() + Duration::from_secs(30);
        while !folder.join("control").exists() {
            assert!(Instant::now() < deadline, "vhost-device-vsock does not listen");
            std::thread::sleep(Duration::from_millis(10));
        }
        machine.spawn("qemu-system-x86_64", &hardware(&folder.display().to_string()));
        machine
    }

    fn spawn(&mut self, program: &str, arguments: &str) {
        let log = std::fs::File::create(self.folder.join(program).with_extension("log")).unwrap();
        let mut command = Command::new(program);
        command.args(arguments.split_whitespace()).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        self.children.push(command.spawn().unwrap());
    }

    /// Presses the power button, and waits for QEMU to end.
    fn power_off(&mut self) {
        let mut monitor = UnixStream::connect(self.folder.join("qmp")).unwrap();
        let mut lines = BufReader::new(monitor.try_clone().unwrap()).lines();
        lines.next().unwrap().unwrap();
        for command in ["qmp_capabilities", "system_powerdown"] {
            writeln!(monitor, r#"{{"execute":"{command}"}}"#).unwrap();
            lines.next().unwrap().unwrap();
        }
        let deadline = Instant::now() + Duration::from_secs(120);
        while self.runs() {
            assert!(Instant::now() < deadline, "the power button does nothing: {}", self.log());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// QEMU is the second program.
    fn runs(&mut self) -> bool {
        self.children[1].try_wait().unwrap().is_none()
    }

    fn log(&self) -> String {
        ["console.log", "qemu-system-x86_64.log", "vhost-device-vsock.log"]
            .map(|name| std::fs::read(self.folder.join(name)).unwrap_or_default())
            .map(|text| String::from_utf8_lossy(&text).into_owned())
            .concat()
    }
}

/// The hardware layout of LXD and Incus, as far as it matters here: secure boot, the root disk, and the first NIC at
/// the fifth port.
fn hardware(folder: &str) -> String {
    let ports: String = (0..6)
        .map(|n| {
            let first = if n == 0 { ",multifunction=on" } else { "" };
            format!(" -device pcie-root-port,id=port{n},bus=pcie.0,addr=1.{n},chassis={n}{first}")
        })
        .collect();
    format!(
        "-nodefaults -no-user-config -display none -accel tcg -cpu max -m 512 -machine q35,memory-backend=memory
        -object memory-backend-memfd,id=memory,size=512M,share=on
        -drive if=pflash,unit=0,format=raw,readonly=on,file={FIRMWARE}/OVMF_CODE_4M.ms.fd
        -drive if=pflash,unit=1,format=raw,file={folder}/nvram
        -qmp unix:{folder}/qmp,server=on,wait=off
        -chardev file,id=console,path={folder}/console.log -serial chardev:console {ports}
        -device virtio-serial-pci,id=serial,bus=port0 -device virtserialport,bus=serial.0,name=org.linuxcontainers.incus
        -device virtio-scsi-pci,id=scsi,bus=port1 -drive if=none,id=root,file={folder}/rootfs.img,cache=unsafe
        -device scsi-hd,bus=scsi.0,drive=root
        -fsdev local,id=config,path={folder}/config,security_model=none,readonly=on
        -device virtio-9p-pci,fsdev=config,mount_tag=config,bus=port2
        -netdev user,id=net,restrict=on -device virtio-net-pci,netdev=net,bus=port4,romfile=
        -chardev socket,id=vsock,path={folder}/control -device vhost-user-vsock-pci,chardev=vsock,bus=port5"
    )
}

/// [`GuestAccess`], as far as the agent serves it.
struct Guest(Agent);

#[async_trait]
impl GuestAccess for Guest {
    async fn exec(&self, id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        self.0.exec(request).await.map_err(|error| error.into_driver_error(id))
    }

    async fn console(&self, _id: InstanceId) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        Err(Error::Unsupported("not here".into()))
    }

    async fn console_log(&self, _id: InstanceId) -> Result<Vec<u8>, Error> {
        Err(Error::Unsupported("not here".into()))
    }

    async fn clear_console_log(&self, _id: InstanceId) -> Result<(), Error> {
        Err(Error::Unsupported("not here".into()))
    }

    async fn engine_log(&self, _id: InstanceId) -> Result<Vec<u8>, Error> {
        Err(Error::Unsupported("not here".into()))
    }
}

impl Guest {
    async fn sh(&self, id: InstanceId, script: &str) -> String {
        let output = testing::run(self, id, testing::request(&["sh", "-c", script]), Vec::new()).await;
        assert_eq!((output.code, output.stderr.as_slice()), (0, &b""[..]), "{script}");
        String::from_utf8(output.stdout).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_agent_of_a_real_guest() {
    if let Some(why) = missing_requirement() {
        let _ = writeln!(std::io::stderr(), "skipped: qemu_agent: {why}");
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let (path, id) = (folder.path(), InstanceId(uuid::Uuid::new_v4()));
    let keys = Keys::load_or_make(path).unwrap();
    let rendered = BTreeMap::from([("hostname.tpl".to_owned(), b"tiny1\n".to_vec())]);
    let templates = Some(Templates { metadata: METADATA, rendered: &rendered });
    let share = Share {
        program: agent::program().unwrap(),
        keys: &keys,
        templates,
        mounts: &[],
        interfaces: &[],
        has_api: true,
        owner: (0, 0),
    };
    share.write(&path.join("config")).unwrap();
    let agent = Agent::new(id, Transport::Socket(path.join("guest")), &keys).unwrap();
    assert!(matches!(agent.server().await, Err(agent::Error::Absent)));

    let mut machine = Machine::start(path);
    let deadline = Instant::now() + BOOT;
    let server = loop {
        match agent.server().await {
            Ok(server) => break server,
            Err(agent::Error::Absent) if machine.runs() && Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(500)).await
            }
            Err(error) => panic!("{error:?}: {}", machine.log()),
        }
    };
    assert!(agent::program().unwrap().ends_with(&server.name), "{server:?}");

    let state = agent.state().await.unwrap();
    assert!(state.processes > 1 && state.memory.usage > 1 << 20, "{state:?}");
    assert!(state.network["enp5s0"].addresses.iter().any(|at| at.address == "10.0.2.15"), "{state:?}");

    let guest = Guest(agent);
    assert_eq!(guest.sh(id, "hostname; cat /etc/hostname").await, "tiny1\ntiny1\n");
    let secure = guest.sh(id, "tail -c 1 /sys/firmware/efi/efivars/SecureBoot-*").await;
    assert_eq!(secure, "\u{1}", "secure boot is on");
    testing::exec_suite(&guest, id).await;
    tokio::time::timeout(Duration::from_secs(60), check_terminal_sizes(&guest, id)).await.unwrap();

    // The first packet of the protocol, and its answer: length, VERSION, 3.
    let mut files = guest.0.files().await.unwrap();
    files.write_all(&[0, 0, 0, 5, 1, 0, 0, 0, 3]).await.unwrap();
    let mut answer = [0; 9];
    files.read_exact(&mut answer).await.unwrap();
    assert_eq!(answer[4..], [2, 0, 0, 0, 3]);
    drop(files);

    tokio::task::spawn_blocking(move || machine.power_off()).await.unwrap();
}

/// Checks that the guest's terminal gets the size that ours was given.
async fn check_terminal_sizes(guest: &Guest, id: InstanceId) {
    let script = "trap 'stty size; exit 7' WINCH; stty size; while :; do sleep 0.1; done";
    let mut request = testing::request(&["sh", "-c", script]);
    request.terminal = Some((100, 30));
    let (io, mut process) = guest.exec(id, request).await.unwrap();
    let GuestIo::Terminal(terminal) = io else { panic!("a terminal was asked for") };
    // Users keep their terminal open until the process has ended.
    let _open = terminal.try_clone().unwrap();
    let (tell, mut lines) = tokio::sync::mpsc::channel(8);
    std::thread::spawn(move || {
        let output = BufReader::new(std::fs::File::from(terminal)).lines();
        output.map_while(Result::ok).try_for_each(|line| tell.blocking_send(line))
    });
    assert_eq!(lines.recv().await.unwrap().trim(), "30 100");
    process.resize(120, 40).unwrap();
    assert_eq!(lines.recv().await.unwrap().trim(), "40 120");
    assert_eq!(process.wait().await.unwrap(), 7);
}
