//! The source's side of a live migration. In this file, a node is a block node of QEMU, and a relay is a task that
//! copies bytes between a local socket of QEMU and a connection to the target.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_driver::host::step_error;
use basalt_driver::{ByteStream, Error, MigrationStreams, Sending};
use basalt_model::InstanceId;
use basalt_runtime::{Task, fs, spawn};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::time::timeout;

use super::allocation::Allocation;
use super::changes::{self, IncrementalCopy, SecondNodeSource};
use super::multifd::{Endpoint, listen_for_qemu};
use super::slowdown::ThrottleTracker;
use super::{
    DIRTY_BITMAP_NAME, DISK_READY_BYTE, DISK_SOCKET, MIN_POLL_INTERVAL, PROGRESS_INTERVAL, ROOT_DEVICE_NAME,
    all_drives, non_root_drives, progress_unless_in_state, spawn_relay, split_connections,
};
use crate::driver::layers::switch_to_chain;
use crate::driver::{CONNECT_TIMEOUT, Host, QemuDriver, qmp_error};
use crate::hardware::{REMOTE_NODE, engine_uid, name_in_guest};
use crate::qmp::{
    BlockDirtyBitmapRemove, ChardevRemove, Cont, Migrate, MigrateCancel, MigrateContinue, MigrateSetCapabilities,
    MigrateSetParameters, Migration, Qmp, QmpError, QueryMigrate, QueryStatus, RunState, Stop,
};
use crate::vsock;

/// Time limit for a guest to release its vsock device. A guest that is still booting ignores the unplug request.
const VSOCK_RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// Initial downtime limit, in milliseconds.
const INITIAL_DOWNTIME_MS: u64 = 10;
/// Number of dirty bitmap syncs that use the initial limit. QEMU syncs at the start, and whenever little memory is
/// left.
const INITIAL_SYNCS: u64 = 3;
/// Largest downtime limit that is allowed before the VM is fully throttled, in milliseconds.
pub(super) const UNTHROTTLED_DOWNTIME_MS: u64 = 300;
/// Number of dirty bitmap syncs after which a migration that does not converge gets a longer downtime, or fails.
const CONVERGENCE_SYNCS: u64 = 12;
/// The largest downtime limit that QEMU accepts, in milliseconds.
pub(super) const MAX_DOWNTIME_MS: u64 = 2_000_000;
/// Bandwidth limit in bytes per second. It exceeds any network or disk, so it is effectively no limit.
const MAX_BANDWIDTH: u64 = 16 << 30;

/// The state in which an aborted migration leaves the VM on the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StateAfterAbort {
    Running,
    Paused,
}

/// A VM that is being sent.
#[derive(Debug)]
struct OutgoingMigration {
    host: Arc<Host>,
    id: InstanceId,
    /// For each disk, the copy of its changed blocks to the target.
    disk_copies: Vec<IncrementalCopy>,
    /// QEMU's end of the memory connection, until it is passed to QEMU. The target waits for the connection to close,
    /// which happens once neither this field nor QEMU holds the endpoint.
    memory_endpoint: Mutex<Option<Endpoint>>,
    /// The downtime limit that the user has chosen, if any, in milliseconds.
    max_downtime_ms: Option<u64>,
    /// The tasks that forward the connections. They are cancelled when the migration is dropped.
    _relays: Vec<Task<()>>,
    /// Reserves the host memory that sending the VM allocates, until the migration is dropped.
    _allocation: Option<Arc<Allocation>>,
}

