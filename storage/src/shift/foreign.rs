//! Translates the user and group ids in a directory tree that comes from another server. That server has shifted the
//! files: on disk, they have the host ids of its id map instead of the ids that the guest sees.

use std::io;
use std::path::Path;

use basalt_runtime::spawn_blocking;

use super::{capability, io_error};
use crate::Error;
use crate::confined::{Node, NodeKind, Tree, Visit};

/// Maps a range of ids on disk to the ids that the guest sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdRange {
    /// First id on disk.
    pub first_disk_id: u32,
    /// First id in the guest.
    pub first_guest_id: u32,
    /// Number of ids.
    pub count: u32,
}

/// The id map with which another server has shifted its files. Ids outside all ranges are unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ForeignIdMap {
    pub users: Vec<IdRange>,
    pub groups: Vec<IdRange>,
}

impl ForeignIdMap {
    pub fn guest_uid(&self, id: u32) -> u32 {
        guest_id(&self.users, id)
    }

    pub fn guest_gid(&self, id: u32) -> u32 {
        guest_id(&self.groups, id)
    }
}

fn guest_id(ranges: &[IdRange], id: u32) -> u32 {
    let range = ranges.iter().find(|range| id >= range.first_disk_id && id - range.first_disk_id < range.count);
    range.map_or(id, |range| range.first_guest_id.saturating_add(id - range.first_disk_id))
}

/// Translates the uids and gids of all files below `root` from the map `ids` to the guest's own ids. This is not
/// crash-safe, so use it only for a tree under construction: after an interruption, the tree must be recreated.
pub async fn translate(root: &Path, ids: &ForeignIdMap) -> Result<(), Error> {
    if *ids == ForeignIdMap::default() {
        return Ok(());
    }
    let root = root.to_owned();
    let ids = ids.clone();
    let translate_tree = move || {
        let walk = || {
            Tree::open(&root)?.walk::<io::Error>(&mut |_, node, visit| match visit {
                Visit::Enter => translate_entry(node, &ids),
                Visit::Leave => Ok(()),
            })
        };
        walk().map_err(|error| io_error(&root, "translate owners", error))
    };
    spawn_blocking("translate owners", translate_tree).await?
}

/// Translates the uid and gid of one file. chown(2) clears set-uid bits and file capabilities, so both are set again.
fn translate_entry(node: &Node, ids: &ForeignIdMap) -> io::Result<()> {
    let attributes = node.attributes();
    let uid = ids.guest_uid(attributes.uid);
    let gid = ids.guest_gid(attributes.gid);
    if (uid, gid) == (attributes.uid, attributes.gid) {
        return Ok(());
    }
    let capabilities = if attributes.kind == NodeKind::File { node.xattr(capability::XATTR_NAME)? } else { None };
    node.chown(uid, gid)?;
    if attributes.kind != NodeKind::Symlink {
        node.chmod(attributes.mode)?;
    }
    match capabilities {
        Some(capabilities) => {
            node.set_xattr(capability::XATTR_NAME, &capability::remap(&capabilities, |id| ids.guest_uid(id)))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

    use super::*;

    #[tokio::test]
    async fn files_get_the_ids_of_the_guest() {
        if !rustix::process::geteuid().is_root() {
            return basalt_facility::skip(module_path!(), "owners can only be set by root");
        }
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("su");
        std::fs::write(&file, "x").unwrap();
        chown(&file, Some(100_005), Some(100_000)).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o4755)).unwrap();
        let range = IdRange { first_disk_id: 100_000, first_guest_id: 0, count: 65_536 };
        translate(directory.path(), &ForeignIdMap { users: vec![range], groups: vec![range] }).await.unwrap();
        let found = std::fs::metadata(&file).unwrap();
        assert_eq!((found.uid(), found.gid(), found.mode() & 0o7777), (5, 0, 0o4755));
    }
}
