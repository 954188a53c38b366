//! Standby copies of containers while a member is cut off or lost.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_tests::api::Api;
use basalt_tests::migration::{beside, import_busybox, owner, successor, wait_for_copy, wait_for_guard};
use basalt_tests::testbed::{Cut, Node, Options, Testbed};
use basalt_tests::{census, facility, require, wait};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::SECOND;

const LEASE: Duration = Duration::from_secs(8);
const POOL: &str = "/1.0/storage-pools/default";

fn cluster(storage: &str) -> Result<Testbed> {
    let bed = Testbed::cluster(&Options { slow_raft: false, storage: storage.to_owned(), ..Options::real(3) })?;
    import_busybox(&bed)?;
    Ok(bed)
}

fn launch(node: &Node, name: &str, config: &Value) -> Result<()> {
    let api = node.api();
    api.create(name, "busybox", Some(&node.name), config)?;
    api.act(name, "start", false)?;
    wait_for_copy(&api, name)
}

/// Waits until a copy on `keeper` has this file in `/root`.
fn wait_for_file(keeper: &Node, file: &str, limit: Duration) -> Result<()> {
    let instances = keeper.dir.join("storage-pools/default/instances");
    wait::until_true(&format!("{} has a copy of {file}", keeper.name), limit, || {
        let copies = census::of(keeper)?.standbys;
        Ok(copies.iter().any(|id| instances.join(id).join("rootfs/root").join(file).exists()))
    })
}

#[test]
#[ignore = "make deep"]
fn transfers_that_wait_for_a_member_delay_no_others() {
    require!(facility::containers());
    cut_off_owner().unwrap();
}

fn cut_off_owner() -> Result<()> {
    let bed = cluster("dir")?;
    let keeper = bed.leader()?;
    let mut followers = bed.nodes.iter().filter(|node| node.name != keeper.name);
    let healthy = followers.next().context("a follower")?;
    let isolated = followers.next().context("another follower")?;
    let config = json!({"replication.targets": "2", "replication.interval": "2s"});
    launch(healthy, "healthy", &config)?;
    // As many as a member transfers at once.
    for name in ["c1", "c2", "c3"] {
        launch(isolated, name, &config)?;
        isolated.api().write_file(name, &format!("/root/{name}"), b"")?;
        wait_for_file(keeper, name, 30 * SECOND)?;
    }

    isolated.cut(Cut::Both)?;
    let fault = Instant::now();
    for number in (0..u32::MAX).take_while(|_| fault.elapsed() < 25 * SECOND) {
        let file = format!("during{number}");
        healthy.api().write_file("healthy", &format!("/root/{file}"), b"")?;
        wait_for_file(keeper, &file, 12 * SECOND)?;
    }
    isolated.heal();
    bed.wait_online(3)?;
    isolated.api().write_file("c1", "/root/afterwards", b"")?;
    wait_for_file(keeper, "afterwards", 20 * SECOND)
}

/// Starts the container `db` with failover on a follower, and returns that.
fn protect(bed: &Testbed) -> Result<&Node> {
    let node = bed.follower()?;
    let lease = json!({"config": {"cluster.offline_threshold": LEASE.as_secs().to_string()}});
    node.api().run("PATCH", "/1.0", &lease)?;
    let config = json!({"replication.targets": "1", "replication.interval": "1s", "replication.failover": "true"});
    launch(node, "db", &config)?;
    wait_for_guard(node)?;
    Ok(node)
}

fn limit_transfers(api: &Api, rate: &str) -> Result<()> {
    api.run("PATCH", POOL, &json!({"config": {"rsync.bwlimit": rate}})).map(drop)
}

/// Writes a file to `db` that its copy will not get within minutes. Returns its content.
fn outrun_copy(node: &Node) -> Result<Vec<u8>> {
    let mut content = vec![0; 8 << 20];
    StdRng::seed_from_u64(1).fill(&mut content[..]);
    limit_transfers(&node.api(), "20KiB")?;
    // A transfer that has begun without the limit ends first.
    let limited = Instant::now();
    wait::until_true("earlier transfers are over", 10 * SECOND, || Ok(limited.elapsed() > 3 * SECOND))?;
    node.api().write_file("db", "/root/newer", &content)?;
    node.basalt(&["exec", "db", "--", "sync"])?;
    Ok(content)
}

/// Starts the lost member again, and checks that only its old disk has the `newer` file.
fn recover_old_disk(api: &Api, lost: &Node, newer: &[u8]) -> Result<()> {
    let in_copy = api.call("GET", "/1.0/instances/db/files?path=/root/newer", &Value::Null)?;
    ensure!(in_copy.status == 404, "the copy was not older than the disk");
    lost.start()?;
    lost.wait_ready()?;
    let path = format!("{POOL}/volumes/custom/db-lost-1/files?path=/root/newer");
    wait::until_true("the old disk is kept", 60 * SECOND, || Ok(api.call("GET", &path, &Value::Null)?.bytes == newer))?;
    ensure!(census::guests(lost).is_empty(), "the guest runs in two places");
    Ok(())
}

#[test]
#[ignore = "make deep"]
fn an_old_copy_waits_for_the_fence() {
    require!(facility::containers());
    lose_owner_of_old_copy().unwrap();
}

fn lose_owner_of_old_copy() -> Result<()> {
    let bed = cluster("dir")?;
    let lost = protect(&bed)?;
    let api = beside(&bed, lost);
    let newer = outrun_copy(lost)?;
    wait::until_true("the copy is too old", 120 * SECOND, || {
        Ok(api.get("/1.0/instances/db/state")?["standby_age"].as_u64().is_some_and(|age| age > 68))
    })?;

    lost.lose_power()?;
    let fault = Instant::now();
    wait::until_true("the lease is long over", 3 * LEASE, || Ok(fault.elapsed() > 2 * LEASE))?;
    ensure!(owner(&api, "db")? == lost.name, "the old copy was started without a decision");
    limit_transfers(&api, "")?;
    let plan = api.run("POST", &format!("/1.0/cluster/members/{}/plan", lost.name), &json!({"action": "fence"}))?;
    api.run("POST", &format!("/1.0/cluster/members/{}/state", lost.name), &json!({"action": "fence", "plan": plan}))?;
    ensure!(plan[0]["to"] == successor(&bed, &api, "db", lost)?.name.as_str(), "{plan}");
    recover_old_disk(&api, lost, &newer)
}

#[test]
#[ignore = "make deep"]
fn the_old_disk_is_kept_on_zfs() {
    require!(facility::containers().or_else(facility::zfs));
    fail_over_on_zfs().unwrap();
}

fn fail_over_on_zfs() -> Result<()> {
    let bed = cluster("zfs")?;
    let lost = protect(&bed)?;
    let api = beside(&bed, lost);
    let newer = outrun_copy(lost)?;
    lost.lose_power()?;
    successor(&bed, &api, "db", lost)?;
    recover_old_disk(&api, lost, &newer)
}
