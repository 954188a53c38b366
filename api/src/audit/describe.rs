//! Turns a request and its response into a record.

use axum::response::Response;
use basalt_audit::request::caller;
use basalt_audit::request::changes::{changed, field};
use basalt_audit::request::scrub::{Scrubber, shortened};
use basalt_model::{ProjectName, StateView};
use basalt_service::Call;
use basalt_service::call::Parameters;
use basalt_types::audit::{Kind, Record};
use basalt_types::envelope::Envelope;
use basalt_types::operation::Operation;
use basalt_types::unescaped;
use http::Method;
use http::header::LOCATION;
use serde_json::Value;

use super::Login;
use super::attempt::Attempt;
use crate::api::Api;
use crate::body::parse_json;

/// Longest text that a caller can choose, in bytes.
const MAX_TEXT_BYTES: usize = 256;
const DISCONNECTED: &str = "the connection ended before the response: the request may have taken effect";

/// The parts of a response that are recorded. The default value means that no response was sent.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    status: u16,
    error: String,
    /// URL of the object that was created.
    created: Option<String>,
    operation: Option<Operation>,
    login: Option<Login>,
}

impl Outcome {
    pub(super) fn of(response: &Response, envelope: Option<Envelope<Operation>>, login: Option<Login>) -> Self {
        let status = response.status().as_u16();
        let (error, operation) = envelope.map(|envelope| (envelope.error, envelope.metadata)).unwrap_or_default();
        let error = login.as_ref().and_then(|login| login.failure.clone()).unwrap_or(error);
        let location = if status == 201 { response.headers().get(LOCATION) } else { None };
        let created = location.map(|url| String::from_utf8_lossy(url.as_bytes()).into_owned());
        Outcome { status, error, created, operation, login }
    }
}

pub(super) fn record(api: &Api, attempt: &Attempt, before: StateView, outcome: &Outcome) -> Record {
    let sent = std::mem::take(&mut *attempt.body.lock());
    let body: Value = parse_json(&sent).unwrap_or_default();
    let path = canonical(attempt.uri.path());
    let object = object(attempt, &path, &body, outcome);
    let created = || ProjectName::new(object.strip_prefix("/1.0/projects/")?).ok();
    let project = attempt.project().or_else(created);
    let mut record = Record {
        role: outcome.login.is_none().then(|| attempt.role(project.as_ref())),
        address: attempt.address(),
        verb: shortened(attempt.method.as_str(), 16),
        route: attempt.route().to_owned(),
        project: project.map(|project| project.to_string()).unwrap_or_default(),
        object: shortened(&object, MAX_TEXT_BYTES),
        program: program(attempt, &body).unwrap_or_default(),
        status: outcome.status,
        ..caller_of(attempt, &before, outcome)
    };
    if let Some(who) = attempt.who.get().filter(|who| who.trusted()) {
        let target = attempt.query().remove("target");
        let parameters = Parameters { project: Some(record.project.clone()), target, ..Parameters::default() };
        let call = Call { service: api.service(), who: who.clone(), view: before, parameters };
        // A refused request is not compared: its record would confirm a guess at a value that the caller may not read.
        let edits = matches!(attempt.method, Method::PUT | Method::PATCH) && (200..300).contains(&outcome.status);
        let present = if edits { super::before::of(call, &path).unwrap_or_default() } else { Value::Null };
        record.keys = changed(&body, &present, attempt.method == Method::PUT);
    }
    if let Some(operation) = &outcome.operation {
        // Use the clock that also times the end of the operation, which may precede the response.
        record.time.clone_from(&operation.created_at);
        record.action.clone_from(&operation.description);
        record.operation.clone_from(&operation.id);
    }
    if outcome.status == 0 {
        record.error = DISCONNECTED.into();
    } else if !outcome.error.is_empty() {
        let query = attempt.query();
        let mut scrubber = Scrubber::default();
        query.iter().for_each(|(name, value)| scrubber.add(name, value));
        scrubber.add_json("", &body);
        record.error = scrubber.clean(&outcome.error, &record);
    }
    record
}

/// Returns a record with only the kind and the caller.
fn caller_of(attempt: &Attempt, view: &StateView, outcome: &Outcome) -> Record {
    if let Some(login) = &outcome.login {
        let identity = shortened(&login.identity, MAX_TEXT_BYTES);
        let method = login.method.into();
        let id = identity.split_once('/').map_or("", |(_, id)| id);
        let known = view.access.identities.values().find(|known| known.id.id == id && known.id.to_string() == identity);
        let name = shortened(known.map_or(id, |known| &known.name), MAX_TEXT_BYTES);
        return Record { kind: Kind::Login, identity, name, method, ..Record::default() };
    }
    attempt.who.get().map(|who| caller::record(who, view)).unwrap_or_default()
}

/// Returns the decoded path of a URL, with `containers` and `virtual-machines` replaced by `instances`.
fn canonical(url: &str) -> String {
    let mut segments: Vec<String> = url.split('?').next().unwrap_or_default().split('/').map(unescaped).collect();
    if let Some(collection) =
        segments.get_mut(2).filter(|name| ["containers", "virtual-machines"].contains(&name.as_str()))
    {
        *collection = "instances".into();
    }
    segments.join("/")
}

/// Returns the path of the object that a request creates, or else of the last one that its route names.
fn object(attempt: &Attempt, path: &str, body: &Value, outcome: &Outcome) -> String {
    let route = attempt.route();
    if attempt.facts.creates && outcome.login.is_none() {
        let kind = if route.ends_with("/volumes") { "/custom" } else { "" };
        let name = field(body, "name").and_then(Value::as_str).filter(|name| !name.is_empty());
        let resources = outcome.operation.iter().flat_map(|operation| operation.resources.iter().flatten());
        let mut resources = resources.flat_map(|(_, urls)| urls).map(|url| canonical(url));
        let created = outcome.created.as_deref().map(canonical);
        let created = created.or_else(|| name.map(|name| format!("{path}{kind}/{name}")));
        if let Some(created) = created.or_else(|| resources.find(|url| url.starts_with(path))) {
            return created;
        }
    }
    let action = route.rsplit_once('}').map_or("", |(_, action)| action);
    path.trim_suffix(action).to_owned()
}

/// Returns the program that an exec request runs, without its arguments.
fn program(attempt: &Attempt, body: &Value) -> Option<String> {
    if !attempt.route().ends_with("/exec") {
        return None;
    }
    let command = field(body, "command")?;
    // A whole command line in one word is a common mistake, and its arguments may be secret.
    Some(shortened(command.get(0)?.as_str()?.split_whitespace().next()?, MAX_TEXT_BYTES))
}
