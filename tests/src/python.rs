//! Programs from Python's package index, each in its own virtual environment below cargo's target directory.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::host;

/// The interpreter of an environment with `package` (`name==version`), which is created if needed.
///
/// # Errors
/// If it cannot be installed, e.g. without a network: a reason to skip.
pub fn with(package: &str) -> Result<PathBuf> {
    let _lock = host::lock(package)?;
    let directory = host::target()?.join(package.replace("==", "-"));
    let python = directory.join("bin/python");
    // Written last, so it is missing after an interrupted installation.
    let complete = directory.join("installed");
    if complete.exists() {
        return Ok(python);
    }
    run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&directory))?;
    run(Command::new(&python).args([
        "-m",
        "pip",
        "install",
        "-q",
        "--no-compile",
        "--disable-pip-version-check",
        package,
    ]))?;
    std::fs::write(&complete, package).context("mark the environment as complete")?;
    Ok(python)
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("start {}", command.get_program().display()))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        bail!("{}: {}", command.get_program().display(), text.trim());
    }
    Ok(())
}
