//! Resource limits of projects: `limits.*`.
//!
//! **Purpose.** Sums the amounts that the instances of a project declare, and compares the sums with the project's
//! limits. Apply runs these checks after every change that can increase a sum, so concurrent requests cannot exceed a
//! limit together. The functions depend only on the state, and the API uses them to show the same sums.
//!
//! If a project limits a resource, each of its instances must declare an amount, itself or through a profile, and in
//! absolute figures: a percentage of a host or a set of its CPUs cannot be summed. Storage volumes must have a size if
//! the project limits disk space. Limits apply to declared amounts, not to actual usage.
//!
//! From feature level 10, images, saved memory and standby copies count as disk space, so an upgrade can leave a
//! project over its limit. So can the recovery of volumes from the pools, or a failed operation that restores the
//! previous data. Such a project may make every change that does not add to the excess.

// Limits on the number of snapshots and backups.
mod counts;
// Saved memory of virtual machines.
mod memory;
mod processes;
// The memory and CPUs that running virtual machines keep after their limits were lowered.
mod retained;
// Standby copies, images, snapshots and backups.
mod stored;
// Pools that would not enforce `limits.disk`.
mod unenforced;
mod uplink;

use std::cell::LazyCell;
use std::collections::BTreeMap;

use crate::device::Root;
use crate::instance::{Instance, Kind};
use crate::keys::{instance, project};
use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use crate::limit::{self, Cpu, Memory};
use crate::project::Project;
use crate::rejected::{Outcome, invalid};
use crate::volume::{CustomVolume, Origin, Stage};
use crate::{ClusterState, NetworkName, PoolName, ProjectName, Rejected, VolumeId};

pub(crate) use counts::add_count_limits_to_all;
pub use counts::{add_count_limits, missing_count_limits};
pub use memory::max_saved_bytes;
pub(crate) use memory::{config_with_corrected_size as with_memory_size, record_size as record_memory_size};
pub use processes::process_limit;
pub(crate) use retained::{newly_retained, release_retained};
pub use unenforced::allows_pool;

/// Resources that projects can limit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// Backups that can be downloaded as files.
    Backups,
    Containers,
    Cpu,
    /// Bytes of root disks, saved memory, storage volumes and their standby copies in all pools, and of images.
    Disk,
    /// Bytes of root disks, saved memory, storage volumes and their standby copies in one pool.
    DiskIn(PoolName),
    /// Bytes of images.
    Images,
    Instances,
    /// Bytes of memory.
    Memory,
    Networks,
    Processes,
    Snapshots,
    /// Addresses of one address family on an uplink network.
    UplinkIps {
        uplink: NetworkName,
        /// True for IPv4, false for IPv6.
        is_ipv4: bool,
    },
    VirtualMachines,
}

/// Limit (`None` for unlimited) and declared use of a resource in a project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LimitAndUse {
    pub limit: Option<u64>,
    pub used: u64,
}

impl Resource {
    /// Returns the API name. The configuration key is `limits.<name>`, except for pools.
    pub fn api_name(&self) -> String {
        match self {
            Resource::Backups => "backups".into(),
            Resource::Containers => "containers".into(),
            Resource::Cpu => "cpu".into(),
            Resource::Disk => "disk".into(),
            Resource::DiskIn(pool) => format!("disk.{pool}"),
            Resource::Images => "images".into(),
            Resource::Instances => "instances".into(),
            Resource::Memory => "memory".into(),
            Resource::Networks => "networks".into(),
            Resource::Processes => "processes".into(),
            Resource::Snapshots => "snapshots".into(),
            Resource::UplinkIps { uplink, is_ipv4: true } => format!("networks.uplink_ips.ipv4.{uplink}"),
            Resource::UplinkIps { uplink, is_ipv4: false } => format!("networks.uplink_ips.ipv6.{uplink}"),
            Resource::VirtualMachines => "virtual-machines".into(),
        }
    }

    /// Returns the project key that limits the resource.
    pub fn limit_key(&self) -> String {
        match self {
            Resource::DiskIn(pool) => project::LIMITS_DISK_POOL.key_for(pool),
            other => format!("limits.{}", other.api_name()),
        }
    }

