//! The whole simulated world, and the helpers that all parts need.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use basalt_model::command::{ClusterCommand, Init, PoolCommand};
use basalt_model::member::voting::Group;
use basalt_model::port::{Liveness, Load};
use basalt_model::{Command, Epoch, InstanceId, NodeId, PoolName, SnapshotId, Timestamp, testing};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::client::Client;
use super::log::{Log, Outcome, Proposal, Proposer, Stage};
use super::node::{AgentState, Node};
use super::{Counts, member};

/// Maximum number of trace lines.
const TRACE: usize = 600;

#[derive(Debug)]
pub(super) struct World {
    pub(super) rng: SmallRng,
    pub(super) now: u64,
    pub(super) log: Log,
    /// Who votes.
    pub(super) group: Group,
    /// Members to remove once they have no vote, and when that was first requested.
    pub(super) removals: BTreeMap<u64, u64>,
    pub(super) nodes: BTreeMap<NodeId, Node>,
    pub(super) client: Client,
    /// Every owner that was ever committed.
    pub(super) owners: BTreeSet<(InstanceId, NodeId, Epoch)>,
    /// Guests of earlier placements that the simulation has left on hosts.
    pub(super) leftovers: BTreeSet<(InstanceId, NodeId)>,
    /// Instances whose guest has run: their volumes must never be created again.
    pub(super) has_run: BTreeSet<InstanceId>,
    /// The content of each snapshot when it was reported as taken.
    pub(super) snapshot_contents: BTreeMap<SnapshotId, u64>,
    /// Starts that were meant to replace a guest, by instance and number.
    pub(super) restarts: BTreeSet<(InstanceId, u64)>,
    /// Off while the cluster converges.
    pub(super) faults: bool,
    pub(super) counts: Counts,
    pub(super) trace: Option<VecDeque<String>>,
}

/// No member reports a load: loads are not simulated.
pub(super) struct NoLoad;

impl Liveness for NoLoad {
    fn load(&self, _: NodeId) -> Option<Load> {
        None
    }
}

impl World {
    pub(super) fn new(seed: u64, trace: bool) -> Self {
        let mut world = World {
            rng: SmallRng::seed_from_u64(seed),
            now: 0,
            log: Log::new(),
            group: Group { voters: [1].into(), ..Group::default() },
            removals: BTreeMap::new(),
            nodes: BTreeMap::new(),
            client: Client::default(),
            owners: BTreeSet::new(),
            leftovers: BTreeSet::new(),
            has_run: BTreeSet::new(),
            snapshot_contents: BTreeMap::new(),
            restarts: BTreeSet::new(),
            faults: true,
            counts: Counts::new(),
            trace: trace.then(VecDeque::new),
        };
        world.begin();
        world
    }

    /// One member, a pool, and a default profile with a root disk; then the others join.
    fn begin(&mut self) {
        let init = Init { member: member::member(NodeId(1)), ..testing::init() };
        self.log.commit(Command::Cluster(ClusterCommand::Init(Box::new(init))));
        self.log.commit(Command::Pool(PoolCommand::Add(testing::pool(pool().as_str()))));
        self.log.commit(testing::set_default_profile(testing::root_disk(pool().as_str())));
        self.nodes.insert(NodeId(1), Node::new(NodeId(1)));
        self.log.leader = Some(NodeId(1));
        for _ in 0..self.rng.random_range(2..=4) {
            member::join(self);
        }
    }

    /// Adds a line to the trace.
    pub(super) fn note(&mut self, text: impl FnOnce() -> String) {
        let now = self.now;
        if let Some(trace) = &mut self.trace {
            trace.push_back(format!("{now:>5} {}", text()));
            if trace.len() > TRACE {
                trace.pop_front();
            }
        }
    }

