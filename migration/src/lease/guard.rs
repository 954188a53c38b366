//! The lease guard: a process that kills guests when this member's lease ends, even if the agent hangs or is gone. The
//! agent sends it orders, each of which lists the guests and the time at which they must be killed.
//!
//! ```text
//!  agent --one order a second--> guard
//!  next agent --starts--> a new guard, which kills the previous guard
//! ```
//! **Invariant.** The guard does not query LXC or QEMU before it kills. An unresponsive hypervisor would keep all
//! guests alive, and queries would interfere with the agent's operations.
//!
//! **Failure.** If the guard is killed, the agent starts another one within a second. If both are killed, the next
//! agent lets the guests run for a few seconds, in which it has to get a new lease. An agent that stops cleanly kills
//! its guard, once the cluster has recorded that no member may take over its instances.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use basalt_driver::host::process::Process;
use basalt_driver::{Drivers, Error};
use basalt_model::instance::StopMode;
use basalt_model::{InstanceId, PoolName, VolumeId};
use basalt_runtime::{CommandRunner, HostRunner, Invocation, fs, host_info, spawn_blocking};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep, timeout};

/// The first argument that makes `basaltd` run as the lease guard.
pub const COMMAND: &str = "guard";

/// Name of the file in the state directory that identifies the guard process.
const PROCESS_RECORD_FILE: &str = "guard.json";
/// The line that the guard prints once it has its first order.
const READY_LINE: &str = "ready\n";
/// How often the guard checks the deadline.
const TICK: Duration = Duration::from_millis(200);
/// How long to wait for a newer order before guests are killed.
const NEWER_ORDER_WAIT: Duration = Duration::from_millis(20);
/// How long an order may take to arrive.
const ORDER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit of one attempt to kill a guest.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
/// Initial interval between attempts to kill the guests. It then grows.
const KILL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the guard keeps killing guests after the agent is gone: a guest that was starting may appear late.
const ORPHAN_KILL_PERIOD: Duration = Duration::from_secs(60);

/// The settings that the guard process needs to find the guests.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Settings {
    pub state_dir: PathBuf,
    pub cgroup_prefix: String,
    /// The `engine` setting of the agent's configuration.
    pub engine: String,
}

/// The agent's orders, one JSON object per line.
type Orders = Lines<BufReader<pipe::Receiver>>;

/// One message of the agent. It replaces the previous one.
#[derive(Debug, Serialize, Deserialize)]
struct Order {
    /// Host uptime at which the guests are killed, in milliseconds.
    #[serde(rename = "kill_at")]
    kill_at_uptime_ms: u64,
    guests: BTreeSet<InstanceId>,
    #[serde(rename = "locked")]
    locked_volumes: LockedSharedVolumes,
}

/// The guests' volumes in shared pools that are directories. Each volume is exported as a local device by a process
/// that holds a file lock on it. These processes outlive the guests, and their locks would prevent a failover.
pub(crate) type LockedSharedVolumes = BTreeSet<(PoolName, VolumeId)>;

/// The agent's handle to the guard process.
#[derive(Debug)]
pub struct Guard {
    settings: Settings,
    runner: Arc<dyn CommandRunner>,
    orders: tokio::sync::Mutex<Option<pipe::Sender>>,
}

impl Guard {
    /// Creates the handle. The guard process is not started until there is a guest to guard.
    pub fn new(settings: Settings, runner: Arc<dyn CommandRunner>) -> Self {
        Guard { settings, runner, orders: tokio::sync::Mutex::default() }
    }

    /// Returns the state of the guard process that this agent or an earlier one started.
    pub(crate) async fn process_state(&self) -> GuardState {
        process_state(&self.settings.state_dir).await
    }

