//! Guests that are processes on this host, with real pipes, terminals and signals.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::Stdio;

use async_trait::async_trait;
use basalt_model::InstanceId;
use basalt_model::instance::ScreenProtocol;
use basalt_port::{ExecRequest, GuestIo, GuestProcess, Guests, PortError};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use tokio::process::{Child, Command};

#[derive(Debug, Default)]
pub(crate) struct ProcessGuests {
    /// Instances whose console log was cleared.
    cleared: Mutex<BTreeSet<InstanceId>>,
    /// Directories of the sockets on which screens are served.
    screens: Mutex<Vec<tempfile::TempDir>>,
}

pub(crate) struct Process {
    child: Child,
    /// Kept for setting its size.
    terminal: Option<OwnedFd>,
}

fn internal(error: impl ToString) -> PortError {
    PortError::Internal(error.to_string())
}

#[async_trait]
impl GuestProcess for Process {
    fn signal(&self, signal: i32) -> Result<(), PortError> {
        let Some(pid) = self.child.id() else { return Ok(()) };
        let signal = Signal::try_from(signal).map_err(internal)?;
        kill(Pid::from_raw(i32::try_from(pid).unwrap()), signal).map_err(internal)
    }

    fn resize(&self, columns: u16, rows: u16) -> Result<(), PortError> {
        let Some(terminal) = &self.terminal else { return Ok(()) };
        let size = rustix_size(columns, rows);
        set_size(terminal, size)
    }

    async fn wait(&mut self) -> Result<i32, PortError> {
        use std::os::unix::process::ExitStatusExt;
        let status = self.child.wait().await.map_err(internal)?;
        Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
    }
}

fn rustix_size(columns: u16, rows: u16) -> nix::pty::Winsize {
    nix::pty::Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 }
}

/// Sets a terminal's size with `stty`, because the system call would need unsafe code.
fn set_size(terminal: &OwnedFd, size: nix::pty::Winsize) -> Result<(), PortError> {
    let done = std::process::Command::new("stty")
        .args(["rows", &size.ws_row.to_string(), "cols", &size.ws_col.to_string()])
        .stdin(Stdio::from(terminal.try_clone().map_err(internal)?))
        .status()
        .map_err(internal)?;
    if done.success() { Ok(()) } else { Err(internal("stty failed")) }
}

#[async_trait]
impl Guests for ProcessGuests {
    async fn exec(&self, _id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), PortError> {
        let mut command = Command::new(&request.command[0]);
        command.args(&request.command[1..]).envs(&request.environment).kill_on_drop(true);
        if let Some((columns, rows)) = request.terminal {
            let pty = nix::pty::openpty(Some(&rustix_size(columns, rows)), None).map_err(internal)?;
            let slave = || Ok::<_, PortError>(Stdio::from(pty.slave.try_clone().map_err(internal)?));
            command.stdin(slave()?).stdout(slave()?).stderr(slave()?);
            let child = command.spawn().map_err(internal)?;
            drop(command);
            let terminal = Some(pty.slave.try_clone().map_err(internal)?);
            return Ok((GuestIo::Terminal(pty.master), Box::new(Process { child, terminal })));
        }
        let pipe = || nix::unistd::pipe2(nix::fcntl::OFlag::O_CLOEXEC).map_err(internal);
        let (stdin_read, stdin) = pipe()?;
        let (stdout, stdout_write) = pipe()?;
        let (stderr, stderr_write) = pipe()?;
        command.stdin(stdin_read).stdout(stdout_write).stderr(stderr_write);
        let spawned = command.spawn();
        // Close this process's copies of the child's ends; otherwise readers never see the end.
        drop(command);
        match spawned {
            Ok(child) => Ok((GuestIo::Pipes { stdin, stdout, stderr }, Box::new(Process { child, terminal: None }))),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Ok((GuestIo::Pipes { stdin, stdout, stderr }, Box::new(NotFound)))
            }
            Err(error) => Err(internal(error)),
        }
    }

    async fn console(&self, id: InstanceId) -> Result<(GuestIo, Box<dyn GuestProcess>), PortError> {
        let request = ExecRequest { command: vec!["cat".into()], terminal: Some((80, 25)), ..ExecRequest::default() };
        self.exec(id, request).await
    }

    async fn console_log(&self, id: InstanceId) -> Result<Vec<u8>, PortError> {
        Ok(if self.cleared.lock().contains(&id) { Vec::new() } else { b"boot messages".to_vec() })
    }

    async fn clear_console_log(&self, id: InstanceId) -> Result<(), PortError> {
        self.cleared.lock().insert(id);
        Ok(())
    }

    async fn engine_log(&self, _id: InstanceId) -> Result<Vec<u8>, PortError> {
        Ok(b"engine messages".to_vec())
    }

    /// The screen numbers its connections, and sends back what it gets.
    async fn screen(&self, _id: InstanceId, _protocol: ScreenProtocol) -> Result<PathBuf, PortError> {
        let directory = tempfile::tempdir().map_err(internal)?;
        let path = directory.path().join("screen.sock");
        let listener = UnixListener::bind(&path).map_err(internal)?;
        self.screens.lock().push(directory);
        std::thread::spawn(move || {
            for (number, viewer) in listener.incoming().enumerate() {
                std::thread::spawn(move || {
                    let mut viewer = viewer.unwrap();
                    let mut buffer = [0; 64];
                    while let Ok(count @ 1..) = viewer.read(&mut buffer) {
                        let answer = [number.to_string().as_bytes(), &buffer[..count]].concat();
                        viewer.write_all(&answer).unwrap();
                    }
                });
            }
        });
        Ok(path)
    }

    async fn screenshot(&self, _id: InstanceId) -> Result<Vec<u8>, PortError> {
        Ok(b"picture".to_vec())
    }
}

/// Program that does not exist. Exits at once with the shell's code for this case.
struct NotFound;

#[async_trait]
impl GuestProcess for NotFound {
    fn signal(&self, _signal: i32) -> Result<(), PortError> {
        Ok(())
    }

    fn resize(&self, _columns: u16, _rows: u16) -> Result<(), PortError> {
        Ok(())
    }

    async fn wait(&mut self) -> Result<i32, PortError> {
        Ok(127)
    }
}
