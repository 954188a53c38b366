//! Detects file properties that the migration protocol of LXD and Incus does not transfer.

use std::collections::HashSet;
use std::io;
use std::path::Path;

use basalt_storage::confined::flags::PROTECTION;
use basalt_storage::confined::{NodeKind, Tree, Visit, acl};

/// The parts of a VM, besides its disk, that are not transferred.
pub(super) const VM_OMISSIONS: &str = "the UEFI variables and the TPM state";

/// Describes the first property of the files below `root` that rsync does not transfer. Does blocking I/O.
pub(super) fn describe_first_omission(root: &Path, sends_xattrs: bool) -> Option<String> {
    let mut omission = None;
    let search_result = search(root, sends_xattrs, &mut omission);
    omission.or_else(|| {
        search_result.err().map(|error| format!("hard links or ACLs, which could not be checked ({error})"))
    })
}

fn search(root: &Path, sends_xattrs: bool, omission: &mut Option<String>) -> io::Result<()> {
    let tree = Tree::open(root)?;
    // A Btrfs subvolume has a device number of its own.
    let (device, _) = tree.stat("")?.device_and_inode;
    let mut seen_inodes = HashSet::new();
    tree.walk(&mut |path, node, visit| {
        if visit == Visit::Leave {
            return Ok(());
        }
        let attributes = node.attributes();
        let is_directory = attributes.kind == NodeKind::Dir;
        let xattrs = node.xattr_names()?;
        let property = if !is_directory && attributes.link_count > 1 && !seen_inodes.insert(attributes.device_and_inode)
        {
            "hard links"
        } else if is_directory && attributes.device_and_inode.0 != device {
            "Btrfs subvolumes"
        } else if node.flags()?.intersects(PROTECTION) {
            "immutable and append-only flags"
        } else if xattrs.iter().any(|name| acl::XATTR_NAMES.iter().any(|acl| name == acl)) {
            "ACLs"
        } else if !sends_xattrs && !xattrs.is_empty() {
            "extended attributes"
        } else {
            return Ok(());
        };
        *omission = Some(format!("{property}, as of {:?}", Path::new("/").join(path)));
        // One finding is enough, and only an error stops the walk.
        Err(io::ErrorKind::Interrupted.into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trees_that_would_change_have_an_omission() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("root");
        std::fs::create_dir(&root).unwrap();
        std::fs::write(root.join("a"), "x").unwrap();
        std::fs::hard_link(root.join("a"), directory.path().join("outside")).unwrap();
        let file = Tree::open(&root).unwrap().node("a").unwrap();
        file.set_xattr("user.note", b"x").unwrap();
        assert_eq!(describe_first_omission(&root, true), None);
        assert!(describe_first_omission(&root, false).unwrap().starts_with("extended attributes"));

        std::fs::hard_link(root.join("a"), root.join("b")).unwrap();
        assert_eq!(describe_first_omission(&root, true).unwrap(), "hard links, as of \"/b\"");

        // A POSIX ACL in the kernel's format: version 2, followed by entries for the file owner, the user 5, the group,
        // the mask and others. Each entry has a tag, permissions and an ID.
        let entries = [0x01, 0x02, 0x04, 0x10, 0x20].map(|tag| [tag, 0, 6, 0, 5, 0, 0, 0]);
        file.set_xattr(acl::XATTR_NAMES[0], &[[2, 0, 0, 0].as_slice(), entries.as_flattened()].concat()).unwrap();
        assert_eq!(describe_first_omission(&root, true).unwrap(), "ACLs, as of \"/a\"");
        assert!(describe_first_omission(&root.join("missing"), true).unwrap().contains("could not be checked"));
    }
}
