//! The life cycle of containers, through LXC's programs. A monitor is the LXC process that supervises one container.
//! `STATE` stands for the agent's state directory.

// Explains from LXC's log why a guest did not start.
mod cause;
// Applies a new configuration to a running guest.
mod change;
// Finds the init and monitor processes of a guest.
mod discover;
// Files that LXC keeps outside the runtime directories.
mod files;
// Hot-plugs and unplugs devices until a guest has its desired devices.
mod follow;
mod guest_api;
mod lxcfs;
// Modes of `ipvlan` interfaces.
mod modes;
// Proxy ARP and NDP entries for routed interfaces.
mod neighbours;
// Hot-plugs and unplugs a single device.
mod plug;
// Runs the processes of proxy devices.
mod proxies;
mod start;
mod stop;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_driver::host::sockets::Sockets;
use basalt_driver::host::{
    InstanceLocks, await_shutdown, boot_id, check_cgroup_prefix, create_engine_directory, list_stamps, status_or_log,
};
use basalt_driver::{
    Error, Event, GuestAccess, GuestCalls, GuestSpec, GuestStatus, InstanceDriver, Links, Probe, State, Usage,
};
use basalt_model::instance::{Engine, StopMode};
use basalt_model::reason::Problem;
use basalt_model::{Generation, InstanceId};
use basalt_runtime::{CommandRunner, ignore_missing};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::blocking::poll_in_place;
use crate::cgroup::Group;
use crate::config::HostFacts;
use crate::process::Process;
use crate::programs::Programs;
use crate::record::{Directory, Stamp};
use crate::sealed::SealedCopyCache;
use crate::watch::Watcher;
use crate::{LxcOptions, apparmor, probe, staged};

pub(crate) use basalt_driver::host::step_error;
use change::has_pending_change;
use discover::GuestProcesses;

/// Capacity of the event queue. While it is full, the tasks that watch guests wait; no event is lost.
const EVENT_QUEUE_CAPACITY: usize = 1024;
/// Argument that makes `discover` and `status` first wait for a guest that is starting, rebooting or ending.
const WAIT_FOR_TRANSITION: bool = true;

/// Runs the containers of one node.
#[derive(Debug)]
pub struct LxcDriver {
    /// `STATE/lxc`, as passed to LXC.
    pub(crate) lxc_path: PathBuf,
    cgroup_prefix: String,
    pub(crate) runner: Arc<dyn CommandRunner>,
    host: HostFacts,
    apparmor: apparmor::Loader,
    pub(crate) programs: Programs,
    /// An immutable in-memory copy of the program `lxc-attach`.
    pub(crate) sealed_attach_cache: SealedCopyCache,
    boot_id: String,
    /// Watches the processes of guests, and sends the events that `events` receives.
    watcher: Watcher,
    events: Mutex<Option<mpsc::Receiver<Event>>>,
    locks: InstanceLocks,
    /// The errors of proxy devices that have been logged already.
    proxy_faults: proxies::LoggedFaults,
    guest_api_sockets: Sockets,
}

impl LxcDriver {
    /// Inspects the host and creates `STATE/lxc`. Fails if that directory cannot be created, or if no cgroup
    /// hierarchy is mounted. Other missing requirements are no error here: `probe` reports them.
    pub fn new(options: LxcOptions) -> Result<Self, Error> {
        let LxcOptions { state_dir, cgroup_prefix, runner, supervisor } = options;
        let lxc_path = create_engine_directory(&state_dir, "lxc")?;
        let host =
            probe::read_host_facts().map_err(|error| Error::Host(format!("cannot inspect the host: {error}")))?;
        if host.cgroup_layout.is_empty() {
            return Err(Error::Host("no cgroup hierarchy is mounted: mount cgroup2 at /sys/fs/cgroup".into()));
        }
        let prefix = check_cgroup_prefix(cgroup_prefix)?;
        let (sender, receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        Ok(LxcDriver {
            lxc_path,
            cgroup_prefix: prefix,
            watcher: Watcher::new(supervisor, sender),
            runner,
            host,
            apparmor: apparmor::Loader::new(),
            programs: Programs::of_host(),
            sealed_attach_cache: SealedCopyCache::default(),
            boot_id: boot_id()?,
            events: Mutex::new(Some(receiver)),
            locks: InstanceLocks::default(),
            proxy_faults: proxies::LoggedFaults::default(),
            guest_api_sockets: Sockets::default(),
        })
    }

    pub(crate) fn directory(&self, id: InstanceId) -> Directory {
        Directory::for_instance(&self.lxc_path, id)
    }

    fn cgroup(&self, id: InstanceId) -> Group<'_> {
        Group::new(&self.host.cgroup_layout, &self.cgroup_prefix, &id.to_string())
    }

