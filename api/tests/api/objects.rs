//! Profiles, projects, networks, pools, and the server itself.

mod await_applied;

use serde_json::json;

use crate::world::World;

#[tokio::test]
async fn the_server_shows_itself() {
    let world = World::of(2).await;
    let client = world.client();
    assert_eq!(client.get("/").await.ok(), json!(["/1.0"]));
    let answer = client.get("/1.0").await;
    assert_eq!(answer.header("x-content-type-options"), "nosniff");
    let envelope = answer.json();
    for (key, value) in [
        ("type", json!("sync")),
        ("status", json!("Success")),
        ("status_code", json!(200)),
        ("operation", json!("")),
        ("error_code", json!(0)),
        ("error", json!("")),
    ] {
        assert_eq!(envelope[key], value, "{key}");
    }
    let server = answer.ok();
    assert_eq!(server["auth"], "trusted");
    assert_eq!(server["api_version"], "1.0");
    assert_eq!(server["auth_user_method"], "unix");
    assert_eq!(server["config"]["core.https_address"], "127.0.0.1:8443");
    let environment = &server["environment"];
    assert_eq!(environment["server"], "lxd");
    assert_eq!(environment["server_version"], "5.0.2");
    assert_eq!(environment["server_clustered"], true);
    assert_eq!(environment["server_name"], "node1");
    assert_eq!(environment["storage"], "dir");
    let drivers = environment["storage_supported_drivers"].as_array().unwrap();
    assert!(drivers.len() == 1 && drivers[0]["Name"] == "dir", "zfs-fuse is no default: {drivers:?}");
    assert_eq!(environment["certificate_fingerprint"].as_str().unwrap().len(), 64);
    let incus = client.incus().get("/1.0").await.ok();
    assert_eq!(incus["environment"]["server"], "incus");
    assert_eq!(incus["environment"]["server_version"], "6.0.4");
    // Another member's view of itself.
    assert_eq!(client.get("/1.0?target=node2").await.ok()["environment"]["server_name"], "node2");
    client.get("/1.0?target=nobody").await.error(404);
    client.get("/1.0/nothing").await.error(404);
    client.post("/1.0/metrics", json!({})).await.error(405);
}

#[tokio::test]
async fn server_keys() {
    let world = World::of(1).await;
    let client = world.client();
    client.patch("/1.0", json!({"config": {"cluster.offline_threshold": 30, "user.a": "b"}})).await.ok();
    let shown = client.get("/1.0").await.ok()["config"].clone();
    assert_eq!(shown["cluster.offline_threshold"], "30");
    // The returned configuration can be written back, including the node's address.
    let mut edited = shown.clone();
    edited["user.a"] = json!("");
    client.put("/1.0", json!({"config": edited})).await.ok();
    assert_eq!(client.get("/1.0").await.ok()["config"].get("user.a"), None);
    assert!(
        client
            .patch("/1.0", json!({"config": {"cluster.max_voters": "4"}}))
            .await
            .error(400)
            .contains("cluster.max_voters")
    );
    assert!(client.patch("/1.0", json!({"config": {"colour": "red"}})).await.error(400).contains("colour"));
    assert!(
        client
            .patch("/1.0", json!({"config": {"core.https_address": "x"}}))
            .await
            .error(400)
            .contains("core.https_address")
    );
}

#[tokio::test]
async fn profiles() {
    let world = World::of(1).await;
    let client = world.client();
    let created = client.post("/1.0/profiles", json!({"name": "web", "config": {"limits.cpu": "2"}})).await;
    assert_eq!((created.code.as_u16(), created.header("location")), (201, "/1.0/profiles/web"));
    assert_eq!(created.json()["metadata"], json!(null));
    client.post("/1.0/profiles", json!({"name": "web"})).await.error(409);
    let body = json!({"name": "c1", "source": {"type": "none"}, "profiles": ["default", "web"]});
    client.done(client.post("/1.0/instances", body).await).await;
    assert_eq!(client.get("/1.0/instances/c1").await.ok()["expanded_config"]["limits.cpu"], "2");
    let web = client.get("/1.0/profiles/web").await.ok();
    assert_eq!(web["used_by"], json!(["/1.0/instances/c1"]));
    // Some tools write back the whole envelope, merged with their changes.
    let config = json!({"limits.cpu": "3", "user.note": ""});
    client.put("/1.0/profiles/web", json!({"config": config, "type": "sync", "metadata": web})).await.ok();
    assert_eq!(client.get("/1.0/profiles/web").await.ok()["config"], json!({"limits.cpu": "3"}), "empty is unset");
    client.delete("/1.0/profiles/web").await.error(400);
    assert_eq!(client.post("/1.0/profiles/web", json!({"name": "www"})).await.code, 201);
    assert_eq!(client.get("/1.0/instances/c1").await.ok()["profiles"], json!(["default", "www"]));
    client.get("/1.0/profiles/none").await.error(404);
}

