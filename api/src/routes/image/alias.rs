//! Image aliases.

use basalt_service::image::alias::{create, delete, get, list, patch, put, rename};
use basalt_types::image as wire;
use basalt_types::network::Rename;

use crate::route::{Access, Need, Parameter, ProjectFeature, Route};

/// Returns the routes. `Access::ProjectWithOwn` admits a client whose rights are limited to some projects only if the
/// project has its own images instead of sharing those of the default project. With `Access::Public`, the handler hides
/// private images from untrusted callers. `serialized_on_leader` makes the leader handle the edits of aliases one at a
/// time.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/images/aliases", Access::Public, Need::Nothing, list, "Aliases of images.")
            .with_parameters(&[Parameter::Filter])
            .lists::<wire::Alias>(),
        Route::post(
            "/1.0/images/aliases",
            Access::ProjectWithOwn(ProjectFeature::Images),
            Need::Edit,
            create,
            "Creates an alias.",
        )
        .takes_json::<wire::Alias>()
        .returns_created(),
        Route::get("/1.0/images/aliases/{name}", Access::Public, Need::Nothing, get, "An alias.")
            .returns_with_etag::<wire::Alias>(),
        Route::put(
            "/1.0/images/aliases/{name}",
            Access::ProjectWithOwn(ProjectFeature::Images),
            Need::Edit,
            put,
            "Replaces an alias.",
        )
        .serialized_on_leader("aliases")
        .takes_json::<wire::AliasPut>()
        .edits_with_if_match(),
        Route::patch(
            "/1.0/images/aliases/{name}",
            Access::ProjectWithOwn(ProjectFeature::Images),
            Need::Edit,
            patch,
            "Changes an alias.",
        )
        .serialized_on_leader("aliases")
        .takes_json::<wire::AliasPut>()
        .edits_with_if_match(),
        Route::post(
            "/1.0/images/aliases/{name}",
            Access::ProjectWithOwn(ProjectFeature::Images),
            Need::Edit,
            rename,
            "Renames an alias.",
        )
        .takes_json::<Rename>()
        .returns_created(),
        Route::delete(
            "/1.0/images/aliases/{name}",
            Access::ProjectWithOwn(ProjectFeature::Images),
            Need::Edit,
            delete,
            "Removes an alias.",
        )
        .returns_nothing(),
    ]
}
