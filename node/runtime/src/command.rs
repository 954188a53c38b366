//! Runs programs on the host, with an argument vector and a deadline. Errors name the command.
//!
//! Every child leads its own process group, so that a deadline or a cancelled caller also kills the child's own
//! children. A daemon in a session of its own is deliberately not killed. Children start with an empty signal mask. The
//! last 4 KiB of stderr are kept.
//!
//! A command that failed, hung or was killed may still have done its work, so after an error callers inspect the host
//! again.

mod host;
// A fake runner for tests.
pub(crate) mod scripted;

use std::{fmt, io, os::fd::OwnedFd, path::PathBuf, process::ExitStatus, time::Duration};

use async_trait::async_trait;
use tokio::process::{ChildStdin, ChildStdout};

use crate::Task;
pub use host::HostRunner;

const DEFAULT_TIME_LIMIT: Duration = Duration::from_secs(60);

/// One command to run. Never a shell string.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invocation {
    /// Program name (looked up in `PATH`) or path.
    pub program: String,
    /// Arguments without the program's name.
    pub args: Vec<String>,
    /// Variables added to the inherited environment.
    pub env: Vec<(String, String)>,
    /// Working directory; by default the agent's own.
    pub directory: Option<PathBuf>,
    /// The child and its group are killed this long after the start.
    pub time_limit: Duration,
    /// Bytes for its stdin, which is closed after them; `None` for an empty stdin.
    pub stdin: Option<Vec<u8>>,
}

impl Invocation {
    /// A command without arguments, with a deadline of 60 s.
    pub fn new(program: impl Into<String>) -> Self {
        Self {
            program: program.into(),
            args: Vec::new(),
            env: Vec::new(),
            directory: None,
            time_limit: DEFAULT_TIME_LIMIT,
            stdin: None,
        }
    }

    /// Adds one argument.
    #[must_use]
    pub fn arg(mut self, arg: impl Into<String>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Adds arguments.
    #[must_use]
    pub fn args<I>(mut self, args: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.args.extend(args.into_iter().map(Into::into));
        self
    }

    /// Adds an environment variable.
    #[must_use]
    pub fn env(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.env.push((key.into(), value.into()));
        self
    }

    /// Sets the working directory.
    #[must_use]
    pub fn directory(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = Some(directory.into());
        self
    }

    /// Replaces the default time limit.
    #[must_use]
    pub fn time_limit(mut self, time_limit: Duration) -> Self {
        self.time_limit = time_limit;
        self
    }

    /// Sets what the program reads from its stdin.
    #[must_use]
    pub fn stdin(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.stdin = Some(bytes.into());
        self
    }

    /// Program and arguments, as recorded and compared by tests.
    pub fn argv(&self) -> Vec<String> {
        std::iter::once(self.program.clone()).chain(self.args.iter().cloned()).collect()
    }
}

impl fmt::Display for Invocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&command_line(&self.program, &self.args))
    }
}

/// Output of a successful command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandOutput {
    /// All of stdout.
    pub stdout: Vec<u8>,
    /// The end of stderr.
    pub stderr_tail: String,
}

impl CommandOutput {
    /// Stdout as text; bytes that are not UTF-8 are replaced.
    pub fn stdout_text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }
}

/// Why a command failed.
#[derive(thiserror::Error, Debug)]
pub enum ExecError {
    /// The program is not installed.
    #[error("program {program} not found")]
    NotFound { program: String },
    /// The program could not be started.
    #[error("cannot start {program}")]
    Spawn { program: String, source: io::Error },
    /// The program ran and failed.
    #[error("`{}` failed ({status}): {}", command_line(.program, .args), .stderr.trim())]
    Failed {
        program: String,
        args: Vec<String>,
        /// How it ended.
        status: ExitStatus,
        /// The end of its stderr.
        stderr: String,
    },
    /// The program did not end in time, and was killed.
    #[error("`{}` did not end within {after:?}", command_line(.program, .args))]
    Deadline {
        program: String,
        args: Vec<String>,
        /// The time limit that was exceeded.
        after: Duration,
    },
    /// Communication with the program failed.
    #[error("cannot communicate with {program}")]
    Io { program: String, source: io::Error },
}

