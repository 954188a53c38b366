//! Detects whether the host is busy with other work, from the CPU time of processes outside the benchmark. The load
//! average is unsuitable, as the benchmark itself raises it.
//!
//! The bench's own processes are the descendants of one *keeper*. It adopts orphans, such as the monitors of
//! containers, which would otherwise become children of init and look like strangers. Threads of the kernel and
//! zfs-fuse count for nobody, as they mostly work for the bench. Processes outside our PID namespace cannot be seen. In a
//! VM, the time that its host gives to others counts too.

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use basalt_tests::host;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::sys::wait::{WaitStatus, wait};
use nix::unistd::{Pid, getpid, getppid};
use parking_lot::Mutex;

/// The host is busy if other processes use more than this share of one core during one [`STRETCH`].
const BUSY: f64 = 0.25;
const STRETCH: Duration = Duration::from_secs(2);
/// `USER_HZ`, the unit of times in `/proc`.
const TICKS_PER_SECOND: f64 = 100.0;
/// Holds the keeper's process id in the environment of its child.
const KEEPER: &str = "BASALT_BENCH_KEEPER";

/// Makes this process the keeper: runs the same program once more as its child, and returns that one's exit code.
/// Returns `None` in the child, which does the work.
///
/// One process cannot do both: waiting for any orphan would also take the exit status of children that others wait for.
///
/// # Errors
/// If the child cannot be started.
pub fn keep() -> Result<Option<ExitCode>> {
    if std::env::var(KEEPER).is_ok_and(|keeper| keeper == getppid().to_string()) {
        prctl::set_pdeathsig(Signal::SIGKILL).context("end with the keeper")?;
        return Ok(None);
    }
    prctl::set_child_subreaper(true).context("adopt orphans")?;
    let mut command = Command::new(std::env::current_exe().context("path of this program")?);
    command.args(std::env::args_os().skip(1)).env(KEEPER, getpid().to_string());
    let child = Pid::from_raw(i32::try_from(command.spawn().context("start the bench")?.id())?);
    loop {
        match wait().context("wait for the bench")? {
            WaitStatus::Exited(pid, 0) if pid == child => return Ok(Some(ExitCode::SUCCESS)),
            ended if ended.pid() == Some(child) => return Ok(Some(ExitCode::FAILURE)),
            _ => {}
        }
    }
}

/// The processor time that others had used at some moment.
#[derive(Debug, Clone, Copy)]
struct Reading {
    at: Instant,
    ticks: u32,
}

/// Takes a reading after each [`STRETCH`], until it is dropped.
#[derive(Debug)]
pub(super) struct Watch(Arc<Mutex<Vec<Reading>>>);

impl Watch {
    /// Starts to watch, in the child of the keeper. Returns after the first stretch.
    pub(super) fn start() -> Self {
        let watch = Self(Arc::new(Mutex::new(vec![Reading::now()])));
        std::thread::sleep(STRETCH);
        let readings = Arc::downgrade(&watch.0);
        std::thread::spawn(move || {
            while let Some(readings) = readings.upgrade() {
                readings.lock().push(Reading::now());
                std::thread::sleep(STRETCH);
            }
        });
        watch
    }

    /// If the host was busy since that moment or just before: the largest share of a core that other processes used.
    pub(super) fn busy_since(&self, since: Instant) -> Option<f64> {
        let mut readings = self.0.lock().clone();
        readings.push(Reading::now());
        // A process that ends during a reading may be counted twice, or only in the next one.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let all = f64::from(u16::try_from(cores).unwrap_or(u16::MAX));
        Some(largest_share(&readings, since).min(all)).filter(|share| *share > BUSY)
    }
}

impl Reading {
    fn now() -> Self {
        let read = |pid| Process::parse(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?);
        let processes = host::pids().into_iter().filter_map(|pid| Some((pid, read(pid)?))).collect();
        let stolen = stolen(&std::fs::read_to_string("/proc/stat").unwrap_or_default()).unwrap_or(0);
        Self { at: Instant::now(), ticks: ticks_of_others(&processes, getppid().as_raw()).saturating_add(stolen) }
    }
}

/// The steal time of all cores in `/proc/stat`, see `proc_stat(5)`.
fn stolen(stat: &str) -> Option<u32> {
    stat.split_whitespace().nth(8)?.parse().ok()
}

