//! Self-fencing: guests that other members may take over run only while this member holds a failover lease.
//!
//! ```text
//!  every second   the agent sends the lease guard an "order": a list of guests, and the deadline at which the lease
//!                 guard kills them if the agent has not stopped them
//!                 FailoverCommand::SetLeaseGuard records that other members may take over an instance ("guarded")
//!  lease is over  each instance's task stops its guest, and restarts it later if it is still placed here
//! ```
//! Paused guests are stopped as well, and lose their memory like the others.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use basalt_driver::Error;
use basalt_model::command::FailoverCommand;
use basalt_model::instance::{Instance, Intent, StopMode};
use basalt_model::{ClusterState, Command, InstanceId, StateView};
use basalt_runtime::host_info;
use basalt_step::{Pass, StepError};

use crate::context::{Agent, Context};
use crate::lease::guard::{GuardState, LockedSharedVolumes};
use crate::lease::rules::Permission;
use crate::state::GuardedGuests;

/// Interval between two orders to the lease guard.
const TICK: Duration = Duration::from_secs(1);
/// How long the agent has to obtain a lease if the previous agent's lease guard is gone.
const GRACE_PERIOD: Duration = Duration::from_secs(5);

impl GuardedGuests {
    /// Records that the agent has a quorum and has begun to manage its instances.
    pub fn mark_managing_instances(&self) {
        self.is_managing_instances.store(true, Ordering::SeqCst);
    }

    fn contains(&self, id: InstanceId) -> bool {
        self.guests.lock().contains(&id)
    }

    fn set(&self, guests: BTreeSet<InstanceId>) {
        *self.guests.lock() = guests;
    }
}

/// Whether the instance is configured for failover and another member could take it over. Otherwise, killing its guest
/// would only do harm.
fn is_failover_candidate(view: &ClusterState, instance: &Instance) -> bool {
    let is_deleted = instance.desired_run.intent == Intent::Deleted;
    // Checked first: this runs for every instance, and is much cheaper than reading the configuration.
    let has_data_elsewhere = view.standby_members.contains_key(&instance.id) || view.is_shared_volume(instance.id);
    has_data_elsewhere
        && !is_deleted
        && view.wants_failover(instance)
        && view.automatic_failover_obstacle(instance).is_none()
}

/// Whether the guest may run only under a lease. On a member that was declared powered off, every guest needs a lease.
fn needs_lease(view: &ClusterState, instance: &Instance) -> bool {
    may_be_taken_over(view, instance) || is_failover_candidate(view, instance)
}

/// Whether the leader takes over the instance when the lease ends.
fn may_be_taken_over(view: &ClusterState, instance: &Instance) -> bool {
    instance.is_lease_guarded() || view.is_owner_fenced(instance)
}

/// Whether the lease guard is gone, although the cluster may still rely on it to kill guests. The result is false after
/// a clean stop of the previous agent, so the guests then keep running for as long as it takes to get a lease.
async fn lacks_guard(ctx: &Context, view: &ClusterState) -> bool {
    match ctx.lease_guard.process_state().await {
        GuardState::Alive => false,
        GuardState::Dead => true,
        // `Dismissed`: no lease guard was started, or an agent has stopped it on purpose.
        GuardState::Dismissed => {
            view.instances_owned_by(ctx.local_member).any(|instance| may_be_taken_over(view, instance))
        }
    }
}

/// The volumes of `guests` that are in shared pools which use file locks.
fn locked_volumes(view: &ClusterState, guests: &BTreeSet<InstanceId>) -> LockedSharedVolumes {
    let instances = guests.iter().filter(|id| view.is_shared_volume(**id)).filter_map(|id| view.instances.get(id));
    let volumes = instances.flat_map(|instance| view.instance_group_of(instance).volume_ids().collect::<Vec<_>>());
    let volumes = volumes.filter_map(|id| Some((view.volume(id)?.pool()?, id)));
    volumes.filter(|(pool, _)| pool.kind.holds_file_locks()).map(|(pool, id)| (pool.name.clone(), id)).collect()
}

