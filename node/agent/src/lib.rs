//! The agent: brings this host to the desired state that the cluster has recorded for it, and reports only changes.
//!
//! ```text
//!  Cluster --view--> loop --wakes--> one task per instance (serial)  --plan--> steps --> drivers, pools, networks
//!     ^                ^    |         and per storage volume (`custom_volume`)
//!     |                |    |                 |
//!     |                |    +-------> one task each for pools, networks, images, full pass (timer): see `background`
//!     |                +-- driver events      |
//!     +------------------- reports -----------+
//! ```
//!
//! **Invariants.** The loop only wakes tasks: it never waits for a disk, a program or another member. A wake-up
//! contains no data: the task reads the view and the host each time. Each instance has one task, so its steps never
//! overlap; a semaphore limits how many instances are processed concurrently. Instances that are missing from the local
//! view are destroyed only after a linearizable read confirms it. Shutting down the agent affects no guest.
//!
//! **Failure.** A failed step ends the pass and is reported, which settles the user's request. If the report fails (no
//! quorum), the task retries with backoff. The agent may be killed at any instruction: its next start works from the
//! state it finds.

// Tracks the versions of the replicated state that this host has applied.
mod applied;
mod background;
mod custom_volume;
mod device;
// Determines which instances need a pass after a change of the state.
mod digest;
pub mod guest;
pub mod image;
pub mod instance;
pub mod metrics;
mod migration;
pub mod network;
mod tasks;
mod volatile;
pub mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_driver::{Drivers, InstanceDriver};
use basalt_migration::failover::fencing;
use basalt_migration::lease::Leases;
use basalt_migration::lease::guard::Guard;
use basalt_migration::pause_lock::PauseLocks;
use basalt_migration::source::vm;
use basalt_migration::vm_transport::VmTransport;
use basalt_model::network::Network;
use basalt_model::pool::Pool;
use basalt_model::{Cluster, InstanceId, NodeId, StateView, Version};
use basalt_net::confinement::CheckScope;
use basalt_pools::Pools;
use basalt_pools::image_cache::ImageCache;
use basalt_runtime::clock::Clock;
use basalt_runtime::{Backoff, OnPanic, Supervisor};
use basalt_transfer::external::IncomingVolumes;
use basalt_transfer::volume::{VolumeSender, VolumeTransport};
pub use instance::boot::HostBoot;
pub use instance::sample::Samples;
pub use network::bridges::Networks;
pub use network::ovn::Overlay;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, broadcast, mpsc};

use crate::metrics::AgentMetrics;
use digest::Digests;
use instance::{autostart, id_map, observe, task};
use tasks::Tasks;

/// Number of instances that [`WakeUp::InBatches`] wakes at once, and the pause after them.
const WAKE_BATCH_SIZE: usize = 100;
const WAKE_BATCH_PAUSE: Duration = Duration::from_millis(50);

/// How a full pass wakes the instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WakeUp {
    /// For the start of the agent, when guests may be waiting for it.
    AllAtOnce,
    /// For routine checks. Thousands of simultaneous passes would take tens of megabytes, which the allocator keeps.
    InBatches,
}

/// Configuration and services that the agent works with.
#[derive(Debug)]
pub struct Context {
    /// The id of this member.
    pub local_member: NodeId,
    pub cluster: Arc<dyn Cluster>,
    pub drivers: Drivers,
    pub pools: Arc<Pools>,
    pub networks: Arc<Networks>,
    /// This host's part of the logical networks; `None` if the host has no Open vSwitch for them.
    pub overlay: Option<Arc<Overlay>>,
    pub images: Arc<ImageCache>,
    pub volume_sender: Arc<VolumeSender>,
    pub volume_transport: Arc<dyn VolumeTransport>,
    pub vm_transport: Arc<dyn VmTransport>,
    pub incoming_volumes: Arc<IncomingVolumes>,
    /// The latest measurements of the running guests.
    pub samples: Arc<Samples>,
    /// Lease deadlines of the guests that other members may take over.
    pub leases: Arc<Leases>,
    /// Locks that let one task at a time pause and resume a guest.
    pub pause_locks: Arc<PauseLocks>,
    pub lease_guard: Arc<Guard>,
    pub supervisor: Supervisor,
    pub clock: Clock,
    /// Identifies the current boot of the host.
    pub host_boot: HostBoot,
    pub metrics: AgentMetrics,
    /// The number of the host's CPUs, which is needed to apply `limits.cpu`.
    pub host_cpu_count: u32,
    /// The size of the host's memory, to which a percentage in `limits.memory` refers.
    pub host_memory_bytes: u64,
    /// Whether instance tasks may touch the network (false with the fake driver).
    pub manages_host_network: bool,
}

