//! Stops containers: sends the signal that their init understands, then waits until the monitor, LXC's supervising
//! process, has cleaned up.

use std::io;
use std::time::{Duration, Instant};

use basalt_driver::Error;
use basalt_driver::host::interface_exists;
use basalt_model::InstanceId;
use basalt_runtime::Invocation;
use rustix::process::Signal;

use super::{LxcDriver, step_error};
use crate::init::Init;
use crate::process::Process;

/// How long a monitor may take to clean up after its guest.
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a killed process may take to end.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long an init may take from its start until it handles signals.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl LxcDriver {
    /// Asks the guest to shut down, and waits until its init has exited. Cancel-safe.
    pub(super) async fn shut_down_cleanly(&self, id: InstanceId, init: Process) -> Result<(), Error> {
        let kind = wait_for_handlers(init).await;
        match kind {
            // systemd needs a real-time signal; `lxc-stop` sends the signal that the container's LXC config names.
            Some(Init::Systemd) => {
                let invocation = Invocation::new(self.programs.lxc_stop.to_string_lossy())
                    .args([
                        "-P".to_owned(),
                        self.lxc_path.to_string_lossy().into_owned(),
                        "-n".to_owned(),
                        id.to_string(),
                    ])
                    .args(["--nowait", "--nokill"]);
                if let Err(error) = self.runner.run(invocation).await {
                    // The guest may have ended meanwhile; if not, the stop times out.
                    tracing::warn!(instance = %id, %error, "lxc-stop failed");
                }
            }
            Some(Init::Busybox) => self.signal_init(id, init, Signal::USR2)?,
            Some(Init::Other) => self.signal_init(id, init, generic_stop_signal(init))?,
            None => return Ok(()),
        }
        init.wait_for_exit().await.map_err(step_error(id, "stop"))
    }

    fn signal_init(&self, id: InstanceId, init: Process, signal: Signal) -> Result<(), Error> {
        let handle = init.open().map_err(step_error(id, "stop"))?;
        handle.map_or(Ok(()), |handle| handle.signal(signal)).map_err(step_error(id, "stop"))
    }
}

fn signal_mask_bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

/// Returns the stop signal for an unknown init. That is SIGPWR, unless the init handles SIGTERM but not SIGPWR, which
/// is typical of an application that runs as PID 1. Such an init gets SIGTERM.
fn generic_stop_signal(init: Process) -> Signal {
    let handled_signals = init.handled_signals();
    if handled_signals & signal_mask_bit(nix::libc::SIGPWR) == 0
        && handled_signals & signal_mask_bit(nix::libc::SIGTERM) != 0
    {
        Signal::TERM
    } else {
        Signal::POWER
    }
}

/// Waits until the init handles its stop signal, for at most `HANDLER_TIMEOUT`: the kernel drops signals that an init
/// does not handle, and a new init handles none yet. Returns the kind of init, or `None` if it has ended.
async fn wait_for_handlers(init: Process) -> Option<Init> {
    let deadline = Instant::now() + HANDLER_TIMEOUT;
    loop {
        if !init.is_alive() {
            return None;
        }
        let program = init.program_name().unwrap_or_default();
        let kind = Init::from_program_name(&program);
        // Until the process has executed the init program, it is a fork of `lxc-start`, whose handlers do not count.
        let is_ready = !program.starts_with("lxc-start") && init.handled_signals() & stop_signal_mask(kind) != 0;
        if is_ready || Instant::now() > deadline {
            return Some(kind);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the signals that show that an init is ready for its stop signal: it is ready once it handles any of them.
fn stop_signal_mask(kind: Init) -> u64 {
    match kind {
        // SIGRTMIN+3, which systemd blocks in order to read it from a signalfd.
        Init::Systemd => signal_mask_bit(37),
        // The kernel does not show that Busybox waits for its stop signal, SIGUSR2. But Busybox installs a handler for
        // SIGTSTP at the time when it begins to wait, and that handler is visible.
        Init::Busybox => signal_mask_bit(nix::libc::SIGTSTP) | signal_mask_bit(nix::libc::SIGUSR2),
        Init::Other => signal_mask_bit(nix::libc::SIGPWR) | signal_mask_bit(nix::libc::SIGTERM),
    }
}

/// Waits for a killed init to end.
pub(super) async fn wait_for_init_exit(init: Process) -> io::Result<()> {
    if init.wait_for_exit_within(KILL_TIMEOUT).await? {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, format!("init {} did not exit: it is stuck in the kernel", init.pid)))
}

/// Waits for the monitor of an ended guest, and kills it if it hangs.
pub(super) async fn await_or_kill_monitor(monitor: Process) -> io::Result<()> {
    if monitor.wait_for_exit_within(CLEAN_UP_TIMEOUT).await? {
        return Ok(());
    }
    tracing::warn!(pid = monitor.pid, "the monitor of an exited guest is hung; killing it");
    monitor.kill()?;
    if monitor.wait_for_exit_within(KILL_TIMEOUT).await? {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, format!("monitor {} did not exit", monitor.pid)))
}

/// Waits until the host ends of a guest's interfaces are gone: the kernel removes them some time after the guest.
pub(super) async fn wait_for_links_gone(names: &[String]) -> io::Result<()> {
    let deadline = Instant::now() + CLEAN_UP_TIMEOUT;
    while let Some(name) = names.iter().find(|name| interface_exists(name)) {
        if Instant::now() > deadline {
            return Err(io::Error::new(io::ErrorKind::TimedOut, format!("interface {name} is still there")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