impl ExecError {
    /// Exit code of a command that ran and failed; `None` for signals and all other errors.
    pub fn exit_code(&self) -> Option<i32> {
        match self {
            Self::Failed { status, .. } => status.code(),
            Self::NotFound { .. } | Self::Spawn { .. } | Self::Deadline { .. } | Self::Io { .. } => None,
        }
    }

    /// The end of stderr of a command that ran and failed; empty for all other errors.
    pub fn stderr(&self) -> &str {
        match self {
            Self::Failed { stderr, .. } => stderr,
            Self::NotFound { .. } | Self::Spawn { .. } | Self::Deadline { .. } | Self::Io { .. } => "",
        }
    }
}

/// The command line for display: arguments with spaces are quoted. Never parsed, never run.
fn command_line(program: &str, args: &[String]) -> String {
    let mut text = program.to_owned();
    for arg in args {
        text.push(' ');
        if arg.is_empty() || arg.contains(char::is_whitespace) {
            text.push_str(&format!("{arg:?}"));
        } else {
            text.push_str(arg);
        }
    }
    text
}

/// The only way to run a program on the host.
#[async_trait]
pub trait CommandRunner: Send + Sync + fmt::Debug {
    /// Runs to completion. Dropping the future kills the child's process group.
    async fn run(&self, invocation: Invocation) -> Result<CommandOutput, ExecError>;

    /// Starts a command whose stdout is a pipe. Its stdin is a pipe too, unless [`Invocation::stdin`] is set. The time
    /// limit applies to the whole run, so it must allow for the entire stream.
    async fn stream(&self, invocation: Invocation) -> Result<StreamingCommand, ExecError>;

    /// Starts a command on the given stdin, stdout and stderr, for terminals and interactive programs. No deadline
    /// applies: it runs until it ends, is signalled, or the handle is dropped.
    async fn attach(&self, invocation: Invocation, stdio: [OwnedFd; 3]) -> Result<AttachedCommand, ExecError>;
}

/// A running command with piped stdin and stdout. Dropping it kills the child's process group.
#[derive(Debug)]
pub struct StreamingCommand {
    /// Write end; absent if the invocation included its stdin, or once taken.
    pub stdin: Option<ChildStdin>,
    /// Read end; absent when taken.
    pub stdout: Option<ChildStdout>,
    completion: Task<Result<(), ExecError>>,
}

impl StreamingCommand {
    /// Closes the pipe ends that were not taken, and waits for the command to end. A non-zero exit code is an error.
    pub async fn wait(self) -> Result<(), ExecError> {
        let Self { stdin, stdout, completion } = self;
        drop((stdin, stdout));
        join_command(completion).await
    }
}

/// A running command on descriptors from the caller. Dropping it kills the child's process group.
#[derive(Debug)]
pub struct AttachedCommand {
    pid: i32,
    completion: Task<Result<ExitStatus, ExecError>>,
}

impl AttachedCommand {
    /// The child's pid, valid until it ends.
    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Sends a signal, by its number, to the child's process group while it runs.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        let signal = nix::sys::signal::Signal::try_from(signal)?;
        // A pid of 0 would address this program's own process group.
        if self.pid <= 0 || self.completion.is_finished() {
            return Err(io::Error::from_raw_os_error(nix::libc::ESRCH));
        }
        Ok(nix::sys::signal::killpg(nix::unistd::Pid::from_raw(self.pid), signal)?)
    }

    /// Waits for the command to end, with any exit status. Dropping this future kills the child's process group.
    pub async fn wait(self) -> Result<ExitStatus, ExecError> {
        join_command(self.completion).await
    }
}

async fn join_command<T: 'static>(task: Task<Result<T, ExecError>>) -> Result<T, ExecError> {
    task.join()
        .await
        .unwrap_or_else(|panic| Err(ExecError::Io { program: panic.name.to_owned(), source: io::Error::other(panic) }))
}