/// Agent of one node.
#[derive(Debug)]
pub struct Agent {
    ctx: Context,
    migration_context: basalt_migration::Context,
    instance_tasks: Tasks<InstanceId>,
    custom_volumes: custom_volume::CustomVolumes,
    /// The ranges of user and group IDs that this agent has chosen for containers.
    id_maps: id_map::IdMaps,
    /// Instances that wait for their automatic start after a boot of the host.
    pending_starts: autostart::PendingStarts,
    root_sizes: instance::root_size::RootSizes,
    /// When each guest was restarted automatically, within the last minute.
    restart_times: Mutex<BTreeMap<InstanceId, Vec<Instant>>>,
    pending_updates: applied::PendingGuestUpdates,
    guest_exits: broadcast::Sender<instance::end::GuestExit>,
    /// Limits how many instances are worked on at once.
    step_permits: Semaphore,
    /// Limits how many root volumes are made at once. Separate from `step_permits`, because a slow image must not
    /// keep other instances from stopping.
    creation_permits: Semaphore,
    /// Limits how many running guests get a new configuration at once. A change of their profile must not keep other
    /// instances from starting.
    update_permits: Semaphore,
    background: background::BackgroundTasks,
    traffic_meter: network::traffic::TrafficMeter,
}

impl Agent {
    /// Creates an agent that does nothing until [`Agent::run`].
    pub fn new(ctx: Context) -> Arc<Self> {
        let concurrency = (ctx.host_cpu_count as usize * 4).clamp(4, 32);
        let agent = Arc::new(Agent {
            migration_context: migration::new_context(&ctx),
            traffic_meter: network::traffic::TrafficMeter::open(
                ctx.host_boot.record_path.with_file_name("traffic.json"),
            ),
            ctx,
            instance_tasks: Tasks::default(),
            custom_volumes: custom_volume::CustomVolumes::default(),
            id_maps: id_map::IdMaps::default(),
            pending_starts: autostart::PendingStarts::default(),
            root_sizes: instance::root_size::RootSizes::default(),
            restart_times: Mutex::default(),
            pending_updates: applied::PendingGuestUpdates::default(),
            guest_exits: broadcast::Sender::new(1024),
            step_permits: Semaphore::new(concurrency),
            creation_permits: Semaphore::new(concurrency),
            update_permits: Semaphore::new(concurrency),
            background: background::BackgroundTasks::new(),
        });
        // While the volume sender copies the last changes of a volume, the agent pauses the guests that write to it.
        let freezer: Arc<dyn basalt_transfer::volume::Freezer> = agent.clone();
        agent.ctx.volume_sender.freezer.get_or_init(|| Arc::downgrade(&freezer));
        agent
    }

    /// Starts the task that passes this member's lease on to the lease guard. [`Agent::run`] depends on this task. If
    /// the agent is not run, the task only keeps the guard from killing running guests as long as the lease is renewed.
    pub fn spawn_lease_task(self: &Arc<Self>) {
        self.ctx.supervisor.spawn(instance::shutdown::LEASE_TASK, OnPanic::Fatal, fencing::run(self.for_migration()));
    }

