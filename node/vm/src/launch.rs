//! Starts programs that outlive the agent, and reports how they ended.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use basalt_driver::Error;
use basalt_model::InstanceId;
use basalt_runtime::{CommandRunner, ExecError, Invocation, block_in_place, error_chain, fs};

/// Enters the control groups before it executes the program, so that all the program's memory is charged to them. The
/// arguments are the `cgroup.procs` files, `--`, and the command. The script's standard input, which is the socket of a
/// [`Launch`], becomes descriptor 3.
const ENTER_CGROUPS_SCRIPT: &str = r#"umask 077; exec 3<&0 </dev/null; while [ "$1" != -- ]; do echo 0 >"$1" || exit 1; shift; done; shift; exec "$@""#;

/// Runs a program and writes its exit status to a file. The shell closes its own copy of descriptor 3, so that the
/// socket closes as soon as the program exits.
const WRITE_STATUS_SCRIPT: &str = r#"file=$1; shift; "$@" & exec 3<&-; wait $!; echo $? >"$file""#;
/// How long a program may take to listen on its socket.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How many lines of a program's log are shown when it fails.
const LOG_LINES: usize = 8;

/// Wraps `command` in a shell that writes the command's exit status to `file`, and then exits.
pub fn with_status_file(file: &Path, command: Vec<String>) -> Vec<String> {
    let shell = ["/bin/sh", "-c", WRITE_STATUS_SCRIPT, "sh"].map(str::to_owned);
    shell.into_iter().chain([file.to_string_lossy().into_owned()]).chain(command).collect()
}

/// Why a program failed, from its exit status file; `None` if it did not fail, or if its status is unknown.
pub fn failure_reason(program: &str, status: &Path, log: &Path) -> Option<String> {
    let status: u8 = fs::read_to_string(status).ok()?.trim().parse().ok()?;
    // The shell reports a program that was killed as 128 plus the number of the signal.
    let reason = match status {
        0 => return None,
        137 => format!("{program} was killed (signal 9); check the kernel log for an out-of-memory kill"),
        129.. => format!("{program} was killed by signal {}", status - 128),
        _ => format!("{program} failed with status {status}"),
    };
    let output = log_tail(log);
    Some(if output.is_empty() { reason } else { format!("{reason}. Its last output: {output}") })
}

/// Waits until a program listens on its socket.
pub async fn wait_for_socket(program: &str, socket: &Path, log: &Path) -> Result<(), ExecError> {
    let deadline = Instant::now() + LISTEN_TIMEOUT;
    while !fs::exists(socket) {
        if Instant::now() > deadline {
            let source = io::Error::other(format!("it does not listen: {}", log_tail(log).trim()));
            return Err(ExecError::Io { program: program.to_owned(), source });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Maps an error of a host command to [`Error::StepFailed`].
pub fn command_error(id: InstanceId, action: &'static str) -> impl FnOnce(ExecError) -> Error {
    move |error| Error::StepFailed { id, action, detail: error_chain(&error), source: Some(Box::new(error)) }
}

/// The end of a program's log.
pub fn log_tail(log: &Path) -> String {
    let log = fs::read(log).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
}

/// A program to start in a session of its own.
#[derive(Debug)]
pub struct Launch<'a> {
    /// The `cgroup.procs` files through which the program enters its control groups.
    pub cgroup_procs_files: &'a [PathBuf],
    /// The file that receives the program's output.
    pub log_path: &'a Path,
    /// The socket that becomes the program's descriptor 3.
    pub socket: OwnedFd,
    pub command: Vec<String>,
}

impl Launch<'_> {
    /// Returns once the program has been started. A later failure of the program is not reported: the caller has to
    /// detect it through the socket, and finds the reason in the log.
    pub async fn run(self, runner: &dyn CommandRunner) -> Result<(), ExecError> {
        let to_error = |source: io::Error| ExecError::Io { program: self.command[0].clone(), source };
        let log = block_in_place(|| File::options().create(true).append(true).mode(0o600).open(self.log_path))
            .map_err(to_error)?;
        let stderr_log = log.try_clone().map_err(to_error)?;
        let cgroup_files = self.cgroup_procs_files.iter().map(|path| path.to_string_lossy().into_owned());
        let invocation = Invocation::new("setsid")
            .args(["--fork", "/bin/sh", "-c", ENTER_CGROUPS_SCRIPT, "sh"])
            .args(cgroup_files)
            .arg("--")
            .args(self.command)
            .directory("/");
        runner.attach(invocation, [self.socket, log.into(), stderr_log.into()]).await?.wait().await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use basalt_runtime::HostRunner;

    use super::*;

    /// Runs `script` under the shell that keeps its status, and returns the failure that is reported.
    async fn failure_reason_of_script(script: &str) -> Option<String> {
        let directory = tempfile::tempdir().unwrap();
        let status = directory.path().join("status");
        let log = directory.path().join("log");
        let script = format!("exec 2>{}; {script}", log.display());
        let command = with_status_file(&status, vec!["/bin/sh".into(), "-c".into(), script]);
        HostRunner.run(Invocation::new(&command[0]).args(&command[1..])).await.unwrap();
        assert!(status.exists());
        failure_reason("QEMU", &status, &log)
    }

    #[tokio::test]
    async fn the_end_of_a_program_is_reported() {
        assert_eq!(failure_reason_of_script("echo fine >&2").await, None);
        assert_eq!(failure_reason_of_script("exit 3").await.unwrap(), "QEMU failed with status 3");
        assert!(failure_reason_of_script("kill -9 $$").await.unwrap().starts_with("QEMU was killed (signal 9)"));
        assert!(failure_reason_of_script("kill -6 $$").await.unwrap().starts_with("QEMU was killed by signal 6"));
        assert_eq!(
            failure_reason_of_script("echo no disk >&2; exit 1").await.unwrap(),
            "QEMU failed with status 1. Its last output: no disk"
        );
        let nowhere = Path::new("/nonexistent");
        assert_eq!(failure_reason("QEMU", nowhere, nowhere), None);
    }

    #[test]
    fn only_the_end_of_a_long_log_is_shown() {
        let log = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(log.path(), "x\n".repeat(20)).unwrap();
        assert_eq!(log_tail(log.path()).lines().count(), LOG_LINES);
    }
}
