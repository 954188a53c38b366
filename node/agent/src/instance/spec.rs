//! Builds the driver's guest specification from the instance's configuration. Generated values (MAC addresses, ID
//! range) are generated once, and recorded as `volatile.*` before they are used.

mod cloud_init;
mod container;
mod disk_limits;
mod owners;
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

/// Stays the same as long as the disk's history continues; copies and restores get a new value.
const GENERATION: &str = keys::VOLATILE_UUID_GENERATION.name();

/// What a specification is for. This decides what happens if the host cannot provide one of the guest's devices.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// Start of a stopped guest: the start fails.
    Start,
    /// Restart of a running guest: the restart is refused before the guest is stopped.
    Restart(&'a GuestStatus),
    /// Live update of a running guest: the device stays as it is, and all other changes are applied. Not supported for
    /// VMs.
    Change(&'a GuestStatus),
}

impl<'a> Purpose<'a> {
    fn running(self) -> Option<&'a GuestStatus> {
        match self {
            Purpose::Start => None,
            Purpose::Restart(guest) | Purpose::Change(guest) => Some(guest),
        }
    }
}

/// Builds the guest specification for the driver.
pub(crate) async fn build(
    agent: &Arc<Agent>,
    view: &StateView,
    instance: &Instance,
    wanted: &Desired,
    purpose: Purpose<'_>,
) -> Result<GuestSpec, StepError> {
    let ctx = &agent.ctx;
    let mut config = view.expanded_config(&instance.project, &instance.spec);
    let mut volatile_changes = VolatileChanges::new(instance);
    let keeps_running = matches!(purpose, Purpose::Change(_)) && instance.spec.kind == Kind::Container;
    if instance.spec.kind == Kind::Container {
        container::confine(view, instance, &mut config, keeps_running)?;
    }
    let GuestDevices { nics, mut disks, files, proxies, volumes, mut missing } =
        device::build(ctx, view, instance, &mut volatile_changes, keeps_running).await?;
    check_missing_devices(&missing, keeps_running)?;
    let cloud_init_id = identify(view, &config, wanted, purpose, &mut volatile_changes);
    let mut limits = limits(&config, ctx, instance.id)?;
    let own = match instance.spec.kind {
        Kind::Container => KindSettings::Container(
            container::choose(agent, view, &config, &mut volatile_changes, purpose.running()).await?,
        ),
        Kind::VirtualMachine => {
            // For a virtual machine, a count is its number of processors, not a set of host CPUs to run on.
            let count = keys::LIMITS_CPU.of(&config);
            let processors = vm::processors(count.as_ref(), ctx.cpus)?;
            if !matches!(count, Some(Cpu::Set(_))) {
                limits.cpu_set = None;
            }
            let generation_id = volatile_changes.get_or_generate(GENERATION, || Uuid::new_v4().to_string());
            let generation_id = generation_id.parse().map_err(|_| format!("{GENERATION}: is not a UUID"))?;
            KindSettings::Vm(vm::Chosen { processors, vsock_id: vsock_id(view, &mut volatile_changes)?, generation_id })
        }
    };
    record(ctx, wanted, volatile_changes.into_changes()).await?;
    let guest = match own {
        KindSettings::Container(chosen) => {
            let container = container::build(ctx, view, instance, &config, chosen).await?;
            limits.processes = basalt_model::quota::process_limit(view, instance);
            limits.disks =
                disk_limits::by_disk(view, instance, &container.root.path, &disks, disk_limits::can_throttle())?;
            if !container.privileged {
                missing.extend(shift::take_refused(&mut disks));
            }
            let refused = owners::own(ctx, view, instance, container.id_map, volumes).await;
            disks.retain(|disk| refused.iter().all(|(device, _)| *device != disk.device));
            missing.extend(refused);
            check_missing_devices(&missing, keeps_running)?;
            Guest::Container(container)
        }
        KindSettings::Vm(chosen) => {
            let disk = vm_disk(ctx, view, instance).await?;
            check_missing_devices(&owners::own(ctx, view, instance, None, volumes).await, keeps_running)?;
            let keeps_cd = matches!(purpose, Purpose::Start) && resumes_from_memory(view, instance, wanted);
            disks.extend(cloud_init::disks(ctx, view, instance, &config, &cloud_init_id, keeps_cd, &disk.state).await?);
            Guest::Vm(vm::build(view, instance, &config, chosen, disk))
        }
    };
    Ok(GuestSpec {
        id: instance.id,
        epoch: wanted.epoch,
        generation: wanted.configuration,
        start: wanted.run.start,
        hostname: instance.name.to_string(),
        project: instance.project.to_string(),
        architecture: instance.spec.architecture.clone(),
        has_api: keys::has_guest_api(&config),
        limits,
        nics,
        disks,
        device_files: files,
        proxies,
        missing: missing.into_iter().map(|(device, error)| (device, error.to_string())).collect(),
        guest,
    })
}

