//! Forwards of a network.

use basalt_service::network::forward::{create, delete, get, list, patch, put};
use basalt_types::balance as wire;

use crate::route::{Access, Feature, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/networks/{name}/forwards", Access::Projects, list, "Forwards of a network.")
            .lists::<wire::Forward>(),
        Route::post("/1.0/networks/{name}/forwards", Access::Owner(Feature::Networks), create, "Creates a forward.")
            .takes::<wire::Forward>()
            .creates(),
        Route::get("/1.0/networks/{name}/forwards/{listen}", Access::Projects, get, "A forward.")
            .returns_editable::<wire::Forward>(),
        Route::put(
            "/1.0/networks/{name}/forwards/{listen}",
            Access::Owner(Feature::Networks),
            put,
            "Replaces a forward.",
        )
        .takes::<wire::ForwardPut>()
        .edits(),
        Route::patch(
            "/1.0/networks/{name}/forwards/{listen}",
            Access::Owner(Feature::Networks),
            patch,
            "Changes a forward.",
        )
        .takes::<wire::ForwardPut>()
        .edits(),
        Route::delete(
            "/1.0/networks/{name}/forwards/{listen}",
            Access::Owner(Feature::Networks),
            delete,
            "Removes a forward.",
        )
        .returns_nothing(),
    ]
}
