//! Processes inside a running guest: runs `lxc-attach` and `lxc-console` on pipes or a terminal of the host.
//!
//! ```text
//!   agent --pipes----> lxc-attach --> process            same process group, so that one kill ends both
//!   agent --terminal-> setsid -> lxc-attach --its own terminal in the guest--> process (session leader)
//! ```
//! With a terminal, LXC copies between its controlling terminal on the host and a terminal inside the guest. So the
//! host terminal is raw: input is interpreted only once, in the guest. The kernel notifies LXC of a new size, and LXC
//! resizes the guest's terminal.

mod detach;

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use basalt_driver::{Error, ExecRequest, GuestAccess, GuestIo, GuestProcess};
use basalt_model::InstanceId;
use basalt_runtime::{Invocation, Task, block_in_place, fs, spawn};
use nix::sys::termios::{OutputFlags, SetArg, cfmakeraw, tcgetattr, tcsetattr};
use rustix::process::Signal;
use tokio::sync::watch;

use crate::blocking::poll_in_place;
use crate::driver::{LxcDriver, step_error};
use crate::process::{PidFd, Process};
use crate::sealed::{SealedCopy, lacks_host_root};
use crate::seccomp;
use detach::detach_after_exit;

/// Time that LXC's program (`lxc-attach` or `lxc-console`) may take to start the process inside the guest.
const ENTER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Size in bytes above which `attach.log`, the log of `lxc-attach`, is emptied. It grows with each failed command.
const MAX_ATTACH_LOG_BYTES: u64 = 256 * 1024;
/// Columns and rows of the terminal for the console.
const CONSOLE_SIZE: (u16, u16) = (80, 24);
/// Default working directory of root.
const ROOT_HOME: &str = "/root";
/// Changes the working directory, which LXC cannot do, and then executes the command.
const CHDIR_AND_EXEC_SCRIPT: &str = r#"cd -- "$1" && shift && exec "$@""#;

#[async_trait]
impl GuestAccess for LxcDriver {
    async fn exec(&self, id: InstanceId, request: ExecRequest) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        let (io, mut process) = poll_in_place(self.spawn_attach(id, &request)).await?;
        let needs_guest_process = true;
        process.wait_until_started(needs_guest_process).await.map_err(step_error(id, "enter"))?;
        process.spawn_detacher().map_err(step_error(id, "watch"))?;
        Ok((io, Box::new(process)))
    }

    async fn console(&self, id: InstanceId) -> Result<(GuestIo, Box<dyn GuestProcess>), Error> {
        self.require_running(id).await?;
        let (io, stdio) = open_terminal_or_pipes(Some(CONSOLE_SIZE)).map_err(step_error(id, "make a terminal"))?;
        let invocation = Invocation::new("setsid")
            .args(["--ctty", "--wait"])
            .arg(self.programs.lxc_console.to_string_lossy())
            .args(self.container_args(id))
            // `-t 0` selects the console instead of a tty, and `-e -1` disables the escape key. To detach, the caller
            // closes the host's end of the terminal.
            .args(["-t", "0", "-e", "-1", "-q"]);
        let mut process = self.spawn_lxc_program(id, invocation, &io, stdio).await?;
        let needs_guest_process = false;
        process.wait_until_started(needs_guest_process).await.map_err(step_error(id, "attach to the console"))?;
        Ok((io, Box::new(process)))
    }

    async fn console_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        self.read_logs(id, &["console.log.1", "console.log"])
    }

    async fn clear_console_log(&self, id: InstanceId) -> Result<(), Error> {
        let directory = self.directory(id);
        if directory.read_stamp().map_err(step_error(id, "read the record"))?.is_none() {
            return Err(Error::NotFound { id });
        }
        // Clear `console.log.1`, the older part of the rotated log, first. Output that is printed meanwhile may
        // survive, but cleared output must not come back.
        for name in ["console.log.1", "console.log"] {
            // Truncate the file instead of removing it, because LXC keeps it open and appends to it.
            match block_in_place(|| std::fs::OpenOptions::new().write(true).truncate(true).open(directory.file(name))) {
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(step_error(id, "clear the log")(error)),
            }
        }
        Ok(())
    }

    async fn engine_log(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        self.read_logs(id, &["lxc.log", "attach.log"])
    }
}

impl LxcDriver {
    fn container_args(&self, id: InstanceId) -> [String; 4] {
        ["-P".to_owned(), self.lxc_path.to_string_lossy().into_owned(), "-n".to_owned(), id.to_string()]
    }

    fn read_logs(&self, id: InstanceId, names: &[&str]) -> Result<Vec<u8>, Error> {
        let directory = self.directory(id);
        if directory.read_stamp().map_err(step_error(id, "read the record"))?.is_none() {
            return Err(Error::NotFound { id });
        }
        let mut logs = Vec::new();
        for name in names {
            match fs::read(directory.file(name)) {
                Ok(bytes) => logs.extend(bytes),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(step_error(id, "read the log")(error)),
            }
        }
        Ok(logs)
    }

