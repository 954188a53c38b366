//! Executes the steps planned for an instance on this host. Each changes a driver's guest or a pool's volume, and is
//! idempotent.
//!
//! A driver is the interface to an engine. A shared volume is a volume in a pool that all members can access. Unknown
//! guests are guests that run on this host but are missing from the cluster's state. While there are any, the host's
//! networking must not be changed, because rebuilding it from the state would remove their packet filters.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_driver::{Guest, GuestStatus, InstanceDriver, State};
use basalt_migration::downtime;
use basalt_migration::failover::fencing;
use basalt_model::device::Root;
use basalt_model::instance::{Instance, Intent, Kind, Origin, Phase, Run};
use basalt_model::reason::{Cause, Problem};
use basalt_model::volume::{Content, Job, Volume};
use basalt_model::{Cluster, Generation, InstanceId, PoolName, StateView};
use basalt_pools::layout::{self, root_size_accounting};
use basalt_step::StepError;
use basalt_storage::Store;

use crate::instance::plan::{Actual, Desired, HostStep, Leftover, ended_before_boot};
use crate::instance::root::new_volume_spec;
use crate::instance::spec::{self, Purpose};
use crate::instance::{memory, observe, requirements, snapshot, templates};
use crate::volume::execute as volume;
use crate::volume::plan::{SnapshotRequest, VolumeStep, snapshot_requests};
use crate::{Agent, Context, device};

/// How long a start waits for the lock on each volume, and how long a live update waits for each volume's resize.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(2);

/// Executes one step.
pub(super) async fn perform(
    agent: &Arc<Agent>,
    view: &StateView,
    instance: &Instance,
    desired: &Desired,
    actual: &Actual,
    step: HostStep,
) -> Result<(), StepError> {
    let ctx = &agent.ctx;
    match step {
        HostStep::Volume(VolumeStep::Create) => ensure_volume(ctx, view, instance, desired).await,
        HostStep::UpdateRunning => update_running_guest(agent, view, instance, desired).await,
        HostStep::Start => start(agent, view, instance, desired, actual.guest.as_ref()).await,
        HostStep::Stop(_) if memory::should_save_on_stop(desired) => {
            // This lock keeps snapshots from being taken meanwhile. A snapshot pauses the VM and then resumes it, which
            // would discard the saved memory.
            let _lock = agent.migration_context.pause_locks.lock(instance.id).await;
            memory::suspend(
                &**require_driver(ctx, instance)?,
                view,
                instance,
                memory::available_bytes(ctx, view, instance).await?,
            )
            .await
        }
        HostStep::Stop(mode) => {
            check_before_stop(agent, view, instance, desired).await?;
            let started_at = Instant::now();
            let stop = require_driver(ctx, instance)?.stop(desired.id, mode);
            if mode.force {
                return Ok(stop.await?);
            }
            // A guest may never react to a request to stop, and a newer request must not wait for it.
            tokio::select! {
                result = stop => result?,
                () = wait_for_newer_request(&*ctx.cluster, desired) => return Err(StepError::Superseded),
            }
            downtime::record_stop_time(&ctx.pools, instance, started_at.elapsed());
            // Flush the shared volumes, because the host may be shut down next.
            if let Err(error) = ctx.pools.flush_shared_volumes(view, instance).await {
                tracing::warn!(instance = %instance.name, why = %error, "cannot flush its shared volumes");
            }
            Ok(())
        }
        HostStep::Pause => {
            // Report whether the VM can be migrated while it is paused. Later moves of the VM are planned accordingly.
            spec::report_migratable_while_paused(ctx, view, desired, instance).await?;
            Ok(require_driver(ctx, instance)?.pause(desired.id).await?)
        }
        HostStep::Resume => {
            match require_driver(ctx, instance)?.resume(desired.id).await {
                // The guest has just been moved here, and the migration has paused it, not its user. So retry instead
                // of reporting a failure.
                Err(error) if agent.migration_context.downtimes.is_down(desired.id) => {
                    return Err(StepError::Busy(error.user_message()));
                }
                result => result?,
            }
            // If a move has paused the guest, its downtime ends here.
            let boot_started_at = None;
            agent.migration_context.downtimes.end(&agent.migration_context, instance, boot_started_at);
            Ok(())
        }
        HostStep::Volume(VolumeStep::TakeSnapshot(id)) => snapshot::take(agent, Volume::root(view, instance), id).await,
        HostStep::Volume(VolumeStep::RemoveSnapshot(snapshot)) => {
            volume::remove_snapshot(ctx, Volume::root(view, instance), snapshot).await
        }
        HostStep::Volume(VolumeStep::RunJob(number)) => {
            volume::run_job(ctx, Volume::root(view, instance), number).await?;
            // The restore or refresh may have brought saved memory that the VM will not resume from. A failure to
            // delete it is only logged, because the job has succeeded, and the next start deletes that memory too.
            if let Err(error) = memory::delete_unless_resumable(ctx, view, instance).await {
                tracing::warn!(instance = %instance.name, why = %error, "cannot delete saved memory that it will not use");
            }
            // A new VM Generation ID (a UUID that the guest can read) tells a VM that its disk was rolled back, and
            // other members that their standby copies are obsolete.
            spec::renew_generation_id(ctx, desired).await
        }
        HostStep::Destroy(leftover) => destroy(ctx, desired.id, Some(instance), leftover).await,
    }
}

