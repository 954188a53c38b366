//! Live migration of microVMs: see [`basalt_driver::migrate`]. The monitor is the VM's `basalt-vmm` process.
//!
//! ```text
//!   source                                                       target
//!     the monitor reports changed disk blocks       == disk ===>   this driver writes them          see `disk`
//!     the monitor sends dirty pages repeatedly      == memory =>   an empty monitor loads them      see `send`
//!     paused: the last changes, pages and the state ===========>   paused, ready to run
//! ```
//!
//! The source first sends a description of the VM, which lists its processor features and its hardware. A "step", such
//! as [`RECEIVE_STEP`], is the phrase by which an error message names the action that failed.

mod disk;
mod send;

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::host::step_error;
use basalt_driver::{ByteStream, Disk, Error, GuestSpec, Migratable, MigrationStreams, Sending};
use basalt_model::InstanceId;
use basalt_runtime::{Task, block_in_place, spawn};
use basalt_vm::launch::command_error;
use basalt_vmm::protocol::{Request, Stage};

use super::MicroDriver;
use super::host::run_blocking;
use super::start::{MemorySource, StartPlan};
use crate::hardware::ROOT_DISK_NAME;
use crate::saved::Description;

const RECEIVE_STEP: &str = "receive its memory";
/// How long the memory connection may take to deliver its last message and close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of the copy buffers in bytes.
const COPY_BUFFER_BYTES: usize = 256 << 10;

/// A disk's name, its open file, and the connection for its changes.
type DiskConnection = (String, File, Box<dyn ByteStream>);

fn parse_description(description: &str) -> Result<Description, Error> {
    serde_json::from_str(description)
        .map_err(|error| Error::Unsupported(format!("cannot parse the VM's description: {error}")))
}

/// Returns a socket for the monitor, and the task that copies between it and `connection`.
fn spawn_socket_relay(mut connection: Box<dyn ByteStream>) -> io::Result<(UnixStream, Task<()>)> {
    let (monitor_end, relay_end) = UnixStream::pair()?;
    relay_end.set_nonblocking(true)?;
    let mut relay_end = tokio::net::UnixStream::from_std(relay_end)?;
    // Errors are ignored here: a failed relay closes the monitor's socket, and the monitor then reports the failure.
    let relay = async move {
        drop(
            tokio::io::copy_bidirectional_with_sizes(
                &mut relay_end,
                &mut connection,
                COPY_BUFFER_BYTES,
                COPY_BUFFER_BYTES,
            )
            .await,
        )
    };
    Ok((monitor_end, spawn("memory of a microVM", relay)))
}

impl MicroDriver {
    /// Opens the disks that have connections, the root disk first. Returns the memory connection and the disks.
    fn open_disks(
        &self,
        id: InstanceId,
        connections: MigrationStreams,
        is_writable: bool,
    ) -> Result<(Box<dyn ByteStream>, Vec<DiskConnection>), Error> {
        block_in_place(|| {
            let disks = self.host.read_record(id)?.hardware.disks;
            let open_disk = |(name, connection): (String, Box<dyn ByteStream>)| {
                let disk = disks.iter().find(|disk| disk.name == name);
                let path = &disk.ok_or_else(|| Error::Unsupported(format!("the VM's disk {name} is not known")))?.path;
                let file = File::options().read(true).write(is_writable).open(path);
                Ok((name, file.map_err(step_error(id, "open its disk"))?, connection))
            };
            let root_connection = connections
                .root_disk_stream
                .ok_or_else(|| Error::Unsupported("a microVM cannot have a shared disk".into()))?;
            let disk_connections =
                std::iter::once((ROOT_DISK_NAME.to_owned(), root_connection)).chain(connections.volume_streams);
            Ok((connections.memory_stream, disk_connections.map(open_disk).collect::<Result<_, Error>>()?))
        })
    }

    /// Flushes the VM's writable disks to stable storage, because the source will soon delete its copies.
    async fn sync_disks(&self, id: InstanceId) -> Result<(), Error> {
        let disks = self.host.read_record(id)?.hardware.disks;
        let sync =
            move || disks.iter().filter(|disk| !disk.readonly).try_for_each(|disk| File::open(&disk.path)?.sync_all());
        run_blocking(sync).await.map_err(step_error(id, "write its disk"))
    }
}

#[async_trait]
impl Migratable for MicroDriver {
    async fn describe(&self, id: InstanceId) -> Result<String, Error> {
        serde_json::to_string(&self.describe_running_vm(id).await?).map_err(|error| Error::Host(error.to_string()))
    }

    async fn check_description(&self, description: &str) -> Result<(), Error> {
        let source_vm = parse_description(description)?;
        let (_monitor_path, host_capabilities) = self.probe_vmm_once().await?;
        let obstacle = source_vm.processor.describe_missing_features(&host_capabilities.processor);
        obstacle
            .map_or(Ok(()), |reason| Err(Error::Host(format!("this member cannot take over the running VM: {reason}"))))
    }

