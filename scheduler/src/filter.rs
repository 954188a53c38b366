//! Determines which members can take a request, and why the others cannot. A request describes what an instance needs
//! in order to be placed. Its target is the member or cluster group that the user has asked for. Resources are
//! committed if they are promised to the instances of a member, whether or not those use them. A batch is a list of
//! requests that are placed one after another, before any of them takes effect.

use basalt_model::instance::{Engine, Kind};
use basalt_model::limit::Cpu;
use basalt_model::member::{Duty, Health, Member};
use basalt_model::pool::PoolStatus;
use basalt_model::port::Load;
use basalt_model::reason::Problem;
use basalt_model::target::PlacementTarget;
use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, GroupName, MemberName, NetworkName, NodeId, PoolName, VolumeName, keys};

use crate::Request;
use crate::capacity::Candidate;
use crate::size::format_bytes;

/// Reason why a member cannot take a request. The checks run from the most obvious to the most specific, and the first
/// failure is the reason. Sizes are in bytes. `has` is what the member has, and `wants` is what the request needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Reason {
    #[error("not the target")]
    NotTarget,
    #[error("it is already there")]
    AlreadyThere,
    #[error("not in cluster group {0}")]
    NotInGroup(GroupName),
    #[error(
        "not in any cluster group that the project may use (an administrator can change restricted.cluster.groups)"
    )]
    NotInGroupsOfProject,
    #[error("offline")]
    Offline,
    /// The member has missed heartbeats. The health controller has not marked it offline yet, but an instance placed
    /// there would have to wait for the member to return.
    #[error("silent for {secs} s")]
    Silent { secs: u64 },
    #[error("evacuated")]
    Evacuated,
    #[error("scheduler.instance=manual: takes only instances that name it as target")]
    ManualPlacementOnly,
    #[error("scheduler.instance=group: takes only instances that name it or one of its groups as target")]
    GroupOnly,
    #[error("architecture is {has}, not {wants}")]
    Architecture { has: String, wants: String },
    #[error("cannot run instances of type {}", .kind.as_str())]
    Kind { kind: Kind },
    #[error("emulates virtual machines, and the running one has KVM")]
    NoKvm,
    #[error("has KVM, and the running VM is emulated")]
    KvmButVmEmulated,
    #[error("cannot take over the running VM: {0}")]
    CpuModel(String),
    #[error("has no nested virtualisation (hardware.nested)")]
    NoNestedVirtualisation,
    #[error("cannot run microVMs, which need KVM (`basalt-vmm probe` reports what is missing): use vm.engine=qemu")]
    NoMicrovmSupport,
    #[error("its QEMU {has} does not support the machine type {wants}")]
    MachineType { has: String, wants: String },
    #[error("storage pool {0} does not exist")]
    NoPool(PoolName),
    #[error("storage pool {0} is not ready: the member has not created it yet")]
    PoolPending(PoolName),
    #[error("storage pool {pool} is not ready: {why}")]
    PoolNotReady { pool: PoolName, why: String },
    #[error("not enough space in storage pool {pool}")]
    Disk { pool: PoolName, free: u64, total: u64, needed: u64 },
    #[error("storage volume {0} does not exist")]
    NoVolume(VolumeName),
    #[error("storage volume {volume} is on member {owner}")]
    VolumeElsewhere { volume: VolumeName, owner: MemberName },
    #[error("has another storage volume {volume} in pool {pool}")]
    VolumeNameTaken { volume: VolumeName, pool: PoolName },
    #[error("cannot take storage volume {volume}: {why}")]
    VolumePool { volume: VolumeName, why: Box<Reason> },
    #[error("network {0} does not exist")]
    NoNetwork(NetworkName),
    #[error("has {has} CPUs, {needed} needed")]
    Cpus { has: u32, needed: u32 },
    #[error("has no CPU {cpu}: it has {has}")]
    NoSuchCpu { cpu: u32, has: u32 },
    #[error("not enough memory")]
    Memory { free: u64, total: u64, needed: u64 },
    #[error("not enough huge pages (vm.nr_hugepages)")]
    HugePages { free: u64, total: u64, needed: u64 },
}

impl Reason {
    /// Returns the problem "`subject`: reason". Unlike the text of the reason itself, it includes the capacity figures.
    pub fn to_problem(&self, subject: &str) -> Problem {
        Problem { capacity_figures: self.capacity_figures(), ..Problem::other(format!("{subject}: {self}")) }
    }

