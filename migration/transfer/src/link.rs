//! Connections to a volume's owner.

use std::fmt::Debug;
use std::io;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

/// A bidirectional byte stream.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Opens connections to the [`Sessions`](crate::Sessions) of the member that has a volume.
#[async_trait]
pub trait Link: Send + Sync + Debug {
    /// Opens a connection. Called again whenever one was lost.
    async fn open(&self) -> io::Result<Box<dyn Connection>>;

    /// Whether no further connection can ever be opened. Otherwise the receiver retries for some minutes.
    fn is_exhausted(&self) -> bool {
        false
    }

    /// Whether the sender may compress chunks on this link.
    fn may_compress(&self) -> bool {
        true
    }
}
