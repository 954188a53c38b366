//! Load balancers of a network.

use basalt_service::network::balancer::{create, delete, get, list, patch, put};
use basalt_types::balance as wire;

use crate::route::{Access, Feature, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/networks/{name}/load-balancers", Access::Projects, list, "Load balancers of a network.")
            .lists::<wire::Balancer>(),
        Route::post(
            "/1.0/networks/{name}/load-balancers",
            Access::Owner(Feature::Networks),
            create,
            "Creates a load balancer.",
        )
        .takes::<wire::Balancer>()
        .creates(),
        Route::get("/1.0/networks/{name}/load-balancers/{listen}", Access::Projects, get, "A load balancer.")
            .returns_editable::<wire::Balancer>(),
        Route::put(
            "/1.0/networks/{name}/load-balancers/{listen}",
            Access::Owner(Feature::Networks),
            put,
            "Replaces a load balancer.",
        )
        .takes::<wire::BalancerPut>()
        .edits(),
        Route::patch(
            "/1.0/networks/{name}/load-balancers/{listen}",
            Access::Owner(Feature::Networks),
            patch,
            "Changes a load balancer.",
        )
        .takes::<wire::BalancerPut>()
        .edits(),
        Route::delete(
            "/1.0/networks/{name}/load-balancers/{listen}",
            Access::Owner(Feature::Networks),
            delete,
            "Removes a load balancer.",
        )
        .returns_nothing(),
    ]
}
