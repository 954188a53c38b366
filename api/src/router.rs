//! Builds the service from the route table, with the steps that every request passes before its handler.
//!
//! ```text
//!  request -> start the timer -> audit log -> catch panics -> admit -> handler -> gzip, metrics, headers -> response
//! ```
//! To admit a request is to identify its caller, check the caller's access, and check that a cluster exists if the
//! route needs one.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use basalt_model::keys;
use basalt_service::bootstrap;
use basalt_service::identity::Identity;
use basalt_service::identity::lease::RightsLease;
use basalt_types::envelope::Envelope;
use http::header::WARNING;
use http::{HeaderValue, Method, StatusCode};
use tower_http::catch_panic::CatchPanicLayer;

use crate::api::Api;
use crate::applied::APPLIED_VERSION_HEADER;
use crate::auth::{Origin, browser};
use crate::error::Error;
use crate::route::{Access, Need};
use crate::rules::{Consistency, Rules, ServedWithoutCluster};
use crate::{audit, body_buffer, gzip, merge, reply, routes, uninitialized};

/// Rules for unknown paths. `Access::Trusted` admits all trusted clients and refuses the others, so that untrusted
/// callers do not learn whether a path exists.
const UNKNOWN_PATH_RULES: Rules = Rules {
    access: Access::Trusted,
    need: Need::Nothing,
    consistency: Consistency::Local,
    served_without_cluster: ServedWithoutCluster::Nobody,
};

/// Returns a router with every route of `/` and `/1.0`. Each request must have an [`Origin`] among its extensions,
/// which says through which listener it has arrived.
pub fn router(api: &Arc<Api>) -> Router {
    let add_route = |router: Router<Arc<Api>>, route: crate::route::Route| {
        let admission = from_fn_with_state((api.clone(), route.rules, route.takes_files()), admit_and_run);
        router.route(&route.path, route.handler.layer(admission))
    };
    let table = routes::all();
    let recorder = audit::Recorder::new(api, &table);
    table
        .into_iter()
        .fold(Router::new(), add_route)
        .fallback(unknown_path)
        .method_not_allowed_fallback(unknown_method)
        .layer(CatchPanicLayer::custom(|_| {
            reply::error(Error::Internal("the request handler crashed; see the log".into()))
        }))
        .layer(from_fn_with_state(recorder, audit::record_request))
        .layer(from_fn_with_state(api.clone(), finish_response))
        .with_state(api.clone())
}

async fn admit_and_run(
    State((api, rules, takes_files)): State<(Arc<Api>, Rules, bool)>,
    request: Request,
    next: Next,
) -> Response {
    let reply_future = async {
        let (caller, request) = admit(&api, rules, request).await?;
        // A tenant that adds audit records too quickly is delayed or refused.
        if let Some(refusal) = audit::throttle(&api, &request).await {
            return Ok(refusal);
        }
        let (request, _reservation) =
            if takes_files { (request, None) } else { api.body_buffers.read(&caller, request).await? };
        let is_change = !matches!(*request.method(), Method::GET | Method::HEAD);
        // Before a cluster exists, `admit` refuses the routes marked `Nobody`, except for the requests of
        // `incus admin init` and `lxd init`. The first of these requests that changes something creates the cluster.
        if is_change
            && rules.served_without_cluster == ServedWithoutCluster::Nobody
            && !api.latest_view().is_initialised()
        {
            let announced_api_address = None;
            bootstrap::create_cluster(&api, announced_api_address).await?;
        }
        // Depending on the route's consistency rule, the handler is retried after a conflict with a concurrent change,
        // or runs on the leader, one request at a time.
        merge::run_handler(&api, rules, request, next).await
    };
    reply::into_response(reply_future.await)
}

async fn unknown_path(State(api): State<Arc<Api>>, request: Request) -> Response {
    reply::error(
        admit(&api, UNKNOWN_PATH_RULES, request).await.err().unwrap_or(Error::NotFound("The requested path".into())),
    )
}

