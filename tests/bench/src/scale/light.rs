//! Lightweight members. Each has its own certificate, ports and connections, joins with a token, receives the log, and
//! sends heartbeats with the agent's code. They share one replica of the state, as a thousand would not fit into memory.
//! They have no engine: they report an instance as created as soon as it is placed on them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use axum::extract::ws::{Message, WebSocket};
use axum::extract::{Request, WebSocketUpgrade};
use axum::routing::get;
use axum::{Router, middleware};
use basalt_api::Origin;
use basalt_api::serve::{AcceptSettings, Limits, OtherProtocol, TlsSlot};
use basalt_model::command::{InstanceCommand, MemberCommand, PoolCommand};
use basalt_model::instance::{Instance, Phase, Report};
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::member::Announcement;
use basalt_model::pool::PoolStatus;
use basalt_model::{Cluster, Command, Fingerprint, MemberName, NodeId, PoolName, testing};
use basalt_node::peer::client::PeerClient;
use basalt_node::peer::{heartbeat, join, live};
use basalt_port::JoinTicket;
use basalt_raft::testing::light::LightMember;
use basalt_raft::transport::PeerCertificate;
use basalt_raft::{NodeIdentity, RaftCluster, tls};
use basalt_runtime::{Shutdown, Supervisor, host_info};
use basalt_tests::api::Api;
use basalt_tests::testbed::Testbed;
use basalt_tests::wait;
use nix::sched::{CloneFlags, setns};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::RwLock;
use serde_json::json;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

const DISK: u64 = 1 << 40;
const RETRY: Duration = Duration::from_millis(200);
/// Interval of an agent's pings to an event listener.
const PING: Duration = Duration::from_secs(10);

/// The members, which stop when this is dropped.
#[derive(Debug)]
pub(super) struct LightMembers {
    /// Its threads are in the network namespace of the testbed's bridge.
    runtime: Runtime,
    host: Arc<Host>,
}

/// What the members share.
#[derive(Debug)]
struct Host {
    address: Ipv4Addr,
    directory: tempfile::TempDir,
    supervisor: Supervisor,
    /// That of the first member.
    replica: Arc<RaftCluster>,
    members: RwLock<BTreeMap<NodeId, Arc<dyn Cluster>>>,
    followers: RwLock<Vec<Arc<LightMember>>>,
}

impl LightMembers {
    pub(super) fn new(bed: &Testbed) -> Result<Self> {
        let (_, files) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, files, files)?;
        let namespace = File::open(format!("/run/netns/{}", bed.fabric.netns()))?;
        let enter = move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET).expect("root can enter a namespace");
            // These threads stand for a thousand hosts, and would get the CPU time of two agents' threads.
            rustix::process::setpriority_process(None, -10).expect("root can raise its priority");
        };
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().on_thread_start(enter).build()?;
        let address = bed.fabric.gateway();
        let directory = tempfile::tempdir_in(bed.dir())?;
        let host = runtime.block_on(runtime.spawn(async move {
            let supervisor = Supervisor::new(Shutdown::new());
            let options = basalt_raft::Options::new(directory.path().join("raft"), directory.path().join("identity"));
            let replica = RaftCluster::open(options, &supervisor, &prometheus::Registry::new()).await?;
            let (members, followers) = Default::default();
            anyhow::Ok(Arc::new(Host { address, directory, supervisor, replica, members, followers }))
        }))??;
        runtime.spawn(Arc::clone(&host).report_instances());
        Ok(LightMembers { runtime, host })
    }

    /// Adds a member with a token from `api`, and waits until it can take instances. The first must join alone.
    pub(super) fn join(&self, api: &Api, number: usize) -> Result<()> {
        let name = format!("light{number}");
        let token = api.call("POST", "/1.0/cluster/members", &json!({ "server_name": name }))?.metadata()?;
        let token = &token["metadata"];
        let text = |key: &str| token[key].as_str().with_context(|| format!("no {key} in {token}"));
        let ticket = JoinTicket {
            name: MemberName::new(name)?,
            fingerprint: Fingerprint::new(text("fingerprint")?)?,
            addresses: serde_json::from_value(token["addresses"].clone())?,
            secret: text("secret")?.to_owned(),
        };
        self.runtime.block_on(self.runtime.spawn(Arc::clone(&self.host).join(ticket)))?
    }

    /// The largest number of instances on one member, including the agents.
    pub(super) fn most_instances(&self) -> usize {
        let view = self.host.replica.view();
        view.members.keys().map(|node| view.instances_owned_by(*node).count()).max().unwrap_or(0)
    }

    /// Waits until all have received what is committed now.
    pub(super) fn catch_up(&self, limit: Duration) -> Result<()> {
        let replica = Arc::clone(&self.host.replica);
        let version = self.runtime.block_on(self.runtime.spawn(async move { replica.linearizable().await }))??.version;
        wait::until_true("the spare members have the log", limit, || {
            Ok(self.host.followers.read().iter().all(|member| member.last_received_index() >= version))
        })
    }
}