/// Whether a VM has yet to be received from another member. Nothing can be recorded for it yet.
fn is_incoming(view: &StateView, wanted: &Desired) -> bool {
    let owner = view.instances.get(&wanted.id).and_then(|present| present.placement.owner());
    owner.is_none_or(|(_, epoch)| epoch != wanted.epoch)
}

/// Whether a guest that starts here resumes with its memory state instead of booting.
fn resumes_from_memory(view: &StateView, instance: &Instance, wanted: &Desired) -> bool {
    is_incoming(view, wanted) || instance.spec.saved_memory().is_some() && wanted.run.memory != Memory::Forget
}

/// Returns the instance ID for cloud-init, and updates the volatile keys that change with this start or update.
fn identify(
    view: &StateView,
    config: &Config,
    wanted: &Desired,
    purpose: Purpose<'_>,
    volatile_changes: &mut VolatileChanges<'_>,
) -> String {
    let instance = volatile_changes.instance;
    if is_incoming(view, wanted) {
        return keys::VOLATILE_CLOUD_INIT_INSTANCE_ID.text(&instance.spec.config).unwrap_or_default().to_owned();
    }
    let boots = matches!(purpose, Purpose::Start) && !resumes_from_memory(view, instance, wanted);
    if boots && keys::VOLATILE_LAST_STATE_READY.of(&instance.spec.config) {
        volatile_changes.set(keys::VOLATILE_LAST_STATE_READY.name(), "false".to_owned());
    }
    cloud_init::identify(view, config, volatile_changes)
}

/// Fails with the first missing device's error, unless the running guest keeps its current devices.
fn check_missing_devices(missing: &[(String, StepError)], keeps_running: bool) -> Result<(), StepError> {
    match missing.first() {
        Some((_, error)) if !keeps_running => Err(error.clone()),
        Some(_) | None => Ok(()),
    }
}

/// Values for one kind of guest only.
enum KindSettings {
    Container(container::Chosen),
    Vm(vm::Chosen),
}

/// Returns the vsock(7) address of a virtual machine. It is unique in the cluster, because moves keep it.
fn vsock_id(view: &StateView, volatile_changes: &mut VolatileChanges<'_>) -> Result<u32, StepError> {
    const KEY: &str = keys::VOLATILE_VSOCK_ID.name();
    let me = volatile_changes.instance.id;
    let taken = |id: u32| {
        let text = id.to_string();
        view.instances.values().any(|other| other.id != me && other.spec.config.get(KEY) == Some(&text))
    };
    // IDs below 3 are the host and the loopback; the highest ID means any.
    let free = || std::iter::repeat_with(|| rand::rng().random_range(3..u32::MAX)).find(|id| !taken(*id));
    let id = volatile_changes.get_or_generate(KEY, || free().unwrap_or(3).to_string());
    id.parse().map_err(|_| StepError::Refused(format!("{KEY}: {id:?} is not a number")))
}

/// Disk of a virtual machine, and the directory for the rest of its state.
pub(crate) struct VmDisk {
    disk: PathBuf,
    pub(crate) state: PathBuf,
}

pub(crate) async fn vm_disk(ctx: &Context, view: &StateView, instance: &Instance) -> Result<VmDisk, StepError> {
    let pool = layout::root(view, instance)?.pool;
    match ctx.pools.get(&pool)?.volumes.open(instance.id.into()).await? {
        Some(Attached::Device { disk, state, .. }) => Ok(VmDisk { disk, state }),
        Some(Attached::Directory { .. }) | None => Err("its root disk is missing".into()),
    }
}

/// Gives an instance whose disk was replaced a new generation ID. A VM then detects that its disk was rolled back, and
/// other members detect that their standby copies are obsolete. A rebuild request already includes a new ID.
pub(super) async fn renew_generation_id(ctx: &Context, wanted: &Desired) -> Result<(), StepError> {
    record(ctx, wanted, BTreeMap::from([(GENERATION.to_owned(), Some(Uuid::new_v4().to_string()))])).await
}

/// Records the machine type and the CPU of a virtual machine that was just started, for the scheduler.
pub(super) async fn report_hardware(
    ctx: &Context,
    wanted: &Desired,
    instance: &Instance,
    spec: &GuestSpec,
) -> Result<(), StepError> {
    let Guest::Vm(vm) = &spec.guest else { return Ok(()) };
    let Some(engine) = ctx.drivers.hardware(instance) else { return Ok(()) };
    let version = vm.hardware_version.as_deref();
    let Some(kept) = engine.machine_type(&vm.state, version).await? else { return Ok(()) };
    let cpu = engine.guest_cpu(instance.id);
    let mut set = BTreeMap::from([
        (keys::VOLATILE_VM_DEFINITION.to_string(), Some(keys::vm_definition(&kept, version))),
        (keys::VOLATILE_VM_CPU.to_string(), cpu.map(|cpu| cpu.to_string())),
    ]);
    set.retain(|key, value| instance.spec.config.get(key) != value.as_ref());
    record(ctx, wanted, set).await
}

