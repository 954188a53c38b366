//! Members whose leader takes over from those that are lost, and everything that goes wrong meanwhile.
//!
//! ```text
//!  Fault, Elect   the network, the programs, the configuration and the leader change
//!  Ask, Answer    heartbeats: the leader grants, the member renews
//!  Order, Guard   the agent says when its guest has to be dead, and the guard sees to it
//!  Lead, Decide   the leader takes over; the log refuses decisions of earlier rounds
//!  Work           the agent starts and ends its guest
//! ```

#[path = "faults.rs"]
mod faults;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use basalt_migration::lease::rules::Permission;
use basalt_model::{NodeId, Version};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::lease::member::Member;
pub(crate) use faults::Fault;

/// Length of a run. Times are milliseconds since its beginning, unless they are of a member's clock.
const END: u64 = 120_000;
/// End of a guest that runs.
const NEVER: u64 = u64::MAX;
/// How long a guest may take to die.
const DEATH: u64 = 200;
/// How long a leader may be without a quorum before there is another one.
const ELECTION: u64 = 600;
/// How long a leader may be stalled before it gives up its lead.
const STALL: u64 = 4000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Work(usize),
    Ask(usize),
    Answer(usize),
    Order(usize),
    Lead(usize),
    Guard(usize),
    Decide(usize, Decision),
    Elect,
    Fault,
    OnlyFault(Fault),
}

impl Event {
    /// The member whose agent does this.
    fn agent(self) -> Option<usize> {
        match self {
            Event::Work(at) | Event::Ask(at) | Event::Answer(at) | Event::Order(at) | Event::Lead(at) => Some(at),
            Event::Guard(_) | Event::Decide(..) | Event::Elect | Event::Fault | Event::OnlyFault(_) => None,
        }
    }
}

/// Another member takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Decision {
    made: u64,
    round: (u64, u64),
    from: usize,
    epoch: u64,
    to: usize,
}

/// What the log says.
#[derive(Debug, Clone, Copy)]
struct State {
    length: Duration,
    owner: usize,
    epoch: u64,
    /// Whether the owner has notified its guard, so that others may take over.
    is_guarded: bool,
    round: (u64, u64),
    /// Longest lease that a leader may grant.
    recorded: Duration,
}

pub(crate) struct Cluster {
    seed: u64,
    random: StdRng,
    agenda: BinaryHeap<Reverse<(u64, Event)>>,
    members: Vec<Member>,
    /// The state after each entry.
    log: Vec<State>,
    /// The elected leader, with its term. Others may not know it yet.
    leader: (u64, usize),
    /// Whether the guest ends when it is asked to.
    obeys: bool,
    /// Where the guest has run last, how often that has changed, and the shortest time between both.
    ran: usize,
    pub(crate) takeovers: u64,
    pub(crate) gap: u64,
    /// How often the guest was ended.
    pub(crate) stops: u64,
    trace: Vec<String>,
}

fn node(at: usize) -> NodeId {
    NodeId(at as u64)
}

fn version(entry: usize) -> Version {
    Version(entry as u64)
}

