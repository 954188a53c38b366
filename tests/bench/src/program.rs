//! The files of programs.

use std::path::Path;

use anyhow::{Context, Result};
use basalt_tests::host;

use super::Sample;

/// Writes a copy of a program without its symbols, as the packages have it.
pub(super) fn strip(program: &Path, copy: &Path) -> Result<()> {
    host::run(&["strip", "-o", &copy.to_string_lossy(), &program.to_string_lossy()]).map(drop)
}

/// In MB.
pub(super) fn size(program: &Path) -> Result<Sample> {
    let bytes = program.metadata().with_context(|| format!("size of {}", program.display()))?.len();
    Ok(Sample::one(f64::from(u32::try_from(bytes)?) / 1e6))
}
