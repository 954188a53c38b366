//! Routes of the snapshots of volumes. The `{kind}` in a path selects a custom volume, the root volume of an instance,
//! or an unpacked image.

use basalt_model::Timestamp;
use basalt_service::filter::Filter;
use basalt_service::volume::snapshot::{create, delete, get, patch, put, rename, root_snapshot_to_wire, to_wire};
use basalt_service::volume::{Kind, VolumeParams, find};
use basalt_types::volume as wire;

use super::VOLUME_EDITORS;
use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(super) fn routes() -> Vec<Route> {
    const COLLECTION_PATH: &str = "/{kind}/{volume}/snapshots";
    const ITEM_PATH: &str = "/{kind}/{volume}/snapshots/{snapshot}";
    // `VOLUME_EDITORS` lets a restricted client change the volumes of its own projects.
    vec![
        Route::get(COLLECTION_PATH, Access::Trusted, Need::View, list, "Snapshots of a volume.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Snapshot>(),
        Route::post(
            COLLECTION_PATH,
            VOLUME_EDITORS,
            Need::SnapshotsAndBackups,
            create,
            "Takes a snapshot of a volume.",
        )
        .takes_json::<wire::SnapshotPost>()
        .starts_operation(),
        Route::get(ITEM_PATH, Access::Trusted, Need::View, get, "A snapshot of a volume.")
            .returns_with_etag::<wire::Snapshot>(),
        Route::put(
            ITEM_PATH,
            VOLUME_EDITORS,
            Need::SnapshotsAndBackups,
            put,
            "Sets the description and the expiry of a snapshot.",
        )
        .takes_json::<wire::SnapshotPut>()
        .edits_with_if_match(),
        Route::patch(
            ITEM_PATH,
            VOLUME_EDITORS,
            Need::SnapshotsAndBackups,
            patch,
            "Changes the description or the expiry of a snapshot.",
        )
        .takes_json::<wire::SnapshotPut>()
        .edits_with_if_match(),
        Route::post(
            ITEM_PATH,
            VOLUME_EDITORS,
            Need::SnapshotsAndBackups,
            rename,
            "Renames a snapshot, or sends it to another server.",
        )
        .takes_json::<wire::SnapshotChange>()
        .starts_operation(),
        Route::delete(ITEM_PATH, VOLUME_EDITORS, Need::SnapshotsAndBackups, delete, "Deletes a snapshot.")
            .starts_operation(),
    ]
}

/// Converts a snapshot to a list entry. In lists, clients expect the name `VOLUME/SNAPSHOT`, and no expiry time for a
/// snapshot that never expires.
fn list_entry(volume: &str, snapshot: wire::Snapshot, expires_at: Timestamp) -> wire::Snapshot {
    let expires_at = if expires_at == Timestamp::NEVER { None } else { snapshot.expires_at };
    wire::Snapshot { name: format!("{volume}/{}", snapshot.name), expires_at, ..snapshot }
}

async fn list(call: HttpCall, volume_path: VolumeParams) -> Reply {
    let snapshots: Vec<wire::Snapshot> = match volume_path.kind()? {
        Kind::Custom => {
            let volume = find::custom_volume(&call, &volume_path)?;
            let ready_snapshots = call.view.snapshots_of_volume(volume.id).filter(|snapshot| snapshot.is_ready());
            ready_snapshots
                .map(|snapshot| list_entry(&volume_path.volume, to_wire(&volume, snapshot), snapshot.expires_at))
                .collect()
        }
        Kind::Root(kind) => {
            let instance = find::instance_of_root(&call, &volume_path, kind)?;
            let ready_snapshots = call.view.snapshots_of_instance(instance.id).filter(|snapshot| snapshot.is_ready());
            ready_snapshots
                .map(|snapshot| list_entry(&volume_path.volume, root_snapshot_to_wire(snapshot), snapshot.expires_at))
                .collect()
        }
        Kind::Image => Vec::new(),
    };
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let snapshots = snapshots.into_iter().filter(|snapshot| filter.matches(snapshot));
    // With `recursion=0`, the response has only the URLs of the snapshots.
    match call.recursion() {
        0 => {
            let suffix = call.project()?.query_suffix();
            let strip_volume_name = |name: &str| name.rsplit('/').next().unwrap_or_default().to_owned();
            reply::sync(
                snapshots.map(|s| format!("{}/{}{suffix}", call.path, strip_volume_name(&s.name))).collect::<Vec<_>>(),
            )
        }
        _ => reply::sync(snapshots.collect::<Vec<_>>()),
    }
}
