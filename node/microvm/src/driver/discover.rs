//! Finds the monitor process (`basalt-vmm`) of an instance, and the state of its guest.

use std::time::Duration;

use basalt_driver::host::process::Process;
use basalt_driver::host::record::{Run, Stamp, Started};
use basalt_driver::host::step_error;
use basalt_driver::host::watch::WatchTarget;
use basalt_driver::{Error, GuestStatus, State};
use basalt_model::InstanceId;
use basalt_model::reason::{Cause, Problem};
use basalt_vm::console::panic_reason;
use basalt_vm::launch::failure_reason;
use basalt_vm::process::{process_from_pid_file, start_record};
use basalt_vmm::protocol::Stage;

use super::{MicroDriver, VMM_PROGRAM, identity};
use crate::monitor::{LOG_FILE, sanitize_message};

/// How long the shell that started the monitor may take to write the monitor's exit status.
const EXIT_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

impl MicroDriver {
    /// Returns the last start, and its monitor process if that is alive. Begins to watch a monitor that this driver did
    /// not know. The outcome of an interrupted start is determined only if `may_resolve_start` is set, which requires
    /// that no other task works on the guest.
    ///
    /// `Run` is the stored record of an instance's starts, and `Started` describes one successful start. In `Started`,
    /// `init` is the `basalt-vmm` process, and `monitor` is the shell that started it.
    pub(super) async fn discover(
        &self,
        id: InstanceId,
        may_resolve_start: bool,
    ) -> Result<(Option<Started>, Option<Process>), Error> {
        let last_start = match self.host.directory(id).read_run().map_err(step_error(id, "read the record"))? {
            Some(Run { last_start, start_in_progress: None }) => last_start,
            run if may_resolve_start => self.resolve_start(id, run.unwrap_or_default()).await?,
            run => run.and_then(|run| run.last_start),
        };
        let process = last_start.as_ref().and_then(|last_start| {
            last_start.init.filter(|process| last_start.boot_id == self.boot_id && process.is_alive())
        });
        if let Some((last_start, process)) = last_start.as_ref().zip(process) {
            self.watcher.watch(WatchTarget { id, process: last_start.monitor.unwrap_or(process), init: Some(process) });
            let saved_memory = None;
            self.running_guests.supervise(id, process, saved_memory);
        }
        Ok((last_start, process))
    }

    /// Determines the outcome of a start that a crash interrupted. A VM that has run, or has its memory, is running or
    /// paused, and is adopted. Any other VM is killed. A VM whose monitor does not answer counts as running, so that it
    /// can be killed.
    async fn resolve_start(
        &self,
        id: InstanceId,
        Run { mut last_start, start_in_progress: starting }: Run,
    ) -> Result<Option<Started>, Error> {
        let directory = self.host.directory(id);
        let start_number = starting
            .map(|starting| starting.start_number)
            .or(last_start.as_ref().map(|last_start| last_start.start_number))
            .unwrap_or(0);
        let live_start = process_from_pid_file(&directory)
            .map(|process| start_record(&directory, start_number, &self.boot_id, process));
        match (live_start, self.host.monitor(id).status().await.map(|status| status.stage)) {
            (Some(live_start), Err(_)) => return Ok(Some(live_start)),
            (Some(live_start), Ok(Stage::Running | Stage::Paused)) => last_start = Some(live_start),
            // The guest has never run: `Empty` has no kernel yet, and `Loaded` has only been loaded.
            (None, _) | (Some(_), Ok(Stage::Empty | Stage::Loaded)) => self.kill_guest(id).await?,
        }
        directory.write_last_start(last_start.clone()).map_err(step_error(id, "write the record"))?;
        Ok(last_start)
    }

    /// Like [`Self::discover`], for callers that do not hold the lock of the instance.
    async fn discover_unlocked(&self, id: InstanceId) -> Result<(Option<Started>, Option<Process>), Error> {
        let is_starting =
            self.host.directory(id).read_run().is_ok_and(|run| run.is_none_or(|run| run.start_in_progress.is_some()));
        let lock = is_starting.then(|| self.locks.try_lock(id)).flatten();
        self.discover(id, lock.is_some()).await
    }

    /// Returns the monitor process of a running or paused guest. Fails for any other guest.
    pub(super) async fn require_running(&self, id: InstanceId) -> Result<Process, Error> {
        self.host.read_stamp(id)?.ok_or(Error::NotFound { id })?;
        self.discover_unlocked(id).await?.1.ok_or(Error::NotRunning { id })
    }

    /// Returns the state, and the reason if the monitor has paused the guest by itself or the guest has crashed.
    pub(super) async fn query_state(&self, id: InstanceId, process: Process) -> (State, Option<Problem>) {
        match self.host.monitor(id).status().await {
            Ok(status) if status.stage == Stage::Running => {
                let crash = || Problem::new(Cause::Crashed, panic_reason(&self.host.directory(id)));
                (State::Running, status.has_panicked.then(crash))
            }
            Ok(status) => (State::Frozen, status.pause_reason.as_deref().map(sanitize_message).map(Problem::other)),
            Err(_) if !process.is_alive() => (State::Stopped, None),
            Err(error) => {
                tracing::debug!(instance = %id, %error, "assuming the guest is running until its monitor responds or exits");
                (State::Running, None)
            }
        }
    }

    pub(super) async fn status(&self, stamp: &Stamp) -> Result<GuestStatus, Error> {
        let id = stamp.id;
        let (last_start, process) = self.discover_unlocked(id).await?;
        let (state, mut problem) = match process {
            None => (State::Stopped, None),
            Some(process) => self.query_state(id, process).await,
        };
        let is_same_boot = last_start.as_ref().is_some_and(|last_start| last_start.boot_id == self.boot_id);
        if let Some(last_start) = last_start.as_ref()
            && is_same_boot
            && state == State::Stopped
        {
            if let Some(shell) = last_start.monitor {
                shell
                    .wait_for_exit_within(EXIT_STATUS_TIMEOUT)
                    .await
                    .map_err(step_error(id, "wait for the exit status"))?;
            }
            let directory = self.host.directory(id);
            let monitor_failure = || {
                failure_reason(VMM_PROGRAM, &directory.file("status"), &directory.file(LOG_FILE))
                    .as_deref()
                    .map(sanitize_message)
            };
            // A copy of a VM that resumes with the memory of its source is stopped if it cannot be given its own
            // identity (host name, machine ID and addresses). The module `identity` records that failure separately.
            problem = identity::read_failure(&directory).or_else(monitor_failure).map(Problem::other);
        }
        Ok(GuestStatus {
            id,
            epoch: stamp.epoch,
            state,
            start_number: last_start.as_ref().map_or(0, |last_start| last_start.start_number),
            generation: stamp.generation,
            pid: if state == State::Stopped { None } else { process.map(|process| process.pid) },
            started_at: last_start.map(|last_start| last_start.started_at),
            started_in_this_boot: is_same_boot,
            failure: problem,
        })
    }
}
