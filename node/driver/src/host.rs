//! Code shared by the instance engines whose guests are host processes. `STATE` is the agent's state directory, and
//! `STATE/<engine>/<id>` is the runtime directory of one instance. The main submodules are:
//!
//! ```text
//!   record      STATE/<engine>/<id>/: what was started, so that a restarted agent finds it
//!   process     identifies a process by pid and start time, so that it is never mistaken for another
//!   watch       one task per guest waits for its process to end, and sends an Event
//!   cgroup      limits, resource usage, freezer
//!   block       finds the disks that hold a directory, because I/O limits apply to whole disks
//!   sockets     one socket per guest, at a fixed path, for the guest's calls to its host
//! ```

pub mod block;
pub mod cgroup;
// Passes file descriptors between the agent and a process that outlives it.
pub mod hand_over;
mod interface;
pub mod process;
pub mod record;
pub mod sockets;
pub mod watch;

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_model::InstanceId;
use basalt_model::instance::StopMode;
use basalt_runtime::{KeyedLocks, block_in_place, fs};

use crate::{Error, GuestStatus};
use record::{Directory, Stamp};

pub use interface::interface_exists;

/// Finds a program in the host's usual directories.
pub fn find_program(name: &str) -> Option<PathBuf> {
    ["/usr/local/bin", "/usr/bin", "/bin", "/usr/sbin", "/sbin"]
        .iter()
        .map(|directory| Path::new(directory).join(name))
        .find(|path| fs::is_file(path))
}

/// The host's boot id, which changes with every boot.
pub fn boot_id() -> Result<String, Error> {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    let id = id.map_err(|error| Error::Host(format!("cannot read the host's boot id: {error}")))?;
    Ok(id.trim().to_owned())
}

/// Creates `STATE/<engine>`. Returns its canonical path, because the path is later compared as text, for example with
/// the command lines of LXC's processes.
pub fn create_engine_directory(state_dir: &Path, engine: &str) -> Result<PathBuf, Error> {
    block_in_place(|| {
        let path = state_dir.join(engine);
        let result =
            std::fs::DirBuilder::new().recursive(true).mode(0o711).create(&path).and_then(|()| path.canonicalize());
        result.map_err(|error| Error::Host(format!("cannot create {}: {error}", path.display())))
    })
}

/// Ids of all instances with a runtime directory in `root`.
pub fn list_instance_ids(root: &Path) -> Result<Vec<InstanceId>, Error> {
    let to_error = |error: io::Error| Error::Host(format!("cannot list {}: {error}", root.display()));
    let mut ids = Vec::<InstanceId>::new();
    for entry in fs::read_dir(root).map_err(to_error)? {
        let name = entry.map_err(to_error)?.file_name();
        ids.extend(name.to_str().and_then(|name| name.parse::<InstanceId>().ok()));
    }
    Ok(ids)
}

/// Validates a node's cgroup prefix, which becomes part of paths and of configuration lines.
pub fn check_cgroup_prefix(prefix: String) -> Result<String, Error> {
    let is_valid_part = |part: &str| {
        !part.is_empty()
            && !part.starts_with('.')
            && part.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
    };
    if prefix.split('/').all(is_valid_part) {
        Ok(prefix)
    } else {
        Err(Error::Host(format!(
            "cgroup prefix {prefix:?}: may only contain slash-separated names of letters, digits, -, _ and ."
        )))
    }
}

/// The host's memory in bytes; 0 if unknown.
pub fn total_memory_bytes() -> u64 {
    let info = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let kib = info.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = kib.and_then(|rest| rest.trim().trim_end_matches("kB").trim().parse::<u64>().ok());
    kib.map_or(0, |kib| kib * 1024)
}

/// Returns the stamps (records with the epoch and generation) of all instances in `root`, sorted by id. Removes the
/// runtime directories that have no stamp, which are left by an interrupted creation or removal of a guest.
pub fn list_stamps(root: &Path, locks: &InstanceLocks) -> Result<Vec<Stamp>, Error> {
    let mut stamps = Vec::new();
    for id in list_instance_ids(root)? {
        let directory = Directory::for_instance(root, id);
        match directory.read_stamp() {
            Ok(Some(stamp)) => stamps.push(stamp),
            Ok(None) => {
                // Checked again under the lock: another task may have written the stamp meanwhile.
                if let Some(_lock) = locks.try_lock(id)
                    && matches!(directory.read_stamp(), Ok(None))
                {
                    directory.remove().map_err(step_error(id, "remove the leftovers"))?;
                }
            }
            // One damaged record must not hide all other guests; inspecting this instance reports the error.
            Err(error) => {
                tracing::error!(instance = %id, %error, "cannot read the guest's record; omitted from the list")
            }
        }
    }
    stamps.sort_by_key(|stamp| stamp.id);
    Ok(stamps)
}

/// Returns the status of a guest for a list, or logs the error: a guest that cannot be inspected must not hide the
/// others.
pub fn status_or_log(id: InstanceId, status: Result<GuestStatus, Error>) -> Option<GuestStatus> {
    status
        .inspect_err(|error| tracing::error!(instance = %id, %error, "cannot inspect the guest; omitted from the list"))
        .ok()
}

/// Waits for a clean shutdown, for as long as `mode` allows.
pub async fn await_shutdown<F>(id: InstanceId, mode: StopMode, shutdown: F) -> Result<(), Error>
where
    F: Future<Output = Result<(), Error>>,
{
    let Some(secs) = mode.timeout_secs else { return shutdown.await };
    tokio::time::timeout(Duration::from_secs(secs.into()), shutdown).await.unwrap_or(Err(Error::Timeout { id, secs }))
}

/// Per-instance locks, held while a driver works on an instance. [`list_stamps`] does not wait for a lock, and does not
/// remove the directory of a locked instance.
pub type InstanceLocks = KeyedLocks<InstanceId>;

/// Maps an I/O error to [`Error::StepFailed`]. `step` is a verb phrase, such as `save its memory`.
pub fn step_error(id: InstanceId, step: &'static str) -> impl FnOnce(io::Error) -> Error {
    move |error| Error::StepFailed { id, action: step, detail: error.to_string(), source: Some(Box::new(error)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_has_memory() {
        assert!(total_memory_bytes() > 1 << 20);
    }

    #[test]
    fn prefixes_are_plain_relative_paths() {
        assert!(check_cgroup_prefix("basalt/node-1".into()).is_ok());
        for bad in ["", "/a", "a/", "a//b", "../a", "a/..", "a b", "a\nlxc.init.cmd = x"] {
            assert!(check_cgroup_prefix(bad.into()).is_err(), "{bad:?}");
        }
    }
}