/// Records whether a VM that is about to be paused can be migrated while paused, for use in migration plans.
pub(super) async fn report_paused_migration(
    ctx: &Context,
    view: &StateView,
    wanted: &Desired,
    instance: &Instance,
) -> Result<(), StepError> {
    if instance.spec.kind != Kind::VirtualMachine || view.feature_level < LEVEL_11 {
        return Ok(());
    }
    let Some(engine) = ctx.drivers.of(instance).and_then(|driver| driver.migratable()) else { return Ok(()) };
    let migrates = engine.check_paused(instance.id).await.is_ok();
    let mut set = BTreeMap::from([(keys::VOLATILE_VM_MIGRATES_PAUSED.to_string(), Some(migrates.to_string()))]);
    set.retain(|key, value| instance.spec.config.get(key) != value.as_ref());
    record(ctx, wanted, set).await
}

/// Records volatile keys with the instance. Call this before their values are used.
pub(super) async fn record(
    ctx: &Context,
    wanted: &Desired,
    set: BTreeMap<String, Option<String>>,
) -> Result<(), StepError> {
    if set.is_empty() {
        return Ok(());
    }
    let command = InstanceCommand::SetVolatile { id: wanted.id, epoch: wanted.epoch, set };
    Ok(ctx.cluster.propose(Command::Instance(command)).await.map(|_| ())?)
}

/// Returns the keys of a family that are set, without their common prefix.
fn family(config: &Config, family: &Family) -> BTreeMap<String, String> {
    let set = family.of(config).filter(|(_, value)| !value.is_empty());
    set.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn sysctls(config: &Config) -> Result<BTreeMap<String, String>, StepError> {
    let all = family(config, &keys::LINUX_SYSCTL);
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
    match all.keys().find(|name| !name.chars().all(plain) || name.contains("..")) {
        None => Ok(all),
        Some(bad) => Err(StepError::Refused(format!("{}: not a valid sysctl name", keys::LINUX_SYSCTL.with(bad)))),
    }
}

fn limits(config: &Config, ctx: &Context, id: InstanceId) -> Result<Limits, StepError> {
    let cpu_set = match keys::LIMITS_CPU.of(config) {
        None => None,
        Some(Cpu::Set(set)) => match set.iter().find(|cpu| **cpu >= ctx.cpus) {
            Some(cpu) => {
                let why = format!("limits.cpu: this host has no CPU {cpu}, only 0-{}", ctx.cpus - 1);
                return Err(StepError::Refused(why));
            }
            None => Some(set),
        },
        Some(Cpu::Count(count)) if count >= ctx.cpus => None,
        Some(Cpu::Count(count)) => Some(spread(id, count, ctx.cpus)),
    };
    let (cpu_share_percent, cpu_quota) = match keys::LIMITS_CPU_ALLOWANCE.of(config) {
        None => (None, None),
        Some(Allowance::Percent(percent)) => (Some(percent), None),
        Some(Allowance::Quota(run, each)) => (None, Some((run, each))),
    };
    Ok(Limits {
        cpu_set,
        cpu_quota,
        cpu_share_percent,
        cpu_priority: keys::LIMITS_CPU_PRIORITY.text(config).and_then(|text| text.parse().ok()),
        disk_priority: keys::LIMITS_DISK_PRIORITY.text(config).and_then(|text| text.parse().ok()),
        memory_soft: keys::LIMITS_MEMORY_ENFORCE.of(config) == "soft",
        no_swap: !keys::LIMITS_MEMORY_SWAP.of(config),
        rlimits: family(config, &keys::LIMITS_KERNEL),
        sysctls: sysctls(config)?,
        memory: keys::LIMITS_MEMORY.of(config).map(|memory| memory.on_host(ctx.memory)),
        processes: keys::LIMITS_PROCESSES.of(config),
        hugepages: keys::LIMITS_HUGEPAGES.iter().filter_map(|key| Some((key.name(), key.of(config)?))).collect(),
        // Set later, because disk limits depend on the host devices behind the disks.
        disks: BTreeMap::new(),
    })
}

/// Returns the CPUs for a count: consecutive ones, starting at a position derived from the instance's ID, so that
/// instances spread.
fn spread(id: InstanceId, count: u32, cpus: u32) -> Vec<u32> {
    let first = id.0.as_u128() as u32 % cpus;
    let mut set: Vec<u32> = (0..count).map(|n| (first + n) % cpus).collect();
    set.sort_unstable();
    set
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_is_a_set_of_that_size() {
        let id = "11111111-1111-4111-8111-1111111111ff".parse().unwrap();
        for count in 1..8 {
            let set = spread(id, count, 8);
            assert_eq!(set.len(), count as usize);
            assert!(set.iter().all(|cpu| *cpu < 8) && set.windows(2).all(|w| w[0] < w[1]));
        }
    }
}
