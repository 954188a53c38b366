//! Enlarges the loop file of an open pool, and changes its mount options. A loop file is a sparse file that holds the
//! pool's file system. Both changes can fail, so they are made before the cluster state is updated.

use std::time::Duration;

use basalt_model::pool::Pool;
use basalt_model::{ClusterState, NodeId, PoolName, keys};
use basalt_storage::Error;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use crate::{PoolState, Pools, config_of};

/// How long to wait for the pool's lock, which is held while the pool is opened or checked.
const LOCK_TIMEOUT: Duration = Duration::from_secs(30);

impl Pools {
    /// Enlarges the loop file of an open pool to `size` bytes.
    ///
    /// # Errors
    /// The pool is not on a loop file, or is larger already.
    pub async fn grow(&self, local_member: NodeId, name: &PoolName, size: u64) -> Result<(), Error> {
        // The lock excludes the removal of the pool and concurrent size changes.
        let _guard = self.lock_pool(name).await?;
        let Some(PoolState::Open(_, pool)) = self.states.lock().get(name).cloned() else {
            return Err(Error::NotFound { object: format!("pool {name}") });
        };
        let mut config = config_of(&pool, local_member);
        config.insert(keys::pool::SIZE.name().to_owned(), size.to_string());
        basalt_storage::grow_pool(&self.host, name, pool.kind, &config).await
    }

    /// Remounts an open pool with new options. A pool that is not open gets the options when it is opened.
    ///
    /// # Errors
    /// The kernel refuses the options.
    pub async fn remount(&self, local_member: NodeId, name: &PoolName, options: &str) -> Result<(), Error> {
        let _guard = self.lock_pool(name).await?;
        let Some(PoolState::Open(_, pool)) = self.states.lock().get(name).cloned() else { return Ok(()) };
        let mut config = config_of(&pool, local_member);
        config.insert(keys::pool::BTRFS_MOUNT_OPTIONS.name().to_owned(), options.to_owned());
        basalt_storage::update_pool(&self.host, name, pool.kind, &config).await
    }

    async fn lock_pool(&self, name: &PoolName) -> Result<OwnedMutexGuard<()>, Error> {
        timeout(LOCK_TIMEOUT, self.pool_locks.lock(name.clone())).await.map_err(|_| Error::Busy {
            object: format!("pool {name}"),
            why: "it is being opened or checked".to_owned(),
        })
    }
}

/// Returns the CLI command that enlarges a pool on a member, if the pool is on a loop file that Basalt manages there.
pub fn grow_command_hint(view: &ClusterState, pool: &Pool, member_id: NodeId) -> Option<String> {
    let member = view.members.get(&member_id)?;
    let version = member.announced.storage_drivers.get(pool.kind.as_str()).map(String::as_str);
    if !pool.kind.can_grow(version) || keys::pool::SOURCE.text(&config_of(pool, member_id)).is_some() {
        return None;
    }
    let target_option = if view.members.len() > 1 { format!(" --target {}", member.name) } else { String::new() };
    Some(format!("basalt storage set {} size=SIZE{target_option}", pool.name))
}

#[cfg(test)]
mod tests {
    use basalt_model::pool::{PoolKind, ZFS_FUSE};
    use basalt_model::testing;

    use super::*;
    use crate::is_same_definition;

    #[test]
    fn a_pool_that_has_grown_is_not_opened_again() {
        let open_pool = testing::pool("fast");
        let with = |key, value| {
            let member_config = [(NodeId(1), testing::map(&[(key, value)]))].into();
            Pool { member_config, ..open_pool.clone() }
        };
        assert!(is_same_definition(&open_pool, &with("size", "2GiB")));
        assert!(!is_same_definition(&open_pool, &with("source", "/srv")));
    }

    #[test]
    fn only_pools_on_managed_loop_files_get_a_grow_hint() {
        let mut state = ClusterState::default();
        let mut first = testing::member(NodeId(1), "node1");
        first.announced.storage_drivers = testing::map(&[("zfs", "2.2.2-1")]);
        state.members.insert(NodeId(1), first);
        let pool =
            |kind, source: &str| Pool { kind, config: testing::map(&[("source", source)]), ..testing::pool("fast") };
        let hint = |state: &ClusterState, pool: &Pool| grow_command_hint(state, pool, NodeId(1));
        let hint_without_target = Some("basalt storage set fast size=SIZE".to_owned());
        for (kind, source, expected) in [
            (PoolKind::Dir, "", &None),
            (PoolKind::Btrfs, "", &hint_without_target),
            (PoolKind::Btrfs, "/dev/sdb", &None),
            (PoolKind::Zfs, "", &hint_without_target),
            (PoolKind::Zfs, "tank", &None),
        ] {
            assert_eq!(hint(&state, &pool(kind, source)), *expected, "{kind:?} {source}");
        }
        let mut second = testing::member(NodeId(2), "node2");
        second.announced.storage_drivers = testing::map(&[("zfs", ZFS_FUSE)]);
        state.members.insert(NodeId(2), second);
        let btrfs = pool(PoolKind::Btrfs, "");
        assert!(hint(&state, &btrfs).unwrap().ends_with(" --target node1"));
        assert_eq!(grow_command_hint(&state, &pool(PoolKind::Zfs, ""), NodeId(2)), None);
    }
}
