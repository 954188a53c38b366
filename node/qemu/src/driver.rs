//! The QEMU driver: starts, stops and inspects virtual machines, each of which is a QEMU process. `STATE` stands for
//! the agent's state directory.

// Commands, file transfers and network state through the guest agent; the serial console.
mod access;
// Detects that the guest agent runs.
mod agent_status;
// Establishes contact with a guest agent whose vsock a helper program provides.
mod contact;
mod cpu;
mod crash;
mod discover;
mod events;
mod file_systems;
mod guest_api;
mod layers;
mod limits;
// Private memory, and the kernel's merging of identical pages (KSM).
mod merge;
mod migrate;
// Confines VMs to NUMA nodes.
mod nodes;
mod pause;
// Hot-plugs and unplugs devices.
mod plug;
// Chooses and records the virtual hardware of a VM.
mod recorded;
// Root disks on network storage.
mod remote;
// Tracks guests that have just resumed, until their agents are reachable again.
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
    InstanceLocks, await_shutdown, boot_id, check_cgroup_prefix, create_engine_directory, list_instance_ids,
    list_stamps, status_or_log, step_error,
};
use basalt_driver::{
    Error, Event, GuestAccess, GuestCalls, GuestFiles, GuestScreen, GuestSpec, GuestStatus, InstanceDriver, Links,
    Migratable, Probe, State, Stateful, Usage,
};
use basalt_model::instance::{Engine, StopMode};
use basalt_model::reason::{Cause, Problem, UNRESPONSIVE};
use basalt_model::{Generation, InstanceId};
use basalt_runtime::{CommandRunner, Task, error_chain, fs, spawn};
use basalt_vm::{Options, console};
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell, mpsc};

use self::vm_record::VmRecord;
use crate::accelerator::{self, Accelerator};
use crate::passthrough;
use crate::probe::{self, Version};
use crate::qmp::{Qmp, QmpError, QueryStatus, RunState};
use contact::PendingContacts;
use cpu::HostCpuCache;
use events::EventListeners;
use migrate::Allocations;
pub use migrate::holder;
use pause::AgentCalls;
use returning::ResumedGuests;

/// Capacity of the event queue. While it is full, watchers wait; no event is lost.
const EVENT_QUEUE_CAPACITY: usize = 1024;
/// How long to wait for QEMU's control socket while others use it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the console logs are checked for their size.
const ROTATE_INTERVAL: Duration = Duration::from_secs(10);

/// The parts of the host that VMs use.
#[derive(Debug)]
struct Host {
    /// `STATE/qemu`.
    engine_directory: PathBuf,
    cgroup_prefix: String,
    runner: Arc<dyn CommandRunner>,
    cgroup_layout: Layout,
    /// The guests whose guest agents must not be called yet, because the module `contact` has not made the first
    /// connection to them. An early connection can make the vsock helper hang.
    pending_contacts: PendingContacts,
    /// The periodic calls to guest agents that are in progress.
    agent_calls: AgentCalls,
    /// Notified when the migration of any VM changes its state, or begins another precopy round.
    migration_events: Notify,
    /// The guest memory that the migrations in progress will allocate on this host.
    migration_allocations: Allocations,
}

impl Host {
    fn directory(&self, id: InstanceId) -> Directory {
        Directory::for_instance(&self.engine_directory, id)
    }

    fn cgroup(&self, id: InstanceId) -> Group<'_> {
        Group::new(&self.cgroup_layout, &self.cgroup_prefix, &id.to_string())
    }

    /// The record of what a VM was started with.
    fn read_vm_record(&self, id: InstanceId) -> Result<VmRecord, Error> {
        let record = fs::read(self.directory(id).file("machine.json"));
        let record = record.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        record.map_err(step_error(id, "read the VM's record"))
    }
}

