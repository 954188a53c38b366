//! Keeps child processes from inheriting the open files and ignored signals that this program has itself inherited, for
//! example from a shell or a wrapper script.

use std::fs::DirEntry;
use std::io;
use std::os::fd::RawFd;

use tokio::signal::unix::{SignalKind, signal};

/// Closes all file descriptors except the standard streams. Every program that this one starts would inherit them,
/// including programs in guests. Must be called while this program has no other threads, and has not opened any file
/// itself.
pub fn close_files() -> io::Result<()> {
    let parse_descriptor = |file: io::Result<DirEntry>| Ok(file?.file_name().to_string_lossy().parse::<RawFd>().ok());
    let descriptors = std::fs::read_dir("/proc/self/fd")?.map(parse_descriptor).collect::<io::Result<Vec<_>>>()?;
    for descriptor in descriptors.into_iter().flatten().filter(|descriptor| *descriptor > 2) {
        // Errors are ignored: the list includes the descriptor of the directory listing, which is already closed.
        let _ = nix::unistd::close(descriptor);
    }
    Ok(())
}

/// Installs an empty handler for each ignored signal, such as SIGHUP under `nohup`. Child processes inherit ignored
/// signals, but not handlers, and the init of a guest could otherwise miss its signal to shut down. Must be called
/// within a tokio runtime.
pub fn catch_ignored_signals() -> io::Result<()> {
    let status = crate::fs::read_to_string("/proc/self/status")?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).ok_or(io::ErrorKind::InvalidData)?;
    let ignored_mask = u64::from_str_radix(mask.trim(), 16).map_err(io::Error::other)?;
    // SIGPIPE is skipped: the Rust runtime ignores it on purpose, and restores its default action in each child.
    for number in (1..=64).filter(|number| ignored_mask >> (number - 1) & 1 == 1 && *number != nix::libc::SIGPIPE) {
        // The result is not needed. The handler stays installed when tokio's signal stream is dropped, and registration
        // is expected to fail for signals that the C library reserves.
        let _ = signal(SignalKind::from_raw(number));
    }
    Ok(())
}
