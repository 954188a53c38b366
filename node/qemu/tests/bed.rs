//! VMs on this host, from a small image, and waiting for them. They are emulated where the host has no KVM.

#![allow(clippy::unwrap_used, reason = "helpers of tests")]

use std::fmt::Display;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_driver::host::{find_program, list_instance_ids};
use basalt_driver::{
    Attachment, Error, FirmwareKind, Guest, GuestAccess, GuestIo, GuestSpec, InstanceDriver, Limits, Nic, Vm, testing,
};
use basalt_model::InstanceId;
use basalt_model::device::{DiskLimits, NicBus};
use basalt_model::hardware::NumaNodes;
use basalt_model::instance::StopMode;
use basalt_qemu::QemuDriver;
use basalt_runtime::{CommandRunner, HostRunner, Invocation, Shutdown, Supervisor};
use basalt_vm::{Options, agent};
use nix::sched::{CloneFlags, unshare};
use nix::time::ClockId;
use nix::unistd::Pid;
use uuid::Uuid;

/// CPU time of QEMU for firmware, kernel and agent, on an emulated processor.
const BOOT: Duration = Duration::from_secs(180);
/// The limit by the clock, for a QEMU that is idle.
const IDLE: Duration = Duration::from_secs(540);
/// The image's template for its host name.
const METADATA: &str = "templates:\n  /etc/hostname:\n    when: [create]\n    template: hostname.tpl\n";
/// QEMU must accept them; they slow nothing down.
pub(crate) const LIMITS: DiskLimits =
    DiskLimits { read_bytes: Some(1 << 40), read_requests: None, written_bytes: None, write_requests: Some(1_000_000) };
/// The least with which a VM can get more while it runs.
pub(crate) const MEMORY: u64 = 1 << 30;
pub(crate) const CLEAN: StopMode = StopMode { force: false, timeout_secs: Some(200) };
pub(crate) const FORCE: StopMode = StopMode { force: true, timeout_secs: None };

pub(crate) async fn run(program: &str, arguments: &[&str]) -> String {
    let invocation = Invocation::new(program).args(arguments.iter().copied()).time_limit(IDLE);
    HostRunner.run(invocation).await.unwrap().stdout_text()
}

/// The first requirement that is missing here, if any.
fn missing_requirement(image_builder: &Path) -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("not root".into());
    }
    let programs = ["qemu-system-x86_64", "qemu-img", "sfdisk", "mcopy", "depmod", "genisoimage", "swtpm"];
    let vsock = (!Path::new("/dev/vhost-vsock").exists()).then_some("vhost-device-vsock");
    if let Some(missing) = programs.into_iter().chain(vsock).find(|name| find_program(name).is_none()) {
        return Some(format!("{missing} is not installed"));
    }
    let firmware = ["/usr/share/OVMF/OVMF_CODE_4M.fd", "/usr/share/OVMF/OVMF_CODE_4M.ms.fd"].map(Path::new);
    let file = firmware.into_iter().chain([image_builder]).find(|path| !path.exists());
    file.map(|path| format!("{} is missing", path.display()))
        .or_else(|| agent::find_agent_program().err().map(|e| e.to_string()))
}

/// A state directory and a network namespace for VMs. Kills the VMs that a failed test leaves.
pub(crate) struct TestBed {
    pub(crate) directory: tempfile::TempDir,
    prefix: String,
}

impl TestBed {
    /// `None`, after reporting why, where VMs cannot run.
    pub(crate) async fn new() -> Option<Self> {
        let skip = |why: &str| {
            basalt_facility::skip(module_path!(), why);
            None
        };
        let image_builder = basalt_facility::profile_directory().unwrap().join("basalt-image");
        if let Some(why) = missing_requirement(&image_builder) {
            return skip(&why);
        }
        let directory = tempfile::tempdir().unwrap();
        std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o711)).unwrap();
        let [image, packed, disk] = ["image.tar.gz", "rootfs.img", "disk"]
            .map(|name| directory.path().join(name).to_string_lossy().into_owned());
        run(&image_builder.to_string_lossy(), &["--vm", &image]).await;
        run("tar", &["-C", &directory.path().to_string_lossy(), "-xzf", &image, "rootfs.img"]).await;
        run("qemu-img", &["convert", "-O", "raw", &packed, &disk]).await;
        // Keeps the test's taps and bridges out of the host's network.
        if let Err(error) = unshare(CloneFlags::CLONE_NEWNET) {
            return skip(&format!("no network namespace: {error}"));
        }
        run("ip", &["link", "add", "br0", "type", "bridge"]).await;
        Some(TestBed { directory, prefix: format!("basalt-test/{}", std::process::id()) })
    }

    /// A new driver, as a restarted agent would create it.
    pub(crate) fn driver(&self) -> QemuDriver {
        new_driver(self.directory.path(), &self.prefix)
    }

    pub(crate) fn guest(&self) -> GuestSpec {
        let state = self.directory.path().join("volume");
        std::fs::create_dir_all(state.join("files")).unwrap();
        std::fs::write(state.join("files/metadata.yaml"), METADATA).unwrap();
        std::fs::write(state.join("files/hostname.tpl"), "v1\n").unwrap();
        let vm = Vm {
            uuid: Uuid::new_v4(),
            generation_id: Uuid::new_v4(),
            root_disk_path: self.directory.path().join("disk"),
            rendered_templates_directory: state.join("files"),
            state_directory: state,
            firmware: FirmwareKind::Uefi,
            vcpu_count: 1,
            vsock_id: 4242,
            disk_limits: [("root".to_owned(), LIMITS)].into(),
            nic_buses: [("eth1".to_owned(), NicBus::E1000e), ("eth2".to_owned(), NicBus::Usb)].into(),
            agent_cd_device: Some("agent".to_owned()),
            iommu: true,
            numa_nodes: Some(NumaNodes::Balanced),
            ..Vm::default()
        };
        let spec = testing::spec(InstanceId(Uuid::new_v4()), "v1", Guest::Vm(vm));
        GuestSpec {
            architecture: std::env::consts::ARCH.into(),
            limits: Limits { memory_bytes: Some(MEMORY), ..Limits::default() },
            nics: vec![nic(0)],
            ..spec
        }
    }

    pub(crate) fn log(&self, id: InstanceId, name: &str) -> PathBuf {
        self.directory.path().join("state/qemu").join(id.to_string()).join(name)
    }
}

