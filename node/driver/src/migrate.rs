//! Live migration: guests that resume on another host with their memory state.
//!
//! ```text
//!   source                                    target
//!   hardware  -- text ---------------------->  check_hardware     also for a stopped guest
//!   describe  -- text ---------------------->  check_description
//!   track_writes, then each disk is copied
//!                                              prepare_incoming   creates the guest, which does not run
//!   send      == MigrationStreams ==========>  receive
//!     copy_changes    of the disks, repeatedly while the guest runs
//!     begin_memory    concurrently with copy_changes
//!     wait_until_paused  --------------------> buffer_packets     once little memory is left to send
//!     copy_changes    the final disk changes
//!     finish  ------------------------------->  receive returns, with the guest paused
//!                                              verify_and_flush, resume
//! ```
//! **Failure.** Until the guest is resumed on the target, [`Migratable::abort_migration`] or
//! [`resume`](crate::InstanceDriver::resume) lets it continue on the source, even after an agent restart. For a guest
//! that its user has paused, call [`Migratable::abort_migration_paused`] or [`pause`](crate::InstanceDriver::pause)
//! instead.

use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::InstanceId;
use basalt_model::cpu::CpuModel;

use crate::{ByteStream, Disk, Error, GuestSpec};

/// Connections between the source and target engines.
pub struct MigrationStreams {
    /// Transfers the memory.
    pub memory_stream: Box<dyn ByteStream>,
    /// Further connections that transfer memory pages in parallel, if the engine
    /// [supports them](Migratable::supports_memory_channels).
    pub memory_channels: Vec<Box<dyn ByteStream>>,
    /// Whether the pages on the channels are compressed.
    pub compress: bool,
    /// Transfers the changes to the root disk since it was copied. `None` if both hosts have the same disk.
    pub root_disk_stream: Option<Box<dyn ByteStream>>,
    /// For each writable disk besides the root disk: its device name, and the connection that transfers its changes.
    /// Source and target use the same order.
    pub volume_streams: Vec<(String, Box<dyn ByteStream>)>,
}

impl Debug for MigrationStreams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MigrationStreams")
    }
}

/// Moves running guests.
#[async_trait]
pub trait Migratable: Send + Sync {
    /// Whether this host can receive the described guest over [`MigrationStreams::memory_channels`].
    async fn supports_memory_channels(&self, _description: &str) -> bool {
        false
    }

    /// Returns a description of the virtual hardware that a guest keeps across starts, from its engine's files in
    /// `state_directory`. `version` is the value of the instance's key `hardware.version`, whose change gives the guest
    /// new hardware. The result is `None` if the guest will get new hardware at its next start.
    async fn hardware(&self, _state_directory: &Path, _version: Option<&str>) -> Result<Option<String>, Error> {
        Ok(None)
    }

    /// Returns the machine type that a guest keeps across starts. The arguments and `None` mean the same as for
    /// `hardware`.
    async fn machine_type(&self, _state_directory: &Path, _version: Option<&str>) -> Result<Option<String>, Error> {
        Ok(None)
    }

    /// Returns the best CPU that a guest can have on this host. `None` if guests are emulated, or if it is unknown.
    async fn host_cpu(&self) -> Option<CpuModel> {
        None
    }

    /// Returns the CPU with which a guest was started. `None` if the guest is emulated, or if its CPU is unknown.
    fn guest_cpu(&self, _id: InstanceId) -> Option<CpuModel> {
        None
    }

    /// Checks whether this host can start a guest whose hardware another host has described with
    /// [`hardware`](Migratable::hardware).
    async fn check_hardware(&self, _hardware: &str) -> Result<(), Error> {
        Ok(())
    }

    /// Describes a running guest to the host that will run it next.
    ///
    /// # Errors
    /// Names the part of the guest that cannot be migrated.
    async fn describe(&self, id: InstanceId) -> Result<String, Error>;

    /// Checks that a paused guest can be migrated without being resumed.
    async fn check_paused(&self, _id: InstanceId) -> Result<(), Error> {
        Ok(())
    }

    /// Checks whether this host can run a guest that another host has described.
    async fn check_description(&self, description: &str) -> Result<(), Error>;

    /// Starts tracking writes to the guest's root disk, or to `volume`. Call this before each copy of the disk.
    ///
    /// # Errors
    /// The guest does not have the disk as configured: a device change has not been applied yet.
    async fn track_writes(&self, id: InstanceId, volume: Option<&Disk>) -> Result<(), Error>;

    /// Creates a guest from the source's description. It has copies of its disks, does not run, and waits for its
    /// memory.
    async fn prepare_incoming(&self, guest: &GuestSpec, description: &str) -> Result<(), Error>;

    /// Receives the memory and the remaining disk changes of a guest that `prepare_incoming` has created. The guest
    /// stays paused.
    async fn receive(&self, id: InstanceId, streams: MigrationStreams) -> Result<(), Error>;

    /// Starts to buffer the packets that logical networks send to the guest on this host, until the guest resumes. Call
    /// this once the guest is paused on the source, even while [`receive`](Migratable::receive) runs. Earlier packets
    /// need no buffering, because the guest has received them on the source.
    async fn buffer_packets(&self, id: InstanceId) -> Result<(), Error>;

    /// Verifies that a received guest is complete, and flushes it to the host's disk. Idempotent.
    async fn verify_and_flush(&self, id: InstanceId) -> Result<(), Error>;

    /// Connects a guest to the target. The guest keeps running, and may later be paused for about `downtime` while the
    /// rest of its memory is sent.
    async fn send(
        &self,
        id: InstanceId,
        streams: MigrationStreams,
        downtime: Option<Duration>,
    ) -> Result<Box<dyn Sending>, Error>;

    /// Lets a guest continue on the source, at any stage of its migration. Does nothing to a guest that was not
    /// migrating.
    async fn abort_migration(&self, id: InstanceId) -> Result<(), Error>;

    /// Like `abort_migration`, for a guest that was paused before its migration. The guest stays paused.
    async fn abort_migration_paused(&self, id: InstanceId) -> Result<(), Error>;
}

/// An outgoing migration. After an error, or if this is dropped, [`Migratable::abort_migration`] lets the guest
/// continue here.
#[async_trait]
pub trait Sending: Send + Sync + Debug {
    /// Copies the disk changes since the last copy, at most `rate` bytes per second. The guest may run. Blocks that it
    /// writes meanwhile, or that a failed or cancelled call did not copy, are left for the next call.
    async fn copy_changes(&self, rate: Option<u64>) -> Result<(), Error>;

    /// Starts sending the memory while the guest runs.
    async fn begin_memory(&self) -> Result<(), Error>;

    /// Waits until little memory is left to send, at which point the guest is paused. Disk changes can be copied
    /// meanwhile. `report` is called with the bytes of memory sent and remaining.
    ///
    /// # Errors
    /// For example, the guest dirties memory so fast that the requested `downtime` would be exceeded. If no downtime
    /// was requested, the engine raises the downtime limit instead.
    async fn wait_until_paused(&self, report: &(dyn Fn(u64, u64) + Sync)) -> Result<(), Error>;

    /// Sends the remaining state of a paused guest whose disk changes have all been copied. The guest stays paused.
    async fn finish(&self) -> Result<(), Error>;
}
