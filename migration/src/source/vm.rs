//! The source side of a VM's live migration: sends the VM, and reports progress to the cluster. The target opens one
//! connection for each stream: the memory, each multifd channel, the root disk, and each storage volume. A
//! `ConnectionPurpose` says which stream a connection carries. The downtime budget is the longest pause that the user
//! accepts. The stages are:
//!
//! ```text
//!   Copying   the VM runs; the target has copied its disks, and connects
//!             the disk changes are copied in rounds, until few remain
//!             the memory is sent, while the disk rounds continue
//!   Paused    the last disk changes are sent, then the rest of the memory
//!   Sent      the VM stays paused here in any case, because the target may resume it
//! ```
//! **Failure.** Only this module reports a VM as sent, so until then the VM may resume here. A restarted agent does not
//! know what the previous agent reported. It therefore proposes to abort the migration first, and the next pass resumes
//! the VM.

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
use crate::state::MigrationConnections;
use crate::vm_transport::{Channels, ConnectionPurpose, OutgoingMigrationId, copied_writable_disks};

/// Delay between attempts to reach the cluster.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long the VM may be paused while its remaining state is sent, in addition to the user's downtime budget.
const CUTOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum time allowed for the last disk changes: on a busy host, even a nearly unchanged disk takes this long.
const MIN_DISK_BUDGET: Duration = Duration::from_millis(200);
/// Interval between two copies of the disk changes while the memory is sent.
const DISK_ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// Number of attempts to resume a VM. QEMU may be busy, and nothing else would resume the VM.
const RESUME_ATTEMPTS: usize = 5;

/// Returns the multifd settings that the target has chosen, once it has opened the memory connection.
fn chosen_channels(connections: &MigrationConnections) -> Option<Channels> {
    connections
        .keys()
        .find_map(|purpose| if let ConnectionPurpose::Memory(channels) = purpose { Some(*channels) } else { None })
}

/// Sorts the connections by their purpose. `copies_root` is false if the root disk stays in a shared pool. `volumes`
/// holds the device names of the storage volumes that the VM writes to. Returns `None` if the target has opened other
/// connections than expected.
fn assemble_streams(
    mut connections: MigrationConnections,
    copies_root: bool,
    volumes: Vec<String>,
) -> Option<MigrationStreams> {
    let channel_settings = chosen_channels(&connections)?;
    let memory = connections.remove(&ConnectionPurpose::Memory(channel_settings))?;
    let disk = connections.remove(&ConnectionPurpose::RootDisk);
    let channels = (0..channel_settings.count)
        .map(|number| connections.remove(&ConnectionPurpose::Channel(number)))
        .collect::<Option<_>>()?;
    let take_volume_connection =
        |(number, device): (usize, String)| Some((device, connections.remove(&ConnectionPurpose::Volume(number))?));
    let volumes = volumes.into_iter().enumerate().map(take_volume_connection).collect::<Option<_>>()?;
    (disk.is_some() == copies_root).then_some(MigrationStreams {
        memory_stream: memory,
        memory_channels: channels,
        compress: channel_settings.compress,
        root_disk_stream: disk,
        volume_streams: volumes,
    })
}

/// Finds a VM of this member that is being moved while it runs.
fn outgoing_move(
    view: &StateView,
    ctx: &Context,
    migration_id: OutgoingMigrationId,
) -> Result<(Instance, Move), StepError> {
    let instance = view.instances.get(&migration_id.id);
    let current_move = instance.and_then(|instance| instance.placement.current_move());
    match instance.zip(current_move.filter(|current_move| {
        current_move.from == ctx.local_member && current_move.target_epoch == migration_id.target_epoch
    })) {
        Some((instance, current_move)) => Ok((instance.clone(), current_move.clone())),
        None => Err(StepError::Superseded),
    }
}

fn driver<'a>(ctx: &'a Context, instance: &Instance) -> Result<&'a Arc<dyn InstanceDriver>, StepError> {
    ctx.drivers.for_instance(instance).ok_or_else(|| "this member can no longer run it".into())
}

/// Describes a VM to the target.
///
/// # Errors
/// The VM cannot be live-migrated.
pub async fn describe(ctx: &Context, migration_id: OutgoingMigrationId) -> Result<String, StepError> {
    // This member's copy of the cluster state may not show the move yet.
    let view = ctx.cluster.linearizable().await.map_err(|e| StepError::NoQuorum(e.to_string()))?;
    let (instance, _) = outgoing_move(&view, ctx, migration_id)?;
    // Flush the VM's volumes in shared pools, because the target is about to read the firmware state files from them.
    ctx.pools.flush_shared_volumes(&view, &instance).await?;
    let migratable_driver = driver(ctx, &instance)?.migratable().ok_or("its engine does not support live migration")?;
    if instance.desired_run.intent == Intent::Frozen {
        migratable_driver.check_paused(instance.id).await?;
    }
    Ok(migratable_driver.describe(instance.id).await?)
}

