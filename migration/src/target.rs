//! Target of an instance move: fetches the volume and commits the move. Only then is it the owner. The volume of a
//! running guest is copied repeatedly, until the remainder is small enough to stop or pause the guest for it: see
//! `vm`. Its storage volumes are transferred in the same steps: see `volumes`.
//!
//! Volumes that stay in a shared pool are not fetched. Their driver claims them after the commit.
//!
//! **Failure.** If the agent is killed at any point, it starts over: a volume that is complete under the move's own
//! epoch is the requested one, and receives anything that is missing; any other is recreated. If the volume cannot be
//! fetched, the move is aborted, and the source remains the owner.

mod group;
mod vm;
mod volumes;

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, Kind, Live, LiveStage, Move};
use basalt_model::reason::{Cause, Problem, TARGET_RESTARTED};
use basalt_model::{Command, InstanceId, PoolName, ProposeError, Rejected, StateView};
use basalt_pools::layout;
use basalt_port::transfer::Rounds;
use basalt_step::user_error::recorded_reason;
use basalt_step::{Pass, StepError};
use basalt_storage::{NewVolume, Point, Progress, Selection, Store};
use basalt_transfer::volume::{self, Source, snapshots};

use self::volumes::MovingVolumes;
use crate::context::{Agent, Context, until_move_ends};
use crate::failover::{preserve, takeover};
use crate::precopy::Copying;
use crate::standby;

/// How often to poll the source of a VM for progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for the final query of the source's round count, during which the VM is still paused.
const ROUND_COUNT_TIMEOUT: Duration = Duration::from_millis(300);

/// Runs one pass for an instance that is being moved here.
pub async fn pass(agent: &Arc<dyn Agent>, view: &StateView, instance: &Instance, moving: &Move) -> Pass {
    let ctx = agent.migration();
    let Some(_permit) = agent.creation_permit().await else { return Pass::Done };
    // Another instance of its group may commit at any time after that.
    let has_arrived = ctx.arrived.contains(instance.id, moving.target_epoch);
    let received = if has_arrived { Ok(()) } else { receive_instance(agent, view, instance, moving).await };
    let command = match received {
        Ok(()) if !ctx.arrived.completes_group(view, instance, moving.target_epoch) => return Pass::Done,
        Ok(()) if moving.stage() == Some(LiveStage::Lost) => {
            match takeover::complete(ctx, view, instance, moving).await {
                Ok(command) => Command::Failover(command),
                Err(why) => return Pass::Later(why),
            }
        }
        Ok(()) => {
            let id = instance.id;
            let target_epoch = moving.target_epoch;
            let at = ctx.clock.now();
            Command::Instance(InstanceCommand::CommitMove { id, target_epoch, at })
        }
        Err(StepError::Overtaken) => {
            ctx.downtimes.forget(instance.id);
            return Pass::Again;
        }
        // It is unknown whether the guest was asked to stop.
        Err(why @ StepError::NoQuorum(_)) => return Pass::Later(why),
        Err(why) => {
            ctx.downtimes.forget(instance.id);
            tracing::warn!(instance = %instance.name, reason = why.to_string(), "cannot complete the move; aborting it");
            ctx.metrics.failures.inc();
            let reason = recorded_reason(view, instance.id, ctx.me, &why.problems());
            let id = instance.id;
            let target_epoch = moving.target_epoch;
            Command::Instance(InstanceCommand::AbortMove { id, target_epoch, reason })
        }
    };
    let outcome = ctx.cluster.propose(command).await;
    if matches!(outcome, Err(ProposeError::Rejected(_))) {
        // Otherwise the next guest that starts here would have been down since then.
        ctx.downtimes.forget(instance.id);
    }
    match outcome {
        Ok(_) | Err(ProposeError::Rejected(Rejected::Stale(_) | Rejected::NotFound { .. })) => Pass::Again,
        // The instance is not allowed in its new form, for example because of a limit of its new project.
        Err(ProposeError::Rejected(why)) => {
            let id = instance.id;
            let target_epoch = moving.target_epoch;
            let abort = InstanceCommand::AbortMove { id, target_epoch, reason: why.to_string().into() };
            match ctx.cluster.propose(Command::Instance(abort)).await {
                Ok(_) | Err(ProposeError::Rejected(_)) => Pass::Again,
                Err(error) => Pass::Later(error.into()),
            }
        }
        Err(error) => Pass::Later(error.into()),
    }
}

