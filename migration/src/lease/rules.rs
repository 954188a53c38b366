//! Leases: until when a member may run the guests that others take over from it.
//!
//! ```text
//!  member: Lease                              leader: Grants
//!   asks with each heartbeat ---------------> a quorum has confirmed the leader a moment ago
//!   counts from when it asked <---- Grant --- counts from now
//!   ends its guests before that is over       takes over once that is over
//! ```
//! **Invariant.** When [`Grants::close_if_ended`] reports that a lease has ended, the member has stopped its guests, and starts
//! none until it has applied the decisions made meanwhile. Clocks are never compared: both sides measure a duration,
//! which begins earlier on the member. The cluster state records the longest lease that the leader may grant. A new
//! leader waits that long before any failover.
//!
//! **Failure.** If a member is suspended with all its processes, its guests run briefly when it resumes: only a
//! hardware watchdog prevents that.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use basalt_model::{NodeId, Version};
use serde::{Deserialize, Serialize};

/// Longest lease.
pub const MAX_LEASE_LENGTH: Duration = Duration::from_secs(20);

/// Clocks of different hosts run at slightly different rates, and a guest does not terminate instantly.
const SAFETY_MARGIN: Duration = Duration::from_millis(500);

/// A program that has not run for this long was stalled: it could not have granted the leases that members asked for.
const STALL_THRESHOLD: Duration = Duration::from_secs(3);

/// Returns how long leases last in a cluster that declares a member offline after `threshold`.
pub fn length(threshold: Duration) -> Duration {
    threshold.min(MAX_LEASE_LENGTH)
}

/// A lease, as sent to a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// Remaining time, counted from the member's request.
    pub lease_ms: u64,
    /// The current full length of a lease. It determines how long before the end the guests are stopped.
    pub length_ms: u64,
    /// The member starts no guest under the lease until it has applied this state version.
    pub version: Version,
}

/// The leader's side. Every member has it, and only the leader grants.
#[derive(Debug)]
pub struct Grants {
    /// The configured lease length, and when it last changed.
    length: Duration,
    length_changed_at: Instant,
    /// When this program was last seen to run.
    last_running_at: Option<Instant>,
    term: Option<Term>,
}

#[derive(Debug)]
struct Term {
    number: u64,
    since: Instant,
    /// Since when this leader has run without a stall.
    resumed_at: Instant,
    /// Longest lease that a former leader may have granted.
    former_leader_length: Duration,
    /// Longest lease that this leader may grant. The next leader waits that long.
    recorded_length: Duration,
    version: Version,
    members: BTreeMap<NodeId, GrantedLease>,
}

