//! Records requests in the audit log: one layer around all routes, so that no handler can forget it.
//!
//! ```text
//!  request -> record_request ------------------------------------------------> response -> audit log
//!               '-> router::admit (calls set_caller) -> throttle -> handler -'
//! ```
//! Only the member that the client is connected to records a request. If the request is forwarded and starts an
//! operation on another member, that other member records only the end of the operation.

// What is known about a request while it runs.
mod attempt;
// Reads an object as the client saw it before the request, so that the audit record can list the changed keys.
mod before;
mod body;
mod describe;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::{MatchedPath, Request, State};
use axum::middleware::Next;
use axum::response::Response;
use basalt_audit::request::rate::{Admission, REQUESTS_PER_SECOND};
use basalt_model::StateView;
use basalt_service::identity::Identity;
use http::header::RETRY_AFTER;
use http::{HeaderValue, Method, StatusCode};

use crate::api::Api;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Need, Parameter, Route, Verb, has_file_body};
use attempt::AuditedRequest;
use describe::Outcome;

/// The identity and result of a login attempt.
#[derive(Debug, Clone, Default)]
pub(crate) struct LoginOutcome {
    /// The identity that tried to log in, as `METHOD/ID`; empty if unknown.
    pub(crate) identity: String,
    pub(crate) method: &'static str,
    /// Reason for the failure, if the status of the response does not indicate one.
    pub(crate) failure: Option<String>,
}

/// Marks a response, successful or not, as the result of a login attempt.
pub(crate) fn mark_as_login(reply: Reply, login: LoginOutcome) -> Reply {
    let mut response = reply::into_response(reply);
    response.extensions_mut().insert(login);
    Ok(response)
}

/// The properties of a route that determine how its requests are recorded.
#[derive(Debug, Clone, Copy, Default)]
struct RouteFacts {
    /// Whether successful requests are recorded. Refused requests always are.
    is_recorded: bool,
    takes_project: bool,
    takes_json: bool,
    takes_files: bool,
    /// Whether it adds an object to the collection at its path.
    creates_object: bool,
}

/// State of the middleware that records requests.
#[derive(Debug)]
pub(crate) struct Recorder {
    api: Arc<Api>,
    routes: BTreeMap<String, BTreeMap<Verb, RouteFacts>>,
}

impl Recorder {
    pub(crate) fn new(api: &Arc<Api>, table: &[Route]) -> Arc<Self> {
        // A path is that of a collection if another route appends a parameter to it, as in `/1.0/images/{fingerprint}`.
        let collections: Vec<&str> =
            table.iter().filter_map(|route| Some(route.path.strip_suffix('}')?.rsplit_once("/{")?.0)).collect();
        let mut routes = BTreeMap::<String, BTreeMap<Verb, RouteFacts>>::new();
        for route in table {
            let verb = route.description.verb;
            let need = route.rules.need;
            // A POST that needs only a right to read, for example to compute a plan, is not a change.
            let is_change = verb != Verb::Get && !matches!(need, Need::View | Need::ViewCluster);
            let facts = RouteFacts {
                // Reading is recorded too if it needs access to a guest's console or data, or the right to change the
                // cluster.
                is_recorded: is_change || matches!(need, Need::Console | Need::GuestData | Need::EditCluster),
                takes_project: route.description.parameters.contains(&Parameter::Project),
                takes_json: route.description.request_bodies.iter().any(|(_, json_schema)| json_schema.is_some()),
                takes_files: route.takes_files(),
                creates_object: verb == Verb::Post && collections.contains(&route.path.as_str()),
            };
            routes.entry(route.path.clone()).or_default().insert(verb, facts);
        }
        Arc::new(Recorder { api: api.clone(), routes })
    }

