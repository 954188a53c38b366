//! Chooses the member for an instance that is imported from a backup file. If the instance's devices refer to storage
//! volumes that already exist in the cluster, the instance must be created on the member that owns those volumes.

use basalt_model::{MemberName, ProjectName};
use basalt_service::instance::import::volumes::member_owning_volumes;

use crate::call::HttpCall;
use crate::error::Error;
use crate::routes::peek;

/// Returns the member that has the instance's volumes, without consuming the request body. Returns `None` if any member
/// is suitable, or if the file cannot be read: the import reports that error later.
///
/// Volumes whose backups come with the request are restored as new volumes, and so do not affect the choice. These
/// backups are either separate files in the request (`has_volume_files`), or are enclosed in the instance's backup
/// file. `without_volumes` means that the user does not want the enclosed backups restored.
pub(super) async fn member_with_volumes(
    call: &HttpCall,
    project: &ProjectName,
    has_volume_files: bool,
    without_volumes: bool,
) -> Result<Option<MemberName>, Error> {
    if call.view.members.len() < 2 || call.view.volumes.is_empty() {
        return Ok(None);
    }
    // The index is the description of the instance at the start of the backup file.
    let Some(index) = peek::backup_index(call).await? else { return Ok(None) };
    let restores_volumes = has_volume_files || !(without_volumes || index.enclosed_volume_indexes.is_empty());
    Ok(member_owning_volumes(&call.view, project, &index, restores_volumes, call.local_member_id()))
}
