//! A process that kills guests when this member's lease ends, even if the agent hangs or is gone.
//!
//! ```text
//!  agent --one order a second--> guard       until when which guests may run
//!  next agent --starts--> its own guard      it ends the former one
//! ```
//! **Invariant.** The guard asks no engine for anything before it kills: one that does not answer would keep all guests alive,
//! and looking at the others would interfere with what the agent does to them.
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

/// Name of the file in the state directory that says which process is the guard.
const RECORD: &str = "guard.json";
/// What the process says once it has its first order.
const READY: &str = "ready\n";
/// How often the process looks at the time.
const TICK: Duration = Duration::from_millis(200);
/// How long to look for another order before guests are killed.
const GLANCE: Duration = Duration::from_millis(20);
/// How long an order may take to arrive.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long one attempt to kill a guest may take, and time between the first ones. Later ones are rarer.
const ATTEMPT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(1);
/// How long the process keeps killing guests without an agent: a guest that was starting comes up later.
const AFTERMATH: Duration = Duration::from_secs(60);

/// What the process needs to find the guests.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Settings {
    pub state_dir: PathBuf,
    pub cgroup_prefix: String,
    /// As in the configuration.
    pub engine: String,
}

/// Orders as they arrive, one a line.
type Orders = Lines<BufReader<pipe::Receiver>>;

#[derive(Debug, Serialize, Deserialize)]
struct Order {
    /// How long the host is up when the guests are killed, in milliseconds.
    kill_at: u64,
    guests: BTreeSet<InstanceId>,
    locked: Locked,
}

/// The guests' volumes in shared directories. The processes that export them outlive the guests, and their locks would
/// prevent a failover.
pub(crate) type Locked = BTreeSet<(PoolName, VolumeId)>;

/// The agent's side.
#[derive(Debug)]
pub struct Guard {
    settings: Settings,
    runner: Arc<dyn CommandRunner>,
    orders: tokio::sync::Mutex<Option<pipe::Sender>>,
}

impl Guard {
    /// Starts nothing yet.
    pub fn new(settings: Settings, runner: Arc<dyn CommandRunner>) -> Self {
        Guard { settings, runner, orders: tokio::sync::Mutex::default() }
    }

    /// Returns what has become of the process of this agent or an earlier one.
    pub(crate) async fn presence(&self) -> Presence {
        presence(&self.settings.state_dir).await
    }

    /// Notifies the process when to kill these guests. Starts it if necessary; without guests, it exits.
    ///
    /// # Errors
    /// There is no such process, and none can be started.
    pub(crate) async fn notify(
        &self,
        kill_at: Duration,
        guests: &BTreeSet<InstanceId>,
        locked: &Locked,
    ) -> io::Result<()> {
        let kill_at = u64::try_from(kill_at.as_millis()).unwrap_or(u64::MAX);
        let mut order = serde_json::to_vec(&Order { kill_at, guests: guests.clone(), locked: locked.clone() })?;
        order.push(b'\n');
        let mut orders = self.orders.lock().await;
        if let Some(sender) = &mut *orders
            && matches!(timeout(TIMEOUT, sender.write_all(&order)).await, Ok(Ok(())))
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
        let (answer, reported) = io::pipe()?;
        // The program that runs now, even if an upgrade has replaced its file.
        let program = format!("/proc/{}/exe", std::process::id());
        let invocation = Invocation::new("setsid")
            .args(["--fork", &program, COMMAND, &serde_json::to_string(&self.settings)?])
            .directory("/");
        let started = self.runner.attach(invocation, [reader.into(), reported.into(), log.into()]).await;
        started.map_err(io::Error::other)?.wait().await.map_err(io::Error::other)?;
        let mut sender = pipe::Sender::from_owned_fd(writer.into())?;
        sender.write_all(order).await?;
        let mut answer = BufReader::new(pipe::Receiver::from_owned_fd(answer.into())?).lines();
        match timeout(TIMEOUT, answer.next_line()).await?? {
            Some(line) if line == READY.trim_end() => Ok(sender),
            Some(_) | None => {
                Err(io::Error::other("its process exited immediately: see guard.log in the state directory"))
            }
        }
    }
}

/// What has become of the guard process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    Alive,
    /// It has ended unexpectedly, and the cluster may still rely on it.
    Dead,
    /// There was none, or an agent has ended it.
    Dismissed,
}

