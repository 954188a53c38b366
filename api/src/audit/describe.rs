//! Builds the audit record of a request and its response.

use axum::response::Response;
use basalt_audit::request::caller;
use basalt_audit::request::changes::{changed_names, field_ignoring_case};
use basalt_audit::request::scrub::{Scrubber, truncate};
use basalt_model::{ProjectName, StateView};
use basalt_service::Call;
use basalt_service::call::Parameters;
use basalt_types::audit::{Kind, Record};
use basalt_types::envelope::{Envelope, ErrorCause};
use basalt_types::operation::Operation;
use basalt_types::percent_decode;
use http::Method;
use http::header::LOCATION;
use serde_json::Value;

use super::LoginOutcome;
use super::attempt::AuditedRequest;
use crate::api::Api;
use crate::body::parse_json;

/// Length to which a record's fields are truncated if the caller controls their text.
const MAX_TEXT_BYTES: usize = 256;
/// Length to which the name of the HTTP method is truncated.
const MAX_VERB_BYTES: usize = 16;
const DISCONNECTED_MESSAGE: &str = "the connection ended before the response: the request may have taken effect";

/// The parts of a response that are recorded. The default value means that no response was sent.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    status: u16,
    error: String,
    error_cause: Option<ErrorCause>,
    /// URL of the object that was created.
    created_url: Option<String>,
    operation: Option<Operation>,
    login: Option<LoginOutcome>,
}

impl Outcome {
    pub(super) fn from_response(
        response: &Response,
        envelope: Option<Envelope<Operation>>,
        login: Option<LoginOutcome>,
    ) -> Self {
        let status = response.status().as_u16();
        let error_cause = envelope.as_ref().and_then(|envelope| envelope.error_cause.clone());
        let (error, operation) = envelope.map(|envelope| (envelope.error, envelope.metadata)).unwrap_or_default();
        let error = login.as_ref().and_then(|login| login.failure.clone()).unwrap_or(error);
        let location = if status == 201 { response.headers().get(LOCATION) } else { None };
        let created_url = location.map(|url| String::from_utf8_lossy(url.as_bytes()).into_owned());
        Outcome { status, error, error_cause, created_url, operation, login }
    }
}

/// Builds the record of a request. `state_before` is the state from before the request. In the record, `role` is the
/// caller's relation to the project, `limit` is the key of the project limit that refused the request, and `keys` names
/// the fields and configuration keys that the request changes.
pub(super) fn build_record(api: &Api, request: &AuditedRequest, state_before: StateView, outcome: &Outcome) -> Record {
    let body_bytes = std::mem::take(&mut *request.body.lock());
    let body: Value = parse_json(&body_bytes).unwrap_or_default();
    let path = canonical_path(request.uri.path());
    let object = object_path(request, &path, &body, outcome);
    let created_project = || ProjectName::new(object.strip_prefix("/1.0/projects/")?).ok();
    let project = request.project().or_else(created_project);
    let mut record = Record {
        role: outcome.login.is_none().then(|| request.role(project.as_ref())),
        address: request.caller_address(),
        verb: truncate(request.method.as_str(), MAX_VERB_BYTES),
        route: request.route().to_owned(),
        project: project.map(|project| project.to_string()).unwrap_or_default(),
        object: truncate(&object, MAX_TEXT_BYTES),
        program: exec_program(request, &body).unwrap_or_default(),
        status: outcome.status,
        limit: outcome.error_cause.as_ref().and_then(ErrorCause::reached_limit).unwrap_or_default().to_owned(),
        ..record_with_caller(request, &state_before, outcome)
    };
    if let Some(identity) = request.caller.get().filter(|identity| identity.is_trusted()) {
        let target = request.query().remove("target");
        let parameters = Parameters { project: Some(record.project.clone()), target, ..Parameters::default() };
        let call = Call { service: api.service(), caller: identity.clone(), view: state_before, parameters };
        // The body of a refused request is not compared with the stored object. The list of changed keys would let
        // the caller confirm a guess at a value that it may not read.
        let is_successful_edit =
            matches!(request.method, Method::PUT | Method::PATCH) && (200..300).contains(&outcome.status);
        let old_object =
            if is_successful_edit { super::before::read_object(call, &path).unwrap_or_default() } else { Value::Null };
        let replaces_object = request.method == Method::PUT;
        record.keys = changed_names(&body, &old_object, replaces_object);
    }
    if let Some(operation) = &outcome.operation {
        // Use the operation's creation time instead of the time of the response. The operation may end before the
        // response is sent, and the record of its end must not be older than this record.
        record.time.clone_from(&operation.created_at);
        record.action.clone_from(&operation.description);
        record.operation.clone_from(&operation.id);
    }
    if outcome.status == 0 {
        record.error = DISCONNECTED_MESSAGE.into();
    } else if !outcome.error.is_empty() {
        let query = request.query();
        // Remove the values that the request has sent from the error text, as they may be secret.
        let mut scrubber = Scrubber::default();
        query.iter().for_each(|(name, value)| scrubber.add(name, value));
        scrubber.add_json("", &body);
        record.error = scrubber.scrub(&outcome.error, &record);
    }
    record
}

