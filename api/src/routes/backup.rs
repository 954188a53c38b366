//! Backups of instances and storage volumes, and their export as files.

pub(super) mod receive;
pub(super) mod several;

use axum::body::Body;
use basalt_service::backup::{self as service, Owner};
use basalt_service::render;
use http::HeaderValue;
use http::header::CONTENT_DISPOSITION;

use crate::call::HttpCall;
use crate::error::Error;
use crate::reply::{self, Reply};
use crate::route::BYTES;

pub(super) fn list(call: &HttpCall, owner: &Owner) -> Reply {
    let all = render::backups(&call.view, owner.id());
    match call.recursion() {
        0 => {
            let suffix = owner.project().suffix();
            reply::sync(all.iter().map(|one| format!("{}/{}{suffix}", call.path, one.name)).collect::<Vec<_>>())
        }
        _ => reply::sync(all),
    }
}

/// Streams the backup file. This member must own the volume.
pub(super) async fn export(call: HttpCall, owner: Owner, name: &str) -> Reply {
    let without_volumes = call.flag("without-volumes");
    let (proposed, file) = service::export(call.into(), owner, name, without_volumes).await?;
    let mut answer = reply::raw(BYTES, Body::from_stream(file));
    let value = HeaderValue::from_str(&format!("attachment;filename={proposed}"));
    answer.headers_mut().insert(CONTENT_DISPOSITION, value.map_err(|why| Error::Internal(why.to_string()))?);
    Ok(answer)
}
