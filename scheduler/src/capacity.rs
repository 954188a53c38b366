//! The resources that are committed to instances on each member, and those that a batch of placement requests adds.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::keys::member::SCHEDULER_MEMORY_OVERCOMMIT;
use basalt_model::limit::Memory;
use basalt_model::member::{Duty, Health, Member};
use basalt_model::port::{Liveness, Load};
use basalt_model::{ClusterState, PoolName, ProjectName};

use crate::Request;
use crate::ledger::Sums;

/// One member as a candidate for placement, with the resources that are committed on it.
#[derive(Clone)]
pub(crate) struct Candidate<'a> {
    pub(crate) member: &'a Member,
    /// Load from its last heartbeat.
    pub(crate) load: Option<Load>,
    /// Index of its failure domain.
    pub(crate) domain_index: usize,
    /// `scheduler.memory_overcommit` of the member.
    overcommit_percent: u64,
    pub(crate) instance_count: u64,
    /// Sum of `limits.memory` over the instances that set it, in bytes.
    pub(crate) committed_memory: u64,
    /// The part of `committed_memory` that is in huge pages.
    pub(crate) committed_huge_pages: u64,
    /// Number of instances without `limits.memory`.
    pub(crate) unlimited_instances: u64,
    /// Total size of root disks, by pool. Storage volumes reserve nothing: they only reduce the measured free space.
    pub(crate) committed_disk: BTreeMap<PoolName, u64>,
    /// The parts of `committed_memory` and `committed_disk` that were committed in this batch, which the measured load
    /// does not include yet.
    pub(crate) batch_memory: u64,
    pub(crate) batch_disk: BTreeMap<PoolName, u64>,
}

impl Candidate<'_> {
    /// Returns the bytes that a memory limit, which may be a percentage, amounts to on this member.
    pub(crate) fn memory_limit_bytes(&self, limit: Option<Memory>) -> u64 {
        limit.map_or(0, |m| m.bytes_on_host(self.member.announced.memory_bytes))
    }

    /// Returns how much memory may be committed for `bytes` of physical memory on this member.
    pub(crate) fn committable_bytes(&self, bytes: u64) -> u64 {
        u64::try_from(u128::from(bytes) * u128::from(self.overcommit_percent) / 100).unwrap_or(u64::MAX)
    }

    /// Counts one more instance with this memory limit, and returns the limit in bytes.
    fn commit_memory(&mut self, limit: Option<Memory>, in_huge_pages: bool) -> u64 {
        let bytes = self.memory_limit_bytes(limit);
        self.instance_count += 1;
        self.unlimited_instances += u64::from(limit.is_none());
        self.committed_memory = self.committed_memory.saturating_add(bytes);
        if in_huge_pages {
            self.committed_huge_pages = self.committed_huge_pages.saturating_add(bytes);
        }
        bytes
    }
}

/// One failure domain.
#[derive(Clone, Default)]
pub(crate) struct Domain {
    /// Number of members that accept instances.
    pub(crate) accepting_member_count: u64,
    /// Number of instances in the domain, for each family in the requests. A family is the instances of a project whose
    /// names have the same stem, such as `web-1` and `web-2`.
    family_sizes: BTreeMap<ProjectName, BTreeMap<String, u64>>,
}

impl Domain {
    /// Returns the number of instances in this domain that belong to the request's family.
    pub(crate) fn sibling_count(&self, request: &Request) -> u64 {
        self.family_sizes.get(&request.project).and_then(|stems| stems.get(request.name_stem())).copied().unwrap_or(0)
    }

    fn add(&mut self, project: &ProjectName, stem: &str, count: u64) {
        if count > 0 {
            let stems = self.family_sizes.entry(project.clone()).or_default();
            *stems.entry(stem.to_owned()).or_default() += count;
        }
    }

    fn remove(&mut self, project: &ProjectName, stem: &str) {
        if let Some(count) = self.family_sizes.get_mut(project).and_then(|stems| stems.get_mut(stem)) {
            *count = count.saturating_sub(1);
        }
    }
}

/// The capacity of the whole cluster: all members as candidates, in order of ID, and their failure domains.
#[derive(Clone)]
pub(crate) struct ClusterCapacity<'a> {
    pub(crate) view: &'a ClusterState,
    pub(crate) candidates: Vec<Candidate<'a>>,
    pub(crate) domains: Vec<Domain>,
}

