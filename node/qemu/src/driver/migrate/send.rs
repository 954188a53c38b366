//! The source's side of a live migration.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_driver::host::step;
use basalt_driver::{ByteStream, Error, Lines, Sending};
use basalt_model::InstanceId;
use basalt_runtime::{Task, fs, spawn};
use parking_lot::Mutex;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::net::UnixListener;
use tokio::time::timeout;

use super::allocation::Allocation;
use super::changes::{self, Changes, Source};
use super::multifd::{Endpoint, listen};
use super::slowdown::Slowdown;
use super::{
    CHANGES, DISK_SOCKET, MIN_POLL_INTERVAL, PROGRESS_INTERVAL, READY, ROOT, drives, other_drives,
    progress_unless_in_state, pump, split,
};
use crate::driver::layers::follow;
use crate::driver::{CONNECT_TIMEOUT, Host, QemuDriver, qmp_error};
use crate::hardware::{REMOTE_NODE, guest_name, user};
use crate::qmp::{
    BlockDirtyBitmapRemove, ChardevRemove, Cont, Migrate, MigrateCancel, MigrateContinue, MigrateSetCapabilities,
    MigrateSetParameters, Migration, Qmp, QmpError, QueryMigrate, QueryStatus, RunState, Stop,
};
use crate::vsock;

/// Time limit for a guest to release its vsock device. A booting guest does not react.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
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

/// The state of a VM that stays after a failed migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Afterwards {
    Running,
    Paused,
}

/// A VM that is being sent.
#[derive(Debug)]
struct Outgoing {
    host: Arc<Host>,
    id: InstanceId,
    /// One for each disk.
    changes: Vec<Changes>,
    /// QEMU's end of the memory connection, until it is passed to QEMU. The target waits for the connection to close,
    /// which happens once nothing holds this.
    memory: Mutex<Option<Endpoint>>,
    /// The downtime limit that the user has chosen, if any, in milliseconds.
    chosen: Option<u64>,
    /// The tasks that forward the connections. They are cancelled when this is dropped.
    _pumps: Vec<Task<()>>,
    _allocation: Option<Arc<Allocation>>,
}

impl QemuDriver {
    pub(super) async fn send_guest(
        &self,
        id: InstanceId,
        lines: Lines,
        pause: Option<Duration>,
    ) -> Result<Box<dyn Sending>, Error> {
        let allocation = self.reserve_memory(id).await?;
        let devices = self.host.vm_record(id)?.devices;
        let (memory, disks) = split(lines);
        let connected = memory.outgoing(&*self.host.runner, self.directory(id).path(), user(id)).await;
        let (memory, forward) = connected.map_err(step(id, "connect its memory"))?;
        let mut pumps = vec![forward];
        let mut changes = Vec::new();
        // Connect the disks one at a time, because they use the same socket path.
        for (device, line) in disks {
            let connect = "connect its disk";
            let first = drives(devices.as_ref()).find(|drive| drive.name == device);
            let first = first.ok_or_else(|| Error::Unsupported(format!("the VM's disk {device} is not known")))?;
            let disk = changes::second(first);
            let _layers = self.layer_locks.lock(id).await;
            let source = match first.layers().map_err(step(id, connect))? {
                None if first.remote().map_err(step(id, connect))?.is_some() => Source::Node(REMOTE_NODE.to_owned()),
                None => Source::File(disk.open().map_err(step(id, connect))?),
                Some(chain) => {
                    let followed = async { follow(&mut self.qmp(id).await?, first, &chain).await };
                    followed.await.map_err(std::io::Error::other).map_err(step(id, connect))?;
                    Source::Node(chain.top.top_name())
                }
            };
            pumps.push(self.serve_disk(id, line).map_err(step(id, connect))?);
            let copied = self.changes(id, device);
            let connected = copied.connect(&self.directory(id).file(DISK_SOCKET), &disk, &source).await;
            connected.map_err(qmp_error(id, connect))?;
            changes.push(copied);
        }
        let host = Arc::clone(&self.host);
        let chosen = pause.map(milliseconds);
        let memory = Mutex::new(Some(memory));
        Ok(Box::new(Outgoing { host, id, changes, memory, chosen, _pumps: pumps, _allocation: allocation }))
    }

    fn changes(&self, id: InstanceId, device: String) -> Changes {
        Changes { socket: self.directory(id).file("qmp.sock"), device }
    }

    /// Connects the socket through which QEMU reaches the disk on the target.
    fn serve_disk(&self, id: InstanceId, mut line: Box<dyn ByteStream>) -> std::io::Result<Task<()>> {
        let path: PathBuf = self.directory(id).file(DISK_SOCKET);
        let listener = listen(&path, user(id))?;
        listener.set_nonblocking(true)?;
        let listener = UnixListener::from_std(listener)?;
        Ok(spawn("disk of a VM", async move {
            let Ok((engine, _)) = listener.accept().await else { return };
            // Stop listening, or QEMU would keep reconnecting after a failure.
            drop(listener);
            let _ = fs::remove_file(path);
            // The target connects to its NBD server only after `READY`, because that server closes idle connections.
            if line.write_all(&[READY]).await.is_ok() {
                let _ = pump("disk of a VM", engine, line).join().await;
            }
        }))
    }