    /// Counts an event.
    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// `true` with that probability.
    pub(super) fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }

    /// `true` with that probability, but only while there are faults.
    pub(super) fn fault(&mut self, percent: u32) -> bool {
        self.faults && self.chance(percent)
    }

    /// A random element.
    pub(super) fn pick<T: Clone>(&mut self, from: &[T]) -> Option<T> {
        if from.is_empty() { None } else { Some(from[self.rng.random_range(0..from.len())].clone()) }
    }

    pub(super) fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("nodes are never forgotten")
    }

    /// Members whose agent runs.
    pub(super) fn up(&self) -> Vec<NodeId> {
        self.nodes.values().filter(|n| n.up()).map(|n| n.id).collect()
    }

    /// Members whose agent runs, and whose disk does not hang.
    pub(super) fn working(&self) -> Vec<NodeId> {
        self.nodes.values().filter(|node| node.up() && node.disk_hangs_until <= self.now).map(|node| node.id).collect()
    }

    /// Whether two agents run and reach each other.
    pub(super) fn reach(&self, one: NodeId, other: NodeId) -> bool {
        let partition = |id: NodeId| self.nodes.get(&id).filter(|n| n.up()).map(|n| n.partition);
        partition(one).is_some() && partition(one) == partition(other)
    }

    /// Whether `of` reaches a majority of `voters`.
    pub(super) fn majority(&self, of: NodeId, voters: &BTreeSet<u64>) -> bool {
        voters.iter().filter(|id| self.reach(of, NodeId(**id))).count() * 2 > voters.len()
    }

    /// Whether `of` may lead: it votes, and reaches a majority of the voters.
    pub(super) fn quorum(&self, of: NodeId) -> bool {
        self.group.voters.contains(&of.0) && self.majority(of, &self.group.voters)
    }

    /// Whether `from` reaches a leader that can commit.
    pub(super) fn connected(&self, from: NodeId) -> bool {
        self.log.leader.is_some_and(|leader| self.reach(from, leader) && self.quorum(leader))
    }

    /// The time by the clock of a node.
    pub(super) fn clock(&self, node: NodeId) -> Timestamp {
        let skew = self.nodes.get(&node).map_or(0, |n| n.skew);
        Timestamp(1_000_000 + self.now + skew)
    }

    pub(super) fn propose(&mut self, proposer: Proposer, from: NodeId, command: Command) {
        self.note(|| format!("{proposer:?} proposes at {from}: {command:?}"));
        self.log.propose(proposer, from, command);
    }

    /// Commits a command, with all checks of the oracle. Returns its index in the log.
    pub(super) fn commit(&mut self, command: Command) -> Result<usize, String> {
        let at = self.log.commit(command);
        self.count("committed");
        let (command, verdict) = self.log.entries[at - 1].clone();
        self.note(|| format!("entry {at}: {command:?} -> {verdict:?}"));
        super::oracle::after_commit(self, &command, &verdict)?;
        // New members get a host; removed ones stop participating.
        let members: BTreeSet<NodeId> = self.log.head().members.keys().copied().collect();
        for id in &members {
            self.nodes.entry(*id).or_insert_with(|| Node::new(*id));
        }
        let removed: Vec<NodeId> = self.nodes.keys().filter(|id| !members.contains(id)).copied().collect();
        for id in removed {
            if self.node(id).state != AgentState::Gone {
                self.count("members removed");
                self.kill(id, AgentState::Gone);
            }
        }
        Ok(at)
    }

    /// Kills an agent. Its proposals may still be committed.
    pub(super) fn kill(&mut self, id: NodeId, state: AgentState) {
        let node = self.node(id);
        node.state = state;
        node.tasks.clear();
        node.caught_up = false;
        node.known_leader = None;
        if self.log.leader == Some(id) {
            self.log.leader = None;
        }
        let here = |(key, p): (&u64, &Proposal)| (p.from == id).then_some((*key, p.proposer));
        let orphaned: Vec<(u64, Proposer)> = self.log.proposals.iter().filter_map(here).collect();
        for (key, proposer) in orphaned {
            match proposer {
                Proposer::Task(..) | Proposer::Background(_) => self.give_up(key),
                // The user's connection breaks.
                Proposer::Client(_) => self.reply(key, Outcome::Unknown),
            }
        }
    }

    /// Drops a proposal whose proposer no longer waits for the result.
    pub(super) fn give_up(&mut self, key: u64) {
        let survives = self.chance(50);
        if let Some(proposal) = self.log.proposals.remove(&key)
            && proposal.stage == Stage::Sent
            && survives
        {
            self.log.abandoned.push(proposal.command);
        }
    }

    /// Gives the proposer its result.
    pub(super) fn reply(&mut self, key: u64, outcome: Outcome) {
        let Some(proposal) = self.log.proposals.get(&key).cloned() else { return };
        match outcome {
            Outcome::Unknown => {
                self.count("unknown outcomes");
                self.give_up(key);
            }
            Outcome::Applied | Outcome::Rejected(_) | Outcome::Failed => {
                self.log.proposals.remove(&key);
            }
        }
        self.note(|| format!("{:?} gets {outcome:?}", proposal.proposer));
        match proposal.proposer {
            Proposer::Task(node, id) => super::agent::on_reply(self.node(node), id, &outcome),
            Proposer::Background(_) => {}
            Proposer::Client(op) => super::client::on_reply(self, op, &proposal.command, &outcome),
        }
    }
}

/// The only pool.
pub(super) fn pool() -> PoolName {
    PoolName::new("default").expect("a valid name")
}
