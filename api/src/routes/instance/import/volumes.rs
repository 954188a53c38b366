//! Finds the member that has the storage volumes of an instance in a backup file.

use basalt_model::{MemberName, ProjectName};
use basalt_service::instance::import::volumes::member_owning_volumes;

use crate::call::HttpCall;
use crate::error::Error;
use crate::routes::peek;

/// Returns the member that has the instance's volumes, without consuming the request body. Returns `None` if any member
/// is suitable, or if the file cannot be read: the import reports that error later. `has_files` means that the request
/// has separate files for the volumes. `without_volumes` ignores the volumes that the backup file itself encloses.
pub(super) async fn member_with_volumes(
    call: &HttpCall,
    project: &ProjectName,
    has_files: bool,
    without_volumes: bool,
) -> Result<Option<MemberName>, Error> {
    if call.view.members.len() < 2 || call.view.volumes.is_empty() {
        return Ok(None);
    }
    let Some(index) = peek::backup_index(call).await? else { return Ok(None) };
    let has_volumes = has_files || !(without_volumes || index.enclosed.is_empty());
    Ok(member_owning_volumes(&call.view, project, &index, has_volumes, call.local_member_id()))
}
