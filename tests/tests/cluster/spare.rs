//! A cluster that is large enough to have spare members.

use std::path::Path;

use basalt_model::member::voting::MAX_LEARNERS;
use basalt_tests::api::has_role;
use basalt_tests::testbed::{Cut, Node, Testbed};
use basalt_tests::{facility, require, wait};
use serde_json::{Value, json};

use super::{SECOND, cluster, shows, write, writes_on};

const MEMBERS: usize = 3 + MAX_LEARNERS + 3;

/// Waits until `asked` sees `count` members online, of which no more are in the group than must be. Returns the learners
/// and the spare members.
fn settled<'a>(bed: &'a Testbed, asked: &Node, count: usize) -> [Vec<&'a Node>; 2] {
    let roles = || {
        let members = asked.api().members()?;
        let online = |is_meant: &dyn Fn(&Value) -> bool| -> Vec<&Node> {
            let meant = members.iter().filter(|member| member["status"] == "Online" && is_meant(member));
            meant.map(|member| bed.node(member["server_name"].as_str().unwrap()).unwrap()).collect()
        };
        let learners = online(&|member| has_role(member, "database-standby"));
        let spare = online(&|member| member["roles"] == json!([]));
        let is_settled = (learners.len(), spare.len()) == (MAX_LEARNERS, count - 3 - MAX_LEARNERS);
        Ok((is_settled && online(&|_| true).len() == count).then_some([learners, spare]))
    };
    wait::until("the group has settled", 90 * SECOND, roles).unwrap()
}

/// Creates and starts an instance on one member through another.
fn launch(name: &str, through: &Node, on: &Node) {
    // A member that has just found the leader is listed as online, but gets no instances before its first heartbeat.
    let created = || through.api().create(name, "", Some(&on.name), &Value::Null).map(Some);
    wait::until("the instance is created", 5 * SECOND, created).unwrap();
    through.api().act(name, "start", false).unwrap();
    assert_eq!(through.api().status(name).unwrap(), "Running");
}

#[test]
#[ignore = "make deep"]
fn spare_members_work_through_every_loss() {
    require!(facility::testbed());
    let bed = cluster(MEMBERS);
    write(&bed.nodes[0].api(), "begun", "yes").unwrap();
    bed.nodes[0].basalt(&["config", "set", "cluster.offline_threshold=10", "cluster.max_voters=3"]).unwrap();
    let [learners, spare] = settled(&bed, &bed.nodes[0], MEMBERS);
    launch("a", spare[0], spare[1]);

    // All relays and the leader fall silent at once, as if their rack had lost its power.
    let leader = bed.leader().unwrap();
    let lost: Vec<&Node> = learners.iter().copied().chain([leader]).collect();
    lost.iter().for_each(|node| node.cut(Cut::Both).unwrap());
    println!("from the loss of the leader and all learners to a write: {:?}", writes_on(spare[0], "lost"));
    write(&spare[0].api(), "during", "the loss").unwrap();
    spare.iter().for_each(|node| shows(&node.api(), "during", "the loss"));
    lost.iter().for_each(|node| node.heal());
    let [_, spare] = settled(&bed, spare[0], MEMBERS);
    launch("b", spare[1], spare[2]);

    // One is away while the logs are purged.
    spare[0].kill();
    let api = bed.leader().unwrap().api();
    (0..4000).for_each(|number| drop(write(&api, "count", &number.to_string()).unwrap()));
    spare[0].restart().unwrap();
    shows(&spare[0].api(), "count", "3999");

    // The whole cluster stops, and a spare member becomes the only voter.
    let [_, spare] = settled(&bed, spare[0], MEMBERS);
    bed.nodes.iter().for_each(Node::kill);
    let line = spare[0].command_line();
    let recovered = spare[0].inside(Path::new(&line[0])).args(&line[1..]).arg("--recover-majority").output().unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    spare[0].restart().unwrap();
    writes_on(spare[0], "recovered");
    write(&spare[0].api(), "after", "the recovery").unwrap();
    bed.nodes.iter().filter(|node| !node.running()).for_each(|node| node.restart().unwrap());
    let [_, spare] = settled(&bed, spare[0], MEMBERS);
    bed.nodes.iter().for_each(|node| shows(&node.api(), "after", "the recovery"));
    launch("c", spare[0], spare[1]);
}
