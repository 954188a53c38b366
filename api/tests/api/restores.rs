//! What restores, imports and copies do with the storage volumes that exist already.

use axum::body::Body;
use serde_json::{Value, json};

use crate::backups::{back_up, download, upload};
use crate::client::{Answer, Client};
use crate::world::{World, eventually};

const INSTANCES: &str = "/1.0/instances";
const VOLUMES: &str = "/1.0/storage-pools/default/volumes/custom";
const NAS: &str = "/1.0/backup-targets/nas";

fn mount(volume: &str) -> Value {
    json!({"type": "disk", "pool": "default", "source": volume, "path": format!("/srv/{volume}")})
}

fn warnings(answer: &Answer) -> String {
    let all: Vec<&str> = answer.headers.get_all("warning").iter().map(|value| value.to_str().unwrap()).collect();
    all.join("\n")
}

async fn with_target(members: u64) -> World {
    let world = World::of(members).await;
    let body = json!({"name": "nas", "driver": "dir", "config": {"path": "/srv/backup"}});
    world.client().post("/1.0/backup-targets", body).await.ok();
    world
}

/// The container `db` with a snapshot. It has the volume `pgdata` itself, and `logs` through a profile.
async fn database() -> World {
    let world = with_target(1).await;
    let client = world.client();
    for name in ["pgdata", "logs"] {
        client.post(VOLUMES, json!({"name": name})).await.ok();
    }
    client.post("/1.0/profiles", json!({"name": "logging", "devices": {"logs": mount("logs")}})).await.ok();
    let (devices, profiles) = (json!({"data": mount("pgdata")}), json!(["default", "logging"]));
    let body = json!({"name": "db", "source": {"type": "none"}, "devices": devices, "profiles": profiles});
    client.done(client.post(INSTANCES, body).await).await;
    client.done(client.post("/1.0/instances/db/snapshots", json!({"name": "s0"})).await).await;
    world
}

/// Makes a backup in the target, and returns its URL.
async fn store(client: &Client, query: &str, of: Value) -> String {
    client.done(client.post(&format!("{NAS}/backups{query}"), of).await).await;
    let all = client.get(&format!("{NAS}/backups")).await.ok();
    all.as_array().unwrap().last().unwrap().as_str().unwrap().to_owned()
}

async fn export(client: &Client, of: &str) -> Vec<u8> {
    let name = back_up(client, &format!("{of}/backups"), json!({})).await;
    download(client, &format!("{of}/backups/{name}")).await
}

/// Names of the volumes that an instance or a snapshot has, also through its profiles.
async fn volumes(client: &Client, of: &str) -> Vec<String> {
    let devices = client.get(&format!("{INSTANCES}/{of}")).await.ok()["expanded_devices"].clone();
    let sources = devices.as_object().unwrap().values().filter_map(|device| device["source"].as_str());
    sources.map(str::to_owned).collect()
}

#[tokio::test]
async fn a_new_name_gets_no_volume_of_the_original() {
    let world = database().await;
    let client = world.client();
    let (stored, file) = (store(client, "", json!({"name": "db"})).await, export(client, "/1.0/instances/db").await);
    let restored = client.post(&stored, json!({"name": "restored", "instance_only": true})).await;
    let imported = upload(client, INSTANCES, &[("x-lxd-name", "imported")], Body::from(file)).await;
    for (name, answer) in [("restored", restored), ("imported", imported)] {
        let reported = warnings(&answer);
        client.done(answer).await;
        assert_eq!(volumes(client, name).await, [""; 0], "{name}");
        for left_out in ["device data: storage volume default/pgdata", "device logs: storage volume default/logs"] {
            assert!(reported.contains(left_out), "{name}: {reported}");
        }
    }
    assert_eq!(volumes(client, "imported/snapshots/s0").await, [""; 0], "restoring it would attach them again");
    assert_eq!(volumes(client, "db").await, ["pgdata", "logs"]);
}