    async fn track_writes(&self, id: InstanceId, volume: Option<&Disk>) -> Result<(), Error> {
        match self.require_running(id).await {
            // A stopped VM writes nothing that would need tracking.
            Err(Error::NotRunning { .. } | Error::NotFound { .. }) => return Ok(()),
            result => result?,
        };
        let name = volume.map_or(ROOT_DISK_NAME, |disk| &disk.device).to_owned();
        let disks = self.host.read_record(id)?.hardware.disks;
        let is_same_disk = |attached_disk: &&basalt_vmm::protocol::Disk| {
            attached_disk.name == name
                && volume
                    .is_none_or(|disk| attached_disk.path == disk.source && (attached_disk.readonly || !disk.readonly))
        };
        let mismatch_message =
            || format!("device {name} was added or changed, but this is not applied to the VM: restart it first");
        disks.iter().find(is_same_disk).ok_or_else(|| Error::Unsupported(mismatch_message()))?;
        self.host.monitor(id).execute("follow its disk", Request::TrackDiskChanges { name }).await
    }

    async fn prepare_incoming(&self, guest: &GuestSpec, description: &str) -> Result<(), Error> {
        let _lock = self.locks.lock(guest.id).await;
        let source_vm = parse_description(description)?;
        // A guest that does not have this instance's identity is a copy, and gets its own MAC addresses.
        let is_copy = source_vm.identity_instance_id != Some(guest.id);
        let hardware = self.check_and_build_hardware(guest).await?.adapt_to_saved(&source_vm.hardware, is_copy);
        let hardware = hardware.map_err(|reason| Error::Unsupported(format!("{reason}: restart it first")))?;
        let plan = StartPlan { hardware, memory_source: MemorySource::Migration, is_copy };
        let previous_start = None;
        self.create_vm(guest, plan, previous_start).await?;
        // Flush now, as most of the disk was just copied. A later flush would add to the downtime.
        self.sync_disks(guest.id).await
    }

    async fn receive(&self, id: InstanceId, connections: MigrationStreams) -> Result<(), Error> {
        let is_writable = true;
        let (connection, disks) = self.open_disks(id, connections, is_writable)?;
        let (socket, memory_relay) = spawn_socket_relay(connection).map_err(step_error(id, RECEIVE_STEP))?;
        let monitor = self.host.monitor(id);
        let disk_transfers = futures_util::future::try_join_all(
            disks.into_iter().map(|(_, file, connection)| disk::receive(file, connection)),
        );
        // The source ends the memory stream only after its last disk change was acknowledged, so the disks are complete
        // when the monitor has received the memory.
        tokio::select! {
            result = monitor.request_with_file::<()>(RECEIVE_STEP, Request::Receive, Some(socket.as_fd())) => result?,
            Err(error) = disk_transfers => return Err(step_error(id, "receive the changes of its disk")(error)),
        }
        drop(socket);
        // The monitor's last message may still be in transit: without it, the source would consider the migration
        // failed.
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, memory_relay.join()).await;
        Ok(())
    }

    async fn buffer_packets(&self, id: InstanceId) -> Result<(), Error> {
        // A tap that is up queues packets until the guest reads them. Taps on bridges stay down, because their packet
        // filters are not yet installed on this host.
        for card in self.host.read_record(id)?.hardware.network_cards.iter().filter(|card| card.tap.bridge.is_none()) {
            card.tap.bring_up(&*self.host.runner).await.map_err(command_error(id, "attach to the network"))?;
        }
        Ok(())
    }

    async fn verify_and_flush(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await?;
        match self.host.monitor(id).status().await?.stage {
            Stage::Paused => self.sync_disks(id).await,
            Stage::Empty | Stage::Loaded | Stage::Running => {
                Err(step_error(id, RECEIVE_STEP)(io::Error::other("the migration stream is incomplete")))
            }
        }
    }

    async fn send(
        &self,
        id: InstanceId,
        connections: MigrationStreams,
        max_downtime: Option<Duration>,
    ) -> Result<Box<dyn Sending>, Error> {
        self.require_running(id).await?;
        let is_writable = false;
        let (connection, disks) = self.open_disks(id, connections, is_writable)?;
        let memory_relay = spawn_socket_relay(connection).map_err(step_error(id, "connect its memory"))?;
        Ok(Box::new(send::OutgoingMigration::new(self.host.monitor(id), memory_relay, disks, max_downtime)))
    }

    async fn abort_migration(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await?;
        self.resume_guest(id).await?;
        // `AbortMigration` makes the monitor stop tracking changes for the migration.
        self.host.monitor(id).execute("resume", Request::AbortMigration).await
    }

    /// Aborts the migration of a guest that must stay paused. The monitor needs no request: it ends the migration when
    /// the guest resumes, and a later migration starts from the beginning.
    async fn abort_migration_paused(&self, id: InstanceId) -> Result<(), Error> {
        self.require_running(id).await.map(drop)
    }
}
