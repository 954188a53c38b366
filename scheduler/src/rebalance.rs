//! Plans moves of running guests away from members with high memory or CPU usage.
//!
//! Members are compared by their share: the used fraction of their memory or of their CPUs, whichever is higher. The
//! ZFS cache does not count, nor does CPU load that does not come from guests, such as a backup. Moving a guest reduces
//! neither of them, and if they counted, the next plan would move the guests back.
//!
//! **Invariants.** After a step, the shares of source and target lie between their two previous shares. So no step
//! increases the difference between the fullest and the emptiest member. Each guest moves at most once, so every plan
//! ends. The target of a step meets the same requirements as in any other placement. A step does not concentrate a
//! family (instances with similar names, such as `web-1` and `web-2`, also called siblings) in one failure domain.

use std::collections::BTreeMap;

use basalt_model::instance::Instance;
use basalt_model::member::{Duty, Health};
use basalt_model::port::Liveness;
use basalt_model::{ClusterState, InstanceId, NodeId, keys};

use crate::capacity::{Candidate, ClusterCapacity};
use crate::evacuate::moves_without_stopping;
use crate::filter;
use crate::layers::Profiles;
use crate::request::Request;

/// Members whose shares differ by at most this much count as balanced.
const BALANCE_TOLERANCE: f64 = 0.1;
/// Minimum reduction of the source member's share for which a guest is moved.
const MIN_RELIEF: f64 = 0.002;
/// Maximum number of steps in one plan. The next plan starts from the resulting load.
const MAX_STEPS: usize = 50;

/// What a running guest uses of its member.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Usage {
    /// Memory in bytes.
    pub memory: u64,
    /// Number of busy CPUs, such as 1.5.
    pub busy_cpus: f64,
}

/// Move of one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    pub id: InstanceId,
    pub from: NodeId,
    pub to: NodeId,
}

/// Returns the moves that balance the load of the members, in order and as few as possible. Only guests that can be
/// migrated live, and whose `usage` is known, are moved.
pub fn rebalance(view: &ClusterState, liveness: &dyn Liveness, usage: &BTreeMap<InstanceId, Usage>) -> Vec<Step> {
    let profiles = Profiles::of(view);
    let movable_guest = |instance: &Instance| {
        let usage = *usage.get(&instance.id)?;
        if !is_movable(view, instance) {
            return None;
        }
        let (owner, _) = instance.placement.owner()?;
        // An instance's layers are its own configuration and those of its profiles.
        let request = Request {
            excluded_member: Some(owner),
            ..Request::from_layers(view, instance, &profiles.layers(instance))
        };
        let may_restart = false;
        let request = request.for_live_migration(view, instance, may_restart);
        let moving_volumes = view.volumes_to_move(instance, &instance.project, &instance.spec);
        let can_leave = view.volume_move_blocker(instance, &moving_volumes, None).is_none();
        can_leave.then(|| Guest { id: instance.id, owner, usage, request: request.with_volumes(&moving_volumes) })
    };
    let guests: Vec<Guest> = view.instances.values().filter_map(movable_guest).collect();
    let requests: Vec<Request> = guests.iter().map(|guest| guest.request.clone()).collect();
    let capacity = ClusterCapacity::new(view, liveness, &requests);
    let mut busy_cpus: BTreeMap<NodeId, f64> = BTreeMap::new();
    for (id, usage) in usage {
        if let Some((owner, _)) = view.instances.get(id).and_then(|instance| instance.placement.owner()) {
            *busy_cpus.entry(owner).or_default() += usage.busy_cpus;
        }
    }
    let busy_cpus_of = |candidate: &Candidate<'_>| busy_cpus.get(&candidate.member.id).copied().unwrap_or_default();
    let utilisations =
        capacity.candidates.iter().map(|candidate| Utilisation::of(candidate, busy_cpus_of(candidate))).collect();
    let mut plan = Plan { capacity, utilisations, guests };
    std::iter::from_fn(|| plan.next_step()).take(MAX_STEPS).collect()
}

/// Whether the guest can be migrated live, is not being moved or evacuated, has no device that is bound to its member,
/// and `cluster.evacuate` lets it move.
fn is_movable(view: &ClusterState, instance: &Instance) -> bool {
    let key = keys::instance::CLUSTER_EVACUATE;
    let is_set_to_stop = || {
        let evacuate_setting = key.read(view.config_value(&instance.project, &instance.spec, key.name()));
        matches!(evacuate_setting, "stop" | "force-stop")
    };
    instance.can_move_live()
        && moves_without_stopping(view, instance)
        && instance.placement.current_move().is_none()
        && instance.pending.evacuation.is_none()
        && view.first_member_bound_device(&instance.project, &instance.spec).is_none()
        && view.volume_live_migration_blocker(instance, &instance.project, &instance.spec).is_none()
        && !is_set_to_stop()
}

struct Guest {
    id: InstanceId,
    owner: NodeId,
    usage: Usage,
    /// What the guest requires of the member that it is placed on.
    request: Request,
}

/// How much of a member is used.
#[derive(Clone, Copy)]
struct Utilisation {
    used: Usage,
    total: Usage,
}

