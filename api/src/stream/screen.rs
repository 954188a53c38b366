//! Sessions with the graphical screen of a guest. Each connection of a viewer has its own websocket, and all use the
//! same secret: that of the websocket named `0` in the session's operation. A SPICE viewer opens several connections, a
//! VNC viewer only one. The operation's other websocket is named `control`.
//!
//! ```text
//!   viewer ───── 0 ──> SPICE      the first connection, then one for the picture, one for the keyboard, ...
//!          ───── 0 ──> SPICE
//!   client ── control             the session lasts as long as this socket
//! ```

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use axum::extract::ws::WebSocket;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::{Map, Value};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::exec::{ATTACH_DEADLINE, not_attached_error};
use super::fd::Fd;
use super::socket;
use crate::error::Error;

/// Maximum number of concurrent connections. Viewers need about ten.
const MAX_CONNECTIONS: usize = 32;

/// Parameters of a session with the screen.
pub(crate) struct Session {
    /// Socket on which the guest's screen is served.
    pub(crate) screen_socket: PathBuf,
    pub(crate) connections: mpsc::Receiver<WebSocket>,
    pub(crate) control: oneshot::Receiver<WebSocket>,
    /// Cancelled when another session takes the screen, or the client loses its permission.
    pub(crate) session_ended: CancellationToken,
}

/// Runs one session until the client closes its control socket, or another session takes over.
pub(crate) async fn run(session: Session) -> Result<Map<String, Value>, Error> {
    let Session { screen_socket, mut connections, control, session_ended } = session;
    let control_closed = wait_for_control_close(control);
    tokio::pin!(control_closed);
    let mut relays = FuturesUnordered::new();
    // All arms are cancel-safe.
    let result = loop {
        tokio::select! {
            () = session_ended.cancelled() => break Ok(()),
            result = &mut control_closed => break result,
            Some(socket) = connections.recv(), if relays.len() < MAX_CONNECTIONS => {
                relays.push(relay_connection(screen_socket.clone(), socket));
            }
            Some(()) = relays.next() => {}
        }
    };
    session_ended.cancel();
    result.map(|()| Map::new())
}

/// Waits until the client has closed the control socket.
async fn wait_for_control_close(control: oneshot::Receiver<WebSocket>) -> Result<(), Error> {
    let attach_result = tokio::time::timeout(ATTACH_DEADLINE, control).await;
    let socket = attach_result.ok().and_then(Result::ok).ok_or_else(not_attached_error)?;
    socket::wait_until_closed(socket).await;
    Ok(())
}

/// Copies one connection of a viewer until either side has closed it.
async fn relay_connection(screen_socket: PathBuf, socket: WebSocket) {
    let (mut sink, stream) = socket::split(socket);
    let connection = UnixStream::connect(screen_socket).await.and_then(UnixStream::into_std);
    let guest = match connection.and_then(|connection| Fd::new(OwnedFd::from(connection))) {
        Ok(guest) => Arc::new(guest),
        Err(error) => {
            tracing::debug!(%error, "cannot connect to the screen of a guest");
            // The barrier, an empty text message, tells the client that the output has ended.
            let _ = socket::send_barrier_and_close(&mut sink).await;
            return;
        }
    };
    // `copy_output` also serves exec sessions, which signal the program's exit, the end of its output and the client's
    // acknowledgement through cancellation tokens. A screen needs none of these signals.
    let program_exited = CancellationToken::new();
    let acknowledgement = None;
    let output_complete = CancellationToken::new();
    tokio::select! {
        _ = socket::copy_output(guest.clone(), sink, program_exited, &output_complete, acknowledgement) => {}
        _ = socket::copy_input(stream, guest) => {}
    }
}
