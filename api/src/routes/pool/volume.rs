//! Storage volumes.

mod backup;
mod files;
mod list;
mod snapshot;
mod upload;

use basalt_service::outcome::Outcome;
use basalt_service::volume::{Place, create, edit, owner, relocate, state};
use basalt_types::volume as wire;

use crate::call::HttpCall;
use crate::route::{Access, BYTES, Feature, Need, Parameter, Route, is_file};

/// Requests that change volumes. Restricted clients may change those of their own projects.
const OWNER: Access = Access::Owner(Feature::Volumes);

pub(crate) fn routes() -> Vec<Route> {
    let below = vec![
        Route::get("", Access::Projects, Need::View, list::list, "Volumes of a pool, with their snapshots.")
            .with(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Volume>(),
        Route::post("", OWNER, Need::Edit, post, "Creates a storage volume.")
            .takes::<wire::Post>()
            .takes_raw(BYTES)
            .returns_nothing()
            .starts_operation(),
        Route::get("/{kind}", Access::Projects, Need::View, list::list, "Volumes of one kind, with their snapshots.")
            .with(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Volume>(),
        Route::post(
            "/{kind}",
            OWNER,
            Need::Edit,
            post,
            "Creates a storage volume: empty, as a copy (local or from another server), or from a backup file or \
             an ISO image.",
        )
        .takes::<wire::Post>()
        .takes_raw(BYTES)
        .returns_nothing()
        .starts_operation(),
        Route::get("/{kind}/{volume}", Access::Projects, Need::View, list::get, "A volume.")
            .returns_editable::<wire::Volume>(),
        Route::put(
            "/{kind}/{volume}",
            OWNER,
            Need::Protect,
            edit::put,
            "Replaces a volume's configuration, or restores a snapshot.",
        )
        .takes::<wire::Put>()
        .edits(),
        Route::patch("/{kind}/{volume}", OWNER, Need::Edit, edit::patch, "Changes a volume.")
            .takes::<wire::Put>()
            .edits(),
        Route::post(
            "/{kind}/{volume}",
            OWNER,
            Need::Edit,
            relocate::post,
            "Renames a volume, or moves it to another pool, project, member or server.",
        )
        .takes::<wire::Change>()
        .creates()
        .starts_operation(),
        Route::delete("/{kind}/{volume}", OWNER, Need::Edit, edit::delete, "Deletes a volume with its snapshots.")
            .returns_nothing(),
        Route::get("/{kind}/{volume}/state", Access::Projects, Need::View, state::get, "Space that a volume takes.")
            .returns::<wire::State>(),
    ];
    let all = below.into_iter().chain(backup::routes()).chain(files::routes()).chain(snapshot::routes());
    all.map(|route| route.under("/1.0/storage-pools/{name}/volumes").in_project().at_member()).collect()
}

/// Creates a volume, with or without `{kind}` in the path. The request is forwarded to the member that will own it.
async fn post(call: HttpCall, place: Place) -> Outcome {
    let pool = call.pool(&place.name)?;
    call.on(owner::elsewhere(&call)?.unwrap_or_else(|| call.me()))?;
    if is_file(&call.headers) {
        return upload::post(call, &pool).await;
    }
    let _space = call.buffer().await?;
    let body = call.json().await?;
    create::post(call.into(), place, pool, body).await
}
