//! Source side of a VM's live migration: sends the VM, and reports progress to the cluster.
//!
//! ```text
//!   Copying   the VM runs; its target has copied its disks, and connects
//!             what has changed on the disks is copied, round by round, until little is left
//!             the memory is sent, and the rounds continue beside that
//!   Paused    the last changes of the disks, then the rest of the memory
//!   Sent      the VM stays paused, whatever happens here: its target may resume it
//! ```
//! **Failure.** Only this module reports a VM as sent, so until then it may resume here. A restarted agent does not
//! know what its predecessor reported: it has the migration aborted first, and the next pass resumes the VM.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_driver::{ByteStream, InstanceDriver, MigrationStreams, Sending, State};
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Intent, Kind, LiveStage, Move, Phase};
use basalt_model::keys::instance::HARDWARE_VERSION;
use basalt_model::keys::pool::transfer_rate;
use basalt_model::{Command, InstanceId, ProposeError, StateView};
use basalt_runtime::OnPanic;
use basalt_step::StepError;
use basalt_step::user_error::redact_for_record;
use basalt_storage::Progress;
use tokio::time::timeout;

use crate::context::{Agent, Context, until_move_ends};
use crate::precopy::Precopy;
use crate::state::ConnectedLines;
use crate::vm_transport::{Channels, Line, OutgoingId, written_volumes};

/// Delay between attempts to reach the cluster.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long the VM may be paused while its remaining state is sent, in addition to the user's downtime budget.
const CUTOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum time allowed for the last disk changes: on a busy host, even a nearly unchanged disk takes this long.
const MIN_DISK_BUDGET: Duration = Duration::from_millis(200);
/// Interval between two copies of the disk changes while the memory is sent.
const DISK_ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// Attempts to resume a VM. Its engine may be busy, and nothing else would resume it.
const RESUME_ATTEMPTS: usize = 5;

/// Returns the channels that the target has chosen, once it has connected the memory.
fn chosen_channels(connected: &ConnectedLines) -> Option<Channels> {
    connected.keys().find_map(|line| if let Line::Memory(channels) = line { Some(*channels) } else { None })
}

/// Returns the connections of a VM that writes to these `volumes`. `None` if the target has opened different ones.
fn assemble_lines(mut connected: ConnectedLines, copies_root: bool, volumes: Vec<String>) -> Option<MigrationStreams> {
    let chosen = chosen_channels(&connected)?;
    let memory = connected.remove(&Line::Memory(chosen))?;
    let disk = connected.remove(&Line::Disk);
    let channels = (0..chosen.count).map(|number| connected.remove(&Line::Channel(number))).collect::<Option<_>>()?;
    let line = |(number, device): (usize, String)| Some((device, connected.remove(&Line::Volume(number))?));
    let volumes = volumes.into_iter().enumerate().map(line).collect::<Option<_>>()?;
    (disk.is_some() == copies_root).then_some(MigrationStreams {
        memory,
        channels,
        compress: chosen.compress,
        disk,
        volumes,
    })
}

/// Finds a VM of this member that is being moved while it runs.
fn outgoing_move(view: &StateView, ctx: &Context, migration_id: OutgoingId) -> Result<(Instance, Move), StepError> {
    let instance = view.instances.get(&migration_id.id);
    let moving = instance.and_then(|instance| instance.placement.moving());
    match instance
        .zip(moving.filter(|moving| moving.from == ctx.me && moving.target_epoch == migration_id.target_epoch))
    {
        Some((instance, moving)) => Ok((instance.clone(), moving.clone())),
        None => Err(StepError::Superseded),
    }
}

fn driver<'a>(ctx: &'a Context, instance: &Instance) -> Result<&'a Arc<dyn InstanceDriver>, StepError> {
    ctx.drivers.for_instance(instance).ok_or_else(|| "this member can no longer run it".into())
}

/// Describes a VM to the target.
///
/// # Errors
/// It cannot be moved while it runs.
pub async fn describe(ctx: &Context, migration_id: OutgoingId) -> Result<String, StepError> {
    // This replica may not show the move yet.
    let view = ctx.cluster.linearizable().await.map_err(|e| StepError::NoQuorum(e.to_string()))?;
    let (instance, _) = outgoing_move(&view, ctx, migration_id)?;
    // The target is about to read the engine's files from the pool.
    ctx.pools.flush(&view, &instance).await?;
    let engine = driver(ctx, &instance)?.migratable().ok_or("its engine does not support live migration")?;
    if instance.run.intent == Intent::Frozen {
        engine.check_paused(instance.id).await?;
    }
    Ok(engine.describe(instance.id).await?)
}

