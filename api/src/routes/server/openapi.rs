//! `GET /1.0/openapi.json`: the OpenAPI document from the repository. It is the same for every caller, because it
//! describes only the program, not the cluster. A test in `crate::openapi` keeps it up to date.

use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

pub(crate) const DOCUMENT: &str = include_str!("../../../openapi.json");

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/openapi.json", Access::Public, Need::Nothing, get, "This document.")
            .served_without_cluster()
            .returns_raw("application/json"),
    ]
}

async fn get(_: crate::call::HttpCall) -> Reply {
    Ok(reply::raw("application/json", DOCUMENT))
}
