//! Reads a disk of any format in place, through QEMU's own programs.
//!
//! ```text
//!  disk ──qemu-nbd──> socket in a private directory ──NBD──> DiskReader   content, as the VM saw it
//!  disk ──qemu-img map──> Extents                                         the ranges that hold data
//! ```
//! No unpacked copy is made. `qemu-nbd` exits when its connection closes, even if this program is killed.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use basalt_client::Progress;
use serde::Deserialize;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use super::image::DiskImage;
use super::runs::{Extents, GRANULARITY};
use crate::progress;

/// Bytes that are read at once.
const READ_SIZE: u64 = 2 << 20;
/// Interval between attempts to connect to `qemu-nbd`.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Magic numbers of the NBD handshake.
const NBD_MAGIC: u64 = u64::from_be_bytes(*b"NBDMAGIC");
const OPTION_MAGIC: u64 = u64::from_be_bytes(*b"IHAVEOPT");
/// Handshake flags: fixed newstyle negotiation, and no zero padding.
const HANDSHAKE_FLAGS: u32 = 3;
const OPTION_EXPORT_NAME: u32 = 1;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;

/// An open disk.
#[derive(Debug)]
pub(super) struct DiskReader {
    image: DiskImage,
    /// In bytes.
    pub(super) size: u64,
    socket: UnixStream,
    /// The `qemu-nbd` process, which is killed on drop.
    _program: Child,
    _directory: TempDir,
}

/// A part of a disk in the output of `qemu-img map`.
#[derive(Deserialize)]
struct MapEntry {
    start: u64,
    length: u64,
    zero: bool,
    data: bool,
}

