//! Snapshots of instances, and restoring them.

use serde_json::{Value, json};

use crate::members::event;
use crate::world::World;

const URL: &str = "/1.0/instances/c1/snapshots";

async fn take(world: &World, body: Value) -> String {
    let ended = world.client().done(world.client().post(URL, body).await).await;
    ended.resources.unwrap()["instances_snapshots"][0].rsplit('/').next().unwrap().to_owned()
}

#[tokio::test]
async fn take_list_rename_expire_and_delete() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    assert_eq!(client.get(URL).await.ok(), json!([]));
    assert_eq!(take(&world, json!({"name": "first", "expires_at": "2040-01-02T03:04:05Z"})).await, "first");
    assert_eq!(take(&world, json!({"name": ""})).await, "snap0");
    assert_eq!(take(&world, json!({})).await, "snap1");
    assert_eq!(
        client.get(URL).await.ok(),
        json!([format!("{URL}/first"), format!("{URL}/snap0"), format!("{URL}/snap1")])
    );
    let all = client.get(&format!("{URL}?recursion=1")).await.ok();
    assert_eq!(all[0]["name"], "first");
    assert_eq!(all[0]["expires_at"], "2040-01-02T03:04:05Z");
    assert_eq!(all[1]["expires_at"], "0001-01-01T00:00:00Z");
    assert_eq!(all[0]["expanded_devices"]["root"]["pool"], "default");
    assert_eq!(all[0]["size"], 4096);
    assert_eq!(client.get("/1.0/instances?recursion=2").await.ok()[0]["snapshots"].as_array().unwrap().len(), 3);

    client.done(client.post(&format!("{URL}/first"), json!({"name": "one"})).await).await;
    client.post(&format!("{URL}/one"), json!({"name": "snap0"})).await.error(409);
    client.done(client.put(&format!("{URL}/one"), json!({"expires_at": "2041-01-01T00:00:00Z"})).await).await;
    assert_eq!(client.get(&format!("{URL}/one")).await.ok()["expires_at"], "2041-01-01T00:00:00Z");
    client.done(client.put(&format!("{URL}/one"), json!({})).await).await;
    assert_eq!(client.get(&format!("{URL}/one")).await.ok()["expires_at"], "0001-01-01T00:00:00Z");

    client.done(client.delete(&format!("{URL}/one")).await).await;
    client.get(&format!("{URL}/one")).await.error(404);
    client.delete(&format!("{URL}/one")).await.error(404);
    // Remaining snapshots are deleted with the instance.
    client.done(client.delete("/1.0/instances/c1").await).await;
    assert!(world.state().snapshots.is_empty());
}

#[tokio::test]
async fn what_cannot_be_is_refused_with_its_field() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    take(&world, json!({"name": "s"})).await;
    for (body, field) in [
        (json!({"name": "a/b"}), "name"),
        (json!({"name": "x", "stateful": true}), "stateful"),
        (json!({"name": "x", "expires_at": "tomorrow"}), "expires_at"),
    ] {
        assert!(client.post(URL, body).await.error(400).starts_with(field));
    }
    client.post(URL, json!({"name": "s"})).await.error(409);
    client.post("/1.0/instances/none/snapshots", json!({"name": "s"})).await.error(404);
    client.put("/1.0/instances/c1", json!({"restore": "none"})).await.error(404);
    assert!(
        client
            .put("/1.0/instances/c1", json!({"restore": "s", "stateful": true}))
            .await
            .error(400)
            .starts_with("stateful")
    );
    client.patch("/1.0/instances/c1", json!({"config": {"snapshots.expiry": "soon"}})).await.error(400);
    // A failed snapshot reports the reason, leaves nothing behind, and does not block its name.
    let text = client.fails(client.post(URL, json!({"name": "full"})).await).await;
    assert!(text.contains("no space"), "{text}");
    assert_eq!(client.get(URL).await.ok(), json!([format!("{URL}/s")]));
}

