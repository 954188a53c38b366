//! The target side of an instance move: fetches the root volume and commits the move. Only then does this member become
//! the owner. The volume of a running guest is copied in rounds, until the remaining changes are small enough to stop
//! or pause the guest for them: see `vm`. Its storage volumes are transferred in the same steps: see `volumes`.
//!
//! The target epoch of a move is the epoch under which this member will own the instance. It also identifies the move.
//!
//! Volumes that stay in a shared pool are not fetched. Their storage driver takes them over after the commit.
//!
//! **Failure.** If the agent is killed at any point, the next agent starts over. It reuses a complete volume that has
//! the move's target epoch, and fetches only what that volume lacks. Any other volume is recreated. If the volume
//! cannot be fetched, the move is aborted, and the source remains the owner.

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

/// Runs one pass for an instance that is being moved here. A move in the stage `Lost` is a failover: the source is
/// gone, and the data comes from this member's standby copy.
pub async fn pass(agent: &Arc<dyn Agent>, view: &StateView, instance: &Instance, current_move: &Move) -> Pass {
    let ctx = agent.migration_context();
    let Some(_permit) = agent.creation_permit().await else { return Pass::Done };
    // An instance has arrived once its volumes are complete here. It must not be received again, because the whole
    // instance group is committed together, and the pass of another instance in the group may do that at any time.
    let has_arrived = ctx.arrived_instances.contains(instance.id, current_move.target_epoch);
    let receive_result = if has_arrived { Ok(()) } else { receive_instance(agent, view, instance, current_move).await };
    let command = match receive_result {
        Ok(())
            if !ctx.arrived_instances.record_arrival_and_check_all_arrived(
                view,
                instance,
                current_move.target_epoch,
            ) =>
        {
            return Pass::Done;
        }
        Ok(()) if current_move.stage() == Some(LiveStage::Lost) => {
            match takeover::completion_command(ctx, view, instance, current_move).await {
                Ok(command) => Command::Failover(command),
                Err(error) => return Pass::RetryLater(error),
            }
        }
        Ok(()) => {
            let id = instance.id;
            let target_epoch = current_move.target_epoch;
            let committed_at = ctx.clock.now();
            Command::Instance(InstanceCommand::CommitMove { id, target_epoch, at: committed_at })
        }
        Err(StepError::Superseded) => {
            ctx.downtimes.forget(instance.id);
            return Pass::Again;
        }
        // Without a quorum, it is unknown whether the command that stops the guest on the source was committed.
        Err(error @ StepError::NoQuorum(_)) => return Pass::RetryLater(error),
        Err(error) => {
            ctx.downtimes.forget(instance.id);
            tracing::warn!(instance = %instance.name, reason = error.to_string(), "cannot complete the move; aborting it");
            ctx.metrics.failures.inc();
            let reason = recorded_reason(view, instance.id, ctx.local_member, &error.problems());
            let id = instance.id;
            let target_epoch = current_move.target_epoch;
            Command::Instance(InstanceCommand::AbortMove { id, target_epoch, reason })
        }
    };
    let outcome = ctx.cluster.propose(command).await;
    if matches!(outcome, Err(ProposeError::Rejected(_))) {
        // Discard the downtime measurement. Otherwise, the next start of this guest here would be counted as its end.
        ctx.downtimes.forget(instance.id);
    }
    match outcome {
        Ok(_) | Err(ProposeError::Rejected(Rejected::Stale(_) | Rejected::NotFound { .. })) => Pass::Again,
        // The configuration that the instance would have after the move is refused, for example because it exceeds a
        // limit of the instance's new project.
        Err(ProposeError::Rejected(rejection)) => {
            let id = instance.id;
            let target_epoch = current_move.target_epoch;
            let abort = InstanceCommand::AbortMove { id, target_epoch, reason: rejection.to_string().into() };
            match ctx.cluster.propose(Command::Instance(abort)).await {
                Ok(_) | Err(ProposeError::Rejected(_)) => Pass::Again,
                Err(error) => Pass::RetryLater(error.into()),
            }
        }
        Err(error) => Pass::RetryLater(error.into()),
    }
}