async fn unknown_method(State(api): State<Arc<Api>>, method: Method, request: Request) -> Response {
    // LXD and Incus return 501 here. Basalt returns 405: no client checks the code, and 5xx is for server faults.
    let code = StatusCode::METHOD_NOT_ALLOWED;
    let refusal = Envelope::<()>::error(code.as_u16(), format!("method {method} is not allowed on this path"));
    reply::into_response(admit(&api, UNKNOWN_PATH_RULES, request).await.map(|_| reply::json(code, &refusal)))
}

/// Identifies the caller. Refuses callers without access, and requests that need a cluster before there is one.
async fn admit(api: &Api, rules: Rules, request: Request) -> Result<(Identity, Request), Error> {
    let (head, body) = body_buffer::buffer_small_body(request).await?.into_parts();
    let caller = crate::auth::identify(api, &head, rules.access).await?;
    if caller.is_from_member {
        // Wait until this member's state is as recent as that of the member that sent the request.
        crate::applied::catch_up_with_sender(&*api.tasks.cluster, &head.headers).await;
    }
    let mut request = Request::from_parts(head, body);
    let view = api.latest_view();
    let origin = request.extensions().get::<Origin>();
    // `rights_version` is the version of the state from which the caller's rights were read. They are read again below,
    // which must not use an older state, so wait until this member has applied that version.
    if let Some(version) = caller.principal.rights_version
        && view.version < version
    {
        crate::applied::catch_up(&*api.tasks.cluster, version).await;
    }
    let view = api.latest_view();
    let caller = caller.with_rights_for(rules.need, &view);
    audit::set_caller(&request, &caller);
    let are_metrics_public = !keys::cluster::CORE_METRICS_AUTHENTICATION.of(&view.config);
    if !rules.access.permits(&caller, are_metrics_public) {
        return Err(caller.forbidden_error());
    }
    let is_served = match rules.served_without_cluster {
        ServedWithoutCluster::Nobody => {
            view.is_initialised() || uninitialized::is_served_without_cluster(api, &request)
        }
        ServedWithoutCluster::UnixSocket => view.is_initialised() || matches!(origin, Some(Origin::Unix { .. })),
        ServedWithoutCluster::Everybody => true,
    };
    if !is_served {
        return Err(Error::NotInitialised);
    }
    request.extensions_mut().insert(rules);
    // The `RightsLease` lets a long-running stream notice that its caller has lost the required rights.
    request.extensions_mut().insert(RightsLease::new(api.tasks.cluster.clone(), &caller));
    request.extensions_mut().insert(caller.clone());
    Ok((caller, request))
}

/// Adds the headers common to all responses, and records the response time in the metrics.
async fn finish_response(State(api): State<Arc<Api>>, request: Request, next: Next) -> Response {
    let started_at = Instant::now();
    let method = request.method().clone();
    let origin = request.extensions().get::<Origin>();
    let use_gzip = gzip::should_compress(origin, request.headers());
    let wants_version =
        matches!(origin, Some(Origin::Cluster { .. })) && request.headers().contains_key(APPLIED_VERSION_HEADER);
    // Staleness is read before the handler runs, because the member may catch up while the handler answers from the old
    // state.
    let is_read = matches!(method, Method::GET | Method::HEAD);
    let is_stale = is_read && api.latest_view().is_initialised() && api.tasks.cluster.raft_status().is_view_stale;
    // A browser closes a websocket if the server selects none of the subprotocols that it has offered.
    let has_subprotocol = browser::offers_subprotocol(request.headers());
    let mut response = next.run(request).await;
    if has_subprotocol {
        browser::select_subprotocol(&mut response);
    }
    if use_gzip {
        response = gzip::compress_response(response).await;
    }
    api.metrics.record_response(&method, response.status(), started_at.elapsed());
    if response.status() == StatusCode::UNAUTHORIZED {
        routes::oidc::add_challenge_headers(&api.latest_view(), response.headers_mut());
    }
    let headers = response.headers_mut();
    crate::ui::headers::add_to_api_response(headers);
    if wants_version {
        headers.insert(APPLIED_VERSION_HEADER, HeaderValue::from(api.latest_view().version.0));
    }
    if is_stale {
        headers.insert("x-basalt-stale", HeaderValue::from_static("true"));
        headers.insert(
            WARNING,
            HeaderValue::from_static("110 basalt \"no quorum, or this member is catching up: this answer may be old\""),
        );
    }
    response
}
