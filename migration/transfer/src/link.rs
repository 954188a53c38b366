//! Ways to reach a volume's owner.

use std::fmt::Debug;
use std::io;

use async_trait::async_trait;
use tokio::io::{AsyncRead, AsyncWrite};

/// A connection: bytes in both directions.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// A way to the [`Sessions`](crate::Sessions) of the member that has a volume.
#[async_trait]
pub trait Link: Send + Sync + Debug {
    /// Opens a connection. Called again whenever one was lost.
    async fn open(&self) -> io::Result<Box<dyn Connection>>;

    /// Whether no other connection can be opened, now or later. Otherwise it is tried for some minutes.
    fn is_spent(&self) -> bool {
        false
    }

    /// Whether the sender may compress what it sends on this way.
    fn may_compress(&self) -> bool {
        true
    }
}
