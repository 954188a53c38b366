//! Background tasks for the objects that the instances of this host share (pools, networks and images), and for
//! cleaning up leftovers. Each has its own task, woken by the agent's loop and by a timer, so a disk, program or member
//! that hangs blocks only that task.

use std::sync::Arc;
use std::time::{Duration, Instant};

use basalt_migration::standby;
use basalt_model::pool::Pool;
use basalt_model::{PoolName, StateView};
use basalt_net::confinement::CheckScope;
use basalt_net::{NewAddresses, TableChanges};
use basalt_runtime::{OnPanic, host_info};
use basalt_transfer::volume;
use tokio::sync::{Notify, oneshot, watch};

use crate::{Agent, Context, WakeUp};

/// Interval of each background task when nothing wakes it.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(30);
/// Pause after the bridges have been updated, and its increase per instance. The update takes longer with more
/// instances, and must not occupy most of the time.
const BRIDGE_UPDATE_PAUSE: Duration = Duration::from_millis(100);
const BRIDGE_UPDATE_PAUSE_PER_INSTANCE: Duration = Duration::from_micros(400);
/// How long an instance waits for a pool that was just defined.
const NEW_POOL_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between two checks of a shared pool during an outage.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A shared pool whose check takes this long to fail counts as unresponsive, and its check is repeated. A faster
/// failure indicates a fault that an administrator must correct.
const STALLED_CHECK_THRESHOLD: Duration = Duration::from_secs(5);
/// How long a pass over all pools waits for a pool that hangs.
const POOL_CHECK_TIMEOUT: Duration = Duration::from_secs(20);
/// Replaces `POOL_CHECK_TIMEOUT` in the first pass after the host has booted. It is longer because guests start in
/// their configured order only if their pools are open, and a pool may be slow to open after a crash.
const BOOT_POOL_CHECK_TIMEOUT: Duration = Duration::from_secs(300);
/// How long after its boot a host counts as still starting.
const BOOT_PERIOD: Duration = Duration::from_secs(600);

/// Wake-up signals of the background tasks.
#[derive(Debug)]
pub(super) struct BackgroundTasks {
    wake_pools: Notify,
    wake_networks: Notify,
    /// Wakes the task that updates the bridges' DHCP leases, names and tunnels. Notified of every change of the state.
    wake_bridges: Notify,
    wake_images: Notify,
    /// Never notified: for the tasks that only the timer triggers.
    never_notified: Notify,
    /// Signals that a storage pool was checked.
    pool_checked: watch::Sender<()>,
}

impl BackgroundTasks {
    pub(super) fn new() -> Self {
        BackgroundTasks {
            wake_pools: Notify::new(),
            wake_networks: Notify::new(),
            wake_bridges: Notify::new(),
            wake_images: Notify::new(),
            never_notified: Notify::new(),
            pool_checked: watch::channel(()).0,
        }
    }

    /// Wakes the tasks for pools and networks, after a change of either or of objects that belong to them.
    pub(super) fn wake_pools_and_networks(&self) {
        self.wake_pools.notify_one();
        self.wake_networks.notify_one();
    }

    pub(super) fn repeat_networks_pass(&self) {
        self.wake_networks.notify_one();
    }

    /// Wakes the task that keeps the bridges' DHCP leases, names and tunnels current.
    pub(super) fn wake_bridge_updates(&self) {
        self.wake_bridges.notify_one();
    }

    /// Wakes the task for unused images, after images were removed from the replicated state.
    pub(super) fn wake_image_cleanup(&self) {
        self.wake_images.notify_one();
    }

    /// Waits until this host has tried to open all shared pools of an instance.
    pub(super) async fn wait_for_shared_pools(&self, ctx: &Context, id: basalt_model::InstanceId) {
        let mut pool_checked = self.pool_checked.subscribe();
        while find_untried_shared_pool(ctx, &ctx.cluster.view(), id).is_some() && pool_checked.changed().await.is_ok() {
        }
    }

    /// Waits until this host has tried to open the pool, at most `NEW_POOL_TIMEOUT`. An instance and its pool may have
    /// been created at nearly the same time, so the pool may not be open yet.
    pub(super) async fn wait_for_pool(&self, ctx: &Context, pool: &Pool) {
        let mut pool_checked = self.pool_checked.subscribe();
        let open_attempt =
            async { while !ctx.pools.has_tried_to_open(pool) && pool_checked.changed().await.is_ok() {} };
        if tokio::time::timeout(NEW_POOL_TIMEOUT, open_attempt).await.is_err() {
            tracing::debug!(pool = %pool.name, "the storage pool is slow to open; continuing without it");
        }
    }
}