impl Drop for TestBed {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let root = self.directory.path().to_owned();
        let prefix = self.prefix.clone();
        // A runtime of its own, as the test's is unwinding.
        let kill = move || {
            tokio::runtime::Runtime::new().unwrap().block_on(async move {
                let driver = new_driver(&root, &prefix);
                for id in list_instance_ids(&root.join("state/qemu")).unwrap() {
                    driver.destroy(id).await.unwrap();
                }
            });
        };
        let _ = std::thread::spawn(kill).join();
    }
}

fn new_driver(root: &Path, cgroup_prefix: &str) -> QemuDriver {
    let options = Options {
        state_dir: root.join("state"),
        cgroup_prefix: cgroup_prefix.to_owned(),
        runner: Arc::new(HostRunner),
        supervisor: Supervisor::new(Shutdown::new()),
    };
    QemuDriver::new(options).unwrap()
}

pub(crate) fn nic(n: u8) -> Nic {
    Nic {
        device: format!("eth{n}"),
        name: format!("eth{n}"),
        host_interface_name: format!("tapbasalt{n}"),
        attachment: Attachment::Bridge("br0".into()),
        mac: format!("00:16:3e:00:00:0{n}").parse().unwrap(),
        mtu: Some(1400),
    }
}

pub(crate) fn vm(guest: &mut GuestSpec) -> &mut Vm {
    match &mut guest.kind_settings {
        Guest::Vm(vm) => vm,
        Guest::Container(_) => panic!("it is a VM"),
    }
}

pub(crate) fn access(driver: &QemuDriver) -> &dyn GuestAccess {
    driver.access().unwrap()
}

/// Types `line` at the guest's console until `mark` appears. `line` must not contain `mark` itself, nor quotes or
/// parentheses: a booting guest drops parts of its input, and its shell would wait forever for the other half of a pair.
pub(crate) async fn type_until(driver: &QemuDriver, id: InstanceId, line: &'static str, mark: &'static str) {
    let (GuestIo::Terminal(console), _process) = access(driver).console(id).await.unwrap() else {
        panic!("a console is a terminal")
    };
    let deadline = Deadline::of(driver, id).await;
    let talk = move || {
        let console = std::os::unix::net::UnixStream::from(console);
        console.set_nonblocking(false).unwrap();
        console.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let mut console = File::from(std::os::fd::OwnedFd::from(console));
        let mut seen = String::new();
        while !seen.contains(mark) {
            // CI cuts long lines, and the end says most.
            deadline.check(format_args!("no {mark} in\n{}", seen.replace('\x1b', "")));
            let mut buffer = [0; 4096];
            match console.read(&mut buffer) {
                Ok(0) => panic!("the console closed after {seen:?}"),
                Ok(n) => seen.push_str(&String::from_utf8_lossy(&buffer[..n])),
                // No output: the guest may be at its prompt.
                Err(_) => console.write_all(line.as_bytes()).unwrap(),
            }
        }
    };
    tokio::task::spawn_blocking(talk).await.unwrap();
}

/// The end of a wait for a guest. It counts the CPU time of QEMU: by the clock, a boot takes ten times as long on a busy host.
pub(crate) struct Deadline {
    begun: Instant,
    qemu: ClockId,
    used: Duration,
}

impl Deadline {
    pub(crate) async fn of(driver: &QemuDriver, id: InstanceId) -> Self {
        let pid = testing::status(driver, id).await.pid.expect("QEMU runs");
        let qemu = ClockId::pid_cpu_clock_id(Pid::from_raw(pid.try_into().unwrap())).unwrap();
        Deadline { begun: Instant::now(), qemu, used: qemu.now().unwrap().into() }
    }

    /// Panics once it has passed. `seen` says what is still wrong.
    #[track_caller]
    pub(crate) fn check(&self, seen: impl Display) {
        let Ok(now) = self.qemu.now() else { panic!("QEMU has ended: {seen}") };
        let waited = self.begun.elapsed();
        let used = Duration::from(now).saturating_sub(self.used);
        assert!(used < BOOT && waited < IDLE, "after {waited:.0?}, in which QEMU used {used:.1?} of CPU time: {seen}");
    }
}

/// Waits for the agent, which answers some time after the shell.
pub(crate) async fn agent_answers(driver: &QemuDriver, id: InstanceId) {
    let deadline = Deadline::of(driver, id).await;
    while let Err(error) = access(driver).exec(id, testing::request(&["true"])).await {
        assert!(matches!(error, Error::NoAgent { .. }), "{error}");
        let console = access(driver).console_log(id).await.unwrap();
        deadline.check(format_args!("{error}; the console has {:?}", String::from_utf8_lossy(&console)));
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