#[derive(Debug, Clone, Copy)]
struct GrantedLease {
    until: Instant,
    /// Whether instances are being taken over from the member.
    is_closed: bool,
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
        self.last_running_at.is_some_and(|running| now > running + STALL_THRESHOLD)
    }

    /// Returns the maximum lease that the leader of `term` must record before it continues, if that has changed. A
    /// shorter one is due once all longer ones have expired.
    pub fn length_to_record(&mut self, term: u64, now: Instant) -> Option<Duration> {
        let Some(current_term) = self.term.as_mut().filter(|current_term| current_term.number == term) else {
            return Some(self.length);
        };
        let ended = (current_term.since + current_term.former_leader_length)
            .max(self.length_changed_at + current_term.recorded_length)
            + SAFETY_MARGIN;
        let is_due =
            self.length > current_term.recorded_length || self.length < current_term.recorded_length && now > ended;
        if is_due {
            // The shorter length may be committed even if the leader never learns of it.
            current_term.recorded_length = current_term.recorded_length.min(self.length);
        }
        is_due.then_some(self.length)
    }

    /// Starts or continues granting leases of at most `recorded`: all decisions of earlier rounds are known or refused.
    pub fn begin(&mut self, term: u64, recorded: Duration, version: Version, now: Instant) {
        match self.term.as_mut().filter(|current_term| current_term.number == term) {
            Some(current_term) => {
                current_term.recorded_length = recorded;
                current_term.version = current_term.version.max(version);
                current_term.members.values_mut().for_each(|member| member.is_closed = false);
            }
            None => {
                let former = recorded;
                let members = BTreeMap::new();
                self.term = Some(Term {
                    number: term,
                    since: now,
                    resumed_at: now,
                    former_leader_length: former,
                    recorded_length: recorded,
                    version,
                    members,
                });
            }
        }
    }

    /// Stops granting leases, because this member is no longer the leader.
    pub fn end(&mut self) {
        self.term = None;
    }

    /// Grants a lease, as the leader of `term` that a quorum has confirmed `age` ago.
    pub fn grant(&mut self, node: NodeId, term: u64, age: Duration, now: Instant) -> Option<Grant> {
        let current_term = self.term.as_mut().filter(|current_term| current_term.number == term)?;
        let length = self.length.min(current_term.recorded_length);
        let left = length.checked_sub(age)?;
        let member = current_term.members.entry(node).or_insert(GrantedLease { until: now, is_closed: false });
        if member.is_closed {
            return None;
        }
        member.until = member.until.max(now + left);
        let [lease_ms, length_ms] = [left, length].map(millis);
        Some(Grant { lease_ms, length_ms, version: current_term.version })
    }

    /// Whether the member's last lease has ended. It may get another one at any time: decisions need
    /// [`Grants::close_if_ended`].
    pub fn has_ended(&self, node: NodeId, now: Instant) -> bool {
        if self.was_stalled(now) {
            return false;
        }
        self.term.as_ref().is_some_and(|current_term| {
            let former = (current_term.since + current_term.former_leader_length)
                .max(current_term.resumed_at + self.length.min(current_term.recorded_length));
            now > current_term.members.get(&node).map_or(former, |member| member.until.max(former)) + SAFETY_MARGIN
        })
    }

    /// Whether the member's last lease has ended. If so, it gets no new lease until [`Grants::reopen`].
    pub fn close_if_ended(&mut self, node: NodeId, now: Instant) -> bool {
        let has_ended = self.has_ended(node, now);
        if has_ended && let Some(current_term) = &mut self.term {
            current_term
                .members
                .entry(node)
                .or_insert(GrantedLease { until: current_term.since, is_closed: true })
                .is_closed = true;
        }
        has_ended
    }

    /// Allows leases for the member again. `version` includes the decisions about its instances.
    pub fn reopen(&mut self, node: NodeId, version: Version) {
        let Some(current_term) = &mut self.term else { return };
        current_term.version = current_term.version.max(version);
        if let Some(member) = current_term.members.get_mut(&node) {
            member.is_closed = false;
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
    /// Unknown: this program has just started. Running guests keep running, and none is started.
    Unknown,
    /// Guests may run, and may be started once the member has applied this state version.
    Run(Version),
    /// Guests are shut down now, because the lease is about to end.
    Stop,
    /// Guests are killed.
    Kill,
}

/// The member's side. Times are counted since the host's boot, and include those during which it was suspended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lease {
    until: Option<Duration>,
    length: Duration,
    version: Version,
}

impl Lease {
    /// Applies a grant that the member requested at uptime `asked`.
    pub fn renew(&mut self, grant: Grant, asked: Duration) {
        let until = asked + Duration::from_millis(grant.lease_ms);
        let length = Duration::from_millis(grant.length_ms);
        *self = Lease { until: self.until.max(Some(until)), length, version: grant.version };
    }

    /// Returns the uptime at which guests must be dead, if it is known.
    pub fn kill_deadline(&self) -> Option<Duration> {
        self.until.map(|until| until.saturating_sub(self.length / 10))
    }

