//! A process that kills guests when this member's lease ends, even if the agent hangs or is gone.
//!
//! ```text
//!  agent --one order a second--> guard       until when which guests may run
//!  next agent --starts--> its own guard      it ends the former one
//! ```
//! **Invariant.** The guard does not query any engine before it kills. An unresponsive engine would keep all guests
//! alive, and queries would interfere with the agent's operations.
//!
//! **Failure.** If the guard is killed, the agent starts another one within a second. If both are killed, the next agent gives
//! the guests a few seconds in which it has to get a new lease. An agent that stops cleanly ends its guard, once the cluster
//! knows that nobody may take over.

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

/// First argument of the process.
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
/// Time limit of one attempt to kill a guest, and the initial interval between attempts, which then grows.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);
const KILL_INTERVAL: Duration = Duration::from_secs(1);
/// How long the guard keeps killing guests after the agent is gone: a guest that was starting may appear late.
const ORPHAN_KILL_PERIOD: Duration = Duration::from_secs(60);

/// What the process needs to find the guests.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Settings {
    pub state_dir: PathBuf,
    pub cgroup_prefix: String,
    /// As in the configuration.
    pub engine: String,
}

/// The agent's orders, one JSON object per line.
type Orders = Lines<BufReader<pipe::Receiver>>;

#[derive(Debug, Serialize, Deserialize)]
struct Order {
    /// Host uptime at which the guests are killed, in milliseconds.
    kill_at: u64,
    guests: BTreeSet<InstanceId>,
    locked: LockedSharedVolumes,
}

/// The guests' volumes in shared directories. The processes that export them outlive the guests, and their locks would
/// prevent a failover.
pub(crate) type LockedSharedVolumes = BTreeSet<(PoolName, VolumeId)>;

/// The agent's handle to the guard process.
#[derive(Debug)]
pub struct Guard {
    settings: Settings,
    runner: Arc<dyn CommandRunner>,
    orders: tokio::sync::Mutex<Option<pipe::Sender>>,
}

impl Guard {
    /// The process is not started until there is a guest to guard.
    pub fn new(settings: Settings, runner: Arc<dyn CommandRunner>) -> Self {
        Guard { settings, runner, orders: tokio::sync::Mutex::default() }
    }

    /// Returns the state of the guard process that this agent or an earlier one started.
    pub(crate) async fn presence(&self) -> Presence {
        presence(&self.settings.state_dir).await
    }