    fn read_stamp(&self, id: InstanceId) -> Result<Option<Stamp>, Error> {
        self.directory(id).read_stamp().map_err(step_error(id, "read the record"))
    }

    /// Returns the init process of a guest. Fails if the guest is not running.
    pub(crate) async fn require_running(&self, id: InstanceId) -> Result<Process, Error> {
        let stamp = self.read_stamp(id)?.ok_or(Error::NotFound { id })?;
        self.discover(&stamp, WAIT_FOR_TRANSITION).await?.init.ok_or(Error::NotRunning { id })
    }

    /// Fails if the guest is stopped or frozen: a process that enters a frozen guest would hang.
    pub(crate) async fn require_unfrozen(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await?;
        if self.cgroup(id).is_frozen() {
            return Err(Error::Frozen { id });
        }
        Ok(())
    }

    /// Returns a guest's status. Restores the mounts and proxies of a running guest, and cleans up after a stopped one.
    async fn inspect_and_repair(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error> {
        let Some(stamp) = self.read_stamp(id)? else { return Ok(None) };
        let guest_status = self.status(&stamp, WAIT_FOR_TRANSITION).await?;
        // A start that failed early has created no cgroup, but may have created mounts.
        let is_clean = || !self.cgroup(id).exists() && !staged::has_any(self.directory(id).path());
        if guest_status.state != State::Stopped || is_clean() {
            self.remount_stale_lxcfs(&guest_status).await;
            self.restart_missing_proxies(&guest_status).await;
            self.restore_neighbour_proxies(&guest_status).await;
            return Ok(Some(guest_status));
        }
        if let Some(_lock) = self.locks.try_lock(id) {
            // The guest stopped by itself. Clean up here, because a monitor cannot remove the cgroup that it runs in.
            let processes = self.discover(&stamp, WAIT_FOR_TRANSITION).await?;
            if !processes.is_running() {
                self.clean_up(&stamp, &processes).await?;
            }
        }
        Ok(Some(guest_status))
    }

    /// Returns a guest's status. With `wait_for_transition`, first waits for a guest that is starting, rebooting or
    /// ending.
    async fn status(&self, stamp: &Stamp, wait_for_transition: bool) -> Result<GuestStatus, Error> {
        let processes = self.discover(stamp, wait_for_transition).await?;
        let is_same_boot = processes.last_start.as_ref().is_some_and(|last_start| last_start.boot_id == self.boot_id);
        let is_running = processes.is_running();
        let state = match () {
            () if !is_running => State::Stopped,
            () if self.cgroup(stamp.id).is_frozen() => State::Frozen,
            () => State::Running,
        };
        // If a crash interrupted a change of the configuration, generation 0 is reported, so that the agent repeats it.
        let is_changing = is_running && has_pending_change(&self.directory(stamp.id));
        let has_ended = wait_for_transition && !is_running;
        // The record of a start names the monitor process, unless the start was a reboot that failed, or the guest
        // exited at once. So a record without a monitor indicates a failed start.
        let has_failed = has_ended
            && is_same_boot
            && processes.last_start.as_ref().is_some_and(|last_start| last_start.monitor.is_none());
        Ok(GuestStatus {
            id: stamp.id,
            epoch: stamp.epoch,
            state,
            start_number: processes.last_start.as_ref().map_or(0, |last_start| last_start.start_number),
            generation: if is_changing { Generation::default() } else { stamp.generation },
            pid: processes.init.map(|init| init.pid),
            started_at: processes.last_start.as_ref().map(|last_start| last_start.started_at),
            started_in_this_boot: is_same_boot,
            failure: if has_failed { self.logged_failure(stamp.id).map(Problem::other) } else { None },
        })
    }

    /// Cleans up after a guest has ended: waits for its monitor, then removes what the monitor left.
    async fn clean_up(&self, stamp: &Stamp, processes: &GuestProcesses) -> Result<(), Error> {
        let id = stamp.id;
        if let Some(monitor) = processes.monitor {
            stop::await_or_kill_monitor(monitor).await.map_err(step_error(id, "wait for the monitor"))?;
        }
        self.stop_proxies(id).await;
        // Staged mounts are bind mounts that the host has prepared for the guest's disks.
        staged::remove_all(self.directory(id).path()).map_err(step_error(id, "remove the mounts on the host"))?;
        let group = self.cgroup(id);
        if group.exists() {
            group.remove().await.map_err(step_error(id, "remove the cgroups"))?;
        }
        stop::wait_for_links_gone(&stamp.host_interface_names)
            .await
            .map_err(step_error(id, "wait for the network interfaces"))
    }

    /// Kills the guest, even one that is rebooting and about to come back.
    async fn kill_guest(&self, stamp: &Stamp) -> Result<(), Error> {
        loop {
            let processes = self.discover(stamp, WAIT_FOR_TRANSITION).await?;
            self.kill_guest_once(stamp, &processes).await?;
            if !self.is_starting(stamp.id)? {
                return Ok(());
            }
        }
    }

    async fn kill_guest_once(&self, stamp: &Stamp, processes: &GuestProcesses) -> Result<(), Error> {
        let id = stamp.id;
        if let Some(init) = processes.init {
            init.kill().map_err(step_error(id, "kill"))?;
            let group = self.cgroup(id);
            if group.is_frozen() {
                // On cgroup version 1, a frozen process cannot die, so thaw it. If the guest was frozen only briefly,
                // it may have died, and its cgroup may already be gone.
                match ignore_missing(group.set_frozen(false).await) {
                    // The kernel returns this if the group is removed while its file is open.
                    Err(error) if error.raw_os_error() == Some(nix::libc::ENODEV) => {}
                    result => result.map_err(step_error(id, "thaw"))?,
                }
            }
            stop::wait_for_init_exit(init).await.map_err(step_error(id, "kill"))?;
        }
        self.clean_up(stamp, processes).await
    }
}

#[async_trait]
impl InstanceDriver for LxcDriver {
    fn engine(&self) -> Engine {
        Engine::Lxc
    }