#[tokio::test]
async fn a_restricted_project_may_forbid_them() {
    let world = World::of(1).await;
    let client = world.client();
    let config = json!({"restricted": "true"});
    client.post("/1.0/projects", json!({"name": "narrow", "config": config})).await.ok();
    let root = json!({"root": {"type": "disk", "path": "/", "pool": "default"}});
    let body = json!({"name": "c1", "source": {"type": "none"}, "devices": root});
    client.done(client.post("/1.0/instances?project=narrow", body).await).await;
    let url = format!("{URL}?project=narrow");
    let refused = client.post(&url, json!({"name": "s"})).await.error(403);
    assert!(refused.starts_with("restricted.snapshots: project \"narrow\""), "{refused}");
    client.patch("/1.0/projects/narrow", json!({"config": {"restricted.snapshots": "allow"}})).await.ok();
    client.done(client.post(&url, json!({"name": "s"})).await).await;
}

#[tokio::test]
async fn names_and_ends_as_the_configuration_says() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    let config = json!({"config": {"snapshots.pattern": "auto-%d", "snapshots.expiry": "1d"}});
    client.patch("/1.0/instances/c1", config).await.ok();
    assert_eq!(take(&world, json!({})).await, "auto-0");
    let one = client.get(&format!("{URL}/auto-0")).await.ok();
    let time = |key: &str| basalt_port::clock::parse(one[key].as_str().unwrap()).unwrap().secs();
    assert_eq!(time("expires_at"), time("created_at") + 86_400);
    // Clients send the zero time for "never".
    take(&world, json!({"name": "kept", "expires_at": "0001-01-01T00:00:00Z"})).await;
    assert_eq!(client.get(&format!("{URL}/kept")).await.ok()["expires_at"], "0001-01-01T00:00:00Z");
    for bad in ["{{ x }}", "a/b %d"] {
        let config = json!({"config": {"snapshots.pattern": bad}});
        assert!(client.patch("/1.0/instances/c1", config).await.error(400).contains("snapshots.pattern"), "{bad}");
    }
}

#[tokio::test]
async fn a_restore_brings_the_configuration_back_and_the_guest_up_again() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", true).await;
    client.patch("/1.0/instances/c1", json!({"config": {"user.a": "then"}})).await.ok();
    let mac = client.get("/1.0/instances/c1").await.ok()["config"]["volatile.eth0.hwaddr"].clone();
    take(&world, json!({"name": "s0"})).await;
    client
        .patch("/1.0/instances/c1", json!({"config": {"user.a": "now", "user.b": "new"}, "description": "x"}))
        .await
        .ok();
    let started = world.state().instances.values().next().unwrap().desired_run.start_number;
    // lxc sends the full name, incus the short one.
    for given in ["c1/s0", "s0"] {
        client.done(client.put("/1.0/instances/c1", json!({"restore": given, "stateful": false})).await).await;
        let one = client.get("/1.0/instances/c1").await.ok();
        assert_eq!((&one["status"], &one["config"]["user.a"]), (&json!("Running"), &json!("then")));
        assert_eq!((&one["config"]["user.b"], &one["description"]), (&Value::Null, &json!("")));
        assert_eq!(one["config"]["volatile.eth0.hwaddr"], mac);
    }
    assert_eq!(world.state().instances.values().next().unwrap().desired_run.start_number, started + 2);
    let stop = json!({"action": "stop", "force": true});
    client.done(client.put("/1.0/instances/c1/state", stop).await).await;
    client.done(client.put("/1.0/instances/c1", json!({"restore": "s0"})).await).await;
    assert_eq!(client.get("/1.0/instances/c1").await.ok()["status"], "Stopped");
}

#[tokio::test]
async fn a_restore_that_fails_says_so_and_changes_nothing() {
    const URL: &str = "/1.0/instances/full1";
    let world = World::of(1).await;
    let client = world.client();
    world.create("full1", true).await;
    client.done(client.post(&format!("{URL}/snapshots"), json!({"name": "s0"})).await).await;
    client.patch(URL, json!({"config": {"user.a": "now"}, "description": "x"})).await.ok();
    let before = client.get(URL).await.ok();
    let why = client.fails(client.put(URL, json!({"restore": "s0"})).await).await;
    assert!(why.ends_with(", which stays as it was: no space"), "{why}");
    let after = client.get(URL).await.ok();
    for field in ["config", "description", "status"] {
        assert_eq!(after[field], before[field], "{field}");
    }
}

