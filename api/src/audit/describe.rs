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

/// Longest text that a caller can choose, in bytes.
const MAX_TEXT_BYTES: usize = 256;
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

pub(super) fn build_record(api: &Api, attempt: &AuditedRequest, state_before: StateView, outcome: &Outcome) -> Record {
    let body_bytes = std::mem::take(&mut *attempt.body.lock());
    let body: Value = parse_json(&body_bytes).unwrap_or_default();
    let path = canonical_path(attempt.uri.path());
    let object = object_path(attempt, &path, &body, outcome);
    let created_project = || ProjectName::new(object.strip_prefix("/1.0/projects/")?).ok();
    let project = attempt.project().or_else(created_project);
    let mut record = Record {
        role: outcome.login.is_none().then(|| attempt.role(project.as_ref())),
        address: attempt.caller_address(),
        verb: truncate(attempt.method.as_str(), 16),
        route: attempt.route().to_owned(),
        project: project.map(|project| project.to_string()).unwrap_or_default(),
        object: truncate(&object, MAX_TEXT_BYTES),
        program: exec_program(attempt, &body).unwrap_or_default(),
        status: outcome.status,
        limit: outcome.error_cause.as_ref().and_then(ErrorCause::reached_limit).unwrap_or_default().to_owned(),
        ..record_with_caller(attempt, &state_before, outcome)
    };
    if let Some(identity) = attempt.caller.get().filter(|identity| identity.is_trusted()) {
        let target = attempt.query().remove("target");
        let parameters = Parameters { project: Some(record.project.clone()), target, ..Parameters::default() };
        let call = Call { service: api.service(), caller: identity.clone(), view: state_before, parameters };
        // A refused request is not compared: its record would confirm a guess at a value that the caller may not read.
        let is_successful_edit =
            matches!(attempt.method, Method::PUT | Method::PATCH) && (200..300).contains(&outcome.status);
        let old_object =
            if is_successful_edit { super::before::read_object(call, &path).unwrap_or_default() } else { Value::Null };
        record.keys = changed_names(&body, &old_object, attempt.method == Method::PUT);
    }
    if let Some(operation) = &outcome.operation {
        // Use the clock that also times the end of the operation, which may precede the response.
        record.time.clone_from(&operation.created_at);
        record.action.clone_from(&operation.description);
        record.operation.clone_from(&operation.id);
    }
    if outcome.status == 0 {
        record.error = DISCONNECTED_MESSAGE.into();
    } else if !outcome.error.is_empty() {
        let query = attempt.query();
        // Remove the values that the request has sent from the error text, as they may be secret.
        let mut scrubber = Scrubber::default();
        query.iter().for_each(|(name, value)| scrubber.add(name, value));
        scrubber.add_json("", &body);
        record.error = scrubber.scrub(&outcome.error, &record);
    }
    record
}

/// Returns a record with only the kind and the caller.
fn record_with_caller(attempt: &AuditedRequest, view: &StateView, outcome: &Outcome) -> Record {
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
    attempt.caller.get().map(|caller_identity| caller::base_record(caller_identity, view)).unwrap_or_default()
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

/// Returns the path of the object that a request creates, or else of the last one that its route names.
fn object_path(attempt: &AuditedRequest, path: &str, body: &Value, outcome: &Outcome) -> String {
    let route = attempt.route();
    if attempt.route_facts.creates_object && outcome.login.is_none() {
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
fn exec_program(attempt: &AuditedRequest, body: &Value) -> Option<String> {
    if !attempt.route().ends_with("/exec") {
        return None;
    }
    let command = field_ignoring_case(body, "command")?;
    // A whole command line in one word is a common mistake, and its arguments may be secret.
    Some(truncate(command.get(0)?.as_str()?.split_whitespace().next()?, MAX_TEXT_BYTES))
}