    /// Runs until shutdown.
    pub async fn run(self: Arc<Self>) {
        let (wake_sender, mut wake_receiver) = mpsc::channel(1024);
        for driver in self.ctx.drivers.all() {
            self.forward_driver_events(driver, wake_sender.clone());
        }
        let shutdown = self.ctx.supervisor.shutdown().clone();
        if let Some(overlay) = self.ctx.overlay.clone()
            && self.ctx.manages_host_network
        {
            let wake_sender = wake_sender.clone();
            let shutdown = shutdown.clone();
            let watcher = async move { overlay.watch_lost_ports(wake_sender, shutdown).await };
            self.ctx.supervisor.spawn("switch ports", OnPanic::Log, watcher);
        }
        if self.ctx.manages_host_network {
            let watcher = background::watch_firewall(Arc::clone(&self));
            self.ctx.supervisor.spawn("changed firewall tables", OnPanic::Log, watcher);
            self.ctx.supervisor.spawn("host addresses", OnPanic::Log, background::watch_addresses(Arc::clone(&self)));
        }
        // Resume the guests that a killed agent has left paused, and end its migrations. Containers that no other
        // member can have taken over are thawed without waiting for a quorum.
        basalt_migration::pause::thaw_containers(&self.migration_context).await;
        let Some(mut view) = self.wait_for_latest_state().await else { return };
        basalt_migration::pause::resume_all(&self.migration_context).await;
        vm::end_interrupted_migrations(&self.migration_context, &view).await;
        // Guests need open pools and existing networks to start. A guest on a shared pool waits for that pool itself.
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = self.check_pools(&view, background::first_pools_pass_timeout()) => {}
        }
        basalt_transfer::volume::clean_up(&self.migration_context.transfer_context);
        self.reconcile_networks(&view).await;
        let queue = autostart::build_queue(&self, &view).await;
        self.ctx.supervisor.spawn("start after boot", OnPanic::Log, autostart::run(Arc::clone(&self), queue));
        // Tell the lease guard that the agent now manages its instances.
        self.migration_context.guarded_guests.mark_managing_instances();
        self.ctx.supervisor.spawn(
            instance::shutdown::REPORT_TASK,
            OnPanic::Log,
            fencing::report_guarded_guests(self.for_migration()),
        );
        // The configuration of local instances may have changed while this program was down.
        let local_instances: Vec<InstanceId> =
            view.instances_on_or_moving_to(self.ctx.local_member).map(|instance| instance.id).collect();
        self.pending_updates.record_changes(&StateView::default(), &view, &local_instances);
        self.full_pass(&view, WakeUp::AllAtOnce).await;
        background::start(&self);
        let mut digests = Digests::of(&view, self.ctx.local_member);
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                new_view = self.ctx.cluster.changed_since(view.version) => {
                    if host_objects_changed(&view, &new_view) || self.ctx.pools.has_replaced_pool(&new_view, self.ctx.local_member) {
                        self.background.wake_pools_and_networks();
                    }
                    self.background.wake_bridge_updates();
                    // The cache protects a new image from its cleanup only until the image is recorded in the state.
                    self.ctx.images.release_registered(&new_view);
                    let has_removed_images = view.images.keys().any(|image| !new_view.images.contains_key(image));
                    let instances = digests.update_and_list_changed(&view, &new_view);
                    self.pending_updates.record_changes(&view, &new_view, &instances);
                    for id in instances {
                        self.wake(id);
                    }
                    self.handle_volume_changes(&view, &new_view);
                    view = new_view;
                    if has_removed_images {
                        self.background.wake_image_cleanup();
                    }
                }
                Some(id) = wake_receiver.recv() => self.wake(id),
            }
        }
    }

    /// Returns a state at least as new as the last one this agent acted on before it restarted. Acting on an older
    /// state would start instances that were stopped since, or recreate deleted ones. `None` at shutdown.
    async fn wait_for_latest_state(&self) -> Option<StateView> {
        let shutdown = self.ctx.supervisor.shutdown();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
        loop {
            match self.ctx.cluster.linearizable().await {
                Ok(view) => return Some(view),
                Err(error) => tracing::warn!(%error, "waiting for quorum before managing guests"),
            }
            tokio::select! {
                () = shutdown.cancelled() => return None,
                () = tokio::time::sleep(backoff.next_delay()) => {}
            }
        }
    }

    /// Forwards a driver's events as wake-ups.
    fn forward_driver_events(&self, driver: &Arc<dyn InstanceDriver>, wake_sender: mpsc::Sender<InstanceId>) {
        let Some(mut events) = driver.take_events() else { return };
        let shutdown = self.ctx.supervisor.shutdown().clone();
        self.ctx.supervisor.spawn("driver events", OnPanic::Log, async move {
            loop {
                tokio::select! {
                    () = shutdown.cancelled() => return,
                    event = events.recv() => match event {
                        Some(event) => { let _ = wake_sender.send(event.id).await; }
                        None => return,
                    },
                }
            }
        });
    }

    /// Wakes the task of `id`; starts the task if there is none.
    pub(crate) fn wake(self: &Arc<Self>, id: InstanceId) {
        if let Some(notify) = self.instance_tasks.wake(id) {
            self.ctx.supervisor.spawn("instance", OnPanic::Log, task::run(Arc::clone(self), id, notify));
        }
    }

    /// Waits until the changes of state `version` have been applied to the running guests here. Failures are recorded
    /// in the instances' reports.
    pub async fn wait_for_guest_updates(&self, version: Version) {
        self.pending_updates.wait_until_applied(version).await;
    }

    /// Checks that this host applies network changes. The host applies none while it runs unknown guests: guests that
    /// are missing from the cluster's state until `basalt recover` adds them.
    pub async fn check_applies_network_changes(&self) -> Result<(), String> {
        let unknown_guests = &self.ctx.networks.unknown_guests;
        // Before the first pass, guests can seem unknown only because the local state is not up to date.
        if !unknown_guests.are_passes_suspended() {
            return Ok(());
        }
        unknown_guests.require_none_running(&self.ctx).await.map_err(|error| error.to_string())
    }

    /// Returns why dnsmasq rejects the `raw.dnsmasq` of a network that is not saved yet; `None` if it accepts it.
    ///
    /// # Errors
    /// The check cannot be prepared.
    pub async fn check_dnsmasq(&self, network: &Network) -> Result<Option<String>, String> {
        if self.ctx.manages_host_network { self.ctx.networks.check_dnsmasq(&self.ctx, network).await } else { Ok(None) }
    }

    async fn reconcile_networks(&self, view: &StateView) {
        let mut errors = BTreeMap::new();
        if self.ctx.manages_host_network {
            if !self.ctx.networks.unknown_guests.check_and_allow_pass(&self.ctx).await {
                self.ctx.networks.restore_tables().await;
                // Record the skipped pass as done: `basalt recover` creates the networks of the unknown guests before
                // it adds those guests, and must not wait until the networks are applied.
                self.ctx.networks.applied_versions.record_networks_pass(view.version, errors);
                tokio::time::sleep(network::unknown_guests::CHECK_INTERVAL).await;
                self.background.repeat_networks_pass();
                return;
            }
            // Load the confinement first: after a reload of the host's firewall has removed Basalt's rules, the packet
            // filters must be restored before the NAT rules.
            self.ctx.networks.confine_all(&self.ctx, CheckScope::Everything).await;
            errors = self.ctx.networks.reconcile_all(&self.ctx, view).await;
            self.ctx.networks.confine_all(&self.ctx, CheckScope::Changes).await;
            if let Some(overlay) = &self.ctx.overlay {
                overlay.reconcile_host(&self.ctx, view).await;
            }
        }
        self.ctx.networks.applied_versions.record_networks_pass(view.version, errors);
    }

    /// Subscribes to notifications of guests that stop or are deleted without an API request.
    pub fn subscribe_to_guest_exits(&self) -> broadcast::Receiver<instance::end::GuestExit> {
        self.guest_exits.subscribe()
    }

    /// Returns free bytes and size of each pool, as measured when the pool was last checked.
    pub fn pool_space(&self) -> BTreeMap<String, (u64, u64)> {
        self.ctx.pools.free_and_total_bytes()
    }

    /// Wakes every instance that is assigned to this host or has a guest or data on it, and every volume with work.
    async fn full_pass(self: &Arc<Self>, view: &StateView, wake_up: WakeUp) {
        let started_at = Instant::now();
        let mut ids: std::collections::BTreeSet<InstanceId> =
            view.instances_on_or_moving_to(self.ctx.local_member).map(|instance| instance.id).collect();
        let inventory = observe::list_host_inventory(&self.ctx).await;
        ids.extend(inventory.instances);
        // Leftover root disks are the disks of instances that were deleted while this member was fenced.
        ids.extend(
            view.leftover_root_disks.iter().filter(|(_, (node, _))| *node == self.ctx.local_member).map(|(id, _)| *id),
        );
        for (count, id) in (1_usize..).zip(ids) {
            self.wake(id);
            if wake_up == WakeUp::InBatches && count.is_multiple_of(WAKE_BATCH_SIZE) {
                tokio::select! {
                    () = self.ctx.supervisor.shutdown().cancelled() => return,
                    () = tokio::time::sleep(WAKE_BATCH_PAUSE) => {}
                }
            }
        }
        // A former owner preserves its disks as storage volumes after a failover. Create their missing records.
        basalt_migration::failover::preserve::register_unrecorded(&self.migration_context, &inventory.volumes).await;
        self.wake_volumes_with_work(inventory.volumes);
        self.ctx.metrics.full_passes.inc();
        self.ctx.metrics.pass_seconds.observe(started_at.elapsed().as_secs_f64());
    }

    /// Whether `boot.autorestart` may start the guest again: at most 10 times per minute.
    fn has_restart_budget(&self, id: InstanceId) -> bool {
        let restarts = self.restart_times.lock();
        let is_recent = |restarted_at: &&Instant| restarted_at.elapsed() < Duration::from_secs(60);
        restarts.get(&id).is_none_or(|times| times.iter().filter(is_recent).count() < 10)
    }

    fn record_restart(&self, id: InstanceId) {
        let mut restarts = self.restart_times.lock();
        let times = restarts.entry(id).or_default();
        times.retain(|restarted_at| restarted_at.elapsed() < Duration::from_secs(60));
        times.push(Instant::now());
    }
}