/// Returns a shared pool of an instance that this host has not tried to open yet.
pub(super) fn find_untried_shared_pool<'a>(
    ctx: &Context,
    view: &'a StateView,
    id: basalt_model::InstanceId,
) -> Option<&'a Pool> {
    let mut untried_pools =
        view.pools.values().filter(|pool| pool.kind.is_shared() && !ctx.pools.has_tried_to_open(pool));
    let instance = view.instances.get(&id)?;
    untried_pools.find(|pool| {
        view.pool_of(id.into()).is_some_and(|root_pool| root_pool == pool.name)
            || view.volumes_of(instance).iter().any(|volume| volume.pool == pool.name)
    })
}

/// Returns how long the agent's first pass over the pools may take.
pub(super) fn first_pools_pass_timeout() -> Duration {
    if host_info::uptime() < BOOT_PERIOD { BOOT_POOL_CHECK_TIMEOUT } else { POOL_CHECK_TIMEOUT }
}

/// Starts the tasks; they end with the agent.
pub(super) fn start(agent: &Arc<Agent>) {
    spawn_periodic_task(
        agent,
        "storage pools",
        |background| &background.wake_pools,
        |agent| async move {
            agent.check_pools(&agent.ctx.cluster.view(), POOL_CHECK_TIMEOUT).await;
        },
    );
    spawn_periodic_task(
        agent,
        "host networks",
        |background| &background.wake_networks,
        |agent| async move {
            agent.reconcile_networks(&agent.ctx.cluster.view()).await;
        },
    );
    spawn_periodic_task(
        agent,
        "unused images",
        |background| &background.wake_images,
        |agent| async move {
            agent.ctx.images.sweep(&*agent.ctx.cluster, &agent.ctx.pools, &agent.ctx.cluster.view()).await;
            // For tenants with a quota, remove each unpacked image from the pools in which no instance uses it.
            agent.ctx.images.evict_unused_tenant_images(&*agent.ctx.cluster, &agent.ctx.pools).await;
        },
    );
    spawn_periodic_task(
        agent,
        "full pass",
        |background| &background.never_notified,
        |agent| async move {
            // Starts a pass for every instance that is assigned to this host or has leftovers on it, and for every
            // volume with pending work.
            agent.full_pass(&agent.ctx.cluster.view(), WakeUp::InBatches).await;
        },
    );
    spawn_periodic_task(
        agent,
        "states for standby copies",
        |background| &background.never_notified,
        |agent| async move {
            volume::standby::sweep_base_snapshots(&agent.migration_context.transfer_context).await;
        },
    );
    agent.ctx.supervisor.spawn("standby copies", OnPanic::Log, standby::run(agent.for_migration()));
    if agent.ctx.manages_host_network {
        let dns_agent = Arc::clone(agent);
        agent.ctx.supervisor.spawn("name servers of projects", OnPanic::Log, async move {
            dns_agent.ctx.networks.run_name_server_updates(&dns_agent.ctx).await;
        });
        spawn_periodic_task(
            agent,
            "guests of bridges",
            |background| &background.wake_bridges,
            |agent| async move {
                let version = agent.ctx.cluster.view().version;
                // The host's networking is left unchanged while guests run that the cluster does not know.
                if agent.ctx.networks.unknown_guests.require_none_running(&agent.ctx).await.is_ok() {
                    agent.ctx.networks.confine_all(&agent.ctx, CheckScope::Changes).await;
                    agent.ctx.networks.update_existing_bridges(&agent.ctx).await;
                }
                agent.ctx.networks.applied_versions.record_tunnels_updated(version);
                let instance_count = u32::try_from(agent.ctx.cluster.view().instances.len()).unwrap_or(u32::MAX);
                let pause = tokio::time::sleep(BRIDGE_UPDATE_PAUSE + BRIDGE_UPDATE_PAUSE_PER_INSTANCE * instance_count);
                tokio::select! {
                    () = agent.ctx.supervisor.shutdown().cancelled() => {}
                    () = pause => {}
                }
            },
        );
    }
    agent.background.wake_images.notify_one();
}

/// Wakes the task for networks when the host's firewall is reloaded: without Basalt's tables, guests have no NAT, and
/// are unfiltered or disconnected.
pub(super) async fn watch_firewall(agent: Arc<Agent>) {
    let watch_loop = async {
        let mut changes = TableChanges::watch()?;
        agent.ctx.networks.confinement_upkeep.set_firewall_watched(true);
        // The firewall may have been reloaded while no agent was running.
        agent.ctx.networks.restore_tables().await;
        loop {
            let change = changes.next().await?;
            agent.ctx.networks.confinement_upkeep.record_firewall_change(change);
            agent.ctx.networks.restore_tables().await;
            agent.background.wake_networks.notify_one();
        }
    };
    let result: std::io::Result<()> = tokio::select! {
        () = agent.ctx.supervisor.shutdown().cancelled() => Ok(()),
        result = watch_loop => result,
    };
    if let Err(error) = result {
        agent.ctx.networks.confinement_upkeep.set_firewall_watched(false);
        tracing::warn!(%error, "cannot watch the firewall; changed tables are restored only by the next regular pass");
    }
}

