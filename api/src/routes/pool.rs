//! Routes of storage pools.
//!
//! A route has a path, the callers that it admits, the right that it needs, a handler and a summary. The chained
//! methods declare the request and response for the OpenAPI description: `returns_with_etag` an object with an ETag, and
//! `edits_with_if_match` a change with `If-Match`.

pub(super) mod volume;

use basalt_service::pool::{create, delete, edit, get, list, resources};
use basalt_types::network::Put;
use basalt_types::pool as wire;

use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/storage-pools", Access::Trusted, Need::View, list, "Storage pools.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Pool>(),
        Route::post("/1.0/storage-pools", Access::Unrestricted, Need::EditCluster, create, "Creates a storage pool.")
            .with_target_member_parameter()
            .takes_json::<wire::Post>()
            .returns_created(),
        Route::get("/1.0/storage-pools/{name}", Access::Trusted, Need::View, get, "A storage pool.")
            .with_target_member_parameter()
            .returns_with_etag::<wire::Pool>(),
        Route::put(
            "/1.0/storage-pools/{name}",
            Access::Unrestricted,
            Need::EditCluster,
            edit::put,
            "Replaces a pool's configuration.",
        )
        .with_target_member_parameter()
        .takes_json::<Put>()
        .edits_with_if_match(),
        Route::patch(
            "/1.0/storage-pools/{name}",
            Access::Unrestricted,
            Need::EditCluster,
            edit::patch,
            "Changes a pool.",
        )
        .with_target_member_parameter()
        .takes_json::<Put>()
        .edits_with_if_match(),
        Route::delete("/1.0/storage-pools/{name}", Access::Unrestricted, Need::EditCluster, delete, "Removes a pool.")
            .returns_nothing(),
        Route::get(
            "/1.0/storage-pools/{name}/resources",
            Access::Trusted,
            Need::View,
            resources,
            "Space of a pool on a member.",
        )
        .with_target_member_parameter()
        .returns::<wire::Resources>(),
    ]
    .into_iter()
    .chain(volume::routes())
    .collect()
}
