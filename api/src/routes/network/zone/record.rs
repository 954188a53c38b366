//! Routes of the DNS records that users add to a network zone, besides those generated for instances.

use basalt_service::network::zone::record::{create, delete, get, list, patch, put};
use basalt_types::zone as wire;

use crate::route::{Access, Need, Parameter, Route};

/// Returns the routes. All trusted clients may read the records of their projects (`Access::Projects`). Only
/// unrestricted clients, whose rights are not limited to some projects, may change them (`Access::Admin`). They need
/// the right to change the cluster's own objects (`Need::Cluster`).
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/network-zones/{zone}/records", Access::Projects, Need::View, list, "Records of a zone.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Record>(),
        Route::post("/1.0/network-zones/{zone}/records", Access::Admin, Need::Cluster, create, "Creates a record.")
            .takes_json::<wire::Record>()
            .creates_object(),
        Route::get("/1.0/network-zones/{zone}/records/{name}", Access::Projects, Need::View, get, "A record.")
            .returns_editable::<wire::Record>(),
        Route::put("/1.0/network-zones/{zone}/records/{name}", Access::Admin, Need::Cluster, put, "Replaces a record.")
            .takes_json::<wire::RecordPut>()
            .edits_object(),
        Route::patch(
            "/1.0/network-zones/{zone}/records/{name}",
            Access::Admin,
            Need::Cluster,
            patch,
            "Changes a record.",
        )
        .takes_json::<wire::RecordPut>()
        .edits_object(),
        Route::delete(
            "/1.0/network-zones/{zone}/records/{name}",
            Access::Admin,
            Need::Cluster,
            delete,
            "Removes a record.",
        )
        .returns_nothing(),
    ]
}
