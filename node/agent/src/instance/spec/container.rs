//! The container parts of a guest's specification: its root file system and its ID map.
//!
//! If the file system has id-mapped mounts, the files on disk have the guest's uids and gids. Otherwise they have those
//! of the container's range, the host ids to which its ids are mapped. If that range changes, the files are shifted at
//! the next start.
//!
//! Whatever the configuration says, a running guest keeps its range, stays privileged or unprivileged, and its files
//! keep their uids and gids.

use std::collections::BTreeMap;

use basalt_driver::{Container, GuestStatus, IdMap, LowLevelSettings, RootFs, Syscalls};
use basalt_model::instance::{Config, Instance};
use basalt_model::keys::instance as keys;
use basalt_model::pool::Pool;
use basalt_model::{StateView, quota, restriction};
use basalt_pools::layout;
use basalt_runtime::fs;
use basalt_step::StepError;
use basalt_storage::{Root, shift};

use crate::instance::id_map::{self, IdMapOptions};
use crate::volatile::VolatileChanges;
use crate::{Agent, Context};

/// Seccomp rules against the four ioctls that create a Btrfs subvolume or snapshot. The ioctls fail with `ENOTTY` (25),
/// as on other file systems, so programs fall back to making a directory. Each rule compares only the lower 16 bits of
/// argument 1, the request number. An exact comparison could be bypassed, because the kernel ignores the upper 32 bits.
const DENY_SUBVOLUME_RULES: &str = "\
ioctl errno 25 [1,0x9401,SCMP_CMP_MASKED_EQ,0xffff]
ioctl errno 25 [1,0x940e,SCMP_CMP_MASKED_EQ,0xffff]
ioctl errno 25 [1,0x9417,SCMP_CMP_MASKED_EQ,0xffff]
ioctl errno 25 [1,0x9418,SCMP_CMP_MASKED_EQ,0xffff]
";

/// The root file system and ID map chosen for a container.
pub(super) struct RootAndIdMap {
    root: Root,
    /// `None` for a privileged container.
    id_map: Option<IdMap>,
    is_running: bool,
}

/// Chooses the container's ID map, and adds it to `volatile_changes`: the `volatile.*` keys that the caller must record
/// in the replicated state before it uses the map. `running_guest` is the container's status, if it runs.
pub(super) async fn choose_id_map(
    agent: &Agent,
    view: &StateView,
    config: &Config,
    volatile_changes: &mut VolatileChanges<'_>,
    running_guest: Option<&GuestStatus>,
) -> Result<RootAndIdMap, StepError> {
    let ctx = &agent.ctx;
    let instance = volatile_changes.instance;
    let pool = layout::root_disk(view, instance)?.pool;
    let root = ctx.pools.get(&pool)?.volumes.open(instance.id.into()).await?.ok_or("its root volume is missing")?;
    let root = root.root().ok_or("its root volume contains no file system")?;
    let wants_privilege = keys::SECURITY_PRIVILEGED.of(config);
    let is_running = running_guest.is_some();
    let has_privilege = running_guest.and_then(is_privileged);
    if !root.supports_idmap_mounts
        && has_privilege.is_some_and(|is_privileged_now| is_privileged_now != wants_privilege)
    {
        check_may_change_owners(config)?;
    }
    // A running guest stays privileged or unprivileged until it stops, and keeps the devices that depend on that mode.
    if has_privilege.unwrap_or(wants_privilege) {
        return Ok(RootAndIdMap { root, id_map: None, is_running });
    }
    if keys::RAW_IDMAP.of(config).is_some() && !root.supports_idmap_mounts {
        let reason = format!("{}: the file system of pool {pool} has no id-mapped mounts here", keys::RAW_IDMAP);
        return Err(StepError::Refused(reason));
    }
    let shifts_on_disk = !root.supports_idmap_mounts;
    let options = IdMapOptions::from_config(config, shifts_on_disk);
    let mut id_range = agent.id_maps.choose(view, ctx.local_member, instance, &options)?;
    if is_running
        && let Some(recorded_range) =
            id_map::recorded_range(instance).filter(|recorded_range| *recorded_range != id_range)
    {
        id_range = agent.id_maps.keep_running_range(instance.id, recorded_range);
        if !root.supports_idmap_mounts {
            check_may_change_owners(config)?;
        }
    }
    volatile_changes.set(keys::VOLATILE_IDMAP_BASE.name(), id_range.base.to_string());
    volatile_changes.set(keys::VOLATILE_IDMAP_SIZE.name(), id_range.size.to_string());
    Ok(RootAndIdMap { root, id_map: Some(id_range), is_running })
}

