//! Opening, removing and probing pools: the only module that knows every local driver.
//!
//! Several agents may share a host, so each state directory has a name, which is recorded in its pools. The code calls
//! it the "member name", but it is not the member's name in the cluster. The module `state_id` stores it.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

use basalt_model::pool::PoolKind;
use basalt_model::{MemberName, PoolName};
use basalt_runtime::CommandRunner;

use crate::{Error, StorageHost, Store, btrfs, dir, loop_file, memory, state_id, zfs, zpool};

impl StorageHost {
    /// Creates the context in which the storage drivers work on a state directory, and assigns the directory a name if
    /// it has none. Does blocking I/O.
    pub fn open(state_dir: &Path, runner: Arc<dyn CommandRunner>) -> Result<Self, Error> {
        let state_dir = state_id::normalise(state_dir);
        let member = state_id::ensure_state_dir_name(&state_dir)
            .map_err(|error| Error::io(state_dir.display().to_string(), "identify state directory", error))?;
        Ok(StorageHost { state_dir, runner, member_name: member, layer_switcher: None })
    }

    /// Gives a state directory the name of a lost one, so that it can open the lost directory's pools. A directory that
    /// contains pools keeps the name under which they were created. Does blocking I/O.
    pub fn restore_member_name(state_dir: &Path, name: &MemberName) -> Result<(), Error> {
        let result = pools_in_state_dir(state_dir).and_then(|pools| {
            if pools.is_empty() {
                state_id::store_state_dir_name(state_dir, name)
            } else {
                state_id::ensure_state_dir_name(state_dir).map(drop)
            }
        });
        result.map_err(|error| Error::io(state_dir.display().to_string(), "name state directory", error))
    }
}

/// Opens a pool on this host, creates it if it does not exist, and removes incomplete objects of a crashed run.
///
/// Keys of `config`, all optional. dir: `source` (a directory). zfs: `source` (a file, a block device, or an existing
/// pool or dataset), `size` (of a new file; 20 % of the free space between 5 and 30 GiB by default), `zfs.pool_name`
/// (`basalt-<member>-<pool>` by default), `volume.zfs.blocksize`. btrfs: `source` (a file, a block device, or a
/// directory on btrfs), `size` as for zfs, `btrfs.mount_options`. Other keys are ignored.
pub async fn open_pool(
    host: &StorageHost,
    name: &PoolName,
    kind: PoolKind,
    config: &BTreeMap<String, String>,
) -> Result<Store, Error> {
    match kind {
        PoolKind::Dir => Ok(Store::new(Arc::new(dir::open(host, name, config).await?))),
        PoolKind::Zfs => zfs::open(host, name, config).await,
        PoolKind::Btrfs => btrfs::open(host, name, config).await,
        PoolKind::Ceph | PoolKind::Shared => Err(not_local_error(kind)),
    }
}

/// Applies to an open pool the configuration keys that can change while it is in use.
pub async fn update_pool(
    host: &StorageHost,
    name: &PoolName,
    kind: PoolKind,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    match kind {
        PoolKind::Dir | PoolKind::Zfs | PoolKind::Ceph | PoolKind::Shared => Ok(()),
        PoolKind::Btrfs => btrfs::update_mount_options(host, name, config).await,
    }
}

/// Enlarges the loop file of an open pool to the `size` in `config`, which must not be less than the current size.
/// Repeating the call completes an interrupted enlargement.
pub async fn grow_pool(
    host: &StorageHost,
    name: &PoolName,
    kind: PoolKind,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    match kind {
        PoolKind::Dir | PoolKind::Ceph | PoolKind::Shared => Err(loop_file::cannot_grow_error(&format!("pool {name}"))),
        PoolKind::Zfs => zfs::grow(host, name, config).await,
        PoolKind::Btrfs => btrfs::grow(host, name, config).await,
    }
}

/// Removes a pool with its images. Refused with [`Error::Busy`] while it holds volumes; a missing pool is a success.
pub async fn remove_pool(
    host: &StorageHost,
    name: &PoolName,
    kind: PoolKind,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    match kind {
        PoolKind::Dir => dir::remove(host, name, config).await,
        PoolKind::Zfs => zfs::remove(host, name, config).await,
        PoolKind::Btrfs => btrfs::remove(host, name, config).await,
        PoolKind::Ceph | PoolKind::Shared => Err(not_local_error(kind)),
    }
}

/// Transfers an existing pool and its content from a lost state directory to this one. Refused with [`Error::Busy`]
/// while another agent uses the pool; [`Error::NotFound`] if there is no pool at its source.
pub async fn take_over_pool(
    host: &StorageHost,
    name: &PoolName,
    kind: PoolKind,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    match kind {
        PoolKind::Dir => dir::take_over(host, name, config).await,
        PoolKind::Zfs => zfs::take_over(host, name, config).await,
        PoolKind::Btrfs => btrfs::take_over(host, name, config).await,
        PoolKind::Ceph | PoolKind::Shared => Err(not_local_error(kind)),
    }
}

fn not_local_error(kind: PoolKind) -> Error {
    Error::unsupported(format!("driver {}", kind.as_str()), "this is only possible for local pools")
}

/// The pools in a state directory, whether the cluster knows them or not. Does blocking I/O.
pub fn pools_in_state_dir(state_dir: &Path) -> io::Result<Vec<(PoolName, PoolKind)>> {
    let zfs_pools = zpool::pools_in_default_files(state_dir)?;
    let btrfs_pools = btrfs::pools_in_default_files(state_dir)?;
    let mut pools = Vec::new();
    for (name, _) in dir::pools_in_state_dir(state_dir)? {
        // A mounted Btrfs pool looks like a `dir` pool, so skip it. Also skip a directory that is only the mount point
        // for data elsewhere, which the module `memory` knows because it records where each pool was created.
        if !btrfs_pools.contains(&name) && !memory::is_mount_point_only(state_dir, &name)? {
            pools.push((name, PoolKind::Dir));
        }
    }
    pools.extend(zfs_pools.into_iter().map(|name| (name, PoolKind::Zfs)));
    pools.extend(btrfs_pools.into_iter().map(|name| (name, PoolKind::Btrfs)));
    Ok(pools)
}

/// For each local driver: its version, or the reason why this host cannot use it.
pub async fn probe(runner: &dyn CommandRunner) -> BTreeMap<PoolKind, Result<String, String>> {
    BTreeMap::from([
        (PoolKind::Dir, Ok(env!("CARGO_PKG_VERSION").to_owned())),
        (PoolKind::Zfs, zfs::probe(runner).await),
        (PoolKind::Btrfs, btrfs::probe(runner).await),
    ])
}
