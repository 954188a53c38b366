//! The default names of zpools, `basalt-MEMBER-POOL`. `MEMBER` identifies the state directory of the agent that created
//! the zpool. Although it has the type `MemberName`, it is not the member's name in the cluster.

mod label;

use std::io;
use std::path::Path;

use basalt_model::{MemberName, PoolName};
use basalt_runtime::fs;

use crate::loop_file;
pub(crate) use label::{labelled_device, read_zpool_name};

/// The name of a pool's zpool, unless the operator chose another one.
pub(crate) fn default_name(member: &MemberName, pool: &PoolName) -> String {
    format!("basalt-{member}-{pool}")
}

/// The pools whose zpools are on loop files at their default paths in a state directory.
pub(crate) fn pools_in_default_files(state_dir: &Path) -> io::Result<Vec<PoolName>> {
    let mut pools = Vec::new();
    for (pool, path) in loop_file::list_files(state_dir, "img")? {
        pools.extend(read_zpool_name(&path)?.map(|_| pool));
    }
    Ok(pools)
}

/// Returns the names of the members that created the zpools in, or linked from, a state directory. Also returns whether
/// all labels could be read. An unreadable label is not an error, because a broken disk must not prevent the use of the
/// other pools.
pub(crate) fn creator_names(state_dir: &Path) -> io::Result<(Vec<MemberName>, bool)> {
    let disks = match fs::read_dir(state_dir.join("disks")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((Vec::new(), true)),
        other => other?,
    };
    let mut members = Vec::new();
    let mut is_complete = true;
    for entry in disks {
        let path = entry?.path();
        let (Some(pool), Some(extension)) = (path.file_stem(), path.extension()) else { continue };
        // `POOL.import` is a directory whose entry `vdev` links to the pool's device, or to its file at another path.
        let vdev = if extension == "import" { path.join("vdev") } else { path.clone() };
        let zpool = read_zpool_name(&vdev).unwrap_or_else(|error| {
            tracing::error!(vdev = %vdev.display(), %error, "cannot determine which zpool this belongs to");
            is_complete = false;
            None
        });
        let member_name = zpool
            .as_deref()
            .and_then(|name| name.strip_prefix("basalt-")?.strip_suffix(pool.to_str()?)?.strip_suffix('-'));
        members.extend(member_name.and_then(|member_name| MemberName::new(member_name).ok()));
    }
    Ok((members, is_complete))
}
