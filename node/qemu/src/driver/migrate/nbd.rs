//! Relays the NBD connection over which a migrating VM's disk arrives, so that the disk's holes stay unallocated.
//!
//! `blockdev-backup` sends a hole as a request to write zeros with the flag `NO_HOLE`, and has no option to omit the
//! flag. The server then allocates the range. Without the flag, the server frees the range, which still reads as zeros.

use std::io;

use basalt_driver::ByteStream;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, copy_buf};
use tokio::net::UnixStream;

use super::COPY_BUFFER_BYTES;

/// The first bytes of a client's messages: an option of the handshake, and a request in each of the two formats.
const OPTION_MAGIC: [u8; 4] = *b"IHAV";
const REQUEST_MAGIC: [u8; 4] = 0x2560_9513_u32.to_be_bytes();
const EXTENDED_REQUEST_MAGIC: [u8; 4] = 0x21e4_1c71_u32.to_be_bytes();
/// NBD command codes.
const COMMAND_WRITE: u64 = 1;
const COMMAND_WRITE_ZEROES: u64 = 6;
/// Flags of a request, all in the second byte of their field.
const NO_HOLE: u8 = 1 << 1;
const HAS_PAYLOAD: u8 = 1 << 5;

/// Copies bytes in both directions until both ends are closed.
pub(super) async fn relay(client: Box<dyn ByteStream>, mut server: UnixStream) -> io::Result<()> {
    let (from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = server.split();
    let requests = async {
        forward_requests(&mut BufReader::with_capacity(COPY_BUFFER_BYTES, from_client), &mut to_server).await?;
        to_server.shutdown().await
    };
    let replies = async {
        tokio::io::copy(&mut from_server, &mut to_client).await?;
        to_client.shutdown().await
    };
    tokio::try_join!(requests, replies).map(drop)
}

/// Copies all that a client sends, and clears `NO_HOLE` in its requests.
async fn forward_requests(
    from: &mut (impl AsyncBufRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> io::Result<()> {
    // The number of bytes to copy unchanged before the next header. The handshake begins with 4 bytes of client flags.
    let mut passthrough_bytes = 4;
    loop {
        copy_buf(&mut (&mut *from).take(passthrough_bytes), to).await?;
        if from.fill_buf().await?.is_empty() {
            return Ok(());
        }
        let mut magic = [0; 4];
        from.read_exact(&mut magic).await?;
        let (header_size, length_offset) = match magic {
            OPTION_MAGIC => (16, 12),
            REQUEST_MAGIC => (28, 24),
            EXTENDED_REQUEST_MAGIC => (32, 24),
            // In an unknown format, headers cannot be distinguished from data.
            _ => return copy_buf(&mut magic.chain(from), to).await.map(drop),
        };
        let mut header = magic.to_vec();
        header.resize(header_size, 0);
        from.read_exact(&mut header[magic.len()..]).await?;
        // In a request's header, bytes 4 and 5 are the flags, and bytes 6 and 7 are the command.
        let command = (magic != OPTION_MAGIC).then(|| parse_big_endian(&header[6..8]));
        if command == Some(COMMAND_WRITE_ZEROES) {
            header[5] &= !NO_HOLE;
        }
        let has_data = command.is_none_or(|command| command == COMMAND_WRITE || header[5] & HAS_PAYLOAD != 0);
        passthrough_bytes = if has_data { parse_big_endian(&header[length_offset..]) } else { 0 };
        to.write_all(&header).await?;
    }
}

fn parse_big_endian(big_endian: &[u8]) -> u64 {
    big_endian.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

#[cfg(test)]
mod tests;