/// Returns the record of the virtual hardware that a VM keeps across restarts, for the target. `None` if the VM has no
/// such record.
pub async fn hardware_record(
    agent: &dyn Agent,
    migration_id: OutgoingMigrationId,
) -> Result<Option<String>, StepError> {
    let ctx = agent.migration_context();
    let view = ctx.cluster.linearizable().await.map_err(|e| StepError::NoQuorum(e.to_string()))?;
    let (instance, _) = outgoing_move(&view, ctx, migration_id)?;
    let Some(hardware_driver) = ctx.drivers.hardware_engine(&instance) else { return Ok(None) };
    let state_directory = agent.vm_state_directory(&view, &instance).await?;
    let version = HARDWARE_VERSION.of(&view.expanded_config(&instance.project, &instance.spec));
    Ok(hardware_driver.hardware(&state_directory, version.as_deref()).await?)
}

/// Accepts a connection from the target's QEMU. The VM is sent once all connections are established.
pub fn accept_connection(
    agent: Arc<dyn Agent>,
    migration_id: OutgoingMigrationId,
    purpose: ConnectionPurpose,
    stream: Box<dyn ByteStream>,
) {
    let ctx = agent.migration_context();
    let streams = {
        let mut pending_migrations = ctx.outgoing_migrations.0.lock();
        // Migrations that have ended will never get their remaining connections.
        let view = ctx.cluster.view();
        pending_migrations
            .retain(|pending_id, _| *pending_id == migration_id || outgoing_move(&view, ctx, *pending_id).is_ok());
        let outgoing = outgoing_move(&view, ctx, migration_id);
        let copies_root =
            !outgoing.as_ref().is_ok_and(|(instance, current_move)| view.keeps_shared_root(instance, current_move));
        let volumes = outgoing
            .map(|(instance, current_move)| copied_writable_disks(&view, &instance, &current_move))
            .unwrap_or_default();
        let connections = pending_migrations.entry(migration_id).or_default();
        connections.insert(purpose, stream);
        let memory_connection_count = 1 + usize::from(chosen_channels(connections).unwrap_or_default().count);
        if chosen_channels(connections).is_none()
            || connections.len() < memory_connection_count + usize::from(copies_root) + volumes.len()
        {
            return;
        }
        pending_migrations
            .remove(&migration_id)
            .and_then(|connections| assemble_streams(connections, copies_root, volumes))
    };
    let Some(streams) = streams else { return };
    ctx.supervisor.spawn("send VM", OnPanic::Log, run(Arc::clone(&agent), migration_id, streams));
}

/// Sends the VM and records the outcome.
async fn run(agent: Arc<dyn Agent>, migration_id: OutgoingMigrationId, streams: MigrationStreams) {
    let ctx = agent.migration_context();
    // While this lock is held, the agent's task for the instance skips the VM. That task would otherwise report the
    // pause of the cutover as a change of the VM's state.
    let pause_lock = ctx.pause_locks.lock(migration_id.id).await;
    let result = tokio::select! {
        result = send(ctx, migration_id, streams) => result,
        () = until_move_ends(ctx, migration_id.id, migration_id.target_epoch) => Err(SendError::MoveEnded),
        () = ctx.supervisor.shutdown().cancelled() => {
            Err(SendError::Failed("the agent of the source member was stopped".into()))
        }
    };
    let result = match result {
        Ok(()) => report_sent(ctx, migration_id).await,
        failure => failure,
    };
    match result {
        Ok(()) => {}
        // Another member may own the VM already.
        Err(SendError::MoveEnded) => resume_if_aborted(ctx, migration_id).await,
        Err(SendError::Failed(error)) => {
            tracing::warn!(instance = %migration_id.id, why = %error, "live migration failed; the VM stays here");
            ctx.metrics.failures.inc();
            let reason = error.to_string();
            // Abort at once: the target only sees a closed connection, and would record a less specific reason.
            tokio::join!(resume_here(ctx, migration_id.id), abort(ctx, migration_id, &reason));
        }
    }
    drop(pause_lock);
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
    fn from(error: E) -> Self {
        SendError::Failed(error.into())
    }
}

