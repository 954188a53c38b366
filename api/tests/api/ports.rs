//! In-memory ports of a node.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use axum::body::Body;
use basalt_api::Origin;
use basalt_model::command::{ClusterCommand, Init, MemberCommand};
use basalt_model::image::{Format, Image};
use basalt_model::instance::Kind;
use basalt_model::network::Network;
use basalt_model::secrets::Secrets;
use basalt_model::{
    Cluster, Command, Fingerprint, InstanceId, Mac, NetworkKey, NetworkName, NodeId, StateView, Timestamp, Version,
    VolumeId,
};
use basalt_port::diagnostics::{HealthCheck, HostDiagnostics, TraceRequest, TrafficPath};
use basalt_port::files::{
    FileAttributes, FileEntry, FileError, FileKind, Files, OpenDir, OpenFile, OpenOptions, SetAttributes, Tree,
};
use basalt_port::image::{ImageFacts, ImageFiles, ImageUpload, Images, PublishRequest};
use basalt_port::parts::ImageParts;
use basalt_port::peers::Peers;
use basalt_port::remote::{Offer, ProgressCallback, PushTarget, RemoteImage, Remotes};
use basalt_port::transfer::{Rounds, Transfer, Transfers};
use basalt_port::{Bootstrap, HostFacts, HostPart, JoinTicket, LiveState, Membership, PortError, Telemetry, secret};
use basalt_service::identity::PeerCertificate;
use basalt_types::acl::LogEntry;
use basalt_types::diagnosis::{Finding, Host, Trace};
use basalt_types::image_metadata::ImageMetadata;
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tower::ServiceExt;

use crate::world::{LocalCluster, member};

/// Forwards requests to the routers of other members over a real HTTP connection in memory, as the members' listeners
/// would receive them.
#[derive(Debug, Clone, Default)]
pub(crate) struct RouterPeers {
    routers: Arc<Mutex<BTreeMap<NodeId, Router>>>,
    me: NodeId,
}

impl RouterPeers {
    pub(crate) fn of(&self, me: NodeId) -> Self {
        RouterPeers { me, ..self.clone() }
    }

    pub(crate) fn add(&self, node: NodeId, router: Router) {
        self.routers.lock().insert(node, router);
    }

    /// Makes a member unreachable for the others until it is added again.
    pub(crate) fn cut_off(&self, node: NodeId) -> Router {
        self.routers.lock().remove(&node).unwrap()
    }
}

#[async_trait]
impl Peers for RouterPeers {
    async fn forward(&self, node: NodeId, request: http::Request<Body>) -> Result<http::Response<Body>, PortError> {
        let gone = || PortError::Unavailable(format!("member {node} cannot be reached"));
        let router = self.routers.lock().get(&node).cloned().ok_or_else(gone)?;
        let fingerprint = Fingerprint::new(format!("{:064x}", self.me.0)).unwrap();
        let certificate = Arc::new(PeerCertificate { fingerprint, der: Vec::new() });
        let (here, there) = tokio::io::duplex(1 << 16);
        let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
            let mut request = request.map(Body::new);
            let remote = "127.0.0.1:1".parse().unwrap();
            request.extensions_mut().insert(Origin::Cluster { certificate: certificate.clone(), remote });
            router.clone().oneshot(request)
        });
        tokio::spawn(async move {
            let http = hyper::server::conn::http1::Builder::new();
            http.serve_connection(TokioIo::new(there), service).with_upgrades().await
        });
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(here)).await.map_err(|_| gone())?;
        tokio::spawn(connection.with_upgrades());
        let response = sender.send_request(request).await.map_err(|_| gone())?;
        Ok(response.map(Body::new))
    }
}

/// State of OVN networks, set by tests.
#[derive(Debug, Default)]
pub(crate) struct FakeDiagnostics {
    pub(crate) looks: AtomicBool,
    pub(crate) seen: Mutex<TrafficPath>,
    pub(crate) checked: Mutex<Vec<HealthCheck>>,
}