impl Cluster {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let zero = Instant::now();
        let count: usize = random.random_range(3..=5);
        let mut members: Vec<Member> = (0..count).map(|_| Member::new(zero, &mut random)).collect();
        members.iter_mut().for_each(|member| member.restart(0));
        let length = Duration::from_secs(random.random_range(5..=20));
        let first = State { length, owner: 0, epoch: 1, is_guarded: false, round: (0, 0), recorded: Duration::ZERO };
        let obeys = random.random_bool(0.5);
        let agenda = BinaryHeap::new();
        let log = vec![first];
        let leader = (1, 0);
        let trace = Vec::new();
        let ran = 0;
        let takeovers = 0;
        let gap = u64::MAX;
        let mut cluster =
            Cluster { seed, random, agenda, members, log, leader, obeys, ran, takeovers, gap, stops: 0, trace };
        for at in 0..count {
            for event in [Event::Work(at), Event::Ask(at), Event::Order(at), Event::Lead(at), Event::Guard(at)] {
                cluster.after(0, 0..=1000, event);
            }
        }
        cluster.after(0, 0..=300, Event::Elect);
        cluster.after(0, 0..=10_000, Event::Fault);
        cluster
    }

    /// A cluster with the default lease and one fault, of a member other than the guest's.
    pub(crate) fn with_one_fault(seed: u64, fault: Fault) -> Self {
        let mut cluster = Cluster::new(seed);
        cluster.log[0].length = Duration::from_secs(20);
        cluster.leader.1 = cluster.random.random_range(0..2);
        cluster.agenda.retain(|Reverse((_, event))| *event != Event::Fault);
        cluster.after(0, 25_000..=35_000, Event::OnlyFault(fault));
        cluster
    }

    pub(crate) fn run(mut self) -> Self {
        while let Some(Reverse((now, event))) = self.agenda.pop()
            && now < END
        {
            if self.has_quorum(now, self.leader.1) {
                self.members[self.leader.1].confirmed = now;
            }
            match event.agent().map(|at| self.members[at].agent_back).filter(|back| *back > now) {
                // A stopped process does it when it resumes.
                Some(back) => self.agenda.push(Reverse((back, event))),
                None => self.happen(now, event),
            }
        }
        self
    }

    fn happen(&mut self, now: u64, event: Event) {
        match event {
            Event::Work(at) => {
                self.hear(now, at);
                self.look_after(now, at);
                self.after(now, 100..=200, event);
            }
            Event::Ask(at) => {
                let member = &mut self.members[at];
                let length = self.log[member.applied].length;
                member.grants.set_length(length, member.instant(now));
                member.grants.record_running(member.instant(now));
                member.asked = Some(member.uptime(now));
                let longest = if self.random.random_bool(0.05) { 1900 } else { 100 };
                self.after(now, 1..=longest, Event::Answer(at));
            }
            Event::Answer(at) => {
                self.answer(now, at);
                self.after(now, 900..=1000, Event::Ask(at));
            }
            Event::Order(at) => {
                self.order(now, at);
                self.after(now, 1000..=1000, event);
            }
            Event::Lead(at) => {
                self.lead(now, at);
                self.after(now, 500..=500, event);
            }
            Event::Guard(at) => {
                let member = &self.members[at];
                let is_over = member.kill_at.is_some_and(|kill_at| member.uptime(now) >= kill_at);
                if is_over && now >= member.guard_back {
                    self.end(now, at);
                }
                self.after(now, 200..=200, event);
            }
            Event::Decide(at, decision) => self.decide(now, at, decision),
            Event::Elect => {
                let leader = &self.members[self.leader.1];
                let is_stalled = leader.disk_hangs.contains(&now) && now > leader.disk_hangs.start + STALL;
                if is_stalled || now > leader.confirmed + ELECTION {
                    self.elect(now);
                }
                self.after(now, 100..=300, event);
            }
            Event::OnlyFault(fault) => self.cause(now, 1, fault, now + 40_000),
            Event::Fault => {
                self.fail(now);
                self.after(now, 200..=5000, event);
            }
        }
    }

    fn after(&mut self, now: u64, pause: RangeInclusive<u64>, event: Event) {
        let pause = self.random.random_range(pause);
        self.agenda.push(Reverse((now + pause, event)));
    }

    fn note(&mut self, now: u64, what: &str) {
        self.trace.push(format!("{now:>7} ms: {what}"));
    }

    /// Whether both agents run, and reach each other.
    fn reaches(&self, now: u64, from: usize, to: usize) -> bool {
        let [from, to] = [from, to].map(|at| &self.members[at]);
        from.side == to.side && from.agent_back.max(to.agent_back) <= now
    }

    fn has_quorum(&self, now: u64, at: usize) -> bool {
        let member = &self.members[at];
        let answering = self.members.iter().filter(|other| other.side == member.side && other.engine_runs(now));
        member.engine_runs(now) && answering.count() * 2 > self.members.len()
    }

    /// Whether the member can add entries to the log now.
    fn can_propose(&self, now: u64, at: usize) -> bool {
        self.reaches(now, at, self.leader.1) && self.has_quorum(now, self.leader.1)
    }

    /// The term in which a member leads, as far as it knows.
    fn term(&self, at: usize) -> Option<u64> {
        self.members[at].leader.filter(|(_, leader)| *leader == at).map(|(term, _)| term)
    }

    fn last(&self) -> (usize, State) {
        let newest = self.log.len() - 1;
        (newest, self.log[newest])
    }

    /// Learns who leads, and what is in the log.
    fn hear(&mut self, now: u64, at: usize) {
        let can_propose = self.can_propose(now, at);
        let newest = self.last().0;
        let leader = self.leader;
        let member = &mut self.members[at];
        if can_propose {
            (member.leader, member.applied) = (Some(leader), newest);
            member.has_caught_up = true;
            if leader.1 != at {
                member.grants.stop_granting();
            }
        }
    }

    /// The leader answers a heartbeat, and the member gets the answer.
    fn answer(&mut self, now: u64, at: usize) {
        let is_lost = self.random.random_bool(0.05);
        let Some(asked) = self.members[at].asked.take() else { return };
        let Some((_, leader)) = self.members[at].leader.filter(|(_, leader)| self.reaches(now, at, *leader)) else {
            return;
        };
        let Some(term) = self.term(leader) else { return };
        let grantor = &mut self.members[leader];
        let here = grantor.instant(now);
        let confirmed = grantor.instant(grantor.confirmed);
        let granted = grantor.grants.grant(node(at), term, here - confirmed, here);
        if let Some(grant) = granted
            && !is_lost
        {
            self.members[at].lease.renew(grant, asked);
        }
    }

    /// The agent first notifies its guard of when the guest must be dead, then the cluster that others may take over.
    fn order(&mut self, now: u64, at: usize) {
        let can_propose = self.can_propose(now, at);
        let (_, last) = self.last();
        let member = &mut self.members[at];
        let Some(kill_at) = member.lease.kill_deadline() else { return };
        let known = self.log[member.applied];
        member.kill_at = (known.owner == at).then_some(kill_at);
        let may_run = matches!(member.lease.permission(member.uptime(now)), Permission::Run(_));
        let is_owner = (known.owner, known.epoch) == (at, last.epoch);
        if may_run && can_propose && is_owner && !last.is_guarded {
            self.log.push(State { is_guarded: true, ..last });
        }
    }

    fn look_after(&mut self, now: u64, at: usize) {
        let member = &self.members[at];
        let is_owner = self.log[member.applied].owner == at;
        let runs = member.ends > now;
        let lacks_guard = self.log[member.applied].is_guarded && member.kill_at.is_none();
        let may_start = member.has_caught_up && !lacks_guard;
        match member.lease.permission(member.uptime(now)) {
            Permission::Run(since) if version(member.applied) >= since => match (is_owner, runs) {
                (true, false) if may_start => self.start(now, at),
                (false, true) => self.end(now, at),
                (true, _) | (false, false) => {}
            },
            Permission::Stop if self.obeys => self.end(now, at),
            Permission::Kill => self.end(now, at),
            Permission::Run(_) | Permission::Unknown | Permission::Stop => {}
        }
    }

    fn start(&mut self, now: u64, at: usize) {
        self.note(now, &format!("member {at} starts the guest"));
        let others = self.members.iter().enumerate().filter(|(other, _)| *other != at);
        let ended = others.map(|(_, member)| member.ends).max().unwrap_or(0);
        assert!(ended <= now, "run {}: the guest still runs elsewhere\n{}", self.seed, self.trace.join("\n"));
        if self.ran != at {
            (self.ran, self.takeovers, self.gap) = (at, self.takeovers + 1, self.gap.min(now - ended));
        }
        self.members[at].ends = NEVER;
    }

    fn end(&mut self, now: u64, at: usize) {
        if self.members[at].ends == NEVER {
            self.stops += 1;
            self.members[at].ends = now + self.random.random_range(0..=DEATH);
            self.note(now, &format!("member {at} ends its guest"));
        }
    }

    fn lead(&mut self, now: u64, at: usize) {
        let Some(term) = self.term(at) else { return };
        let can_propose = self.can_propose(now, at);
        let (_, last) = self.last();
        let member = &mut self.members[at];
        if member.decides.is_some() {
            return;
        }
        let here = member.instant(now);
        if member.round.0 != term {
            (member.round, member.has_begun) = ((term, 0), false);
        }
        let due = member.grants.length_to_record(term, here);
        if !member.has_begun || due.is_some() {
            member.round.1 += 1;
            member.has_begun = can_propose && member.round >= last.round;
            if member.has_begun {
                let lease = due.unwrap_or(self.log[member.applied].recorded);
                let recorded = if term > last.round.0 { lease.max(last.recorded) } else { lease };
                self.log.push(State { round: member.round, recorded, ..last });
                member.applied = self.log.len() - 1;
                member.grants.begin_granting(term, recorded, version(member.applied), here);
            }
            return;
        }
        let applied = member.applied;
        let known = self.log[member.applied];
        if !known.is_guarded || !member.grants.block_renewal_if_ended(node(known.owner), here) {
            return;
        }
        let round = member.round;
        let heirs = (0..self.members.len()).filter(|heir| *heir != known.owner && self.reaches(now, at, *heir));
        let heirs: Vec<usize> = heirs.collect();
        if heirs.is_empty() {
            self.members[at].grants.allow_renewal(node(known.owner), version(applied));
            return;
        }
        let to = heirs[self.random.random_range(0..heirs.len())];
        self.members[at].decides = Some(now);
        self.note(now, &format!("member {at} has member {to} take over from member {}", known.owner));
        let decision = Decision { made: now, round, from: known.owner, epoch: known.epoch, to };
        let longest = if self.random.random_bool(0.1) { 3000 } else { 50 };
        self.after(now, 1..=longest, Event::Decide(at, decision));
    }

    /// A decision gets to the log, whatever has happened meanwhile to the member that has made it.
    fn decide(&mut self, now: u64, at: usize, decision: Decision) {
        if self.members[at].decides != Some(decision.made) {
            // It was lost with the program.
            return;
        }
        let (_, last) = self.last();
        let is_valid = (last.round, last.epoch) == (decision.round, decision.epoch);
        if is_valid && self.has_quorum(now, self.leader.1) {
            self.log.push(State { owner: decision.to, epoch: last.epoch + 1, is_guarded: false, ..last });
        }
        let is_known = self.can_propose(now, at) && !self.random.random_bool(0.1);
        let (newest, _) = self.last();
        let member = &mut self.members[at];
        (member.decides, member.has_begun) = (None, is_known);
        if is_known {
            member.applied = newest;
            member.grants.allow_renewal(node(decision.from), version(newest));
        }
    }
}
