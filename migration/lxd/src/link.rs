//! Connects the two websockets over which an instance or volume is copied to or from another server: `control` carries
//! control messages, and `files` carries the data. Either server may open them.

use std::future::ready;
use std::io;
use std::time::Duration;

use axum::extract::ws;
use basalt_port::PortError;
use basalt_port::migration::{RemoteOperation, Transport};
use basalt_remote::error::Error;
use basalt_remote::server::query;
use basalt_remote::url::Url;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::{WebSocketStream, tungstenite};

use crate::NodeMigrations;
use crate::protocol::{Message, Socket};

/// How long the other server, or its client, may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest message in bytes; the websockets that Basalt's API accepts have the same limit. Other servers send data in
/// 32 kB chunks, but they send the whole description of an instance in one message.
const MAX_MESSAGE_SIZE: usize = 16 << 20;

/// The control websocket and the data websocket.
#[derive(Debug)]
pub(super) struct Sockets {
    pub(super) control: Socket,
    pub(super) files: Socket,
}

/// The URL of a websocket of an operation.
pub(super) fn url(peer: &RemoteOperation, secret: &str) -> Result<Url, Error> {
    let operation = peer.url.split('?').next().unwrap_or_default();
    Url::parse(&format!("{operation}/websocket{}", query(&[("secret", secret)])))
}

impl NodeMigrations {
    /// Connects to the other server, or waits until it has connected.
    pub(super) async fn connect(&self, transport: Transport) -> Result<Sockets, PortError> {
        match transport {
            Transport::Incoming { control, files } => {
                let both_sockets = async { Some((control.await.ok()?, files.await.ok()?)) };
                let (control, files) = tokio::time::timeout(CONNECT_TIMEOUT, both_sockets)
                    .await
                    .ok()
                    .flatten()
                    .ok_or_else(|| PortError::Unavailable("the other server did not connect in time".into()))?;
                Ok(Sockets { control: from_accepted(control), files: from_accepted(files) })
            }
            Transport::Outgoing(peer) => {
                // The connection settings that accept the other server's certificate.
                let connection_settings = self.remotes.access(&peer.certificate, &peer.policy).await?;
                let open_socket = |secret: String| {
                    let peer = &peer;
                    let connection_settings = &connection_settings;
                    async move { self.remotes.fetcher.websocket(connection_settings, &url(peer, &secret)?).await }
                };
                // The order matters: some servers wait only briefly for the control socket.
                let control = open_socket(peer.control_secret.clone()).await?;
                let files = open_socket(peer.files_secret.clone()).await?;
                Ok(Sockets { control: from_dialled(control).await, files: from_dialled(files).await })
            }
        }
    }
}

/// Converts a websocket that the other server has opened.
fn from_accepted(socket: ws::WebSocket) -> Socket {
    let (out, input) = socket.split();
    let out = out.sink_map_err(io::Error::other).with(|message: Message| {
        ready(io::Result::Ok(match message {
            Message::Bytes(bytes) => ws::Message::Binary(bytes),
            Message::End => ws::Message::Text("".into()),
        }))
    });
    let input = input.filter_map(|message| {
        ready(match message {
            Ok(ws::Message::Binary(bytes)) => Some(Ok(Message::Bytes(bytes))),
            Ok(ws::Message::Text(text)) => Some(Ok(text_message(text.into()))),
            Ok(ws::Message::Ping(_) | ws::Message::Pong(_) | ws::Message::Close(_)) => None,
            Err(error) => Some(Err(io::Error::other(error))),
        })
    });
    Socket { out: Box::pin(out), input: Box::pin(input) }
}

/// Converts a websocket that this member has opened.
async fn from_dialled(connection: Upgraded) -> Socket {
    let config =
        WebSocketConfig::default().max_message_size(Some(MAX_MESSAGE_SIZE)).max_frame_size(Some(MAX_MESSAGE_SIZE));
    let socket = WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Client, Some(config)).await;
    let (out, input) = socket.split();
    let out = out.sink_map_err(io::Error::other).with(|message: Message| {
        ready(io::Result::Ok(match message {
            Message::Bytes(bytes) => tungstenite::Message::Binary(bytes),
            Message::End => tungstenite::Message::Text("".into()),
        }))
    });
    let input = input.filter_map(|message| {
        ready(match message {
            Ok(tungstenite::Message::Binary(bytes)) => Some(Ok(Message::Bytes(bytes))),
            Ok(tungstenite::Message::Text(text)) => Some(Ok(text_message(text.into()))),
            Ok(_) => None,
            Err(error) => Some(Err(io::Error::other(error))),
        })
    });
    Socket { out: Box::pin(out), input: Box::pin(input) }
}

/// Converts a text message. An empty one marks the end of a stream.
fn text_message(text: Bytes) -> Message {
    if text.is_empty() { Message::End } else { Message::Bytes(text) }
}
