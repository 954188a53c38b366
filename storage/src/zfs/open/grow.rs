//! Enlarges a ZFS pool on its default loop file while it is in use. A crash between the steps only leaves unused space,
//! and a repeated call completes the remaining steps.

use std::collections::BTreeMap;

use basalt_model::PoolName;

use super::{Flavour, PoolSetup, Source, argv};
use crate::{Error, StorageHost, loop_file};

/// Grows an open pool to its configured `size`. The new space becomes available with a short delay.
pub(crate) async fn grow(host: &StorageHost, name: &PoolName, config: &BTreeMap<String, String>) -> Result<(), Error> {
    let setup = PoolSetup::start(host, name, config).await?;
    // Only the default file can grow, because the zpool may refer to a file that the operator supplied by another path.
    let Source::File { path, size: Some(size), is_default_path: true } = &setup.storage.source else {
        return Err(loop_file::cannot_grow_error(&setup.zfs.error_context));
    };
    if setup.zfs.flavour == Flavour::Fuse {
        // zfs-fuse would report success without growing the pool.
        return Err(Error::unsupported(&setup.zfs.error_context, "zfs-fuse cannot enlarge a pool"));
    }
    loop_file::grow(&setup.zfs.error_context, path, *size).await?;
    setup.zfs.run("enlarge zpool", argv::expand_pool(&setup.storage.zpool, path)).await
}
