//! Space that images leave free on their disk, which also holds the Raft log and the runtime files of guests, and in pools.

use std::io;
use std::path::Path;
use std::time::Duration;

use basalt_runtime::spawn_blocking;

use crate::Error;

/// The reserve is a tenth of the disk, up to this many bytes.
const LARGEST: u64 = 1 << 30;
/// Time between two checks while another program writes.
const INTERVAL: Duration = Duration::from_millis(200);

/// Returns the free bytes of the disk that holds a directory, and its reserve. Blocks.
fn measure(directory: &Path) -> io::Result<(u64, u64)> {
    let space = rustix::fs::statvfs(directory)?;
    let [free, total] = [space.f_bavail, space.f_blocks].map(|blocks| blocks.saturating_mul(space.f_frsize));
    Ok((free, (total / 10).min(LARGEST)))
}

/// Returns the bytes that can be written to a directory without using the reserve. Blocks.
pub(crate) fn spare(directory: &Path) -> io::Result<u64> {
    measure(directory).map(|(free, reserve)| free.saturating_sub(reserve))
}

/// Checks that `bytes` more can be written to a directory without using the reserve.
pub(super) async fn check(directory: &Path, bytes: u64) -> Result<(), Error> {
    let (place, directory) = (directory.display().to_string(), directory.to_owned());
    let space = spawn_blocking("measure image store", move || measure(&directory)).await?;
    let (free, reserve) = space.map_err(|error| Error::io(&place, "measure", error))?;
    if free >= reserve.saturating_add(bytes) {
        return Ok(());
    }
    let step = format!("images must leave {}MiB free: delete unused images, or enlarge the disk", reserve >> 20);
    Err(Error::io(place, step, io::ErrorKind::StorageFull))
}

/// Runs `work`, which writes to the directory, and cancels it when it reaches the reserve.
pub(super) async fn guard(directory: &Path, work: impl Future<Output = Result<(), Error>>) -> Result<(), Error> {
    tokio::pin!(work);
    loop {
        check(directory, 0).await?;
        if let Ok(done) = tokio::time::timeout(INTERVAL, &mut work).await {
            return done;
        }
    }
}
