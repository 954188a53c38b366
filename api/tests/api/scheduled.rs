//! Backup targets, and the backups that they hold.

use serde_json::{Value, json};

use crate::client::Client;
use crate::world::{World, eventually};

const TARGETS: &str = "/1.0/backup-targets";
const NAS: &str = "/1.0/backup-targets/nas";

async fn create(client: &Client, name: &str) {
    let body = json!({"name": name, "driver": "dir", "config": {"path": "/srv/backup"}});
    client.post(TARGETS, body).await.ok();
}

async fn back_up(client: &Client, of: Value) {
    client.done(client.post(&format!("{NAS}/backups"), of).await).await;
}

async fn stored(client: &Client) -> Vec<Value> {
    client.get(&format!("{NAS}/backups?recursion=1")).await.ok().as_array().unwrap().clone()
}

#[tokio::test]
async fn the_life_of_a_target() {
    let world = World::of(2).await;
    let client = world.client();
    let store = json!({"s3.endpoint": "https://s3.example.org", "s3.bucket": "b"});
    for (name, driver, config, why) in [
        ("nas", "", json!({}), "driver: "),
        ("nas", "dir", json!({}), "config.path: "),
        ("nas", "dir", json!({"path": "srv"}), "config.path: "),
        ("nas", "dir", json!({"path": "/srv", "keep.often": "1"}), "config: "),
        ("nas", "s3", json!({"s3.bucket": "b"}), "config.s3.endpoint: "),
        ("locked", "s3", store.clone(), "the key is another one"),
    ] {
        let refused = client.post(TARGETS, json!({"name": name, "driver": driver, "config": config})).await.error(400);
        assert!(refused.starts_with(why), "{refused}");
    }
    client.post(TARGETS, json!({"name": "s3", "driver": "s3", "config": store})).await.ok();
    let body = json!({"name": "nas", "driver": "dir", "config": {"path": "/srv/backup"}});
    client.post(&format!("{TARGETS}?target=node2"), body.clone()).await.ok();
    client.post(TARGETS, body).await.error(409);
    assert_eq!(client.get(TARGETS).await.ok(), json!([NAS, "/1.0/backup-targets/s3"]));
    let shown = client.get(NAS).await.ok();
    assert_eq!((&shown["location"], &shown["driver"], &shown["used_by"]), (&json!("node2"), &json!("dir"), &json!([])));

    client.patch(NAS, json!({"config": {"keep.daily": "3"}})).await.ok();
    client.patch(NAS, json!({"config": {"keep.daily": "some"}})).await.error(400);
    assert!(client.patch(NAS, json!({"config": {"path": "/mnt"}})).await.error(400).starts_with("config.path: "));
    assert_eq!(client.get(NAS).await.ok()["config"], json!({"path": "/srv/backup", "keep.daily": "3"}));

    let unknown = json!({"config": {"backups.target": "lost"}});
    let refused = client.patch("/1.0/profiles/default", unknown).await.error(400);
    assert!(refused.starts_with("config.backups.target: "), "{refused}");
    client.patch("/1.0/profiles/default", json!({"config": {"backups.target": "nas"}})).await.ok();
    assert!(client.delete(NAS).await.error(400).contains("/1.0/profiles/default"));
    client.patch("/1.0/profiles/default", json!({"config": {"backups.target": ""}})).await.ok();
    client.delete(NAS).await.ok();
    client.get(NAS).await.error(404);
}

