//! A command runner for tests, with scripted answers.
//!
//! Commands are matched by their argument vector. Several answers for one vector are used in order; the last one is
//! repeated. A command that is not in the script fails with a text that says so.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::process::{ChildStdin, ChildStdout};

use super::{AttachedCommand, CommandOutput, CommandRunner, ExecError, Invocation, StreamingCommand};
use crate::task;

/// Outcome of a scripted command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Succeeds with this stdout.
    Ok(Vec<u8>),
    /// Ends with this exit code and stderr.
    Fail(i32, String),
    /// The program is not installed.
    Missing,
    /// Never ends; its deadline expires at once.
    Hang,
}

impl Answer {
    /// Success with a text on stdout.
    pub fn ok(stdout: impl Into<Vec<u8>>) -> Self {
        Self::Ok(stdout.into())
    }

    /// An exit code other than zero, with a text on stderr.
    pub fn fail(code: i32, stderr: impl Into<String>) -> Self {
        Self::Fail(code, stderr.into())
    }
}

/// A `CommandRunner` that answers from a script, and records the commands.
#[derive(Debug, Default)]
pub struct ScriptedRunner {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    rules: Vec<Rule>,
    calls: Vec<Invocation>,
}

/// The answers for one argument vector, or for all vectors with one prefix.
#[derive(Debug)]
struct Rule {
    argv: Vec<String>,
    is_prefix: bool,
    answers: VecDeque<Answer>,
    is_used: bool,
}

impl Rule {
    fn matches(&self, argv: &[String]) -> bool {
        if self.is_prefix { argv.starts_with(&self.argv) } else { argv == self.argv }
    }
}

impl ScriptedRunner {
    /// A runner with an empty script.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an answer for exactly this argument vector (program first).
    pub fn on(&self, argv: &[&str], answer: Answer) -> &Self {
        self.add_rule(argv, false, answer)
    }

    /// Adds an answer for every command that begins with `argv`. Exact vectors take precedence.
    pub fn on_prefix(&self, argv: &[&str], answer: Answer) -> &Self {
        self.add_rule(argv, true, answer)
    }

    fn add_rule(&self, argv: &[&str], is_prefix: bool, answer: Answer) -> &Self {
        let argv: Vec<String> = argv.iter().map(|&arg| arg.to_owned()).collect();
        let mut state = self.state.lock();
        match state.rules.iter_mut().find(|rule| rule.argv == argv && rule.is_prefix == is_prefix) {
            Some(rule) => rule.answers.push_back(answer),
            None => {
                let answers = VecDeque::from([answer]);
                state.rules.push(Rule { argv, is_prefix, answers, is_used: false });
                // The first matching rule is used, so exact rules go first, and long prefixes before short ones.
                state.rules.sort_by_key(|rule| (rule.is_prefix, usize::MAX - rule.argv.len()));
            }
        }
        drop(state);
        self
    }

    /// Every command so far, in order.
    pub fn calls(&self) -> Vec<Invocation> {
        self.state.lock().calls.clone()
    }

    /// The argument vectors of every command so far, in order.
    pub fn argvs(&self) -> Vec<Vec<String>> {
        self.state.lock().calls.iter().map(Invocation::argv).collect()
    }

    /// Commands in the script that were never run.
    pub fn unused_rules(&self) -> Vec<Vec<String>> {
        let state = self.state.lock();
        state.rules.iter().filter(|rule| !rule.is_used).map(|rule| rule.argv.clone()).collect()
    }

    fn answer(&self, invocation: &Invocation) -> Answer {
        let mut state = self.state.lock();
        state.calls.push(invocation.clone());
        let argv = invocation.argv();
        let Some(rule) = state.rules.iter_mut().find(|rule| rule.matches(&argv)) else {
            // 127 is the exit code of a shell for a command that it cannot find.
            return Answer::fail(127, format!("not in the script: {argv:?}"));
        };
        rule.is_used = true;
        match rule.answers.len() {
            0 | 1 => rule.answers.front().cloned(),
            _ => rule.answers.pop_front(),
        }
        .unwrap_or(Answer::Missing)
    }
}

fn outcome(invocation: &Invocation, answer: Answer) -> Result<Vec<u8>, ExecError> {
    let program = invocation.program.clone();
    let args = invocation.args.clone();
    match answer {
        Answer::Ok(stdout) => Ok(stdout),
        Answer::Fail(code, stderr) => Err(ExecError::Failed { program, args, status: exit_status(code), stderr }),
        Answer::Missing => Err(ExecError::NotFound { program }),
        Answer::Hang => Err(ExecError::Deadline { program, args, after: invocation.time_limit }),
    }
}

fn exit_status(code: i32) -> ExitStatus {
    // In a status of wait(2), the exit code is the second byte.
    ExitStatus::from_raw(code << 8)
}