    fn of_key(key: &str) -> Option<Self> {
        let ipv4_uplink = project::LIMITS_NETWORKS_UPLINK_IPS_IPV4.wildcard_part(key);
        if let Some(uplink) = ipv4_uplink.or(project::LIMITS_NETWORKS_UPLINK_IPS_IPV6.wildcard_part(key)) {
            return Some(Resource::UplinkIps {
                uplink: NetworkName::new(uplink).ok()?,
                is_ipv4: ipv4_uplink.is_some(),
            });
        }
        Some(match key.strip_prefix("limits.")? {
            "backups" => Resource::Backups,
            "containers" => Resource::Containers,
            "cpu" => Resource::Cpu,
            "disk" => Resource::Disk,
            "images" => Resource::Images,
            "instances" => Resource::Instances,
            "memory" => Resource::Memory,
            "networks" => Resource::Networks,
            "processes" => Resource::Processes,
            "snapshots" => Resource::Snapshots,
            "virtual-machines" => Resource::VirtualMachines,
            other => Resource::DiskIn(PoolName::new(other.strip_prefix("disk.pool.")?).ok()?),
        })
    }

    /// Whether amounts are in bytes.
    fn is_in_bytes(&self) -> bool {
        matches!(self, Resource::Disk | Resource::DiskIn(_) | Resource::Images | Resource::Memory)
    }

    /// Formats a limit and the use that exceeds it in one unit. The limit is rounded down and the use up, so that they
    /// never look equal.
    fn format_limit_and_use(&self, limit: u64, used: u64) -> [String; 2] {
        if !self.is_in_bytes() {
            return [limit, used].map(|amount| amount.to_string());
        }
        let tenths = [(u128::from(limit) * 10) >> 20, (u128::from(used) * 10).div_ceil(1 << 20)];
        tenths.map(|tenths| match tenths % 10 {
            0 => format!("{}MiB", tenths / 10),
            decimal_digit => format!("{}.{decimal_digit}MiB", tenths / 10),
        })
    }

    /// Names the setting with which an instance declares the resource.
    fn declared_by(&self) -> String {
        match self {
            Resource::Disk | Resource::DiskIn(_) => "the size of its root disk".into(),
            Resource::Backups
            | Resource::Containers
            | Resource::Cpu
            | Resource::Images
            | Resource::Instances
            | Resource::Memory
            | Resource::Networks
            | Resource::Processes
            | Resource::Snapshots
            | Resource::UplinkIps { .. }
            | Resource::VirtualMachines => self.limit_key(),
        }
    }
}

