//! Routes for address sets: named lists of addresses that the rules of network ACLs can refer to.

use basalt_service::network::address_set::{create, delete, get, list, patch, put, rename};
use basalt_types::address_set as wire;
use basalt_types::network::Rename;

use crate::route::{Access, Need, Parameter, ProjectFeature, Route};

pub(crate) fn routes() -> Vec<Route> {
    /// Admits clients with rights on the whole server. A client whose rights are limited to projects is admitted only
    /// if the request's project has its own networks, instead of sharing those of the default project.
    const MAY_MODIFY_NETWORKS: Access = Access::ProjectWithOwn(ProjectFeature::Networks);
    const OBJECT_PATH: &str = "/1.0/network-address-sets/{name}";
    vec![
        Route::get("/1.0/network-address-sets", Access::Trusted, Need::View, list, "Address sets.")
            .with_parameters(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::AddressSet>(),
        Route::post("/1.0/network-address-sets", MAY_MODIFY_NETWORKS, Need::Edit, create, "Creates an address set.")
            .takes_json::<wire::AddressSet>()
            .returns_created(),
        Route::get(OBJECT_PATH, Access::Trusted, Need::View, get, "An address set.")
            .returns_with_etag::<wire::AddressSet>(),
        Route::put(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, put, "Replaces a set.")
            .takes_json::<wire::Put>()
            .edits_with_if_match(),
        Route::patch(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, patch, "Changes a set.")
            .takes_json::<wire::Put>()
            .edits_with_if_match(),
        Route::post(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, rename, "Renames a set that no rule references.")
            .takes_json::<Rename>()
            .returns_created(),
        Route::delete(OBJECT_PATH, MAY_MODIFY_NETWORKS, Need::Edit, delete, "Removes a set that no rule references.")
            .returns_nothing(),
    ]
}
