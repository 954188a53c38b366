//! Backup targets.

use basalt_service::backup_target::{ROOT, create, delete, find, get, list, patch, put, stored, verify};
use basalt_types::backup_target as wire;
use basalt_types::network::Put;

use crate::call::HttpCall;
use crate::reply::Reply;
use crate::route::{Access, BYTES, Feature, Need, Parameter, Route};
use crate::stream::files;

pub(crate) fn routes() -> Vec<Route> {
    targets().into_iter().chain(backups()).map(|route| route.under(ROOT)).collect()
}

fn targets() -> Vec<Route> {
    vec![
        Route::get("", Access::Admin, Need::Inspect, list, "Backup targets.")
            .with(&[Parameter::Filter])
            .lists::<wire::BackupTarget>(),
        Route::post(
            "",
            Access::Admin,
            Need::Cluster,
            create,
            "Creates a backup target: a directory on a member, or an object store bucket.",
        )
        .at_member()
        .takes::<wire::Post>()
        .creates(),
        Route::get("/{name}", Access::Admin, Need::Inspect, get, "A backup target.")
            .returns_editable::<wire::BackupTarget>(),
        Route::put("/{name}", Access::Admin, Need::Cluster, put, "Replaces the configuration of a backup target.")
            .takes::<Put>()
            .edits(),
        Route::patch("/{name}", Access::Admin, Need::Cluster, patch, "Changes a backup target.").takes::<Put>().edits(),
        Route::delete(
            "/{name}",
            Access::Admin,
            Need::Cluster,
            delete,
            "Removes a backup target. Its contents are kept.",
        )
        .returns_nothing(),
    ]
}

fn backups() -> Vec<Route> {
    vec![
        Route::get("/{name}/backups", Access::Projects, Need::View, stored::list, "Backups in a target, oldest first.")
            .lists::<wire::StoredBackup>(),
        Route::post(
            "/{name}/backups",
            Access::Admin,
            Need::Cluster,
            stored::run,
            "Backs up an instance or a storage volume now.",
        )
        .in_project()
        .at_member()
        .takes::<wire::RunPost>()
        .starts_operation(),
        Route::post(
            "/{name}/backups/{backup}",
            Access::Owner(Feature::Volumes),
            Need::Edit,
            stored::restore,
            "Creates an instance or storage volume from a backup.",
        )
        .in_project()
        .at_member()
        .takes::<wire::RestorePost>()
        .starts_operation(),
        Route::delete(
            "/{name}/backups/{backup}",
            Access::Admin,
            Need::Cluster,
            stored::delete,
            "Removes a backup that no other backup depends on.",
        )
        .returns_nothing(),
        Route::post(
            "/{name}/verify",
            Access::Admin,
            Need::Cluster,
            verify::verify,
            "Restores a backup into a temporary instance, starts and deletes it, and records the result.",
        )
        .at_member()
        .takes::<wire::VerifyPost>()
        .starts_operation(),
        Route::get(
            "/{name}/backups/{backup}/files",
            Access::Admin,
            Need::Cluster,
            file,
            "A file, link or directory in a backup.",
        )
        .with(&[Parameter::Path, Parameter::Follow])
        .returns_raw(BYTES)
        .returns::<Vec<String>>(),
    ]
}

async fn file(call: HttpCall, name: String, backup: String) -> Reply {
    let target = find(&call, &name)?.name;
    let path = call.query("path").unwrap_or_default();
    let opened = call.ports.backup_targets.open(&target, &backup, false).await;
    // Without the index, reading the file fails too, and says why.
    if let Ok(index) = opened.map(|file| file.index().clone()) {
        call.trace_backup("file-read-from-backup", &index);
    }
    files::get_stored(&*call.ports.backup_targets, &target, &backup, path, files::Links::from_flag(call.flag("follow")))
        .await
}