/// Runs the virtual machines of one node.
#[derive(Debug)]
pub struct QemuDriver {
    host: Arc<Host>,
    boot_id: String,
    version: OnceCell<Version>,
    accelerator: OnceCell<Accelerator>,
    host_cpu_cache: HostCpuCache,
    /// The resumed guests whose agents are expected to become reachable again.
    resumed_guests: ResumedGuests,
    /// Machine types that QEMU had when it was last asked.
    machine_types: Mutex<BTreeSet<String>>,
    /// Whether QEMU had SPICE when it was last asked, and no start has failed since.
    has_spice: AtomicBool,
    /// Sends an event when the process of a VM exits.
    watcher: Watcher,
    /// Listen for the QMP events of each running VM.
    event_listeners: EventListeners,
    /// The receiver of the event queue, until `take_events` hands it out.
    events: Mutex<Option<mpsc::Receiver<Event>>>,
    locks: InstanceLocks,
    /// Held from reading the list of a VM's qcow2 layers until QEMU uses them. Separate from `locks`, which the
    /// shutdown of a guest holds for a long time.
    layer_locks: InstanceLocks,
    /// Hooks that record QEMU as a client of shared disks, so that it can be fenced.
    disk_clients: OnceLock<Arc<dyn basalt_driver::DiskClients>>,
    guest_api_sockets: Sockets,
    /// Accepts guest API connections over the kernel's vsock.
    kernel_vsock_task: OnceLock<Task<()>>,
    /// Rotates the console logs until the driver is dropped.
    _rotation: Task<()>,
}

impl QemuDriver {
    /// Inspects the host and creates `STATE/qemu`. Fails if that directory cannot be created, or if no cgroup hierarchy
    /// is mounted; `probe` reports other missing requirements. Must be called in a Tokio runtime.
    pub fn new(options: Options) -> Result<Self, Error> {
        let Options { state_dir, cgroup_prefix, runner, supervisor } = options;
        let engine_directory = create_engine_directory(&state_dir, "qemu")?;
        let layout =
            Layout::read_from_host().map_err(|error| Error::Host(format!("cannot inspect the host: {error}")))?;
        if layout.is_empty() {
            return Err(Error::Host("no cgroup hierarchy is mounted: mount cgroup2 at /sys/fs/cgroup".into()));
        }
        let (sender, receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let prefix = check_cgroup_prefix(cgroup_prefix)?;
        let host = Arc::new(Host {
            engine_directory,
            cgroup_prefix: prefix,
            runner,
            cgroup_layout: layout,
            pending_contacts: PendingContacts::default(),
            agent_calls: AgentCalls::default(),
            migration_events: Notify::new(),
            migration_allocations: Allocations::default(),
        });
        Ok(QemuDriver {
            _rotation: spawn("qemu console logs", rotate_console_logs(host.engine_directory.clone())),
            event_listeners: EventListeners::new(Arc::clone(&host), sender.clone()),
            host,
            boot_id: boot_id()?,
            version: OnceCell::new(),
            accelerator: OnceCell::new(),
            host_cpu_cache: HostCpuCache::default(),
            resumed_guests: ResumedGuests::default(),
            machine_types: Mutex::default(),
            has_spice: AtomicBool::new(false),
            watcher: Watcher::new(supervisor, sender),
            events: Mutex::new(Some(receiver)),
            locks: InstanceLocks::default(),
            layer_locks: InstanceLocks::default(),
            disk_clients: OnceLock::new(),
            guest_api_sockets: Sockets::default(),
            kernel_vsock_task: OnceLock::new(),
        })
    }

    fn directory(&self, id: InstanceId) -> Directory {
        self.host.directory(id)
    }

    fn cgroup(&self, id: InstanceId) -> Group<'_> {
        self.host.cgroup(id)
    }

    fn read_stamp(&self, id: InstanceId) -> Result<Option<Stamp>, Error> {
        self.directory(id).read_stamp().map_err(step_error(id, "read the record"))
    }

