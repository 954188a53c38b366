//! Image aliases.

use basalt_service::image::alias::{create, delete, get, list, patch, put, rename};
use basalt_types::image as wire;
use basalt_types::network::Rename;

use crate::route::{Access, Feature, Parameter, Route};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/images/aliases", Access::Public, list, "Aliases of images.")
            .with(&[Parameter::Filter])
            .lists::<wire::Alias>(),
        Route::post("/1.0/images/aliases", Access::Owner(Feature::Images), create, "Creates an alias.")
            .takes::<wire::Alias>()
            .creates(),
        Route::get("/1.0/images/aliases/{name}", Access::Public, get, "An alias.").returns_editable::<wire::Alias>(),
        Route::put("/1.0/images/aliases/{name}", Access::Owner(Feature::Images), put, "Replaces an alias.")
            .serialized("aliases")
            .takes::<wire::AliasPut>()
            .edits(),
        Route::patch("/1.0/images/aliases/{name}", Access::Owner(Feature::Images), patch, "Changes an alias.")
            .serialized("aliases")
            .takes::<wire::AliasPut>()
            .edits(),
        Route::post("/1.0/images/aliases/{name}", Access::Owner(Feature::Images), rename, "Renames an alias.")
            .takes::<Rename>()
            .creates(),
        Route::delete("/1.0/images/aliases/{name}", Access::Owner(Feature::Images), delete, "Removes an alias.")
            .returns_nothing(),
    ]
}
