//! Saved memory of virtual machines. It is stored beside the VM's disk, and is copied and moved with the disk.
//!
//! ```text
//!   stop, shutdown of the host   save it, then end the VM         its name is the disk's generation ID
//!   snapshot                     save it, snapshot, resume        its name is the snapshot's id
//!   restore, refresh             delete it, unless the configuration records its name
//!   start                        resume from it if the configuration records its name; otherwise delete it
//! ```
//! **Invariants.** An engine never reads memory that this cluster has not saved: volumes and their snapshots may come
//! from other servers. Each saved memory has a name, a UUID that is stored in the instance's configuration, and which
//! those servers cannot know.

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

/// Returns the name of the memory to include in a snapshot, if the user requests it. Any snapshot of a stopped VM
/// includes previously saved memory.
pub(super) fn name_for_snapshot(view: &ClusterState, instance: &Instance, snapshot: SnapshotId) -> Option<Uuid> {
    let name = view.snapshots.get(&(instance.id, snapshot))?.spec.saved_memory_id()?;
    (name == snapshot.0).then_some(name)
}

/// Returns the bytes available for saved memory above the reserve, if the VM is on the state directory's disk.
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
    // The engine's error blames size.state, even if the reserve set the limit.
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
    // If this agent is killed first, the next agent resumes the VM: see `basalt_migration::source::vm`.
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
/// that memory. `guest_status` is the driver's status from its last start.
pub(super) async fn keep_if_resuming(
    drivers: &Drivers,
    instance: &Instance,
    desired: &Desired,
    guest_status: Option<&GuestStatus>,
    directory: &Path,
) -> Result<bool, StepError> {
    // `Memory::DiscardSaved` applies only to the first start of a request: a later host shutdown may have saved memory
    // again.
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

/// Deletes the memory that a restore or refresh has brought with the disk, because no quota would count it, unless the
/// VM is to resume from it. This is safe because the VM is stopped and the confirmed job gives the disk a new
/// generation.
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

/// Records whether an instance has saved memory, before the cluster is notified that it runs or is stopped. After a
/// failure, clients only show wrong information until the next report.
pub(super) async fn record_presence(ctx: &Context, view: &StateView, desired: &Desired, is_running: bool) {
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
