//! Concurrent changes: when many clients change parts of one object at the same time, no change is lost.

use axum::body::Body;
use http::Method;
use serde_json::{Value, json};

use crate::world::World;

/// Number of clients that change one object at the same time.
const CLIENTS: usize = 24;

/// Creates a cluster with one of each object that users change. Also returns their paths, each with the field that
/// holds its free keys.
async fn full_world() -> (World, Vec<(String, &'static str)>) {
    let world = crate::logical::world().await;
    let client = world.client();
    let made = [
        ("/1.0/instances", json!({"name": "c1", "source": {"type": "none"}})),
        ("/1.0/projects", json!({"name": "lab"})),
        ("/1.0/networks", json!({"name": "net0", "type": "ovn"})),
        ("/1.0/networks", json!({"name": "net1", "type": "ovn"})),
        ("/1.0/networks/net0/forwards", json!({"listen_address": "198.51.100.7"})),
        ("/1.0/networks/net0/load-balancers", json!({"listen_address": "198.51.100.8"})),
        ("/1.0/networks/net0/peers", json!({"name": "lab", "target_network": "net1", "target_project": "default"})),
        ("/1.0/network-acls", json!({"name": "web"})),
        ("/1.0/network-address-sets", json!({"name": "office"})),
        ("/1.0/network-zones", json!({"name": "lab.example"})),
        ("/1.0/network-zones/lab.example/records", json!({"name": "www"})),
    ];
    for (path, body) in made {
        let answer = client.post(path, body).await;
        assert!(answer.code.is_success(), "{path}: {}", answer.json());
        crate::logical::give_addresses(&world).await;
    }
    let upload = client.request(Method::POST, "/1.0/images").header("content-type", "application/octet-stream");
    let image = client.done(client.send(upload.body(Body::from("image")).unwrap()).await).await.metadata.unwrap();
    let objects = [
        "",
        "/instances/c1",
        "/profiles/default",
        "/projects/lab",
        "/networks/basaltbr0",
        "/networks/net0/forwards/198.51.100.7",
        "/networks/net0/load-balancers/198.51.100.8",
        "/networks/net0/peers/lab",
        "/network-acls/web",
        "/network-address-sets/office",
        "/network-zones/lab.example",
        "/network-zones/lab.example/records/www",
        "/storage-pools/default",
        "/cluster/members/node2",
    ];
    let mut all: Vec<(String, &str)> = objects.iter().map(|path| (format!("/1.0{path}"), "config")).collect();
    all.push((format!("/1.0/images/{}", image["fingerprint"].as_str().unwrap()), "properties"));
    (world, all)
}

#[tokio::test]
async fn patches_of_any_object_that_cross_all_count() {
    let (world, objects) = full_world().await;
    for (path, field) in objects {
        let patches = (0..CLIENTS).map(|n| {
            let client = world.nodes[n % 2].client.clone();
            let path = path.clone();
            async move { client.patch(&path, json!({field: {format!("user.k{n}"): "1"}})).await }
        });
        let answers = futures_util::future::join_all(patches).await;
        let refused: Vec<Value> = answers.iter().filter(|a| !a.code.is_success()).map(|a| a.json()).collect();
        assert_eq!(refused, Vec::<Value>::new(), "{path}");
        let shown = world.client().get(&path).await.ok()[field].clone();
        let lost: Vec<usize> = (0..CLIENTS).filter(|n| shown[format!("user.k{n}")] != "1").collect();
        assert_eq!(lost, Vec::<usize>::new(), "changes of {path} that were acknowledged and are gone");
    }
}

#[tokio::test]
async fn metadata_of_an_instance_keeps_changes_from_everywhere() {
    let world = World::of(2).await;
    world.create_on("c1", false, "?target=node1").await;
    let patches = (0..CLIENTS).map(|n| {
        let client = world.nodes[n % 2].client.clone();
        let path = ["/1.0/instances/c1/metadata", "/1.0/containers/c1/metadata"][n / 2 % 2];
        async move { client.patch(path, json!({"properties": {format!("k{n}"): "1"}})).await.ok() }
    });
    futures_util::future::join_all(patches).await;
    let shown = world.client().get("/1.0/instances/c1/metadata").await.ok()["properties"].clone();
    let lost: Vec<usize> = (0..CLIENTS).filter(|n| shown[format!("k{n}")] != "1").collect();
    assert_eq!(lost, Vec::<usize>::new());
}

#[tokio::test]
async fn a_member_s_own_key_and_other_changes_of_the_member_all_count() {
    let world = World::of(3).await;
    for target in ["node1", "node2"] {
        let member = format!("/1.0/cluster/members/{target}");
        let server = format!("/1.0?target={target}");
        let changes = (0..CLIENTS).map(|n| {
            let client = world.nodes[n % 3].client.clone();
            let member = member.clone();
            let server = server.clone();
            async move {
                let own = json!({"config": {"core.dns_address": format!("192.0.2.{n}")}});
                let other = json!({"config": {format!("user.k{n}"): "1"}});
                tokio::join!(client.patch(&server, own), client.patch(&member, other))
            }
        });
        for (own, other) in futures_util::future::join_all(changes).await {
            own.ok();
            other.ok();
        }
        let shown = world.client().get(&member).await.ok()["config"].clone();
        let lost: Vec<usize> = (0..CLIENTS).filter(|n| shown[format!("user.k{n}")] != "1").collect();
        assert_eq!(lost, Vec::<usize>::new(), "{target}");
        assert!(shown["core.dns_address"].is_string(), "{shown}");
    }
}

#[tokio::test]
async fn fields_beside_each_other_all_count() {
    let world = World::of(2).await;
    let client = world.client();
    assert_eq!(client.post("/1.0/cluster/groups", json!({"name": "gpu"})).await.code, 201);
    let path = "/1.0/cluster/groups/gpu";
    let one = &world.nodes[0].client;
    let other = &world.nodes[1].client;
    let both =
        tokio::join!(one.patch(path, json!({"description": "d"})), other.patch(path, json!({"members": ["node2"]})));
    assert!(both.0.code.is_success() && both.1.code.is_success());
    let shown = client.get(path).await.ok();
    assert_eq!((&shown["description"], &shown["members"]), (&json!("d"), &json!(["node2"])));
}

#[tokio::test]
async fn whoever_names_a_version_sees_that_it_is_gone() {
    let (world, objects) = full_world().await;
    let client = world.client();
    for (path, field) in objects {
        let etag = client.get(&path).await.header("etag").to_owned();
        assert!(!etag.is_empty(), "{path}");
        let tagged = |n: u32| {
            let request = client.request(Method::PATCH, &path).header("if-match", &etag);
            client.send(request.body(Body::from(json!({field: {format!("user.t{n}"): "1"}}).to_string())).unwrap())
        };
        let (first, second) = tokio::join!(tagged(1), tagged(2));
        let mut codes = [first.code.as_u16(), second.code.as_u16()];
        codes.sort_unstable();
        assert_eq!(codes, [200, 412], "{path}");
    }
}