    fn route_facts(&self, request: &Request) -> Option<RouteFacts> {
        let verb = match *request.method() {
            Method::GET | Method::HEAD => Verb::Get,
            Method::PUT => Verb::Put,
            Method::POST => Verb::Post,
            Method::PATCH => Verb::Patch,
            Method::DELETE => Verb::Delete,
            _ => return None,
        };
        self.routes.get(request.extensions().get::<MatchedPath>()?.as_str())?.get(&verb).copied()
    }
}

/// A request that has no response yet. If the client disconnects, this value is dropped together with the handler, and
/// records the request without a response.
struct PendingRequest<'a> {
    api: &'a Api,
    audited_request: Arc<AuditedRequest>,
    /// The state before the request; `None` once nothing is left to record.
    state_before: Option<StateView>,
}

impl PendingRequest<'_> {
    fn write(&mut self, outcome: &Outcome) {
        let Some(state_before) = self.state_before.take() else { return };
        let record = describe::build_record(self.api, &self.audited_request, state_before, outcome);
        if !self.audited_request.is_forwarded {
            self.api
                .audit
                .record_request(record.clone(), self.audited_request.caller.get().is_some_and(Identity::is_trusted));
        }
        self.api.audit.track_operation(&record);
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if self.audited_request.route_facts.is_recorded {
            self.write(&Outcome::default());
        }
    }
}

/// Middleware that runs a request and records it in the audit log.
pub(crate) async fn record_request(
    State(recorder): State<Arc<Recorder>>,
    mut request: Request,
    next: Next,
) -> Response {
    let facts = recorder.route_facts(&request).unwrap_or_default();
    let audited_request = Arc::new(AuditedRequest::from_request(&request, facts));
    request.extensions_mut().insert(audited_request.clone());
    if facts.is_recorded && facts.takes_json && !(facts.takes_files && has_file_body(request.headers())) {
        request = request.map(|original_body| body::copy_while_reading(original_body, audited_request.clone()));
    }
    let state_before = Some(recorder.api.latest_view());
    let mut pending_request = PendingRequest { api: &recorder.api, audited_request, state_before };
    let mut response = next.run(request).await;
    let login = response.extensions_mut().remove::<LoginOutcome>();
    let status = response.status();
    let is_refused = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::TOO_MANY_REQUESTS);
    // A request that another member has forwarded matters here only if it has started an operation (202 Accepted).
    let is_recorded_here = !pending_request.audited_request.is_forwarded || status == StatusCode::ACCEPTED;
    if !(is_recorded_here && (facts.is_recorded || is_refused || login.is_some())) {
        pending_request.state_before = None;
        return response;
    }
    // The envelope is the JSON body of the response, which contains the error or the operation.
    let (response, envelope) = body::peek_envelope(response).await;
    pending_request.write(&Outcome::from_response(&response, envelope, login));
    response
}

/// Stores the caller of a request for its audit record. The router calls this before it checks the caller's access, so
/// that the record of a refused request names the caller too.
pub(crate) fn set_caller(request: &Request, caller: &Identity) {
    if let Some(audited_request) = request.extensions().get::<Arc<AuditedRequest>>() {
        audited_request.caller.get_or_init(|| caller.clone());
    }
}

/// Delays or refuses the request of a tenant that causes audit records too quickly. Returns the error response if the
/// request is refused.
pub(crate) fn throttle(api: &Api, request: &Request) -> impl Future<Output = Option<Response>> + use<> {
    let tenant = request.extensions().get::<Arc<AuditedRequest>>().and_then(|audited| audited.rate_limit_key());
    let admission = tenant.map(|tenant| api.audit.admit(&tenant));
    async move {
        match admission? {
            Admission::RunAfter(delay) => {
                if !delay.is_zero() {
                    tokio::time::sleep(delay).await;
                }
                None
            }
            Admission::RefusedForSeconds(seconds) => {
                let why = format!("more than {REQUESTS_PER_SECOND} changes per second: try again in {seconds} seconds");
                let mut response = reply::error(Error::TooManyRequests(why));
                response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
                Some(response)
            }
        }
    }
}
