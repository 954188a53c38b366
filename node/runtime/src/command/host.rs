//! The `CommandRunner` that starts real processes.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use async_trait::async_trait;
use nix::fcntl::{FcntlArg, fcntl};
use nix::sys::signal::{SigSet, SigmaskHow, Signal, killpg};
use nix::unistd::Pid;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;
use tracing::debug;

use super::{AttachedCommand, CommandOutput, CommandRunner, ExecError, Invocation, StreamingCommand};
use crate::task;

const STDERR_TAIL_BYTES: usize = 4 * 1024;
/// Limit of stdout in bytes, so that a runaway program cannot exhaust the agent's memory. It is far above any output
/// that is parsed.
const STDOUT_LIMIT: usize = 64 * 1024 * 1024;
/// Capacity in bytes of the stdout pipe of a streaming command.
const STREAM_PIPE_SIZE: i32 = 1 << 20;
/// How long pipes may stay open after the child has ended: a daemon that the child has started may hold them.
const PIPE_GRACE: Duration = Duration::from_secs(1);
/// How long a killed child may take to be reaped.
const REAP_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs commands on this host.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostRunner;

#[async_trait]
impl CommandRunner for HostRunner {
    async fn run(&self, mut invocation: Invocation) -> Result<CommandOutput, ExecError> {
        let input = invocation.stdin.take();
        let stdin = if input.is_some() { Stdio::piped() } else { Stdio::null() };
        let mut command = RunningCommand::start(invocation, [stdin, Stdio::piped(), Stdio::piped()])?;
        let pipe = command.child.stdin.take().zip(input);
        let (stdout, status, stderr) = command.finish(pipe).await?;
        command.check_status(status, &stderr)?;
        Ok(CommandOutput { stdout, stderr_tail: stderr })
    }

    async fn stream(&self, mut invocation: Invocation) -> Result<StreamingCommand, ExecError> {
        let input = invocation.stdin.take();
        let pipes = [Stdio::piped(), Stdio::piped(), Stdio::piped()];
        let mut command = RunningCommand::start(invocation, pipes)?;
        let mut stdin = command.child.stdin.take();
        let stdout = command.child.stdout.take();
        let pipe = input.and_then(|bytes| Some((stdin.take()?, bytes)));
        let completion = task::spawn("command stream", async move {
            let (_, status, stderr) = command.finish(pipe).await?;
            command.check_status(status, &stderr)
        });
        if let Some(stdout) = &stdout {
            // With the default of 64 KiB, the two ends of a large stream switch context constantly. Without root this
            // may fail, which is harmless.
            let _ = fcntl(stdout.as_fd(), FcntlArg::F_SETPIPE_SZ(STREAM_PIPE_SIZE));
        }
        Ok(StreamingCommand { stdin, stdout, completion })
    }

    async fn attach(&self, invocation: Invocation, stdio: [OwnedFd; 3]) -> Result<AttachedCommand, ExecError> {
        let mut command = RunningCommand::start(invocation, stdio.map(Stdio::from))?;
        let pid = command.group.leader.as_raw();
        let completion = task::spawn("command attach", async move {
            let status = command.child.wait().await.map_err(|source| command.io_error(source))?;
            command.group.disarm();
            Ok(status)
        });
        Ok(AttachedCommand { pid, completion })
    }
}

/// A child, its process group, and its invocation.
struct RunningCommand {
    invocation: Invocation,
    child: Child,
    group: ProcessGroup,
}

impl RunningCommand {
    fn start(invocation: Invocation, stdio: [Stdio; 3]) -> Result<Self, ExecError> {
        debug!(command = %invocation, "run");
        let [stdin, stdout, stderr] = stdio;
        let mut command = Command::new(&invocation.program);
        command
            .args(&invocation.args)
            // Output is parsed; it must not depend on the operator's language.
            .env("LC_ALL", "C.UTF-8")
            .envs(invocation.env.iter().map(|(key, value)| (key, value)))
            .stdin(stdin)
            .stdout(stdout)
            .stderr(stderr)
            .process_group(0)
            .kill_on_drop(true);
        if let Some(directory) = &invocation.directory {
            command.current_dir(directory);
        }
        let spawn_result = with_empty_signal_mask(|| command.spawn());
        let child = spawn_result.map_err(|source| match source.kind() {
            io::ErrorKind::NotFound => ExecError::NotFound { program: invocation.program.clone() },
            _ => ExecError::Spawn { program: invocation.program.clone(), source },
        })?;
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
        let group = ProcessGroup { leader: Pid::from_raw(pid.unwrap_or(0)), is_armed: pid.is_some() };
        Ok(Self { invocation, child, group })
    }

