//! What is set for one member, and what a project sees of a member.

use serde_json::{Value, json};

use crate::world::World;

const POOLS: &str = "/1.0/storage-pools";

fn part(source: &str) -> Value {
    json!({"name": "q", "driver": "dir", "config": {"source": source}})
}

#[tokio::test]
async fn each_step_of_a_creation_may_reach_another_member() {
    let world = World::of(2).await;
    let one = &world.nodes[0].client;
    let two = &world.nodes[1].client;
    one.post(&format!("{POOLS}?target=node1"), part("/srv/a")).await.ok();
    two.post(&format!("{POOLS}?target=node2"), part("/srv/b")).await.ok();
    assert_eq!(one.get(&format!("{POOLS}/q")).await.ok()["locations"], json!(["node1", "node2"]));
    two.post(POOLS, json!({"name": "q", "driver": "dir"})).await.ok();
    for (member, source) in [("node1", "/srv/a"), ("node2", "/srv/b")] {
        assert_eq!(one.get(&format!("{POOLS}/q?target={member}")).await.ok()["config"]["source"], source);
    }
    assert_eq!(one.get(POOLS).await.ok(), json!([format!("{POOLS}/default"), format!("{POOLS}/q")]));

    one.post("/1.0/networks?target=node1", json!({"name": "br1"})).await.ok();
    assert_eq!(two.get("/1.0/networks/br1").await.ok()["status"], "Pending");
    let other = two.post("/1.0/networks?target=node2", json!({"name": "br1", "type": "physical"})).await;
    assert!(other.error(400).contains("must be bridge"));
    two.delete("/1.0/networks/br1").await.ok();
    one.get("/1.0/networks/br1").await.error(404);
    assert!(world.state().pending_objects.is_empty());
}

#[tokio::test]
async fn a_setting_that_does_not_take_effect_as_asked_is_refused() {
    let world = World::of(2).await;
    let client = world.client();
    for (driver, key, value) in
        [("dir", "size", "5GiB"), ("btrfs", "zfs.pool_name", "tank"), ("zfs", "btrfs.mount_options", "noatime")]
    {
        let answer = client.post(POOLS, json!({"name": driver, "driver": driver, "config": {key: value}})).await;
        let refusal = answer.error(400);
        assert!(refusal.contains(&format!("has no effect on a {driver} pool")), "{refusal}");
    }
    let zone = "0-25.0.99.10.in-addr.arpa";
    client.post("/1.0/network-zones", json!({"name": zone})).await.ok();
    let change = json!({"config": {"dns.zone.reverse.ipv4": zone}});
    let refusal = client.patch("/1.0/networks/basaltbr0", change).await.error(400);
    assert!(refusal.contains("would get no records"), "{refusal}");
}

#[tokio::test]
async fn a_restricted_project_sees_only_the_interfaces_that_it_may_use() {
    let world = World::of(1).await;
    let client = world.client();
    let config = json!({"restricted": "true", "restricted.devices.nic": "allow", "restricted.networks.access": "foo"});
    client.post("/1.0/projects", json!({"name": "p", "config": config})).await.ok();
    client.post("/1.0/networks?target=node1", json!({"name": "br1"})).await.ok();
    assert_eq!(client.get("/1.0/networks?project=p").await.ok(), json!([]));
    for hidden in ["lo", "lo/state", "br1"] {
        client.get(&format!("/1.0/networks/{hidden}?project=p")).await.error(404);
    }
    client.patch("/1.0/projects/p", json!({"config": {"restricted.networks.access": "foo,lo"}})).await.ok();
    assert_eq!(client.get("/1.0/networks?project=p").await.ok(), json!(["/1.0/networks/lo"]));
}

#[tokio::test]
async fn a_new_ceph_pool_must_name_its_user() {
    let world = World::of(1).await;
    let pool = |config| json!({"name": "shared", "driver": "ceph", "config": config});
    let refusal = world.client().post("/1.0/storage-pools", pool(json!({"ceph.user.name": ""}))).await.error(400);
    assert!(refusal.starts_with("config.ceph.user.name: is missing"), "{refusal}");
    assert_eq!(world.client().get("/1.0/storage-pools").await.ok(), json!(["/1.0/storage-pools/default"]));
}
