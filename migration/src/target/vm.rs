//! The target side of a VM's live migration: checks that the VM can run here, and receives its memory state. The target
//! opens one connection to the source for each stream: the memory, each additional (multifd) memory channel, and each
//! disk. `ctx.vm_transport` sends the requests to the source.
//!
//! A VM's description is the JSON text from which a driver recreates the running VM on another host. A move's plan
//! holds the project, name and spec that the instance will have after the move.

use std::sync::Arc;
use std::time::Duration;

use basalt_driver::{Error, InstanceDriver, Migratable, MigrationStreams};
use basalt_model::instance::{Instance, Move, Placement, Spec, StopMode};
use basalt_model::keys::cluster::{MIGRATION_CHANNELS, TRANSFER_COMPRESSION};
use basalt_model::keys::instance::VM_ENGINE;
use basalt_model::{InstanceId, NodeId};
use basalt_step::StepError;

use crate::context::{Agent, Context};
use crate::vm_transport::{Channels, ConnectionPurpose, OutgoingMigrationId, copied_writable_disks};

/// How often to check that the source member is still online.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

fn no_engine_error() -> StepError {
    StepError::Missing("this member cannot run virtual machines".into())
}

/// Returns the driver's interface for live migration. Fails if there is no driver, or it has no such interface.
fn migratable(driver: Option<&Arc<dyn InstanceDriver>>) -> Result<&dyn Migratable, StepError> {
    driver.ok_or_else(no_engine_error)?.migratable().ok_or_else(|| "its engine does not support live migration".into())
}

fn migration_id(instance: &Instance, current_move: &Move) -> OutgoingMigrationId {
    OutgoingMigrationId { id: instance.id, target_epoch: current_move.target_epoch }
}

/// How long the source may take to report which hardware a VM needs.
const HARDWARE_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks whether the VM can start here with the virtual hardware that it keeps across restarts.
pub(super) async fn check_hardware(ctx: &Context, instance: &Instance, current_move: &Move) -> Result<(), StepError> {
    let query = ctx.vm_transport.hardware(current_move.from, migration_id(instance, current_move));
    let timeout_error = |_| Err(StepError::PeerGone("the source member is not responding".into()));
    match tokio::time::timeout(HARDWARE_QUERY_TIMEOUT, query).await.unwrap_or_else(timeout_error) {
        Ok(Some(hardware)) => {
            // `hardware_engine` is the driver that records and checks the virtual hardware of such a VM.
            Ok(ctx.drivers.hardware_engine(instance).ok_or_else(no_engine_error)?.check_hardware(&hardware).await?)
        }
        Ok(None) => Ok(()),
        // Continue anyway: the hardware is checked again when the VM starts, and a source that cannot answer cannot
        // send the VM either.
        Err(error) => {
            tracing::warn!(instance = %instance.name, why = %error, "cannot query a VM's hardware requirements");
            Ok(())
        }
    }
}

/// Asks the source for the VM's description, and checks whether the VM can resume here.
pub(super) async fn fetch_checked_description(
    ctx: &Context,
    instance: &Instance,
    current_move: &Move,
) -> Result<String, StepError> {
    let plan = &current_move.plan;
    if let Some(reason) = ctx.cluster.view().volume_live_migration_blocker(instance, &plan.project, &plan.spec) {
        return Err(StepError::Refused(reason));
    }
    let description = ctx.vm_transport.describe(current_move.from, migration_id(instance, current_move)).await?;
    migratable(ctx.drivers.for_description(&description))?.check_description(&description).await?;
    Ok(description)
}

/// Removes a VM that was waiting for its memory state when this member's agent was killed.
pub(super) async fn discard_leftover_vm(
    ctx: &Context,
    instance: &Instance,
    current_move: &Move,
) -> Result<(), StepError> {
    match ctx.drivers.for_instance(instance).ok_or_else(no_engine_error)?.inspect(instance.id).await? {
        Some(guest) if guest.epoch > current_move.target_epoch => {
            Err("this member has a newer copy of it and keeps that copy".into())
        }
        Some(_) => Ok(ctx.drivers.destroy(instance.id).await?),
        None => Ok(()),
    }
}

