//! Two containers that share a storage volume in a Btrfs pool. Each commits numbered records to the volume and then to its root
//! disk, so in a copy from one moment the volume is at most one record ahead.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_tests::api::Api;
use basalt_tests::migration::{
    beside, cluster, owner, relocate, successor, wait_for_copy, wait_for_guard, wait_for_leases,
};
use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::{census, facility, migration, require, wait};
use serde_json::json;

use crate::migration::SECOND;
use crate::migration::counter::{self, last};

const NAMES: [&str; 2] = ["db", "peer"];

/// Notes in `/root/found` how many records both volumes had at its start.
const PROGRAM: &str = r"data=/data/$(hostname); touch $data /root/count; n=$(wc -l < $data)
echo $(wc -l < /root/count) $n > /root/found; cp $data /root/count
while :; do n=$((n + 1)); echo $n >> $data; echo $n >> /root/count; sleep 0.02; done
";

fn run(node: &Node, line: &str) -> Result<String> {
    node.basalt(&line.split(' ').collect::<Vec<_>>())
}

/// Sets the group up on `home`. `db` gets there by a live migration.
pub(super) fn make(bed: &Testbed, home: &Node) -> Result<()> {
    let api = home.api();
    let other = bed.nodes.iter().find(|node| node.name != home.name).context("three nodes")?;
    run(home, "storage create fast btrfs size=1GiB")?;
    for (name, node) in NAMES.into_iter().zip([other, home]) {
        run(home, &format!("create busybox {name} --storage fast --target {}", node.name))?;
        api.write_file(name, "/root/counter", PROGRAM.as_bytes())?;
        api.write_file(name, "/etc/inittab", counter::INIT.as_bytes())?;
    }
    run(home, &format!("storage volume create fast records --target {}", other.name))?;
    run(home, "storage volume snapshot create fast records empty")?;
    for name in NAMES {
        run(home, &format!("storage volume attach fast records {name} /data"))?;
        api.act(name, "start", false)?;
        if owner(&api, name)? != home.name {
            relocate(&api, name, &home.name, None)?;
        }
    }
    for (name, is_alone) in NAMES.into_iter().zip([true, false]) {
        let keys = ["replication.targets=1", "replication.interval=1s", "replication.failover=true"];
        let set = home.basalt_raw(&[&["config", "set", name][..], &keys].concat())?;
        for text in [String::from_utf8(set.stderr)?, run(home, "info db")?] {
            let warns = text.contains("cannot fail over: it shares a storage volume with instance peer");
            ensure!(set.status.success() && warns == is_alone, "{text}");
        }
    }
    wait_for_copy(&api, "db")
}

/// Waits until a file of records grows, with none missing. Returns how many it had before.
fn continues(name: &str, read: impl Fn() -> Result<String>) -> Result<u64> {
    let count = || last(&read()?);
    let before = wait::until(&format!("{name} has records"), 30 * SECOND, || count().map(Some))?;
    wait::until_true(&format!("{name} continues"), 30 * SECOND, || Ok(count()? > before + 1))?;
    Ok(before)
}

/// Backs up `db` to the target `nas` while it writes, and runs a restored copy on the same member.
pub(super) fn restore_beside(home: &Node, copy: &str) -> Result<()> {
    let api = home.api();
    let volume = format!("{copy}-records");
    let records = |volume: &str| run(home, &format!("storage volume file pull fast {volume}/db -"));
    // Each start of the program rewrites this file.
    let start = || wait::until("db has started", 30 * SECOND, || api.read_file("db", "/root/found").map(Some));
    let committed = continues("db", || records("records"))?;
    let started = start()?;

    run(home, "backup run nas db")?;
    run(home, &format!("backup restore nas db {copy} --target {}", home.name))?;
    run(home, &format!("config set {copy} replication.failover=false replication.targets=0"))?;
    let root = last(&api.read_file(copy, "/root/count")?)?;
    let saved = last(&records(&volume)?)?;
    ensure!(saved > committed, "{copy} has {saved} records, but more than {committed} were committed");
    ensure!(
        (root..=root + 1).contains(&saved),
        "{copy} has {root} records on its root disk, and {saved} on its volume"
    );

    api.act(copy, "start", false)?;
    run(home, &format!("exec {copy} -- rm /data/db"))?;
    run(home, &format!("delete --force {copy}"))?;
    run(home, &format!("storage volume delete fast {volume}"))?;
    ensure!(continues("db", || records("records"))? >= saved, "the original has lost records");
    ensure!(start()? == started, "the original was restarted");
    Ok(())
}

