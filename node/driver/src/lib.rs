//! The interface to guest engines: containers, virtual machines, microVMs.
//!
//! ```text
//!   agent --InstanceDriver--> lxc | qemu | micro | fake    life cycle; idempotent where documented
//!         --GuestAccess-----> lxc | qemu | micro | fake    exec and console inside a running guest
//!         --GuestScreen-----> qemu                         a guest's screen, keyboard and mouse
//!         --Migratable------> qemu | micro                 live migration
//!         --Stateful--------> qemu | micro | fake          saves a guest's memory on its volume until it starts again
//!         <--GuestCalls------ lxc | qemu | micro           requests from a guest to its host
//!         <--Event----------- lxc | qemu | micro | fake    "inspect this instance again"; carries no state
//! ```
//!
//! **Invariants.** A driver holds no desired state: it executes calls and reports the actual state. Guests outlive the
//! agent's process, and all of a driver's state can be rediscovered on the host (`list`, `inspect`). Every method may
//! be called again after a crash at any instruction. Methods on one instance are never called concurrently (the agent
//! has one serial task per instance), except for `inspect`, `pause` and `resume`. Methods on different instances are
//! called concurrently.
//!
//! **Failure.** [`Error`] names the operation and the instance; `destroy` of a missing instance succeeds.

pub mod access;
pub mod calls;
mod drivers;
pub mod error;
pub mod fake;
pub mod guest;
pub mod host;
pub mod migrate;
mod remote_disk;
pub mod stateful;
pub mod terminal;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use basalt_model::device::MountOptions;

pub use access::{ByteStream, ExecRequest, GuestAccess, GuestFiles, GuestIo, GuestProcess, GuestScreen, Quiesced};
pub use calls::{Call, GuestCalls};
pub use drivers::Drivers;
pub use error::Error;
pub use guest::{
    Attachment, Container, DeviceFile, Disk, DiskUsage, Event, FileSystemUsage, FirmwareKind, Guest, GuestMetrics,
    GuestSpec, GuestStatus, IdMap, Limits, Link, Links, LowLevelSettings, Medium, MicroVmSettings, Nic, Probe, Proxy,
    RootFs, Routed, State, SwitchPort, Syscalls, Traffic, Usage, Vm,
};
pub use migrate::{Migratable, MigrationStreams, Sending};
pub use remote_disk::{DiskClients, RemoteDisk};
pub use stateful::Stateful;

use std::path::Path;

use async_trait::async_trait;
use basalt_model::InstanceId;
use basalt_model::instance::{Engine, StopMode};
use tokio::sync::mpsc;

/// Life cycle of the guests that one engine runs on this host.
#[async_trait]
pub trait InstanceDriver: Send + Sync + std::fmt::Debug {
    /// The engine behind this driver.
    fn engine(&self) -> Engine;

    /// Whether this engine has a runtime directory for the guest. Only called if several engines can run that kind of
    /// guest, as QEMU and `basalt-vmm` both run VMs.
    fn has_guest(&self, _id: InstanceId) -> bool {
        false
    }

    /// Whether a running guest can write to this disk or directory of the host. Only needed for engines whose guests
    /// can keep a device after it was removed from their configuration.
    fn writes_to(&self, _id: InstanceId, _source: &Path) -> bool {
        false
    }

    /// Checks the host's support for this engine. Missing components are part of the result, never an error.
    async fn probe(&self) -> Probe;

    /// All of this engine's guests on this host, whether or not they run or the agent knows them.
    async fn list(&self) -> Result<Vec<GuestStatus>, Error>;

    /// One guest; `None` if the host has no record of it.
    async fn inspect(&self, id: InstanceId) -> Result<Option<GuestStatus>, Error>;

    /// Writes what `start` needs (runtime directory, engine config), stamped with the guest's epoch. Idempotent.
    /// Changes that a running guest can take (limits and devices) apply at once, independently of each other; all other
    /// changes apply at its next start.
    ///
    /// # Errors
    /// Names each limit and device of a running guest that could not be changed. The guest keeps their old settings,
    /// and its status does not show the new generation until all changes are applied.
    async fn prepare(&self, guest: &GuestSpec) -> Result<(), Error>;

    /// Starts a prepared guest and returns once its init runs. Does nothing if the guest already runs under the same
    /// start number (`guest.start_number`), which identifies one start of the instance. If its memory was
    /// [saved](Stateful), the guest resumes from it.
    async fn start(&self, guest: &GuestSpec) -> Result<(), Error>;

    /// Stops the guest: cleanly within the mode's timeout, or at once with `force`. Stopping a stopped guest succeeds.
    ///
    /// # Errors
    /// [`Error::Timeout`] when a clean stop timed out; the guest keeps running.
    async fn stop(&self, id: InstanceId, mode: StopMode) -> Result<(), Error>;

    /// Freezes all processes of the guest. Idempotent.
    async fn pause(&self, id: InstanceId) -> Result<(), Error>;

    /// Thaws the guest. Idempotent.
    async fn resume(&self, id: InstanceId) -> Result<(), Error>;

    /// Removes every trace of the guest except its volumes; kills it first if it runs. Idempotent.
    async fn destroy(&self, id: InstanceId) -> Result<(), Error>;

    /// Current resource usage. Cheap: reads cgroup files, starts no process.
    async fn usage(&self, id: InstanceId) -> Result<Usage, Error>;

    /// Returns the source of information about a running guest's network interfaces: its network namespace, or a list
    /// that the guest has reported.
    async fn links(&self, id: InstanceId) -> Result<Links, Error>;

    /// The stream of events, which can be taken once. An event says that an instance's state may have changed without a
    /// call to the driver.
    fn take_events(&self) -> Option<mpsc::Receiver<Event>>;

    /// Exec and console, if the engine supports them.
    fn access(&self) -> Option<&dyn GuestAccess>;

    /// File access through the guest, if the host cannot read its files.
    fn files(&self) -> Option<&dyn GuestFiles> {
        None
    }

    /// The guests' screens, if they have any.
    fn screens(&self) -> Option<&dyn GuestScreen> {
        None
    }

    /// Live migration, if the engine supports it.
    fn migratable(&self) -> Option<&dyn Migratable> {
        None
    }

    /// Saved memory, if the engine supports it.
    fn stateful(&self) -> Option<&dyn Stateful> {
        None
    }

    /// Calls from guests to their host, if the engine supports them.
    fn guest_calls(&self) -> Option<&dyn GuestCalls> {
        None
    }
}
