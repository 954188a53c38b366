//! Peerings of a network.

use basalt_service::network::peer::{create, delete, get, list, patch, put};
use basalt_types::network::Put;
use basalt_types::peer as wire;

use crate::route::{Access, Feature, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/networks/{name}/peers", Access::Projects, list, "Peerings of a network.")
            .lists::<wire::Peer>(),
        Route::post(
            "/1.0/networks/{name}/peers",
            Access::Owner(Feature::Networks),
            create,
            "Creates one side of a peering.",
        )
        .takes::<wire::Peer>()
        .creates(),
        Route::get("/1.0/networks/{name}/peers/{peer}", Access::Projects, get, "One side of a peering.")
            .returns_editable::<wire::Peer>(),
        Route::put(
            "/1.0/networks/{name}/peers/{peer}",
            Access::Owner(Feature::Networks),
            put,
            "Replaces one side of a peering.",
        )
        .takes::<Put>()
        .edits(),
        Route::patch(
            "/1.0/networks/{name}/peers/{peer}",
            Access::Owner(Feature::Networks),
            patch,
            "Changes one side of a peering.",
        )
        .takes::<Put>()
        .edits(),
        Route::delete(
            "/1.0/networks/{name}/peers/{peer}",
            Access::Owner(Feature::Networks),
            delete,
            "Removes one side of a peering.",
        )
        .returns_nothing(),
    ]
}
