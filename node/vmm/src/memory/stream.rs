//! The stream that carries a migrating VM to another monitor.
//!
//! ```text
//!   offset (8 bytes) | length (4) | pages      repeated; a page may come more than once
//!   all ones         | length     | state      the last frame. Numbers are little-endian
//!   <-- one byte                               the other monitor has accepted the state
//! ```
//!
//! The offset is a position in the guest's memory. The state consists of the serialized processors and devices.

use std::io::{BufReader, BufWriter, Read, Write};

use anyhow::{Context, Result, ensure};
use vm_memory::Bytes;

use super::{CHUNK_BYTES, MAX_STATE_BYTES, Memory, PageBitmap, for_each_page_run, guest_address};

const STATE_FRAME_MARKER: u64 = u64::MAX;

fn write_frame(writer: &mut impl Write, offset: u64, bytes: &[u8]) -> Result<()> {
    writer.write_all(&offset.to_le_bytes())?;
    writer.write_all(&u32::try_from(bytes.len())?.to_le_bytes())?;
    Ok(writer.write_all(bytes)?)
}

/// Sends these `pages`, or all pages that are not zero if `None`. Returns the number of bytes sent.
pub(crate) fn send(memory: &Memory, pages: Option<&PageBitmap>, writer: impl Write) -> Result<u64> {
    let mut writer = BufWriter::with_capacity(CHUNK_BYTES, writer);
    let sent_bytes = for_each_page_run(memory, pages, |offset, bytes| write_frame(&mut writer, offset, bytes))?;
    writer.flush()?;
    Ok(sent_bytes)
}

/// Sends the state, and waits until it was accepted.
pub(crate) fn send_state_and_await_ack(state: &[u8], mut connection: impl Read + Write) -> Result<()> {
    write_frame(&mut connection, STATE_FRAME_MARKER, state)?;
    connection.read_exact(&mut [0]).context("the other monitor did not accept the VM")
}

/// Writes the received pages into `memory`, and passes the state to `accept`. `memory` must be all zeros at first,
/// because the sender skips pages that are zero.
pub(crate) fn receive(
    memory: &Memory,
    connection: impl Read + Write,
    accept: impl FnOnce(&[u8]) -> Result<()>,
) -> Result<()> {
    let mut connection = BufReader::with_capacity(CHUNK_BYTES, connection);
    let mut bytes = Vec::new();
    loop {
        let mut offset = [0; 8];
        let mut length = [0; 4];
        connection
            .read_exact(&mut offset)
            .and_then(|()| connection.read_exact(&mut length))
            .context("the connection has ended")?;
        let offset = u64::from_le_bytes(offset);
        let length = u32::from_le_bytes(length);
        ensure!(u64::from(length) <= MAX_STATE_BYTES, "a frame of {length} bytes is too long");
        bytes.resize(length as usize, 0);
        connection.read_exact(&mut bytes).context("the connection has ended")?;
        if offset == STATE_FRAME_MARKER {
            accept(&bytes)?;
            return Ok(connection.into_inner().write_all(&[1])?);
        }
        memory.write_slice(&bytes, guest_address(offset)).context("pages lie outside of the memory")?;
    }
}
