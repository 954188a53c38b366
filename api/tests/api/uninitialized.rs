//! A host without a cluster, set up by the stock Incus client, and that client's assumptions.

use std::process::Stdio;

use http::Method;
use serde_json::json;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::world::World;

/// Runs `incus`, which must succeed. Returns false if it is not installed.
async fn incus(world: &World, line: &str, input: &str) -> bool {
    let home = world.directory.path().join("home");
    std::fs::create_dir_all(&home).unwrap();
    let child = Command::new("incus")
        .args(line.split(' '))
        .env("INCUS_SOCKET", &world.nodes[0].socket)
        .env("INCUS_CONF", &home)
        .env("HOME", &home)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let Ok(mut child) = child else {
        basalt_facility::skip("api::fresh", "incus is not installed");
        return false;
    };
    child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
    let ended = tokio::time::timeout(std::time::Duration::from_secs(60), child.wait_with_output()).await;
    let ended = ended.expect("it ends").unwrap();
    assert!(ended.status.success(), "incus {line}: {}", String::from_utf8_lossy(&ended.stderr));
    true
}

#[tokio::test(flavor = "multi_thread")]
async fn incus_sets_it_up_without_questions() {
    let world = World::fresh().await;
    if !incus(&world, "admin init --auto", "").await {
        return;
    }
    let client = world.client();
    assert_eq!(client.get("/1.0/storage-pools").await.ok(), json!(["/1.0/storage-pools/default"]));
    let devices = client.get("/1.0/profiles/default").await.ok()["devices"].clone();
    assert_eq!((&devices["root"]["pool"], &devices["eth0"]["type"]), (&json!("default"), &json!("nic")));
    assert_eq!(client.get("/1.0/cluster").await.ok()["server_name"], "fresh");
}

