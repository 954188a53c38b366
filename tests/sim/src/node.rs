//! One member: its replica, host and agent.

use std::collections::BTreeMap;

use basalt_model::{ClusterState, InstanceId, NodeId};

use super::agent::Task;
use super::host::Host;

/// A member's copy of the state.
#[derive(Debug, Default)]
pub(super) struct Replica {
    pub(super) applied: usize,
    pub(super) state: ClusterState,
    /// The encoded state, and the number of entries in it.
    snapshot: Option<(usize, Vec<u8>)>,
}

impl Replica {
    pub(super) fn take_snapshot(&mut self) -> Result<(), String> {
        let bytes = rmp_serde::to_vec_named(&self.state).map_err(|e| format!("a snapshot cannot be encoded: {e}"))?;
        self.snapshot = Some((self.applied, bytes));
        Ok(())
    }

    /// Returns to what is on disk: the snapshot. Later entries are applied once a leader says that they are committed.
    pub(super) fn restart(&mut self) -> Result<(), String> {
        (self.applied, self.state) = match &self.snapshot {
            None => (0, ClusterState::default()),
            Some((at, bytes)) => {
                (*at, ClusterState::decode(bytes).map_err(|e| format!("a snapshot cannot be decoded: {e}"))?)
            }
        };
        Ok(())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AgentState {
    /// The agent runs.
    Up,
    /// The agent is down; the host and its guests may be running.
    Down,
    /// The host is permanently lost, or no longer a member.
    Gone,
}

#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) state: AgentState,
    /// Members with the same number can reach each other.
    pub(super) partition: u8,
    pub(super) replica: Replica,
    pub(super) host: Host,
    pub(super) tasks: BTreeMap<InstanceId, Task>,
    /// Whether this agent has made sure, since its start, that its view is not older than its own earlier effects.
    pub(super) caught_up: bool,
    /// The leader, as far as this member knows.
    pub(super) known_leader: Option<NodeId>,
    /// How far its clock is ahead; changes when it restarts.
    pub(super) skew: u64,
    /// Until this step its disk hangs: it counts for a quorum, but applies nothing and has no effect on its host.
    pub(super) disk_hangs_until: u64,
}

impl Node {
    pub(super) fn new(id: NodeId) -> Self {
        Node {
            id,
            state: AgentState::Up,
            partition: 0,
            replica: Replica::default(),
            host: Host::default(),
            tasks: BTreeMap::new(),
            caught_up: false,
            known_leader: None,
            skew: 0,
            disk_hangs_until: 0,
        }
    }

    pub(super) fn up(&self) -> bool {
        self.state == AgentState::Up
    }
}
