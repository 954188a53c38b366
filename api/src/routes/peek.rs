//! Reads the index of a backup file in the body of a request, without consuming the body.

use std::io::Cursor;

use axum::body::Body;
use axum::extract::Request;
use basalt_types::backup_file::Index;
use futures_util::{StreamExt, stream};

use crate::call::HttpCall;
use crate::error::Error;

/// Bytes to read ahead. The index comes first in the file, but bzip2 needs a whole block of 900 kB to produce output.
const PEEK_BYTES: usize = 1 << 20;

/// Returns the index, or `None` if the body is not a backup file. The complete body stays in the request.
pub(super) async fn backup_index(call: &HttpCall) -> Result<Option<Index>, Error> {
    let (parts, body) = call.request.take()?.into_parts();
    let mut body = body.into_data_stream().fuse();
    let mut head = Vec::new();
    let mut read_error = None;
    while head.len() < PEEK_BYTES && read_error.is_none() {
        match body.next().await {
            Some(Ok(chunk)) => head.extend_from_slice(&chunk),
            Some(Err(error)) => read_error = Some(Err(error)),
            None => break,
        }
    }
    let head = bytes::Bytes::from(head);
    let file = call.ports.backups.open(Box::new(Cursor::new(head.clone()))).await;
    let complete_body = stream::iter([Ok(head)].into_iter().chain(read_error)).chain(body);
    call.request.put_back(Request::from_parts(parts, Body::from_stream(complete_body)));
    Ok(file.ok().map(|file| file.index().clone()))
}
