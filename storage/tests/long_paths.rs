//! Paths that the kernel cannot resolve in one call.

use std::path::PathBuf;

use basalt_storage::confined::Tree;
use rustix::io::Errno;

#[test]
fn are_resolved_without_following_links() {
    let dir = tempfile::tempdir().unwrap();
    let tree = Tree::open(dir.path()).unwrap();
    let name = "d".repeat(255);
    let mut path = PathBuf::new();
    for _ in 0..40 {
        path.push(&name);
        tree.mkdir(&path, 0o700).unwrap();
    }
    assert!(tree.exists(name.clone() + &"/".repeat(9000) + &name).unwrap());
    // Some of the links end a piece.
    for link in path.ancestors().skip(1).take(39) {
        let aside = link.with_file_name("aside");
        tree.rename(link, &aside).unwrap();
        tree.symlink("aside", link).unwrap();
        assert_eq!(Errno::from_io_error(&tree.stat(&path).unwrap_err()), Some(Errno::LOOP));
        tree.remove(link).unwrap();
        tree.rename(&aside, link).unwrap();
    }
}
