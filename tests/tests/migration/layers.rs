//! A VM whose disk consists of qcow2 layers, while it writes.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::thread::sleep;
use std::time::Instant;

use anyhow::{Result, ensure};
use basalt_layers::Chain;
use basalt_model::instance::Kind;
use basalt_tests::migration::{relocate, successor, wait_for_agent, wait_for_copy, wait_for_guard, wait_for_leases};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, require, wait};
use serde_json::json;

use crate::migration::counter::{last, run};
use crate::migration::phase::Phase;
use crate::migration::vm::{counted, counting_in};
use crate::migration::{SECOND, kill};

fn counting(has_volume: bool) -> Result<Testbed> {
    let bed = Testbed::cluster(&Options::real(3))?;
    bed.nodes[0].basalt(&["storage", "set", "default", "volume.block.type=qcow2"])?;
    // Saved memory excludes writable volumes.
    bed.nodes[0].basalt(&["profile", "set", "default", &format!("migration.stateful={}", !has_volume)])?;
    counting_in(bed, has_volume)
}

/// The chain of each volume on a member that has one.
fn chains(node: &Node) -> Vec<Chain> {
    let volumes = std::fs::read_dir(node.dir.join("storage-pools/default/instances")).unwrap();
    volumes.filter_map(|volume| Chain::read(&volume.unwrap().path().join("layers")).ok()).collect()
}

fn layers(node: &Node) -> Vec<usize> {
    chains(node).iter().map(|chain| chain.layers().len()).collect()
}

/// Sends a request, and kills the agent `delay` milliseconds after it has listed a layer, which QEMU gets only then.
fn interrupt(node: &Node, delay: u32, request: impl FnOnce()) {
    let before = layers(node);
    let begun = Instant::now();
    request();
    while layers(node) == before {
        assert!(begun.elapsed() < 60 * SECOND, "no layer is added");
        sleep(SECOND / 5000);
    }
    sleep(delay * SECOND / 1000);
    node.restart().unwrap();
}

/// QEMU must not grow a layer that is listed as frozen: a merge would drop what the guest writes to the new part.
fn grow_with_a_killed_agent(node: &Node, other: &Node) {
    std::thread::scope(|scope| {
        let grow = || other.basalt_raw(&["config", "device", "override", "v1", "root", "size=11GiB"]);
        interrupt(node, 0, || drop(scope.spawn(grow)));
    });
    let size = || node.basalt(&["exec", "v1", "--", "cat", "/sys/block/sda/size"]);
    wait::until_true("the disk has grown", 60 * SECOND, || Ok(size()?.trim() == (11 << 21).to_string())).unwrap();
    let chain = chains(node).remove(0);
    for layer in &chain.layers()[1..] {
        let mut size = [0; 8];
        File::open(chain.path(layer)).unwrap().read_exact_at(&mut size, 24).unwrap();
        assert_eq!(u64::from_be_bytes(size), layer.virtual_size, "the size in the header of {layer:?}");
    }
}

/// Boots a copy, checks that its count continues from the lines `before`, and deletes it.
fn check_copy(node: &Node, name: &str, before: &str) -> Result<()> {
    node.basalt(&["start", name])?;
    wait_for_agent(node, name)?;
    let found = node.basalt(&["exec", name, "--", "cat", "/root/count"])?;
    // The last line may not have been synced yet.
    let synced = before.lines().count() - 1;
    ensure!(found.lines().take(synced).eq(before.lines().take(synced)), "{name} has lost lines: {found}");
    last(&found)?;
    node.basalt(&["delete", "--force", name]).map(drop)
}

