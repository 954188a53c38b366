//! Steps on this host: each changes a driver's guest or a pool's volume, and can be repeated.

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
use basalt_pools::layout::{self, accounting};
use basalt_step::StepError;
use basalt_storage::Store;

use crate::instance::plan::{Actual, Desired, HostStep, Leftover, ended_before_boot};
use crate::instance::root::new_volume;
use crate::instance::spec::{self, Purpose};
use crate::instance::{memory, observe, requirements, snapshot, templates};
use crate::volume::execute as volume;
use crate::volume::plan::{SnapshotRequest, VolumeStep, requests};
use crate::{Agent, Context, device};

/// How long a start waits for the lock on each volume, and how long a live update waits for each volume's resize.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(2);

/// Executes one step.
pub(super) async fn perform(
    agent: &Arc<Agent>,
    view: &StateView,
    instance: &Instance,
    wanted: &Desired,
    actual: &Actual,
    step: HostStep,
) -> Result<(), StepError> {
    let ctx = &agent.ctx;
    match step {
        HostStep::Volume(VolumeStep::Create) => ensure_volume(ctx, view, instance, wanted).await,
        HostStep::Prepare => prepare(agent, view, instance, wanted).await,
        HostStep::Start => start(agent, view, instance, wanted, actual.guest.as_ref()).await,
        HostStep::Stop(_) if memory::is_to_be_saved(wanted) => {
            // Exclude snapshots: resuming the VM after a snapshot would discard the saved memory.
            let _lock = agent.migration.paused.lock(instance.id).await;
            memory::suspend(&**driver(ctx, instance)?, view, instance, memory::spare(ctx, view, instance).await?).await
        }
        HostStep::Stop(mode) => {
            check_before_stop(agent, view, instance, wanted).await?;
            let begun = Instant::now();
            let stopped = driver(ctx, instance)?.stop(wanted.id, mode);
            if mode.force {
                return Ok(stopped.await?);
            }
            // A guest may never react to a request to stop, and a newer request must not wait for it.
            tokio::select! {
                stopped = stopped => stopped?,
                () = newer_request(&*ctx.cluster, wanted) => return Err(StepError::Overtaken),
            }
            downtime::stopped(&ctx.pools, instance, begun.elapsed());
            // The host may be shut down next.
            if let Err(why) = ctx.pools.flush(view, instance).await {
                tracing::warn!(instance = %instance.name, %why, "cannot flush its shared volumes");
            }
            Ok(())
        }
        HostStep::Pause => {
            spec::report_paused_migration(ctx, view, wanted, instance).await?;
            Ok(driver(ctx, instance)?.pause(wanted.id).await?)
        }
        HostStep::Resume => {
            match driver(ctx, instance)?.resume(wanted.id).await {
                // The migration paused the guest, not its user, so retry instead of reporting a failure.
                Err(why) if agent.migration.downtimes.lasts(wanted.id) => {
                    return Err(StepError::Busy(why.user_message()));
                }
                resumed => resumed?,
            }
            agent.migration.downtimes.end(&agent.migration, instance, None);
            Ok(())
        }
        HostStep::Volume(VolumeStep::TakeSnapshot(id)) => snapshot::take(agent, Volume::root(view, instance), id).await,
        HostStep::Volume(VolumeStep::RemoveSnapshot(snapshot)) => {
            volume::remove_snapshot(ctx, Volume::root(view, instance), snapshot).await
        }
        HostStep::Volume(VolumeStep::RunJob(number)) => {
            volume::run_job(ctx, Volume::root(view, instance), number).await?;
            // Only a warning: the job has succeeded, and the next start deletes the memory too.
            if let Err(why) = memory::forget_foreign(ctx, view, instance).await {
                tracing::warn!(instance = %instance.name, %why, "cannot delete saved memory that it will not use");
            }
            spec::renew_generation_id(ctx, wanted).await
        }
        HostStep::Destroy(leftover) => destroy(ctx, wanted.id, Some(instance), leftover).await,
    }
}

