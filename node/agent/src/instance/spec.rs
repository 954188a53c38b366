//! Builds the driver's guest specification from the instance's configuration. Generated values (MAC addresses, ID
//! range) are generated once, and recorded as `volatile.*` before they are used.

mod cloud_init;
mod container;
mod disk_limits;
// Shifts the uids and gids of the files in storage volumes.
mod owners;
// Disks with `shift=true`, whose uids and gids the kernel translates.
mod shift;
mod vm;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use basalt_driver::{Guest, GuestSpec, GuestStatus, Limits};
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Config, Instance, Kind, Memory};
use basalt_model::keys::{Family, instance as keys};
use basalt_model::level::LEVEL_11;
use basalt_model::limit::{Allowance, Cpu};
use basalt_model::{Command, InstanceId, StateView};
use basalt_pools::layout;
use basalt_step::StepError;
use basalt_storage::Attached;
use rand::RngExt;
use uuid::Uuid;

use super::plan::Desired;
use crate::device::{self, GuestDevices};
use crate::volatile::VolatileChanges;
use crate::{Agent, Context};

/// Key of the generation ID, a UUID that stays the same until the disk is copied or restored. A VM sees it as its VM
/// generation ID. It is unrelated to the `generation` counter of an object.
const GENERATION_ID_KEY: &str = keys::VOLATILE_UUID_GENERATION.name();

/// What a specification is for. This decides what happens if the host cannot provide one of the guest's devices.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// Start of a stopped guest: the start fails.
    Start,
    /// Restart of a running guest: the restart is refused before the guest is stopped.
    Restart(&'a GuestStatus),
    /// Live update of a running guest: in a container, the device stays as it is, and all other changes are applied.
    /// For a VM, the update fails.
    LiveUpdate(&'a GuestStatus),
}

impl<'a> Purpose<'a> {
    fn running_guest(self) -> Option<&'a GuestStatus> {
        match self {
            Purpose::Start => None,
            Purpose::Restart(guest) | Purpose::LiveUpdate(guest) => Some(guest),
        }
    }
}