    /// Starts `lxc-attach` for a command.
    async fn spawn_attach(&self, id: InstanceId, request: &ExecRequest) -> Result<(GuestIo, LxcProcess), Error> {
        self.require_unfrozen(id).await?;
        let sealed_copy = self.sealed_attach(id).await;
        let invocation = self.attach_command(
            id,
            request,
            sealed_copy.as_ref().map_or(&self.programs.lxc_attach, |sealed_copy| &sealed_copy.path),
        )?;
        let (io, stdio) =
            open_terminal_or_pipes(request.terminal).map_err(step_error(id, "create a terminal or pipes"))?;
        let mut process = self.spawn_lxc_program(id, invocation, &io, stdio).await?;
        process._sealed_copy = sealed_copy;
        Ok((io, process))
    }

    /// Returns the sealed (immutable) in-memory copy of `lxc-attach`, which a guest cannot overwrite. `None` if the
    /// guest's id map includes the host's root user, as in a privileged container, or if there is no such copy.
    async fn sealed_attach(&self, id: InstanceId) -> Option<Arc<SealedCopy>> {
        fs::read_to_string(self.directory(id).file("config")).ok().filter(|config| lacks_host_root(config))?;
        self.sealed_attach_cache.get_or_create(&self.programs.lxc_attach, &*self.runner).await
    }

    fn attach_command(&self, id: InstanceId, request: &ExecRequest, program: &Path) -> Result<Invocation, Error> {
        block_in_place(|| {
            if request.command.first().is_none_or(String::is_empty) {
                return Err(Error::Unsupported("the command is empty".into()));
            }
            let log = self.directory(id).file("attach.log");
            if std::fs::metadata(&log).is_ok_and(|meta| meta.len() > MAX_ATTACH_LOG_BYTES) {
                std::fs::File::create(&log).map_err(step_error(id, "empty the log"))?;
            }
            // This runs `program`, through `setarch` if the guest's seccomp profile requires that.
            let attach_invocation = seccomp::lxc_command(&self.directory(id), program);
            let mut invocation = match request.terminal {
                // LXC copies only to and from its controlling terminal. `setsid --ctty` makes the host terminal the
                // controlling one.
                Some(_) => Invocation::new("setsid").args(["--ctty", "--wait"]).args(attach_invocation.argv()),
                None => attach_invocation,
            };
            // The process starts in the working directory of `lxc-attach`, if the guest has a directory of that name.
            invocation = invocation.directory(match request.cwd {
                None if request.uid == 0 && Path::new(ROOT_HOME).is_dir() => ROOT_HOME,
                None | Some(_) => "/",
            });
            invocation = invocation.args(self.container_args(id)).args(["-q", "-o"]).arg(log.to_string_lossy());
            invocation = invocation.args(["-l", "ERROR", "--clear-env"]);
            invocation =
                invocation.args(["-u".to_owned(), request.uid.to_string(), "-g".to_owned(), request.gid.to_string()]);
            for (key, value) in &request.environment {
                if key.is_empty() || key.contains('=') {
                    return Err(Error::Unsupported(format!("{key:?} is not a valid variable name")));
                }
                invocation = invocation.args(["-v".to_owned(), format!("{key}={value}")]);
            }
            invocation = invocation.arg("--");
            if let Some(cwd) = request.cwd.as_deref().filter(|cwd| !matches!(*cwd, "" | "/")) {
                invocation = invocation.args(["/bin/sh", "-c", CHDIR_AND_EXEC_SCRIPT, "sh", cwd]);
            }
            Ok(invocation.args(request.command.iter().cloned()))
        })
    }

    /// Starts one of LXC's programs.
    async fn spawn_lxc_program(
        &self,
        id: InstanceId,
        invocation: Invocation,
        io: &GuestIo,
        stdio: [OwnedFd; 3],
    ) -> Result<LxcProcess, Error> {
        let attach_error = |error: basalt_runtime::ExecError| Error::StepFailed {
            id,
            action: "attach",
            detail: error.to_string(),
            source: Some(Box::new(error)),
        };
        let terminal = match io {
            GuestIo::Terminal(master) => Some(master.try_clone().map_err(step_error(id, "duplicate the terminal"))?),
            GuestIo::Pipes { .. } => None,
        };
        let child_handle = self.runner.attach(invocation, stdio).await.map_err(attach_error)?;
        let pid = child_handle.pid().unsigned_abs();
        let child = Process::find(pid);
        let (sender, code) = watch::channel(None);
        let waiter = spawn("lxc attach", async move {
            let code = match child_handle.wait().await {
                Ok(status) => Ok(exit_code(status)),
                Err(error) => Err(error.to_string()),
            };
            sender.send_replace(Some(code));
        });
        Ok(LxcProcess {
            id,
            child_pid: pid,
            child,
            lxc_program: None,
            guest_process: None,
            terminal,
            exit_code: code,
            _sealed_copy: None,
            _detacher: None,
            _waiter: waiter,
        })
    }
}