async fn receive_instance(
    agent: &Arc<dyn Agent>,
    view: &StateView,
    instance: &Instance,
    moving: &Move,
) -> Result<(), StepError> {
    let ctx = agent.migration();
    match moving.stage() {
        Some(LiveStage::Sent) => return vm::settle(ctx, instance).await,
        Some(LiveStage::Paused) => return Err("the agent of the target member was restarted".into()),
        Some(LiveStage::Copying | LiveStage::Stopping | LiveStage::Stopped | LiveStage::Lost) | None => {}
    }
    let root = layout::root_of(view, &moving.plan.project, &moving.plan.spec)?;
    let store = ctx.pools.get(&root.pool)?;
    if instance.spec.kind == Kind::VirtualMachine && moving.from != ctx.me {
        vm::discard(ctx, instance, moving).await?;
        // A lost owner does not answer. In that case, the check happens when the VM starts.
        if moving.stage() != Some(LiveStage::Lost) {
            vm::check_hardware(ctx, instance, moving).await?;
        }
    }
    let old_pool = view.root_pool(&instance.project, &instance.spec).ok_or("the instance has no root disk")?;
    if moving.from == ctx.me && old_pool == root.pool {
        // The steps below would remove the volume as a leftover.
        return Err("its root volume is already in this storage pool".into());
    }
    let is_shared = view.shares_root(instance, moving);
    if is_shared {
        // A member that cannot reach the pool must not become the owner.
        store.volumes.space().await?;
    }
    let has_copy = is_shared || has_root(ctx, view, instance, moving, &store).await?;
    let mut moving_volumes = MovingVolumes::find(&**agent, view, instance, moving).await?;
    if !(has_copy && moving_volumes.are_here())
        && matches!(moving.stage(), Some(LiveStage::Stopping | LiveStage::Stopped))
    {
        // The guest would be down for the whole transfer.
        return Err(Problem::new(Cause::TargetRestarted, TARGET_RESTARTED).into());
    }
    moving_volumes.seed(view, instance).await?;
    if moving.stage() != Some(LiveStage::Lost) {
        moving_volumes.check_space().await?;
    }
    tracing::info!(instance = %instance.name, from = %moving.from, "moving here");
    let source = Source {
        node: moving.from,
        pool: old_pool,
        volume: instance.id.into(),
        epoch: moving.epoch,
        selection: Selection { point: Point::Now, snapshots: snapshots(view, instance.id.into()) },
        runs: false,
    };
    let to = layout::root_volume(view, instance, moving.target_epoch, &root);
    // An interrupted in-place update loses the volume and orphans its snapshots, so it is allowed only without
    // snapshots.
    let to = NewVolume { idle: source.selection.snapshots.is_empty(), ..to };
    let has_copy = has_copy || standby::begin(ctx, view, instance, &store, &root.pool, &to).await?;
    if moving.stage() == Some(LiveStage::Lost) {
        return if has_copy && moving_volumes.are_here() {
            Ok(())
        } else {
            Err("its standby copy on this member is incomplete".into())
        };
    }
    let incoming_volume = IncomingVolume { ctx, moving, store: &store, pool: &root.pool, to: &to, is_shared };
    let has_copy = match moving.live {
        Some(live) if live.stage == LiveStage::Copying => {
            // Check this first, so that nothing is copied in vain.
            let keeps_memory = keeps_memory(ctx, instance, moving, live).await?;
            // The source's engine tracks changes to a VM's disk, so one round here is enough.
            let engine_tracks_changes = keeps_memory && ctx.vms.rounds(moving.from, instance.id).await.is_some();
            let budget = if keeps_memory { None } else { live.budget_ms.map(Duration::from_millis) };
            let rounds = incoming_volume
                .rounds(
                    Source { runs: true, ..source.clone() },
                    budget,
                    engine_tracks_changes,
                    has_copy,
                    &mut moving_volumes,
                )
                .await?;
            if keeps_memory && incoming_volume.stage() == Some(LiveStage::Copying) {
                vm::take_over(agent, instance, moving, incoming_volume.watch_cutover(rounds)).await?;
                let settled = async {
                    incoming_volume.ready().await?;
                    vm::settle(ctx, instance).await
                };
                let all = tokio::time::timeout(ROUND_COUNT_TIMEOUT, incoming_volume.total_rounds(rounds));
                let (settled, all) = tokio::join!(settled, all);
                settled?;
                observe(ctx, all.unwrap_or(rounds));
                return Ok(());
            }
            observe(ctx, rounds);
            incoming_volume.stop().await?;
            true
        }
        Some(_) | None => has_copy,
    };
    incoming_volume.complete(&source, has_copy, &mut moving_volumes).await
}

