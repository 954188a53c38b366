//! How responses, operations and lifecycle events refer to a volume. A root volume appears as its instance.

use basalt_model::volume::{CustomVolume, Record, Volume};

use crate::call::Call;
use crate::event::LifecycleEvent;
use crate::instance_resource::instance_resources;
use crate::operation::OperationSpec;

/// Returns the URL of a volume. It has no `?project=`, because the client `lxc` takes everything after the last slash
/// as the volume's name.
pub(crate) fn url(volume: &CustomVolume) -> String {
    format!("/1.0/storage-pools/{}/volumes/custom/{}", volume.pool, volume.name.url_encoded())
}

/// Returns the parameters of an operation on a volume. The operation belongs to the project of the request, because the
/// client follows the events of that project. The volume may be in a different project: a project without its own
/// custom volumes uses those of the default project.
pub(crate) fn operation_spec(call: &Call, description: &'static str, volume: Volume<'_>) -> OperationSpec {
    let resources = match volume.record {
        Record::Root(instance) => instance_resources(&instance.name),
        Record::Custom(_) => vec![("storage_volumes", volume.path())],
    };
    OperationSpec { description, project: call.project().ok(), resources, ..OperationSpec::default() }
}

/// Prepares a lifecycle event about the object at `path`: the volume, or one of its snapshots or backups. `action`, such
/// as `snapshot-created`, gets the prefix `instance-` or `storage-volume-`.
pub fn prepare_event(call: &Call, volume: Volume<'_>, action: &str, path: String) -> LifecycleEvent {
    let prefix = match volume.record {
        Record::Root(_) => "instance",
        Record::Custom(_) => "storage-volume",
    };
    call.prepare_event(&format!("{prefix}-{action}"), path, Some(volume.project()))
}
