//! Runs programs on the host, and reads its processes and mounts.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

/// Runs a program to its end and returns its standard output.
///
/// # Errors
/// If it cannot be started or fails; the error holds its standard error.
pub fn run<S: AsRef<str>>(argv: &[S]) -> Result<String> {
    let words: Vec<&str> = argv.iter().map(AsRef::as_ref).collect();
    let (program, arguments) = words.split_first().context("an empty command")?;
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .with_context(|| format!("start {program}"))?;
    if !output.status.success() {
        bail!("{}: {}: {}", words.join(" "), output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Runs a program whose failure may be ignored, for example because there is nothing to clean up.
pub fn try_run<S: AsRef<str>>(argv: &[S]) -> Option<String> {
    run(argv).ok()
}

/// Finds a program in `PATH` or the system directories.
pub fn which(program: &str) -> Option<PathBuf> {
    let path = std::env::var("PATH").unwrap_or_default();
    path.split(':')
        .chain(["/usr/sbin", "/sbin", "/usr/bin", "/bin"])
        .map(|directory| Path::new(directory).join(program))
        .find(|file| file.is_file())
}

/// Cargo, for builds within a test. The package under test is hidden from it: crates whose build scripts depend on that
/// would be rebuilt, now and by the next command.
pub fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    let of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(of_package)) {
        cargo.env_remove(name);
    }
    cargo
}

/// Cargo's target directory, which contains the running program.
///
/// # Errors
/// If this program was not built by cargo.
pub fn target() -> Result<PathBuf> {
    let profile = basalt_facility::profile_directory();
    profile
        .as_deref()
        .and_then(Path::parent)
        .map(Path::to_owned)
        .context("this program does not lie in a target directory")
}

/// Waits for the lock with this name, which is held until the file is dropped. Each test is a process of its own, so
/// tests take one for whatever they share in the [`target`] directory.
///
/// # Errors
/// If the lock file cannot be created.
pub fn lock(name: &str) -> Result<File> {
    let directory = target()?.join("locks");
    std::fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    let file = File::create(directory.join(name)).with_context(|| format!("create the lock file {name}"))?;
    file.lock().with_context(|| format!("lock {name}"))?;
    Ok(file)
}

/// Whether this process is root, which namespaces need.
pub fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Ids of all processes.
pub fn pids() -> Vec<i32> {
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries.flatten().filter_map(|e| e.file_name().to_str()?.parse().ok()).collect()
}

/// A number from `/proc/PID/status`, e.g. `VmRSS:` in kB or `PPid:`.
pub fn status_field(pid: i32, field: &str) -> Option<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = text.lines().find(|line| line.starts_with(field))?;
    line[field.len()..].split_whitespace().next()?.parse().ok()
}

/// Whether the process exists and is not a zombie.
pub fn alive(pid: i32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .ok()
        .and_then(|stat| stat.rsplit_once(") ").map(|(_, rest)| !rest.starts_with(['Z', 'X'])))
        .unwrap_or(false)
}

/// Mount points under a directory, innermost first.
pub fn mounts_under(directory: &Path) -> Vec<String> {
    let text = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let prefix = format!("{}/", directory.display());
    let mut found: Vec<String> = text
        .lines()
        .filter_map(|l| l.split(' ').nth(4))
        .filter(|m| m.starts_with(&prefix))
        .map(str::to_owned)
        .collect();
    found.sort_by_key(|mount| std::cmp::Reverse(mount.len()));
    found
}
