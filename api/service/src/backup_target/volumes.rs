//! Opens the storage volumes in the backup of an instance.

use basalt_model::BackupTargetName;
use basalt_types::backup_file::Index;

use super::visible;
use crate::call::Call;
use crate::error::Error;
use crate::instance::import::ImportOptions;
use crate::instance::import::new_volumes::{NewVolumes, volume_restore_error};

const RESTORE_WITHOUT_VOLUMES_HINT: &str = "basalt backup restore --instance-only";

/// Plans the restore of the volumes that `index` lists. With `verifies_content`, each restore fails unless its result
/// matches the saved data.
pub(super) async fn plan_volume_restores(
    call: &Call,
    backup_target: &BackupTargetName,
    verifies_content: bool,
    options: &ImportOptions,
    index: Index,
) -> Result<NewVolumes, Error> {
    let mut files = Vec::new();
    for volume in &index.volumes {
        // Opens the volume's backup, if the caller may restore it.
        let file = visible::open(call, backup_target, &volume.id, verifies_content).await;
        files.push(file.map_err(|error| volume_restore_error(volume, &error, RESTORE_WITHOUT_VOLUMES_HINT))?);
    }
    NewVolumes::plan(call, options, index, files, RESTORE_WITHOUT_VOLUMES_HINT)
}
