//! Finds the processes of a container, which are its init and its monitor (the LXC process that supervises it). They
//! are read from the instance's record of starts, a file on this host, and checked against the processes of the host.
//!
//! When a guest reboots from inside, its monitor exits and a script (the reboot script) runs `lxc-start` again.

use std::time::{Duration, Instant};

use basalt_driver::Error;
use basalt_model::InstanceId;

use super::{LxcDriver, step_error};
use crate::process::{Process, find_lxc_processes, init_of};
use crate::record::{Run, Stamp, Started};
use crate::watch::WatchTarget;

/// How long a monitor may be without an init process. A monitor has no init while its guest shuts down. If an earlier
/// release of Basalt started the guest, the monitor also has no init while the guest reboots.
const NO_INIT_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const START_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Number of consecutive scans that must find nothing before no start is assumed to be in progress. A scan identifies
/// processes by their command line, which is empty during `execve`: briefly, or for longer on a busy host.
const SCAN_ATTEMPTS: u32 = 10;
/// How long to wait for the result of a start that this driver did not initiate.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The last start of an instance, and its live processes.
#[derive(Debug, Default)]
pub(crate) struct GuestProcesses {
    pub(crate) last_start: Option<Started>,
    pub(crate) monitor: Option<Process>,
    pub(crate) init: Option<Process>,
}

impl GuestProcesses {
    /// Whether the guest has a process. A monitor without an init counts, because it is still rebooting or cleaning up
    /// the guest.
    pub(crate) fn is_running(&self) -> bool {
        self.init.is_some() || self.monitor.is_some()
    }
}

impl LxcDriver {
    /// Finds the processes of a guest, and adopts (records and watches) those that this driver did not know. With
    /// `wait_for_transition`, first waits for a guest that is starting, rebooting or shutting down. Otherwise, returns
    /// the processes that the guest has at this moment.
    pub(super) async fn discover(&self, stamp: &Stamp, wait_for_transition: bool) -> Result<GuestProcesses, Error> {
        let processes = self.discover_once(stamp, wait_for_transition).await?;
        // The guest may have begun to reboot after its record was read.
        if wait_for_transition && !processes.is_running() && self.is_starting(stamp.id)? {
            self.discover_once(stamp, wait_for_transition).await
        } else {
            Ok(processes)
        }
    }

    /// Whether a start is in progress or was interrupted.
    pub(super) fn is_starting(&self, id: InstanceId) -> Result<bool, Error> {
        self.directory(id).is_starting().map_err(step_error(id, "read the record"))
    }

    async fn discover_once(&self, stamp: &Stamp, wait_for_transition: bool) -> Result<GuestProcesses, Error> {
        let id = stamp.id;
        let directory = self.directory(id);
        // A `Run` records the last successful start, and any start whose result is not recorded yet.
        let mut run = directory.read_run().map_err(step_error(id, "read the record"))?;
        let is_unresolved = run.as_ref().is_none_or(|run| run.start_in_progress.is_some());
        if is_unresolved && wait_for_transition {
            run = Some(self.resolve_start(stamp, run).await?);
        }
        let Some(mut last_start) = run.and_then(|run| run.last_start) else { return Ok(GuestProcesses::default()) };
        if last_start.boot_id != self.boot_id {
            return Ok(GuestProcesses { last_start: Some(last_start), ..GuestProcesses::default() });
        }
        let monitor = last_start.monitor.filter(|monitor| monitor.is_alive());
        let mut init = last_start.init.filter(|init| init.is_alive());
        let deadline = Instant::now() + NO_INIT_TIMEOUT;
        while let (None, Some(monitor)) = (init, monitor) {
            // Either the guest has rebooted and the monitor has another init, or the guest is ending and the monitor
            // will exit too.
            init = init_of(monitor);
            if init.is_some()
                || !wait_for_transition
                || Instant::now() > deadline
                || monitor.wait_for_exit_within(POLL_INTERVAL).await.map_err(step_error(id, "watch"))?
            {
                break;
            }
        }
        let monitor = monitor.filter(|monitor| monitor.is_alive());
        if let Some(process) = monitor.or(init) {
            self.watcher.watch(WatchTarget { id, process, init });
        }
        if wait_for_transition && init.is_some() && init != last_start.init {
            last_start.init = init;
            directory.write_last_start(Some(last_start.clone())).map_err(step_error(id, "write the record"))?;
        }
        Ok(GuestProcesses { last_start: Some(last_start), monitor, init })
    }