    fn capacity_figures(&self) -> Option<String> {
        match *self {
            Reason::Memory { free, total, needed } | Reason::HugePages { free, total, needed } => {
                Some(format!("{} free of {}, {} needed", format_bytes(free), format_bytes(total), format_bytes(needed)))
            }
            Reason::Disk { free, total, needed, .. } => Some(format!(
                "{} of {} is neither used nor committed, {} needed",
                format_bytes(free),
                format_bytes(total),
                format_bytes(needed)
            )),
            Reason::VolumePool { ref why, .. } => why.capacity_figures(),
            _ => None,
        }
    }

    /// Whether the reason is transient and may be gone in a few seconds: the member has just joined, or has just missed
    /// heartbeats.
    pub fn is_transient(&self) -> bool {
        match self {
            Reason::Silent { .. } | Reason::PoolPending(_) => true,
            Reason::VolumePool { why, .. } => why.is_transient(),
            Reason::NotTarget
            | Reason::AlreadyThere
            | Reason::NotInGroup(_)
            | Reason::NotInGroupsOfProject
            | Reason::Offline
            | Reason::Evacuated
            | Reason::ManualPlacementOnly
            | Reason::GroupOnly
            | Reason::Architecture { .. }
            | Reason::Kind { .. }
            | Reason::NoKvm
            | Reason::KvmButVmEmulated
            | Reason::CpuModel(_)
            | Reason::NoNestedVirtualisation
            | Reason::NoMicrovmSupport
            | Reason::MachineType { .. }
            | Reason::NoPool(_)
            | Reason::PoolNotReady { .. }
            | Reason::Disk { .. }
            | Reason::NoVolume(_)
            | Reason::VolumeElsewhere { .. }
            | Reason::VolumeNameTaken { .. }
            | Reason::NoNetwork(_)
            | Reason::Cpus { .. }
            | Reason::NoSuchCpu { .. }
            | Reason::Memory { .. }
            | Reason::HugePages { .. } => false,
        }
    }
}

/// A member whose last load report is older than this has missed heartbeats, and is not chosen.
pub(crate) const MAX_LOAD_AGE: std::time::Duration = std::time::Duration::from_secs(4);

/// Checks whether the member can take `request`.
pub(crate) fn check(view: &ClusterState, candidate: &Candidate<'_>, request: &Request) -> Result<(), Reason> {
    check_target(candidate.member, request)?;
    if let Some(groups) = &request.allowed_groups
        && groups.is_disjoint(&candidate.member.groups)
    {
        return Err(Reason::NotInGroupsOfProject);
    }
    if let Some(load) = candidate.load.as_ref().filter(|load| load.heartbeat_age > MAX_LOAD_AGE) {
        return Err(Reason::Silent { secs: load.heartbeat_age.as_secs() });
    }
    check_engine(candidate.member, request)?;
    request
        .pool
        .as_ref()
        .map_or(Ok(()), |name| check_pool(view, candidate, name, request.root_disk_bytes.unwrap_or(0)))?;
    check_volumes(view, candidate, request)?;
    if let Some(missing_network) = request.networks.iter().find(|n| !view.networks.contains_key(*n)) {
        return Err(Reason::NoNetwork(missing_network.name.clone()));
    }
    check_cpu(candidate.member, request)?;
    check_huge_pages(candidate, request)?;
    check_memory(candidate, request)
}

fn check_target(member: &Member, request: &Request) -> Result<(), Reason> {
    if request.excluded_member == Some(member.id) {
        return Err(Reason::AlreadyThere);
    }
    match &request.placement_target {
        PlacementTarget::Any => {}
        PlacementTarget::Member(name) if *name == member.name => {}
        PlacementTarget::Member(_) => return Err(Reason::NotTarget),
        PlacementTarget::Group(group) if member.groups.contains(group) => {}
        PlacementTarget::Group(group) => return Err(Reason::NotInGroup(group.clone())),
    }
    match member.health {
        Health::Online => {}
        Health::Offline { .. } => return Err(Reason::Offline),
    }
    match member.duty {
        Duty::Active => {}
        Duty::Evacuated => return Err(Reason::Evacuated),
    }
    // Treat an unknown value as the strictest one: the operator meant to restrict placement on this member.
    match (keys::member::SCHEDULER_INSTANCE.text(&member.config), &request.placement_target) {
        (None | Some("all"), _)
        | (Some(_), PlacementTarget::Member(_))
        | (Some("group"), PlacementTarget::Group(_)) => Ok(()),
        (Some("group"), PlacementTarget::Any) => Err(Reason::GroupOnly),
        (Some(_), PlacementTarget::Any | PlacementTarget::Group(_)) => Err(Reason::ManualPlacementOnly),
    }
}

