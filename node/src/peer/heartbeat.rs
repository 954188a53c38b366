//! Heartbeats: each member reports to the leader that it is alive and how loaded it is, and the leader calls it back.
//! Neither is written to the Raft log. The answer has the member's lease on its guests.
//!
//! In a large cluster, members that do not vote wait for a longer [`health::heartbeat_interval`], but only while they
//! have a lease from the present leader: a new one hears from all of them within a [`HEARTBEAT_INTERVAL`].

pub(crate) mod callback;
pub mod unheard;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{Extension, State};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use basalt_controller::health::{self, HEARTBEAT_INTERVAL, Heartbeats, offline_threshold};
use basalt_migration::lease::Leases;
use basalt_migration::lease::rules::{self, Grant};
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::port::Load;
use basalt_model::{Cluster, NodeId};
use basalt_pools::space::PoolSpace;
use basalt_port::PortError;
use basalt_runtime::{Shutdown, host_info};
use http::StatusCode;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::client::{Connection, PeerClient, parse_json, post_json, read};

/// Longest time that the leader may take to answer, and pause before the next attempt after a failure or without a lease.
const TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Largest answer of the leader, in bytes.
const MAX_RESPONSE_SIZE: usize = 4 << 10;

/// One heartbeat.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Heartbeat {
    pub load1: f64,
    pub memory_available: u64,
    pub memory_cached: u64,
    pub pool_free: BTreeMap<String, u64>,
    pub uptime_secs: u64,
}

impl From<Heartbeat> for Load {
    fn from(beat: Heartbeat) -> Load {
        Load {
            age: Duration::ZERO,
            load1: beat.load1,
            memory_available: beat.memory_available,
            memory_cached: beat.memory_cached,
            pool_free: beat.pool_free,
            uptime: Duration::from_secs(beat.uptime_secs),
        }
    }
}

impl Heartbeat {
    /// Reads this host's current load; `pool_free` has the last measured free bytes of its pools.
    pub fn of_host(pool_free: BTreeMap<String, u64>) -> Self {
        Heartbeat {
            load1: host_info::load_average(),
            memory_available: host_info::meminfo("MemAvailable").unwrap_or(0),
            memory_cached: host_info::zfs_cache_bytes(),
            pool_free,
            uptime_secs: host_info::uptime().as_secs(),
        }
    }
}

/// Sends heartbeats until shutdown, and answers those of others with calls while this member leads.
pub async fn run(
    cluster: Arc<dyn Cluster>,
    peers: Arc<PeerClient>,
    space: Arc<PoolSpace>,
    heartbeats: Arc<Heartbeats>,
    leases: Arc<Leases>,
    shutdown: Shutdown,
) {
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = callback::run(cluster.clone(), peers.clone(), heartbeats.clone()) => {}
        () = send_periodically(&*cluster, &peers, &space, &heartbeats, &leases) => {}
    }
}

async fn send_periodically(
    cluster: &dyn Cluster,
    peers: &PeerClient,
    space: &PoolSpace,
    heartbeats: &Heartbeats,
    leases: &Leases,
) {
    let mut tick = tokio::time::interval(HEARTBEAT_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut connection = None;
    let mut renewed = None;
    loop {
        tick.tick().await;
        let requested_at = host_info::uptime();
        let view = cluster.view();
        let length = rules::length(offline_threshold(&view));
        leases.grants().set_length(length, Instant::now());
        leases.grants().record_running(Instant::now());
        let standing = cluster.raft_status();
        // Subtract half a tick, because ticks are not exact.
        let is_recent =
            |at: Duration| requested_at.saturating_sub(at) < health::heartbeat_interval(&view) - HEARTBEAT_INTERVAL / 2;
        if renewed.is_some_and(|(term, at)| term == standing.term && is_recent(at))
            && !standing.voters.contains(&standing.me)
        {
            continue;
        }
        // Use cached values only: blocking on the host here would make this member appear offline.
        let beat = Heartbeat::of_host(space.free());
        heartbeats.record(standing.me, beat.clone().into());
        // A handshake for each heartbeat of a thousand members would take half a core of the leader. Voters reconnect,
        // which shows that the leader's port is open: see `unheard`.
        connection.take_if(|open: &mut Connection| {
            standing.leader != Some(open.node) || standing.voters.contains(&standing.me)
        });
        let granted = match standing.leader {
            None => None,
            Some(leader) if leader == standing.me => leases.grant(standing.me, &standing),
            // Several attempts have to fit into a lease.
            Some(leader) => {
                match timeout((length / 5).min(TIMEOUT), send_heartbeat(peers, leader, &mut connection, &beat)).await {
                    Ok(Ok(granted)) => granted,
                    failed => {
                        if let Ok(Err(error)) = failed {
                            tracing::debug!(%error, "cannot send a heartbeat to the leader");
                        }
                        tick.reset_after(RETRY_DELAY);
                        None
                    }
                }
            }
        };
        // The interval assumes the configured length, and the leader may still grant a shorter one.
        renewed = granted
            .filter(|grant| Duration::from_millis(grant.length_ms) >= length)
            .map(|_| (standing.term, requested_at));
        match granted {
            Some(grant) => leases.renew(grant, requested_at),
            // Retry soon: a new leader starts to grant leases within moments.
            None => tick.reset_after(RETRY_DELAY),
        }
    }
}

/// Sends a heartbeat, and returns the lease that the leader grants, if any. A working connection is left in
/// `idle_connection`.
async fn send_heartbeat(
    peers: &PeerClient,
    leader: NodeId,
    idle_connection: &mut Option<Connection>,
    beat: &Heartbeat,
) -> Result<Option<Grant>, PortError> {
    let mut connection = match idle_connection.take() {
        Some(connection) => connection,
        None => peers.connect(leader).await?,
    };
    let answer = peers.send_over(&mut connection, post_json(super::HEARTBEAT, beat)?).await?;
    let answer = read(answer, MAX_RESPONSE_SIZE).await?;
    // Drop a refused connection: its certificate may have been replaced since it was opened.
    if answer.status() != StatusCode::FORBIDDEN {
        *idle_connection = Some(connection);
    }
    if answer.status() != StatusCode::OK {
        // A new leader grants no leases at first.
        return Ok(None);
    }
    parse_json(&answer).map(Some)
}

/// Returns the leader's routes. The caller's identity comes from its certificate, never from the body.
pub fn routes(cluster: Arc<dyn Cluster>, heartbeats: Arc<Heartbeats>, leases: Arc<Leases>) -> Router {
    type Leader = (Arc<dyn Cluster>, Arc<Heartbeats>, Arc<Leases>);
    async fn beat(
        State((cluster, heartbeats, leases)): State<Leader>,
        Extension(from): Extension<Caller>,
        Json(beat): Json<Heartbeat>,
    ) -> Response {
        heartbeats.record(from.0, beat.into());
        match leases.grant(from.0, &cluster.raft_status()) {
            Some(grant) => Json(grant).into_response(),
            None => StatusCode::NO_CONTENT.into_response(),
        }
    }
    Router::new()
        .route(super::HEARTBEAT, post(beat).get(async || Json(FEATURE_LEVEL)))
        .with_state((cluster, heartbeats, leases))
}

/// The member at the other end of a connection to the cluster port.
#[derive(Debug, Clone, Copy)]
pub struct Caller(pub NodeId);
