//! Detects that the guest agent runs. The guest agent writes `STARTED` to its serial port after it has installed the
//! guest's template files, and every few seconds after that.
//!
//! QEMU collects the port's output in a ring buffer, and reading the buffer empties it. But two readers must know
//! whether the guest agent has started: the task that first connects to it, and the code that handles a reboot. So the
//! first reader records the start in the file `agent-began`, which is removed when the guest reboots.

use basalt_driver::host::record::Directory;
use basalt_runtime::fs;

use super::CONNECT_TIMEOUT;
use crate::qmp::{Qmp, QmpError, RingbufRead};

pub(super) const AGENT_STARTED_FILE: &str = "agent-began";

/// Reads the guest agent's serial port, and returns whether there was output since the last call.
pub(super) async fn consume_agent_output(directory: &Directory) -> Result<bool, QmpError> {
    let mut qmp = Qmp::connect(&directory.file("qmp.sock"), CONNECT_TIMEOUT).await?;
    let mut has_written = false;
    // The ring buffers of the serial ports for the guest agents of Incus and of LXD.
    for device in ["incus", "lxd"] {
        if !qmp.run(&RingbufRead { device, size: 16 }).await?.is_empty() {
            // The file is written while the QMP connection is open. QEMU serves one connection at a time, so no other
            // reader can find the buffer empty before the file exists.
            if let Err(error) = directory.write_if_changed(AGENT_STARTED_FILE, "") {
                tracing::warn!(%error, directory = %directory.path().display(), "cannot record that the guest's agent has started");
            }
            has_written = true;
        }
    }
    Ok(has_written)
}

/// Resets the status at a reboot of the guest. Returns whether the guest agent had started, or true if that is
/// unknown.
pub(super) async fn reset_at_reboot(directory: &Directory) -> bool {
    let has_written = consume_agent_output(directory).await.unwrap_or(true);
    let was_recorded = fs::remove_file(directory.file(AGENT_STARTED_FILE)).is_ok();
    has_written || was_recorded
}
