//! Storage pools.

pub(super) mod volume;

use basalt_service::pool::{create, delete, edit, get, list, resources};
use basalt_types::network::Put;
use basalt_types::pool as wire;

use crate::route::{Access, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/storage-pools", Access::Projects, list, "Storage pools.")
            .with(&[Parameter::Filter])
            .lists::<wire::Pool>(),
        Route::post("/1.0/storage-pools", Access::Admin, create, "Creates a storage pool.")
            .at_member()
            .takes::<wire::Post>()
            .creates(),
        Route::get("/1.0/storage-pools/{name}", Access::Projects, get, "A storage pool.")
            .at_member()
            .returns_editable::<wire::Pool>(),
        Route::put("/1.0/storage-pools/{name}", Access::Admin, edit::put, "Replaces a pool's configuration.")
            .at_member()
            .takes::<Put>()
            .edits(),
        Route::patch("/1.0/storage-pools/{name}", Access::Admin, edit::patch, "Changes a pool.")
            .at_member()
            .takes::<Put>()
            .edits(),
        Route::delete("/1.0/storage-pools/{name}", Access::Admin, delete, "Removes a pool.").returns_nothing(),
        Route::get("/1.0/storage-pools/{name}/resources", Access::Projects, resources, "Space of a pool on a member.")
            .at_member()
            .returns::<wire::Resources>(),
    ]
    .into_iter()
    .chain(volume::routes())
    .collect()
}
