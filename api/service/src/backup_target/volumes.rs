//! Opens the storage volumes in the backup of an instance.

use basalt_model::BackupTargetName;
use basalt_types::backup_file::Index;

use super::visible;
use crate::call::Call;
use crate::error::Error;
use crate::instance::import::ImportOptions;
use crate::instance::import::new_volumes::{NewVolumes, failed};

const WITHOUT_VOLUMES: &str = "basalt backup restore --instance-only";

/// Plans the restore of the volumes that `index` lists.
pub(super) async fn plan(
    call: &Call,
    backup_target: &BackupTargetName,
    check: bool,
    wanted: &ImportOptions,
    index: Index,
) -> Result<NewVolumes, Error> {
    let mut files = Vec::new();
    for volume in &index.volumes {
        let file = visible::open(call, backup_target, &volume.id, check).await;
        files.push(file.map_err(|error| failed(volume, &error, WITHOUT_VOLUMES))?);
    }
    NewVolumes::plan(call, wanted, index, files, WITHOUT_VOLUMES)
}
