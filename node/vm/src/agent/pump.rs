//! Copies data between the host's pipes or socket and the websockets of a process in a guest. Data is sent as binary
//! messages, and an empty text message marks the end. A slow side slows the other side down; at most one message is
//! buffered.

use std::io;
use std::os::fd::OwnedFd;

use basalt_driver::GuestIo;
use bytes::Bytes;
use futures_util::{Sink, SinkExt, Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::pipe;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::client::WebSocket;

/// Largest message in bytes.
const MAX_MESSAGE_SIZE: usize = 64 << 10;

/// Requests to a running process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Control {
    Resize { columns: u16, rows: u16 },
    Signal(i32),
}

impl Control {
    fn message(self) -> String {
        match self {
            Control::Resize { columns, rows } => serde_json::json!({
                "command": "window-resize", "args": {"width": columns.to_string(), "height": rows.to_string()}
            }),
            Control::Signal(signal) => serde_json::json!({"command": "signal", "signal": signal}),
        }
        .to_string()
    }
}

/// The host's end and the websocket of each stream of a process.
pub(super) enum Streams {
    /// One socket for both directions.
    Terminal(UnixStream, Box<WebSocket>),
    Pipes {
        stdin: (pipe::Receiver, Box<WebSocket>),
        outputs: [(pipe::Sender, Box<WebSocket>); 2],
    },
}

impl Streams {
    /// The terminal itself is in the guest; the host has only a socket to it.
    pub(super) fn terminal(socket: WebSocket) -> io::Result<(GuestIo, Self)> {
        let (caller_end, pump_end) = std::os::unix::net::UnixStream::pair()?;
        pump_end.set_nonblocking(true)?;
        let streams = Streams::Terminal(UnixStream::from_std(pump_end)?, Box::new(socket));
        Ok((GuestIo::Terminal(caller_end.into()), streams))
    }

    pub(super) fn pipes([stdin, stdout, stderr]: [WebSocket; 3]) -> io::Result<(GuestIo, Self)> {
        let (input, caller_stdin) = io::pipe()?;
        let (caller_stdout, output) = io::pipe()?;
        let (caller_stderr, errors) = io::pipe()?;
        let to_sender = |end| pipe::Sender::from_owned_fd(OwnedFd::from(end));
        let streams = Streams::Pipes {
            stdin: (pipe::Receiver::from_owned_fd(input.into())?, Box::new(stdin)),
            outputs: [(to_sender(output)?, Box::new(stdout)), (to_sender(errors)?, Box::new(stderr))],
        };
        let stdin = caller_stdin.into();
        let stdout = caller_stdout.into();
        let stderr = caller_stderr.into();
        Ok((GuestIo::Pipes { stdin, stdout, stderr }, streams))
    }

    /// Runs until all output is copied and `wait_for_exit` has finished. End of input does not stop it. Returns the
    /// result of `wait_for_exit`, and whether the output is complete, which is always assumed for a terminal.
    pub(super) async fn run<T>(self, wait_for_exit: impl Future<Output = T>) -> (T, bool) {
        match self {
            Streams::Terminal(local_socket, socket) => {
                let (input, output) = local_socket.into_split();
                let (mut sink, source) = socket.split();
                // The guest agent reports the process's exit only after this socket is closed.
                let copy_streams =
                    async move { run_with_side_task(receive(source, output), send(input, &mut sink)).await };
                (tokio::join!(wait_for_exit, copy_streams).0, true)
            }
            Streams::Pipes { stdin: (input, mut sink), outputs: [(output, stdout), (errors, stderr)] } => {
                let copy_outputs = async {
                    let (exit_result, is_stdout_complete, is_stderr_complete) =
                        tokio::join!(wait_for_exit, receive(stdout, output), receive(stderr, errors));
                    (exit_result, is_stdout_complete && is_stderr_complete)
                };
                run_with_side_task(copy_outputs, send(input, &mut sink)).await
            }
        }
    }
}

/// Runs both futures concurrently, and returns the result of `main`. If `main` finishes first, `side` is dropped.
async fn run_with_side_task<T>(main: impl Future<Output = T>, side: impl Future<Output = ()>) -> T {
    tokio::pin!(main);
    tokio::select! {
        result = &mut main => return result,
        () = side => {}
    }
    main.await
}

/// Sends all of `input`, followed by the end marker. Stops early if the guest has closed the websocket.
async fn send(mut input: impl AsyncRead + Unpin, sink: &mut (impl Sink<Message> + Unpin)) {
    let mut buffer = vec![0; MAX_MESSAGE_SIZE];
    loop {
        // A broken stream counts as ended.
        let length = input.read(&mut buffer).await.unwrap_or(0);
        let message = match length {
            0 => Message::text(""),
            _ => Message::binary(Bytes::copy_from_slice(&buffer[..length])),
        };
        if sink.send(message).await.is_err() || length == 0 {
            return;
        }
    }
}

/// Copies messages to `output` until the end marker arrives, or until nobody reads `output` any more. The guest's
/// process learns of the latter when the websocket is closed. Returns false if the connection breaks first.
async fn receive(
    mut source: impl Stream<Item = Result<Message, Error>> + Unpin,
    mut output: impl AsyncWrite + Unpin,
) -> bool {
    while let Some(Ok(message)) = source.next().await {
        let write_result = match message {
            Message::Binary(bytes) => output.write_all(&bytes).await,
            Message::Text(text) if text.is_empty() => return true,
            Message::Text(text) => output.write_all(text.as_bytes()).await,
            Message::Close(_) => return true,
            Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => Ok(()),
        };
        if write_result.is_err() {
            return true;
        }
    }
    false
}

/// Forwards requests until the guest agent closes the socket, which means that the process has ended. (If the host
/// closes the socket, the guest agent kills the process.) Returns the last signal that was forwarded to the process.
pub(super) async fn forward_control(socket: WebSocket, mut requests: mpsc::Receiver<Control>) -> Option<i32> {
    let (mut sink, mut source) = socket.split();
    let mut signal = None;
    loop {
        // Both arms are cancel-safe.
        tokio::select! {
            message = source.next() => match message {
                Some(Ok(Message::Close(_)) | Err(_)) | None => return signal,
                Some(Ok(_)) => {}
            },
            Some(control) = requests.recv() => {
                if let Control::Signal(number) = control {
                    signal = Some(number);
                }
                if sink.send(Message::text(control.message())).await.is_err() {
                    return signal;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::protocol::Role;

    use super::*;

    #[test]
    fn control_messages_are_those_of_the_protocol() {
        let resize = Control::Resize { columns: 120, rows: 40 }.message();
        assert_eq!(resize, r#"{"args":{"height":"40","width":"120"},"command":"window-resize"}"#);
        assert_eq!(Control::Signal(15).message(), r#"{"command":"signal","signal":15}"#);
    }

    #[tokio::test]
    async fn streams_end_with_an_empty_text() {
        let (host, guest) = tokio::io::duplex(1 << 20);
        let mut host = WebSocketStream::from_raw_socket(host, Role::Client, None).await;
        let mut guest = WebSocketStream::from_raw_socket(guest, Role::Server, None).await;
        let input: Vec<u8> = (0..3 * MAX_MESSAGE_SIZE).map(|n| n.to_le_bytes()[0]).collect();
        send(input.as_slice(), &mut host).await;
        host.send(Message::binary("more")).await.unwrap();
        let mut output = Vec::new();
        assert!(receive(&mut guest, &mut output).await);
        assert!(output == input);
        drop(host);
        assert!(!receive(&mut guest, &mut output).await, "the end of what follows is missing");
    }
}
