//! This member's lease on the guests that others may take over, and the leases that it grants while it leads. The rules are
//! those of [`crate::lease::rules`].
//!
//! ```text
//!  peer::heartbeat --grant, renew--> Leases <--permission-- failover::fencing --orders--> guard, a process of its own
//!  controller::failover ---take, allow--^
//! ```

pub mod guard;
pub mod rules;

use std::time::{Duration, Instant};

use basalt_model::port::RaftStatus;
use basalt_model::{NodeId, Version};
use basalt_runtime::host_info;
use parking_lot::{Mutex, MutexGuard};

use crate::lease::rules::{Grant, Grants, Lease, Permission};

/// The lease of this member, and those of the others.
#[derive(Debug)]
pub struct Leases {
    grants: Mutex<Grants>,
    own: Mutex<Lease>,
}

impl Default for Leases {
    fn default() -> Self {
        Leases { grants: Mutex::new(Grants::new(Instant::now())), own: Mutex::default() }
    }
}

impl Leases {
    pub fn grants(&self) -> MutexGuard<'_, Grants> {
        self.grants.lock()
    }

    /// Whether the leader has renewed this member's lease in time.
    pub fn is_held(&self) -> bool {
        matches!(self.permission(), Permission::Run(_))
    }

    /// Grants a lease to a member, if this one leads.
    pub fn grant(&self, node: NodeId, standing: &RaftStatus) -> Option<Grant> {
        if standing.leader != Some(standing.me) {
            return None;
        }
        let age = standing.last_contact?;
        self.grants().grant(node, standing.term, age, Instant::now())
    }

    /// Renews this member's lease. `asked` is the host's uptime when the lease was requested.
    pub fn renew(&self, grant: Grant, asked: Duration) {
        self.own.lock().renew(grant, asked);
    }

    /// Assumes a short lease, for a new agent that does not know when its last lease ends. No guest starts under it.
    pub(crate) fn assume_short_lease(&self, limit: Duration) {
        let lease_ms = u64::try_from(limit.as_millis()).unwrap_or(0);
        self.own.lock().renew(Grant { lease_ms, length_ms: lease_ms, version: Version(u64::MAX) }, host_info::uptime());
    }

    /// What this member may do now with guests that others may take over.
    pub(crate) fn permission(&self) -> Permission {
        self.own.lock().permission(host_info::uptime())
    }

    /// Returns the host uptime at which the guarded guests must be dead.
    pub(crate) fn kill_deadline(&self) -> Option<Duration> {
        self.own.lock().kill_deadline()
    }
}