#[tokio::test]
async fn projects() {
    let world = World::of(1).await;
    let client = world.client();
    let features = json!({"features.images": "false", "features.profiles": "true", "user.a": "b"});
    assert_eq!(client.post("/1.0/projects", json!({"name": "p", "config": features})).await.code, 201);
    let shown = client.get("/1.0/projects/p").await.ok();
    assert_eq!(shown["config"]["user.a"], "b");
    assert_eq!(shown["config"]["features.profiles"], "true");
    client.put("/1.0/projects/p", shown).await.ok();
    let shared = json!({"name": "q", "config": {"features.storage.volumes": "false"}});
    assert_eq!(client.post("/1.0/projects", shared).await.code, 201);
    assert_eq!(client.get("/1.0/projects/q").await.ok()["config"]["features.storage.volumes"], "false");
    assert_eq!(
        client.get("/1.0/projects/p/state").await.ok()["resources"]["instances"],
        json!({"Limit": -1, "Usage": 0})
    );
    let access = client.get("/1.0/projects/p/access").await.ok();
    assert_eq!(access, json!([]), "the socket is root's, and no certificate");
    client.get("/1.0/projects/none/access").await.error(404);
    client.done(client.post("/1.0/projects/p", json!({"name": "r"})).await).await;
    client.delete("/1.0/projects/r").await.ok();
    client.delete("/1.0/projects/default").await.error(400);
}

#[tokio::test]
async fn networks() {
    let world = World::of(2).await;
    let client = world.client();
    // Creation in two steps, and in a single call.
    for member in ["node1", "node2"] {
        let step = client.post(&format!("/1.0/networks?target={member}"), json!({"name": "br1"})).await;
        assert_eq!(step.code, 201);
    }
    assert_eq!(client.get("/1.0/networks/br1").await.ok()["status"], "Pending");
    assert_eq!(client.post("/1.0/networks", json!({"name": "br1", "type": "bridge"})).await.code, 201);
    let shown = client.get("/1.0/networks/br1").await.ok();
    assert_eq!(shown["status"], "Created");
    assert_eq!(shown["locations"], json!(["node1", "node2"]));
    let address: ipnet::IpNet = shown["config"]["ipv4.address"].as_str().unwrap().parse().unwrap();
    assert!(!address.contains(&"10.99.0.1".parse::<std::net::IpAddr>().unwrap()), "it is in use: {address}");
    assert_eq!(shown["config"]["ipv4.nat"], "true");
    client.put("/1.0/networks/br1", shown.clone()).await.ok();
    assert_eq!(client.get("/1.0/networks/br1").await.ok()["config"], shown["config"]);
    let taken = json!({"name": "br2", "config": {"ipv4.address": "10.99.0.7/24"}});
    assert!(client.post("/1.0/networks", taken).await.error(400).contains("overlaps"));
    client.post("/1.0/networks", json!({"name": "br2", "type": "ovn"})).await.error(400);
    client.post("/1.0/networks", json!({"name": "averyverylongname"})).await.error(400);
    world.create("c1", false).await;
    assert!(client.delete("/1.0/networks/basaltbr0").await.error(400).contains("used by"));
    client.delete("/1.0/networks/br1").await.ok();
    let leases = client.get("/1.0/networks/basaltbr0/leases").await.ok();
    let kinds: Vec<&str> = leases.as_array().unwrap().iter().map(|l| l["type"].as_str().unwrap()).collect();
    assert!(kinds.contains(&"gateway") && kinds.iter().filter(|k| **k == "dynamic").count() == 2, "{leases}");
    assert_eq!(client.get("/1.0/networks/lo/state").await.ok()["type"], "loopback");
    client.get("/1.0/networks/nonesuch/state").await.error(404);
}

