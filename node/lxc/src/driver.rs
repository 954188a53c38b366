//! Life cycle of containers, through LXC's programs.

mod cause;
mod change;
mod discover;
mod files;
mod follow;
mod guest_api;
mod lxcfs;
mod modes;
mod neighbours;
mod plug;
mod proxies;
mod start;
mod stop;

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_driver::host::sockets::Sockets;
use basalt_driver::host::{
    InstanceLocks, await_shutdown, boot_id, check_cgroup_prefix, create_engine_directory, listed, stamps,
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

use crate::cgroup::Group;
use crate::config::Host;
use crate::process::Process;
use crate::programs::Programs;
use crate::record::{Directory, Stamp};
use crate::sealed::SealedProgram;
use crate::watch::Watcher;
use crate::{LxcOptions, apparmor, probe, staged};

pub(crate) use basalt_driver::host::step;
use change::is_changing;
use discover::Discovered;

/// Capacity of the event queue. While it is full, watchers wait; no event is lost.
const EVENT_QUEUE_CAPACITY: usize = 1024;

/// Runs the containers of one node.
#[derive(Debug)]
pub struct LxcDriver {
    /// `STATE/lxc`, as passed to LXC.
    pub(crate) lxc_path: PathBuf,
    prefix: String,
    pub(crate) runner: Arc<dyn CommandRunner>,
    host: Host,
    apparmor: apparmor::Loader,
    pub(crate) programs: Programs,
    pub(crate) sealed: SealedProgram,
    boot: String,
    watcher: Watcher,
    events: Mutex<Option<mpsc::Receiver<Event>>>,
    locks: InstanceLocks,
    proxy_faults: proxies::Faults,
    sockets: Sockets,
}

impl LxcDriver {
    /// Inspects the host and creates `STATE/lxc`. Fails only without that directory or any cgroup hierarchy; `probe`
    /// reports everything else that is missing.
    pub fn new(options: LxcOptions) -> Result<Self, Error> {
        let LxcOptions { state_dir, cgroup_prefix, runner, supervisor } = options;
        let lxc_path = create_engine_directory(&state_dir, "lxc")?;
        let host = probe::host().map_err(|error| Error::Host(format!("cannot inspect the host: {error}")))?;
        if host.layout.is_empty() {
            return Err(Error::Host("no cgroup hierarchy is mounted: mount cgroup2 at /sys/fs/cgroup".into()));
        }
        let prefix = check_cgroup_prefix(cgroup_prefix)?;
        let (sender, receiver) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        Ok(LxcDriver {
            lxc_path,
            prefix,
            watcher: Watcher::new(supervisor, sender),
            runner,
            host,
            apparmor: apparmor::Loader::new(),
            programs: Programs::of_host(),
            sealed: SealedProgram::default(),
            boot: boot_id()?,
            events: Mutex::new(Some(receiver)),
            locks: InstanceLocks::default(),
            proxy_faults: proxies::Faults::default(),
            sockets: Sockets::default(),
        })
    }

    pub(crate) fn directory(&self, id: InstanceId) -> Directory {
        Directory::of(&self.lxc_path, id)
    }

    fn group(&self, id: InstanceId) -> Group<'_> {
        Group::new(&self.host.layout, &self.prefix, &id.to_string())
    }

    fn stamp(&self, id: InstanceId) -> Result<Option<Stamp>, Error> {
        self.directory(id).stamp().map_err(step(id, "read the record"))
    }

    /// The init of a running guest.
    pub(crate) async fn running(&self, id: InstanceId) -> Result<Process, Error> {
        let stamp = self.stamp(id)?.ok_or(Error::NotFound { id })?;
        self.discover(&stamp, true).await?.init.ok_or(Error::NotRunning { id })
    }

    /// Fails if the guest is stopped or frozen: a process that enters a frozen guest would hang.
    pub(crate) async fn require_unfrozen(&self, id: InstanceId) -> Result<(), Error> {
        self.running(id).await?;
        if self.group(id).frozen() {
            return Err(Error::Frozen { id });
        }
        Ok(())
    }

    async fn status(&self, stamp: &Stamp, wait: bool) -> Result<GuestStatus, Error> {
        let seen = self.discover(stamp, wait).await?;
        let same_boot = seen.last.as_ref().is_some_and(|last| last.boot == self.boot);
        let is_running = seen.is_running();
        let state = match () {
            () if !is_running => State::Stopped,
            () if self.group(stamp.id).frozen() => State::Frozen,
            () => State::Running,
        };
        // A change that a crash interrupted must be repeated.
        let is_changing = is_running && is_changing(&self.directory(stamp.id));
        let has_ended = wait && !is_running;
        // A start is recorded with its monitor, unless it was a reboot that failed or the guest ended at once.
        let has_failed = has_ended && same_boot && seen.last.as_ref().is_some_and(|last| last.monitor.is_none());
        Ok(GuestStatus {
            id: stamp.id,
            epoch: stamp.epoch,
            state,
            start: seen.last.as_ref().map_or(0, |last| last.start),
            generation: if is_changing { Generation::default() } else { stamp.generation },
            pid: seen.init.map(|init| init.pid),
            started_at: seen.last.as_ref().map(|last| last.at),
            same_boot,
            failure: if has_failed { self.logged_failure(stamp.id).map(Problem::other) } else { None },
        })
    }

    /// Cleans up after a guest has ended: waits for its monitor, then removes what the monitor left.
    async fn clean_up(&self, stamp: &Stamp, seen: &Discovered) -> Result<(), Error> {
        let id = stamp.id;
        if let Some(monitor) = seen.monitor {
            stop::wait_for_monitor(monitor).await.map_err(step(id, "wait for the monitor"))?;
        }
        self.end_proxies(id).await;
        staged::remove_all(self.directory(id).path()).map_err(step(id, "remove the mounts on the host"))?;
        let group = self.group(id);
        if group.exists() {
            group.remove().await.map_err(step(id, "remove the cgroups"))?;
        }
        stop::wait_for_links(&stamp.host_names).await.map_err(step(id, "wait for the network interfaces"))
    }

    /// Kills the guest, even one that is rebooting and about to come back.
    async fn kill_guest(&self, stamp: &Stamp) -> Result<(), Error> {
        loop {
            let seen = self.discover(stamp, true).await?;
            self.kill_guest_once(stamp, &seen).await?;
            if !self.is_starting(stamp.id)? {
                return Ok(());
            }
        }
    }

    async fn kill_guest_once(&self, stamp: &Stamp, seen: &Discovered) -> Result<(), Error> {
        let id = stamp.id;
        if let Some(init) = seen.init {
            init.kill().map_err(step(id, "kill"))?;
            let group = self.group(id);
            if group.frozen() {
                // On version 1 a frozen process cannot die. The group may already be gone if the guest was frozen only
                // briefly.
                match ignore_missing(group.freeze(false).await) {
                    // The kernel returns this if the group is removed while its file is open.
                    Err(error) if error.raw_os_error() == Some(nix::libc::ENODEV) => {}
                    result => result.map_err(step(id, "thaw"))?,
                }
            }
            stop::wait_for_init(init).await.map_err(step(id, "kill"))?;
        }
        self.clean_up(stamp, seen).await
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
        let mut all = Vec::new();
        for stamp in stamps(&self.lxc_path, &self.locks)? {
            all.extend(listed(stamp.id, self.status(&stamp, !self.locks.is_locked(stamp.id)).await));
        }
        Ok(all)
    }

    async fn inspect(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error> {
        let Some(stamp) = self.stamp(id)? else { return Ok(None) };
        let found = self.status(&stamp, true).await?;
        // A start that failed early has created no cgroup, but may have created mounts.
        let is_clean = || !self.group(id).exists() && !staged::has_any(self.directory(id).path());
        if found.state != State::Stopped || is_clean() {
            self.renew_lxcfs(&found).await;
            self.renew_proxies(&found).await;
            self.restore_neighbour_proxies(&found).await;
            return Ok(Some(found));
        }
        if let Some(_lock) = self.locks.try_lock(id) {
            // The guest ended by itself, and its monitor cannot remove the group that it runs in.
            let seen = self.discover(&stamp, true).await?;
            if !seen.is_running() {
                self.clean_up(&stamp, &seen).await?;
            }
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
        let seen = self.discover(&stamp, true).await?;
        if let Some(init) = seen.init
            && !mode.force
        {
            let asked = async {
                // A frozen guest would not react.
                if self.group(id).frozen() {
                    self.group(id).freeze(false).await.map_err(step(id, "thaw"))?;
                }
                self.ask_to_stop(id, init).await
            };
            await_shutdown(id, mode, asked).await?;
        }
        self.kill_guest(&stamp).await
    }

    async fn pause(&self, id: InstanceId) -> Result<(), Error> {
        self.running(id).await?;
        self.group(id).freeze(true).await.map_err(step(id, "pause"))
    }

    async fn resume(&self, id: InstanceId) -> Result<(), Error> {
        self.running(id).await?;
        self.group(id).freeze(false).await.map_err(step(id, "resume"))
    }

    async fn destroy(&self, id: InstanceId) -> Result<(), Error> {
        let _lock = self.locks.lock(id).await;
        if let Some(stamp) = self.stamp(id)? {
            self.kill_guest(&stamp).await?;
        }
        self.sockets.close(id);
        files::remove_lock(&self.lxc_path, &id.to_string()).map_err(step(id, "remove the engine's lock"))?;
        // The parent directories and parent cgroups stay, empty or not: another guest, of this node or of another one on
        // this host, may be about to start, and LXC fails if one disappears between two of its steps.
        self.directory(id).remove().map_err(step(id, "remove the runtime directory"))
    }

    async fn usage(&self, id: InstanceId) -> Result<Usage, Error> {
        self.running(id).await?;
        Ok(self.group(id).usage())
    }

    async fn links(&self, id: InstanceId) -> Result<Links, Error> {
        Ok(Links::Namespace(self.running(id).await?.pid))
    }

    fn events(&self) -> Option<mpsc::Receiver<Event>> {
        self.events.lock().take()
    }

    fn access(&self) -> Option<&dyn GuestAccess> {
        Some(self)
    }

    fn guest_calls(&self) -> Option<&dyn GuestCalls> {
        Some(self)
    }
}
