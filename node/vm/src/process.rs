//! Functions for the process of a VM's engine: they choose its user id, find it again after a restart of the agent, and
//! kill it. The engine runs as the child of a shell, which records its exit status. A `Directory` holds the runtime
//! files of one guest.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use basalt_driver::Error;
use basalt_driver::host::process::Process;
use basalt_driver::host::record::{Directory, Started};
use basalt_driver::host::step_error;
use basalt_model::{InstanceId, Timestamp};
use basalt_runtime::fs;

/// How long a killed process may take to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the user id under which the guest's engine runs. It is derived from the instance's id, and lies in the range
/// 0x7000_0000 to 0x7FFF_FFFF, which nothing else uses.
pub fn engine_uid(id: InstanceId) -> u32 {
    // Use the last bytes: IDs begin with a timestamp, which is similar for instances created together.
    let [.., a, b, c, d] = id.0.into_bytes();
    0x7000_0000 | (u32::from_be_bytes([a, b, c, d]) & 0x0FFF_FFFF)
}

/// Returns the process that wrote the pid file in `directory`. `None` if that process has ended. A process that has
/// reused the pid is recognised, because it does not have the path of the pid file among its arguments.
pub fn process_from_pid_file(directory: &Directory) -> Option<Process> {
    let path = directory.file("pid");
    let process = Process::find(fs::read_to_string(&path).ok()?.trim().parse().ok()?)?;
    has_argument(process, &path).then_some(process)
}

/// Whether `path` is one of the process's arguments. The engine and its parent shell both have the path of the pid file
/// as an argument.
fn has_argument(process: Process, path: &Path) -> bool {
    let line = fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default();
    let path = path.to_string_lossy();
    line.split(|byte| *byte == 0).any(|word| word == path.as_bytes())
}

/// Returns the record of a start of the guest that has just succeeded. `start_number` identifies the start request, and
/// `boot_id` is the host's boot id. Containers use the same record, so the engine's process is stored in the field
/// `init`, and its parent shell in the field `monitor`.
pub fn start_record(directory: &Directory, start_number: u64, boot_id: &str, process: Process) -> Started {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let started_at = Timestamp(u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX));
    let monitor = process.parent().filter(|parent| has_argument(*parent, &directory.file("pid")));
    Started { start_number, boot_id: boot_id.to_owned(), monitor, init: Some(process), started_at }
}

/// Kills the engine of a guest, and waits for its end.
pub async fn kill(id: InstanceId, process: Process) -> Result<(), Error> {
    process.kill().map_err(step_error(id, "kill"))?;
    if process.wait_for_exit_within(KILL_TIMEOUT).await.map_err(step_error(id, "kill"))? {
        return Ok(());
    }
    let detail = format!("process {} did not exit: it is stuck in the kernel", process.pid);
    Err(Error::StepFailed { id, action: "kill", detail, source: None })
}

/// Returns the time in nanoseconds that a VM's vCPUs have waited for a host CPU. `threads` is the engine's
/// `/proc/PID/task`.
pub fn steal_time_ns(threads: &Path) -> u64 {
    let vcpu_wait_ns = |thread: std::fs::DirEntry| {
        let read_file = |name| fs::read_to_string(thread.path().join(name)).ok();
        // The thread of a vCPU has a name such as `CPU 0/KVM`.
        read_file("comm").filter(|name| name.starts_with("CPU "))?;
        // The second field of `schedstat` is the time that the thread has spent waiting on a run queue.
        read_file("schedstat")?.split_whitespace().nth(1)?.parse::<u64>().ok()
    };
    fs::read_dir(threads).into_iter().flatten().flatten().filter_map(vcpu_wait_ns).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_threads_of_processors_count_as_waiting() {
        let directory = tempfile::tempdir().unwrap();
        for (thread, name, waited) in [("1", "qemu-system-x86", 5), ("2", "CPU 0/KVM", 30), ("3", "CPU 1/KVM", 12)] {
            let thread = directory.path().join(thread);
            std::fs::create_dir(&thread).unwrap();
            std::fs::write(thread.join("comm"), format!("{name}\n")).unwrap();
            std::fs::write(thread.join("schedstat"), format!("900 {waited} 7\n")).unwrap();
        }
        assert_eq!(steal_time_ns(directory.path()), 42);
    }
}
