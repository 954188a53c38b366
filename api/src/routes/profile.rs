//! Routes of profiles.

use basalt_service::profile::{create, delete, get, list, patch, put, rename};
use basalt_types::network::Rename;
use basalt_types::profile as wire;

use crate::route::{Access, Need, Parameter, ProjectFeature, Route};

/// Returns the routes. `Access::Projects` admits all trusted clients. `Access::Owner` admits a restricted client only
/// if its project has its own profiles instead of sharing those of the default project.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/profiles", Access::Projects, Need::View, list, "Profiles.")
            .in_project()
            .with_parameters(&[Parameter::AllProjects])
            .lists::<wire::Profile>(),
        Route::post("/1.0/profiles", Access::Owner(ProjectFeature::Profiles), Need::Edit, create, "Creates a profile.")
            .in_project()
            .takes::<wire::Profile>()
            .creates(),
        Route::get("/1.0/profiles/{name}", Access::Projects, Need::View, get, "A profile.")
            .in_project()
            .returns_editable::<wire::Profile>(),
        Route::put(
            "/1.0/profiles/{name}",
            Access::Owner(ProjectFeature::Profiles),
            Need::Edit,
            put,
            "Replaces a profile.",
        )
        .in_project()
        .takes::<wire::Put>()
        .edits(),
        Route::patch(
            "/1.0/profiles/{name}",
            Access::Owner(ProjectFeature::Profiles),
            Need::Edit,
            patch,
            "Changes a profile.",
        )
        .in_project()
        .takes::<wire::Put>()
        .edits(),
        Route::post(
            "/1.0/profiles/{name}",
            Access::Owner(ProjectFeature::Profiles),
            Need::Edit,
            rename,
            "Renames a profile.",
        )
        .in_project()
        .takes::<Rename>()
        .creates(),
        Route::delete(
            "/1.0/profiles/{name}",
            Access::Owner(ProjectFeature::Profiles),
            Need::Edit,
            delete,
            "Removes a profile.",
        )
        .in_project()
        .returns_nothing(),
    ]
}