/// Refuses to start a container with keys that its project forbids. If it `keeps_running`, the keys are removed from
/// `config` instead, so that other changes still apply and a reboot does not activate the keys.
pub(super) fn reject_or_drop_forbidden_keys(
    view: &StateView,
    instance: &Instance,
    config: &mut Config,
    keeps_running: bool,
) -> Result<(), StepError> {
    for (key, reason) in view.forbidden_container_keys(&instance.project, config) {
        if !keeps_running {
            return Err(StepError::Refused(format!("{key}: {reason}")));
        }
        config.remove(key);
    }
    Ok(())
}

/// Builds the container parts, after shifting the owners of the files in its root if necessary.
pub(super) async fn build(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    config: &Config,
    root_and_id_map: RootAndIdMap,
) -> Result<Container, StepError> {
    let syscalls = syscall_filter(config, forbids_subvolumes(view, instance, config))?;
    let (root, id_map) = shift_root_files(ctx, instance, config, root_and_id_map).await?;
    let mut host_ids = keys::RAW_IDMAP.of(config).unwrap_or_default();
    // A running guest keeps its range, so drop `raw.idmap` entries that overlap it: the kernel would refuse the
    // overlapping map when the guest reboots itself.
    host_ids.retain(|ids| id_map.is_none_or(|range| !id_map::overlaps_host_ids(range, ids)));
    let low_level = LowLevelSettings {
        host_ids,
        syscalls,
        // This key has an effect only on x86_64, as in LXD and Incus.
        denies_compat_syscalls: keys::SECURITY_SYSCALLS_DENY_COMPAT.of(config)
            && instance.spec.architecture == "x86_64",
        raw_apparmor: keys::RAW_APPARMOR.of(config),
        kernel_modules: keys::LINUX_KERNEL_MODULES.of(config).unwrap_or_default(),
    };
    Ok(Container {
        root,
        id_map,
        privileged: id_map.is_none(),
        nesting: keys::SECURITY_NESTING.of(config),
        environment: environment(config),
        low_level,
        raw_lxc: keys::RAW_LXC.of(config),
    })
}

