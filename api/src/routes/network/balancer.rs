//! Load balancers of a network.

use basalt_service::network::balancer::{create, delete, get, list, patch, put};
use basalt_types::balance as wire;

use crate::route::{Access, Need, ProjectFeature, Route};

pub(crate) fn routes() -> Vec<Route> {
    const OWNER: Access = Access::Owner(ProjectFeature::Networks);
    const ONE: &str = "/1.0/networks/{name}/load-balancers/{listen}";
    vec![
        Route::get(
            "/1.0/networks/{name}/load-balancers",
            Access::Projects,
            Need::View,
            list,
            "Load balancers of a network.",
        )
        .lists::<wire::Balancer>(),
        Route::post("/1.0/networks/{name}/load-balancers", OWNER, Need::Edit, create, "Creates a load balancer.")
            .takes::<wire::Balancer>()
            .creates(),
        Route::get(ONE, Access::Projects, Need::View, get, "A load balancer.").returns_editable::<wire::Balancer>(),
        Route::put(ONE, OWNER, Need::Edit, put, "Replaces a load balancer.").takes::<wire::BalancerPut>().edits(),
        Route::patch(ONE, OWNER, Need::Edit, patch, "Changes a load balancer.").takes::<wire::BalancerPut>().edits(),
        Route::delete(ONE, OWNER, Need::Edit, delete, "Removes a load balancer.").returns_nothing(),
    ]
}
