//! Connections for volume transfers between members.

use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use basalt_model::NodeId;
use basalt_runtime::Supervisor;
use basalt_transfer::{Connection, Link, Sessions};
use http::Request;

use super::client::PeerClient;
use super::upgrade;

/// The protocol to which a connection switches with an HTTP upgrade.
const PROTOCOL: &str = "basalt-volumes";

#[derive(Clone)]
struct Service {
    sessions: Arc<Sessions>,
    supervisor: Supervisor,
}

/// Returns the route on which other members open transfer connections; `STREAMS` is its URL path. Each connection is
/// passed to `sessions`, this member's volume transfers.
pub fn routes(sessions: Arc<Sessions>, supervisor: Supervisor) -> Router {
    async fn open(State(service): State<Service>, request: Request<Body>) -> Response {
        let Service { sessions, supervisor } = service;
        upgrade::accept(request, PROTOCOL, &supervisor, move |connection| sessions.accept(Box::new(connection)))
    }
    Router::new().route(super::STREAMS, get(open)).with_state(Service { sessions, supervisor })
}

/// Opens connections for volume transfers to one other member.
#[derive(Debug)]
pub(super) struct PeerLink {
    pub(super) peers: Arc<PeerClient>,
    pub(super) member: NodeId,
}

#[async_trait]
impl Link for PeerLink {
    async fn open(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(upgrade::open(&self.peers, self.member, super::STREAMS, PROTOCOL).await?))
    }
}