#[test]
#[ignore = "boots several VMs"]
fn a_vm_is_snapshotted_copied_and_grown_while_it_runs() {
    require!(facility::live_migration());
    let bed = counting(false).unwrap();
    let node = &bed.nodes[0];
    let other = &bed.nodes[1];
    let basalt = |command: &str| node.basalt(&command.split(' ').collect::<Vec<_>>()).unwrap();
    assert_eq!(layers(node), [2], "the image and a top layer");
    let first = counted(node).unwrap();
    basalt("snapshot create v1 kept");
    for _ in 0..4 {
        basalt("snapshot create v1 passing");
        basalt("snapshot delete v1 passing");
    }
    for _ in 0..10 {
        // Each estimate freezes a layer.
        basalt(&format!("move v1 --target {} --plan", other.name));
    }
    assert!(layers(node)[0] <= 7, "{:?}", layers(node));
    basalt("config device override v1 root size=11GiB");
    assert_eq!(basalt("exec v1 -- cat /sys/block/sda/size").trim(), (11 << 21).to_string());

    let before = counted(node).unwrap();
    let file = bed.dir().join("v1.tar.gz");
    basalt("copy v1 here");
    basalt(&format!("copy v1 there --target {}", other.name));
    node.basalt(&["export", "v1", file.to_str().unwrap(), "--instance-only"]).unwrap();
    node.basalt(&["import", file.to_str().unwrap(), "imported"]).unwrap();
    basalt("snapshot create v1 memory --stateful");
    assert_eq!(run(&counted(node).unwrap()), run(&first), "the counter has restarted");
    basalt("stop v1 --force");
    for name in ["here", "there", "imported"] {
        check_copy(node, name, &before).unwrap();
    }

    basalt("snapshot restore v1 memory --stateful");
    let resumed = counted(node).unwrap();
    assert_eq!(run(&resumed), run(&first), "it resumes from its memory");
    assert!(last(&resumed).unwrap() >= last(&before).unwrap());
    basalt("stop v1 --force");
    basalt("snapshot restore v1 kept");
    basalt("image delete tiny");
    check_copy(node, "v1", &first).unwrap();
}

#[test]
#[ignore = "takes minutes"]
fn a_vm_is_migrated_with_its_volumes_and_under_faults() {
    require!(facility::live_migration());
    let bed = counting(true).unwrap();
    let first = &bed.nodes[0];
    let second = &bed.nodes[1];
    let before = counted(first).unwrap();
    first.basalt(&["snapshot", "create", "v1"]).unwrap();
    relocate(&first.api(), "v1", &second.name, None).unwrap();
    assert_eq!(layers(second), [1], "it arrives raw");
    second.basalt(&["snapshot", "create", "v1"]).unwrap();
    relocate(&first.api(), "v1", &first.name, None).unwrap();
    // From the disk, not from the guest's cache.
    first.basalt(&["exec", "v1", "--", "sh", "-c", "sync; echo 3 > /proc/sys/vm/drop_caches"]).unwrap();
    assert_eq!(run(&counted(first).unwrap()), run(&before), "the counter has restarted");
    last(&counted(first).unwrap()).unwrap();
    kill::sample(&bed, Kind::VirtualMachine, &[Phase::Memory, Phase::Paused, Phase::Sent]);
}

#[test]
#[ignore = "takes minutes"]
fn a_vm_survives_killed_agents_in_snapshots_and_fails_over() {
    require!(facility::live_migration());
    let bed = counting(false).unwrap();
    let node = &bed.nodes[0];
    let api = bed.nodes[1].api();
    let first = counted(node).unwrap();
    let mut taken = Vec::new();
    grow_with_a_killed_agent(node, &bed.nodes[1]);
    for (number, delay) in [0, 3, 10, 30].into_iter().enumerate() {
        let name = format!("s{number}");
        let before = counted(node).unwrap();
        interrupt(node, delay, || drop(api.call("POST", "/1.0/instances/v1/snapshots", &json!({ "name": name }))));
        let is_done = || node.basalt(&["copy", &format!("v1/{name}"), &name]).map(|_| true);
        wait::until_true("the snapshot is complete", 60 * SECOND, is_done).unwrap();
        taken.push((name, before));
    }
    assert_eq!(run(&counted(node).unwrap()), run(&first), "the counter has restarted");
    for (name, before) in taken {
        check_copy(node, &name, &before).unwrap();
    }

    let saved = counted(node).unwrap();
    let replicate = "config set v1 replication.targets=1 replication.failover=true replication.interval=2s";
    node.basalt(&replicate.split(' ').collect::<Vec<_>>()).unwrap();
    let configured = Instant::now();
    wait_for_guard(node).unwrap();
    wait_for_leases(configured).unwrap();
    // A standby copy holds the last snapshot.
    node.basalt(&["snapshot", "create", "v1"]).unwrap();
    wait_for_copy(&api, "v1").unwrap();
    node.kill();
    let owner = successor(&bed, &api, "v1", node).unwrap();
    let found = counted(owner).unwrap();
    assert!(found.starts_with(&saved), "lines were lost: {found}");
    assert_eq!(layers(owner), [1]);
}
