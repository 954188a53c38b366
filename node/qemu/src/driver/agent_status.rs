//! Detects that the guest agent runs. The guest agent writes `STARTED` to its serial port after it has installed the
//! guest's template files, and every few seconds after that.
//!
//! Reading QEMU's ring buffer consumes the text, but both the module `contact` and the handling of a reboot need it. So
//! the file `agent-began` records that the guest agent has started, until the guest reboots.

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
            // Write the file while holding the QMP connection, so the next reader finds either the text or the file.
            if let Err(error) = directory.write_if_changed(AGENT_STARTED_FILE, "") {
                tracing::warn!(%error, directory = %directory.path().display(), "cannot record that the guest's agent has started");
            }
            has_written = true;
        }
    }
    Ok(has_written)
}

/// Resets the status at a reboot of the guest. Returns whether the agent had started, or true if that is unknown.
pub(super) async fn reset_at_reboot(directory: &Directory) -> bool {
    let has_written = consume_agent_output(directory).await.unwrap_or(true);
    let was_recorded = fs::remove_file(directory.file(AGENT_STARTED_FILE)).is_ok();
    has_written || was_recorded
}
