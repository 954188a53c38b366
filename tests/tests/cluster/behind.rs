//! Members that have missed changes.

use basalt_tests::compat::{self, Cli, Client};
use basalt_tests::testbed::{Cut, Node};
use basalt_tests::{facility, require, wait};
use serde_json::{Value, json};

use super::{SECOND, cluster, write};

fn is_stale(node: &Node) -> anyhow::Result<bool> {
    Ok(node.api().call("GET", "/1.0", &Value::Null)?.header("x-basalt-stale").is_some())
}

#[test]
fn a_restarted_member_marks_its_answers_until_it_has_caught_up() {
    require!(facility::testbed());
    let bed = cluster(3);
    let leader = bed.leader().unwrap();
    let member = bed.follower().unwrap();
    for value in ["1", "2"] {
        member.kill();
        write(&leader.api(), "missed", value).unwrap();
        member.start().unwrap();
        let first_unmarked = wait::until("it has caught up", 30 * SECOND, || {
            let answer = member.api().call("GET", "/1.0", &Value::Null)?;
            Ok(answer.header("x-basalt-stale").is_none().then(|| answer.json()))
        });
        assert_eq!(first_unmarked.unwrap()["metadata"]["config"]["user.missed"], value);
    }
}

#[test]
fn a_removed_certificate_changes_nothing_through_a_member_that_has_missed_it() {
    require!(facility::testbed());
    let bed = cluster(3);
    let leader = bed.leader().unwrap();
    let member = bed.follower().unwrap();
    let cli = Cli::new(Client::Basalt, &bed).unwrap();
    cli.trust(member, &compat::token(&bed, "former").unwrap()).unwrap();
    leader.api().create("c1", "", Some(&member.name), &Value::Null).unwrap();
    member.api().act("c1", "start", false).unwrap();
    let certificate = leader.api().get("/1.0/certificates").unwrap()[0].as_str().unwrap().to_owned();

    // The member still serves the client, which is in the same network.
    let others = bed.nodes.iter().filter(|node| node.name != member.name);
    others.clone().for_each(|node| node.cut(Cut::Peer(member.address)).unwrap());
    wait::until_true("the member is cut off", 10 * SECOND, || is_stale(member)).unwrap();
    leader.api().run("DELETE", &certificate, &Value::Null).unwrap();
    let requests = [
        ("POST", "/1.0/profiles", json!({"name": "p1"})),
        ("PATCH", "/1.0/instances/c1", json!({"config": {"user.a": "1"}})),
    ];
    let send = |(method, path, body): &(&str, &str, Value)| {
        cli.try_run(&["query", "--request", method, "--data", &body.to_string(), path])
    };
    std::thread::scope(|scope| {
        let sent = requests.each_ref().map(|request| scope.spawn(move || send(request)));
        std::thread::sleep(SECOND / 2);
        others.for_each(Node::heal);
        for request in sent {
            request.join().unwrap().unwrap_err();
        }
    });
    assert_eq!(leader.api().get("/1.0/profiles").unwrap(), json!(["/1.0/profiles/default"]));
    assert_eq!(leader.api().get("/1.0/instances/c1").unwrap()["config"].get("user.a"), None);
}
