//! A VM that resumes here with its memory state.

use std::sync::Arc;
use std::time::Duration;

use basalt_driver::{Error, InstanceDriver, Migratable, MigrationStreams};
use basalt_model::instance::{Instance, Move, Placement, Spec, StopMode};
use basalt_model::keys::cluster::{MIGRATION_CHANNELS, TRANSFER_COMPRESSION};
use basalt_model::keys::instance::VM_ENGINE;
use basalt_model::{InstanceId, NodeId};
use basalt_step::StepError;

use crate::context::{Agent, Context};
use crate::vm_transport::{Channels, Line, OutgoingId, written_volumes};

/// How often to check that the source is still present.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

fn no_engine_error() -> StepError {
    StepError::Missing("this member cannot run virtual machines".into())
}

fn migratable(driver: Option<&Arc<dyn InstanceDriver>>) -> Result<&dyn Migratable, StepError> {
    driver.ok_or_else(no_engine_error)?.migratable().ok_or_else(|| "its engine does not support live migration".into())
}

fn migration_id(instance: &Instance, moving: &Move) -> OutgoingId {
    OutgoingId { id: instance.id, target_epoch: moving.target_epoch }
}

/// How long the source may take to report which hardware a VM needs.
const HARDWARE_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks whether the VM can start here with the hardware that it keeps.
pub(super) async fn check_hardware(ctx: &Context, instance: &Instance, moving: &Move) -> Result<(), StepError> {
    let asked = ctx.vms.hardware(moving.from, migration_id(instance, moving));
    let late = |_| Err(StepError::PeerGone("the source member is not responding".into()));
    match tokio::time::timeout(HARDWARE_QUERY_TIMEOUT, asked).await.unwrap_or_else(late) {
        Ok(Some(hardware)) => {
            Ok(ctx.drivers.hardware_engine(instance).ok_or_else(no_engine_error)?.check_hardware(&hardware).await?)
        }
        Ok(None) => Ok(()),
        // It is checked again when the VM starts, and an owner that cannot answer cannot send either.
        Err(why) => {
            tracing::warn!(instance = %instance.name, %why, "cannot query a VM's hardware requirements");
            Ok(())
        }
    }
}

/// Asks the source for the VM's description, and checks whether the VM can resume here.
pub(super) async fn fetch_checked_description(
    ctx: &Context,
    instance: &Instance,
    moving: &Move,
) -> Result<String, StepError> {
    let plan = &moving.plan;
    if let Some(why) = ctx.cluster.view().volume_live_migration_blocker(instance, &plan.project, &plan.spec) {
        return Err(StepError::Refused(why));
    }
    let description = ctx.vms.describe(moving.from, migration_id(instance, moving)).await?;
    migratable(ctx.drivers.for_description(&description))?.check_description(&description).await?;
    Ok(description)
}

/// Removes a VM that waited for its memory when this member's agent was killed.
pub(super) async fn discard_leftover_vm(ctx: &Context, instance: &Instance, moving: &Move) -> Result<(), StepError> {
    match ctx.drivers.for_instance(instance).ok_or_else(no_engine_error)?.inspect(instance.id).await? {
        Some(found) if found.epoch > moving.target_epoch => {
            Err("this member has a newer copy of it and keeps that copy".into())
        }
        Some(_) => Ok(ctx.drivers.destroy(instance.id).await?),
        None => Ok(()),
    }
}

/// Receives the VM, whose disk was precopied. The VM is paused afterwards. `over` completes if the move ends for
/// another reason.
pub(super) async fn receive_vm(
    agent: &Arc<dyn Agent>,
    instance: &Instance,
    moving: &Move,
    over: impl Future<Output = ()>,
) -> Result<(), StepError> {
    let ctx = agent.migration_context();
    // The VM and its profiles may have changed while its disk was copied.
    let description = fetch_checked_description(ctx, instance, moving).await?;
    let view = &ctx.cluster.view();
    let instance = view.instances.get(&instance.id).ok_or(StepError::Superseded)?;
    let placement = Placement::On { node: ctx.me, epoch: moving.target_epoch };
    let plan = &moving.plan;
    let spec =
        Spec { devices: plan.spec.devices.clone(), profiles: plan.spec.profiles.clone(), ..instance.spec.clone() };
    if let Some(device) = view.bound_device(&plan.project, &spec) {
        // This member may have another disk under the same name.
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
    let engine = migratable(source_driver)?;
    engine.prepare_incoming(&spec, &description).await?;
    let open = |line| ctx.vms.open(moving.from, migration_id(instance, moving), line);
    let connect_error =
        |error: std::io::Error| StepError::PeerGone(format!("cannot connect to the source member: {error}"));
    let compress = TRANSFER_COMPRESSION.of(&view.config);
    // QEMU compresses only with multifd.
    let count = MIGRATION_CHANNELS.of(&view.config).max(compress.into());
    let channels = if count > 0 && engine.has_channels(&description).await {
        Channels { count, compress }
    } else {
        Channels::default()
    };
    let memory = open(Line::Memory(channels)).await.map_err(connect_error)?;
    let disk = if view.keeps_shared_root(instance, moving) {
        None
    } else {
        Some(open(Line::Disk).await.map_err(connect_error)?)
    };
    let mut lines =
        MigrationStreams { memory, channels: Vec::new(), compress: channels.compress, disk, volumes: Vec::new() };
    for number in 0..channels.count {
        lines.channels.push(open(Line::Channel(number)).await.map_err(connect_error)?);
    }
    for (number, device) in written_volumes(view, instance, moving).into_iter().enumerate() {
        lines.volumes.push((device, open(Line::Volume(number)).await.map_err(connect_error)?));
    }
    let received = tokio::select! {
        received = engine.receive(instance.id, lines) => received.map_err(StepError::from),
        () = over => Err(StepError::Superseded),
        () = until_offline(ctx, moving.from) => Err(StepError::PeerGone("the source member went offline".into())),
    };
    // After a failure in the pause, a QEMU with multifd can hang, and every query before its removal would time out.
    if received.is_err()
        && let Some(driver) = source_driver
        && let Err(error) = driver.stop(instance.id, StopMode { force: true, timeout_secs: None }).await
    {
        tracing::warn!(instance = %instance.name, %error, "cannot kill the VM that was not received");
    }
    received
}

/// Waits until a member is offline. If its host has lost its power, nothing else ends the connections to it.
async fn until_offline(ctx: &Context, member: NodeId) {
    loop {
        // Sleep first: a member that has just returned is still marked as offline.
        tokio::time::sleep(POLL_INTERVAL).await;
        if !ctx.cluster.view().is_online(member) {
            return;
        }
    }
}

/// Buffers packets for the VM from now on. It was paused on the source.
pub(super) async fn buffer_packets(ctx: &Context, id: InstanceId) {
    let view = ctx.cluster.view();
    let Some(instance) = view.instances.get(&id) else { return };
    let kept: Result<(), StepError> =
        async { Ok(migratable(ctx.drivers.for_instance(instance))?.buffer_packets(id).await?) }.await;
    if let Err(why) = kept {
        tracing::warn!(instance = %instance.name, %why, "packets for the VM are lost until it resumes");
    }
}

/// Ensures that the VM has been received completely and is on disk. The source has reported that it sent everything.
pub(super) async fn settle(ctx: &Context, instance: &Instance) -> Result<(), StepError> {
    Ok(migratable(ctx.drivers.for_instance(instance))?.verify_and_flush(instance.id).await?)
}