fn check_engine(member: &Member, request: &Request) -> Result<(), Reason> {
    let member_architecture = &member.announced.architecture;
    if !request.architecture.is_empty() && *member_architecture != request.architecture {
        return Err(Reason::Architecture { has: member_architecture.clone(), wants: request.architecture.clone() });
    }
    if request.is_microvm {
        return member.announced.engine_versions.get(Engine::Vmm.as_str()).map(drop).ok_or(Reason::NoMicrovmSupport);
    }
    let engine_version =
        member.announced.engine_versions.get(request.kind.as_str()).ok_or(Reason::Kind { kind: request.kind })?;
    if !request.may_restart {
        check_vm_can_resume(member, request)?;
    }
    if request.needs_nesting && member.announced.vm_capabilities.is_some_and(|vm_support| !vm_support.supports_nesting)
    {
        return Err(Reason::NoNestedVirtualisation);
    }
    match &request.machine_type {
        Some(machine_type) if needs_newer_qemu(machine_type, engine_version) => {
            Err(Reason::MachineType { has: engine_version.clone(), wants: machine_type.clone() })
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks whether a running VM can continue on the member. If either CPU is unknown, the member itself decides later.
pub(crate) fn check_vm_can_resume(member: &Member, request: &Request) -> Result<(), Reason> {
    match (request.is_emulated, member.announced.emulates_vms) {
        (Some(false), true) => return Err(Reason::NoKvm),
        (Some(true), false) => return Err(Reason::KvmButVmEmulated),
        (Some(_) | None, _) => {}
    }
    let cpus = request.cpu_model.as_ref().zip(member.announced.best_vm_cpu.as_ref());
    cpus.and_then(|(guest_cpu, host_cpu)| guest_cpu.incompatibility_with(host_cpu))
        .map_or(Ok(()), |reason| Err(Reason::CpuModel(reason)))
}

/// Whether a machine type such as `pc-q35-9.1` was introduced after `qemu_version`.
fn needs_newer_qemu(machine_type: &str, qemu_version: &str) -> bool {
    let parse_version = |text: &str| {
        let mut numbers = text.split('.').map(|number| number.parse::<u32>().ok());
        Some((numbers.next()??, numbers.next()??))
    };
    let required_version = machine_type.rsplit_once('-').and_then(|(_, text)| parse_version(text));
    required_version
        .zip(parse_version(qemu_version))
        .is_some_and(|(required_version, installed_version)| required_version > installed_version)
}

fn check_pool(
    view: &ClusterState,
    candidate: &Candidate<'_>,
    name: &PoolName,
    needed_bytes: u64,
) -> Result<(), Reason> {
    let Some(pool) = view.pools.get(name) else { return Err(Reason::NoPool(name.clone())) };
    let total_bytes = match pool.status.get(&candidate.member.id) {
        Some(PoolStatus::Ready { total_bytes }) => *total_bytes,
        Some(PoolStatus::Failed { reason }) => {
            return Err(Reason::PoolNotReady { pool: name.clone(), why: reason.clone() });
        }
        None => return Err(Reason::PoolPending(name.clone())),
    };
    if pool.kind.is_shared() {
        // The space is the same from every member, and a move needs none. The pool refuses new volumes when it is full.
        return Ok(());
    }
    // `batch_disk` is the part of `committed_disk` that this batch of placements has added, which the measured load
    // does not include yet.
    let uncommitted_bytes = total_bytes.saturating_sub(candidate.committed_disk.get(name).copied().unwrap_or(0));
    let measured_free = candidate.load.as_ref().and_then(|load| load.pool_free_bytes.get(name.as_str()));
    let measured_free =
        measured_free.map(|free_bytes| free_bytes.saturating_sub(candidate.batch_disk.get(name).copied().unwrap_or(0)));
    let free_bytes = measured_free.map_or(uncommitted_bytes, |measured_free| measured_free.min(uncommitted_bytes));
    if needed_bytes > free_bytes || measured_free == Some(0) {
        Err(Reason::Disk { pool: name.clone(), free: free_bytes, total: total_bytes, needed: needed_bytes })
    } else {
        Ok(())
    }
}

/// Checks that each storage volume of the instance is on the member, or can move there. An instance cannot use a volume
/// of another member.
fn check_volumes(view: &ClusterState, candidate: &Candidate<'_>, request: &Request) -> Result<(), Reason> {
    let member = candidate.member;
    for (pool, name) in &request.volumes {
        let mut matching_volumes = view.volumes_named(pool, &request.project, name);
        if let Some(volume) =
            matching_volumes.find(|volume| request.moving_volumes.contains(&volume.id) && volume.owner != member.id)
        {
            check_volume_can_move(view, candidate, volume)?;
            continue;
        }
        // A volume in a shared pool can change its owner, unless an instance that uses it is on that owner or is moving
        // there.
        let can_change_owner =
            |volume: &&CustomVolume| view.is_shared_pool(pool) && view.instance_pinning_shared_volume(volume).is_none();
        if let Some(volume) = view.volumes_named(pool, &request.project, name).find(can_change_owner) {
            check_volume_can_move(view, candidate, volume)?;
            continue;
        }
        let owners = view.volumes_named(pool, &request.project, name).filter(|volume| volume.is_ready());
        let mut owners: Vec<NodeId> = owners.map(|volume| volume.owner).collect();
        // Several members can have a volume of this name. If the instance's current owner has one, only that counts.
        if let Some(owner) = request.owner.filter(|owner| owners.contains(owner)) {
            owners = vec![owner];
        }
        let Some(first_owner) = owners.first() else { return Err(Reason::NoVolume(name.clone())) };
        if !owners.contains(&member.id) {
            let owner = view.members.get(first_owner).ok_or_else(|| Reason::NoVolume(name.clone()))?;
            return Err(Reason::VolumeElsewhere { volume: name.clone(), owner: owner.name.clone() });
        }
    }
    Ok(())
}

/// Checks that a volume can move to the member. Its space is not checked here: only the volume's owner knows its usage,
/// and the move queries it.
fn check_volume_can_move(view: &ClusterState, candidate: &Candidate<'_>, volume: &CustomVolume) -> Result<(), Reason> {
    if view.has_volume_of_same_name(candidate.member.id, volume) {
        return Err(Reason::VolumeNameTaken { volume: volume.name.clone(), pool: volume.pool.clone() });
    }
    let wrap_reason = |reason| Reason::VolumePool { volume: volume.name.clone(), why: Box::new(reason) };
    let needed_bytes = 0;
    check_pool(view, candidate, &volume.pool, needed_bytes).map_err(wrap_reason)
}

fn check_cpu(member: &Member, request: &Request) -> Result<(), Reason> {
    let cpu_count = member.announced.cpus;
    match &request.cpu_limit {
        None => Ok(()),
        Some(Cpu::Count(needed_cpus)) if *needed_cpus > cpu_count => {
            Err(Reason::Cpus { has: cpu_count, needed: *needed_cpus })
        }
        Some(Cpu::Count(_)) => Ok(()),
        Some(Cpu::Set(set)) => match set.iter().find(|cpu| **cpu >= cpu_count) {
            Some(cpu) => Err(Reason::NoSuchCpu { cpu: *cpu, has: cpu_count }),
            None => Ok(()),
        },
    }
}

/// Huge pages cannot be overcommitted. A member that does not announce its huge pages checks them when the guest
/// starts.
fn check_huge_pages(candidate: &Candidate<'_>, request: &Request) -> Result<(), Reason> {
    if !request.uses_huge_pages {
        return Ok(());
    }
    let Some(vm_capabilities) = candidate.member.announced.vm_capabilities else { return Ok(()) };
    let total_bytes = vm_capabilities.huge_page_bytes;
    let needed_bytes = candidate.memory_limit_bytes(request.memory_limit);
    let free_bytes = total_bytes.saturating_sub(candidate.committed_huge_pages);
    if needed_bytes > free_bytes {
        Err(Reason::HugePages { free: free_bytes, total: total_bytes, needed: needed_bytes })
    } else {
        Ok(())
    }
}

fn check_memory(candidate: &Candidate<'_>, request: &Request) -> Result<(), Reason> {
    let needed_bytes = candidate.memory_limit_bytes(request.memory_limit);
    let total_bytes = candidate.committable_bytes(candidate.member.announced.memory_bytes);
    let uncommitted_bytes = total_bytes.saturating_sub(candidate.committed_memory);
    // The measured free memory includes memory that is committed but not used yet, so the lower of both figures counts.
    // `batch_memory` is the memory that this batch of placements has committed, which the measurement does not show.
    let available_bytes =
        |load: &Load| candidate.committable_bytes(load.memory_available).saturating_sub(candidate.batch_memory);
    // The measurement says nothing about huge pages, because the kernel does not count them as available memory.
    let measured_free = if request.uses_huge_pages { None } else { candidate.load.as_ref().map(available_bytes) };
    let free_bytes = measured_free.map_or(uncommitted_bytes, |measured_free| measured_free.min(uncommitted_bytes));
    if needed_bytes > free_bytes {
        Err(Reason::Memory { free: free_bytes, total: total_bytes, needed: needed_bytes })
    } else {
        Ok(())
    }
}
