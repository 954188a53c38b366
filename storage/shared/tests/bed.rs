//! Members that use one pool.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};

use async_trait::async_trait;
use basalt_model::pool::PoolKind;
use basalt_model::volume::Custody;
use basalt_model::{Epoch, MemberName, NodeId, PoolName, SnapshotId, VolumeId};
use basalt_runtime::{CommandOutput, CommandRunner, ExecError, HostRunner, Invocation, StreamingCommand};
use basalt_shared::{Custodian, Member, Settings, SharedPool};
use basalt_storage::{Attached, Content, Error, NewVolume, Origin, StorageHost, Store};
use parking_lot::Mutex;
use uuid::Uuid;

pub(crate) struct Hosts {
    pub(crate) directory: tempfile::TempDir,
    kind: PoolKind,
    config: BTreeMap<String, String>,
    conf: Option<String>,
}

impl Hosts {
    pub(crate) fn new(kind: PoolKind, config: &[(&str, &str)], conf: Option<String>) -> Self {
        let config = config.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        Hosts { directory: tempfile::tempdir().unwrap(), kind, config, conf }
    }

    pub(crate) fn host(&self, node: u64) -> Host {
        let state_dir = self.directory.path().join(format!("node {node}"));
        let runner = Arc::new(Failing::default());
        let member = MemberName::new(format!("n{node}")).unwrap();
        let storage = StorageHost { state_dir, runner: runner.clone(), member_name: member, layer_switcher: None };
        let script = Arc::new(Script::default());
        let conf = self.conf.clone();
        // All members share one kernel, in which a mapping would outlive the test's Ceph.
        let custodian = script.clone();
        let may_map = false;
        let member = Member {
            cluster_id: Uuid::from_u128(1),
            node: NodeId(node),
            custodian,
            ceph_config_file: conf,
            may_use_kernel_client: may_map,
        };
        Host { storage, member, kind: self.kind, config: self.config.clone(), script, runner }
    }
}

impl Drop for Hosts {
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
    kind: PoolKind,
    config: BTreeMap<String, String>,
    pub(crate) script: Arc<Script>,
    pub(crate) runner: Arc<Failing>,
}

impl Host {
    pub(crate) fn with(mut self, keys: &[(&str, &str)]) -> Host {
        self.config.extend(keys.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())));
        self
    }

    fn settings(&self) -> Result<Settings, Error> {
        Settings::from_config(&name(), self.kind, &self.config, &self.member)
    }

    pub(crate) async fn open_pool(&self) -> Result<Arc<SharedPool>, Error> {
        SharedPool::open(&self.storage, self.settings()?, self.member.clone()).await
    }

    pub(crate) async fn try_open(&self) -> Result<Store, Error> {
        self.open_pool().await.map(Store::new)
    }

    pub(crate) async fn open(&self) -> Store {
        self.try_open().await.unwrap()
    }

    pub(crate) async fn remove(&self) -> Result<(), Error> {
        basalt_shared::remove(&self.storage, &self.settings()?).await
    }

    pub(crate) fn set(&self, id: VolumeId, custody: Custody) {
        self.script.custody.lock().insert(id, custody);
    }

    /// What the guard does when the lease ends.
    pub(crate) async fn end_export(&self, id: VolumeId) {
        basalt_shared::end_export(&HostRunner, &self.storage.state_dir, &name(), id).await.unwrap();
    }

    /// The process that serves a volume.
    pub(crate) fn daemon(&self, id: VolumeId) -> String {
        std::fs::read_to_string(self.storage.pool_dir(&name()).join(format!("devices/{id}/pid"))).unwrap()
    }

    /// The process that serves the only temporary export.
    pub(crate) fn scratch_daemon(&self) -> String {
        let exports = std::fs::read_dir(self.storage.pool_dir(&name()).join("tmp")).unwrap();
        exports.flatten().find_map(|export| std::fs::read_to_string(export.path().join("pid")).ok()).unwrap()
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
        self.custody.lock().get(&id).copied().unwrap_or(Custody::Discard(Epoch(u64::MAX)))
    }

    async fn confirm_custody(&self, id: VolumeId) -> Result<Custody, Error> {
        Ok(self.custody(id))
    }

    fn can_release(&self, _: NodeId) -> bool {
        self.others_are_online.load(Ordering::SeqCst)
    }

    fn is_open_elsewhere(&self) -> bool {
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
        let left = self.0.fetch_sub(1, Ordering::SeqCst);
        let program = invocation.program.clone();
        let output = if left >= 0 { Some(HostRunner.run(invocation).await) } else { None };
        let output = if left > 0 { output } else { None };
        output.unwrap_or(Err(ExecError::Io { program, source: std::io::Error::other("killed") }))
    }

    async fn stream(&self, invocation: Invocation) -> Result<StreamingCommand, ExecError> {
        HostRunner.stream(invocation).await
    }

    async fn attach(
        &self,
        invocation: Invocation,
        stdio: [OwnedFd; 3],
    ) -> Result<basalt_runtime::AttachedCommand, ExecError> {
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

/// A disk with `one` in a snapshot, and `two` now.
pub(crate) async fn held_disk(host: &Host, store: &Store) -> (VolumeId, SnapshotId) {
    let id = id();
    let snapshot = SnapshotId(Uuid::new_v4());
    store.volumes.ensure(&NewVolume::custom(id, Epoch(1), Content::Block, Some(8 << 20)), Origin::Empty).await.unwrap();
    host.set(id, Custody::Hold(Epoch(1)));
    write(&disk(store, id).await, b"one").unwrap();
    store.snapshots.take(id, snapshot).await.unwrap();
    write(&disk(store, id).await, b"two").unwrap();
    (id, snapshot)
}
