//! The committed entries: an append-only list of commands with the state after each; and the proposals that are under
//! way.

use std::collections::BTreeMap;

use basalt_model::{ClusterState, Command, InstanceId, NodeId, Rejected};

/// Who has made a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Proposer {
    Task(NodeId, InstanceId),
    /// A controller, or the part of an agent that reports the state of the host's pools.
    Background(NodeId),
    Client(u64),
}

/// The result that a proposer gets.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Outcome {
    Applied,
    Rejected(Rejected),
    /// It did certainly not happen.
    Failed,
    /// It may have happened, or may still happen.
    Unknown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    Sent,
    /// In the log at this index.
    Committed(usize),
}

#[derive(Debug, Clone)]
pub(super) struct Proposal {
    pub(super) proposer: Proposer,
    pub(super) from: NodeId,
    pub(super) command: Command,
    pub(super) stage: Stage,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    pub(super) entries: Vec<(Command, Result<(), Rejected>)>,
    /// `history[i]` is the state after `i` entries.
    pub(super) history: Vec<ClusterState>,
    pub(super) leader: Option<NodeId>,
    pub(super) proposals: BTreeMap<u64, Proposal>,
    /// Commands whose proposers have given up; they may still be committed.
    pub(super) abandoned: Vec<Command>,
    next: u64,
}

impl Log {
    pub(super) fn new() -> Self {
        Log { history: vec![ClusterState::default()], ..Log::default() }
    }

    /// The state after all committed entries.
    pub(super) fn head(&self) -> &ClusterState {
        self.history.last().expect("it begins with one")
    }

    /// Appends a command, and returns its index.
    pub(super) fn commit(&mut self, command: Command) -> usize {
        let mut state = self.head().clone();
        let verdict = state.apply(&command);
        self.entries.push((command, verdict));
        self.history.push(state);
        self.entries.len()
    }

    pub(super) fn propose(&mut self, proposer: Proposer, from: NodeId, command: Command) -> u64 {
        self.next += 1;
        self.proposals.insert(self.next, Proposal { proposer, from, command, stage: Stage::Sent });
        self.next
    }

    pub(super) fn has_proposal(&self, proposer: Proposer) -> bool {
        self.proposals.values().any(|p| p.proposer == proposer)
    }
}