/// Whether pools, networks or objects that belong to networks differ, so that the host must be checked again. The
/// generation alone is not enough: an object that replaces another of the same name starts with the same generation.
fn host_objects_changed(old_view: &StateView, new_view: &StateView) -> bool {
    let is_same_pool = |old: &Pool, pool: &Pool| {
        old.name == pool.name
            && (old.generation, old.kind) == (pool.generation, pool.kind)
            && old.config == pool.config
            && old.member_config == pool.member_config
    };
    let is_same_network = |old: &Network, network: &Network| {
        old.is_same_network(network)
            && (old.ovn_number, old.generation) == (network.ovn_number, network.generation)
            && old.forwards == network.forwards
    };
    !(are_pairwise_equal(old_view.pools.values(), new_view.pools.values(), is_same_pool)
        && are_pairwise_equal(old_view.networks.values(), new_view.networks.values(), is_same_network)
        && are_pairwise_equal(old_view.acls.values(), new_view.acls.values(), |a, b| {
            (a.ovn_number, a.generation) == (b.ovn_number, b.generation)
        })
        && are_pairwise_equal(old_view.address_sets.values(), new_view.address_sets.values(), |a, b| {
            (a.ovn_number, a.generation) == (b.ovn_number, b.generation)
        }))
}

/// Whether both have the same number of objects, and `is_equal` accepts each pair.
fn are_pairwise_equal<'a, T: 'a>(
    mut old_items: impl Iterator<Item = &'a T>,
    mut new_items: impl Iterator<Item = &'a T>,
    is_equal: impl Fn(&T, &T) -> bool,
) -> bool {
    old_items.all(|old_item| new_items.next().is_some_and(|new_item| is_equal(old_item, new_item)))
        && new_items.next().is_none()
}

