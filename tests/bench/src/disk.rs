//! The baseline: the time of one synced write on the disk that both sides use.

use std::io::Write as _;
use std::time::Instant;

use anyhow::{Context, Result};

use super::Sample;

/// Median time to append 512 bytes and sync them, in milliseconds.
pub(super) fn sync_time() -> Result<f64> {
    let directory = tempfile::tempdir_in("/var/lib").context("a directory in /var/lib")?;
    let mut file = std::fs::File::create(directory.path().join("f")).context("a file to sync")?;
    let mut sample = Sample::default();
    for _ in 0..300 {
        let begun = Instant::now();
        file.write_all(&[0x5a; 512]).context("append")?;
        file.sync_data().context("sync")?;
        sample.push_time(begun.elapsed());
    }
    Ok(sample.median())
}
