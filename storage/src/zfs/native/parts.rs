//! Framing of `zfs send` streams. A volume has one part (its dataset) or two (its dataset and its zvol). A single part
//! is sent unframed. Several parts are sent in length-prefixed pieces, and an empty piece ends each part.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::Progress;

/// Size of the largest piece that is written.
pub(super) const MAX_PIECE_BYTES: usize = 256 << 10;

/// A stream that is written.
pub(super) struct Output<'a> {
    pub(super) out: &'a mut (dyn AsyncWrite + Send + Unpin),
    pub(super) progress: &'a Progress,
    /// Whether the stream is framed.
    pub(super) is_framed: bool,
}

impl Output<'_> {
    pub(super) async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.out.write_all(bytes).await?;
        self.progress.add(bytes.len() as u64);
        Ok(())
    }

    pub(super) async fn write_piece(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.is_framed {
            let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
            self.write(&length.to_le_bytes()).await?;
        }
        self.write(bytes).await
    }

    pub(super) async fn end_part(&mut self) -> io::Result<()> {
        if self.is_framed { self.write(&[0; 4]).await } else { self.out.flush().await }
    }
}

/// A stream that is read.
pub(super) struct Input<'a> {
    pub(super) from: &'a mut (dyn AsyncRead + Send + Unpin),
    pub(super) progress: &'a Progress,
    /// Whether the stream is framed.
    pub(super) is_framed: bool,
    /// Unread bytes of the current piece.
    pub(super) remaining_in_piece: usize,
}

impl Input<'_> {
    /// Reads some bytes of the current part. Returns 0 at its end.
    pub(super) async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut max_bytes = buffer.len();
        if self.is_framed {
            if self.remaining_in_piece == 0 {
                let mut length = [0; 4];
                self.from.read_exact(&mut length).await?;
                self.progress.add(4);
                self.remaining_in_piece = u32::from_le_bytes(length) as usize;
            }
            max_bytes = max_bytes.min(self.remaining_in_piece);
        }
        if max_bytes == 0 {
            return Ok(0);
        }
        let bytes_read = self.from.read(&mut buffer[..max_bytes]).await?;
        if self.is_framed && bytes_read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.remaining_in_piece = self.remaining_in_piece.saturating_sub(bytes_read);
        self.progress.add(bytes_read as u64);
        Ok(bytes_read)
    }

    /// Writes `head`, the bytes that the caller has already read, and then the rest of the current part to the standard
    /// input of a program. Returns whether the program has read everything.
    pub(super) async fn pipe_part_to(
        &mut self,
        head: &[u8],
        stdin: &mut (dyn AsyncWrite + Send + Unpin),
    ) -> io::Result<bool> {
        let mut piece = vec![0; MAX_PIECE_BYTES];
        let mut length = head.len();
        piece[..length].copy_from_slice(head);
        loop {
            match stdin.write_all(&piece[..length]).await {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(false),
                result => result?,
            }
            length = self.read(&mut piece).await?;
            if length == 0 {
                return Ok(true);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn parts_are_distinguished() {
        let mut stream = Vec::new();
        let progress = Progress::new();
        let mut out = Output { out: &mut stream, progress: &progress, is_framed: true };
        for part in [&b"volume"[..], b"disk"] {
            out.write_piece(part).await.unwrap();
            out.write_piece(b"!").await.unwrap();
            out.end_part().await.unwrap();
        }
        assert_eq!(progress.done_and_total().0, stream.len() as u64);
        for length in [stream.len(), stream.len() - 1] {
            let mut from = &stream[..length];
            let mut input = Input { from: &mut from, progress: &progress, is_framed: true, remaining_in_piece: 0 };
            let mut volume = Vec::new();
            let mut disk = Vec::new();
            assert!(input.pipe_part_to(b"a ", &mut volume).await.unwrap());
            assert_eq!(
                (volume.as_slice(), input.pipe_part_to(b"", &mut disk).await.is_ok()),
                (&b"a volume!"[..], length == stream.len())
            );
            assert_eq!(disk, b"disk!");
        }
    }
}