/// Waits for a reason to interrupt a clean stop: a newer request to change the instance's state, or a request for a
/// snapshot. A request to keep the guest running is no such reason, because the guest may already be shutting down.
async fn wait_for_newer_request(cluster: &dyn Cluster, desired: &Desired) {
    let is_new_snapshot = |request: &SnapshotRequest| {
        matches!(request, SnapshotRequest::Take(_)) && !desired.snapshot_requests.contains(request)
    };
    let supersedes = |run: &Run| {
        let keeps_running = matches!(run.intent, Intent::Running | Intent::Frozen)
            && run.start_number == desired.run_request.start_number;
        run.request_number > desired.run_request.request_number && !keeps_running
    };
    let mut view = cluster.view();
    while view.instances.get(&desired.id).is_some_and(|instance| !supersedes(&instance.desired_run))
        && !snapshot_requests(&view, desired.id.into()).iter().any(is_new_snapshot)
    {
        view = cluster.changed_since(view.version).await;
    }
}

/// Before a guest is stopped for a restart or a restore, checks that the following start or restore is possible. If it
/// is not, the guest must keep running.
async fn check_before_stop(
    agent: &Arc<Agent>,
    view: &StateView,
    instance: &Instance,
    desired: &Desired,
) -> Result<(), StepError> {
    if let Some(restored_snapshot) = desired.job.as_ref().and_then(Job::restored_snapshot) {
        return snapshot::check_exists(&agent.ctx, view, instance, restored_snapshot).await;
    }
    if desired.run_request.intent != Intent::Running || desired.job.is_some() {
        return Ok(());
    }
    requirements::check(view, instance)?;
    grow_vm_disk(&agent.ctx, view, instance).await?;
    let driver = require_driver(&agent.ctx, instance)?;
    let guest_status = inspect_if_running(&**driver, desired.id).await?;
    let purpose = guest_status.as_ref().map_or(Purpose::Start, Purpose::Restart);
    let spec = spec::build(agent, view, instance, desired, purpose).await?;
    device::check_sources(view, instance, &spec)?;
    match agent.ctx.drivers.prepare(&spec).await {
        Err(error) if error.prevents_start() => Err(error.into()),
        // Settings that a running guest cannot accept may still work at a new start.
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns the guest's phase after a failed step.
pub(super) async fn inspect_phase(ctx: &Context, instance: &Instance) -> Phase {
    let Some(driver) = ctx.drivers.for_instance(instance) else { return Phase::Failed };
    match driver.inspect(instance.id).await.map(|guest_status| guest_status.map(|guest| guest.state)) {
        Ok(Some(State::Running)) => Phase::Running,
        Ok(Some(State::Frozen)) => Phase::Frozen,
        Ok(Some(State::Stopped) | None) | Err(_) => Phase::Failed,
    }
}

/// Whether the guest last ran before the host's current boot.
pub(super) async fn is_down_since_host_boot(ctx: &Context, instance: &Instance) -> bool {
    let Some(driver) = ctx.drivers.for_instance(instance) else { return false };
    matches!(driver.inspect(instance.id).await, Ok(Some(guest)) if ended_before_boot(&guest))
}

/// Returns the guest's status if it is running or frozen. The guest may stop at any time after the call.
async fn inspect_if_running(driver: &dyn InstanceDriver, id: InstanceId) -> Result<Option<GuestStatus>, StepError> {
    Ok(driver.inspect(id).await?.filter(|guest| guest.state != State::Stopped))
}

/// Applies the current configuration to a running guest. New devices are added at once, so their networks must be
/// ready.
async fn update_running_guest(
    agent: &Arc<Agent>,
    view: &StateView,
    instance: &Instance,
    desired: &Desired,
) -> Result<(), StepError> {
    let ctx = &agent.ctx;
    let driver = require_driver(ctx, instance)?;
    // If the guest has stopped since the plan was made, the next pass handles that.
    let Some(guest_status) = inspect_if_running(&**driver, desired.id).await? else { return Ok(()) };
    let mut deferred_error = wait_for_disk_sizes(agent, view, instance).await;
    let mut spec = spec::build(agent, view, instance, desired, Purpose::LiveUpdate(&guest_status)).await?;
    if deferred_error.is_some() {
        // Mark the configuration as not fully applied, so that a later pass repeats this step.
        spec.generation = Generation::default();
    }
    // Use the latest view: the MAC address for a DHCP lease may just have been generated.
    if let Err(error) = prepare_networks(ctx, &ctx.cluster.view(), instance).await {
        // Continue, because the change may not need this network. If it does, it fails below with an error that names
        // the device.
        tracing::warn!(instance = %instance.name, why = %error, "a network of the running guest is not ready");
    }
    if ctx.manages_host_network {
        apply_nic_rules(ctx, desired.id).await?;
    }
    grow_vm_disk(ctx, view, instance).await?;
    if !is_root_size_applied(instance, desired, Some(&guest_status)) {
        let size = layout::root_disk(view, instance)?.size;
        let resize_deferral = match agent.root_sizes.record_resize_result(
            instance,
            size,
            resize_root_volume(ctx, view, instance).await,
        ) {
            Ok(()) => None,
            Err(StepError::Refused(_)) if view.is_shared_volume(instance.id) => {
                let message = "size: a container on shared storage gets a larger root disk at its next start";
                Some(Problem::new(Cause::Deferred, message).into())
            }
            Err(error) if error.is_transient() => Some(error),
            Err(error) => return Err(error),
        };
        if resize_deferral.is_some() {
            // Apply the rest of the configuration now; a later pass retries the resize.
            spec.generation = Generation::default();
            deferred_error = resize_deferral;
        }
    }
    let prepare_result = ctx.drivers.prepare(&spec).await;
    // The firewall rules of proxy devices in NAT mode come last, because a rule may take over a port on which a proxy
    // process was listening until the update above. They are applied even if another device has failed.
    let proxy_result = if ctx.manages_host_network { apply_nat_proxies(ctx, desired.id).await } else { Ok(()) };
    prepare_result?;
    proxy_result?;
    deferred_error.map_or(Ok(()), Err)
}

/// Waits until the block volumes of a running VM have been resized. Returns an error for the first one that times out.
async fn wait_for_disk_sizes(agent: &Agent, view: &StateView, instance: &Instance) -> Option<StepError> {
    for (_, _, volume) in layout::attached_volumes(view, agent.ctx.local_member, instance) {
        let is_disk = volume.content == Content::Block;
        if is_disk
            && tokio::time::timeout(VOLUME_TIMEOUT, agent.wait_for_resize(volume.id, volume.generation)).await.is_err()
        {
            return Some(StepError::Busy(format!("storage volume {} does not have its new size yet", volume.name)));
        }
    }
    None
}

/// Ensures that an instance's networks exist and are configured for it.
async fn prepare_networks(ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), StepError> {
    if ctx.manages_host_network {
        ctx.networks.unknown_guests.require_none_running(ctx).await?;
        ctx.networks.prepare_for_instance(ctx, view, instance).await?;
    }
    // The overlay is this host's switch for logical networks, if it has one.
    if let Some(overlay) = &ctx.overlay {
        overlay.wait_for_addresses_and_bind(&*ctx.cluster, instance).await?;
    }
    Ok(())
}

/// Starts a stopped guest. `guest_status` is the guest's status when the step was planned. It need not be read again,
/// because only the task that runs this step ever starts the guest.
async fn start(
    agent: &Arc<Agent>,
    view: &StateView,
    instance: &Instance,
    desired: &Desired,
    guest_status: Option<&GuestStatus>,
) -> Result<(), StepError> {
    let ctx = &agent.ctx;
    let started_at = Instant::now();
    require_driver(ctx, instance)?;
    requirements::check(view, instance)?;
    ctx.pools.repair_shared_volumes(view, instance).await?;
    let spec = spec::build(agent, view, instance, desired, Purpose::Start).await?;
    device::check_interfaces(ctx, view, instance, &spec)?;
    if !is_root_size_applied(instance, desired, guest_status)
        && let Err(error) = resize_root_volume(ctx, view, instance).await
    {
        // If a shared volume cannot be shrunk, refuse the start: the guest could otherwise use more space than the
        // configured size, which is all that the project's quota counts.
        if view.is_shared_volume(instance.id) && matches!(error, StepError::Refused(_)) {
            return Err(error);
        }
        // Typically the volume already holds more data than the configured size. The container must start anyway,
        // because it may come from a release that did not enforce the size.
        tracing::warn!(instance = %instance.name, why = %error, "starting it with its old size");
    }
    ctx.drivers.prepare(&spec).await?;
    // The next steps need values that may just have been generated, such as MAC addresses for DHCP leases.
    let view = &ctx.cluster.view();
    let Some(instance) = view.instances.get(&desired.id) else { return Ok(()) };
    prepare_networks(ctx, view, instance).await?;
    if ctx.manages_host_network {
        apply_nic_rules(ctx, desired.id).await?;
        apply_nat_proxies(ctx, desired.id).await?;
    }
    templates::render(ctx, view, instance, &spec).await?;
    // The final transfer of a move takes the write lock of the root volume, and then checks that the guest is stopped.
    // Holding the read lock keeps that transfer from beginning while the guest starts.
    let lock_result = tokio::time::timeout(VOLUME_TIMEOUT, ctx.pools.volume_lock(desired.id).read()).await;
    let _guard =
        lock_result.map_err(|_| StepError::Busy("its disk is being copied: start it after the copy".into()))?;
    let _volume_guards = device::volume::lock_attached_volumes(ctx, desired.id, VOLUME_TIMEOUT).await?;
    let latest_view = ctx.cluster.view();
    // While the instance is being moved, its owner may start the guest only during the precopy of a live migration.
    if latest_view.instances.get(&desired.id).is_some_and(|i| !i.placement.is_supervised()) {
        return Err(StepError::Superseded);
    }
    grow_vm_disk(ctx, view, instance).await?;
    if let Err(error) = snapshot::take_scheduled_at_start(ctx, view, instance).await {
        tracing::warn!(instance = %instance.name, why = %error, "starting it without its scheduled snapshot");
    }
    // This member may have lost ownership during the steps above.
    let latest_view = ctx.cluster.view();
    let owner = latest_view.instances.get(&desired.id).and_then(|instance| instance.placement.owner());
    if owner != Some((ctx.local_member, desired.epoch)) {
        return Err(StepError::Superseded);
    }
    if !fencing::may_start(&agent.migration_context, &latest_view, instance) {
        return Err(StepError::NoQuorum("this member has no contact with the cluster".into()));
    }
    let resumes_from_memory = match &spec.kind_settings {
        Guest::Vm(vm) => {
            memory::keep_if_resuming(&ctx.drivers, instance, desired, guest_status, &vm.state_directory).await?
        }
        Guest::Container(_) => false,
    };
    ctx.drivers.start(&spec).await?;
    // Drop the usage samples of the guest's previous run.
    ctx.samples.reset_after_start(desired.id);
    agent.migration_context.downtimes.end(&agent.migration_context, instance, Some(started_at));
    // A VM that boots receives the files that were rendered from its image's templates. Record that, so that the next
    // start does not count as the first one.
    if instance.spec.kind == Kind::VirtualMachine
        && !resumes_from_memory
        && let Err(error) = templates::record_delivery(ctx, instance).await
    {
        tracing::warn!(instance = %instance.name, why = error, "the guest may receive its first-start files again");
    }
    if let Err(error) = spec::report_hardware(ctx, desired, instance, &spec).await {
        tracing::warn!(instance = %instance.name, why = %error, "the scheduler does not know which QEMU and CPU the VM needs");
    }
    if let Some(overlay) = &ctx.overlay {
        overlay.wait_for_ports_up(&latest_view, instance).await;
    }
    Ok(())
}

/// Whether a container's volume was already resized for the guest's configuration. Always true for a VM, whose disk
/// only grows: see [`grow_vm_disk`].
fn is_root_size_applied(instance: &Instance, desired: &Desired, guest_status: Option<&GuestStatus>) -> bool {
    instance.spec.kind == Kind::VirtualMachine
        || guest_status.is_some_and(|guest| guest.generation == desired.combined_generation)
}

/// Resizes the root volume to the size of the root device. A container's volume can also shrink.
async fn resize_root_volume(ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), StepError> {
    let Root { pool, size } = layout::root_disk(view, instance)?;
    let volumes = ctx.pools.get(&pool)?.volumes;
    let result = volumes.resize(instance.id.into(), size, root_size_accounting(view, &pool)).await;
    result.map_err(|error| resize_error(view, instance, error))
}

/// Converts the error of a resize. If the pool has refused the size, adds the name of the root device to the message,
/// which already names the key `size`.
fn resize_error(view: &StateView, instance: &Instance, error: basalt_storage::Error) -> StepError {
    let is_refused = error.kind() == basalt_storage::ErrorKind::Invalid;
    match view.root_device(&instance.project, &instance.spec) {
        Some((name, _)) if is_refused => StepError::from(error).with_device_name(&name),
        Some(_) | None => error.into(),
    }
}

/// Grows a virtual machine's disk to the current size of its root device. A smaller size is refused: it would cut off
/// files.
async fn grow_vm_disk(ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), StepError> {
    if instance.spec.kind == Kind::Container || layout::root_disk(view, instance)?.size.is_none() {
        Ok(())
    } else {
        resize_root_volume(ctx, view, instance).await
    }
}

/// Applies the firewall rules and limits of the instance's interfaces. Uses the latest view, because MAC addresses may
/// just have been generated.
async fn apply_nic_rules(ctx: &Context, id: InstanceId) -> Result<(), StepError> {
    ctx.networks.unknown_guests.require_none_running(ctx).await?;
    let view = ctx.cluster.view();
    let Some(instance) = view.instances.get(&id) else { return Ok(()) };
    ctx.networks.confine_instance(ctx, &view, instance).await?;
    ctx.networks.apply_interface_rules(ctx, &view, instance).await?;
    Ok(ctx.networks.apply_acls(ctx, &view, instance).await?)
}

/// Applies the instance's NAT proxies to the host's firewall.
async fn apply_nat_proxies(ctx: &Context, id: InstanceId) -> Result<(), StepError> {
    ctx.networks.unknown_guests.require_none_running(ctx).await?;
    let view = ctx.cluster.view();
    let Some(instance) = view.instances.get(&id) else { return Ok(()) };
    ctx.networks.nat_proxies.apply_for_instance(&view, instance).await
}

fn require_driver<'a>(ctx: &'a Context, instance: &Instance) -> Result<&'a Arc<dyn InstanceDriver>, StepError> {
    let kind = instance.spec.kind;
    let driver = ctx.drivers.for_instance(instance);
    driver.ok_or_else(|| StepError::Missing(format!("this member cannot run instances of type {}", kind.as_str())))
}