    async fn probe(&self) -> Probe {
        probe::probe(&self.host, &self.programs, &*self.runner).await
    }

    async fn list(&self) -> Result<Vec<GuestStatus>, Error> {
        let mut statuses = Vec::new();
        for stamp in list_stamps(&self.lxc_path, &self.locks)? {
            let wait_for_transition = !self.locks.is_locked(stamp.id);
            statuses.extend(status_or_log(stamp.id, self.status(&stamp, wait_for_transition).await));
        }
        Ok(statuses)
    }

    async fn inspect(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error> {
        poll_in_place(self.inspect_and_repair(id)).await
    }

    async fn prepare(&self, guest: &GuestSpec) -> Result<(), Error> {
        let _lock = self.locks.lock(guest.id).await;
        poll_in_place(self.prepare_guest(guest)).await
    }

    async fn start(&self, guest: &GuestSpec) -> Result<(), Error> {
        let _lock = self.locks.lock(guest.id).await;
        poll_in_place(self.start_guest(guest)).await
    }

    async fn stop(&self, id: InstanceId, mode: StopMode) -> Result<(), Error> {
        let _lock = self.locks.lock(id).await;
        let Some(stamp) = self.read_stamp(id)? else { return Ok(()) };
        let processes = self.discover(&stamp, WAIT_FOR_TRANSITION).await?;
        if let Some(init) = processes.init
            && !mode.force
        {
            let clean_shutdown = async {
                // A frozen guest would not react.
                if self.cgroup(id).is_frozen() {
                    self.cgroup(id).set_frozen(false).await.map_err(step_error(id, "thaw"))?;
                }
                self.shut_down_cleanly(id, init).await
            };
            await_shutdown(id, mode, clean_shutdown).await?;
        }
        self.kill_guest(&stamp).await
    }

    async fn pause(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await?;
        self.cgroup(id).set_frozen(true).await.map_err(step_error(id, "pause"))
    }

    async fn resume(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await?;
        self.cgroup(id).set_frozen(false).await.map_err(step_error(id, "resume"))
    }

    async fn destroy(&self, id: InstanceId) -> Result<(), Error> {
        let _lock = self.locks.lock(id).await;
        if let Some(stamp) = self.read_stamp(id)? {
            self.kill_guest(&stamp).await?;
        }
        self.guest_api_sockets.close(id);
        files::remove_lock(&self.lxc_path, &id.to_string()).map_err(step_error(id, "remove the engine's lock"))?;
        // The parent directories and parent cgroups are kept even if they are empty. Another guest may be about to
        // start, possibly under another agent on this host, and LXC fails if a parent disappears during the start.
        self.directory(id).remove().map_err(step_error(id, "remove the runtime directory"))
    }

    async fn usage(&self, id: InstanceId) -> Result<Usage, Error> {
        self.require_running(id).await?;
        Ok(self.cgroup(id).usage())
    }

    async fn links(&self, id: InstanceId) -> Result<Links, Error> {
        Ok(Links::Namespace(self.require_running(id).await?.pid))
    }

    fn take_events(&self) -> Option<mpsc::Receiver<Event>> {
        self.events.lock().take()
    }

    fn access(&self) -> Option<&dyn GuestAccess> {
        Some(self)
    }

    fn guest_calls(&self) -> Option<&dyn GuestCalls> {
        Some(self)
    }
}
