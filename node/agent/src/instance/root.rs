//! Describes the root volume that the agent must create for an instance.

use basalt_model::ClusterState;
use basalt_model::device::Root;
use basalt_model::instance::Instance;
use basalt_pools::layout::new_root_volume;
use basalt_storage::NewVolume;

use crate::instance::plan::Desired;

/// Describes the root volume to create for an instance. `desired` is the instance's desired state on this member. If
/// the new volume replaces an obsolete one, the obsolete volume is kept until the new one is complete.
pub(crate) fn new_volume_spec(view: &ClusterState, instance: &Instance, desired: &Desired, root: &Root) -> NewVolume {
    NewVolume { may_replace: desired.replaces_root_volume, ..new_root_volume(view, instance, desired.epoch, root) }
}

#[cfg(test)]
mod tests {
    use basalt_model::Epoch;
    use basalt_model::instance::Kind;
    use basalt_model::pool::{Pool, PoolKind};
    use basalt_model::testing::{self, map};
    use basalt_pools::layout::{root_disk, root_size_accounting};
    use basalt_storage::Accounting;

    use super::*;

    #[test]
    fn only_qemu_vms_in_dir_pools_get_qcow2_layers() {
        let is_layered = |(kind, format): (PoolKind, &str), guest: Kind, engine: &str| {
            let pool = Pool { kind, config: map(&[("volume.block.type", format)]), ..testing::pool("p") };
            let mut state = ClusterState::default();
            let mut instance = testing::instance("v1");
            state.pools.insert(pool.name.clone(), pool);
            (instance.spec.kind, instance.spec.config) = (guest, map(&[("vm.engine", engine)]));
            instance.spec.devices.insert("root".into(), map(&[("type", "disk"), ("path", "/"), ("pool", "p")]));
            new_root_volume(&state, &instance, Epoch(1), &root_disk(&state, &instance).unwrap()).is_layered
        };
        assert!(is_layered((PoolKind::Dir, "qcow2"), Kind::VirtualMachine, "qemu"));
        assert!(!is_layered((PoolKind::Dir, "raw"), Kind::VirtualMachine, "qemu"));
        assert!(!is_layered((PoolKind::Btrfs, "qcow2"), Kind::VirtualMachine, "qemu"));
        assert!(!is_layered((PoolKind::Dir, "qcow2"), Kind::VirtualMachine, "micro"));
        assert!(!is_layered((PoolKind::Dir, "qcow2"), Kind::Container, "qemu"));
    }

    #[test]
    fn root_volumes_follow_the_defaults_of_their_pool() {
        // `Accounting` says whether snapshots count towards a volume's size, and whether that size is reserved.
        let accounting = |config: &[(&str, &str)]| {
            let mut state = ClusterState::default();
            let pool = Pool { config: map(config), ..testing::pool("p") };
            state.pools.insert(pool.name.clone(), pool.clone());
            root_size_accounting(&state, &pool.name)
        };
        assert_eq!(accounting(&[]), Accounting::default());
        let given = [("volume.zfs.use_refquota", "false"), ("volume.zfs.reserve_space", "true")];
        assert_eq!(accounting(&given), Accounting { counts_snapshots: true, reserves_space: true });
    }
}
