//! Relays the events of all other online members to this member's listeners, the clients of `/1.0/events`. The
//! subscriptions to those members last as long as this member has listeners, and a little longer, so that successive
//! command-line clients, which connect only briefly, can reuse them.
//!
//! ```text
//!  listener count --+                                                 .--> up: events flow
//!  online members --+--> manage_subscriptions: one task per member ---+--> down: retried with backoff
//! ```
//! A listener gets its response only after every subscription is up or has failed once, so that it misses nothing that
//! happens after the response. When a member becomes reachable again, it first sends the final events of its recent
//! operations, which the listeners may have missed.
//!
//! Between events, members send the version of the state that they have applied. The events that follow are passed on
//! once this member has applied that version too, so a client can read a change here as soon as it gets the event.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::{Body, Bytes};
use basalt_model::{Cluster, NodeId, StateView, Version};
use basalt_port::peers::Peers;
use basalt_service::Spawner;
use basalt_service::event::EventHub;
use futures_util::StreamExt;
use http::header::{CONNECTION, HOST, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE};
use http::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_util::sync::CancellationToken;

use crate::applied;

/// Query parameter that also requests the final events of recent operations. After a subscription was interrupted, the
/// subscriber's clients may still be waiting for these events.
pub(crate) const MISSED_EVENTS_PARAMETER: &str = "missed";
/// Time that a subscription outlives the last listener.
const LINGER_TIME: Duration = Duration::from_secs(15);
/// Time that a listener waits for subscriptions to come up.
const READY_DEADLINE: Duration = Duration::from_secs(3);
/// Time limit for one connection attempt.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
const RETRY_MIN: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Time without any message, not even a ping, after which this member reconnects.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// State of a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SubscriptionState {
    Connecting,
    Up,
    Down,
}

type SubscriptionStates = watch::Sender<BTreeMap<NodeId, SubscriptionState>>;

/// Subscriptions to the other members' events.
#[derive(Clone)]
pub(crate) struct Relay(Arc<Inner>);

struct Inner {
    cluster: Arc<dyn Cluster>,
    peers: Arc<dyn Peers>,
    hub: EventHub,
    spawner: Spawner,
    listener_count: watch::Sender<usize>,
    subscriptions: SubscriptionStates,
    is_started: AtomicBool,
}

impl std::fmt::Debug for Relay {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relay").field("listeners", &*self.0.listener_count.borrow()).finish_non_exhaustive()
    }
}

/// Registered listener. While it exists, this member receives the events of other members.
#[derive(Debug)]
pub(crate) struct ListenerGuard(Relay);

impl Drop for ListenerGuard {
    fn drop(&mut self) {
        self.0.0.listener_count.send_modify(|n| *n = n.saturating_sub(1));
    }
}

impl Relay {
    pub(crate) fn new(cluster: Arc<dyn Cluster>, peers: Arc<dyn Peers>, hub: EventHub, spawner: Spawner) -> Self {
        Relay(Arc::new(Inner {
            cluster,
            peers,
            hub,
            spawner,
            listener_count: watch::Sender::new(0),
            subscriptions: watch::Sender::new(BTreeMap::new()),
            is_started: AtomicBool::new(false),
        }))
    }

    /// Registers a listener and waits until the subscriptions to all reachable members are up.
    pub(crate) async fn listen(&self) -> ListenerGuard {
        self.0.listener_count.send_modify(|n| *n += 1);
        let guard = ListenerGuard(self.clone());
        if !self.0.is_started.swap(true, Ordering::AcqRel) {
            let relay = self.clone();
            self.0.spawner.spawn("event relay", async move { relay.manage_subscriptions().await });
        }
        let mut subscription_states = self.0.subscriptions.subscribe();
        let relay = self.clone();
        let all_settled = subscription_states.wait_for(|states| {
            let members = relay.other_online_members(&relay.0.cluster.view());
            members.iter().all(|node| matches!(states.get(node), Some(SubscriptionState::Up | SubscriptionState::Down)))
        });
        if tokio::time::timeout(READY_DEADLINE, all_settled).await.is_err() {
            tracing::warn!("timed out subscribing to the events of some members");
        }
        guard
    }

    fn other_online_members(&self, view: &StateView) -> Vec<NodeId> {
        view.online_members_except(self.0.cluster.raft_status().local_id)
    }