    /// Sends the guard the deadline for these guests, and starts it if necessary. Without guests, the guard exits.
    pub(crate) async fn send_order(
        &self,
        kill_at: Duration,
        guests: &BTreeSet<InstanceId>,
        locked: &LockedSharedVolumes,
    ) -> io::Result<()> {
        let kill_at = u64::try_from(kill_at.as_millis()).unwrap_or(u64::MAX);
        let mut order = serde_json::to_vec(&Order { kill_at, guests: guests.clone(), locked: locked.clone() })?;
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
        // The program that runs now, even if an upgrade has replaced its file.
        let program = format!("/proc/{}/exe", std::process::id());
        let invocation = Invocation::new("setsid")
            .args(["--fork", &program, COMMAND, &serde_json::to_string(&self.settings)?])
            .directory("/");
        let started = self.runner.attach(invocation, [reader.into(), stdout_writer.into(), log.into()]).await;
        started.map_err(io::Error::other)?.wait().await.map_err(io::Error::other)?;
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
pub enum Presence {
    Alive,
    /// It has ended unexpectedly, and the cluster may still rely on it.
    Dead,
    /// There was none, or an agent has ended it.
    Dismissed,
}

/// Returns the state of the guard process that belongs to this state directory.
pub async fn presence(state_dir: &Path) -> Presence {
    let record = state_dir.join(PROCESS_RECORD_FILE);
    let found = spawn_blocking("find the guard", move || match read(&record) {
        Some(process) if process.is_alive() => Presence::Alive,
        Some(_) => Presence::Dead,
        None => Presence::Dismissed,
    });
    found.await.unwrap_or(Presence::Dead)
}

/// Kills the guard process, which would otherwise kill guests that no member takes over any more.
pub async fn dismiss(state_dir: &Path) -> io::Result<()> {
    let record = state_dir.join(PROCESS_RECORD_FILE);
    let ended = spawn_blocking("end the guard", move || {
        let Some(process) = read(&record) else { return Ok(()) };
        process.kill()?;
        std::fs::remove_file(record)
    });
    ended.await.map_err(io::Error::other)?
}

fn read(record: &Path) -> Option<Process> {
    serde_json::from_slice(&fs::read(record).ok()?).ok()
}

/// Main function of the guard process: executes the orders on stdin until there is nothing left to guard.
pub async fn watch(state_dir: &Path, drivers: &Drivers) -> io::Result<()> {
    let stdin = io::stdin().as_fd().try_clone_to_owned()?;
    let mut orders = BufReader::new(pipe::Receiver::from_owned_fd(stdin)?).lines();
    let Some(first) = orders.next_line().await? else { return Ok(()) };
    let order: Order = serde_json::from_str(&first)?;
    let record = state_dir.join(PROCESS_RECORD_FILE);
    if let Some(former) = read(&record) {
        former.kill()?;
    }
    let me = Process::find(std::process::id()).ok_or_else(|| io::Error::other("/proc does not show this process"))?;
    if let Err(error) = fs::replace_file_without_sync(&record, &serde_json::to_vec(&me)?, 0o644) {
        // The guard still works. The next agent cannot kill it, but it exits by itself.
        tracing::error!(%error, "cannot record this process");
    }
    io::stdout().write_all(READY_LINE.as_bytes())?;
    io::stdout().flush()?;
    execute(order, orders, drivers, state_dir).await
}

/// Kills the guests of the latest order once its deadline has passed. Returns when no guests are left to guard.
async fn execute(mut order: Order, mut orders: Orders, drivers: &Drivers, state_dir: &Path) -> io::Result<()> {
    let mut is_orphaned = false;
    // When the killing of which guests began, and when the next attempt is due.
    let mut expired: Option<(Instant, BTreeSet<InstanceId>)> = None;
    let mut next_attempt = Instant::now();
    while !order.guests.is_empty() {
        tokio::select! {
            line = orders.next_line(), if !is_orphaned => match line?.map(|line| serde_json::from_str(&line)) {
                Some(Ok(next)) => order = next,
                // An agent that is killed may leave a part of an order.
                Some(Err(_)) | None => is_orphaned = true,
            },
            () = sleep(TICK) => {}
        }
        if host_info::uptime().as_millis() < u128::from(order.kill_at) {
            expired = None;
            continue;
        }
        // This process may have been stopped for a while: there may be newer orders.
        if !is_orphaned
            && let Ok(Ok(Some(line))) = timeout(NEWER_ORDER_WAIT, orders.next_line()).await
            && let Ok(next) = serde_json::from_str(&line)
        {
            order = next;
            continue;
        }
        let since = match &expired {
            Some((since, guests)) if *guests == order.guests => *since,
            Some(_) | None => {
                tracing::warn!("this member's lease has ended: killing the guests that others may take over");
                next_attempt = Instant::now();
                expired = Some((next_attempt, order.guests.clone()));
                next_attempt
            }
        };
        if is_orphaned && since.elapsed() > ORPHAN_KILL_PERIOD {
            break;
        }
        if next_attempt <= Instant::now() {
            kill(drivers, &order.guests, KILL_TIMEOUT).await;
            end_exports(state_dir, &order.locked).await;
            next_attempt = Instant::now() + (since.elapsed() / 10).clamp(KILL_INTERVAL, KILL_INTERVAL * 10);
        }
    }
    Ok(())
}

/// Kills the guests concurrently, whether they run or not, and waits for at most `limit`. Each guest gets its own
/// thread, because an engine may block on a hung state disk.
async fn kill(drivers: &Drivers, guests: &BTreeSet<InstanceId>, limit: Duration) {
    let all = drivers.all().flat_map(|driver| guests.iter().map(move |id| (Arc::clone(driver), *id)));
    let ends = all.map(|(driver, id)| async move {
        let runtime = tokio::runtime::Handle::current();
        let killed = spawn_blocking("kill a guest", move || {
            runtime
                .block_on(async { timeout(limit, driver.stop(id, StopMode { force: true, timeout_secs: None })).await })
        });
        match timeout(limit, killed).await {
            Ok(Ok(Ok(Ok(()) | Err(Error::NotFound { .. })))) => {}
            Ok(Ok(Ok(Err(error)))) => tracing::error!(instance = %id, %error, "cannot kill the guest; trying again"),
            _ => tracing::error!(instance = %id, "killing the guest is taking too long; trying again"),
        }
    });
    join_all(ends).await;
}

async fn end_exports(state_dir: &Path, locked: &LockedSharedVolumes) {
    let ends = locked.iter().map(|(pool, id)| async move {
        if let Err(error) = basalt_pools::end_export(&HostRunner, state_dir, pool, *id).await {
            tracing::error!(volume = %id, %error, "cannot end the export of a shared volume; trying again");
        }
    });
    join_all(ends).await;
}

#[cfg(test)]
mod tests;
