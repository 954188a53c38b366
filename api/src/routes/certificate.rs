//! Routes for trusted certificates, and the tokens for adding one. `Need::Inspect` and `Need::Cluster` are the rights
//! to read and to change objects that belong to no project. Any authenticated identity satisfies `Need::Nothing`.
//!
//! `Access` says which callers reach a handler: `Admin` admits clients whose rights are not limited to projects,
//! `Projects` also admits restricted clients, and `AdminOrToken` is `Admin` plus untrusted callers that have a token.
//! `serialized_on_leader` runs the requests on the leader, one at a time, under the lock with the given name.

use basalt_service::certificate::{create, delete, get, list, update};
use basalt_types::certificate as wire;

use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    const OBJECT_PATH: &str = "/1.0/certificates/{fingerprint}";
    vec![
        Route::get("/1.0/certificates", Access::Admin, Need::Inspect, list, "Trusted certificates.")
            .lists::<wire::Certificate>(),
        Route::post(
            "/1.0/certificates",
            Access::AdminOrToken,
            Need::Cluster,
            create,
            "Adds a trusted certificate, or creates a token for adding one.",
        )
        .takes_json::<wire::Post>()
        .creates_object()
        .starts_operation(),
        // A client whose rights are limited to projects can see and renew only its own certificate.
        Route::get(OBJECT_PATH, Access::Projects, Need::Nothing, get, "A certificate.")
            .returns_editable::<wire::Certificate>(),
        Route::put(
            OBJECT_PATH,
            Access::Projects,
            Need::Nothing,
            update,
            "Replaces the editable fields of a certificate.",
        )
        .serialized_on_leader("certificates")
        .takes_json::<wire::Put>()
        .edits_object(),
        Route::patch(OBJECT_PATH, Access::Projects, Need::Nothing, update, "Changes a certificate.")
            .serialized_on_leader("certificates")
            .takes_json::<wire::Put>()
            .edits_object(),
        Route::delete(OBJECT_PATH, Access::Admin, Need::Cluster, delete, "Removes a trusted certificate.")
            .returns_nothing(),
    ]
}