/// Amount of a resource that one instance declares.
enum Demand {
    Amount(u64),
    Unset,
    /// Not in absolute figures; the text describes the value.
    Relative(&'static str),
}

fn demand(state: &ClusterState, instance: &Instance, resource: &Resource) -> Demand {
    let config_value = |key: &str| state.config_value(&instance.project, &instance.spec, key);
    let count_if = |is_counted: bool| Demand::Amount(u64::from(is_counted));
    // The process limit does not apply to a virtual machine, which has its own kernel. Below level 9 it does apply,
    // because members of earlier releases count virtual machines too, and all members must decide alike.
    let is_exempt_from_process_limit = instance.spec.kind == Kind::VirtualMachine && state.feature_level >= LEVEL_9;
    match resource {
        Resource::Instances => count_if(true),
        Resource::Containers => count_if(instance.spec.kind == Kind::Container),
        Resource::VirtualMachines => count_if(instance.spec.kind == Kind::VirtualMachine),
        Resource::Backups
        | Resource::Images
        | Resource::Networks
        | Resource::Snapshots
        | Resource::UplinkIps { .. } => Demand::Amount(0),
        Resource::Cpu => match config_value(instance::LIMITS_CPU.name()).map(limit::parse_cpu) {
            Some(Ok(Cpu::Count(count))) => Demand::Amount(u64::from(count)),
            Some(Ok(Cpu::Set(_))) => Demand::Relative("a set of CPUs; it must be a count"),
            Some(Err(_)) | None => Demand::Unset,
        },
        Resource::Memory => match config_value(instance::LIMITS_MEMORY.name()).map(limit::parse_memory) {
            Some(Ok(Memory::Bytes(bytes))) => Demand::Amount(bytes),
            Some(Ok(Memory::Percent(_))) => Demand::Relative("a share of the host; it must be a size"),
            Some(Err(_)) | None => Demand::Unset,
        },
        Resource::Processes if is_exempt_from_process_limit => Demand::Amount(0),
        Resource::Processes => match config_value(instance::LIMITS_PROCESSES.name()).map(str::parse) {
            Some(Ok(count)) => Demand::Amount(count),
            Some(Err(_)) | None => Demand::Unset,
        },
        Resource::Disk => root_disk_demand(state, instance).map_or(Demand::Unset, |(_, size)| size),
        Resource::DiskIn(pool) => match root_disk_demand(state, instance) {
            Some((root_pool, size)) if root_pool == *pool => size,
            Some(_) => Demand::Amount(0),
            None => Demand::Unset,
        },
    }
}

/// Returns the pool of the root disk, and its size together with saved memory and standby copies.
fn root_disk_demand(state: &ClusterState, instance: &Instance) -> Option<(PoolName, Demand)> {
    let Root { pool, size } = state.root_disk(&instance.project, &instance.spec)?;
    // A size of 0 counts as unset, because ZFS takes it to mean no limit. Below level 9 it counts as a size, because
    // members of earlier releases treat it so, and all members must decide alike.
    let size = size.filter(|size| *size > 0 || state.feature_level < LEVEL_9);
    let size = size.map(|size| size.saturating_add(memory::saved_bytes(state, instance)));
    let size = size.map(|size| size.saturating_mul(1 + stored::standby_count(state, instance)));
    Some((pool, size.map_or(Demand::Unset, Demand::Amount)))
}

fn limits(project: &Project) -> BTreeMap<Resource, u64> {
    let parse_limit = |(key, value): (&String, &String)| {
        let resource = Resource::of_key(key)?;
        let amount = if resource.is_in_bytes() { limit::parse_bytes(value).ok()? } else { value.parse().ok()? };
        Some((resource, amount))
    };
    project.config.iter().filter_map(parse_limit).collect()
}

/// Returns the number of networks that the project owns.
fn count_networks(state: &ClusterState, project: &ProjectName) -> u64 {
    state.networks.values().filter(|network| network.project == *project).count() as u64
}

/// Whether a storage volume counts towards a resource of a project. A volume whose creation failed takes no space. A
/// disk that a former owner has kept as a volume after a failover (`Origin::Abandoned`) counts only once a user has
/// adopted it, by editing it (which raises its generation above 1) or by attaching it.
fn counts_towards(state: &ClusterState, volume: &CustomVolume, project: &ProjectName, resource: &Resource) -> bool {
    let is_limited = match resource {
        Resource::Disk => true,
        Resource::DiskIn(pool) => volume.pool == *pool,
        Resource::Backups
        | Resource::Containers
        | Resource::Cpu
        | Resource::Images
        | Resource::Instances
        | Resource::Memory
        | Resource::Networks
        | Resource::Processes
        | Resource::Snapshots
        | Resource::UplinkIps { .. }
        | Resource::VirtualMachines => false,
    };
    let takes_space = matches!(volume.stage, Stage::Pending | Stage::Ready);
    let is_adopted = || {
        state.feature_level >= LEVEL_10 && (volume.generation.0 > 1 || state.instances_using(volume).next().is_some())
    };
    is_limited && volume.project == *project && takes_space && (volume.origin != Origin::Abandoned || is_adopted())
}

/// Returns the storage volumes of a project that count towards a resource.
fn counted_volumes<'a>(
    state: &'a ClusterState,
    project: &'a ProjectName,
    resource: &'a Resource,
) -> impl Iterator<Item = &'a CustomVolume> {
    state.volumes.values().filter(move |volume| counts_towards(state, volume, project, resource))
}

/// Returns the amount that a volume adds to the use of a resource; `None` if it has no size. While a volume moves, only
/// the larger of the copy and its source (its `predecessor`) counts, so that a project at its limit can still move
/// volumes.
fn volume_usage(
    state: &ClusterState,
    volume: &CustomVolume,
    resource: &Resource,
    standby_counts: &BTreeMap<VolumeId, u64>,
) -> Option<u64> {
    let source = stored::predecessor(state, volume);
    let copies = 1 + standby_counts.get(&source.unwrap_or(volume).id).unwrap_or(&0);
    let source = source.filter(|source| counts_towards(state, source, &volume.project, resource));
    Some(volume.size()?.saturating_sub(source.and_then(CustomVolume::size).unwrap_or_default()).saturating_mul(copies))
}

/// Use of one resource in a project.
struct Usage {
    used: u64,
    /// A refusal for each instance or volume that declares no amount, and therefore counts as zero.
    undeclared_refusals: Vec<Rejected>,
}