#[tokio::test]
async fn the_old_name_gets_its_volumes_only_in_place_of_the_original() {
    let world = database().await;
    let client = world.client();
    let stored = store(client, "", json!({"name": "db"})).await;
    client.done(client.post("/1.0/instances/db", json!({"name": "renamed"})).await).await;
    client.done(client.post(&stored, json!({"instance_only": true})).await).await;
    assert_eq!(volumes(client, "db").await, [""; 0], "the original still has them");

    for name in ["db", "renamed"] {
        client.done(client.delete(&format!("{INSTANCES}/{name}")).await).await;
    }
    let body = json!({"name": "web", "source": {"type": "none"}, "profiles": ["default", "logging"]});
    client.done(client.post(INSTANCES, body).await).await;
    let answer = client.post(&stored, json!({"instance_only": true})).await;
    let reported = warnings(&answer);
    client.done(answer).await;
    assert_eq!(volumes(client, "db").await, ["pgdata", "logs"]);
    assert!(
        reported.contains("db shares storage volume default/logs with web") && !reported.contains("pgdata"),
        "{reported}"
    );
}

#[tokio::test]
async fn a_block_volume_in_use_does_not_prevent_a_restore() {
    let world = with_target(1).await;
    let client = world.client();
    client.post(VOLUMES, json!({"name": "disk", "content_type": "block"})).await.ok();
    let devices = json!({"disk": {"type": "disk", "pool": "default", "source": "disk"}});
    let vm = |name| json!({"name": name, "type": "virtual-machine", "source": {"type": "none"}, "devices": devices});
    client.done(client.post(INSTANCES, vm("vm")).await).await;
    let stored = store(client, "", json!({"name": "vm"})).await;
    let restore = async |name: &str| {
        let answer = client.post(&stored, json!({"name": name, "instance_only": true})).await;
        assert!(warnings(&answer).contains("left out: device disk"), "{answer:?}");
        client.done(answer).await;
        assert_eq!(volumes(client, name).await, [""; 0]);
    };
    restore("vm-old").await;
    client.done(client.post(&stored, json!({"name": "copy"})).await).await;
    assert_eq!(volumes(client, "copy").await, ["copy-disk"]);
    client.done(client.delete("/1.0/instances/vm").await).await;
    client.done(client.post(INSTANCES, vm("successor")).await).await;
    restore("vm").await;
}

#[tokio::test]
async fn a_trial_restore_gets_its_own_volumes() {
    let world = database().await;
    let client = world.client();
    store(client, "", json!({"name": "db"})).await;
    let begun = client.post(&format!("{NAS}/verify"), json!({})).await;
    let trial = || world.state().instances.values().find(|one| one.name.as_str() != "db").cloned();
    eventually("the trial has begun", async || trial().is_some()).await;
    let name = trial().unwrap().name;
    assert_eq!(volumes(client, name.as_str()).await, [format!("{name}-pgdata"), format!("{name}-logs")]);
    client.done(begun).await;
    assert_eq!(world.state().volumes.len(), 2);
}

#[tokio::test]
async fn a_restore_gets_its_own_volumes_or_leaves_nothing() {
    let world = database().await;
    let client = world.client();
    let stored = store(client, "", json!({"name": "db"})).await;
    client.post(&stored, json!({})).await.error(409);
    client.post(VOLUMES, json!({"name": "old-logs"})).await.ok();
    client.done(client.post(&stored, json!({"name": "old"})).await).await;
    assert_eq!(volumes(client, "old").await, ["old-pgdata", "old-logs-2"]);

    client.done(client.delete("/1.0/instances/db").await).await;
    client.delete(&format!("{VOLUMES}/pgdata")).await.ok();
    client.done(client.post(&stored, json!({})).await).await;
    assert_eq!(volumes(client, "db").await, ["pgdata", "db-logs"]);
    assert!(world.state().volumes.values().all(|volume| !volume.config.contains_key("volatile.restores")));

    client.post(VOLUMES, json!({"name": "damaged"})).await.ok();
    client.patch("/1.0/instances/db", json!({"devices": {"more": mount("damaged")}})).await.ok();
    let stored = store(client, "", json!({"name": "db"})).await;
    let count = || (world.state().instances.values().count(), world.state().volumes.len());
    let before = count();
    let failed = client.fails(client.post(&stored, json!({"name": "new"})).await).await;
    assert!(failed.contains("storage volume new-damaged"), "{failed}");
    assert_eq!(count(), before);
}

