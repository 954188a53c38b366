//! The listener for metrics. It has its own address, so that a firewall can admit monitoring without opening the API.

use axum::extract::Request;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use basalt_api::serve::{AcceptSettings, Limits};
use basalt_model::keys::member::{CORE_METRICS_ADDRESS, METRICS_PORT};
use basalt_types::envelope::Envelope;
use http::StatusCode;

use super::optional_port::Service;

const METRICS_PATH: &str = "/1.0/metrics";
/// Maximum number of concurrent connections. Monitoring needs few, and these connections must not use up the file
/// descriptors that the API needs in the same process.
const MAX_CONNECTIONS: usize = 64;

/// Returns the description of the metrics listener, which serves only the metrics path of the API's `router`.
pub(super) fn service(router: Router, accept_settings: AcceptSettings, limits: Limits) -> Service {
    Service {
        address_key: &CORE_METRICS_ADDRESS,
        default_port: METRICS_PORT,
        router: router.layer(middleware::from_fn(only_metrics)),
        accept_settings,
        limits: Limits { max_connections: MAX_CONNECTIONS, ..limits },
    }
}

async fn only_metrics(request: Request, next: Next) -> Response {
    if request.uri().path() == METRICS_PATH {
        return next.run(request).await;
    }
    let why = format!("only {METRICS_PATH} is served at this address");
    (StatusCode::NOT_FOUND, Json(Envelope::<()>::error(404, why))).into_response()
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::routing::get;
    use tower::ServiceExt;

    use super::*;

    #[tokio::test]
    async fn nothing_but_metrics_is_served() {
        let router =
            Router::new().route(METRICS_PATH, get(|| async { "metrics" })).route("/1.0", get(|| async { "all" }));
        let router = service(router, AcceptSettings::default(), Limits::default()).router;
        for (path, status) in
            [(METRICS_PATH, StatusCode::OK), ("/1.0", StatusCode::NOT_FOUND), ("/x", StatusCode::NOT_FOUND)]
        {
            let request = Request::get(path).body(Body::empty()).unwrap();
            assert_eq!(router.clone().oneshot(request).await.unwrap().status(), status, "{path}");
        }
    }
}