/// Evacuates and restores the group's member, which has no other instance.
pub(super) fn evacuate(home: &Node) -> Result<()> {
    for (action, is_home) in [("evacuate", false), ("restore", true)] {
        let table = run(home, &format!("cluster {action} {}", home.name))?;
        ensure!(table.matches("moved and restarted").count() == NAMES.len(), "{table}");
        ensure!((check(&home.api())? == home.name) == is_home, "{table}");
    }
    Ok(())
}

/// Checks that both containers count on one member, and have started from one moment. Returns that member.
fn check(api: &Api) -> Result<String> {
    let volume = api.get("/1.0/storage-pools/fast/volumes/custom/records")?;
    for name in NAMES {
        continues(name, || api.read_file(name, "/root/count"))?;
        let found = api.read_file(name, "/root/found")?;
        let counts = found.split_whitespace().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        let matches = matches!(counts[..], [root, data] if root > 0 && (root..=root + 1).contains(&data));
        ensure!(matches, "{name} has found these numbers of records on its root disk and its volume: {found}");
        ensure!(volume["location"] == owner(api, name)?.as_str(), "{name} is apart from {volume}");
    }
    api.get("/1.0/storage-pools/fast/volumes/custom/records/snapshots/empty")?;
    owner(api, "db")
}

/// Returns during a round that has brought the root disks, and needs minutes for the volume.
pub(super) fn stall(home: &Node) -> Result<()> {
    wait_for_copy(&home.api(), "db")?;
    run(home, "storage set fast rsync.bwlimit=100KiB")?;
    run(home, "exec db -- dd if=/dev/urandom of=/data/late bs=16M count=1 iflag=fullblock")?;
    wait::until_true("the copy falls behind", 30 * SECOND, || {
        Ok(home.api().get("/1.0/instances/db/state")?["standby_age"].as_u64() > Some(3))
    })
}

/// Waits until another member runs the group from the last complete round.
pub(super) fn taken_over<'a>(bed: &'a Testbed, old: &Node) -> Result<&'a Node> {
    let api = beside(bed, old);
    for name in NAMES {
        successor(bed, &api, name, old)?;
    }
    let heir = bed.node(&check(&api)?)?;
    run(heir, "storage unset fast rsync.bwlimit")?;
    Ok(heir)
}

/// Waits until a member that is back has kept all three volumes, with the data of the stalled round, and deletes them.
pub(super) fn preserved(old: &Node) -> Result<()> {
    let lost = wait::until("the old volumes are kept", 60 * SECOND, || {
        let all = old.api().get("/1.0/storage-pools/fast/volumes/custom?recursion=1")?;
        let names = all.as_array().into_iter().flatten().filter_map(|volume| volume["name"].as_str());
        let lost = names.filter(|name| name.contains("-lost-")).map(str::to_owned);
        let (snapshots, volumes): (Vec<String>, Vec<String>) = lost.partition(|name| name.contains('/'));
        let has_snapshot = snapshots.iter().any(|name| name.starts_with("records") && name.ends_with("/empty"));
        Ok((volumes.len() == 3 && has_snapshot).then_some(volumes))
    })?;
    // Before its replica had caught up, the member may have reported itself as online too early.
    wait::until_true("the member is online", 30 * SECOND, || {
        Ok(old.api().get(&format!("/1.0/cluster/members/{}", old.name))?["status"] == "Online")
    })?;
    for name in lost {
        let files = run(old, &format!("storage volume file list fast {name}"))?;
        ensure!(files.contains("late") == name.starts_with("records"), "{name}: {files}");
        run(old, &format!("storage volume delete fast {name}"))?;
    }
    Ok(())
}

pub(super) fn delete(node: &Node) -> Result<()> {
    run(node, "delete --force db peer")?;
    run(node, "storage volume delete fast records").map(drop)
}

/// Runs `cause`, and restarts the first agent that logs `line` afterwards, with `kill -9` after `delay`.
fn kill_at(bed: &Testbed, line: &str, delay: Duration, cause: impl FnOnce() -> Result<()>) -> Result<()> {
    let count = |node: &Node| std::fs::read_to_string(node.log()).unwrap_or_default().matches(line).count();
    let before: Vec<usize> = bed.nodes.iter().map(count).collect();
    let begun = Instant::now();
    cause()?;
    loop {
        if let Some((victim, _)) = bed.nodes.iter().zip(&before).find(|(node, before)| count(node) > **before) {
            std::thread::sleep(delay);
            return kill(victim);
        }
        ensure!(begun.elapsed() < 90 * SECOND, "no agent has logged {line:?}");
        std::thread::sleep(Duration::from_millis(2));
    }
}

