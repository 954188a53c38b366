//! Routes of the DNS records that users add to a network zone, besides those generated for instances.

use basalt_service::network::zone::record::{create, delete, get, list, patch, put};
use basalt_types::zone as wire;

use crate::route::{Access, Need, Parameter, Route};

/// Returns the routes. All trusted clients may read the records of their projects. Only unrestricted clients, whose
/// rights are not limited to some projects, may change them.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/network-zones/{zone}/records", Access::Trusted, Need::View, list, "Records of a zone.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Record>(),
        Route::post(
            "/1.0/network-zones/{zone}/records",
            Access::Unrestricted,
            Need::EditCluster,
            create,
            "Creates a record.",
        )
        .takes_json::<wire::Record>()
        .returns_created(),
        Route::get("/1.0/network-zones/{zone}/records/{name}", Access::Trusted, Need::View, get, "A record.")
            .returns_with_etag::<wire::Record>(),
        Route::put(
            "/1.0/network-zones/{zone}/records/{name}",
            Access::Unrestricted,
            Need::EditCluster,
            put,
            "Replaces a record.",
        )
        .takes_json::<wire::RecordPut>()
        .edits_with_if_match(),
        Route::patch(
            "/1.0/network-zones/{zone}/records/{name}",
            Access::Unrestricted,
            Need::EditCluster,
            patch,
            "Changes a record.",
        )
        .takes_json::<wire::RecordPut>()
        .edits_with_if_match(),
        Route::delete(
            "/1.0/network-zones/{zone}/records/{name}",
            Access::Unrestricted,
            Need::EditCluster,
            delete,
            "Removes a record.",
        )
        .returns_nothing(),
    ]
}
