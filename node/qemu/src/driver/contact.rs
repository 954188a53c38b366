//! Establishes contact with the agent of a guest whose vsock(7) is provided by the helper program vhost-device-vsock.
//!
//! The helper silently stops serving its guest if a connection arrives while the guest's driver initializes the device,
//! or while the VM is paused. All later connections then hang. So one task per VM connects first, and other tasks only
//! once the agent listens. On a new device, that task waits until the agent writes to its serial port:
//!
//! ```text
//!   wait for serial output --> connect --+-- accepted ---> other tasks may connect; probe periodically
//!       ^                                |-- refused ----> the driver works, but no agent listens: connect again soon
//!       |                                |-- no driver --> wait again; if output continues, the guest missed the device --.
//!       |                                '-- no answer --> the device is dead --------------------------------------------+
//!       '--------------------------------------------- replace the vsock device <-----------------------------------------'
//! ```
//! **Failure.** A guest that does not release the dead device stays without contact until it reboots.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use basalt_model::InstanceId;
use basalt_runtime::{Backoff, BoxError, error_chain};
use basalt_vm::agent::{PortState, probe_port};
use parking_lot::Mutex;
use serde_json::json;

use super::{CONNECT_TIMEOUT, Host, agent_status};
use crate::hardware::{VSOCK_PORT, engine_uid};
use crate::qmp::{ChardevAdd, ChardevRemove, DeviceAdd, DeviceDel, Qmp, QmpError, QueryStatus, RunState};
use crate::vsock::{self, Vsock, VsockHelper};

/// How long a guest may take to answer. It may be short of CPU time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between probes of a booting guest.
const BOOT_PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// Time for which a guest counts as booting.
const BOOT_DURATION: Duration = Duration::from_secs(300);
/// Interval between probes of a guest that is in contact, or has no agent.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Shortest and longest delay between attempts to replace a device: a guest may boot slowly before it releases the old one.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The helper is restarted after this many consecutive attempts to replace a device have found no process listening on
/// the helper's socket. The helper creates that socket again for each device.
const ATTEMPTS_BEFORE_RESTART: u32 = 4;
/// Number of serial port writes by the guest agent after which the guest is assumed to have overlooked a vsock device
/// that it does not use. Guest agents write every 5 s.
const MISSED_AFTER_WRITES: u32 = 3;

/// What is known of a guest's vsock device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VsockState {
    /// The guest's driver may not have started yet.
    New,
    /// The driver has answered, so connecting does no harm.
    InUse,
    /// The guest may have rebooted, or may have no vsock device.
    Unknown,
    /// The device was reset, or does not answer.
    Dead,
}

/// Guests whose agents a task is trying to reach. No other task may connect to them.
#[derive(Debug, Default)]
pub(super) struct PendingContacts(Mutex<BTreeMap<InstanceId, Weak<()>>>);

impl PendingContacts {
    /// Adds a guest until the returned guard is dropped.
    fn add(&self, id: InstanceId) -> Arc<()> {
        let guard = Arc::new(());
        let mut guests = self.0.lock();
        guests.retain(|_, guard| guard.strong_count() > 0);
        guests.insert(id, Arc::downgrade(&guard));
        guard
    }

    pub(super) fn contains(&self, id: InstanceId) -> bool {
        self.0.lock().get(&id).is_some_and(|guard| guard.strong_count() > 0)
    }
}

/// Waits until the guest's agent listens. If the kernel provides vsock instead of the helper, this only waits until the
/// guest is not paused, and only if `device` is `Unknown`.
pub(super) async fn wait_for_agent(host: &Host, id: InstanceId, device: VsockState) {
    if device == VsockState::Unknown {
        wait_until_running(host, id).await;
    }
    if vsock::uses_helper(host.directory(id).path()) {
        establish_contact(host, id, device, PROBE_TIMEOUT).await;
    }
}

/// Probes the agent periodically, and restores contact whenever it is lost.
pub(super) async fn maintain_contact(host: &Host, id: InstanceId) {
    let directory = host.directory(id);
    while vsock::uses_helper(directory.path()) {
        tokio::time::sleep(PROBE_INTERVAL).await;
        // `Silent` means no answer: the helper no longer serves the guest.
        if probe_agent_port(host, id, PROBE_TIMEOUT).await == Some(PortState::Silent) {
            establish_contact(host, id, VsockState::Dead, PROBE_TIMEOUT).await;
        }
    }
}

