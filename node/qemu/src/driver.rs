//! Life cycle of virtual machines, through QEMU's processes.

mod access;
mod agent_status;
mod contact;
mod cpu;
mod crash;
mod discover;
mod events;
mod file_systems;
mod guest_api;
mod layers;
mod limits;
mod merge;
mod migrate;
mod nodes;
mod pause;
mod plug;
mod recorded;
mod remote;
mod returning;
mod screen;
mod start;
mod stop;
mod usage;
mod vm_record;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::host::cgroup::{Group, Layout};
use basalt_driver::host::process::Process;
use basalt_driver::host::record::{Directory, Stamp};
use basalt_driver::host::sockets::Sockets;
use basalt_driver::host::watch::Watcher;
use basalt_driver::host::{
    InstanceLocks, await_shutdown, boot_id, check_cgroup_prefix, create_engine_directory, instances, listed, stamps,
    step,
};
use basalt_driver::{
    Error, Event, GuestAccess, GuestCalls, GuestFiles, GuestScreen, GuestSpec, GuestStatus, InstanceDriver, Links,
    Migratable, Probe, State, Stateful, Usage,
};
use basalt_model::instance::{Engine, StopMode};
use basalt_model::reason::{Cause, Problem, UNRESPONSIVE};
use basalt_model::{Generation, InstanceId};
use basalt_runtime::{CommandRunner, Task, chain, fs, spawn};
use basalt_vm::{Options, console};
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell, mpsc};

use self::vm_record::VmRecord;
use crate::accelerator::{self, Accelerator};
use crate::passthrough;
use crate::probe::{self, Version};
use crate::qmp::{Qmp, QmpError, QueryStatus, RunState};
use contact::PendingContacts;
use cpu::KnownCpu;
use events::Listeners;
use migrate::Allocations;
pub use migrate::holder;
use pause::Calls;
use returning::Returning;

/// Capacity of the event queue. While it is full, watchers wait; no event is lost.
const EVENTS: usize = 1024;
/// How long to wait for QEMU's control socket while others use it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the console logs are checked for their size.
const ROTATE_INTERVAL: Duration = Duration::from_secs(10);

/// The parts of the host that VMs use.
#[derive(Debug)]
struct Host {
    /// `STATE/qemu`.
    root: PathBuf,
    prefix: String,
    runner: Arc<dyn CommandRunner>,
    layout: Layout,
    /// Guests whose agents must not be called until `contact` has reached them.
    pending_contacts: PendingContacts,
    calls: Calls,
    /// Notified when the migration of any VM changes its state, or begins another round.
    migration_events: Notify,
    allocations: Allocations,
}

impl Host {
    fn directory(&self, id: InstanceId) -> Directory {
        Directory::of(&self.root, id)
    }

    fn group(&self, id: InstanceId) -> Group<'_> {
        Group::new(&self.layout, &self.prefix, &id.to_string())
    }

    /// The record of what a VM was started with.
    fn vm_record(&self, id: InstanceId) -> Result<VmRecord, Error> {
        let record = fs::read(self.directory(id).file("machine.json"));
        let record = record.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        record.map_err(step(id, "read the VM's record"))
    }
}

/// Runs the virtual machines of one node.
#[derive(Debug)]
pub struct QemuDriver {
    host: Arc<Host>,
    boot: String,
    version: OnceCell<Version>,
    accelerator: OnceCell<Accelerator>,
    known_cpu: KnownCpu,
    returning: Returning,
    /// Machine types that QEMU had when it was last asked.
    boards: Mutex<BTreeSet<String>>,
    /// Whether QEMU had SPICE when it was last asked, and no start has failed since.
    has_spice: AtomicBool,
    watcher: Watcher,
    listeners: Listeners,
    events: Mutex<Option<mpsc::Receiver<Event>>>,
    locks: InstanceLocks,
    /// Held from reading the list of a VM's layers until QEMU uses them. Separate from `locks`, which a shutdown holds
    /// for a long time.
    layer_locks: InstanceLocks,
    disk_clients: OnceLock<Arc<dyn basalt_driver::DiskClients>>,
    sockets: Sockets,
    /// Accepts guest API connections over the kernel's vsock.
    kernel_calls: OnceLock<Task<()>>,
    /// Rotates the console logs until the driver is dropped.
    _rotation: Task<()>,
}

