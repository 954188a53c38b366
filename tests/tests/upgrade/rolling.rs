//! Upgrades a cluster of the previous release one member at a time, while clients and guests write.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use basalt_tests::testbed::{self, Node, Options, Testbed};
use basalt_tests::{census, facility, image, migration, require, wait};
use serde_json::{Value, json};

use super::writes::Writes;
use super::{CURRENT_LEVEL, PREVIOUS_LEVEL, SOON, feature_level, previous_programs, text};

/// More log entries than a member collects before it writes a snapshot, and purges the log.
const ENTRIES_FOR_A_SNAPSHOT: usize = 3200;

type Guests = BTreeMap<String, census::Guest>;

fn guests(bed: &Testbed) -> Result<Guests> {
    bed.nodes.iter().map(census::of).try_fold(Guests::new(), |mut all, census| {
        all.extend(census?.guests);
        Ok(all)
    })
}

/// Starts the agent of a stopped member from these programs.
fn start_with(node: &Node, programs: &Path) {
    println!("{} now runs {}", node.name, programs.display());
    node.install(programs);
    node.start().unwrap();
    node.wait_ready().unwrap();
}

/// Stops the agent, and starts another version of it.
fn exchange(node: &Node, programs: &Path) {
    node.stop().unwrap();
    start_with(node, programs);
}

/// Makes `winner` the leader by the vote of `voter`, while the third member is down. The voter misses an entry, so it
/// cannot win itself.
fn elect(winner: &Node, voter: &Node, third: &Node) {
    let api = winner.api();
    voter.stop().unwrap();
    let election = uuid::Uuid::new_v4().to_string();
    let change = json!({"config": {"user.election": election}});
    wait::until("a write without the voter", SOON, || api.run("PATCH", "/1.0", &change).map(Some)).unwrap();
    third.kill();
    voter.start().unwrap();
    voter.wait_ready().unwrap();
    wait::until_true(&format!("{} follows {}", voter.name, winner.name), SOON, || {
        let has_entry = voter.api().get("/1.0")?["config"]["user.election"] == election;
        Ok(has_entry && voter.api().leader()?.as_ref() == Some(&winner.name))
    })
    .unwrap();
    third.start().unwrap();
    third.wait_ready().unwrap();
}

/// Typical requests, through `node`: every member must understand everything that is stored and sent for them.
fn a_day(bed: &Testbed, node: &Node, day: usize) {
    let api = node.api();
    let name = |what: &str| format!("{what}{day}");
    let done = |method: &str, path: &str, body: Value| {
        api.run(method, path, &body).unwrap_or_else(|error| panic!("day {day}, through {}: {error:#}", node.name));
    };
    done("POST", "/1.0/profiles", json!({"name": name("p"), "config": {"limits.memory": "64MiB"}}));
    done("POST", "/1.0/projects", json!({"name": name("j"), "config": {"features.images": "false"}}));
    done("POST", "/1.0/networks", json!({"name": name("br"), "type": "bridge", "config": {"ipv4.address": "none"}}));
    done("POST", "/1.0/network-acls", json!({"name": name("acl")}));
    done("POST", "/1.0/network-zones", json!({"name": format!("{}.example", name("z"))}));
    done("PATCH", "/1.0", json!({"config": {"user.day": day.to_string()}}));
    // Each member sends a volume to the next one.
    for (at, home) in bed.nodes.iter().enumerate() {
        let next = &bed.nodes[(at + 1) % bed.nodes.len()].name;
        let c = name(&format!("t{at}-"));
        let source = json!({"type": "image", "alias": "busybox"});
        let body = json!({"name": c, "source": source, "profiles": ["default", name("p")]});
        done("POST", &format!("/1.0/instances?target={}", home.name), body);
        done("POST", &format!("/1.0/instances/{c}/snapshots"), json!({"name": "s"}));
        done("POST", &format!("/1.0/instances/{c}?target={next}"), json!({"migration": true}));
        done("PUT", &format!("/1.0/instances/{c}/state"), json!({"action": "start", "timeout": 30}));
        done("PUT", &format!("/1.0/instances/{c}/state"), json!({"action": "stop", "force": true}));
        done("DELETE", &format!("/1.0/instances/{c}"), Value::Null);
    }
    for member in &bed.nodes {
        let api = member.api();
        let path = format!("/1.0/profiles/{}", name("p"));
        wait::until_true(&format!("{} has applied it", member.name), SOON, || api.get(&path).map(|_| true)).unwrap();
    }
}