#[cfg(test)]
mod tests {
    use basalt_model::acl::Acl;
    use basalt_model::command::{AclCommand, ClusterCommand, Expect, NetworkCommand, PoolCommand};
    use basalt_model::network::NetworkKind;
    use basalt_model::pool::PoolStatus;
    use basalt_model::{AclName, ClusterState, Command, NetworkName, testing};

    use super::*;

    fn applied(state: &ClusterState, commands: &[Command]) -> ClusterState {
        let mut state = state.clone();
        for command in commands {
            state.apply(command).unwrap();
        }
        state
    }

    #[test]
    fn a_replaced_object_is_noticed() {
        let name = NetworkName::new("lab").unwrap();
        let network = Network::new(name, NetworkKind::Bridge);
        let pool = testing::pool("fast");
        let other = Pool { config: testing::map(&[("source", "/srv")]), ..pool.clone() };
        let acl = Acl::new(AclName::new("web").unwrap());
        let put = |acl: &Acl| Command::Acl(AclCommand::Put { acl: Box::new(acl.clone()), expect: Expect::Absent });
        let created = [
            Command::Network(NetworkCommand::Add(network.clone())),
            Command::Pool(PoolCommand::Add(pool.clone())),
            put(&acl),
        ];
        let removed = [
            Command::Network(NetworkCommand::Remove(network.id())),
            Command::Pool(PoolCommand::Remove(pool.name.clone())),
            Command::Acl(AclCommand::Remove(acl.id())),
        ];
        let init = Command::Cluster(ClusterCommand::Init(Box::new(testing::init())));
        let before = applied(&applied(&ClusterState::default(), &[init]), &created);
        let changed = |after: ClusterState| {
            let view = |state: &ClusterState| StateView::new(Version(1), Arc::new(state.clone()));
            host_objects_changed(&view(&before), &view(&after))
        };
        let status = PoolCommand::Status {
            name: pool.name.clone(),
            node: NodeId(1),
            status: PoolStatus::Ready { total_bytes: 7 },
        };
        assert!(!changed(applied(&before, &[Command::Pool(status)])), "a report needs no new pass");
        let [network, _, acl] = created;
        // A pool with the same definition loses its status, which `Pools::has_replaced_pool` notices.
        let new = [network, Command::Pool(PoolCommand::Add(other)), acl];
        for (gone, new) in removed.into_iter().zip(new) {
            assert!(changed(applied(&before, &[gone.clone(), new.clone()])), "{new:?}");
            assert!(changed(applied(&before, &[gone])), "{new:?}");
        }
    }
}
