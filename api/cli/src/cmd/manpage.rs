//! `basalt manpage`: the help of all commands as manual pages, for packages.

use std::path::PathBuf;

use anyhow::{Context as _, Result};
use clap::{Args, Command};

#[derive(Debug, Args)]
pub(crate) struct Manpage {
    /// Output directory; created if missing
    directory: PathBuf,
}

/// Writes `basalt.1`, `basalt-cluster.1`, `basalt-cluster-list.1` and so on.
pub(crate) fn write(args: &Manpage, program: Command) -> Result<()> {
    std::fs::create_dir_all(&args.directory)
        .and_then(|()| clap_mangen::generate_to(program, &args.directory))
        .with_context(|| format!("cannot write to {}", args.directory.display()))
}
