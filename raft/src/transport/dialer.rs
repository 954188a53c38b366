//! Connections to the other members: one per member and purpose (such as snapshots or proposals), made on demand. Log
//! entries and heartbeats use the frames protocol, which sends length-prefixed messages directly over TLS. All other
//! calls use gRPC.
//!
//! A peer that hangs delays only its own calls: connections are separate, connecting has a deadline, and HTTP/2 pings
//! detect a dead peer. Addresses come from the replicated state, so a member with a new address is found again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::{NodeId, StateView};
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::Status;
use tonic::transport::{Channel, Endpoint, Uri};
use tracing::{debug, warn};

use super::frames::Frames;
use super::level::Content;
use super::link::{Connecting, Connection};
use super::outage::Outages;
use super::proto::raft_client::RaftClient;
use super::proto::{Message, ReadIndexRequest};
use super::{MAX_MESSAGE_BYTES, Purpose, removed};
use crate::{pki, tls};

const GRPC_PROTOCOL: &[u8] = b"h2";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// After a member has forwarded a request, log entries are sent to it without batching for this time. The period is
/// longer than a commit takes.
const URGENT_PERIOD: Duration = Duration::from_millis(20);

/// Connects to members.
#[derive(Debug)]
pub(crate) struct Dialer {
    pub(super) local_id: NodeId,
    view: watch::Receiver<StateView>,
    /// TLS settings that offer only gRPC.
    grpc_tls: Arc<TlsSettings>,
    /// TLS settings that offer only the frames protocol.
    frames_tls: Arc<TlsSettings>,
    /// The gRPC channels by member and purpose, each with the address that it connects to.
    channels: Mutex<BTreeMap<(u64, Purpose), (String, Channel)>>,
    outages: Outages,
    /// For each member, the time until which a caller on it is assumed to wait for entries.
    urgent_until: Mutex<BTreeMap<u64, watch::Sender<Instant>>>,
    /// Members without a vote.
    pub(crate) learners: ArcSwap<BTreeSet<u64>>,
    /// Set when a refusal says that this member was removed from the cluster.
    removed: watch::Sender<bool>,
}

/// TLS settings that can be replaced, and the handshakes that use them.
#[derive(Debug)]
struct TlsSettings {
    config: ArcSwap<ClientConfig>,
    /// How often the settings were replaced.
    generation: AtomicU64,
    handshakes: tls::Handshakes,
}

impl TlsSettings {
    fn new(config: Arc<ClientConfig>) -> Arc<Self> {
        Arc::new(TlsSettings {
            config: ArcSwap::new(config),
            generation: AtomicU64::new(0),
            handshakes: tls::Handshakes::default(),
        })
    }

    async fn replace(&self, config: Arc<ClientConfig>) {
        self.config.store(config);
        self.generation.fetch_add(1, Ordering::SeqCst);
        self.handshakes.wait_for_earlier(CONNECT_TIMEOUT).await;
    }
}

impl Dialer {
    pub(crate) fn new(
        local_id: NodeId,
        view: watch::Receiver<StateView>,
        tls: &ClientConfig,
        removed: watch::Sender<bool>,
    ) -> Self {
        Dialer {
            local_id,
            view,
            grpc_tls: TlsSettings::new(with_protocol(tls, GRPC_PROTOCOL)),
            frames_tls: TlsSettings::new(with_protocol(tls, tls::FRAMES_PROTOCOL)),
            channels: Mutex::default(),
            outages: Outages::default(),
            urgent_until: Mutex::default(),
            learners: ArcSwap::default(),
            removed,
        }
    }

    /// Replaces the TLS settings, and returns once no handshake uses the old ones. Calls that are under way finish on
    /// their existing connections.
    pub(crate) async fn replace_tls_config(&self, tls: &ClientConfig) {
        self.grpc_tls.replace(with_protocol(tls, GRPC_PROTOCOL)).await;
        self.frames_tls.replace(with_protocol(tls, tls::FRAMES_PROTOCOL)).await;
        self.channels.lock().clear();
    }

    /// The address of member `id`; `fallback_address` if the state does not have one yet.
    fn address(&self, id: u64, fallback_address: &str) -> String {
        let announced_address =
            self.view.borrow().members.get(&NodeId(id)).map(|m| m.announced.cluster_address.clone());
        announced_address.filter(|a| !a.is_empty()).unwrap_or_else(|| fallback_address.to_owned())
    }

    /// Returns a counter that increases when the TLS settings for frames are replaced. Members will soon refuse
    /// connections of an earlier generation.
    pub(super) fn tls_generation(&self) -> u64 {
        self.frames_tls.generation.load(Ordering::SeqCst)
    }

    /// Opens a connection for frames to member `id`.
    pub(super) fn open_frame_connection(&self, id: u64, fallback_address: &str) -> Connecting {
        let generation = self.tls_generation();
        let dial_future = dial(Arc::clone(&self.frames_tls), id, self.address(id, fallback_address));
        Box::pin(async move {
            let to_status = |error: io::Error| Status::unavailable(error.to_string());
            let stream = dial_future.await.map_err(to_status)?;
            Ok(Connection::new(Frames::new(stream.into()).map_err(to_status)?, generation))
        })
    }

    /// Suspends the batching of entries for member `id` briefly, because a caller on that member waits for them.
    pub(crate) fn mark_urgent(&self, id: u64) {
        if let Some(sender) = self.urgent_until.lock().get(&id) {
            sender.send_replace(Instant::now() + URGENT_PERIOD);
        }
    }

