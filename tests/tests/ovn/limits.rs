//! Rate limits of interfaces on OVN networks: meters of the switch, between members.

use basalt_tests::wait;
use serde_json::{Value, json};

use super::world::{TIMEOUT, World};

/// Seconds that it takes to send 10 MB from `c1` to `c2`, by the sender's clock.
fn seconds(world: &World) -> f64 {
    let to = world.address("c2", false);
    // Returns once port 5001 is open.
    let listen = "(sleep 60 | nc -l -p 5001 | wc -c >/run/count) </dev/null >/dev/null 2>&1 & \
                  for i in $(seq 100); do grep -qs ':1389 .*:0000 0A' /proc/net/tcp /proc/net/tcp6 && break; \
                  sleep 0.2; done";
    world.exec("c2", listen);
    let times = world.exec(
        "c1",
        &format!(
            "read a x </proc/uptime; dd if=/dev/zero bs=10000 count=1000 2>/dev/null | nc {to} 5001; \
             read b x </proc/uptime; echo $a $b"
        ),
    );
    let counted = "for i in $(seq 100); do [ -s /run/count ] && break; sleep 0.2; done; cat /run/count; rm /run/count";
    assert_eq!(world.exec("c2", counted), "10000000", "all data arrives");
    let (begun, ended) = times.split_once(' ').unwrap();
    ended.parse::<f64>().unwrap() - begun.parse::<f64>().unwrap()
}

pub(super) fn interface_limits_are_enforced(world: &World) {
    world.inner();
    world.launch("c1", 1, "inner");
    world.launch("c2", 2, "inner");
    world.reaches("c1", world.address("c2", false));
    let set = |name: &str, more: &Value| {
        let mut nic = json!({"type": "nic", "name": "eth0", "network": "inner"});
        nic.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
        world.run("PATCH", &format!("/1.0/instances/{name}"), &json!({"devices": {"eth0": nic}}));
    };
    // 10 MB take 8 s at 10 Mbit/s. Without a limit the time depends on this host's load, and must be less than half of
    // that to be distinguishable.
    let unlimited_time = || Ok(Some(seconds(world)).filter(|took| *took < 4.0));
    let unlimited = wait::until("10 MB without a limit", 2 * TIMEOUT, unlimited_time).unwrap();
    println!("measured: 10 MB in {unlimited:.1} s");
    for (name, key) in [("c1", "limits.egress"), ("c2", "limits.ingress")] {
        set(name, &json!({key: "10Mbit"}));
        let limited = || Ok(seconds(world) > f64::max(4.0, unlimited + 2.0));
        wait::until_true(&format!("{key} is enforced"), 2 * TIMEOUT, limited).unwrap();
        set(name, &Value::Null);
        wait::until_true(&format!("{key} is no longer enforced"), 2 * TIMEOUT, || Ok(seconds(world) < 4.0)).unwrap();
    }
    let response = world.first().api().call(
        "PATCH",
        "/1.0/instances/c1",
        &json!({"devices": {"eth0": {"type": "nic", "name": "eth0", "network": "inner", "limits.priority": "3"}}}),
    );
    let response = response.unwrap();
    assert!(response.status == 400 && response.json().to_string().contains("limits.priority"), "{:?}", response.json());
}
