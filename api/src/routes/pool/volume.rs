//! Routes of the volumes in a storage pool. `{kind}` is the type of volume in the Incus API, such as `custom`. A route
//! that declares two kinds of response returns one or the other, depending on the request.

mod backup;
mod files;
mod list;
mod snapshot;
mod upload;

use basalt_service::outcome::Outcome;
use basalt_service::volume::{VolumeParams, create, edit, owner, relocate, state};
use basalt_types::volume as wire;

use crate::call::HttpCall;
use crate::route::{Access, Need, OCTET_STREAM, Parameter, ProjectFeature, Route, has_file_body};

/// Access rule of requests that change volumes. A restricted client may change them only in a project that has its own
/// volumes, instead of sharing those of the default project.
const VOLUME_EDITORS: Access = Access::ProjectWithOwn(ProjectFeature::Volumes);

pub(crate) fn routes() -> Vec<Route> {
    let relative_routes = vec![
        Route::get("", Access::Trusted, Need::View, list::list, "Volumes of a pool, with their snapshots.")
            .with_parameters(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Volume>(),
        Route::post("", VOLUME_EDITORS, Need::Edit, post, "Creates a storage volume.")
            .takes_json::<wire::Post>()
            .takes_raw(OCTET_STREAM)
            .returns_nothing()
            .starts_operation(),
        Route::get("/{kind}", Access::Trusted, Need::View, list::list, "Volumes of one kind, with their snapshots.")
            .with_parameters(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Volume>(),
        Route::post(
            "/{kind}",
            VOLUME_EDITORS,
            Need::Edit,
            post,
            "Creates a storage volume: empty, as a copy (local or from another server), or from a backup file or \
             an ISO image.",
        )
        .takes_json::<wire::Post>()
        .takes_raw(OCTET_STREAM)
        .returns_nothing()
        .starts_operation(),
        Route::get("/{kind}/{volume}", Access::Trusted, Need::View, list::get, "A volume.")
            .returns_with_etag::<wire::Volume>(),
        Route::put(
            "/{kind}/{volume}",
            VOLUME_EDITORS,
            // Restoring a snapshot needs only the right to create and restore snapshots and backups.
            Need::SnapshotsAndBackups,
            edit::put,
            "Replaces a volume's configuration, or restores a snapshot.",
        )
        .takes_json::<wire::Put>()
        .edits_with_if_match(),
        Route::patch("/{kind}/{volume}", VOLUME_EDITORS, Need::Edit, edit::patch, "Changes a volume.")
            .takes_json::<wire::Put>()
            .edits_with_if_match(),
        Route::post(
            "/{kind}/{volume}",
            VOLUME_EDITORS,
            Need::Edit,
            relocate::post,
            "Renames a volume, or moves it to another pool, project, member or server.",
        )
        .takes_json::<wire::Change>()
        .returns_created()
        .starts_operation(),
        Route::delete(
            "/{kind}/{volume}",
            VOLUME_EDITORS,
            Need::Edit,
            edit::delete,
            "Deletes a volume with its snapshots.",
        )
        .returns_nothing(),
        Route::get("/{kind}/{volume}/state", Access::Trusted, Need::View, state::get, "Space that a volume takes.")
            .returns::<wire::State>(),
    ];
    let all_routes =
        relative_routes.into_iter().chain(backup::routes()).chain(files::routes()).chain(snapshot::routes());
    all_routes
        .map(|route| route.with_prefix("/1.0/storage-pools/{name}/volumes").in_project().with_target_member_parameter())
        .collect()
}

/// Creates a volume, with or without `{kind}` in the path. The request is forwarded to the member that will own it.
async fn post(call: HttpCall, volume_path: VolumeParams) -> Outcome {
    let pool = call.find_pool(&volume_path.pool_name)?;
    // `choose_remote_owner` returns `None` if it has chosen this member.
    let new_owner = owner::choose_remote_owner(&call)?.unwrap_or_else(|| call.local_member_id());
    call.forward_unless_local(new_owner)?;
    if has_file_body(&call.headers) {
        return upload::post(call, &pool).await;
    }
    let _memory_reservation = call.buffer_body().await?;
    let body = call.read_json_body().await?;
    create::post(call.into(), volume_path, pool, body).await
}
