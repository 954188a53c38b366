//! Live migration: guests that resume on another host with their memory state.
//!
//! ```text
//!   source                                    target
//!   hardware  -- text ---------------------->  check_hardware   also of a guest that is stopped
//!   describe  -- text ---------------------->  check
//!   track, then each disk is copied
//!                                              expect   makes the guest, which does not run
//!   send      == Lines =====================>  receive
//!     copy_changes    of the disks, again and again while the guest runs
//!     begin_memory    beside that
//!     paused          little is left -------->  keep_packets
//!     copy_changes    the last ones
//!     finish  ------------------------------->  receive returns, with the guest paused
//!                                              settle, resume
//! ```
//! **Failure.** Until the guest is resumed on the target, [`Migratable::stay`] lets it continue on the source, even
//! after an agent restart, and so does [`resume`](crate::InstanceDriver::resume). For a guest that its user has paused,
//! [`Migratable::stay_paused`] and [`pause`](crate::InstanceDriver::pause) take their places.

use std::fmt::Debug;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::InstanceId;
use basalt_model::cpu::CpuModel;

use crate::{ByteStream, Disk, Error, GuestSpec};

/// Connections between the source and target engines.
pub struct Lines {
    /// Transfers the memory.
    pub memory: Box<dyn ByteStream>,
    /// Transfer its pages in parallel, if the engine [has channels](Migratable::has_channels).
    pub channels: Vec<Box<dyn ByteStream>>,
    /// Whether the pages on the channels are compressed.
    pub compress: bool,
    /// Transfers the changes to the root disk since it was copied. `None` if both hosts have the same disk.
    pub disk: Option<Box<dyn ByteStream>>,
    /// The same for each other disk that the guest writes to, with its device name. Source and target use the same
    /// order.
    pub volumes: Vec<(String, Box<dyn ByteStream>)>,
}

impl Debug for Lines {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Lines")
    }
}

/// Moves running guests.
#[async_trait]
pub trait Migratable: Send + Sync {
    /// Whether this host can receive the described guest over [`Lines::channels`].
    async fn has_channels(&self, _description: &str) -> bool {
        false
    }

    /// Returns the hardware that a guest keeps across starts, from its engine's files in `state`. `None` if it keeps
    /// none, because it will get new hardware for this `hardware.version`.
    async fn hardware(&self, _state: &Path, _version: Option<&str>) -> Result<Option<String>, Error> {
        Ok(None)
    }

    /// Returns the machine type that a guest keeps, from the same files. `None` if it keeps none, as above.
    async fn machine_type(&self, _state: &Path, _version: Option<&str>) -> Result<Option<String>, Error> {
        Ok(None)
    }

    /// Returns the best CPU that a guest can have on this host. `None` if guests are emulated, or if it is unknown.
    async fn host_cpu(&self) -> Option<CpuModel> {
        None
    }

    /// Returns the CPU with which a guest was started. `None` as above.
    fn guest_cpu(&self, _id: InstanceId) -> Option<CpuModel> {
        None
    }

    /// Checks whether this host can start a guest with such hardware.
    async fn check_hardware(&self, _hardware: &str) -> Result<(), Error> {
        Ok(())
    }

    /// Describes a running guest to the host that will run it next.
    ///
    /// # Errors
    /// Something of the guest cannot move: the error says what.
    async fn describe(&self, id: InstanceId) -> Result<String, Error>;

    /// Checks that a guest can be sent without running in between.
    async fn check_paused(&self, _id: InstanceId) -> Result<(), Error> {
        Ok(())
    }

    /// Checks whether this host can run a guest that another one has described.
    async fn check(&self, description: &str) -> Result<(), Error>;

    /// Remembers from now on what changes on the guest's root disk, or on another one: a `volume`. Call this before each copy of
    /// it.
    ///
    /// # Errors
    /// The guest does not have that disk in this way: a change of its devices has not reached it yet.
    async fn track(&self, id: InstanceId, volume: Option<&Disk>) -> Result<(), Error>;

    /// Creates a guest from the source's description. It has copies of its disks, does not run, and waits for its
    /// memory.
    async fn expect(&self, guest: &GuestSpec, description: &str) -> Result<(), Error>;

    /// Receives the memory of such a guest, and the rest of its disks. The guest stays paused.
    async fn receive(&self, id: InstanceId, lines: Lines) -> Result<(), Error>;

    /// From now on, packets that logical networks send here are buffered until the guest resumes. Call this once the
    /// guest is paused on the source, even while [`receive`](Migratable::receive) runs: it has received all earlier
    /// packets.
    async fn keep_packets(&self, id: InstanceId) -> Result<(), Error>;

    /// Makes sure that everything of a received guest is there, and on the host's disk. It may be called again.
    async fn settle(&self, id: InstanceId) -> Result<(), Error>;

    /// Connects a guest to the target. It keeps running, and may later be paused for about `pause` while the rest of
    /// its memory is sent.
    async fn send(&self, id: InstanceId, lines: Lines, pause: Option<Duration>) -> Result<Box<dyn Sending>, Error>;

    /// Lets a guest continue on the source, at any stage of its migration. Does nothing to a guest that was not
    /// migrating.
    async fn stay(&self, id: InstanceId) -> Result<(), Error>;

    /// Like [`stay`](Migratable::stay), for a guest that was paused before its migration, and remains so.
    async fn stay_paused(&self, id: InstanceId) -> Result<(), Error>;
}

/// An outgoing guest. After an error, or if this is dropped, [`Migratable::stay`] lets it continue here.
#[async_trait]
pub trait Sending: Send + Sync + Debug {
    /// Copies what has changed on the disks since they were copied, at most `rate` bytes per second. The guest may run: what it
    /// writes meanwhile is left for the next call. So is what was not copied because a call has failed or was dropped.
    async fn copy_changes(&self, rate: Option<u64>) -> Result<(), Error>;

    /// Begins to send the memory. The guest runs on.
    async fn begin_memory(&self) -> Result<(), Error>;

    /// Waits until little of the memory is left. The guest is paused from then on. Meanwhile, the changes of its disk can be
    /// copied. `report` is called with the bytes of memory that are done, and those that are left.
    ///
    /// # Errors
    /// It writes so much that the rest would take longer than the `pause` that was chosen, for example. Without one, the engine
    /// finds a longer one for such a guest.
    async fn paused(&self, report: &(dyn Fn(u64, u64) + Sync)) -> Result<(), Error>;

    /// Sends the rest of a paused guest, whose disk was copied to the last change. It stays paused.
    async fn finish(&self) -> Result<(), Error>;
}
