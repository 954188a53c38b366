//! Members in one process: real logs in temporary directories, real TLS on loopback.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::command::{Init, MemberCommand, ProjectCommand};
use basalt_model::identity::{Grant, Token};
use basalt_model::member::Member;
use basalt_model::secrets::Secrets;
use basalt_model::{
    Applied, Cluster, Command, Fingerprint, MemberName, NodeId, ProjectName, ProposeError, Timestamp, TokenId, testing,
};
use basalt_raft::transport::PeerCertificate;
use basalt_raft::{NodeIdentity, Options, RaftCluster, pki, tls};
use basalt_runtime::{Shutdown, Supervisor};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub const TIMEOUT: Duration = Duration::from_secs(20);

/// One member.
pub struct Node {
    pub dir: Arc<TempDir>,
    pub cluster: Arc<RaftCluster>,
    pub address: SocketAddr,
    pub registry: prometheus::Registry,
    listening: Option<(CancellationToken, JoinHandle<()>)>,
}

pub fn options(dir: &std::path::Path) -> Options {
    Options {
        segment_bytes: 1 << 20,
        reconcile_interval: Duration::from_millis(100),
        snapshot_entries: 60,
        keep_entries: 10,
        snapshot_bytes: 8 << 20,
        keep_bytes: 1 << 20,
        ..Options::new(dir.join("raft"), dir.join("identity"))
    }
}

pub async fn open(options: Options) -> Result<Arc<RaftCluster>, basalt_raft::Error> {
    open_with(options, &prometheus::Registry::new()).await
}

pub async fn open_with(
    options: Options,
    registry: &prometheus::Registry,
) -> Result<Arc<RaftCluster>, basalt_raft::Error> {
    RaftCluster::open(options, &Supervisor::new(Shutdown::new()), registry).await
}

/// Sends a gRPC call as an HTTP request with this certificate; returns the gRPC status.
pub async fn call(service: axum::Router, method: &str, from: u8, certificate: Option<PeerCertificate>) -> String {
    use tower::ServiceExt;
    // Field 1, `from`; the rest is empty.
    let message = [8, from];
    let body: Vec<u8> = [0, 0, 0, 0, 2].into_iter().chain(message).collect();
    let mut request = http::Request::post(format!("/basalt.raft.v1.Raft/{method}"))
        .version(http::Version::HTTP_2)
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(axum::body::Body::from(body))
        .unwrap();
    if let Some(certificate) = certificate {
        request.extensions_mut().insert(certificate);
    }
    let answer = service.oneshot(request).await.unwrap();
    answer.headers().get("grpc-status").map(|s| s.to_str().unwrap().to_owned()).unwrap_or_default()
}

impl Node {
    /// An uninitialised host.
    pub async fn fresh() -> Node {
        let address = free_address().await;
        let dir = Arc::new(TempDir::new().unwrap());
        let registry = prometheus::Registry::new();
        let cluster = open_with(options(dir.path()), &registry).await.unwrap();
        Node { dir, cluster, address, registry, listening: None }
    }

    pub fn metric(&self, name: &str) -> f64 {
        let families = self.registry.gather();
        let family = families.iter().find(|f| f.name() == name).unwrap_or_else(|| panic!("no metric {name}"));
        family.get_metric()[0].get_gauge().get_value()
    }

    pub fn id(&self) -> u64 {
        self.cluster.identity().unwrap().node_id.0
    }

    /// Serves the cluster port with this member's identity.
    pub async fn listen(&mut self) {
        let identity = self.cluster.identity().unwrap();
        let listener = TcpListener::bind(self.address).await.unwrap();
        self.listening = Some(serve(listener, &identity, &self.cluster));
    }

    /// Closes the cluster port and its connections. This member can still call others.
    pub async fn stop_listening(&mut self) {
        if let Some((stop, task)) = self.listening.take() {
            stop.cancel();
            task.await.unwrap();
        }
    }

