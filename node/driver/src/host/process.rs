//! Host processes, identified by pid and start time, so that a reused pid is not mistaken for the old process.

use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::time::Duration;

use basalt_runtime::{block_in_place, fs};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

// Indexes into the fields that `stat_fields` returns.
const PARENT_PID_INDEX: usize = 1;
const PROCESS_GROUP_INDEX: usize = 2;
const FLAGS_INDEX: usize = 6;
const START_TICKS_INDEX: usize = 19;

/// Identifies a process until the host reboots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: u32,
    /// Clock ticks from boot to its start: field 22 of `/proc/PID/stat`.
    #[serde(rename = "since")]
    start_ticks: u64,
}

impl Process {
    /// The process that has `pid` now; `None` if there is none, or only a zombie.
    pub fn find(pid: u32) -> Option<Self> {
        let stat = read_proc_file(pid, "stat").ok()?;
        let (state, start_ticks) = parse_stat(&stat)?;
        (state != 'Z' && state != 'X').then_some(Process { pid, start_ticks })
    }

    pub fn is_alive(self) -> bool {
        Process::find(self.pid) == Some(self)
    }

    /// Whether the process is in interruptible sleep (state `S`).
    pub fn is_sleeping(self) -> bool {
        let stat = read_proc_file(self.pid, "stat").unwrap_or_default();
        parse_stat(&stat) == Some(('S', self.start_ticks))
    }

    /// Whether the process has not called `execve` since it was forked, and so still runs the program of its parent.
    pub fn is_before_exec(self) -> bool {
        const PF_FORKNOEXEC: u32 = 0x40;
        let stat = read_proc_file(self.pid, "stat").unwrap_or_default();
        let flags = stat_fields(&stat).and_then(|mut fields| fields.nth(FLAGS_INDEX)?.parse::<u32>().ok());
        flags.is_some_and(|flags| flags & PF_FORKNOEXEC != 0) && self.is_alive()
    }

    /// Opens a pidfd, which stays unambiguous even when the pid is reused. `None` if the process has ended.
    pub fn open(self) -> io::Result<Option<PidFd>> {
        let pid = i32::try_from(self.pid).ok().and_then(Pid::from_raw);
        let pid = pid.ok_or_else(|| io::Error::other("not a pid"))?;
        let fd = match pidfd_open(pid, PidfdFlags::NONBLOCK) {
            Ok(fd) => fd,
            // The error for an ended process is not always ESRCH: Linux returns EINVAL while the pid still names a
            // session, a process group or a thread.
            Err(_) if !self.is_alive() => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        // The pid may have been reused before the pidfd was opened.
        Ok(self.is_alive().then_some(PidFd(fd)))
    }

    /// Waits until the process has ended. Cancel-safe.
    pub async fn wait_for_exit(self) -> io::Result<()> {
        match self.open()? {
            None => Ok(()),
            Some(handle) => handle.wait_for_exit().await,
        }
    }

    /// Waits for at most `limit`. Returns whether the process has ended.
    pub async fn wait_for_exit_within(self, limit: Duration) -> io::Result<bool> {
        match tokio::time::timeout(limit, self.wait_for_exit()).await {
            Ok(result) => result.map(|()| true),
            Err(_) => Ok(false),
        }
    }

    /// Sends SIGTERM, and returns whether the process has ended within `limit`.
    pub async fn terminate(self, limit: Duration) -> io::Result<bool> {
        self.open()?.map_or(Ok(()), |handle| handle.signal(Signal::TERM))?;
        self.wait_for_exit_within(limit).await
    }

    /// Kills the process; succeeds if it has already ended.
    pub fn kill(self) -> io::Result<()> {
        match self.open()? {
            None => Ok(()),
            Some(handle) => handle.signal(Signal::KILL),
        }
    }

    /// Pids of the current children. The kernel lists them without waiting for a disk or for the process, so these file
    /// calls may run on an async worker. That matters for the start of a command in a guest, which polls the list.
    pub fn children(self) -> Vec<u32> {
        let Ok(tasks) = std::fs::read_dir(format!("/proc/{}/task", self.pid)) else { return Vec::new() };
        let mut children = Vec::new();
        for task in tasks.flatten() {
            let text = std::fs::read_to_string(task.path().join("children")).unwrap_or_default();
            children.extend(text.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
        }
        children
    }

    /// File name of the program, as the process sees it.
    pub fn program_name(self) -> Option<String> {
        let path = fs::read_link(format!("/proc/{}/exe", self.pid)).ok()?;
        Some(path.file_name()?.to_string_lossy().into_owned())
    }

    /// Signals that the process handles, or blocks in order to read them: bit n-1 stands for signal n.
    pub fn handled_signals(self) -> u64 {
        let status = read_proc_file(self.pid, "status").unwrap_or_default();
        ["SigCgt:", "SigBlk:"].iter().fold(0, |mask, key| mask | signal_mask(&status, key))
    }

    /// The number of nested pid namespaces that the process is in, counted from the caller's: more than one inside a
    /// container.
    pub fn pid_namespace_depth(self) -> usize {
        namespace_depth(self.pid)
    }

    /// Whether a child in a nested pid namespace is a zombie.
    pub fn has_namespaced_zombie_child(self) -> bool {
        let parent_depth = namespace_depth(self.pid);
        self.children().into_iter().any(|pid| Process::find(pid).is_none() && namespace_depth(pid) > parent_depth)
    }

    /// The parent process.
    pub fn parent(self) -> Option<Process> {
        let stat = read_proc_file(self.pid, "stat").ok()?;
        stat_fields(&stat)?.nth(PARENT_PID_INDEX)?.parse().ok().and_then(Process::find)
    }

    /// Id of the process group.
    pub fn process_group_id(self) -> Option<u32> {
        let stat = read_proc_file(self.pid, "stat").ok()?;
        stat_fields(&stat)?.nth(PROCESS_GROUP_INDEX)?.parse().ok()
    }
}

/// A file descriptor of a process.
#[derive(Debug)]
pub struct PidFd(OwnedFd);

impl PidFd {
    /// Sends a signal; succeeds if the process has already ended.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match pidfd_send_signal(&self.0, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    pub async fn wait_for_exit(self) -> io::Result<()> {
        // A pidfd becomes readable when the process ends, and stays readable.
        #[expect(deprecated, reason = "its replacement is unsafe; this descriptor is owned only here")]
        let fd = AsyncFd::with_interest(self.0, Interest::READABLE)?;
        fd.readable().await.map(drop)
    }
}

/// Reads a file in `/proc/PID`. These files report a size of 0, so the buffer is allocated in advance: otherwise
/// `read_to_string` would begin with tiny reads.
fn read_proc_file(pid: u32, file: &str) -> io::Result<String> {
    block_in_place(|| {
        let mut text = String::with_capacity(4096);
        std::fs::File::open(format!("/proc/{pid}/{file}"))?.take(u64::MAX).read_to_string(&mut text)?;
        Ok(text)
    })
}

/// Fields of `/proc/PID/stat` from the third on. The program name before them may contain any character.
fn stat_fields(stat: &str) -> Option<std::str::SplitWhitespace<'_>> {
    Some(stat.rsplit_once(')')?.1.split_whitespace())
}

