//! Builds every component of `basaltd` and passes it its dependencies. `build` is the entry point, and most functions
//! below it build the component after which they are named. The types named `Node*` are mostly adapters, which
//! implement the API's ports on this member. The types named `Peer*` send requests to other members.

use std::sync::Arc;

use anyhow::Context as _;
use basalt_agent::guest::files::NodeFiles;
use basalt_agent::guest::metadata::VolumeMetadataFiles;
use basalt_agent::{Networks, Overlay, Samples};
use basalt_api::Api;
use basalt_backup::store::s3::S3Client;
use basalt_backup::targets::BackupTargets;
use basalt_controller::health::Heartbeats;
use basalt_driver::Drivers;
use basalt_lxd_migration::{NodeMigrations, Rsync};
use basalt_migration::lease::Leases;
use basalt_migration::pause_lock::PauseLocks;
use basalt_model::Cluster;
use basalt_pools::Pools;
use basalt_pools::image_cache::ImageCache;
use basalt_pools::space::PoolSpace;
use basalt_port::HostFacts;
use basalt_raft::RaftCluster;
use basalt_remote::NodeRemotes;
use basalt_runtime::clock::Clock;
use basalt_runtime::{CommandRunner, HostRunner, Shutdown, Supervisor};
use basalt_service::{Ports, TaskContext};
use basalt_storage::StorageHost;
use basalt_storage::image::ImageStore;
use basalt_transfer::external::IncomingVolumes;
use basalt_transfer::volume::VolumeSender;
use basalt_watch::history::Recorder;

use super::{engine, member};
use crate::adapter::backup_targets::NodeBackupTargets;
use crate::adapter::backups::NodeBackups;
use crate::adapter::doctor::NodeDoctor;
use crate::adapter::files::AllFiles;
use crate::adapter::guests::NodeGuests;
use crate::adapter::images::NodeImages;
use crate::adapter::membership::NodeMembership;
use crate::adapter::own_guests::CorrectedCluster;
use crate::adapter::telemetry::NodeTelemetry;
use crate::adapter::volumes::NodeVolumes;
use crate::announce::HostCapabilities;
use crate::config::Config;
use crate::diagnose::{Diagnostics, OvnConnections};
use crate::level_guard;
use crate::peer::client::PeerClient;
use crate::peer::estimates::Estimates;
use crate::peer::live::PeerLiveStates;
use crate::peer::standbys::PeerStandbys;
use crate::peer::traffic::PeerTraffic;
use crate::peer::transfers::PeerTransfers;
use crate::recover::search::Search;
use crate::recover::serve::Recovery;

/// Receives this member's identity in the Raft group, which is `None` until the host has created or joined a cluster.
pub(super) type IdentityReceiver = tokio::sync::watch::Receiver<Option<Arc<basalt_raft::NodeIdentity>>>;

/// A fully built node that is not listening yet.
pub(super) struct BuiltNode {
    pub(super) raft: Arc<RaftCluster>,
    pub(super) api: Arc<Api>,
    pub(super) services: member::Services,
    pub(super) identity: IdentityReceiver,
}

