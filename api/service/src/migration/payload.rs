//! Builds the `Payload` of a migration: the description of the volume that is sent to another server. The volume is
//! the root disk of an instance (`Record::Root`), or a storage volume (`Record::Custom`).

use basalt_model::backup::Subject;
use basalt_model::instance::{Instance, Kind};
use basalt_model::volume::{Content, Record, Volume};
use basalt_model::{SnapshotId, StateView};
use basalt_port::migration::{Payload, PayloadKind};

use crate::backup::index::describe_for_export;
use crate::error::Error;
use crate::snapshot;

/// Describes the named `snapshot` of a volume. If no snapshot is named, describes the current state, including the
/// snapshots unless `without_snapshots` is set.
pub(super) fn build_payload(
    view: &StateView,
    volume: Volume<'_>,
    snapshot: Option<&str>,
    without_snapshots: bool,
) -> Result<Payload, Error> {
    let source_snapshot = snapshot.map(|name| snapshot::find(volume, name)).transpose()?.map(|record| record.id);
    let pool = volume.pool_name().ok_or_else(|| Error::Refused("the instance has no root disk".into()))?;
    let payload_kind = match volume.record {
        Record::Root(instance) => kind_for_instance(instance.spec.kind),
        Record::Custom(custom_volume) => kind_for_custom_volume(custom_volume.content),
    };
    // Whether a running container may write to the files during the transfer.
    let is_running = payload_kind == PayloadKind::Container
        && source_snapshot.is_none()
        && volume.instance().is_some_and(Instance::is_running_or_frozen);
    let includes_snapshots = source_snapshot.is_none() && !without_snapshots;
    let (config, snapshots) =
        describe_for_export(view, volume, &saved_configuration(volume, source_snapshot), |_| includes_snapshots);
    Ok(Payload { payload_kind, volume: volume.id, pool, source_snapshot, snapshots, config, is_running })
}

/// Returns the configuration of the instance or storage volume (a `Subject`) as it was saved with `source_snapshot`.
/// Without a snapshot, returns the current configuration.
fn saved_configuration(volume: Volume<'_>, source_snapshot: Option<SnapshotId>) -> Subject {
    match volume.record {
        Record::Root(instance) => {
            let snapshot = source_snapshot.and_then(|id| volume.state.snapshots.get(&(instance.id, id)));
            Subject::Instance(Box::new(snapshot.map_or(&instance.spec, |snapshot| &snapshot.spec).clone()))
        }
        Record::Custom(custom_volume) => {
            let volume_snapshot =
                source_snapshot.and_then(|id| volume.state.volume_snapshots.get(&(custom_volume.id, id)));
            let description = volume_snapshot
                .map_or(&custom_volume.description, |volume_snapshot| &volume_snapshot.spec.description)
                .clone();
            let config =
                volume_snapshot.map_or(&custom_volume.config, |volume_snapshot| &volume_snapshot.spec.config).clone();
            Subject::Volume { description, config }
        }
    }
}

pub(crate) fn kind_for_instance(kind: Kind) -> PayloadKind {
    match kind {
        Kind::Container => PayloadKind::Container,
        Kind::VirtualMachine => PayloadKind::Vm,
    }
}

pub(crate) fn kind_for_custom_volume(content: Content) -> PayloadKind {
    match content {
        Content::Files => PayloadKind::Files,
        Content::Block | Content::Iso => PayloadKind::Disk,
    }
}