/// Waits until a newer request for the instance arrives, or a request for a snapshot. A request to keep running does
/// not count: the guest may already have been asked to stop.
async fn newer_request(cluster: &dyn Cluster, wanted: &Desired) {
    let snapshot =
        |options: &SnapshotRequest| matches!(options, SnapshotRequest::Take(_)) && !wanted.snapshots.contains(options);
    let overtakes = |run: &Run| {
        let keeps_running = matches!(run.intent, Intent::Running | Intent::Frozen) && run.start == wanted.run.start;
        run.request > wanted.run.request && !keeps_running
    };
    let mut view = cluster.view();
    while view.instances.get(&wanted.id).is_some_and(|instance| !overtakes(&instance.run))
        && !requests(&view, wanted.id.into()).iter().any(snapshot)
    {
        view = cluster.changed_since(view.version).await;
    }
}

/// Before the stop of a restart or restore, checks that the start or restore is possible. If not, the guest must keep
/// running.
async fn check_before_stop(
    agent: &Arc<Agent>,
    view: &StateView,
    instance: &Instance,
    wanted: &Desired,
) -> Result<(), StepError> {
    if let Some(restored) = wanted.job.as_ref().and_then(Job::restores) {
        return snapshot::check(&agent.ctx, view, instance, restored).await;
    }
    if wanted.run.intent != Intent::Running || wanted.job.is_some() {
        return Ok(());
    }
    requirements::check(view, instance)?;
    grow(&agent.ctx, view, instance).await?;
    let driver = driver(&agent.ctx, instance)?;
    let found = running(&**driver, wanted.id).await?;
    let purpose = found.as_ref().map_or(Purpose::Start, Purpose::Restart);
    let spec = spec::build(agent, view, instance, wanted, purpose).await?;
    device::check_sources(view, instance, &spec)?;
    match agent.ctx.drivers.prepare(&spec).await {
        Err(error) if error.prevents_start() => Err(error.into()),
        // Settings that a running guest cannot accept may still work at a new start.
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Returns the guest's phase after a failed step.
pub(super) async fn phase(ctx: &Context, instance: &Instance) -> Phase {
    let Some(driver) = ctx.drivers.of(instance) else { return Phase::Failed };
    match driver.inspect(instance.id).await.map(|found| found.map(|guest| guest.state)) {
        Ok(Some(State::Running)) => Phase::Running,
        Ok(Some(State::Frozen)) => Phase::Frozen,
        Ok(Some(State::Stopped) | None) | Err(_) => Phase::Failed,
    }
}

/// Whether the guest has not run since the host has booted, but did before.
pub(super) async fn waits_since_boot(ctx: &Context, instance: &Instance) -> bool {
    let Some(driver) = ctx.drivers.of(instance) else { return false };
    matches!(driver.inspect(instance.id).await, Ok(Some(guest)) if ended_before_boot(&guest))
}

/// Returns the guest's status if it is running or frozen. It may stop at any time.
async fn running(driver: &dyn InstanceDriver, id: InstanceId) -> Result<Option<GuestStatus>, StepError> {
    Ok(driver.inspect(id).await?.filter(|guest| guest.state != State::Stopped))
}

/// Applies the current configuration to a running guest. New devices are added at once, so their networks must be
/// ready.
async fn prepare(agent: &Arc<Agent>, view: &StateView, instance: &Instance, wanted: &Desired) -> Result<(), StepError> {
    let ctx = &agent.ctx;
    let driver = driver(ctx, instance)?;
    // If the guest has stopped since the plan was made, the next pass handles that.
    let Some(found) = running(&**driver, wanted.id).await? else { return Ok(()) };
    let mut deferred_error = wait_for_disk_sizes(agent, view, instance).await;
    let mut spec = spec::build(agent, view, instance, wanted, Purpose::Change(&found)).await?;
    if deferred_error.is_some() {
        // Mark the configuration as not fully applied, so that a later pass repeats this step.
        spec.generation = Generation::default();
    }
    // Use the latest view: the MAC address for a DHCP lease may just have been generated.
    if let Err(why) = prepare_networks(ctx, &ctx.cluster.view(), instance).await {
        // A change that does not need this network must not fail. One that does fails later and names the device.
        tracing::warn!(instance = %instance.name, %why, "a network of the running guest is not ready");
    }
    if ctx.host_network {
        apply_nic_rules(ctx, wanted.id).await?;
    }
    grow(ctx, view, instance).await?;
    if !has_size(instance, wanted, Some(&found)) {
        let size = layout::root(view, instance)?.size;
        let waits = match agent.root_sizes.settle(instance, size, resize(ctx, view, instance).await) {
            Ok(()) => None,
            Err(StepError::Refused(_)) if view.is_shared_volume(instance.id) => {
                let why = "size: a container on shared storage gets a larger root disk at its next start";
                Some(Problem::new(Cause::Deferred, why).into())
            }
            Err(why) if why.is_transient() => Some(why),
            Err(why) => return Err(why),
        };
        if waits.is_some() {
            // Apply the rest of the configuration now; a later pass retries the resize.
            spec.generation = Generation::default();
            deferred_error = waits;
        }
    }
    let prepared = ctx.drivers.prepare(&spec).await;
    // NAT proxies come last: until now, a proxy process may have listened on a port that the firewall takes over. They
    // are applied even if another device has failed.
    let proxies_applied = if ctx.host_network { apply_nat_proxies(ctx, wanted.id).await } else { Ok(()) };
    prepared?;
    proxies_applied?;
    deferred_error.map_or(Ok(()), Err)
}

/// Waits until the block volumes of a running VM have been resized. Returns an error for the first one that times out.
async fn wait_for_disk_sizes(agent: &Agent, view: &StateView, instance: &Instance) -> Option<StepError> {
    for (_, _, volume) in layout::attached_volumes(view, agent.ctx.me, instance) {
        let is_disk = volume.content == Content::Block;
        if is_disk && tokio::time::timeout(VOLUME_TIMEOUT, agent.resized(volume.id, volume.generation)).await.is_err() {
            return Some(StepError::Busy(format!("storage volume {} does not have its new size yet", volume.name)));
        }
    }
    None
}

/// Ensures that an instance's networks exist and are configured for it.
async fn prepare_networks(ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), StepError> {
    if ctx.host_network {
        ctx.networks.unknown_guests.check(ctx).await?;
        ctx.networks.ready_for(ctx, view, instance).await?;
    }
    if let Some(overlay) = &ctx.overlay {
        overlay.ready_for(&*ctx.cluster, instance).await?;
    }
    Ok(())
}

/// Starts a stopped guest. Only the instance's own task starts it, so its state need not be checked again. `found` is
/// the guest's status when the step was planned.
async fn start(
    agent: &Arc<Agent>,
    view: &StateView,
    instance: &Instance,
    wanted: &Desired,
    found: Option<&GuestStatus>,
) -> Result<(), StepError> {
    let ctx = &agent.ctx;
    let begun = Instant::now();
    driver(ctx, instance)?;
    requirements::check(view, instance)?;
    ctx.pools.repair(view, instance).await?;
    let spec = spec::build(agent, view, instance, wanted, Purpose::Start).await?;
    device::check_interfaces(ctx, view, instance, &spec)?;
    if !has_size(instance, wanted, found)
        && let Err(why) = resize(ctx, view, instance).await
    {
        // With its old, larger size, the volume could use space that the project's quota no longer counts.
        if view.is_shared_volume(instance.id) && matches!(why, StepError::Refused(_)) {
            return Err(why);
        }
        // The volume already holds more data. Earlier releases ignored the size, and the container must still start.
        tracing::warn!(instance = %instance.name, %why, "starting it with its old size");
    }
    ctx.drivers.prepare(&spec).await?;
    // The next steps need values that may just have been generated, such as MAC addresses for DHCP leases.
    let view = &ctx.cluster.view();
    let Some(instance) = view.instances.get(&wanted.id) else { return Ok(()) };
    prepare_networks(ctx, view, instance).await?;
    if ctx.host_network {
        apply_nic_rules(ctx, wanted.id).await?;
        apply_nat_proxies(ctx, wanted.id).await?;
    }
    templates::render(ctx, view, instance, &spec).await?;
    // While this lock is held, no move of the instance can begin: see `volume`.
    let held = tokio::time::timeout(VOLUME_TIMEOUT, ctx.pools.lock(wanted.id).read()).await;
    let _guard = held.map_err(|_| StepError::Busy("its disk is being copied: start it after the copy".into()))?;
    let _volumes = device::volume::hold(ctx, wanted.id, VOLUME_TIMEOUT).await?;
    let now = ctx.cluster.view();
    if now.instances.get(&wanted.id).is_some_and(|i| !i.placement.is_supervised()) {
        return Err(StepError::Overtaken);
    }
    grow(ctx, view, instance).await?;
    if let Err(why) = snapshot::of_start(ctx, view, instance).await {
        tracing::warn!(instance = %instance.name, %why, "starting it without its scheduled snapshot");
    }
    // This member may have lost ownership during the steps above.
    let now = ctx.cluster.view();
    let owner = now.instances.get(&wanted.id).and_then(|instance| instance.placement.owner());
    if owner != Some((ctx.me, wanted.epoch)) {
        return Err(StepError::Overtaken);
    }
    if !fencing::may_start(&agent.migration, &now, instance) {
        return Err(StepError::NoQuorum("this member has no contact with the cluster".into()));
    }
    let has_memory = match &spec.guest {
        Guest::Vm(vm) => memory::choose(&ctx.drivers, instance, wanted, found, &vm.state).await?,
        Guest::Container(_) => false,
    };
    ctx.drivers.start(&spec).await?;
    ctx.samples.started(wanted.id);
    agent.migration.downtimes.end(&agent.migration, instance, Some(begun));
    if instance.spec.kind == Kind::VirtualMachine
        && !has_memory
        && let Err(why) = templates::delivered(ctx, instance).await
    {
        tracing::warn!(instance = %instance.name, why, "the guest may receive its first-start files again");
    }
    if let Err(why) = spec::report_hardware(ctx, wanted, instance, &spec).await {
        tracing::warn!(instance = %instance.name, %why, "the scheduler does not know which QEMU and CPU the VM needs");
    }
    if let Some(overlay) = &ctx.overlay {
        overlay.up(&now, instance).await;
    }
    Ok(())
}

/// Whether a container's volume was already resized for the guest's configuration. Always true for a VM, whose disk
/// only grows: see [`grow`].
fn has_size(instance: &Instance, wanted: &Desired, found: Option<&GuestStatus>) -> bool {
    instance.spec.kind == Kind::VirtualMachine || found.is_some_and(|guest| guest.generation == wanted.configuration)
}

/// Resizes the root volume to the size of the root device. A container's volume can also shrink.
async fn resize(ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), StepError> {
    let Root { pool, size } = layout::root(view, instance)?;
    let volumes = ctx.pools.get(&pool)?.volumes;
    let resized = volumes.resize(instance.id.into(), size, accounting(view, &pool)).await;
    resized.map_err(|error| resize_error(view, instance, error))
}

/// Adds the name of the root device if its size is refused. The error names the key.
fn resize_error(view: &StateView, instance: &Instance, error: basalt_storage::Error) -> StepError {
    let is_refused = error.kind() == basalt_storage::ErrorKind::Invalid;
    match view.root_device(&instance.project, &instance.spec) {
        Some((name, _)) if is_refused => StepError::from(error).of_device(&name),
        Some(_) | None => error.into(),
    }
}

/// Grows a virtual machine's disk to the current size of its root device. A smaller size is refused: it would cut off
/// files.
async fn grow(ctx: &Context, view: &StateView, instance: &Instance) -> Result<(), StepError> {
    if instance.spec.kind == Kind::Container || layout::root(view, instance)?.size.is_none() {
        Ok(())
    } else {
        resize(ctx, view, instance).await
    }
}

/// Applies the firewall rules and limits of the instance's interfaces. Uses the latest view, because MAC addresses may
/// just have been generated.
async fn apply_nic_rules(ctx: &Context, id: InstanceId) -> Result<(), StepError> {
    ctx.networks.unknown_guests.check(ctx).await?;
    let now = ctx.cluster.view();
    let Some(instance) = now.instances.get(&id) else { return Ok(()) };
    ctx.networks.admit(ctx, &now, instance).await?;
    ctx.networks.apply_interface_rules(ctx, &now, instance).await?;
    Ok(ctx.networks.apply_acls(ctx, &now, instance).await?)
}

/// Applies the instance's NAT proxies to the host's firewall.
async fn apply_nat_proxies(ctx: &Context, id: InstanceId) -> Result<(), StepError> {
    ctx.networks.unknown_guests.check(ctx).await?;
    let now = ctx.cluster.view();
    let Some(instance) = now.instances.get(&id) else { return Ok(()) };
    ctx.networks.proxies.follow(&now, instance).await
}

fn driver<'a>(ctx: &'a Context, instance: &Instance) -> Result<&'a Arc<dyn InstanceDriver>, StepError> {
    let kind = instance.spec.kind;
    let driver = ctx.drivers.of(instance);
    driver.ok_or_else(|| StepError::Missing(format!("this member cannot run instances of type {}", kind.as_str())))
}

