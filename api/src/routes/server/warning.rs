//! Warnings that the cluster stores, see `basalt_model::warning`.

use basalt_model::command::WarningCommand;
use basalt_model::warning::{Status, Warning};
use basalt_model::{Command, ProjectName, WarningId};
use basalt_port::clock;
use basalt_types::warning as wire;
use uuid::Uuid;

use crate::body::Json;
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::etag;
use crate::filter::Filter;
use crate::reply::{self, Reply};
use crate::route::{Access, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/warnings", Access::Admin, list, "Warnings.")
            .in_project()
            .with(&[Parameter::Filter])
            .lists::<wire::Warning>(),
        Route::get("/1.0/warnings/{id}", Access::Admin, get, "A warning.").returns_editable::<wire::Warning>(),
        Route::put("/1.0/warnings/{id}", Access::Admin, put, "Marks a warning as acknowledged or new.")
            .takes::<wire::Put>()
            .edits(),
        Route::patch("/1.0/warnings/{id}", Access::Admin, put, "Marks a warning as acknowledged or new.")
            .takes::<wire::Put>()
            .edits(),
        Route::delete("/1.0/warnings/{id}", Access::Admin, delete, "Deletes a warning.").returns_nothing(),
    ]
}

fn show(call: &Call, warning: &Warning) -> wire::Warning {
    let cause = &warning.cause;
    let member = cause.node.and_then(|node| call.view.members.get(&node));
    let suffix = cause.project.as_ref().map(ProjectName::suffix).unwrap_or_default();
    wire::Warning {
        uuid: warning.id.to_string(),
        location: member.map(|m| m.name.to_string()).unwrap_or_default(),
        project: cause.project.as_ref().map(ToString::to_string).unwrap_or_default(),
        kind: cause.kind.as_str().into(),
        count: i64::try_from(warning.count).unwrap_or(i64::MAX),
        first_seen_at: clock::text(warning.first_seen),
        last_seen_at: clock::text(warning.last_seen),
        last_message: warning.message.clone(),
        severity: cause.kind.severity().into(),
        status: warning.status.as_str().into(),
        entity_url: format!("{}{suffix}", cause.entity),
    }
}

/// Returns the number of unresolved warnings.
pub(super) fn open(call: &Call) -> usize {
    call.view.warnings.values().filter(|w| w.status != Status::Resolved).count()
}

fn find(call: &Call, id: &str) -> Result<Warning, Error> {
    let missing = || Error::NotFound("Warning".into());
    let id = WarningId(Uuid::parse_str(id).map_err(|_| missing())?);
    call.view.warnings.get(&id).cloned().ok_or_else(missing)
}

fn tag(warning: &Warning) -> String {
    etag::of(&warning.status)
}

/// Lists the warnings of all projects and those without one; with `project=`, only those of that project.
async fn list(call: Call) -> Reply {
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let wanted: Option<ProjectName> = call.query("project").map(|_| call.project()).transpose()?;
    let of = |w: &&Warning| wanted.is_none() || w.cause.project == wanted;
    let shown = call.view.warnings.values().filter(of).map(|w| show(&call, w)).filter(|w| filter.takes(w));
    match call.recursion() {
        0 => reply::sync(shown.map(|w| format!("/1.0/warnings/{}", w.uuid)).collect::<Vec<_>>()),
        _ => reply::sync(shown.collect::<Vec<_>>()),
    }
}

async fn get(call: Call, Segment(id): Segment<String>) -> Reply {
    let warning = find(&call, &id)?;
    reply::sync_etag(show(&call, &warning), &tag(&warning))
}

/// Marks a warning as acknowledged or as new. `PUT` and `PATCH` do the same: only the status can change.
async fn put(call: Call, Segment(id): Segment<String>, Json(body): Json<wire::Put>) -> Reply {
    let warning = find(&call, &id)?;
    etag::check(&call.headers, || tag(&warning))?;
    let (status, action) = match body.status.as_str() {
        "acknowledged" => (Status::Acknowledged, "warning-acknowledged"),
        "new" => (Status::New, "warning-reset"),
        other => return Err(Error::invalid("status", format!("{other:?} is neither acknowledged nor new"))),
    };
    call.propose(Command::Warning(WarningCommand::SetStatus { id: warning.id, status })).await?;
    call.happened(action, format!("/1.0/warnings/{id}"), warning.cause.project.as_ref());
    reply::empty()
}

async fn delete(call: Call, Segment(id): Segment<String>) -> Reply {
    let warning = find(&call, &id)?;
    call.propose(Command::Warning(WarningCommand::Remove(warning.id))).await?;
    call.happened("warning-deleted", format!("/1.0/warnings/{id}"), warning.cause.project.as_ref());
    reply::empty()
}
