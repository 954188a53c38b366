//! Simulated processes of fake guests: five built-in programs that run on a thread, over real pipes or a real terminal.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_model::InstanceId;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::sync::watch;

use crate::{Error, ExecRequest, GuestIo, GuestProcess};

/// Starts the program of `request`: `true`, `false`, `echo`, `cat` or `sleep`, by any path; others exit with 127.
pub(super) fn run(id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
    let to_error = |error: io::Error| Error::StepFailed {
        id,
        action: "exec",
        detail: error.to_string(),
        source: Some(Box::new(error)),
    };
    let (io, streams) = open_streams(request.terminal).map_err(to_error)?;
    let (signal_reader, signal_writer) = io::pipe().map_err(to_error)?;
    let (code_sender, code) = watch::channel(None);
    std::thread::spawn(move || {
        let mut program = Program { streams, signal_pipe: OwnedFd::from(signal_reader).into() };
        // As in a shell, a program that is killed by a signal has the exit code 128 plus the signal number.
        let code = program.run(&request.command).unwrap_or_else(|Signalled(signal)| 128 + signal);
        // The program's streams close before its exit is reported, so that the caller can then read to the end of file.
        drop(program);
        code_sender.send_replace(Some(code));
    });
    Ok((io, Box::new(FakeProcess { id, signal_pipe: OwnedFd::from(signal_writer).into(), exit_code: code })))
}

/// The caller's handle to a running program. A signal is sent to the program as one byte on `signal_pipe`. Dropping the
/// handle closes that pipe, which ends the program.
#[derive(Debug)]
struct FakeProcess {
    id: InstanceId,
    signal_pipe: File,
    exit_code: watch::Receiver<Option<i32>>,
}

#[async_trait]
impl GuestProcess for FakeProcess {
    fn signal(&self, signal: i32) -> Result<(), Error> {
        // The highest signal number on Linux is 64.
        let byte = u8::try_from(signal).ok().filter(|signal| *signal < 65);
        let byte = byte.ok_or_else(|| Error::Unsupported(format!("signal {signal}")))?;
        match (&self.signal_pipe).write_all(&[byte]) {
            // The program has already ended.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            result => result.map_err(|error| Error::StepFailed {
                id: self.id,
                action: "signal",
                detail: error.to_string(),
                source: Some(Box::new(error)),
            }),
        }
    }

    fn resize(&self, _columns: u16, _rows: u16) -> Result<(), Error> {
        // No built-in program uses the size.
        Ok(())
    }

    async fn wait(&mut self) -> Result<i32, Error> {
        let code = self.exit_code.wait_for(Option::is_some).await.ok().and_then(|code| *code);
        code.ok_or(Error::StepFailed {
            id: self.id,
            action: "exec",
            detail: "its thread panicked".into(),
            source: None,
        })
    }
}

/// Standard streams of the program.
struct StandardStreams {
    stdin: File,
    stdout: File,
    stderr: File,
}

fn open_streams(terminal: Option<(u16, u16)>) -> io::Result<(GuestIo, StandardStreams)> {
    if let Some((columns, rows)) = terminal {
        let (master, slave) = crate::terminal::open(columns, rows)?;
        let streams = StandardStreams {
            stdin: slave.try_clone()?.into(),
            stdout: slave.try_clone()?.into(),
            stderr: slave.into(),
        };
        return Ok((GuestIo::Terminal(master), streams));
    }
    let (stdin, host_stdin) = io::pipe()?;
    let (host_stdout, stdout) = io::pipe()?;
    let (host_stderr, stderr) = io::pipe()?;
    let io = GuestIo::Pipes { stdin: host_stdin.into(), stdout: host_stdout.into(), stderr: host_stderr.into() };
    let to_file = |end: OwnedFd| File::from(end);
    Ok((
        io,
        StandardStreams {
            stdin: to_file(stdin.into()),
            stdout: to_file(stdout.into()),
            stderr: to_file(stderr.into()),
        },
    ))
}

