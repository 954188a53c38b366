//! Helpers for requests that place instances. Only the leader can answer such a request, because members report their
//! load to it in their heartbeats.

use basalt_model::NodeId;
use basalt_model::port::{Liveness, Load};
use basalt_port::Telemetry;

use crate::call::Call;
use crate::error::Error;

/// Provides the load of members to the scheduler, which reads it through the trait [`Liveness`]. Unless this member is
/// the leader, the value holds `None` and reports no load.
pub(crate) struct MemberLoads<'a>(Option<&'a dyn Telemetry>);

impl Liveness for MemberLoads<'_> {
    fn load(&self, node: NodeId) -> Option<Load> {
        self.0?.load(node)
    }
}

impl Call {
    /// Returns [`Error::ForwardTo`] if another member is the leader, unless the request has already been forwarded.
    pub(crate) fn forward_to_leader(&self) -> Result<(), Error> {
        match self.tasks.cluster.raft_status().leader {
            Some(leader) if !self.caller.is_from_member => self.forward_unless_local(leader),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the load of all members if this member is the leader. On any other member the result reports no load,
    /// because the heartbeats that such a member has received, if any, are outdated.
    pub(crate) fn member_loads(&self) -> MemberLoads<'_> {
        let raft_status = self.tasks.cluster.raft_status();
        MemberLoads((raft_status.leader == Some(raft_status.local_id)).then_some(&*self.ports.telemetry))
    }
}
