//! Routes of storage pools.
//!
//! A route has a path, the callers that it admits, the right that it needs, a handler and a summary. `Access::Projects`
//! admits all trusted clients, including restricted ones, and `Access::Admin` only unrestricted clients. `with_target`
//! declares the query parameter `target`, which names a member. The other methods declare the request and response for
//! the OpenAPI description: `returns_editable` an object with an ETag, and `edits_object` a change with `If-Match`.

pub(super) mod volume;

use basalt_service::pool::{create, delete, edit, get, list, resources};
use basalt_types::network::Put;
use basalt_types::pool as wire;

use crate::route::{Access, Need, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/storage-pools", Access::Projects, Need::View, list, "Storage pools.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Pool>(),
        Route::post("/1.0/storage-pools", Access::Admin, Need::Cluster, create, "Creates a storage pool.")
            .with_target()
            .takes_json::<wire::Post>()
            .creates_object(),
        Route::get("/1.0/storage-pools/{name}", Access::Projects, Need::View, get, "A storage pool.")
            .with_target()
            .returns_editable::<wire::Pool>(),
        Route::put(
            "/1.0/storage-pools/{name}",
            Access::Admin,
            Need::Cluster,
            edit::put,
            "Replaces a pool's configuration.",
        )
        .with_target()
        .takes_json::<Put>()
        .edits_object(),
        Route::patch("/1.0/storage-pools/{name}", Access::Admin, Need::Cluster, edit::patch, "Changes a pool.")
            .with_target()
            .takes_json::<Put>()
            .edits_object(),
        Route::delete("/1.0/storage-pools/{name}", Access::Admin, Need::Cluster, delete, "Removes a pool.")
            .returns_nothing(),
        Route::get(
            "/1.0/storage-pools/{name}/resources",
            Access::Projects,
            Need::View,
            resources,
            "Space of a pool on a member.",
        )
        .with_target()
        .returns::<wire::Resources>(),
    ]
    .into_iter()
    .chain(volume::routes())
    .collect()
}
