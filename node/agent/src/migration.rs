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

use crate::instance::desired::desired;
use crate::instance::spec::{self, Purpose};
use crate::{Agent, Context};

impl Context {
    /// Returns the services that transfers of volumes use.
    pub(crate) fn transfers(&self) -> volume::Context {
        volume::Context {
            me: self.me,
            cluster: self.cluster.clone(),
            pools: self.pools.clone(),
            volume_sender: self.volume_sender.clone(),
            transport: self.transport.clone(),
            supervisor: self.supervisor.clone(),
            clock: self.clock.clone(),
        }
    }
}

/// Returns the context of a member that takes part in no migration yet.
pub(crate) fn context(ctx: &Context) -> basalt_migration::Context {
    basalt_migration::Context {
        me: ctx.me,
        cluster: ctx.cluster.clone(),
        drivers: ctx.drivers.clone(),
        pools: ctx.pools.clone(),
        transfers: ctx.transfers(),
        vms: ctx.vms.clone(),
        leases: ctx.leases.clone(),
        guard: ctx.guard.clone(),
        supervisor: ctx.supervisor.clone(),
        clock: ctx.clock.clone(),
        metrics: ctx.metrics.migration.clone(),
        paused: ctx.paused.clone(),
        downtimes: Default::default(),
        outgoing_migrations: Default::default(),
        guarded: Default::default(),
        arrived: Default::default(),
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
    async fn catch_up(self: Arc<Self>, volume: VolumeId, draft: Box<dyn Draft>) -> Result<Box<dyn Draft>, StepError> {
        basalt_migration::pause::catch_up(self, volume, draft).await
    }
}

#[async_trait]
impl basalt_migration::Agent for Agent {
    fn migration(&self) -> &basalt_migration::Context {
        &self.migration
    }

    fn wake(self: Arc<Self>, id: InstanceId) {
        Agent::wake(&self, id);
    }

    async fn creation_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.creation_permits.acquire().await.ok()
    }

    async fn wait_for_pool(&self, pool: &Pool) {
        self.background.wait_for_pool(&self.ctx, pool).await;
    }

    async fn vm_state_directory(&self, view: &StateView, instance: &Instance) -> Result<PathBuf, StepError> {
        Ok(spec::vm_disk(&self.ctx, view, instance).await?.state)
    }

    async fn prepare_guest(self: Arc<Self>, view: &StateView, instance: &Instance) -> Result<GuestSpec, StepError> {
        let ctx = &self.ctx;
        let wanted = desired(view, instance, ctx.me, false).ok_or("this member is not the migration target")?;
        if ctx.host_network {
            ctx.networks.unknown_guests.check(ctx).await?;
            ctx.networks.ready_for(ctx, view, instance).await?;
            ctx.networks.admit(ctx, view, instance).await?;
            ctx.networks.apply_interface_rules(ctx, view, instance).await?;
        }
        let spec = spec::build(&self, view, instance, &wanted, Purpose::Start).await?;
        ctx.drivers.prepare(&spec).await?;
        if let Some(overlay) = &ctx.overlay {
            overlay.bind(view, instance).await?;
        }
        Ok(spec)
    }
}
