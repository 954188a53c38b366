//! Derives the parameters for creating volumes in a pool from the replicated state, and finds the volumes that an
//! instance uses.

use basalt_model::device::{Root, VolumeDisk};
use basalt_model::instance::{Instance, Kind, Spec};
use basalt_model::keys::pool::{VOLUME_BLOCK_TYPE, VOLUME_ZFS_RESERVE_SPACE, VOLUME_ZFS_USE_REFQUOTA};
use basalt_model::keys::volume::{
    INITIAL_GID, INITIAL_MODE, INITIAL_UID, ZFS_BLOCKSIZE, ZFS_RESERVE_SPACE, ZFS_USE_REFQUOTA,
};
use basalt_model::pool::{Pool, PoolKind};
use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, Epoch, NodeId, PoolName, ProjectName, microvm};
use basalt_step::StepError;
use basalt_storage::{Accounting, Content, InitialPermissions, NewVolume, Store};

/// Returns the root disk of an instance.
pub fn root_disk(view: &ClusterState, instance: &Instance) -> Result<Root, StepError> {
    root_disk_for_spec(view, &instance.project, &instance.spec)
}

/// Returns the root disk of an instance with this spec. A `dir` pool cannot limit the size of a directory, so a
/// container's size is omitted there. The container can then still be created, copied and moved.
pub fn root_disk_for_spec(view: &ClusterState, project: &ProjectName, spec: &Spec) -> Result<Root, StepError> {
    let root = view.root_disk(project, spec).ok_or("the instance has no root disk")?;
    let is_dir_pool = view.pools.get(&root.pool).is_some_and(|pool| pool.kind == PoolKind::Dir);
    let size = if !is_dir_pool || spec.kind == Kind::VirtualMachine { root.size } else { None };
    Ok(Root { size, ..root })
}

/// Returns the parameters for creating an instance's volume on this root disk.
pub fn new_root_volume(view: &ClusterState, instance: &Instance, epoch: Epoch, root: &Root) -> NewVolume {
    let volume = NewVolume::root(instance.id, epoch, instance.spec.kind.into(), root.size);
    let has_layers = |pool: &Pool| match pool.kind {
        PoolKind::Dir => VOLUME_BLOCK_TYPE.of(&pool.config) == "qcow2",
        PoolKind::Zfs | PoolKind::Btrfs => false,
        PoolKind::Ceph | PoolKind::Shared => true,
    };
    let is_layered = view.pools.get(&root.pool).is_some_and(has_layers)
        && instance.spec.kind == Kind::VirtualMachine
        && !microvm::is_microvm(&view.expanded_config(&instance.project, &instance.spec));
    NewVolume { size_accounting: root_size_accounting(view, &root.pool), is_layered, ..volume }
}

/// Returns how a pool accounts for the size of root volumes: whether snapshots count towards the size, and whether
/// the space is reserved. Root volumes use the pool's defaults for storage volumes.
pub fn root_size_accounting(view: &ClusterState, pool: &PoolName) -> Accounting {
    let Some(pool) = view.pools.get(pool) else { return Accounting::default() };
    Accounting {
        counts_snapshots: VOLUME_ZFS_USE_REFQUOTA.of(&pool.config) == Some(false),
        reserves_space: VOLUME_ZFS_RESERVE_SPACE.of(&pool.config) == Some(true),
    }
}

/// Returns the storage volumes that an instance uses on member `node`, each with the name and settings of its disk
/// device. Volumes that are still moving to `node` are included, because a VM in a live migration needs its volumes on
/// the target before the target owns them.
pub fn attached_volumes<'a>(
    state: &'a ClusterState,
    node: NodeId,
    instance: &Instance,
) -> Vec<(String, VolumeDisk, &'a CustomVolume)> {
    // Fast path: most clusters have no storage volumes, and this function is called often.
    if state.volumes.is_empty() {
        return Vec::new();
    }
    let with_volume = |(name, disk): (String, VolumeDisk)| {
        let volume = state.volume_on_or_arriving(node, &instance.project, &disk)?;
        Some((name, disk, volume))
    };
    state.volume_disks(&instance.project, &instance.spec).into_iter().filter_map(with_volume).collect()
}

/// Returns the parameters for creating a storage volume in its pool.
pub fn new_custom_volume(store: &Store, volume: &CustomVolume) -> NewVolume {
    let config = &volume.config;
    let initial_permissions =
        InitialPermissions { uid: INITIAL_UID.of(config), gid: INITIAL_GID.of(config), mode: INITIAL_MODE.of(config) };
    let size = supported_size(store, volume, volume.size());
    let block_size = ZFS_BLOCKSIZE.of(config);
    let new_volume = NewVolume::custom(volume.id, volume.epoch, volume.content, size);
    NewVolume { size_accounting: volume_size_accounting(volume), initial_permissions, block_size, ..new_volume }
}

/// Returns how the pool accounts for the size of a storage volume.
pub fn volume_size_accounting(volume: &CustomVolume) -> Accounting {
    let config = &volume.config;
    Accounting { counts_snapshots: !ZFS_USE_REFQUOTA.of(config), reserves_space: ZFS_RESERVE_SPACE.of(config) }
}

/// Returns `size`, or `None` for a file system volume in a pool that cannot limit its size. Such a volume may still
/// have a size in its configuration if it comes from a backup.
fn supported_size(store: &Store, volume: &CustomVolume, size: Option<u64>) -> Option<u64> {
    if volume.content != Content::Files || store.volumes.can_limit_files() { size } else { None }
}