    /// Keeps the VM on this host after a failed migration, and removes the migration's jobs, nodes and bitmaps.
    pub(super) async fn stay_guest(&self, id: InstanceId, afterwards: Afterwards) -> Result<(), Error> {
        let process = self.running(id).await?;
        let devices = self.host.vm_record(id).ok().and_then(|record| record.devices);
        let others = other_drives(devices.as_ref()).filter(|drive| !drive.readonly);
        let disks: Vec<&str> = others.map(|drive| drive.name.as_str()).chain([ROOT]).collect();
        let stayed = async {
            let mut qmp = self.qmp(id).await?;
            for device in &disks {
                self.changes(id, (*device).to_owned()).forget(&mut qmp).await?;
            }
            cancel(&mut qmp).await?;
            let status = qmp.run(&QueryStatus {}).await?.status;
            if afterwards == Afterwards::Running && status != RunState::Running {
                qmp.run(&Cont {}).await?;
            } else if matches!(status, RunState::FinishMigrate | RunState::Postmigrate) {
                // QEMU takes its disks back, and accepts another migration, only if the paused VM runs for a moment.
                qmp.run(&Cont {}).await?;
                qmp.run(&Stop {}).await?;
            }
            for device in &disks {
                qmp.remove(&BlockDirtyBitmapRemove { node: guest_name(device), name: CHANGES }).await?;
            }
            Ok(())
        };
        stayed.await.map_err(qmp_error(id, "resume"))?;
        // The vsock device was unplugged for the migration, even if the migration failed before sending anything.
        self.listeners.restart(id, process);
        self.returning.expect(id, process);
        Ok(())
    }
}

/// Converts a downtime limit to the range that QEMU accepts.
fn milliseconds(pause: Duration) -> u64 {
    u64::try_from(pause.as_millis()).unwrap_or(u64::MAX).min(MAX_DOWNTIME_MS)
}

/// Returns the minimum downtime limit after `syncs` dirty bitmap syncs. Only a fully throttled VM gets more than
/// [`UNTHROTTLED_DOWNTIME_MS`].
///
/// QEMU pauses a VM as soon as the rest fits into the limit at the measured speed of the link, even if further rounds would
/// leave less. So the limit starts low, and doubles with each round that has left too much.
fn minimum_downtime(syncs: u64) -> u64 {
    (INITIAL_DOWNTIME_MS << syncs.saturating_sub(INITIAL_SYNCS).min(UNTHROTTLED_DOWNTIME_MS.ilog2().into()))
        .min(UNTHROTTLED_DOWNTIME_MS)
}

/// Tells QEMU to send the memory of a running VM, with a downtime limit of `pause` milliseconds. `directory` is the
/// runtime directory. If `moves` is set, QEMU pauses the VM and waits before the switchover; otherwise it only saves
/// the memory.
pub(super) async fn begin(
    qmp: &mut Qmp,
    directory: &Path,
    moves: bool,
    pause: u64,
    memory: Endpoint,
) -> Result<(), QmpError> {
    // A vhost-user device cannot be migrated.
    if vsock::has_program(directory) {
        match qmp.unplug("vsock", RELEASE_TIMEOUT).await {
            Err(QmpError::InUse) => return Err(QmpError::KeepsVsock),
            released => released?,
        }
        qmp.remove(&ChardevRemove { id: "vsock".into() }).await?;
    }
    // Always set the capabilities, because they persist from an earlier attempt.
    let capabilities = ["pause-before-switchover", "return-path", "auto-converge"];
    let capabilities = capabilities.map(|name| json!({ "capability": name, "state": moves }));
    qmp.run(&MigrateSetCapabilities { capabilities: json!(capabilities) }).await?;
    let parameters = json!({ "max-bandwidth": MAX_BANDWIDTH, "downtime-limit": pause });
    qmp.run(&MigrateSetParameters { parameters }).await?;
    let uri = memory.prepare(qmp).await?;
    qmp.run(&Migrate { uri }).await.map(drop)
}

/// Cancels the memory transfer, if one is active, and waits until it has ended.
async fn cancel(qmp: &mut Qmp) -> Result<(), QmpError> {
    let is_active = |seen: Migration| {
        let over = ["none", "completed", "failed", "cancelled"];
        seen.status.is_some_and(|status| !over.contains(&status.as_str()))
    };
    if is_active(qmp.run(&QueryMigrate {}).await?) {
        qmp.run(&MigrateCancel {}).await?;
        while is_active(qmp.run(&QueryMigrate {}).await?) {
            tokio::time::sleep(MIN_POLL_INTERVAL).await;
        }
    }
    Ok(())
}

impl Outgoing {
    async fn qmp(&self) -> Result<Qmp, QmpError> {
        Qmp::connect(&self.host.directory(self.id).file("qmp.sock"), CONNECT_TIMEOUT).await
    }

