//! Opens bidirectional byte streams between members by upgrading HTTP requests.

use std::io;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use basalt_model::NodeId;
use basalt_runtime::{OnPanic, Supervisor, error_chain};
use http::header::{CONNECTION, UPGRADE};
use http::{Request, StatusCode};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;

use super::client::PeerClient;

/// Answers a request for a connection that speaks `protocol`, and passes the connection to `serve` once it is upgraded.
pub(super) fn accept(
    mut request: Request<Body>,
    protocol: &'static str,
    supervisor: &Supervisor,
    serve: impl FnOnce(TokioIo<Upgraded>) + Send + 'static,
) -> Response {
    let requests_protocol = request.headers().get(UPGRADE).is_some_and(|value| value.as_bytes() == protocol.as_bytes());
    let upgrade = match request.extensions_mut().remove::<OnUpgrade>() {
        Some(upgrade) if requests_protocol => upgrade,
        Some(_) | None => return (StatusCode::BAD_REQUEST, "a connection upgrade is required").into_response(),
    };
    supervisor.spawn("connection upgrade", OnPanic::Log, async move {
        match upgrade.await {
            Ok(connection) => serve(TokioIo::new(connection)),
            Err(error) => tracing::debug!(protocol, %error, "a member disconnected before the upgrade"),
        }
    });
    (StatusCode::SWITCHING_PROTOCOLS, [(CONNECTION, "Upgrade"), (UPGRADE, protocol)]).into_response()
}

/// Opens an upgraded connection to another member.
pub(super) async fn open(
    peers: &PeerClient,
    node: NodeId,
    path: &str,
    protocol: &'static str,
) -> io::Result<TokioIo<Upgraded>> {
    let request = Request::get(path).header(CONNECTION, "Upgrade").header(UPGRADE, protocol);
    let request = request.body(Body::empty()).map_err(io::Error::other)?;
    let mut response = peers.send(node, request).await.map_err(|error| io::Error::other(error_chain(&error)))?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(io::Error::other(format!(
            "member {node} refused the connection: it returned {}",
            response.status()
        )));
    }
    Ok(TokioIo::new(hyper::upgrade::on(&mut response).await.map_err(io::Error::other)?))
}
