//! Routes of the backups of custom volumes. Root volumes are backed up with their instances.

use basalt_service::volume::{Kind, VolumeParams, find};
use basalt_types::backup as wire;

use super::VOLUME_EDITORS;
use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, OCTET_STREAM, Route};
use crate::routes::backup::{self, create, delete, export, get, rename};
use crate::volume_path::VolumePath;

/// Returns the routes. Each names the callers that may use it, and the right that they need.
///
/// `VOLUME_EDITORS` is the access rule of requests that change volumes: a restricted client may change the volumes of
/// its own projects.
pub(super) fn routes() -> Vec<Route> {
    const COLLECTION_PATH: &str = "/{kind}/{volume}/backups";
    const ITEM_PATH: &str = "/{kind}/{volume}/backups/{backup}";
    vec![
        Route::get(COLLECTION_PATH, Access::Trusted, Need::View, list, "Backups of a volume.").lists::<wire::Backup>(),
        Route::post(
            COLLECTION_PATH,
            VOLUME_EDITORS,
            Need::SnapshotsAndBackups,
            create,
            "Creates a backup of a volume for download.",
        )
        .takes_json::<wire::Post>()
        .starts_operation(),
        Route::get(ITEM_PATH, Access::Trusted, Need::View, get, "A backup of a volume.").returns::<wire::Backup>(),
        Route::post(ITEM_PATH, VOLUME_EDITORS, Need::SnapshotsAndBackups, rename, "Renames a backup.")
            .takes_json::<wire::Rename>()
            .starts_operation(),
        Route::delete(ITEM_PATH, VOLUME_EDITORS, Need::SnapshotsAndBackups, delete, "Deletes a backup.")
            .starts_operation(),
        Route::get(
            "/{kind}/{volume}/backups/{backup}/export",
            VOLUME_EDITORS,
            Need::GuestData,
            export,
            "The file of a backup.",
        )
        .returns_raw(OCTET_STREAM),
    ]
}

/// Lists a volume's backups. The list is empty for images and for the root volumes of existing instances.
async fn list(call: HttpCall, volume_path: VolumeParams) -> Reply {
    match volume_path.kind()? {
        Kind::Custom => return backup::list(call, VolumePath::Pool(volume_path)).await,
        // The lookup only checks that the instance exists.
        Kind::Root(kind) => drop(find::instance_of_root(&call, &volume_path, kind)?),
        Kind::Image => {}
    }
    let no_backups = [""; 0];
    reply::sync(no_backups)
}