    /// Starts and stops subscriptions as members and listeners change.
    async fn manage_subscriptions(&self) {
        let mut stop_tokens: BTreeMap<NodeId, CancellationToken> = BTreeMap::new();
        let mut listeners = self.0.listener_count.subscribe();
        // Only members that appear after the first iteration are asked for missed events: they were unreachable, or are
        // new and have none.
        let mut requests_missed_events = false;
        loop {
            let view = self.0.cluster.view();
            let members = self.other_online_members(&view);
            stop_tokens.retain(|node, stop_token| {
                let is_online = members.contains(node);
                if !is_online {
                    stop_token.cancel();
                    self.0.subscriptions.send_modify(|states| {
                        states.remove(node);
                    });
                }
                is_online
            });
            for node in members {
                stop_tokens.entry(node).or_insert_with(|| self.subscribe(node, requests_missed_events));
            }
            requests_missed_events = true;
            let is_idle = *listeners.borrow_and_update() == 0;
            tokio::select! {
                _ = self.0.cluster.settings_changed_since(view.version) => {}
                change_result = listeners.changed() => if change_result.is_err() { return },
                () = tokio::time::sleep(LINGER_TIME), if is_idle => {
                    for (_, stop_token) in std::mem::take(&mut stop_tokens) {
                        stop_token.cancel();
                    }
                    self.0.subscriptions.send_replace(BTreeMap::new());
                    requests_missed_events = false;
                    if listeners.wait_for(|n| *n > 0).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    fn subscribe(&self, node: NodeId, requests_missed_events: bool) -> CancellationToken {
        let stop_token = CancellationToken::new();
        self.0.subscriptions.send_modify(|states| {
            states.insert(node, SubscriptionState::Connecting);
        });
        let relay = self.clone();
        let task_stop_token = stop_token.clone();
        self.0.spawner.spawn("event subscription", async move {
            tokio::select! {
                () = task_stop_token.cancelled() => {}
                () = relay.keep_subscribed(node, &task_stop_token, requests_missed_events) => {}
            }
        });
        stop_token
    }

    async fn keep_subscribed(&self, node: NodeId, stop_token: &CancellationToken, mut requests_missed_events: bool) {
        let set_state = |state| {
            if !stop_token.is_cancelled() {
                self.0.subscriptions.send_modify(|states| {
                    states.insert(node, state);
                });
            }
        };
        let mut retry_delay = RETRY_MIN;
        loop {
            let attempt = tokio::time::timeout(CONNECT_DEADLINE, self.connect(node, requests_missed_events)).await;
            match attempt.unwrap_or_else(|_| Err("no answer in time".into())) {
                Ok(socket) => {
                    retry_delay = RETRY_MIN;
                    set_state(SubscriptionState::Up);
                    self.relay_events(socket).await;
                }
                Err(error) => tracing::debug!(%node, error, "cannot subscribe to a member's events"),
            }
            requests_missed_events = true;
            set_state(SubscriptionState::Down);
            tokio::time::sleep(retry_delay).await;
            retry_delay = (retry_delay * 2).min(RETRY_MAX);
        }
    }

    async fn connect(
        &self,
        node: NodeId,
        requests_missed_events: bool,
    ) -> Result<WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>, String> {
        let query = "type=operation,lifecycle,logging,network-acl&all-projects=true";
        let request = Request::builder()
            .uri(format!("/1.0/events?{query}&{MISSED_EVENTS_PARAMETER}={requests_missed_events}"))
            .header(HOST, "basalt")
            .header(CONNECTION, "Upgrade")
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_VERSION, "13")
            .header(SEC_WEBSOCKET_KEY, generate_key())
            .body(Body::empty())
            .map_err(|e| e.to_string())?;
        let mut response = self.0.peers.forward(node, request).await.map_err(|e| e.to_string())?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(format!("answered {}", response.status()));
        }
        let connection = hyper::upgrade::on(&mut response).await.map_err(|e| e.to_string())?;
        Ok(WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Client, None).await)
    }

    async fn relay_events(&self, mut socket: WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>) {
        // The time to wait until this member has applied a reported version. It is zero after a timeout, until this
        // member has caught up: otherwise every event would be delayed while it lags, for example without a quorum.
        let mut time_limit = applied::APPLY_TIMEOUT;
        // Reading the stream also answers pings.
        while let Ok(Some(Ok(message))) = tokio::time::timeout(SILENCE_TIMEOUT, socket.next()).await {
            if let Message::Text(text) = message {
                self.0.hub.publish_relayed(text.as_str());
            } else if let Message::Binary(bytes) = message
                && let Some(version) = parse_version_message(&bytes)
            {
                time_limit = if applied::wait_for_version(&*self.0.cluster, version, time_limit).await {
                    applied::APPLY_TIMEOUT
                } else {
                    Duration::ZERO
                };
            }
        }
    }
}

/// Returns the message that reports this member's applied version to another member's relay.
pub(crate) fn version_message(version: Version) -> Bytes {
    Bytes::copy_from_slice(&version.0.to_be_bytes())
}

fn parse_version_message(message: &[u8]) -> Option<Version> {
    <[u8; 8]>::try_from(message).ok().map(|bytes| Version(u64::from_be_bytes(bytes)))
}
