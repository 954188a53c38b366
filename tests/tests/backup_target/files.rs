//! Pulls of unusual files from backups and snapshots, and restores after a rename.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::Path;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, require};

use super::{Subject, refused, run, tree};

#[test]
fn unusual_files_are_pulled() {
    require!(facility::testbed());
    let scratch = tempfile::tempdir().unwrap();
    let dir = scratch.path().to_str().unwrap();
    let arguments = vec!["--backup-keys".to_owned(), dir.to_owned()];
    let bed = Testbed::cluster(&Options { arguments, ..Options::fake(1) }).unwrap();
    let node = &bed.nodes[0];
    let safe = bed.dir().join("safe");
    fs::create_dir(&safe).unwrap();
    run(node, &format!("backup key {dir}/nas.key"));
    run(node, &format!("backup target create nas dir path={}", safe.display()));
    let root = Subject::create(node, "a").root;
    let source = root.join("odd");
    let latin = Path::new(OsStr::from_bytes(b"caf\xe9"));
    fs::create_dir_all(source.join(latin)).unwrap();
    fs::write(source.join(latin).join(latin), "text").unwrap();
    symlink(latin, source.join("link")).unwrap();
    let expected = tree(&source);
    host::run(&["mkfifo", source.join("a-pipe").to_str().unwrap()]).unwrap();
    symlink("/etc", root.join("alias")).unwrap();
    // As in Certbot's directories.
    fs::create_dir(root.join("live")).unwrap();
    fs::write(root.join("archived"), "certificate").unwrap();
    symlink("../archived", root.join("live/relative")).unwrap();
    symlink("/live/relative", root.join("live/absolute")).unwrap();
    symlink("/alias/data/note", root.join("live/attached")).unwrap();
    symlink("/live", root.join("current")).unwrap();
    // The host has this file, and the guest does not.
    symlink(format!("{dir}/note"), root.join("live/outside")).unwrap();
    symlink("loop", root.join("live/loop")).unwrap();
    fs::write(format!("{dir}/note"), "note").unwrap();
    run(node, "storage volume create default v");
    run(node, &format!("storage volume file push {dir}/note default v/note"));
    run(node, "storage volume attach default v a /alias/data");
    run(node, "snapshot create a s");
    run(node, "backup run nas a");

    for (name, pull) in [("backup", "backup file pull nas a /odd"), ("snapshot", "file pull --snapshot s a/odd")] {
        let copy = scratch.path().join(name).join("odd");
        // The second pull finds the files of the first.
        for _ in 0..2 {
            let error = refused(node, &format!("{pull} {dir}/{name}/ -rp"));
            assert!(error.contains("a-pipe") && error.contains("skipped 1 of"), "{name}: {error}");
            assert_eq!(tree(&copy), expected, "{name}");
            assert_eq!(fs::read_link(copy.join("link")).unwrap(), latin, "{name}");
        }
    }
    links_are_followed_inside_the_guest(node, scratch.path());
    run(node, &format!("file push -r {dir}/backup/odd a/back"));
    assert_eq!(tree(&root.join("back")), expected);
    for path in ["/alias/data/note", "/etc/data/note"] {
        assert_eq!(run(node, &format!("backup file pull nas a {path} -")), "note", "{path}");
    }

    let device = format!("{dir}/null");
    host::run(&["mknod", "-m", "666", &device, "c", "1", "3"]).unwrap();
    // This fails on a file system that is mounted with `nodev`.
    node.basalt_raw(&["backup", "file", "pull", "nas", "a", "/etc/data/note", &device]).unwrap();
    assert_eq!(fs::metadata(&device).unwrap().mode(), 0o020_666);

    let first = node.api().get("/1.0/backup-targets/nas/backups?recursion=1").unwrap();
    let first = first[0]["id"].as_str().unwrap();
    run(node, "rename a b");
    run(node, "backup run nas b");
    let created = run(node, &format!("backup restore nas {first} a"));
    assert!(created.contains("Created a from b/"), "{created}");
    a_failed_pull_changes_nothing(node, first, &safe, scratch.path());
}

fn links_are_followed_inside_the_guest(node: &Node, scratch: &Path) {
    let local = scratch.join("pulled");
    let target = local.display();
    for pull in ["file pull a", "file pull --snapshot s a", "backup file pull nas a "] {
        for link in ["/live/relative", "/live/absolute", "/current/relative"] {
            assert_eq!(run(node, &format!("{pull}{link} -")), "certificate", "{pull}{link}");
        }
        run(node, &format!("{pull}/live/absolute {target}"));
        assert!(local.symlink_metadata().unwrap().is_file(), "{pull}");
        fs::remove_file(&local).unwrap();
        run(node, &format!("{pull}/live/absolute {target} --no-dereference"));
        assert_eq!(fs::read_link(&local).unwrap(), Path::new("/live/relative"), "{pull}");
        fs::remove_file(&local).unwrap();
        let error = refused(node, &format!("{pull}/live/outside -"));
        assert!(error.contains("Target of the symbolic link"), "{pull}: {error}");
        let error = refused(node, &format!("{pull}/live/loop -"));
        assert!(error.contains("Too many levels"), "{pull}: {error}");
    }
    assert_eq!(run(node, "backup file pull nas a /live/attached -"), "note");
    assert!(run(node, "file list a/current").contains("relative"));
}

/// The backup is already indexed, so the damage is found in the middle of the file.
fn a_failed_pull_changes_nothing(node: &Node, backup: &str, safe: &Path, local: &Path) {
    host::run(&["find", safe.to_str().unwrap(), "-name", "c000001", "-delete"]).unwrap();
    let before = tree(local);
    let error = refused(node, &format!("backup file pull nas {backup} /large {}/note", local.display()));
    assert!(error.contains("backup verify"), "{error}");
    assert_eq!(tree(local), before);
}