    /// Sends the guard the deadline for these guests, and starts the guard if necessary. `kill_at` is a host uptime. If
    /// `guests` is empty, the guard exits.
    pub(crate) async fn send_order(
        &self,
        kill_at: Duration,
        guests: &BTreeSet<InstanceId>,
        locked_volumes: &LockedSharedVolumes,
    ) -> io::Result<()> {
        let kill_at = u64::try_from(kill_at.as_millis()).unwrap_or(u64::MAX);
        let mut order = serde_json::to_vec(&Order {
            kill_at_uptime_ms: kill_at,
            guests: guests.clone(),
            locked_volumes: locked_volumes.clone(),
        })?;
        order.push(b'\n');
        let mut orders = self.orders.lock().await;
        if let Some(sender) = &mut *orders
            && matches!(timeout(ORDER_TIMEOUT, sender.write_all(&order)).await, Ok(Ok(())))
        {
            return Ok(());
        }
        *orders = None;
        if guests.is_empty() {
            return dismiss(&self.settings.state_dir).await;
        }
        *orders = Some(self.start(&order).await?);
        Ok(())
    }

    async fn start(&self, order: &[u8]) -> io::Result<pipe::Sender> {
        let log = self.settings.state_dir.join("guard.log");
        let log = tokio::fs::File::options().create(true).append(true).open(log).await?.into_std().await;
        let (reader, writer) = io::pipe()?;
        let (stdout_reader, stdout_writer) = io::pipe()?;
        // This path leads to the running executable, even if an upgrade has replaced its file.
        let program = format!("/proc/{}/exe", std::process::id());
        let invocation = Invocation::new("setsid")
            .args(["--fork", &program, COMMAND, &serde_json::to_string(&self.settings)?])
            .directory("/");
        let spawn_result = self.runner.attach(invocation, [reader.into(), stdout_writer.into(), log.into()]).await;
        spawn_result.map_err(io::Error::other)?.wait().await.map_err(io::Error::other)?;
        let mut sender = pipe::Sender::from_owned_fd(writer.into())?;
        sender.write_all(order).await?;
        let mut stdout_reader = BufReader::new(pipe::Receiver::from_owned_fd(stdout_reader.into())?).lines();
        match timeout(ORDER_TIMEOUT, stdout_reader.next_line()).await?? {
            Some(line) if line == READY_LINE.trim_end() => Ok(sender),
            Some(_) | None => {
                Err(io::Error::other("its process exited immediately: see guard.log in the state directory"))
            }
        }
    }
}

/// State of the guard process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GuardState {
    Alive,
    /// The guard has exited unexpectedly, and the cluster may still rely on it.
    Dead,
    /// No guard was started, or an agent has stopped it on purpose.
    Dismissed,
}

/// Returns the state of the guard process that belongs to this state directory.
pub async fn process_state(state_dir: &Path) -> GuardState {
    let record = state_dir.join(PROCESS_RECORD_FILE);
    let lookup = spawn_blocking("find the guard", move || match read_process_record(&record) {
        Some(process) if process.is_alive() => GuardState::Alive,
        Some(_) => GuardState::Dead,
        None => GuardState::Dismissed,
    });
    lookup.await.unwrap_or(GuardState::Dead)
}

/// Kills the guard process. Used when no other member may take over this member's instances any more, so that there is
/// no reason to kill their guests.
pub async fn dismiss(state_dir: &Path) -> io::Result<()> {
    let record = state_dir.join(PROCESS_RECORD_FILE);
    let kill_task = spawn_blocking("end the guard", move || {
        let Some(process) = read_process_record(&record) else { return Ok(()) };
        process.kill()?;
        std::fs::remove_file(record)
    });
    kill_task.await.map_err(io::Error::other)?
}

fn read_process_record(record: &Path) -> Option<Process> {
    serde_json::from_slice(&fs::read(record).ok()?).ok()
}

/// Main function of the guard process: executes the orders on stdin until there is nothing left to guard.
pub async fn run_guard(state_dir: &Path, drivers: &Drivers) -> io::Result<()> {
    let stdin = io::stdin().as_fd().try_clone_to_owned()?;
    let mut orders = BufReader::new(pipe::Receiver::from_owned_fd(stdin)?).lines();
    let Some(first_line) = orders.next_line().await? else { return Ok(()) };
    let order: Order = serde_json::from_str(&first_line)?;
    let record = state_dir.join(PROCESS_RECORD_FILE);
    if let Some(previous_guard) = read_process_record(&record) {
        previous_guard.kill()?;
    }
    let this_process =
        Process::find(std::process::id()).ok_or_else(|| io::Error::other("/proc does not show this process"))?;
    if let Err(error) = fs::replace_file_without_sync(&record, &serde_json::to_vec(&this_process)?, 0o644) {
        // The guard still works. The next agent cannot kill it, but it exits by itself.
        tracing::error!(%error, "cannot record this process");
    }
    io::stdout().write_all(READY_LINE.as_bytes())?;
    io::stdout().flush()?;
    execute(order, orders, drivers, state_dir).await
}

