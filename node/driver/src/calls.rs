//! Calls from guests to their host, such as those to `/dev/lxd/sock` in a guest.
//!
//! A driver only accepts connections, and identifies the guest by its socket. The responses do not depend on the
//! engine.

use std::io;

use async_trait::async_trait;
use basalt_model::InstanceId;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, mpsc};

use crate::{ByteStream, Error};

/// A connection from a guest.
#[derive(Debug)]
pub struct Call {
    pub id: InstanceId,
    pub stream: UnixStream,
    /// Permit that limits the guest's concurrent connections. Dropping it lets the guest connect again.
    pub connection_permit: OwnedSemaphorePermit,
}

/// Guests that can call their host.
#[async_trait]
pub trait GuestCalls: Send + Sync {
    /// The stream of calls, which can be taken once. Taking it also routes the calls of guests that already run to this
    /// process.
    fn take_calls(&self) -> Option<mpsc::Receiver<Call>>;

    /// Performs the connection's handshake, such as TLS. The guest can delay this indefinitely.
    async fn handshake(&self, _id: InstanceId, stream: UnixStream) -> io::Result<Box<dyn ByteStream>> {
        Ok(Box::new(stream))
    }

    /// Notifies a VM of an event. Containers instead receive events over their own connection.
    async fn notify(&self, _id: InstanceId, _event: Value) -> Result<(), Error> {
        Ok(())
    }
}