#[async_trait]
impl HostDiagnostics for FakeDiagnostics {
    async fn has_southbound_database(&self) -> bool {
        self.looks.load(Ordering::SeqCst)
    }

    async fn traffic_path(&self, _view: &StateView, _network: &Network) -> TrafficPath {
        if self.has_southbound_database().await {
            self.seen.lock().clone()
        } else {
            TrafficPath {
                southbound_error: Some("this member knows no southbound database".into()),
                ..TrafficPath::default()
            }
        }
    }

    async fn health_checks(
        &self,
        _view: &StateView,
        _net: &Network,
        at: &[IpAddr],
    ) -> Result<Vec<HealthCheck>, PortError> {
        let all = self.checked.lock();
        Ok(all.iter().filter(|checked| at.contains(&checked.address)).cloned().collect())
    }

    async fn switch_state(&self) -> Host {
        Host { chassis: "ch".into(), ..Host::default() }
    }

    /// Returns one finding per host.
    async fn diagnose(&self, _network: &Network, hosts: &BTreeMap<String, Host>) -> Vec<Finding> {
        let finding = |(name, host): (&String, &Host)| Finding {
            severity: if host.lacking.is_empty() { "note" } else { "error" }.into(),
            location: name.clone(),
            what: host.lacking.clone(),
            ..Finding::default()
        };
        hosts.iter().map(finding).collect()
    }

    async fn can_trace(&self) -> bool {
        self.has_southbound_database().await
    }

    async fn trace(&self, question: TraceRequest) -> Result<Trace, PortError> {
        let end = format!(
            "{:?} to {} from {}",
            question.payload, question.destination, question.port_names[&question.source_logical_port]
        );
        Ok(Trace { outcome: "left".into(), end, raw: "raw".into(), ..Trace::default() })
    }
}

/// Live states set by tests.
#[derive(Debug, Default)]
pub(crate) struct FakeTelemetry(
    pub(crate) Mutex<BTreeMap<InstanceId, LiveState>>,
    AtomicUsize,
    /// What members were asked to have applied.
    pub(crate) Mutex<Vec<(HostPart, Version)>>,
    /// Whether the northbound database is out of reach.
    pub(crate) AtomicBool,
    /// Standby copies: their members, and their ages in seconds.
    pub(crate) Mutex<BTreeMap<InstanceId, Vec<(NodeId, u64)>>>,
);

impl FakeTelemetry {
    /// Returns how often all members were asked.
    pub(crate) fn rounds(&self) -> usize {
        self.1.load(Ordering::SeqCst)
    }
}

#[async_trait]
impl Telemetry for FakeTelemetry {
    async fn live_states(&self) -> BTreeMap<InstanceId, LiveState> {
        self.1.fetch_add(1, Ordering::SeqCst);
        self.local_live_states()
    }

    fn local_live_states(&self) -> BTreeMap<InstanceId, LiveState> {
        self.0.lock().clone()
    }

    async fn measure(&self, id: InstanceId) -> Option<LiveState> {
        self.0.lock().get(&id).cloned()
    }

    async fn standby_copies(&self) -> BTreeMap<InstanceId, Vec<(NodeId, u64)>> {
        self.4.lock().clone()
    }

    async fn traffic(&self) -> basalt_port::Traffic {
        BTreeMap::new()
    }

    fn pool_space(&self) -> BTreeMap<String, (u64, u64)> {
        ["default", "tank"].map(|pool| (pool.to_owned(), (60, 100))).into()
    }

    /// The first member is nearly full.
    fn load(&self, node: NodeId) -> Option<basalt_model::port::Load> {
        let memory_available = if node == NodeId(1) { 1 << 30 } else { 6 << 30 };
        Some(basalt_model::port::Load { load1: 0.5, memory_available, ..Default::default() })
    }

    async fn leases(&self, _network: &NetworkName) -> Vec<(Mac, IpAddr, String)> {
        vec![(Mac([0, 0x16, 0x3e, 0, 0, 9]), "10.99.0.9".parse().unwrap(), "c9".into())]
    }

