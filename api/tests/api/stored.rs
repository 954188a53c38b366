//! Values that an earlier release accepted, and this one would not: whoever sends them back with the rest of an object
//! can change other values.

use basalt_model::keys::{OBJECTS, instance};
use basalt_model::level::FEATURE_LEVEL;
use serde_json::{Map, Value, json};

use crate::client::{Answer, Client};
use crate::world::World;

/// Feature level of the earlier release.
const EARLIER: u32 = 2;
/// Only checks of free text accept it.
const ODD: &str = "{{ a\n/b";
const INSTANCE: &str = "/1.0/instances/c1";
const PROFILE: &str = "/1.0/profiles/default";

/// Where the objects are whose keys the earlier release did not check. Devices have a test of their own.
const OBJECTS_AT: &[(&str, &[&str])] = &[
    ("instance", &[INSTANCE, PROFILE]),
    ("network_bridge", &["/1.0/networks/basaltbr0"]),
    ("storage", &["/1.0/storage-pools/old"]),
    ("device-disk", &[]),
];

/// Sets the feature level for the requests that follow.
async fn set_level(world: &World, level: u32) {
    world.set_level(level);
    world.client().patch("/1.0/projects/default", json!({"description": format!("at level {level}")})).await.ok();
}

async fn accepted(client: &Client, answer: Answer) {
    match answer.code.as_u16() {
        202 => drop(client.done(answer).await),
        _ => drop(answer.ok()),
    }
}

#[tokio::test]
async fn no_stored_value_blocks_an_edit() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    for object in OBJECTS {
        let strict: Vec<_> = object.keys.iter().filter(|key| key.checked_since_level > EARLIER).collect();
        if strict.is_empty() {
            continue;
        }
        let found = OBJECTS_AT.iter().find(|(name, _)| *name == object.name);
        let (_, urls) = found.unwrap_or_else(|| panic!("add the URL of one to OBJECTS_AT: {}", object.title));
        for url in *urls {
            let is_here =
                |name: &str| instance::is_editable(name) && (*url != PROFILE || !name.starts_with("volatile."));
            let names = strict.iter().map(|key| key.name.replacen('*', "a", 1)).filter(|name| is_here(name));
            let stored: Map<String, Value> = names.map(|name| (name, json!(ODD))).collect();
            set_level(&world, EARLIER).await;
            let answer = match object.name {
                "storage" => {
                    let body = json!({"name": "old", "driver": "zfs", "config": stored});
                    client.post("/1.0/storage-pools", body).await
                }
                _ => client.patch(url, json!({"config": stored})).await,
            };
            accepted(client, answer).await;
            set_level(&world, FEATURE_LEVEL).await;

            let mut all = client.get(url).await.ok();
            all["description"] = json!("edited");
            accepted(client, client.put(url, all.clone()).await).await;
            let now = client.get(url).await.ok();
            assert_eq!((&now["description"], &now["config"]), (&all["description"], &all["config"]), "{url}");
            for name in stored.keys() {
                assert_eq!(now["config"][name], ODD, "{url}");
                let why = client.patch(url, json!({"config": {name: format!("{ODD}c")}})).await.error(400);
                assert!(why.contains(name), "{url}: {why}");
            }
        }
    }
}

#[tokio::test]
async fn no_stored_value_blocks_the_change_of_a_device() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    let disk = json!({"type": "disk", "source": "/srv\n", "path": "/proc/a\n", "size": "1GiB"});
    for url in [INSTANCE, PROFILE] {
        set_level(&world, EARLIER).await;
        client.patch(url, json!({"devices": {"data": disk}})).await.ok();
        set_level(&world, FEATURE_LEVEL).await;
        let mut changed = disk.clone();
        changed["readonly"] = json!("true");
        client.patch(url, json!({"devices": {"data": changed}})).await.ok();
        for (key, value) in [("source", "/srv\r"), ("path", "/proc/b"), ("size", "2GiB")] {
            let mut wrong = changed.clone();
            wrong[key] = json!(value);
            let why = client.patch(url, json!({"devices": {"data": wrong}})).await.error(400);
            assert!(why.contains(&format!("devices.data.{key}")), "{url}: {why}");
        }
    }
}

/// Pools and groups can be deleted although a project's limits name them.
#[tokio::test]
async fn a_project_can_be_changed_after_what_it_names_is_gone() {
    let world = World::of(1).await;
    let client = world.client();
    accepted(client, client.post("/1.0/storage-pools", json!({"name": "old", "driver": "dir"})).await).await;
    let limits = json!({"limits.disk.pool.old": "1GiB"});
    accepted(client, client.post("/1.0/projects", json!({"name": "dev", "config": limits})).await).await;
    client.delete("/1.0/storage-pools/old").await.ok();
    let mut all = client.get("/1.0/projects/dev").await.ok();
    all["config"]["user.a"] = json!("b");
    client.put("/1.0/projects/dev", all).await.ok();
    let more = json!({"config": {"limits.disk.pool.other": "1GiB"}});
    assert!(client.patch("/1.0/projects/dev", more).await.error(400).contains("other"));
}
