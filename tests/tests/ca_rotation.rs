//! The cluster's CA is replaced while the cluster works, and a follower or the leader crashes.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Asks the cluster port of `node` for the instances, with the key and the certificate in `identity`.
fn ask_as_member(bed: &Testbed, node: &Node, identity: &Path) -> Result<String> {
    let line = format!(
        "ip netns exec {} curl --silent --fail --insecure --noproxy * --max-time 10 --cert {directory}/node.crt \
         --key {directory}/node.key https://{}:8444/1.0/instances",
        bed.fabric.netns(),
        node.address,
        directory = identity.display(),
    );
    host::run(&line.split(' ').collect::<Vec<_>>())
}

fn add_profile(node: &Node, name: &str) -> Result<()> {
    node.api().run("POST", "/1.0/profiles", &json!({"name": name})).map(drop)
}

#[test]
fn the_old_keys_stop_working_and_the_cluster_does_not() {
    require!(facility::testbed());
    let bed = Testbed::start(&Options::fake(4)).unwrap();
    let [first, second, third, late] = &bed.nodes[..] else { panic!("four nodes") };
    first.init().unwrap();
    first.admit(second).unwrap();
    first.admit(third).unwrap();
    bed.wait_online(3).unwrap();
    let leaked = bed.dir().join("leaked");
    host::run(&["cp", "-r", first.dir.join("identity").to_str().unwrap(), leaked.to_str().unwrap()]).unwrap();
    ask_as_member(&bed, second, &leaked).unwrap();
    let token = first.join_token(&late.name).unwrap();

    std::thread::scope(|scope| {
        let rotation = scope.spawn(|| first.basalt(&["cluster", "rotate-ca"]));
        let has_begun = || Ok(third.dir.join("identity/rotated.json").exists());
        wait::until_true("the third member has a new key", TIMEOUT, has_begun).unwrap();
        third.kill();
        let refusal = late.join(&token).unwrap_err().to_string();
        assert!(refusal.contains("CA is being replaced"), "{refusal}");
        third.start().unwrap();
        // Through Raft and through the cluster port's API, until after the end.
        let forwarded = format!("/1.0/resources?target={}", first.name);
        let mut rounds_left = 5;
        for number in 0..u32::MAX {
            add_profile(second, &format!("during{number}")).unwrap();
            second.api().get(&forwarded).unwrap();
            if rotation.is_finished() {
                rounds_left -= 1;
            }
            if rounds_left == 0 {
                break;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        rotation.join().unwrap().unwrap();
    });
    for node in [first, second, third] {
        ask_as_member(&bed, node, &leaked).unwrap_err();
    }

    // A new member replays the log, which begins with the old certificates.
    late.join(&token).unwrap();
    second.restart().unwrap();
    for node in &bed.nodes {
        let accepts = || add_profile(node, &format!("after-{}", node.name)).map(Some);
        wait::until("the member accepts changes", TIMEOUT, accepts).unwrap();
    }

    bed.wait_online(4).unwrap();
    rotate_without_warnings(&bed);
    kill_leader_in_rotation(&bed);
}

fn rotate_without_warnings(bed: &Testbed) {
    let log = |node: &Node| std::fs::read_to_string(node.log()).unwrap();
    let lengths: Vec<usize> = bed.nodes.iter().map(|node| log(node).len()).collect();
    bed.nodes[0].basalt(&["cluster", "rotate-ca"]).unwrap();
    // These use the connections that were opened with the old certificates.
    for node in &bed.nodes {
        add_profile(node, &format!("quiet-{}", node.name)).unwrap();
    }
    for (node, length) in bed.nodes.iter().zip(lengths) {
        let log = log(node);
        let is_alarming = |line: &&str| line.contains("WARN") && (line.contains("certificate") || line.contains("CA"));
        assert_eq!(log[length..].lines().find(is_alarming), None, "{}", node.name);
    }
    let records = bed.nodes[0].basalt(&["audit", "--search", "CA"]).unwrap();
    assert!(records.contains("Replacing the cluster's CA"), "{records}");
}

fn kill_leader_in_rotation(bed: &Testbed) {
    let leader = bed.leader().unwrap();
    let follower = bed.follower().unwrap();
    let identity = |node: &Node| std::fs::read(node.dir.join("identity/rotated.json")).unwrap();
    let before: Vec<Vec<u8>> = bed.nodes.iter().map(identity).collect();
    // A member that does not answer holds the rotation at its first stage, so that the kill is certain to hit it.
    let held = bed.nodes.iter().find(|node| node.name != leader.name && node.name != follower.name).unwrap();
    let of_leader = identity(leader);
    held.freeze().unwrap();
    let started = follower.api().call("POST", "/1.0/cluster/ca", &serde_json::Value::Null).unwrap();
    wait::until_true("the leader has a new key", TIMEOUT, || Ok(identity(leader) != of_leader)).unwrap();
    leader.kill();
    held.thaw().unwrap();
    wait::until("another member leads", TIMEOUT, || add_profile(follower, "without-leader").map(Some)).unwrap();
    leader.start().unwrap();
    follower.api().finish(&started).unwrap();
    for (node, before) in bed.nodes.iter().zip(before) {
        assert_ne!(identity(node), before);
        let accepts = || add_profile(node, &format!("finally-{}", node.name)).map(Some);
        wait::until("the member accepts changes", TIMEOUT, accepts).unwrap();
    }
}
