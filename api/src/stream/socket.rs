//! Copies data between a websocket and a guest's stream. Data is sent in binary frames. An empty text frame, called a
//! barrier, marks the end of the data in one direction.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::ws::{Message, WebSocket};
use bytes::Bytes;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use tokio_util::sync::CancellationToken;

use super::fd::Fd;
use super::output::Output;

pub(crate) type Sink = SplitSink<WebSocket, Message>;
pub(crate) type Stream = SplitStream<WebSocket>;

/// Interval between pings from the server.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(10);
/// Bytes read at once.
const CHUNK_BYTES: usize = 64 * 1024;
/// Time that a closed socket waits for the client to close its side. Closing at once with unread data would reset the
/// connection, and the client could lose the end of the output.
const LINGER_TIMEOUT: Duration = Duration::from_secs(3);
/// Payload of the ping that follows the last output. Its pong acknowledges that the client has read all output.
const LAST_PING_PAYLOAD: Bytes = Bytes::from_static(b"end");
/// Interval between the filler frames that follow the last ping. The Python client pylxd needs them: it processes the
/// rest of a TLS record only when another record arrives.
const ACK_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum wait for the acknowledgement. Some clients read the output only after the operation has ended.
const ACK_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn split(socket: WebSocket) -> (Sink, Stream) {
    socket.split()
}

/// Result of copying one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyOutcome {
    /// The stream is complete.
    Done,
    /// The client has disconnected.
    Disconnected,
}

/// Copies a guest's output to a socket until the output ends, or until shortly after `exited` is cancelled. Then sends
/// the barrier and closes the socket. The cancellation tokens serve as signals: cancelling one announces its event.
///
/// Cancels `output_complete` before the barrier: a client may close the socket as soon as it sees the barrier, long
/// before the program exits, and this must not count as a disconnection.
///
/// If `ack` is given, the barrier is sent only after `read_ack` has cancelled it, or after `ACK_TIMEOUT`.
pub(crate) async fn copy_output(
    from: Arc<Fd>,
    mut to: impl futures_util::Sink<Message> + Unpin,
    exited: CancellationToken,
    output_complete: &CancellationToken,
    ack: Option<&CancellationToken>,
) -> CopyOutcome {
    let mut has_sent_output = false;
    let mut output = Output::new(from, exited);
    let mut buffer = vec![0u8; CHUNK_BYTES];
    let mut ping = tokio::time::interval_at(tokio::time::Instant::now() + PING_INTERVAL, PING_INTERVAL);
    loop {
        // Cancel-safe: an interrupted read loses no data.
        let read_result = tokio::select! {
            read_result = output.read(&mut buffer) => read_result,
            _ = ping.tick() => {
                if to.send(Message::Ping(Bytes::new())).await.is_err() {
                    return CopyOutcome::Disconnected;
                }
                continue;
            }
        };
        match read_result {
            Ok(0) | Err(_) => break,
            Ok(count) => {
                if to.send(Message::Binary(Bytes::copy_from_slice(&buffer[..count]))).await.is_err() {
                    return CopyOutcome::Disconnected;
                }
                has_sent_output = true;
            }
        }
    }
    output_complete.cancel();
    if has_sent_output && let Some(ack) = ack {
        let send_ack_requests = async {
            let mut frame = Message::Ping(LAST_PING_PAYLOAD);
            while to.send(frame).await.is_ok() {
                // The filler frames are pongs, which need no response. pylxd would answer further pings in one thread
                // while another closes the socket, which corrupts its TLS session.
                frame = Message::Pong(Bytes::new());
                tokio::time::sleep(ACK_INTERVAL).await;
            }
        };
        ack.run_until_cancelled(tokio::time::timeout(ACK_TIMEOUT, send_ack_requests)).await;
    }
    send_barrier_and_close(&mut to).await
}

/// Reads an output socket until the client disconnects. Cancels `ack` when the client has read all output or has
/// disconnected.
pub(crate) async fn read_ack(mut from: Stream, ack: CancellationToken) {
    while let Some(Ok(message)) = from.next().await {
        match message {
            Message::Pong(payload) if payload == LAST_PING_PAYLOAD => ack.cancel(),
            Message::Close(_) => break,
            _ => {}
        }
    }
    ack.cancel();
}

/// Sends the barrier, then closes the socket.
pub(crate) async fn send_barrier_and_close(to: &mut (impl futures_util::Sink<Message> + Unpin)) -> CopyOutcome {
    if to.send(Message::Text("".into())).await.is_err() {
        return CopyOutcome::Disconnected;
    }
    let _ = to.close().await;
    CopyOutcome::Done
}

/// Copies a client's input to a guest until the barrier (`Done`) or until the client has disconnected (`Disconnected`).
pub(crate) async fn copy_input(mut from: Stream, to: Arc<Fd>) -> CopyOutcome {
    while let Some(Ok(message)) = from.next().await {
        match message {
            Message::Binary(bytes) => {
                if to.write_all(&bytes).await.is_err() {
                    // The guest has closed its input; the remaining data is discarded.
                    break;
                }
            }
            Message::Text(text) if text.is_empty() => return CopyOutcome::Done,
            Message::Text(text) => {
                if to.write_all(text.as_bytes()).await.is_err() {
                    break;
                }
            }
            Message::Ping(_) | Message::Pong(_) => {}
            Message::Close(_) => return CopyOutcome::Disconnected,
        }
    }
    drop(to);
    drain(&mut from).await
}

/// Reads and discards messages until the client has disconnected.
async fn drain(from: &mut Stream) -> CopyOutcome {
    while let Some(Ok(message)) = from.next().await {
        if matches!(message, Message::Close(_)) {
            break;
        }
    }
    CopyOutcome::Disconnected
}

/// Waits until the client has closed a socket that transfers no data. Pings detect a lost connection.
pub(crate) async fn wait_until_closed(socket: WebSocket) {
    let (mut sink, mut stream) = split(socket);
    let client_close = drain(&mut stream);
    tokio::pin!(client_close);
    let mut ping = tokio::time::interval_at(tokio::time::Instant::now() + PING_INTERVAL, PING_INTERVAL);
    loop {
        tokio::select! {
            _ = &mut client_close => return,
            _ = ping.tick() => if sink.send(Message::Ping(Bytes::new())).await.is_err() { return },
        }
    }
}

/// Gives the client time to close its side.
pub(crate) async fn wait_for_client_close(mut from: Stream) {
    let _ = tokio::time::timeout(LINGER_TIMEOUT, drain(&mut from)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn output_complete_is_signalled_before_the_barrier_is_sent() {
        let (output, writer) = std::io::pipe().unwrap();
        std::io::Write::write_all(&mut &writer, b"all").unwrap();
        drop(writer);
        let output_complete = CancellationToken::new();
        // The client checks that `output_complete` is signalled when the barrier arrives, and not before.
        let client = futures_util::sink::unfold(Vec::new(), |mut frames, message: Message| {
            frames.push((message == Message::Text("".into()), output_complete.is_cancelled()));
            assert!(frames.iter().all(|(is_barrier, is_complete)| is_barrier == is_complete), "{frames:?}");
            std::future::ready(Ok::<_, std::io::Error>(frames))
        });
        let from = Arc::new(Fd::new(output.into()).unwrap());
        let outcome = copy_output(from, Box::pin(client), CancellationToken::new(), &output_complete, None).await;
        assert_eq!((outcome, output_complete.is_cancelled()), (CopyOutcome::Done, true));
    }
}
