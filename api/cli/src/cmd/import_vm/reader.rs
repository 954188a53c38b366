//! Reads a disk of any format in place, through QEMU's own programs.
//!
//! ```text
//!  disk ──qemu-nbd──> socket in a directory of our own ──NBD──> Reader        content, as the VM saw it
//!  disk ──qemu-img map──> Runs                                             where that is no zeros
//! ```
//! So there is never an unpacked copy. `qemu-nbd` ends with the connection, whatever happens to this program.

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

use super::image::Image;
use super::runs::{GRAIN, Runs};
use crate::progress;

/// Bytes that are read at once.
const PIECE: u64 = 2 << 20;
/// Time between two looks whether `qemu-nbd` is ready.
const POLL: Duration = Duration::from_millis(10);

/// Words of the protocol, as numbers.
const HELLO: u64 = u64::from_be_bytes(*b"NBDMAGIC");
const OPTION: u64 = u64::from_be_bytes(*b"IHAVEOPT");
/// Flags of both sides: new style, and no padding.
const STYLE: u32 = 3;
const EXPORT_NAME: u32 = 1;
const REQUEST: u32 = 0x2560_9513;
const REPLY: u32 = 0x6744_6698;

/// An open disk.
#[derive(Debug)]
pub(super) struct Reader {
    image: Image,
    /// In bytes.
    pub(super) size: u64,
    socket: UnixStream,
    /// Killed when this is dropped.
    _program: Child,
    _directory: TempDir,
}

/// A part of a disk in the output of `qemu-img map`.
#[derive(Deserialize)]
struct Part {
    start: u64,
    length: u64,
    zero: bool,
    data: bool,
}

impl Reader {
    pub(super) async fn open(image: Image) -> Result<Self> {
        let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
        let path = directory.path().join("nbd");
        let mut program = start("qemu-nbd", &image, |command| {
            command.arg("--read-only").arg("--socket").arg(&path).stdout(Stdio::null());
        })?;
        let mut socket = loop {
            if let Ok(socket) = UnixStream::connect(&path).await {
                break socket;
            }
            tokio::select! {
                _ = program.wait() => bail!(failure(&mut program, &image).await),
                () = tokio::time::sleep(POLL) => {}
            }
        };
        let Ok(size) = greet(&mut socket).await else {
            // It listens before it opens the disk.
            drop(socket);
            bail!(failure(&mut program, &image).await);
        };
        Ok(Self { image, size, socket, _program: program, _directory: directory })
    }

    /// Reads the beginning of the disk.
    pub(super) async fn head(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut head = vec![0; length.min(usize::try_from(self.size).unwrap_or(usize::MAX))];
        self.read(0, &mut head).await?;
        Ok(head)
    }

    async fn read(&mut self, offset: u64, data: &mut [u8]) -> Result<()> {
        let read = async {
            ask(&mut self.socket, offset, data.len()).await?;
            answer(&mut self.socket, data).await
        };
        read.await.map_err(|error| broken(&self.image, &error))
    }

    /// Finds the parts of the disk that hold data.
    pub(super) async fn runs(&mut self) -> Result<Runs> {
        check(&self.image).await?;
        let mut program = start("qemu-img", &self.image, |command| {
            command.args(["map", "--output=json"]).stdout(Stdio::piped());
        })?;
        let mut runs = Runs::new(self.size);
        // One part a line. A disk in many pieces has millions.
        let output = program.stdout.take().context("qemu-img has no output")?;
        let mut lines = BufReader::new(output).lines();
        while let Some(line) = lines.next_line().await? {
            let line = line.trim_matches(['[', ']', ',', ' ']);
            if !line.is_empty() {
                let part: Part = serde_json::from_str(line).context("unexpected output from qemu-img")?;
                if part.data && !part.zero {
                    runs.add(part.start..part.start.saturating_add(part.length));
                }
            }
        }
        if !program.wait().await?.success() {
            bail!(failure(&mut program, &self.image).await);
        }
        // Some formats do not know, and on other disks, everything was written once.
        if runs.bytes() == self.size { self.search().await } else { Ok(runs) }
    }

    /// Finds the parts with data by reading the whole disk.
    async fn search(&mut self) -> Result<Runs> {
        let (bar, mut notify) = progress::transfer("Looking for data");
        let mut runs = Runs::new(self.size);
        let mut whole = Runs::new(self.size);
        whole.add(0..self.size);
        let mut data = Vec::new();
        for piece in whole.pieces(PIECE) {
            data.resize(usize::try_from(piece.end - piece.start)?, 0);
            self.read(piece.start, &mut data).await?;
            for (at, grain) in (piece.start..).step_by(GRAIN as usize).zip(data.chunks(GRAIN as usize)) {
                // All bytes together are faster than one after the other.
                if grain.iter().fold(0u8, |all, byte| all | byte) != 0 {
                    runs.add(at..at + grain.len() as u64);
                }
            }
            notify(piece.end, self.size);
        }
        bar.finish_and_clear();
        Ok(runs)
    }

    /// Writes the parts to `out`, one behind the other.
    ///
    /// # Errors
    /// Only if `out` fails, the cause is an [`io::Error`].
    pub(super) async fn copy<W: AsyncWrite + Unpin>(
        &mut self,
        runs: &Runs,
        out: &mut W,
        notify: &mut Progress,
    ) -> Result<()> {
        let mut ready = Vec::new();
        let mut done = 0;
        let all = runs.bytes();
        for piece in runs.pieces(PIECE) {
            let length = usize::try_from(piece.end - piece.start)?;
            let asked = ask(&mut self.socket, piece.start, length).await;
            asked.map_err(|error| broken(&self.image, &error))?;
            // The next piece is read meanwhile.
            out.write_all(&ready).await?;
            ready.resize(length, 0);
            answer(&mut self.socket, &mut ready).await.map_err(|error| broken(&self.image, &error))?;
            done += length as u64;
            notify(done, all);
        }
        Ok(out.write_all(&ready).await?)
    }
}

