//! Detects the ZFS implementation (`Flavour`) of this host: the kernel module, or the user-space daemon zfs-fuse.
//! Starts that daemon if necessary.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use basalt_model::pool::ZFS_FUSE;
use basalt_runtime::{CommandRunner, ExecError, Invocation, fs, spawn_blocking};
use rustix::fs::FlockOperation;

use super::argv::{self, Flavour};
use crate::Error;

const DAEMON: &str = "zfs-fuse";
const PID_FILE: &str = "/run/zfs-fuse.pid";
const LOCK_FILE: &str = "/run/basalt-zfs-fuse.lock";
const START_TIMEOUT: Duration = Duration::from_secs(15);

/// A host-wide lock that is held while a zfs-fuse command runs. The daemon notifies its threads of a new mount through
/// a pipe, in two writes. The writes of two concurrent mounts can interleave, after which the daemon may stop serving
/// all its file systems and stop releasing unmounted ones. The daemon can also crash if it destroys some datasets while
/// it lists others.
#[derive(Debug)]
pub(super) struct Lock(#[allow(dead_code, reason = "the lock ends when this is dropped")] File);

/// Takes the lock, in exclusive or shared mode, and waits for it if necessary.
pub(super) async fn lock(is_exclusive: bool) -> io::Result<Lock> {
    let acquire = move || {
        let file = File::options().create(true).truncate(false).read(true).write(true).mode(0o600).open(LOCK_FILE)?;
        rustix::fs::flock(
            &file,
            if is_exclusive { FlockOperation::LockExclusive } else { FlockOperation::LockShared },
        )?;
        Ok(Lock(file))
    };
    spawn_blocking("lock zfs-fuse", acquire).await.map_err(io::Error::other)?
}

/// The version of ZFS, or the reason why it cannot be used. Does not start zfs-fuse.
pub(crate) async fn probe(runner: &dyn CommandRunner) -> Result<String, String> {
    match Flavour::detect() {
        Flavour::Kernel => {
            runner.run(argv::ping()).await.map_err(|error| error.to_string())?;
            let version = fs::read_to_string("/sys/module/zfs/version").unwrap_or_default();
            Ok(if version.is_empty() { "OpenZFS".to_owned() } else { version.trim().to_owned() })
        }
        Flavour::Fuse => {
            match runner.run(argv::ping()).await {
                Err(error @ (ExecError::NotFound { .. } | ExecError::Spawn { .. })) => return Err(error.to_string()),
                Ok(_) => return Ok(ZFS_FUSE.to_owned()),
                Err(ExecError::Failed { .. } | ExecError::Deadline { .. } | ExecError::Io { .. }) => {}
            }
            if !fs::exists("/dev/fuse") {
                return Err("neither /dev/zfs nor /dev/fuse exists".to_owned());
            }
            match runner.run(Invocation::new(DAEMON).arg("--help").time_limit(START_TIMEOUT)).await {
                Err(error @ ExecError::NotFound { .. }) => Err(error.to_string()),
                // The program can be run; its output does not matter.
                Ok(_) | Err(ExecError::Failed { .. }) => Ok(format!("{ZFS_FUSE} (started when first used)")),
                Err(error @ (ExecError::Spawn { .. } | ExecError::Deadline { .. } | ExecError::Io { .. })) => {
                    Err(error.to_string())
                }
            }
        }
    }
}

/// Ensures that ZFS responds, and starts zfs-fuse if that is the implementation. Several agents on one host may start
/// it at once. zfs-fuse has a lock of its own, so only one of the daemons keeps running, and all agents retry until
/// that daemon responds.
pub(super) async fn ensure_running(
    runner: &dyn CommandRunner,
    flavour: Flavour,
    error_context: &str,
) -> Result<(), Error> {
    let first_error = match runner.run(argv::ping()).await {
        Ok(_) => return Ok(()),
        Err(error @ ExecError::NotFound { .. }) => return Err(Error::exec(error_context, "look for ZFS", error)),
        Err(error) => error,
    };
    if flavour == Flavour::Kernel {
        return Err(Error::exec(error_context, "look for ZFS", first_error));
    }
    tracing::info!("starting {DAEMON}");
    remove_stale_pid_file(Path::new(PID_FILE))
        .map_err(|error| Error::io(error_context, "remove the pid file of a dead zfs-fuse", error))?;
    let start_result =
        runner.run(Invocation::new(DAEMON).args(["--no-kstat-mount", "-p", PID_FILE]).time_limit(START_TIMEOUT)).await;
    let started_at = Instant::now();
    loop {
        match runner.run(argv::ping()).await {
            Ok(_) => return Ok(()),
            Err(_) if started_at.elapsed() < START_TIMEOUT => tokio::time::sleep(Duration::from_millis(100)).await,
            Err(error) => {
                let error = start_result.err().unwrap_or(error);
                return Err(Error::exec(error_context, format!("start {DAEMON}"), error));
            }
        }
    }
}

/// Removes the pid file of a daemon that was killed. Otherwise the next daemon would silently refuse to start.
fn remove_stale_pid_file(pid_file: &Path) -> io::Result<()> {
    let Ok(pid) = fs::read_to_string(pid_file) else { return Ok(()) };
    let name = fs::read_to_string(format!("/proc/{}/comm", pid.trim())).unwrap_or_default();
    if name.trim() == DAEMON {
        return Ok(());
    }
    match fs::remove_file(pid_file) {
        // Another agent has already removed the file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the runner does not tell the id of a process that still runs")]
    fn pid_files_of_dead_daemons_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("pid");
        remove_stale_pid_file(&file).unwrap();
        // Ids of processes stay below 2^22.
        for stale in ["4194304\n".to_owned(), std::process::id().to_string(), String::new()] {
            std::fs::write(&file, &stale).unwrap();
            remove_stale_pid_file(&file).unwrap();
            assert!(!file.exists(), "{stale:?}");
        }
        let program = directory.path().join(DAEMON);
        std::fs::copy("/bin/sleep", &program).unwrap();
        let mut daemon = std::process::Command::new(&program).arg("60").spawn().unwrap();
        std::fs::write(&file, daemon.id().to_string()).unwrap();
        remove_stale_pid_file(&file).unwrap();
        let kept = file.exists();
        daemon.kill().unwrap();
        daemon.wait().unwrap();
        assert!(kept, "the daemon runs");
    }
}
