//! Resources that each member has already promised, and those that a batch of requests adds.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::keys::member::SCHEDULER_MEMORY_OVERCOMMIT;
use basalt_model::limit::Memory;
use basalt_model::member::{Duty, Health, Member};
use basalt_model::port::{Liveness, Load};
use basalt_model::{ClusterState, PoolName, ProjectName};

use crate::Request;
use crate::ledger::Sums;

/// One member, and the resources that it has promised.
#[derive(Clone)]
pub(crate) struct Seat<'a> {
    pub(crate) member: &'a Member,
    /// Load from its last heartbeat.
    pub(crate) load: Option<Load>,
    /// Index of its failure domain.
    pub(crate) domain: usize,
    /// `scheduler.memory_overcommit` of the member.
    overcommit_percent: u64,
    pub(crate) instances: u64,
    /// Sum of `limits.memory` over the instances that set it, in bytes.
    pub(crate) memory: u64,
    /// The part of that which is in huge pages.
    pub(crate) huge_pages: u64,
    /// Number of instances without `limits.memory`.
    pub(crate) unlimited: u64,
    /// Total size of root disks, by pool. Storage volumes reserve nothing: what they hold is not free.
    pub(crate) disk: BTreeMap<PoolName, u64>,
    /// Parts of `memory` and `disk` that were promised in this batch: live figures do not include them yet.
    pub(crate) fresh_memory: u64,
    pub(crate) fresh_disk: BTreeMap<PoolName, u64>,
}

impl Seat<'_> {
    /// Returns the request's memory in bytes, if it were placed on this member.
    pub(crate) fn memory_of(&self, wanted: Option<Memory>) -> u64 {
        wanted.map_or(0, |m| m.on_host(self.member.announced.memory))
    }

    /// Returns how much memory may be promised where a member has `bytes`.
    pub(crate) fn overcommitted(&self, bytes: u64) -> u64 {
        u64::try_from(u128::from(bytes) * u128::from(self.overcommit_percent) / 100).unwrap_or(u64::MAX)
    }

    fn promise(&mut self, wanted: Option<Memory>, in_huge_pages: bool) -> u64 {
        let bytes = self.memory_of(wanted);
        self.instances += 1;
        self.unlimited += u64::from(wanted.is_none());
        self.memory = self.memory.saturating_add(bytes);
        if in_huge_pages {
            self.huge_pages = self.huge_pages.saturating_add(bytes);
        }
        bytes
    }
}

/// One failure domain.
#[derive(Clone, Default)]
pub(crate) struct Domain {
    /// Number of members that accept instances.
    pub(crate) open: u64,
    /// Number of instances in the domain, for each family in the requests.
    families: BTreeMap<ProjectName, BTreeMap<String, u64>>,
}

impl Domain {
    pub(crate) fn siblings(&self, request: &Request) -> u64 {
        self.families.get(&request.project).and_then(|stems| stems.get(request.stem())).copied().unwrap_or(0)
    }

    fn add(&mut self, project: &ProjectName, stem: &str, count: u64) {
        if count > 0 {
            let stems = self.families.entry(project.clone()).or_default();
            *stems.entry(stem.to_owned()).or_default() += count;
        }
    }

    fn remove(&mut self, project: &ProjectName, stem: &str) {
        if let Some(count) = self.families.get_mut(project).and_then(|stems| stems.get_mut(stem)) {
            *count = count.saturating_sub(1);
        }
    }
}

/// All members with their sums, in order of id.
#[derive(Clone)]
pub(crate) struct Board<'a> {
    pub(crate) view: &'a ClusterState,
    pub(crate) seats: Vec<Seat<'a>>,
    pub(crate) domains: Vec<Domain>,
}

impl<'a> Board<'a> {
    /// Computes the sums over `view` that `requests` need.
    pub(crate) fn new(view: &'a ClusterState, liveness: &dyn Liveness, requests: &[Request]) -> Self {
        let families = families(requests);
        Self::with(view, liveness, requests, &Sums::of(view, |project, stem| families.contains(&(project, stem))))
    }

    /// Like [`Board::new`], with sums that are known.
    pub(crate) fn with(view: &'a ClusterState, liveness: &dyn Liveness, requests: &[Request], sums: &Sums) -> Self {
        let mut board = Board { view, seats: Vec::new(), domains: Vec::new() };
        board.seat_members(liveness);
        board.enter(sums, requests);
        board
    }

    fn seat_members(&mut self, liveness: &dyn Liveness) {
        let mut names: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.view.members.values() {
            let next = names.len();
            // The default failure domain is stored with its name or without.
            let name = if member.failure_domain.is_empty() { "default" } else { member.failure_domain.as_str() };
            let domain = *names.entry(name).or_insert(next);
            if domain == self.domains.len() {
                self.domains.push(Domain::default());
            }
            let open = member.duty == Duty::Active && member.health == Health::Online;
            self.domains[domain].open += u64::from(open);
            self.seats.push(Seat {
                member,
                load: liveness.load(member.id),
                domain,
                overcommit_percent: SCHEDULER_MEMORY_OVERCOMMIT.of(&member.config),
                instances: 0,
                memory: 0,
                huge_pages: 0,
                unlimited: 0,
                disk: BTreeMap::new(),
                fresh_memory: 0,
                fresh_disk: BTreeMap::new(),
            });
        }
    }

    fn enter(&mut self, sums: &Sums, requests: &[Request]) {
        let narrow = |sum: i128| u64::try_from(sum).unwrap_or(u64::MAX);
        let families = families(requests);
        for seat in &mut self.seats {
            let Some(promised) = sums.on(seat.member.id) else { continue };
            seat.instances = narrow(promised.instances);
            seat.memory = narrow(promised.memory);
            seat.huge_pages = narrow(promised.huge_pages);
            seat.unlimited = narrow(promised.unlimited);
            seat.disk = promised.disk.iter().map(|(pool, size)| (pool.clone(), narrow(*size))).collect();
            for (project, stem) in &families {
                self.domains[seat.domain].add(project, stem, narrow(promised.family(project, stem)));
            }
        }
    }

    /// Books `request` on the member at index `at`, so that later requests in the batch take it into account.
    pub(crate) fn book(&mut self, at: usize, request: &Request) {
        let seat = &mut self.seats[at];
        let bytes = seat.promise(request.memory, request.huge_pages);
        if !request.huge_pages {
            seat.fresh_memory = seat.fresh_memory.saturating_add(bytes);
        }
        if let (Some(pool), Some(size)) = (&request.pool, request.disk) {
            for sums in [&mut seat.disk, &mut seat.fresh_disk] {
                promise_disk(sums, pool, size);
            }
        }
        self.domains[seat.domain].add(&request.project, request.stem(), 1);
    }

    /// Takes the instance of `request` from the family in its domain. What it was promised stays promised: live figures do
    /// not show yet that it is free.
    pub(crate) fn leave(&mut self, at: usize, request: &Request) {
        let domain = self.seats[at].domain;
        self.domains[domain].remove(&request.project, request.stem());
    }
}

fn families(requests: &[Request]) -> BTreeSet<(&ProjectName, &str)> {
    requests.iter().map(|request| (&request.project, request.stem())).collect()
}

fn promise_disk(sums: &mut BTreeMap<PoolName, u64>, pool: &PoolName, size: u64) {
    match sums.get_mut(pool) {
        Some(held) => *held = held.saturating_add(size),
        None => drop(sums.insert(pool.clone(), size)),
    }
}
