//! Calls from guests to their host. A call is a connection to the guest API, which a guest sees as `/dev/lxd/sock`.
//!
//! The driver of an engine only accepts the connections, and identifies the guest by the socket on which a connection
//! arrives. It does not answer the requests, because the responses are the same for all engines.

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

/// The part of a driver that accepts its guests' calls.
#[async_trait]
pub trait GuestCalls: Send + Sync {
    /// Returns the stream of calls the first time, and `None` afterwards. The first time, it also makes this process
    /// listen on the sockets of the guests that are already running.
    fn take_calls(&self) -> Option<mpsc::Receiver<Call>>;

    /// Performs the connection's handshake, such as TLS. The guest can delay this indefinitely.
    async fn handshake(&self, _id: InstanceId, stream: UnixStream) -> io::Result<Box<dyn ByteStream>> {
        Ok(Box::new(stream))
    }

    /// Sends an event of the guest API to a VM. Containers instead receive events over a connection that they open.
    async fn notify(&self, _id: InstanceId, _event: Value) -> Result<(), Error> {
        Ok(())
    }
}
