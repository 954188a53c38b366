//! Handles the QMP events of running VMs, on a separate monitor socket that only `basaltd` reads.
//!
//! ```text
//!   STOP, RESUME        inspect the instance again: QEMU pauses a VM whose disk is full
//!   GUEST_PANICKED      record the crash, which is reported until the guest reboots
//!   RESET               the guest reboots: mark its template files as written, replace the device of the vsock
//!                       helper, and online hot-plugged memory again
//!   DEVICE_TRAY_MOVED   remove the ejected CD, so that a guest does not boot from it again after an installation
//!   MIGRATION, MIGRATION_PASS   wake live migrations, which query their state again
//! ```
//! Template files are files of the image, such as those for cloud-init, that the guest agent writes at boot. The vsock
//! helper is the program vhost-device-vsock, which can provide the guest's vsock device instead of the kernel.
//!
//! **Failure.** If a reboot is missed, the guest agent writes the cloud-init files again, and then reboots the guest
//! once more. The module `contact` detects by connecting whether the vsock device still works after such a reboot.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use basalt_driver::Event;
use basalt_driver::host::process::Process;
use basalt_model::InstanceId;
use basalt_runtime::{Task, error_chain, spawn, spawn_blocking};
use basalt_vm::agent::{cd, mark_templates_written, set_clock};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::contact::{self, VsockState};
use super::limits::online_hotplugged_memory;
use super::{CONNECT_TIMEOUT, Host, agent_status, crash};
use crate::hardware::PluggedDevice;
use crate::qmp::{BlockInfo, BlockdevRemoveMedium, Qmp, QmpError, QueryBlock};

/// Delay between attempts to connect.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The point in a VM's life at which listening for its events begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EventsSince {
    Start,
    /// The VM is already running, and may have rebooted unnoticed.
    Now,
    /// The guest resumes from memory that was saved long ago.
    SavedMemory,
}

/// One task for each running VM.
#[derive(Debug)]
pub(super) struct EventListeners {
    host: Arc<Host>,
    /// Asks `basaltd` to inspect an instance again.
    wakeups: mpsc::Sender<Event>,
    tasks: Mutex<BTreeMap<InstanceId, (Process, Task<()>)>>,
}

impl EventListeners {
    pub(super) fn new(host: Arc<Host>, wakeups: mpsc::Sender<Event>) -> Self {
        EventListeners { host, wakeups, tasks: Mutex::default() }
    }

    /// Restarts the listener, which checks the guest's vsock device and replaces it if necessary.
    pub(super) fn restart(&self, id: InstanceId, process: Process) {
        self.stop(id);
        self.listen(id, process, EventsSince::Now);
    }

    /// Stops the listener, and with it the task that could plug a new vsock device into the guest.
    pub(super) fn stop(&self, id: InstanceId) {
        self.tasks.lock().remove(&id);
    }

    /// Listens until the process ends. Listening again to the same process does nothing.
    pub(super) fn listen(&self, id: InstanceId, process: Process, since: EventsSince) {
        let mut tasks = self.tasks.lock();
        if tasks.get(&id).is_some_and(|(watched_process, _)| *watched_process == process) {
            return;
        }
        tasks.retain(|_, (_, task)| !task.is_finished());
        let host = Arc::clone(&self.host);
        let wakeups = self.wakeups.clone();
        let listener = async move { listen_until_exit(&host, &wakeups, id, process, since).await };
        tasks.insert(id, (process, spawn("qemu events", listener)));
    }
}