/// Sends orders to the lease guard, and wakes the guests' tasks whenever this member gets or loses its lease. Returns
/// at shutdown.
pub async fn run(agent: Arc<dyn Agent>) {
    let ctx = agent.migration_context();
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut may_run = false;
    let mut last_error = None;
    let mut leased_guests = BTreeSet::<InstanceId>::new();
    let mut locked_shared_volumes = LockedSharedVolumes::new();
    let mut last_version = None;
    loop {
        tokio::select! {
            () = ctx.supervisor.shutdown().cancelled() => return,
            _ = tick.tick() => {}
        }
        let view = ctx.cluster.view();
        if last_version != Some(view.version) {
            last_version = Some(view.version);
            leased_guests =
                view.instances_owned_by(ctx.local_member).filter(|i| needs_lease(&view, i)).map(|i| i.id).collect();
            locked_shared_volumes = locked_volumes(&view, &leased_guests);
        }
        // The agent begins to manage its instances only after it has reached a quorum.
        let is_managing_instances = ctx.guarded_guests.is_managing_instances.load(Ordering::SeqCst);
        if !leased_guests.is_empty() && ctx.leases.kill_deadline().is_none() && lacks_guard(ctx, &view).await {
            ctx.leases.assume_short_lease(GRACE_PERIOD);
        }
        // Until the agent manages its instances, its view may be stale and lack guests, so no empty order is sent.
        if let Some(kill_deadline) = ctx.leases.kill_deadline()
            && (is_managing_instances || !leased_guests.is_empty())
        {
            match ctx.lease_guard.send_order(kill_deadline, &leased_guests, &locked_shared_volumes).await {
                Ok(()) => {
                    ctx.guarded_guests.set(leased_guests.clone());
                    last_error = None;
                }
                Err(error) => {
                    let error = Some(error.to_string());
                    if last_error != error {
                        tracing::error!(error, "cannot guard the instances that other members may take over");
                        last_error = error;
                    }
                }
            }
        }
        let may_run_now = matches!(ctx.leases.permission(), Permission::Run(_));
        if std::mem::replace(&mut may_run, may_run_now) != may_run_now {
            if !may_run_now && !leased_guests.is_empty() {
                tracing::warn!("no contact with the cluster: stopping the instances that other members may take over");
            }
            if is_managing_instances {
                for id in &leased_guests {
                    Arc::clone(&agent).wake(*id);
                }
            }
        }
    }
}

/// Reports to the cluster which guests are killed when the lease expires. Ends at shutdown.
pub async fn report_guarded_guests(agent: Arc<dyn Agent>) {
    let ctx = agent.migration_context();
    let mut reported_version = None;
    let mut had_lease = false;
    loop {
        tokio::select! {
            () = ctx.supervisor.shutdown().cancelled() => return,
            () = tokio::time::sleep(TICK) => {}
        }
        let has_lease = matches!(ctx.leases.permission(), Permission::Run(_));
        // Skip the first tick of a new lease, so that the guests that were stopped at the end of the previous lease
        // restart while they are still recorded as guarded.
        if !std::mem::replace(&mut had_lease, has_lease) || !has_lease {
            continue;
        }
        let view = ctx.cluster.view();
        if reported_version == Some(view.version) {
            continue;
        }
        let changes = view.instances_owned_by(ctx.local_member).filter_map(|instance| {
            let should_be_guarded = is_failover_candidate(&view, instance);
            let (_, epoch) = instance.placement.owner()?;
            (should_be_guarded != instance.is_lease_guarded()).then_some((instance.id, epoch, should_be_guarded))
        });
        let changes: Vec<_> = changes.collect();
        reported_version = changes.is_empty().then_some(view.version);
        // A guest is recorded as guarded only after the lease guard has received an order that names it.
        for (id, epoch, should_be_guarded) in changes
            .into_iter()
            .filter(|(id, _, should_be_guarded)| !should_be_guarded || ctx.guarded_guests.contains(*id))
        {
            if ctx.supervisor.shutdown().is_cancelled() {
                // The lease guard is about to exit.
                return;
            }
            let change = FailoverCommand::SetLeaseGuard { id, epoch, is_guarded: should_be_guarded };
            if let Err(error) = ctx.cluster.propose(Command::Failover(change)).await {
                tracing::debug!(%error, "cannot record whether other members may take over an instance; trying again");
            }
        }
    }
}

/// Whether a guest may be started now.
pub fn may_start(ctx: &Context, view: &StateView, instance: &Instance) -> bool {
    match ctx.leases.permission() {
        _ if !needs_lease(view, instance) => true,
        // After a boot, the lease arrives before the lease guard runs. Wait until the lease guard knows the guest:
        // otherwise nothing would stop the guest if the agent hung.
        Permission::Run(_) if instance.is_lease_guarded() && !ctx.guarded_guests.contains(instance.id) => false,
        Permission::Run(version) => view.version >= version,
        Permission::Unknown | Permission::Stop | Permission::Kill => false,
    }
}

/// The result of checking this member's lease in the task of an instance.
#[derive(Debug)]
pub enum LeaseVerdict {
    /// The guest needs no lease.
    NoLeaseNeeded,
    /// The guest needs a lease, and this member holds one.
    Leased,
    /// The guest must not run now. The pass ends with this result.
    MustNotRun(Pass),
}

