//! Links between members that are closed in one direction, slow, or separate from those of clients.

use std::path::Path;
use std::process::Stdio;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::{Value, json};

use super::{SECOND, cluster, write, writes_on};

fn run(node: &Node, line: &str) {
    let (program, arguments) = line.split_once(' ').unwrap();
    let output = node.inside(Path::new(program)).args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

#[test]
fn a_leader_whose_cluster_port_is_closed_hands_over() {
    require!(facility::testbed());
    let bed = cluster(3);
    let leader = bed.leader().unwrap();
    let follower = bed.follower().unwrap();
    run(leader, "nft add table inet closed");
    run(leader, "nft add chain inet closed input { type filter hook input priority 0 ; }");
    run(leader, "nft add rule inet closed input tcp dport 8444 drop");
    let took = writes_on(follower, "after");
    println!("closed port to next write: {took:?}");
    assert_ne!(follower.api().leader().unwrap().as_ref(), Some(&leader.name));
}

#[test]
fn a_large_change_passes_a_slow_link() {
    require!(facility::testbed().or_else(|| host::which("tc").is_none().then(|| "tc is not installed".into())));
    let bed = cluster(2);
    let leader = bed.leader().unwrap();
    let follower = bed.follower().unwrap();
    leader.api().create("c1", "", Some(&leader.name), &Value::Null).unwrap();
    follower.kill();
    // The large ones go into one message, which takes about 6 s.
    for value in ["x".repeat(700_000), "y".repeat(700_000), "last".into()] {
        leader.api().run("PATCH", "/1.0/instances/c1", &json!({"config": {"user.large": value}})).unwrap();
    }
    run(leader, "tc qdisc add dev eth0 root tbf rate 2mbit burst 16k latency 50ms");
    follower.restart().unwrap();
    let has_all = || Ok(follower.api().get("/1.0/instances/c1")?["config"]["user.large"] == "last");
    wait::until_true("it has caught up", 30 * SECOND, has_all).unwrap();
}

#[test]
fn members_are_called_at_the_address_of_their_cluster_port() {
    require!(facility::testbed());
    let bed = Testbed::unstarted(&Options::fake(2)).unwrap();
    let start = |node: &Node| {
        let [a, b, c, d] = node.address.octets();
        let separate = format!("{a}.{b}.{c}.{}", d + 100);
        run(node, &format!("ip address add {separate}/24 dev eth0"));
        let mut line = node.command_line();
        let flag = line.iter().position(|word| word == "--cluster-listen").unwrap();
        line[flag + 1] = format!("{separate}:8444");
        node.inside(Path::new(&line[0])).args(&line[1..]).stderr(Stdio::null()).spawn().unwrap()
    };
    let agents: Vec<_> = bed.nodes.iter().map(start).collect();
    let up = || Ok(bed.nodes.iter().all(|node| node.api().get("/1.0").is_ok()));
    let wrote = wait::until_true("both answer", 30 * SECOND, up)
        .and_then(|()| bed.form())
        .and_then(|()| write(&bed.nodes[1].api(), "n", "1"));
    for mut agent in agents {
        agent.kill().unwrap();
        agent.wait().unwrap();
    }
    wrote.unwrap();
}