/// Moves a running container with a volume from `home` to the next member, where it is also restored from a backup that
/// the first member stores. Streams and backups then pass between members of different releases.
fn carry_data(bed: &Testbed, home: &Node, day: usize) {
    let at = bed.nodes.iter().position(|node| node.name == home.name).unwrap();
    let from = &home.name;
    let to = &bed.nodes[(at + 1) % bed.nodes.len()].name;
    let api = home.api();
    let c = format!("m{day}");
    let volume = format!("v{day}");
    let run = |line: String| basalt(home, &line);
    run(format!("storage volume create default {volume} --target {from}"));
    run(format!("launch busybox {c} --target {from}"));
    api.write_file(&c, "/root/file", b"root\n").unwrap();
    run(format!("backup run nas {c}"));
    run(format!("storage volume attach default {volume} {c} /srv"));
    api.write_file(&c, "/srv/file", b"volume\n").unwrap();
    run(format!("move {c} --target {to}"));
    assert_eq!(run(format!("exec {c} -- cat /root/file /srv/file")), "root\nvolume\n");
    run(format!("delete --force {c}"));
    assert_eq!(run(format!("storage volume file pull default {volume}/file -")), "volume\n");
    run(format!("storage volume delete default {volume}"));
    run(format!("backup restore nas {c} --target {to}"));
    assert_eq!(api.read_file(&c, "/root/file").unwrap(), "root\n");
    api.delete(&c).unwrap();
}