/// Builds all components.
pub(super) async fn build(config: &Config, shutdown: &Shutdown) -> anyhow::Result<BuiltNode> {
    let supervisor = Supervisor::new(shutdown.clone());
    let registry = prometheus::Registry::new();
    let clock = Clock::default();
    let runner: Arc<dyn CommandRunner> = Arc::new(HostRunner);
    // This call must run before anything is written to the state directory. It gives the directory the name that is
    // recorded in its pools, and chooses that name differently for an empty directory and for one left by an older
    // release.
    let storage = StorageHost::open(&config.state_dir, runner.clone())?;
    let raft = RaftCluster::open(raft_options(config), &supervisor, &registry)
        .await
        .context("the replicated state cannot be opened")?;
    let cluster: Arc<dyn Cluster> = raft.clone();

    let engine = engine::build(config, runner.clone(), &supervisor)?;
    let pools = engine.create_pools(storage);
    // `capabilities` are announced to the cluster, and `facts` describe the host in the response to `GET /1.0`.
    let (capabilities, facts) = engine::probe_capabilities(config, &engine, &runner).await;

    let peers = Arc::new(PeerClient::new(cluster.clone(), supervisor.clone()));
    let (networks, overlay, diagnostics) = networking(config, &cluster, engine.uses_host_network, runner.clone())?;
    let ovn_connections = diagnostics.connections.clone();
    // The features that this host lacks, each with a remedy.
    let missing_facilities = facts.missing_facilities.clone();
    let image_cache = image_cache(config, &peers);
    let volume_sender = volume_sender(&cluster, &pools, &engine.drivers, &supervisor);
    let incoming_volumes = Arc::new(IncomingVolumes::new(cluster.clone()));
    let backup_targets = backup_targets(config, &cluster, &peers, &clock);
    let samples = Arc::new(Samples::default());
    // These locks let only one task at a time pause and resume a guest.
    let pause_locks = Arc::new(PauseLocks::default());
    let heartbeats = Arc::new(Heartbeats::default());
    let space = Arc::new(PoolSpace::default());

    // A live state is the latest measurement of a running guest: its resource usage and its interfaces.
    let peer_live_states = Arc::new(PeerLiveStates::new(peers.clone()));
    let standbys = PeerStandbys { pools: pools.clone(), peers: peers.clone(), clock: clock.clone() };
    let telemetry = telemetry(config, peer_live_states, standbys, &networks, &samples, &heartbeats, &space);
    let (membership, identity) = membership(config, &raft, &peers, &clock, facts, &capabilities);
    // The client for image servers and for other outbound HTTPS requests.
    let remotes = Arc::new(NodeRemotes::new(cluster.clone(), image_cache.clone(), config.image_ca_file.clone()));
    let leases = Arc::<Leases>::default();
    // A member without a quorum cannot report that its guests have stopped. The API therefore reads the cluster's state
    // through a wrapper that overrides the outdated reports with the actual state of this member's guests.
    let corrector = Arc::new(CorrectedCluster::new(cluster.clone()));
    let watch_task = corrector.clone().watch(engine.drivers.clone(), leases.clone(), shutdown.clone());
    supervisor.spawn("own guests", basalt_runtime::OnPanic::Fatal, watch_task);
    let corrected_cluster: Arc<dyn Cluster> = corrector;
    let tasks = tasks(&corrected_cluster, &pools, &peers, &image_cache, &remotes, shutdown);
    let ports = Ports {
        guests: guests(&cluster, &engine.drivers, &pause_locks),
        // The metadata and templates that instances have from their images.
        image_parts: Arc::new(VolumeMetadataFiles {
            cluster: cluster.clone(),
            pools: pools.clone(),
            opened_directory: None,
        }),
        volumes: volumes(&volume_sender, &peers, &clock, &image_cache, &incoming_volumes),
        backups: Arc::new(NodeBackups { sender: volume_sender.clone(), incoming_volumes: incoming_volumes.clone() }),
        migrations: migrations(config, runner, &remotes, &volume_sender, &incoming_volumes),
        backup_targets: stored_backups(&backup_targets, &pools, &incoming_volumes),
        files: files(&cluster, &pools, &engine.drivers, &pause_locks),
        telemetry: telemetry.clone(),
        network_diagnostics: Arc::new(diagnostics),
        doctor: Arc::new(NodeDoctor::new(&config.state_dir, &networks, &backup_targets)),
        membership,
        https: remotes.clone(),
        peers: peers.clone(),
        version: env!("BASALT_VERSION").into(),
        api_listen_address: config.listen,
        cluster_listen_address: config.cluster_listen,
        state_dir: config.state_dir.clone(),
    };
    let api = Api::new(tasks.clone(), ports, registry.clone());
    start_api_tasks(&api, &peers);
    let services = member::Services {
        volume_recovery: recovery(&cluster, &pools, &engine.drivers, &peers, &supervisor),
        cluster,
        tasks,
        drivers: engine.drivers,
        uses_host_network: engine.uses_host_network,
        pools,
        networks,
        overlay,
        image_cache,
        volume_sender,
        incoming_volumes,
        usage_samples: samples,
        heartbeats,
        leases,
        pause_locks,
        guard_settings: engine::guard_settings(config),
        pool_space: space,
        telemetry,
        peers,
        supervisor,
        // The task that writes the volumes' records has its own shutdown signal. It must outlast the other tasks,
        // because requests that are still running can create volumes.
        record_writer_shutdown: Shutdown::new(),
        clock,
        // The id of the host's current boot, and the file in which the agent records it.
        boot: engine.boot,
        host_info: capabilities.host_info.clone(),
        registry,
        capabilities,
        missing_facilities,
        https: remotes,
        ovn_connections,
        backup_targets,
    };
    Ok(BuiltNode { raft, api, services, identity })
}