/// Returns the state letter and the start time in clock ticks.
fn parse_stat(stat: &str) -> Option<(char, u64)> {
    let state = stat_fields(stat)?.next()?.chars().next()?;
    Some((state, stat_fields(stat)?.nth(START_TICKS_INDEX)?.parse().ok()?))
}

fn status_value<'a>(status: &'a str, key: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(key))
}

fn namespace_depth(pid: u32) -> usize {
    let status = read_proc_file(pid, "status").unwrap_or_default();
    status_value(&status, "NSpid:").map_or(0, |pids| pids.split_whitespace().count())
}

fn signal_mask(status: &str, key: &str) -> u64 {
    status_value(status, key).and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_despite_hostile_names() {
        let stat = "12 (a) S 1 (x) R 3) S 1 12 12 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 987654 1 2";
        assert_eq!(parse_stat(stat), Some(('S', 987_654)));
        assert_eq!(parse_stat("12 (a"), None);
    }

    /// The test uses a thread, which the kernel also marks as forked without a later `execve`.
    #[test]
    fn a_forked_process_is_before_its_exec() {
        let is_before = |link: &str| {
            let pid = std::fs::read_link(link).unwrap().file_name().unwrap().to_string_lossy().parse().unwrap();
            Process::find(pid).unwrap().is_before_exec()
        };
        assert!(!is_before("/proc/self"));
        assert!(std::thread::spawn(move || is_before("/proc/thread-self")).join().unwrap());
    }

    #[test]
    fn a_reused_pid_is_another_process() {
        let me = Process::find(std::process::id()).unwrap();
        assert!(me.is_alive());
        assert!(!Process { start_ticks: me.start_ticks + 1, ..me }.is_alive());
        assert!(me.open().unwrap().is_some());
        let by_a_thread = || {
            let own = std::fs::read_link("/proc/thread-self").unwrap();
            Process { pid: own.file_name().unwrap().to_string_lossy().parse().unwrap(), start_ticks: 0 }.open()
        };
        assert!(std::thread::spawn(by_a_thread).join().unwrap().unwrap().is_none());
        assert_eq!(me.pid_namespace_depth(), 1.max(me.pid_namespace_depth()));
    }
}