/// Returns the hardware that a VM keeps across restarts, for the target. `None` if it keeps none.
pub async fn hardware(agent: &dyn Agent, migration_id: OutgoingId) -> Result<Option<String>, StepError> {
    let ctx = agent.migration_context();
    let view = ctx.cluster.linearizable().await.map_err(|e| StepError::NoQuorum(e.to_string()))?;
    let (instance, _) = outgoing_move(&view, ctx, migration_id)?;
    let Some(engine) = ctx.drivers.hardware_engine(&instance) else { return Ok(None) };
    let state = agent.vm_state_directory(&view, &instance).await?;
    let version = HARDWARE_VERSION.of(&view.expanded_config(&instance.project, &instance.spec));
    Ok(engine.hardware(&state, version.as_deref()).await?)
}

/// Accepts a connection from the target's engine. The VM is sent once all are established.
pub fn accept_connection(agent: Arc<dyn Agent>, migration_id: OutgoingId, line: Line, stream: Box<dyn ByteStream>) {
    let ctx = agent.migration_context();
    let lines = {
        let mut waiting = ctx.outgoing_migrations.0.lock();
        // Migrations that have ended will never get their remaining connections.
        let view = ctx.cluster.view();
        waiting.retain(|held, _| *held == migration_id || outgoing_move(&view, ctx, *held).is_ok());
        let found = outgoing_move(&view, ctx, migration_id);
        let copies_root = !found.as_ref().is_ok_and(|(instance, moving)| view.keeps_shared_root(instance, moving));
        let volumes = found.map(|(instance, moving)| written_volumes(&view, &instance, &moving)).unwrap_or_default();
        let connected = waiting.entry(migration_id).or_default();
        connected.insert(line, stream);
        let for_memory = 1 + usize::from(chosen_channels(connected).unwrap_or_default().count);
        if chosen_channels(connected).is_none()
            || connected.len() < for_memory + usize::from(copies_root) + volumes.len()
        {
            return;
        }
        waiting.remove(&migration_id).and_then(|connected| assemble_lines(connected, copies_root, volumes))
    };
    let Some(lines) = lines else { return };
    ctx.supervisor.spawn("send VM", OnPanic::Log, run(Arc::clone(&agent), migration_id, lines));
}

/// Sends the VM and records the outcome.
async fn run(agent: Arc<dyn Agent>, migration_id: OutgoingId, lines: MigrationStreams) {
    let ctx = agent.migration_context();
    // The lock makes the instance's own task skip the VM, so that the pause is not reported.
    let lock = ctx.paused.lock(migration_id.id).await;
    let sent = tokio::select! {
        sent = send(ctx, migration_id, lines) => sent,
        () = until_move_ends(ctx, migration_id.id, migration_id.target_epoch) => Err(SendError::MoveEnded),
        () = ctx.supervisor.shutdown().cancelled() => {
            Err(SendError::Failed("the agent of the source member was stopped".into()))
        }
    };
    let sent = match sent {
        Ok(()) => report_sent(ctx, migration_id).await,
        failed => failed,
    };
    match sent {
        Ok(()) => {}
        // Another member may own the VM already.
        Err(SendError::MoveEnded) => resume_if_aborted(ctx, migration_id).await,
        Err(SendError::Failed(why)) => {
            tracing::warn!(instance = %migration_id.id, %why, "live migration failed; the VM stays here");
            ctx.metrics.failures.inc();
            let why = why.to_string();
            // Abort at once: the target only sees a closed connection, and would record a less specific reason.
            tokio::join!(resume_here(ctx, migration_id.id), abort(ctx, migration_id, &why));
        }
    }
    drop(lock);
    Arc::clone(&agent).wake(migration_id.id);
}

/// Why the sending of a VM did not complete.
enum SendError {
    /// The VM was never reported as sent, so it may resume here.
    Failed(StepError),
    /// The move was committed or aborted by another party.
    MoveEnded,
}

impl<E: Into<StepError>> From<E> for SendError {
    fn from(why: E) -> Self {
        SendError::Failed(why.into())
    }
}