async fn listen_until_exit(
    host: &Arc<Host>,
    wakeups: &mpsc::Sender<Event>,
    id: InstanceId,
    process: Process,
    mut since: EventsSince,
) {
    while process.is_alive() {
        if let Err(error) = handle_events(host, wakeups, id, &mut since).await {
            tracing::debug!(instance = %id, error = error_chain(&error), "lost the QEMU event connection");
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

async fn handle_events(
    host: &Arc<Host>,
    wakeups: &mpsc::Sender<Event>,
    id: InstanceId,
    since: &mut EventsSince,
) -> Result<(), QmpError> {
    let mut events = Qmp::connect(&host.directory(id).file("events.sock"), CONNECT_TIMEOUT).await?;
    let listening_since = std::mem::replace(since, EventsSince::Now);
    if listening_since != EventsSince::Start {
        remove_ejected_cds(host, id).await;
    }
    // `New`: the guest's vsock driver may not have started yet. `Unknown`: the guest may have rebooted.
    let vsock_state = if listening_since == EventsSince::Start { VsockState::New } else { VsockState::Unknown };
    // Dropping the handle cancels the task, as happens when the next reboot replaces it.
    let mut _agent_task = spawn_agent_task(host, id, vsock_state, listening_since == EventsSince::SavedMemory);
    loop {
        match events.next_event().await?.as_str() {
            // Sending fails only if there is no receiver, and then no one needs the event.
            "STOP" | "RESUME" => drop(wakeups.send(Event { id }).await),
            // A guest can report a panic repeatedly. Only the first report is recorded.
            "GUEST_PANICKED" if crash::read_reason(&host.directory(id)).is_none() => {
                if let Err(error) = crash::record(&host.directory(id)) {
                    tracing::warn!(instance = %id, %error, "cannot record the guest crash");
                }
                let _ = wakeups.send(Event { id }).await;
            }
            "RESET" => {
                if crash::clear(&host.directory(id)).unwrap_or(false) {
                    let _ = wakeups.send(Event { id }).await;
                }
                update_share(host, id).await;
                // A reboot resets the vsock device, which must then be replaced (`Dead`).
                let is_from_saved_memory = false;
                _agent_task = spawn_agent_task(host, id, VsockState::Dead, is_from_saved_memory);
            }
            "MIGRATION" | "MIGRATION_PASS" => host.migration_events.notify_waiters(),
            "DEVICE_TRAY_MOVED" => remove_ejected_cds(host, id).await,
            _ => {}
        }
    }
}

/// Starts a task that waits for the guest agent, onlines hot-plugged memory through it, and then keeps probing it. A
/// guest that resumes from saved memory is first sent the current time and the current guest API setting.
fn spawn_agent_task(host: &Arc<Host>, id: InstanceId, vsock_state: VsockState, is_from_saved_memory: bool) -> Task<()> {
    let host = Arc::clone(host);
    spawn("care for a guest", async move {
        contact::wait_for_agent(&host, id, vsock_state).await;
        if is_from_saved_memory {
            set_clock(id, || host.guest_agent(id).ok()).await;
            host.resend_guest_api_access(id).await;
        }
        tokio::join!(online_hotplugged_memory(&host, id), contact::maintain_contact(&host, id));
    })
}

/// Removes the CDs from the drives whose trays the guest has opened. QEMU closes the trays at a reboot.
async fn remove_ejected_cds(host: &Host, id: InstanceId) {
    // Keep the CD with the guest agent: guests eject it at each boot, and need it again at the next one.
    let agent_cd_id = host.read_vm_record(id).ok().and_then(|record| record.agent_cd().map(PluggedDevice::id));
    if let Err(error) = remove_ejected_media(&host.directory(id).file("qmp.sock"), agent_cd_id).await {
        tracing::warn!(instance = %id, error = error_chain(&error), "an ejected CD may reappear when the guest reboots");
    }
}

async fn remove_ejected_media(socket: &Path, agent_cd_id: Option<String>) -> Result<(), QmpError> {
    let mut qmp = Qmp::connect(socket, CONNECT_TIMEOUT).await?;
    let ejected_drives = qmp.run(&QueryBlock {}).await?.into_iter().filter_map(BlockInfo::drive_if_ejected);
    for drive in ejected_drives.filter(|drive| Some(drive) != agent_cd_id.as_ref()) {
        match qmp.run(&BlockdevRemoveMedium { id: drive }).await {
            // The guest has closed the tray again.
            Ok(_) | Err(QmpError::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Updates the share (the directory from which the guest agent reads its configuration) and the agent's CD at a reboot,
/// so that the guest does not write its template files again.
async fn update_share(host: &Host, id: InstanceId) {
    let Ok(record) = host.read_vm_record(id) else { return };
    let share = record.state_directory.join("config");
    let has_agent_started = agent_status::reset_at_reboot(&host.directory(id)).await;
    let mark_result = spawn_blocking("qemu share", move || mark_templates_written(&share, has_agent_started)).await;
    if let Ok(Err(error)) = mark_result {
        tracing::warn!(instance = %id, error = error_chain(&error), "the guest may write its template files again");
    }
    if record.agent_cd().is_some()
        && let Err(error) = cd::write(&*host.runner, &record.state_directory).await
    {
        tracing::warn!(instance = %id, error = error_chain(&*error), "cannot regenerate the guest's agent CD");
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    const DRIVES: &str = r#"{"return": [
        {"device": "", "qdev": "dev-incus_root", "removable": false, "locked": false, "inserted": {"ro": false}},
        {"device": "", "qdev": "dev-incus_a", "removable": true, "tray_open": false, "inserted": {"ro": true}},
        {"device": "", "qdev": "dev-incus_agent", "removable": true, "tray_open": true, "inserted": {"ro": true}},
        {"device": "", "qdev": "dev-incus_b", "removable": true, "tray_open": true},
        {"device": "", "qdev": "dev-incus_c", "removable": true, "tray_open": true, "inserted": {"ro": true}}]}"#;

    #[tokio::test]
    async fn only_an_ejected_cd_is_taken_out() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("qmp.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let serve = async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = BufReader::new(stream);
            stream.write_all(b"{\"QMP\": {}}\r\n").await.unwrap();
            let mut removed = Vec::new();
            let mut line = String::new();
            while stream.read_line(&mut line).await.unwrap() > 0 {
                let message: serde_json::Value = serde_json::from_str(&line).unwrap();
                let answer = match message["execute"].as_str() {
                    Some("query-block") => DRIVES.replace('\n', " "),
                    Some("blockdev-remove-medium") => {
                        removed.push(message["arguments"]["id"].as_str().unwrap().to_owned());
                        json!({ "return": {} }).to_string()
                    }
                    _ => json!({ "return": {} }).to_string(),
                };
                stream.write_all(format!("{answer}\r\n").as_bytes()).await.unwrap();
                line.clear();
            }
            removed
        };
        let (removed, result) = tokio::join!(serve, remove_ejected_media(&path, Some("dev-incus_agent".into())));
        result.unwrap();
        assert_eq!(removed, ["dev-incus_c"]);
    }
}
