//! In-memory state of this member's migrations, and of the guests that its lease guard watches. The methods of these
//! types are in the modules that use them.

use crate::vm_transport::{ConnectionPurpose, OutgoingMigrationId};
use basalt_driver::ByteStream;
use basalt_model::{Epoch, InstanceId};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use parking_lot::Mutex;

/// Measures the downtime of each guest that is being moved here. A guest's timeline begins when its source member is
/// about to stop or pause it.
#[derive(Debug, Default)]
pub struct Downtimes(pub(super) Mutex<BTreeMap<InstanceId, Timeline>>);

#[derive(Debug, Clone, Copy)]
pub(super) struct Timeline {
    /// When the source was about to stop or pause the guest.
    pub(super) started_at: Instant,
    /// When the source had stopped the guest. `None` for a VM that is only paused.
    pub(super) stopped_at: Option<Instant>,
    /// When the last changes of the guest's volumes had arrived. `None` for a VM that is only paused.
    pub(super) copied_at: Option<Instant>,
}

/// Incoming instances whose volumes are complete and that wait for the rest of their instance group. Each has the
/// epoch that it will have on this member after the move.
#[derive(Debug, Default)]
pub struct ArrivedInstances(pub(super) Mutex<BTreeMap<InstanceId, Epoch>>);

/// The guests in the latest list that was sent to the lease guard.
#[derive(Debug, Default)]
pub struct GuardedGuests {
    pub(super) guests: Mutex<BTreeSet<InstanceId>>,
    /// Whether the agent has begun to manage instances. After its start, the agent first waits for a quorum.
    pub(super) is_managing_instances: AtomicBool,
}

/// The connections that the target has opened for one live migration.
pub(super) type MigrationConnections = BTreeMap<ConnectionPurpose, Box<dyn ByteStream>>;

/// Outgoing live migrations for which the target has not opened all connections yet.
#[derive(Default)]
pub struct OutgoingMigrations(pub(super) Mutex<BTreeMap<OutgoingMigrationId, MigrationConnections>>);

impl std::fmt::Debug for OutgoingMigrations {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("OutgoingMigrations")
    }
}
