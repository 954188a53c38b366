//! Finds the QEMU process of an instance: reads it from a record in the instance's runtime directory, and checks that
//! the process is still alive.
//!
//! The record (`Run`) holds the last successful start (`last_start`), and a start in progress (`start_in_progress`). In
//! a start's record, `init` is the QEMU process, and `monitor` is the shell that started QEMU and writes its exit
//! status.

use std::time::Duration;

use basalt_driver::Error;
use basalt_driver::host::process::Process;
use basalt_driver::host::record::{Run, Stamp, Started};
use basalt_driver::host::step_error;
use basalt_driver::host::watch::WatchTarget;
use basalt_model::InstanceId;
use basalt_runtime::error_chain;
use basalt_vm::console::with_console_tail;
use basalt_vm::launch::failure_reason;
use basalt_vm::process::{process_from_pid_file, start_record};

use super::QemuDriver;
use super::events::EventsSince;
use super::start::START_TIMEOUT;
use crate::qmp::{Qmp, QueryStatus, RunState};

/// How long the shell that started QEMU may take to write QEMU's exit status.
const EXIT_STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The last start of an instance, and its process if that is alive.
#[derive(Debug, Default)]
pub(super) struct Discovered {
    pub(super) last_start: Option<Started>,
    pub(super) process: Option<Process>,
}

impl QemuDriver {
    /// Finds the QEMU process of an instance, and watches it if this driver does not yet. An interrupted start is
    /// resolved only if `may_resolve_start` is set; otherwise the previous start is reported.
    pub(super) async fn discover(&self, stamp: &Stamp, may_resolve_start: bool) -> Result<Discovered, Error> {
        let id = stamp.id;
        let mut run = self.directory(id).read_run().map_err(step_error(id, "read the record"))?;
        if may_resolve_start && run.as_ref().is_none_or(|run| run.start_in_progress.is_some()) {
            run = Some(self.resolve_start(id, run).await?);
        }
        let Some(last_start) = run.and_then(|run| run.last_start) else { return Ok(Discovered::default()) };
        let process = last_start.init.filter(|process| last_start.boot_id == self.boot_id && process.is_alive());
        if let Some(process) = process {
            self.watch(id, &last_start, process, EventsSince::Now);
        }
        Ok(Discovered { last_start: Some(last_start), process })
    }

    /// Arranges for the agent to be woken when the process ends or QEMU emits an event. `since` is the point in the
    /// VM's life at which listening begins; `Now` means that the VM is already running.
    pub(super) fn watch(&self, id: InstanceId, last_start: &Started, process: Process, since: EventsSince) {
        self.event_listeners.listen(id, process, since);
        self.watcher.watch(WatchTarget { id, process: last_start.monitor.unwrap_or(process), init: Some(process) });
    }

    /// Resolves a start that a crash of the agent interrupted: a VM whose guest already runs is adopted, and the
    /// remains of any other start are cleaned up. A QEMU that does not respond counts as running, so that it can be
    /// killed.
    async fn resolve_start(&self, id: InstanceId, run: Option<Run>) -> Result<Run, Error> {
        let directory = self.directory(id);
        let Run { last_start, start_in_progress } = run.unwrap_or_default();
        let start_number = start_in_progress.as_ref().map(|start| start.start_number);
        let start_number = start_number.or(last_start.as_ref().map(|start| start.start_number)).unwrap_or(0);
        let mut resolved_run = Run { last_start, start_in_progress: None };
        if let Some(process) = process_from_pid_file(&directory) {
            let query =
                async { Qmp::connect(&directory.file("qmp.sock"), START_TIMEOUT).await?.run(&QueryStatus {}).await };
            match query.await {
                // The guest has not run yet: QEMU is still creating the VM (`Prelaunch`), or is receiving its memory
                // (`Inmigrate`). A restarted agent cannot continue that transfer.
                Ok(status) if matches!(status.status, RunState::Prelaunch | RunState::Inmigrate) => {
                    self.clean_up(id).await?;
                }
                Ok(_) => {
                    tracing::info!(instance = %id, start = start_number, pid = process.pid, "adopted a guest after an interrupted start");
                    resolved_run.last_start = Some(start_record(&directory, start_number, &self.boot_id, process));
                }
                Err(error) => {
                    tracing::warn!(instance = %id, error = error_chain(&error), "cannot ask QEMU whether its guest started");
                    return Ok(Run {
                        last_start: Some(start_record(&directory, start_number, &self.boot_id, process)),
                        start_in_progress,
                    });
                }
            }
        } else {
            self.clean_up(id).await?;
        }
        directory.write_last_start(resolved_run.last_start.clone()).map_err(step_error(id, "write the record"))?;
        Ok(resolved_run)
    }

    /// Why QEMU failed in the last run, which has ended.
    pub(super) async fn read_exit_failure(
        &self,
        id: InstanceId,
        last_start: &Started,
    ) -> Result<Option<String>, Error> {
        if last_start.boot_id != self.boot_id {
            return Ok(None);
        }
        if let Some(shell) = last_start.monitor {
            // The shell may be about to write the status.
            shell
                .wait_for_exit_within(EXIT_STATUS_TIMEOUT)
                .await
                .map_err(step_error(id, "wait for the exit status"))?;
        }
        let directory = self.directory(id);
        let failure = failure_reason("QEMU", &directory.file("status"), &directory.file("qemu.log"));
        Ok(failure.map(|reason| with_console_tail(&directory, reason)))
    }
}