impl QemuDriver {
    pub(super) async fn send_guest(
        &self,
        id: InstanceId,
        connections: MigrationStreams,
        max_downtime: Option<Duration>,
    ) -> Result<Box<dyn Sending>, Error> {
        let allocation = self.reserve_memory(id).await?;
        let devices = self.host.read_vm_record(id)?.devices;
        let (memory_connections, disks) = split_connections(connections);
        let relay_result = memory_connections
            .start_outgoing_relay(&*self.host.runner, self.directory(id).path(), engine_uid(id))
            .await;
        let (memory_endpoint, memory_relay) = relay_result.map_err(step_error(id, "connect its memory"))?;
        let mut relays = vec![memory_relay];
        let mut disk_copies = Vec::new();
        // Connect the disks one at a time, because they use the same socket path.
        for (device, connection) in disks {
            let step = "connect its disk";
            let vm_drive = all_drives(devices.as_ref()).find(|drive| drive.name == device);
            let vm_drive =
                vm_drive.ok_or_else(|| Error::Unsupported(format!("the VM's disk {device} is not known")))?;
            // The changes are copied from a second, read-only block node of the disk in QEMU. `source` is what that
            // node reads: the node of a remote disk, which QEMU accesses with its own network client, the disk's file,
            // or the top of the disk's chain of qcow2 layers.
            let read_only_drive = changes::read_only_twin(vm_drive);
            let _layers_lock = self.layer_locks.lock(id).await;
            let source = match vm_drive.read_layers().map_err(step_error(id, step))? {
                None if vm_drive.read_remote().map_err(step_error(id, step))?.is_some() => {
                    SecondNodeSource::Node(REMOTE_NODE.to_owned())
                }
                None => SecondNodeSource::File(read_only_drive.open().map_err(step_error(id, step))?),
                Some(chain) => {
                    let layer_switch =
                        async { switch_to_chain(&mut self.connect_qmp(id).await?, vm_drive, &chain).await };
                    layer_switch.await.map_err(std::io::Error::other).map_err(step_error(id, step))?;
                    SecondNodeSource::Node(chain.top.top_node_name())
                }
            };
            relays.push(self.spawn_disk_relay(id, connection).map_err(step_error(id, step))?);
            let disk_copy = self.incremental_copy(id, device);
            let connect_result =
                disk_copy.connect(&self.directory(id).file(DISK_SOCKET), &read_only_drive, &source).await;
            connect_result.map_err(qmp_error(id, step))?;
            disk_copies.push(disk_copy);
        }
        let host = Arc::clone(&self.host);
        let max_downtime_ms = max_downtime.map(to_downtime_ms);
        Ok(Box::new(OutgoingMigration {
            host,
            id,
            disk_copies,
            memory_endpoint: Mutex::new(Some(memory_endpoint)),
            max_downtime_ms,
            _relays: relays,
            _allocation: allocation,
        }))
    }

    fn incremental_copy(&self, id: InstanceId, device: String) -> IncrementalCopy {
        IncrementalCopy { qmp_socket: self.directory(id).file("qmp.sock"), device }
    }

    /// Listens on the socket through which QEMU reaches a disk on the target, and relays that socket to `connection`.
    fn spawn_disk_relay(&self, id: InstanceId, mut connection: Box<dyn ByteStream>) -> std::io::Result<Task<()>> {
        let path: PathBuf = self.directory(id).file(DISK_SOCKET);
        let listener = listen_for_qemu(&path, engine_uid(id))?;
        listener.set_nonblocking(true)?;
        let listener = UnixListener::from_std(listener)?;
        Ok(spawn("disk of a VM", async move {
            let Ok((qemu_socket, _)) = listener.accept().await else { return };
            // Stop listening, or QEMU would keep reconnecting after a failure.
            drop(listener);
            let _ = fs::remove_file(path);
            // `DISK_READY_BYTE` tells the target that this QEMU has connected. The target connects to its own QEMU's
            // NBD server only then, because that server closes idle connections.
            if connection.write_all(&[DISK_READY_BYTE]).await.is_ok() {
                let _ = spawn_relay("disk of a VM", qemu_socket, connection).join().await;
            }
        }))
    }

    /// Keeps the VM on this host after a failed migration, and removes the migration's jobs, nodes and bitmaps.
    pub(super) async fn abort_migration(&self, id: InstanceId, final_state: StateAfterAbort) -> Result<(), Error> {
        let process = self.require_running(id).await?;
        let devices = self.host.read_vm_record(id).ok().and_then(|record| record.devices);
        let writable_drives = non_root_drives(devices.as_ref()).filter(|drive| !drive.readonly);
        let disks: Vec<&str> = writable_drives.map(|drive| drive.name.as_str()).chain([ROOT_DEVICE_NAME]).collect();
        let cleanup = async {
            let mut qmp = self.connect_qmp(id).await?;
            for device in &disks {
                self.incremental_copy(id, (*device).to_owned()).cancel_and_disconnect(&mut qmp).await?;
            }
            cancel_migration(&mut qmp).await?;
            let status = qmp.run(&QueryStatus {}).await?.status;
            if final_state == StateAfterAbort::Running && status != RunState::Running {
                qmp.run(&Cont {}).await?;
            } else if matches!(status, RunState::FinishMigrate | RunState::Postmigrate) {
                // QEMU reactivates its disks, and accepts another migration, only after the paused VM has run briefly.
                qmp.run(&Cont {}).await?;
                qmp.run(&Stop {}).await?;
            }
            for device in &disks {
                // A disk's block node has the name under which the guest sees the disk.
                qmp.run_removal(&BlockDirtyBitmapRemove { node: name_in_guest(device), name: DIRTY_BITMAP_NAME })
                    .await?;
            }
            Ok(())
        };
        cleanup.await.map_err(qmp_error(id, "resume"))?;
        // The vsock device was unplugged for the migration, even if the migration failed before sending anything. The
        // restarted event listener replaces the device. Until the guest agent is reachable again, requests wait for it.
        self.event_listeners.restart(id, process);
        self.resumed_guests.expect_agent(id, process);
        Ok(())
    }
}