    /// Returns the progress of the memory transfer; `None` once the VM is paused for the switchover.
    async fn progress(&self) -> Result<Option<Migration>, Error> {
        let id = self.id;
        let doing = "send its memory";
        let asked = async { self.qmp().await?.run(&QueryMigrate {}).await };
        let seen = asked.await.map_err(qmp_error(id, doing))?;
        progress_unless_in_state(seen, "pre-switchover").map_err(|detail| Error::Step {
            id,
            doing,
            detail,
            source: None,
        })
    }
}

#[async_trait]
impl Sending for Outgoing {
    async fn copy_changes(&self, rate: Option<u64>) -> Result<(), Error> {
        let id = self.id;
        let doing = "send the changes of its disk";
        for disk in &self.changes {
            let copied = disk.copy(rate).await.map_err(qmp_error(id, doing))?;
            copied.map_err(|detail| Error::Step { id, doing, detail, source: None })?;
        }
        Ok(())
    }

    async fn begin_memory(&self) -> Result<(), Error> {
        let directory = self.host.directory(self.id);
        let memory = self.memory.lock().take();
        let memory = memory.ok_or_else(|| Error::Unsupported("its memory is already being sent".into()))?;
        let pause = self.chosen.unwrap_or(INITIAL_DOWNTIME_MS).min(INITIAL_DOWNTIME_MS);
        let begun = async { begin(&mut self.qmp().await?, directory.path(), true, pause, memory).await };
        begun.await.map_err(qmp_error(self.id, "start sending it"))
    }

    async fn paused(&self, report: &(dyn Fn(u64, u64) + Sync)) -> Result<(), Error> {
        let most = self.chosen.unwrap_or(MAX_DOWNTIME_MS);
        let mut limit = INITIAL_DOWNTIME_MS.min(most);
        let mut sync_limit = CONVERGENCE_SYNCS;
        let mut slowdown = Slowdown::new(Instant::now());
        loop {
            let event = self.host.migration_events.notified();
            let Some(seen) = self.progress().await? else { return Ok(()) };
            let ram = seen.ram.unwrap_or_default();
            report(ram.normal.saturating_add(ram.duplicate).saturating_mul(ram.page_size), ram.remaining);
            let syncs = ram.dirty_sync_count;
            let is_slow = slowdown.is_complete(seen.cpu_throttle_percentage, syncs, Instant::now());
            let mut wanted = limit.max(minimum_downtime(syncs).min(most));
            if syncs > sync_limit && is_slow {
                let expected = seen.expected_downtime.unwrap_or_default();
                if self.chosen.is_some() && limit == most {
                    let why = format!(
                        "it dirties memory so fast that downtime would be {expected} ms, and the limit is \
                         {limit} ms: allow more, or move it when it is less busy"
                    );
                    return Err(Error::Unsupported(why));
                }
                wanted = (wanted * 2).min(most);
                sync_limit += CONVERGENCE_SYNCS / 4;
            }
            if wanted > limit {
                limit = wanted;
                let raised = async {
                    let parameters = json!({ "downtime-limit": limit });
                    self.qmp().await?.run(&MigrateSetParameters { parameters }).await
                };
                raised.await.map_err(qmp_error(self.id, "allow a longer pause"))?;
            }
            let _ = timeout(PROGRESS_INTERVAL, event).await;
        }
    }

    async fn finish(&self) -> Result<(), Error> {
        let id = self.id;
        let doing = "send the rest of its memory";
        let sent = async {
            let mut qmp = self.qmp().await?;
            for disk in &self.changes {
                disk.disconnect(&mut qmp).await?;
            }
            qmp.run(&MigrateContinue { state: "pre-switchover" }).await?;
            loop {
                let event = self.host.migration_events.notified();
                match progress_unless_in_state(qmp.run(&QueryMigrate {}).await?, "completed") {
                    Ok(None) => return Ok(Ok(())),
                    Ok(Some(_)) => drop(timeout(PROGRESS_INTERVAL, event).await),
                    Err(why) => return Ok(Err(why)),
                }
            }
        };
        let sent: Result<(), String> = sent.await.map_err(qmp_error(id, doing))?;
        sent.map_err(|detail| Error::Step { id, doing, detail, source: None })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_doubles_until_throttling_takes_over() {
        assert_eq!(
            [0, 3, 4, 5, 7, 8, CONVERGENCE_SYNCS, u64::MAX].map(minimum_downtime),
            [10, 10, 20, 40, 160, UNTHROTTLED_DOWNTIME_MS, UNTHROTTLED_DOWNTIME_MS, UNTHROTTLED_DOWNTIME_MS]
        );
    }

    #[test]
    fn no_pause_is_too_long_for_qemu() {
        assert_eq!(milliseconds(Duration::from_millis(500)), 500);
        assert_eq!(milliseconds(Duration::from_secs(24 * 3600)), MAX_DOWNTIME_MS);
    }
}