/// Sends the VM. After an error, it may resume here.
async fn send(ctx: &Context, migration_id: OutgoingMigrationId, streams: MigrationStreams) -> Result<(), SendError> {
    // Connections that arrive after the move has ended or advanced must not decide where the VM may run.
    let Ok((instance, current_move)) = outgoing_move(&ctx.cluster.view(), ctx, migration_id) else {
        return Err(SendError::MoveEnded);
    };
    if current_move.stage() != Some(LiveStage::Copying) {
        return Err(SendError::MoveEnded);
    }
    let downtime_budget = current_move.live.and_then(|live| live.cutover_budget_ms).map(Duration::from_millis);
    let disk_budget = downtime_budget.map(|downtime_budget| downtime_budget.max(MIN_DISK_BUDGET));
    let migratable_driver = driver(ctx, &instance)?.migratable().ok_or("its engine does not support live migration")?;
    let vm = migratable_driver.send(instance.id, streams, downtime_budget).await?;
    let precopy = Precopy::begin(ctx, instance.id.into(), disk_budget);
    let rate_limit = copy_rate_limit(&ctx.cluster.view(), &instance, &current_move);
    precopy_until_paused(ctx, instance.id, &*vm, precopy, rate_limit).await?;
    ctx.cluster.propose(advance_command(migration_id, LiveStage::Paused)).await?;
    let timeout_error = || StepError::PeerGone("the target member did not receive the remaining data in time".into());
    // The budget counts twice: for the memory and for the disk.
    let cutover_limit = CUTOVER_TIMEOUT.saturating_add(downtime_budget.unwrap_or_default().saturating_mul(2));
    timeout(cutover_limit, finish(&*vm, disk_budget)).await.map_err(|_| timeout_error())??;
    Ok(())
}

/// Returns the limit in bytes per second for copying from the VM's current storage pool to its target pool.
fn copy_rate_limit(view: &StateView, instance: &Instance, current_move: &Move) -> Option<u64> {
    let plan = &current_move.plan;
    let pools = [view.root_pool(&instance.project, &instance.spec), view.root_pool(&plan.project, &plan.spec)];
    pools.into_iter().flatten().filter_map(|pool| transfer_rate(&view.pools.get(&pool)?.config)).min()
}

/// Copies what has changed on the disk. Returns how long that took.
async fn copy_disk_changes(vm: &dyn Sending, rate_limit: Option<u64>) -> Result<Duration, StepError> {
    let started_at = Instant::now();
    vm.copy_changes(rate_limit).await?;
    Ok(started_at.elapsed())
}

/// Precopies the disk and the memory until QEMU pauses the VM for the cutover.
async fn precopy_until_paused(
    ctx: &Context,
    id: InstanceId,
    vm: &dyn Sending,
    mut precopy: Precopy<'_>,
    rate_limit: Option<u64>,
) -> Result<(), StepError> {
    while !precopy.is_ready_for_cutover(copy_disk_changes(vm, rate_limit).await?)? {}
    vm.begin_memory().await?;
    let progress = Progress::new();
    let _published_progress = ctx.pools.transfers.publish_progress(id.into(), &progress);
    // The total grows as the guest dirties pages again.
    let report_progress = |sent_bytes: u64, remaining_bytes: u64| {
        progress.set_total(sent_bytes.saturating_add(remaining_bytes));
        progress.add(sent_bytes.saturating_sub(progress.done_and_total().0));
    };
    let mut vm_paused = vm.wait_until_paused(&report_progress);
    loop {
        let next_disk_round = async {
            tokio::time::sleep(DISK_ROUND_INTERVAL).await;
            copy_disk_changes(vm, rate_limit).await
        };
        tokio::select! {
            // The unfinished round is cancelled. The data that it has not copied is sent with the last disk changes.
            result = &mut vm_paused => return Ok(result?),
            duration = next_disk_round => precopy.record_round(duration?),
        }
    }
}

/// Sends the rest of a paused VM. Fails if copying the last disk changes takes longer than `disk_budget`.
async fn finish(vm: &dyn Sending, disk_budget: Option<Duration>) -> Result<(), StepError> {
    let last_copy = vm.copy_changes(None);
    match disk_budget {
        Some(disk_budget) => {
            timeout(disk_budget, last_copy).await.map_err(|_| budget_exceeded_error(disk_budget))??
        }
        None => last_copy.await?,
    }
    Ok(vm.finish().await?)
}

fn budget_exceeded_error(disk_budget: Duration) -> StepError {
    StepError::Refused(format!(
        "it has since written so much to its disk that it would be paused for more than {} ms: allow more, or \
         move it when it writes less",
        disk_budget.as_millis()
    ))
}

