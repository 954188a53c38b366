//! Runs programs in guests, with their standard streams on websockets.
//!
//! ```text
//!  all data sockets attached (deadline) -> start -> pumps -> exit -> drain -> barriers, close -> operation ends
//!        control socket: window-resize, signal; losing it, or stdout, kills the program
//! ```

mod record;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{Message, WebSocket};
use basalt_model::InstanceId;
use basalt_service::{Spawner, spawn_detached};
use futures_util::future::join_all;
use futures_util::{SinkExt, StreamExt, TryFutureExt};
use serde_json::{Map, Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

pub(crate) use record::{Recordings, run_recorded};

use basalt_port::{ExecRequest, GuestIo, GuestProcess, Guests};
use basalt_types::instance::Control;

use super::fd::Fd;
use super::socket::{self, CopyOutcome};
use crate::body::parse_json;
use crate::error::Error;

/// Time that sockets may take to attach. Stock servers allow 5 s, which users on slow links exceed.
pub(crate) const ATTACH_DEADLINE: Duration = Duration::from_secs(30);
/// Exit code when the client has disconnected.
const DISCONNECTED_EXIT_CODE: i32 = 129;
/// Time that a killed program may take to exit.
const KILL_DEADLINE: Duration = Duration::from_secs(10);
/// Limits the delay for a client without a control socket that does not close its output sockets.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// Sockets of one program.
pub(crate) struct Sockets {
    /// Socket `0`; also `1` and `2` unless interactive.
    pub(crate) data: Vec<oneshot::Receiver<WebSocket>>,
    pub(crate) control: oneshot::Receiver<WebSocket>,
    /// Cancelled when the client may no longer use them: kills the program and closes the sockets at once.
    pub(crate) access_revoked: CancellationToken,
}

/// Command from a control socket.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ControlCommand {
    Resize(u16, u16),
    Signal(i32),
}

/// Commands from a control socket. After the channel ends, waiting for the next one never returns.
pub(crate) struct ControlCommands(mpsc::Receiver<ControlCommand>);

impl ControlCommands {
    pub(crate) fn new(commands: mpsc::Receiver<ControlCommand>) -> Self {
        ControlCommands(commands)
    }

    pub(crate) async fn next(&mut self) -> ControlCommand {
        match self.0.recv().await {
            Some(command) => command,
            None => std::future::pending().await,
        }
    }
}

/// Executes a command from a control socket. Failures are only logged.
pub(crate) fn apply_command(process: &dyn GuestProcess, command: ControlCommand) {
    let done = match command {
        ControlCommand::Resize(columns, rows) => process.resize(columns, rows),
        ControlCommand::Signal(signal) => process.signal(signal),
    };
    if let Err(error) = done {
        tracing::debug!(%error, order = ?command, "cannot execute a control command");
    }
}

/// The error of an operation whose websockets did not attach in time.
pub(crate) fn not_attached_error() -> Error {
    Error::Refused("Timed out waiting for websockets to connect".into())
}

/// Runs a program that is connected to websockets.
pub(crate) async fn run(
    guests: &dyn Guests,
    spawner: Spawner,
    id: InstanceId,
    request: ExecRequest,
    sockets: Sockets,
) -> Result<i32, Error> {
    let attached = async {
        let mut sockets_in = Vec::new();
        for socket in sockets.data {
            sockets_in.push(socket.await.ok()?);
        }
        Some(sockets_in)
    };
    let withdrawn = sockets.access_revoked;
    let data = withdrawn
        .run_until_cancelled(tokio::time::timeout(ATTACH_DEADLINE, attached))
        .await
        .and_then(Result::ok)
        .flatten()
        .ok_or_else(not_attached_error)?;
    let (io, process) = match guests.exec(id, request).await {
        Ok(started) => started,
        Err(error) => {
            for socket in data {
                let (mut sink, _) = socket::split(socket);
                let _ = socket::send_barrier_and_close(&mut sink).await;
            }
            return Err(error.into());
        }
    };
    let gone = withdrawn.child_token();
    let has_control = CancellationToken::new();
    let attached = has_control.clone();
    let commands = spawn_control_reader(sockets.control.inspect_ok(move |_| attached.cancel()), gone.clone());
    let exited = CancellationToken::new();
    let outputs = Vec::new();
    let closes = Vec::new();
    let mut streams = Streams {
        spawner,
        access_revoked: withdrawn,
        client_gone: gone.clone(),
        exited: exited.clone(),
        stream_ends: outputs,
        socket_closes: closes,
    };
    streams.start(io, data)?;
    let code = supervise(process, commands, &gone).await;
    exited.cancel();
    // Clients wait for the output, then for the barriers (empty text frames) and closes, then for the operation to end.
    streams.wait_until_delivered(&has_control).await;
    code
}

