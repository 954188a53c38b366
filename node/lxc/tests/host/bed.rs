//! Busybox containers on this host, and what surrounds them.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use basalt_driver::{Container, Guest, GuestAccess, GuestSpec, IdMap, InstanceDriver, RootFs, testing};
use basalt_lxc::{LxcDriver, LxcOptions};
use basalt_model::InstanceId;
use basalt_model::instance::StopMode;
use basalt_runtime::{HostRunner, Shutdown, Supervisor};

const APPLETS: [&str; 18] = [
    "sh", "true", "false", "echo", "cat", "sleep", "stty", "kill", "ls", "ps", "id", "env", "pwd", "wc", "poweroff",
    "reboot", "mount", "tty",
];

/// A state directory and a cgroup for guests. Dropping it destroys everything inside.
pub(crate) struct TestBed {
    pub(crate) directory: tempfile::TempDir,
    pub(crate) prefix: String,
}

impl TestBed {
    /// `None`, after reporting why, where containers cannot run.
    pub(crate) fn new() -> Option<Self> {
        let skip = |why: &str| {
            basalt_facility::skip("lxc_host", why);
            None
        };
        if !nix::unistd::geteuid().is_root() {
            return skip("not root");
        }
        if !Path::new("/usr/bin/lxc-start").exists() {
            return skip("lxc is not installed");
        }
        if !Path::new("/bin/busybox").exists() {
            return skip("busybox-static is not installed");
        }
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let prefix = format!("basalt-test/{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let directory = tempfile::tempdir().unwrap();
        // The guest's root user must be able to reach its root file system.
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o711);
        std::fs::set_permissions(directory.path(), open).unwrap();
        Some(TestBed { directory, prefix })
    }

    fn options(&self) -> LxcOptions {
        LxcOptions {
            state_dir: self.directory.path().join("state"),
            cgroup_prefix: self.prefix.clone(),
            runner: Arc::new(HostRunner),
            supervisor: Supervisor::new(Shutdown::new()),
        }
    }

    pub(crate) fn driver(&self) -> LxcDriver {
        LxcDriver::new(self.options()).unwrap()
    }

    /// A new guest with a root file system of its own.
    pub(crate) fn guest(&self, kind: RootKind) -> GuestSpec {
        let id = InstanceId(uuid::Uuid::new_v4());
        let root = self.directory.path().join("roots").join(id.to_string());
        make_root(&root);
        if kind == RootKind::Shifted {
            shift(&root);
        }
        guest(id, root, kind)
    }

    /// Existing cgroups of this bed.
    pub(crate) fn cgroups(&self) -> BTreeSet<PathBuf> {
        let mut mounts = vec![PathBuf::from("/sys/fs/cgroup")];
        mounts.extend(std::fs::read_dir("/sys/fs/cgroup").unwrap().map(|entry| entry.unwrap().path()));
        mounts.into_iter().map(|mount| mount.join(&self.prefix)).filter(|path| path.exists()).collect()
    }
}

impl Drop for TestBed {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            for group in self.cgroups() {
                // Fails unless the group is empty.
                std::fs::remove_dir(&group).unwrap_or_else(|error| panic!("{} is left: {error}", group.display()));
            }
            return;
        }
        let options = self.options();
        let clean = move || {
            tokio::runtime::Runtime::new().unwrap().block_on(async move {
                let driver = LxcDriver::new(options).unwrap();
                for found in driver.list().await.unwrap() {
                    driver.destroy(found.id).await.unwrap();
                }
            });
        };
        let _ = std::thread::spawn(clean).join();
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RootKind {
    Privileged,
    /// The root is mounted with the id map.
    Mapped,
    /// The files of the root have the ids of the map.
    Shifted,
}

const MAP: IdMap = IdMap { base: 1_000_000, size: 65536 };

/// Gives the files of a new root to the guest's own root user.
fn shift(path: &Path) {
    std::os::unix::fs::lchown(path, Some(MAP.base), Some(MAP.base)).unwrap();
    if path.symlink_metadata().unwrap().is_dir() {
        std::fs::read_dir(path).unwrap().for_each(|entry| shift(&entry.unwrap().path()));
    }
}

pub(crate) fn guest(id: InstanceId, root: PathBuf, kind: RootKind) -> GuestSpec {
    let guest = Guest::Container(Container {
        root: RootFs { path: root, on_disk_id_map: (kind == RootKind::Shifted).then_some(MAP) },
        id_map: (kind != RootKind::Privileged).then_some(MAP),
        privileged: kind == RootKind::Privileged,
        nesting: false,
        environment: Default::default(),
        low_level: Default::default(),
        raw_lxc: None,
    });
    let spec = testing::spec(id, "guest", guest);
    GuestSpec { architecture: std::env::consts::ARCH.into(), ..spec }
}

fn make_root(root: &Path) {
    for directory in ["bin", "sbin", "etc", "dev", "proc", "sys", "tmp", "root"] {
        std::fs::create_dir_all(root.join(directory)).unwrap();
    }
    std::fs::copy("/bin/busybox", root.join("bin/busybox")).unwrap();
    for applet in APPLETS {
        symlink("busybox", root.join("bin").join(applet)).unwrap();
    }
    symlink("../bin/busybox", root.join("sbin/init")).unwrap();
    std::fs::write(root.join("etc/inittab"), "::sysinit:/bin/echo booted\n::once:/bin/sleep 100000\n").unwrap();
    std::fs::write(root.join("etc/passwd"), "root:x:0:0:root:/root:/bin/sh\n").unwrap();
}

pub(crate) const CLEAN: StopMode = StopMode { force: false, timeout_secs: Some(20) };
pub(crate) const FORCE: StopMode = StopMode { force: true, timeout_secs: None };

pub(crate) async fn launch(driver: &LxcDriver, guest: &GuestSpec) {
    driver.prepare(guest).await.unwrap();
    driver.start(guest).await.unwrap();
}

pub(crate) fn access(driver: &LxcDriver) -> &dyn GuestAccess {
    driver.access().unwrap()
}

/// Runs a shell script in the guest.
pub(crate) async fn sh(driver: &LxcDriver, id: InstanceId, script: &str) -> testing::Output {
    testing::run(access(driver), id, testing::request(&["sh", "-c", script]), Vec::new()).await
}

pub(crate) fn text(output: &testing::Output) -> String {
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// A control file of the guest, in whichever hierarchy has the controller.
pub(crate) fn control(bed: &TestBed, guest: &GuestSpec, one: &str, two: &str) -> String {
    control_of(&format!("{}/{}/payload", bed.prefix, guest.id), one, two)
}

/// The guest's share of the CPUs against other guests.
pub(crate) fn cpu_weight(bed: &TestBed, guest: &GuestSpec) -> String {
    control_of(&format!("{}/{}", bed.prefix, guest.id), "cpu.shares", "cpu.weight")
}

fn control_of(group: &str, one: &str, two: &str) -> String {
    let (controller, _) = one.split_once('.').unwrap();
    let one = Path::new("/sys/fs/cgroup").join(controller).join(group).join(one);
    let two = Path::new("/sys/fs/cgroup").join(group).join(two);
    let path = if one.exists() { one } else { two };
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())).trim().to_owned()
}

pub(crate) fn driver_file(bed: &TestBed, id: InstanceId, name: &str) -> PathBuf {
    bed.directory.path().join("state/lxc").join(id.to_string()).join(name)
}

/// The record of the last start.
pub(crate) fn run_file(bed: &TestBed, guest: &GuestSpec) -> PathBuf {
    driver_file(bed, guest.id, "run.json")
}