/// Kills the guests of the latest order once its deadline has passed. Returns when no guests are left to guard.
async fn execute(mut order: Order, mut orders: Orders, drivers: &Drivers, state_dir: &Path) -> io::Result<()> {
    // The guard is orphaned once the agent is gone, so that no further orders can arrive.
    let mut is_orphaned = false;
    // Once the deadline has passed: when the killing began, and which guests it covers.
    let mut killing: Option<(Instant, BTreeSet<InstanceId>)> = None;
    let mut next_attempt = Instant::now();
    while !order.guests.is_empty() {
        tokio::select! {
            line = orders.next_line(), if !is_orphaned => match line?.map(|line| serde_json::from_str(&line)) {
                Some(Ok(next_order)) => order = next_order,
                // An agent that is killed may leave a truncated order.
                Some(Err(_)) | None => is_orphaned = true,
            },
            () = sleep(TICK) => {}
        }
        if host_info::uptime().as_millis() < u128::from(order.kill_at_uptime_ms) {
            killing = None;
            continue;
        }
        // This process may have been suspended for a while, so check for a newer order first.
        if !is_orphaned
            && let Ok(Ok(Some(line))) = timeout(NEWER_ORDER_WAIT, orders.next_line()).await
            && let Ok(next_order) = serde_json::from_str(&line)
        {
            order = next_order;
            continue;
        }
        let killing_started_at = match &killing {
            Some((killing_started_at, guests)) if *guests == order.guests => *killing_started_at,
            Some(_) | None => {
                tracing::warn!("this member's lease has ended: killing the guests that others may take over");
                next_attempt = Instant::now();
                killing = Some((next_attempt, order.guests.clone()));
                next_attempt
            }
        };
        if is_orphaned && killing_started_at.elapsed() > ORPHAN_KILL_PERIOD {
            break;
        }
        if next_attempt <= Instant::now() {
            kill(drivers, &order.guests, KILL_TIMEOUT).await;
            end_exports(state_dir, &order.locked_volumes).await;
            // The interval is a tenth of the time since the first attempt, within fixed bounds.
            next_attempt =
                Instant::now() + (killing_started_at.elapsed() / 10).clamp(KILL_INTERVAL, KILL_INTERVAL * 10);
        }
    }
    Ok(())
}

/// Kills the guests concurrently, whether they run or not, and waits for at most `time_limit`. Each guest gets its own
/// thread, because a driver may block if the disk of the state directory hangs.
async fn kill(drivers: &Drivers, guests: &BTreeSet<InstanceId>, time_limit: Duration) {
    let driver_guest_pairs = drivers.all().flat_map(|driver| guests.iter().map(move |id| (Arc::clone(driver), *id)));
    let kill_attempts = driver_guest_pairs.map(|(driver, id)| async move {
        let runtime = tokio::runtime::Handle::current();
        let kill_task = spawn_blocking("kill a guest", move || {
            runtime.block_on(async {
                timeout(time_limit, driver.stop(id, StopMode { force: true, timeout_secs: None })).await
            })
        });
        match timeout(time_limit, kill_task).await {
            Ok(Ok(Ok(Ok(()) | Err(Error::NotFound { .. })))) => {}
            Ok(Ok(Ok(Err(error)))) => tracing::error!(instance = %id, %error, "cannot kill the guest; trying again"),
            _ => tracing::error!(instance = %id, "killing the guest is taking too long; trying again"),
        }
    });
    join_all(kill_attempts).await;
}

/// Stops the processes that export the shared volumes, which releases their file locks.
async fn end_exports(state_dir: &Path, locked_volumes: &LockedSharedVolumes) {
    let attempts = locked_volumes.iter().map(|(pool, id)| async move {
        if let Err(error) = basalt_pools::end_export(&HostRunner, state_dir, pool, *id).await {
            tracing::error!(volume = %id, %error, "cannot end the export of a shared volume; trying again");
        }
    });
    join_all(attempts).await;
}

#[cfg(test)]
mod tests;