fn environment(config: &Config) -> BTreeMap<String, String> {
    keys::ENVIRONMENT.of(config).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Whether the container must be kept from creating Btrfs subvolumes, with which a tenant could exceed its disk quota:
/// Btrfs puts no limit on a new subvolume, and the agent needs seconds to notice it. Every pool that the project may
/// use is considered, because a volume can be attached later. A container with `security.nesting` is exempt, because
/// nested container engines need subvolumes, and an administrator has to allow nesting.
fn forbids_subvolumes(view: &StateView, instance: &Instance, config: &Config) -> bool {
    let Some(project) = view.projects.get(&instance.project) else { return false };
    let has_quota = |pool: &Pool| quota::has_disk_quota(project, &pool.name) && !quota::hides_pool(project, &pool.name);
    restriction::is_restricted(project)
        && !keys::SECURITY_NESTING.of(config)
        && view.pools.values().any(|pool| pool.kind.has_guest_subvolumes() && has_quota(pool))
}

fn syscall_filter(config: &Config, forbids_subvolumes: bool) -> Result<Syscalls, StepError> {
    let raw_key = keys::RAW_SECCOMP;
    let allow_key = keys::SECURITY_SYSCALLS_ALLOW;
    let deny_key = keys::SECURITY_SYSCALLS_DENY;
    let configured_keys: Vec<&str> = [&raw_key, &allow_key, &deny_key]
        .into_iter()
        .filter(|key| key.of(config).is_some())
        .map(|key| key.name())
        .collect();
    if let [first_key, second_key, ..] = configured_keys[..] {
        return Err(StepError::Refused(format!("{first_key}: conflicts with {second_key}: unset one of them")));
    }
    let imposed_rules = if forbids_subvolumes { DENY_SUBVOLUME_RULES } else { "" };
    Ok(match (raw_key.of(config), allow_key.of(config)) {
        (Some(profile), _) => Syscalls::Profile(profile),
        // In libseccomp, a rule that allows `ioctl` as a whole overrides the rules that deny single requests, so an
        // allow list cannot be combined with `DENY_SUBVOLUME_RULES`.
        (None, Some(_)) if forbids_subvolumes => {
            let reason = "the container could create Btrfs subvolumes beyond its project's quota";
            return Err(StepError::Refused(format!("{allow_key}: {reason}: use {deny_key} instead")));
        }
        (None, Some(rules)) => Syscalls::Allow(rules),
        (None, None) => Syscalls::Deny {
            includes_default_list: keys::SECURITY_SYSCALLS_DENY_DEFAULT.of(config),
            extra_rules: deny_key.of(config).unwrap_or_default() + imposed_rules,
        },
    })
}

/// Changes the ownership of the root's files to match the container's ids, and returns the ids in effect.
async fn shift_root_files(
    ctx: &Context,
    instance: &Instance,
    config: &Config,
    RootAndIdMap { root, id_map: ids, is_running }: RootAndIdMap,
) -> Result<(RootFs, Option<IdMap>), StepError> {
    let path = root.path;
    // With id-mapped mounts, the files must not be shifted. They may nevertheless be, if the file system has gained
    // support for such mounts in an upgrade.
    let desired_shift = if root.supports_idmap_mounts { None } else { ids };
    // `None` if a shift was interrupted, and `Some(None)` if the files are not shifted.
    let shift_on_disk = shift::current_map(&path)
        .await?
        .map(|map| (map.first_host_id != 0).then_some(IdMap { base: map.first_host_id, size: map.id_count }));
    if shift_on_disk == Some(desired_shift) {
        return Ok((RootFs { path, on_disk_id_map: desired_shift }, ids));
    }
    check_may_change_owners(config)?;
    if is_running && let Some(shift_on_disk) = shift_on_disk {
        return Ok((RootFs { path, on_disk_id_map: shift_on_disk }, shift_on_disk));
    }
    let _guard = ctx.pools.volume_lock(instance.id).write().await;
    match desired_shift {
        Some(map) => shift::shift(&path, map.base, map.size).await?,
        None => shift::unshift(&path).await?,
    }
    Ok((RootFs { path, on_disk_id_map: desired_shift }, ids))
}

/// Checks that the next start may change the files' owners on disk. Also checked while the guest runs: a restart must
/// not stop a guest that could not start again.
fn check_may_change_owners(config: &Config) -> Result<(), StepError> {
    if keys::SECURITY_PROTECTION_SHIFT.of(config) {
        Err(StepError::Refused(format!(
            "{}: its files would change ownership on disk",
            keys::SECURITY_PROTECTION_SHIFT
        )))
    } else {
        Ok(())
    }
}

/// Whether a running guest shares the host's user namespace; `None` if the guest has just stopped.
fn is_privileged(guest: &GuestStatus) -> Option<bool> {
    let user_namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/user")).ok();
    let guest_namespace = user_namespace(&guest.pid?.to_string())?;
    Some(user_namespace("self") == Some(guest_namespace))
}
