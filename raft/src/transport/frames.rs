//! Length-prefixed messages directly on a TLS stream: the protocol for Raft's log entries and heartbeats.
//!
//! A frame is a 4-byte big-endian length, and a message of `raft.proto`. The leader sends `Message`s; the follower
//! answers each with a `FrameReply`, in order. A reply holds either the follower's replication progress or a refusal.
//! After a refusal, the connection is closed.

use std::future::poll_fn;
use std::io;
use std::task::Poll;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use rustix::net::sockopt;
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tokio_util::codec::{Framed, LengthDelimitedCodec};
use tonic::Status;

use super::MAX_MESSAGE_BYTES;

/// After this idle time, and then at this interval, the kernel checks that the remote host is still reachable.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// One end of a connection.
#[derive(Debug)]
pub(crate) struct Frames(Framed<TlsStream<TcpStream>, LengthDelimitedCodec>);

impl Frames {
    pub(crate) fn new(stream: TlsStream<TcpStream>) -> io::Result<Self> {
        let socket = stream.get_ref().0;
        sockopt::set_socket_keepalive(socket, true)?;
        sockopt::set_tcp_keepidle(socket, KEEPALIVE)?;
        sockopt::set_tcp_keepintvl(socket, KEEPALIVE)?;
        Ok(Frames(LengthDelimitedCodec::builder().max_frame_length(MAX_MESSAGE_BYTES).new_framed(stream)))
    }

    /// Queues a message; it is written while [`Frames::receive`] waits. The caller limits how much it queues.
    pub(crate) fn queue(&mut self, message: &impl prost::Message) -> Result<(), Status> {
        self.0
            .start_send_unpin(bytes::Bytes::from(message.encode_to_vec()))
            .map_err(|error| broken_connection_error(&error))
    }

    /// Waits for the next message. Cancel-safe.
    pub(crate) async fn receive<M: prost::Message + Default>(&mut self) -> Result<M, Status> {
        let frame = poll_fn(|context| match SinkExt::<bytes::Bytes>::poll_flush_unpin(&mut self.0, context) {
            Poll::Ready(Err(error)) => Poll::Ready(Some(Err(error))),
            Poll::Ready(Ok(())) | Poll::Pending => self.0.poll_next_unpin(context),
        });
        let frame = frame.await.ok_or_else(|| Status::unavailable("the connection was closed"))?;
        let frame = frame.map_err(|error| broken_connection_error(&error))?.freeze();
        M::decode(frame).map_err(|error| Status::invalid_argument(format!("a message cannot be read: {error}")))
    }

    /// Writes what is queued, and waits until the other side has closed too: closing a socket with unread data resets
    /// the connection, and the last answer could be lost with it.
    pub(crate) async fn close(mut self) {
        if SinkExt::<bytes::Bytes>::close(&mut self.0).await.is_ok() {
            while let Some(Ok(_)) = self.0.next().await {}
        }
    }
}

fn broken_connection_error(error: &io::Error) -> Status {
    Status::unavailable(format!("the connection broke: {error}"))
}