    /// Determines and records the result of a start that has none recorded: a reboot from inside the guest, or a start
    /// that a crash has interrupted.
    async fn resolve_start(&self, stamp: &Stamp, run: Option<Run>) -> Result<Run, Error> {
        let id = stamp.id;
        let run = run.unwrap_or_default();
        let live_monitor = self.wait_for_starts(id).await.map_err(step_error(id, "look for processes"))?;
        let mut resolved_run = Run { last_start: run.last_start, start_in_progress: None };
        if let Some(monitor) = live_monitor {
            let is_recorded =
                resolved_run.last_start.as_ref().is_some_and(|last_start| last_start.monitor == Some(monitor));
            // A live monitor does not prove that the start succeeded. After a failed start, the init outlives
            // `lxc-start` for a moment, and the monitor then still runs hooks and unloads the AppArmor profile. So if
            // LXC has logged a failure, wait for the monitor to exit.
            let exits_within =
                async |limit| monitor.wait_for_exit_within(limit).await.map_err(step_error(id, "wait for the monitor"));
            let has_failed = self.logged_failure(id).is_some()
                && (exits_within(NO_INIT_TIMEOUT).await?
                    || init_of(monitor).is_none() && exits_within(START_TIMEOUT).await?);
            if !is_recorded && !has_failed {
                let start = run.start_in_progress.map(|starting| starting.start_number);
                let start =
                    start.or(resolved_run.last_start.as_ref().map(|last_start| last_start.start_number)).unwrap_or(0);
                tracing::info!(instance = %id, start, pid = monitor.pid, "adopted a guest after a reboot or crash");
                resolved_run.last_start = Some(self.new_start_record(start, Some(monitor), init_of(monitor)));
            }
        }
        self.directory(id)
            .write_last_start(resolved_run.last_start.clone())
            .map_err(step_error(id, "write the record"))?;
        Ok(resolved_run)
    }

    /// Waits until no start is in progress, and returns the monitor that is left. During a start there is a starter
    /// process: `lxc-start` in the foreground, or the script that is about to execute `lxc-start`.
    async fn wait_for_starts(&self, id: InstanceId) -> std::io::Result<Option<Process>> {
        let deadline = Instant::now() + START_TIMEOUT;
        let mut empty_scans = 0;
        loop {
            let lxc_processes = find_lxc_processes(&self.lxc_path, &id.to_string())?;
            // A monitor without an init may be the monitor from before a reboot, which exits while the reboot script
            // begins.
            let has_started = lxc_processes.monitor.and_then(init_of).is_some();
            if lxc_processes.starter.is_none() && !has_started && empty_scans + 1 < SCAN_ATTEMPTS {
                empty_scans += 1;
                tokio::time::sleep(START_POLL_INTERVAL).await;
                continue;
            }
            // A monitor is forked from `lxc-start`, so it is taken for a starter until it changes its command line.
            let Some(starter) = lxc_processes.starter else { return Ok(lxc_processes.monitor) };
            if Instant::now() > deadline {
                return Ok(lxc_processes.monitor.or(Some(starter).filter(|process| init_of(*process).is_some())));
            }
            empty_scans = 0;
            tracing::debug!(instance = %id, pid = starter.pid, "waiting for a start that this driver did not initiate");
            starter.wait_for_exit_within(START_POLL_INTERVAL).await?;
        }
    }
}
