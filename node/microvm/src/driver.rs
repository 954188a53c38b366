//! The driver for microVMs: their life cycle. Each runs in its own monitor process, `basalt-vmm`.

// Access to a running guest through its guest agent and its serial port.
mod access;
// Changes to a running VM.
mod change;
// Finds the monitor process and the state of a VM.
mod discover;
mod host;
// Gives a copy of a VM an identity of its own when the copy resumes from the saved memory of the original.
mod identity;
mod migrate;
mod start;
mod stateful;
mod supervise;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::host::cgroup::Layout;
use basalt_driver::host::process::Process;
use basalt_driver::host::sockets::Sockets;
use basalt_driver::host::watch::Watcher;
use basalt_driver::host::{
    InstanceLocks, await_shutdown, boot_id, check_cgroup_prefix, create_engine_directory, find_program, list_stamps,
    status_or_log, step_error,
};
use basalt_driver::{
    DiskUsage, Error, Event, GuestAccess, GuestCalls, GuestFiles, GuestSpec, GuestStatus, InstanceDriver, Links,
    Migratable, Probe, State, Stateful, Usage,
};
use basalt_model::InstanceId;
use basalt_model::instance::{Engine, StopMode};
use basalt_model::microvm::USE_QEMU_HINT;
use basalt_runtime::{Invocation, fs};
use basalt_vm::Options;
use basalt_vm::process::{kill, process_from_pid_file, steal_time_ns};
use basalt_vmm::protocol::{self, Counters, Request};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, mpsc};

use host::Host;
use supervise::RunningGuests;

const VMM_PROGRAM: &str = "basalt-vmm";
/// Capacity of the event queue. While it is full, watchers wait; no event is lost.
const EVENT_QUEUE_CAPACITY: usize = 1024;
/// Interval at which a shutdown presses the power button. The press is repeated because a booting guest ignores it.
const POWER_BUTTON_INTERVAL: Duration = Duration::from_secs(2);

/// Runs the microVMs of one node.
#[derive(Debug)]
pub struct MicroDriver {
    host: Arc<Host>,
    boot_id: String,
    /// Path of `basalt-vmm`, and the host capabilities that it has probed.
    probed_vmm: OnceCell<(PathBuf, protocol::Host)>,
    /// Sends an event when the process of a VM ends.
    watcher: Watcher,
    running_guests: RunningGuests,
    events: Mutex<Option<mpsc::Receiver<Event>>>,
    locks: InstanceLocks,
    guest_api_sockets: Sockets,
}

/// Finds `basalt-vmm`: preferably beside the running executable, which is of the same release, or else in the usual
/// directories.
fn find_vmm_program() -> Option<PathBuf> {
    let sibling_path = std::env::current_exe().ok().map(|agent_path| agent_path.with_file_name(VMM_PROGRAM));
    sibling_path.filter(|path| fs::is_file(path)).or_else(|| find_program(VMM_PROGRAM))
}

impl MicroDriver {
    /// Inspects the host and creates the directory `micro` in `state_dir`. A missing `/dev/kvm` or `basalt-vmm` is
    /// reported only when a VM starts.
    pub fn new(Options { state_dir, cgroup_prefix, runner, supervisor }: Options) -> Result<Self, Error> {
        let cgroup_layout =
            Layout::read_from_host().map_err(|error| Error::Host(format!("cannot inspect the host: {error}")))?;
        let engine_directory = create_engine_directory(&state_dir, "micro")?;
        let cgroup_prefix = check_cgroup_prefix(cgroup_prefix)?;
        let host =
            Arc::new(Host { engine_directory, cgroup_prefix, runner, cgroup_layout, shared_memory: Arc::default() });
        let (sender, receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        Ok(MicroDriver {
            running_guests: RunningGuests::new(Arc::clone(&host), sender.clone()),
            host,
            boot_id: boot_id()?,
            probed_vmm: OnceCell::new(),
            watcher: Watcher::new(supervisor, sender),
            events: Mutex::new(Some(receiver)),
            locks: InstanceLocks::default(),
            guest_api_sockets: Sockets::default(),
        })
    }

    /// Returns the path of `basalt-vmm` and the host's capabilities. The error says why microVMs cannot run.
    async fn probe_vmm_once(&self) -> Result<&(PathBuf, protocol::Host), Error> {
        let run_probe = async || {
            if !fs::exists("/dev/kvm") {
                return Err("it has no /dev/kvm".to_owned());
            }
            let program = find_vmm_program().ok_or_else(|| format!("the program {VMM_PROGRAM} is missing"))?;
            let output = self.host.runner.run(Invocation::new(program.to_string_lossy()).arg("probe")).await;
            let output = output.map_err(|error| basalt_runtime::error_chain(&error))?;
            Ok((program, serde_json::from_slice(&output.stdout).map_err(|error| format!("{VMM_PROGRAM}: {error}"))?))
        };
        let result = self.probed_vmm.get_or_try_init(run_probe).await;
        result.map_err(|reason| Error::Host(format!("this member cannot run microVMs: {reason}; {USE_QEMU_HINT}")))
    }

    /// Kills the VM and removes its cgroups, even if its start was interrupted.
    async fn kill_guest(&self, id: InstanceId) -> Result<(), Error> {
        if let Some(process) = process_from_pid_file(&self.host.directory(id)) {
            kill(id, process).await?;
        }
        self.host.remove_cgroups(id).await
    }

    /// Presses the power button until the guest has ended. Cancel-safe.
    async fn shut_down_cleanly(&self, id: InstanceId, process: Process) -> Result<(), Error> {
        loop {
            // A paused guest would not react.
            let button_press = async {
                self.resume_guest(id).await?;
                self.host.monitor(id).execute("press the power button", Request::PressPowerButton).await
            };
            let press_result = button_press.await;
            if process.wait_for_exit_within(POWER_BUTTON_INTERVAL).await.map_err(step_error(id, "stop"))? {
                return Ok(());
            }
            press_result?;
        }
    }
}

#[async_trait]
impl InstanceDriver for MicroDriver {
    fn has_guest(&self, id: InstanceId) -> bool {
        fs::exists(self.host.directory(id).path())
    }

