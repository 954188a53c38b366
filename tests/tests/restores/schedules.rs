//! A schedule of snapshots does not use up its pool.

use std::path::Path;
use std::time::Duration;

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, require, wait};

use super::run;

#[test]
fn scheduled_snapshots_leave_the_reserve_of_their_pool() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let node = &bed.nodes[0];
    let disk = bed.dir().join("disk");
    std::fs::create_dir(&disk).unwrap();
    // The mount ends with the namespace of the node.
    let mut mount = node.inside(Path::new("mount"));
    assert!(mount.args(["-t", "tmpfs", "-o", "size=10m", "none"]).arg(&disk).status().unwrap().success());
    run(node, &format!("storage create small dir source={}", disk.join("pool").display()));
    run(node, "create c --empty --storage small -c snapshots.schedule=@startup");
    run(node, "start c");
    run(node, "stop c --force");

    let mut fill = node.inside(Path::new("fallocate"));
    assert!(fill.args(["--length", "9400KiB"]).arg(disk.join("filler")).status().unwrap().success());
    run(node, "start c");
    wait::until_true("a warning says why there is no snapshot", Duration::from_secs(60), || {
        let warnings = node.api().get("/1.0/warnings?recursion=1")?.to_string();
        Ok(warnings.contains("Snapshot failure") && warnings.contains("The last snapshot has failed"))
    })
    .unwrap();
    run(node, "snapshot create c manual");
    let snapshots = run(node, "snapshot list c --format csv");
    assert!(snapshots.contains("snap0") && snapshots.contains("manual") && !snapshots.contains("snap1"), "{snapshots}");
}
