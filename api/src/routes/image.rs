//! Routes for images.
//!
//! `Need::GuestData` also covers exports.

pub(crate) mod alias;
pub(crate) mod export;
mod upload;

use basalt_service::image::{catalog, delete, get, list, patch, put, refresh, secret};
use basalt_types::image as wire;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::{Access, Need, Parameter, ProjectFeature, Route};

pub(crate) fn routes() -> Vec<Route> {
    /// Admits unrestricted clients, and restricted clients whose project has its own images instead of sharing those of
    /// the default project.
    const MAY_MODIFY_IMAGES: Access = Access::ProjectWithOwn(ProjectFeature::Images);
    const OBJECT_PATH: &str = "/1.0/images/{fingerprint}";
    vec![
        Route::get("/1.0/images", Access::Public, Need::Nothing, list, "Images.")
            .with_parameters(&[Parameter::AllProjects, Parameter::Filter])
            .lists::<wire::Image>(),
        // Needs `Need::Edit`, because the member connects to the named server, as it does when the caller creates an
        // instance from one of that server's images.
        Route::get("/1.0/remote-images", Access::Trusted, Need::Edit, list_remote, "Images of a simplestreams server.")
            .with_parameters(&[Parameter::Server])
            .returns::<Vec<wire::Image>>(),
        Route::get(OBJECT_PATH, Access::Public, Need::Nothing, get, "An image.").returns_with_etag::<wire::Image>(),
        Route::put(OBJECT_PATH, MAY_MODIFY_IMAGES, Need::Edit, put, "Replaces the editable fields of an image.")
            .serialized_on_leader("images")
            .takes_json::<wire::Put>()
            .edits_with_if_match(),
        Route::patch(OBJECT_PATH, MAY_MODIFY_IMAGES, Need::Edit, patch, "Changes an image.")
            .serialized_on_leader("images")
            .takes_json::<wire::Put>()
            .edits_with_if_match(),
        Route::delete(OBJECT_PATH, MAY_MODIFY_IMAGES, Need::Edit, delete, "Removes an image.").starts_operation(),
        Route::post(
            "/1.0/images/{fingerprint}/refresh",
            MAY_MODIFY_IMAGES,
            Need::Edit,
            refresh,
            "Updates an image from its source.",
        )
        .starts_operation(),
        // This route does not require `MAY_MODIFY_IMAGES`: a restricted client whose project shares the images of the
        // default project may create download secrets for the public and cached images among them.
        Route::post(
            "/1.0/images/{fingerprint}/secret",
            Access::Trusted,
            Need::GuestData,
            secret::create,
            "Creates a secret for one download of an image.",
        )
        .starts_operation(),
        Route::post(
            "/1.0/images/{fingerprint}/export",
            MAY_MODIFY_IMAGES,
            Need::Edit,
            secret::push,
            "Sends an image to another server.",
        )
        .takes_json::<wire::ExportPost>()
        .starts_operation(),
    ]
    .into_iter()
    .chain(alias::routes())
    .chain(export::routes())
    .chain(upload::routes())
    .map(Route::in_project)
    .collect()
}

async fn list_remote(call: HttpCall) -> Reply {
    // `project` refuses a caller that lacks the route's right in the requested project. This check comes before that of
    // the parameters.
    call.project()?;
    let server = call.query("server").ok_or_else(|| Error::invalid("server", "is missing"))?;
    reply::sync(catalog::list(&call, server).await?)
}
