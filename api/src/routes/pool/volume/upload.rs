//! Creates a volume from an uploaded backup file or ISO image.

use basalt_model::pool::Pool;
use basalt_service::outcome::Outcome;
use basalt_service::volume::import;
use basalt_service::volume::upload::create_from_iso;
use http::header::CONTENT_LENGTH;

use crate::body::discard;
use crate::call::HttpCall;
use crate::dialect::{prefixed_header, prefixed_utf8_header};
use crate::error::Error;
use crate::routes::backup::receive as backup_file;
use crate::routes::peek;

/// Handles `POST …/volumes/custom` with a file as its body. The header `X-Incus-type` or `X-LXD-type` declares its
/// type.
pub(super) async fn post(call: HttpCall, pool: &Pool) -> Outcome {
    match prefixed_header(&call.headers, "type").unwrap_or_default() {
        "iso" if !is_iso_backup(&call).await? => upload_iso(call, pool).await,
        "" | "backup" | "iso" => {
            let name = prefixed_utf8_header(&call.headers, "name")?.to_owned();
            backup_file::receive(&call, |file, received_bytes| {
                import::restore((*call).clone(), pool, name, file, received_bytes)
            })
            .await
        }
        other => {
            let reason = format!("{other:?} is not a file type for a volume: backup, iso");
            Err(Error::invalid("X-Incus-type", reason))
        }
    }
}

/// Whether the body is a backup file of an ISO volume. Clients derive the declared type from the file name, so it may
/// be wrong.
async fn is_iso_backup(call: &HttpCall) -> Result<bool, Error> {
    let volume = peek::backup_index(call).await?.and_then(|index| index.config.volume);
    Ok(volume.is_some_and(|volume| volume.content_type == "iso"))
}

/// Creates a volume from an ISO image. The whole body is read even after an error, because an early response would
/// abort the upload.
async fn upload_iso(call: HttpCall, pool: &Pool) -> Outcome {
    // 0 means that the size is unknown.
    let announced_size =
        call.headers.get(CONTENT_LENGTH).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0);
    let mut body = call.request.take()?.into_body().into_data_stream();
    let result = match prefixed_utf8_header(&call.headers, "name") {
        Ok(name) => create_from_iso((*call).clone(), pool, name, announced_size, &mut body).await,
        Err(error) => Err(error),
    };
    if result.is_err() {
        discard(&mut body).await;
    }
    result
}
