//! Routes for managed networks and for the objects that belong to them.

mod acl;
mod address_set;
mod balancer;
mod doctor;
mod forward;
mod health;
mod packet_path;
mod peer;
mod state;
mod trace;
mod zone;

use basalt_service::network::{allocation, create, delete, get, list, patch, put, rename};
use basalt_types::network as wire;

use crate::route::{Access, Need, Parameter, ProjectFeature, Route};

pub(crate) fn routes() -> Vec<Route> {
    /// Unrestricted clients, and restricted ones whose project has its own networks.
    const MAY_MODIFY_NETWORKS: Access = Access::ProjectWithOwn(ProjectFeature::Networks);
    vec![
        Route::get("/1.0/networks", Access::Trusted, Need::View, list, "Networks.")
            .with_parameters(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Network>(),
        Route::post("/1.0/networks", MAY_MODIFY_NETWORKS, Need::Edit, create, "Creates a network.")
            .with_target_member_parameter()
            .takes_json::<wire::Post>()
            .returns_created(),
        Route::get("/1.0/networks/{name}", Access::Trusted, Need::View, get, "A network.")
            .with_target_member_parameter()
            .returns_with_etag::<wire::Network>(),
        Route::put("/1.0/networks/{name}", MAY_MODIFY_NETWORKS, Need::Edit, put, "Replaces a network's configuration.")
            .takes_json::<wire::Put>()
            .edits_with_if_match(),
        Route::patch("/1.0/networks/{name}", MAY_MODIFY_NETWORKS, Need::Edit, patch, "Changes a network.")
            .takes_json::<wire::Put>()
            .edits_with_if_match(),
        Route::post("/1.0/networks/{name}", MAY_MODIFY_NETWORKS, Need::Edit, rename, "Renames a network.")
            .takes_json::<wire::Rename>()
            .returns_created(),
        Route::delete("/1.0/networks/{name}", MAY_MODIFY_NETWORKS, Need::Edit, delete, "Removes a network.")
            .returns_nothing(),
        Route::get(
            "/1.0/network-allocations",
            Access::Trusted,
            Need::View,
            allocation::list,
            "Addresses in use, with the objects that use them.",
        )
        .with_parameters(&[Parameter::AllProjects])
        .returns::<Vec<basalt_types::network::Allocation>>(),
    ]
    .into_iter()
    .chain(acl::routes())
    .chain(address_set::routes())
    .chain(balancer::routes())
    .chain(doctor::routes())
    .chain(forward::routes())
    .chain(health::routes())
    .chain(peer::routes())
    .chain(state::routes())
    .chain(trace::routes())
    .chain(zone::routes())
    .map(Route::in_project)
    // With this route, a member waits until another member has applied a version of the state to its host. The route
    // takes no `project` parameter.
    .chain(state::applied_version_routes())
    .collect()
}
