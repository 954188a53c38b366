//! Tasks of a node that is part of a cluster: the agent, the controllers, heartbeats.

use std::collections::BTreeMap;
use std::sync::Arc;

use basalt_agent::metrics::AgentMetrics;
use basalt_agent::{Agent, HostBoot, Networks, Overlay, Samples};
use basalt_backup::metrics::BackupMetrics;
use basalt_backup::sender::Sender;
use basalt_backup::targets::BackupTargets;
use basalt_controller::Controller;
use basalt_controller::backup_schedule::BackupSchedule;
use basalt_controller::evacuation::Evacuations;
use basalt_controller::failover::{Attempts, Failover, Takeovers};
use basalt_controller::health::{Heartbeats, MemberHealth};
use basalt_controller::images::ImageUpdates;
use basalt_controller::metrics::{FailoverMetrics, NetworkMetrics, SchedulerMetrics};
use basalt_controller::moves::InstanceMoves;
use basalt_controller::network::{self, Connector, LogicalNetworks};
use basalt_controller::placement::InstancePlacement;
use basalt_controller::shared_volumes::SharedVolumes;
use basalt_controller::snapshot_expiry::SnapshotExpiry;
use basalt_controller::snapshot_schedule::SnapshotSchedule;
use basalt_controller::standby::StandbyCopies;
use basalt_controller::traffic::TrafficLimits;
use basalt_controller::warnings::ClusterWarnings;
use basalt_driver::Drivers;
use basalt_migration::lease::Leases;
use basalt_migration::lease::guard::{self, Guard};
use basalt_migration::pause_lock::PauseLocks;
use basalt_model::failover::DecisionRound;
use basalt_model::{Cluster, NodeId};
use basalt_pools::Pools;
use basalt_pools::health::PoolWatch;
use basalt_pools::image_cache::ImageCache;
use basalt_pools::metrics::PoolMetrics;
use basalt_pools::space::{self, PoolSpace};
use basalt_raft::{NodeIdentity, tls};
use basalt_runtime::clock::Clock;
use basalt_runtime::host_info::HostInfo;
use basalt_runtime::{HostRunner, OnPanic, Shutdown, Supervisor};
use basalt_scheduler::Destinations;
use basalt_service::TaskContext;
use basalt_transfer::external::IncomingVolumes;
use basalt_transfer::volume::VolumeSender;
use tokio::sync::watch;

use crate::acme::WebCertificates;
use crate::adapter::guest_ends;
use crate::adapter::telemetry::NodeTelemetry;
use crate::announce::host_warnings::HostWarnings;
use crate::announce::{self, HostCapabilities};
use crate::ca_rotation::Credentials;
use crate::diagnose::OvnConnections;
use crate::level_guard::{self, LevelGuardedFailover};
use crate::peer::client::PeerClient;
use crate::peer::heartbeat;
use crate::peer::standbys::PeerStandbys;
use crate::peer::volumes::PeerVolumes;
use crate::recover::keep::RecordWriter;
use crate::recover::serve::Recovery;

/// Components that the tasks are built from.
pub(super) struct Services {
    pub(super) cluster: Arc<dyn Cluster>,
    /// The ports and registries that all long-running work of this member shares.
    pub(super) tasks: Arc<TaskContext>,
    pub(super) drivers: Drivers,
    /// Whether guests use network interfaces of this host.
    pub(super) uses_host_network: bool,
    pub(super) pools: Arc<Pools>,
    pub(super) networks: Arc<Networks>,
    /// This host's part of the logical networks: its Open vSwitch.
    pub(super) overlay: Option<Arc<Overlay>>,
    pub(super) image_cache: Arc<ImageCache>,
    pub(super) volume_sender: Arc<VolumeSender>,
    pub(super) incoming_volumes: Arc<IncomingVolumes>,
    /// The measured resource usage of the running guests.
    pub(super) usage_samples: Arc<Samples>,
    pub(super) heartbeats: Arc<Heartbeats>,
    /// The failover leases.
    pub(super) leases: Arc<Leases>,
    /// Locks that let only one task at a time pause and resume a guest.
    pub(super) pause_locks: Arc<PauseLocks>,
    /// Settings of the lease guard.
    pub(super) guard_settings: guard::Settings,
    pub(super) pool_space: Arc<PoolSpace>,
    pub(super) telemetry: Arc<NodeTelemetry>,
    pub(super) peers: Arc<PeerClient>,
    pub(super) supervisor: Supervisor,
    /// Stops the task that writes a recovery record, a file from which `basalt recover` can recreate the object, into
    /// each volume. That task stops after the other tasks, because requests in progress can still create volumes.
    pub(super) record_writer_shutdown: Shutdown,
    pub(super) clock: Clock,
    pub(super) boot: HostBoot,
    pub(super) host_info: HostInfo,
    pub(super) registry: prometheus::Registry,
    pub(super) capabilities: HostCapabilities,
    /// Capabilities that the host is missing, each with its remedy.
    pub(super) missing_facilities: Vec<String>,
    pub(super) https: Arc<dyn basalt_port::https::Https>,
    pub(super) ovn_connections: Arc<OvnConnections>,
    /// Finds volumes that the cluster does not know, and adds them again.
    pub(super) volume_recovery: Arc<Recovery>,
    pub(super) backup_targets: Arc<BackupTargets>,
}

