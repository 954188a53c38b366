//! The warning about ZFS pools on zfs-fuse, which is unmaintained and stores the disks of VMs as plain files.

use basalt_model::pool::{PoolKind, ZFS_FUSE};
use basalt_model::{ClusterState, PoolName};

/// Returns a warning if the pool is a ZFS pool and some members provide ZFS only through zfs-fuse.
pub fn zfs_fuse_warning(state: &ClusterState, pool: &PoolName, kind: PoolKind) -> Option<String> {
    // Each member announces its storage drivers as a map from the driver's name to its version.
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
    use basalt_model::testing::{member, pool};

    use super::*;

    #[test]
    fn the_warning_names_the_members_with_zfs_fuse() {
        let mut state = ClusterState::default();
        for (number, version) in [(1, "zfs-fuse (started when first used)"), (2, "2.1.11-1")] {
            let mut member = member(NodeId(number), &format!("n{number}"));
            member.announced.storage_drivers.insert("zfs".to_owned(), version.to_owned());
            state.members.insert(member.id, member);
        }
        let name = pool("tank").name;
        let reported = zfs_fuse_warning(&state, &name, PoolKind::Zfs).unwrap();
        assert!(reported.starts_with("pool tank is on zfs-fuse on n1, which"), "{reported}");
        assert_eq!(zfs_fuse_warning(&state, &name, PoolKind::Dir), None);
        state.members.remove(&NodeId(1));
        assert_eq!(zfs_fuse_warning(&state, &name, PoolKind::Zfs), None);
    }
}
