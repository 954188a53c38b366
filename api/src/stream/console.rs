//! Console sessions over websockets. Each instance has at most one session of each kind; a request with `force`
//! replaces the current one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::WebSocket;
use basalt_model::InstanceId;
use basalt_model::instance::ScreenProtocol;
use basalt_port::{GuestIo, Guests};
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::exec::{self, ATTACH_DEADLINE, ControlCommands};
use super::fd::Fd;
use super::socket;
use crate::error::Error;

/// How long to keep copying the terminal's output after the console's process has ended.
const FINAL_OUTPUT_TIMEOUT: Duration = Duration::from_millis(500);

/// The kind of console that a session is attached to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The text console.
    Text,
    /// The graphical screen of a VM; see `super::screen`.
    Screen(ScreenProtocol),
}

impl Kind {
    /// Parses the console type of a request. An empty name means the text console.
    pub(crate) fn parse(name: &str) -> Result<Self, Error> {
        match name {
            "" | "console" => Ok(Kind::Text),
            "vga" => Ok(Kind::Screen(ScreenProtocol::Spice)),
            "vnc" => Ok(Kind::Screen(ScreenProtocol::Vnc)),
            other => Err(Error::invalid("type", format!("{other:?} is not one of console, vga, vnc"))),
        }
    }
}

/// The current console sessions, each with the token that ends it.
#[derive(Debug, Default)]
pub(crate) struct Consoles(Mutex<BTreeMap<(InstanceId, Kind), CancellationToken>>);

impl Consoles {
    /// Reserves an instance's console for a new session, and returns the token that ends the session.
    ///
    /// # Errors
    /// Another session has the console and `force` was not given.
    pub(crate) fn reserve_for_session(
        &self,
        id: InstanceId,
        kind: Kind,
        force: bool,
    ) -> Result<CancellationToken, Error> {
        let mut sessions = self.0.lock();
        if let Some(current_session) = sessions.get(&(id, kind)).filter(|s| !s.is_cancelled()) {
            if !force {
                return Err(Error::ConsoleInUse);
            }
            current_session.cancel();
        }
        let session = CancellationToken::new();
        sessions.insert((id, kind), session.clone());
        Ok(session)
    }
}

/// Parameters of a session with the text console.
pub(crate) struct Session {
    pub(crate) id: InstanceId,
    /// Columns and rows.
    pub(crate) terminal_size: (u16, u16),
    pub(crate) data_socket: oneshot::Receiver<WebSocket>,
    pub(crate) control_socket: oneshot::Receiver<WebSocket>,
    /// Cancelled when another session takes the console, or the client loses its permission.
    pub(crate) session_ended: CancellationToken,
}

/// Runs one console session until the client disconnects, the guest's console ends, or another session takes over.
/// Returns the metadata of the session's operation, which is empty.
pub(crate) async fn run(guests: &dyn Guests, session: Session) -> Result<Map<String, Value>, Error> {
    let session_ended = session.session_ended.clone();
    let result = attach_and_copy(guests, session).await;
    session_ended.cancel();
    result.map(|()| Map::new())
}

async fn attach_and_copy(guests: &dyn Guests, session: Session) -> Result<(), Error> {
    let socket_with_timeout = tokio::time::timeout(ATTACH_DEADLINE, session.data_socket);
    let socket = session.session_ended.run_until_cancelled(socket_with_timeout).await;
    let socket = socket.and_then(Result::ok).and_then(Result::ok).ok_or_else(exec::not_attached_error)?;
    let (io, mut process) = guests.console(session.id).await?;
    let GuestIo::Terminal(terminal) = io else {
        return Err(Error::Internal("the console is not a terminal".into()));
    };
    let (columns, rows) = session.terminal_size;
    let _ = process.resize(columns, rows);
    let terminal = Arc::new(Fd::new(terminal).map_err(|e| Error::Internal(e.to_string()))?);
    let (sink, stream) = socket::split(socket);
    let client_disconnected = CancellationToken::new();
    // The LXD and Incus clients detach by closing the control socket, and expect the server to close the data socket.
    let control = exec::spawn_control_reader(session.control_socket, client_disconnected.clone());
    // `copy_output` also serves exec sessions, which signal the program's exit, observe the end of the output, and may
    // wait for the client to acknowledge it. A console uses none of these three.
    let program_exited = CancellationToken::new();
    let output_complete = CancellationToken::new();
    let client_acknowledged = None;
    let output = socket::copy_output(terminal.clone(), sink, program_exited, &output_complete, client_acknowledged);
    let input = socket::copy_input(stream, terminal);
    tokio::pin!(output, input);
    let mut control = ControlCommands::new(control);
    loop {
        tokio::select! {
            () = session.session_ended.cancelled() => break,
            _ = &mut output => break,
            _ = &mut input => break,
            _ = process.wait() => {
                // The terminal still holds the guest's last output.
                let _ = tokio::time::timeout(FINAL_OUTPUT_TIMEOUT, &mut output).await;
                break;
            }
            () = client_disconnected.cancelled() => break,
            command = control.next() => exec::apply_command(process.as_ref(), command),
        }
    }
    Ok(())
}
