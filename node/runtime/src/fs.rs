//! Helpers for idempotent and crash-safe file operations.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

/// Treats a file that does not exist as success.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Replaces a file durably. After a power failure, it has either the old or the new content. Blocks.
pub fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    let next = path.with_extension("next");
    let mut file = File::create(&next)?;
    file.write_all(content)?;
    file.sync_all()?;
    std::fs::rename(&next, path)?;
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