impl DiskReader {
    pub(super) async fn open(image: DiskImage) -> Result<Self> {
        let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
        let path = directory.path().join("nbd");
        let mut program = spawn_qemu_tool("qemu-nbd", &image, |command| {
            command.arg("--read-only").arg("--socket").arg(&path).stdout(Stdio::null());
        })?;
        let mut socket = loop {
            if let Ok(socket) = UnixStream::connect(&path).await {
                break socket;
            }
            tokio::select! {
                _ = program.wait() => bail!(failure_message(&mut program, &image).await),
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        };
        let Ok(size) = handshake(&mut socket).await else {
            // `qemu-nbd` listens before it opens the disk, so an unreadable disk fails the handshake.
            drop(socket);
            bail!(failure_message(&mut program, &image).await);
        };
        Ok(Self { image, size, socket, _program: program, _directory: directory })
    }

    /// Reads the beginning of the disk.
    pub(super) async fn read_head(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut head = vec![0; length.min(usize::try_from(self.size).unwrap_or(usize::MAX))];
        self.read(0, &mut head).await?;
        Ok(head)
    }

    async fn read(&mut self, offset: u64, data: &mut [u8]) -> Result<()> {
        let request_and_reply = async {
            send_read_request(&mut self.socket, offset, data.len()).await?;
            receive_reply(&mut self.socket, data).await
        };
        request_and_reply.await.map_err(|error| read_error(&self.image, &error))
    }

    /// Finds the parts of the disk that hold data.
    pub(super) async fn find_data_extents(&mut self) -> Result<Extents> {
        check_image(&self.image).await?;
        let mut program = spawn_qemu_tool("qemu-img", &self.image, |command| {
            command.args(["map", "--output=json"]).stdout(Stdio::piped());
        })?;
        let mut extents = Extents::new(self.size);
        // The output has one part per line. It is streamed, because a fragmented disk has millions of parts.
        let output = program.stdout.take().context("qemu-img has no output")?;
        let mut lines = BufReader::new(output).lines();
        while let Some(line) = lines.next_line().await? {
            let line = line.trim_matches(['[', ']', ',', ' ']);
            if !line.is_empty() {
                let part: MapEntry = serde_json::from_str(line).context("unexpected output from qemu-img")?;
                if part.data && !part.zero {
                    extents.add(part.start..part.start.saturating_add(part.length));
                }
            }
        }
        if !program.wait().await?.success() {
            bail!(failure_message(&mut program, &self.image).await);
        }
        // Some formats do not record allocation, and some disks are fully allocated. Scan those for zeros.
        if extents.data_bytes() == self.size { self.scan_for_data().await } else { Ok(extents) }
    }

    /// Finds the parts with data by reading the whole disk.
    async fn scan_for_data(&mut self) -> Result<Extents> {
        let (bar, mut on_progress) = progress::transfer_bar("Looking for data");
        let mut extents = Extents::new(self.size);
        let mut whole_disk = Extents::new(self.size);
        whole_disk.add(0..self.size);
        let mut data = Vec::new();
        for chunk in whole_disk.chunks(READ_SIZE) {
            data.resize(usize::try_from(chunk.end - chunk.start)?, 0);
            self.read(chunk.start, &mut data).await?;
            for (offset, block) in (chunk.start..).step_by(GRANULARITY as usize).zip(data.chunks(GRANULARITY as usize))
            {
                // A fold without an early exit is faster than a search for the first nonzero byte.
                if block.iter().fold(0u8, |combined_bits, byte| combined_bits | byte) != 0 {
                    extents.add(offset..offset + block.len() as u64);
                }
            }
            on_progress(chunk.end, self.size);
        }
        bar.finish_and_clear();
        Ok(extents)
    }

    /// Writes the data of all extents to `writer`, without gaps.
    ///
    /// # Errors
    /// The cause is an `io::Error` only if writing to `writer` fails.
    pub(super) async fn copy<W: AsyncWrite + Unpin>(
        &mut self,
        extents: &Extents,
        writer: &mut W,
        on_progress: &mut Progress,
    ) -> Result<()> {
        let mut buffer = Vec::new();
        let mut copied_bytes = 0;
        let total_bytes = extents.data_bytes();
        for chunk in extents.chunks(READ_SIZE) {
            let length = usize::try_from(chunk.end - chunk.start)?;
            let send_result = send_read_request(&mut self.socket, chunk.start, length).await;
            send_result.map_err(|error| read_error(&self.image, &error))?;
            // Write the previous chunk while `qemu-nbd` reads this one.
            writer.write_all(&buffer).await?;
            buffer.resize(length, 0);
            receive_reply(&mut self.socket, &mut buffer).await.map_err(|error| read_error(&self.image, &error))?;
            copied_bytes += length as u64;
            on_progress(copied_bytes, total_bytes);
        }
        Ok(writer.write_all(&buffer).await?)
    }
}

/// Refuses a disk image whose metadata is corrupt. Without this check, the missing part of a truncated file would
/// silently read as zeros.
async fn check_image(image: &DiskImage) -> Result<()> {
    let mut program = spawn_qemu_tool("qemu-img", image, |command| {
        command.args(["check", "-q"]).stdout(Stdio::null());
    })?;
    // Drain standard error: a line for each damaged block would fill the pipe.
    let mut error_output = program.stderr.take().context("qemu-img has no output")?;
    tokio::io::copy(&mut error_output, &mut tokio::io::sink()).await?;
    match program.wait().await?.code() {
        // No errors, only leaked clusters, or a format without checks: see qemu-img(1).
        Some(0 | 3 | 63) => Ok(()),
        _ => {
            bail!("{} is damaged or cut off: copy it again, or run `qemu-img check`", image.path().display())
        }
    }
}

/// Starts a program of QEMU with a disk as its last argument.
fn spawn_qemu_tool(name: &str, image: &DiskImage, configure: impl FnOnce(&mut Command)) -> Result<Child> {
    #[allow(clippy::disallowed_methods, reason = "it reads a user's file and is not a host command")]
    let mut command = Command::new(name);
    configure(&mut command);
    command.arg(image.qemu_file_name()?).stdin(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    // A separate process group keeps Ctrl-C from the child. This program handles the signal, and then kills the child.
    command.process_group(0);
    command.spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => anyhow!(
            "{name} is missing on this host: install the package qemu-utils (Debian, Ubuntu) or qemu-img (Fedora, RHEL)"
        ),
        _ => anyhow!("cannot run {name}: {error}"),
    })
}

/// Builds an error message from the standard error of a failed QEMU program.
async fn failure_message(program: &mut Child, image: &DiskImage) -> String {
    let mut error_output = String::new();
    if let Some(stderr) = &mut program.stderr {
        // If the read fails, the message still names the disk.
        let _ = stderr.read_to_string(&mut error_output).await;
    }
    let path = image.path().display().to_string();
    let qemu_name = image.qemu_file_name().unwrap_or_else(|_| path.clone());
    let error_output = error_output.replace(&qemu_name, &path);
    format!("cannot read {path}: {}", error_output.trim())
}

