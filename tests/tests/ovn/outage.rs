//! Outages of the OVN databases: running guests are not affected, and requests made in the meantime take effect
//! afterwards, once.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use basalt_tests::testbed::Central;
use basalt_tests::{facility, require, wait};
use serde_json::{Value, json};

use super::world::{SECOND, TIMEOUT, World};

/// Duration of the outage of the northbound database.
const OUTAGE: Duration = Duration::from_secs(60);
/// Limit for requests, which do not wait for a database.
const PROMPT: Duration = Duration::from_secs(10);

#[test]
#[ignore = "make deep"]
fn guests_and_requests_survive_database_outages() {
    require!(facility::ovn());
    let world = World::new();
    world.inner();
    for number in 1..=3 {
        world.launch(&format!("c{number}"), number, "inner");
    }
    let [_, second, third] = ["c1", "c2", "c3"].map(|name| world.address(name, false));
    world.reaches("c1", second);
    world.reaches("c1", third);
    let central = world.bed.central().unwrap();
    southbound(&world, central);
    northbound(&world, central);
}

/// Without the southbound database, no new port can be bound, and the state of a network reports why the location of
/// its ports is unknown.
fn southbound(world: &World, central: &Central) {
    let second = world.address("c2", false);
    central.stop_southbound();
    let state = || world.first().api().get("/1.0/networks/inner/state");
    wait::until("the state reports what is missing", TIMEOUT, || {
        let missing = state()?["basalt_path"]["lacking"].as_str().unwrap_or_default().to_owned();
        Ok((!missing.is_empty()).then_some(missing))
    })
    .unwrap();
    let info = world.first().basalt(&["network", "info", "inner"]).unwrap();
    assert!(info.contains("the locations of ports are unknown"), "{info}");
    let doctor = world.first().api().get("/1.0/networks/inner/doctor").unwrap();
    assert_eq!(doctor["healthy"], false, "{doctor}");
    let trace = world.first().api().call("GET", "/1.0/network-trace?instance=c1&address=192.0.2.1", &Value::Null);
    assert!(trace.unwrap().status >= 400);
    // Existing flows stay.
    world.reaches("c1", second);
    central.start_southbound().unwrap();
    wait::until_true("nothing is missing in the state", TIMEOUT, || Ok(state()?["basalt_path"]["lacking"] == ""))
        .unwrap();
    world.launch("s1", 2, "inner");
    let address = world.address("s1", false);
    world.reaches("c1", address);
}

/// Without the northbound database, requests still succeed. In the end it has one row for each object that still
/// exists, and none for others.
fn northbound(world: &World, central: &Central) {
    let second = world.address("c2", false);
    let begun = Instant::now();
    central.stop_northbound();
    let promptly = |what: &str, request: &dyn Fn()| {
        let begun = Instant::now();
        request();
        assert!(begun.elapsed() < PROMPT, "{what} took {:?}", begun.elapsed());
    };
    let later =
        json!({"network": "outside", "ipv4.address": "10.200.7.1/24", "ipv4.nat": "true", "ipv6.address": "none"});
    promptly("a network", &|| world.network("later", "ovn", &later));
    promptly("a network that is deleted again", &|| world.network("never", "ovn", &json!({"network": "none"})));
    world.launch("c4", 3, "inner");
    world.launch("d1", 1, "later");
    world.launch("d2", 2, "later");
    world.launch("gone", 2, "inner");
    promptly("a stop", &|| drop(world.first().api().act("gone", "stop", true).unwrap()));
    promptly("a deletion", &|| drop(world.run("DELETE", "/1.0/instances/gone", &Value::Null)));
    promptly("a network's deletion", &|| drop(world.run("DELETE", "/1.0/networks/never", &Value::Null)));
    let acl = json!({"name": "open", "ingress": [{"action": "allow", "state": "enabled", "protocol": "icmp4"}]});
    promptly("an ACL", &|| drop(world.run("POST", "/1.0/network-acls", &acl)));
    let assign = json!({"config": {"security.acls": "open", "security.acls.default.egress.action": "allow"}});
    promptly("the ACL of a network", &|| drop(world.run("PATCH", "/1.0/networks/later", &assign)));
    while begun.elapsed() < OUTAGE {
        // Running guests are not affected.
        world.reaches("c1", second);
        promptly("a list of networks", &|| drop(world.run("GET", "/1.0/networks?recursion=1", &Value::Null)));
        std::thread::sleep(5 * SECOND);
    }
    central.start_northbound().unwrap();
    let fourth = world.address("c4", false);
    world.reaches("c1", fourth);
    world.address("d1", false);
    let other = world.address("d2", false);
    world.reaches("d1", other);
    world.reaches("d1", world.gateways()[0]);
    // The ports of c1 to c4, s1, d1 and d2.
    let ports = world.ports();
    assert_eq!(ports.len(), ports.iter().collect::<BTreeSet<_>>().len(), "{ports:?}");
    assert_eq!(ports.len(), 7, "{ports:?}");
    let routers = central.nbctl(&["--bare", "--columns=name", "list", "logical_router"]).unwrap();
    assert_eq!(routers.lines().filter(|line| !line.is_empty()).count(), 2, "{routers}");
}