/// Returns a record with only the kind and the caller.
fn record_with_caller(request: &AuditedRequest, view: &StateView, outcome: &Outcome) -> Record {
    if let Some(login) = &outcome.login {
        let identity = truncate(&login.identity, MAX_TEXT_BYTES);
        let method = login.method.into();
        let id = identity.split_once('/').map_or("", |(_, id)| id);
        let stored_identity = view
            .access
            .identities
            .values()
            .find(|stored_identity| stored_identity.id.id == id && stored_identity.id.to_string() == identity);
        let name = truncate(stored_identity.map_or(id, |stored_identity| &stored_identity.name), MAX_TEXT_BYTES);
        return Record { kind: Kind::Login, identity, name, method, ..Record::default() };
    }
    request.caller.get().map(|caller_identity| caller::base_record(caller_identity, view)).unwrap_or_default()
}

/// Returns the decoded path of a URL, with `containers` and `virtual-machines` replaced by `instances`.
fn canonical_path(url: &str) -> String {
    let mut segments: Vec<String> = url.split('?').next().unwrap_or_default().split('/').map(percent_decode).collect();
    if let Some(collection) =
        segments.get_mut(2).filter(|name| ["containers", "virtual-machines"].contains(&name.as_str()))
    {
        *collection = "instances".into();
    }
    segments.join("/")
}

/// Returns the path of the object that a request creates. For other requests, returns the path up to the route's last
/// parameter: `/1.0/instances/c1` for `/1.0/instances/c1/exec`.
fn object_path(request: &AuditedRequest, path: &str, body: &Value, outcome: &Outcome) -> String {
    let route = request.route();
    if request.route_facts.creates_object && outcome.login.is_none() {
        let volume_kind_segment = if route.ends_with("/volumes") { "/custom" } else { "" };
        let name = field_ignoring_case(body, "name").and_then(Value::as_str).filter(|name| !name.is_empty());
        let resources = outcome.operation.iter().flat_map(|operation| operation.resources.iter().flatten());
        let mut resources = resources.flat_map(|(_, urls)| urls).map(|url| canonical_path(url));
        let created_path = outcome.created_url.as_deref().map(canonical_path);
        let created_path = created_path.or_else(|| name.map(|name| format!("{path}{volume_kind_segment}/{name}")));
        if let Some(created_path) = created_path.or_else(|| resources.find(|url| url.starts_with(path))) {
            return created_path;
        }
    }
    let action_suffix = route.rsplit_once('}').map_or("", |(_, action_suffix)| action_suffix);
    path.trim_suffix(action_suffix).to_owned()
}

/// Returns the program that an exec request runs, without its arguments.
fn exec_program(request: &AuditedRequest, body: &Value) -> Option<String> {
    if !request.route().ends_with("/exec") {
        return None;
    }
    let command = field_ignoring_case(body, "command")?;
    // Callers often put a whole command line into the first element by mistake. Keep only its first word, because the
    // arguments may be secret.
    Some(truncate(command.get(0)?.as_str()?.split_whitespace().next()?, MAX_TEXT_BYTES))
}