    /// The line `nonsense` is rejected.
    async fn check_dnsmasq(&self, network: &Network) -> Result<(), PortError> {
        let is_rejected = network.config.values().any(|lines| lines == "nonsense");
        if is_rejected { Err(PortError::Invalid("bad option at line 1".into())) } else { Ok(()) }
    }

    async fn acl_log(&self, list: u32) -> Result<Vec<LogEntry>, PortError> {
        let entry = |time: &str| LogEntry { time: time.into(), proto: format!("list {list}"), ..LogEntry::default() };
        Ok(vec![entry("2026-01-02T03:04:05.678Z"), entry("2026-01-02T03:04:06.789Z")])
    }

    /// Networks called `foreign0` cannot be set up.
    async fn await_applied(&self, part: HostPart, version: Version) -> Result<BTreeMap<NetworkKey, String>, PortError> {
        // The question whether the member follows changes at all.
        if version == Version::default() {
            return Ok(BTreeMap::new());
        }
        self.2.lock().push((part, version));
        if part == HostPart::Northbound && self.3.load(Ordering::SeqCst) {
            return Err(PortError::Unavailable("no database".into()));
        }
        let foreign = NetworkKey::in_default(NetworkName::new("foreign0").unwrap());
        Ok([(foreign, "foreign0 belongs to somebody else".to_owned())].into())
    }
}

/// In-memory parts of images.
#[derive(Debug, Default)]
pub(crate) struct FakeParts(Mutex<BTreeMap<InstanceId, Parts>>);

/// Metadata, and templates by name.
type Parts = (ImageMetadata, BTreeMap<String, Vec<u8>>);

impl FakeParts {
    fn with<T>(&self, id: InstanceId, f: impl FnOnce(&mut Parts) -> T) -> T {
        f(self.0.lock().entry(id).or_default())
    }
}

#[async_trait]
impl ImageParts for FakeParts {
    async fn metadata(&self, id: InstanceId) -> Result<ImageMetadata, PortError> {
        Ok(self.with(id, |parts| parts.0.clone()))
    }

    async fn set_metadata(&self, id: InstanceId, metadata: ImageMetadata) -> Result<(), PortError> {
        // Yield to other tasks, as a disk write would.
        tokio::task::yield_now().await;
        self.with(id, |parts| parts.0 = metadata);
        Ok(())
    }

    async fn templates(&self, id: InstanceId) -> Result<Vec<String>, PortError> {
        Ok(self.with(id, |parts| parts.1.keys().cloned().collect()))
    }

    async fn template(&self, id: InstanceId, name: &str) -> Result<Vec<u8>, PortError> {
        self.with(id, |parts| parts.1.get(name).cloned()).ok_or_else(|| PortError::NotFound("Template".into()))
    }

    async fn set_template(&self, id: InstanceId, name: &str, content: Vec<u8>) -> Result<(), PortError> {
        self.with(id, |parts| parts.1.insert(name.to_owned(), content));
        Ok(())
    }

    async fn remove_template(&self, id: InstanceId, name: &str) -> Result<(), PortError> {
        let removed = self.with(id, |parts| parts.1.remove(name));
        removed.map(drop).ok_or_else(|| PortError::NotFound("Template".into()))
    }
}

/// Images as plain files. Any upload is an image unless it starts with `bad`; the format says whether it came in one
/// part or two.
#[derive(Debug)]
pub(crate) struct DiskImages(PathBuf);

impl DiskImages {
    pub(crate) fn new(directory: PathBuf) -> Self {
        std::fs::create_dir_all(&directory).unwrap();
        DiskImages(directory)
    }
}

struct Upload {
    directory: PathBuf,
    name: String,
    metadata: File,
    rootfs: Option<File>,
    size: u64,
    hashed: Vec<u8>,
}

