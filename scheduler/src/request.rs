//! The requirements that a member must meet to run an instance. They are read from `Layers`: the instance's own
//! configuration and devices, on top of those of its profiles.

use std::collections::BTreeSet;

use basalt_model::cpu::CpuModel;
use basalt_model::device::{self, Device};
use basalt_model::instance::{Config, DEFAULT_VM_MEMORY, Engine, Instance, Kind};
use basalt_model::keys::{Key, instance};
use basalt_model::limit::{Cpu, Memory};
use basalt_model::target::PlacementTarget;
use basalt_model::volume::CustomVolume;
use basalt_model::{
    ClusterState, GroupName, InstanceName, NetworkKey, NodeId, PoolName, ProjectName, VolumeId, VolumeName, restriction,
};

use crate::layers::{Layers, Profiles};

/// Placement request for one instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub project: ProjectName,
    pub name: InstanceName,
    pub kind: Kind,
    /// Architecture as named by the kernel; empty for any.
    pub architecture: String,
    pub placement_target: PlacementTarget,
    /// The only cluster groups whose members the project may use; `None` for all.
    pub allowed_groups: Option<BTreeSet<GroupName>>,
    /// Pool of the root disk.
    pub pool: Option<PoolName>,
    /// Size of the root disk in bytes, if it is limited.
    pub root_disk_bytes: Option<u64>,
    pub networks: BTreeSet<NetworkKey>,
    /// Storage volumes, each in its pool.
    pub volumes: BTreeSet<(PoolName, VolumeName)>,
    /// The storage volumes that move with the instance.
    pub moving_volumes: BTreeSet<VolumeId>,
    /// `limits.memory`.
    pub memory_limit: Option<Memory>,
    /// Whether the memory is in huge pages.
    pub uses_huge_pages: bool,
    /// Whether a virtual machine needs nested virtualisation.
    pub needs_nesting: bool,
    /// Whether the instance is a microVM.
    pub is_microvm: bool,
    /// `limits.cpu`.
    pub cpu_limit: Option<Cpu>,
    /// QEMU machine type that the virtual machine keeps across restarts.
    pub machine_type: Option<String>,
    /// Whether a VM is emulated rather than run by KVM. Only set for live migration, which needs a target that runs the
    /// VM in the same way.
    pub is_emulated: Option<bool>,
    /// The CPU of a running VM. Also only set for live migration.
    pub cpu_model: Option<CpuModel>,
    /// Whether `is_emulated` and `cpu_model` are only preferences, because the VM is restarted on a target that does not
    /// match.
    pub may_restart: bool,
    /// The current owner of the instance. If that member has a volume of a requested name, volumes of the same name on
    /// other members are ignored.
    pub owner: Option<NodeId>,
    /// The member that is preferred over all others that fit.
    pub preferred_member: Option<NodeId>,
    /// The member that must not be chosen.
    pub excluded_member: Option<NodeId>,
}

impl Request {
    /// Builds the request from an instance and its profiles. Values that do not parse are ignored, because the state
    /// machine refuses them.
    pub fn of(view: &ClusterState, instance: &Instance) -> Request {
        Self::from_layers(view, instance, &Profiles::of(view).layers(instance))
    }

    /// Like [`Request::of`], for a caller that already has the instance's `layers`.
    pub(crate) fn from_layers(view: &ClusterState, instance: &Instance, layers: &Layers<'_>) -> Request {
        let (pool, root_disk_bytes) = layers.root().map_or((None, None), |root| (Some(root.pool.clone()), root.size));
        let devices: Vec<Device> = layers.devices().filter_map(|(_, device)| device::parse(device).ok()).collect();
        let networks = devices.iter().filter_map(|device| device.nic()?.network());
        let volumes = devices.iter().filter_map(Device::volume);
        let engine = instance::VM_ENGINE.read(layers.value(instance::VM_ENGINE.name()));
        Request {
            project: instance.project.clone(),
            name: instance.name.clone(),
            kind: instance.spec.kind,
            architecture: instance.spec.architecture.clone(),
            placement_target: instance.placement_target.clone(),
            allowed_groups: view.projects.get(&instance.project).and_then(restriction::allowed_groups),
            pool,
            root_disk_bytes,
            networks: networks.map(|name| view.resolve_network_name(&instance.project, name)).collect(),
            volumes: volumes.map(|disk| (disk.pool.clone(), disk.volume.clone())).collect(),
            moving_volumes: BTreeSet::new(),
            memory_limit: memory_limit(instance.spec.kind, layers),
            uses_huge_pages: is_enabled_for_vm(instance.spec.kind, layers, &instance::LIMITS_MEMORY_HUGEPAGES),
            needs_nesting: is_enabled_for_vm(instance.spec.kind, layers, &instance::HARDWARE_NESTED),
            is_microvm: instance.spec.kind == Kind::VirtualMachine && engine == Engine::Vmm.as_str(),
            cpu_limit: instance::LIMITS_CPU.read(layers.value(instance::LIMITS_CPU.name())),
            machine_type: machine_type(&instance.spec.config, layers.value(instance::HARDWARE_VERSION.name())),
            is_emulated: None,
            cpu_model: None,
            may_restart: false,
            owner: instance.placement.owner().map(|(owner, _)| owner),
            preferred_member: None,
            excluded_member: None,
        }
    }

