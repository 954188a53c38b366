//! Starts and shuts down a node, and provides the entry points of the other `basaltd` commands. `build` creates the
//! components.

mod build;
mod control;
mod doctor;
mod engine;
mod guest_api;
mod listen;
mod member;
mod metrics;
mod optional_port;
mod state_dir;
mod web;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use basalt_agent::instance::shutdown::{any_guest_runs, host_is_stopping, stop_guests, suspend_failover};
use basalt_migration::lease::guard;
use basalt_model::{Cluster, StateView};
use basalt_raft::RaftCluster;
use basalt_runtime::{HostRunner, OnPanic, Shutdown, Supervisor};

use crate::ca_rotation::Credentials;
use crate::config::Config;
use crate::peer::heartbeat::unheard;
use crate::recover::keep::FINAL_RECORD_WRITE_TIMEOUT;
use build::{BuiltNode, build, raft_options};
pub use doctor::doctor;

/// How long running steps and requests may take to finish after shutdown was requested.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Replaces `DRAIN_TIMEOUT` while the lease guard runs. The agent must then restart quickly, because the guard kills
/// the guests that have failover enabled if the lease ends before the agent runs again.
const SHORT_DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The extension of `TimeoutStopSec` that is repeatedly requested from the service manager while guests stop.
const STOP_TIMEOUT_EXTENSION: Duration = Duration::from_secs(60);

/// Runs a node until `shutdown`. Guests keep running, unless the host shuts down too.
pub async fn run(config: Config, shutdown: Shutdown) -> anyhow::Result<()> {
    let _lock = state_dir::create_and_lock(&config.state_dir)?;
    let BuiltNode { raft, api, services, identity } = build(&config, &shutdown).await?;
    let supervisor = services.supervisor.clone();
    // The task that writes the recovery records of volumes has its own shutdown signal, because it must outlast the
    // other tasks.
    let records_shutdown = services.record_writer_shutdown.clone();
    let cluster = services.cluster.clone();
    let drivers = services.drivers.clone();
    // Set the TLS identity for connections to other members now: an API request may have to be forwarded to another
    // member before this member's tasks have started.
    if let Some(identity) = raft.identity() {
        services.peers.set_identity(basalt_raft::tls::client_config(&identity)?);
    }
    let listeners = listen::open(&config, &api, &raft, &services).await?;
    guest_api::start(&api, &services);
    transfer_leadership_when_unreachable(&raft, &services);
    let credentials =
        Credentials { raft: raft.clone(), peers: services.peers.clone(), cluster_tls: listeners.cluster_tls.clone() };
    member::start_when_identified(services, identity, credentials);
    stop_when_removed(&raft, &supervisor);

    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    tracing::info!(state_dir = %config.state_dir.display(), api = %config.listen, "basaltd is up");
    shutdown.cancelled().await;

    // Order: accept nothing new, give up leadership and the vote, let running requests and steps finish, stop Raft. If
    // the host shuts down too, its guests stop last, when no task is left that would start them again.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Stopping]);
    let is_host_stopping = host_is_stopping(&HostRunner).await;
    tracing::info!("stopping; guests {}", if is_host_stopping { "stop with their host" } else { "keep running" });
    suspend_failover(&*cluster, supervisor.shutdown(), &config.state_dir).await;
    tokio::join!(raft.announce_shutdown(), raft.transfer_leadership());
    let drain_timeout = if guard::process_state(&config.state_dir).await == guard::GuardState::Alive {
        SHORT_DRAIN_TIMEOUT
    } else {
        DRAIN_TIMEOUT
    };
    if tokio::time::timeout(drain_timeout, api.wait_until_drained()).await.is_err() {
        tracing::warn!("some requests did not finish in time");
    }
    // Write the last recovery records while Raft still runs: a shared pool may need Raft to confirm that this member
    // holds a volume.
    records_shutdown.cancel();
    let _ = records_shutdown.wait_until_finished(FINAL_RECORD_WRITE_TIMEOUT).await;
    let state = cluster.view();
    raft.shutdown().await;
    if let Err(names) = supervisor.drain(drain_timeout).await {
        tracing::warn!(?names, "some tasks did not finish in time");
    }
    if is_host_stopping {
        let stop_sequence = async {
            stop_guests(&drivers, &state).await;
            // Close the local devices (exports) through which this host accesses volumes in shared pools. Their data
            // can be flushed only while the network is still up.
            basalt_shared::end_exports(&HostRunner, &config.state_dir).await;
        };
        tokio::select! {
            () = stop_sequence => {}
            () = extend_stop_timeout() => {}
        }
    }
    listeners.remove_socket();
    Ok(())
}

/// Stops the guests of this host like [`run`] does at its shutdown, for a host whose agent has been stopped or has
/// failed.
///
/// # Errors
/// The agent runs, or the host cannot run guests.
pub async fn stop_all_guests(config: &Config) -> anyhow::Result<()> {
    let _lock = state_dir::create_and_lock(&config.state_dir)?;
    let drivers = engine::build(config, Arc::new(HostRunner), &Supervisor::new(Shutdown::new()))?.drivers;
    if any_guest_runs(&drivers).await {
        let state = stored_state(config).await;
        stop_guests(&drivers, &state).await;
    }
    basalt_shared::end_exports(&HostRunner, &config.state_dir).await;
    Ok(())
}