    pub fn permission(&self, now: Duration) -> Permission {
        let (Some(until), Some(killed_at)) = (self.until, self.kill_deadline()) else { return Permission::Unknown };
        match now {
            now if now >= killed_at => Permission::Kill,
            now if now + self.length / 3 >= until => Permission::Stop,
            _ => Permission::Run(self.version),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);
    const LENGTH: Duration = Duration::from_secs(10);
    const SECOND: Duration = Duration::from_secs(1);

    /// A leader that begins now, after one that has granted leases of the same length.
    fn leader() -> (Grants, Instant) {
        let now = Instant::now();
        let mut grants = Grants::new(now);
        grants.set_length(LENGTH, now);
        assert_eq!(grants.length_to_record(1, now), Some(LENGTH));
        grants.begin(1, LENGTH, Version(7), now);
        (grants, now)
    }

    #[test]
    fn a_member_is_lost_once_its_last_lease_has_ended() {
        let (mut grants, now) = leader();
        assert!(!grants.close_if_ended(NODE, now + LENGTH), "the former leader may have granted one");
        let granted = grants.grant(NODE, 1, SECOND, now + LENGTH).unwrap();
        assert_eq!(granted, Grant { lease_ms: 9000, length_ms: 10_000, version: Version(7) });
        let end = now + LENGTH + Duration::from_secs(9);
        assert!(!grants.close_if_ended(NODE, end + SAFETY_MARGIN));
        assert!(grants.grant(NODE, 1, LENGTH * 2, end).is_none(), "nobody has confirmed this leader");
        assert!(grants.grant(NODE, 2, Duration::ZERO, end).is_none(), "it has not begun in that term");
        assert!(grants.close_if_ended(NODE, end + SAFETY_MARGIN + SECOND));
        assert!(grants.grant(NODE, 1, Duration::ZERO, end + LENGTH).is_none(), "its instances are being taken over");
        grants.reopen(NODE, Version(9));
        let granted = grants.grant(NODE, 1, Duration::ZERO, end + LENGTH).unwrap();
        assert_eq!(granted.version, Version(9), "it must know of that");
        assert!(!grants.close_if_ended(NODE, end + LENGTH * 2));
    }

    #[test]
    fn a_leader_that_was_stalled_waits_for_a_whole_lease() {
        let (mut grants, now) = leader();
        grants.record_running(now);
        grants.grant(NODE, 1, Duration::ZERO, now).unwrap();
        let resumed = now + LENGTH * 3;
        assert!(!grants.close_if_ended(NODE, resumed), "it has not noticed the stall yet");
        for seconds in 0..=11 {
            grants.record_running(resumed + SECOND * seconds);
            assert_eq!(grants.close_if_ended(NODE, resumed + SECOND * seconds), seconds == 11);
        }
    }

    #[test]
    fn the_next_leader_knows_how_long_leases_may_last() {
        let (mut grants, now) = leader();
        let lease = |grants: &mut Grants, at: Instant| grants.grant(NODE, 1, Duration::ZERO, at).unwrap().lease_ms;
        assert_eq!(grants.length_to_record(1, now + SECOND), None);
        grants.set_length(LENGTH * 2, now + SECOND);
        assert_eq!(lease(&mut grants, now + SECOND), 10_000, "longer ones are not recorded yet");
        assert_eq!(grants.length_to_record(1, now + SECOND), Some(LENGTH * 2));
        grants.begin(1, LENGTH * 2, Version(8), now + SECOND);
        assert_eq!(lease(&mut grants, now + SECOND), 20_000);
        grants.set_length(SECOND, now + SECOND * 2);
        assert_eq!(lease(&mut grants, now + SECOND * 2), 1000);
        assert_eq!(grants.length_to_record(1, now + SECOND * 22), None, "a long one may not have ended");
        assert_eq!(grants.length_to_record(1, now + SECOND * 23), Some(SECOND));
        grants.set_length(LENGTH * 2, now + SECOND * 23);
        assert_eq!(lease(&mut grants, now + SECOND * 23), 1000, "the short one may be recorded");
        let mut next = Grants::new(now);
        next.set_length(SECOND, now);
        next.begin(2, LENGTH * 2, Version(9), now);
        assert!(!next.close_if_ended(NODE, now + LENGTH * 2) && next.close_if_ended(NODE, now + LENGTH * 2 + SECOND));
    }

    #[test]
    fn guests_are_down_before_the_lease_ends() {
        let asked = SECOND * 100;
        let grant = Grant { lease_ms: 9000, length_ms: 10_000, version: Version(3) };
        let mut lease = Lease::default();
        assert_eq!(lease.permission(asked), Permission::Unknown);
        lease.renew(grant, asked);
        let at = |ms: u64| lease.permission(asked + Duration::from_millis(ms));
        assert_eq!([at(0), at(5600)], [Permission::Run(Version(3)); 2]);
        assert_eq!([at(5700), at(7900)], [Permission::Stop; 2]);
        assert_eq!([at(8000), at(60_000)], [Permission::Kill; 2]);
        lease.renew(Grant { lease_ms: 1000, ..grant }, asked);
        assert_eq!(lease.permission(asked + SECOND), Permission::Run(Version(3)), "the leader counts the longest one");
    }

    #[test]
    fn guests_run_on_when_leases_get_longer() {
        let (mut grants, now) = leader();
        grants.set_length(LENGTH * 4, now);
        let granted = grants.grant(NODE, 1, Duration::ZERO, now).unwrap();
        let mut lease = Lease::default();
        lease.renew(granted, SECOND);
        assert_eq!(lease.permission(SECOND * 2), Permission::Run(Version(7)), "a third of a short one is short, too");
    }
}