    /// Adds the requirements that a target must meet for the guest to keep running.
    pub(crate) fn for_live_migration(self, view: &ClusterState, instance: &Instance, may_restart: bool) -> Request {
        let memory = with_retained_memory(self.memory_limit, instance);
        if self.kind != Kind::VirtualMachine || self.is_microvm {
            return Request { memory_limit: memory, ..self };
        }
        let owner = instance.placement.current_move().map(|instance_move| instance_move.from).or(self.owner);
        let is_emulated = owner.and_then(|owner| view.members.get(&owner)).map(|owner| owner.announced.emulates_vms);
        let cpu_model = CpuModel::from_volatile_key(&instance.spec.config);
        Request { is_emulated, cpu_model, may_restart, memory_limit: memory, ..self }
    }

    /// Adds the storage volumes that the instance takes along.
    pub(crate) fn with_volumes(self, volumes: &[&CustomVolume]) -> Request {
        Request { moving_volumes: volumes.iter().map(|volume| volume.id).collect(), ..self }
    }

    /// Returns the name without its trailing number: `web` for `web-1` and `web2`. Instances with the same stem are
    /// spread over failure domains.
    pub(crate) fn name_stem(&self) -> &str {
        name_stem(&self.name)
    }
}

/// Returns the memory that an instance may use. A virtual machine always has a size.
pub(crate) fn memory_limit(kind: Kind, layers: &Layers<'_>) -> Option<Memory> {
    let default_memory = match kind {
        Kind::Container => None,
        Kind::VirtualMachine => Some(Memory::Bytes(DEFAULT_VM_MEMORY)),
    };
    instance::LIMITS_MEMORY.read(layers.value(instance::LIMITS_MEMORY.name())).or(default_memory)
}

/// Returns the memory that the guest can occupy: a running VM keeps the size it had before its `limit` was lowered.
pub(crate) fn with_retained_memory(limit: Option<Memory>, instance: &Instance) -> Option<Memory> {
    match (limit, instance.pending.retained_resources) {
        (Some(Memory::Bytes(bytes)), Some(retained)) => Some(Memory::Bytes(bytes.max(retained.memory_bytes))),
        (Some(_) | None, _) => limit,
    }
}

/// Whether an instance is a virtual machine for which `key` is true. A container ignores such a key if it inherits the
/// key from a profile.
pub(crate) fn is_enabled_for_vm(kind: Kind, layers: &Layers<'_>, key: &Key<bool>) -> bool {
    kind == Kind::VirtualMachine && key.read(layers.value(key.name()))
}

/// Returns the QEMU machine type to which a VM is pinned. `volatile.vm.definition` holds the machine type, followed by
/// the `hardware.version` under which it was pinned. If `hardware_version` differs from that version, the VM will get
/// new virtual hardware, and the result is `None`.
fn machine_type(config: &Config, hardware_version: Option<&str>) -> Option<String> {
    let stored_definition = instance::VOLATILE_VM_DEFINITION.text(config)?;
    let machine_type = stored_definition.split(' ').next()?;
    (stored_definition == instance::vm_definition(machine_type, hardware_version)).then(|| machine_type.to_owned())
}

pub(crate) fn name_stem(name: &InstanceName) -> &str {
    let stem = name.as_str().trim_end_matches(|c: char| c.is_ascii_digit()).trim_end_matches('-');
    if stem.is_empty() { name.as_str() } else { stem }
}
