//! Routes of the warnings that the cluster stores; see `basalt_model::warning`.

use basalt_service::server::warning::{delete, get, list, put};
use basalt_types::warning as wire;

use crate::route::{Access, Need, Parameter, Route};

/// Returns the routes.
///
/// The chained methods describe a route: `in_project` adds the query parameter `project`, `returns_with_etag` means that
/// the response has an ETag, and `edits_with_if_match` means that the request accepts `If-Match`.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/warnings", Access::Unrestricted, Need::ViewCluster, list, "Warnings.")
            .in_project()
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Warning>(),
        Route::get("/1.0/warnings/{id}", Access::Unrestricted, Need::ViewCluster, get, "A warning.")
            .returns_with_etag::<wire::Warning>(),
        Route::put(
            "/1.0/warnings/{id}",
            Access::Unrestricted,
            Need::EditCluster,
            put,
            "Marks a warning as acknowledged or new.",
        )
        .takes_json::<wire::Put>()
        .edits_with_if_match(),
        Route::patch(
            "/1.0/warnings/{id}",
            Access::Unrestricted,
            Need::EditCluster,
            put,
            "Marks a warning as acknowledged or new.",
        )
        .takes_json::<wire::Put>()
        .edits_with_if_match(),
        Route::delete("/1.0/warnings/{id}", Access::Unrestricted, Need::EditCluster, delete, "Deletes a warning.")
            .returns_nothing(),
    ]
}