#[async_trait]
impl CommandRunner for ScriptedRunner {
    async fn run(&self, invocation: Invocation) -> Result<CommandOutput, ExecError> {
        let stdout = outcome(&invocation, self.answer(&invocation))?;
        Ok(CommandOutput { stdout, stderr_tail: String::new() })
    }

    /// Reads and discards what is written to the stream's stdin. Ends when both pipes are done.
    async fn stream(&self, invocation: Invocation) -> Result<StreamingCommand, ExecError> {
        let result = match outcome(&invocation, self.answer(&invocation)) {
            Err(error @ ExecError::NotFound { .. }) => return Err(error),
            other => other,
        };
        let to_io_error = |source| ExecError::Io { program: invocation.program.clone(), source };
        let (stdin_reader, stdin) = io::pipe().map_err(to_io_error)?;
        let (stdout, stdout_writer) = io::pipe().map_err(to_io_error)?;
        let stdin = invocation.stdin.is_none().then(|| child_stdin(stdin)).transpose();
        let stdin = stdin.map_err(to_io_error)?;
        let stdout = Some(child_stdout(stdout).map_err(to_io_error)?);
        let completion = task::spawn("scripted stream", async move {
            let (bytes, exit_result) = match result {
                Ok(bytes) => (bytes, Ok(())),
                Err(error) => (Vec::new(), Err(error)),
            };
            let reader = task::spawn_blocking("scripted stdin", move || {
                let mut stdin_reader = stdin_reader;
                io::copy(&mut stdin_reader, &mut io::sink())
            });
            let writer = task::spawn_blocking("scripted stdout", move || {
                let mut stdout_writer = stdout_writer;
                stdout_writer.write_all(&bytes)
            });
            // A caller may close a pipe early; that is not an error of the command.
            let _ = tokio::join!(reader, writer);
            exit_result
        });
        Ok(StreamingCommand { stdin, stdout, completion })
    }

    /// Ends at once, after writing the answer's stdout to the given descriptor.
    async fn attach(&self, invocation: Invocation, stdio: [OwnedFd; 3]) -> Result<AttachedCommand, ExecError> {
        let status = match outcome(&invocation, self.answer(&invocation)) {
            Ok(bytes) => {
                let [_, stdout, _] = stdio;
                let result = std::fs::File::from(stdout).write_all(&bytes);
                result.map_err(|source| ExecError::Io { program: invocation.program.clone(), source })?;
                exit_status(0)
            }
            Err(ExecError::Failed { status, .. }) => status,
            Err(error) => return Err(error),
        };
        Ok(AttachedCommand { pid: 0, completion: task::spawn("scripted attach", async move { Ok(status) }) })
    }
}

fn child_stdin(pipe: io::PipeWriter) -> io::Result<ChildStdin> {
    ChildStdin::from_std(std::process::ChildStdin::from(OwnedFd::from(pipe)))
}

fn child_stdout(pipe: io::PipeReader) -> io::Result<ChildStdout> {
    ChildStdout::from_std(std::process::ChildStdout::from(OwnedFd::from(pipe)))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn answers_in_order_and_records() {
        let runner = ScriptedRunner::new();
        runner.on(&["zfs", "list"], Answer::ok("a")).on(&["zfs", "list"], Answer::fail(1, "gone"));
        runner.on_prefix(&["zfs"], Answer::Missing).on(&["never"], Answer::Hang);
        let list = || runner.run(Invocation::new("zfs").arg("list"));
        assert_eq!(list().await.unwrap().stdout, b"a");
        assert_eq!(list().await.unwrap_err().stderr(), "gone");
        assert_eq!(list().await.unwrap_err().exit_code(), Some(1));
        let other = runner.run(Invocation::new("zfs").arg("get")).await;
        assert!(matches!(other, Err(ExecError::NotFound { .. })));
        let unknown = runner.run(Invocation::new("rm").arg("x")).await.unwrap_err();
        assert!(unknown.to_string().contains("not in the script"), "{unknown}");
        assert_eq!(runner.argvs().len(), 5);
        assert_eq!(runner.unused_rules(), [["never"]]);
    }

    #[tokio::test]
    async fn streams() {
        let runner = ScriptedRunner::new();
        runner.on(&["send"], Answer::ok("bytes")).on(&["recv"], Answer::fail(2, "no space"));
        let mut send = runner.stream(Invocation::new("send")).await.unwrap();
        let mut text = String::new();
        send.stdout.take().unwrap().read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "bytes");
        send.wait().await.unwrap();
        let mut recv = runner.stream(Invocation::new("recv")).await.unwrap();
        recv.stdin.as_mut().unwrap().write_all(b"data").await.unwrap();
        assert_eq!(recv.wait().await.unwrap_err().stderr(), "no space");
    }
}