fn kill(victim: &Node) -> Result<()> {
    victim.kill();
    victim.start()?;
    victim.wait_ready()
}

/// Kills the keeper in a round, the leader after its decision, the new owner at several points of its takeover, and the old
/// owner while it preserves its volumes.
#[test]
#[ignore = "make deep"]
fn a_kill_at_each_step_of_a_failover_mixes_no_moments() {
    require!(facility::containers().or_else(facility::btrfs));
    let bed = cluster().unwrap();
    let mut home = bed.follower().unwrap();
    home.api().run("PATCH", "/1.0", &json!({"config": {"cluster.offline_threshold": "10"}})).unwrap();
    let configured = Instant::now();
    make(&bed, home).unwrap();
    wait_for_leases(configured).unwrap();
    for (line, ms) in [("its member is lost", 0), ("moving here", 0), ("moving here", 60), ("moving here", 300)] {
        println!("{ms} ms after {line:?}");
        wait_for_guard(home).unwrap();
        stall(home).unwrap();
        let has_notes =
            |node: &&Node| std::fs::read_dir(node.dir.join("standby-copies")).is_ok_and(|all| all.count() > 0);
        kill(bed.nodes.iter().find(has_notes).unwrap()).unwrap();
        kill_at(&bed, line, Duration::from_millis(ms), || home.lose_power()).unwrap();
        let heir = taken_over(&bed, home).unwrap();
        kill_at(&bed, "preserving this member's data", Duration::ZERO, || home.start()).unwrap();
        bed.wait_online(3).unwrap();
        preserved(home).unwrap();
        for node in bed.nodes.iter().filter(|node| node.name != heir.name) {
            assert!(census::guests(node).is_empty(), "a guest runs on {}, too", node.name);
        }
        home = heir;
    }
}

/// The next round would be due in an hour, so only the restore itself can have updated the copy.
#[test]
#[ignore = "make deep"]
fn a_vm_fails_over_with_its_restored_disk_and_its_cd() {
    require!(facility::live_migration().or_else(facility::btrfs));
    let bed = cluster().unwrap();
    let home = bed.follower().unwrap();
    let iso = bed.dir().join("cd.iso");
    let api = beside(&bed, home);
    let basalt = |line: &str| run(home, line).unwrap();
    let shell = |node: &Node, script: &str| {
        migration::wait_for_agent(node, "v").unwrap();
        // Disks that are present at boot are named in any order.
        let disk = "/dev/$(grep -lx 16384 /sys/block/sd?/size | cut -d/ -f4)";
        let script = format!("disk={disk}; [ -b $disk ] && [ -b /dev/sr0 ] && {script}");
        let exec = || node.basalt(&["exec", "v", "--", "sh", "-c", &script]).map(Some);
        wait::until("the guest has its volumes", 30 * SECOND, exec).unwrap()
    };
    std::fs::write(&iso, vec![b'c'; 64 << 10]).unwrap();
    basalt("storage create fast btrfs size=4GiB");
    migration::launch_vm(&bed, "v", home, &[&migration::SMALL[..], &["--storage", "fast"]].concat()).unwrap();
    basalt("storage volume create fast disk --type block size=8MiB");
    basalt(&format!("storage volume import fast {} cd", iso.display()));
    migration::wait_for_agent(home, "v").unwrap();
    basalt("storage volume attach fast disk v");
    basalt("storage volume attach fast cd v");
    shell(home, "echo good | dd of=$disk conv=fsync");
    basalt("storage volume snapshot create fast disk good");
    shell(home, "echo torn | dd of=$disk conv=fsync");
    basalt("config set v replication.targets=1 replication.interval=1h replication.failover=true");
    let has_copy = || Ok(api.get("/1.0/instances/v/state")?["standby_age"].is_u64());
    wait::until_true("there is a copy", 60 * SECOND, has_copy).unwrap();
    shell(home, "sync");
    basalt("stop --force v");
    basalt("storage volume snapshot restore fast disk good");
    wait_for_guard(home).unwrap();
    wait::until_true("there is a new copy", 60 * SECOND, has_copy).unwrap();
    basalt("start v");
    home.lose_power().unwrap();
    let heir = successor(&bed, &api, "v", home).unwrap();
    assert_eq!(shell(heir, "head -c 5 $disk; head -c 2 /dev/sr0"), "good\ncc");
}
