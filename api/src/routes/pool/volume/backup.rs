//! Backups of custom volumes. Root volumes are backed up with their instances.

use basalt_service::volume::{Kind, VolumeParams, find};
use basalt_types::backup as wire;

use super::OWNER;
use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, OCTET_STREAM, Route};
use crate::routes::backup::{self, create, delete, export, get, rename};
use crate::volume_path::VolumePath;

pub(super) fn routes() -> Vec<Route> {
    const ALL: &str = "/{kind}/{volume}/backups";
    const ONE: &str = "/{kind}/{volume}/backups/{backup}";
    vec![
        Route::get(ALL, Access::Projects, Need::View, list, "Backups of a volume.").lists::<wire::Backup>(),
        Route::post(ALL, OWNER, Need::Protect, create, "Creates a backup of a volume for download.")
            .takes::<wire::Post>()
            .starts_operation(),
        Route::get(ONE, Access::Projects, Need::View, get, "A backup of a volume.").returns::<wire::Backup>(),
        Route::post(ONE, OWNER, Need::Protect, rename, "Renames a backup.").takes::<wire::Rename>().starts_operation(),
        Route::delete(ONE, OWNER, Need::Protect, delete, "Deletes a backup.").starts_operation(),
        Route::get("/{kind}/{volume}/backups/{backup}/export", OWNER, Need::Guest, export, "The file of a backup.")
            .returns_raw(OCTET_STREAM),
    ]
}

async fn list(call: HttpCall, place: VolumeParams) -> Reply {
    match place.kind()? {
        Kind::Custom => return backup::list(call, VolumePath::Pool(place)).await,
        Kind::Root(kind) => drop(find::instance_of_root(&call, &place, kind)?),
        Kind::Image => {}
    }
    reply::sync([""; 0])
}
