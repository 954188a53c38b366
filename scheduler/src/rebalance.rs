//! Plans moves of running guests away from members with much used memory or busy CPUs.
//!
//! Members are compared by their share: how much of their memory or of their CPUs is used, whichever is more. The cache of ZFS
//! does not count, nor does what keeps CPUs busy besides guests, such as a backup: no move changes either of them, and the
//! next plan would move the guests back.
//!
//! **Invariants.** After a step, the shares of both members are between those that they had before. So no step increases the
//! difference between the fullest and the emptiest member. Each guest moves at most once, so every plan ends. A step
//! passes the filters of a placement, and brings no instance closer to others of its family.

use std::collections::BTreeMap;

use basalt_model::instance::Instance;
use basalt_model::member::{Duty, Health};
use basalt_model::port::Liveness;
use basalt_model::{ClusterState, InstanceId, NodeId, keys};

use crate::capacity::{Board, Seat};
use crate::evacuate::runs_on;
use crate::filter;
use crate::layers::Profiles;
use crate::request::Request;

/// Difference between two shares that needs no moves.
const EVEN: f64 = 0.1;
/// Part of the fullest member that a guest must free to be worth its move.
const WORTH: f64 = 0.002;
/// Most steps of one plan. The next one begins with the load that these have led to.
const MOST: usize = 50;

/// What a running guest uses of its member.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Usage {
    /// Bytes.
    pub memory: u64,
    /// Number of CPUs that it keeps busy, such as 1.5.
    pub cpus: f64,
}

/// Move of one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    pub id: InstanceId,
    pub from: NodeId,
    pub to: NodeId,
}

/// Returns the moves that even out the use of the members, in order and as few as possible. Only guests that run on while
/// they are moved take part, and of these only those whose `usage` is known.
pub fn rebalance(view: &ClusterState, liveness: &dyn Liveness, usage: &BTreeMap<InstanceId, Usage>) -> Vec<Step> {
    let profiles = Profiles::of(view);
    let guest = |instance: &Instance| {
        let usage = *usage.get(&instance.id).filter(|_| is_free(view, instance))?;
        let (owner, _) = instance.placement.owner()?;
        let request = Request { not: Some(owner), ..Request::from_layers(view, instance, &profiles.layers(instance)) };
        let request = request.live(view, instance, false);
        let carried = view.volumes_to_move(instance, &instance.project, &instance.spec);
        let can_leave = view.cannot_move(instance, &carried, None).is_none();
        can_leave.then(|| Guest { id: instance.id, owner, usage, request: request.with_volumes(&carried) })
    };
    let guests: Vec<Guest> = view.instances.values().filter_map(guest).collect();
    let requests: Vec<Request> = guests.iter().map(|guest| guest.request.clone()).collect();
    let board = Board::new(view, liveness, &requests);
    let mut busy: BTreeMap<NodeId, f64> = BTreeMap::new();
    for (id, usage) in usage {
        if let Some((owner, _)) = view.instances.get(id).and_then(|instance| instance.placement.owner()) {
            *busy.entry(owner).or_default() += usage.cpus;
        }
    }
    let cpus = |seat: &Seat<'_>| busy.get(&seat.member.id).copied().unwrap_or_default();
    let fills = board.seats.iter().map(|seat| Fill::of(seat, cpus(seat))).collect();
    let mut plan = Plan { board, fills, guests };
    std::iter::from_fn(|| plan.step()).take(MOST).collect()
}

/// Whether the guest can run on while it is moved, nobody else moves it, and its user does not mind.
fn is_free(view: &ClusterState, instance: &Instance) -> bool {
    let key = keys::instance::CLUSTER_EVACUATE;
    let stays = || {
        let way = key.read(view.config_value(&instance.project, &instance.spec, key.name()));
        matches!(way, "stop" | "force-stop")
    };
    instance.can_move_live()
        && runs_on(view, instance)
        && instance.placement.moving().is_none()
        && instance.pending.evacuation.is_none()
        && view.bound_device(&instance.project, &instance.spec).is_none()
        && view.volume_that_stops(instance, &instance.project, &instance.spec).is_none()
        && !stays()
}

struct Guest {
    id: InstanceId,
    owner: NodeId,
    usage: Usage,
    request: Request,
}

