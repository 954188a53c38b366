//! Backups of an instance.

use basalt_types::backup as wire;

use crate::route::{Access, Need, OCTET_STREAM, Parameter, Route};
use crate::routes::backup::{create, delete, export, get, list, rename};

/// Returns the routes, with paths relative to the collection of instances.
pub(super) fn routes() -> Vec<Route> {
    const COLLECTION_PATH: &str = "/{name}/backups";
    const OBJECT_PATH: &str = "/{name}/backups/{backup}";
    vec![
        Route::get(COLLECTION_PATH, Access::Trusted, Need::View, list, "Backups of an instance.")
            .lists::<wire::Backup>(),
        Route::post(
            COLLECTION_PATH,
            Access::Trusted,
            Need::SnapshotsAndBackups,
            create,
            "Creates a backup of an instance for download.",
        )
        .takes_json::<wire::Post>()
        .starts_operation(),
        Route::get(OBJECT_PATH, Access::Trusted, Need::View, get, "A backup of an instance.").returns::<wire::Backup>(),
        Route::post(OBJECT_PATH, Access::Trusted, Need::SnapshotsAndBackups, rename, "Renames a backup.")
            .takes_json::<wire::Rename>()
            .starts_operation(),
        Route::delete(OBJECT_PATH, Access::Trusted, Need::SnapshotsAndBackups, delete, "Deletes a backup.")
            .starts_operation(),
        // The file contains the guest's data, so downloading it needs the right to access that data.
        Route::get(
            "/{name}/backups/{backup}/export",
            Access::Trusted,
            Need::GuestData,
            export,
            "The file of a backup.",
        )
        .with_parameters(&[Parameter::WithoutVolumes])
        .returns_raw(OCTET_STREAM),
    ]
}
