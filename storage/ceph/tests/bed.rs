//! A Ceph cluster, and members that use it.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use basalt_ceph::{CephPool, Custodian, Member};
use basalt_facility::ceph::{Ceph, RBD_USER};
use basalt_model::volume::Custody;
use basalt_model::{MemberName, NodeId, PoolName, VolumeId};
use basalt_runtime::{CommandOutput, CommandRunner, ExecError, HostRunner, Invocation, Streaming};
use basalt_storage::{Attached, Error, StorageHost, Store};
use uuid::Uuid;

pub(crate) struct Bed {
    pub(crate) ceph: Ceph,
    pub(crate) directory: tempfile::TempDir,
}

impl Bed {
    /// Starts Ceph with the OSD pool `p`.
    pub(crate) fn start() -> Self {
        Self::of(|directory, monitor| Ceph::start(directory, None, monitor))
    }

    /// Returns once the manager reports the capacity.
    pub(crate) fn with_manager() -> Self {
        let (bed, begun) = (Self::of(Ceph::start_with_manager), std::time::Instant::now());
        while !bed.ceph.run("ceph df --format=json").contains("\"name\":\"p\"") {
            assert!(begun.elapsed().as_secs() < 120, "the manager reports nothing");
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
        bed
    }

    fn of(start: impl FnOnce(&Path, std::net::SocketAddr) -> Ceph) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let ceph = start(&directory.path().join("ceph"), free);
        ceph.run("ceph osd pool create p 4");
        ceph.run("rbd pool init p");
        Bed { ceph, directory }
    }

    pub(crate) fn host(&self, node: u64) -> Host {
        let (state_dir, runner) = (self.directory.path().join(format!("node {node}")), Arc::new(Failing::default()));
        let member = MemberName::new(format!("n{node}")).unwrap();
        let storage = StorageHost { state_dir, runner: runner.clone(), member, engine: None };
        let (script, conf) = (Arc::new(Script::default()), Some(self.ceph.conf().display().to_string()));
        let member = Member { cluster: Uuid::from_u128(1), node: NodeId(node), custodian: script.clone(), conf };
        let config = [("source", "p"), ("ceph.user.name", RBD_USER)].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        Host { storage, member, config, script, runner }
    }

    pub(crate) fn images(&self) -> usize {
        self.ceph.run("rbd ls p").lines().count() + self.ceph.run("rbd trash ls --all p").lines().count()
    }
}

impl Drop for Bed {
    /// Ends the daemons of exports, and removes their mounts, also after a failure.
    fn drop(&mut self) {
        let own = self.directory.path().to_str().unwrap();
        for process in std::fs::read_dir("/proc").unwrap().flatten() {
            let line = std::fs::read_to_string(process.path().join("cmdline")).unwrap_or_default();
            if line.contains(&format!("--pidfile={own}/")) {
                signal(process.file_name().to_str().unwrap(), "KILL");
            }
        }
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
        for mount in mounts.lines().rev().filter_map(|line| line.split(' ').nth(1)).filter(|at| at.starts_with(own)) {
            let _ = nix::mount::umount2(mount.replace("\\040", " ").as_str(), nix::mount::MntFlags::MNT_DETACH);
        }
    }
}

pub(crate) fn signal(pid: &str, name: &str) {
    std::process::Command::new("kill").args([&format!("-{name}"), pid.trim()]).status().unwrap();
}

pub(crate) struct Host {
    pub(crate) storage: StorageHost,
    pub(crate) member: Member,
    pub(crate) config: BTreeMap<String, String>,
    pub(crate) script: Arc<Script>,
    pub(crate) runner: Arc<Failing>,
}

impl Host {
    pub(crate) async fn try_open(&self) -> Result<Store, Error> {
        Ok(Store::new(CephPool::open(&self.storage, &name(), &self.config, self.member.clone()).await?))
    }

