//! The port through which requests reach other members. The API itself never opens a connection to another member.

use async_trait::async_trait;
use axum::body::Body;
use axum::http::{Request, Response};
use basalt_model::NodeId;

use crate::error::PortError;

/// Connections to other members.
#[async_trait]
pub trait Peers: Send + Sync {
    /// Forwards a request to `node` unchanged, including streams and upgrades (websockets), and returns the response.
    /// The request includes the caller's identity; `node` trusts it because it arrives over the cluster's own mutual
    /// TLS.
    async fn forward(&self, node: NodeId, request: Request<Body>) -> Result<Response<Body>, PortError>;
}