impl Host {
    async fn join(self: Arc<Self>, ticket: JoinTicket) -> Result<()> {
        let bind = || TcpListener::bind((self.address, 0));
        let public = bind().await?;
        let internal = bind().await?;
        let announcement = Announcement {
            api_address: public.local_addr()?.to_string(),
            cluster_address: internal.local_addr()?.to_string(),
            feature_level: FEATURE_LEVEL,
            architecture: std::env::consts::ARCH.into(),
            engine_versions: testing::map(&[("container", "fake")]),
            // As the agents announce them: the scheduler would otherwise prefer those.
            memory_bytes: host_info::meminfo("MemTotal").context("no MemTotal")?,
            cpus: u32::try_from(std::thread::available_parallelism()?.get())?,
            ..testing::member(NodeId(0), "light").announced
        };
        let attempt = self.directory.path().join(ticket.name.as_str());
        let identity = join::request_admission(&attempt, &ticket, ticket.name.clone(), announcement.clone()).await?;
        let me = identity.node_id;
        let member = self.start(&identity, internal).await?;
        self.members.write().insert(me, Arc::clone(&member));

        let secrets = member.view().secrets.clone();
        let certificate = basalt_api::serve::tls::public_config(&secrets.api_certificate, &secrets.api_key)?;
        let shutdown = self.supervisor.shutdown();
        let slot = TlsSlot::new(Some(certificate).into());
        tokio::spawn(basalt_api::serve_tls(
            public,
            slot,
            Router::new(),
            Limits::for_open_file_limit(1024),
            shutdown.token(),
        ));
        let peers = Arc::new(PeerClient::new(Arc::clone(&member), self.supervisor.clone()));
        peers.set_identity(tls::client_config(&identity)?);
        tokio::spawn(heartbeat::run(
            Arc::clone(&member),
            peers,
            Arc::default(),
            Arc::default(),
            Arc::default(),
            shutdown.clone(),
        ));

        propose(&*member, Command::Member(MemberCommand::Announce { id: me, announcement: announcement.into() })).await;
        let name = PoolName::new("default")?;
        let status = PoolStatus::Ready { total_bytes: DISK };
        propose(&*member, Command::Pool(PoolCommand::Status { name, node: me, status })).await;
        Ok(())
    }

    /// Serves a member's cluster port, and waits until the leader has sent it the state.
    async fn start(&self, identity: &NodeIdentity, listener: TcpListener) -> Result<Arc<dyn Cluster>> {
        let replica = Arc::clone(&self.replica);
        let (member, raft, serve): (Arc<dyn Cluster>, _, Arc<dyn Fn(_) -> _ + Send + Sync>);
        let light = if replica.identity().is_none() {
            replica.start_member(identity.clone()).await?;
            (member, raft) = (replica.clone(), replica.service().layer(middleware::map_request(show_certificate)));
            serve = Arc::new(move |stream| Box::pin(Arc::clone(&replica).serve_frames(stream)) as _);
            None
        } else {
            let light = LightMember::new(identity, replica)?;
            self.followers.write().push(Arc::clone(&light));
            (member, raft) = (light.clone(), light.service());
            let following = Arc::clone(&light);
            let served = Arc::clone(&light);
            tokio::spawn(async move { following.follow_relays().await });
            serve = Arc::new(move |stream| Box::pin(Arc::clone(&served).serve_frames(stream)) as _);
            Some(light)
        };
        let other = Some(OtherProtocol { name: tls::FRAMES_PROTOCOL, serve, config: None });
        let reception =
            AcceptSettings { other_protocol: other, ..TlsSlot::new(Some(tls::server_config(identity)?).into()).into() };
        let events = get(async |upgrade: WebSocketUpgrade| upgrade.on_upgrade(no_events));
        let routes = live::routes(Arc::default()).route("/1.0/events", events).merge(raft);
        let stop = self.supervisor.shutdown().token();
        tokio::spawn(basalt_api::serve_cluster(listener, reception, routes, Limits::for_open_file_limit(1024), stop));
        let has_state = || {
            member.view().members.contains_key(&identity.node_id)
                && light.as_ref().is_none_or(|l| l.last_received_index().0 > 0)
        };
        while !has_state() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(member)
    }

    async fn report_instances(self: Arc<Self>) {
        let mut view = self.replica.view();
        let mut reported = BTreeSet::new();
        loop {
            let before = view;
            view = self.replica.changed_since(before.version).await;
            // Reading all instances after each commit would take the host's CPU time from the agents.
            let changed = view.instances.changed_since(&before.instances);
            let changed = changed.unwrap_or_else(|| view.instances.keys().copied().collect());
            let members = self.members.read();
            for instance in changed.iter().filter_map(|id| view.instances.get(id)).filter(|one| one.report.is_none()) {
                if let Some((member, command)) = created(instance, &members)
                    && reported.insert(instance.id)
                {
                    tokio::spawn(async move { propose(&*member, command).await });
                }
            }
        }
    }
}

/// The owner of a new instance, if that is one of these `members`, and its report.
fn created(instance: &Instance, members: &BTreeMap<NodeId, Arc<dyn Cluster>>) -> Option<(Arc<dyn Cluster>, Command)> {
    let (owner, epoch) = instance.placement.owner()?;
    let generation = instance.generation;
    let request = instance.desired_run.request_number;
    let at = instance.created_at;
    let report = Report {
        epoch,
        generation,
        phase: Phase::Stopped,
        is_root_created: true,
        request_number: request,
        reason: None,
        at,
    };
    Some((Arc::clone(members.get(&owner)?), Command::Instance(InstanceCommand::Report { id: instance.id, report })))
}

/// Repeats a command until it is applied. The clients of the benchmark have the time limits.
async fn propose(member: &dyn Cluster, command: Command) {
    while let Err(error) = member.propose(command.clone()).await {
        eprintln!("a lightweight member repeats a command: {error}");
        tokio::time::sleep(RETRY).await;
    }
}

async fn show_certificate(mut request: Request) -> Request {
    if let Some(Origin::Cluster { certificate, .. }) = request.extensions().get::<Origin>().cloned() {
        request.extensions_mut().insert(PeerCertificate(certificate.fingerprint.clone()));
    }
    request
}

async fn no_events(mut socket: WebSocket) {
    while socket.send(Message::Ping(Default::default())).await.is_ok() {
        tokio::time::sleep(PING).await;
    }
}
