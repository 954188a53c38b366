//! Routes for backup targets and the backups stored in them.
//!
//! `Access::ProjectWithOwn` admits a restricted client only if its project has its own volumes, instead of sharing
//! those of the default project.

use basalt_service::backup_target::{COLLECTION_URL, create, delete, find, get, list, patch, put, stored, verify};
use basalt_types::backup_target as wire;
use basalt_types::network::Put;

use crate::call::HttpCall;
use crate::reply::Reply;
use crate::route::{Access, Need, OCTET_STREAM, Parameter, ProjectFeature, Route};
use crate::stream::files;

pub(crate) fn routes() -> Vec<Route> {
    target_routes().into_iter().chain(backup_routes()).map(|route| route.with_prefix(COLLECTION_URL)).collect()
}

fn target_routes() -> Vec<Route> {
    vec![
        Route::get("", Access::Unrestricted, Need::ViewCluster, list, "Backup targets.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::BackupTarget>(),
        Route::post(
            "",
            Access::Unrestricted,
            Need::EditCluster,
            create,
            "Creates a backup target: a directory on a member, or an object store bucket.",
        )
        .with_target_member_parameter()
        .takes_json::<wire::Post>()
        .returns_created(),
        Route::get("/{name}", Access::Unrestricted, Need::ViewCluster, get, "A backup target.")
            .returns_with_etag::<wire::BackupTarget>(),
        Route::put(
            "/{name}",
            Access::Unrestricted,
            Need::EditCluster,
            put,
            "Replaces the configuration of a backup target.",
        )
        .takes_json::<Put>()
        .edits_with_if_match(),
        Route::patch("/{name}", Access::Unrestricted, Need::EditCluster, patch, "Changes a backup target.")
            .takes_json::<Put>()
            .edits_with_if_match(),
        Route::delete(
            "/{name}",
            Access::Unrestricted,
            Need::EditCluster,
            delete,
            "Removes a backup target. Its contents are kept.",
        )
        .returns_nothing(),
    ]
}

fn backup_routes() -> Vec<Route> {
    vec![
        Route::get("/{name}/backups", Access::Trusted, Need::View, stored::list, "Backups in a target, oldest first.")
            .lists::<wire::StoredBackup>(),
        Route::post(
            "/{name}/backups",
            Access::Unrestricted,
            Need::EditCluster,
            stored::start_backup,
            "Backs up an instance or a storage volume now.",
        )
        .in_project()
        .with_target_member_parameter()
        .takes_json::<wire::StartBackupPost>()
        .starts_operation(),
        Route::post(
            "/{name}/backups/{backup}",
            Access::ProjectWithOwn(ProjectFeature::Volumes),
            Need::Edit,
            stored::restore,
            "Creates an instance or storage volume from a backup.",
        )
        .in_project()
        .with_target_member_parameter()
        .takes_json::<wire::RestorePost>()
        .starts_operation(),
        Route::delete(
            "/{name}/backups/{backup}",
            Access::Unrestricted,
            Need::EditCluster,
            stored::delete,
            "Removes a backup that no other backup depends on.",
        )
        .returns_nothing(),
        Route::post(
            "/{name}/verify",
            Access::Unrestricted,
            Need::EditCluster,
            verify::verify,
            "Restores a backup into a temporary instance, starts and deletes it, and records the result.",
        )
        .with_target_member_parameter()
        .takes_json::<wire::VerifyPost>()
        .starts_operation(),
        Route::get(
            "/{name}/backups/{backup}/files",
            Access::Unrestricted,
            Need::EditCluster,
            get_file,
            "A file, link or directory in a backup.",
        )
        .with_parameters(&[Parameter::Path, Parameter::Follow])
        .returns_raw(OCTET_STREAM)
        .returns::<Vec<String>>(),
    ]
}

async fn get_file(call: HttpCall, name: String, backup: String) -> Reply {
    let target = find(&call, &name)?.name;
    let path = call.query("path").unwrap_or_default();
    let verifies_data = false;
    let open_result = call.ports.backup_targets.open(&target, &backup, verifies_data).await;
    // If the index cannot be read, reading the file fails too and reports the error.
    if let Ok(index) = open_result.map(|file| file.index().clone()) {
        // Write an audit record, under the instance or volume that was backed up.
        call.audit_backup_action("file-read-from-backup", &index);
    }
    files::get_from_backup(
        &*call.ports.backup_targets,
        &target,
        &backup,
        path,
        files::LinkMode::from_flag(call.flag("follow")),
    )
    .await
}
