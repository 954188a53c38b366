//! Finds the member that has the storage volumes of an instance in a backup file.

use std::io::Cursor;

use axum::body::Body;
use axum::extract::Request;
use basalt_model::{MemberName, ProjectName};
use basalt_service::instance::import::volumes::with_volumes;
use futures_util::{StreamExt, stream};

use crate::call::HttpCall;
use crate::error::Error;

/// The index comes first in the file, and bzip2 yields nothing of a block before it has all 900 kB.
const HEAD: usize = 1 << 20;

/// Looks at the beginning of the file, and leaves the request as it was. No member is returned if any would do, or if the file
/// cannot be read: the import then says why.
pub(super) async fn member(
    call: &HttpCall,
    project: &ProjectName,
    has_volumes: bool,
) -> Result<Option<MemberName>, Error> {
    if call.view.members.len() < 2 || call.view.volumes.is_empty() {
        return Ok(None);
    }
    let (parts, body) = call.request.take()?.into_parts();
    let mut body = body.into_data_stream().fuse();
    let (mut head, mut failed) = (Vec::new(), None);
    while head.len() < HEAD && failed.is_none() {
        match body.next().await {
            Some(Ok(piece)) => head.extend_from_slice(&piece),
            Some(Err(error)) => failed = Some(Err(error)),
            None => break,
        }
    }
    let head = bytes::Bytes::from(head);
    let file = call.ports.backups.open(Box::new(Cursor::new(head.clone()))).await;
    let member = file.ok().and_then(|file| with_volumes(&call.view, project, (file.index(), has_volumes), call.me()));
    let whole = stream::iter([Ok(head)].into_iter().chain(failed)).chain(body);
    call.request.put(Request::from_parts(parts, Body::from_stream(whole)));
    Ok(member)
}
