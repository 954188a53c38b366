//! The agent's side of live migration, standby copies and failover, which are implemented in `basalt_migration`.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_driver::GuestSpec;
use basalt_model::instance::Instance;
use basalt_model::pool::Pool;
use basalt_model::{InstanceId, StateView, VolumeId};
use basalt_step::StepError;
use basalt_storage::Draft;
use basalt_transfer::volume;
use tokio::sync::SemaphorePermit;

use crate::instance::desired;
use crate::instance::spec::{self, Purpose};
use crate::{Agent, Context};

impl Context {
    /// Returns the services that transfers of volumes use.
    pub(crate) fn transfer_context(&self) -> volume::Context {
        volume::Context {
            local_member: self.local_member,
            cluster: self.cluster.clone(),
            pools: self.pools.clone(),
            volume_sender: self.volume_sender.clone(),
            transport: self.volume_transport.clone(),
            supervisor: self.supervisor.clone(),
            clock: self.clock.clone(),
        }
    }
}

/// Creates the context of `basalt_migration`: the agent's services, and empty records of migrations.
pub(crate) fn new_context(ctx: &Context) -> basalt_migration::Context {
    basalt_migration::Context {
        local_member: ctx.local_member,
        cluster: ctx.cluster.clone(),
        drivers: ctx.drivers.clone(),
        pools: ctx.pools.clone(),
        transfer_context: ctx.transfer_context(),
        vm_transport: ctx.vm_transport.clone(),
        leases: ctx.leases.clone(),
        lease_guard: ctx.lease_guard.clone(),
        supervisor: ctx.supervisor.clone(),
        clock: ctx.clock.clone(),
        metrics: ctx.metrics.migration.clone(),
        pause_locks: ctx.pause_locks.clone(),
        // When each incoming guest was stopped or paused on its source member.
        downtimes: Default::default(),
        outgoing_migrations: Default::default(),
        // The guests that the lease guard watches.
        guarded_guests: Default::default(),
        // Incoming instances that wait for the rest of their instance group.
        arrived_instances: Default::default(),
    }
}

impl Agent {
    /// Returns this agent as `basalt_migration` sees it.
    pub fn for_migration(self: &Arc<Self>) -> Arc<dyn basalt_migration::Agent> {
        self.clone()
    }
}

#[async_trait]
impl volume::Freezer for Agent {
    /// Pauses the guests that write to the volume, and copies the last changes into `draft`, a copy that was made while
    /// the volume was in use.
    async fn catch_up(self: Arc<Self>, volume: VolumeId, draft: Box<dyn Draft>) -> Result<Box<dyn Draft>, StepError> {
        basalt_migration::pause::catch_up_draft(self, volume, draft).await
    }
}

#[async_trait]
impl basalt_migration::Agent for Agent {
    fn migration_context(&self) -> &basalt_migration::Context {
        &self.migration_context
    }

    fn wake(self: Arc<Self>, id: InstanceId) {
        Agent::wake(&self, id);
    }

    /// Waits until the limit on concurrent creations of root volumes allows another one. `None` at shutdown.
    async fn creation_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.creation_permits.acquire().await.ok()
    }

    async fn wait_for_pool(&self, pool: &Pool) {
        self.background.wait_for_pool(&self.ctx, pool).await;
    }

    async fn vm_state_directory(&self, view: &StateView, instance: &Instance) -> Result<PathBuf, StepError> {
        Ok(spec::open_vm_disk(&self.ctx, view, instance).await?.state_directory)
    }

    async fn prepare_guest(self: Arc<Self>, view: &StateView, instance: &Instance) -> Result<GuestSpec, StepError> {
        let ctx = &self.ctx;
        let may_autorestart = false;
        let desired_state = desired::for_instance(view, instance, ctx.local_member, may_autorestart)
            .ok_or("this member is not the migration target")?;
        if ctx.manages_host_network {
            // Refuse to change the networking while guests run here that are missing from the replicated state.
            ctx.networks.unknown_guests.require_none_running(ctx).await?;
            ctx.networks.prepare_for_instance(ctx, view, instance).await?;
            ctx.networks.confine_instance(ctx, view, instance).await?;
            ctx.networks.apply_interface_rules(ctx, view, instance).await?;
        }
        let spec = spec::build(&self, view, instance, &desired_state, Purpose::Start).await?;
        ctx.drivers.prepare(&spec).await?;
        // The overlay is this host's switch for logical networks.
        if let Some(overlay) = &ctx.overlay {
            overlay.bind_ports(view, instance).await?;
        }
        Ok(spec)
    }
}