async fn ensure_volume(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    wanted: &Desired,
) -> Result<(), StepError> {
    let root = layout::root(view, instance)?;
    let store = ctx.pools.get(&root.pool)?;
    let origin = match &instance.spec.origin {
        Origin::Empty => basalt_storage::Origin::Empty,
        Origin::Image(fingerprint) => ctx.images.origin(&*ctx.cluster, view, &root.pool, &store, fingerprint).await?,
        Origin::Copy(copy) => {
            let _guard = ctx.pools.lock(wanted.id).write().await;
            let to = new_volume(view, instance, wanted, &root);
            return volume::copy(ctx, Volume::root(view, instance), &copy.as_ref().into(), &to).await;
        }
        Origin::External => {
            let _guard = ctx.pools.lock(wanted.id).write().await;
            let volume = new_volume(view, instance, wanted, &root);
            return ctx.incoming_volumes.accept(&store, &volume).await;
        }
    };
    let _guard = ctx.pools.lock(wanted.id).write().await;
    let volume = new_volume(view, instance, wanted, &root);
    store.volumes.ensure(&volume, origin).await?;
    Ok(())
}

/// Removes one kind of leftover from this host: of an `instance` placed here, or of any other.
pub(crate) async fn destroy(
    ctx: &Context,
    id: InstanceId,
    instance: Option<&Instance>,
    leftover: Leftover,
) -> Result<(), StepError> {
    let view = ctx.cluster.view();
    let own = instance.and_then(|instance| view.root_pool(&instance.project, &instance.spec));
    let mut pools = observe::pools(ctx, instance);
    match leftover {
        Leftover::Guest => destroy_guest(ctx, id).await,
        Leftover::Volume => destroy_volumes(ctx, id, own, pools).await,
        Leftover::Strays => {
            let own = own.ok_or("the instance has no root disk")?;
            pools.retain(|(name, _)| *name != own);
            destroy_volumes(ctx, id, None, pools).await
        }
    }
}