/// Reports to the cluster that the VM was sent. From the first attempt on, the target may be allowed to run the VM.
/// Until the outcome is known, the VM is paused on both members.
async fn report_sent(ctx: &Context, migration_id: OutgoingMigrationId) -> Result<(), SendError> {
    loop {
        match ctx.cluster.propose(advance_command(migration_id, LiveStage::Sent)).await {
            Ok(_) => return Ok(()),
            Err(ProposeError::Rejected(_)) => return Err(SendError::MoveEnded),
            // After its restart, the agent aborts the move if that is still possible: see `source::pass`.
            Err(_) if ctx.supervisor.shutdown().is_cancelled() => return Ok(()),
            Err(error) => tracing::warn!(instance = %migration_id.id, %error, "waiting for a quorum to finish a move"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn advance_command(OutgoingMigrationId { id, target_epoch }: OutgoingMigrationId, stage: LiveStage) -> Command {
    Command::Instance(InstanceCommand::AdvanceMove { id, target_epoch, stage })
}

/// Resumes a VM here, unless its user has paused it. Only call this if the target cannot have been allowed to run it.
async fn resume_here(ctx: &Context, id: InstanceId) {
    let view = ctx.cluster.view();
    let instance = view.instances.get(&id);
    let driver = instance.and_then(|instance| ctx.drivers.for_instance(instance));
    let Some(migratable_driver) = driver.and_then(|driver| driver.migratable()) else { return };
    let is_paused = instance.is_some_and(|instance| instance.desired_run.intent == Intent::Frozen);
    for _ in 0..RESUME_ATTEMPTS {
        let result = if is_paused {
            migratable_driver.abort_migration_paused(id).await
        } else {
            migratable_driver.abort_migration(id).await
        };
        match result {
            Ok(()) | Err(basalt_driver::Error::NotRunning { .. } | basalt_driver::Error::NotFound { .. }) => return,
            Err(error) => {
                tracing::error!(instance = %id, %error, "cannot resume the VM after a failed live migration");
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Resumes a VM here if its migration was aborted.
async fn resume_if_aborted(ctx: &Context, migration_id: OutgoingMigrationId) {
    let view = loop {
        match ctx.cluster.linearizable().await {
            Ok(view) => break view,
            Err(_) if ctx.supervisor.shutdown().is_cancelled() => return,
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    };
    // A later move may have sent the VM already, and then it must stay paused. `is_supervised` excludes that case: it
    // holds only if no move is in progress, or if the move is still in its precopy.
    let supervised_instance =
        view.instances.get(&migration_id.id).filter(|instance| instance.placement.is_supervised());
    let owner = supervised_instance.and_then(|instance| instance.placement.owner());
    // The move was aborted if this member still owns the instance under an epoch from before the move.
    if owner.is_some_and(|(owner, epoch)| owner == ctx.local_member && epoch < migration_id.target_epoch) {
        resume_here(ctx, migration_id.id).await;
    }
}

/// Proposes to abort a move, and retries until the cluster has decided.
pub(super) async fn abort(ctx: &Context, migration_id: OutgoingMigrationId, message: &str) {
    let OutgoingMigrationId { id, target_epoch } = migration_id;
    loop {
        let reason = redact_for_record(&ctx.cluster.view(), id, ctx.local_member, message).into();
        let abort = InstanceCommand::AbortMove { id, target_epoch, reason };
        match ctx.cluster.propose(Command::Instance(abort)).await {
            Ok(_) | Err(ProposeError::Rejected(_)) => return,
            // After its restart, the agent aborts the move: see `source::pass`.
            Err(_) if ctx.supervisor.shutdown().is_cancelled() => return,
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

/// Ends the migrations that a killed agent has left in QEMU. Some of them have paused a VM that the cluster considers
/// running. In others, QEMU is merely still connected to the target.
pub async fn end_interrupted_migrations(ctx: &Context, view: &StateView) {
    let should_run_here = |instance: &&Instance| {
        instance.spec.kind == Kind::VirtualMachine
            && instance.placement.owner().is_some_and(|(owner, _)| owner == ctx.local_member)
            // No move is in progress, or it is still in its precopy.
            && instance.placement.is_supervised()
            && matches!(
                (instance.desired_run.intent, instance.phase()),
                (Intent::Running, Some(Phase::Running)) | (Intent::Frozen, Some(Phase::Frozen))
            )
    };
    for instance in view.instances_on_or_moving_to(ctx.local_member).filter(should_run_here) {
        let Some(driver) = ctx.drivers.for_instance(instance) else { continue };
        let Ok(Some(guest)) = driver.inspect(instance.id).await else { continue };
        let has_leftover_migration = match guest.state {
            // The user has paused the VM, so only a current or failed move indicates a migration.
            State::Frozen if instance.desired_run.intent == Intent::Frozen => {
                instance.placement.current_move().is_some() || instance.pending.move_failure.is_some()
            }
            // The VM should run. Unless QEMU has paused it because of a fault, a migration has paused it.
            State::Frozen => guest.failure.is_none(),
            State::Running => instance.placement.current_move().is_none() && instance.pending.move_failure.is_some(),
            State::Stopped => false,
        };
        if has_leftover_migration {
            resume_here(ctx, instance.id).await;
        }
    }
}
