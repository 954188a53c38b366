//! The lease protocol, without I/O. A lease says until when a member may run the guests that other members can take
//! over from it.
//!
//! ```text
//!  member: Lease                              leader: Grants
//!   requests with each heartbeat -----------> grants if a quorum has recently confirmed the leader
//!   counts from its request <------ Grant --- counts from the time of the grant
//!   stops its guests before the lease ends    starts a failover after the lease has ended
//! ```
//! **Invariant.** When [`Grants::block_renewal_if_ended`] reports that a lease has ended, the member has stopped its
//! guests, and starts none until it has applied the decisions made meanwhile. Clocks are never compared: both sides
//! measure a duration, which begins earlier on the member. The cluster state records the longest lease that the leader
//! may grant. A new leader waits that long before any failover.
//!
//! **Failure.** If a member is suspended with all its processes, its guests run briefly when it resumes: only a
//! hardware watchdog prevents that.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basalt_model::{NodeId, Version};
use serde::{Deserialize, Serialize};

/// Longest lease.
pub const MAX_LEASE_LENGTH: Duration = Duration::from_secs(20);

/// Extra time that the leader waits, because clocks of different hosts run at slightly different rates, and a guest
/// does not terminate instantly.
const SAFETY_MARGIN: Duration = Duration::from_millis(500);

/// If the leader's agent has not been scheduled for this long, it counts as stalled. Members could not renew their
/// leases during the stall, even if they were healthy.
const STALL_THRESHOLD: Duration = Duration::from_secs(3);

/// A member shuts its guests down in the last third of its lease, and kills them in the last tenth.
const STOP_MARGIN_DIVISOR: u32 = 3;
const KILL_MARGIN_DIVISOR: u32 = 10;

/// Returns how long leases last in a cluster that declares a member offline after `threshold`.
pub fn lease_length(threshold: Duration) -> Duration {
    threshold.min(MAX_LEASE_LENGTH)
}

/// A lease, as sent to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Remaining time, counted from the member's request.
    #[serde(rename = "lease_ms")]
    pub remaining_ms: u64,
    /// The current full length of a lease. It determines how long before the end the guests are stopped.
    pub length_ms: u64,
    /// The member starts no guest under the lease until it has applied this state version.
    #[serde(rename = "version")]
    pub required_version: Version,
}

/// The leader's side: the leases that it has granted. Every member has this value, but only the leader grants leases.
#[derive(Debug)]
pub struct Grants {
    /// The configured lease length, and when it last changed.
    length: Duration,
    length_changed_at: Instant,
    /// Time of the last call to `record_running`.
    last_running_at: Option<Instant>,
    term: Option<Term>,
}

/// The leases of one Raft term in which this member is the leader.
#[derive(Debug)]
struct Term {
    /// The Raft term.
    number: u64,
    /// When this leader began to grant leases in the term.
    started_at: Instant,
    /// Since when this leader has run without a stall.
    resumed_at: Instant,
    /// Longest lease that a former leader may have granted.
    former_leader_length: Duration,
    /// Longest lease that this leader may grant, as recorded in the cluster state. The next leader waits that long.
    recorded_length: Duration,
    /// The state version that members must apply before they start guests under a new lease.
    required_version: Version,
    granted_leases: BTreeMap<NodeId, GrantedLease>,
}

#[derive(Debug, Clone, Copy)]
struct GrantedLease {
    expires_at: Instant,
    /// Whether instances are being taken over from the member, so that it gets no new lease.
    is_renewal_blocked: bool,
}

impl Grants {
    pub fn new(now: Instant) -> Self {
        Grants { length: MAX_LEASE_LENGTH, length_changed_at: now, last_running_at: None, term: None }
    }

    /// Updates the lease length from the configuration.
    pub fn set_length(&mut self, length: Duration, now: Instant) {
        if length != self.length {
            self.length = length;
            self.length_changed_at = now;
        }
    }