/// Waits for the program and passes on commands; kills the program when the client has disconnected.
async fn supervise(
    mut process: Box<dyn GuestProcess>,
    commands: mpsc::Receiver<ControlCommand>,
    client_gone: &CancellationToken,
) -> Result<i32, Error> {
    let mut commands = ControlCommands::new(commands);
    loop {
        // `wait` is cancel-safe by contract, so dropping it to execute a command loses nothing.
        tokio::select! {
            code = process.wait() => return Ok(code?),
            command = commands.next() => apply_command(process.as_ref(), command),
            () = client_gone.cancelled() => break,
        }
    }
    let _ = process.signal(nix::libc::SIGKILL);
    let _ = tokio::time::timeout(KILL_DEADLINE, process.wait()).await;
    Ok(DISCONNECTED_EXIT_CODE)
}

/// Tasks that copy a program's streams.
struct Streams {
    spawner: Spawner,
    /// Ends all tasks, and with them the sockets.
    access_revoked: CancellationToken,
    /// Cancelled when the client has disconnected.
    client_gone: CancellationToken,
    /// Cancelled when the program has exited.
    exited: CancellationToken,
    stream_ends: Vec<oneshot::Receiver<()>>,
    /// Each completes when the client has closed an output socket.
    socket_closes: Vec<oneshot::Receiver<()>>,
}

impl Streams {
    fn start(&mut self, io: GuestIo, data: Vec<WebSocket>) -> Result<(), Error> {
        let fd = |fd| Fd::new(fd).map(Arc::new).map_err(|e| Error::Internal(format!("guest stream: {e}")));
        let mut sockets = data.into_iter();
        let mut next = || sockets.next().ok_or_else(|| Error::Internal("a socket is missing".into()));
        match io {
            GuestIo::Terminal(terminal) => {
                let terminal = fd(terminal)?;
                self.connect_terminal(terminal, next()?);
            }
            GuestIo::Pipes { stdin, stdout, stderr } => {
                let stdin = fd(stdin)?;
                let stdout = fd(stdout)?;
                let stderr = fd(stderr)?;
                self.connect_stdin(stdin, next()?);
                self.connect_output(stdout, next()?);
                self.connect_output(stderr, next()?);
            }
        }
        Ok(())
    }

    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let withdrawn = self.access_revoked.clone();
        self.spawner.spawn(name, async move {
            let _ = withdrawn.run_until_cancelled(task).await;
        });
    }

    /// Connects a terminal to one socket for both directions. Losing the socket kills the program.
    fn connect_terminal(&mut self, terminal: Arc<Fd>, socket: WebSocket) {
        let (sink, stream) = socket::split(socket);
        let (done, finished) = oneshot::channel();
        let gone_in = self.client_gone.clone();
        let gone_out = self.client_gone.clone();
        let exited = self.exited.clone();
        let output_complete = CancellationToken::new();
        let output_is_complete = output_complete.clone();
        let input = terminal.clone();
        self.spawn("exec terminal in", async move {
            let mut from = stream;
            // In a terminal, the end of input has no meaning; only the end of the socket has.
            if forward_terminal(&mut from, &input).await == CopyOutcome::Disconnected
                && !output_is_complete.is_cancelled()
            {
                gone_in.cancel();
            }
            socket::wait_for_client_close(from).await;
        });
        self.spawn("exec terminal out", async move {
            if socket::copy_output(terminal, sink, exited, &output_complete, None).await == CopyOutcome::Disconnected {
                gone_out.cancel();
            }
            let _ = done.send(());
        });
        self.stream_ends.push(finished);
    }

    /// Connects stdin. The end of input closes the guest's stdin; losing the socket does not kill the program.
    fn connect_stdin(&mut self, stdin: Arc<Fd>, socket: WebSocket) {
        let (mut sink, stream) = socket::split(socket);
        let (done, finished) = oneshot::channel();
        let exited = self.exited.clone();
        self.spawn("exec stdin", async move {
            let pump = socket::copy_input(stream, stdin);
            tokio::pin!(pump);
            let mut ping =
                tokio::time::interval_at(tokio::time::Instant::now() + socket::PING_INTERVAL, socket::PING_INTERVAL);
            let mut is_input_open = true;
            loop {
                tokio::select! {
                    () = exited.cancelled() => break,
                    _ = &mut pump, if is_input_open => is_input_open = false,
                    _ = ping.tick() => if sink.send(Message::Ping(bytes::Bytes::new())).await.is_err() { break },
                }
            }
            let _ = socket::send_barrier_and_close(&mut sink).await;
            let _ = done.send(());
            // Read and discard what the client still sends, so that the close reaches it.
            if is_input_open {
                let _ = tokio::time::timeout(Duration::from_secs(3), pump).await;
            }
        });
        self.stream_ends.push(finished);
    }

    /// Connects an output stream. Losing the socket kills the program.
    fn connect_output(&mut self, from: Arc<Fd>, socket: WebSocket) {
        let (sink, stream) = socket::split(socket);
        let (done, finished) = oneshot::channel();
        let gone = self.client_gone.clone();
        let exited = self.exited.clone();
        let output_complete = CancellationToken::new();
        let lost = gone.clone();
        let output_is_complete = output_complete.clone();
        // pylxd discards the output that it has not read when the operation ends.
        let ack = CancellationToken::new();
        let reader = socket::read_ack(stream, ack.clone());
        let (closed, close) = oneshot::channel();
        self.socket_closes.push(close);
        self.spawn("exec output socket", async move {
            reader.await;
            let _ = closed.send(());
            if !output_is_complete.is_cancelled() {
                lost.cancel();
            }
        });
        self.spawn("exec output", async move {
            if socket::copy_output(from, sink, exited, &output_complete, Some(&ack)).await == CopyOutcome::Disconnected
            {
                gone.cancel();
            }
            let _ = done.send(());
        });
        self.stream_ends.push(finished);
    }

    /// Waits until the client has received all output.
    async fn wait_until_delivered(self, has_control: &CancellationToken) {
        join_all(self.stream_ends).await;
        // When the operation ends, pylxd closes the sockets that its reading thread still has. If that thread is writing its
        // pong, this corrupts the TLS session. Clients with a control socket, unlike pylxd, may close only after the end.
        has_control.run_until_cancelled(tokio::time::timeout(CLOSE_TIMEOUT, join_all(self.socket_closes))).await;
    }
}