/// Converts a downtime limit to the range that QEMU accepts.
fn to_downtime_ms(downtime: Duration) -> u64 {
    u64::try_from(downtime.as_millis()).unwrap_or(u64::MAX).min(MAX_DOWNTIME_MS)
}

/// Returns the minimum downtime limit after `syncs` dirty bitmap syncs. Only a fully throttled VM gets more than
/// [`UNTHROTTLED_DOWNTIME_MS`].
///
/// QEMU pauses a VM as soon as the remaining memory can be sent within the limit at the measured bandwidth, even if
/// further iterations would leave less. So the limit starts low, and doubles with each iteration that leaves too much.
fn minimum_downtime_ms(syncs: u64) -> u64 {
    (INITIAL_DOWNTIME_MS << syncs.saturating_sub(INITIAL_SYNCS).min(UNTHROTTLED_DOWNTIME_MS.ilog2().into()))
        .min(UNTHROTTLED_DOWNTIME_MS)
}

/// Tells QEMU to send the memory of a running VM, with a downtime limit of `downtime_ms`. `directory` is the
/// runtime directory. In a live migration, QEMU pauses the VM and waits before the switchover; otherwise it only saves
/// the memory.
pub(super) async fn start_outgoing_migration(
    qmp: &mut Qmp,
    directory: &Path,
    is_live_migration: bool,
    downtime_ms: u64,
    endpoint: Endpoint,
) -> Result<(), QmpError> {
    // A vhost-user device cannot be migrated.
    if vsock::uses_helper(directory) {
        match qmp.unplug("vsock", VSOCK_RELEASE_TIMEOUT).await {
            Err(QmpError::NotReleased) => return Err(QmpError::VsockNotReleased),
            result => result?,
        }
        qmp.run_removal(&ChardevRemove { id: "vsock".into() }).await?;
    }
    // Always set the capabilities, because they persist from an earlier attempt.
    let capabilities = ["pause-before-switchover", "return-path", "auto-converge"];
    let capabilities = capabilities.map(|name| json!({ "capability": name, "state": is_live_migration }));
    qmp.run(&MigrateSetCapabilities { capabilities: json!(capabilities) }).await?;
    let parameters = json!({ "max-bandwidth": MAX_BANDWIDTH, "downtime-limit": downtime_ms });
    qmp.run(&MigrateSetParameters { parameters }).await?;
    let uri = endpoint.prepare(qmp).await?;
    qmp.run(&Migrate { uri }).await.map(drop)
}

