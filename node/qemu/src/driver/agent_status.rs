//! What the agent in a guest writes to its serial port: `STARTED`, once it has written its files and every few seconds after that.
//!
//! QEMU hands that out only once, and both the search for contact and a reboot ask for it. So the file `agent-began` remembers
//! that there was something, until the guest reboots.

use basalt_driver::host::record::Directory;
use basalt_runtime::fs;

use super::CONNECT_TIMEOUT;
use crate::qmp::{Qmp, QmpError, RingbufRead};

pub(super) const FILE: &str = "agent-began";

/// Whether the agent has written since the last call.
pub(super) async fn has_written(directory: &Directory) -> Result<bool, QmpError> {
    let mut qmp = Qmp::connect(&directory.file("qmp.sock"), CONNECT_TIMEOUT).await?;
    let mut has_written = false;
    for device in ["incus", "lxd"] {
        if !qmp.run(&RingbufRead { device, size: 16 }).await?.is_empty() {
            // While the connection is open: the next reader then finds either the text or the file.
            if let Err(error) = directory.write_if_changed(FILE, "") {
                tracing::warn!(%error, directory = %directory.path().display(), "cannot record that the guest's agent has started");
            }
            has_written = true;
        }
    }
    Ok(has_written)
}

/// Forgets about the agent, as the guest boots again. Returns whether it had begun its work; if that is unknown, it counts as so.
pub(super) async fn end(directory: &Directory) -> bool {
    let has_written = has_written(directory).await.unwrap_or(true);
    let was_recorded = fs::remove_file(directory.file(FILE)).is_ok();
    has_written || was_recorded
}