impl<'a> ClusterCapacity<'a> {
    /// Sums up the resources that are committed in `view`. Only the families that occur in `requests` are counted.
    /// `liveness` provides the load that each member reported in its last heartbeat.
    pub(crate) fn new(view: &'a ClusterState, liveness: &dyn Liveness, requests: &[Request]) -> Self {
        let families = families(requests);
        Self::from_sums(view, liveness, requests, &Sums::of(view, |project, stem| families.contains(&(project, stem))))
    }

    /// Like [`Self::new`], with the sums of the committed resources of each member already computed.
    pub(crate) fn from_sums(
        view: &'a ClusterState,
        liveness: &dyn Liveness,
        requests: &[Request],
        sums: &Sums,
    ) -> Self {
        let mut capacity = ClusterCapacity { view, candidates: Vec::new(), domains: Vec::new() };
        capacity.add_members(liveness);
        capacity.add_sums(sums, requests);
        capacity
    }

    fn add_members(&mut self, liveness: &dyn Liveness) {
        let mut domain_indexes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in self.view.members.values() {
            let next_index = domain_indexes.len();
            // The default failure domain is stored either as `default` or as the empty string.
            let name = if member.failure_domain.is_empty() { "default" } else { member.failure_domain.as_str() };
            let domain = *domain_indexes.entry(name).or_insert(next_index);
            if domain == self.domains.len() {
                self.domains.push(Domain::default());
            }
            let accepts_instances = member.duty == Duty::Active && member.health == Health::Online;
            self.domains[domain].accepting_member_count += u64::from(accepts_instances);
            self.candidates.push(Candidate {
                member,
                load: liveness.load(member.id),
                domain_index: domain,
                overcommit_percent: SCHEDULER_MEMORY_OVERCOMMIT.of(&member.config),
                instance_count: 0,
                committed_memory: 0,
                committed_huge_pages: 0,
                unlimited_instances: 0,
                committed_disk: BTreeMap::new(),
                batch_memory: 0,
                batch_disk: BTreeMap::new(),
            });
        }
    }

    fn add_sums(&mut self, sums: &Sums, requests: &[Request]) {
        let saturate_to_u64 = |sum: i128| u64::try_from(sum).unwrap_or(u64::MAX);
        let families = families(requests);
        for candidate in &mut self.candidates {
            let Some(member_sums) = sums.committed_on(candidate.member.id) else { continue };
            candidate.instance_count = saturate_to_u64(member_sums.instance_count);
            candidate.committed_memory = saturate_to_u64(member_sums.memory);
            candidate.committed_huge_pages = saturate_to_u64(member_sums.huge_pages);
            candidate.unlimited_instances = saturate_to_u64(member_sums.unlimited_instances);
            candidate.committed_disk =
                member_sums.disk.iter().map(|(pool, size)| (pool.clone(), saturate_to_u64(*size))).collect();
            for (project, stem) in &families {
                self.domains[candidate.domain_index].add(
                    project,
                    stem,
                    saturate_to_u64(member_sums.family_size(project, stem)),
                );
            }
        }
    }

    /// Commits the resources of `request` on a candidate, so that later requests in the batch see them.
    pub(crate) fn allocate(&mut self, candidate_index: usize, request: &Request) {
        let candidate = &mut self.candidates[candidate_index];
        let bytes = candidate.commit_memory(request.memory_limit, request.uses_huge_pages);
        if !request.uses_huge_pages {
            candidate.batch_memory = candidate.batch_memory.saturating_add(bytes);
        }
        if let (Some(pool), Some(size)) = (&request.pool, request.root_disk_bytes) {
            for sums in [&mut candidate.committed_disk, &mut candidate.batch_disk] {
                commit_disk(sums, pool, size);
            }
        }
        self.domains[candidate.domain_index].add(&request.project, request.name_stem(), 1);
    }

    /// Removes the instance of `request` from the count of its family in the member's failure domain. Its resources
    /// stay committed, because the measured load does not show them as free yet.
    pub(crate) fn remove_from_family(&mut self, candidate_index: usize, request: &Request) {
        let domain = self.candidates[candidate_index].domain_index;
        self.domains[domain].remove(&request.project, request.name_stem());
    }
}

/// Returns the families of the requests, each as its project and name stem.
fn families(requests: &[Request]) -> BTreeSet<(&ProjectName, &str)> {
    requests.iter().map(|request| (&request.project, request.name_stem())).collect()
}

fn commit_disk(sums: &mut BTreeMap<PoolName, u64>, pool: &PoolName, size: u64) {
    match sums.get_mut(pool) {
        Some(total) => *total = total.saturating_add(size),
        None => drop(sums.insert(pool.clone(), size)),
    }
}