/// How much of a member is used.
#[derive(Clone, Copy)]
struct Fill {
    used: Usage,
    whole: Usage,
}

impl Fill {
    /// Returns `None` for a member that takes no part: it is not in service, or its load is not known. Its guests keep `busy`
    /// CPUs busy.
    fn of(seat: &Seat<'_>, busy: f64) -> Option<Self> {
        let member = seat.member;
        let is_open = member.duty == Duty::Active && member.health == Health::Online;
        let load = seat.load.as_ref().filter(|load| is_open && load.age <= filter::SILENCE)?;
        let whole = Usage { memory: member.announced.memory.max(1), cpus: f64::from(member.announced.cpus.max(1)) };
        let free = load.memory_available.saturating_add(load.memory_cached);
        let used = Usage { memory: whole.memory.saturating_sub(free), cpus: load.load1.min(busy) };
        Some(Fill { used, whole })
    }

    fn share(&self) -> f64 {
        (self.used.memory as f64 / self.whole.memory as f64).max(self.used.cpus / self.whole.cpus)
    }

    fn with(self, guest: Usage) -> Self {
        let memory = self.used.memory.saturating_add(guest.memory);
        Fill { used: Usage { memory, cpus: self.used.cpus + guest.cpus }, ..self }
    }

    fn without(self, guest: Usage) -> Self {
        let memory = self.used.memory.saturating_sub(guest.memory);
        Fill { used: Usage { memory, cpus: (self.used.cpus - guest.cpus).max(0.0) }, ..self }
    }
}

struct Plan<'a> {
    board: Board<'a>,
    /// In the order of the board's seats.
    fills: Vec<Option<Fill>>,
    /// Guests that have not been moved.
    guests: Vec<Guest>,
}

impl Plan<'_> {
    /// Takes the step that relieves one of the fullest members the most, and returns it; `None` if the members are even, or
    /// nothing can be moved.
    fn step(&mut self) -> Option<Step> {
        let known = self.fills.iter().enumerate().filter_map(|(at, fill)| Some((at, (*fill)?)));
        let mut seats: Vec<(usize, Fill)> = known.collect();
        seats.sort_by(|(_, one), (_, other)| other.share().total_cmp(&one.share()));
        let emptiest = seats.last()?.1.share();
        let mut full = seats.iter().take_while(|(_, fill)| fill.share() - emptiest > EVEN);
        let (from, guest, to) = full.find_map(|from| self.relief(*from, &seats))?;
        let Guest { id, owner, usage, request } = self.guests.remove(guest);
        self.fills[from] = self.fills[from].map(|fill| fill.without(usage));
        self.fills[to] = self.fills[to].map(|fill| fill.with(usage));
        self.board.leave(from, &request);
        self.board.book(to, &request);
        Some(Step { id, from: owner, to: self.board.seats[to].member.id })
    }

    /// Returns the best step away from a member: the indexes of its seat, of the guest and of the other seat.
    fn relief(&self, (from, full): (usize, Fill), seats: &[(usize, Fill)]) -> Option<(usize, usize, usize)> {
        let owner = self.board.seats[from].member.id;
        let mut best: Option<(f64, usize, usize)> = None;
        for (guest, Guest { usage, request, .. }) in self.guests.iter().enumerate().filter(|(_, g)| g.owner == owner) {
            let left = full.without(*usage).share();
            for (to, fill) in seats {
                let after = left.max(fill.with(*usage).share());
                let evens = left > fill.share() && after < full.share() - WORTH;
                if evens && best.is_none_or(|(least, ..)| after < least) && self.may_go(request, from, *to) {
                    best = Some((after, guest, *to));
                }
            }
        }
        best.map(|(_, guest, to)| (from, guest, to))
    }

    /// Whether an instance can go from one seat to another, and is there no closer to others of its family.
    fn may_go(&self, request: &Request, from: usize, to: usize) -> bool {
        let old = self.board.seats[from].domain;
        let new = self.board.seats[to].domain;
        let siblings = |domain: usize| self.board.domains[domain].siblings(request);
        // The old domain counts the instance itself.
        let is_apart = old == new || siblings(new) < siblings(old);
        is_apart && filter::check(self.board.view, &self.board.seats[to], request).is_ok()
    }
}
