//! Stopping VMs: by their power button, or by force.

use std::time::Duration;

use basalt_driver::Error;
use basalt_driver::host::process::Process;
use basalt_driver::host::record::Stamp;
use basalt_driver::host::step_error;
use basalt_model::InstanceId;
use basalt_vm::launch::command_error;
use basalt_vm::process::{kill, process_from_pid_file};

use super::{QemuDriver, qmp_error};
use crate::passthrough;
use crate::qmp::{Cont, Powerdown, QmpError, QueryStatus, RunState};

/// A booting guest does not react to its power button, and some guests want a second press.
const POWER_BUTTON_INTERVAL: Duration = Duration::from_secs(2);
/// How long QEMU may take from closing its sockets to exiting: it flushes its disks and releases the guest's memory.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

impl QemuDriver {
    /// Cleans up after QEMU has ended: kills its helper programs, returns passthrough devices to the host, and removes
    /// the cgroups and the VM's TAP interfaces.
    pub(super) async fn clean_up(&self, id: InstanceId) -> Result<(), Error> {
        let cgroup = self.cgroup(id);
        if cgroup.exists() {
            cgroup.remove().await.map_err(step_error(id, "remove the cgroups"))?;
        }
        let devices_in_use = &[];
        passthrough::return_to_host(id, devices_in_use)
            .await
            .map_err(step_error(id, "return passthrough devices to the host"))?;
        if let Some(devices) = self.host.read_vm_record(id).ok().and_then(|record| record.devices) {
            for interface in devices.interfaces() {
                let result = interface.tap().remove(&*self.host.runner).await;
                result.map_err(command_error(id, "remove its network interfaces"))?;
            }
        }
        Ok(())
    }

    /// Kills the VM, even if a crash of the agent interrupted its start.
    pub(super) async fn kill_guest(&self, stamp: &Stamp) -> Result<(), Error> {
        let id = stamp.id;
        // The process of an interrupted start is neither adopted nor removed here. It is found through its pid file.
        let may_resolve_start = false;
        let process = self.discover(stamp, may_resolve_start).await?.process;
        if let Some(process) = process.or_else(|| process_from_pid_file(&self.directory(id))) {
            // If the root disk is on a storage server, a killed QEMU would leave its lock on that disk behind. So first
            // ask QEMU to terminate, which closes the disk.
            self.terminate_if_remote_root(id, process).await;
            kill(id, process).await?;
        }
        self.clean_up(id).await
    }

    /// Presses the power button until the guest has ended. Cancel-safe.
    pub(super) async fn shut_down_cleanly(&self, id: InstanceId, process: Process) -> Result<(), Error> {
        self.delete_saved_memory(id).await?;
        // A VM that was migrated while paused may need its network to shut down, so resume it fully.
        // `awaits_first_resume` means that the VM has not run on this host since it was migrated or restored from saved
        // memory.
        if self.host.read_vm_record(id).is_ok_and(|record| record.awaits_first_resume) {
            self.resume_guest(id).await?;
        }
        loop {
            let button_press = async {
                let mut qmp = self.connect_qmp(id).await?;
                // A paused guest would not react.
                if qmp.run(&QueryStatus {}).await?.status != RunState::Running {
                    qmp.run(&Cont {}).await?;
                }
                qmp.run(&Powerdown {}).await
            };
            match button_press.await {
                Ok(_) => {}
                Err(error) if wait_if_exiting(&error, process).await => return Ok(()),
                Err(error) => return Err(qmp_error(id, "press the power button")(error)),
            }
            if process.wait_for_exit_within(POWER_BUTTON_INTERVAL).await.map_err(step_error(id, "stop"))? {
                return Ok(());
            }
        }
    }
}

/// Whether a QMP command failed because QEMU is exiting. If so, waits until it has exited.
async fn wait_if_exiting(error: &QmpError, process: Process) -> bool {
    let is_disconnected = matches!(error, QmpError::Io(_) | QmpError::Closed);
    !process.is_alive() || is_disconnected && matches!(process.wait_for_exit_within(EXIT_TIMEOUT).await, Ok(true))
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "a process that stands in for QEMU")]
    async fn a_lost_connection_is_no_error_if_qemu_exits_after_it() {
        let mut child = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let process = Process::find(child.id()).unwrap();
        assert!(!wait_if_exiting(&QmpError::Refused { command: "cont", text: String::new() }, process).await);
        let reset = QmpError::Io(ErrorKind::ConnectionReset.into());
        let (has_exited, ()) =
            tokio::join!(biased; wait_if_exiting(&reset, process), async { drop(child.stdin.take()) });
        assert!(has_exited);
        child.wait().unwrap();
    }
}