/// Runs the client of the node's release with the words of this line.
fn basalt(node: &Node, line: &str) -> String {
    node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

#[test]
fn a_cluster_is_upgraded_while_clients_and_guests_write() {
    require!(facility::containers());
    let Some(released) = previous_programs() else { return };
    let current = testbed::programs();
    let keys = tempfile::tempdir().unwrap();
    let arguments = vec!["--backup-keys".to_owned(), text(keys.path()).to_owned()];
    let bed = Testbed::cluster(&Options { programs: Some(released.clone()), arguments, ..Options::real(3) }).unwrap();
    let [first, second, last] = &bed.nodes[..] else { panic!("three nodes") };
    let store = bed.dir().join("nas");
    std::fs::create_dir(&store).unwrap();
    basalt(first, &format!("backup key {}/nas.key", text(keys.path())));
    basalt(first, &format!("backup target create nas dir path={} --target {}", text(&store), first.name));
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    first.basalt(&["image", "import", text(&file), "--alias", "busybox"]).unwrap();
    let writes = Writes::start(&bed, "busybox");
    basalt(first, "project create tenant -c restricted=true -c features.images=false -c features.profiles=false");
    basalt(first, "launch busybox customer --project tenant");
    basalt(first, "trust token forgotten");
    let before = guests(&bed).unwrap();
    assert_eq!(before.len(), 4);

    let directory = format!("BASALT_DIR={}", text(&first.dir));
    let check = ["env", &directory, text(testbed::basalt()), "cluster", "upgrade-check", "--format", "csv"];
    let changes = basalt_tests::host::run(&check).unwrap();
    assert!(changes.contains("project tenant,") && changes.contains("restricted.networks.reachable"), "{changes}");
    assert!(changes.contains("trust token forgotten,"), "{changes}");

    let nothing_is_lost = || {
        bed.wait_online(3).unwrap();
        writes.check(&bed);
        assert_eq!(guests(&bed).unwrap(), before, "a container was stopped or started");
    };

    println!("an old leader, with a new and an old follower");
    exchange(second, current);
    nothing_is_lost();
    a_day(&bed, second, 1);

    println!("an old member elects a new leader");
    elect(second, last, first);
    nothing_is_lost();
    a_day(&bed, first, 2);
    carry_data(&bed, second, 2);

    println!("a new leader transfers to an old member, and returns to the release");
    lead(&bed, second, last, first);
    exchange(second, &released);
    nothing_is_lost();

    println!("a new member elects an old leader");
    for node in [second, first] {
        exchange(node, current);
        nothing_is_lost();
    }
    elect(last, first, second);
    nothing_is_lost();
    a_day(&bed, first, 3);
    carry_data(&bed, last, 3);
    assert_eq!(feature_level(&first.api()).unwrap(), PREVIOUS_LEVEL);

    println!("an old leader transfers to a new member, and is upgraded last");
    lead(&bed, last, first, second);
    exchange(last, current);
    nothing_is_lost();
    wait::until_true("the level has risen", SOON, || Ok(feature_level(&last.api())? == CURRENT_LEVEL)).unwrap();
    wait::until_true("the old token has an expiry", SOON, || {
        let tokens = basalt(last, "trust list-tokens --format csv");
        Ok(tokens.contains("forgotten") && !tokens.contains("never"))
    })
    .unwrap();
    a_day(&bed, last, 4);
    nothing_is_lost();
    drop(writes);

    println!("a member that returns to the release now does not start");
    last.stop().unwrap();
    last.install(&released);
    last.start().unwrap();
    wait::until_true("it has ended", SOON, || Ok(!last.running())).unwrap();
    assert!(std::fs::read_to_string(last.log()).unwrap().contains("it was written by a newer one"));
    let late = json!({"config": {"user.late": "yes"}});
    wait::until("a write without it", SOON, || first.api().run("PATCH", "/1.0", &late).map(Some)).unwrap();
    start_with(last, current);
    let is_written = || Ok(last.api().get("/1.0")?["config"]["user.late"] == "yes");
    wait::until_true("it has caught up", SOON, is_written).unwrap();
    bed.wait_online(3).unwrap();
    assert_eq!(guests(&bed).unwrap(), before, "a container was stopped or started");
    // The census covers only the default project.
    basalt(first, "delete customer --project tenant --force");
    census::agree(&bed, SOON).unwrap();
}

/// Repeats an election if `winner` has lost its leadership, as it may on a busy host.
fn lead(bed: &Testbed, winner: &Node, voter: &Node, third: &Node) {
    if bed.leader().unwrap().name != winner.name {
        elect(winner, voter, third);
        bed.wait_online(3).unwrap();
    }
}

#[test]
#[ignore = "make deep"]
fn members_catch_up_from_a_snapshot_of_the_other_release() {
    require!(facility::testbed());
    let Some(released) = previous_programs() else { return };
    let bed = Testbed::start(&Options { programs: Some(released), ..Options::fake(4) }).unwrap();
    let [old_leader, new_leader, returning, joining] = &bed.nodes[..] else { panic!("four nodes") };
    old_leader.init().unwrap();
    old_leader.admit(new_leader).unwrap();
    old_leader.admit(returning).unwrap();
    bed.wait_online(3).unwrap();
    exchange(new_leader, testbed::programs());
    bed.wait_online(3).unwrap();
    lead(&bed, old_leader, returning, new_leader);
    returning.stop().unwrap();
    for number in 1..=ENTRIES_FOR_A_SNAPSHOT {
        let change = json!({"config": {"user.number": number.to_string()}});
        wait::until("a write", SOON, || old_leader.api().run("PATCH", "/1.0", &change).map(Some)).unwrap();
    }
    let last_number = ENTRIES_FOR_A_SNAPSHOT.to_string();
    // The others have purged the start of the log, so only a snapshot can give a member the state.
    let has_snapshot_and_state = |node: &Node| {
        wait::until_true(&format!("{} has a snapshot and the state", node.name), SOON, || {
            let number = node.api().get("/1.0")?["config"]["user.number"].take();
            Ok(node.dir.join("raft/snapshot").exists() && number == last_number)
        })
        .unwrap();
    };
    has_snapshot_and_state(old_leader);
    has_snapshot_and_state(new_leader);

    start_with(returning, testbed::programs());
    has_snapshot_and_state(returning);

    elect(new_leader, returning, old_leader);
    bed.wait_online(3).unwrap();
    new_leader.admit(joining).unwrap();
    has_snapshot_and_state(joining);
    bed.wait_online(4).unwrap();
}

#[test]
#[ignore = "make deep"]
fn a_vm_survives_the_upgrade_and_migrates_between_releases() {
    require!(facility::machines());
    let Some(released) = previous_programs() else { return };
    let bed = Testbed::cluster(&Options { programs: Some(released), ..Options::real(3) }).unwrap();
    let old = &bed.nodes[0];
    let new = &bed.nodes[1];
    let boot_id = || {
        migration::wait_for_agent(new, "v1").unwrap();
        basalt(new, "exec v1 -- cat /proc/sys/kernel/random/boot_id")
    };
    let migrate = |target: &Node| {
        let before = boot_id();
        migration::relocate(&new.api(), "v1", &target.name, None).unwrap();
        assert_eq!(boot_id(), before);
    };
    migration::launch_vm(&bed, "v1", new, &migration::SMALL).unwrap();
    let first_boot = boot_id();
    exchange(new, testbed::programs());
    bed.wait_online(3).unwrap();
    assert_eq!(boot_id(), first_boot);
    migrate(old);
    migrate(new);
    // Now with the hardware that this build chooses.
    basalt(new, "restart --force v1");
    migrate(old);
}
