//! Diagnostics for operators: the path through a network, its problems, and traces of packets.

use std::process::Output;

use basalt_tests::testbed::Node;
use basalt_tests::wait;
use serde_json::{Value, json};

use super::faults::active_gateway;
use super::world::{TIMEOUT, World};

/// Returns what a command prints, and its exit code.
fn output(node: &Node, arguments: &[&str]) -> anyhow::Result<(String, Option<i32>)> {
    let Output { status, stdout, stderr } = node.basalt_raw(arguments)?;
    let text = [stdout, stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    Ok((text, status.code()))
}

/// Waits until the output of a command contains `part`, with that exit code. Returns the output.
fn wait_output(node: &Node, arguments: &[&str], part: &str, code: i32) -> String {
    let mut last = String::new();
    let found = wait::until_true(&format!("basalt {arguments:?}: {part}"), TIMEOUT, || {
        let (text, exit_code) = output(node, arguments)?;
        let as_expected = text.contains(part) && exit_code == Some(code);
        last = text;
        Ok(as_expected)
    });
    assert!(found.is_ok(), "{arguments:?}: no {part:?} with exit code {code}: {last}");
    last
}

pub(super) fn operators_see_paths_and_problems(world: &World) {
    world.inner();
    world.launch("c1", 1, "inner");
    world.launch("c2", 2, "inner");
    let first = world.first();
    let third = &world.bed.nodes[2];
    let second = world.address("c2", false);
    world.address("c1", false);
    let [outside, _] = world.gateways();
    world.reaches("c1", second);
    world.reaches("c1", outside);

    // Any member knows the path, even one without an instance.
    wait::until("the third member reports the path", TIMEOUT, || {
        // Read in each attempt: OVN moves the gateway whenever a BFD session changes its state.
        let active = active_gateway(world)?;
        let state = third.api().get("/1.0/networks/inner/state")?;
        anyhow::ensure!(state["ovn"]["chassis"] == json!(active), "{state}");
        let info = third.basalt(&["network", "info", "inner"])?;
        for part in [&format!("gateway {active}"), "router basalt-net", "switch basalt-net", "c1", "c2", " UP "] {
            anyhow::ensure!(info.contains(part), "{part:?} is not in {info}");
        }
        Ok(Some(()))
    })
    .unwrap();
    wait_output(third, &["network", "doctor", "inner"], "inner is healthy", 0);
    wait::until("the first member finds the network healthy, too", TIMEOUT, || {
        let (text, _) = output(first, &["network", "doctor", "inner", "--format", "json"])?;
        let found: Value = serde_json::from_str(&text)?;
        let hosts = found["hosts"].as_object().map(serde_json::Map::len);
        anyhow::ensure!((&found["healthy"], hosts) == (&json!(true), Some(3)), "{found}");
        Ok(Some(()))
    })
    .unwrap();

    // Traces of packets.
    let names: Vec<&str> = world.bed.nodes.iter().map(|node| node.name.as_str()).collect();
    let to = second.to_string();
    let trace =
        wait_output(first, &["network", "trace", "c1", &to], &format!("delivered to eth0 of c2 on {}", names[1]), 0);
    assert!(trace.contains("switch of inner  comes in from eth0 of c1"), "{trace}");
    let out = outside.to_string();
    let trace = wait::until("a trace leaves through the active gateway", TIMEOUT, || {
        let leaves = format!("leaves by outside, through {}", active_gateway(world)?);
        let trace = first.basalt(&["network", "trace", "c1", &out, "--protocol", "tcp", "--port", "80"])?;
        anyhow::ensure!(trace.contains(&leaves), "{leaves:?} is not in {trace}");
        Ok(Some(trace))
    })
    .unwrap();
    assert!(trace.contains("is routed to the uplink") && trace.contains("(NAT)"), "{trace}");
    wait_output(third, &["network", "trace", "c1", "10.200.1.1"], "answered by the router", 0);
    wait_output(third, &["network", "trace", "c1", "10.200.1.77"], "no interface of network inner has 10.200.1.77", 1);
    let raw = wait_output(third, &["network", "trace", "c2", &out, "--verbose"], "lr_in_ip_routing", 0);
    assert!(raw.contains("ingress(dp="), "{raw}");

    // A trace names the ACL that drops a packet.
    let rule = json!({"action": "drop", "protocol": "tcp", "destination_port": "23"});
    world.run("POST", "/1.0/network-acls", &json!({"name": "strict", "ingress": [rule]}));
    let keys = json!({"config": {
        "security.acls": "strict",
        "security.acls.default.ingress.action": "allow",
        "security.acls.default.egress.action": "allow",
    }});
    world.run("PATCH", "/1.0/networks/inner", &keys);
    let telnet = ["network", "trace", "c1", &to, "--protocol", "tcp", "--port", "23"];
    wait_output(first, &telnet, "dropped: switch of inner: ACL strict, ingress rule 0", 1);

    // An interface that was unplugged while its agent was down.
    let node = &world.bed.nodes[1];
    let switch = node.switch().unwrap();
    node.kill();
    let (interface, _) = switch.bound().unwrap().remove(0);
    switch.vsctl(&["del-port", "br-int", &interface]).unwrap();
    let text = wait_output(first, &["network", "doctor", "inner"], "eth0 of c2 is not plugged in", 1);
    assert!(text.contains("cannot inspect its switch"), "{text}");
    wait_output(first, &["network", "trace", "c1", &to], "eth0 of c2 on", 1);
    node.start().unwrap();
    node.wait_ready().unwrap();
    // The member may have been down long enough to count as offline until its next heartbeat.
    wait::until_true("c2 is stopped", TIMEOUT, || {
        let api = first.api();
        Ok(api.status("c2")? == "Stopped" || api.act("c2", "stop", true).map(|_| true)?)
    })
    .unwrap();

    // With a dead switch and a database that is down, the remaining information is still shown.
    switch.kill();
    wait_output(first, &["network", "doctor", "inner"], "ovn-controller has not followed", 1);
    let central = world.bed.central().unwrap();
    central.stop_northbound();
    wait_output(first, &["network", "doctor", "inner"], "cannot query the northbound database", 1);
    let info = first.basalt(&["network", "info", "inner"]).unwrap();
    assert!(info.contains("c1") && info.contains("router basalt-net"), "{info}");
    central.start_northbound().unwrap();
}