/// Starts the API's background tasks. They wait while the cluster's feature level is too low for this release.
fn start_api_tasks(api: &Api, peers: &Arc<PeerClient>) {
    let spawner = &api.tasks.spawner;
    let backup_verifications = basalt_service::backup_target::verify_schedule::run(api.service());
    spawner.spawn("trial restores", level_guard::run_after_level_rise(api.tasks.cluster.clone(), backup_verifications));
    let recorder = Recorder::new(api.service(), api.history(), peers.clone());
    spawner.spawn("usage history", level_guard::run_after_level_rise(api.tasks.cluster.clone(), recorder.run()));
}

/// Builds the adapter through which the API reads the measurements that the agent and the members' heartbeats update.
fn telemetry(
    config: &Config,
    peer_live_states: Arc<PeerLiveStates>,
    standbys: PeerStandbys,
    networks: &Arc<Networks>,
    samples: &Arc<Samples>,
    heartbeats: &Arc<Heartbeats>,
    space: &Arc<PoolSpace>,
) -> Arc<NodeTelemetry> {
    Arc::new(NodeTelemetry {
        samples: samples.clone(),
        peer_live_states,
        traffic: PeerTraffic::new(standbys.peers.clone()),
        standbys,
        networks: networks.clone(),
        heartbeats: heartbeats.clone(),
        measured_pool_space: space.clone(),
        ovn_log: config.ovn.controller_log.clone(),
        northbound_version: Arc::default(),
        // The agent is created later, and is then stored here.
        agent: std::sync::OnceLock::new(),
    })
}

/// Builds the component with which this host creates or joins a cluster. The returned receiver is notified whenever the
/// host gets a new identity as a member.
fn membership(
    config: &Config,
    raft: &Arc<RaftCluster>,
    peers: &Arc<PeerClient>,
    clock: &Clock,
    facts: HostFacts,
    capabilities: &HostCapabilities,
) -> (Arc<NodeMembership>, IdentityReceiver) {
    let (identity_sender, identity_receiver) = tokio::sync::watch::channel(raft.identity());
    let membership = NodeMembership {
        raft: raft.clone(),
        peers: peers.clone(),
        clock: clock.clone(),
        facts,
        capabilities: capabilities.clone(),
        identity_dir: config.state_dir.join("identity"),
        api_listen_address: config.listen,
        cluster_listen_address: config.cluster_listen,
        // Allows only one attempt at a time to create or join a cluster.
        attempt_lock: tokio::sync::Mutex::default(),
        identity_sender,
    };
    (Arc::new(membership), identity_receiver)
}

/// Builds this host's networking: the bridges (`Networks`), the connection to logical networks (`Overlay`) if the host
/// has Open vSwitch, and diagnostics.
fn networking(
    config: &Config,
    cluster: &Arc<dyn Cluster>,
    manages_host_network: bool,
    runner: Arc<dyn CommandRunner>,
) -> anyhow::Result<(Arc<Networks>, Option<Arc<Overlay>>, Diagnostics)> {
    let host = Arc::new(basalt_net::Host::new(runner.clone(), config.state_dir.join("networks")));
    let networks = Arc::new(Networks::new(host.clone()));
    let switch = engine::connect_switch(config, manages_host_network)?;
    let options = config.ovn.clone();
    let connections = Arc::new(OvnConnections::default());
    let overlay = switch.clone().map(|switch| Overlay::new(switch, options.clone(), host, runner.clone()));
    let overlay = overlay.map(Arc::new);
    let cluster = cluster.clone();
    let trace_directory = config.state_dir.join("ovn-trace");
    let diagnostics =
        Diagnostics { cluster, options, switch, overlay: overlay.clone(), connections, runner, trace_directory };
    Ok((networks, overlay, diagnostics))
}

fn image_cache(config: &Config, peers: &Arc<PeerClient>) -> Arc<ImageCache> {
    let store = ImageStore::new(config.state_dir.join("images"));
    Arc::new(ImageCache::new(store, peers.clone()))
}

fn volumes(
    sender: &Arc<VolumeSender>,
    peers: &Arc<PeerClient>,
    clock: &Clock,
    image_cache: &Arc<ImageCache>,
    incoming_volumes: &Arc<IncomingVolumes>,
) -> Arc<NodeVolumes> {
    Arc::new(NodeVolumes {
        cluster: sender.cluster.clone(),
        pools: sender.pools.clone(),
        // Asks a volume's owner for the bytes that a move would send, and for the smallest size of a root disk.
        estimates: Estimates { sender: sender.clone(), peers: peers.clone(), clock: clock.clone() },
        image_cache: image_cache.clone(),
        incoming_volumes: incoming_volumes.clone(),
    })
}

