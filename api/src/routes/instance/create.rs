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
            Access::Projects,
            Need::Edit,
            post,
            "Creates an instance, or imports one from a backup file or another server.",
        )
        .with_target()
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
    // The body's share of the buffer memory is held until the request has been handled.
    let _reservation = call.buffer_body().await?;
    let body = call.read_json_body().await?;
    service::post(call.into(), body).await
}
