//! `GET /1.0/openapi.json`: the checked-in document. It is the same for every caller, because it describes only the
//! program, not the cluster. A test keeps it up to date, see `crate::openapi`.

use crate::reply::{self, Reply};
use crate::route::{Access, Need, Route};

/// The checked-in document.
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