/// Builds the guest specification for the driver. `desired` is the state that this member is to give the instance.
pub(crate) async fn build(
    agent: &Arc<Agent>,
    view: &StateView,
    instance: &Instance,
    desired: &Desired,
    purpose: Purpose<'_>,
) -> Result<GuestSpec, StepError> {
    let ctx = &agent.ctx;
    let mut config = view.expanded_config(&instance.project, &instance.spec);
    let mut volatile_changes = VolatileChanges::new(instance);
    // In the live update of a container, forbidden keys and missing devices are left out instead of causing an error.
    let keeps_running = matches!(purpose, Purpose::LiveUpdate(_)) && instance.spec.kind == Kind::Container;
    if instance.spec.kind == Kind::Container {
        container::reject_or_drop_forbidden_keys(view, instance, &mut config, keeps_running)?;
    }
    let GuestDevices { nics, mut disks, device_files, proxies, volumes, mut missing_devices } =
        device::build(ctx, view, instance, &mut volatile_changes, keeps_running).await?;
    check_missing_devices(&missing_devices, keeps_running)?;
    let cloud_init_id =
        update_volatile_keys_and_get_cloud_init_id(view, &config, desired, purpose, &mut volatile_changes);
    let mut limits = build_limits(&config, ctx, instance.id)?;
    let kind_settings = match instance.spec.kind {
        Kind::Container => KindSettings::Container(
            container::choose_id_map(agent, view, &config, &mut volatile_changes, purpose.running_guest()).await?,
        ),
        Kind::VirtualMachine => {
            // If `limits.cpu` is a count, a virtual machine gets that many vCPUs, and is not pinned to host CPUs.
            let cpu_limit = keys::LIMITS_CPU.of(&config);
            let processors = vm::vcpu_count(cpu_limit.as_ref(), ctx.host_cpu_count)?;
            if !matches!(cpu_limit, Some(Cpu::Set(_))) {
                limits.cpu_set = None;
            }
            let generation_id = volatile_changes.get_or_generate(GENERATION_ID_KEY, || Uuid::new_v4().to_string());
            let generation_id = generation_id.parse().map_err(|_| format!("{GENERATION_ID_KEY}: is not a UUID"))?;
            KindSettings::Vm(vm::DerivedSettings {
                vcpu_count: processors,
                vsock_id: get_or_generate_vsock_id(view, &mut volatile_changes)?,
                generation_id,
            })
        }
    };
    record_volatile_keys(ctx, desired, volatile_changes.into_changes()).await?;
    let guest = match kind_settings {
        KindSettings::Container(settings) => {
            let container = container::build(ctx, view, instance, &config, settings).await?;
            limits.processes = basalt_model::quota::process_limit(view, instance);
            limits.disks = disk_limits::by_block_device(
                view,
                instance,
                &container.root.path,
                &disks,
                disk_limits::can_throttle(),
            )?;
            if !container.privileged {
                missing_devices.extend(shift::remove_unshiftable(&mut disks));
            }
            let unshiftable_volumes =
                owners::shift_volumes_for_guest(ctx, view, instance, container.id_map, volumes).await;
            disks.retain(|disk| unshiftable_volumes.iter().all(|(device, _)| *device != disk.device));
            missing_devices.extend(unshiftable_volumes);
            check_missing_devices(&missing_devices, keeps_running)?;
            Guest::Container(container)
        }
        KindSettings::Vm(settings) => {
            let disk = open_vm_disk(ctx, view, instance).await?;
            let no_id_map = None;
            let unshiftable_volumes = owners::shift_volumes_for_guest(ctx, view, instance, no_id_map, volumes).await;
            check_missing_devices(&unshiftable_volumes, keeps_running)?;
            // A VM that resumes from its memory state must find the same cloud-init CD as before.
            let keeps_cd = matches!(purpose, Purpose::Start) && resumes_from_memory(view, instance, desired);
            disks.extend(
                cloud_init::create_cd_disks(
                    ctx,
                    view,
                    instance,
                    &config,
                    &cloud_init_id,
                    keeps_cd,
                    &disk.state_directory,
                )
                .await?,
            );
            Guest::Vm(vm::build(view, instance, &config, settings, disk))
        }
    };
    Ok(GuestSpec {
        id: instance.id,
        epoch: desired.epoch,
        // This generation changes with everything that the guest is built from, including its profiles.
        generation: desired.combined_generation,
        start_number: desired.run_request.start_number,
        hostname: instance.name.to_string(),
        project: instance.project.to_string(),
        architecture: instance.spec.architecture.clone(),
        has_guest_api: keys::has_guest_api(&config),
        limits,
        nics,
        disks,
        device_files,
        proxies,
        missing_devices: missing_devices.into_iter().map(|(device, error)| (device, error.to_string())).collect(),
        kind_settings: guest,
    })
}

/// Whether a VM is still migrating to this member. This member cannot record volatile keys for the VM until it is the
/// owner.
fn is_incoming(view: &StateView, desired: &Desired) -> bool {
    let owner = view.instances.get(&desired.id).and_then(|record| record.placement.owner());
    owner.is_none_or(|(_, epoch)| epoch != desired.epoch)
}

/// Whether a guest that starts here resumes with its memory state instead of booting.
fn resumes_from_memory(view: &StateView, instance: &Instance, desired: &Desired) -> bool {
    is_incoming(view, desired)
        || instance.spec.saved_memory_id().is_some() && desired.run_request.memory_action != Memory::DiscardSaved
}

/// Returns the instance ID for cloud-init, and updates the volatile keys that change with this start or update.
fn update_volatile_keys_and_get_cloud_init_id(
    view: &StateView,
    config: &Config,
    desired: &Desired,
    purpose: Purpose<'_>,
    volatile_changes: &mut VolatileChanges<'_>,
) -> String {
    let instance = volatile_changes.instance;
    if is_incoming(view, desired) {
        return keys::VOLATILE_CLOUD_INIT_INSTANCE_ID.text(&instance.spec.config).unwrap_or_default().to_owned();
    }
    let is_boot = matches!(purpose, Purpose::Start) && !resumes_from_memory(view, instance, desired);
    // The key records that the guest has reported through its API that it is ready.
    if is_boot && keys::VOLATILE_LAST_STATE_READY.of(&instance.spec.config) {
        volatile_changes.set(keys::VOLATILE_LAST_STATE_READY.name(), "false".to_owned());
    }
    cloud_init::get_or_renew_instance_id(view, config, volatile_changes)
}

/// Fails with the first missing device's error, unless the running guest keeps its current devices.
fn check_missing_devices(missing_devices: &[(String, StepError)], keeps_running: bool) -> Result<(), StepError> {
    match missing_devices.first() {
        Some((_, error)) if !keeps_running => Err(error.clone()),
        Some(_) | None => Ok(()),
    }
}

