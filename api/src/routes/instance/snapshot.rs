//! Routes for the snapshots of an instance.

use basalt_service::instance::snapshot::{create, delete, get, patch, put, rename};
use basalt_service::render;
use basalt_types::instance::{Rename, SnapshotPost, SnapshotPut};

use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/{name}/snapshots", Access::Trusted, Need::View, list, "Snapshots of an instance.")
            .lists::<basalt_types::instance::Snapshot>(),
        Route::post("/{name}/snapshots", Access::Trusted, Need::SnapshotsAndBackups, create, "Creates a snapshot.")
            .takes_json::<SnapshotPost>()
            .starts_operation(),
        Route::get("/{name}/snapshots/{snapshot}", Access::Trusted, Need::View, get, "A snapshot.")
            .returns_with_etag::<basalt_types::instance::Snapshot>(),
        Route::put(
            "/{name}/snapshots/{snapshot}",
            Access::Trusted,
            Need::SnapshotsAndBackups,
            put,
            "Sets the expiry of a snapshot.",
        )
        .takes_json::<SnapshotPut>()
        .edits_in_operation(),
        Route::patch(
            "/{name}/snapshots/{snapshot}",
            Access::Trusted,
            Need::SnapshotsAndBackups,
            patch,
            "Changes the expiry of a snapshot.",
        )
        .takes_json::<SnapshotPut>()
        .edits_in_operation(),
        Route::post(
            "/{name}/snapshots/{snapshot}",
            Access::Trusted,
            Need::SnapshotsAndBackups,
            rename,
            "Renames a snapshot, or sends it to another server.",
        )
        .takes_json::<Rename>()
        .starts_operation(),
        Route::delete(
            "/{name}/snapshots/{snapshot}",
            Access::Trusted,
            Need::SnapshotsAndBackups,
            delete,
            "Deletes a snapshot.",
        )
        .starts_operation(),
    ]
}

async fn list(call: HttpCall, name: String) -> Reply {
    let instance = call.find_instance(&name)?;
    let snapshots = render::snapshots(&call.view, &instance);
    // The path begins with `/1.0/instances`, or one of the older prefixes `containers` and `virtual-machines`.
    let collection = call.path.split('/').nth(2).unwrap_or("instances");
    let suffix = instance.project.query_suffix();
    match call.recursion() {
        // Without recursion, the list contains only the URLs of the snapshots.
        0 => {
            let url_of =
                |s: &basalt_types::instance::Snapshot| format!("/1.0/{collection}/{name}/snapshots/{}{suffix}", s.name);
            reply::sync(snapshots.iter().map(url_of).collect::<Vec<_>>())
        }
        _ => reply::list(snapshots.into_iter().map(|snapshot| call.redact_guest_secrets(&instance.project, snapshot))),
    }
}