    /// Stops the member as if its program had ended.
    pub async fn stop(&mut self) {
        self.stop_listening().await;
        self.cluster.shutdown().await;
    }

    /// Starts the program again on the same files.
    pub async fn restart(self) -> Node {
        let mut node = self;
        node.stop().await;
        let dir = Arc::clone(&node.dir);
        let address = node.address;
        drop(node);
        let cluster = reopen(dir.path()).await;
        let mut node = Node { dir, cluster, address, registry: prometheus::Registry::new(), listening: None };
        node.listen().await;
        node
    }
}

/// Opens a directory again: its lock is free once the last task has dropped the handle.
pub async fn reopen(dir: &std::path::Path) -> Arc<RaftCluster> {
    reopen_with(&options(dir)).await
}

pub async fn reopen_with(options: &Options) -> Arc<RaftCluster> {
    let began = Instant::now();
    loop {
        match open(options.clone()).await {
            Ok(cluster) => return cluster,
            Err(basalt_raft::Error::InUse(_)) if began.elapsed() < TIMEOUT => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(error) => panic!("{error:?}"),
        }
    }
}

/// Each call uses its own loopback address. On a shared one, another socket can take the port before a member binds it.
pub async fn free_address() -> SocketAddr {
    let [a, b, c, ..] = uuid::Uuid::new_v4().into_bytes();
    let address = std::net::Ipv4Addr::new(127, a.clamp(1, 254), b, c);
    TcpListener::bind((address, 0)).await.unwrap().local_addr().unwrap()
}

pub fn serve(
    listener: TcpListener,
    identity: &NodeIdentity,
    cluster: &Arc<RaftCluster>,
) -> (CancellationToken, JoinHandle<()>) {
    let acceptor = tokio_rustls::TlsAcceptor::from(tls::server_config(identity).unwrap());
    let cluster = Arc::clone(cluster);
    let stop = CancellationToken::new();
    let stopping = stop.clone();
    let task = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        loop {
            let stream = tokio::select! {
                () = stopping.cancelled() => break,
                accepted = listener.accept() => accepted.unwrap().0,
            };
            let acceptor = acceptor.clone();
            let cluster = Arc::clone(&cluster);
            connections.spawn(async move {
                stream.set_nodelay(true).unwrap();
                let Ok(tls) = acceptor.accept(stream).await else { return };
                if tls.get_ref().1.alpn_protocol() == Some(tls::FRAMES_PROTOCOL) {
                    return cluster.serve_frames(tls).await;
                }
                let peer = tls::peer_fingerprint(tls.get_ref().1.peer_certificates()).unwrap();
                let service = cluster.service().layer(axum::Extension(PeerCertificate(peer)));
                let service = hyper_util::service::TowerToHyperService::new(service);
                let builder = hyper_util::server::conn::auto::Builder::new(TokioExecutor::new());
                let _ = builder.serve_connection(TokioIo::new(tls), service).await;
            });
        }
    });
    (stop, task)
}

pub fn now() -> Timestamp {
    Timestamp(std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_micros() as u64)
}

pub fn member(id: u64, certificate: &str, address: SocketAddr) -> Member {
    let mut member = testing::member(NodeId(id), name(id).as_str());
    member.certificate_fingerprint = pki::fingerprint(certificate).unwrap();
    member.certificate_pem = certificate.to_owned();
    member.failure_domain = format!("rack{id}");
    member.announced.cluster_address = address.to_string();
    member.announced.feature_level = 1;
    member
}

pub fn name(id: u64) -> MemberName {
    MemberName::new(format!("node{id}")).unwrap()
}