/// Stops a guest if this member's lease requires it. `Permission::Run` names the version of the state that this member
/// must have applied, `Unknown` means that the agent has no lease yet, and `Stop` that the lease is about to end.
pub async fn enforce_lease(ctx: &Context, view: &StateView, instance: &Instance) -> LeaseVerdict {
    if !needs_lease(view, instance) {
        return LeaseVerdict::NoLeaseNeeded;
    }
    let permission = ctx.leases.permission();
    let Some(driver) = ctx.drivers.for_instance(instance) else { return LeaseVerdict::NoLeaseNeeded };
    let force_stop = StopMode { force: true, timeout_secs: None };
    let stop_result = match permission {
        Permission::Run(version) if view.version >= version => return LeaseVerdict::Leased,
        Permission::Run(_) => {
            return LeaseVerdict::MustNotRun(Pass::RetryLater(StepError::Busy(
                "this member is still catching up".into(),
            )));
        }
        // The task is woken when the permission changes.
        Permission::Unknown => return LeaseVerdict::MustNotRun(Pass::Done),
        Permission::Stop => {
            let time_left = ctx.leases.kill_deadline().unwrap_or_default().saturating_sub(host_info::uptime());
            let timeout_secs = u32::try_from(time_left.as_secs()).ok().filter(|secs| *secs > 0);
            match driver.stop(instance.id, StopMode { force: timeout_secs.is_none(), timeout_secs }).await {
                Err(Error::Timeout { .. }) => driver.stop(instance.id, force_stop).await,
                stop_result => stop_result,
            }
        }
        Permission::Kill => driver.stop(instance.id, force_stop).await,
    };
    LeaseVerdict::MustNotRun(match stop_result {
        Ok(()) | Err(Error::NotFound { .. }) => Pass::Done,
        Err(error) => Pass::RetryLater(error.into()),
    })
}

#[cfg(test)]
mod tests {
    use basalt_model::command::WarningCommand;
    use basalt_model::instance::Placement;
    use basalt_model::member::{Health, Role};
    use basalt_model::warning::{Kind, WarningKey};
    use basalt_model::{Epoch, NodeId, Timestamp, WarningId, testing};

    use super::*;

    const STANDBY_MEMBER: NodeId = NodeId(2);

    /// Three members, and an instance with failover on the first, of which the second has a copy.
    fn cluster_with_failover_instance() -> (ClusterState, Instance) {
        let mut state = ClusterState { feature_level: basalt_model::level::FEATURE_LEVEL, ..ClusterState::default() };
        for id in [1, 2, 3].map(NodeId) {
            state.members.insert(id, testing::member(id, &format!("node{id}")));
        }
        let mut web = testing::instance("web");
        web.spec.config = testing::map(&[("replication.failover", "true")]);
        web.placement = Placement::On { node: NodeId(1), epoch: Epoch(1) };
        state.standby_members.insert(web.id, [STANDBY_MEMBER].into());
        (state, web)
    }

    #[test]
    fn a_guest_ends_with_the_lease_only_if_another_member_could_take_over() {
        let (state, mut web) = cluster_with_failover_instance();
        assert!(needs_lease(&state, &web));
        let needs_lease_after = |change: &dyn Fn(&mut ClusterState)| {
            let mut changed = state.clone();
            change(&mut changed);
            needs_lease(&changed, &web)
        };
        assert!(!needs_lease_after(&|state| {
            state.standby_members.remove(&web.id);
        }));
        assert!(!needs_lease_after(&|state| {
            state.members.remove(&NodeId(3));
        }));
        assert!(!needs_lease_after(
            &|state| state.members.get_mut(&NodeId(3)).unwrap().roles = [Role::DatabaseClient].into()
        ));
        assert!(!needs_lease_after(
            &|state| state.members.get_mut(&STANDBY_MEMBER).unwrap().health = Health::Offline { since: Timestamp(1) }
        ));
        assert!(!needs_lease_after(&|state| {
            let entity = "/1.0/instances/web".to_owned();
            let cause = WarningKey {
                kind: Kind::StandbyCopy,
                project: Some(web.project.clone()),
                entity,
                node: Some(STANDBY_MEMBER),
            };
            let outdated_copy_warning = WarningCommand::Raise {
                id: WarningId(uuid::Uuid::max()),
                cause,
                message: "late".into(),
                at: Timestamp(1),
            };
            state.apply(&Command::Warning(outdated_copy_warning)).unwrap();
        }));
        web.desired_run.intent = Intent::Frozen;
        assert!(needs_lease(&state, &web), "it runs after that");
        web.spec.config.clear();
        assert!(!needs_lease(&state, &web));
        web.pending.lease_guard_epoch = Some(Epoch(1));
        assert!(needs_lease(&state, &web), "the cluster still relies on it");
    }
}
