//! Reads the index of a backup file in the body of a request, before it is decided what to do with the body.

use std::io::Cursor;

use axum::body::Body;
use axum::extract::Request;
use basalt_types::backup_file::Index;
use futures_util::{StreamExt, stream};

use crate::call::HttpCall;
use crate::error::Error;

/// The index comes first in the file, and bzip2 yields nothing of a block before it has all 900 kB.
const HEAD: usize = 1 << 20;

/// Leaves the request as it was. `None` if the body does not begin like a backup file.
pub(super) async fn index(call: &HttpCall) -> Result<Option<Index>, Error> {
    let (parts, body) = call.request.take()?.into_parts();
    let mut body = body.into_data_stream().fuse();
    let mut head = Vec::new();
    let mut failed = None;
    while head.len() < HEAD && failed.is_none() {
        match body.next().await {
            Some(Ok(piece)) => head.extend_from_slice(&piece),
            Some(Err(error)) => failed = Some(Err(error)),
            None => break,
        }
    }
    let head = bytes::Bytes::from(head);
    let file = call.ports.backups.open(Box::new(Cursor::new(head.clone()))).await;
    let whole = stream::iter([Ok(head)].into_iter().chain(failed)).chain(body);
    call.request.put(Request::from_parts(parts, Body::from_stream(whole)));
    Ok(file.ok().map(|file| file.index().clone()))
}
