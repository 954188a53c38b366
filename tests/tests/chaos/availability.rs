//! Containers with failover, and one fault at a time that lasts longer than their lease: no guest on a healthy member stops.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_tests::migration::{beside, import_busybox, successor, wait_for_copy, wait_for_guard};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{census, facility, require, wait};
use serde_json::json;

use super::{SECOND, first_write};

/// Long enough for an election on a busy host.
const LEASE: Duration = Duration::from_secs(12);

/// Members with state disks of their own, each with a running container that is named like it.
fn protected_cluster(members: usize) -> Result<Testbed> {
    let bed = Testbed::unstarted(&Options { slow_raft: false, ..Options::real(members) })?;
    for node in &bed.nodes {
        node.add_state_disk()?;
        node.start()?;
    }
    bed.nodes.iter().try_for_each(Node::wait_ready)?;
    bed.form()?;
    let api = bed.nodes[0].api();
    api.run("PATCH", "/1.0", &json!({"config": {"cluster.offline_threshold": LEASE.as_secs().to_string()}}))?;
    import_busybox(&bed)?;
    let config = json!({"replication.targets": "1", "replication.interval": "5s", "replication.failover": "true"});
    for node in &bed.nodes {
        api.create(&node.name, "busybox", Some(&node.name), &config)?;
        api.act(&node.name, "start", false)?;
    }
    bed.nodes.iter().try_for_each(|node| wait_for_copy(&api, &node.name))?;
    Ok(bed)
}

fn guests_beside(bed: &Testbed, victim: Option<&Node>) -> Vec<census::Guest> {
    let healthy = bed.nodes.iter().filter(|node| victim.is_none_or(|victim| victim.name != node.name));
    healthy.flat_map(|node| census::guests(node).into_values()).collect()
}

/// Checks that the guests are the same processes when a lease that ended with the fault would be long over.
fn outlast_lease(guests: &[census::Guest], fault: Instant) -> Result<()> {
    ensure!(!guests.is_empty(), "there are no guests to watch");
    std::thread::sleep((LEASE + 2 * SECOND).saturating_sub(fault.elapsed()));
    ensure!(guests.iter().all(census::Guest::is_running), "a guest on a healthy member has stopped");
    Ok(())
}

#[test]
#[ignore = "make deep"]
fn the_disk_of_the_leader_hangs() {
    require!(facility::containers());
    hang_disk_of_leader().unwrap();
}

fn hang_disk_of_leader() -> Result<()> {
    let bed = protected_cluster(3)?;
    let leader = bed.leader()?;
    wait_for_guard(leader)?;
    let healthy = guests_beside(&bed, Some(leader));
    let own = census::guests(leader).into_values().next().context("the leader has a guest")?;
    let survivor = bed.follower()?;

    let disk = leader.hang_disk()?;
    let fault = Instant::now();
    first_write(survivor)?;
    outlast_lease(&healthy, fault)?;
    successor(&bed, &survivor.api(), &leader.name, leader)?;
    ensure!(!own.is_running(), "the guest of the former leader runs in two places");
    drop(disk);
    let thawed = Instant::now();
    bed.wait_online(3)?;
    outlast_lease(&healthy, thawed)
}

#[test]
#[ignore = "make deep"]
fn an_agent_is_stopped_and_the_leader_loses_its_power() {
    require!(facility::containers());
    stop_agent_and_cut_power().unwrap();
}

fn stop_agent_and_cut_power() -> Result<()> {
    let bed = protected_cluster(3)?;
    let stopped = bed.follower()?;
    wait_for_guard(stopped)?;
    let all = guests_beside(&bed, None);
    stopped.stop()?;
    outlast_lease(&all, Instant::now())?;
    stopped.start()?;
    stopped.wait_ready()?;
    bed.wait_online(3)?;
    bed.nodes.iter().try_for_each(wait_for_guard)?;
    ensure!(all.iter().all(census::Guest::is_running), "a guest has stopped with the agent's return");

    let leader = bed.leader()?;
    let healthy = guests_beside(&bed, Some(leader));
    let api = beside(&bed, leader);
    leader.api().run("PATCH", "/1.0", &json!({"config": {"user.acknowledged": "yes"}}))?;
    std::fs::write(leader.dir.join("unsynced"), "content")?;
    leader.lose_power_and_cache()?;
    let fault = Instant::now();
    ensure!(std::fs::read(leader.dir.join("unsynced")).unwrap_or_default().is_empty(), "the disk has lost nothing");
    successor(&bed, &api, &leader.name, leader)?;
    outlast_lease(&healthy, fault)?;
    leader.start()?;
    leader.wait_ready()?;
    bed.wait_online(3)?;
    wait::until_true("it has the acknowledged write", 30 * SECOND, || {
        Ok(leader.api().get("/1.0")?["config"]["user.acknowledged"] == "yes")
    })?;
    ensure!(census::guests(leader).is_empty(), "its former guest runs in two places");
    Ok(())
}

#[test]
#[ignore = "make deep"]
fn the_only_voter_of_two_members_loses_its_power() {
    require!(facility::containers());
    cut_power_of_only_voter().unwrap();
}

fn cut_power_of_only_voter() -> Result<()> {
    let bed = protected_cluster(2)?;
    let voter = bed.leader()?;
    let info = voter.basalt(&["info", &voter.name])?;
    ensure!(info.contains("needs a third member"), "{info}");
    let healthy = guests_beside(&bed, Some(voter));
    voter.lose_power_and_cache()?;
    outlast_lease(&healthy, Instant::now())
}