#[async_trait]
impl ImageUpload for Upload {
    async fn write_metadata(&mut self, bytes: Bytes) -> Result<(), PortError> {
        self.size += bytes.len() as u64;
        self.hashed.extend_from_slice(&bytes);
        self.metadata.write_all(&bytes).map_err(|e| PortError::Internal(e.to_string()))
    }

    async fn write_rootfs(&mut self, bytes: Bytes) -> Result<(), PortError> {
        self.size += bytes.len() as u64;
        self.hashed.extend_from_slice(&bytes);
        let path = self.directory.join(format!("{}.rootfs", self.name));
        let file = self.rootfs.get_or_insert_with(|| File::create(path).unwrap());
        file.write_all(&bytes).map_err(|e| PortError::Internal(e.to_string()))
    }

    async fn finish(self: Box<Self>) -> Result<ImageFacts, PortError> {
        if self.hashed.starts_with(b"bad") {
            return Err(PortError::Invalid("metadata.yaml is missing".into()));
        }
        let fingerprint = secret::sha256(&self.hashed);
        let to = |suffix: &str| self.directory.join(format!("{fingerprint}{suffix}"));
        std::fs::rename(self.directory.join(&self.name), to("")).unwrap();
        if self.rootfs.is_some() {
            std::fs::rename(self.directory.join(format!("{}.rootfs", self.name)), to(".rootfs")).unwrap();
        }
        Ok(ImageFacts {
            size: self.size,
            kind: Kind::Container,
            architecture: "x86_64".into(),
            format: if self.rootfs.is_some() { Format::Split } else { Format::Unified },
            properties: [("os".to_owned(), "Debian".to_owned())].into_iter().collect(),
            created_at: Timestamp(1_000_000),
            expires_at: Timestamp::NEVER,
            fingerprint,
        })
    }
}

#[async_trait]
impl Images for DiskImages {
    /// Publishes an image whose content describes the request.
    async fn publish(
        &self,
        wanted: PublishRequest,
        say: &(dyn Fn(u64) + Send + Sync),
    ) -> Result<ImageFacts, PortError> {
        let text = format!("{} {:?} {:?}", wanted.instance, wanted.snapshot, wanted.compression);
        let mut upload = self.begin_upload().await?;
        upload.write_metadata(text.into()).await?;
        say(1_500_000);
        let facts = upload.finish().await?;
        let properties = wanted.properties.unwrap_or_else(|| facts.properties.clone());
        Ok(ImageFacts { properties, created_at: wanted.created_at, expires_at: wanted.expires_at, ..facts })
    }

    async fn begin_upload(&self) -> Result<Box<dyn ImageUpload>, PortError> {
        let name = secret::random_secret();
        let metadata = File::create(self.0.join(&name)).map_err(|e| PortError::Internal(e.to_string()))?;
        let hashed = Vec::new();
        Ok(Box::new(Upload { directory: self.0.clone(), name, metadata, rootfs: None, size: 0, hashed }))
    }

    async fn fetch_and_protect(&self, _: &Image) -> Result<(), PortError> {
        Ok(())
    }

    fn release(&self, _: &Fingerprint) {}

    async fn files(&self, image: &Image) -> Result<ImageFiles, PortError> {
        let rootfs = self.0.join(format!("{}.rootfs", image.fingerprint));
        Ok(ImageFiles {
            metadata: self.0.join(image.fingerprint.as_str()),
            rootfs: (image.format == Format::Split).then_some(rootfs),
        })
    }
}

/// In-memory image server. Each name leads to one image, which stays the same until a test changes it.
#[derive(Debug, Default)]
pub(crate) struct FakeRemotes {
    pub(crate) directory: PathBuf,
    /// Content by name, or by project and name.
    pub(crate) images: Mutex<BTreeMap<String, &'static [u8]>>,
    /// Policy of the last look-up or push.
    pub(crate) policy: Mutex<basalt_port::remote::ServerPolicy>,
    /// Names of all downloads so far, and a lock that makes downloads wait.
    pub(crate) pulls: Mutex<Vec<String>>,
    pub(crate) hold: tokio::sync::RwLock<()>,
    /// Number of downloads that have ended or were abandoned.
    pub(crate) over: Arc<AtomicUsize>,
}