/// Settings that depend on the instance type.
enum KindSettings {
    Container(container::RootAndIdMap),
    Vm(vm::DerivedSettings),
}

/// Returns the vsock(7) address of a virtual machine. It must be unique in the whole cluster, because the VM keeps it
/// when it moves to another member.
fn get_or_generate_vsock_id(view: &StateView, volatile_changes: &mut VolatileChanges<'_>) -> Result<u32, StepError> {
    const KEY: &str = keys::VOLATILE_VSOCK_ID.name();
    let instance_id = volatile_changes.instance.id;
    let is_taken = |id: u32| {
        let text = id.to_string();
        view.instances.values().any(|other| other.id != instance_id && other.spec.config.get(KEY) == Some(&text))
    };
    // IDs below 3 are reserved for the hypervisor, the loopback and the host, and `u32::MAX` is `VMADDR_CID_ANY`.
    let find_free_id = || std::iter::repeat_with(|| rand::rng().random_range(3..u32::MAX)).find(|id| !is_taken(*id));
    let id = volatile_changes.get_or_generate(KEY, || find_free_id().unwrap_or(3).to_string());
    id.parse().map_err(|_| StepError::Refused(format!("{KEY}: {id:?} is not a number")))
}

/// Disk of a virtual machine, and the directory for the rest of its state.
pub(crate) struct VmDisk {
    disk_path: PathBuf,
    pub(crate) state_directory: PathBuf,
}

pub(crate) async fn open_vm_disk(ctx: &Context, view: &StateView, instance: &Instance) -> Result<VmDisk, StepError> {
    let pool = layout::root_disk(view, instance)?.pool;
    match ctx.pools.get(&pool)?.volumes.open(instance.id.into()).await? {
        Some(Attached::Device { disk, state_directory: state, .. }) => {
            Ok(VmDisk { disk_path: disk, state_directory: state })
        }
        Some(Attached::Directory { .. }) | None => Err("its root disk is missing".into()),
    }
}

/// Gives an instance whose disk was replaced a new generation ID. A VM then detects that its disk was rolled back, and
/// other members detect that their standby copies are obsolete. A rebuild does not need this function, because its
/// request already includes a new ID.
pub(super) async fn renew_generation_id(ctx: &Context, desired: &Desired) -> Result<(), StepError> {
    record_volatile_keys(
        ctx,
        desired,
        BTreeMap::from([(GENERATION_ID_KEY.to_owned(), Some(Uuid::new_v4().to_string()))]),
    )
    .await
}

/// Records the machine type and the CPU of a virtual machine that was just started, for the scheduler.
pub(super) async fn report_hardware(
    ctx: &Context,
    desired: &Desired,
    instance: &Instance,
    spec: &GuestSpec,
) -> Result<(), StepError> {
    let Guest::Vm(vm) = &spec.kind_settings else { return Ok(()) };
    let Some(engine) = ctx.drivers.hardware_engine(instance) else { return Ok(()) };
    let version = vm.hardware_version.as_deref();
    let Some(machine_type_name) = engine.machine_type(&vm.state_directory, version).await? else { return Ok(()) };
    let cpu = engine.guest_cpu(instance.id);
    let mut changes = BTreeMap::from([
        (keys::VOLATILE_VM_DEFINITION.to_string(), Some(keys::vm_definition(&machine_type_name, version))),
        (keys::VOLATILE_VM_CPU.to_string(), cpu.map(|cpu| cpu.to_string())),
    ]);
    changes.retain(|key, value| instance.spec.config.get(key) != value.as_ref());
    record_volatile_keys(ctx, desired, changes).await
}

/// Records whether a VM that is about to be paused can be migrated while paused, for use in migration plans.
pub(super) async fn report_migratable_while_paused(
    ctx: &Context,
    view: &StateView,
    desired: &Desired,
    instance: &Instance,
) -> Result<(), StepError> {
    if instance.spec.kind != Kind::VirtualMachine || view.feature_level < LEVEL_11 {
        return Ok(());
    }
    let Some(engine) = ctx.drivers.for_instance(instance).and_then(|driver| driver.migratable()) else { return Ok(()) };
    let can_migrate = engine.check_paused(instance.id).await.is_ok();
    let mut changes = BTreeMap::from([(keys::VOLATILE_VM_MIGRATES_PAUSED.to_string(), Some(can_migrate.to_string()))]);
    changes.retain(|key, value| instance.spec.config.get(key) != value.as_ref());
    record_volatile_keys(ctx, desired, changes).await
}

