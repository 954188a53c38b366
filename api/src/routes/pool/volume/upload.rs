//! Uploads of volumes.

use basalt_model::pool::Pool;
use basalt_service::outcome::Outcome;
use basalt_service::volume::import;
use basalt_service::volume::upload::made;
use http::header::CONTENT_LENGTH;

use crate::body::discard;
use crate::call::HttpCall;
use crate::dialect::{header, name_header};
use crate::error::Error;
use crate::routes::backup::receive as backup_file;
use crate::routes::peek;

/// Handles `POST …/volumes/custom` with a file as its body.
pub(super) async fn post(call: HttpCall, pool: &Pool) -> Outcome {
    match header(&call.headers, "type").unwrap_or_default() {
        "iso" if !is_export(&call).await? => image(call, pool).await,
        "" | "backup" | "iso" => {
            let name = name_header(&call.headers, "name")?.to_owned();
            backup_file::receive(&call, |file, arrived| import::restore((*call).clone(), pool, name, file, arrived))
                .await
        }
        other => {
            let why = format!("{other:?} is not a file type for a volume: backup, iso");
            Err(Error::invalid("X-Incus-type", why))
        }
    }
}

/// Whether the body is a backup file of an ISO volume. Clients declare the type by the file's name, which the user chose.
async fn is_export(call: &HttpCall) -> Result<bool, Error> {
    let volume = peek::index(call).await?.and_then(|index| index.config.volume);
    Ok(volume.is_some_and(|volume| volume.content_type == "iso"))
}

/// Creates a volume from an ISO image. The whole body is read before the response, which would end the upload.
async fn image(call: HttpCall, pool: &Pool) -> Outcome {
    let announced = call.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0);
    let mut body = call.request.take()?.into_body().into_data_stream();
    let made = match name_header(&call.headers, "name") {
        Ok(name) => made((*call).clone(), pool, name, announced, &mut body).await,
        Err(error) => Err(error),
    };
    if made.is_err() {
        discard(&mut body).await;
    }
    made
}