/// Builds the adapter for migrations with the protocol of LXD and Incus.
fn migrations(
    config: &Config,
    runner: Arc<dyn CommandRunner>,
    remotes: &Arc<NodeRemotes>,
    sender: &Arc<VolumeSender>,
    incoming_volumes: &Arc<IncomingVolumes>,
) -> Arc<NodeMigrations> {
    let rsync = Rsync::new(runner, config.state_dir.join("rsync"));
    let remotes = remotes.clone();
    let sender = sender.clone();
    let incoming_volumes = incoming_volumes.clone();
    Arc::new(NodeMigrations { remotes, sender, incoming_volumes, rsync })
}

fn guests(cluster: &Arc<dyn Cluster>, drivers: &Drivers, pause_locks: &Arc<PauseLocks>) -> Arc<NodeGuests> {
    Arc::new(NodeGuests { cluster: cluster.clone(), drivers: drivers.clone(), pause_locks: pause_locks.clone() })
}

/// Builds the adapter for access to the files in guests, storage volumes and snapshots.
fn files(
    cluster: &Arc<dyn Cluster>,
    pools: &Arc<Pools>,
    drivers: &Drivers,
    pause_locks: &Arc<PauseLocks>,
) -> Arc<AllFiles> {
    let cluster = cluster.clone();
    let pools = pools.clone();
    Arc::new(AllFiles::new(NodeFiles { cluster, drivers: drivers.clone(), pools }, pause_locks.clone()))
}

fn volume_sender(
    cluster: &Arc<dyn Cluster>,
    pools: &Arc<Pools>,
    drivers: &Drivers,
    supervisor: &Supervisor,
) -> Arc<VolumeSender> {
    let cluster = cluster.clone();
    let pools = pools.clone();
    Arc::new(VolumeSender {
        cluster,
        pools,
        drivers: drivers.clone(),
        supervisor: supervisor.clone(),
        // The freezer pauses the guests that write to a volume. The agent, which is created later, sets it.
        freezer: Default::default(),
    })
}

/// Builds the context of long-running operations.
fn tasks(
    cluster: &Arc<dyn Cluster>,
    pools: &Arc<Pools>,
    peers: &Arc<PeerClient>,
    image_cache: &Arc<ImageCache>,
    remotes: &Arc<NodeRemotes>,
    shutdown: &Shutdown,
) -> Arc<TaskContext> {
    let images = NodeImages { cluster: cluster.clone(), image_cache: image_cache.clone(), pools: pools.clone() };
    let transfers = PeerTransfers { pools: pools.clone(), peers: peers.clone() };
    TaskContext::new(cluster.clone(), Arc::new(images), remotes.clone(), Arc::new(transfers), shutdown.token())
}

fn backup_targets(
    config: &Config,
    cluster: &Arc<dyn Cluster>,
    peers: &Arc<PeerClient>,
    clock: &Clock,
) -> Arc<BackupTargets> {
    let s3_client = S3Client::new(cluster.clone(), config.image_ca_file.clone());
    let cluster = cluster.clone();
    let peers = peers.clone();
    let key_directory = config.backup_keys_dir.clone();
    Arc::new(BackupTargets { cluster, peers, s3: s3_client, key_directory, started_at: clock.now() })
}

/// Builds the adapter through which the API reaches the backups in backup targets.
fn stored_backups(
    targets: &Arc<BackupTargets>,
    pools: &Arc<Pools>,
    incoming_volumes: &Arc<IncomingVolumes>,
) -> Arc<NodeBackupTargets> {
    Arc::new(NodeBackupTargets {
        // A cache of the file browsers of recently read backups.
        browsers: Default::default(),
        backup_targets: targets.clone(),
        pools: pools.clone(),
        incoming_volumes: incoming_volumes.clone(),
    })
}

/// Builds the server side of `basalt recover`, which searches the pools for volumes that the cluster does not know.
fn recovery(
    cluster: &Arc<dyn Cluster>,
    pools: &Arc<Pools>,
    drivers: &Drivers,
    peers: &Arc<PeerClient>,
    supervisor: &Supervisor,
) -> Arc<Recovery> {
    let search = Search { cluster: cluster.clone(), pools: pools.clone(), drivers: drivers.clone() };
    Arc::new(Recovery { search, peers: peers.clone(), supervisor: supervisor.clone(), import_lock: Default::default() })
}

pub(super) fn raft_options(config: &Config) -> basalt_raft::Options {
    let mut options = basalt_raft::Options::new(config.state_dir.join("raft"), config.state_dir.join("identity"));
    options.heartbeat_interval = config.raft_heartbeat_interval;
    (options.election_min, options.election_max) = config.election_timeout_range;
    options
}
