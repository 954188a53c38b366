//! Runs programs in guests, with their standard streams on websockets.
//!
//! ```text
//!  all data sockets attached (deadline) -> start -> pumps -> exit -> drain -> barriers, close -> operation ends
//!        control socket: window-resize, signal; losing it, or stdout, kills the program
//! ```
//!
//! A pump is a task that copies one stream. A barrier is the empty text frame that marks the end of a stream. To
//! drain is to send the output that remains after the program has exited. Cancellation tokens serve as one-time signals
//! in this file: cancelling a token announces the event that it is named after. pylxd is LXD's Python client.

// Runs programs without websockets, and records their output for later download.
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

/// Time that the client has to attach its sockets. LXD and Incus allow 5 s, which is too short on slow links.
pub(crate) const ATTACH_DEADLINE: Duration = Duration::from_secs(30);
/// Exit code when the client has disconnected: 128 plus the number of `SIGHUP`.
const DISCONNECTED_EXIT_CODE: i32 = 129;
/// Time that a killed program may take to exit.
const KILL_DEADLINE: Duration = Duration::from_secs(10);
/// Time to wait for a client without a control socket to close its output sockets.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);

/// Sockets of one program.
pub(crate) struct Sockets {
    /// The sockets of stdin, stdout and stderr, or a single socket for an interactive terminal.
    pub(crate) data: Vec<oneshot::Receiver<WebSocket>>,
    pub(crate) control: oneshot::Receiver<WebSocket>,
    /// Cancelled when the client loses its permission. This kills the program and closes the sockets at once.
    pub(crate) access_revoked: CancellationToken,
}

/// Command from a control socket.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ControlCommand {
    /// The terminal's new columns and rows.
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
    let result = match command {
        ControlCommand::Resize(columns, rows) => process.resize(columns, rows),
        ControlCommand::Signal(signal) => process.signal(signal),
    };
    if let Err(error) = result {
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
    let wait_for_sockets = async {
        let mut attached_sockets = Vec::new();
        for socket in sockets.data {
            attached_sockets.push(socket.await.ok()?);
        }
        Some(attached_sockets)
    };
    let access_revoked = sockets.access_revoked;
    let data_sockets = access_revoked
        .run_until_cancelled(tokio::time::timeout(ATTACH_DEADLINE, wait_for_sockets))
        .await
        .and_then(Result::ok)
        .flatten()
        .ok_or_else(not_attached_error)?;
    let (io, process) = match guests.exec(id, request).await {
        Ok(io_and_process) => io_and_process,
        Err(error) => {
            for socket in data_sockets {
                let (mut sink, _) = socket::split(socket);
                let _ = socket::send_barrier_and_close(&mut sink).await;
            }
            return Err(error.into());
        }
    };
    let client_gone = access_revoked.child_token();
    let control_attached = CancellationToken::new();
    let attach_signal = control_attached.clone();
    let commands =
        spawn_control_reader(sockets.control.inspect_ok(move |_| attach_signal.cancel()), client_gone.clone());
    let exited = CancellationToken::new();
    let mut streams = Streams {
        spawner,
        access_revoked,
        client_gone: client_gone.clone(),
        program_exited: exited.clone(),
        stream_end_signals: Vec::new(),
        socket_close_signals: Vec::new(),
    };
    streams.start(io, data_sockets)?;
    let exit_code = supervise(process, commands, &client_gone).await;
    exited.cancel();
    // Clients wait for the output, then for the barriers and the closing of the sockets, then for the operation to end.
    streams.wait_until_delivered(&control_attached).await;
    exit_code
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
    /// Cancelled when the client loses its permission. This ends all tasks, and with them the sockets.
    access_revoked: CancellationToken,
    /// Cancelled when the client has disconnected.
    client_gone: CancellationToken,
    /// Cancelled when the program has exited.
    program_exited: CancellationToken,
    /// Each completes when the task of one stream has finished.
    stream_end_signals: Vec<oneshot::Receiver<()>>,
    /// Each completes when the client has closed an output socket.
    socket_close_signals: Vec<oneshot::Receiver<()>>,
}