    fn engine(&self) -> Engine {
        Engine::Vmm
    }

    /// Reports the version of `basalt-vmm`, if microVMs can run here. If they cannot, no missing facility is reported,
    /// because most hosts do not need microVMs.
    async fn probe(&self) -> Probe {
        Probe { version: self.probe_vmm_once().await.ok().map(|(_, host)| host.version.clone()), ..Probe::default() }
    }

    async fn list(&self) -> Result<Vec<GuestStatus>, Error> {
        let mut statuses = Vec::new();
        for stamp in list_stamps(&self.host.engine_directory, &self.locks)? {
            statuses.extend(status_or_log(stamp.id, self.status(&stamp).await));
        }
        Ok(statuses)
    }

    async fn inspect(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error> {
        let Some(stamp) = self.host.read_stamp(id)? else { return Ok(None) };
        let guest_status = self.status(&stamp).await?;
        // Remove the cgroups of a guest that has ended by itself, unless another task has just started it again.
        // `discover` returns the record of the last start, and the monitor process if that is alive. While the lock is
        // held, it may also determine the outcome of a start that a crash has interrupted.
        let may_resolve_start = true;
        if guest_status.state == State::Stopped
            && let Some(_lock) = self.locks.try_lock(id)
            && self.discover(id, may_resolve_start).await?.1.is_none()
        {
            self.host.remove_cgroups(id).await?;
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
        if self.host.read_stamp(id)?.is_none() {
            return Ok(());
        }
        let may_resolve_start = true;
        if !mode.force
            && let (_, Some(process)) = self.discover(id, may_resolve_start).await?
        {
            await_shutdown(id, mode, self.shut_down_cleanly(id, process)).await?;
        }
        self.kill_guest(id).await
    }

    async fn pause(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await?;
        self.host.monitor(id).execute("pause", Request::Pause).await
    }

    async fn resume(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await?;
        self.resume_guest(id).await
    }

    async fn destroy(&self, id: InstanceId) -> Result<(), Error> {
        let _lock = self.locks.lock(id).await;
        if !self.has_guest(id) {
            // Do not remove the cgroups: if the instance runs in QEMU, its cgroups have the same names.
            return Ok(());
        }
        self.kill_guest(id).await?;
        self.guest_api_sockets.close(id);
        self.host.directory(id).remove().map_err(step_error(id, "remove the runtime directory"))
    }

    async fn usage(&self, id: InstanceId) -> Result<Usage, Error> {
        let process = self.require_running(id).await?;
        let hardware = self.host.read_record(id)?.hardware;
        let status = self.host.monitor(id).status().await?;
        let to_disk_usage = |Counters { bytes: [read_bytes, written_bytes], requests: [reads, writes] }| DiskUsage {
            read_bytes,
            reads,
            written_bytes,
            writes,
        };
        let disks = hardware
            .disks
            .into_iter()
            .filter_map(|disk| Some((to_disk_usage(*status.disk_counters.get(&disk.name)?), disk.name)));
        Ok(Usage {
            memory_total: status.memory_after_balloon_bytes.min(hardware.memory_bytes),
            cpu_count: hardware.vcpu_count,
            // The number is unknown: the cgroup counts the processes of the monitor, not those inside the guest.
            process_count: 0,
            steal_ns: steal_time_ns(Path::new(&format!("/proc/{}/task", process.pid))),
            disks: disks.map(|(disk_usage, name)| (name, disk_usage)).collect(),
            ..self.host.cgroup(id).usage()
        })
    }

    async fn links(&self, id: InstanceId) -> Result<Links, Error> {
        self.reported_links(id).await
    }

    fn writes_to(&self, id: InstanceId, source: &Path) -> bool {
        // The record is the file that lists the VM's hardware. If it is unreadable, assume that the VM uses `source`.
        let Ok(record) = self.host.read_record(id) else { return true };
        record.hardware.disks.iter().any(|disk| disk.path == source && !disk.readonly)
    }

    fn take_events(&self) -> Option<mpsc::Receiver<Event>> {
        self.events.lock().take()
    }

    fn access(&self) -> Option<&dyn GuestAccess> {
        Some(self)
    }

    fn files(&self) -> Option<&dyn GuestFiles> {
        Some(self)
    }

    fn migratable(&self) -> Option<&dyn Migratable> {
        Some(self)
    }

    fn stateful(&self) -> Option<&dyn Stateful> {
        Some(self)
    }

    /// Returns the part of the driver that accepts connections from guests to the guest API (`/dev/lxd/sock`).
    fn guest_calls(&self) -> Option<&dyn GuestCalls> {
        Some(self)
    }
}