/// Looks for the process of the node with this state directory.
pub async fn presence(state_dir: &Path) -> Presence {
    let record = state_dir.join(RECORD);
    let found = spawn_blocking("find the guard", move || match read(&record) {
        Some(process) if process.alive() => Presence::Alive,
        Some(_) => Presence::Dead,
        None => Presence::Dismissed,
    });
    found.await.unwrap_or(Presence::Dead)
}

/// Ends that process, which would kill guests that nobody takes over any more.
///
/// # Errors
/// It cannot be killed, or its record cannot be removed.
pub async fn dismiss(state_dir: &Path) -> io::Result<()> {
    let record = state_dir.join(RECORD);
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

/// Runs the process: executes the commands on stdin until there is nothing left to guard.
///
/// # Errors
/// An order cannot be read, or the process cannot leave its record.
pub async fn watch(state_dir: &Path, drivers: &Drivers) -> io::Result<()> {
    let stdin = io::stdin().as_fd().try_clone_to_owned()?;
    let mut orders = BufReader::new(pipe::Receiver::from_owned_fd(stdin)?).lines();
    let Some(first) = orders.next_line().await? else { return Ok(()) };
    let order: Order = serde_json::from_str(&first)?;
    let record = state_dir.join(RECORD);
    if let Some(former) = read(&record) {
        former.kill()?;
    }
    let me = Process::find(std::process::id()).ok_or_else(|| io::Error::other("/proc does not show this process"))?;
    let next = record.with_extension("new");
    let written = fs::write(&next, serde_json::to_vec(&me)?).and_then(|()| fs::rename(&next, &record));
    if let Err(error) = written {
        // It guards all the same. The next agent cannot end it, so it ends by itself.
        tracing::error!(%error, "cannot record this process");
    }
    io::stdout().write_all(READY.as_bytes())?;
    io::stdout().flush()?;
    execute(order, orders, drivers, state_dir).await
}

/// Kills the guests of the last order when that says so, until there are none.
async fn execute(mut order: Order, mut orders: Orders, drivers: &Drivers, state_dir: &Path) -> io::Result<()> {
    let mut is_alone = false;
    // Since when which guests are killed, and when that is due again.
    let mut over: Option<(Instant, BTreeSet<InstanceId>)> = None;
    let mut due = Instant::now();
    while !order.guests.is_empty() {
        tokio::select! {
            line = orders.next_line(), if !is_alone => match line?.map(|line| serde_json::from_str(&line)) {
                Some(Ok(next)) => order = next,
                // An agent that is killed may leave a part of an order.
                Some(Err(_)) | None => is_alone = true,
            },
            () = sleep(TICK) => {}
        }
        if host_info::uptime().as_millis() < u128::from(order.kill_at) {
            over = None;
            continue;
        }
        // This process may have been stopped for a while: there may be newer orders.
        if !is_alone
            && let Ok(Ok(Some(line))) = timeout(GLANCE, orders.next_line()).await
            && let Ok(next) = serde_json::from_str(&line)
        {
            order = next;
            continue;
        }
        let since = match &over {
            Some((since, guests)) if *guests == order.guests => *since,
            Some(_) | None => {
                tracing::warn!("this member's lease has ended: killing the guests that others may take over");
                due = Instant::now();
                over = Some((due, order.guests.clone()));
                due
            }
        };
        if is_alone && since.elapsed() > AFTERMATH {
            break;
        }
        if due <= Instant::now() {
            kill(drivers, &order.guests, ATTEMPT).await;
            unlock(state_dir, &order.locked).await;
            due = Instant::now() + (since.elapsed() / 10).clamp(PAUSE, PAUSE * 10);
        }
    }
    Ok(())
}

/// Kills the guests, whether they run or not, and waits for at most `limit`. One that does not die keeps no other one
/// waiting. Each has a thread of its own, because an engine may block on a state disk that hangs.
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

async fn unlock(state_dir: &Path, locked: &Locked) {
    let ends = locked.iter().map(|(pool, id)| async move {
        if let Err(error) = basalt_pools::end_export(&HostRunner, state_dir, pool, *id).await {
            tracing::error!(volume = %id, %error, "cannot end the export of a shared volume; trying again");
        }
    });
    join_all(ends).await;
}

#[cfg(test)]
mod tests;
