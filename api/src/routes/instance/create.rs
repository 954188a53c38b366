//! `POST /1.0/instances`.

use basalt_service::instance::create as service;
use basalt_service::outcome::Outcome;
use basalt_types::instance::Post;

use super::import;
use crate::call::HttpCall;
use crate::route::{Access, BYTES, Need, Parameter, Route, is_file};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::post(
            "",
            Access::Projects,
            Need::Edit,
            post,
            "Creates an instance, or imports one from a backup file or another server.",
        )
        .at_member()
        .with(&[Parameter::Files, Parameter::Move, Parameter::ShareDisks, Parameter::WithoutVolumes])
        .takes::<Post>()
        .takes_raw(BYTES)
        .starts_operation(),
    ]
}

async fn post(call: HttpCall) -> Outcome {
    if is_file(&call.headers) {
        return import::post(call).await;
    }
    let _space = call.buffer().await?;
    let body = call.json().await?;
    service::post(call.into(), body).await
}
