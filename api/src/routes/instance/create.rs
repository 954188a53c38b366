//! `POST /1.0/instances`.

use basalt_service::instance::create as service;
use basalt_service::outcome::Outcome;
use basalt_types::instance::Post;

use super::import;
use crate::call::HttpCall;
use crate::route::{Access, Need, OCTET_STREAM, Parameter, Route, has_file_body};

/// Returns the route, with a path relative to a prefix such as `/1.0/instances`.
pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::post(
            "",
            // Any trusted client may call the route, including one that is restricted to some projects.
            Access::Trusted,
            Need::Edit,
            post,
            "Creates an instance, or imports one from a backup file or another server.",
        )
        // The query parameter `target` selects the member for the new instance.
        .with_target_member_parameter()
        // These query parameters apply to imports:
        // - `files`: the layout of a body that holds the backup files of the instance and of its volumes.
        // - `move`: the original will be deleted, so the import is refused if it would leave anything out.
        // - `share-disks`: keep writable host paths and existing volumes, even if other instances use them.
        // - `without-volumes`: omit the storage volumes that the backup file contains.
        .with_parameters(&[Parameter::Files, Parameter::Move, Parameter::ShareDisks, Parameter::WithoutVolumes])
        .takes_json::<Post>()
        .takes_raw(OCTET_STREAM)
        .starts_operation(),
    ]
}

async fn post(call: HttpCall) -> Outcome {
    if has_file_body(&call.headers) {
        return import::post(call).await;
    }
    // Read the body into memory. The memory for request bodies is limited, and `_reservation` holds this body's part of
    // it until the request has been handled.
    let _reservation = call.buffer_body().await?;
    let body = call.read_json_body().await?;
    service::post(call.into(), body).await
}
