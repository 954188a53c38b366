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
use basalt_transfer::volume::{self, Source, snapshots_to_copy};

use self::volumes::MovingVolumes;
use crate::context::{Agent, Context, until_move_ends};
use crate::failover::{preserve, takeover};
use crate::precopy::Precopy;
use crate::standby;

/// How often to poll the source of a VM for progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for the final query of the source's round count, during which the VM is still paused.
const ROUND_COUNT_TIMEOUT: Duration = Duration::from_millis(300);

/// Runs one pass for an instance that is being moved here.
pub async fn pass(agent: &Arc<dyn Agent>, view: &StateView, instance: &Instance, moving: &Move) -> Pass {
    let ctx = agent.migration_context();
    let Some(_permit) = agent.creation_permit().await else { return Pass::Done };
    // Another instance of its group may commit at any time after that.
    let has_arrived = ctx.arrived.contains(instance.id, moving.target_epoch);
    let received = if has_arrived { Ok(()) } else { receive_instance(agent, view, instance, moving).await };
    let command = match received {
        Ok(()) if !ctx.arrived.record_and_check_group(view, instance, moving.target_epoch) => return Pass::Done,
        Ok(()) if moving.stage() == Some(LiveStage::Lost) => {
            match takeover::completion_command(ctx, view, instance, moving).await {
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
        Err(StepError::Superseded) => {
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
    let ctx = agent.migration_context();
    match moving.stage() {
        Some(LiveStage::Sent) => return vm::settle(ctx, instance).await,
        Some(LiveStage::Paused) => return Err("the agent of the target member was restarted".into()),
        Some(LiveStage::Copying | LiveStage::Stopping | LiveStage::Stopped | LiveStage::Lost) | None => {}
    }
    let root = layout::root_disk_for_spec(view, &moving.plan.project, &moving.plan.spec)?;
    let store = ctx.pools.get(&root.pool)?;
    if instance.spec.kind == Kind::VirtualMachine && moving.from != ctx.me {
        vm::discard_leftover_vm(ctx, instance, moving).await?;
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
    let is_shared = view.keeps_shared_root(instance, moving);
    if is_shared {
        // A member that cannot reach the pool must not become the owner.
        store.volumes.space().await?;
    }
    let has_copy = is_shared || keep_or_remove_root(ctx, view, instance, moving, &store).await?;
    let mut moving_volumes = MovingVolumes::find(&**agent, view, instance, moving).await?;
    if !(has_copy && moving_volumes.have_copies())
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
        selection: Selection { point: Point::Now, snapshots: snapshots_to_copy(view, instance.id.into()) },
        is_guest_running: false,
    };
    let to = layout::root_volume(view, instance, moving.target_epoch, &root);
    // An interrupted in-place update loses the volume and orphans its snapshots, so it is allowed only without
    // snapshots.
    let to = NewVolume { is_idle: source.selection.snapshots.is_empty(), ..to };
    let has_copy = has_copy || standby::seed_from_copy(ctx, view, instance, &store, &root.pool, &to).await?;
    if moving.stage() == Some(LiveStage::Lost) {
        return if has_copy && moving_volumes.have_copies() {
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
                .precopy(
                    Source { is_guest_running: true, ..source.clone() },
                    budget,
                    engine_tracks_changes,
                    has_copy,
                    &mut moving_volumes,
                )
                .await?;
            if keeps_memory && incoming_volume.stage() == Some(LiveStage::Copying) {
                vm::receive_vm(agent, instance, moving, incoming_volume.watch_cutover(rounds)).await?;
                let settled = async {
                    incoming_volume.until_source_is_done().await?;
                    vm::settle(ctx, instance).await
                };
                let all = tokio::time::timeout(ROUND_COUNT_TIMEOUT, incoming_volume.publish_total_rounds(rounds));
                let (settled, all) = tokio::join!(settled, all);
                settled?;
                record_round_count(ctx, all.unwrap_or(rounds));
                return Ok(());
            }
            record_round_count(ctx, rounds);
            incoming_volume.request_guest_stop().await?;
            true
        }
        Some(_) | None => has_copy,
    };
    incoming_volume.fetch_last_changes(&source, has_copy, &mut moving_volumes).await
}

/// Whether this member already has the root volume from this move. An older copy is removed.
async fn keep_or_remove_root(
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
            preserve::preserve_root(ctx, view, instance).await?;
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
    match vm::fetch_checked_description(ctx, instance, moving).await {
        Ok(_) => Ok(true),
        Err(why) if live.may_restart && !why.is_transient() => {
            tracing::info!(instance = %instance.name, %why, "the move will restart the VM");
            Ok(false)
        }
        Err(why) => Err(why),
    }
}

/// Counts the rounds of a move whose guest is now paused, or about to be stopped.
fn record_round_count(ctx: &Context, rounds: u64) {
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

    /// Fetches the volume, or only its changes if this member has a copy, and then the storage volumes.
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
                volume::copy_or_fetch(&ctx.transfers, source, self.store, self.pool, self.to, has_copy, &progress)
                    .await?;
            }
            moving_volumes.fetch(source.is_guest_running).await
        };
        tokio::select! {
            brought = all => brought,
            // The source is lost, for example. A transfer alone would wait minutes for it.
            () = until_move_ends(ctx, self.id(), self.moving.target_epoch) => Err(StepError::Superseded),
        }
    }

    /// Copies the volume of a running guest until the rest is small, or only `once`. Returns the number of rounds.
    async fn precopy(
        &self,
        source: Source,
        budget: Option<Duration>,
        once: bool,
        mut has_copy: bool,
        moving_volumes: &mut MovingVolumes<'_>,
    ) -> Result<u64, StepError> {
        let mut copying = Precopy::begin(self.ctx, self.to.id, budget);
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
    async fn publish_total_rounds(&self, local_rounds: u64) -> u64 {
        let ctx = self.ctx;
        let source_rounds =
            ctx.vms.rounds(self.moving.from, self.id()).await.filter(|source_rounds| source_rounds.count > 0);
        let Some(Rounds { count, last_duration: last }) = source_rounds else { return local_rounds };
        ctx.pools.transfers.record_rounds(self.to.id, Rounds { count: local_rounds + count, last_duration: last });
        local_rounds + count
    }

    /// Fetches what is left once the guest is down.
    async fn fetch_last_changes(
        &self,
        source: &Source,
        has_copy: bool,
        moving_volumes: &mut MovingVolumes<'_>,
    ) -> Result<(), StepError> {
        let downtimes = &self.ctx.downtimes;
        let id = self.id();
        if self.moving.live.is_some() {
            self.until_source_is_done().await?;
            match self.stage() {
                Some(_) => downtimes.record_guest_stopped(id),
                // The guest has stopped by itself, and stays stopped.
                None => downtimes.forget(id),
            }
        }
        self.fetch(source, has_copy, moving_volumes).await?;
        downtimes.record_changes_copied(id);
        Ok(())
    }

    /// Asks the source to stop the guest.
    async fn request_guest_stop(&self) -> Result<(), StepError> {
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
                vm::buffer_packets(ctx, id).await;
            }
        };
        let publish_rounds = async {
            while self.stage() == Some(LiveStage::Copying) {
                tokio::time::sleep(POLL_INTERVAL).await;
                self.publish_total_rounds(rounds).await;
            }
            std::future::pending::<()>().await;
        };
        let ended = async { tokio::join!(paused, until_move_ends(ctx, id, self.moving.target_epoch)) };
        tokio::select! {
            ((), ()) = ended => {}
            () = publish_rounds => {}
        }
    }

    /// Waits until the source has stopped or sent the guest.
    async fn until_source_is_done(&self) -> Result<(), StepError> {
        let cluster = &self.ctx.cluster;
        let mut view = cluster.view();
        loop {
            let moving = view.instances.get(&self.id()).and_then(|instance| instance.placement.moving());
            match moving.filter(|moving| moving.target_epoch == self.moving.target_epoch).map(Move::stage) {
                None => return Err(StepError::Superseded),
                Some(None) => return Ok(()),
                Some(Some(stage)) if stage.can_commit() => return Ok(()),
                Some(Some(_)) => {}
            }
            view = cluster.changed_since(view.version).await;
        }
    }
}