/// Metrics of the controllers, which a member updates while it leads.
struct LeaderMetrics {
    scheduler: SchedulerMetrics,
    networks: NetworkMetrics,
}

/// Starts all tasks once this node has an identity (its id and certificate). After a restart it has one at once; a new
/// host gets one when it creates or joins a cluster.
pub(super) fn start_when_identified(
    services: Services,
    mut identity: watch::Receiver<Option<Arc<NodeIdentity>>>,
    credentials: Credentials,
) {
    let supervisor = services.supervisor.clone();
    supervisor.spawn("membership", OnPanic::Fatal, async move {
        let shutdown = services.supervisor.shutdown().clone();
        let first_identity = tokio::select! {
        () = shutdown.cancelled() => return,
        result = identity.wait_for(Option::is_some) => result.ok().and_then(|value| value.clone()),
        };
        let Some(identity) = first_identity else { return };
        if let Err(error) = start_member(services, &identity, credentials).await {
            tracing::error!(%error, "cannot start this member's services; stopping");
            shutdown.cancel();
        }
    });
}

async fn start_member(services: Services, identity: &NodeIdentity, credentials: Credentials) -> anyhow::Result<()> {
    services.peers.set_identity(tls::client_config(identity)?);
    credentials.cluster_tls.store(Some(tls::server_config(identity)?));
    let rotation_task = credentials.run(services.supervisor.shutdown().clone());
    services.supervisor.spawn("rotation of the CA", OnPanic::Fatal, rotation_task);
    let local_member = identity.node_id;
    // Wait until the state has been replicated to a member that has just joined. An agent that started earlier would
    // treat everything on this host as an orphan.
    let mut view = services.cluster.view();
    while !view.members.contains_key(&local_member) {
        tokio::select! {
            () = services.supervisor.shutdown().cancelled() => return Ok(()),
            changed_view = services.cluster.changed_since(view.version) => view = changed_view,
        }
    }
    let agent = build_agent(&services, local_member)?;
    start_lease_tasks(&services, &agent)?;
    let shutdown_token = services.supervisor.shutdown().token();
    // Announce this member's feature level, and wait while the cluster's level is too low for this release. The lease
    // tasks, which were started above, renew and grant leases during the wait.
    if shutdown_token.run_until_cancelled(level_guard::announce_while_held_back(&*services.cluster)).await.is_none() {
        return Ok(());
    }
    if services.telemetry.agent.set(agent.clone()).is_err() {
        anyhow::bail!("the agent was started twice");
    }
    let metrics = LeaderMetrics {
        scheduler: SchedulerMetrics::register(&services.registry)?,
        networks: NetworkMetrics::register(&services.registry)?,
    };
    services
        .tasks
        .spawner
        .spawn("ends of guests", guest_ends::publish(agent.subscribe_to_guest_exits(), services.tasks.events.clone()));
    start_pool_health_task(&services)?;
    start_backup_tasks(&services)?;
    start_tasks(services, local_member, agent, metrics);
    Ok(())
}

fn build_agent(services: &Services, local_member: NodeId) -> anyhow::Result<Arc<Agent>> {
    Ok(Agent::new(basalt_agent::Context {
        local_member,
        cluster: services.cluster.clone(),
        drivers: services.drivers.clone(),
        pools: services.pools.clone(),
        networks: services.networks.clone(),
        overlay: services.overlay.clone(),
        images: services.image_cache.clone(),
        volume_sender: services.volume_sender.clone(),
        volume_transport: Arc::new(PeerVolumes(services.peers.clone())),
        vm_transport: services.peers.clone(),
        incoming_volumes: services.incoming_volumes.clone(),
        samples: services.usage_samples.clone(),
        leases: services.leases.clone(),
        pause_locks: services.pause_locks.clone(),
        lease_guard: Arc::new(Guard::new(services.guard_settings.clone(), Arc::new(HostRunner))),
        supervisor: services.supervisor.clone(),
        clock: services.clock.clone(),
        host_boot: services.boot.clone(),
        metrics: AgentMetrics::register(&services.registry)?,
        host_cpu_count: services.host_info.cpus,
        host_memory_bytes: services.host_info.memory,
        manages_host_network: services.uses_host_network,
    }))
}

