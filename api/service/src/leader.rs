//! Placement requests that only the leader can answer, because only it knows the load of all members.

use basalt_model::NodeId;
use basalt_model::port::{Liveness, Load};
use basalt_port::Telemetry;

use crate::call::Call;
use crate::error::Error;

/// The load of members, as far as this one knows it.
pub(crate) struct MemberLoads<'a>(Option<&'a dyn Telemetry>);

impl Liveness for MemberLoads<'_> {
    fn load(&self, node: NodeId) -> Option<Load> {
        self.0?.load(node)
    }
}

impl Call {
    /// Returns [`Error::Elsewhere`] if another member is the leader, unless the request has already been forwarded.
    pub(crate) fn forward_to_leader(&self) -> Result<(), Error> {
        match self.tasks.cluster.raft_status().leader {
            Some(leader) if !self.caller.is_from_member => self.forward_unless_local(leader),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns the load of all members if this one leads. Others have at most old heartbeats.
    pub(crate) fn member_loads(&self) -> MemberLoads<'_> {
        let standing = self.tasks.cluster.raft_status();
        MemberLoads((standing.leader == Some(standing.me)).then_some(&*self.ports.telemetry))
    }
}
