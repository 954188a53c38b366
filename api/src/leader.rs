//! Questions for the leader, which alone knows the load of all members: where instances would be placed.

use axum::extract::Request;
use axum::response::Response;
use basalt_model::NodeId;
use basalt_model::level::LEVEL_9;
use basalt_model::port::{Liveness, Load};
use basalt_port::Telemetry;

use crate::call::Call;
use crate::error::Error;

/// The load of members, as far as this one knows it.
pub(crate) struct Loads<'a>(Option<&'a dyn Telemetry>);

impl Liveness for Loads<'_> {
    fn load(&self, node: NodeId) -> Option<Load> {
        self.0?.load(node)
    }
}

impl Call {
    /// Forwards `request` to the leader; returns it if this member should respond.
    ///
    /// # Errors
    /// The leader cannot be reached.
    pub(crate) async fn to_leader(&self, request: Request) -> Result<Result<Response, Request>, Error> {
        let standing = self.api.tasks.cluster.standing();
        // A leader of an earlier release does not know the question.
        let asks = self.view.feature_level >= LEVEL_9 && !self.who.from_member;
        match standing.leader.filter(|leader| asks && *leader != standing.me) {
            Some(leader) => self.forward(leader, request).await.map(Ok),
            None => Ok(Err(request)),
        }
    }

    /// Returns the load of all members if this one leads. Others have at most old heartbeats.
    pub(crate) fn loads(&self) -> Loads<'_> {
        let standing = self.api.tasks.cluster.standing();
        Loads((standing.leader == Some(standing.me)).then_some(&*self.api.ports.telemetry))
    }
}
