//! Writes a file that `basalt file pull` downloads to its local path, the `target`. An existing file is replaced only
//! once the new one is complete.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use tempfile::NamedTempFile;
use tokio::io::AsyncWrite;

/// Size of the smallest run of zeros that is written as a hole.
const HOLE_SIZE: usize = 4096;

/// A temporary file beside its target, in which zeros become holes. The file is removed on drop.
pub(super) struct LocalFile {
    file: NamedTempFile,
    length: u64,
}

impl LocalFile {
    pub(super) fn create_beside(target: &Path) -> io::Result<Self> {
        let file = NamedTempFile::with_prefix_in(".basalt-", target.parent().unwrap_or(target))
            // An existing target may be writable although its directory is not, so fall back to the system's directory
            // for temporary files.
            .or_else(|error| if target.is_file() { NamedTempFile::new() } else { Err(error) })?;
        Ok(Self { file, length: 0 })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let bytes_to_boundary = (self.length.wrapping_neg() % HOLE_SIZE as u64) as usize;
        let (head, rest) = bytes.split_at(bytes_to_boundary.min(bytes.len()));
        let write_range =
            |start: usize, end: usize| self.file.as_file().write_all_at(&bytes[start..end], self.length + start as u64);
        // `start..end` is the run of non-zero blocks that has not been written yet.
        let mut start = 0;
        let mut end = 0;
        for block in std::iter::once(head).chain(rest.chunks(HOLE_SIZE)) {
            if *block == [0; HOLE_SIZE][..block.len()] {
                write_range(start, end)?;
                start = end + block.len();
            }
            end += block.len();
        }
        write_range(start, end)?;
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Renames the file to `target`. `old_metadata` describes the file that it replaces.
    pub(super) fn persist(self, target: &Path, mode: u32, old_metadata: Option<&Metadata>) -> io::Result<()> {
        let file = self.file.as_file();
        file.set_len(self.length)?;
        // Without the set-user-ID and set-group-ID bits: the guest is not trusted.
        file.set_permissions(fs::Permissions::from_mode(mode & 0o777))?;
        if let Some(old_metadata) = old_metadata {
            // Keep the replaced file's user and group. A failure is ignored, because only root may give a file away.
            let _ = fchown(file, Some(old_metadata.uid()), Some(old_metadata.gid()));
            file.sync_all()?;
        }
        let Err(mut persist_error) = self.file.persist(target) else { return Ok(()) };
        // The rename fails if the target is a mount point or its directory is not writable, so copy the content
        // instead.
        let target_file =
            fs::File::options().write(true).truncate(true).custom_flags(nix::libc::O_NOFOLLOW).open(target);
        io::copy(&mut persist_error.file, &mut target_file.map_err(|_| persist_error.error)?).map(drop)
    }
}

/// Writes are blocking, which is acceptable because the command has no other work meanwhile.
impl AsyncWrite for LocalFile {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.get_mut().append(bytes).map(|()| bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_become_holes_for_any_size_of_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        let mut content = vec![0; 4 << 20];
        content[HOLE_SIZE - 1..3 * HOLE_SIZE + 1].fill(1);
        content[1 << 20] = 2;
        for size in [1000, HOLE_SIZE, 70_001, content.len()] {
            let mut file = LocalFile::create_beside(&path).unwrap();
            for piece in content.chunks(size) {
                file.append(piece).unwrap();
            }
            file.persist(&path, 0o4440, path.metadata().ok().as_ref()).unwrap();
            assert!(fs::read(&path).unwrap() == content, "{size}");
            let found = path.metadata().unwrap();
            assert!(found.blocks() < 1024 && found.mode() & 0o7777 == 0o440, "{size}: {found:?}");
        }
    }
}