fn place(wanted: &RemoteImage) -> String {
    match wanted.source.project.as_str() {
        "" => wanted.name.clone(),
        project => format!("{project}/{}", wanted.name),
    }
}

struct Over(Arc<AtomicUsize>);

impl Drop for Over {
    fn drop(&mut self) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

#[async_trait]
impl Remotes for FakeRemotes {
    fn check_url(&self, url: &str) -> Result<(), PortError> {
        if url.starts_with("https://") {
            Ok(())
        } else {
            Err(PortError::Invalid(format!("{url}: is not an https URL")))
        }
    }

    async fn look_up(&self, wanted: &RemoteImage) -> Result<Offer, PortError> {
        self.policy.lock().clone_from(&wanted.policy);
        let images = self.images.lock();
        let found =
            images.get(&place(wanted)).ok_or_else(|| PortError::NotFound(format!("Image {:?}", wanted.name)))?;
        let fingerprint = Some(secret::sha256(found));
        Ok(Offer { fingerprint, filename: "far.tar".into(), public: true, ..Offer::default() })
    }

    async fn list(
        &self,
        server: &str,
        _: &basalt_port::remote::ServerPolicy,
    ) -> Result<Vec<basalt_port::remote::ListedImage>, PortError> {
        self.check_url(server).map(|()| Vec::new())
    }

    async fn pull(
        &self,
        wanted: &RemoteImage,
        offer: &Offer,
        notify: ProgressCallback<'_>,
    ) -> Result<ImageFacts, PortError> {
        let _over = Over(self.over.clone());
        self.pulls.lock().push(wanted.name.clone());
        notify("rootfs: 50% (1.00MB/s)".into());
        let _go = self.hold.read().await;
        let content = self.images.lock()[&place(wanted)];
        let mut upload = DiskImages(self.directory.clone()).begin_upload().await?;
        upload.write_metadata(Bytes::from_static(content)).await?;
        let facts = upload.finish().await?;
        assert_eq!(Some(&facts.fingerprint), offer.fingerprint.as_ref());
        Ok(facts)
    }

    async fn push(&self, image: &Image, target: &PushTarget, _: ProgressCallback<'_>) -> Result<(), PortError> {
        self.policy.lock().clone_from(&target.policy);
        let project = if target.project.is_empty() { String::new() } else { format!(" in {}", target.project) };
        let to = format!("{} to {} with {}{project}", image.fingerprint, target.server, target.secret);
        self.pulls.lock().push(to);
        Ok(())
    }
}

/// Facts about a host that does not exist.
#[derive(Debug)]
pub(crate) struct Facts(pub(crate) LocalCluster);

#[async_trait]
impl Membership for Facts {
    async fn bootstrap(&self, wanted: Bootstrap) -> Result<(), PortError> {
        let mut first = member(1);
        first.name = wanted.name;
        let init =
            Init { cluster_id: uuid::Uuid::new_v4(), secrets: Secrets::default(), member: first, at: Timestamp(1) };
        let init = Command::Cluster(ClusterCommand::Init(Box::new(init)));
        self.0.propose(init).await.map(|_| ()).map_err(|e| PortError::Conflict(e.to_string()))
    }

    async fn join(&self, ticket: JoinTicket, _wanted: Bootstrap) -> Result<(), PortError> {
        Err(PortError::Unavailable(format!("nobody answers at {:?}", ticket.addresses)))
    }

    async fn remove(&self, node: NodeId, force: bool) -> Result<(), PortError> {
        let remove = Command::Member(MemberCommand::Remove { id: node, force });
        self.0.propose(remove).await.map(|_| ()).map_err(|e| PortError::Conflict(e.to_string()))
    }

    fn new_authority(&self) -> Result<basalt_model::ca_rotation::Authority, PortError> {
        Err(PortError::Conflict("these members have no CA".into()))
    }

