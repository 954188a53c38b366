//! Runs `rbd`, `rados` and `ceph` with timeouts. By default, they wait indefinitely for an unresponsive cluster.

use std::time::Duration;

use basalt_runtime::{ExecError, Invocation};
use basalt_storage::Error;

use super::{Ceph, Settings};

/// Seconds that a Ceph monitor or an OSD may take for one request.
const REQUEST_TIMEOUT_SECS: u32 = 15;
/// Deadline for a command that makes only a few requests. It is much longer than the timeout of a request, because the
/// command may have to wait until a dead client's lock expires.
const SHORT_DEADLINE: Duration = Duration::from_secs(90);
const ETIMEDOUT: i32 = 110;

impl Ceph {
    fn command(&self, program: &str) -> Invocation {
        let timeouts = ["rados_osd_op_timeout", "rados_mon_op_timeout", "client_mount_timeout"];
        Invocation::new(program)
            .args(["--conf", &self.settings.config_file, "--id", &self.settings.user])
            .args(timeouts.map(|option| format!("--{option}={REQUEST_TIMEOUT_SECS}")))
            .time_limit(SHORT_DEADLINE)
    }

    pub(super) fn rbd_command(&self, args: &[&str]) -> Invocation {
        self.command("rbd").args(["--pool", &self.settings.osd_pool]).args(args.iter().copied())
    }

    pub(super) fn rados_command(&self, args: &[&str]) -> Invocation {
        self.command("rados").args(["--pool", &self.settings.osd_pool]).args(args.iter().copied())
    }

    pub(super) fn ceph_command(&self, args: &[&str]) -> Invocation {
        self.command("ceph").args(args.iter().copied())
    }

    /// Runs a command, and returns its output. `step` describes it in errors.
    pub(super) async fn run(&self, step: &str, command: Invocation) -> Result<Vec<u8>, Error> {
        let missing_error = || Error::not_found(format!("{}: {step}: an object in Ceph was", self.link.error_context));
        self.run_if_exists(step, command).await?.ok_or_else(missing_error)
    }

    /// Like `run`. `None` if the image, snapshot, object or key does not exist.
    pub(super) async fn run_if_exists(&self, step: &str, command: Invocation) -> Result<Option<Vec<u8>>, Error> {
        // `link` tracks whether Ceph is reachable, and decides when a command may run.
        let _permit = self.link.acquire_permit(&command).await?;
        self.run_as_probe(step, command).await
    }

    /// Like `run_if_exists`, but runs even while Ceph is marked unreachable. A response clears that mark.
    pub(super) async fn run_as_probe(&self, step: &str, command: Invocation) -> Result<Option<Vec<u8>>, Error> {
        let output = match self.link.runner.run(command).await {
            Ok(output) => Some(output.stdout),
            Err(error) if is_timeout(&error) => return Err(self.link.mark_unreachable(step, &error)),
            Err(error) if is_missing(error.stderr()) => None,
            Err(error) => return Err(self.classify_error(step, error)),
        };
        self.link.mark_reachable();
        Ok(output)
    }

    fn classify_error(&self, step: &str, error: ExecError) -> Error {
        let error_context = self.link.error_context.clone();
        let Settings { config_file, user, .. } = &self.settings;
        match error {
            ExecError::NotFound { program } => {
                Error::unsupported(error_context, format!("{program} is not installed: apt-get install ceph-common"))
            }
            error if is_connection_failure(error.stderr()) => {
                let step = format!("cannot connect to Ceph: check {config_file} and the keyring of client.{user}");
                Error::Host { location: error_context, step, source: error.stderr().trim().into() }
            }
            error if error.stderr().contains("still has watchers") => {
                Error::Busy { object: format!("{error_context} ({step})"), why: "a client has the image open".into() }
            }
            error => Error::exec(error_context, step, error),
        }
    }
}

fn is_timeout(error: &ExecError) -> bool {
    let stderr = error.stderr();
    matches!(error, ExecError::Deadline { .. }) || error.exit_code() == Some(ETIMEDOUT) || stderr.contains("timed out")
}

/// Whether a program could not connect to the Ceph cluster. `is_missing` must exclude this case, because a missing
/// keyring produces the same "No such file or directory" as a missing object.
fn is_connection_failure(stderr: &str) -> bool {
    ["connect to", "connecting to", "config file", "mon config", "conf_read_file"].iter().any(|s| stderr.contains(s))
}

/// Whether a program failed because an image, snapshot, object or key does not exist.
fn is_missing(stderr: &str) -> bool {
    let mut program_lines = stderr.lines().filter(|line| !line.is_empty() && !is_log_line(line));
    let is_absent = program_lines.clone().any(|line| line.starts_with("No such key"))
        || program_lines.next_back().is_some_and(|line| line.contains("(2) No such file or directory"));
    is_absent && !is_connection_failure(stderr) && !is_missing_osd_pool(stderr)
}

/// Whether a line begins with a timestamp. Ceph's libraries may log such lines even after the program's own message.
fn is_log_line(line: &str) -> bool {
    // A timestamp begins with `YYYY-MM-DDT`.
    line.split_once('T')
        .is_some_and(|(date, _)| date.len() == 10 && date.bytes().all(|b| b.is_ascii_digit() || b == b'-'))
}

/// Whether the OSD pool does not exist.
pub(super) fn is_missing_osd_pool(stderr: &str) -> bool {
    // Ceph prints the errno in parentheses, and 2 is ENOENT.
    stderr.lines().any(|line| line.contains("error opening pool") && line.contains("(2) "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: &str = "2027-01-04T21:48:52.213+0000 7fcf610446c0 -1 monclient: handle_auth_reply_more no authorizer?\n";

    #[test]
    fn a_log_line_does_not_hide_a_missing_object() {
        for message in
            ["error getting omap key set p/vol.1: (2) No such file or directory\n", "No such key: p/vol.1/1\n"]
        {
            // Another thread writes the log, so it can also come between two parts of the message.
            for at in [0, message.find("vol").unwrap(), message.len() - 1, message.len()] {
                let stderr = format!("{}{LOG}{}", &message[..at], &message[at..]);
                assert!(is_missing(&stderr), "{stderr}");
            }
        }
    }

    #[test]
    fn a_missing_file_in_the_log_is_not_a_missing_object() {
        let log = "2027-01-04T21:48:52.213+0000 7fcf610446c0 -1 auth: unable to find a keyring: (2) No such file or directory\n";
        let message = "error getting omap key set p/vol.1: (5) Input/output error\n";
        for stderr in [format!("{log}{message}"), format!("{message}{log}")] {
            assert!(!is_missing(&stderr), "{stderr}");
        }
    }
}
