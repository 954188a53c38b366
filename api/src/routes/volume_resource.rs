//! How responses and operations refer to a storage volume.

use crate::call::Call;
use basalt_model::volume::Volume;
use basalt_service::operation::New;
use basalt_types::operation::Class;

/// Returns the URL of a volume without `?project=`: lxc takes everything after the last slash as the name.
pub(in crate::routes) fn url(volume: &Volume) -> String {
    format!("/1.0/storage-pools/{}/volumes/custom/{}", volume.pool, volume.name.in_url())
}

/// Returns the parameters of an operation on a volume. It is in the project of the request, whose events the client follows:
/// the volume may belong to the default project, which shares it.
pub(in crate::routes) fn operation(call: &Call, description: &'static str, volume: &Volume) -> New {
    New {
        class: Class::Task,
        description,
        project: call.project().ok(),
        resources: vec![("storage_volumes", url(volume))],
        ..New::default()
    }
}