/// Returns the error for an unreadable disk. The result has only the text of `error`, because the caller of
/// [`DiskReader::copy`] would mistake a broken pipe for the end of the upload.
fn read_error(image: &DiskImage, error: &io::Error) -> anyhow::Error {
    anyhow!("cannot read {}: {error}", image.path().display())
}

/// Performs the NBD handshake for the default export, and returns the size of the disk.
async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut S) -> io::Result<u64> {
    let server_magic = socket.read_u64().await?;
    let option_magic = socket.read_u64().await?;
    let _handshake_flags = socket.read_u16().await?;
    if (server_magic, option_magic) != (NBD_MAGIC, OPTION_MAGIC) {
        return Err(io::Error::from(io::ErrorKind::InvalidData));
    }
    socket.write_u32(HANDSHAKE_FLAGS).await?;
    socket.write_u64(OPTION_MAGIC).await?;
    socket.write_u32(OPTION_EXPORT_NAME).await?;
    // The length of the export name, which is empty.
    socket.write_u32(0).await?;
    let size = socket.read_u64().await?;
    let _flags = socket.read_u16().await?;
    Ok(size)
}

async fn send_read_request<S: AsyncWrite + Unpin>(socket: &mut S, offset: u64, length: usize) -> io::Result<()> {
    let length = u32::try_from(length).map_err(io::Error::other)?;
    // The flags, the command type (read) and the request handle are all zero.
    let request = [&REQUEST_MAGIC.to_be_bytes()[..], &[0; 12], &offset.to_be_bytes(), &length.to_be_bytes()].concat();
    socket.write_all(&request).await
}

async fn receive_reply<S: AsyncRead + Unpin>(socket: &mut S, data: &mut [u8]) -> io::Result<()> {
    let magic = socket.read_u32().await?;
    let error = socket.read_u32().await?;
    let _request_handle = socket.read_u64().await?;
    match (magic, i32::try_from(error)) {
        (REPLY_MAGIC, Ok(0)) => socket.read_exact(data).await.map(drop),
        // NBD uses the error numbers of Linux.
        (REPLY_MAGIC, Ok(error)) => Err(io::Error::from_raw_os_error(error)),
        _ => Err(io::Error::from(io::ErrorKind::InvalidData)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_protocol_has_sizes_offsets_and_errors() {
        let (mut ours, mut theirs) = tokio::io::duplex(4096);
        let flags = [4, 15];
        theirs
            .write_all(&[&b"NBDMAGICIHAVEOPT\0\x03"[..], &(5u64 << 30).to_be_bytes(), &flags].concat())
            .await
            .unwrap();
        assert_eq!(handshake(&mut ours).await.unwrap(), 5 << 30);
        let mut sent_handshake = [0; 20];
        theirs.read_exact(&mut sent_handshake).await.unwrap();
        assert_eq!(&sent_handshake, b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0");

        send_read_request(&mut ours, 0x0102, 3).await.unwrap();
        let mut sent_request = [0; 28];
        theirs.read_exact(&mut sent_request).await.unwrap();
        assert_eq!(&sent_request, b"\x25\x60\x95\x13\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\0\0\0\x03");
        let mut data = [0; 3];
        theirs.write_all(b"\x67\x44\x66\x98\0\0\0\0\0\0\0\0\0\0\0\0abc").await.unwrap();
        receive_reply(&mut ours, &mut data).await.unwrap();
        assert_eq!(&data, b"abc");
        theirs.write_all(b"\x67\x44\x66\x98\0\0\0\x05\0\0\0\0\0\0\0\0").await.unwrap();
        assert_eq!(receive_reply(&mut ours, &mut data).await.unwrap_err().raw_os_error(), Some(5));
    }

    #[tokio::test]
    async fn another_server_is_refused() {
        let (mut ours, mut theirs) = tokio::io::duplex(4096);
        theirs.write_all(b"HTTP/1.1 400 Bad Request\r\n").await.unwrap();
        assert_eq!(handshake(&mut ours).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
