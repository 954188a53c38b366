//! The source side of the move of a running instance. Stops the guest once the target has nearly all data.
//!
//! **Failure.** If the agent is killed, the next agent stops the guest if it still runs. If the move is aborted, for
//! example because the guest cannot be stopped, the next pass starts the guest again, or finds that it still runs.

pub mod vm;

use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, LiveStage, Move, StopMode};
use basalt_model::{ClusterState, Command, ProposeError, keys};
use basalt_step::user_error::redact_for_record;
use basalt_step::{Pass, StepError};

use crate::context::Context;
use crate::source::vm::abort;
use crate::vm_transport::OutgoingMigrationId;

/// Runs one pass for an instance that is being moved away and must stop running on this member. A VM that moves with
/// its memory is handled by the module `vm`.
pub async fn pass(ctx: &Context, view: &ClusterState, instance: &Instance, current_move: &Move) -> Pass {
    let id = instance.id;
    let target_epoch = current_move.target_epoch;
    match current_move.stage() {
        Some(LiveStage::Stopping) => {}
        // `Paused` is a stage of sending a VM with its memory (see `vm`). The instance's task does not run during that
        // transfer, so an earlier agent process must have set this stage.
        Some(LiveStage::Paused) => {
            abort(ctx, OutgoingMigrationId { id, target_epoch }, "the agent of the source member was restarted").await;
            return Pass::Again;
        }
        // The cluster has declared this member lost. The guest was killed when the lease ended, or the operator has
        // powered the host off.
        Some(LiveStage::Lost) => return kill(ctx, instance).await,
        // The source has nothing to do: the precopy still runs (`Copying`), the guest is already down (`Stopped`), or
        // all of the VM's memory has arrived at the target (`Sent`).
        Some(LiveStage::Copying | LiveStage::Stopped | LiveStage::Sent) | None => return Pass::Done,
    }
    let command = match stop(ctx, view, instance).await {
        Ok(()) => InstanceCommand::AdvanceMove { id, target_epoch, stage: LiveStage::Stopped },
        Err(stop_error) => {
            tracing::warn!(instance = %instance.name, why = %stop_error, "cannot stop the guest; aborting the move");
            ctx.metrics.failures.inc();
            let reason = redact_for_record(view, id, ctx.local_member, &stop_error.to_string()).into();
            InstanceCommand::AbortMove { id, target_epoch, reason }
        }
    };
    match ctx.cluster.propose(Command::Instance(command)).await {
        Ok(_) | Err(ProposeError::Rejected(_)) => Pass::Again,
        Err(error) => Pass::RetryLater(error.into()),
    }
}

/// Kills a guest that another member takes over.
async fn kill(ctx: &Context, instance: &Instance) -> Pass {
    let Some(driver) = ctx.drivers.for_instance(instance) else { return Pass::Done };
    match driver.stop(instance.id, StopMode { force: true, timeout_secs: None }).await {
        Ok(()) | Err(basalt_driver::Error::NotFound { .. }) => Pass::Done,
        Err(error) => Pass::RetryLater(error.into()),
    }
}

/// Shuts the guest down, or kills it if that takes too long.
async fn stop(ctx: &Context, view: &ClusterState, instance: &Instance) -> Result<(), StepError> {
    let driver = ctx.drivers.for_instance(instance).ok_or("this member can no longer run it")?;
    let key = keys::instance::BOOT_HOST_SHUTDOWN_TIMEOUT;
    let shutdown_secs = key.read(view.config_value(&instance.project, &instance.spec, key.name()));
    let clean_shutdown =
        StopMode { force: false, timeout_secs: Some(u32::try_from(shutdown_secs.max(1)).unwrap_or(u32::MAX)) };
    match driver.stop(instance.id, clean_shutdown).await {
        Err(basalt_driver::Error::Timeout { .. }) => {
            driver.stop(instance.id, StopMode { force: true, timeout_secs: None }).await?;
        }
        result => result?,
    }
    // Flush the volumes in shared pools now. If this member is lost later, the target starts the instance without
    // waiting for it, and would miss the unflushed writes.
    Ok(ctx.pools.flush_shared_volumes(view, instance).await?)
}
