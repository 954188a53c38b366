//! Routes for trusted certificates, and the tokens for adding one. Any authenticated identity satisfies
//! `Need::Nothing`.
//!
//! `serialized_on_leader` runs the requests on the leader, one at a time, under the lock with the given name.

use basalt_service::certificate::{create, delete, get, list, update};
use basalt_types::certificate as wire;

use crate::route::{Access, Need, Route};

pub(crate) fn routes() -> Vec<Route> {
    const OBJECT_PATH: &str = "/1.0/certificates/{fingerprint}";
    vec![
        Route::get("/1.0/certificates", Access::Unrestricted, Need::ViewCluster, list, "Trusted certificates.")
            .lists::<wire::Certificate>(),
        Route::post(
            "/1.0/certificates",
            Access::UnrestrictedOrToken,
            Need::EditCluster,
            create,
            "Adds a trusted certificate, or creates a token for adding one.",
        )
        .takes_json::<wire::Post>()
        .returns_created()
        .starts_operation(),
        // A client whose rights are limited to projects can see and renew only its own certificate.
        Route::get(OBJECT_PATH, Access::Trusted, Need::Nothing, get, "A certificate.")
            .returns_with_etag::<wire::Certificate>(),
        Route::put(
            OBJECT_PATH,
            Access::Trusted,
            Need::Nothing,
            update,
            "Replaces the editable fields of a certificate.",
        )
        .serialized_on_leader("certificates")
        .takes_json::<wire::Put>()
        .edits_with_if_match(),
        Route::patch(OBJECT_PATH, Access::Trusted, Need::Nothing, update, "Changes a certificate.")
            .serialized_on_leader("certificates")
            .takes_json::<wire::Put>()
            .edits_with_if_match(),
        Route::delete(OBJECT_PATH, Access::Unrestricted, Need::EditCluster, delete, "Removes a trusted certificate.")
            .returns_nothing(),
    ]
}