impl QemuDriver {
    /// Inspects the host and creates `STATE/qemu`. Fails only without that directory or any cgroup hierarchy; `probe`
    /// reports everything else that is missing. Must be called in a runtime.
    pub fn new(options: Options) -> Result<Self, Error> {
        let Options { state_dir, cgroup_prefix, runner, supervisor } = options;
        let root = create_engine_directory(&state_dir, "qemu")?;
        let layout = Layout::of_host().map_err(|error| Error::Host(format!("cannot inspect the host: {error}")))?;
        if layout.is_empty() {
            return Err(Error::Host("no cgroup hierarchy is mounted: mount cgroup2 at /sys/fs/cgroup".into()));
        }
        let (sender, receiver) = mpsc::channel(EVENTS);
        let prefix = check_cgroup_prefix(cgroup_prefix)?;
        let host = Arc::new(Host {
            root,
            prefix,
            runner,
            layout,
            pending_contacts: PendingContacts::default(),
            calls: Calls::default(),
            migration_events: Notify::new(),
            allocations: Allocations::default(),
        });
        Ok(QemuDriver {
            _rotation: spawn("qemu console logs", rotate(host.root.clone())),
            listeners: Listeners::new(Arc::clone(&host), sender.clone()),
            host,
            boot: boot_id()?,
            version: OnceCell::new(),
            accelerator: OnceCell::new(),
            known_cpu: KnownCpu::default(),
            returning: Returning::default(),
            boards: Mutex::default(),
            has_spice: AtomicBool::new(false),
            watcher: Watcher::new(supervisor, sender),
            events: Mutex::new(Some(receiver)),
            locks: InstanceLocks::default(),
            layer_locks: InstanceLocks::default(),
            disk_clients: OnceLock::new(),
            sockets: Sockets::default(),
            kernel_calls: OnceLock::new(),
        })
    }

    fn directory(&self, id: InstanceId) -> Directory {
        self.host.directory(id)
    }

    fn group(&self, id: InstanceId) -> Group<'_> {
        self.host.group(id)
    }

    fn stamp(&self, id: InstanceId) -> Result<Option<Stamp>, Error> {
        self.directory(id).stamp().map_err(step(id, "read the record"))
    }

    /// QEMU's version; the error says what to install.
    async fn version(&self) -> Result<Version, String> {
        let ask = async || {
            let path = probe::qemu().ok_or_else(probe::no_qemu)?;
            let version = probe::version(&*self.host.runner, &path).await;
            let version = version.map_err(|error| format!("QEMU does not run: {}", chain(&error)))?;
            version.ok_or_else(|| format!("{} does not report its version", path.display()))
        };
        self.version.get_or_try_init(ask).await.copied()
    }

    async fn accelerator(&self) -> Accelerator {
        let Some(path) = probe::qemu() else { return Accelerator::Tcg };
        let ask = async || accelerator::choose(&*self.host.runner, &path, &self.host.root, &self.boot).await;
        *self.accelerator.get_or_init(ask).await
    }

    /// The process of a running guest.
    async fn running(&self, id: InstanceId) -> Result<Process, Error> {
        let stamp = self.stamp(id)?.ok_or(Error::NotFound { id })?;
        self.discover(&stamp, !self.locks.is_locked(id)).await?.process.ok_or(Error::NotRunning { id })
    }

    async fn qmp(&self, id: InstanceId) -> Result<Qmp, QmpError> {
        Qmp::connect(&self.directory(id).file("qmp.sock"), CONNECT_TIMEOUT).await
    }

    async fn status(&self, stamp: &Stamp, wait: bool) -> Result<GuestStatus, Error> {
        let seen = self.discover(stamp, wait).await?;
        let (state, problem) = match seen.process {
            None => (State::Stopped, None),
            Some(process) => self.state(stamp.id, process).await,
        };
        let hangs = problem.as_ref().is_some_and(|problem| problem.cause == Cause::Unresponsive);
        let responds = state != State::Stopped && !hangs;
        let lacks_device = responds && self.lacks_device(stamp.id).await;
        let last = seen.last.as_ref();
        let crash = || crash::reported(&self.directory(stamp.id)).map(|why| Problem::new(Cause::Crashed, why));
        let failure = match last {
            Some(last) if state == State::Stopped => self.failure(stamp.id, last).await?.map(Problem::other),
            Some(_) => problem.or_else(crash),
            None => problem,
        };
        Ok(GuestStatus {
            id: stamp.id,
            epoch: stamp.epoch,
            state,
            start: last.map_or(0, |last| last.start),
            generation: if lacks_device { Generation::default() } else { stamp.generation },
            pid: if state == State::Stopped { None } else { seen.process.map(|process| process.pid) },
            started_at: last.map(|last| last.at),
            same_boot: last.is_some_and(|last| last.boot == self.boot),
            failure,
        })
    }

    /// Returns the run state, and a description of the problem if QEMU has paused the VM by itself or does not respond.
    async fn state(&self, id: InstanceId, process: Process) -> (State, Option<Problem>) {
        let asked = async { self.qmp(id).await?.run(&QueryStatus {}).await };
        match asked.await {
            Ok(status) if status.status == RunState::Running => (State::Running, None),
            Ok(status) => (State::Frozen, status.status.problem().map(Problem::other)),
            Err(_) if !process.alive() => (State::Stopped, None),
            // QEMU serves one connection at a time, which an operation may hold for long.
            Err(QmpError::Timeout { .. }) if !self.locks.is_locked(id) => {
                (State::Running, Some(Problem::new(Cause::Unresponsive, UNRESPONSIVE)))
            }
            Err(error) => {
                tracing::warn!(instance = %id, error = chain(&error), "cannot query QEMU for the state of its guest");
                (State::Running, None)
            }
        }
    }
}

