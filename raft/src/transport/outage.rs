//! Logs outages of other members. Several calls fail per second, so an outage is only logged when it has lasted for
//! `MIN_LOGGED_DURATION`, when its kind changes, and when it ends.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::time::{Duration, Instant};

use basalt_runtime::error_chain;
use parking_lot::Mutex;
use tonic::{Code, Status};
use tracing::{info, warn};

use super::Purpose;

/// Shorter outages, such as a restart of the other member, are not logged.
const MIN_LOGGED_DURATION: Duration = Duration::from_secs(1);
/// After this time without calls, the next failure begins a new outage.
const OUTAGE_EXPIRY: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// The member does not answer.
    Silent,
    /// The member answers with an error, e.g. because its disk is full.
    Refuses,
}

#[derive(Debug)]
struct Outage {
    kind: Kind,
    /// The purpose of the last failed call, such as replication or a snapshot. Calls for other purposes may keep
    /// succeeding.
    purpose: Purpose,
    started_at: Instant,
    last_failure: Instant,
    logged_kind: Option<Kind>,
}

/// The current outages, by member.
#[derive(Debug, Default)]
pub(super) struct Outages(Mutex<BTreeMap<u64, Outage>>);

impl Outages {
    /// Records the outcome of a call.
    pub(super) fn record(&self, member: u64, purpose: Purpose, outcome: Result<(), &Status>) {
        match outcome {
            Ok(()) if self.record_success(member, purpose) => info!("member {member} answers again"),
            Ok(()) => {}
            Err(status) => {
                if let Some(description) = self.record_failure(member, purpose, status, Instant::now()) {
                    warn!("member {member} {description}");
                }
            }
        }
    }

    /// Records a failed call. Returns the description to log, if the outage is due to be logged.
    fn record_failure(&self, member: u64, purpose: Purpose, status: &Status, now: Instant) -> Option<String> {
        let is_silent =
            [Code::Unavailable, Code::DeadlineExceeded, Code::Cancelled, Code::Unknown].contains(&status.code());
        let kind = if is_silent { Kind::Silent } else { Kind::Refuses };
        let mut outages = self.0.lock();
        let new_outage = || Outage { kind, purpose, started_at: now, last_failure: now, logged_kind: None };
        let outage = outages.entry(member).or_insert_with(new_outage);
        if now.duration_since(outage.last_failure) > OUTAGE_EXPIRY {
            *outage = new_outage();
        }
        if outage.kind != kind {
            outage.kind = kind;
            outage.started_at = now;
        }
        outage.purpose = purpose;
        outage.last_failure = now;
        if outage.logged_kind == Some(kind) || now.duration_since(outage.started_at) < MIN_LOGGED_DURATION {
            return None;
        }
        outage.logged_kind = Some(kind);
        let reason = status.source().map_or_else(|| status.message().to_owned(), error_chain);
        Some(match kind {
            Kind::Silent => format!("does not answer: {reason}"),
            Kind::Refuses => format!("refuses calls: {reason}"),
        })
    }

    /// Records a successful call. It ends the outage if it has the purpose of the last failed call, or if it replicates
    /// entries. Returns whether it has ended an outage that was logged.
    fn record_success(&self, member: u64, purpose: Purpose) -> bool {
        let mut outages = self.0.lock();
        let is_over = |outage: &Outage| outage.purpose == purpose || purpose == Purpose::Replication;
        match outages.get(&member).is_some_and(is_over) {
            true => outages.remove(&member).is_some_and(|outage| outage.logged_kind.is_some()),
            false => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_is_logged_once_and_again_when_it_changes_or_ends() {
        let outages = Outages::default();
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        let down = Status::unavailable("connection refused");
        let full = Status::resource_exhausted("no space");
        let mut lines = Vec::new();
        for time in (0..5000).step_by(100) {
            lines.extend(outages.record_failure(2, Purpose::Heartbeat, &down, at(time)));
            lines.extend(outages.record_failure(
                2,
                Purpose::Replication,
                &Status::deadline_exceeded("late"),
                at(time + 50),
            ));
        }
        assert_eq!(lines, ["does not answer: connection refused"]);
        // The member is back, but its disk is full: heartbeats succeed, and replication fails.
        lines.clear();
        for time in (5000..9000).step_by(100) {
            lines.extend(outages.record_failure(2, Purpose::Replication, &full, at(time)));
            assert!(!outages.record_success(2, Purpose::Heartbeat));
        }
        assert_eq!(lines, ["refuses calls: no space"]);
        assert!(outages.record_success(2, Purpose::Replication));
        assert!(!outages.record_success(2, Purpose::Replication), "said once");
    }

    #[test]
    fn a_short_interruption_is_not_logged() {
        let outages = Outages::default();
        let begun = Instant::now();
        let down = Status::unavailable("connection refused");
        for time in (0..5000).step_by(500) {
            assert_eq!(outages.record_failure(2, Purpose::Heartbeat, &down, begun + Duration::from_millis(time)), None);
            assert!(!outages.record_success(2, Purpose::Heartbeat));
        }
    }
}
