//! VMs that are paused while one of their disks is copied: a copy of a changing disk contains a corrupt file system.
//!
//! A VM is paused for one disk at a time. Otherwise the first copy to finish would resume it in the middle of the next
//! one. Its own task skips it meanwhile: it would report that someone has paused the VM. Each paused VM is recorded in
//! a file, so that the next agent resumes it if this one is killed.

use std::path::PathBuf;
use std::sync::Arc;

use basalt_driver::{Error, State};
use basalt_model::InstanceId;
use basalt_model::instance::{Instance, Intent};
use basalt_runtime::ignore_missing;
use basalt_step::StepError;

use crate::{Agent, Context};

/// Runs `work` while these VMs are paused, if they are running. The caller holds the disk's lock, so no other VM starts
/// with it.
pub(super) async fn while_paused<T>(
    agent: &Arc<Agent>,
    vms: &[&Instance],
    work: impl Future<Output = Result<T, StepError>>,
) -> Result<T, StepError> {
    let mut locks = Vec::new();
    // All callers have them in the order of their ids, so nobody waits in a circle.
    for vm in vms {
        locks.push(agent.migration.paused.lock(vm.id).await);
    }
    let (mut running, mut failed) = (Vec::new(), None);
    for vm in vms {
        let ran = pause(&agent.ctx, vm).await;
        // One that could not be paused may be paused nevertheless.
        running.extend((!matches!(ran, Ok(false))).then_some(vm.id));
        failed = failed.or(ran.err());
    }
    let done = match failed {
        None => work.await,
        Some(why) => Err(why),
    };
    for id in running {
        resume(&agent.ctx, id).await;
    }
    drop(locks);
    vms.iter().for_each(|vm| agent.wake(vm.id));
    done
}

/// Resumes the VMs that a killed agent left paused. Call this only before any disk is copied.
pub(super) async fn resume_all(ctx: &Context) {
    let Ok(notes) = std::fs::read_dir(directory(ctx)) else { return };
    let left = notes.flatten().filter_map(|note| note.file_name().to_string_lossy().parse().ok());
    for id in left.collect::<Vec<InstanceId>>() {
        tracing::info!(instance = %id, "resuming the VM: a disk snapshot was interrupted");
        resume(ctx, id).await;
    }
}

fn directory(ctx: &Context) -> PathBuf {
    ctx.pools.host().state_dir.join("paused")
}

/// Pauses a VM. Returns whether it must be resumed.
async fn pause(ctx: &Context, vm: &Instance) -> Result<bool, StepError> {
    let Some(driver) = ctx.drivers.of(vm) else { return Ok(false) };
    if driver.inspect(vm.id).await?.is_none_or(|guest| guest.state != State::Running) {
        return Ok(false);
    }
    let (directory, name) = (directory(ctx), vm.id.to_string());
    let noted = std::fs::create_dir_all(&directory).and_then(|()| std::fs::write(directory.join(name), ""));
    noted.map_err(|error| format!("cannot record in {} that the VM is paused: {error}", directory.display()))?;
    match driver.pause(vm.id).await {
        // It has ended meanwhile.
        Ok(()) | Err(Error::NotRunning { .. } | Error::NotFound { .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

/// Resumes a VM, unless its user wants it paused, or another owner may be running it by now.
async fn resume(ctx: &Context, id: InstanceId) {
    let view = ctx.cluster.view();
    let is_ours =
        |vm: &&Instance| vm.placement.is_tended() && vm.placement.owner().is_some_and(|(owner, _)| owner == ctx.me);
    let vm = view.instances.get(&id).filter(is_ours).filter(|vm| vm.run.intent != Intent::Frozen);
    if let Some(driver) = vm.and_then(|vm| ctx.drivers.of(vm))
        && let Err(error) = driver.resume(id).await
        && !matches!(error, Error::NotRunning { .. } | Error::NotFound { .. })
    {
        tracing::error!(instance = %id, %error, "cannot resume the VM after a disk snapshot: start it");
        return;
    }
    if let Err(error) = ignore_missing(std::fs::remove_file(directory(ctx).join(id.to_string()))) {
        tracing::warn!(instance = %id, %error, "cannot remove the VM's pause marker");
    }
}
