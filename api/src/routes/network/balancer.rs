//! Load balancers of a network.

use basalt_service::network::balancer::{create, delete, get, list, patch, put};
use basalt_types::balance as wire;

use crate::route::{Access, Need, ProjectFeature, Route};

pub(crate) fn routes() -> Vec<Route> {
    /// Admits unrestricted clients, and restricted clients whose project has its own networks.
    const MAY_MODIFY_NETWORKS: Access = Access::ProjectWithOwn(ProjectFeature::Networks);
    const OBJECT_PATH: &str = "/1.0/networks/{name}/load-balancers/{listen}";
    vec![
        Route::get(
            "/1.0/networks/{name}/load-balancers",
            Access::Trusted,
            Need::View,
            list,
            "Load balancers of a network.",
        )
        .lists::<wire::Balancer>(),
        Route::post(
            "/1.0/networks/{name}/load-balancers",
            MAY_MODIFY_NETWORKS,
            Need::Edit,
            create,
            "Creates a load balancer.",
        )
        .takes_json::<wire::Balancer>()
        .returns_created(),
        Route::get(OBJECT_PATH, Access::Trusted, Need::View, get, "A load balancer.")
            .returns_with_etag::<wire::Balancer>(),
        Route::put(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, put, "Replaces a load balancer.")
            .takes_json::<wire::BalancerPut>()
            .edits_with_if_match(),
        Route::patch(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, patch, "Changes a load balancer.")
            .takes_json::<wire::BalancerPut>()
            .edits_with_if_match(),
        Route::delete(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, delete, "Removes a load balancer.")
            .returns_nothing(),
    ]
}