    fn host_facts(&self) -> HostFacts {
        HostFacts {
            kernel: "Linux".into(),
            kernel_version: "6.1.0".into(),
            kernel_architecture: "x86_64".into(),
            os_name: "Debian GNU/Linux".into(),
            os_version: "12".into(),
            hostname: "fresh".into(),
            engine_versions: [("lxc".to_owned(), "5.0.2".to_owned())].into_iter().collect(),
            storage_driver_versions: [("dir", "1"), ("zfs", "zfs-fuse")]
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
                .into(),
            cpu_count: 4,
            memory_total: 8 << 30,
            ..HostFacts::default()
        }
    }
}

/// Every volume that somebody waits for is half there.
#[derive(Debug)]
pub(crate) struct HalfWay;

#[async_trait]
impl Transfers for HalfWay {
    async fn progress(&self, _: NodeId, _: VolumeId) -> Option<Transfer> {
        Some(Transfer { done_bytes: 1000, total_bytes: 2000, elapsed: Duration::from_secs(1) })
    }

    async fn rounds(&self, _: NodeId, _: VolumeId) -> Option<Rounds> {
        Some(Rounds { count: 3, last_duration: Duration::from_millis(400) })
    }
}

/// Guests with only an empty root directory: the file routes have separate tests next to their code.
#[derive(Debug)]
pub(crate) struct NoFiles;

#[async_trait]
impl Files for NoFiles {
    async fn stat(&self, _: Tree, path: &Path, _: bool) -> Result<FileAttributes, FileError> {
        if path == Path::new("/") {
            Ok(FileAttributes {
                kind: FileKind::Dir,
                mode: 0o755,
                uid: 0,
                gid: 0,
                size: 0,
                link_count: 1,
                modified_at_secs: 0,
            })
        } else {
            Err(FileError::NotFound)
        }
    }
    async fn set_attributes(&self, _: Tree, _: &Path, _: SetAttributes) -> Result<(), FileError> {
        Err(FileError::ReadOnly)
    }
    async fn open(&self, _: Tree, _: &Path, _: OpenOptions) -> Result<Arc<dyn OpenFile>, FileError> {
        Err(FileError::ReadOnly)
    }
    async fn open_dir(&self, _: Tree, _: &Path) -> Result<Box<dyn OpenDir>, FileError> {
        Ok(Box::new(Nothing))
    }
    async fn mkdir(&self, _: Tree, _: &Path, _: u32) -> Result<(), FileError> {
        Err(FileError::ReadOnly)
    }
    async fn remove_file(&self, _: Tree, _: &Path) -> Result<(), FileError> {
        Err(FileError::ReadOnly)
    }
    async fn remove_dir(&self, _: Tree, _: &Path) -> Result<(), FileError> {
        Err(FileError::ReadOnly)
    }
    async fn rename(&self, _: Tree, _: &Path, _: &Path, _: bool) -> Result<(), FileError> {
        Err(FileError::ReadOnly)
    }
    async fn symlink(&self, _: Tree, _: &Path, _: &Path) -> Result<(), FileError> {
        Err(FileError::ReadOnly)
    }
    async fn hard_link(&self, _: Tree, _: &Path, _: &Path) -> Result<(), FileError> {
        Err(FileError::ReadOnly)
    }
    async fn readlink(&self, _: Tree, _: &Path) -> Result<PathBuf, FileError> {
        Err(FileError::NotFound)
    }
}

struct Nothing;

#[async_trait]
impl OpenDir for Nothing {
    async fn next(&mut self, _: usize) -> Result<Vec<FileEntry>, FileError> {
        Ok(Vec::new())
    }
}

#[async_trait]
impl basalt_port::https::Https for FakeRemotes {
    async fn send(&self, request: http::Request<Vec<u8>>) -> Result<http::Response<Vec<u8>>, PortError> {
        Err(PortError::Unavailable(format!("{} cannot be reached", request.uri())))
    }
}
