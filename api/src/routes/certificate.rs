//! Routes for trusted certificates, and the tokens for adding one. `Need::Inspect` and `Need::Cluster` are the rights
//! to read and to change objects that belong to no project. Any authenticated identity satisfies `Need::Nothing`.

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
        // Restricted clients see and renew only their own certificate.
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