async fn stored_state(config: &Config) -> StateView {
    let supervisor = Supervisor::new(Shutdown::new());
    let registry = prometheus::Registry::new();
    match RaftCluster::open(raft_options(config), &supervisor, &registry).await {
        Ok(raft) => {
            let state = raft.view();
            raft.shutdown().await;
            state
        }
        // An unreadable state may be why the agent is not running.
        Err(error) => {
            tracing::warn!(%error, "cannot read the settings of the guests: stopping all at once");
            StateView::default()
        }
    }
}

/// Runs the process that kills guests when this member's lease ends: see [`mod@guard`].
///
/// # Errors
/// The settings in `arguments` are invalid, or the host cannot run guests.
pub fn run_guard(arguments: &[String]) -> anyhow::Result<()> {
    let settings = arguments.first().context("its settings are missing")?;
    let settings: guard::Settings = serde_json::from_str(settings)?;
    let _log = crate::log::start("info");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let drivers = engine::guard_drivers(&settings, &Supervisor::new(Shutdown::new()))?;
        Ok(guard::run_guard(&settings.state_dir, &drivers).await?)
    })
}

/// Keeps the service manager from ending this program while it waits for guests. Never returns.
async fn extend_stop_timeout() {
    let micros = u32::try_from(STOP_TIMEOUT_EXTENSION.as_micros()).unwrap_or(u32::MAX);
    loop {
        let _ = sd_notify::notify(&[sd_notify::NotifyState::ExtendTimeoutUsec(micros)]);
        tokio::time::sleep(STOP_TIMEOUT_EXTENSION / 2).await;
    }
}

/// Truncates a damaged Raft log after its last good entry, for a cluster's only member. Returns what was done.
///
/// # Errors
/// Recovery is not possible, or is not the right remedy.
pub fn recover_log(config: &Config) -> anyhow::Result<basalt_raft::Recovered> {
    let _lock = state_dir::create_and_lock(&config.state_dir)?;
    Ok(RaftCluster::recover_log(&raft_options(config))?)
}

/// Makes this member the only voter of its cluster. Returns what was done, and what to do next.
///
/// # Errors
/// The agent is running, this host is not a member, or a majority of the voters answers.
pub fn recover_majority(config: &Config) -> anyhow::Result<String> {
    let _lock = state_dir::create_and_lock(&config.state_dir)?;
    crate::state::recover_majority(&raft_options(config))
}

/// Writes this member's state to `file`, also while the agent runs. Returns what was done.
///
/// # Errors
/// This host is not a member, its state is damaged, or the file cannot be written.
pub fn save_state(config: &Config, file: &Path) -> anyhow::Result<String> {
    crate::state::save(&config.state_dir, &raft_options(config), file)
}

/// Restores the state from `file`, so that this host becomes the member that saved the file, and the only voter.
/// `members` names the members in the file that have not been removed since. Returns what was done, and what to do
/// next.
///
/// # Errors
/// The agent is running, this host is already a member, the file is damaged, a majority of the voters answers, or
/// `members` does not say which of the file's members remain.
pub fn restore_state(config: &Config, file: &Path, members: &[String]) -> anyhow::Result<String> {
    let _lock = state_dir::create_and_lock(&config.state_dir)?;
    crate::state::restore(&config.state_dir, &raft_options(config), file, members)
}

/// Starts the task that transfers the leadership if the other voters cannot reach this member.
fn transfer_leadership_when_unreachable(raft: &Arc<RaftCluster>, services: &member::Services) {
    // An "unheard" leader is one whose cluster port the other voters cannot reach.
    let watch_task = unheard::run(raft.clone(), services.peers.clone(), services.heartbeats.clone());
    let shutdown_token = services.supervisor.shutdown().token();
    services.supervisor.spawn("unheard leader", OnPanic::Fatal, async move {
        shutdown_token.run_until_cancelled(watch_task).await;
    });
}

/// Stops the node when it is removed from its cluster, as it has nothing left to serve. Its guests keep running.
fn stop_when_removed(raft: &Arc<RaftCluster>, supervisor: &Supervisor) {
    let mut removal_receiver = raft.subscribe_removed();
    let shutdown = supervisor.shutdown().clone();
    supervisor.spawn("removal", OnPanic::Log, async move {
        tokio::select! {
            () = shutdown.cancelled() => {}
            outcome = removal_receiver.wait_for(|is_removed| *is_removed) => {
                if outcome.is_ok() {
                    tracing::error!(
                        "this member was removed from its cluster: basaltd exits, remaining guests keep running. \
                         To rejoin, delete only `raft` and `identity` in the state directory: the rest contains \
                         guest disks"
                    );
                    shutdown.cancel();
                }
            }
        }
    });
}