/// Signs a certificate for a new node.
pub fn identity(secrets: &Secrets, cluster_id: uuid::Uuid, id: u64) -> NodeIdentity {
    let request = pki::node_request(&name(id)).unwrap();
    let certificate = pki::sign_node(secrets, &request.csr, NodeId(id), &name(id)).unwrap();
    NodeIdentity {
        node_id: NodeId(id),
        cluster_id,
        key: request.key,
        certificate,
        ca_certificate: secrets.ca_certificate.clone(),
        next_key_and_certificate: None,
    }
}

/// A cluster with one member.
pub async fn bootstrapped() -> Node {
    let mut node = Node::fresh().await;
    let cluster_id = uuid::Uuid::new_v4();
    let secrets = pki::make_secrets(cluster_id, &[]).unwrap();
    let identity = identity(&secrets, cluster_id, 1);
    let member = member(1, &identity.certificate, node.address);
    node.cluster.bootstrap(Init { cluster_id, secrets, member, at: now() }, identity).await.unwrap();
    node.listen().await;
    node
}

/// Admits another host through `through`, like the node's join procedure.
pub async fn join(through: &RaftCluster) -> Node {
    let mut node = Node::fresh().await;
    let view = through.linearizable().await.unwrap();
    let id = view.next_node_id;
    let identity = identity(&view.secrets, view.cluster_id, id);
    let token = TokenId(uuid::Uuid::new_v4());
    let secret_hash = Fingerprint::new("ab".repeat(32)).unwrap();
    let grant = Grant::Join(name(id));
    let made =
        Token { id: token, secret_hash: secret_hash.clone(), grant, created_at: now(), expires_at: Timestamp::NEVER };
    let add = basalt_model::command::IdentityCommand::AddToken(made);
    through.propose(Command::Identity(add)).await.unwrap();
    let member = Box::new(member(id, &identity.certificate, node.address));
    let join = MemberCommand::Join { token, secret_hash, member, at: now() };
    through.propose(Command::Member(join)).await.unwrap();
    node.cluster.start_member(identity).await.unwrap();
    node.listen().await;
    node
}

/// A group of `n` members whose voters are settled.
pub async fn group(n: usize) -> Vec<Node> {
    let mut nodes = vec![bootstrapped().await];
    for _ in 1..n {
        let node = join(&nodes[0].cluster).await;
        nodes.push(node);
    }
    let voters = if n < 3 { 1 } else { 3 };
    until("the voters are settled", || {
        nodes.iter().all(|node| {
            let standing = node.cluster.raft_status();
            standing.voters.len() == voters && standing.voters.len() + standing.learners.len() == n
        })
    })
    .await;
    nodes
}

/// A command that is easy to recognise: it adds a project with this name.
pub fn write(name: &str) -> Command {
    Command::Project(ProjectCommand::Add(testing::project(name)))
}

pub fn has(cluster: &RaftCluster, name: &str) -> bool {
    cluster.view().projects.contains_key(&ProjectName::new(name).unwrap())
}

/// Proposes until the project exists, as a client would that may repeat itself.
pub async fn write_with_retry(cluster: &RaftCluster, name: &str) {
    let began = Instant::now();
    loop {
        let answer: Result<Applied, ProposeError> = cluster.propose(write(name)).await;
        match answer {
            Ok(_) | Err(ProposeError::Rejected(basalt_model::Rejected::AlreadyExists { .. })) => return,
            Err(error) => assert!(began.elapsed() < TIMEOUT, "{error}"),
        }
    }
}

pub async fn until(what: &str, mut done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !done() {
        assert!(began.elapsed() < TIMEOUT, "not within {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub async fn leader(nodes: &[Node]) -> usize {
    let leads = || nodes.iter().position(|n| n.cluster.subscribe_leadership().borrow().is_local_leader);
    until("one member leads", || leads().is_some()).await;
    leads().unwrap_or(0)
}

pub fn logging() {
    use tracing_subscriber::EnvFilter;
    let filter = EnvFilter::try_from_env("BASALT_LOG").unwrap_or_else(|_| EnvFilter::new("off"));
    // Another test in this process may have set it already.
    let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
}
