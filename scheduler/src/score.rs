//! Ranks the members that can accept an instance. A `Request` describes the instance that is to be placed.

use basalt_model::NodeId;
use basalt_model::instance::Kind;

use crate::capacity::{Candidate, ClusterCapacity};
use crate::{Request, filter};

/// Bytes assumed for an instance without `limits.memory`. Used only to rank members, never to exclude them.
const ASSUMED_MEMORY: u64 = 256 << 20;

/// Rank of a member: the lowest is the best. Fields are compared in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Score {
    /// Whether a running VM would have to be restarted.
    pub needs_restart: bool,
    /// Whether the request prefers another member.
    pub is_not_preferred: bool,
    /// Whether the request is for a virtual machine, which would be emulated.
    pub is_emulated: bool,
    /// The number of siblings in the member's failure domain, times 1000, divided by the number of the domain's members
    /// that accept instances; 0 if there is only one domain. Siblings are instances of one project whose names differ
    /// only in a trailing number, such as `web-1` and `web-2`.
    pub sibling_density: u64,
    /// CPU load in coarse steps, from 0 (low) to 2 (high). The load comes from the member's last heartbeat, and is too
    /// old and too noisy to show small differences. A finer scale would send a whole burst of requests to one member.
    pub load_step: u8,
    /// Committed memory including this request, in millionths of what the member may commit.
    pub committed_memory_ppm: u64,
    pub instance_count: u64,
    /// Breaks ties.
    pub node: NodeId,
}

impl Score {
    pub(crate) fn of(capacity: &ClusterCapacity<'_>, candidate: &Candidate<'_>, request: &Request) -> Score {
        let domain = &capacity.domains[candidate.domain_index];
        let sibling_density = if capacity.domains.len() > 1 {
            domain.sibling_count(request) * 1000 / domain.accepting_member_count.max(1)
        } else {
            0
        };
        // Instances without a memory limit count with `ASSUMED_MEMORY`.
        let unlimited_count = candidate.unlimited_instances + u64::from(request.memory_limit.is_none());
        let committed_bytes = u128::from(candidate.committed_memory)
            + u128::from(candidate.memory_limit_bytes(request.memory_limit))
            + u128::from(unlimited_count) * u128::from(ASSUMED_MEMORY);
        let commit_limit = candidate.committable_bytes(candidate.member.announced.memory_bytes);
        let millionths = committed_bytes * 1_000_000 / u128::from(commit_limit.max(1));
        Score {
            needs_restart: filter::check_vm_can_resume(candidate.member, request).is_err(),
            is_not_preferred: request
                .preferred_member
                .is_some_and(|preferred_member| preferred_member != candidate.member.id),
            is_emulated: request.kind == Kind::VirtualMachine && candidate.member.announced.emulates_vms,
            sibling_density,
            load_step: load_step(candidate),
            committed_memory_ppm: u64::try_from(millionths).unwrap_or(u64::MAX),
            instance_count: candidate.instance_count,
            node: candidate.member.id,
        }
    }

    /// Explains in which way this score is better than the second-best one.
    pub(crate) fn advantage_over(&self, runner_up: &Score) -> &'static str {
        if self.needs_restart != runner_up.needs_restart {
            "the VM can keep running there"
        } else if self.is_not_preferred != runner_up.is_not_preferred {
            "it already has the data"
        } else if self.is_emulated != runner_up.is_emulated {
            "it has KVM"
        } else if self.sibling_density != runner_up.sibling_density {
            "it is separate from instances with similar names"
        } else if self.load_step != runner_up.load_step {
            "its CPUs are less busy"
        } else if self.committed_memory_ppm != runner_up.committed_memory_ppm {
            "it has committed less of its memory"
        } else if self.instance_count != runner_up.instance_count {
            "it has fewer instances"
        } else {
            "it is as good as any"
        }
    }
}

/// Returns the step of a member's one-minute load average per CPU. An unknown load counts as low.
fn load_step(candidate: &Candidate<'_>) -> u8 {
    let Some(load) = &candidate.load else { return 0 };
    let load_per_cpu = load.load1 / f64::from(candidate.member.announced.cpus.max(1));
    match load_per_cpu {
        load_per_cpu if load_per_cpu < 0.75 => 0,
        load_per_cpu if load_per_cpu < 1.5 => 1,
        _ => 2,
    }
}