/// The program was ended by this signal.
struct Signalled(i32);

struct Program {
    streams: StandardStreams,
    signal_pipe: File,
}

impl Program {
    fn run(&mut self, command: &[String]) -> Result<i32, Signalled> {
        let name = command.first().map_or("", |program| program.rsplit('/').next().unwrap_or(""));
        let args = command.get(1..).unwrap_or_default();
        match name {
            "true" => Ok(0),
            "false" => Ok(1),
            "echo" => Ok(exit_code(writeln!(self.streams.stdout, "{}", args.join(" ")))),
            "cat" => self.cat(),
            "sleep" => match args.first().and_then(|secs| secs.parse().ok()).and_then(seconds) {
                Some(time) => self.sleep(time),
                // The exit code is 1, whether or not the message can be written.
                None => Ok(exit_code(writeln!(self.streams.stderr, "sleep: invalid time")) | 1),
            },
            unknown_program => {
                // A closed pipe does not change the exit code.
                let _ = writeln!(self.streams.stderr, "{unknown_program}: not found");
                Ok(127)
            }
        }
    }

    fn cat(&mut self) -> Result<i32, Signalled> {
        let mut buffer = vec![0u8; 64 * 1024];
        loop {
            let watches_stdin = true;
            self.wait(watches_stdin, None)?;
            match self.streams.stdin.read(&mut buffer) {
                Ok(0) => return Ok(0),
                Ok(n) => {
                    if self.streams.stdout.write_all(&buffer[..n]).is_err() {
                        return Err(Signalled(nix::libc::SIGPIPE));
                    }
                }
                // The master side of the terminal was closed.
                Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => return Err(Signalled(nix::libc::SIGHUP)),
                Err(_) => return Ok(1),
            }
        }
    }

    fn sleep(&mut self, time: Duration) -> Result<i32, Signalled> {
        let end = Instant::now() + time;
        let watches_stdin = false;
        while Instant::now() < end {
            self.wait(watches_stdin, Some(end))?;
        }
        Ok(0)
    }

    /// Waits until stdin is readable (if `watches_stdin`), the deadline passes, or a fatal signal arrives.
    fn wait(&mut self, watches_stdin: bool, deadline: Option<Instant>) -> Result<(), Signalled> {
        loop {
            let timeout = match deadline.map(|deadline| deadline.saturating_duration_since(Instant::now())) {
                None => PollTimeout::NONE,
                Some(remaining_time) => {
                    PollTimeout::try_from(remaining_time + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX)
                }
            };
            let mut fds = vec![PollFd::new(self.signal_pipe.as_fd(), PollFlags::POLLIN)];
            if watches_stdin {
                fds.push(PollFd::new(self.streams.stdin.as_fd(), PollFlags::POLLIN));
            }
            match poll(&mut fds, timeout) {
                Err(nix::errno::Errno::EINTR) => continue,
                Err(_) => return Err(Signalled(nix::libc::SIGKILL)),
                Ok(_) => {}
            }
            if !fds[0].any().unwrap_or(false) {
                return Ok(());
            }
            self.take_signal()?;
        }
    }

    /// Reads one signal from the pipe. Returns an error unless a process ignores that signal by default.
    fn take_signal(&mut self) -> Result<(), Signalled> {
        let mut byte = [0u8];
        match self.signal_pipe.read(&mut byte) {
            Ok(1) => match i32::from(byte[0]) {
                0 | nix::libc::SIGCHLD | nix::libc::SIGCONT | nix::libc::SIGWINCH | nix::libc::SIGURG => Ok(()),
                fatal_signal => Err(Signalled(fatal_signal)),
            },
            // The `FakeProcess` was dropped.
            Ok(_) | Err(_) => Err(Signalled(nix::libc::SIGKILL)),
        }
    }
}

fn seconds(secs: f64) -> Option<Duration> {
    Duration::try_from_secs_f64(secs).ok()
}

fn exit_code(write_result: io::Result<()>) -> i32 {
    i32::from(write_result.is_err())
}
