//! Enlarges a ZFS pool that is stored in the loop file at the default path, while the pool is in use. The file is
//! enlarged first, and then the zpool. A crash in between only leaves unused space, and a repeated call completes the
//! work.

use std::collections::BTreeMap;

use basalt_model::PoolName;

use super::{Flavour, PoolSetup, Source, argv};
use crate::{Error, StorageHost, loop_file};

/// Grows an open pool to its configured `size`. The new space becomes available with a short delay.
pub(crate) async fn grow(host: &StorageHost, name: &PoolName, config: &BTreeMap<String, String>) -> Result<(), Error> {
    let setup = PoolSetup::start(host, name, config).await?;
    // A file that the operator supplied is not enlarged, because the zpool may know that file under a different path
    // than the configured one, and expanding the zpool requires the path that it knows.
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
