//! How responses and operations refer to a storage volume.

use basalt_model::volume::CustomVolume;

use crate::call::Call;
use crate::operation::New;

/// Returns the URL of a volume without `?project=`: lxc takes everything after the last slash as the name.
pub fn url(volume: &CustomVolume) -> String {
    format!("/1.0/storage-pools/{}/volumes/custom/{}", volume.pool, volume.name.in_url())
}

/// Returns the parameters of an operation on a volume. It is in the project of the request, whose events the client follows:
/// the volume may belong to the default project, which shares it.
pub(crate) fn operation(call: &Call, description: &'static str, volume: &CustomVolume) -> New {
    New {
        description,
        project: call.project().ok(),
        resources: vec![("storage_volumes", url(volume))],
        ..New::default()
    }
}
