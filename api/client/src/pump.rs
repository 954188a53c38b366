//! Copies bytes between local streams and the websockets of exec and console: data travels in binary frames, and an
//! empty text frame (the end marker) ends a stream. Only one frame is buffered besides the socket's own buffer, so a
//! slow receiver slows down the sender.

use basalt_types::instance;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::Message;

use crate::error::{Error, Result};
use crate::transport::WebSocket;

/// Largest frame, in bytes.
const MAX_FRAME_SIZE: usize = 64 << 10;

pub(crate) type Sink = SplitSink<WebSocket, Message>;
pub(crate) type Source = SplitStream<WebSocket>;

/// A control message to a running program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// The new size of its terminal.
    Resize { columns: u16, rows: u16 },
    /// A signal, by its Linux number.
    Signal(i32),
}

impl Control {
    fn to_json(self) -> String {
        let wire = match self {
            Self::Resize { columns, rows } => instance::Control {
                command: "window-resize".to_owned(),
                args: [("width", columns), ("height", rows)].map(|(k, v)| (k.to_owned(), v.to_string())).into(),
                signal: None,
            },
            Self::Signal(signal) => {
                instance::Control { command: "signal".to_owned(), signal: Some(signal), ..instance::Control::default() }
            }
        };
        serde_json::to_string(&wire).expect("text and numbers always serialise")
    }
}

/// Sends all of `input`, then the end marker. If the member closes the socket, the program has stopped reading, which
/// is not an error.
pub(crate) async fn send<I: AsyncRead + Unpin>(mut input: I, sink: &mut Sink) -> Result<()> {
    let mut buffer = vec![0; MAX_FRAME_SIZE];
    loop {
        let length = input
            .read(&mut buffer)
            .await
            .map_err(|source| Error::Io { action: "read the input".to_owned(), source })?;
        let is_end = length == 0;
        let message =
            if is_end { Message::text("") } else { Message::binary(bytes::Bytes::copy_from_slice(&buffer[..length])) };
        if sink.send(message).await.is_err() || is_end {
            return Ok(());
        }
    }
}

/// Writes received data to `output` until the end marker or the end of the connection.
pub(crate) async fn receive<O: AsyncWrite + Unpin>(source: &mut Source, mut output: O) -> Result<()> {
    let io_error = |source| Error::Io { action: "write the output".to_owned(), source };
    while let Some(message) = source.next().await {
        match message.map_err(|e| Error::transport("stream of a running program", e))? {
            Message::Binary(bytes) => {
                output.write_all(&bytes).await.map_err(io_error)?;
                output.flush().await.map_err(io_error)?;
            }
            // An empty text frame is the end marker; other text is output.
            Message::Text(text) if text.is_empty() => break,
            Message::Text(text) => output.write_all(text.as_bytes()).await.map_err(io_error)?,
            Message::Close(_) => break,
            Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => {}
        }
    }
    output.flush().await.map_err(io_error)
}

/// Reads from a socket on which this client only sends data, because pings are answered only while reading.
pub(crate) async fn answer_pings(source: &mut Source) {
    while let Some(Ok(message)) = source.next().await {
        if message.is_close() {
            break;
        }
    }
}

/// Sends the messages from `messages` until the socket is closed, and not just until the last message: the member kills
/// the program when its control socket closes.
pub(crate) async fn send_control_messages(socket: WebSocket, mut messages: mpsc::Receiver<Control>) {
    let (mut sink, mut source) = socket.split();
    let forward = async {
        while let Some(control) = messages.recv().await {
            if sink.send(Message::text(control.to_json())).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(forward, answer_pings(&mut source));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_messages_have_the_wire_format_of_the_api() {
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&Control::Resize { columns: 120, rows: 40 }.to_json()).unwrap(),
            serde_json::json!({"command": "window-resize", "args": {"width": "120", "height": "40"}})
        );
        assert_eq!(Control::Signal(15).to_json(), r#"{"command":"signal","signal":15}"#);
    }
}