impl Utilisation {
    /// Returns `None` for a member that is offline or evacuated, or whose load is unknown. `busy_cpus` is the number of
    /// CPUs that its guests use.
    fn of(candidate: &Candidate<'_>, busy_cpus: f64) -> Option<Self> {
        let member = candidate.member;
        let accepts_instances = member.duty == Duty::Active && member.health == Health::Online;
        let load =
            candidate.load.as_ref().filter(|load| accepts_instances && load.heartbeat_age <= filter::MAX_LOAD_AGE)?;
        let total =
            Usage { memory: member.announced.memory_bytes.max(1), busy_cpus: f64::from(member.announced.cpus.max(1)) };
        let free_memory = load.memory_available.saturating_add(load.zfs_cache_bytes);
        let used = Usage { memory: total.memory.saturating_sub(free_memory), busy_cpus: load.load1.min(busy_cpus) };
        Some(Utilisation { used, total })
    }

    fn share(&self) -> f64 {
        (self.used.memory as f64 / self.total.memory as f64).max(self.used.busy_cpus / self.total.busy_cpus)
    }

    fn with_guest(self, guest: Usage) -> Self {
        let memory = self.used.memory.saturating_add(guest.memory);
        Utilisation { used: Usage { memory, busy_cpus: self.used.busy_cpus + guest.busy_cpus }, ..self }
    }

    fn without_guest(self, guest: Usage) -> Self {
        let memory = self.used.memory.saturating_sub(guest.memory);
        Utilisation { used: Usage { memory, busy_cpus: (self.used.busy_cpus - guest.busy_cpus).max(0.0) }, ..self }
    }
}

struct Plan<'a> {
    capacity: ClusterCapacity<'a>,
    /// The utilisation of each member, in the order of `capacity.candidates`.
    utilisations: Vec<Option<Utilisation>>,
    /// Guests that have not been moved.
    guests: Vec<Guest>,
}

impl Plan<'_> {
    /// Finds the best move away from the fullest member that has a possible move, adds it to the plan, and returns it.
    /// Returns `None` if the members are balanced, or nothing can be moved.
    fn next_step(&mut self) -> Option<Step> {
        let known_utilisations =
            self.utilisations.iter().enumerate().filter_map(|(index, utilisation)| Some((index, (*utilisation)?)));
        let mut candidates: Vec<(usize, Utilisation)> = known_utilisations.collect();
        candidates.sort_by(|(_, one), (_, other)| other.share().total_cmp(&one.share()));
        let lowest_share = candidates.last()?.1.share();
        let mut overloaded_members =
            candidates.iter().take_while(|(_, utilisation)| utilisation.share() - lowest_share > BALANCE_TOLERANCE);
        let (from, guest_index, to) =
            overloaded_members.find_map(|&(from, utilisation)| self.best_move_from(from, utilisation, &candidates))?;
        let Guest { id, owner, usage, request } = self.guests.remove(guest_index);
        self.utilisations[from] = self.utilisations[from].map(|utilisation| utilisation.without_guest(usage));
        self.utilisations[to] = self.utilisations[to].map(|utilisation| utilisation.with_guest(usage));
        self.capacity.remove_from_family(from, &request);
        self.capacity.allocate(to, &request);
        Some(Step { id, from: owner, to: self.capacity.candidates[to].member.id })
    }

    /// Returns the best move away from the member at index `from`, as the indexes of the source, the guest and the
    /// target. `candidates` has the index and utilisation of each possible target.
    fn best_move_from(
        &self,
        from: usize,
        source_utilisation: Utilisation,
        candidates: &[(usize, Utilisation)],
    ) -> Option<(usize, usize, usize)> {
        let owner = self.capacity.candidates[from].member.id;
        // The higher of the two shares after the move, and the indexes of the guest and the target.
        let mut best_move: Option<(f64, usize, usize)> = None;
        for (guest_index, Guest { usage, request, .. }) in
            self.guests.iter().enumerate().filter(|(_, g)| g.owner == owner)
        {
            let source_share = source_utilisation.without_guest(*usage).share();
            for (to, utilisation) in candidates {
                let peak_share = source_share.max(utilisation.with_guest(*usage).share());
                let improves_balance =
                    source_share > utilisation.share() && peak_share < source_utilisation.share() - MIN_RELIEF;
                if improves_balance
                    && best_move.is_none_or(|(best_peak, ..)| peak_share < best_peak)
                    && self.can_move(request, from, *to)
                {
                    best_move = Some((peak_share, guest_index, *to));
                }
            }
        }
        best_move.map(|(_, guest_index, to)| (from, guest_index, to))
    }

    /// Whether the member at index `to` can take an instance without concentrating its family in one failure domain.
    fn can_move(&self, request: &Request, from: usize, to: usize) -> bool {
        let old_domain = self.capacity.candidates[from].domain_index;
        let new_domain = self.capacity.candidates[to].domain_index;
        let count_siblings = |domain: usize| self.capacity.domains[domain].sibling_count(request);
        // The count of the old domain includes the instance itself.
        let keeps_spread = old_domain == new_domain || count_siblings(new_domain) < count_siblings(old_domain);
        keeps_spread && filter::check(self.capacity.view, &self.capacity.candidates[to], request).is_ok()
    }
}