    /// QEMU's version; the error says what to install.
    async fn version(&self) -> Result<Version, String> {
        let query = async || {
            let path = probe::find_qemu().ok_or_else(probe::no_qemu_message)?;
            let version = probe::query_version(&*self.host.runner, &path).await;
            let version = version.map_err(|error| format!("QEMU does not run: {}", error_chain(&error)))?;
            version.ok_or_else(|| format!("{} does not report its version", path.display()))
        };
        self.version.get_or_try_init(query).await.copied()
    }

    async fn accelerator(&self) -> Accelerator {
        let Some(path) = probe::find_qemu() else { return Accelerator::Tcg };
        let detect =
            async || accelerator::choose(&*self.host.runner, &path, &self.host.engine_directory, &self.boot_id).await;
        *self.accelerator.get_or_init(detect).await
    }

    /// The process of a running guest.
    async fn require_running(&self, id: InstanceId) -> Result<Process, Error> {
        let stamp = self.read_stamp(id)?.ok_or(Error::NotFound { id })?;
        let may_resolve_start = !self.locks.is_locked(id);
        self.discover(&stamp, may_resolve_start).await?.process.ok_or(Error::NotRunning { id })
    }

    async fn connect_qmp(&self, id: InstanceId) -> Result<Qmp, QmpError> {
        Qmp::connect(&self.directory(id).file("qmp.sock"), CONNECT_TIMEOUT).await
    }

    /// Returns the status of a guest. With `may_resolve_start`, the outcome of an interrupted start is determined
    /// first, which requires that no other operation works on the guest.
    async fn status(&self, stamp: &Stamp, may_resolve_start: bool) -> Result<GuestStatus, Error> {
        let discovered = self.discover(stamp, may_resolve_start).await?;
        let (state, problem) = match discovered.process {
            None => (State::Stopped, None),
            Some(process) => self.query_state(stamp.id, process).await,
        };
        let is_unresponsive = problem.as_ref().is_some_and(|problem| problem.cause == Cause::Unresponsive);
        let is_responsive = state != State::Stopped && !is_unresponsive;
        // Devices have drifted if a recorded device is missing in QEMU, or a USB filter matches another host device.
        // The guest then reports generation 0, which means that its configuration is only partly applied.
        let has_device_drift = is_responsive && self.has_device_drift(stamp.id).await;
        let last_start = discovered.last_start.as_ref();
        let crash_problem =
            || crash::read_reason(&self.directory(stamp.id)).map(|reason| Problem::new(Cause::Crashed, reason));
        let failure = match last_start {
            Some(last_start) if state == State::Stopped => {
                self.read_exit_failure(stamp.id, last_start).await?.map(Problem::other)
            }
            Some(_) => problem.or_else(crash_problem),
            None => problem,
        };
        Ok(GuestStatus {
            id: stamp.id,
            epoch: stamp.epoch,
            state,
            start_number: last_start.map_or(0, |last_start| last_start.start_number),
            generation: if has_device_drift { Generation::default() } else { stamp.generation },
            pid: if state == State::Stopped { None } else { discovered.process.map(|process| process.pid) },
            started_at: last_start.map(|last_start| last_start.started_at),
            started_in_this_boot: last_start.is_some_and(|last_start| last_start.boot_id == self.boot_id),
            failure,
        })
    }

    /// Returns the run state, and a description of the problem if QEMU has paused the VM by itself or does not respond.
    async fn query_state(&self, id: InstanceId, process: Process) -> (State, Option<Problem>) {
        let query = async { self.connect_qmp(id).await?.run(&QueryStatus {}).await };
        match query.await {
            Ok(status) if status.status == RunState::Running => (State::Running, None),
            Ok(status) => (State::Frozen, status.status.pause_reason().map(Problem::other)),
            Err(_) if !process.is_alive() => (State::Stopped, None),
            // QEMU serves one QMP connection at a time. So a timeout means that QEMU is unresponsive only if no other
            // operation, which could hold that connection, has locked the instance.
            Err(QmpError::Timeout { .. }) if !self.locks.is_locked(id) => {
                (State::Running, Some(Problem::new(Cause::Unresponsive, UNRESPONSIVE)))
            }
            Err(error) => {
                tracing::warn!(instance = %id, error = error_chain(&error), "cannot query QEMU for the state of its guest");
                (State::Running, None)
            }
        }
    }
}