/// Forwards input to a terminal until the socket ends.
async fn forward_terminal(from: &mut socket::Stream, to: &Fd) -> CopyOutcome {
    while let Some(Ok(message)) = from.next().await {
        let bytes: &[u8] = match &message {
            Message::Binary(bytes) => bytes,
            Message::Text(text) => text.as_bytes(),
            Message::Ping(_) | Message::Pong(_) => continue,
            Message::Close(_) => return CopyOutcome::Disconnected,
        };
        if to.write_all(bytes).await.is_err() {
            return CopyOutcome::Done;
        }
    }
    CopyOutcome::Disconnected
}

/// Reads a control socket once it attaches. Cancels `client_gone` when the socket closes.
pub(crate) fn spawn_control_reader(
    socket: impl Future<Output = Result<WebSocket, oneshot::error::RecvError>> + Send + 'static,
    client_gone: CancellationToken,
) -> mpsc::Receiver<ControlCommand> {
    let (commands, receiver) = mpsc::channel(16);
    let reading = async move {
        let Ok(socket) = socket.await else { return };
        let (mut sink, mut stream) = socket::split(socket);
        let mut ping =
            tokio::time::interval_at(tokio::time::Instant::now() + socket::PING_INTERVAL, socket::PING_INTERVAL);
        loop {
            tokio::select! {
                () = commands.closed() => break,
                _ = ping.tick() => if sink.send(Message::Ping(bytes::Bytes::new())).await.is_err() { break },
                message = stream.next() => match message {
                    Some(Ok(Message::Text(text))) => {
                        if let Some(command) = parse_command(&text)
                            && commands.send(command).await.is_err()
                        {
                            break;
                        }
                    }
                    Some(Ok(Message::Binary(bytes))) => {
                        if let Some(command) = std::str::from_utf8(&bytes).ok().and_then(parse_command)
                            && commands.send(command).await.is_err()
                        {
                            break;
                        }
                    }
                    Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                    Some(Ok(Message::Close(_)) | Err(_)) | None => {
                        if !commands.is_closed() {
                            client_gone.cancel();
                        }
                        break;
                    }
                },
            }
        }
        let _ = sink.close().await;
    };
    spawn_detached("exec control", reading);
    receiver
}

fn parse_command(text: &str) -> Option<ControlCommand> {
    // Lenient parsing: Go clients send `null` for the arguments of a signal.
    let control: Control = parse_json(text.as_bytes()).ok()?;
    match control.command.as_str() {
        "window-resize" => {
            let size = |name: &str| control.args.get(name)?.parse().ok();
            Some(ControlCommand::Resize(size("width")?, size("height")?))
        }
        "signal" => control.signal.map(ControlCommand::Signal),
        _ => None,
    }
}

/// Returns the operation's metadata for a program that has exited.
pub(crate) fn exit_code_metadata(code: i32) -> Map<String, Value> {
    [("return".to_owned(), json!(code))].into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_orders() {
        let resize = r#"{"command":"window-resize","args":{"width":"120","height":"40"}}"#;
        assert!(matches!(parse_command(resize), Some(ControlCommand::Resize(120, 40))));
        assert!(matches!(parse_command(r#"{"command":"signal","signal":15}"#), Some(ControlCommand::Signal(15))));
        let stock = r#"{"command":"signal","args":null,"signal":15}"#;
        assert!(matches!(parse_command(stock), Some(ControlCommand::Signal(15))));
        assert!(parse_command(r#"{"command":"dance"}"#).is_none());
        assert!(parse_command("x").is_none());
    }
}