#[tokio::test]
async fn a_copy_says_which_volumes_it_shares() {
    let world = database().await;
    let client = world.client();
    for (name, source) in [("second", "db"), ("third", "db/s0")] {
        let answer = client.post(INSTANCES, json!({"name": name, "source": {"type": "copy", "source": source}})).await;
        let reported = warnings(&answer);
        client.done(answer).await;
        for volume in ["pgdata", "logs"] {
            assert!(reported.contains(&format!("{name} shares storage volume default/{volume} with db")), "{reported}");
        }
    }
}

#[tokio::test]
async fn a_writable_host_path_is_never_shared_silently() {
    let world = with_target(1).await;
    let client = world.client();
    let devices = json!({
        "data": {"type": "disk", "source": "/srv/data", "path": "/data"},
        "docs": {"type": "disk", "source": "/srv/docs", "path": "/docs", "readonly": "true"},
    });
    let body = json!({"name": "db", "source": {"type": "none"}, "devices": devices});
    client.done(client.post(INSTANCES, body).await).await;
    let (stored, file) = (store(client, "", json!({"name": "db"})).await, export(client, "/1.0/instances/db").await);
    let check = async |answer: Answer, expected: &str| {
        let reported = warnings(&answer);
        assert!(reported.contains(expected) && !reported.contains("/srv/docs"), "{expected}: {reported}");
        client.done(answer).await;
    };
    let restored = client.post(&stored, json!({"name": "restored"})).await;
    assert!(!warnings(&restored).contains("shares"), "{restored:?}");
    check(restored, "writes to host path /srv/data").await;
    assert_eq!(volumes(client, "restored").await, ["/srv/docs"]);
    let imported = upload(client, INSTANCES, &[("x-lxd-name", "imported")], Body::from(file)).await;
    check(imported, "imported shares host path /srv/data with db.").await;
    let copied = client.post(INSTANCES, json!({"name": "copy", "source": {"type": "copy", "source": "db"}})).await;
    check(copied, "copy shares host path /srv/data with db, imported.").await;
}

#[tokio::test]
async fn a_volume_is_not_restored_onto_a_name_in_use() {
    let world = with_target(2).await;
    let client = world.client();
    client.post(&format!("{VOLUMES}?target=node2"), json!({"name": "v"})).await.ok();
    let stored = store(client, "", json!({"name": "v", "pool": "default"})).await;
    for query in ["", "?target=node1"] {
        let refused = client.post(&format!("{stored}{query}"), json!({})).await.error(409);
        assert!(refused.contains("on node2") && refused.contains("new name"), "{refused}");
    }
    let file = export(client, &format!("{VOLUMES}/v")).await;
    upload(client, VOLUMES, &[], Body::from(file.clone())).await.error(409);
    assert_eq!(world.state().volumes.len(), 1);
    // As in Incus, an import that names the member may add one of the same name.
    client.done(upload(client, &format!("{VOLUMES}?target=node1"), &[], Body::from(file)).await).await;
}

#[tokio::test]
async fn stored_backups_say_which_volume_they_are_of() {
    let world = with_target(2).await;
    let client = world.client();
    for query in ["?target=node1", "?target=node2"] {
        client.post(&format!("{VOLUMES}{query}"), json!({"name": "v"})).await.ok();
        store(client, query, json!({"name": "v", "pool": "default"})).await;
    }
    client.delete(&format!("{VOLUMES}/v?target=node2")).await.ok();
    let all = client.get(&format!("{NAS}/backups?recursion=1")).await.ok();
    assert_eq!((&all[0]["location"], &all[1]["location"]), (&json!("node1"), &json!("node2")));
    assert_ne!(all[0]["series"], all[1]["series"]);
}