async fn destroy_guest(ctx: &Context, id: InstanceId) -> Result<(), StepError> {
    if ctx.host_network {
        // Remove the proxy rules first: once the guest is gone, no later pass would find them.
        ctx.networks.proxies.release(id).await?;
    }
    ctx.drivers.destroy(id).await?;
    if let Some(overlay) = &ctx.overlay {
        overlay.follow(&ctx.cluster.view(), None, id, false).await?;
    }
    if ctx.host_network {
        ctx.networks.release(id).await?;
    }
    ctx.samples.forget(id);
    downtime::remove(&ctx.pools, id);
    Ok(())
}

/// Removes an instance's data from these pools. A failure in one does not block the others. A pool that cannot even
/// list its contents is skipped, unless it is the instance's `own`: a later pass finds anything left there.
async fn destroy_volumes(
    ctx: &Context,
    id: InstanceId,
    own: Option<PoolName>,
    pools: Vec<(PoolName, Store)>,
) -> Result<(), StepError> {
    let _guard = ctx.pools.lock(id).write().await;
    let mut destroyed = Ok(());
    for (pool, store) in pools {
        let done = match store.volumes.find(id.into()).await {
            Ok(None) => Ok(()),
            Ok(Some(_)) => store.volumes.destroy(id.into()).await,
            Err(error) if own.as_ref() == Some(&pool) => Err(error),
            Err(error) => {
                tracing::warn!(instance = %id, %pool, %error, "cannot scan for volumes to remove");
                Ok(())
            }
        };
        destroyed = destroyed.and(done);
    }
    Ok(destroyed?)
}