    /// Watches the time until which entries for member `id` are sent without delay.
    pub(super) fn subscribe_urgent_until(&self, id: u64) -> watch::Receiver<Instant> {
        let mut senders = self.urgent_until.lock();
        senders.entry(id).or_insert_with(|| watch::Sender::new(Instant::now())).subscribe()
    }

    /// A client for member `id`; `fallback_address` is its address if the state does not have one yet.
    pub(crate) fn client(
        &self,
        id: u64,
        fallback_address: &str,
        purpose: Purpose,
    ) -> Result<RaftClient<Channel>, Status> {
        let address = self.address(id, fallback_address);
        let mut channels = self.channels.lock();
        let channel = match channels.get(&(id, purpose)) {
            Some((channel_address, channel)) if *channel_address == address => channel.clone(),
            Some(_) | None => {
                let channel = self.connect(id, address.clone())?;
                channels.insert((id, purpose), (address, channel.clone()));
                channel
            }
        };
        Ok(RaftClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// Closes a connection once its calls have ended.
    pub(crate) fn close(&self, id: u64, purpose: Purpose) {
        self.channels.lock().remove(&(id, purpose));
    }

    /// A channel that connects on first use, and again after a failure.
    fn connect(&self, id: u64, address: String) -> Result<Channel, Status> {
        let host = pki::node_server_name(NodeId(id)).to_str().into_owned();
        let settings = Arc::clone(&self.grpc_tls);
        let connector = tower::service_fn(move |_: Uri| {
            let dial_future = dial(Arc::clone(&settings), id, address.clone());
            async move {
                // Connect in a separate task, because the call that needs the connection may time out before it is up.
                // The attempt must continue across calls, or a slow host would never connect.
                let dial_task = basalt_runtime::spawn("raft-connect", dial_future);
                let stream = dial_task.join().await.map_err(io::Error::other)??;
                Ok::<_, io::Error>(TokioIo::new(stream))
            }
        });
        // tonic expects this scheme of a connector that does TLS itself.
        let endpoint = Endpoint::from_shared(format!("http://{host}"))
            .map_err(|e| Status::internal(e.to_string()))?
            .http2_keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_INTERVAL)
            .keep_alive_while_idle(true);
        Ok(endpoint.connect_with_connector_lazy(connector))
    }

    /// Opens the connections for vote requests before they are needed. `voters` yields each voter's id and address.
    pub(crate) async fn preconnect(&self, voters: impl Iterator<Item = (u64, String)>) {
        let calls = voters.filter(|(id, _)| *id != self.local_id.0).map(|(id, address)| async move {
            let mut client = self.client(id, &address, Purpose::Heartbeat)?;
            // Any call opens the connection. `read_index` is cheap, because every member but the leader refuses it.
            let answer = client.read_index(self.read_index_request()).await.map(drop);
            self.record_outcome(id, Purpose::Heartbeat, answer.as_ref().copied());
            answer
        });
        // Unreachable members are tried again by the next call of this function, and by the vote itself.
        let _ = timeout(CONNECT_TIMEOUT, futures_util::future::join_all(calls)).await;
    }

    pub(crate) fn message(&self, to: u64, body: Bytes) -> Message {
        let content = self.content(body);
        Message {
            from: self.local_id.0,
            to,
            body: content.plain,
            sender_level: FEATURE_LEVEL,
            gated_body: content.gated,
        }
    }

    /// Puts `bytes` into the message field that the cluster's feature level requires: `plain`, which all releases read,
    /// or from level 11 `gated`, which releases below that level do not read.
    pub(super) fn content(&self, bytes: Bytes) -> Content {
        Content::new(bytes, self.view.borrow().feature_level)
    }

    pub(crate) fn read_index_request(&self) -> ReadIndexRequest {
        ReadIndexRequest { from: self.local_id.0, sender_level: FEATURE_LEVEL }
    }

    /// Records the outcome of a periodic call, such as replication or a heartbeat, for the logging of outages.
    pub(super) fn record_outcome(&self, target: u64, purpose: Purpose, outcome: Result<(), &Status>) {
        if let Err(status) = outcome {
            self.report_failure(target, status);
        }
        self.outages.record(target, purpose, outcome);
    }

    /// Logs a failed call. If the refusal says that this member was removed from the cluster, publishes that.
    pub(crate) fn report_failure(&self, target: u64, status: &Status) {
        if removed::is_removal_error(status) {
            let is_first_notice = !self.removed.send_replace(true);
            if is_first_notice {
                warn!(by = target, "this member was removed from the cluster");
            }
        }
        debug!(target, code = ?status.code(), message = status.message(), "a call failed");
    }
}

/// Returns settings that offer only one protocol.
fn with_protocol(tls: &ClientConfig, protocol: &[u8]) -> Arc<ClientConfig> {
    let mut tls = tls.clone();
    tls.alpn_protocols = vec![protocol.to_vec()];
    Arc::new(tls)
}

/// Opens a TLS connection to member `id`.
async fn dial(settings: Arc<TlsSettings>, id: u64, address: String) -> io::Result<TlsStream<TcpStream>> {
    let _handshake = settings.handshakes.begin();
    let tls = TlsConnector::from(settings.config.load_full());
    let connection = timeout(CONNECT_TIMEOUT, async {
        let tcp = TcpStream::connect(&address).await?;
        tcp.set_nodelay(true)?;
        tls.connect(pki::node_server_name(NodeId(id)), tcp).await
    });
    let timeout_message = || format!("no connection to {address} within {CONNECT_TIMEOUT:?}");
    connection.await.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, timeout_message()))?
}
