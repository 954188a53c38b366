//! Routes of DNS zones for networks: `/1.0/network-zones`.

mod record;

use basalt_service::network::zone::{create, delete, get, list, patch, put};
use basalt_types::network::Put;
use basalt_types::zone as wire;

use crate::route::{Access, Need, Parameter, Route};

/// Returns the routes. All trusted clients may read the zones of their projects. Only unrestricted clients may change
/// them.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/network-zones", Access::Trusted, Need::View, list, "Network zones.")
            .with_parameters(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Zone>(),
        Route::post("/1.0/network-zones", Access::Unrestricted, Need::EditCluster, create, "Creates a network zone.")
            .takes_json::<wire::Zone>()
            .returns_created(),
        Route::get("/1.0/network-zones/{zone}", Access::Trusted, Need::View, get, "A network zone.")
            .returns_with_etag::<wire::Zone>(),
        Route::put("/1.0/network-zones/{zone}", Access::Unrestricted, Need::EditCluster, put, "Replaces a zone.")
            .takes_json::<Put>()
            .edits_with_if_match(),
        Route::patch("/1.0/network-zones/{zone}", Access::Unrestricted, Need::EditCluster, patch, "Changes a zone.")
            .takes_json::<Put>()
            .edits_with_if_match(),
        Route::delete(
            "/1.0/network-zones/{zone}",
            Access::Unrestricted,
            Need::EditCluster,
            delete,
            "Removes an unused zone.",
        )
        .returns_nothing(),
    ]
    .into_iter()
    .chain(record::routes())
    .collect()
}