    /// Feeds stdin, reads the output and waits for the exit, within the time limit. Returns stdout, the exit status
    /// and the end of stderr.
    async fn finish(
        &mut self,
        input: Option<(ChildStdin, Vec<u8>)>,
    ) -> Result<(Vec<u8>, ExitStatus, String), ExecError> {
        let time_limit = self.invocation.time_limit;
        match timeout(time_limit, self.communicate(input)).await {
            Ok(Ok(output)) => {
                self.group.disarm();
                Ok(output)
            }
            Ok(Err(source)) => {
                self.kill_and_reap().await;
                Err(self.io_error(source))
            }
            Err(_) => {
                self.kill_and_reap().await;
                let Invocation { program, args, .. } = self.invocation.clone();
                Err(ExecError::Deadline { program, args, after: time_limit })
            }
        }
    }

    async fn communicate(&mut self, input: Option<(ChildStdin, Vec<u8>)>) -> io::Result<(Vec<u8>, ExitStatus, String)> {
        let mut stdout = Vec::new();
        let mut stderr = Vec::new();
        let stdout_pipe = self.child.stdout.take();
        let stderr_pipe = self.child.stderr.take();
        let status = {
            let transfer = async {
                tokio::try_join!(
                    write_stdin(input),
                    read_all(stdout_pipe, &mut stdout),
                    read_tail(stderr_pipe, &mut stderr)
                )
            };
            let mut transfer = std::pin::pin!(transfer);
            // Either arm may be dropped: the transfer is pinned outside `select!`, and waiting for a child is
            // cancel-safe.
            tokio::select! {
                result = &mut transfer => {
                    result?;
                    self.child.wait().await?
                }
                status = self.child.wait() => {
                    if let Ok(result) = timeout(PIPE_GRACE, &mut transfer).await {
                        result?;
                    }
                    status?
                }
            }
        };
        Ok((stdout, status, String::from_utf8_lossy(&stderr).into_owned()))
    }

    /// Kills the process group, and reaps the child.
    async fn kill_and_reap(&mut self) {
        self.group.kill();
        // If the child is stuck in the kernel, stop waiting: tokio reaps dropped children in the background.
        let _ = timeout(REAP_TIMEOUT, self.child.wait()).await;
    }

    fn check_status(&self, status: ExitStatus, stderr: &str) -> Result<(), ExecError> {
        if status.success() {
            return Ok(());
        }
        let Invocation { program, args, .. } = self.invocation.clone();
        Err(ExecError::Failed { program, args, status, stderr: stderr.to_owned() })
    }

    fn io_error(&self, source: io::Error) -> ExecError {
        ExecError::Io { program: self.invocation.program.clone(), source }
    }
}

/// Kills a process group when dropped, unless it is disarmed. It is disarmed once the group's leader has been reaped,
/// because the id may then belong to another group.
struct ProcessGroup {
    leader: Pid,
    is_armed: bool,
}

impl ProcessGroup {
    fn disarm(&mut self) {
        self.is_armed = false;
    }

    fn kill(&mut self) {
        if std::mem::take(&mut self.is_armed) {
            // The group may just have ended by itself.
            let _ = killpg(self.leader, Signal::SIGKILL);
        }
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Runs `spawn` with an empty signal mask in this thread, because a child inherits the mask of its creating thread.
fn with_empty_signal_mask<T>(spawn: impl FnOnce() -> T) -> T {
    let previous_mask = SigSet::empty().thread_swap_mask(SigmaskHow::SIG_SETMASK);
    let result = spawn();
    if let Ok(previous_mask) = previous_mask {
        // Setting a mask that the kernel just gave us cannot fail.
        let _ = previous_mask.thread_set_mask();
    }
    result
}

async fn write_stdin(input: Option<(ChildStdin, Vec<u8>)>) -> io::Result<()> {
    let Some((mut stdin, bytes)) = input else { return Ok(()) };
    match stdin.write_all(&bytes).await {
        // A program may end without reading everything; its exit status shows whether it has failed.
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result,
    }
}

async fn read_all(pipe: Option<impl AsyncRead + Unpin>, buffer: &mut Vec<u8>) -> io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    while pipe.read_buf(buffer).await? > 0 {
        if buffer.len() > STDOUT_LIMIT {
            return Err(io::Error::other(format!("more than {STDOUT_LIMIT} bytes of output")));
        }
    }
    Ok(())
}

async fn read_tail(pipe: Option<impl AsyncRead + Unpin>, buffer: &mut Vec<u8>) -> io::Result<()> {
    let Some(mut pipe) = pipe else { return Ok(()) };
    while pipe.read_buf(buffer).await? > 0 {
        let excess_bytes = buffer.len().saturating_sub(STDERR_TAIL_BYTES);
        buffer.drain(..excess_bytes);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
