//! Routes of projects.

use basalt_service::access;
use basalt_service::project::{create, delete, get, list, patch, put, rename, state};
use basalt_types::network::{Put, Rename};
use basalt_types::project as wire;

use crate::route::{Access, Need, Parameter, Route};

/// Returns the routes. With `Need::ManageTenants`, `Access::Unrestricted` admits unrestricted clients, and also clients
/// that have the right only in some projects.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        // This route needs no rights: `incus remote add` fails without the list, and a new OpenID Connect user has no
        // rights yet.
        Route::get("/1.0/projects", Access::Trusted, Need::Nothing, list, "Projects that the caller may view.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Project>(),
        Route::post("/1.0/projects", Access::Unrestricted, Need::ManageTenants, create, "Creates a project.")
            .takes_json::<wire::Project>()
            .returns_created(),
        Route::get("/1.0/projects/{name}", Access::Trusted, Need::View, get, "A project.")
            .returns_with_etag::<wire::Project>(),
        Route::put("/1.0/projects/{name}", Access::Unrestricted, Need::ManageTenants, put, "Replaces a project.")
            .takes_json::<Put>()
            .edits_with_if_match(),
        Route::patch("/1.0/projects/{name}", Access::Unrestricted, Need::ManageTenants, patch, "Changes a project.")
            .takes_json::<Put>()
            .edits_with_if_match(),
        Route::post("/1.0/projects/{name}", Access::Unrestricted, Need::ManageTenants, rename, "Renames a project.")
            .takes_json::<Rename>()
            .starts_operation(),
        Route::delete("/1.0/projects/{name}", Access::Unrestricted, Need::ManageTenants, delete, "Removes a project.")
            .with_parameters(&[Parameter::Force])
            .returns_nothing(),
        Route::get("/1.0/projects/{name}/state", Access::Trusted, Need::View, state, "Limits and usage of a project.")
            .returns::<wire::State>(),
        Route::get(
            "/1.0/projects/{name}/access",
            Access::Trusted,
            Need::View,
            access::list_for_project,
            "Identities that may use a project.",
        )
        .returns::<Vec<basalt_types::access::Entry>>(),
    ]
}
