//! Requests that list, acknowledge and delete the warnings in the cluster state. A warning's `cause` identifies it: it
//! consists of the kind of problem, and the member, project and object (`entity`) that are affected.

use basalt_model::command::WarningCommand;
use basalt_model::warning::{Status, Warning};
use basalt_model::{Command, ProjectName, WarningId};
use basalt_port::clock;
use basalt_types::warning as wire;
use uuid::Uuid;

use crate::call::Call;
use crate::error::Error;
use crate::etag;
use crate::filter::Filter;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};

fn to_wire(call: &Call, warning: &Warning) -> wire::Warning {
    let cause = &warning.cause;
    let member = cause.node.and_then(|node| call.view.members.get(&node));
    let suffix = cause.project.as_ref().map(ProjectName::query_suffix).unwrap_or_default();
    wire::Warning {
        uuid: warning.id.to_string(),
        location: member.map(|m| m.name.to_string()).unwrap_or_default(),
        project: cause.project.as_ref().map(ToString::to_string).unwrap_or_default(),
        kind: cause.kind.as_str().into(),
        count: i64::try_from(warning.count).unwrap_or(i64::MAX),
        first_seen_at: clock::to_rfc3339(warning.first_seen),
        last_seen_at: clock::to_rfc3339(warning.last_seen),
        last_message: warning.message.clone(),
        severity: cause.kind.severity().into(),
        status: warning.status.as_str().into(),
        entity_url: format!("{}{suffix}", cause.entity),
    }
}

/// Returns the number of unresolved warnings.
pub fn count_unresolved(call: &Call) -> usize {
    call.view.warnings.values().filter(|w| w.status != Status::Resolved).count()
}

fn find(call: &Call, id: &str) -> Result<Warning, Error> {
    let not_found_error = || Error::NotFound("Warning".into());
    let id = WarningId(Uuid::parse_str(id).map_err(|_| not_found_error())?);
    call.view.warnings.get(&id).cloned().ok_or_else(not_found_error)
}

fn compute_etag(warning: &Warning) -> String {
    etag::of(&warning.status)
}

/// Lists all warnings, including those that belong to no project. With `project=`, lists only those of that project.
pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Warning> {
    let project_filter: Option<ProjectName> = call.parameters.project.as_deref().map(|_| call.project()).transpose()?;
    let warnings =
        call.view.warnings.values().filter(|w| project_filter.is_none() || w.cause.project == project_filter);
    filter.select(warnings.map(|w| (format!("/1.0/warnings/{}", w.id), to_wire(&call, w))))
}

pub async fn get(call: Call, id: String) -> ObjectResult<wire::Warning> {
    let warning = find(&call, &id)?;
    outcome::with_etag(to_wire(&call, &warning), &compute_etag(&warning))
}

/// Marks a warning as acknowledged or as new. `PUT` and `PATCH` do the same: only the status can change.
pub async fn put(call: Call, id: String, body: wire::Put) -> Outcome {
    let warning = find(&call, &id)?;
    call.check_etag(|| compute_etag(&warning))?;
    let (status, action) = match body.status.as_str() {
        "acknowledged" => (Status::Acknowledged, "warning-acknowledged"),
        "new" => (Status::New, "warning-reset"),
        other => return Err(Error::invalid("status", format!("{other:?} is neither acknowledged nor new"))),
    };
    call.propose(Command::Warning(WarningCommand::SetStatus { id: warning.id, status })).await?;
    call.publish_event(action, format!("/1.0/warnings/{id}"), warning.cause.project.as_ref());
    outcome::done()
}

pub async fn delete(call: Call, id: String) -> Outcome {
    let warning = find(&call, &id)?;
    call.propose(Command::Warning(WarningCommand::Remove(warning.id))).await?;
    call.publish_event("warning-deleted", format!("/1.0/warnings/{id}"), warning.cause.project.as_ref());
    outcome::done()
}