/// Maps an error of QMP to [`Error::Step`].
fn qmp_error(id: InstanceId, doing: &'static str) -> impl FnOnce(QmpError) -> Error {
    move |error| Error::Step { id, doing, detail: chain(&error), source: Some(Box::new(error)) }
}

async fn rotate(root: PathBuf) {
    loop {
        tokio::time::sleep(ROTATE_INTERVAL).await;
        for id in instances(&root).unwrap_or_default() {
            if let Err(error) = console::rotate(&Directory::of(&root, id)) {
                tracing::warn!(instance = %id, %error, "cannot rotate a console log");
            }
        }
    }
}

#[async_trait]
impl InstanceDriver for QemuDriver {
    fn has(&self, id: InstanceId) -> bool {
        fs::exists(self.directory(id).path())
    }

    fn engine(&self) -> Engine {
        Engine::Qemu
    }

    async fn probe(&self) -> Probe {
        let version = self.version().await;
        probe::probe(version, self.accelerator().await)
    }

    async fn list(&self) -> Result<Vec<GuestStatus>, Error> {
        let mut all = Vec::new();
        for stamp in stamps(&self.host.root, &self.locks)? {
            all.extend(listed(stamp.id, self.status(&stamp, !self.locks.is_locked(stamp.id)).await));
        }
        Ok(all)
    }

    async fn inspect(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error> {
        let Some(stamp) = self.stamp(id)? else { return Ok(None) };
        let found = self.status(&stamp, !self.locks.is_locked(id)).await?;
        if found.state != State::Stopped || !(self.group(id).exists() || passthrough::is_held_by(id)) {
            return Ok(Some(found));
        }
        // The guest ended by itself, unless another operation has just started it again.
        if let Some(_lock) = self.locks.try_lock(id)
            && self.discover(&stamp, true).await?.process.is_none()
        {
            self.clean_up(id).await?;
        }
        Ok(Some(found))
    }

    async fn prepare(&self, guest: &GuestSpec) -> Result<(), Error> {
        let _lock = self.locks.lock(guest.id).await;
        self.prepare_guest(guest).await
    }

    async fn start(&self, guest: &GuestSpec) -> Result<(), Error> {
        let _lock = self.locks.lock(guest.id).await;
        self.start_guest(guest).await
    }

    async fn stop(&self, id: InstanceId, mode: StopMode) -> Result<(), Error> {
        let _lock = self.locks.lock(id).await;
        let Some(stamp) = self.stamp(id)? else { return Ok(()) };
        if mode.force {
            return self.kill_guest(&stamp).await;
        }
        if let Some(process) = self.discover(&stamp, true).await?.process {
            let asked = self.ask_to_stop(id, process);
            await_shutdown(id, mode, asked).await?;
        }
        self.clean_up(id).await
    }

    async fn pause(&self, id: InstanceId) -> Result<(), Error> {
        self.pause_guest(id).await
    }

    async fn resume(&self, id: InstanceId) -> Result<(), Error> {
        self.resume_guest(id).await
    }

    async fn destroy(&self, id: InstanceId) -> Result<(), Error> {
        let _lock = self.locks.lock(id).await;
        if let Some(stamp) = self.stamp(id)? {
            self.kill_guest(&stamp).await?;
        }
        self.sockets.close(id);
        // The parent cgroups stay, empty or not: another guest may be about to start in them.
        self.directory(id).remove().map_err(step(id, "remove the runtime directory"))
    }

    async fn usage(&self, id: InstanceId) -> Result<Usage, Error> {
        self.guest_usage(id).await
    }

    async fn links(&self, id: InstanceId) -> Result<Links, Error> {
        self.reported_links(id).await
    }

    fn writes_to(&self, id: InstanceId, source: &Path) -> bool {
        // Without its record, a running VM may have any disk.
        let Ok(record) = self.host.vm_record(id) else { return true };
        record.devices.is_some_and(|devices| devices.plugged.iter().any(|held| held.device.writes_to(source)))
    }

    fn events(&self) -> Option<mpsc::Receiver<Event>> {
        self.events.lock().take()
    }

    fn access(&self) -> Option<&dyn GuestAccess> {
        Some(self)
    }

    fn files(&self) -> Option<&dyn GuestFiles> {
        Some(self)
    }

    fn screens(&self) -> Option<&dyn GuestScreen> {
        Some(self)
    }

    fn migratable(&self) -> Option<&dyn Migratable> {
        Some(self)
    }

    fn stateful(&self) -> Option<&dyn Stateful> {
        Some(self)
    }

    fn guest_calls(&self) -> Option<&dyn GuestCalls> {
        Some(self)
    }
}