#[tokio::test]
async fn pools() {
    let world = World::of(2).await;
    let client = world.client();
    let step = json!({"name": "fast", "driver": "zfs", "config": {"size": "5GiB"}});
    assert_eq!(client.post("/1.0/storage-pools?target=node1", step).await.code, 201);
    assert_eq!(client.get("/1.0/storage-pools/fast").await.ok()["status"], "Pending");
    let other = json!({"name": "fast", "driver": "dir"});
    assert!(client.post("/1.0/storage-pools?target=node2", other).await.error(400).contains("must be zfs"));
    let bad = json!({"name": "fast", "driver": "zfs", "config": {"user.a": "b"}});
    client.post("/1.0/storage-pools?target=node2", bad).await.error(400);
    assert_eq!(client.post("/1.0/storage-pools", json!({"name": "fast", "driver": "zfs"})).await.code, 201);
    assert_eq!(client.get("/1.0/storage-pools/fast?target=node1").await.ok()["config"]["size"], "5GiB");
    assert_eq!(client.get("/1.0/storage-pools/fast?target=node2").await.ok()["config"], json!({}));
    assert!(
        client.post("/1.0/storage-pools", json!({"name": "x", "driver": "lvm"})).await.error(400).contains("driver")
    );
    let options = |options: &str| json!({"btrfs.mount_options": options});
    let quick = json!({"name": "quick", "driver": "btrfs", "config": options("compress=zstd")});
    assert_eq!(client.post("/1.0/storage-pools", quick).await.code, 201);
    client.patch("/1.0/storage-pools/quick", json!({"config": options("noatime")})).await.ok();
    let refused = client.patch("/1.0/storage-pools/quick", json!({"config": options("fubar")})).await.error(400);
    assert!(refused.contains("bad option"), "{refused}");
    let shown = client.get("/1.0/storage-pools/quick").await.ok();
    assert_eq!((&shown["driver"], &shown["config"]), (&json!("btrfs"), &options("noatime")));
    let shown = client.get("/1.0/storage-pools/default").await.ok();
    assert_eq!(shown["status"], "Created");
    assert_eq!(shown["used_by"], json!(["/1.0/profiles/default"]));
    assert_eq!(
        client.get("/1.0/storage-pools/default/resources").await.ok()["space"],
        json!({"used": 40, "total": 100})
    );
    world.create("c1", false).await;
    let volumes = client.get("/1.0/storage-pools/default/volumes?recursion=1").await.ok();
    assert_eq!(volumes[0]["name"], "c1");
    client.delete("/1.0/storage-pools/default").await.error(400);
    client.delete("/1.0/storage-pools/fast").await.ok();
}

#[tokio::test]
async fn a_pool_grows_on_one_member() {
    const POOL: &str = "/1.0/storage-pools/fast";
    let world = World::of(2).await;
    let client = world.client();
    let body = json!({"name": "fast", "driver": "btrfs", "config": {"size": "5GiB", "user.a": "b"}});
    assert_eq!(client.post("/1.0/storage-pools", body).await.code, 201);
    let [first, second] = ["node1", "node2"].map(|member| format!("{POOL}?target={member}"));
    let config = |key: &str, value: &str| json!({"config": {key: value}});
    client.patch(&second, config("size", "10GiB")).await.ok();
    for (path, size) in [(POOL, "5GiB"), (&*first, "5GiB"), (&*second, "10GiB")] {
        assert_eq!(client.get(path).await.ok()["config"], json!({"size": size, "user.a": "b"}), "{path}");
    }
    client.put(&second, json!({"config": {"size": "10GiB", "user.a": "c"}})).await.ok();
    assert_eq!(client.get(POOL).await.ok()["config"], json!({"size": "5GiB", "user.a": "c"}));
    for (path, change, says) in [
        (&*second, config("size", "1GiB"), "can only grow"),
        (&*second, config("size", ""), "cannot be unset"),
        (&*second, config("source", "/dev/sdb"), "cannot be changed"),
        (POOL, config("size", "20GiB"), "--target"),
    ] {
        let refused = client.patch(path, change).await.error(400);
        assert!(refused.contains(says), "{refused}");
    }
    assert_eq!(client.get(&second).await.ok()["config"]["size"], "10GiB");
}

#[tokio::test]
async fn the_resources_of_a_host_include_its_load() {
    let world = World::of(1).await;
    let resources = world.client().get("/1.0/resources").await.ok();
    assert!(resources["load"]["Processes"].as_u64().unwrap() > 0, "{resources}");
}
