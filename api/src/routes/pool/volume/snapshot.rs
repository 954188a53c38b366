//! Snapshots of volumes.

use basalt_model::Timestamp;
use basalt_service::filter::Filter;
use basalt_service::volume::snapshot::{create, delete, get, patch, put, rename, root_to_wire, to_wire};
use basalt_service::volume::{Kind, VolumeParams, find};
use basalt_types::volume as wire;

use super::OWNER;
use crate::call::HttpCall;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, Route};

pub(super) fn routes() -> Vec<Route> {
    const ALL: &str = "/{kind}/{volume}/snapshots";
    const ONE: &str = "/{kind}/{volume}/snapshots/{snapshot}";
    vec![
        Route::get(ALL, Access::Projects, Need::View, list, "Snapshots of a volume.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Snapshot>(),
        Route::post(ALL, OWNER, Need::Protect, create, "Takes a snapshot of a volume.")
            .takes::<wire::SnapshotPost>()
            .starts_operation(),
        Route::get(ONE, Access::Projects, Need::View, get, "A snapshot of a volume.")
            .returns_editable::<wire::Snapshot>(),
        Route::put(ONE, OWNER, Need::Protect, put, "Sets the description and the expiry of a snapshot.")
            .takes::<wire::SnapshotPut>()
            .edits(),
        Route::patch(ONE, OWNER, Need::Protect, patch, "Changes the description or the expiry of a snapshot.")
            .takes::<wire::SnapshotPut>()
            .edits(),
        Route::post(ONE, OWNER, Need::Protect, rename, "Renames a snapshot, or sends it to another server.")
            .takes::<wire::SnapshotChange>()
            .starts_operation(),
        Route::delete(ONE, OWNER, Need::Protect, delete, "Deletes a snapshot.").starts_operation(),
    ]
}

/// Converts a snapshot to a list entry. Clients expect the name `VOLUME/SNAPSHOT` there, and no time for "never
/// expires".
fn list_entry(volume: &str, snapshot: wire::Snapshot, expires_at: Timestamp) -> wire::Snapshot {
    let expires_at = if expires_at == Timestamp::NEVER { None } else { snapshot.expires_at };
    wire::Snapshot { name: format!("{volume}/{}", snapshot.name), expires_at, ..snapshot }
}

async fn list(call: HttpCall, volume_path: VolumeParams) -> Reply {
    let all: Vec<wire::Snapshot> = match volume_path.kind()? {
        Kind::Custom => {
            let volume = find::custom(&call, &volume_path)?;
            let ready = call.view.snapshots_of_volume(volume.id).filter(|snapshot| snapshot.is_ready());
            ready
                .map(|snapshot| list_entry(&volume_path.volume, to_wire(&volume, snapshot), snapshot.expires_at))
                .collect()
        }
        Kind::Root(kind) => {
            let instance = find::instance_of_root(&call, &volume_path, kind)?;
            let ready = call.view.snapshots_of(instance.id).filter(|snapshot| snapshot.is_ready());
            ready.map(|snapshot| list_entry(&volume_path.volume, root_to_wire(snapshot), snapshot.expires_at)).collect()
        }
        Kind::Image => Vec::new(),
    };
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let all = all.into_iter().filter(|snapshot| filter.matches(snapshot));
    match call.recursion() {
        0 => {
            let suffix = call.project()?.query_suffix();
            let short_name = |name: &str| name.rsplit('/').next().unwrap_or_default().to_owned();
            reply::sync(all.map(|s| format!("{}/{}{suffix}", call.path, short_name(&s.name))).collect::<Vec<_>>())
        }
        _ => reply::sync(all.collect::<Vec<_>>()),
    }
}
