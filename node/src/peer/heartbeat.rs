//! Heartbeats: each member reports to the leader that it is alive and how loaded it is. The leader also "calls back":
//! it probes each member's API port and cluster port, the TCP port for traffic between members. Neither heartbeats nor
//! probes are written to the Raft log. The response to a heartbeat renews the member's lease.
//!
//! In a large cluster, members that do not vote use the longer [`health::heartbeat_interval`], but only while they have
//! a lease from the current leader. A new leader thus hears from all members within a [`HEARTBEAT_INTERVAL`].

pub(crate) mod callback;
// Transfers the leadership away from a leader whose cluster port the other voters cannot reach.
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

/// Longest time that the leader may take to respond.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Delay before the next heartbeat after one that has failed or obtained no lease.
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Maximum size of the leader's response, in bytes.
const MAX_RESPONSE_SIZE: usize = 4 << 10;

/// The load of a member. Memory and space are in bytes.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Load average over one minute.
    pub load1: f64,
    pub memory_available: u64,
    /// Size of the ZFS cache.
    #[serde(rename = "memory_cached")]
    pub zfs_cache_bytes: u64,
    /// Free space by pool name.
    #[serde(rename = "pool_free")]
    pub free_bytes_by_pool: BTreeMap<String, u64>,
    pub uptime_secs: u64,
}

impl From<Heartbeat> for Load {
    fn from(heartbeat: Heartbeat) -> Load {
        Load {
            heartbeat_age: Duration::ZERO,
            load1: heartbeat.load1,
            memory_available: heartbeat.memory_available,
            zfs_cache_bytes: heartbeat.zfs_cache_bytes,
            pool_free_bytes: heartbeat.free_bytes_by_pool,
            uptime: Duration::from_secs(heartbeat.uptime_secs),
        }
    }
}

impl Heartbeat {
    /// Reads this host's current load; `pool_free` has the last measured free bytes of its pools.
    pub fn of_host(pool_free: BTreeMap<String, u64>) -> Self {
        Heartbeat {
            load1: host_info::load_average(),
            memory_available: host_info::meminfo("MemAvailable").unwrap_or(0),
            zfs_cache_bytes: host_info::zfs_cache_bytes(),
            free_bytes_by_pool: pool_free,
            uptime_secs: host_info::uptime().as_secs(),
        }
    }
}

/// Sends heartbeats until shutdown. While this member leads, it also calls the other members back.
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
    // The Raft term and the host's uptime at the last request that obtained a lease of full length.
    let mut last_renewal = None;
    loop {
        tick.tick().await;
        let requested_at = host_info::uptime();
        let view = cluster.view();
        let lease_length = rules::lease_length(offline_threshold(&view));
        // Keep the record of the leases that this member grants as leader up to date. `record_running` lets it detect a
        // stall of this agent.
        leases.grants().set_length(lease_length, Instant::now());
        leases.grants().record_running(Instant::now());
        let raft_status = cluster.raft_status();
        // Subtract half a tick, because ticks are not exact.
        let is_recent = |renewed_at: Duration| {
            requested_at.saturating_sub(renewed_at) < health::heartbeat_interval(&view) - HEARTBEAT_INTERVAL / 2
        };
        if last_renewal.is_some_and(|(term, renewed_at)| term == raft_status.term && is_recent(renewed_at))
            && !raft_status.voters.contains(&raft_status.local_id)
        {
            continue;
        }
        // Use cached values only: blocking on the host here would make this member appear offline.
        let heartbeat = Heartbeat::of_host(space.free_bytes());
        heartbeats.record(raft_status.local_id, heartbeat.clone().into());
        // Keep the connection open: a handshake for each heartbeat of a thousand members would take half a core of the
        // leader. Only voters reconnect each time, so that their heartbeats prove that the leader's cluster port
        // accepts connections. The module `unheard` relies on this proof.
        connection.take_if(|open_connection: &mut Connection| {
            raft_status.leader != Some(open_connection.node) || raft_status.voters.contains(&raft_status.local_id)
        });
        let lease_grant = match raft_status.leader {
            None => None,
            Some(leader) if leader == raft_status.local_id => leases.grant(raft_status.local_id, &raft_status),
            // Limit an attempt to a fifth of the lease, so that several attempts fit in before the lease ends.
            Some(leader) => {
                match timeout(
                    (lease_length / 5).min(TIMEOUT),
                    send_heartbeat(peers, leader, &mut connection, &heartbeat),
                )
                .await
                {
                    Ok(Ok(lease_grant)) => lease_grant,
                    failure => {
                        if let Ok(Err(error)) = failure {
                            tracing::debug!(%error, "cannot send a heartbeat to the leader");
                        }
                        tick.reset_after(RETRY_DELAY);
                        None
                    }
                }
            }
        };
        // The longer heartbeat interval assumes a lease of the configured length, but the leader may still grant a
        // shorter lease.
        last_renewal = lease_grant
            .filter(|grant| Duration::from_millis(grant.length_ms) >= lease_length)
            .map(|_| (raft_status.term, requested_at));
        match lease_grant {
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
    heartbeat: &Heartbeat,
) -> Result<Option<Grant>, PortError> {
    let mut connection = match idle_connection.take() {
        Some(connection) => connection,
        None => peers.connect(leader).await?,
    };
    let response = peers.send_over(&mut connection, post_json(super::HEARTBEAT, heartbeat)?).await?;
    let response = read(response, MAX_RESPONSE_SIZE).await?;
    // Do not reuse a connection on which the leader refuses this member: the member's certificate may have been
    // replaced since the connection was opened.
    if response.status() != StatusCode::FORBIDDEN {
        *idle_connection = Some(connection);
    }
    if response.status() != StatusCode::OK {
        // A new leader grants no leases at first.
        return Ok(None);
    }
    parse_json(&response).map(Some)
}

/// Returns the routes of the heartbeat path. `POST` receives a heartbeat, whose sender is identified by its
/// certificate, never by the body. `GET` answers the leader's probe with the feature level of this release.
pub fn routes(cluster: Arc<dyn Cluster>, heartbeats: Arc<Heartbeats>, leases: Arc<Leases>) -> Router {
    type RouteState = (Arc<dyn Cluster>, Arc<Heartbeats>, Arc<Leases>);
    async fn receive_heartbeat(
        State((cluster, heartbeats, leases)): State<RouteState>,
        Extension(Caller(sender)): Extension<Caller>,
        Json(heartbeat): Json<Heartbeat>,
    ) -> Response {
        heartbeats.record(sender, heartbeat.into());
        match leases.grant(sender, &cluster.raft_status()) {
            Some(grant) => Json(grant).into_response(),
            None => StatusCode::NO_CONTENT.into_response(),
        }
    }
    Router::new()
        .route(super::HEARTBEAT, post(receive_heartbeat).get(async || Json(FEATURE_LEVEL)))
        .with_state((cluster, heartbeats, leases))
}

/// The member at the other end of a connection to the cluster port.
#[derive(Debug, Clone, Copy)]
pub struct Caller(pub NodeId);
