//! The routes for network forwards. A forward sends the traffic for an external listen address to instances inside a
//! network.
//!
//! Each route has its path, the clients that may call it (`Access`), the right that they need, its handler and its
//! summary. The chained calls describe the request and the response.

use basalt_service::network::forward::{create, delete, get, list, patch, put};
// This module has the wire types of both load balancers and forwards.
use basalt_types::balance as wire;

use crate::route::{Access, Need, ProjectFeature, Route};

pub(crate) fn routes() -> Vec<Route> {
    // Unrestricted clients, and restricted ones whose project has its own networks.
    const MAY_MODIFY_NETWORKS: Access = Access::ProjectWithOwn(ProjectFeature::Networks);
    const OBJECT_PATH: &str = "/1.0/networks/{name}/forwards/{listen}";
    vec![
        Route::get("/1.0/networks/{name}/forwards", Access::Trusted, Need::View, list, "Forwards of a network.")
            .lists::<wire::Forward>(),
        Route::post("/1.0/networks/{name}/forwards", MAY_MODIFY_NETWORKS, Need::Edit, create, "Creates a forward.")
            .takes_json::<wire::Forward>()
            .returns_created(),
        Route::get(OBJECT_PATH, Access::Trusted, Need::View, get, "A forward.").returns_with_etag::<wire::Forward>(),
        Route::put(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, put, "Replaces a forward.")
            .takes_json::<wire::ForwardPut>()
            .edits_with_if_match(),
        Route::patch(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, patch, "Changes a forward.")
            .takes_json::<wire::ForwardPut>()
            .edits_with_if_match(),
        Route::delete(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, delete, "Removes a forward.").returns_nothing(),
    ]
}