/// Sends the VM. After an error, it may resume here.
async fn send(ctx: &Context, migration_id: OutgoingId, lines: MigrationStreams) -> Result<(), SendError> {
    // Connections that arrive after the move has ended or advanced must not decide where the VM may run.
    let Ok((instance, moving)) = outgoing_move(&ctx.cluster.view(), ctx, migration_id) else {
        return Err(SendError::MoveEnded);
    };
    if moving.stage() != Some(LiveStage::Copying) {
        return Err(SendError::MoveEnded);
    }
    let pause = moving.live.and_then(|live| live.budget_ms).map(Duration::from_millis);
    let disk_budget = pause.map(|pause| pause.max(MIN_DISK_BUDGET));
    let engine = driver(ctx, &instance)?.migratable().ok_or("its engine does not support live migration")?;
    let vm = engine.send(instance.id, lines, pause).await?;
    let copying = Precopy::begin(ctx, instance.id.into(), disk_budget);
    let rate = copy_rate_limit(&ctx.cluster.view(), &instance, &moving);
    precopy_until_paused(ctx, instance.id, &*vm, copying, rate).await?;
    ctx.cluster.propose(advance_command(migration_id, LiveStage::Paused)).await?;
    let late = || StepError::PeerGone("the target member did not receive the remaining data in time".into());
    // The budget counts twice: for the memory and for the disk.
    let cutover_limit = CUTOVER_TIMEOUT.saturating_add(pause.unwrap_or_default().saturating_mul(2));
    timeout(cutover_limit, finish(&*vm, disk_budget)).await.map_err(|_| late())??;
    Ok(())
}

/// Returns how many bytes per second may be copied from the VM's storage pool to the one that it gets.
fn copy_rate_limit(view: &StateView, instance: &Instance, moving: &Move) -> Option<u64> {
    let plan = &moving.plan;
    let pools = [view.root_pool(&instance.project, &instance.spec), view.root_pool(&plan.project, &plan.spec)];
    pools.into_iter().flatten().filter_map(|pool| transfer_rate(&view.pools.get(&pool)?.config)).min()
}

/// Copies what has changed on the disk. Returns how long that took.
async fn copy_disk_changes(vm: &dyn Sending, rate: Option<u64>) -> Result<Duration, StepError> {
    let begun = Instant::now();
    vm.copy_changes(rate).await?;
    Ok(begun.elapsed())
}

/// Precopies the disk and the memory until the engine pauses the VM for the cutover.
async fn precopy_until_paused(
    ctx: &Context,
    id: InstanceId,
    vm: &dyn Sending,
    mut copying: Precopy<'_>,
    rate: Option<u64>,
) -> Result<(), StepError> {
    while !copying.is_ready_for_cutover(copy_disk_changes(vm, rate).await?)? {}
    vm.begin_memory().await?;
    let progress = Progress::new();
    let _shown = ctx.pools.transfers.publish_progress(id.into(), &progress);
    // The total grows as the guest dirties pages again.
    let report = |done: u64, left: u64| {
        progress.set_total(done.saturating_add(left));
        progress.add(done.saturating_sub(progress.done_and_total().0));
    };
    let mut paused = vm.wait_until_paused(&report);
    loop {
        let again = async {
            tokio::time::sleep(DISK_ROUND_INTERVAL).await;
            copy_disk_changes(vm, rate).await
        };
        tokio::select! {
            // Data that an unfinished round has not copied is part of the last changes.
            paused = &mut paused => return Ok(paused?),
            took = again => copying.record_round(took?),
        }
    }
}

/// Sends the rest of a paused VM. The last changes of its disk may take as long as is `allowed`.
async fn finish(vm: &dyn Sending, allowed: Option<Duration>) -> Result<(), StepError> {
    let last = vm.copy_changes(None);
    match allowed {
        Some(allowed) => timeout(allowed, last).await.map_err(|_| budget_exceeded_error(allowed))??,
        None => last.await?,
    }
    Ok(vm.finish().await?)
}

fn budget_exceeded_error(allowed: Duration) -> StepError {
    StepError::Refused(format!(
        "it has since written so much to its disk that it would be paused for more than {} ms: allow more, or \
         move it when it writes less",
        allowed.as_millis()
    ))
}

