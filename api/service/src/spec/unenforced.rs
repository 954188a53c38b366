//! Detects limits that the pool of a container's disk cannot enforce: a root `size` in a `dir` pool, and I/O limits on
//! ZFS.
//!
//! A request that introduces such a limit is refused. A profile may have these limits, because they are enforced for
//! VMs. A container that already has such a limit keeps it, as do its copies and backups, and the limit takes effect
//! when the container moves to a pool that can enforce it.

use basalt_model::device::{self, Device};
use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::disk::{LIMITS_MAX, LIMITS_READ, LIMITS_WRITE, SIZE};
use basalt_model::profile::Profile;
use basalt_model::{ClusterState, PoolName, ProjectName};

use crate::error::Error;

/// A limit that is set on a disk device, and that the device's pool cannot enforce.
#[derive(Debug, PartialEq, Eq)]
struct Limit {
    device: String,
    key: &'static str,
    value: String,
    pool: PoolName,
}

impl Limit {
    /// Returns the path of the request field that sets the limit, for error messages.
    fn field(&self) -> String {
        format!("devices.{}.{}", self.device, self.key)
    }

    fn reason(&self) -> String {
        let pool = &self.pool;
        if self.key == SIZE.name() {
            format!("the dir pool {pool} cannot limit the size of a container: use a ZFS or Btrfs pool")
        } else {
            format!("the ZFS pool {pool} cannot limit the I/O of a container: use a Btrfs or dir pool")
        }
    }
}

fn find_unenforced_limits(state: &ClusterState, project: &ProjectName, spec: &Spec) -> Vec<Limit> {
    if spec.kind != Kind::Container {
        return Vec::new();
    }
    let mut limits = Vec::new();
    for (name, properties) in state.configured_devices(project, spec) {
        let (pool, is_root) = match device::parse(&properties) {
            Ok(Device::Root(root)) => (root.pool, true),
            Ok(Device::Volume(disk)) => (disk.pool, false),
            Ok(_) | Err(_) => continue,
        };
        let has_root_size = is_root && SIZE.of(&properties).is_some_and(|size| size > 0);
        let keys: &[&'static str] = match state.pools.get(&pool).map(|pool| pool.kind) {
            Some(kind) if has_root_size && !kind.enforces_file_system_size() => &[SIZE.name()],
            Some(kind) if !kind.can_limit_container_io() => {
                &[LIMITS_MAX.name(), LIMITS_READ.name(), LIMITS_WRITE.name()]
            }
            Some(_) | None => &[],
        };
        for &key in keys {
            if let Some(value) = properties.get(key) {
                limits.push(Limit { device: name.clone(), key, value: value.clone(), pool: pool.clone() });
            }
        }
    }
    limits
}

fn first_new_limit(old_limits: &[Limit], new_limits: Vec<Limit>) -> Option<Limit> {
    new_limits.into_iter().find(|limit| !old_limits.contains(limit))
}

/// Checks an instance that is new, or that is a change or a copy of `previous_instance`.
///
/// # Errors
/// The instance has an unenforceable limit that `previous_instance` does not have. The error names the limit.
pub(super) fn check(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    previous_instance: Option<&Instance>,
) -> Result<(), Error> {
    let old_limits = previous_instance
        .map(|previous_instance| find_unenforced_limits(state, &previous_instance.project, &previous_instance.spec))
        .unwrap_or_default();
    let Some(limit) = first_new_limit(&old_limits, find_unenforced_limits(state, project, spec)) else { return Ok(()) };
    let Limit { device, key, .. } = &limit;
    let why =
        format!("{}, or unset the key (`--device {device},{key}=` overrides a profile or a source)", limit.reason());
    Err(Error::invalid(limit.field(), why))
}

/// Checks the containers that use a profile, which is about to become `new_profile`. `can_see_project` indicates
/// whether the caller may see the containers of a project.
///
/// # Errors
/// The change would give a container an unenforceable limit. The error names the limit and the first such container.
pub fn check_profile_users(
    state: &ClusterState,
    new_profile: &Profile,
    can_see_project: impl Fn(&ProjectName) -> bool,
) -> Result<(), Error> {
    let mut new_state = state.clone();
    new_state.profiles.insert((new_profile.project.clone(), new_profile.name.clone()), new_profile.clone());
    for instance in state.instances_using_profile(&new_profile.project, &new_profile.name) {
        let old_limits = find_unenforced_limits(state, &instance.project, &instance.spec);
        let new_limits = find_unenforced_limits(&new_state, &instance.project, &instance.spec);
        if let Some(limit) = first_new_limit(&old_limits, new_limits) {
            let container_label = if can_see_project(&instance.project) {
                format!("container {}", instance.name)
            } else {
                "a container".to_owned()
            };
            let why =
                format!("{container_label} uses this profile, and {}, or set the key on the VMs alone", limit.reason());
            return Err(Error::invalid(limit.field(), why));
        }
    }
    Ok(())
}

/// Returns a warning if a copied or restored instance has inherited a limit that its pool cannot enforce.
pub(super) fn warning(state: &ClusterState, project: &ProjectName, spec: &Spec) -> Option<String> {
    let limit = find_unenforced_limits(state, project, spec).into_iter().next()?;
    Some(format!("{} is kept, but not enforced, because {}", limit.field(), limit.reason()))
}