/// Starts the tasks that renew this member's failover lease, and grant those of others while it leads.
fn start_lease_tasks(services: &Services, agent: &Arc<Agent>) -> anyhow::Result<()> {
    let Services {
        cluster,
        heartbeats,
        leases,
        peers,
        pools,
        pool_space: space,
        clock,
        supervisor,
        tasks,
        registry,
        ..
    } = services;
    agent.spawn_lease_task();
    let shutdown = supervisor.shutdown().clone();
    let heartbeat_task =
        heartbeat::run(cluster.clone(), peers.clone(), space.clone(), heartbeats.clone(), leases.clone(), shutdown);
    supervisor.spawn("heartbeat", OnPanic::Fatal, heartbeat_task);
    let standbys = PeerStandbys { pools: pools.clone(), peers: peers.clone(), clock: clock.clone() };
    let failover = Failover {
        cluster: cluster.clone(),
        leases: leases.clone(),
        heartbeats: heartbeats.clone(),
        standby_ages: Arc::new(standbys),
        clock: clock.clone(),
        // A round is a series of failover decisions by one leader.
        round: DecisionRound::default(),
        is_round_committed: false,
        attempts: Attempts::default(),
        takeovers: Takeovers::new(tasks.events.clone(), FailoverMetrics::register(registry)?),
    };
    // While the feature level is too low, `LevelGuardedFailover` makes the controller grant leases, but decide no
    // failovers.
    ControllerStarter { cluster: cluster.clone(), supervisor }.spawn("failover", LevelGuardedFailover(failover));
    Ok(())
}

fn start_pool_health_task(services: &Services) -> anyhow::Result<()> {
    let Services { cluster, pools, pool_space: space, supervisor, registry, .. } = services;
    let cluster = cluster.clone();
    let pools = pools.clone();
    let space = space.clone();
    let pool_watch = PoolWatch { cluster, pools, space, metrics: PoolMetrics::register(registry)? };
    supervisor.spawn("health of pools", OnPanic::Fatal, pool_watch.run(supervisor.shutdown().clone()));
    Ok(())
}

fn start_backup_tasks(services: &Services) -> anyhow::Result<()> {
    let Services { cluster, pools, backup_targets, clock, supervisor, registry, .. } = services;
    let cluster = cluster.clone();
    let pools = pools.clone();
    let backup_targets = backup_targets.clone();
    let clock = clock.clone();
    let sender = Sender {
        cluster,
        pools,
        backup_targets,
        clock,
        metrics: BackupMetrics::register(registry)?,
        // Builds the index of a backup, which describes the instance or volume for a restore.
        describe: basalt_service::backup::index_of_backup,
    };
    let metrics_task =
        sender.metrics.clone().track_last_good_backups(sender.backup_targets.clone(), supervisor.shutdown().clone());
    supervisor.spawn("last good backups", OnPanic::Fatal, metrics_task);
    supervisor.spawn("scheduled backups", OnPanic::Fatal, sender.run(supervisor.shutdown().clone()));
    Ok(())
}

