//! I/O limits of a container. Its disks are host directories, and the kernel applies limits to the block devices behind
//! them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use basalt_driver::Disk;
use basalt_driver::host::block::disks_of;
use basalt_model::device::{self, Device, DiskLimits};
use basalt_model::instance::Instance;
use basalt_model::keys::OptionalKey;
use basalt_model::keys::disk::{LIMITS_MAX, LIMITS_READ, LIMITS_WRITE};
use basalt_model::keys::project::RESTRICTED_DEVICES_DISK_LIMIT;
use basalt_model::{ClusterState, PoolName};
use basalt_runtime::fs;
use basalt_step::StepError;

/// Whether the host has only cgroup v2, which I/O limits require.
pub(super) fn can_throttle() -> bool {
    fs::exists("/sys/fs/cgroup/cgroup.controllers")
}

/// Returns the limits by the major and minor number of each host block device. `root` is the container's root
/// directory, and `disks` are its other disks.
///
/// # Errors
/// A device with limits is not backed by a block device of the host.
pub(super) fn by_block_device(
    view: &ClusterState,
    instance: &Instance,
    root: &Path,
    disks: &[Disk],
    can_throttle: bool,
) -> Result<BTreeMap<(u32, u32), DiskLimits>, StepError> {
    let mut limits_by_device: BTreeMap<_, Vec<DiskLimits>> = BTreeMap::new();
    for (name, device_config) in view.expanded_devices(&instance.project, &instance.spec) {
        let limits = DiskLimits::of(&device_config);
        if limits.is_unlimited() {
            continue;
        }
        let parsed_device = device::parse(&device_config).ok();
        let pool = parsed_device.as_ref().and_then(|device| view.pools.get(pool_of_device(device)?));
        // Skip a limit that the pool cannot enforce. Only configurations stored by earlier releases have such limits.
        if pool.is_some_and(|pool| !pool.kind.can_limit_container_io()) {
            continue;
        }
        // If the host cannot throttle, skip the limits in pools that treat them as optional (Btrfs): earlier releases
        // ignored limits there, and existing containers must still start. A maximum that the project imposes is never
        // ignored.
        let has_project_maximum = view
            .projects
            .get(&instance.project)
            .is_some_and(|project| project.config.contains_key(RESTRICTED_DEVICES_DISK_LIMIT.name()));
        if !can_throttle && !has_project_maximum && pool.is_some_and(|pool| pool.kind.has_optional_io_limits()) {
            continue;
        }
        let is_root = parsed_device.is_some_and(|device| device.root().is_some());
        let directory = match disks.iter().find(|disk| disk.device == name) {
            Some(disk) => disk.source.as_path(),
            None if is_root => root,
            None => continue,
        };
        match disks_of(directory) {
            Ok(block_devices) => block_devices
                .into_iter()
                .for_each(|block_device| limits_by_device.entry(block_device).or_default().push(limits)),
            // The disk's source directory is missing. The engine reports that error when it starts the container.
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => {
                let keys = [LIMITS_MAX, LIMITS_READ, LIMITS_WRITE];
                let key = keys.iter().find(|key| key.of(&device_config).is_some()).map_or("", OptionalKey::name);
                return Err(StepError::Refused(format!("device {name}: {key}: {error}")));
            }
        }
    }
    Ok(limits_by_device.into_iter().map(|(block_device, limits)| (block_device, mean_limits(&limits))).collect())
}

/// Returns the storage pool that a disk lies in.
fn pool_of_device(device: &Device) -> Option<&PoolName> {
    let root_pool = device.root().map(|root| &root.pool);
    root_pool.or_else(|| device.volume().map(|disk| &disk.pool))
}

/// Combines the limits of disks that share a block device by taking their mean, as Incus does. Unset limits are left
/// out of the mean.
fn mean_limits(device_limits: &[DiskLimits]) -> DiskLimits {
    let mean_of = |limit: fn(&DiskLimits) -> Option<u64>| {
        let values: Vec<u64> = device_limits.iter().filter_map(limit).collect();
        values.iter().sum::<u64>().checked_div(values.len() as u64)
    };
    DiskLimits {
        read_bytes: mean_of(|limits| limits.read_bytes),
        read_requests: mean_of(|limits| limits.read_requests),
        written_bytes: mean_of(|limits| limits.written_bytes),
        write_requests: mean_of(|limits| limits.write_requests),
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::pool::{Pool, PoolKind};
    use basalt_model::testing::{self, map};

    use super::*;

    fn limited(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        map(&[&[("type", "disk"), ("limits.read", "30MB")][..], pairs].concat())
    }

    /// An instance with a limited root disk and a limited directory, in a pool of this kind.
    fn state(kind: PoolKind, source: &str) -> (ClusterState, Instance) {
        let mut state = ClusterState::default();
        let mut instance = testing::instance("c1");
        let pool = Pool { kind, ..testing::pool("p") };
        state.pools.insert(pool.name.clone(), pool);
        let root = limited(&[("path", "/"), ("pool", "p")]);
        let data = limited(&[("path", "/data"), ("source", source), ("limits.write", "9iops")]);
        instance.spec.devices = [("disk".to_owned(), root), ("data".to_owned(), data)].into();
        (state, instance)
    }

    #[test]
    fn an_unenforceable_limit_is_refused() {
        let disk = |source: &str| Disk {
            device: "data".into(),
            source: source.into(),
            path: Some("/data".into()),
            ..Disk::default()
        };
        let limits_for = |kind, source: &str| {
            let (state, instance) = state(kind, source);
            let can_throttle = true;
            by_block_device(&state, &instance, Path::new("/proc"), &[disk(source)], can_throttle)
        };
        let refused = |device: &str| {
            let why = "limits.read: its file system (proc) is not on a disk of its own";
            Err(StepError::Refused(format!("device {device}: {why}")))
        };
        assert_eq!(limits_for(PoolKind::Zfs, "/proc"), refused("data"));
        assert_eq!(limits_for(PoolKind::Dir, "/no/such"), refused("disk"));
        assert_eq!(limits_for(PoolKind::Btrfs, "/no/such"), refused("disk"));
        assert_eq!(limits_for(PoolKind::Zfs, "/no/such"), Ok(BTreeMap::new()));
        let (state, instance) = state(PoolKind::Btrfs, "/no/such");
        let can_throttle = false;
        assert_eq!(by_block_device(&state, &instance, Path::new("/proc"), &[], can_throttle), Ok(BTreeMap::new()));
    }

    #[test]
    fn disks_on_one_block_device_share_the_mean_of_their_limits() {
        let limits = |read_bytes, reads| DiskLimits { read_bytes, read_requests: reads, ..DiskLimits::default() };
        assert_eq!(mean_limits(&[limits(Some(10), None), limits(Some(20), Some(7))]), limits(Some(15), Some(7)));
    }
}
