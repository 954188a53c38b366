//! The switch of a host: its identity, the ports of guests, and the bridge to the uplink.

use basalt_tests::{host, wait};
use serde_json::Value;

use super::world::{TIMEOUT, World};

/// A host's agent configures its switch, and keeps one port for each interface of a guest.
pub(super) fn each_guest_has_one_port(world: &World) {
    world.inner();
    let node = &world.bed.nodes[0];
    let switch = node.switch().unwrap();
    let setting = |key: &str| switch.vsctl(&["get", "open", ".", &format!("external-ids:{key}")]).unwrap();
    assert_eq!(setting("system-id").trim().trim_matches('"'), node.name);
    wait::until_true("the bridge mapping", TIMEOUT, || Ok(setting("ovn-bridge-mappings").contains("outside:bsu")))
        .unwrap();
    assert!(switch.vsctl(&["iface-to-br", "eth2"]).unwrap().starts_with("bsu"));

    world.launch("c1", 1, "inner");
    let bound = switch.bound().unwrap();
    let [(interface, port)] = &bound[..] else { panic!("{bound:?}") };
    assert!(port.starts_with("basalt-net") && port.contains("-instance-") && port.ends_with("-eth0"), "{port}");
    assert_eq!(
        switch.vsctl(&["get", "interface", interface, "error"]).unwrap().trim(),
        "[]",
        "the interface has no error"
    );
    assert_eq!(
        world.exec("c1", "cat /sys/class/net/eth0/mtu"),
        "1442",
        "a packet and its Geneve header fit into 1500 bytes"
    );
    let pid = world.first().api().get("/1.0/instances/c1/state").unwrap()["pid"].to_string();
    let features = host::run(&["nsenter", "--target", &pid, "--net", "ethtool", "-k", "eth0"]).unwrap();
    assert!(features.contains("tx-checksumming: off"), "{features}");

    // Neither a restart of the agent nor a reboot of the guest creates another port. Stopping the guest removes it.
    world.reboot_without_agent("c1", node, interface);
    wait::until_true("the same port is bound without an agent", TIMEOUT, || Ok(switch.bound()? == bound)).unwrap();
    node.start().unwrap();
    node.wait_ready().unwrap();
    wait::until_true("c1 is adopted", TIMEOUT, || Ok(world.first().api().status("c1")? == "Running")).unwrap();
    assert_eq!(switch.bound().unwrap(), bound);
    world.first().api().act("c1", "stop", true).unwrap();
    wait::until_true("the port is removed", TIMEOUT, || Ok(switch.bound()?.is_empty())).unwrap();

    // A leftover port is removed, a foreign one is not.
    node.kill();
    let add = |name: &str, port: &str| {
        let ids = [format!("external_ids:iface-id={port}"), format!("external_ids:basalt_port={port}")];
        switch
            .vsctl(&["--no-wait", "add-port", "br-int", name, "--", "set", "interface", name, &ids[0], &ids[1]])
            .unwrap();
    };
    add("leaked", "basalt-net1-instance-11111111-1111-4111-8111-111111111111-eth0");
    add("foreign", "vm1");
    node.start().unwrap();
    let foreign = [("foreign".to_owned(), "vm1".to_owned())];
    wait::until_true("the leftover port is removed", TIMEOUT, || Ok(switch.bound()? == foreign)).unwrap();
    // The bridge mapping is removed with the last network that needs it.
    world.first().api().delete("c1").unwrap();
    for network in ["inner", "outside"] {
        world.run("DELETE", &format!("/1.0/networks/{network}"), &Value::Null);
    }
    let mapped = || switch.vsctl(&["--if-exists", "get", "open", ".", "external-ids:ovn-bridge-mappings"]);
    wait::until_true("the bridge mapping is removed", TIMEOUT, || Ok(mapped()?.trim().is_empty())).unwrap();
    // The bridge is removed after the mapping.
    wait::until_true("eth2 is free", TIMEOUT, || Ok(switch.vsctl(&["iface-to-br", "eth2"]).is_err())).unwrap();
}
