//! `POST` of an instance or a snapshot with `migration`: sends it to another server.

use axum::extract::Request;
use basalt_model::SnapshotId;
use basalt_model::backup::Subject;
use basalt_model::instance::{Instance, Kind};
use basalt_port::migration::{Payload, PayloadKind};
use basalt_types::instance::Rename;

use crate::call::Call;
use crate::error::Error;
use crate::reply::Reply;
use crate::routes::backup::Owner;
use crate::routes::backup::index::describe;
use crate::routes::instance::{find_snapshot, home};
use crate::routes::migration;

/// Whether a request is about another server, not about another member, pool or project.
pub(in crate::routes::instance) fn is_wanted(call: &Call, body: &Rename) -> bool {
    let is_near = call.query("target").is_some() || !body.pool.is_empty() || !body.project.is_empty();
    body.target.is_some() || body.migration && !is_near
}

/// Sends an instance with its snapshots. Only its owner can do that, so any other member forwards the whole request.
pub(in crate::routes::instance) async fn instance(mut call: Call, name: &str, request: Request, body: Rename) -> Reply {
    let instance = match home::at_home(&mut call, name, request).await? {
        Ok((instance, _)) => instance,
        Err(answer) => return Ok(answer),
    };
    if instance.runs() {
        if instance.spec.kind == Kind::VirtualMachine {
            let why = format!("Virtual machine {name} is running: stop it first, or copy one of its snapshots");
            return Err(Error::Refused(why));
        }
        if body.live {
            let why = "Instance is running, and its memory cannot be sent: stop it first, or copy it with --stateless";
            return Err(Error::Refused(why.into()));
        }
    }
    let alone = body.instance_only || body.container_only;
    let subject = Subject::Instance(Box::new(instance.spec.clone()));
    send(&call, instance, (subject, None, alone), body)
}

/// Sends an instance as it was when one of its snapshots was taken.
pub(in crate::routes::instance) async fn snapshot(
    mut call: Call,
    (name, snapshot): (&str, &str),
    request: Request,
    body: Rename,
) -> Reply {
    let instance = match home::at_home(&mut call, name, request).await? {
        Ok((instance, _)) => instance,
        Err(answer) => return Ok(answer),
    };
    let found = find_snapshot::find(&call, &instance, snapshot)?;
    send(&call, instance, (Subject::Instance(Box::new(found.spec)), Some(found.id), true), body)
}

fn send(
    call: &Call,
    instance: Instance,
    (subject, point, alone): (Subject, Option<SnapshotId>, bool),
    body: Rename,
) -> Reply {
    let new = call.instance_operation("Migrating instance", &instance);
    let pool = call.view.root_pool(&instance.project, &instance.spec);
    let pool = pool.ok_or_else(|| Error::Refused("the instance has no root disk".into()))?;
    let payload_kind = payload_kind(instance.spec.kind);
    let runs = payload_kind == PayloadKind::Container && point.is_none() && instance.runs();
    let volume = instance.id.into();
    let (config, snapshots) = describe(&call.view, &Owner::Instance(Box::new(instance)), &subject, |_| !alone);
    migration::send(call, new, body.target, Payload { payload_kind, volume, pool, point, snapshots, config, runs })
}

pub(super) fn payload_kind(kind: Kind) -> PayloadKind {
    match kind {
        Kind::Container => PayloadKind::Container,
        Kind::VirtualMachine => PayloadKind::Vm,
    }
}