/// Whether this member already has the root volume from this move. An older copy is removed.
async fn has_root(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    moving: &Move,
    store: &Store,
) -> Result<bool, StepError> {
    match store.volumes.find(instance.id.into()).await? {
        Some(found) if found.complete && found.epoch == moving.target_epoch => Ok(true),
        // This view is older than what the member has seen before a restart, or a recovery has missed this copy.
        Some(found) if found.epoch > moving.target_epoch => {
            Err("this member has a newer copy of its root volume and keeps it".into())
        }
        // Left by an earlier attempt or placement: the valid volume is on the current owner.
        Some(_) => {
            preserve::root(ctx, view, instance).await?;
            store.volumes.destroy(instance.id.into()).await?;
            Ok(false)
        }
        None => Ok(false),
    }
}

/// Whether the guest can resume here with its memory state. All others are stopped and restarted.
async fn keeps_memory(ctx: &Context, instance: &Instance, moving: &Move, live: Live) -> Result<bool, StepError> {
    if instance.spec.kind == Kind::Container {
        return Ok(false);
    }
    match vm::described(ctx, instance, moving).await {
        Ok(_) => Ok(true),
        Err(why) if live.may_restart && !why.is_transient() => {
            tracing::info!(instance = %instance.name, %why, "the move will restart the VM");
            Ok(false)
        }
        Err(why) => Err(why),
    }
}

/// Counts the rounds of a move whose guest is now paused, or about to be stopped.
fn observe(ctx: &Context, rounds: u64) {
    ctx.metrics.move_rounds.observe(rounds as f64);
}

/// An incoming volume.
struct IncomingVolume<'a> {
    ctx: &'a Context,
    moving: &'a Move,
    store: &'a Store,
    pool: &'a PoolName,
    to: &'a NewVolume,
    is_shared: bool,
}