    /// Records that the agent is running; call it every second. After a stall, healthy members get a full lease length
    /// to renew, as they do from a new leader.
    pub fn record_running(&mut self, now: Instant) {
        if self.was_stalled(now)
            && let Some(current_term) = &mut self.term
        {
            current_term.resumed_at = now;
        }
        self.last_running_at = Some(now);
    }

    fn was_stalled(&self, now: Instant) -> bool {
        self.last_running_at.is_some_and(|last_running_at| now > last_running_at + STALL_THRESHOLD)
    }

    /// Returns the maximum lease length that the leader of `term` must record in the cluster state before it continues,
    /// if that length has changed. A shorter length is recorded only once all longer leases have expired.
    pub fn length_to_record(&mut self, term: u64, now: Instant) -> Option<Duration> {
        let Some(current_term) = self.term.as_mut().filter(|current_term| current_term.number == term) else {
            return Some(self.length);
        };
        let longer_leases_end_at = (current_term.started_at + current_term.former_leader_length)
            .max(self.length_changed_at + current_term.recorded_length)
            + SAFETY_MARGIN;
        let is_due = self.length > current_term.recorded_length
            || self.length < current_term.recorded_length && now > longer_leases_end_at;
        if is_due {
            // Grant no lease above the shorter length from now on: the proposal that records it may be committed even
            // if this leader never learns of that.
            current_term.recorded_length = current_term.recorded_length.min(self.length);
        }
        is_due.then_some(self.length)
    }

    /// Starts or continues granting leases of at most `recorded_length`, the length in the cluster state. The caller
    /// ensures that each earlier failover decision is either part of the state at `version`, or will be refused.
    pub fn begin_granting(&mut self, term: u64, recorded_length: Duration, version: Version, now: Instant) {
        match self.term.as_mut().filter(|current_term| current_term.number == term) {
            Some(current_term) => {
                current_term.recorded_length = recorded_length;
                current_term.required_version = current_term.required_version.max(version);
                current_term.granted_leases.values_mut().for_each(|lease| lease.is_renewal_blocked = false);
            }
            None => {
                self.term = Some(Term {
                    number: term,
                    started_at: now,
                    resumed_at: now,
                    former_leader_length: recorded_length,
                    recorded_length,
                    required_version: version,
                    granted_leases: BTreeMap::new(),
                });
            }
        }
    }

    /// Stops granting leases, because this member is no longer the leader.
    pub fn stop_granting(&mut self) {
        self.term = None;
    }

    /// Grants a lease to `node`. `quorum_age` is the time since a quorum last confirmed this member as the leader of
    /// `term`.
    pub fn grant(&mut self, node: NodeId, term: u64, quorum_age: Duration, now: Instant) -> Option<Grant> {
        let current_term = self.term.as_mut().filter(|current_term| current_term.number == term)?;
        let length = self.length.min(current_term.recorded_length);
        let remaining = length.checked_sub(quorum_age)?;
        let lease = current_term
            .granted_leases
            .entry(node)
            .or_insert(GrantedLease { expires_at: now, is_renewal_blocked: false });
        if lease.is_renewal_blocked {
            return None;
        }
        lease.expires_at = lease.expires_at.max(now + remaining);
        let [remaining_ms, length_ms] = [remaining, length].map(millis);
        Some(Grant { remaining_ms, length_ms, required_version: current_term.required_version })
    }

    /// Whether the member's last lease has ended. The member may get another lease at any time, so a failover decision
    /// must use [`Grants::block_renewal_if_ended`].
    pub fn has_lease_ended(&self, node: NodeId, now: Instant) -> bool {
        if self.was_stalled(now) {
            return false;
        }
        self.term.as_ref().is_some_and(|current_term| {
            let earliest_end = (current_term.started_at + current_term.former_leader_length)
                .max(current_term.resumed_at + self.length.min(current_term.recorded_length));
            now > current_term
                .granted_leases
                .get(&node)
                .map_or(earliest_end, |lease| lease.expires_at.max(earliest_end))
                + SAFETY_MARGIN
        })
    }

