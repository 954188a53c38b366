//! Saved memory of virtual machines. It is stored beside the VM's disk, and is copied and moved with the disk.
//!
//! ```text
//!   event                        what happens to the memory
//!   stop, shutdown of the host   save it, then end the VM         its name is the VM generation ID
//!   snapshot                     save it, snapshot, resume        its name is the snapshot's id
//!   restore, refresh             delete it, unless the configuration records its name
//!   start                        resume from it if the configuration records its name; otherwise delete it
//! ```
//! The VM generation ID is the UUID in `volatile.uuid.generation`.
//!
//! **Invariant.** An engine never reads memory that this cluster has not saved, although volumes and their snapshots
//! may come from other, untrusted servers. To ensure this, each saved memory has a name: a UUID that is stored in the
//! instance's configuration, and which those servers cannot know.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use basalt_driver::{Drivers, Error, GuestStatus, InstanceDriver, State};
use basalt_model::instance::{Instance, Intent, Kind, Memory, StopMode};
use basalt_model::keys::instance::{VOLATILE_LAST_STATE_MEMORY, VOLATILE_UUID_GENERATION};
use basalt_model::{ClusterState, SnapshotId, StateView, quota};
use basalt_step::StepError;
use basalt_storage::image::reserve;
use uuid::Uuid;

use super::plan::Desired;
use super::spec;
use crate::{Agent, Context};

/// Whether the VM's memory should be saved when it stops.
pub(super) fn should_save_on_stop(desired: &Desired) -> bool {
    desired.run_request.memory_action == Memory::Save && desired.run_request.intent == Intent::Stopped
}

/// Returns the name under which memory must be saved for a snapshot, if the user has requested a stateful snapshot.
/// Returns `None` if the snapshot only includes memory that was saved earlier, as any snapshot of a stopped VM does.
pub(super) fn name_for_snapshot(view: &ClusterState, instance: &Instance, snapshot: SnapshotId) -> Option<Uuid> {
    let name = view.snapshots.get(&(instance.id, snapshot))?.spec.saved_memory_id()?;
    (name == snapshot.0).then_some(name)
}

/// Returns the free bytes, minus the reserve, that saved memory may use. Returns `None` if the VM's pool is not on the
/// same disk as the agent's state directory.
pub(super) async fn available_bytes(
    ctx: &Context,
    view: &ClusterState,
    instance: &Instance,
) -> Result<Option<u64>, StepError> {
    let Some(pool) = view.root_pool(&instance.project, &instance.spec) else { return Ok(None) };
    let store = ctx.pools.get(&pool)?;
    let Some(directory) = store.volumes.directory_on_state_disk() else { return Ok(None) };
    Ok(Some(reserve::bytes_above_reserve(directory).await?))
}

/// Saves a VM's memory, in at most `spare_bytes`, and stops the VM. On failure, it keeps running.
pub(super) async fn suspend(
    driver: &dyn InstanceDriver,
    view: &ClusterState,
    instance: &Instance,
    spare_bytes: Option<u64>,
) -> Result<(), StepError> {
    let id = instance.id;
    match driver.inspect(id).await?.map(|guest| guest.state) {
        None | Some(State::Stopped) => return Ok(()),
        // A paused VM cannot release the devices that prevent saving its memory.
        Some(State::Frozen) => driver.resume(id).await?,
        Some(State::Running) => {}
    }
    let name = VOLATILE_UUID_GENERATION.of(&instance.spec.config);
    let name = name.ok_or("it was started by an earlier release: restart it first")?;
    let quota_bytes = quota::max_saved_bytes(
        view,
        instance,
        (instance.desired_run.memory_action == Memory::Save).then_some(&instance.spec),
    );
    save(driver, view, instance, name, quota_bytes, spare_bytes).await?;
    Ok(driver.stop(id, StopMode { force: true, timeout_secs: None }).await?)
}

async fn save(
    driver: &dyn InstanceDriver,
    view: &ClusterState,
    instance: &Instance,
    name: Uuid,
    quota_bytes: Option<u64>,
    spare_bytes: Option<u64>,
) -> Result<(), StepError> {
    let engine = driver.stateful().ok_or("the memory of containers cannot be saved")?;
    if view.is_shared_volume(instance.id) {
        return Err(StepError::Refused("memory cannot be saved in a shared pool: omit --stateful".into()));
    }
    let spare_bytes =
        spare_bytes.filter(|spare_bytes| quota_bytes.is_none_or(|quota_bytes| *spare_bytes < quota_bytes));
    let Err(error) = engine.save(instance.id, name, spare_bytes.or(quota_bytes)).await else { return Ok(()) };
    // An engine that reaches the limit blames the configuration key `size.state`, the quota for saved memory. That
    // message is wrong if the limit was `spare_bytes`, the free space above the reserve.
    let is_at_reserve = spare_bytes.is_some() && matches!(error, Error::OverLimit(_));
    match view.root_pool(&instance.project, &instance.spec) {
        Some(pool) if is_at_reserve || is_disk_full(&error) => {
            Err(StepError::NoSpace(format!("its memory cannot be saved: storage pool {pool} is full")))
        }
        Some(_) | None => Err(error.into()),
    }
}