/// Reports to the cluster that the VM was sent. From the first attempt on, the target may be allowed to run it: until
/// the outcome is known, it is paused on both members.
async fn report_sent(ctx: &Context, migration_id: OutgoingId) -> Result<(), SendError> {
    loop {
        match ctx.cluster.propose(advance_command(migration_id, LiveStage::Sent)).await {
            Ok(_) => return Ok(()),
            Err(ProposeError::Rejected(_)) => return Err(SendError::MoveEnded),
            // The next agent has the move aborted, if that is still possible: see `source::pass`.
            Err(_) if ctx.supervisor.shutdown().is_cancelled() => return Ok(()),
            Err(error) => tracing::warn!(instance = %migration_id.id, %error, "waiting for a quorum to finish a move"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn advance_command(OutgoingId { id, target_epoch }: OutgoingId, stage: LiveStage) -> Command {
    Command::Instance(InstanceCommand::AdvanceMove { id, target_epoch, stage })
}

/// Resumes a VM here, unless its user has paused it. Only call this if the target cannot have been allowed to run it.
async fn resume_here(ctx: &Context, id: InstanceId) {
    let view = ctx.cluster.view();
    let instance = view.instances.get(&id);
    let driver = instance.and_then(|instance| ctx.drivers.for_instance(instance));
    let Some(engine) = driver.and_then(|driver| driver.migratable()) else { return };
    let is_paused = instance.is_some_and(|instance| instance.run.intent == Intent::Frozen);
    for _ in 0..RESUME_ATTEMPTS {
        let stayed = if is_paused { engine.abort_migration_paused(id).await } else { engine.abort_migration(id).await };
        match stayed {
            Ok(()) | Err(basalt_driver::Error::NotRunning { .. } | basalt_driver::Error::NotFound { .. }) => return,
            Err(error) => {
                tracing::error!(instance = %id, %error, "cannot resume the VM after a failed live migration");
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Resumes a VM here if its migration was aborted.
async fn resume_if_aborted(ctx: &Context, migration_id: OutgoingId) {
    let view = loop {
        match ctx.cluster.linearizable().await {
            Ok(view) => break view,
            Err(_) if ctx.supervisor.shutdown().is_cancelled() => return,
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    };
    // A later move may have sent the VM already.
    let supervised = view.instances.get(&migration_id.id).filter(|instance| instance.placement.is_supervised());
    let owner = supervised.and_then(|instance| instance.placement.owner());
    if owner.is_some_and(|(owner, epoch)| owner == ctx.me && epoch < migration_id.target_epoch) {
        resume_here(ctx, migration_id.id).await;
    }
}

/// Proposes to abort a move, and retries until the cluster has decided.
pub(super) async fn abort(ctx: &Context, migration_id: OutgoingId, why: &str) {
    let OutgoingId { id, target_epoch } = migration_id;
    loop {
        let reason = redact_for_record(&ctx.cluster.view(), id, ctx.me, why).into();
        let abort = InstanceCommand::AbortMove { id, target_epoch, reason };
        match ctx.cluster.propose(Command::Instance(abort)).await {
            Ok(_) | Err(ProposeError::Rejected(_)) => return,
            // The next agent aborts the move: see `source::pass`.
            Err(_) if ctx.supervisor.shutdown().is_cancelled() => return,
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Ends the migrations that a killed agent has left in the engines. Some have paused a VM that the cluster considers running.
/// In others, the engine is only still attached to the target.
pub async fn resume_all(ctx: &Context, view: &StateView) {
    let runs = |instance: &&Instance| {
        instance.spec.kind == Kind::VirtualMachine
            && instance.placement.owner().is_some_and(|(owner, _)| owner == ctx.me)
            && instance.placement.is_supervised()
            && matches!(
                (instance.run.intent, instance.phase()),
                (Intent::Running, Some(Phase::Running)) | (Intent::Frozen, Some(Phase::Frozen))
            )
    };
    for instance in view.instances_on_or_moving_to(ctx.me).filter(runs) {
        let Some(driver) = ctx.drivers.for_instance(instance) else { continue };
        let Ok(Some(guest)) = driver.inspect(instance.id).await else { continue };
        let has_leftover_migration = match guest.state {
            State::Frozen if instance.run.intent == Intent::Frozen => {
                instance.placement.moving().is_some() || instance.pending.move_failed.is_some()
            }
            State::Frozen => guest.failure.is_none(),
            State::Running => instance.placement.moving().is_none() && instance.pending.move_failed.is_some(),
            State::Stopped => false,
        };
        if has_leftover_migration {
            resume_here(ctx, instance.id).await;
        }
    }
}
