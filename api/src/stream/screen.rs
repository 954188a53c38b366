//! Sessions with the screen of a guest. Each connection of a viewer has its own websocket, all with the same secret. A
//! SPICE viewer opens several connections, a VNC viewer only one.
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

/// Most connections at once. Viewers need about ten.
const MAX_CONNECTIONS: usize = 32;

/// Parameters of a session with the screen.
pub(crate) struct Session {
    /// Socket on which the guest's screen is served.
    pub(crate) screen_socket: PathBuf,
    pub(crate) connections: mpsc::Receiver<WebSocket>,
    pub(crate) control: oneshot::Receiver<WebSocket>,
    /// Cancelled when another session takes the screen, or the client may no longer use it.
    pub(crate) session_ended: CancellationToken,
}

/// Runs one session until the client closes its control socket, or another session takes over.
pub(crate) async fn run(session: Session) -> Result<Map<String, Value>, Error> {
    let Session { screen_socket: screen, mut connections, control, session_ended: taken } = session;
    let control = wait_for_control_close(control);
    tokio::pin!(control);
    let mut open = FuturesUnordered::new();
    // All arms are cancel-safe.
    let ended = loop {
        tokio::select! {
            () = taken.cancelled() => break Ok(()),
            ended = &mut control => break ended,
            Some(socket) = connections.recv(), if open.len() < MAX_CONNECTIONS => open.push(relay_connection(screen.clone(), socket)),
            Some(()) = open.next() => {}
        }
    };
    taken.cancel();
    ended.map(|()| Map::new())
}

/// Waits until the client has closed the control socket.
async fn wait_for_control_close(control: oneshot::Receiver<WebSocket>) -> Result<(), Error> {
    let attached = tokio::time::timeout(ATTACH_DEADLINE, control).await;
    let socket = attached.ok().and_then(Result::ok).ok_or_else(not_attached_error)?;
    socket::wait_until_closed(socket).await;
    Ok(())
}

/// Copies one connection of a viewer until either side has closed it.
async fn relay_connection(screen: PathBuf, socket: WebSocket) {
    let (mut sink, stream) = socket::split(socket);
    let connected = UnixStream::connect(screen).await.and_then(UnixStream::into_std);
    let guest = match connected.and_then(|connected| Fd::new(OwnedFd::from(connected))) {
        Ok(guest) => Arc::new(guest),
        Err(error) => {
            tracing::debug!(%error, "cannot connect to the screen of a guest");
            let _ = socket::send_barrier_and_close(&mut sink).await;
            return;
        }
    };
    let output_complete = CancellationToken::new();
    tokio::select! {
        _ = socket::copy_output(guest.clone(), sink, CancellationToken::new(), &output_complete, None) => {}
        _ = socket::copy_input(stream, guest) => {}
    }
}
