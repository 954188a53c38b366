//! Lost members: others take over their containers from the standby copies, and none ever runs on two members.
//!
//! A container changes one file when it starts, and another one until it ends. At its source and at the new one, the
//! times of these files say for how long it was down.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, anyhow, ensure};
use basalt_model::instance::Kind;
use basalt_tests::api::Api;
use basalt_tests::migration::{beside, import_busybox, successor, wait_for_copy, wait_for_guard, wait_for_leases};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{census, facility, require, wait};
use serde_json::{Value, json};

use crate::migration::container::{Container, delete_disk};
use crate::migration::counter::last;
use crate::migration::live::make;
use crate::migration::{SECOND, attached, group};
use crate::restores;

impl Container {
    fn count(&self, node: &Node) -> Result<u64> {
        last(&std::fs::read_to_string(self.file(node, "count"))?)
    }

    /// Waits until another member runs it. Returns that, and for how long the container was down.
    fn taken_over<'a>(&self, bed: &'a Testbed, api: &Api, old: &Node) -> Result<(&'a Node, Duration)> {
        let name = self.name;
        let heir = successor(bed, api, name, old)?;
        let before = self.count(heir)?;
        wait::until_true(&format!("{name} continues"), 30 * SECOND, || Ok(self.count(heir)? > before))?;
        let changed = |node, file| -> Result<SystemTime> { Ok(std::fs::metadata(self.file(node, file))?.modified()?) };
        let down = changed(heir, "begun")?.duration_since(changed(old, "count")?);
        let down = down.map_err(|both| anyhow!("{name} has run at both owners for {:?}", both.duration()))?;
        println!("{name} was down for {down:?}, from its end on {} to its start on {}", old.name, heir.name);
        Ok((heir, down))
    }

    /// Waits until a member that is back has made a storage volume of its old disk, with everything that was written
    /// there. Returns the name of that.
    fn set_aside(&self, api: &Api, old: &Node, written: u64) -> Result<String> {
        let (volume, counted) = self.lost_disk(api, old, "count")?;
        let count = last(&counted)?;
        ensure!(count == written, "{volume} has {count} lines, not {written}: it has run there again, or was cut off");
        ensure!(self.guest(old).is_none(), "{} runs on {} again", self.name, old.name);
        Ok(volume)
    }
}

/// The container `db` of the group is also backed up and restored, before its migration and after its failover.
#[test]
fn failover() {
    require!(facility::containers().or_else(facility::btrfs));
    let (bed, _keys) = restores::start(Options { slow_raft: false, ..Options::real(3) });
    import_busybox(&bed).unwrap();
    let owner = bed.follower().unwrap();
    let api = beside(&bed, owner);
    api.run("PATCH", "/1.0", &json!({"config": {"cluster.offline_threshold": "5"}})).unwrap();
    let configured = Instant::now();
    group::make(&bed, owner).unwrap();
    group::restore_beside(owner, "before").unwrap();
    group::evacuate(owner).unwrap();
    let [c, d] = [("c", "true"), ("d", "false")].map(|(name, failover)| {
        let config =
            json!({"replication.targets": "1", "replication.interval": "1s", "replication.failover": failover});
        make(&api, name, owner, &config).unwrap();
        if name == "d" {
            attached::attach(owner, name, Kind::Container).unwrap();
        }
        Container::start(&api, owner, name).unwrap()
    });
    wait_for_guard(owner).unwrap();
    wait_for_copy(&api, c.name).unwrap();
    wait_for_copy(&api, d.name).unwrap();
    group::stall(owner).unwrap();
    wait_for_leases(configured).unwrap();

    owner.lose_power().unwrap();
    let (heir, down) = c.taken_over(&bed, &api, owner).unwrap();
    assert!(down < 30 * SECOND, "{down:?}");
    let group_heir = group::taken_over(&bed, owner).unwrap();
    counted(&bed).unwrap();
    fenced(&bed, &api, owner, &d);
    assert!(heir.basalt(&["exec", d.name, "--", "head", "-c", "600", "/data/count"]).unwrap().contains("\u{0}1 "));
    let written = [&c, &d].map(|container| container.count(owner).unwrap());
    owner.start().unwrap();
    owner.wait_ready().unwrap();
    for (container, written) in [&c, &d].into_iter().zip(written) {
        let volume = container.set_aside(&api, owner, written).unwrap();
        assert_eq!(volume, format!("{}-lost-1", container.name));
        delete_disk(&api, &volume).unwrap();
    }

    bed.wait_online(3).unwrap();
    group::preserved(owner).unwrap();
    group::restore_beside(group_heir, "after").unwrap();
    group::delete(heir).unwrap();
    wait_for_guard(heir).unwrap();
    wait_for_copy(&api, c.name).unwrap();
    hangs(&bed, heir, &c, &d);
    census::agree(&bed, 60 * SECOND).unwrap();
}

/// The leader has measured how long the three guarded instances were down.
fn counted(bed: &Testbed) -> Result<()> {
    let api = bed.leader()?.api();
    wait::until_true("the leader has counted it", 10 * SECOND, || {
        let metrics = String::from_utf8(api.call("GET", "/1.0/metrics", &Value::Null)?.bytes)?;
        Ok(metrics.contains("basalt_failover_downtime_seconds_count 3"))
    })
}

/// Nobody takes over a container without `replication.failover` until an operator says that its member is off.
fn fenced(bed: &Testbed, api: &Api, owner: &Node, container: &Container) {
    wait::until_true("the member is offline", 30 * SECOND, || {
        let members = api.members()?;
        Ok(members.iter().any(|member| member["server_name"] == owner.name.as_str() && member["status"] != "Online"))
    })
    .unwrap();
    let shown = api.get(&format!("/1.0/instances/{}", container.name)).unwrap();
    assert_eq!(shown["location"], owner.name.as_str());
    bed.leader().unwrap().basalt(&["cluster", "fence", &owner.name, "--confirm"]).unwrap();
    container.taken_over(bed, api, owner).unwrap();
}

/// An owner's agent hangs: its guard terminates the container, which is paused, and no other.
fn hangs(bed: &Testbed, owner: &Node, container: &Container, unguarded: &Container) {
    let other = bed.nodes.iter().find_map(|node| unguarded.guest(node)).unwrap();
    let api = beside(bed, owner);
    api.act(container.name, "freeze", false).unwrap();
    owner.freeze().unwrap();
    let (heir, _) = container.taken_over(bed, &api, owner).unwrap();
    assert!(container.guest(owner).is_none());
    let written = container.count(owner).unwrap();
    owner.thaw().unwrap();
    let volume = container.set_aside(&api, owner, written).unwrap();
    delete_disk(&api, &volume).unwrap();
    assert!(container.guest(heir).is_some());
    assert!(other.is_running(), "{} has ended, too", unguarded.name);
}
