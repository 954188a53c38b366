//! Request bodies made of files: streamed, with a known length and reports of progress.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use http::header::HeaderValue;
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use tokio::sync::mpsc;
use tokio_util::io::ReaderStream;

use crate::error::{Error, Result};
use crate::transport::Body;

const CHUNK_SIZE: usize = 256 << 10;
/// Number of file chunks that are buffered between the disk and the network.
pub(crate) const QUEUE_DEPTH: usize = 8;
/// Time limit for the transfer of one file.
pub(crate) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

/// Called with `(bytes transferred, total bytes)` during a transfer.
pub type Progress = Box<dyn FnMut(u64, u64) + Send>;

type Chunks = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// Builds a body from bytes and files.
pub(crate) struct BodyBuilder {
    chunks: Chunks,
    length: u64,
}

impl BodyBuilder {
    pub(crate) fn new() -> Self {
        Self { chunks: Box::pin(futures_util::stream::empty()), length: 0 }
    }

    pub(crate) fn bytes(self, bytes: impl Into<Bytes>) -> Self {
        let bytes = bytes.into();
        let length = self.length + bytes.len() as u64;
        let new_chunks = futures_util::stream::once(std::future::ready(Ok(bytes)));
        Self { chunks: Box::pin(self.chunks.chain(new_chunks)), length }
    }

    pub(crate) fn file(self, path: &Path) -> Result<Self> {
        self.file_range(path, None)
    }

    /// Adds a range of a file, or all of it.
    pub(crate) fn file_range(self, path: &Path, range: Option<Range<u64>>) -> Result<Self> {
        let io_error = |source| Error::Io { action: format!("read {}", path.display()), source };
        let mut file = File::open(path).map_err(io_error)?;
        let metadata = file.metadata().map_err(io_error)?;
        if !metadata.is_file() {
            return Err(Error::Invalid(format!("{} is not a regular file", path.display())));
        }
        let Range { start, end } = range.unwrap_or(0..metadata.len());
        let length = end.saturating_sub(start);
        file.seek(SeekFrom::Start(start)).map_err(io_error)?;
        // `take` limits the body to the announced length if the file grows during the upload. If the file shrinks,
        // `ProgressBody` fails the request.
        let new_chunks = read_ahead(file.take(length));
        Ok(Self { chunks: Box::pin(self.chunks.chain(new_chunks)), length: self.length + length })
    }

    pub(crate) fn finish(self, progress: Progress) -> Body {
        ProgressBody { chunks: self.chunks, sent_bytes: 0, length: self.length, progress }.boxed_unsync()
    }
}

/// Reads a file on a separate thread, a few chunks ahead of the consumer.
fn read_ahead(mut file: impl Read + Send + 'static) -> impl Stream<Item = io::Result<Bytes>> + Send {
    let (sender, receiver) = mpsc::channel(QUEUE_DEPTH);
    tokio::task::spawn_blocking(move || {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_SIZE);
            let read_result = (&mut file).take(CHUNK_SIZE as u64).read_to_end(&mut chunk);
            let has_more = matches!(read_result, Ok(1..));
            // Stop at the end of the file, after an error, or when the body was dropped.
            if matches!(read_result, Ok(0))
                || sender.blocking_send(read_result.map(|_| chunk.into())).is_err()
                || !has_more
            {
                return;
            }
        }
    });
    futures_util::stream::unfold(receiver, |mut receiver| async move { Some((receiver.recv().await?, receiver)) })
}

/// A body of unknown length: everything that can be read from `reader`.
pub(crate) fn body_from_reader(reader: impl tokio::io::AsyncRead + Send + 'static) -> Body {
    http_body_util::StreamBody::new(ReaderStream::with_capacity(reader, CHUNK_SIZE).map(|chunk| chunk.map(Frame::data)))
        .boxed_unsync()
}

struct ProgressBody {
    chunks: Chunks,
    sent_bytes: u64,
    length: u64,
    progress: Progress,
}

impl hyper::body::Body for ProgressBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let this = &mut *self;
        this.chunks.as_mut().poll_next(cx).map(|next_chunk| match next_chunk {
            Some(Ok(bytes)) => {
                this.sent_bytes += bytes.len() as u64;
                (this.progress)(this.sent_bytes, this.length);
                Some(Ok(Frame::data(bytes)))
            }
            Some(Err(error)) => Some(Err(error)),
            None if this.sent_bytes < this.length => Some(Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("the file was truncated during the upload: {} of {} bytes", this.sent_bytes, this.length),
            ))),
            None => None,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.sent_bytes == self.length
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.length - self.sent_bytes)
    }
}

/// Converts text to a header value for an upload.
pub(crate) fn header_value(text: &str) -> Result<HeaderValue> {
    HeaderValue::from_str(text).map_err(|_| Error::Invalid(format!("{text:?} cannot be sent as a header")))
}

/// Converts an object name to a header value for an upload, as UTF-8.
pub(crate) fn name_header(name: &str) -> Result<HeaderValue> {
    HeaderValue::from_bytes(name.as_bytes()).map_err(|_| Error::Invalid(format!("{name:?} is not a name")))
}

/// Builds a `multipart/form-data` body from the two files of a split image, each with its form field name, in the given
/// order.
pub(crate) fn multipart(boundary: &str, parts: &[(&str, PathBuf)]) -> Result<BodyBuilder> {
    let mut body = BodyBuilder::new();
    for (name, path) in parts {
        let file = path.file_name().and_then(|n| n.to_str()).unwrap_or("file").replace(['"', '\r', '\n'], "_");
        let head = format!(
            "--{boundary}\r\nContent-Disposition: form-data; name=\"{name}\"; filename=\"{file}\"\r\n\
             Content-Type: application/octet-stream\r\n\r\n"
        );
        body = body.bytes(head).file(path)?.bytes("\r\n");
    }
    Ok(body.bytes(format!("--{boundary}--\r\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_multipart_body_has_the_announced_length() {
        let path = std::env::temp_dir().join(format!("basalt-upload-{}", uuid::Uuid::new_v4()));
        std::fs::write(&path, vec![7u8; CHUNK_SIZE + 5]).unwrap();
        let parts = [("metadata", path.clone()), ("rootfs", path.clone())];
        let last_progress = std::sync::Arc::new(parking_lot::Mutex::new((0, 0)));
        let progress_slot = last_progress.clone();
        let body = multipart("b0", &parts)
            .unwrap()
            .finish(Box::new(move |sent_bytes, total_bytes| *progress_slot.lock() = (sent_bytes, total_bytes)));
        let announced = hyper::body::Body::size_hint(&body).exact().unwrap();
        let bytes = body.collect().await.unwrap().to_bytes();
        assert_eq!(bytes.len() as u64, announced);
        assert_eq!(*last_progress.lock(), (announced, announced));
        assert!(bytes.starts_with(b"--b0\r\nContent-Disposition: form-data; name=\"metadata\""));
        assert!(bytes.ends_with(b"\r\n--b0--\r\n"));
        std::fs::remove_file(path).unwrap();
    }
}
