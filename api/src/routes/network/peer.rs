//! Routes for the peerings of a network.

use basalt_service::network::peer::{create, delete, get, list, patch, put};
use basalt_types::network::Put;
use basalt_types::peer as wire;

use crate::route::{Access, Need, ProjectFeature, Route};

pub(crate) fn routes() -> Vec<Route> {
    /// Admits unrestricted clients, and restricted clients whose project has its own networks.
    const MAY_MODIFY_NETWORKS: Access = Access::ProjectWithOwn(ProjectFeature::Networks);
    const OBJECT_PATH: &str = "/1.0/networks/{name}/peers/{peer}";
    vec![
        Route::get("/1.0/networks/{name}/peers", Access::Trusted, Need::View, list, "Peerings of a network.")
            .lists::<wire::Peer>(),
        Route::post(
            "/1.0/networks/{name}/peers",
            MAY_MODIFY_NETWORKS,
            Need::Edit,
            create,
            "Creates one side of a peering.",
        )
        .takes_json::<wire::Peer>()
        .returns_created(),
        Route::get(OBJECT_PATH, Access::Trusted, Need::View, get, "One side of a peering.")
            .returns_with_etag::<wire::Peer>(),
        Route::put(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, put, "Replaces one side of a peering.")
            .takes_json::<Put>()
            .edits_with_if_match(),
        Route::patch(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, patch, "Changes one side of a peering.")
            .takes_json::<Put>()
            .edits_with_if_match(),
        Route::delete(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, delete, "Removes one side of a peering.")
            .returns_nothing(),
    ]
}