/// Probes the guest agent's port until it is open, and replaces the vsock device when necessary. `time_limit` is the
/// timeout of one probe.
async fn establish_contact(host: &Host, id: InstanceId, mut device: VsockState, time_limit: Duration) {
    let started_at = Instant::now();
    let mut pending_guard = None;
    let mut agent_write_count = 0;
    let mut writes_until_replacement = MISSED_AFTER_WRITES;
    loop {
        if device != VsockState::Unknown {
            pending_guard.get_or_insert_with(|| host.pending_contacts.add(id));
        }
        if device == VsockState::Dead {
            replace_vsock_device(host, id).await;
            // Discard the agent's earlier output, which says nothing about the driver of the new device.
            let _ = agent_status::consume_agent_output(&host.directory(id)).await;
            agent_write_count = 0;
        }
        match device {
            // If no output arrives in time, probe anyway, to find guest agents that never write to the serial port.
            // Such infrequent probes are unlikely to arrive during the driver's initialization.
            VsockState::New | VsockState::Dead => {
                agent_write_count += u32::from(wait_for_agent_output(host, id, started_at, 2 * time_limit).await)
            }
            VsockState::InUse => tokio::time::sleep(probe_interval(started_at)).await,
            VsockState::Unknown => {}
        }
        let port_state = loop {
            match probe_agent_port(host, id, time_limit).await {
                Some(port_state) => break port_state,
                None => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        };
        device = match port_state {
            PortState::Open => return,
            PortState::Closed => VsockState::InUse,
            // A guest has no vsock device after a migration, or after resuming from saved memory.
            PortState::NoDriver if device == VsockState::Unknown => VsockState::Dead,
            PortState::NoDriver if agent_write_count < writes_until_replacement => VsockState::New,
            PortState::NoDriver => {
                tracing::info!(instance = %id, "the guest is not using its vsock device: replacing it with another one");
                // Wait twice as long before the next replacement, because the guest may be slow, or have no driver.
                writes_until_replacement = writes_until_replacement.saturating_mul(2);
                VsockState::Dead
            }
            PortState::Silent => {
                tracing::info!(instance = %id, "the guest's vsock is not responding: replacing it with another one");
                VsockState::Dead
            }
        };
    }
}

/// Returns the interval between probes, which grows once the guest no longer counts as booting.
fn probe_interval(started_at: Instant) -> Duration {
    if started_at.elapsed() < BOOT_DURATION { BOOT_PROBE_INTERVAL } else { PROBE_INTERVAL }
}

/// Waits until the agent writes to its serial port, for at most `limit`. Returns whether it has.
async fn wait_for_agent_output(host: &Host, id: InstanceId, started_at: Instant, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        tokio::time::sleep(probe_interval(started_at)).await;
        if matches!(agent_status::consume_agent_output(&host.directory(id)).await, Ok(true)) {
            return true;
        }
    }
    false
}

/// Connects to the agent's port, unless the guest is paused.
async fn probe_agent_port(host: &Host, id: InstanceId, time_limit: Duration) -> Option<PortState> {
    let _pause_guard = host.agent_calls.block_pauses(id).await;
    if is_running(host, id).await {
        Some(probe_port(&vsock::guest_socket(host.directory(id).path()), time_limit).await)
    } else {
        None
    }
}

async fn wait_until_running(host: &Host, id: InstanceId) {
    while !is_running(host, id).await {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Whether the guest runs, and is not paused.
async fn is_running(host: &Host, id: InstanceId) -> bool {
    let query = async {
        let mut qmp = Qmp::connect(&host.directory(id).file("qmp.sock"), CONNECT_TIMEOUT).await?;
        qmp.run(&QueryStatus {}).await
    };
    matches!(query.await, Ok(response) if response.status == RunState::Running)
}

/// Gives the guest another vsock device, as soon as it releases the old one.
async fn replace_vsock_device(host: &Host, id: InstanceId) {
    let mut backoff = Backoff::new(RETRY_INTERVAL, MAX_RETRY_INTERVAL);
    let mut attempts_without_socket = 0;
    while let Err(error) = try_to_replace(host, id).await {
        tracing::trace!(instance = %id, error = error_chain(&error), "the guest has not released its vsock device yet");
        attempts_without_socket = if error.is_socket_without_listener() { attempts_without_socket + 1 } else { 0 };
        if attempts_without_socket == ATTEMPTS_BEFORE_RESTART {
            attempts_without_socket = 0;
            if let Err(error) = restart_vsock_helper(host, id).await {
                tracing::warn!(instance = %id, error = error_chain(&*error), "cannot restart the guest's vsock helper");
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    tracing::info!(instance = %id, "plugged in vsock for the guest");
}

async fn try_to_replace(host: &Host, id: InstanceId) -> Result<(), QmpError> {
    let mut qmp = Qmp::connect(&host.directory(id).file("qmp.sock"), CONNECT_TIMEOUT).await?;
    // Refusals to remove the device and its socket are ignored: an earlier attempt may already have removed them. If
    // the old ones still exist, QEMU refuses to add the new ones, and this attempt fails.
    for step_result in
        [qmp.run(&DeviceDel { id: "vsock".to_owned() }).await, qmp.run(&ChardevRemove { id: "vsock".to_owned() }).await]
    {
        match step_result {
            Ok(_) | Err(QmpError::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let address = json!({ "type": "unix", "data": { "path": vsock::control_socket(host.directory(id).path()) } });
    let backend = json!({ "type": "socket", "data": { "addr": address, "server": false } });
    qmp.run(&ChardevAdd { id: "vsock".to_owned(), backend }).await?;
    // `VSOCK_PORT` is the PCIe port that the device is plugged into.
    let device = json!({ "driver": "vhost-user-vsock-pci", "id": "vsock", "bus": VSOCK_PORT, "chardev": "vsock" });
    qmp.run(&DeviceAdd { device }).await.map(drop)
}

/// Restarts the vsock helper, which exits when its device is unplugged after a failure.
async fn restart_vsock_helper(host: &Host, id: InstanceId) -> Result<(), BoxError> {
    let Vsock::Helper(program) = Vsock::of_host() else { return Ok(()) };
    let directory = host.directory(id);
    let cgroup_procs_files = host.cgroup(id).create()?;
    let guest_cid = host.read_vm_record(id)?.vsock_id;
    let directory = directory.path();
    let user = engine_uid(id);
    Ok(VsockHelper {
        program: &program,
        runtime_directory: directory,
        cgroup_procs_files: &cgroup_procs_files,
        qemu_uid: user,
        guest_cid,
    }
    .start(&*host.runner)
    .await?)
}

#[cfg(test)]
mod tests;