fn usage(state: &ClusterState, project: &Project, resource: &Resource) -> Usage {
    let name = &project.name;
    let mut used = match resource {
        Resource::Backups => stored::backup_count(state, name),
        Resource::Disk | Resource::Images => stored::image_bytes(state, name),
        Resource::Networks => count_networks(state, name),
        Resource::Snapshots => stored::snapshot_count(state, name),
        Resource::UplinkIps { uplink, is_ipv4: v4 } => uplink::count_addresses(state, name, uplink, *v4),
        Resource::Containers
        | Resource::Cpu
        | Resource::DiskIn(_)
        | Resource::Instances
        | Resource::Memory
        | Resource::Processes
        | Resource::VirtualMachines => 0,
    };
    let mut undeclared = Vec::new();
    for instance in instances(state, name) {
        match demand(state, instance, resource) {
            Demand::Amount(amount) => {
                used = used.saturating_add(amount.max(retained::retained_amount(instance, resource)))
            }
            Demand::Unset => undeclared.push(undeclared_error(project, resource, instance, "does not set it")),
            Demand::Relative(description) => {
                undeclared.push(undeclared_error(project, resource, instance, &format!("sets {description}")))
            }
        }
    }
    let standby_counts = LazyCell::new(|| stored::volume_standby_counts(state, name));
    for volume in counted_volumes(state, name, resource) {
        match volume_usage(state, volume, resource, &standby_counts) {
            Some(amount) => used = used.saturating_add(amount),
            None => {
                let project_name = name.as_str();
                let name = volume.name.as_str();
                let why = format!("project {project_name:?} is limited, so storage volume {name:?} must have a size");
                undeclared.push(invalid(&resource.limit_key(), why));
            }
        }
    }
    Usage { used, undeclared_refusals: undeclared }
}

fn instances<'a>(state: &'a ClusterState, project: &'a ProjectName) -> impl Iterator<Item = &'a Instance> {
    state.instances.values().filter(move |i| i.project == *project)
}

/// Returns the limit and declared use of each resource in a project. Anything that an instance does not declare counts
/// as zero.
pub fn limits_and_use(state: &ClusterState, project: &Project) -> BTreeMap<Resource, LimitAndUse> {
    let limits = limits(project);
    let standard_resources = [
        Resource::Backups,
        Resource::Containers,
        Resource::Cpu,
        Resource::Disk,
        Resource::Images,
        Resource::Instances,
        Resource::Memory,
        Resource::Networks,
        Resource::Processes,
        Resource::Snapshots,
        Resource::VirtualMachines,
    ];
    let mut entries: BTreeMap<Resource, LimitAndUse> =
        standard_resources.into_iter().map(|r| (r, LimitAndUse::default())).collect();
    for (resource, limit) in limits {
        entries.entry(resource).or_default().limit = Some(limit);
    }
    for (resource, entry) in &mut entries {
        entry.used = usage(state, project, resource).used;
    }
    entries
}

/// Returns how much more of a resource a project may use; `None` if it is unlimited.
pub fn remaining(state: &ClusterState, project: &ProjectName, resource: &Resource) -> Option<u64> {
    let project = state.projects.get(project)?;
    Some(limits(project).get(resource)?.saturating_sub(usage(state, project, resource).used))
}

/// Lists the required settings that a new instance lacks: a root disk, and an amount of each resource that its project
/// limits. This lets a refusal name all of them, whereas apply reports only the first.
pub fn missing_settings(state: &ClusterState, instance: &Instance) -> Vec<String> {
    let missing_root = state.root_disk(&instance.project, &instance.spec).is_none().then(|| "a root disk".to_owned());
    let limited_resources = state.projects.get(&instance.project).map(limits).unwrap_or_default().into_keys();
    // Without a root disk, it is not known yet which pool's limit applies.
    let limited_resources =
        limited_resources.filter(|resource| missing_root.is_none() || !matches!(resource, Resource::DiskIn(_)));
    let undeclared_resources =
        limited_resources.filter(|resource| matches!(demand(state, instance, resource), Demand::Unset));
    let mut settings: Vec<String> =
        missing_root.clone().into_iter().chain(undeclared_resources.map(|resource| resource.declared_by())).collect();
    settings.dedup();
    settings
}

/// Whether a project has any limit.
pub fn has_limits(project: &Project) -> bool {
    project.config.keys().any(|key| key.starts_with("limits."))
}

/// Whether a project has a disk quota that covers a pool.
pub fn has_disk_quota(project: &Project, pool: &PoolName) -> bool {
    [Resource::Disk, Resource::DiskIn(pool.clone())]
        .iter()
        .any(|resource| project.config.contains_key(&resource.limit_key()))
}

/// Whether a pool is hidden from a project, by a limit of zero.
pub fn hides_pool(project: &Project, pool: &PoolName) -> bool {
    limits(project).get(&Resource::DiskIn(pool.clone())) == Some(&0)
}

