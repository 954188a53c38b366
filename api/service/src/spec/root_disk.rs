//! What users should know of root disks: limits that do not hold everywhere, and pools that should be replaced.

use basalt_model::device::{self, DiskLimits};
use basalt_model::instance::{Kind, Spec};
use basalt_model::pool::{PoolKind, ZFS_FUSE};
use basalt_model::{ClusterState, PoolName, ProjectName, quota};
use basalt_types::Devices;

/// Returns a warning if `given` limits a root disk that its pool cannot limit, unless the device is already `present`.
/// Only the disks of virtual machines have a size in pools of plain directories, and a speed on ZFS. A profile has no `kind`.
pub fn warning(state: &ClusterState, kind: Option<Kind>, given: &Devices, present: &Devices) -> Option<String> {
    let unlimited = |(name, properties)| {
        let device = device::parse(properties).ok()?;
        let root = device.root()?;
        let pool = state.pools.get(&root.pool)?;
        let is_slowed = !DiskLimits::of(properties).is_none();
        let pool_name = &pool.name;
        let size = (pool.kind == PoolKind::Dir && root.size.is_some()).then(|| {
            format!(
                "the size of device {name} does not limit containers: pool {pool_name} consists of plain directories"
            )
        });
        let speed = (pool.kind == PoolKind::Zfs && is_slowed)
            .then(|| format!("the speed of device {name} is not limited for containers: pool {pool_name} is on ZFS"));
        size.or(speed)
    };
    match kind {
        Some(Kind::VirtualMachine) => None,
        Some(Kind::Container) | None => super::changed(given, present).find_map(unlimited),
    }
}

/// Returns the [`warning`] for a new instance whose root disk counts towards a quota, even if that comes from a profile.
pub(super) fn under_quota(state: &ClusterState, project: &ProjectName, spec: &Spec) -> Option<String> {
    if !quota::limits_disks(state.projects.get(project)?, &state.root_pool(project, spec)?) {
        return None;
    }
    warning(state, Some(spec.kind), &state.root_device(project, spec).into_iter().collect(), &Devices::new())
}

/// Returns what users should know of disks in a pool whose members have no ZFS but zfs-fuse.
pub fn on_fuse(state: &ClusterState, pool: &PoolName, kind: PoolKind) -> Option<String> {
    let has_fuse = |drivers: &std::collections::BTreeMap<String, String>| {
        drivers.get(PoolKind::Zfs.as_str()).is_some_and(|version| version.starts_with(ZFS_FUSE))
    };
    let members = state.members.values().filter(|member| has_fuse(&member.announced.storage_drivers));
    let names: Vec<&str> = members.map(|member| member.name.as_str()).collect();
    (kind == PoolKind::Zfs && !names.is_empty()).then(|| {
        format!(
            "pool {pool} is on zfs-fuse on {}, which is unmaintained: disks of virtual machines are plain files there",
            names.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use basalt_model::NodeId;
    use basalt_model::pool::Pool;
    use basalt_model::testing::{map, member, pool};

    use super::*;

    #[test]
    fn only_vms_have_a_speed_on_zfs() {
        let mut state = ClusterState::default();
        let on_zfs = Pool { kind: PoolKind::Zfs, ..pool("tank") };
        state.pools.insert(on_zfs.name.clone(), on_zfs);
        let root = map(&[("type", "disk"), ("path", "/"), ("pool", "tank"), ("size", "1GiB"), ("limits.max", "30MB")]);
        let given = Devices::from([("root".to_owned(), root)]);
        let warned = |kind, present: &Devices| warning(&state, kind, &given, present);
        let reported = warned(Some(Kind::Container), &Devices::new()).unwrap();
        assert!(reported.ends_with("for containers: pool tank is on ZFS"), "{reported}");
        assert!(warned(None, &Devices::new()).is_some(), "a profile is for both");
        assert!(warned(Some(Kind::VirtualMachine), &Devices::new()).is_none());
        assert!(warned(Some(Kind::Container), &given).is_none(), "it was there before");
    }

    #[test]
    fn users_are_shown_of_zfs_fuse() {
        let mut state = ClusterState::default();
        for (number, version) in [(1, "zfs-fuse (started when first used)"), (2, "2.1.11-1")] {
            let mut member = member(NodeId(number), &format!("n{number}"));
            member.announced.storage_drivers.insert("zfs".to_owned(), version.to_owned());
            state.members.insert(member.id, member);
        }
        let name = pool("tank").name;
        let reported = on_fuse(&state, &name, PoolKind::Zfs).unwrap();
        assert!(reported.starts_with("pool tank is on zfs-fuse on n1, which"), "{reported}");
        assert_eq!(on_fuse(&state, &name, PoolKind::Dir), None);
        state.members.remove(&NodeId(1));
        assert_eq!(on_fuse(&state, &name, PoolKind::Zfs), None);
    }
}
