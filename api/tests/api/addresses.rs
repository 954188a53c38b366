//! Fixed addresses of interfaces: unique on a network whatever the project, and not copied.

use serde_json::{Value, json};

use crate::volatile::put_back;
use crate::world::World;

/// Creates a cluster with a network of a known subnet, and a project that uses it too.
async fn world() -> World {
    let world = World::of(1).await;
    let client = world.client();
    let config = json!({"ipv4.address": "10.9.0.1/24", "ipv6.address": "none", "bridge.scope": "member"});
    let lab = json!({"name": "lab", "type": "bridge", "config": config});
    assert_eq!(client.post("/1.0/networks", lab).await.code, 201);
    let blue = json!({"name": "blue", "config": {"features.profiles": "false"}});
    assert_eq!(client.post("/1.0/projects", blue).await.code, 201);
    world
}

fn instance(name: &str, fixed: Value) -> Value {
    let mut nic = json!({"type": "nic", "network": "lab"});
    nic.as_object_mut().unwrap().extend(fixed.as_object().unwrap().clone());
    json!({"name": name, "source": {"type": "none"}, "devices": {"eth0": nic}})
}

#[tokio::test]
async fn an_address_of_another_project_is_a_conflict_that_names_nobody() {
    let world = world().await;
    let client = world.client();
    for fixed in [json!({"ipv4.address": "10.9.0.5"}), json!({"hwaddr": "00:16:3e:00:00:05"})] {
        client.done(client.post("/1.0/instances?project=blue", instance("secret", fixed.clone())).await).await;
        let why = client.post("/1.0/instances", instance("a", fixed.clone())).await.error(409);
        assert!(why.contains("eth0") && !why.contains("secret") && !why.contains("blue"), "{why}");
        client.done(client.post("/1.0/instances", instance("a", json!({}))).await).await;
        client.patch("/1.0/instances/a", json!({"devices": instance("a", fixed)["devices"]})).await.error(409);
        for url in ["/1.0/instances/a", "/1.0/instances/secret?project=blue"] {
            client.done(client.delete(url).await).await;
        }
    }
    let why = client.post("/1.0/instances", instance("a", json!({"ipv4.address": "10.8.0.5"}))).await.error(400);
    assert!(why.contains("devices.eth0.ipv4.address: 10.8.0.5"), "{why}");
}

#[tokio::test]
async fn a_copy_starts_without_the_addresses_of_its_source() {
    let world = world().await;
    let client = world.client();
    let fixed = json!({"ipv4.address": "10.9.0.5", "hwaddr": "00:16:3e:00:00:05", "mtu": "1400"});
    client.done(client.post("/1.0/instances", instance("a", fixed)).await).await;
    let source = json!({"type": "copy", "source": "a"});
    // `lxc copy` and `incus copy` send the devices of the source back.
    let sent = client.get("/1.0/instances/a").await.ok()["devices"].clone();
    for (name, devices) in [("b", json!({})), ("c", sent)] {
        let body = json!({"name": name, "source": source, "devices": devices});
        let answer = client.post("/1.0/instances", body).await;
        let warnings = format!("{:?}", answer.headers);
        assert!(warnings.contains("left out: devices.eth0.ipv4.address: 10.9.0.5 is not available"), "{warnings}");
        client.done(answer).await;
        let copy = client.get(&format!("/1.0/instances/{name}")).await.ok();
        assert_eq!(copy["devices"]["eth0"], json!({"type": "nic", "network": "lab", "mtu": "1400"}));
        assert!(copy["config"]["volatile.eth0.hwaddr"].is_string());
    }
    // An interface whose filter needs the address cannot be copied without it.
    let filtered = json!({"ipv4.address": "10.9.0.6", "security.ipv4_filtering": "true"});
    client.done(client.post("/1.0/instances", instance("f", filtered)).await).await;
    let body = json!({"name": "g", "source": {"type": "copy", "source": "f"}});
    let why = client.post("/1.0/instances", body).await.error(400);
    assert!(why.contains("devices.eth0.security.ipv4_filtering: needs ipv4.address"), "{why}");
}

#[tokio::test]
async fn a_refreshed_copy_keeps_its_own_addresses() {
    const COPY: &str = "/1.0/instances/b";
    let world = world().await;
    let client = world.client();
    let fixed = |end: u8| json!({"ipv4.address": format!("10.9.0.{end}"), "hwaddr": format!("00:16:3e:00:00:0{end}")});
    for (name, end) in [("a", 5), ("b", 6)] {
        client.done(client.post("/1.0/instances", instance(name, fixed(end))).await).await;
    }
    client.done(client.post("/1.0/instances/a/snapshots", json!({"name": "s"})).await).await;
    let refresh = json!({"name": "b", "source": {"type": "copy", "source": "a", "refresh": true}});
    client.done(client.post("/1.0/instances", refresh).await).await;
    assert_eq!(client.get(COPY).await.ok()["devices"], instance("b", fixed(6))["devices"]);
    client.done(client.put(COPY, json!({"restore": "s"})).await).await;
    assert_eq!(client.get(COPY).await.ok()["devices"], instance("b", fixed(6))["devices"]);
    // As `lxc copy --refresh` and `incus copy --refresh` do in the end: the configuration of the source for the copy.
    let mut sent = client.get("/1.0/instances/a").await.ok();
    sent["devices"]["eth0"]["mtu"] = json!("1400");
    let ended = client.done(put_back(client, &client.get(COPY).await, COPY, &sent).await).await;
    let warning = ended.metadata.unwrap()["warning"].as_str().unwrap().to_owned();
    assert!(warning.contains("devices.eth0.ipv4.address stays 10.9.0.6: 10.9.0.5 belongs to "), "{warning}");
    let read = client.get(COPY).await;
    let mut own = read.ok();
    let mut expected = instance("b", fixed(6))["devices"].clone();
    expected["eth0"]["mtu"] = json!("1400");
    assert_eq!(own["devices"], expected);
    // An address that the user names is refused.
    own["devices"]["eth0"]["ipv4.address"] = json!("10.9.0.5");
    put_back(client, &read, COPY, &own).await.error(409);
}

#[tokio::test]
async fn a_copy_keeps_an_address_that_is_free() {
    let world = world().await;
    let client = world.client();
    let fixed = instance("a", json!({"ipv4.address": "10.9.0.5", "hwaddr": "00:16:3e:00:00:05"}));
    client.done(client.post("/1.0/instances", fixed).await).await;
    client.done(client.post("/1.0/instances/a/snapshots", json!({"name": "s"})).await).await;
    let moved = instance("a", json!({"ipv4.address": "10.9.0.6", "hwaddr": "00:16:3e:00:00:05"}));
    client.patch("/1.0/instances/a", json!({"devices": moved["devices"]})).await.ok();
    let body = json!({"name": "b", "source": {"type": "copy", "source": "a/s"}});
    client.done(client.post("/1.0/instances", body).await).await;
    let expected = instance("b", json!({"ipv4.address": "10.9.0.5"}));
    assert_eq!(client.get("/1.0/instances/b").await.ok()["devices"], expected["devices"]);
}
