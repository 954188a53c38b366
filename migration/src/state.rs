//! In-memory state of the migrations and guarded guests of this member. The modules that use it have its methods.

use crate::vm_transport::{Line, OutgoingId};
use basalt_driver::ByteStream;
use basalt_model::{Epoch, InstanceId};
use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use parking_lot::Mutex;

/// Guests that are being moved here, from the moment they must stop on their source members.
#[derive(Debug, Default)]
pub struct Downtimes(pub(super) Mutex<BTreeMap<InstanceId, Timeline>>);

#[derive(Debug, Clone, Copy)]
pub(super) struct Timeline {
    pub(super) started_at: Instant,
    /// A VM that is only paused is never down, and nothing is copied after that.
    pub(super) stopped_at: Option<Instant>,
    pub(super) copied_at: Option<Instant>,
}

/// Instances whose volumes are complete here and that wait for the rest of their groups, with the epochs of their moves.
#[derive(Debug, Default)]
pub struct ArrivedInstances(pub(super) Mutex<BTreeMap<InstanceId, Epoch>>);

/// Guests that the guard process has received in its latest order.
#[derive(Debug, Default)]
pub struct GuardedGuests {
    pub(super) guests: Mutex<BTreeSet<InstanceId>>,
    /// Whether the agent works on instances: it waits for a quorum first.
    pub(super) has_begun: AtomicBool,
}

pub(super) type ConnectedLines = BTreeMap<Line, Box<dyn ByteStream>>;

/// Connections of VMs whose other connections are still missing.
#[derive(Default)]
pub struct OutgoingMigrations(pub(super) Mutex<BTreeMap<OutgoingId, ConnectedLines>>);

impl std::fmt::Debug for OutgoingMigrations {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("OutgoingMigrations")
    }
}