async fn receive_instance(
    agent: &Arc<dyn Agent>,
    view: &StateView,
    instance: &Instance,
    current_move: &Move,
) -> Result<(), StepError> {
    let ctx = agent.migration_context();
    match current_move.stage() {
        // The source has sent the paused VM completely: only check that it was received and is on disk.
        Some(LiveStage::Sent) => return vm::verify_and_flush_vm(ctx, instance).await,
        Some(LiveStage::Paused) => return Err("the agent of the target member was restarted".into()),
        Some(LiveStage::Copying | LiveStage::Stopping | LiveStage::Stopped | LiveStage::Lost) | None => {}
    }
    let root = layout::root_disk_for_spec(view, &current_move.plan.project, &current_move.plan.spec)?;
    let store = ctx.pools.get(&root.pool)?;
    if instance.spec.kind == Kind::VirtualMachine && current_move.from != ctx.local_member {
        vm::discard_leftover_vm(ctx, instance, current_move).await?;
        // The hardware check queries the source, which cannot answer in a failover. The virtual hardware is then
        // checked when the VM starts.
        if current_move.stage() != Some(LiveStage::Lost) {
            vm::check_hardware(ctx, instance, current_move).await?;
        }
    }
    let old_pool = view.root_pool(&instance.project, &instance.spec).ok_or("the instance has no root disk")?;
    if current_move.from == ctx.local_member && old_pool == root.pool {
        // Refuse the move, because the steps below would take the only root volume for an old copy and remove it.
        return Err("its root volume is already in this storage pool".into());
    }
    let is_shared = view.keeps_shared_root(instance, current_move);
    if is_shared {
        // Query the pool only to test access to it: a member that cannot reach the pool must not become the owner.
        store.volumes.space().await?;
    }
    let has_copy = is_shared || keep_or_remove_root(ctx, view, instance, current_move, &store).await?;
    let mut moving_volumes = MovingVolumes::find(&**agent, view, instance, current_move).await?;
    if !(has_copy && moving_volumes.have_copies())
        && matches!(current_move.stage(), Some(LiveStage::Stopping | LiveStage::Stopped))
    {
        // The guest is already being stopped, but the precopied volumes are missing here. Abort the move, because the
        // guest would otherwise be down while they are transferred in full.
        return Err(Problem::new(Cause::TargetRestarted, TARGET_RESTARTED).into());
    }
    // Creates missing storage volumes from this member's standby copies.
    moving_volumes.seed_from_standby_copies(view, instance).await?;
    if current_move.stage() != Some(LiveStage::Lost) {
        moving_volumes.check_space().await?;
    }
    tracing::info!(instance = %instance.name, from = %current_move.from, "moving here");
    let source = Source {
        node: current_move.from,
        pool: old_pool,
        volume: instance.id.into(),
        epoch: current_move.epoch,
        selection: Selection { content_point: Point::Now, snapshots: snapshots_to_copy(view, instance.id.into()) },
        is_guest_running: false,
    };
    let new_volume = layout::new_root_volume(view, instance, current_move.target_epoch, &root);
    // If an in-place update of the copy is interrupted, the copy is lost and its snapshots are orphaned. So such an
    // update is allowed only for a volume without snapshots.
    let new_volume = NewVolume { may_refresh_in_place: source.selection.snapshots.is_empty(), ..new_volume };
    let has_copy = has_copy || standby::seed_from_copy(ctx, view, instance, &store, &root.pool, &new_volume).await?;
    if current_move.stage() == Some(LiveStage::Lost) {
        return if has_copy && moving_volumes.have_copies() {
            Ok(())
        } else {
            Err("its standby copy on this member is incomplete".into())
        };
    }
    let incoming_volume =
        IncomingVolume { ctx, current_move, store: &store, pool: &root.pool, new_volume: &new_volume, is_shared };
    let has_copy = match current_move.live {
        Some(live) if live.stage == LiveStage::Copying => {
            // Check first whether the guest can be moved with its memory: an error here saves a useless copy.
            let keeps_memory = keeps_memory(ctx, instance, current_move, live).await?;
            // A source that answers the query for its rounds tracks the changes to the VM's disk in QEMU, and sends
            // them in rounds of its own. One precopy round by this member is then enough.
            let engine_tracks_changes =
                keeps_memory && ctx.vm_transport.rounds(current_move.from, instance.id).await.is_some();
            let budget = if keeps_memory { None } else { live.cutover_budget_ms.map(Duration::from_millis) };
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
                vm::receive_vm(agent, instance, current_move, incoming_volume.watch_cutover(rounds)).await?;
                let completion = async {
                    incoming_volume.until_source_is_done().await?;
                    vm::verify_and_flush_vm(ctx, instance).await
                };
                let total_rounds =
                    tokio::time::timeout(ROUND_COUNT_TIMEOUT, incoming_volume.publish_total_rounds(rounds));
                let (result, total_rounds) = tokio::join!(completion, total_rounds);
                result?;
                record_round_count(ctx, total_rounds.unwrap_or(rounds));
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
    current_move: &Move,
    store: &Store,
) -> Result<bool, StepError> {
    match store.volumes.find(instance.id.into()).await? {
        Some(volume) if volume.is_complete && volume.epoch == current_move.target_epoch => Ok(true),
        // This copy belongs to a later move. Either `view` is older than the state that this member saw before a
        // restart, or the cluster state was recovered from the pools after a loss, and the recovery missed this copy.
        Some(volume) if volume.epoch > current_move.target_epoch => {
            Err("this member has a newer copy of its root volume and keeps it".into())
        }
        // This copy is left from an earlier attempt to move, or from a time when this member owned the instance. The
        // valid volume is on the current owner.
        Some(_) => {
            // If the instance failed over from this member, its old volume is kept under a new name.
            preserve::preserve_root(ctx, view, instance).await?;
            store.volumes.destroy(instance.id.into()).await?;
            Ok(false)
        }
        None => Ok(false),
    }
}

/// Whether the guest can resume here with its memory state. Any other guest is stopped and restarted.
async fn keeps_memory(ctx: &Context, instance: &Instance, current_move: &Move, live: Live) -> Result<bool, StepError> {
    if instance.spec.kind == Kind::Container {
        return Ok(false);
    }
    match vm::fetch_checked_description(ctx, instance, current_move).await {
        Ok(_) => Ok(true),
        Err(error) if live.may_restart && !error.is_transient() => {
            tracing::info!(instance = %instance.name, why = %error, "the move will restart the VM");
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Records the number of precopy rounds in the metrics, once the guest is paused or about to be stopped.
fn record_round_count(ctx: &Context, rounds: u64) {
    ctx.metrics.move_rounds.observe(rounds as f64);
}

/// The root volume of an instance that is being moved here.
struct IncomingVolume<'a> {
    ctx: &'a Context,
    current_move: &'a Move,
    store: &'a Store,
    pool: &'a PoolName,
    new_volume: &'a NewVolume,
    /// Whether the volume stays in a shared pool, so that it is not copied.
    is_shared: bool,
}

impl IncomingVolume<'_> {
    fn id(&self) -> InstanceId {
        InstanceId(self.new_volume.id.0)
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
        let fetch_all = async {
            if !self.is_shared {
                volume::copy_or_fetch(
                    &ctx.transfer_context,
                    source,
                    self.store,
                    self.pool,
                    self.new_volume,
                    has_copy,
                    &progress,
                )
                .await?;
            }
            moving_volumes.fetch(source.is_guest_running).await
        };
        tokio::select! {
            result = fetch_all => result,
            // The move can end early, for example if the source is lost. The transfer itself would wait minutes for the
            // source.
            () = until_move_ends(ctx, self.id(), self.current_move.target_epoch) => Err(StepError::Superseded),
        }
    }

    /// Copies the volume of a running guest until few changes remain, or only once if `is_single_round` is set.
    /// `budget` is how long the last changes may take to copy. Returns the number of rounds.
    async fn precopy(
        &self,
        source: Source,
        budget: Option<Duration>,
        is_single_round: bool,
        mut has_copy: bool,
        moving_volumes: &mut MovingVolumes<'_>,
    ) -> Result<u64, StepError> {
        let mut precopy = Precopy::begin(self.ctx, self.new_volume.id, budget);
        loop {
            let started_at = Instant::now();
            self.fetch(&source, has_copy, &mut *moving_volumes).await?;
            has_copy = true;
            if precopy.is_ready_for_cutover(started_at.elapsed())? || is_single_round {
                return Ok(precopy.round_count());
            }
        }
    }

    /// Adds the source's disk rounds to the `local_rounds` made here, and publishes and returns the total.
    async fn publish_total_rounds(&self, local_rounds: u64) -> u64 {
        let ctx = self.ctx;
        let source_rounds = ctx
            .vm_transport
            .rounds(self.current_move.from, self.id())
            .await
            .filter(|source_rounds| source_rounds.count > 0);
        let Some(Rounds { count, last_duration }) = source_rounds else { return local_rounds };
        ctx.pools.transfers.record_rounds(self.new_volume.id, Rounds { count: local_rounds + count, last_duration });
        local_rounds + count
    }

    /// Fetches the remaining changes once the guest is down.
    async fn fetch_last_changes(
        &self,
        source: &Source,
        has_copy: bool,
        moving_volumes: &mut MovingVolumes<'_>,
    ) -> Result<(), StepError> {
        let downtimes = &self.ctx.downtimes;
        let id = self.id();
        if self.current_move.live.is_some() {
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
        let target_epoch = self.current_move.target_epoch;
        let stop = InstanceCommand::AdvanceMove { id, target_epoch, stage: LiveStage::Stopping };
        match self.ctx.cluster.propose(Command::Instance(stop)).await {
            // A rejection means that the guest has stopped by itself, or that the move has ended.
            Ok(_) | Err(ProposeError::Rejected(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the current stage of the live migration.
    fn stage(&self) -> Option<LiveStage> {
        self.ctx.cluster.view().instances.get(&self.id())?.placement.current_move()?.stage()
    }

    /// Follows the live migration of a VM until the move is removed from the cluster state. While the VM runs on the
    /// source, this publishes the total number of rounds, of which this member has made `rounds`. Once the VM is paused
    /// there, it starts to measure the downtime and to buffer the VM's network packets.
    async fn watch_cutover(&self, rounds: u64) {
        let ctx = self.ctx;
        let id = self.id();
        let handle_pause = async {
            let mut view = ctx.cluster.view();
            while self.stage() == Some(LiveStage::Copying) {
                view = ctx.cluster.changed_since(view.version).await;
            }
            // No downtime is measured for a VM that the user has paused, because it stays paused after the move.
            if view.instances.get(&id).is_some_and(|instance| instance.desired_run.intent != Intent::Frozen) {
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
        let move_ended = async { tokio::join!(handle_pause, until_move_ends(ctx, id, self.current_move.target_epoch)) };
        tokio::select! {
            ((), ()) = move_ended => {}
            () = publish_rounds => {}
        }
    }

    /// Waits until the source has stopped or sent the guest.
    async fn until_source_is_done(&self) -> Result<(), StepError> {
        let cluster = &self.ctx.cluster;
        let mut view = cluster.view();
        loop {
            let current_move = view.instances.get(&self.id()).and_then(|instance| instance.placement.current_move());
            match current_move
                .filter(|current_move| current_move.target_epoch == self.current_move.target_epoch)
                .map(Move::stage)
            {
                None => return Err(StepError::Superseded),
                // A move without a stage is not live, so the guest is not running.
                Some(None) => return Ok(()),
                Some(Some(stage)) if stage.can_commit() => return Ok(()),
                Some(Some(_)) => {}
            }
            view = cluster.changed_since(view.version).await;
        }
    }
}
