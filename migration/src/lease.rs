//! This member's lease on the guests that other members may take over, and the leases that it grants while it is the
//! leader. The protocol is in [`crate::lease::rules`]. Three modules use [`Leases`]:
//!
//! - `peer::heartbeat` grants leases on the leader, and renews the local lease on each member.
//! - `failover::fencing` asks whether guests may run, and tells the lease guard which guests to kill, and when.
//! - `controller::failover` blocks the renewal of an ended lease before a failover, and allows it again afterwards.

pub mod guard;
pub mod rules;

use std::time::{Duration, Instant};

use basalt_model::port::RaftStatus;
use basalt_model::{NodeId, Version};
use basalt_runtime::host_info;
use parking_lot::{Mutex, MutexGuard};

use crate::lease::rules::{Grant, Grants, MemberLease, Permission};

/// The lease of this member, and the leases that it has granted to others.
#[derive(Debug)]
pub struct Leases {
    grants: Mutex<Grants>,
    local_lease: Mutex<MemberLease>,
}

impl Default for Leases {
    fn default() -> Self {
        Leases { grants: Mutex::new(Grants::new(Instant::now())), local_lease: Mutex::default() }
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

    /// Grants a lease to a member, if this member is the leader.
    pub fn grant(&self, node: NodeId, raft_status: &RaftStatus) -> Option<Grant> {
        if raft_status.leader != Some(raft_status.local_id) {
            return None;
        }
        // On the leader, this is the time since a quorum last acknowledged it.
        let quorum_age = raft_status.since_leader_contact?;
        self.grants().grant(node, raft_status.term, quorum_age, Instant::now())
    }

    /// Renews this member's lease. `requested_at` is the host's uptime when the lease was requested.
    pub fn renew(&self, grant: Grant, requested_at: Duration) {
        self.local_lease.lock().renew(grant, requested_at);
    }

    /// Assumes a short lease, for a restarted agent that does not know when its last lease ends. No guest can start
    /// under this lease, because it requires a state version that the member never reaches.
    pub(crate) fn assume_short_lease(&self, length: Duration) {
        let lease_ms = u64::try_from(length.as_millis()).unwrap_or(0);
        self.local_lease.lock().renew(
            Grant { remaining_ms: lease_ms, length_ms: lease_ms, required_version: Version(u64::MAX) },
            host_info::uptime(),
        );
    }

    /// What this member may do now with guests that others may take over.
    pub(crate) fn permission(&self) -> Permission {
        self.local_lease.lock().permission(host_info::uptime())
    }

    /// Returns the host uptime by which the guests that other members may take over must have been killed.
    pub(crate) fn kill_deadline(&self) -> Option<Duration> {
        self.local_lease.lock().kill_deadline()
    }
}