/// Checks a project against its limits, after a change from `old_state` to `state`. Refuses an exceeded limit, an
/// instance that does not declare a limited resource, and a new disk whose size its pool would not enforce.
pub(crate) fn check(old_state: &ClusterState, state: &ClusterState, project: &Project) -> Outcome {
    for (resource, limit) in limits(project) {
        let Usage { used, undeclared_refusals: undeclared } = usage(state, project, &resource);
        if used <= limit && undeclared.is_empty() {
            continue;
        }
        let previous_usage = tolerated_usage(old_state, &project.name, &resource, limit);
        if let Some(refusal) =
            undeclared.into_iter().find(|refusal| !previous_usage.undeclared_refusals.contains(refusal))
        {
            return Err(refusal);
        }
        if used > limit.max(previous_usage.used) {
            let [limit, used] = resource.format_limit_and_use(limit, used);
            let name = project.name.as_str();
            let advice =
                retained::restart_advice(state, project, &resource).unwrap_or_else(|| advice(state, &resource).into());
            let why = format!("project {name:?} is limited to {limit}, and would use {used}{advice}");
            let key = resource.limit_key();
            // The refusal is sent to the member that proposed the command. Below level 11, that member may not know the
            // variant `LimitReached`.
            if state.feature_level < LEVEL_11 {
                return Err(invalid(&key, why));
            }
            return Err(Rejected::LimitReached { key, why });
        }
    }
    processes::check(old_state, state, project)?;
    unenforced::check(old_state, state, project)
}

/// Returns the use that a project may keep regardless of `limit`: its previous use, unless the limit is new or lower.
fn tolerated_usage(old_state: &ClusterState, project: &ProjectName, resource: &Resource, limit: u64) -> Usage {
    let project = old_state.projects.get(project).filter(|project| {
        old_state.feature_level >= LEVEL_10
            && limits(project).get(resource).is_some_and(|old_limit| *old_limit <= limit)
    });
    project.map_or_else(
        || Usage { used: 0, undeclared_refusals: Vec::new() },
        |project| usage(old_state, project, resource),
    )
}

/// Returns the advice that is appended to the message about an exceeded limit.
fn advice(state: &ClusterState, resource: &Resource) -> &'static str {
    match resource {
        _ if state.feature_level < LEVEL_10 => "",
        Resource::Disk => ", counting images, saved memory and standby copies: free some space, or raise the limit",
        Resource::DiskIn(_) => ", counting saved memory and standby copies: free some space, or raise the limit",
        Resource::Backups | Resource::Images | Resource::Snapshots => ": delete some, or raise the limit",
        Resource::UplinkIps { .. } => {
            ", counting routers, forwards, load balancers, external routes and interfaces: remove one, or raise the limit"
        }
        Resource::Containers
        | Resource::Cpu
        | Resource::Instances
        | Resource::Memory
        | Resource::Networks
        | Resource::Processes
        | Resource::VirtualMachines => "",
    }
}

fn undeclared_error(project: &Project, resource: &Resource, instance: &Instance, problem: &str) -> Rejected {
    let setting = resource.declared_by();
    let why = format!(
        "project {:?} is limited, so each instance must set {setting} (or a profile of it): instance {:?} {problem}",
        project.name.as_str(),
        instance.name.as_str(),
    );
    invalid(&resource.limit_key(), why)
}

/// Whether `config` has keys that members of feature level 1 do not enforce.
pub(crate) fn has_keys_enforced_from_level_2(config: &BTreeMap<String, String>) -> bool {
    config.keys().any(|key| key.starts_with("limits.") || key.starts_with("restricted"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The key table and `Resource::of_key` must agree.
    #[test]
    fn keys_and_resources_are_the_same() {
        // The traffic limits have no `Resource`, because traffic is measured instead of being declared by instances.
        let is_declared = |name: &str| name.starts_with("limits.") && !name.starts_with(project::LIMITS_TRAFFIC.name());
        for key in project::TABLE.iter().filter(|k| is_declared(k.name)) {
            let name = key.name.replace('*', "local");
            let resource = Resource::of_key(&name).unwrap_or_else(|| panic!("{name} limits nothing"));
            assert_eq!(resource.limit_key(), name);
        }
        assert_eq!(Resource::of_key("limits.colour"), None);
        assert_eq!(Resource::of_key("limits.disk.pool."), None);
    }

    #[test]
    fn limits_are_rounded_down_and_use_up() {
        assert_eq!(Resource::Disk.format_limit_and_use(150 << 20, 189_925_585), ["150MiB", "181.2MiB"]);
        assert_eq!(Resource::Memory.format_limit_and_use(1_000_000, 1_000_001), ["0.9MiB", "1MiB"]);
        assert_eq!(Resource::Cpu.format_limit_and_use(1, 1 << 20), ["1", "1048576"]);
    }
}