#[tokio::test]
async fn backups_are_made_and_restored() {
    let world = World::of(1).await;
    let client = world.client();
    create(client, "nas").await;
    create(client, "crowded").await;
    world.create("c1", true).await;
    client.post("/1.0/storage-pools/default/volumes/custom", json!({"name": "data"})).await.ok();
    back_up(client, json!({"name": "c1"})).await;
    back_up(client, json!({"name": "c1"})).await;
    back_up(client, json!({"name": "data", "pool": "default"})).await;
    client.post(&format!("{NAS}/backups"), json!({"name": "c2"})).await.error(404);
    let all = stored(client).await;
    let shown: Vec<_> = all.iter().map(|one| (&one["name"], &one["type"], &one["incremental"])).collect();
    let container = json!("container");
    let custom = json!("custom");
    assert_eq!(
        shown,
        [
            (&json!("c1"), &container, &json!(false)),
            (&json!("c1"), &container, &json!(true)),
            (&json!("data"), &custom, &json!(false)),
        ]
    );
    assert_eq!(client.get("/1.0/instances/c1/backups").await.ok(), json!([]), "they are not files to download");
    eventually("the snapshots are gone", async || world.state().backups.is_empty()).await;

    let failed = client.fails(client.post(&format!("{TARGETS}/crowded/backups"), json!({"name": "c1"})).await).await;
    assert!(failed.contains("no space"), "{failed}");
    let runs = client.get(&format!("{TARGETS}/crowded")).await.ok()["runs"].clone();
    assert_eq!((&runs[0]["source"], &runs[0]["error"]), (&json!("/1.0/instances/c1"), &json!("no space")));

    let backup = |at: usize| format!("{NAS}/backups/{}", all[at]["id"].as_str().unwrap());
    client.post(&backup(0), json!({})).await.error(409);
    client.done(client.post(&backup(0), json!({"name": "c2"})).await).await;
    client.done(client.post(&backup(2), json!({"name": "data2"})).await).await;
    assert_eq!(client.get("/1.0/instances/c2").await.ok()["status"], "Stopped");
    client.get("/1.0/storage-pools/default/volumes/custom/data2").await.ok();
    client.post(&format!("{NAS}/backups/other"), json!({})).await.error(404);

    client.delete(&backup(0)).await.error(409);
    client.delete(&backup(1)).await.ok();
    assert_eq!(stored(client).await.len(), 2);
}

#[tokio::test]
async fn a_trial_says_whether_backups_are_good() {
    let world = World::of(1).await;
    let client = world.client();
    create(client, "nas").await;
    let verify = format!("{NAS}/verify");
    assert!(client.fails(client.post(&verify, json!({})).await).await.contains("has no backups yet"));
    assert!(client.get(NAS).await.ok().get("verified").is_none());
    world.create("c1", false).await;
    back_up(client, json!({"name": "c1"})).await;
    client.done(client.post(&verify, json!({})).await).await;
    let verified = client.get(NAS).await.ok()["verified"].clone();
    assert!(verified["error"] == "" && verified["backup"].as_str().unwrap().starts_with("c1 of 20"), "{verified}");
    assert_eq!(client.get("/1.0/instances").await.ok(), json!(["/1.0/instances/c1"]));

    world.create("damaged", false).await;
    back_up(client, json!({"name": "damaged"})).await;
    let all = stored(client).await;
    let damaged = all.iter().find(|one| one["name"] == "damaged").unwrap();
    let failed = client.fails(client.post(&verify, json!({"backup": damaged["id"]})).await).await;
    assert!(failed.contains("differs"), "{failed}");
    assert!(failed.starts_with("cannot restore damaged of 20"), "{failed}");
    assert!(failed.ends_with(client.get(NAS).await.ok()["verified"]["error"].as_str().unwrap()));

    // A scheduled trial of something else does not hide that failure.
    let volume = json!({"name": "data", "config": {"backups.target": "nas"}});
    client.post("/1.0/storage-pools/default/volumes/custom", volume).await.ok();
    back_up(client, json!({"name": "data", "pool": "default"})).await;
    client.patch(NAS, json!({"config": {"verify.schedule": "@weekly"}})).await.ok();
    basalt_service::backup_target::verify_schedule::run_due(&world.nodes[0].api.service()).await;
    let verified: Vec<bool> = stored(client).await.iter().map(|one| one["verified_at"].is_string()).collect();
    assert_eq!(verified, [true, false, true]);
    let state = world.state();
    assert_eq!(state.failed_trial_restores(state.backup_targets.values().next().unwrap()).len(), 1);
    eventually("there is a warning", async || {
        let warnings = client.get("/1.0/warnings?recursion=1").await.ok();
        warnings.as_array().unwrap().iter().any(|one| one["entity_url"] == NAS)
    })
    .await;
}