fn exit_code(status: std::process::ExitStatus) -> i32 {
    use std::os::unix::process::ExitStatusExt;
    status.code().or(status.signal().map(|signal| 128 + signal)).unwrap_or(-1)
}

/// A process in the guest, and the LXC program that is its parent.
#[derive(Debug)]
struct LxcProcess {
    id: InstanceId,
    /// The agent's child process; `None` if it ended at once.
    child: Option<Process>,
    child_pid: u32,
    /// The process of `lxc-attach` or `lxc-console`. With pipes, this is `child` itself. With a terminal, `child` is
    /// `setsid`, and this is the child of `setsid`.
    lxc_program: Option<(Process, PidFd)>,
    guest_process: Option<(Process, PidFd)>,
    terminal: Option<OwnedFd>,
    exit_code: watch::Receiver<Option<Result<i32, String>>>,
    /// The sealed copy of `lxc-attach`, kept open for `setsid` and `setarch`, which run it by its path.
    _sealed_copy: Option<Arc<SealedCopy>>,
    /// Terminates LXC's program soon after the process in the guest exits.
    _detacher: Option<Task<()>>,
    /// Kills `child` and its process group when dropped.
    _waiter: Task<()>,
}

impl LxcProcess {
    /// Waits until LXC's program runs and, with `needs_guest_process`, until its child in the guest has executed the
    /// command. Also returns if LXC's program has ended.
    async fn wait_until_started(&mut self, needs_guest_process: bool) -> io::Result<()> {
        let Some(child) = self.child else { return Ok(()) };
        let deadline = Instant::now() + ENTER_TIMEOUT;
        let mut is_ready = false;
        loop {
            // Sleep before the first check too, because LXC needs longer than one interval to start. The sleep ends
            // early if LXC's program exits.
            let _ = tokio::time::timeout(POLL_INTERVAL, self.exit_code.wait_for(Option::is_some)).await;
            if self.exit_code.borrow().is_some() {
                return Ok(());
            }
            if self.lxc_program.is_none() {
                self.lxc_program =
                    if self.terminal.is_some() { open_child(child, |_| true)? } else { with_pidfd(child)? };
            }
            let has_timed_out = Instant::now() > deadline;
            if let Some((lxc_program, _)) = &self.lxc_program {
                if needs_guest_process && self.guest_process.is_none() {
                    let is_inside = |child: &Process| child.pid_namespace_depth() > lxc_program.pid_namespace_depth();
                    self.guest_process = open_child(*lxc_program, is_inside)?;
                }
                // A short-lived process can end between two polls. LXC's program then keeps running while background
                // jobs hold the terminal, so a zombie child in the guest's pid namespace also proves the start.
                let has_started = !needs_guest_process
                    || self.guest_process.is_some()
                    || self.terminal.is_some() && lxc_program.has_namespaced_zombie_child();
                // Switch to raw mode as early as possible: earlier output gets extra carriage returns.
                is_ready = is_ready || has_started && self.try_make_raw()?;
                // Wait until the process has called `execve`. If the caller killed it with a signal before that, LXC
                // would exit with 1 instead of reporting the signal. The wait is limited, because the guest may be
                // frozen.
                let awaits_exec = !has_timed_out
                    && self.guest_process.as_ref().is_some_and(|(guest_process, _)| guest_process.is_before_exec());
                if is_ready && !awaits_exec {
                    return Ok(());
                }
            }
            if has_timed_out {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the engine did not start the process in time"));
            }
        }
    }

    /// With a terminal, terminates LXC's program soon after the process exits, even if background jobs still run.
    fn spawn_detacher(&mut self) -> io::Result<()> {
        let (Some((lxc_program, _)), Some(terminal)) = (&self.lxc_program, &self.terminal) else { return Ok(()) };
        let guest_process = self.guest_process.as_ref().map(|(guest_process, _)| *guest_process);
        let id = self.id;
        let detachment = detach_after_exit(guest_process, *lxc_program, terminal.try_clone()?);
        self._detacher = Some(spawn("lxc detach", async move {
            if let Err(error) = detachment.await {
                tracing::warn!(instance = %id, %error, "cannot detach from the terminal of a process that has ended");
            }
        }));
        Ok(())
    }

