//! Sends an instance or a snapshot to another server.

use basalt_model::SnapshotId;
use basalt_model::backup::Subject;
use basalt_model::instance::{Instance, Kind};
use basalt_port::migration::{Payload, PayloadKind};
use basalt_types::instance::Rename;

use crate::backup::Owner;
use crate::backup::index::describe;
use crate::call::Call;
use crate::error::Error;
use crate::instance::find_snapshot;
use crate::migration;
use crate::outcome::Outcome;

/// Whether a request is about another server, not about another member, pool or project.
pub(crate) fn targets_other_server(call: &Call, body: &Rename) -> bool {
    let is_near = call.target().is_some() || !body.pool.is_empty() || !body.project.is_empty();
    body.target.is_some() || body.migration && !is_near
}

/// Sends an instance with its snapshots. Only its owner can do that, so any other member forwards the whole request.
pub(crate) async fn instance(mut call: Call, name: &str, body: Rename) -> Outcome {
    let instance = call.local_instance(name).await?;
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
    send(&call, instance, &subject, None, alone, body)
}

/// Sends an instance as it was when one of its snapshots was taken.
pub(crate) async fn snapshot(mut call: Call, name: &str, snapshot: &str, body: Rename) -> Outcome {
    let instance = call.local_instance(name).await?;
    let found = find_snapshot::find(&call, &instance, snapshot)?;
    send(&call, instance, &Subject::Instance(Box::new(found.spec)), Some(found.id), true, body)
}

fn send(
    call: &Call,
    instance: Instance,
    subject: &Subject,
    point: Option<SnapshotId>,
    alone: bool,
    body: Rename,
) -> Outcome {
    let new = call.instance_operation("Migrating instance", &instance);
    let pool = call.view.root_pool(&instance.project, &instance.spec);
    let pool = pool.ok_or_else(|| Error::Refused("the instance has no root disk".into()))?;
    let payload_kind = payload_kind(instance.spec.kind);
    let runs = payload_kind == PayloadKind::Container && point.is_none() && instance.runs();
    let volume = instance.id.into();
    let (config, snapshots) = describe(&call.view, &Owner::Instance(Box::new(instance)), subject, |_| !alone);
    migration::send(call, new, body.target, Payload { payload_kind, volume, pool, point, snapshots, config, runs })
}

pub(crate) fn payload_kind(kind: Kind) -> PayloadKind {
    match kind {
        Kind::Container => PayloadKind::Container,
        Kind::VirtualMachine => PayloadKind::Vm,
    }
}