#[tokio::test]
async fn a_restore_keeps_backups_and_standby_copies_as_they_are() {
    const C1: &str = "/1.0/instances/c1";
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    client.patch(C1, json!({"config": {"backups.schedule": "@weekly", "replication.interval": "5m"}})).await.ok();
    take(&world, json!({"name": "s0"})).await;
    let profile = json!({"name": "safe", "config": {"replication.targets": "1"}});
    client.post("/1.0/profiles", profile).await.ok();
    let config = json!({"backups.schedule": "@daily", "replication.failover": "true"});
    client.done(client.put(C1, json!({"config": config, "profiles": ["default", "safe"]})).await).await;
    client.done(client.put(C1, json!({"restore": "s0"})).await).await;
    let one = client.get(C1).await.ok();
    assert_eq!(one["profiles"], json!(["default"]));
    let keys = ["backups.schedule", "replication.failover", "replication.targets", "replication.interval"];
    assert_eq!(keys.map(|key| one["expanded_config"][key].as_str()), [Some("@daily"), Some("true"), Some("1"), None]);
}

#[tokio::test]
async fn a_restore_names_the_volumes_that_it_detaches() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    for name in ["old", "new"] {
        client.post("/1.0/storage-pools/default/volumes/custom", json!({"name": name})).await.ok();
        let device = json!({"type": "disk", "pool": "default", "source": name, "path": format!("/{name}")});
        take(&world, json!({"name": format!("before-{name}")})).await;
        client.patch("/1.0/instances/c1", json!({"devices": {name: device}})).await.ok();
    }
    let ended = client.done(client.put("/1.0/instances/c1", json!({"restore": "before-new"})).await).await;
    let warnings = json!(ended.metadata)["warnings"].to_string();
    assert!(warnings.contains("default/new was detached") && !warnings.contains("default/old"), "{warnings}");
}

/// Its owner takes the snapshot of a start only if it has reported the instance before.
#[tokio::test]
async fn a_launch_with_a_snapshot_at_each_start_is_a_creation_and_a_start() {
    let world = World::of(1).await;
    let client = world.client();
    for (name, schedule, starts_later) in [("c1", "@startup", true), ("c2", "@daily", false)] {
        let config = json!({"snapshots.schedule": schedule});
        let body = json!({"name": name, "source": {"type": "none"}, "start": true, "config": config});
        client.done(client.post("/1.0/instances", body).await).await;
        let state = world.state();
        let found = state.instances.values().find(|instance| instance.name.as_str() == name).unwrap();
        assert_eq!(
            (found.is_running_or_frozen(), found.last_used_at != found.created_at),
            (true, starts_later),
            "{schedule}"
        );
    }
}

#[tokio::test]
async fn operations_and_events_name_the_kind_of_volume() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    client.post("/1.0/storage-pools/default/volumes/custom", json!({"name": "data"})).await.ok();
    let mut listener = client.websocket("/1.0/events?type=lifecycle").await.unwrap();
    let instance = "/1.0/instances/c1";
    let volume = "/1.0/storage-pools/default/volumes/custom/data";
    let of_backups = ["Backing up", "Renaming backup", "Deleting backup"];
    let of_instance = ["Snapshotting instance", "Renaming snapshot", "Deleting snapshot"];
    let of_volume =
        ["Creating storage volume snapshot", "Renaming storage volume snapshot", "Deleting storage volume snapshot"];
    for (url, collection, prefix, resource, descriptions) in [
        (instance, "snapshots", "instance-snapshot", "instances", of_instance),
        (instance, "backups", "instance-backup", "instances", of_backups),
        (volume, "snapshots", "storage-volume-snapshot", "storage_volumes", of_volume),
        (volume, "backups", "storage-volume-backup", "storage_volumes", of_backups),
    ] {
        let old = format!("{url}/{collection}/old");
        let new = format!("{url}/{collection}/new");
        let operations = [
            client.done(client.post(&format!("{url}/{collection}"), json!({"name": "old"})).await).await,
            client.done(client.post(&old, json!({"name": "new"})).await).await,
            client.done(client.delete(&new).await).await,
        ];
        for (operation, description) in operations.into_iter().zip(descriptions) {
            assert_eq!(operation.description, description);
            assert_eq!(operation.resources.unwrap()[resource], [url]);
        }
        for (action, source) in [("created", &old), ("renamed", &new), ("deleted", &new)] {
            let published = event(&mut listener).await;
            assert_eq!(published["metadata"]["action"], format!("{prefix}-{action}"));
            assert_eq!(published["metadata"]["source"], source.as_str());
        }
    }
}