fn start_tasks(services: Services, local_member: NodeId, agent: Arc<Agent>, metrics: LeaderMetrics) {
    start_controllers(&services, metrics);
    let Services {
        cluster, supervisor, record_writer_shutdown: records_shutdown, pools, pool_space: space, clock, ..
    } = services;
    let Services { capabilities, image_cache, missing_facilities, overlay, ovn_connections, telemetry, .. } = services;
    let shutdown = supervisor.shutdown().clone();
    // Without Open vSwitch, the OVN chassis name and the switch error come from channels that always hold `None`.
    let chassis =
        overlay.as_ref().map_or_else(|| watch::channel(None).1, |overlay| overlay.subscribe_to_chassis_name());
    let discards_soft_limits = capabilities.discards_soft_limits;
    let announce_task = announce::run(cluster.clone(), local_member, capabilities, chassis, shutdown.clone());
    supervisor.spawn("announce", OnPanic::Log, announce_task);
    let warnings = HostWarnings {
        cluster: cluster.clone(),
        local_member,
        missing_facilities,
        discards_soft_limits,
        networks: telemetry.networks.clone(),
        switch_error: overlay.as_ref().map_or_else(|| watch::channel(None).1, |overlay| overlay.subscribe_to_fault()),
        pool_health: pools.health(),
        overdue_standby_copies: pools.standby_copies.subscribe_overdue(),
        clock,
    };
    supervisor.spawn("host warnings", OnPanic::Fatal, warnings.run(shutdown.clone()));
    if let Some(overlay) = overlay {
        let cluster = cluster.clone();
        let shutdown = shutdown.clone();
        supervisor.spawn("chassis", OnPanic::Fatal, async move {
            tokio::join!(overlay.run(shutdown.clone()), overlay.watch_health(&*cluster, shutdown));
        });
    }
    let records = RecordWriter::new(local_member, cluster.clone(), pools.clone());
    supervisor.spawn("records of volumes", OnPanic::Fatal, records.run(records_shutdown));
    supervisor.spawn("traffic", OnPanic::Fatal, basalt_agent::network::traffic::run(agent.clone()));
    supervisor.spawn("agent", OnPanic::Fatal, agent.clone().run());
    supervisor.spawn("sampler", OnPanic::Fatal, basalt_agent::instance::sample::run(agent));
    let zones_task = basalt_agent::network::zones::run(local_member, cluster.clone(), telemetry, shutdown.clone());
    supervisor.spawn("network zones", OnPanic::Log, zones_task);
    let replication_task = basalt_agent::image::replicas::run(local_member, cluster, image_cache, shutdown.clone());
    supervisor.spawn("image copies", OnPanic::Fatal, replication_task);
    supervisor.spawn("links to OVN", OnPanic::Fatal, ovn_connections.run(shutdown.clone()));
    let measurement_task = space.run(move || space::measurements(&pools), shutdown);
    supervisor.spawn("space of pools", OnPanic::Fatal, measurement_task);
}

/// Starts the controllers, which act only while this member leads.
fn start_controllers(services: &Services, metrics: LeaderMetrics) {
    let Services { cluster, heartbeats, clock, supervisor, tasks, telemetry, .. } = services;
    let cluster = || cluster.clone();
    let heartbeats = || heartbeats.clone();
    let clock = || clock.clone();
    // Carries the problems that the controller of logical networks finds to the controller that raises warnings.
    let (findings_sender, findings_receiver) = watch::channel(network::WarningMessages::new());
    let starter = ControllerStarter { cluster: cluster(), supervisor };
    let LeaderMetrics { scheduler, networks } = metrics;
    let placement = InstancePlacement {
        cluster: cluster(),
        heartbeats: heartbeats(),
        clock: clock(),
        metrics: scheduler,
        // A cache of the resources that are allocated on each member.
        ledger: Default::default(),
    };
    starter.spawn("placement", placement);
    starter.spawn(
        "moves",
        InstanceMoves { cluster: cluster(), heartbeats: heartbeats(), wait_start_times: BTreeMap::new() },
    );
    let destinations = Destinations::default();
    let evacuations = Evacuations { cluster: cluster(), heartbeats: heartbeats(), clock: clock(), destinations };
    starter.spawn("evacuation", evacuations);
    starter.spawn("expired snapshots", SnapshotExpiry { cluster: cluster(), clock: clock() });
    starter.spawn("scheduled snapshots", SnapshotSchedule::new(cluster(), clock()));
    let schedule = BackupSchedule::new(cluster(), clock());
    let overdue_backups = schedule.subscribe_overdue();
    starter.spawn("scheduled backups", schedule);
    starter.spawn("shared volumes", SharedVolumes { cluster: cluster() });
    starter.spawn("standby copies", StandbyCopies { cluster: cluster(), heartbeats: heartbeats(), clock: clock() });
    starter.spawn("images", ImageUpdates::new(tasks.clone(), clock()));
    // The version of the replicated state that has been written to OVN's northbound database. `Connector::live`
    // connects to the database that the configuration names.
    let written_version = telemetry.northbound_version.clone();
    starter.spawn(
        "networks",
        LogicalNetworks::new(cluster(), Connector::live(), networks, findings_sender, written_version),
    );
    starter.spawn("traffic limits", TrafficLimits::new(cluster(), telemetry.clone()));
    starter.spawn(
        "warnings",
        ClusterWarnings { cluster: cluster(), network_findings: findings_receiver, overdue_backups, clock: clock() },
    );
    starter.spawn("web certificate", WebCertificates::new(cluster(), services.https.clone(), clock()));
    starter.spawn("health", MemberHealth { cluster: cluster(), heartbeats: heartbeats(), clock: clock() });
}

struct ControllerStarter<'a> {
    cluster: Arc<dyn Cluster>,
    supervisor: &'a Supervisor,
}

impl ControllerStarter<'_> {
    fn spawn(&self, name: &'static str, controller: impl Controller + 'static) {
        let shutdown = self.supervisor.shutdown().clone();
        self.supervisor.spawn(name, OnPanic::Fatal, basalt_controller::run(controller, self.cluster.clone(), shutdown));
    }
}
