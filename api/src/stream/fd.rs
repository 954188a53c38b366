//! File descriptor of a guest's stream (pipe, terminal or socket), read and written without blocking a thread.

use std::io;
use std::os::fd::{AsFd, OwnedFd};

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Basalt's end of a stream.
#[derive(Debug)]
pub(crate) struct Fd(AsyncFd<OwnedFd>);

impl Fd {
    /// Makes `fd` non-blocking and registers it with the Tokio reactor.
    pub(crate) fn new(fd: OwnedFd) -> io::Result<Self> {
        let flags = OFlag::from_bits_retain(fcntl(&fd, FcntlArg::F_GETFL)?);
        fcntl(&fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
        let is_writable = matches!(flags & OFlag::O_ACCMODE, OFlag::O_RDWR | OFlag::O_WRONLY);
        let is_readable = flags & OFlag::O_ACCMODE != OFlag::O_WRONLY;
        let interest = match (is_readable, is_writable) {
            (true, true) => Interest::READABLE | Interest::WRITABLE,
            (false, true) => Interest::WRITABLE,
            (_, false) => Interest::READABLE,
        };
        #[expect(
            deprecated,
            reason = "the sound alternative is unsafe to call; an OwnedFd keeps its number and stays open"
        )]
        AsyncFd::with_interest(fd, interest).map(Fd)
    }

    /// Reads available data; returns 0 at the end of the stream, which for a terminal is when its other side is closed.
    /// Cancel-safe.
    pub(crate) async fn read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        let result = self.0.async_io(Interest::READABLE, |fd| Ok(nix::unistd::read(fd.as_fd(), buffer)?)).await;
        eio_as_eof(result)
    }

    /// Reads the data that is available now, without waiting for a readiness event. Returns 0 if there is none.
    pub(crate) fn read_now(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match nix::unistd::read(self.0.as_fd(), buffer) {
            Err(Errno::EAGAIN) => Ok(0),
            result => eio_as_eof(result.map_err(io::Error::from)),
        }
    }

    /// Writes all of `bytes`.
    pub(crate) async fn write_all(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            let bytes_written =
                self.0.async_io(Interest::WRITABLE, |fd| Ok(nix::unistd::write(fd.as_fd(), bytes)?)).await?;
            bytes = &bytes[bytes_written..];
        }
        Ok(())
    }
}

/// Treats `EIO`, by which a terminal indicates EOF, as the end of the stream. Other errors mean lost output and are
/// passed on.
fn eio_as_eof(result: io::Result<usize>) -> io::Result<usize> {
    match result {
        Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => Ok(0),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn read_errors_other_than_eio_are_not_eof() {
        let (reader, writer) = io::pipe().unwrap();
        let reader = Fd::new(reader.into()).unwrap();
        let writer = Fd::new(writer.into()).unwrap();
        let mut buffer = [0; 8];
        assert_eq!(reader.read_now(&mut buffer).unwrap(), 0, "there is nothing yet");
        writer.write_all(b"last").await.unwrap();
        assert_eq!(reader.read_now(&mut buffer).unwrap(), 4);
        assert_eq!(writer.read_now(&mut buffer).unwrap_err().raw_os_error(), Some(nix::libc::EBADF));
        assert_eq!(eio_as_eof(Err(Errno::EIO.into())).unwrap(), 0);
    }
}
