//! A session with the screen of a guest. A viewer of the SPICE protocol connects several times; each connection goes
//! through a websocket of its own.

use std::io;

use basalt_types::operation::Operation;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};

use crate::client::Client;
use crate::error::{Error, Result};
use crate::pump;
use crate::session::socket_path;
use crate::transport::WebSocket;

/// The protocol that a viewer speaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScreenProtocol {
    Spice,
    Vnc,
}

impl ScreenProtocol {
    /// The type of console in the API.
    pub(crate) fn console_type(self) -> &'static str {
        match self {
            ScreenProtocol::Spice => "vga",
            ScreenProtocol::Vnc => "vnc",
        }
    }
}

/// The screen of a guest, attached to this client. Dropping it ends the session.
pub struct Screen {
    client: Client,
    /// Path of the websockets for the viewer's connections.
    path: String,
    control: WebSocket,
}

impl std::fmt::Debug for Screen {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Screen").finish_non_exhaustive()
    }
}

impl Screen {
    pub(crate) async fn attach(client: Client, operation: &Operation) -> Result<Self> {
        // The operation has two streams: `0` for the data, and `control`, which lasts as long as the session.
        let path = socket_path(operation, "0")?;
        let control = client.transport.open_websocket(&socket_path(operation, "control")?).await?;
        Ok(Self { client, path, control })
    }

    /// Serves the screen to the viewer that connects to `listener`, until the viewer has closed its last connection or
    /// the member ends the session.
    pub async fn serve(self, listener: &UnixListener) -> Result<()> {
        self.serve_each(|| async { Ok(listener.accept().await?.0) }).await
    }

    /// Like [`Self::serve`], on a TCP port.
    pub async fn serve_port(self, listener: &TcpListener) -> Result<()> {
        let accept = || async {
            let (viewer, _) = listener.accept().await?;
            // Key presses and mouse movements are only a few bytes each, and must not be delayed.
            viewer.set_nodelay(true)?;
            Ok(viewer)
        };
        self.serve_each(accept).await
    }

    /// Serves each connection that `accept` returns. `accept` must be cancel-safe.
    async fn serve_each<F, S>(self, accept: impl Fn() -> F) -> Result<()>
    where
        F: Future<Output = io::Result<S>>,
        S: AsyncRead + AsyncWrite,
    {
        let Self { client, path, control } = self;
        let (_sink, mut control) = control.split();
        // This future answers pings, and completes when the control websocket is closed.
        let control_closed = pump::answer_pings(&mut control);
        tokio::pin!(control_closed);
        let mut connections = FuturesUnordered::new();
        // All arms are cancel-safe.
        loop {
            tokio::select! {
                () = &mut control_closed => return Ok(()),
                accept_result = accept() => {
                    let accept_result = accept_result.map_err(|source| Error::Io { action: "accept a viewer".to_owned(), source });
                    connections.push(relay_connection(client.clone(), path.clone(), accept_result?));
                }
                Some(relay_result) = connections.next() => {
                    relay_result?;
                    if connections.is_empty() {
                        return Ok(());
                    }
                }
            }
        }
    }
}

/// Copies one connection of a viewer until either side has closed it.
async fn relay_connection(client: Client, path: String, viewer: impl AsyncRead + AsyncWrite) -> Result<()> {
    let (mut sink, mut source) = client.transport.open_websocket(&path).await?.split();
    let (input, output) = tokio::io::split(viewer);
    let result = tokio::select! {
        send_result = pump::send(input, &mut sink) => send_result,
        receive_result = pump::receive(&mut source, output) => receive_result,
    };
    match result {
        // The guest has stopped, another user has taken the console, or the viewer has closed its connection.
        Err(Error::Transport { .. } | Error::Io { .. }) => Ok(()),
        other => other,
    }
}
