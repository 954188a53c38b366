//! Records from the events of this member.

use std::net::SocketAddr;

use basalt_model::{ProjectName, StateView};
use basalt_service::event::{Published, Trace};
use basalt_types::audit::{Kind, Record};
use basalt_types::event::{Event, Lifecycle};
use basalt_types::operation::Operation;
use serde::de::DeserializeOwned;

use crate::request::caller;
use crate::request::scrub::{Scrubber, shortened};

fn metadata<T: DeserializeOwned>(event: &Published) -> Option<T> {
    serde_json::from_value(serde_json::from_str::<Event>(&event.text).ok()?.metadata).ok()
}

fn path(url: &str) -> String {
    basalt_types::unescaped(url.split('?').next().unwrap_or_default())
}

/// Returns the record for an event that ends an operation. The caller's fields are empty.
pub(crate) fn end(event: &Published) -> Option<Record> {
    let operation = metadata::<Operation>(event).filter(Operation::is_final)?;
    let resources = operation.resources.unwrap_or_default();
    let urls = resources.get("instances").into_iter().chain(resources.values()).flatten();
    let mut record = Record {
        kind: Kind::Operation,
        time: operation.updated_at,
        project: event.project.clone(),
        object: urls.map(|url| path(url)).next().unwrap_or_default(),
        action: operation.description,
        status: operation.status_code,
        operation: operation.id,
        ..Record::default()
    };
    record.error = Scrubber::default().clean(&operation.err, &record);
    Some(record)
}

/// Returns the record for a side effect of a request on an object other than the one in the request path.
pub(crate) fn traced(trace: &Trace, view: &StateView) -> Record {
    let project = ProjectName::new(trace.project.as_str()).ok();
    let address = trace.who.seen.address.parse::<SocketAddr>();
    Record {
        kind: Kind::Cluster,
        role: Some(caller::role(&trace.who, project.as_ref())),
        address: address.map(|address| address.ip().to_canonical().to_string()).unwrap_or_default(),
        project: trace.project.clone(),
        project_created_at: trace.project_created_at.clone(),
        object: shortened(&path(&trace.object), 256),
        action: trace.action.into(),
        ..caller::record(&trace.who, view)
    }
}

/// Returns the record for a lifecycle event that no request caused.
pub(crate) fn unrequested(event: &Published) -> Option<Record> {
    if event.is_requested {
        return None;
    }
    // A guest can repeat `instance-ready` as often as it likes.
    let happened = metadata::<Lifecycle>(event).filter(|e| e.action != "instance-ready")?;
    let context = |key: &str| happened.context.get(key).and_then(|value| value.as_str()).unwrap_or_default();
    let (action, detail) = match context("reason") {
        "failover" => ("instance-failover".into(), format!("from {} to {}", context("from"), context("to"))),
        reason => (happened.action.clone(), shortened(reason, 256)),
    };
    let project = event.project.clone();
    let object = path(&happened.source);
    Some(Record { kind: Kind::Cluster, project, object, action, detail, ..Record::default() })
}