/// Wakes the task for networks when the host gets a new IP address, because guests of restricted projects must not
/// reach the subnet of that address.
pub(super) async fn watch_addresses(agent: Arc<Agent>) {
    let watch_loop = async {
        let mut addresses = NewAddresses::watch()?;
        loop {
            addresses.next().await?;
            agent.background.wake_networks.notify_one();
        }
    };
    let result: std::io::Result<()> = tokio::select! {
        () = agent.ctx.supervisor.shutdown().cancelled() => Ok(()),
        result = watch_loop => result,
    };
    if let Err(error) = result {
        tracing::warn!(%error, "cannot watch the host's addresses; new subnets are protected only by the next regular pass");
    }
}

impl Agent {
    /// Checks each storage pool in its own task, and waits at most `time_limit` for the pools that are not shared. A
    /// check that hangs continues in its task; the pools are checked again when that check ends.
    pub(super) async fn check_pools(self: &Arc<Self>, view: &StateView, time_limit: Duration) {
        let checks = self.ctx.pools.names_to_reconcile(view).into_iter().filter_map(|name| {
            let pool_lock = self.ctx.pools.try_lock_pool(&name)?;
            let agent = Arc::clone(self);
            let view = view.clone();
            if view.is_shared_pool(&name) {
                self.ctx.supervisor.spawn("shared storage pool", OnPanic::Log, async move {
                    let checked_view = agent.check_shared_pool(&name).await;
                    drop(pool_lock);
                    // Passes have skipped the pool while it was locked, so check it again if it has changed meanwhile.
                    let pool_definition = |view: &StateView| {
                        view.pools.get(&name).map(|pool| Pool { status: Default::default(), ..pool.clone() })
                    };
                    let current_view = agent.ctx.cluster.view();
                    // A pool is replaced if another one with the same name has taken its place.
                    let is_replaced = agent.ctx.pools.has_replaced_pool(&current_view, agent.ctx.local_member)
                        && current_view.version != checked_view.version;
                    if pool_definition(&current_view) != pool_definition(&checked_view) || is_replaced {
                        agent.background.wake_pools.notify_one();
                    }
                });
                return None;
            }
            let (done_sender, done_receiver) = oneshot::channel();
            self.ctx.supervisor.spawn("storage pool", OnPanic::Log, async move {
                let ctx = &agent.ctx;
                ctx.pools.reconcile(&ctx.cluster, ctx.local_member, &view, &name).await;
                drop(pool_lock);
                agent.background.pool_checked.send_replace(());
                if done_sender.send(()).is_err() {
                    // The pass has stopped waiting for this check, and the pool's definition may have changed: check
                    // again.
                    agent.background.wake_pools.notify_one();
                }
            });
            Some(done_receiver)
        });
        let all_checks = futures_util::future::join_all(checks);
        if tokio::time::timeout(time_limit, all_checks).await.is_err() {
            tracing::warn!("a storage pool is not responding; continuing with the others");
        }
    }

    /// Checks a shared pool, and repeats the check during an outage, because requests are refused until the end of the
    /// outage is reported. Returns the state that the last check was based on.
    async fn check_shared_pool(&self, name: &PoolName) -> StateView {
        let ctx = &self.ctx;
        loop {
            let view = ctx.cluster.view();
            let started_at = Instant::now();
            ctx.pools.reconcile(&ctx.cluster, ctx.local_member, &view, name).await;
            self.background.pool_checked.send_replace(());
            let is_stalled = started_at.elapsed() > STALLED_CHECK_THRESHOLD && ctx.pools.get(name).is_err();
            if !is_stalled && !ctx.pools.is_unresponsive(&ctx.cluster.view(), ctx.local_member, name) {
                return view;
            }
            tokio::select! {
                () = ctx.supervisor.shutdown().cancelled() => return view,
                () = tokio::time::sleep(OUTAGE_CHECK_INTERVAL) => {}
            }
        }
    }
}

/// Runs `work` whenever the signal that `select_signal` returns is notified, and otherwise after `FULL_PASS_INTERVAL`.
fn spawn_periodic_task<W, F>(
    agent: &Arc<Agent>,
    name: &'static str,
    select_signal: fn(&BackgroundTasks) -> &Notify,
    work: W,
) where
    W: Fn(Arc<Agent>) -> F + Send + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let supervisor = agent.ctx.supervisor.clone();
    let agent = Arc::clone(agent);
    let shutdown = supervisor.shutdown().clone();
    supervisor.spawn(name, OnPanic::Log, async move {
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = select_signal(&agent.background).notified() => {}
                () = tokio::time::sleep(FULL_PASS_INTERVAL) => {}
            }
            work(Arc::clone(&agent)).await;
        }
    });
}
