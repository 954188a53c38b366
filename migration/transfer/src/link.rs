//! The connections through which the receiver of a volume reaches the sender, the volume's owner.

use std::fmt::Debug;
use std::io;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

/// A bidirectional byte stream.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// Opens connections to the member that sends a volume, where [`Sessions`](crate::Sessions) serves the transfers.
#[async_trait]
pub trait Link: Send + Sync + Debug {
    /// Opens a connection. The receiver calls this again whenever it has lost its connection.
    async fn open(&self) -> io::Result<Box<dyn Connection>>;

    /// Whether no further connection can ever be opened. While this is false, the receiver tries for some minutes to
    /// replace a lost connection.
    fn is_exhausted(&self) -> bool {
        false
    }

    /// Whether the sender may compress the data on this link.
    fn may_compress(&self) -> bool {
        true
    }
}
