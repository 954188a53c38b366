//! The requests that the target of a VM's live migration makes to the source. The VM's data travels on several
//! connections, and a [`ConnectionPurpose`] says what each of them carries.
//!
//! ```text
//!   target: target::vm                      source: source::vm
//!     hardware ---------------------------------->  returns the virtual hardware that the VM needs at each start
//!     describe ---------------------------------->  returns what the target needs to start a matching QEMU
//!     copies the disks, starts a waiting QEMU
//!     opens the connections --------------------->  sends the VM, and reports each stage to the cluster
//!     rounds ------------------------------------>  returns how often it has copied the disk changes so far
//! ```

use std::io;

use async_trait::async_trait;
use basalt_driver::ByteStream;
use basalt_model::instance::{Instance, Move};
use basalt_model::volume::Content;
use basalt_model::{ClusterState, Epoch, InstanceId, NodeId};
use basalt_pools::layout;
use basalt_port::transfer::Rounds;
use basalt_step::StepError;

/// A VM migration as seen by the source: the instance, and the target's epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct OutgoingMigrationId {
    pub id: InstanceId,
    pub target_epoch: Epoch,
}

/// The multifd settings: parallel connections for memory pages. The target chooses them, and tells the source with
/// [`ConnectionPurpose::Memory`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Channels {
    pub count: u8,
    pub compress: bool,
}

/// The purpose of a connection between the QEMU processes of the source and the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionPurpose {
    /// The main migration stream.
    Memory(Channels),
    /// One of the multifd channels.
    Channel(u8),
    /// The root disk. This connection is omitted if the disk stays in a shared pool.
    RootDisk,
    /// One of the storage volumes that the VM writes to, counted in the order of their devices.
    Volume(usize),
}

impl ConnectionPurpose {
    /// Returns the name that stands for this purpose in the URL path of the request that opens the connection.
    pub fn name(self) -> String {
        match self {
            ConnectionPurpose::Memory(Channels { count: 0, .. }) => "memory".to_owned(),
            ConnectionPurpose::Memory(Channels { count, compress: false }) => format!("memory{count}"),
            ConnectionPurpose::Memory(Channels { count, compress: true }) => format!("memory{count}-zstd"),
            ConnectionPurpose::Channel(number) => format!("channel{number}"),
            ConnectionPurpose::RootDisk => "disk".to_owned(),
            ConnectionPurpose::Volume(number) => format!("volume{number}"),
        }
    }

    /// Parses a result of [`Self::name`].
    pub fn from_name(name: &str) -> Option<Self> {
        let number: usize = name.trim_matches(|c: char| !c.is_ascii_digit()).parse().unwrap_or(0);
        let count = u8::try_from(number).unwrap_or(0);
        let memory = [false, true].map(|compress| ConnectionPurpose::Memory(Channels { count, compress }));
        memory
            .into_iter()
            .chain([ConnectionPurpose::Channel(count), ConnectionPurpose::RootDisk, ConnectionPurpose::Volume(number)])
            .find(|purpose| purpose.name() == name)
    }
}

/// Returns the device names of the storage volumes that a VM writes to and that are copied. Each needs a
/// [`ConnectionPurpose::Volume`]. The list does not change during the move.
pub(super) fn copied_writable_disks(view: &ClusterState, instance: &Instance, current_move: &Move) -> Vec<String> {
    let attached_volumes = layout::attached_volumes(view, current_move.from, instance).into_iter();
    let copied_disks = attached_volumes.filter(|(_, disk, volume)| {
        let is_copied = view.instance_moving_volume(volume.id).is_some() && !view.is_shared_pool(&volume.pool);
        volume.content == Content::Block && !disk.readonly && is_copied
    });
    copied_disks.map(|(device, ..)| device).collect()
}

/// Sends the requests of a live migration to the source member.
#[async_trait]
pub trait VmTransport: Send + Sync + std::fmt::Debug {
    /// Asks the source for the record of the virtual hardware that the VM keeps across restarts. Returns `None` if the
    /// VM has no such record.
    async fn hardware(&self, owner: NodeId, migration_id: OutgoingMigrationId) -> Result<Option<String>, StepError>;

    /// Asks the source for its engine's description of the running VM, from which the target starts a matching QEMU.
    ///
    /// # Errors
    /// [`StepError::Refused`] if the VM cannot be live-migrated.
    async fn describe(&self, owner: NodeId, migration_id: OutgoingMigrationId) -> Result<String, StepError>;

    /// Asks the source how many rounds of disk changes it has copied for an outgoing VM. `None` if it does not answer.
    async fn rounds(&self, owner: NodeId, id: InstanceId) -> Option<Rounds>;

    /// Opens a connection to the source's QEMU.
    async fn open(
        &self,
        owner: NodeId,
        migration_id: OutgoingMigrationId,
        purpose: ConnectionPurpose,
    ) -> io::Result<Box<dyn ByteStream>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_purposes_keep_their_names() {
        let memory = |count, compress| ConnectionPurpose::Memory(Channels { count, compress });
        for (name, purpose) in [
            ("memory", memory(0, false)),
            ("memory2", memory(2, false)),
            ("memory16-zstd", memory(16, true)),
            ("channel0", ConnectionPurpose::Channel(0)),
            ("disk", ConnectionPurpose::RootDisk),
            ("volume300", ConnectionPurpose::Volume(300)),
        ] {
            assert_eq!((purpose.name().as_str(), ConnectionPurpose::from_name(name)), (name, Some(purpose)));
        }
        assert_eq!(
            ["hardware", "memory0", "memory300", "memory2-lz4", "volume"].map(ConnectionPurpose::from_name),
            [None; 5]
        );
    }
}
