//! Limits of root disks that cannot take effect. Each fake disk holds 50 MiB.

use axum::body::Body;
use serde_json::{Value, json};

use crate::backups::{back_up, download, upload};
use crate::client::Answer;
use crate::restores::warnings;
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

#[tokio::test]
async fn a_limit_that_a_pool_cannot_enforce_is_refused_for_containers() {
    for (driver, key, value, other_value) in [("dir", "size", "1GiB", "2GiB"), ("zfs", "limits.max", "9MB", "8MB")] {
        let world = World::of(1).await;
        let client = world.client();
        for (name, driver) in [("lax", driver), ("strict", "btrfs")] {
            client.post("/1.0/storage-pools", json!({"name": name, "driver": driver})).await.ok();
        }
        let root = |pool: &str, value: &str| json!({"root": {"type": "disk", "path": "/", "pool": pool, key: value}});
        let assert_refused = |answer: Answer| {
            let refusal = answer.error(400);
            assert!(refusal.starts_with(&format!("devices.root.{key}: ")) && refusal.contains("lax"), "{refusal}");
        };
        let create = async |name: &str, kind: &str, devices: Value| {
            let source = json!({"type": "none"});
            let body = json!({"name": name, "type": kind, "source": source, "profiles": ["p"], "devices": devices});
            client.post("/1.0/instances", body).await
        };

        // A profile may have it for its VMs.
        client.post("/1.0/profiles", json!({"name": "p", "devices": root("lax", value)})).await.ok();
        client.done(create("vm", "virtual-machine", json!({})).await).await;
        client.patch("/1.0/profiles/p", json!({"devices": root("lax", other_value)})).await.ok();
        assert_refused(create("inherits", "container", json!({})).await);
        client.done(create("free", "container", root("lax", "")).await).await;
        assert_refused(client.patch("/1.0/instances/free", json!({"devices": root("lax", value)})).await);
        client.post("/1.0/profiles", json!({"name": "q", "devices": root("lax", "")})).await.ok();
        client.done(client.put("/1.0/instances/free", json!({"profiles": ["q"]})).await).await;
        assert_refused(client.patch("/1.0/profiles/q", json!({"devices": root("lax", value)})).await);

        client.done(create("limited", "container", root("strict", value)).await).await;
        assert_refused(client.post("/1.0/instances/limited", json!({"migration": true, "pool": "lax"})).await);
        let source = json!({"type": "copy", "source": "limited"});
        let copy = json!({"name": "copy", "source": source, "devices": root("lax", value)});
        assert_refused(client.post("/1.0/instances", copy).await);

        // Saved data comes back. The instance is then like one of an earlier release, and can be used as before.
        let backups = "/1.0/instances/limited/backups";
        let file = download(client, &format!("{backups}/{}", back_up(client, backups, json!({})).await)).await;
        let headers = [("x-incus-name", "old"), ("x-incus-pool", "lax")];
        let imported = upload(client, "/1.0/instances", &headers, Body::from(file)).await;
        assert!(warnings(&imported).contains("not enforced"), "{imported:?}");
        client.done(imported).await;
        client.patch("/1.0/instances/old", json!({"devices": {"more": {"type": "none"}}})).await.ok();
        let copy = json!({"name": "copy", "source": {"type": "copy", "source": "old"}});
        client.done(client.post("/1.0/instances", copy).await).await;
        client.done(client.put("/1.0/instances/old/state", json!({"action": "start"})).await).await;
        assert_eq!(client.get("/1.0/instances/copy").await.ok()["devices"]["root"][key], value);
    }
}