/// Refuses a disk whose tables are corrupt. The missing part of a truncated file would read as zeros.
async fn check(image: &Image) -> Result<()> {
    let mut program = start("qemu-img", image, |command| {
        command.args(["check", "-q"]).stdout(Stdio::null());
    })?;
    // A line for each damaged block would fill the pipe.
    let mut said = program.stderr.take().context("qemu-img has no output")?;
    tokio::io::copy(&mut said, &mut tokio::io::sink()).await?;
    match program.wait().await?.code() {
        // Sound, only wasting space, or of a format without tables: see qemu-img(1).
        Some(0 | 3 | 63) => Ok(()),
        _ => {
            bail!("{} is damaged or cut off: copy it again, or run `qemu-img check`", image.path().display())
        }
    }
}

/// Starts a program of QEMU with a disk as its last argument.
fn start(name: &str, image: &Image, prepare: impl FnOnce(&mut Command)) -> Result<Child> {
    #[allow(clippy::disallowed_methods, reason = "it reads a user's file and is not a host command")]
    let mut command = Command::new(name);
    prepare(&mut command);
    command.arg(image.for_qemu()?).stdin(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    // Ctrl-C is for this program, which then ends the others.
    command.process_group(0);
    command.spawn().map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => anyhow!(
            "{name} is missing on this host: install the package qemu-utils (Debian, Ubuntu) or qemu-img (Fedora, RHEL)"
        ),
        _ => anyhow!("cannot run {name}: {error}"),
    })
}

/// What a program that has failed says of the disk.
async fn failure(program: &mut Child, image: &Image) -> String {
    let mut said = String::new();
    if let Some(stderr) = &mut program.stderr {
        // Without it, there is still the name of the disk.
        let _ = stderr.read_to_string(&mut said).await;
    }
    let path = image.path().display().to_string();
    let called = image.for_qemu().unwrap_or_else(|_| path.clone());
    let said = said.replace(&called, &path);
    format!("cannot read {path}: {}", said.trim())
}

/// A disk that cannot be read. Without the cause itself: a broken pipe would pass for one of our output.
fn broken(image: &Image, error: &io::Error) -> anyhow::Error {
    anyhow!("cannot read {}: {error}", image.path().display())
}

/// Chooses the only disk of the server, and returns its size.
async fn greet<S: AsyncRead + AsyncWrite + Unpin>(socket: &mut S) -> io::Result<u64> {
    let hello = socket.read_u64().await?;
    let option = socket.read_u64().await?;
    let _style = socket.read_u16().await?;
    if (hello, option) != (HELLO, OPTION) {
        return Err(io::Error::from(io::ErrorKind::InvalidData));
    }
    socket.write_u32(STYLE).await?;
    socket.write_u64(OPTION).await?;
    socket.write_u32(EXPORT_NAME).await?;
    // The name is empty.
    socket.write_u32(0).await?;
    let size = socket.read_u64().await?;
    let _flags = socket.read_u16().await?;
    Ok(size)
}

async fn ask<S: AsyncWrite + Unpin>(socket: &mut S, offset: u64, length: usize) -> io::Result<()> {
    let length = u32::try_from(length).map_err(io::Error::other)?;
    // Flags, the type of a read request, and its number are all zero.
    let request = [&REQUEST.to_be_bytes()[..], &[0; 12], &offset.to_be_bytes(), &length.to_be_bytes()].concat();
    socket.write_all(&request).await
}

async fn answer<S: AsyncRead + Unpin>(socket: &mut S, data: &mut [u8]) -> io::Result<()> {
    let reply = socket.read_u32().await?;
    let error = socket.read_u32().await?;
    let _number = socket.read_u64().await?;
    match (reply, i32::try_from(error)) {
        (REPLY, Ok(0)) => socket.read_exact(data).await.map(drop),
        // The numbers are those of Linux.
        (REPLY, Ok(error)) => Err(io::Error::from_raw_os_error(error)),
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
        assert_eq!(greet(&mut ours).await.unwrap(), 5 << 30);
        let mut said = [0; 20];
        theirs.read_exact(&mut said).await.unwrap();
        assert_eq!(&said, b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0");

        ask(&mut ours, 0x0102, 3).await.unwrap();
        let mut said = [0; 28];
        theirs.read_exact(&mut said).await.unwrap();
        assert_eq!(&said, b"\x25\x60\x95\x13\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\x02\0\0\0\x03");
        let mut data = [0; 3];
        theirs.write_all(b"\x67\x44\x66\x98\0\0\0\0\0\0\0\0\0\0\0\0abc").await.unwrap();
        answer(&mut ours, &mut data).await.unwrap();
        assert_eq!(&data, b"abc");
        theirs.write_all(b"\x67\x44\x66\x98\0\0\0\x05\0\0\0\0\0\0\0\0").await.unwrap();
        assert_eq!(answer(&mut ours, &mut data).await.unwrap_err().raw_os_error(), Some(5));
    }

    #[tokio::test]
    async fn another_server_is_refused() {
        let (mut ours, mut theirs) = tokio::io::duplex(4096);
        theirs.write_all(b"HTTP/1.1 400 Bad Request\r\n").await.unwrap();
        assert_eq!(greet(&mut ours).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