impl IncomingVolume<'_> {
    fn id(&self) -> InstanceId {
        InstanceId(self.to.id.0)
    }

    /// Fetches the volume, or what is missing if this member `has_copy` it, and the `moving_volumes` volumes.
    async fn fetch(
        &self,
        source: &Source,
        has_copy: bool,
        moving_volumes: &mut MovingVolumes<'_>,
    ) -> Result<(), StepError> {
        let ctx = self.ctx;
        let progress = Progress::new();
        let all = async {
            if !self.is_shared {
                volume::bring(&ctx.transfers, source, self.store, self.pool, self.to, has_copy, &progress).await?;
            }
            moving_volumes.fetch(source.runs).await
        };
        tokio::select! {
            brought = all => brought,
            // The source is lost, for example. A transfer alone would wait minutes for it.
            () = until_move_ends(ctx, self.id(), self.moving.target_epoch) => Err(StepError::Overtaken),
        }
    }

    /// Copies the volume of a running guest until the rest is small, or only `once`. Returns the number of rounds.
    async fn rounds(
        &self,
        source: Source,
        budget: Option<Duration>,
        once: bool,
        mut has_copy: bool,
        moving_volumes: &mut MovingVolumes<'_>,
    ) -> Result<u64, StepError> {
        let mut copying = Copying::begin(self.ctx, self.to.id, budget);
        loop {
            let begun = Instant::now();
            self.fetch(&source, has_copy, &mut *moving_volumes).await?;
            has_copy = true;
            if copying.is_ready_for_cutover(begun.elapsed())? || once {
                return Ok(copying.count());
            }
        }
    }

    /// Adds the rounds in which the source copies changes to a VM's disk, and shows the total.
    async fn total_rounds(&self, here: u64) -> u64 {
        let ctx = self.ctx;
        let there = ctx.vms.rounds(self.moving.from, self.id()).await.filter(|there| there.count > 0);
        let Some(Rounds { count, last }) = there else { return here };
        ctx.pools.transfers.count(self.to.id, Rounds { count: here + count, last });
        here + count
    }

    /// Fetches what is left once the guest is down.
    async fn complete(
        &self,
        source: &Source,
        has_copy: bool,
        moving_volumes: &mut MovingVolumes<'_>,
    ) -> Result<(), StepError> {
        let downtimes = &self.ctx.downtimes;
        let id = self.id();
        if self.moving.live.is_some() {
            self.ready().await?;
            match self.stage() {
                Some(_) => downtimes.down(id),
                // The guest has stopped by itself, and stays stopped.
                None => downtimes.forget(id),
            }
        }
        self.fetch(source, has_copy, moving_volumes).await?;
        downtimes.copied(id);
        Ok(())
    }

    /// Asks the source to stop the guest.
    async fn stop(&self) -> Result<(), StepError> {
        self.ctx.downtimes.begin(self.id());
        let id = self.id();
        let target_epoch = self.moving.target_epoch;
        let stop = InstanceCommand::AdvanceMove { id, target_epoch, stage: LiveStage::Stopping };
        match self.ctx.cluster.propose(Command::Instance(stop)).await {
            // A rejection means that the guest has stopped by itself, or that the move has ended.
            Ok(_) | Err(ProposeError::Rejected(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the current stage of the live migration.
    fn stage(&self) -> Option<LiveStage> {
        self.ctx.cluster.view().instances.get(&self.id())?.placement.moving()?.stage()
    }

    /// Publishes the source's disk rounds after the `rounds` made here, records when the VM is paused on the source,
    /// and buffers its packets from then on. Returns when the move leaves the cluster state.
    async fn watch_cutover(&self, rounds: u64) {
        let ctx = self.ctx;
        let id = self.id();
        let paused = async {
            let mut view = ctx.cluster.view();
            while self.stage() == Some(LiveStage::Copying) {
                view = ctx.cluster.changed_since(view.version).await;
            }
            // A VM that stays paused has no downtime.
            if view.instances.get(&id).is_some_and(|instance| instance.run.intent != Intent::Frozen) {
                self.ctx.downtimes.begin(id);
            }
            if self.stage().is_some_and(LiveStage::is_guest_halted) {
                vm::keep_packets(ctx, id).await;
            }
        };
        let shown = async {
            while self.stage() == Some(LiveStage::Copying) {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.total_rounds(rounds).await;
            }
            std::future::pending::<()>().await;
        };
        let ended = async { tokio::join!(paused, until_move_ends(ctx, id, self.moving.target_epoch)) };
        tokio::select! {
            ((), ()) = ended => {}
            () = shown => {}
        }
    }

    /// Waits until the source has stopped or sent the guest.
    async fn ready(&self) -> Result<(), StepError> {
        let cluster = &self.ctx.cluster;
        let mut view = cluster.view();
        loop {
            let moving = view.instances.get(&self.id()).and_then(|instance| instance.placement.moving());
            match moving.filter(|moving| moving.target_epoch == self.moving.target_epoch).map(Move::stage) {
                None => return Err(StepError::Overtaken),
                Some(None) => return Ok(()),
                Some(Some(stage)) if stage.is_last() => return Ok(()),
                Some(Some(_)) => {}
            }
            view = cluster.changed_since(view.version).await;
        }
    }
}