#[tokio::test(flavor = "multi_thread")]
async fn incus_enables_clustering_on_it() {
    let world = World::fresh().await;
    if incus(&world, "cluster enable node7", "").await {
        assert_eq!(world.client().get("/1.0/cluster").await.ok()["server_name"], "node7");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn incus_sets_it_up_from_a_file() {
    let preseed = "
config:
  core.https_address: '[::]:8443'
  user.motto: hard
storage_pools:
- name: fast
  driver: dir
projects:
- name: p1
profiles:
- name: default
  devices:
    root: {type: disk, path: /, pool: fast}
";
    let world = World::fresh().await;
    // The second run finds everything there.
    for _ in 0..2 {
        if !incus(&world, "admin init --preseed", preseed).await {
            return;
        }
    }
    let client = world.client();
    let config = client.get("/1.0").await.ok()["config"].clone();
    assert_eq!(config, json!({"core.https_address": "127.0.0.1:8443", "user.motto": "hard"}));
    assert_eq!(client.get("/1.0/profiles/default").await.ok()["devices"]["root"]["pool"], "fast");
    assert_eq!(client.get("/1.0/projects").await.ok(), json!(["/1.0/projects/default", "/1.0/projects/p1"]));
}

#[tokio::test]
async fn reading_creates_no_cluster() {
    let world = World::fresh().await;
    let client = world.client().incus();
    assert_eq!(client.get("/1.0").await.ok()["config"], json!({"core.https_address": "127.0.0.1:8443"}));
    assert_eq!(client.get("/1.0/storage-pools").await.ok(), json!([]));
    assert_eq!(client.get("/1.0/profiles?project=default").await.ok(), json!(["/1.0/profiles/default"]));
    assert_eq!(client.get("/1.0/cluster").await.ok()["enabled"], false);
    assert!(!world.state().is_initialised());
}

#[tokio::test]
async fn only_its_setup_creates_a_cluster() {
    let world = World::fresh().await;
    let incus = world.client().incus();
    let admin = world.client().admin();
    let config = || json!({"config": {"user.a": "b"}});
    let pool = || json!({"name": "fast", "driver": "dir"});
    for refused in [
        incus.delete("/1.0/instances/typo").await,
        incus.post("/1.0/storage-pools", pool()).await,
        incus.put("/1.0", config()).await,
        world.client().put("/1.0", config()).await,
        admin.patch("/1.0", config()).await,
        admin.delete("/1.0/profiles/default").await,
    ] {
        assert!(refused.error(503).contains("run `basalt init` or `incus admin init` first"));
        assert_eq!(refused.json()["error_cause"]["type"], "not-initialised");
    }
    let elsewhere = json!({"config": {"core.https_address": "127.0.0.1:9"}});
    assert!(admin.put("/1.0", elsewhere).await.error(400).contains("port 8443"));
    assert!(!world.state().is_initialised());
    admin.put("/1.0", config()).await.ok();
    assert_eq!(incus.get("/1.0").await.ok()["config"]["user.a"], "b");
    let other = World::fresh().await;
    assert_eq!(other.client().admin().post("/1.0/storage-pools", pool()).await.code, 201);
}

#[tokio::test]
async fn every_member_is_in_the_group_default() {
    let world = World::of(2).await;
    let client = world.client();
    let group = json!({"name": "default", "description": "Every member", "members": ["node1", "node2"], "config": {}});
    assert_eq!(client.get("/1.0/cluster/groups?recursion=1").await.ok(), json!([group]));
    assert_eq!(client.get("/1.0/cluster/groups/default").await.ok(), group);
    assert!(client.delete("/1.0/cluster/groups/default").await.error(400).contains("every member"));
    world.create_on("c1", false, "?target=%40default").await;
    client.done(client.post("/1.0/instances/c1?target=%40default", json!({"migration": true})).await).await;
    assert_eq!(client.get("/1.0/instances/c1").await.ok()["location"], "node2");
    // Clusters of earlier releases may have a group of their own with this name.
    assert_eq!(client.post("/1.0/cluster/groups", json!({"name": "default", "members": ["node2"]})).await.code, 201);
    assert_eq!(client.get("/1.0/cluster/groups/default").await.ok()["members"], json!(["node2"]));
    assert_eq!(client.get("/1.0/cluster/groups").await.ok(), json!(["/1.0/cluster/groups/default"]));
}

#[tokio::test]
async fn a_project_that_does_not_exist_is_an_error() {
    let world = World::of(1).await;
    let client = world.client();
    for path in ["/1.0/images", "/1.0/networks", "/1.0/profiles", "/1.0/instances"] {
        assert!(client.get(&format!("{path}?project=typo")).await.error(404).contains("typo"), "{path}");
        for known in ["", "default", "None"] {
            client.get(&format!("{path}?project={known}")).await.ok();
        }
    }
    let named = client.send(client.request(Method::DELETE, "/1.0/profiles/x?project=typo").body("".into()).unwrap());
    assert!(named.await.error(404).contains("typo"));
    assert!(client.post("/1.0/projects", json!({"name": "my_project"})).await.error(400).contains("hyphen"));
    // `incus project switch` names the old project too, which may have been deleted.
    assert_eq!(client.get("/1.0/projects/default?project=typo").await.ok()["name"], "default");
    assert_eq!(client.post("/1.0/projects?project=typo", json!({"name": "typo"})).await.code, 201);
}

/// Clients name their project in every request, also those that are about to create it.
#[tokio::test]
async fn what_belongs_to_no_project_needs_none() {
    let world = World::of(1).await;
    let client = world.client();
    let server = ["/", "/1.0", "/1.0/cluster", "/1.0/metadata/configuration", "/1.0/openapi.json", "/1.0/resources"];
    for path in server.into_iter().chain(["/1.0/storage-pools", "/1.0/certificates", "/1.0/cluster/members"]) {
        let named = client.get(&format!("{path}?project=new")).await;
        let plain = client.get(path).await;
        assert_eq!((named.code, named.code.as_u16()), (plain.code, 200), "{path}");
    }
    assert_eq!(client.get("/1.0?project=new").await.ok(), client.get("/1.0").await.ok());
}

#[tokio::test]
async fn a_member_gets_another_address() {
    let world = World::of(2).await;
    let set = async |address: &str| {
        world.client().patch("/1.0?target=node2", json!({"config": {"core.https_address": address}})).await
    };
    assert!(set("127.0.0.1:8443").await.error(400).contains("member node1"));
    assert!(set("127.0.0.7:9").await.error(400).contains("port 8443"));
    set("[::]:8443").await.ok();
    let members = || world.state().members.values().map(|m| m.announced.clone()).collect::<Vec<_>>();
    assert_eq!(members()[1].api_address, "127.0.0.2:8443");
    set("127.0.0.7:8443").await.ok();
    assert_eq!(members()[0].api_address, "127.0.0.1:8443");
    let moved = &members()[1];
    assert_eq!((&*moved.api_address, &*moved.cluster_address), ("127.0.0.7:8443", "127.0.0.7:8444"));
}
