//! Enforces the reserve: the space that must stay free on the disk of the state directory, because that disk holds not
//! only images, but also the Raft log and the runtime files of guests. Unpacking an image leaves a reserve of the same
//! kind in every pool.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_runtime::spawn_blocking;

use crate::{Error, Space};

/// The reserve is a tenth of the disk, up to this many bytes.
const MAX_RESERVE: u64 = 1 << 30;
/// Time between two checks of the free space in [`run_while_space_remains`].
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes that may be written between two checks of a [`ReserveMeter`].
const CHECK_STEP_BYTES: u64 = 1 << 20;

/// Measures the file system that holds a directory. Blocks reserved for root count as used. Does blocking I/O.
fn measure(directory: &Path) -> io::Result<Space> {
    let space = rustix::fs::statvfs(directory)?;
    let [free, total] = [space.f_bavail, space.f_blocks].map(|blocks| blocks.saturating_mul(space.f_frsize));
    Ok(Space { total, used: total.saturating_sub(free) })
}

async fn space(directory: &Path) -> Result<Space, Error> {
    let path = directory.to_owned();
    let space = spawn_blocking("measure disk", move || measure(&path)).await?;
    space.map_err(|error| Error::io(directory.display().to_string(), "measure", error))
}

impl Space {
    fn reserve(self) -> u64 {
        (self.total / 10).min(MAX_RESERVE)
    }

    /// Returns the bytes that can be written without using the reserve.
    pub(crate) fn bytes_above_reserve(self) -> u64 {
        self.total.saturating_sub(self.used).saturating_sub(self.reserve())
    }

    /// Checks that `bytes` more can be written without using the reserve.
    pub fn check_reserve(self, error_context: &str, bytes: u64) -> Result<(), Error> {
        if self.total.saturating_sub(self.used) >= self.reserve().saturating_add(bytes) {
            return Ok(());
        }
        // The reserve in MiB.
        let reserve = self.reserve() >> 20;
        let step =
            format!("must leave {reserve}MiB free: delete unused images, snapshots or volumes, or enlarge the disk");
        Err(Error::io(error_context, step, io::ErrorKind::StorageFull))
    }
}

/// Returns the bytes that can be written to a directory without using the reserve. Does blocking I/O.
pub(crate) fn bytes_above_reserve_blocking(directory: &Path) -> io::Result<u64> {
    measure(directory).map(Space::bytes_above_reserve)
}

/// Returns the bytes that can be written to a directory without using the reserve.
pub async fn bytes_above_reserve(directory: &Path) -> Result<u64, Error> {
    space(directory).await.map(Space::bytes_above_reserve)
}

/// Checks that `bytes` more can be written to a directory without using the reserve.
pub(super) async fn check(directory: &Path, bytes: u64) -> Result<(), Error> {
    space(directory).await?.check_reserve(&directory.display().to_string(), bytes)
}

/// Runs `work`, which writes to the directory, and cancels it if the free space falls below the reserve.
pub async fn run_while_space_remains<E: From<Error>>(
    directory: &Path,
    work: impl Future<Output = Result<(), E>>,
) -> Result<(), E> {
    tokio::pin!(work);
    loop {
        check(directory, 0).await?;
        if let Ok(result) = tokio::time::timeout(CHECK_INTERVAL, &mut work).await {
            return result;
        }
    }
}

/// Stops an upload before it uses the reserve of the file system that it is written to.
#[derive(Debug)]
pub struct ReserveMeter {
    directory: PathBuf,
    /// Bytes that may still be written before the next check.
    unchecked_bytes: u64,
}

impl ReserveMeter {
    /// Creates a meter, which first checks the free space before the first byte is written.
    pub fn new(directory: &Path) -> Self {
        ReserveMeter { directory: directory.to_owned(), unchecked_bytes: 0 }
    }

    /// Checks that the next `bytes` can be written.
    pub async fn check_write(&mut self, bytes: u64) -> Result<(), Error> {
        self.unchecked_bytes = match self.unchecked_bytes.checked_sub(bytes) {
            Some(remaining_bytes) => remaining_bytes,
            None => check(&self.directory, bytes + CHECK_STEP_BYTES).await.map(|()| CHECK_STEP_BYTES)?,
        };
        Ok(())
    }
}
