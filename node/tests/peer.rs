//! The client for other members, tested against the real cluster port on loopback.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use axum::routing::get;
use basalt_api::serve::Limits;
use basalt_model::command::{Init, MemberCommand};
use basalt_model::member::Health;
use basalt_model::pool::PoolKind;
use basalt_model::{Command, Epoch, MemberName, NodeId, Timestamp, VolumeId, testing};
use basalt_node::peer::client::PeerClient;
use basalt_node::peer::streams;
use basalt_node::peer::volumes::PeerVolumes;
use basalt_port::peers::Peers;
use basalt_raft::testing::LocalCluster;
use basalt_raft::{NodeIdentity, pki, tls};
use basalt_runtime::{OnPanic, Shutdown, Supervisor};
use basalt_storage::fake::FakeStore;
use basalt_storage::{Content, NewVolume, Point, Progress, Selection, Store};
use basalt_transfer::volume::VolumeTransport;
use basalt_transfer::{
    DestinationVolume, FetchOptions, Refusal, Sessions, StreamFormat, TemporarySnapshots, VolumeExport, VolumeProvider,
    fetch,
};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::Request;
use tokio::sync::Notify;

const PEER: NodeId = NodeId(1);

struct Bed {
    cluster: Arc<LocalCluster>,
    client: Arc<PeerClient>,
    shutdown: Shutdown,
}

impl Bed {
    /// Starts a member that serves `router`, and a client with the member's identity.
    async fn new(router: Router) -> Self {
        let cluster_id = uuid::Uuid::from_u128(7);
        let name = MemberName::new("node1").unwrap();
        let secrets = pki::make_secrets(cluster_id, &["node1".into()]).unwrap();
        let request = pki::node_request(&name).unwrap();
        let certificate = pki::sign_node(&secrets, &request.csr, PEER, &name).unwrap();
        let ca_certificate = secrets.ca_certificate.clone();
        let identity = NodeIdentity {
            node_id: PEER,
            cluster_id,
            key: request.key,
            certificate: certificate.clone(),
            ca_certificate,
            next_key_and_certificate: None,
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let cluster_address = listener.local_addr().unwrap().to_string();
        let mut member = testing::member(PEER, name.as_str());
        member.certificate_fingerprint = pki::fingerprint(&certificate).unwrap();
        member.certificate_pem = certificate;
        member.announced.cluster_address = cluster_address;
        let shutdown = Shutdown::new();
        let supervisor = Supervisor::new(shutdown.clone());
        let tls = Arc::new(ArcSwapOption::new(Some(tls::server_config(&identity).unwrap())));
        let serving =
            basalt_api::serve_cluster(listener, tls, router, Limits::for_open_file_limit(1024), shutdown.token());
        supervisor.spawn("cluster port", OnPanic::Fatal, serving);
        let cluster = LocalCluster::initialised_with(Init { cluster_id, secrets, member, at: Timestamp(1) });
        let client = Arc::new(PeerClient::new(cluster.clone(), supervisor));
        client.set_identity(tls::client_config(&identity).unwrap());
        Bed { cluster, client, shutdown }
    }
}

impl Drop for Bed {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

fn ask(path: &str) -> Request<Body> {
    Request::get(path).body(Body::empty()).unwrap()
}

fn silent() -> Router {
    Router::new().route("/silent", get(std::future::pending::<String>))
}

#[tokio::test]
async fn an_answer_that_does_not_come_in_time_is_an_error() {
    let bed = Bed::new(silent()).await;
    let answer = bed.client.get_json::<String>(PEER, "/silent", Duration::from_millis(200)).await;
    assert!(answer.unwrap_err().to_string().ends_with("did not answer in time"));
    let answer = bed.client.get_json::<String>(PEER, "/unknown", Duration::from_secs(10)).await;
    assert!(answer.unwrap_err().to_string().contains("404"));
}

#[tokio::test]
async fn a_member_that_goes_offline_ends_waiting_but_no_stream() {
    let rest = Arc::new(Notify::new());
    let until = Arc::clone(&rest);
    let stream = move || {
        let tail = stream::once(async move {
            until.notified().await;
            Ok::<_, std::io::Error>(Bytes::from_static(b"tail"))
        });
        let body = Body::from_stream(stream::iter([Ok(Bytes::from_static(b"head, "))]).chain(tail));
        std::future::ready(body)
    };
    let bed = Bed::new(silent().route("/stream", get(stream))).await;
    let streaming = bed.client.forward(PEER, ask("/stream")).await.unwrap();
    let health = Health::Offline { since: Timestamp(2) };
    bed.cluster.apply(&Command::Member(MemberCommand::SetHealth { id: PEER, health })).unwrap();
    let waiting = tokio::time::timeout(Duration::from_secs(60), bed.client.forward(PEER, ask("/silent")));
    let error = waiting.await.unwrap().unwrap_err().to_string();
    assert!(error.ends_with("member node1 cannot be reached: it went offline before it answered"), "{error}");
    rest.notify_one();
    assert_eq!(axum::body::to_bytes(streaming.into_body(), 100).await.unwrap(), "head, tail");
}

/// A member that has no volume.
#[derive(Debug)]
struct Empty;

#[async_trait]
impl VolumeProvider for Empty {
    async fn export_volume(&self, request: &basalt_transfer::Request) -> Result<VolumeExport, Refusal> {
        Err(Refusal { why: format!("there is no volume {}", request.source_volume), is_temporary: false })
    }
}

#[tokio::test]
async fn volumes_come_on_connections_that_are_upgraded() {
    let dir = tempfile::tempdir().unwrap();
    let shutdown = Shutdown::new();
    let scratch = TemporarySnapshots::new(dir.path().join("notes"));
    let supervisor = Supervisor::new(shutdown.clone());
    let sessions = Sessions::new(Arc::new(Empty), scratch.clone(), supervisor.clone());
    let bed = Bed::new(streams::routes(sessions, supervisor)).await;
    let store = Store::new(Arc::new(FakeStore::new(PoolKind::Zfs, dir.path().join("pool"))));
    let id = VolumeId(uuid::Uuid::from_u128(9));
    let to = NewVolume::custom(id, Epoch(1), Content::Files, None);
    let selection = Selection { content_point: Point::Now, snapshots: Vec::new() };
    let options = FetchOptions { source_volume: id, epoch: Epoch(1), target_epoch: None, selection, rate_limit: None };
    let target = DestinationVolume {
        store: &store,
        error_context: "p",
        new_volume: &to,
        is_refresh: false,
        temporary_snapshots: &scratch,
        format: StreamFormat::Any,
    };
    let link = PeerVolumes(bed.client.clone()).link(PEER);
    let refused = fetch(&*link, target, &options, &Progress::new()).await.unwrap_err();
    assert_eq!(refused.to_string(), format!("there is no volume {id}"));
    let plain = bed.client.forward(PEER, ask("/internal/streams")).await.unwrap();
    assert_eq!(plain.status(), 400, "it is no page");
    shutdown.cancel();
}
