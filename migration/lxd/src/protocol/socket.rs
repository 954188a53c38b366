//! Message-oriented sockets, such as websockets. Byte streams are sent over a socket one after another, each ended by
//! `Message::End`.

use std::fmt::{self, Debug};
use std::io;
use std::pin::Pin;

use basalt_transfer::frame::invalid_frame_error;
use bytes::{Bytes, BytesMut};
use futures_util::{Sink, SinkExt, Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Bytes per read and per message. LXD and Incus use similar chunks.
const CHUNK_SIZE: usize = 64 << 10;

/// One message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// A chunk of a stream, or a self-contained message.
    Bytes(Bytes),
    /// The end of a stream, sent as an empty text message. The socket stays open.
    End,
}

/// The sending half of a socket.
pub type MessageSink = Pin<Box<dyn Sink<Message, Error = io::Error> + Send>>;
/// The receiving half of a socket. It ends when the socket is closed, and may be polled again after that.
pub type MessageStream = Pin<Box<dyn Stream<Item = io::Result<Message>> + Send>>;

/// Both directions of a socket.
pub struct Socket {
    /// Sends messages to the other side.
    pub out: MessageSink,
    /// Receives messages from the other side.
    pub input: MessageStream,
}

impl Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").finish_non_exhaustive()
    }
}

impl Socket {
    /// Sends one message.
    pub async fn send(&mut self, message: Message) -> io::Result<()> {
        self.out.send(message).await
    }

    /// Returns the next message; `None` once the other side has closed the socket.
    pub async fn receive(&mut self) -> io::Result<Option<Message>> {
        self.input.next().await.transpose()
    }

    /// Sends `text` as a complete stream.
    pub async fn send_text(&mut self, text: Vec<u8>) -> io::Result<()> {
        self.send(Message::Bytes(text.into())).await?;
        self.send(Message::End).await
    }

    /// Returns all bytes up to the next [`Message::End`]. More than `max_size` bytes are an error.
    pub async fn receive_text(&mut self, max_size: usize) -> io::Result<Bytes> {
        let mut text = BytesMut::new();
        loop {
            match self.receive().await?.ok_or_else(closed_error)? {
                Message::End => return Ok(text.freeze()),
                Message::Bytes(piece) if text.len() + piece.len() > max_size => {
                    return Err(invalid_frame_error("is too long"));
                }
                Message::Bytes(piece) => text.extend_from_slice(&piece),
            }
        }
    }

    /// Closes the socket.
    pub async fn close(&mut self) {
        // The other side may have closed the socket already.
        let _ = self.out.close().await;
    }
}

/// The error for a socket that was closed too early.
pub(super) fn closed_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the other server closed the connection")
}

/// Sends the whole content of `from` as one stream. `on_bytes` is called with the length of each chunk.
pub async fn send_stream(
    mut from: impl AsyncRead + Unpin,
    out: &mut MessageSink,
    on_bytes: &(dyn Fn(u64) + Sync),
) -> io::Result<()> {
    let mut piece = BytesMut::new();
    loop {
        piece.reserve(CHUNK_SIZE);
        if from.read_buf(&mut piece).await? == 0 {
            return out.send(Message::End).await;
        }
        on_bytes(piece.len() as u64);
        out.send(Message::Bytes(piece.split().freeze())).await?;
    }
}

/// Writes one stream to `to`, which is the input of a program, and then shuts `to` down. The stream is drained even
/// after a write fails. `on_bytes` is called with the length of each chunk.
pub async fn receive_stream(
    input: &mut MessageStream,
    mut to: impl AsyncWrite + Unpin,
    on_bytes: &(dyn Fn(u64) + Sync),
) -> io::Result<()> {
    let mut is_open = true;
    loop {
        match input.next().await.transpose()?.ok_or_else(closed_error)? {
            Message::End => break,
            Message::Bytes(piece) => {
                on_bytes(piece.len() as u64);
                // A write error is ignored: it means that the program has failed, which its exit status reports.
                is_open = is_open && to.write_all(&piece).await.is_ok();
            }
        }
    }
    // The shutdown fails harmlessly if the program has already exited.
    let _ = to.shutdown().await;
    Ok(())
}

/// Returns two sockets that are connected with each other.
#[cfg(test)]
pub(crate) fn pair() -> (Socket, Socket) {
    let make_socket =
        |sender: tokio::sync::mpsc::Sender<Message>, receiver: tokio::sync::mpsc::Receiver<Message>| Socket {
            out: Box::pin(futures_util::sink::unfold(sender, |sender, message| async move {
                sender.send(message).await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
                Ok(sender)
            })),
            input: Box::pin(
                futures_util::stream::unfold(receiver, |mut receiver| async move {
                    Some((Ok(receiver.recv().await?), receiver))
                })
                // Like a websocket, the stream keeps returning `None` after its end.
                .fuse(),
            ),
        };
    let (first_sender, second_receiver) = tokio::sync::mpsc::channel(8);
    let (second_sender, first_receiver) = tokio::sync::mpsc::channel(8);
    (make_socket(first_sender, first_receiver), make_socket(second_sender, second_receiver))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn streams_follow_one_another() {
        let (mut near, mut far) = pair();
        let data: Vec<u8> = (0..300_000u32).map(|n| n as u8).collect();
        let send = async {
            for part in [&data[..], b"", &data[..7]] {
                send_stream(part, &mut near.out, &|_| ()).await.unwrap();
            }
            near.send_text(b"{}".to_vec()).await.unwrap();
            near.close().await;
        };
        let receive = async {
            for part in [&data[..], b"", &data[..7]] {
                let mut got = Vec::new();
                receive_stream(&mut far.input, &mut got, &|_| ()).await.unwrap();
                assert_eq!(got, part);
            }
            assert_eq!(far.receive_text(2).await.unwrap(), "{}");
        };
        tokio::join!(send, receive);
        drop(near);
        assert_eq!(far.receive().await.unwrap(), None);
        assert!(far.receive_text(9).await.is_err(), "it was closed before the end");
    }

    #[tokio::test]
    async fn a_text_has_a_limit() {
        let (mut near, mut far) = pair();
        near.send_text(vec![0; 9]).await.unwrap();
        assert!(far.receive_text(8).await.is_err());
    }
}
