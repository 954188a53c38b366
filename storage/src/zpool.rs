//! Names of our zpools: the default ones, and what they indicate about the state directory that the zpools belong to.

mod label;

use std::io;
use std::path::Path;

use basalt_model::{MemberName, PoolName};
use basalt_runtime::fs;

use crate::loop_file;
pub(crate) use label::{labelled_device, name_on};

/// The name of a pool's zpool, unless the operator chose another one.
pub(crate) fn default_name(owner: &MemberName, pool: &PoolName) -> String {
    format!("basalt-{owner}-{pool}")
}

/// The pools whose zpools are on the default files in a state directory.
pub(crate) fn pools_in_default_files(state_dir: &Path) -> io::Result<Vec<PoolName>> {
    let mut found = Vec::new();
    for (pool, path) in loop_file::list_files(state_dir, "img")? {
        found.extend(name_on(&path)?.map(|_| pool));
    }
    Ok(found)
}

/// Names of the members under which the zpools in or linked from a state directory were created, and whether all could
/// be read: a broken disk must not prevent the use of the other pools.
pub(crate) fn owners(state_dir: &Path) -> io::Result<(Vec<MemberName>, bool)> {
    let disks = match fs::read_dir(state_dir.join("disks")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((Vec::new(), true)),
        other => other?,
    };
    let mut found = Vec::new();
    let mut complete = true;
    for entry in disks {
        let path = entry?.path();
        let (Some(pool), Some(kind)) = (path.file_stem(), path.extension()) else { continue };
        let vdev = if kind == "import" { path.join("vdev") } else { path.clone() };
        let zpool = name_on(&vdev).unwrap_or_else(|error| {
            tracing::error!(vdev = %vdev.display(), %error, "cannot determine which zpool this belongs to");
            complete = false;
            None
        });
        let owner = zpool
            .as_deref()
            .and_then(|name| name.strip_prefix("basalt-")?.strip_suffix(pool.to_str()?)?.strip_suffix('-'));
        found.extend(owner.and_then(|owner| MemberName::new(owner).ok()));
    }
    Ok((found, complete))
}
