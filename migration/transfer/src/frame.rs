//! The frames on the connection of a transfer session. A session is a pair of byte streams that survives the loss of
//! its connection.
//!
//! ```text
//! frame  kind u8 | number u64 | length u32 | crc32 u32 | payload       little-endian; the checksum covers all the rest
//!
//! Hello         JSON            first in each direction: the session, and the next chunk that this side expects
//! Chunk         number, bytes   a part of the stream; each side numbers its own chunks
//! Compressed    number, bytes   a Chunk, compressed with zstd; sent only to a side that accepts compression
//! Acknowledged  number          all chunks of the other side below this number have been consumed
//! Done                          this side needs no more data
//! UnknownSession                in place of a Hello: there is no such session here
//! ```

use std::io;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use uuid::Uuid;

/// Protocol version. Raised with each incompatible change.
pub const VERSION: u16 = 1;
/// Largest payload in bytes.
pub(crate) const MAX_PAYLOAD: usize = 1 << 20;
/// Size in bytes of the fields before the payload: kind (byte 0), number (1..9), length (9..13) and checksum (13..17).
const HEADER_SIZE: usize = 17;

/// Greeting of one side.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u16,
    pub(crate) session: Uuid,
    /// Number of the next chunk that this side expects.
    #[serde(rename = "next")]
    pub(crate) next_chunk_number: u64,
    /// Whether this is the first connection, so that the other side may create the session.
    #[serde(rename = "is_new")]
    pub(crate) is_first_connection: bool,
    /// Whether this side accepts compressed chunks.
    #[serde(rename = "unpacks")]
    pub(crate) accepts_compression: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Frame {
    Hello(Hello),
    Chunk { number: u64, bytes: Bytes },
    Compressed { number: u64, bytes: Bytes },
    Acknowledged(u64),
    Done,
    UnknownSession,
}

/// Writes a frame, without flushing it.
pub(crate) async fn write(out: &mut (impl AsyncWrite + Unpin + ?Sized), frame: &Frame) -> io::Result<()> {
    let greeting;
    let (kind, number, payload): (u8, u64, &[u8]) = match frame {
        Frame::Hello(hello) => {
            greeting = serde_json::to_vec(hello)?;
            (0, 0, &greeting)
        }
        Frame::Chunk { number, bytes } => (1, *number, bytes),
        Frame::Acknowledged(number) => (2, *number, &[]),
        Frame::Done => (3, 0, &[]),
        Frame::UnknownSession => (4, 0, &[]),
        Frame::Compressed { number, bytes } => (5, *number, bytes),
    };
    let length = u32::try_from(payload.len()).map_err(|_| invalid_frame_error("is too long"))?;
    let mut header = [0; HEADER_SIZE];
    header[0] = kind;
    header[1..9].copy_from_slice(&number.to_le_bytes());
    header[9..13].copy_from_slice(&length.to_le_bytes());
    let crc = checksum(&header, payload);
    header[13..].copy_from_slice(&crc);
    out.write_all(&header).await?;
    out.write_all(payload).await
}

/// Reads a frame. A damaged frame is an error. After any error, the connection is unusable.
pub(crate) async fn read(input: &mut (impl AsyncRead + Unpin + ?Sized)) -> io::Result<Frame> {
    let mut header = [0; HEADER_SIZE];
    input.read_exact(&mut header).await?;
    let kind = header[0];
    let fields = &header[1..];
    let number = u64::from_le_bytes(std::array::from_fn(|i| fields[i]));
    let length = u32::from_le_bytes(std::array::from_fn(|i| fields[8 + i]));
    let length = usize::try_from(length)
        .ok()
        .filter(|length| *length <= MAX_PAYLOAD)
        .ok_or_else(|| invalid_frame_error("is too long"))?;
    let mut payload = Vec::with_capacity(length);
    if input.take(length as u64).read_to_end(&mut payload).await? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if header[13..] != checksum(&header, &payload) {
        return Err(invalid_frame_error("is damaged: checksum mismatch"));
    }
    match kind {
        0 => Ok(Frame::Hello(serde_json::from_slice(&payload)?)),
        1 => Ok(Frame::Chunk { number, bytes: payload.into() }),
        2 => Ok(Frame::Acknowledged(number)),
        3 => Ok(Frame::Done),
        4 => Ok(Frame::UnknownSession),
        5 => Ok(Frame::Compressed { number, bytes: payload.into() }),
        _ => Err(invalid_frame_error("has an unknown type")),
    }
}

fn checksum(header: &[u8; HEADER_SIZE], payload: &[u8]) -> [u8; 4] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&header[..13]);
    hasher.update(payload);
    hasher.finalize().to_le_bytes()
}

pub fn invalid_frame_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("a frame of the transfer {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_round_trip_and_damaged_frames_are_refused() {
        let hello = Hello {
            version: VERSION,
            session: Uuid::from_u128(7),
            next_chunk_number: 3,
            is_first_connection: true,
            accepts_compression: true,
        };
        let chunk = Frame::Chunk { number: 1 << 40, bytes: Bytes::from_static(b"data") };
        let compressed = Frame::Compressed { number: 2, bytes: Bytes::from_static(b"less") };
        for frame in
            [Frame::Hello(hello), chunk, compressed, Frame::Acknowledged(9), Frame::Done, Frame::UnknownSession]
        {
            let mut stream = Vec::new();
            write(&mut stream, &frame).await.unwrap();
            assert_eq!(read(&mut stream.as_slice()).await.unwrap(), frame);
            for at in 0..stream.len() {
                assert!(read(&mut &stream[..at]).await.is_err(), "{frame:?} cut at {at}");
                for bit in 0..8 {
                    let mut altered = stream.clone();
                    altered[at] ^= 1 << bit;
                    assert!(read(&mut altered.as_slice()).await.is_err(), "{frame:?} with bit {bit} of {at} altered");
                }
            }
        }
    }
}
