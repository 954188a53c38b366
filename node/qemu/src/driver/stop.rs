//! Ending machines: by their power button, or by force.

use std::time::Duration;

use basalt_driver::Error;
use basalt_driver::host::process::Process;
use basalt_driver::host::record::Stamp;
use basalt_driver::host::step;
use basalt_machine::launch::command_error;
use basalt_machine::process::{kill, process_of};
use basalt_model::InstanceId;

use super::{QemuDriver, qmp_error};
use crate::passthrough;
use crate::qmp::{Cont, Powerdown, QueryStatus, RunState};

/// A booting guest does not react to its power button, and some guests want a second press.
const POWER_BUTTON_INTERVAL: Duration = Duration::from_secs(2);

impl QemuDriver {
    /// Cleans up after QEMU has ended: kills the programs that ran beside it, gives the host its hardware back, and
    /// removes the cgroups and the interfaces that were plugged in while the machine ran.
    pub(super) async fn clean_up(&self, id: InstanceId) -> Result<(), Error> {
        let group = self.group(id);
        if group.exists() {
            group.remove().await.map_err(step(id, "remove the cgroups"))?;
        }
        passthrough::give_back(id, &[]).await.map_err(step(id, "give the host its hardware back"))?;
        if let Some(devices) = self.host.machine_record(id).ok().and_then(|record| record.devices) {
            for interface in devices.interfaces() {
                let removed = interface.tap().remove(&*self.host.runner).await;
                removed.map_err(command_error(id, "remove its network interfaces"))?;
            }
        }
        Ok(())
    }

    /// Kills the machine, also one whose start was interrupted.
    pub(super) async fn kill_guest(&self, stamp: &Stamp) -> Result<(), Error> {
        let id = stamp.id;
        let process = self.discover(stamp, false).await?.process;
        if let Some(process) = process.or_else(|| process_of(&self.folder(id))) {
            kill(id, process).await?;
        }
        self.clean_up(id).await
    }

    /// Presses the power button until the guest has ended. Cancel-safe.
    pub(super) async fn ask_to_stop(&self, id: InstanceId, process: Process) -> Result<(), Error> {
        self.forget_memory(id).await?;
        loop {
            let pressed = async {
                let mut qmp = self.qmp(id).await?;
                // A paused guest would not react.
                if qmp.run(&QueryStatus {}).await?.status != RunState::Running {
                    qmp.run(&Cont {}).await?;
                }
                qmp.run(&Powerdown {}).await
            };
            match pressed.await {
                Ok(_) => {}
                // The guest ended meanwhile.
                Err(_) if !process.alive() => return Ok(()),
                Err(error) => return Err(qmp_error(id, "press the power button")(error)),
            }
            if process.ended_within(POWER_BUTTON_INTERVAL).await.map_err(step(id, "stop"))? {
                return Ok(());
            }
        }
    }
}
