//! Ends a terminal session whose process has exited while its background jobs still run.
//!
//! LXC copies between the host's terminal and the guest's until no process in the guest has its terminal open, so a
//! shell that leaves a background job would end only with that job. LXC is therefore told to detach once it has copied
//! the process's output.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use basalt_runtime::fs;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::process::Signal;

use crate::process::Process;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Number of consecutive polls that must find LXC idle.
const IDLE_POLLS: u32 = 3;
/// Maximum number of bytes that LXC may copy after the process has exited. The guest's terminal buffers less than this,
/// so any further output comes from background jobs.
const MAX_DRAIN_BYTES: u64 = 64 * 1024;

/// Waits for `process` to end (`None` if it has ended already), then ends the `lxc_program` that copies its output.
/// Also succeeds if `lxc_program` ends first.
pub(super) async fn detach_after_exit(
    process: Option<Process>,
    lxc_program: Process,
    terminal: OwnedFd,
) -> io::Result<()> {
    if let Some(process) = process {
        process.wait_for_exit().await?;
    }
    let bytes_at_exit = bytes_read(lxc_program);
    let mut idle_polls = 0;
    while idle_polls < IDLE_POLLS && bytes_read(lxc_program).saturating_sub(bytes_at_exit) < MAX_DRAIN_BYTES {
        if lxc_program.wait_for_exit_within(POLL_INTERVAL).await? {
            return Ok(());
        }
        // LXC also sleeps while the host terminal is full because the client reads slowly, which does not count as
        // idle.
        idle_polls = if lxc_program.is_sleeping() && !has_unread_output(&terminal)? { idle_polls + 1 } else { 0 };
    }
    match lxc_program.open()? {
        // On SIGTERM, LXC finishes its current write, and exits with the exit code of `process`.
        Some(pidfd) => pidfd.signal(Signal::TERM),
        None => Ok(()),
    }
}

/// Number of bytes that the process has read so far; 0 if the kernel does not count them.
fn bytes_read(process: Process) -> u64 {
    let counters = fs::read_to_string(format!("/proc/{}/io", process.pid)).unwrap_or_default();
    let rchar = counters.lines().find_map(|line| line.strip_prefix("rchar:"));
    rchar.and_then(|bytes| bytes.trim().parse().ok()).unwrap_or(0)
}

/// Whether the client has yet to read from the terminal.
fn has_unread_output(terminal: &OwnedFd) -> io::Result<bool> {
    let mut poll_fds = [PollFd::new(terminal.as_fd(), PollFlags::POLLIN)];
    poll(&mut poll_fds, PollTimeout::ZERO)?;
    Ok(poll_fds[0].revents().is_some_and(|events| events.contains(PollFlags::POLLIN)))
}
