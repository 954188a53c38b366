//! The size in the plan of a move is what the target then receives.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::time::Duration;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, require, wait};
use rand::Rng;

const MIB: u64 = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

fn run(node: &Node, line: &str) -> String {
    node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

/// Writes a file that cannot be compressed to the root disk, and to the volume.
fn push(bed: &Testbed, name: &str, mib: usize) {
    let mut part = vec![0; 1 << 20];
    let path = bed.dir().join(name);
    rand::rng().fill_bytes(&mut part);
    std::fs::write(&path, part.repeat(mib)).unwrap();
    run(&bed.nodes[0], &format!("file push {} c/{name}", path.display()));
    run(&bed.nodes[0], &format!("storage volume file push {} default v/{name}", path.display()));
}

/// Bytes that a node has received on its links.
fn received(node: &Node) -> u64 {
    let links = std::fs::read_to_string(format!("/proc/{}/net/dev", node.holder())).unwrap();
    let links = links.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| name.trim() != "lo");
    links.map(|(_, counters)| counters.split_whitespace().next().unwrap().parse::<u64>().unwrap()).sum()
}

/// Plans a move of about `mib` MiB, and makes it.
fn move_as_planned(bed: &Testbed, to: &Node, mib: u64) {
    let line = format!("move c --target {}", to.name);
    let plan = run(&bed.nodes[0], &format!("{line} --plan"));
    let planned: u64 = plan.lines().find_map(|line| line.strip_prefix("size: ")?.parse().ok()).expect(&plan);
    let before = received(to);
    run(&bed.nodes[0], &line);
    let sent = received(to) - before;
    // The links also carry packet headers and the traffic of the cluster.
    assert!(planned.abs_diff(sent) < sent / 10 + MIB / 2, "{planned} bytes planned, {sent} sent");
    assert!(planned.abs_diff(mib * MIB) < MIB / 2, "{planned} bytes planned for {mib} MiB");
}

fn plans(storage: &str, with_snapshot: impl Fn(&Node)) {
    let bed = Testbed::cluster(&Options { storage: storage.into(), ..Options::fake(2) }).unwrap();
    let node = &bed.nodes[0];
    let other = &bed.nodes[1];
    run(node, &format!("create c --empty --target {}", node.name));
    run(node, &format!("storage volume create default v --target {}", node.name));
    run(node, "storage volume attach default v c /data");
    push(&bed, "kept", 4);
    push(&bed, "deleted", 3);
    move_as_planned(&bed, other, 14);

    run(node, "snapshot create c s0 --with-volumes");
    run(node, "file delete c/deleted");
    run(node, "storage volume file delete default v/deleted");
    run(node, "start c");
    with_snapshot(node);
    move_as_planned(&bed, node, 14);

    run(node, "config set c replication.targets=1 replication.interval=1h");
    let has_copy = || Ok(node.api().get("/1.0/instances/c/state")?["standby_age"].is_u64());
    wait::until_true("the standby copy is complete", TIMEOUT, has_copy).unwrap();
    push(&bed, "new", 1);
    move_as_planned(&bed, other, 2);
}

#[test]
fn a_plan_has_the_bytes_to_send_on_btrfs() {
    require!(facility::btrfs());
    plans("btrfs", |node| {
        // Without a root size, and although the snapshot shares all of it.
        let shows = |line: &str, row: &str| {
            let text = run(node, line);
            text.lines().any(|line| line.trim().starts_with(row) && line.contains(" 4.0") && line.contains("MiB"))
        };
        wait::until_true("info shows the referenced bytes", TIMEOUT, || Ok(shows("info c", "Disk root:"))).unwrap();
        wait::until_true("top shows them", TIMEOUT, || Ok(shows("top -i 1", "c "))).unwrap();
    });
}

#[test]
fn a_plan_has_the_bytes_to_send_on_dir() {
    require!(facility::testbed());
    plans("dir", |_| {});
}

#[test]
#[ignore = "make deep"]
fn a_plan_has_the_bytes_to_send_on_zfs() {
    require!(facility::testbed().or_else(facility::zfs));
    plans("zfs", |_| {});
}
