//! A member: its clock, its agent, its guard and its guest.

use std::ops::Range;
use std::time::{Duration, Instant};

use basalt_migration::lease::rules::{Grants, MemberLease};
use rand::RngExt;
use rand::rngs::StdRng;

pub(crate) struct Member {
    zero: Instant,
    /// How long the host is up at the beginning, in microseconds, and by how many millionths its clock is fast.
    up: u64,
    fast: u64,
    /// Members on the same side reach each other.
    pub(crate) side: bool,
    /// When the agent and the guard resume.
    pub(crate) agent_back: u64,
    pub(crate) guard_back: u64,
    /// While its disk hangs, the agent does nothing, but its consensus engine sends and answers heartbeats.
    pub(crate) disk_hangs: Range<u64>,
    /// The agent: how much of the log it has applied, and the leader that it knows, with its term.
    pub(crate) applied: usize,
    pub(crate) leader: Option<(u64, usize)>,
    /// Whether it has reached a leader since its start. It starts no guest before.
    pub(crate) has_caught_up: bool,
    /// When it has asked for a lease.
    pub(crate) asked: Option<Duration>,
    pub(crate) lease: MemberLease,
    /// As a leader: when a quorum has last confirmed it, its round, and when it has made the decision that it waits for.
    pub(crate) grants: Grants,
    pub(crate) confirmed: u64,
    pub(crate) round: (u64, u64),
    pub(crate) has_begun: bool,
    pub(crate) decides: Option<u64>,
    /// The order that the guard has.
    pub(crate) kill_at: Option<Duration>,
    /// When the guest ends, or has ended.
    pub(crate) ends: u64,
}

impl Member {
    pub(crate) fn new(zero: Instant, random: &mut StdRng) -> Self {
        Member {
            zero,
            up: random.random_range(0..1_000_000_000),
            fast: random.random_range(0..=200),
            side: false,
            agent_back: 0,
            guard_back: 0,
            disk_hangs: 0..0,
            applied: 0,
            leader: None,
            has_caught_up: false,
            asked: None,
            lease: MemberLease::default(),
            grants: Grants::new(zero),
            confirmed: 0,
            round: (0, 0),
            has_begun: false,
            decides: None,
            kill_at: None,
            ends: 0,
        }
    }

    pub(crate) fn engine_runs(&self, now: u64) -> bool {
        self.agent_back <= now || self.disk_hangs.contains(&now)
    }

    fn micros(&self, now: u64) -> u64 {
        self.up + now * 1000 + now * self.fast / 1000
    }

    pub(crate) fn instant(&self, now: u64) -> Instant {
        self.zero + Duration::from_micros(self.micros(now))
    }

    /// As coarse as `/proc/uptime`.
    pub(crate) fn uptime(&self, now: u64) -> Duration {
        Duration::from_millis(self.micros(now) / 10_000 * 10)
    }

    /// The agent exits and a new one starts. The guard continues with its last order.
    pub(crate) fn restart(&mut self, back: u64) {
        self.agent_back = back;
        self.has_caught_up = false;
        (self.leader, self.asked, self.lease) = (None, None, MemberLease::default());
        self.grants = Grants::new(self.instant(back));
        (self.round, self.has_begun, self.decides) = ((0, 0), false, None);
    }
}