    pub(crate) async fn open(&self) -> Store {
        self.try_open().await.unwrap()
    }

    pub(crate) async fn remove(&self) -> Result<(), Error> {
        basalt_ceph::remove(&self.storage, &name(), &self.config, self.member.clone()).await
    }

    pub(crate) fn set(&self, id: VolumeId, custody: Custody) {
        self.script.custody.lock().unwrap().insert(id, custody);
    }

    /// The process that serves a volume.
    pub(crate) fn daemon(&self, id: VolumeId) -> String {
        std::fs::read_to_string(self.storage.pool_dir(&name()).join(format!("devices/{id}/pid"))).unwrap()
    }
}

fn name() -> PoolName {
    PoolName::new("shared").unwrap()
}

/// Volumes that it does not know may be created and destroyed.
#[derive(Debug, Default)]
pub(crate) struct Script {
    custody: Mutex<BTreeMap<VolumeId, Custody>>,
    pub(crate) others_are_online: AtomicBool,
}

#[async_trait]
impl Custodian for Script {
    fn custody(&self, id: VolumeId) -> Custody {
        self.custody.lock().unwrap().get(&id).copied().unwrap_or(Custody::Discard(basalt_model::Epoch(u64::MAX)))
    }

    async fn confirm(&self, id: VolumeId) -> Result<Custody, Error> {
        Ok(self.custody(id))
    }

    fn can_release(&self, _: NodeId) -> bool {
        self.others_are_online.load(Ordering::SeqCst)
    }

    fn is_idle(&self, _: VolumeId) -> bool {
        false
    }
}

/// Runs real commands. Once it is armed, it loses the answer to one, and runs no more: the agent was killed there.
#[derive(Debug)]
pub(crate) struct Failing(AtomicIsize);

impl Default for Failing {
    fn default() -> Self {
        Failing(AtomicIsize::new(isize::MAX))
    }
}

impl Failing {
    pub(crate) fn fail_after(&self, commands: isize) {
        self.0.store(commands, Ordering::SeqCst);
    }

    /// Returns whether it has failed.
    pub(crate) fn disarm(&self) -> bool {
        self.0.swap(isize::MAX, Ordering::SeqCst) < 0
    }
}

#[async_trait]
impl CommandRunner for Failing {
    async fn run(&self, invocation: Invocation) -> Result<CommandOutput, ExecError> {
        let (left, program) = (self.0.fetch_sub(1, Ordering::SeqCst), invocation.program.clone());
        let output = if left >= 0 { Some(HostRunner.run(invocation).await) } else { None };
        output.filter(|_| left > 0).unwrap_or(Err(ExecError::Io { program, source: std::io::Error::other("killed") }))
    }

    async fn stream(&self, invocation: Invocation) -> Result<Streaming, ExecError> {
        HostRunner.stream(invocation).await
    }

    async fn attach(&self, invocation: Invocation, stdio: [OwnedFd; 3]) -> Result<basalt_runtime::Attached, ExecError> {
        HostRunner.attach(invocation, stdio).await
    }
}

pub(crate) fn id() -> VolumeId {
    VolumeId(Uuid::new_v4())
}

pub(crate) async fn disk(store: &Store, id: VolumeId) -> PathBuf {
    match store.volumes.open(id).await.unwrap() {
        Some(Attached::Device { disk, .. }) => disk,
        other => panic!("{other:?} instead of a disk"),
    }
}

pub(crate) fn write(disk: &Path, text: &[u8; 3]) -> std::io::Result<()> {
    let file = File::options().write(true).open(disk)?;
    file.write_all_at(text, 1 << 20).and_then(|()| file.sync_all())
}

/// Opening the file empties the kernel's cache of it.
pub(crate) fn read(disk: &Path) -> String {
    let mut text = [0; 3];
    File::open(disk).unwrap().read_exact_at(&mut text, 1 << 20).unwrap();
    String::from_utf8_lossy(&text).into_owned()
}
