//! A stream on which the listener can send a final response after hyper has finished. Hyper itself sends no response
//! when it closes a connection whose request head arrives too slowly.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

/// Stream shared by hyper and the listener, which uses it after hyper has released it.
#[derive(Debug)]
pub(super) struct SharedStream<S> {
    inner: Arc<Mutex<Inner<S>>>,
}

#[derive(Debug)]
struct Inner<S> {
    stream: S,
    /// Whether data was read since the last write, that is, whether a request has begun.
    has_open_request: bool,
}

impl<S> Clone for SharedStream<S> {
    fn clone(&self) -> Self {
        SharedStream { inner: self.inner.clone() }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> SharedStream<S> {
    pub(super) fn new(stream: S) -> Self {
        SharedStream { inner: Arc::new(Mutex::new(Inner { stream, has_open_request: false })) }
    }

    /// Whether a request has begun and was not answered.
    pub(super) fn has_open_request(&self) -> bool {
        self.inner.lock().has_open_request
    }

    /// Sends a final response and closes the stream. Errors are ignored.
    pub(super) async fn send_and_close(mut self, text: &[u8]) {
        if self.write_all(text).await.is_ok() {
            let _ = self.shutdown().await;
        }
    }

    fn with_inner<T>(&self, f: impl FnOnce(&mut Inner<S>) -> T) -> T {
        // Never contended: hyper has released the stream before the listener uses it.
        f(&mut self.inner.lock())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for SharedStream<S> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
        self.with_inner(|inner| {
            let previous_length = buf.filled().len();
            let poll_result = Pin::new(&mut inner.stream).poll_read(cx, buf);
            inner.has_open_request |= buf.filled().len() > previous_length;
            poll_result
        })
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for SharedStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        self.with_inner(|inner| {
            inner.has_open_request = false;
            Pin::new(&mut inner.stream).poll_write(cx, buf)
        })
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        self.with_inner(|inner| Pin::new(&mut inner.stream).poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        self.with_inner(|inner| Pin::new(&mut inner.stream).poll_shutdown(cx))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[std::io::IoSlice<'_>],
    ) -> Poll<std::io::Result<usize>> {
        self.with_inner(|inner| {
            inner.has_open_request = false;
            Pin::new(&mut inner.stream).poll_write_vectored(cx, bufs)
        })
    }

    fn is_write_vectored(&self) -> bool {
        self.with_inner(|inner| inner.stream.is_write_vectored())
    }
}