/// Whether an engine ran out of disk space.
fn is_disk_full(error: &Error) -> bool {
    let Error::StepFailed { source: Some(source), .. } = error else { return false };
    let source = source.downcast_ref::<std::io::Error>();
    source.is_some_and(|error| matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
}

/// Runs `work` while a running VM's memory is saved next to its disk. The VM is paused meanwhile.
pub(super) async fn run_with_memory_saved<T>(
    agent: &Arc<Agent>,
    view: &ClusterState,
    instance: &Instance,
    name: Uuid,
    work: impl Future<Output = Result<T, StepError>>,
) -> Result<T, StepError> {
    let driver = agent.ctx.drivers.for_instance(instance).ok_or("this member can no longer run it")?;
    let snapshot = view.snapshots.get(&(instance.id, SnapshotId(name)));
    let quota_bytes = quota::max_saved_bytes(view, instance, snapshot.map(|snapshot| &snapshot.spec));
    let spare_bytes = available_bytes(&agent.ctx, view, instance).await?;
    // The lock keeps other tasks from resuming the VM.
    let lock = agent.migration_context.pause_locks.lock(instance.id).await;
    let result = match save(&**driver, view, instance, name, quota_bytes, spare_bytes).await {
        Ok(()) => work.await,
        Err(error) => Err(error),
    };
    // If the agent is killed before this call, it resumes the VM after its restart: see `basalt_migration::source::vm`.
    if let Err(error) = driver.resume(instance.id).await
        && !matches!(error, Error::NotRunning { .. } | Error::NotFound { .. })
    {
        tracing::error!(instance = %instance.name, %error, "cannot resume the VM after a snapshot: start it");
    }
    drop(lock);
    agent.wake(instance.id);
    result
}

/// Whether memory of this name was saved with the present disk of an instance.
fn matches_disk(instance: &Instance, name: Uuid) -> bool {
    let config = &instance.spec.config;
    [VOLATILE_LAST_STATE_MEMORY, VOLATILE_UUID_GENERATION].iter().any(|key| key.of(config) == Some(name))
}

/// Returns whether a VM that is about to start resumes from the memory in its engine's `directory`. If not, deletes
/// that memory. `guest_status` is the driver's status of the VM, which has the number of the VM's last start.
pub(super) async fn keep_if_resuming(
    drivers: &Drivers,
    instance: &Instance,
    desired: &Desired,
    guest_status: Option<&GuestStatus>,
    directory: &Path,
) -> Result<bool, StepError> {
    // One start request can cause several starts, because the VM is started again after a host shutdown. The request's
    // `Memory::DiscardSaved` applies only to the first start, so that memory saved by such a shutdown is kept.
    let is_first_start = guest_status.is_none_or(|guest| guest.start_number != desired.run_request.start_number);
    if !(is_first_start && desired.run_request.memory_action == Memory::DiscardSaved) {
        match drivers.saved_memory_name(directory).await {
            Ok(Some(name)) if matches_disk(instance, name) => return Ok(true),
            Err(error) if instance.spec.saved_memory_id().is_some() => return Err(error.into()),
            Ok(_) | Err(_) => {}
        }
    }
    // This also removes a partial file that a killed agent has left.
    drivers.delete_saved_memory(directory).await?;
    Ok(false)
}

/// Deletes the saved memory that a restore or refresh has brought with the disk, unless the VM is to resume from it.
/// Such memory would take space that no quota counts. The deletion is safe: the VM is stopped, and the caller then
/// gives it a new generation ID, so the memory's name could not match any more.
pub(super) async fn delete_unless_resumable(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
) -> Result<(), StepError> {
    if instance.spec.kind == Kind::VirtualMachine {
        let directory = spec::open_vm_disk(ctx, view, instance).await?.state_directory;
        let recorded_name = instance.spec.saved_memory_id();
        if recorded_name.is_none() || ctx.drivers.saved_memory_name(&directory).await? != recorded_name {
            ctx.drivers.delete_saved_memory(&directory).await?;
        }
    }
    Ok(())
}

/// Records in an instance's configuration whether it has saved memory. Called before the instance is reported as
/// running or stopped. A failure is only logged, because its only effect is that clients show wrong information until
/// the next report.
pub(super) async fn record_saved_memory_presence(ctx: &Context, view: &StateView, desired: &Desired, is_running: bool) {
    let vm = view.instances.get(&desired.id).filter(|instance| instance.spec.kind == Kind::VirtualMachine);
    let Some(instance) = vm else { return };
    let name_on_disk = if is_running { Ok(None) } else { find_saved_memory(ctx, view, instance).await };
    let result = match name_on_disk {
        Ok(name_on_disk) if name_on_disk == instance.spec.saved_memory_id() => return,
        Ok(name_on_disk) => {
            let name = name_on_disk.map(|name| name.to_string());
            spec::record_volatile_keys(ctx, desired, BTreeMap::from([(VOLATILE_LAST_STATE_MEMORY.to_string(), name)]))
                .await
        }
        Err(error) => Err(error),
    };
    if let Err(error) = result {
        tracing::debug!(instance = %desired.id, why = %error, "cannot record whether it has saved memory");
    }
}

async fn find_saved_memory(ctx: &Context, view: &StateView, instance: &Instance) -> Result<Option<Uuid>, StepError> {
    let directory = spec::open_vm_disk(ctx, view, instance).await?.state_directory;
    Ok(ctx.drivers.saved_memory_name(&directory).await?.filter(|name| matches_disk(instance, *name)))
}
