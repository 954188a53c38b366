//! Bad values are refused by name, by the same rule on every path. What a snapshot refers to may be deleted.

use basalt_model::keys::check::Check;
use basalt_model::keys::instance;
use serde_json::{Value, json};

use crate::world::World;

/// The ways to set the configuration of an instance or a profile.
const PATHS: &[(&str, &str)] = &[
    ("POST", "/1.0/instances"),
    ("POST copy", "/1.0/instances"),
    ("PUT", "/1.0/instances/c1"),
    ("PATCH", "/1.0/instances/c1"),
    ("POST", "/1.0/profiles"),
    ("PUT", "/1.0/profiles/default"),
    ("PATCH", "/1.0/profiles/default"),
];

async fn refused(world: &World, (method, url): (&str, &str), key: &str, value: &str) {
    let client = world.client();
    let mut body = json!({"config": {key: value}});
    match method {
        "POST" => body["name"] = json!("new"),
        "POST copy" => (body["name"], body["source"]) = (json!("new"), json!({"type": "copy", "source": "c1"})),
        _ => {}
    }
    if (method, url) == ("POST", "/1.0/instances") {
        body["source"] = json!({"type": "none"});
    }
    let answer = match method {
        "PUT" => client.put(url, body).await,
        "PATCH" => client.patch(url, body).await,
        _ => client.post(url, body).await,
    };
    assert_eq!(answer.code, 400, "{method} {url} {key}={value:?}");
    let why = answer.error(400);
    assert!(why.contains(key), "{method} {url} {key}={value:?}: {why}");
}

#[tokio::test]
async fn bad_values_are_refused_on_every_path() {
    let world = World::of(1).await;
    world.create("c1", false).await;
    let flags = instance::TABLE.iter().filter(|entry| entry.check == Check::Bool).map(|entry| entry.name);
    let flags = flags.filter(|key| instance::is_editable(key));
    let flags = flags.flat_map(|key| [(key, "ture"), (key, "true ")]);
    let others = [
        ("raw.lxc", "lxc.notaconfigkey=x"),
        ("environment.A", "a\nb"),
        ("environment.A=B", "c"),
        ("linux.sysctl.a b", "1"),
        ("volatile.eth0.hwaddr", "zz"),
    ];
    for (key, value) in flags.chain(others) {
        for path in PATHS {
            refused(&world, *path, key, value).await;
        }
    }
    let good =
        json!({"config": {"raw.lxc": "lxc.cap.drop = sys_time", "environment.PS1": "# ", "boot.autostart": "yes"}});
    for path in ["/1.0/instances/c1", "/1.0/profiles/default"] {
        world.client().patch(path, good.clone()).await.ok();
    }
}

#[tokio::test]
async fn profiles_have_no_volatile_keys() {
    let world = World::of(1).await;
    for path in PATHS.iter().filter(|(_, url)| url.starts_with("/1.0/profiles")) {
        refused(&world, *path, "volatile.uuid", "2d8bbd10-6b1f-4b6a-a1b5-1d5b8c9c2f10").await;
        refused(&world, *path, "volatile.eth0.hwaddr", "00:16:3e:00:00:01").await;
    }
}

#[tokio::test]
async fn a_snapshot_outlives_what_it_refers_to() {
    let world = World::of(1).await;
    let client = world.client();
    let lab = json!({"name": "lab", "config": {"ipv4.address": "10.98.0.1/24"}});
    assert_eq!(client.post("/1.0/networks", lab).await.code, 201);
    let root = json!({"type": "disk", "path": "/", "pool": "default"});
    let web = json!({"name": "web", "devices": {"root": root}, "config": {"user.a": "1"}});
    assert_eq!(client.post("/1.0/profiles", web).await.code, 201);
    let body = json!({
        "name": "c1", "source": {"type": "none"}, "profiles": ["web"], "config": {"user.b": "2"},
        "devices": {"eth1": {"type": "nic", "network": "lab"}, "data": {"type": "disk", "source": "/srv", "path": "/srv", "readonly": "true"}},
    });
    client.done(client.post("/1.0/instances", body).await).await;
    client.done(client.post("/1.0/instances/c1/snapshots", json!({"name": "s"})).await).await;

    client.done(client.put("/1.0/instances/c1", json!({"profiles": ["default"]})).await).await;
    client.delete("/1.0/profiles/web").await.ok();
    let copy = json!({"name": "c2", "source": {"type": "copy", "source": "c1/s"}});
    client.done(client.post("/1.0/instances", copy).await).await;
    let copied = client.get("/1.0/instances/c2").await.ok();
    assert_eq!((&copied["profiles"], &copied["expanded_devices"]["root"]["pool"]), (&json!([]), &json!("default")));
    client.delete("/1.0/instances/c2").await;
    crate::world::eventually("c2 is gone", async || client.get("/1.0/instances/c2").await.code == 404).await;

    client.delete("/1.0/networks/lab").await.ok();
    // Clients of LXD and Incus send back what the snapshot has.
    let snapshot = client.get("/1.0/instances/c1/snapshots/s").await.ok();
    assert_eq!(snapshot["profiles"], json!(["web"]));
    for (name, devices, profiles) in
        [("c3", snapshot["devices"].clone(), snapshot["profiles"].clone()), ("c4", json!({}), Value::Null)]
    {
        let source = json!({"type": "copy", "source": "c1/s"});
        let copy = json!({"name": name, "source": source, "devices": devices, "profiles": profiles});
        let copied = client.post("/1.0/instances", copy).await;
        let reported = "profile web; device eth1, which needs network lab";
        assert!(copied.header("warning").contains(reported), "{copied:?}");
        client.done(copied).await;
        let devices = client.get(&format!("/1.0/instances/{name}")).await.ok()["devices"].clone();
        let devices: Vec<&String> = devices.as_object().unwrap().keys().collect();
        assert_eq!(devices, ["data", "eth1", "root"]);
        client.done(client.delete(&format!("/1.0/instances/{name}")).await).await;
    }
    let own = json!({"eth1": {"type": "nic", "network": "lab", "name": "eth5"}});
    let copy = json!({"name": "c5", "source": {"type": "copy", "source": "c1/s"}, "devices": own});
    assert!(client.post("/1.0/instances", copy).await.error(404).contains("lab"), "its user asks for it");
    let restored = client.done(client.put("/1.0/instances/c1", json!({"restore": "s"})).await).await;
    assert_eq!(restored.metadata.unwrap()["left_out"], json!(["profile web", "device eth1, which needs network lab"]));
    let shown = client.get("/1.0/instances/c1").await.ok();
    assert_eq!((&shown["profiles"], &shown["config"]["user.b"]), (&json!([]), &json!("2")));
    let devices: Vec<&String> = shown["devices"].as_object().map(|all| all.keys().collect()).unwrap_or_default();
    assert_eq!(devices, ["data", "eth1", "root"]);
    assert_eq!(shown["devices"]["eth1"]["type"], "none");
    assert_eq!(shown["expanded_devices"]["root"]["pool"], "default");
}
