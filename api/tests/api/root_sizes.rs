//! A root `size` below what the disk holds. Each fake disk holds 50 MiB.

use serde_json::json;

use crate::world::World;

#[tokio::test]
async fn a_size_below_the_content_is_not_saved() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/storage-pools", json!({"name": "fast", "driver": "btrfs"})).await.ok();
    let root = |size: &str| json!({"devices": {"root": {"type": "disk", "path": "/", "pool": "fast", "size": size}}});
    let mut profile = root("1GiB");
    profile["name"] = json!("sized");
    client.post("/1.0/profiles", profile).await.ok();
    let new = json!({"name": "c1", "source": {"type": "none"}, "profiles": ["sized"]});
    client.done(client.post("/1.0/instances", new).await).await;
    for url in ["/1.0/profiles/sized", "/1.0/instances/c1"] {
        let refusal = client.patch(url, root("10MiB")).await.error(400);
        assert!(refusal.contains("the root disk of c1 holds 50MiB"), "{refusal}");
        assert_ne!(client.get("/1.0/instances/c1").await.ok()["expanded_devices"]["root"]["size"], "10MiB");
        client.patch(url, root("60MiB")).await.ok();
    }
}