/// The largest share of a core in the stretches that end after `since`, or less than one stretch before it.
fn largest_share(readings: &[Reading], since: Instant) -> f64 {
    let ends = readings.iter().enumerate().filter(|(_, end)| end.at + STRETCH > since);
    let shares = ends.filter_map(|(n, end)| {
        // Over a shorter time, a single tick would be a large share.
        let start = readings[..n].iter().rev().find(|start| start.at + STRETCH <= end.at)?;
        let seconds = f64::from(end.ticks.saturating_sub(start.ticks)) / TICKS_PER_SECOND;
        Some(seconds / (end.at - start.at).as_secs_f64())
    });
    shares.fold(0.0, f64::max)
}

#[derive(Debug, PartialEq, Eq)]
struct Process {
    parent: i32,
    /// Its own, and those of the children that it has waited for: short-lived processes count too.
    ticks: u32,
}

impl Process {
    /// Parses `/proc/PID/stat`, see `proc_pid_stat(5)`. `None` for a thread of the kernel, and for zfs-fuse.
    fn parse(stat: &str) -> Option<Self> {
        const PF_KTHREAD: u32 = 0x0020_0000;
        // The name, which comes second, may hold anything.
        let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
        let flags: u32 = fields.get(6)?.parse().ok()?;
        let ticks = fields.get(11..15)?.iter().filter_map(|field| field.parse().ok()).fold(0, u32::saturating_add);
        (flags & PF_KTHREAD == 0 && !stat.contains(" (zfs-fuse) "))
            .then_some(Self { parent: fields[1].parse().ok()?, ticks })
    }
}

fn ticks_of_others(processes: &BTreeMap<i32, Process>, keeper: i32) -> u32 {
    // A process whose parent ended during the reading has no line up to 0, and is left out.
    let is_other = |pid: i32| {
        let line = std::iter::successors(Some(pid), |pid| Some(processes.get(pid)?.parent));
        line.take(processes.len() + 1).take_while(|pid| *pid != keeper).any(|pid| pid == 0)
    };
    processes.iter().filter(|(pid, _)| is_other(**pid)).map(|(_, process)| process.ticks).fold(0, u32::saturating_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_counts_with_its_ended_children_and_the_kernel_does_not() {
        let user = "7 (a) b) S 3 7 7 0 -1 4194560 10 20 0 0 1 20 300 4000 20 0 1 0 5";
        assert_eq!(Process::parse(user), Some(Process { parent: 3, ticks: 4321 }));
        assert_eq!(Process::parse("14 (ksoftirqd/0) S 2 0 0 0 -1 69238848 0 0 0 0 9 9 0 0 20 0 1 0 5"), None);
    }

    #[test]
    fn steal_time_is_the_eighth_number() {
        assert_eq!(stolen("cpu  1 2 3 4 5 6 7 8 9 10\ncpu0 0 0 0 0 0 0 0 0 0 0\n"), Some(8));
    }

    #[test]
    fn descendants_of_the_keeper_are_not_others() {
        // Init, a shell, a compiler; the keeper, the bench, an agent; one whose parent has just ended.
        let table = [(1, 0, 1), (5, 1, 2), (6, 5, 4), (10, 5, 8), (11, 10, 16), (12, 11, 32), (14, 13, 64)];
        let processes = table.into_iter().map(|(pid, parent, ticks)| (pid, Process { parent, ticks })).collect();
        assert_eq!(ticks_of_others(&processes, 10), 7);
    }

    #[test]
    fn a_burst_counts_during_a_measurement_and_just_before_it() {
        let begun = Instant::now();
        let at = |millis| begun + Duration::from_millis(millis);
        // One core from second 2 to second 4; the last reading comes right after the one before.
        let readings = [(0, 0), (2000, 0), (4000, 200), (6000, 200), (8000, 200), (8010, 201)];
        let readings = readings.map(|(millis, ticks)| Reading { at: at(millis), ticks });
        assert!(largest_share(&readings, at(0)) > 0.99);
        assert!(largest_share(&readings, at(5000)) > 0.99);
        assert!(largest_share(&readings, at(6500)) < 0.01);
    }
}