    /// Whether the member's last lease has ended. If so, it gets no new lease until [`Grants::allow_renewal`].
    pub fn block_renewal_if_ended(&mut self, node: NodeId, now: Instant) -> bool {
        let has_ended = self.has_lease_ended(node, now);
        if has_ended && let Some(current_term) = &mut self.term {
            current_term
                .granted_leases
                .entry(node)
                .or_insert(GrantedLease { expires_at: current_term.started_at, is_renewal_blocked: true })
                .is_renewal_blocked = true;
        }
        has_ended
    }

    /// Allows leases for the member again. `version` is a state version that includes the failover decisions about its
    /// instances.
    pub fn allow_renewal(&mut self, node: NodeId, version: Version) {
        let Some(current_term) = &mut self.term else { return };
        current_term.required_version = current_term.required_version.max(version);
        if let Some(lease) = current_term.granted_leases.get_mut(&node) {
            lease.is_renewal_blocked = false;
        }
    }
}

/// Converts to milliseconds, rounding down so that a lease never becomes longer.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(0)
}

/// What a member may do with the guests that others can take over from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Permission {
    /// The agent has just started and has no lease yet. Running guests keep running, and none is started.
    Unknown,
    /// Guests may run, and may be started once the member has applied this state version.
    Run(Version),
    /// Guests are shut down now, because the lease is about to end.
    Stop,
    /// Guests are killed.
    Kill,
}

/// The member's side. Times are host uptimes, which include the time during which the host was suspended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemberLease {
    expires_at: Option<Duration>,
    length: Duration,
    required_version: Version,
}

impl MemberLease {
    /// Applies a grant that the member requested at uptime `requested_at`.
    pub fn renew(&mut self, grant: Grant, requested_at: Duration) {
        let expires_at = requested_at + Duration::from_millis(grant.remaining_ms);
        let length = Duration::from_millis(grant.length_ms);
        *self = MemberLease {
            expires_at: self.expires_at.max(Some(expires_at)),
            length,
            required_version: grant.required_version,
        };
    }

    /// Returns the uptime at which guests must be dead, if it is known.
    pub fn kill_deadline(&self) -> Option<Duration> {
        self.expires_at.map(|expires_at| expires_at.saturating_sub(self.length / KILL_MARGIN_DIVISOR))
    }