/// Cancels the memory transfer, if one is active, and waits until it has ended.
async fn cancel_migration(qmp: &mut Qmp) -> Result<(), QmpError> {
    let is_active = |migration: Migration| {
        let final_states = ["none", "completed", "failed", "cancelled"];
        migration.status.is_some_and(|status| !final_states.contains(&status.as_str()))
    };
    if is_active(qmp.run(&QueryMigrate {}).await?) {
        qmp.run(&MigrateCancel {}).await?;
        while is_active(qmp.run(&QueryMigrate {}).await?) {
            tokio::time::sleep(MIN_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

impl OutgoingMigration {
    async fn connect_qmp(&self) -> Result<Qmp, QmpError> {
        Qmp::connect(&self.host.directory(self.id).file("qmp.sock"), CONNECT_TIMEOUT).await
    }

    /// Returns the progress of the memory transfer; `None` once the VM is paused for the switchover.
    async fn query_progress(&self) -> Result<Option<Migration>, Error> {
        let id = self.id;
        let step = "send its memory";
        let query = async { self.connect_qmp().await?.run(&QueryMigrate {}).await };
        let migration = query.await.map_err(qmp_error(id, step))?;
        progress_unless_in_state(migration, "pre-switchover").map_err(|detail| Error::StepFailed {
            id,
            action: step,
            detail,
            source: None,
        })
    }
}

#[async_trait]
impl Sending for OutgoingMigration {
    async fn copy_changes(&self, rate_limit: Option<u64>) -> Result<(), Error> {
        let id = self.id;
        let step = "send the changes of its disk";
        for disk_copy in &self.disk_copies {
            let job_result = disk_copy.copy_dirty_blocks(rate_limit).await.map_err(qmp_error(id, step))?;
            job_result.map_err(|detail| Error::StepFailed { id, action: step, detail, source: None })?;
        }
        Ok(())
    }

    async fn begin_memory(&self) -> Result<(), Error> {
        let directory = self.host.directory(self.id);
        let endpoint = self.memory_endpoint.lock().take();
        let endpoint = endpoint.ok_or_else(|| Error::Unsupported("its memory is already being sent".into()))?;
        let downtime_ms = self.max_downtime_ms.unwrap_or(INITIAL_DOWNTIME_MS).min(INITIAL_DOWNTIME_MS);
        let setup = async {
            let is_live_migration = true;
            let mut qmp = self.connect_qmp().await?;
            start_outgoing_migration(&mut qmp, directory.path(), is_live_migration, downtime_ms, endpoint).await
        };
        setup.await.map_err(qmp_error(self.id, "start sending it"))
    }

    async fn wait_until_paused(&self, report_progress: &(dyn Fn(u64, u64) + Sync)) -> Result<(), Error> {
        let max_downtime_ms = self.max_downtime_ms.unwrap_or(MAX_DOWNTIME_MS);
        let mut downtime_ms = INITIAL_DOWNTIME_MS.min(max_downtime_ms);
        let mut sync_limit = CONVERGENCE_SYNCS;
        let mut throttle_tracker = ThrottleTracker::new(Instant::now());
        loop {
            let event = self.host.migration_events.notified();
            let Some(migration) = self.query_progress().await? else { return Ok(()) };
            let ram = migration.ram.unwrap_or_default();
            // QEMU counts the pages that it has sent in full as `normal`, and zero pages as `duplicate`.
            let done_bytes = ram.normal.saturating_add(ram.duplicate).saturating_mul(ram.page_size);
            report_progress(done_bytes, ram.remaining);
            let syncs = ram.dirty_sync_count;
            let is_fully_throttled =
                throttle_tracker.update_and_check_stable(migration.cpu_throttle_percentage, syncs, Instant::now());
            let mut next_downtime_ms = downtime_ms.max(minimum_downtime_ms(syncs).min(max_downtime_ms));
            if syncs > sync_limit && is_fully_throttled {
                let expected_ms = migration.expected_downtime.unwrap_or_default();
                if self.max_downtime_ms.is_some() && downtime_ms == max_downtime_ms {
                    let reason = format!(
                        "it dirties memory so fast that downtime would be {expected_ms} ms, and the limit is \
                         {downtime_ms} ms: allow more, or move it when it is less busy"
                    );
                    return Err(Error::Unsupported(reason));
                }
                next_downtime_ms = (next_downtime_ms * 2).min(max_downtime_ms);
                sync_limit += CONVERGENCE_SYNCS / 4;
            }
            if next_downtime_ms > downtime_ms {
                downtime_ms = next_downtime_ms;
                let raise_limit = async {
                    let parameters = json!({ "downtime-limit": downtime_ms });
                    self.connect_qmp().await?.run(&MigrateSetParameters { parameters }).await
                };
                raise_limit.await.map_err(qmp_error(self.id, "allow a longer pause"))?;
            }
            let _ = timeout(PROGRESS_INTERVAL, event).await;
        }
    }

    async fn finish(&self) -> Result<(), Error> {
        let id = self.id;
        let step = "send the rest of its memory";
        let switchover = async {
            let mut qmp = self.connect_qmp().await?;
            for disk_copy in &self.disk_copies {
                disk_copy.disconnect(&mut qmp).await?;
            }
            qmp.run(&MigrateContinue { state: "pre-switchover" }).await?;
            loop {
                let event = self.host.migration_events.notified();
                match progress_unless_in_state(qmp.run(&QueryMigrate {}).await?, "completed") {
                    Ok(None) => return Ok(Ok(())),
                    Ok(Some(_)) => drop(timeout(PROGRESS_INTERVAL, event).await),
                    Err(reason) => return Ok(Err(reason)),
                }
            }
        };
        let migration_result: Result<(), String> = switchover.await.map_err(qmp_error(id, step))?;
        migration_result.map_err(|detail| Error::StepFailed { id, action: step, detail, source: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_doubles_until_throttling_takes_over() {
        assert_eq!(
            [0, 3, 4, 5, 7, 8, CONVERGENCE_SYNCS, u64::MAX].map(minimum_downtime_ms),
            [10, 10, 20, 40, 160, UNTHROTTLED_DOWNTIME_MS, UNTHROTTLED_DOWNTIME_MS, UNTHROTTLED_DOWNTIME_MS]
        );
    }

    #[test]
    fn the_downtime_is_capped_at_the_maximum_of_qemu() {
        assert_eq!(to_downtime_ms(Duration::from_millis(500)), 500);
        assert_eq!(to_downtime_ms(Duration::from_secs(24 * 3600)), MAX_DOWNTIME_MS);
    }
}