/// Maps an error of QMP to [`Error::StepFailed`].
fn qmp_error(id: InstanceId, action: &'static str) -> impl FnOnce(QmpError) -> Error {
    move |error| Error::StepFailed { id, action, detail: error_chain(&error), source: Some(Box::new(error)) }
}

async fn rotate_console_logs(root: PathBuf) {
    loop {
        tokio::time::sleep(ROTATE_INTERVAL).await;
        for id in list_instance_ids(&root).unwrap_or_default() {
            if let Err(error) = console::rotate(&Directory::for_instance(&root, id)) {
                tracing::warn!(instance = %id, %error, "cannot rotate a console log");
            }
        }
    }
}

#[async_trait]
impl InstanceDriver for QemuDriver {
    fn has_guest(&self, id: InstanceId) -> bool {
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
        let mut statuses = Vec::new();
        for stamp in list_stamps(&self.host.engine_directory, &self.locks)? {
            statuses.extend(status_or_log(stamp.id, self.status(&stamp, !self.locks.is_locked(stamp.id)).await));
        }
        Ok(statuses)
    }

    async fn inspect(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error> {
        let Some(stamp) = self.read_stamp(id)? else { return Ok(None) };
        let guest_status = self.status(&stamp, !self.locks.is_locked(id)).await?;
        // A stopped guest needs a clean-up if it still has a cgroup, or still reserves host devices for passthrough.
        if guest_status.state != State::Stopped || !(self.cgroup(id).exists() || passthrough::has_claims(id)) {
            return Ok(Some(guest_status));
        }
        // The guest has ended by itself. Check again under the lock, because another operation may have just
        // restarted it.
        let may_resolve_start = true;
        if let Some(_lock) = self.locks.try_lock(id)
            && self.discover(&stamp, may_resolve_start).await?.process.is_none()
        {
            self.clean_up(id).await?;
        }
        Ok(Some(guest_status))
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
        let Some(stamp) = self.read_stamp(id)? else { return Ok(()) };
        if mode.force {
            return self.kill_guest(&stamp).await;
        }
        let may_resolve_start = true;
        if let Some(process) = self.discover(&stamp, may_resolve_start).await?.process {
            let clean_shutdown = self.shut_down_cleanly(id, process);
            await_shutdown(id, mode, clean_shutdown).await?;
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
        if let Some(stamp) = self.read_stamp(id)? {
            self.kill_guest(&stamp).await?;
        }
        self.guest_api_sockets.close(id);
        // The parent cgroups stay, empty or not: another guest may be about to start in them.
        self.directory(id).remove().map_err(step_error(id, "remove the runtime directory"))
    }

    async fn usage(&self, id: InstanceId) -> Result<Usage, Error> {
        self.guest_usage(id).await
    }

    /// Returns the guest's network interfaces, and the metrics of its guest agent.
    async fn links(&self, id: InstanceId) -> Result<Links, Error> {
        self.reported_links(id).await
    }

    fn writes_to(&self, id: InstanceId, source: &Path) -> bool {
        // If the record cannot be read, the VM's disks are unknown, so assume that it writes to `source`.
        let Ok(record) = self.host.read_vm_record(id) else { return true };
        record.devices.is_some_and(|devices| devices.plugged.iter().any(|attached| attached.device.writes_to(source)))
    }

    fn take_events(&self) -> Option<mpsc::Receiver<Event>> {
        self.events.lock().take()
    }

    /// Returns the interface for running commands in guests and attaching to their consoles.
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

    /// Returns the interface for saving the memory of guests.
    fn stateful(&self) -> Option<&dyn Stateful> {
        Some(self)
    }

    /// Returns the interface that accepts connections from guests to the guest API.
    fn guest_calls(&self) -> Option<&dyn GuestCalls> {
        Some(self)
    }
}