    /// LXC makes the host terminal almost raw, but enables output processing, which adds a carriage return to each
    /// line. Once LXC has done so, this disables output processing again. Returns whether the terminal is ready.
    fn try_make_raw(&self) -> io::Result<bool> {
        let Some(terminal) = &self.terminal else { return Ok(true) };
        let mut settings = tcgetattr(terminal)?;
        if !settings.output_flags.contains(OutputFlags::OPOST) {
            return Ok(false);
        }
        cfmakeraw(&mut settings);
        tcsetattr(terminal, SetArg::TCSANOW, &settings)?;
        Ok(true)
    }
}

/// Returns the first child that satisfies `predicate`, with a handle for it.
fn open_child(parent: Process, predicate: impl Fn(&Process) -> bool) -> io::Result<Option<(Process, PidFd)>> {
    let children = parent.children();
    // Most polls find no child, and need not wake another thread.
    if children.is_empty() {
        return Ok(None);
    }
    block_in_place(|| {
        let child = children.into_iter().filter_map(Process::find).find(predicate);
        child.map_or(Ok(None), with_pidfd)
    })
}

fn with_pidfd(process: Process) -> io::Result<Option<(Process, PidFd)>> {
    Ok(process.open()?.map(|handle| (process, handle)))
}

#[async_trait]
impl GuestProcess for LxcProcess {
    fn signal(&self, signal: i32) -> Result<(), Error> {
        let named_signal = Signal::from_named_raw(signal);
        let signal = named_signal.ok_or_else(|| Error::Unsupported(format!("signal {signal} cannot be sent")))?;
        // `guest_process` is `None` if the process has ended before it was found, so there is nothing to signal.
        self.guest_process
            .as_ref()
            .map_or(Ok(()), |(_, handle)| handle.signal(signal))
            .map_err(step_error(self.id, "signal"))
    }

    fn resize(&self, columns: u16, rows: u16) -> Result<(), Error> {
        let Some(terminal) = &self.terminal else { return Ok(()) };
        let size = rustix::termios::Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        let result = rustix::termios::tcsetwinsize(terminal.as_fd(), size);
        result.map_err(io::Error::from).map_err(step_error(self.id, "resize"))
    }

    async fn wait(&mut self) -> Result<i32, Error> {
        let lost_task_message = || "the task waiting for it was lost".to_owned();
        let code = self.exit_code.wait_for(Option::is_some).await.ok().and_then(|code| code.clone());
        code.unwrap_or_else(|| Err(lost_task_message())).map_err(|detail| Error::StepFailed {
            id: self.id,
            action: "wait for a process",
            detail,
            source: None,
        })
    }
}

impl Drop for LxcProcess {
    fn drop(&mut self) {
        if self.exit_code.borrow().is_some() {
            return;
        }
        if let Some((guest_process, _)) = &self.guest_process
            && guest_process.is_alive()
            && let Some(group) =
                guest_process.process_group_id().filter(|group| *group == guest_process.pid || *group == self.child_pid)
        {
            // With a terminal, the process leads its own group; with pipes, it is in the group of `child`. Kill the
            // group here, because the waiter task cannot find it once `child` is dead.
            let group = i32::try_from(group).ok().and_then(rustix::process::Pid::from_raw);
            if let Some(Err(error)) = group.map(|group| rustix::process::kill_process_group(group, Signal::KILL)) {
                tracing::debug!(instance = %self.id, %error, "cannot kill the process group");
            }
        }
        for (_, handle) in self.guest_process.iter().chain(&self.lxc_program) {
            if let Err(error) = handle.signal(Signal::KILL) {
                tracing::warn!(instance = %self.id, %error, "cannot kill an abandoned process");
            }
        }
    }
}

/// Opens a terminal of `terminal_size` (columns and rows), or pipes if that is `None`. Returns the host's ends, and the
/// standard input, output and error for the process.
fn open_terminal_or_pipes(terminal_size: Option<(u16, u16)>) -> io::Result<(GuestIo, [OwnedFd; 3])> {
    if let Some((columns, rows)) = terminal_size {
        let (master, slave) = basalt_driver::terminal::open(columns, rows)?;
        let mut raw_settings = tcgetattr(&slave)?;
        cfmakeraw(&mut raw_settings);
        tcsetattr(&slave, SetArg::TCSANOW, &raw_settings)?;
        let stdio = [slave.try_clone()?, slave.try_clone()?, slave];
        return Ok((GuestIo::Terminal(master), stdio));
    }
    let (stdin, host_stdin) = io::pipe()?;
    let (host_stdout, stdout) = io::pipe()?;
    let (host_stderr, stderr) = io::pipe()?;
    let io = GuestIo::Pipes { stdin: host_stdin.into(), stdout: host_stdout.into(), stderr: host_stderr.into() };
    Ok((io, [stdin.into(), stdout.into(), stderr.into()]))
}
