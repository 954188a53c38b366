//! Builds audit records from the events of this member. `Kind::Cluster` marks the records of actions that the cluster
//! takes by itself, or as a side effect of a request.

use std::net::SocketAddr;

use basalt_model::{ProjectName, StateView};
use basalt_service::event::{AuditTrace, SerializedEvent};
use basalt_types::audit::{Kind, Record};
use basalt_types::envelope::ErrorCause;
use basalt_types::event::{Event, Lifecycle};
use basalt_types::operation::Operation;
use serde::de::DeserializeOwned;

use crate::request::caller;
use crate::request::scrub::{Scrubber, truncate};

/// Length to which an object's path or an event's reason is truncated in a record.
const MAX_TEXT_LENGTH: usize = 256;

fn parse_metadata<T: DeserializeOwned>(event: &SerializedEvent) -> Option<T> {
    serde_json::from_value(serde_json::from_str::<Event>(&event.json).ok()?.metadata).ok()
}

fn object_path(url: &str) -> String {
    basalt_types::percent_decode(url.split('?').next().unwrap_or_default())
}

/// Returns the record for an event that ends an operation. The fields that describe the caller are left empty.
pub(crate) fn operation_end_record(event: &SerializedEvent) -> Option<Record> {
    let operation = parse_metadata::<Operation>(event).filter(Operation::is_final)?;
    let resources = operation.resources.unwrap_or_default();
    let urls = resources.get("instances").into_iter().chain(resources.values()).flatten();
    let mut record = Record {
        kind: Kind::Operation,
        time: operation.updated_at,
        project: event.project.clone(),
        object: urls.map(|url| object_path(url)).next().unwrap_or_default(),
        action: operation.description,
        status: operation.status_code,
        limit: operation.err_cause.as_ref().and_then(ErrorCause::reached_limit).unwrap_or_default().to_owned(),
        operation: operation.id,
        ..Record::default()
    };
    // Error texts often repeat a value from the request, which may be secret. `Scrubber` removes such values.
    record.error = Scrubber::default().scrub(&operation.err, &record);
    Some(record)
}

/// Returns the record for a side effect of a request on an object other than the one in the request path. `trace`
/// describes that effect and the caller.
pub(crate) fn side_effect_record(trace: &AuditTrace, view: &StateView) -> Record {
    let project = ProjectName::new(trace.project.as_str()).ok();
    let address = trace.caller.principal.address.parse::<SocketAddr>();
    Record {
        kind: Kind::Cluster,
        role: Some(caller::role(&trace.caller, project.as_ref())),
        address: address.map(|address| address.ip().to_canonical().to_string()).unwrap_or_default(),
        project: trace.project.clone(),
        project_created_at: trace.project_created_at.clone(),
        object: truncate(&object_path(&trace.object_url), MAX_TEXT_LENGTH),
        action: trace.action.into(),
        ..caller::base_record(&trace.caller, view)
    }
}

/// Returns the record for a lifecycle event that no request caused.
pub(crate) fn automatic_action_record(event: &SerializedEvent) -> Option<Record> {
    if event.has_requestor {
        return None;
    }
    // `instance-ready` is not recorded, because a guest can trigger that event at will, and could flood the log.
    let lifecycle = parse_metadata::<Lifecycle>(event).filter(|e| e.action != "instance-ready")?;
    let context = |key: &str| lifecycle.context.get(key).and_then(|value| value.as_str()).unwrap_or_default();
    let (action, detail) = match context("reason") {
        "failover" => ("instance-failover".into(), format!("from {} to {}", context("from"), context("to"))),
        reason => (lifecycle.action.clone(), truncate(reason, MAX_TEXT_LENGTH)),
    };
    let project = event.project.clone();
    let object = object_path(&lifecycle.source);
    Some(Record { kind: Kind::Cluster, project, object, action, detail, ..Record::default() })
}
