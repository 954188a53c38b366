//! A snapshot does not let a tenant hold more than its project counts.

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, require};

use super::{large_file, run, stderr};

fn larger_snapshots(storage: &str) -> Testbed {
    let bed = Testbed::cluster(&Options { storage: storage.into(), ..Options::fake(1) }).unwrap();
    let node = &bed.nodes[0];
    let large = large_file(&bed);
    let dir = bed.dir().display();
    let quota = "-c restricted=true -c restricted.snapshots=allow -c restricted.backups=allow -c limits.disk=200MiB";
    let counts = "-c limits.snapshots=100 -c limits.backups=100";
    run(node, &format!("project create t -c features.profiles=true {quota} {counts}"));
    let tenant = |line: &str, succeeds| stderr(node, &format!("--project t {line}"), succeeds);
    for line in [
        "storage volume create default v size=32MiB",
        &format!("storage volume file push {large} default v/large"),
        "storage volume snapshot create default v s",
        "create c --empty -s default -d root,size=32MiB",
        &format!("file push {large} c/large"),
        "snapshot create c s",
        "file delete c/large",
        "storage volume file delete default v/large",
    ] {
        tenant(line, true);
    }
    // The files claim that the volumes and their snapshots never had more than 8 MiB.
    for (kind, pool, name) in [("", "", "c"), ("storage volume ", "default ", "v")] {
        let path = format!("{dir}/{name}.tar");
        tenant(&format!("{kind}export {pool}{name} {path} --compression none"), true);
        tenant(&format!("{kind}delete {pool}{name}"), true);
        let mut file = std::fs::read(&path).unwrap();
        while let Some(at) = file.windows(5).position(|text| text == b"32MiB") {
            file[at..at + 2].copy_from_slice(b"08");
        }
        std::fs::write(&path, file).unwrap();
        tenant(&format!("{kind}import {pool}{path}"), true);
    }

    for (restore, pull, raise) in [
        (
            "storage volume snapshot restore default v s",
            format!("storage volume file pull default v/large {dir}/pulled"),
            "storage volume set default v size=32MiB",
        ),
        ("snapshot restore c s", format!("file pull c/large {dir}/pulled"), "config device set c root size=32MiB"),
    ] {
        let refused = tenant(restore, false);
        assert!(refused.contains("the snapshot needs 2") && refused.contains("raise the size"), "{refused}");
        tenant(&pull, false);
        for line in [raise, restore, &pull] {
            tenant(line, true);
        }
        assert!(std::fs::read(format!("{dir}/pulled")).unwrap() == std::fs::read(&large).unwrap(), "{restore}");
        std::fs::remove_file(format!("{dir}/pulled")).unwrap();
    }
    bed
}

/// The tenant overwrites its volume after each snapshot, far below its limit on their number.
fn snapshots_do_not_fill_a_pool(bed: &Testbed) {
    let node = &bed.nodes[0];
    run(node, "storage create small btrfs size=160MiB");
    run(node, "--project t storage volume create small w size=64MiB");
    let overwrite = format!("--project t storage volume file push {} small w/large", large_file(bed));
    let snapshot = ["--project", "t", "storage", "volume", "snapshot", "create", "small", "w"];
    let mut taken = 0;
    let refusal = loop {
        run(node, &overwrite);
        match node.basalt(&snapshot) {
            Ok(_) => taken += 1,
            Err(error) => break format!("{error:#}"),
        }
    };
    assert!(taken > 0 && refusal.contains("storage pool small is too full for a snapshot"), "{taken}: {refusal}");
    run(node, "project unset t limits.disk");
    node.basalt(&snapshot).unwrap();
}

#[test]
fn a_larger_snapshot_is_refused_on_btrfs() {
    require!(facility::btrfs());
    let bed = larger_snapshots("btrfs");
    snapshots_do_not_fill_a_pool(&bed);
}

#[test]
#[ignore = "make deep"]
fn a_larger_snapshot_is_refused_on_zfs() {
    require!(facility::testbed().or_else(facility::zfs));
    larger_snapshots("zfs");
}
