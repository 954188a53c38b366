//! Routes of profiles.

use basalt_service::profile::{create, delete, get, list, patch, put, rename};
use basalt_types::network::Rename;
use basalt_types::profile as wire;

use crate::route::{Access, Need, Parameter, ProjectFeature, Route};

/// Returns the routes. `Access::ProjectWithOwn` admits a client that is restricted to certain projects only if the
/// project has its own profiles instead of sharing those of the default project.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/profiles", Access::Trusted, Need::View, list, "Profiles.")
            .in_project()
            .with_parameters(&[Parameter::AllProjects])
            .lists::<wire::Profile>(),
        Route::post(
            "/1.0/profiles",
            Access::ProjectWithOwn(ProjectFeature::Profiles),
            Need::Edit,
            create,
            "Creates a profile.",
        )
        .in_project()
        .takes_json::<wire::Profile>()
        .returns_created(),
        Route::get("/1.0/profiles/{name}", Access::Trusted, Need::View, get, "A profile.")
            .in_project()
            .returns_with_etag::<wire::Profile>(),
        Route::put(
            "/1.0/profiles/{name}",
            Access::ProjectWithOwn(ProjectFeature::Profiles),
            Need::Edit,
            put,
            "Replaces a profile.",
        )
        .in_project()
        .takes_json::<wire::Put>()
        .edits_with_if_match(),
        Route::patch(
            "/1.0/profiles/{name}",
            Access::ProjectWithOwn(ProjectFeature::Profiles),
            Need::Edit,
            patch,
            "Changes a profile.",
        )
        .in_project()
        .takes_json::<wire::Put>()
        .edits_with_if_match(),
        Route::post(
            "/1.0/profiles/{name}",
            Access::ProjectWithOwn(ProjectFeature::Profiles),
            Need::Edit,
            rename,
            "Renames a profile.",
        )
        .in_project()
        .takes_json::<Rename>()
        .returns_created(),
        Route::delete(
            "/1.0/profiles/{name}",
            Access::ProjectWithOwn(ProjectFeature::Profiles),
            Need::Edit,
            delete,
            "Removes a profile.",
        )
        .in_project()
        .returns_nothing(),
    ]
}
