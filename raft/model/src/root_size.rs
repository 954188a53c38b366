//! Root disks that may grow but not shrink: those of containers in shared pools, and those in restricted projects with
//! a disk quota.
//!
//! A smaller size would count for the quota at once, but the owner may be unable to shrink the disk. The instance could
//! then store more than its project is charged for.

use crate::instance::{Instance, Kind, Spec};
use crate::keys::disk;
use crate::level::LEVEL_10;
use crate::project::Project;
use crate::rejected::{Outcome, invalid};
use crate::volume::DEFAULT_DISK_SIZE;
use crate::{ClusterState, PoolName, ProjectName, quota, restriction};

impl ClusterState {
    /// Whether the volumes of a project in this pool must not hold more than the sizes that its quota counts.
    pub fn must_enforce_disk_sizes(&self, project: &ProjectName, pool: &PoolName) -> bool {
        let has_quota = |project: &Project| restriction::is_restricted(project) && quota::has_disk_quota(project, pool);
        self.feature_level >= LEVEL_10 && self.projects.get(project).is_some_and(has_quota)
    }

    /// Returns the minimum size of the root disk of an instance in `project`, and the reason for it.
    fn min_root_size(&self, instance: &Instance, project: &ProjectName) -> Option<(u64, &'static str)> {
        if self.feature_level < LEVEL_10 {
            return None;
        }
        let root = self.root_disk(&instance.project, &instance.spec)?;
        let is_container = instance.spec.kind == Kind::Container;
        let size = root.size.filter(|size| *size > 0);
        let pool = self.pools.get(&root.pool)?;
        if is_container && self.is_shared_pool(&root.pool) {
            return Some((size.unwrap_or(DEFAULT_DISK_SIZE), "is on shared storage"));
        }
        let counts_for_quota = (!is_container || pool.kind.enforces_file_system_size())
            && self.must_enforce_disk_sizes(project, &root.pool);
        if !counts_for_quota {
            return None;
        }
        Some((size?, "counts for the quota of a restricted project"))
    }

    fn is_root_smaller_than(&self, project: &ProjectName, spec: &Spec, min_size: u64) -> bool {
        self.root_disk(project, spec).and_then(|root| root.size).is_some_and(|size| (1..min_size).contains(&size))
    }

    /// Refuses to shrink the root disk of an instance. Its new size follows from `project`, `spec` and the profiles in
    /// `new_state`.
    pub(crate) fn check_root_not_shrunk(
        &self,
        instance: &Instance,
        new_state: &Self,
        project: &ProjectName,
        spec: &Spec,
    ) -> Outcome {
        match self.min_root_size(instance, project) {
            Some((min_size, why)) if new_state.is_root_smaller_than(project, spec, min_size) => Err(invalid(
                "devices",
                format!("the root disk of {} {why}, and cannot shrink: copy it with a smaller size", instance.name),
            )),
            _ => Ok(()),
        }
    }

    /// Adjusts the `spec` that an instance gets from a restore or refresh. If `spec` would shrink a root disk that must
    /// not shrink, the current size is set in the instance's own root device, which overrides that of a profile.
    pub fn with_root_size_kept(&self, instance: &Instance, mut spec: Spec) -> Spec {
        let Some((min_size, _)) = self.min_root_size(instance, &instance.project) else { return spec };
        if self.is_root_smaller_than(&instance.project, &spec, min_size)
            && let Some((name, mut root)) = self.root_device(&instance.project, &spec)
        {
            let size = if min_size % (1 << 20) == 0 { format!("{}MiB", min_size >> 20) } else { min_size.to_string() };
            root.insert(disk::SIZE.to_string(), size);
            spec.devices.insert(name, root);
        }
        spec
    }
}