async fn ensure_volume(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    desired: &Desired,
) -> Result<(), StepError> {
    let root = layout::root_disk(view, instance)?;
    let store = ctx.pools.get(&root.pool)?;
    let origin = match &instance.spec.origin {
        Origin::Empty => basalt_storage::Origin::Empty,
        Origin::Image(fingerprint) => {
            ctx.images.ensure_unpacked(&*ctx.cluster, view, &root.pool, &store, fingerprint).await?
        }
        Origin::Copy(copy) => {
            let _guard = ctx.pools.volume_lock(desired.id).write().await;
            let target = new_volume_spec(view, instance, desired, &root);
            return volume::copy_volume(ctx, Volume::root(view, instance), &copy.as_ref().into(), &target).await;
        }
        // The content arrives from outside the cluster.
        Origin::External => {
            let _guard = ctx.pools.volume_lock(desired.id).write().await;
            let volume = new_volume_spec(view, instance, desired, &root);
            return ctx.incoming_volumes.accept(&store, &volume).await;
        }
    };
    let _guard = ctx.pools.volume_lock(desired.id).write().await;
    let volume = new_volume_spec(view, instance, desired, &root);
    store.volumes.ensure(&volume, origin).await?;
    Ok(())
}

/// Removes one kind of leftover of instance `id` from this host. `instance` is its record, if it is placed on this
/// member.
pub(crate) async fn destroy(
    ctx: &Context,
    id: InstanceId,
    instance: Option<&Instance>,
    leftover: Leftover,
) -> Result<(), StepError> {
    let view = ctx.cluster.view();
    let root_disk_pool = instance.and_then(|instance| view.root_pool(&instance.project, &instance.spec));
    let mut pools = observe::pools_to_search(ctx, instance);
    match leftover {
        Leftover::Guest => destroy_guest(ctx, id).await,
        Leftover::Volume => destroy_volumes(ctx, id, root_disk_pool, pools).await,
        // Volumes of the instance in pools other than that of its root disk.
        Leftover::StrayVolumes => {
            let root_disk_pool = root_disk_pool.ok_or("the instance has no root disk")?;
            pools.retain(|(name, _)| *name != root_disk_pool);
            destroy_volumes(ctx, id, None, pools).await
        }
    }
}

