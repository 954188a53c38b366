//! Builds the service from the route table, with the steps that every request passes before its handler.
//!
//! ```text
//!  request -> metrics, gzip -> audit -> catch panic -> caller, access, cluster? -> merge -> handler -> headers -> response
//! ```

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use basalt_model::keys;
use basalt_service::bootstrap;
use basalt_service::identity::Identity;
use basalt_service::identity::lease::Lease;
use basalt_types::envelope::Envelope;
use http::header::WARNING;
use http::{HeaderValue, Method, StatusCode};
use tower_http::catch_panic::CatchPanicLayer;

use crate::api::Api;
use crate::applied::APPLIED;
use crate::auth::{Origin, browser};
use crate::error::Error;
use crate::route::{Access, Need};
use crate::rules::{Consistency, Rules, WithoutCluster};
use crate::{audit, body_buffer, gzip, merge, reply, routes, uninitialized};

/// Rules for unknown paths. Untrusted callers do not learn whether a path exists.
const UNKNOWN: Rules = Rules {
    access: Access::Projects,
    need: Need::Nothing,
    consistency: Consistency::Local,
    without_cluster: WithoutCluster::Refused,
};

/// Returns a router with every route of `/` and `/1.0`. Requests need an [`Origin`] among their extensions.
pub fn router(api: &Arc<Api>) -> Router {
    let with = |router: Router<Arc<Api>>, route: crate::route::Route| {
        let entrance = from_fn_with_state((api.clone(), route.rules, route.takes_files()), enter);
        router.route(&route.path, route.handler.layer(entrance))
    };
    let table = routes::all();
    let recorder = audit::Recorder::new(api, &table);
    table
        .into_iter()
        .fold(Router::new(), with)
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
        .layer(CatchPanicLayer::custom(|_| {
            reply::error(Error::Internal("the request handler crashed; see the log".into()))
        }))
        .layer(from_fn_with_state(recorder, audit::record))
        .layer(from_fn_with_state(api.clone(), finish))
        .with_state(api.clone())
}

async fn enter(State((api, rules, files)): State<(Arc<Api>, Rules, bool)>, request: Request, next: Next) -> Response {
    let entered = async {
        let (who, request) = admit(&api, rules, request).await?;
        if let Some(refusal) = audit::throttle(&api, &request).await {
            return Ok(refusal);
        }
        let (request, _reservation) = if files { (request, None) } else { api.bodies.read(&who, request).await? };
        let changes = !matches!(*request.method(), Method::GET | Method::HEAD);
        if changes && rules.without_cluster == WithoutCluster::Refused && !api.latest().initialised() {
            bootstrap::begin(&api, None).await?;
        }
        merge::run(&api, rules, request, next).await
    };
    reply::or_error(entered.await)
}

async fn unknown_path(State(api): State<Arc<Api>>, request: Request) -> Response {
    reply::error(admit(&api, UNKNOWN, request).await.err().unwrap_or(Error::NotFound("The requested path".into())))
}

async fn unknown_method(State(api): State<Arc<Api>>, method: Method, request: Request) -> Response {
    // Stock servers return 501 here. No client checks this, and a 5xx is reserved for server faults.
    let code = StatusCode::METHOD_NOT_ALLOWED;
    let refusal = Envelope::<()>::error(code.as_u16(), format!("method {method} is not allowed on this path"));
    reply::or_error(admit(&api, UNKNOWN, request).await.map(|_| reply::json(code, &refusal)))
}

/// Identifies the caller. Refuses callers without access, and requests that need a cluster before there is one.
async fn admit(api: &Api, rules: Rules, request: Request) -> Result<(Identity, Request), Error> {
    let (head, body) = body_buffer::whole(request).await?.into_parts();
    let who = crate::auth::identify(api, &head, rules.access).await?;
    if who.from_member {
        crate::applied::catch_up_with_sender(&*api.tasks.cluster, &head.headers).await;
    }
    let mut request = Request::from_parts(head, body);
    let view = api.latest();
    let origin = request.extensions().get::<Origin>();
    if let Some(version) = who.seen.checked_at
        && view.version < version
    {
        crate::applied::catch_up(&*api.tasks.cluster, version).await;
    }
    let view = api.latest();
    let who = who.admitted(rules.need, &view);
    audit::identified(&request, &who);
    let open_metrics = !keys::cluster::CORE_METRICS_AUTHENTICATION.of(&view.config);
    if !rules.access.permits(&who, open_metrics) {
        return Err(who.refusal());
    }
    let served = match rules.without_cluster {
        WithoutCluster::Refused => view.initialised() || uninitialized::serves(api, &request),
        WithoutCluster::UnixSocket => view.initialised() || matches!(origin, Some(Origin::Unix { .. })),
        WithoutCluster::Everybody => true,
    };
    if !served {
        return Err(Error::NotInitialised);
    }
    request.extensions_mut().insert(rules);
    request.extensions_mut().insert(Lease::new(api.tasks.cluster.clone(), &who));
    request.extensions_mut().insert(who.clone());
    Ok((who, request))
}

/// Adds the headers common to all responses, and records the response time in the metrics.
async fn finish(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let began = Instant::now();
    let method = request.method().clone();
    let origin = request.extensions().get::<Origin>();
    let gzip = gzip::wanted(origin, request.headers());
    let member_asks = matches!(origin, Some(Origin::Cluster { .. })) && request.headers().contains_key(APPLIED);
    // Before the handler takes its view: the member may catch up while it answers from the old one.
    let reads = matches!(method, Method::GET | Method::HEAD);
    let stale = reads && api.latest().initialised() && api.tasks.cluster.standing().stale;
    let subprotocol = browser::offers_subprotocol(request.headers());
    let mut response = next.run(request).await;
    if subprotocol {
        browser::select_subprotocol(&mut response);
    }
    if gzip {
        response = gzip::encoded(response).await;
    }
    api.metrics.answered(&method, response.status(), began.elapsed());
    if response.status() == StatusCode::UNAUTHORIZED {
        routes::oidc::challenge(&api.latest(), response.headers_mut());
    }
    let headers = response.headers_mut();
    crate::ui::headers::of_api(headers);
    if member_asks {
        headers.insert(APPLIED, HeaderValue::from(api.latest().version.0));
    }
    if stale {
        headers.insert("x-basalt-stale", HeaderValue::from_static("true"));
        headers.insert(
            WARNING,
            HeaderValue::from_static("110 basalt \"no quorum, or this member is catching up: this answer may be old\""),
        );
    }
    response
}