/// Receives the VM, whose disk was precopied. The VM is paused afterwards. `move_ended` completes if the move ends for
/// another reason.
pub(super) async fn receive_vm(
    agent: &Arc<dyn Agent>,
    instance: &Instance,
    current_move: &Move,
    move_ended: impl Future<Output = ()>,
) -> Result<(), StepError> {
    let ctx = agent.migration_context();
    // The VM and its profiles may have changed while its disk was copied.
    let description = fetch_checked_description(ctx, instance, current_move).await?;
    let view = &ctx.cluster.view();
    let instance = view.instances.get(&instance.id).ok_or(StepError::Superseded)?;
    let placement = Placement::On { node: ctx.local_member, epoch: current_move.target_epoch };
    let plan = &current_move.plan;
    let spec =
        Spec { devices: plan.spec.devices.clone(), profiles: plan.spec.profiles.clone(), ..instance.spec.clone() };
    // A member-bound device depends on the instance's current member, and prevents a start elsewhere.
    if let Some(device) = view.first_member_bound_device(&plan.project, &spec) {
        // Do not try to open the device here: on this member, the same name may refer to a different disk.
        return Err(StepError::Refused(format!("device {device} exists only on the source member")));
    }
    let local_instance =
        Instance { placement, spec, project: plan.project.clone(), name: plan.name.clone(), ..instance.clone() };
    let spec = Arc::clone(agent).prepare_guest(view, &local_instance).await?;
    let source_driver = ctx.drivers.for_description(&description);
    if source_driver.is_some_and(|driver| driver.engine() != spec.engine()) {
        return Err(
            Error::Unsupported(format!("{VM_ENGINE} has changed since it was started: restart it first")).into()
        );
    }
    let migratable_driver = migratable(source_driver)?;
    migratable_driver.prepare_incoming(&spec, &description).await?;
    let open_connection = |line| ctx.vm_transport.open(current_move.from, migration_id(instance, current_move), line);
    let connect_error =
        |error: std::io::Error| StepError::PeerGone(format!("cannot connect to the source member: {error}"));
    let compress = TRANSFER_COMPRESSION.of(&view.config);
    // QEMU compresses only with multifd, so compression needs at least one channel.
    let count = MIGRATION_CHANNELS.of(&view.config).max(compress.into());
    let channels = if count > 0 && migratable_driver.supports_memory_channels(&description).await {
        Channels { count, compress }
    } else {
        Channels::default()
    };
    let memory = open_connection(ConnectionPurpose::Memory(channels)).await.map_err(connect_error)?;
    let disk = if view.keeps_shared_root(instance, current_move) {
        None
    } else {
        Some(open_connection(ConnectionPurpose::RootDisk).await.map_err(connect_error)?)
    };
    let mut streams = MigrationStreams {
        memory_stream: memory,
        memory_channels: Vec::new(),
        compress: channels.compress,
        root_disk_stream: disk,
        volume_streams: Vec::new(),
    };
    for number in 0..channels.count {
        streams.memory_channels.push(open_connection(ConnectionPurpose::Channel(number)).await.map_err(connect_error)?);
    }
    for (number, device) in copied_writable_disks(view, instance, current_move).into_iter().enumerate() {
        streams
            .volume_streams
            .push((device, open_connection(ConnectionPurpose::Volume(number)).await.map_err(connect_error)?));
    }
    let result = tokio::select! {
        result = migratable_driver.receive(instance.id, streams) => result.map_err(StepError::from),
        () = move_ended => Err(StepError::Superseded),
        () = until_offline(ctx, current_move.from) => Err(StepError::PeerGone("the source member went offline".into())),
    };
    // After a failure during the cutover, a QEMU with multifd can hang, and every query would time out until it is
    // killed.
    if result.is_err()
        && let Some(driver) = source_driver
        && let Err(error) = driver.stop(instance.id, StopMode { force: true, timeout_secs: None }).await
    {
        tracing::warn!(instance = %instance.name, %error, "cannot kill the VM that was not received");
    }
    result
}

/// Waits until the cluster marks a member as offline. If its host has lost power, the connections to it are not closed,
/// so nothing else would reveal the failure.
async fn until_offline(ctx: &Context, member: NodeId) {
    loop {
        // Sleep first: a member that has just returned is still marked as offline.
        tokio::time::sleep(POLL_INTERVAL).await;
        if !ctx.cluster.view().is_online(member) {
            return;
        }
    }
}

/// Starts to buffer network packets for the VM. Call it once the VM is paused on the source.
pub(super) async fn buffer_packets(ctx: &Context, id: InstanceId) {
    let view = ctx.cluster.view();
    let Some(instance) = view.instances.get(&id) else { return };
    let result: Result<(), StepError> =
        async { Ok(migratable(ctx.drivers.for_instance(instance))?.buffer_packets(id).await?) }.await;
    if let Err(error) = result {
        tracing::warn!(instance = %instance.name, why = %error, "packets for the VM are lost until it resumes");
    }
}

/// Ensures that the VM has been received completely and is on disk. Call it once the source has reported that it sent
/// everything.
pub(super) async fn verify_and_flush_vm(ctx: &Context, instance: &Instance) -> Result<(), StepError> {
    Ok(migratable(ctx.drivers.for_instance(instance))?.verify_and_flush(instance.id).await?)
}
