//! Volumes in transit to or from another server.

mod request;

use basalt_model::backup::Subject;
use basalt_model::pool::Pool;
use basalt_model::volume::{Content, CustomVolume};
use basalt_port::migration::{Payload, PayloadKind};
use basalt_types::volume::{Post, Target};

use super::{Place, find};
use crate::backup::Owner;
use crate::backup::index::describe;
use crate::call::Call;
use crate::error::Error;
use crate::migration::{self, Mode, receive};
use crate::outcome::Outcome;
use crate::volume_resource::operation;
use request::ReceiveRequest;

/// Sends a volume to `target`, or to the server that connects. Sends the snapshot in the path if there is one, or else
/// the current state, with its snapshots unless `alone` is set.
pub(crate) async fn send(mut call: Call, place: &Place, target: Option<Target>, alone: bool) -> Outcome {
    let volume = find::local(&mut call, place).await?;
    find::check_local(&call, &volume)?;
    let point = match place.snapshot.as_str() {
        "" => None,
        name => Some(find::snapshot_named(&call, &volume, name)?),
    };
    let (description, config) = match &point {
        Some(point) => (point.spec.description.clone(), point.spec.config.clone()),
        None => (volume.description.clone(), volume.config.clone()),
    };
    let with_snapshots = point.is_none() && !alone;
    let owner = Owner::Volume(Box::new(volume.clone()));
    let subject = Subject::Volume { description, config };
    let (config, snapshots) = describe(&call.view, &owner, &subject, |_| with_snapshots);
    let new = operation(&call, "Migrating storage volume", &volume);
    let payload = Payload {
        payload_kind: payload_kind(volume.content),
        volume: volume.id,
        pool: volume.pool,
        point: point.map(|point| point.id),
        snapshots,
        config,
        runs: false,
    };
    migration::send(&call, new, target, payload)
}

fn payload_kind(content: Content) -> PayloadKind {
    match content {
        Content::Files => PayloadKind::Files,
        Content::Block | Content::Iso => PayloadKind::Disk,
    }
}

/// Receives a volume from another server, or refreshes an earlier copy.
pub(crate) async fn receive(call: Call, pool: &Pool, mut body: Post) -> Outcome {
    let old = if body.source.refresh { old(&call, pool, &body.name)? } else { None };
    if let Some(old) = old.as_ref().filter(|old| old.owner != call.me()) {
        return Err(Error::Elsewhere(old.owner));
    }
    let source = &mut body.source;
    let other = Target {
        operation: std::mem::take(&mut source.operation),
        certificate: std::mem::take(&mut source.certificate),
        secrets: std::mem::take(&mut source.secrets),
    };
    let mode = Mode::of(&call, &source.mode, other)?;
    let wanted = ReceiveRequest::of(old, pool, body)?;
    receive::receive(call, mode, wanted).await
}

/// Returns the earlier copy of that name. The first refresh has none.
fn old(call: &Call, pool: &Pool, name: &str) -> Result<Option<CustomVolume>, Error> {
    let project = call.project()?;
    match find::named(&call.view, &pool.name, &project, name, call.target()) {
        Ok(volume) => Ok(Some(volume.clone())),
        Err(Error::NotFound(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
