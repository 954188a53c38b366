//! A member keeps the state of a disk's last backup in a ZFS pool, for as long as the disk is backed up.

use std::path::Path;
use std::time::Duration;

use basalt_tests::testbed::Options;
use basalt_tests::{facility, require, wait};

use super::{run, start, with_files};

#[test]
#[ignore = "make deep"]
fn disks_keep_a_base_while_they_are_backed_up_on_zfs() {
    require!(facility::testbed().or_else(facility::zfs));
    // The test writes to the disk as a file.
    require!(Path::new("/dev/zfs").exists().then(|| "disks are zvols here".to_owned()));
    let (bed, _keys) = start(Options { storage: "zfs".into(), ..Options::fake(1) });
    let node = &bed.nodes[0];
    run(node, "storage volume create default v size=32MiB --type=block");
    run(node, "storage volume set default v backups.target=nas");
    let on_disks = |script: &str| with_files(node, "root.img", &format!("case $0 in */instances/*) {script};; esac"));
    let dataset = on_disks("findmnt -no SOURCE -T $0");
    let wait_for_bases = |count: usize| {
        let bases = || {
            let arguments = ["list", "-H", "-r", "-t", "snapshot", "-o", "name", dataset.trim()];
            let output = node.inside(Path::new("zfs")).args(arguments).output().unwrap();
            let names = String::from_utf8(output.stdout).unwrap();
            Ok(names.lines().count() == count && names.lines().all(|name| name.contains("@kept-")))
        };
        wait::until_true("only the bases are left", Duration::from_secs(60), bases).unwrap();
    };
    let write = |options: &str| on_disks(&format!("dd if=/dev/urandom of=$0 bs=1M conv=notrunc,fsync {options}"));
    write("count=32");
    run(node, "backup run nas default/v");
    wait_for_bases(1);
    node.restart().unwrap();
    write("count=1 seek=7");
    run(node, "backup run nas default/v");
    wait_for_bases(1);
    run(node, "backup restore nas default/v copy");
    let sums = on_disks("sha256sum <$0");
    assert!(matches!(sums.lines().collect::<Vec<_>>()[..], [one, other] if one == other), "{sums}");
    run(node, "storage volume unset default v backups.target");
    wait_for_bases(0);
}
