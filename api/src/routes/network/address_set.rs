//! Address sets.

use basalt_service::network::address_set::{create, delete, get, list, patch, put, rename};
use basalt_types::address_set as wire;
use basalt_types::network::Rename;

use crate::route::{Access, Feature, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/network-address-sets", Access::Projects, list, "Address sets.")
            .with(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::AddressSet>(),
        Route::post("/1.0/network-address-sets", Access::Owner(Feature::Networks), create, "Creates an address set.")
            .takes::<wire::AddressSet>()
            .creates(),
        Route::get("/1.0/network-address-sets/{name}", Access::Projects, get, "An address set.")
            .returns_editable::<wire::AddressSet>(),
        Route::put("/1.0/network-address-sets/{name}", Access::Owner(Feature::Networks), put, "Replaces a set.")
            .takes::<wire::Put>()
            .edits(),
        Route::patch("/1.0/network-address-sets/{name}", Access::Owner(Feature::Networks), patch, "Changes a set.")
            .takes::<wire::Put>()
            .edits(),
        Route::post(
            "/1.0/network-address-sets/{name}",
            Access::Owner(Feature::Networks),
            rename,
            "Renames a set that no rule references.",
        )
        .takes::<Rename>()
        .creates(),
        Route::delete(
            "/1.0/network-address-sets/{name}",
            Access::Owner(Feature::Networks),
            delete,
            "Removes a set that no rule references.",
        )
        .returns_nothing(),
    ]
}
