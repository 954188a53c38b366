//! Describes the volume that is sent to another server.

use basalt_model::backup::Subject;
use basalt_model::instance::{Instance, Kind};
use basalt_model::volume::{Content, Record, Volume};
use basalt_model::{SnapshotId, StateView};
use basalt_port::migration::{Payload, PayloadKind};

use crate::backup::index::describe_for_export;
use crate::error::Error;
use crate::snapshot;

/// Describes the snapshot with this name if there is one, or else the current state, with its snapshots unless
/// `without_snapshots` is set.
pub(super) fn build_payload(
    view: &StateView,
    volume: Volume<'_>,
    snapshot: Option<&str>,
    without_snapshots: bool,
) -> Result<Payload, Error> {
    let point = snapshot.map(|name| snapshot::find(volume, name)).transpose()?.map(|found| found.id);
    let pool = volume.pool_name().ok_or_else(|| Error::Refused("the instance has no root disk".into()))?;
    let payload_kind = match volume.record {
        Record::Root(instance) => instance_kind(instance.spec.kind),
        Record::Custom(custom) => custom_kind(custom.content),
    };
    let runs =
        payload_kind == PayloadKind::Container && point.is_none() && volume.instance().is_some_and(Instance::runs);
    let (config, snapshots) = describe_for_export(view, volume, &saved_configuration(volume, point), |_| {
        point.is_none() && !without_snapshots
    });
    Ok(Payload { payload_kind, volume: volume.id, pool, source_snapshot: point, snapshots, config, is_running: runs })
}

/// Returns the configuration that the snapshot `point` has saved, or else the current one.
fn saved_configuration(volume: Volume<'_>, point: Option<SnapshotId>) -> Subject {
    match volume.record {
        Record::Root(instance) => {
            let snapshot = point.and_then(|id| volume.state.snapshots.get(&(instance.id, id)));
            Subject::Instance(Box::new(snapshot.map_or(&instance.spec, |snapshot| &snapshot.spec).clone()))
        }
        Record::Custom(custom) => {
            let saved = point.and_then(|id| volume.state.volume_snapshots.get(&(custom.id, id)));
            let description = saved.map_or(&custom.description, |saved| &saved.spec.description).clone();
            let config = saved.map_or(&custom.config, |saved| &saved.spec.config).clone();
            Subject::Volume { description, config }
        }
    }
}

pub(crate) fn instance_kind(kind: Kind) -> PayloadKind {
    match kind {
        Kind::Container => PayloadKind::Container,
        Kind::VirtualMachine => PayloadKind::Vm,
    }
}

pub(crate) fn custom_kind(content: Content) -> PayloadKind {
    match content {
        Content::Files => PayloadKind::Files,
        Content::Block | Content::Iso => PayloadKind::Disk,
    }
}