    pub fn permission(&self, now: Duration) -> Permission {
        let (Some(expires_at), Some(kill_deadline)) = (self.expires_at, self.kill_deadline()) else {
            return Permission::Unknown;
        };
        match now {
            now if now >= kill_deadline => Permission::Kill,
            now if now + self.length / STOP_MARGIN_DIVISOR >= expires_at => Permission::Stop,
            _ => Permission::Run(self.required_version),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);
    const LENGTH: Duration = Duration::from_secs(10);
    const SECOND: Duration = Duration::from_secs(1);

    /// Returns a leader that has just begun to grant leases in term 1, and the current time. The former leader granted
    /// leases of the same length.
    fn leader() -> (Grants, Instant) {
        let now = Instant::now();
        let mut grants = Grants::new(now);
        grants.set_length(LENGTH, now);
        assert_eq!(grants.length_to_record(1, now), Some(LENGTH));
        grants.begin_granting(1, LENGTH, Version(7), now);
        (grants, now)
    }

    #[test]
    fn a_member_is_lost_once_its_last_lease_has_ended() {
        let (mut grants, now) = leader();
        assert!(!grants.block_renewal_if_ended(NODE, now + LENGTH), "the former leader may have granted one");
        let granted = grants.grant(NODE, 1, SECOND, now + LENGTH).unwrap();
        assert_eq!(granted, Grant { remaining_ms: 9000, length_ms: 10_000, required_version: Version(7) });
        let end = now + LENGTH + Duration::from_secs(9);
        assert!(!grants.block_renewal_if_ended(NODE, end + SAFETY_MARGIN));
        assert!(grants.grant(NODE, 1, LENGTH * 2, end).is_none(), "nobody has confirmed this leader");
        assert!(grants.grant(NODE, 2, Duration::ZERO, end).is_none(), "it has not begun in that term");
        assert!(grants.block_renewal_if_ended(NODE, end + SAFETY_MARGIN + SECOND));
        assert!(grants.grant(NODE, 1, Duration::ZERO, end + LENGTH).is_none(), "its instances are being taken over");
        grants.allow_renewal(NODE, Version(9));
        let granted = grants.grant(NODE, 1, Duration::ZERO, end + LENGTH).unwrap();
        assert_eq!(granted.required_version, Version(9), "it must know of that");
        assert!(!grants.block_renewal_if_ended(NODE, end + LENGTH * 2));
    }

    #[test]
    fn a_leader_that_was_stalled_waits_for_a_whole_lease() {
        let (mut grants, now) = leader();
        grants.record_running(now);
        grants.grant(NODE, 1, Duration::ZERO, now).unwrap();
        let resumed = now + LENGTH * 3;
        assert!(!grants.block_renewal_if_ended(NODE, resumed), "it has not noticed the stall yet");
        for seconds in 0..=11 {
            grants.record_running(resumed + SECOND * seconds);
            assert_eq!(grants.block_renewal_if_ended(NODE, resumed + SECOND * seconds), seconds == 11);
        }
    }

    #[test]
    fn the_next_leader_knows_how_long_leases_may_last() {
        let (mut grants, now) = leader();
        let lease = |grants: &mut Grants, at: Instant| grants.grant(NODE, 1, Duration::ZERO, at).unwrap().remaining_ms;
        assert_eq!(grants.length_to_record(1, now + SECOND), None);
        grants.set_length(LENGTH * 2, now + SECOND);
        assert_eq!(lease(&mut grants, now + SECOND), 10_000, "longer ones are not recorded yet");
        assert_eq!(grants.length_to_record(1, now + SECOND), Some(LENGTH * 2));
        grants.begin_granting(1, LENGTH * 2, Version(8), now + SECOND);
        assert_eq!(lease(&mut grants, now + SECOND), 20_000);
        grants.set_length(SECOND, now + SECOND * 2);
        assert_eq!(lease(&mut grants, now + SECOND * 2), 1000);
        assert_eq!(grants.length_to_record(1, now + SECOND * 22), None, "a long one may not have ended");
        assert_eq!(grants.length_to_record(1, now + SECOND * 23), Some(SECOND));
        grants.set_length(LENGTH * 2, now + SECOND * 23);
        assert_eq!(lease(&mut grants, now + SECOND * 23), 1000, "the short one may be recorded");
        let mut next = Grants::new(now);
        next.set_length(SECOND, now);
        next.begin_granting(2, LENGTH * 2, Version(9), now);
        assert!(
            !next.block_renewal_if_ended(NODE, now + LENGTH * 2)
                && next.block_renewal_if_ended(NODE, now + LENGTH * 2 + SECOND)
        );
    }

    #[test]
    fn guests_are_down_before_the_lease_ends() {
        let asked = SECOND * 100;
        let grant = Grant { remaining_ms: 9000, length_ms: 10_000, required_version: Version(3) };
        let mut lease = MemberLease::default();
        assert_eq!(lease.permission(asked), Permission::Unknown);
        lease.renew(grant, asked);
        let at = |ms: u64| lease.permission(asked + Duration::from_millis(ms));
        assert_eq!([at(0), at(5600)], [Permission::Run(Version(3)); 2]);
        assert_eq!([at(5700), at(7900)], [Permission::Stop; 2]);
        assert_eq!([at(8000), at(60_000)], [Permission::Kill; 2]);
        lease.renew(Grant { remaining_ms: 1000, ..grant }, asked);
        assert_eq!(lease.permission(asked + SECOND), Permission::Run(Version(3)), "the leader counts the longest one");
    }

    #[test]
    fn guests_run_on_when_leases_get_longer() {
        let (mut grants, now) = leader();
        grants.set_length(LENGTH * 4, now);
        let granted = grants.grant(NODE, 1, Duration::ZERO, now).unwrap();
        let mut lease = MemberLease::default();
        lease.renew(granted, SECOND);
        assert_eq!(lease.permission(SECOND * 2), Permission::Run(Version(7)), "a third of a short one is short, too");
    }
}