impl Streams {
    fn start(&mut self, io: GuestIo, data_sockets: Vec<WebSocket>) -> Result<(), Error> {
        let register_fd = |fd| Fd::new(fd).map(Arc::new).map_err(|e| Error::Internal(format!("guest stream: {e}")));
        let mut sockets = data_sockets.into_iter();
        let mut next_socket = || sockets.next().ok_or_else(|| Error::Internal("a socket is missing".into()));
        match io {
            GuestIo::Terminal(terminal) => {
                let terminal = register_fd(terminal)?;
                self.connect_terminal(terminal, next_socket()?);
            }
            GuestIo::Pipes { stdin, stdout, stderr } => {
                let stdin = register_fd(stdin)?;
                let stdout = register_fd(stdout)?;
                let stderr = register_fd(stderr)?;
                self.connect_stdin(stdin, next_socket()?);
                self.connect_output(stdout, next_socket()?);
                self.connect_output(stderr, next_socket()?);
            }
        }
        Ok(())
    }

    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        let access_revoked = self.access_revoked.clone();
        self.spawner.spawn(name, async move {
            let _ = access_revoked.run_until_cancelled(task).await;
        });
    }

    /// Connects a terminal to one socket for both directions. Losing the socket kills the program.
    fn connect_terminal(&mut self, terminal: Arc<Fd>, socket: WebSocket) {
        let (sink, stream) = socket::split(socket);
        let (end_sender, end_receiver) = oneshot::channel();
        let client_gone_for_input = self.client_gone.clone();
        let client_gone_for_output = self.client_gone.clone();
        let exited = self.program_exited.clone();
        let output_complete = CancellationToken::new();
        let output_complete_for_input = output_complete.clone();
        let input = terminal.clone();
        self.spawn("exec terminal in", async move {
            let mut client_stream = stream;
            // A terminal has no end of input, so a barrier from the client is ignored. Input ends with the socket.
            if forward_terminal(&mut client_stream, &input).await == CopyOutcome::Disconnected
                && !output_complete_for_input.is_cancelled()
            {
                client_gone_for_input.cancel();
            }
            socket::wait_for_client_close(client_stream).await;
        });
        self.spawn("exec terminal out", async move {
            if socket::copy_output(terminal, sink, exited, &output_complete, None).await == CopyOutcome::Disconnected {
                client_gone_for_output.cancel();
            }
            let _ = end_sender.send(());
        });
        self.stream_end_signals.push(end_receiver);
    }

    /// Connects stdin. The end of input closes the guest's stdin; losing the socket does not kill the program.
    fn connect_stdin(&mut self, stdin: Arc<Fd>, socket: WebSocket) {
        let (mut sink, stream) = socket::split(socket);
        let (end_sender, end_receiver) = oneshot::channel();
        let exited = self.program_exited.clone();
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
            let _ = end_sender.send(());
            // Read and discard what the client still sends, so that the client receives the close frame.
            if is_input_open {
                let _ = tokio::time::timeout(Duration::from_secs(3), pump).await;
            }
        });
        self.stream_end_signals.push(end_receiver);
    }

    /// Connects an output stream. Losing the socket kills the program.
    fn connect_output(&mut self, from: Arc<Fd>, socket: WebSocket) {
        let (sink, stream) = socket::split(socket);
        let (end_sender, end_receiver) = oneshot::channel();
        let client_gone = self.client_gone.clone();
        let exited = self.program_exited.clone();
        let output_complete = CancellationToken::new();
        let client_gone_for_reader = client_gone.clone();
        let output_complete_for_reader = output_complete.clone();
        // pylxd discards the output that it has not read when the operation ends, so the client's acknowledgement is
        // awaited.
        let client_ack = CancellationToken::new();
        let reader = socket::read_ack(stream, client_ack.clone());
        let (close_sender, close_receiver) = oneshot::channel();
        self.socket_close_signals.push(close_receiver);
        self.spawn("exec output socket", async move {
            reader.await;
            let _ = close_sender.send(());
            if !output_complete_for_reader.is_cancelled() {
                client_gone_for_reader.cancel();
            }
        });
        self.spawn("exec output", async move {
            if socket::copy_output(from, sink, exited, &output_complete, Some(&client_ack)).await
                == CopyOutcome::Disconnected
            {
                client_gone.cancel();
            }
            let _ = end_sender.send(());
        });
        self.stream_end_signals.push(end_receiver);
    }

    /// Waits until the client has received all output. `control_attached` is cancelled if the client has a control
    /// socket.
    async fn wait_until_delivered(self, control_attached: &CancellationToken) {
        join_all(self.stream_end_signals).await;
        // When the operation ends, pylxd closes the sockets that its reading thread still uses, which corrupts the TLS
        // session if that thread is writing a pong. So wait for the sockets to close first. Clients with a control
        // socket (pylxd has none) are not waited for: they may close their sockets only after the operation has ended.
        control_attached
            .run_until_cancelled(tokio::time::timeout(CLOSE_TIMEOUT, join_all(self.socket_close_signals)))
            .await;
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
    let reader_task = async move {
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
    spawn_detached("exec control", reader_task);
    receiver
}

fn parse_command(text: &str) -> Option<ControlCommand> {
    // Lenient parsing: Go clients send `null` for the arguments of a signal.
    let control: Control = parse_json(text.as_bytes()).ok()?;
    match control.command.as_str() {
        "window-resize" => {
            let parse_dimension = |name: &str| control.args.get(name)?.parse().ok();
            Some(ControlCommand::Resize(parse_dimension("width")?, parse_dimension("height")?))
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
    fn control_commands_are_parsed() {
        let resize = r#"{"command":"window-resize","args":{"width":"120","height":"40"}}"#;
        assert!(matches!(parse_command(resize), Some(ControlCommand::Resize(120, 40))));
        assert!(matches!(parse_command(r#"{"command":"signal","signal":15}"#), Some(ControlCommand::Signal(15))));
        let from_go_client = r#"{"command":"signal","args":null,"signal":15}"#;
        assert!(matches!(parse_command(from_go_client), Some(ControlCommand::Signal(15))));
        assert!(parse_command(r#"{"command":"dance"}"#).is_none());
        assert!(parse_command("x").is_none());
    }
}