async fn destroy_guest(ctx: &Context, id: InstanceId) -> Result<(), StepError> {
    if ctx.manages_host_network {
        // Remove the proxy rules first: once the guest is gone, no later pass would find them.
        ctx.networks.nat_proxies.remove_for_instance(id).await?;
    }
    ctx.drivers.destroy(id).await?;
    if let Some(overlay) = &ctx.overlay {
        // A guest that does not run has no ports on this host's switch for logical networks, so this removes them.
        let is_running = false;
        overlay.reconcile_ports(&ctx.cluster.view(), None, id, is_running).await?;
    }
    if ctx.manages_host_network {
        ctx.networks.remove_interface_rules(id).await?;
    }
    ctx.samples.forget(id);
    downtime::remove(&ctx.pools, id);
    Ok(())
}

/// Removes an instance's data from these pools. A failure in one does not block the others. A pool that cannot even
/// list its contents is skipped, unless it is the `root_disk_pool`: a later pass finds anything left there.
async fn destroy_volumes(
    ctx: &Context,
    id: InstanceId,
    root_disk_pool: Option<PoolName>,
    pools: Vec<(PoolName, Store)>,
) -> Result<(), StepError> {
    let _guard = ctx.pools.volume_lock(id).write().await;
    let mut overall_result = Ok(());
    for (pool, store) in pools {
        let pool_result = match store.volumes.find(id.into()).await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => store.volumes.destroy(id.into()).await,
            Err(error) if root_disk_pool.as_ref() == Some(&pool) => Err(error),
            Err(error) => {
                tracing::warn!(instance = %id, %pool, %error, "cannot scan for volumes to remove");
                Ok(())
            }
        };
        overall_result = overall_result.and(pool_result);
    }
    Ok(overall_result?)
}
