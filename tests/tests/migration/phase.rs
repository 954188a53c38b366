//! The phases of a move, as they show from outside: in its operation, and on the disks of both members.

use std::cmp::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use basalt_model::instance::Kind;
use basalt_tests::api::{Api, Connection};
use basalt_tests::census::{self, Guest};
use basalt_tests::testbed::Node;

use crate::migration::subject::Subject;

/// Time between two looks. The shortest phases last for some milliseconds. Each look costs about one, so there are fewer as long
/// as the phase is far away.
const POLL: Duration = Duration::from_millis(1);
const GLANCE: Duration = Duration::from_millis(10);
/// How long a move may take to get into any phase.
const LIMIT: Duration = Duration::from_secs(180);

/// Where the move of a running instance is, in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// The cluster has just accepted it.
    Accepted,
    /// The volume is copied while the guest runs.
    FirstCopy,
    /// Later changes are copied. For a VM, this is the moment before the target waits for it.
    LaterCopies,
    /// The container shuts down.
    Stopping,
    /// The last changes of the container are copied.
    Stopped,
    /// Precopy: the running VM's disk changes are sent, then its memory.
    Memory,
    /// The VM is paused, and its remaining state is sent.
    Paused,
    /// Both members have the paused VM.
    Sent,
    /// The target owns the instance, which is about to resume there.
    Committed,
    /// The source removes its copy. That may finish before or after the next phase begins.
    CleaningUp,
    /// It runs on the target.
    Arrived,
}

impl Phase {
    /// The phases of such an instance.
    pub(super) fn of(kind: Kind) -> [Phase; 8] {
        use Phase::*;
        match kind {
            Kind::Container => [Accepted, FirstCopy, LaterCopies, Stopping, Stopped, Committed, CleaningUp, Arrived],
            Kind::VirtualMachine => [FirstCopy, LaterCopies, Memory, Paused, Sent, Committed, CleaningUp, Arrived],
        }
    }

    /// For how long a fault in this phase may wait: less than the phase usually lasts.
    pub(super) fn max_delay(self, kind: Kind) -> Duration {
        Duration::from_millis(match (self, kind) {
            (Phase::Accepted, _) => 0,
            (Phase::FirstCopy | Phase::Stopping | Phase::Arrived, _) => 500,
            (Phase::Memory, _) => 300,
            // The container starts.
            (Phase::Committed, Kind::Container) => 200,
            (Phase::LaterCopies, _) => 50,
            (Phase::Stopped, _) => 20,
            (Phase::Paused | Phase::Sent | Phase::Committed | Phase::CleaningUp, _) => 4,
        })
    }
}

/// A move that has begun.
#[derive(Debug)]
pub(super) struct Watch<'a> {
    pub(super) subject: &'a Subject<'a>,
    /// The member that has its operation.
    pub(super) api: &'a Api,
    pub(super) operation: &'a str,
    /// Its source and its target.
    pub(super) owners: [&'a Node; 2],
    /// The instance as it runs at the old one.
    pub(super) guest: Guest,
}

impl Watch<'_> {
    /// Waits until the move has been in this phase for `delay`. Returns false, and at once, if the phase is over before that: it
    /// may be too short to be seen.
    pub(super) fn until(&self, wanted: Phase, delay: Duration) -> Result<bool> {
        if wanted == Phase::Accepted {
            return Ok(true);
        }
        let mut connection = self.api.connect()?;
        let begun = Instant::now();
        let mut entered = None;
        loop {
            match self.compare(&mut connection, wanted)? {
                Ordering::Less => {
                    ensure!(begun.elapsed() < LIMIT, "the move does not get to the phase {wanted:?}");
                }
                Ordering::Equal => {
                    if entered.get_or_insert_with(Instant::now).elapsed() >= delay {
                        return Ok(true);
                    }
                }
                Ordering::Greater => return Ok(false),
            }
            std::thread::sleep(if self.is_far(wanted) { GLANCE } else { POLL });
        }
    }

    /// Whether a slow step comes first, judging by the disks and processes of both members.
    fn is_far(&self, wanted: Phase) -> bool {
        let subject = self.subject;
        let [_, to] = self.owners;
        let is_held_up = match subject.kind {
            Kind::Container => wanted > Phase::Stopping && self.guest.is_running(),
            Kind::VirtualMachine => wanted > Phase::Memory && !subject.runtime(to).exists(),
        };
        is_held_up || wanted > Phase::FirstCopy && !subject.volume(to).exists()
    }

    /// Whether the move is before this phase (`Less`), in it, or past it.
    fn compare(&self, connection: &mut Connection, wanted: Phase) -> Result<Ordering> {
        let kind = self.subject.kind;
        let [from, to] = self.owners;
        let shown = connection.request("GET", self.operation, "application/json", &[])?.metadata()?;
        ensure!(shown["err"].as_str().unwrap_or_default().is_empty(), "the move has failed by itself: {shown}");
        let has_ended = shown["status_code"] == 200;
        let has_left = !self.subject.runtime(from).exists();
        if wanted == Phase::CleaningUp {
            let has_rest = self.subject.volume(from).exists() || !census::is_clean(from);
            return Ok(match (has_left, has_rest) {
                (false, _) => Ordering::Less,
                (true, true) => Ordering::Equal,
                (true, false) => Ordering::Greater,
            });
        }
        let now = match shown["metadata"]["fs_progress"].as_str().unwrap_or_default() {
            _ if has_ended => Phase::Arrived,
            _ if has_left => Phase::Committed,
            "Starting the instance" => Phase::Committed,
            "Resuming the instance" => Phase::Sent,
            "Stopping the instance" => Phase::Stopping,
            text if text.starts_with("Copying the last changes") => match kind {
                Kind::Container => Phase::Stopped,
                Kind::VirtualMachine => Phase::Paused,
            },
            _ if kind == Kind::VirtualMachine && self.subject.runtime(to).exists() => Phase::Memory,
            _ if self.subject.volume(to).exists() => Phase::LaterCopies,
            _ if !census::is_clean(to) => Phase::FirstCopy,
            _ => Phase::Accepted,
        };
        Ok(now.cmp(&wanted))
    }
}
