//! A tenant with the same subnet as another project, and a traffic limit.

use basalt_tests::wait;
use serde_json::{Value, json};

use super::endpoint::Endpoint;
use super::world::{TIMEOUT, World};

/// The address of both `c1` and the tenant's `t1`.
const SAME: &str = "10.200.1.9";

/// Starts `t1`, and returns its network stack.
fn start(world: &World) -> Endpoint {
    world.run("PUT", "/1.0/instances/t1/state?project=t", &json!({"action": "start"}));
    let state = world.first().api().get("/1.0/instances/t1/state?project=t").unwrap();
    Endpoint::new("t1", format!("/proc/{}/ns/net", state["pid"]))
}

pub(super) fn a_tenant_has_its_own_subnet_and_traffic_limit(world: &World) {
    world.inner();
    world.launch_with("c1", 1, "inner", &json!({"ipv4.address": SAME}));
    let config = json!({"features.networks": "true", "features.images": "false", "limits.traffic": "1GB"});
    world.run("POST", "/1.0/projects", &json!({"name": "t", "config": config}));
    let config = json!({"network": "outside", "ipv4.address": "10.200.1.1/24", "ipv4.nat": "true"});
    world.run("POST", "/1.0/networks?project=t", &json!({"name": "lan", "type": "ovn", "config": config}));
    let root = &world.first().api().get("/1.0/profiles/default").unwrap()["devices"]["root"];
    let devices = json!({"root": root, "eth0": {"type": "nic", "network": "lan", "ipv4.address": SAME}});
    let body = json!({"name": "t1", "source": {"type": "image", "alias": "busybox"}, "devices": devices});
    let [_, second, third] = [0, 1, 2].map(|at| &world.bed.nodes[at]);
    world.run("POST", &format!("/1.0/instances?project=t&target={}", second.name), &body);

    // Each reaches the outside through its own router.
    let outside = world.external();
    let gateway = world.gateways()[0];
    let _served = outside.serve(&[7001]);
    let c1 = world.endpoint("c1");
    let t1 = start(world);
    let seen = [&c1, &t1].map(|from| from.wait_response((gateway, 7001).into(), "outside"));
    assert_ne!(seen[0], seen[1]);

    // It sends a little more than 1 MB on each of two members.
    let send = |from: &Endpoint| {
        from.wait_response((gateway, 7001).into(), "outside");
        from.run(&["busybox", "ping", "-q", "-A", "-c", "1000", "-s", "1000", &gateway.to_string()]).unwrap();
    };
    send(&t1);
    world.run("PUT", "/1.0/instances/t1/state?project=t", &json!({"action": "stop", "force": true}));
    world.first().basalt(&["--project", "t", "move", "t1", "--target", &third.name]).unwrap();
    let t1 = start(world);
    send(&t1);
    for node in &world.bed.nodes {
        let sent = wait::until("each member has the sum", TIMEOUT, || {
            let state = node.api().get("/1.0/projects/t/state")?;
            Ok(state["resources"]["traffic"]["Usage"].as_u64().filter(|sent| *sent > 2_000_000))
        });
        assert!(sent.unwrap() < 2_500_000, "counted twice");
    }

    let set = |config: Value| world.run("PATCH", "/1.0/projects/t", &json!({"config": config}));
    let meters = || world.bed.central()?.nbctl(&["--bare", "--columns=bandwidth", "list", "qos"]);
    set(json!({"limits.traffic": "2MB", "limits.traffic.action": "throttle"}));
    wait::until_true("the tenant is throttled", TIMEOUT, || Ok(meters()?.matches("rate=1000").count() == 2)).unwrap();
    set(json!({"limits.traffic.action": "suspend"}));
    wait::until_true("the tenant is blocked", TIMEOUT, || Ok(!t1.ping(gateway))).unwrap();
    assert!(c1.ping(gateway));
    set(json!({"limits.traffic": "1GB"}));
    t1.wait_response((gateway, 7001).into(), "outside");
    world.first().basalt(&["--project", "t", "delete", "--force", "t1"]).unwrap();
}
