//! Waiting for virtual machines, and what a host shows of them if that fails.
//!
//! An emulated boot takes about the same CPU time on any host, but ten times as long by the clock on a busy one. So deadlines
//! count the CPU time of QEMU.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use nix::time::ClockId;
use nix::unistd::Pid;

use crate::testbed::Node;
use crate::{census, host, wait};

/// CPU time of QEMU for firmware, kernel and agent, on an emulated processor.
pub const BOOT: Duration = Duration::from_secs(180);
/// The limit by the clock, for a QEMU that is idle or gone.
const IDLE: Duration = Duration::from_secs(540);
/// How many lines of each log are shown.
const LINES: usize = 40;
/// The program that provides vsock on hosts whose kernel does not, and its thread that serves the guest.
const VSOCK: &str = "vhost-device-vsock";
const WORKER: &str = "vring_worker";

/// Calls `look` until it returns a value, for as long as the VM `name` may take to boot. It may be on any node of the testbed
/// that `node` belongs to.
///
/// # Errors
/// If its QEMU has used [`BOOT`] meanwhile, or uses so little that the limit by the clock comes first.
pub fn until<T>(node: &Node, name: &str, what: &str, look: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let testbed = node.dir.parent().unwrap_or(&node.dir);
    let before = cpu_times(testbed, name);
    let used = || {
        let since = |(pid, now): (i32, Duration)| now.saturating_sub(before.get(&pid).copied().unwrap_or_default());
        cpu_times(testbed, name).into_iter().map(since).sum::<Duration>()
    };
    wait::until_late(what, |waited| missed(waited, used), look).inspect_err(|_| eprintln!("{}", describe(node)))
}

/// Says how much time a VM has had, once that is too much. `used` reads all processes, so it is not called early.
fn missed(waited: Duration, used: impl Fn() -> Duration) -> Option<String> {
    let used = (waited > BOOT).then(used).filter(|used| *used > BOOT || waited > IDLE)?;
    Some(format!("{} s, in which QEMU used {} s of CPU time", waited.as_secs(), used.as_secs()))
}

/// CPU times of the QEMU processes of a VM. During a live migration, it has two.
fn cpu_times(testbed: &Path, name: &str) -> BTreeMap<i32, Duration> {
    let testbed = format!("{}/", testbed.display());
    let name = format!(" guest={name},");
    let is_its = |pid: &i32| {
        let line = census::command_line(*pid);
        line.contains(&testbed) && line.contains(&name)
    };
    host::pids().into_iter().filter(is_its).map(|pid| (pid, cpu_time(pid))).collect()
}

/// CPU time of all threads of a process; zero if it has ended.
fn cpu_time(pid: i32) -> Duration {
    ClockId::pid_cpu_clock_id(Pid::from_raw(pid)).and_then(ClockId::now).map(Duration::from).unwrap_or_default()
}

/// Describes the virtual machines of a node: the ends of their logs, their sockets for vsock, and their programs.
fn describe(node: &Node) -> String {
    let found = std::fs::read_dir(node.dir.join("qemu")).into_iter().flatten().flatten();
    let directories = found.map(|entry| entry.path()).filter(|path| path.is_dir());
    directories.map(|directory| description(&directory, &programs(&directory))).collect()
}

fn description(directory: &Path, programs: &[String]) -> String {
    let mut text = format!("---- VM in {} ----\n", directory.display());
    for log in ["console.log", "vsock.log", "qemu.log"] {
        text.push_str(&format!("{log}:\n{}\n", tail(&directory.join(log))));
    }
    let sockets = std::fs::read_dir(directory.join("vsock")).into_iter().flatten().flatten();
    let sockets: Vec<String> = sockets.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    text.push_str(&format!("vsock: {}\nprograms:\n{}\n", sockets.join(", "), programs.join("\n")));
    if programs.iter().any(|program| program.contains(VSOCK) && !program.contains(WORKER)) {
        text.push_str(&format!("{VSOCK} lacks its thread {WORKER}: it serves this guest no longer\n"));
    }
    text
}

/// The end of a log, without the characters that control a terminal.
fn tail(log: &Path) -> String {
    let text = std::fs::read(log).unwrap_or_default();
    let text: String = String::from_utf8_lossy(&text).chars().filter(|c| *c == '\n' || !c.is_control()).collect();
    let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}

/// The programs that use a VM's directory, each with its CPU time and the names of its threads.
fn programs(directory: &Path) -> Vec<String> {
    let directory = directory.display().to_string();
    let described = |pid: i32| {
        let line = census::command_line(pid);
        if !line.contains(&directory) {
            return None;
        }
        let program = line.split(' ').next()?;
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten();
        let names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
        let names: Vec<String> = names.map(|name| name.trim().to_owned()).collect();
        Some(format!("{pid} {program}, {:.1?} of CPU time: {}", cpu_time(pid), names.join(", ")))
    };
    host::pids().into_iter().filter_map(described).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vm_that_gets_little_cpu_time_may_take_longer() {
        let missed = |waited, used| missed(Duration::from_secs(waited), || Duration::from_secs(used));
        assert_eq!([missed(100, 99), missed(478, 30)], [None, None]);
        assert_eq!(missed(200, 181).unwrap(), "200 s, in which QEMU used 181 s of CPU time");
        assert_eq!(missed(541, 2).unwrap(), "541 s, in which QEMU used 2 s of CPU time");
    }

    #[test]
    fn only_the_processes_of_the_vm_count() {
        // The shell ends with its input.
        let arguments = ["-c", "echo; read _", "-name", "guest=v1,debug-threads=on", "/bed1/node2/qemu"];
        let mut shell = std::process::Command::new("sh");
        let piped = std::process::Stdio::piped;
        let mut shell = shell.args(arguments).stdin(piped()).stdout(piped()).spawn().unwrap();
        std::io::Read::read_exact(shell.stdout.as_mut().unwrap(), &mut [0]).unwrap();
        let of = |testbed: &str, name| cpu_times(Path::new(testbed), name);
        let own = of("/bed1", "v1");
        let others = [of("/bed1", "v"), of("/bed", "v1")];
        shell.wait().unwrap();
        assert!(own[&i32::try_from(shell.id()).unwrap()] > Duration::ZERO, "{own:?}");
        assert!(others.iter().all(BTreeMap::is_empty), "{others:?}");
    }

    #[test]
    fn a_vsock_that_has_died_is_named() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("console.log"), "\x1b[2Jbooted\r\n\r\n~ # ").unwrap();
        let alive = format!("7 /usr/local/bin/{VSOCK}: {VSOCK}, {WORKER}");
        let text = description(directory.path(), &[alive]);
        assert!(
            text.contains("console.log:\n[2Jbooted\n~ # \nvsock.log:\n\n") && !text.contains("no longer"),
            "{text}"
        );
        let text = description(directory.path(), &[format!("7 /usr/local/bin/{VSOCK}: {VSOCK}")]);
        assert!(text.ends_with("it serves this guest no longer\n"), "{text}");
    }
}