/// Records volatile keys with the instance. Call this before their values are used.
pub(super) async fn record_volatile_keys(
    ctx: &Context,
    desired: &Desired,
    changes: BTreeMap<String, Option<String>>,
) -> Result<(), StepError> {
    if changes.is_empty() {
        return Ok(());
    }
    let command = InstanceCommand::SetVolatile { id: desired.id, epoch: desired.epoch, changes };
    Ok(ctx.cluster.propose(Command::Instance(command)).await.map(|_| ())?)
}

/// Returns the keys that are set in a family such as `linux.sysctl.*`, without their common prefix, and their values.
fn values_in_family(config: &Config, family: &Family) -> BTreeMap<String, String> {
    let entries = family.of(config).filter(|(_, value)| !value.is_empty());
    entries.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn sysctls(config: &Config) -> Result<BTreeMap<String, String>, StepError> {
    let settings = values_in_family(config, &keys::LINUX_SYSCTL);
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
    match settings.keys().find(|name| !name.chars().all(is_allowed_char) || name.contains("..")) {
        None => Ok(settings),
        Some(invalid_name) => {
            Err(StepError::Refused(format!("{}: not a valid sysctl name", keys::LINUX_SYSCTL.key_for(invalid_name))))
        }
    }
}

fn build_limits(config: &Config, ctx: &Context, id: InstanceId) -> Result<Limits, StepError> {
    let cpu_set = match keys::LIMITS_CPU.of(config) {
        None => None,
        Some(Cpu::Set(set)) => match set.iter().find(|cpu| **cpu >= ctx.host_cpu_count) {
            Some(cpu) => {
                let reason = format!("limits.cpu: this host has no CPU {cpu}, only 0-{}", ctx.host_cpu_count - 1);
                return Err(StepError::Refused(reason));
            }
            None => Some(set),
        },
        Some(Cpu::Count(count)) if count >= ctx.host_cpu_count => None,
        Some(Cpu::Count(count)) => Some(pick_cpus(id, count, ctx.host_cpu_count)),
    };
    let (cpu_share_percent, cpu_quota) = match keys::LIMITS_CPU_ALLOWANCE.of(config) {
        None => (None, None),
        Some(Allowance::Percent(percent)) => (Some(percent), None),
        Some(Allowance::Quota(quota, period)) => (None, Some((quota, period))),
    };
    Ok(Limits {
        cpu_set,
        cpu_quota,
        cpu_share_percent,
        cpu_priority: keys::LIMITS_CPU_PRIORITY.text(config).and_then(|text| text.parse().ok()),
        disk_priority: keys::LIMITS_DISK_PRIORITY.text(config).and_then(|text| text.parse().ok()),
        is_memory_limit_soft: keys::LIMITS_MEMORY_ENFORCE.of(config) == "soft",
        no_swap: !keys::LIMITS_MEMORY_SWAP.of(config),
        rlimits: values_in_family(config, &keys::LIMITS_KERNEL),
        sysctls: sysctls(config)?,
        memory_bytes: keys::LIMITS_MEMORY.of(config).map(|memory| memory.bytes_on_host(ctx.host_memory_bytes)),
        processes: keys::LIMITS_PROCESSES.of(config),
        hugepages: keys::LIMITS_HUGEPAGES.iter().filter_map(|key| Some((key.name(), key.of(config)?))).collect(),
        // Set later, because disk limits depend on the host devices behind the disks.
        disks: BTreeMap::new(),
    })
}

/// Returns `count` consecutive host CPUs. The first one is derived from the instance's ID, so that instances are spread
/// over the host's CPUs.
fn pick_cpus(id: InstanceId, count: u32, host_cpu_count: u32) -> Vec<u32> {
    let first_cpu = id.0.as_u128() as u32 % host_cpu_count;
    let mut cpus: Vec<u32> = (0..count).map(|n| (first_cpu + n) % host_cpu_count).collect();
    cpus.sort_unstable();
    cpus
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_a_set_of_that_size() {
        let id = "11111111-1111-4111-8111-1111111111ff".parse().unwrap();
        for count in 1..8 {
            let set = pick_cpus(id, count, 8);
            assert_eq!(set.len(), count as usize);
            assert!(set.iter().all(|cpu| *cpu < 8) && set.windows(2).all(|w| w[0] < w[1]));
        }
    }
}
