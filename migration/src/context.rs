//! What live migration, standby copies and failover need from the member that they run on.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_driver::{Drivers, GuestSpec};
use basalt_model::instance::Instance;
use basalt_model::pool::Pool;
use basalt_model::{Cluster, ClusterState, Epoch, InstanceId, NodeId, StateView};
use basalt_pools::Pools;
use basalt_runtime::Supervisor;
use basalt_runtime::clock::Clock;
use basalt_step::StepError;
use basalt_transfer::volume;
use tokio::sync::SemaphorePermit;

use crate::lease::Leases;
use crate::lease::guard::Guard;
use crate::metrics::Metrics;
use crate::pause_lock::PauseLocks;
use crate::state::{ArrivedInstances, Downtimes, GuardedGuests, OutgoingMigrations};
use crate::vm_transport::VmTransport;

/// The agent of this member.
#[async_trait]
pub trait Agent: Send + Sync {
    /// Returns the services and the state that this crate works with.
    fn migration_context(&self) -> &Context;

    /// Makes the agent run a pass for the instance.
    fn wake(self: Arc<Self>, id: InstanceId);

    /// Waits until the limit on concurrent creations of root volumes allows another one. Returns `None` at shutdown.
    async fn creation_permit(&self) -> Option<SemaphorePermit<'_>>;

    /// Waits for a short time until a new pool is open on this host.
    async fn wait_for_pool(&self, pool: &Pool);

    /// Returns the directory on this host that holds a VM's firmware variables, and the record of the virtual hardware
    /// that the VM keeps across restarts.
    async fn vm_state_directory(&self, view: &StateView, instance: &Instance) -> Result<PathBuf, StepError>;

    /// Prepares the networks, network ports and hypervisor of this host for an incoming VM, without starting it.
    async fn prepare_guest(self: Arc<Self>, view: &StateView, instance: &Instance) -> Result<GuestSpec, StepError>;
}

/// Services of this member, and the state of the migrations that it takes part in.
#[derive(Debug)]
pub struct Context {
    /// The id of this member.
    pub local_member: NodeId,
    pub cluster: Arc<dyn Cluster>,
    pub drivers: Drivers,
    pub pools: Arc<Pools>,
    /// Sends and receives volumes.
    pub transfer_context: volume::Context,
    /// Carries the memory of VMs between members.
    pub vm_transport: Arc<dyn VmTransport>,
    /// The leases that allow members to run guests with failover.
    pub leases: Arc<Leases>,
    /// The lease guard process.
    pub lease_guard: Arc<Guard>,
    pub supervisor: Supervisor,
    pub clock: Clock,
    pub metrics: Metrics,
    /// Serialises the operations that pause a guest.
    pub pause_locks: Arc<PauseLocks>,
    /// Measures how long each guest that is being moved to this member is stopped or paused.
    pub downtimes: Downtimes,
    pub outgoing_migrations: OutgoingMigrations,
    /// The guests that the lease guard watches.
    pub guarded_guests: GuardedGuests,
    /// Incoming instances whose volumes are complete, and that wait for the rest of their instance group.
    pub arrived_instances: ArrivedInstances,
}

/// Waits until a move has been committed or aborted. The move is identified by `target_epoch`, the epoch that the
/// instance gets on the migration target.
pub(super) async fn until_move_ends(ctx: &Context, id: InstanceId, target_epoch: Epoch) {
    let is_in_progress = |view: &ClusterState| {
        let current_move = view.instances.get(&id).and_then(|instance| instance.placement.current_move());
        current_move.is_some_and(|current_move| current_move.target_epoch == target_epoch)
    };
    let mut view = ctx.cluster.view();
    while is_in_progress(&view) {
        view = ctx.cluster.changed_since(view.version).await;
    }
}
