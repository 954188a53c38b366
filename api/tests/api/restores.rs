//! What restores, imports and copies do with the storage volumes that exist already.

use axum::body::Body;
use serde_json::{Value, json};

use crate::backups::{back_up, download, upload};
use crate::client::{Answer, Client};
use crate::world::{World, eventually};

const INSTANCES: &str = "/1.0/instances";
const VOLUMES: &str = "/1.0/storage-pools/default/volumes/custom";
const NAS: &str = "/1.0/backup-targets/nas";

pub(crate) fn mount(volume: &str) -> Value {
    json!({"type": "disk", "pool": "default", "source": volume, "path": format!("/srv/{volume}")})
}

pub(crate) fn warnings(answer: &Answer) -> String {
    let all: Vec<&str> = answer.headers.get_all("warning").iter().map(|value| value.to_str().unwrap()).collect();
    all.join("\n")
}

pub(crate) async fn with_target(members: u64) -> World {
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
    let devices = json!({"data": mount("pgdata")});
    let profiles = json!(["default", "logging"]);
    let body = json!({"name": "db", "source": {"type": "none"}, "devices": devices, "profiles": profiles});
    client.done(client.post(INSTANCES, body).await).await;
    client.done(client.post("/1.0/instances/db/snapshots", json!({"name": "s0"})).await).await;
    world
}

/// Makes a backup in the target, and returns its URL.
pub(crate) async fn store(client: &Client, query: &str, of: Value) -> String {
    client.done(client.post(&format!("{NAS}/backups{query}"), of).await).await;
    let all = client.get(&format!("{NAS}/backups")).await.ok();
    all.as_array().unwrap().last().unwrap().as_str().unwrap().to_owned()
}

/// Returns a backup file without attached volumes.
async fn export(client: &Client, of: &str) -> Vec<u8> {
    let name = back_up(client, &format!("{of}/backups"), json!({"without_volumes": true})).await;
    download(client, &format!("{of}/backups/{name}")).await
}

/// Names of the volumes that an instance or a snapshot has, also through its profiles.
async fn volumes(client: &Client, of: &str) -> Vec<String> {
    let devices = client.get(&format!("{INSTANCES}/{of}")).await.ok()["expanded_devices"].clone();
    let disks = devices.as_object().unwrap().values().filter(|device| device["type"] == "disk");
    disks.filter_map(|disk| disk["source"].as_str()).map(str::to_owned).collect()
}

#[tokio::test]
async fn a_new_name_gets_no_volume_of_the_original() {
    let world = database().await;
    let client = world.client();
    let stored = store(client, "", json!({"name": "db"})).await;
    let file = export(client, "/1.0/instances/db").await;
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
    client.done(client.post(&stored, json!({"name": "db", "instance_only": true})).await).await;
    assert_eq!(volumes(client, "db").await, [""; 0], "the original still has them");

    for name in ["db", "renamed"] {
        client.done(client.delete(&format!("{INSTANCES}/{name}")).await).await;
    }
    let body = json!({"name": "web", "source": {"type": "none"}, "profiles": ["default", "logging"]});
    client.done(client.post(INSTANCES, body).await).await;
    let answer = client.post(&stored, json!({"instance_only": true})).await;
    let reported = warnings(&answer);
    client.done(answer).await;
    assert_eq!(volumes(client, "db").await, ["pgdata"]);
    assert!(reported.contains("default/logs is in use by web") && !reported.contains("pgdata"), "{reported}");

    client.done(client.delete("/1.0/instances/db").await).await;
    client.done(client.post(&stored, json!({"instance_only": true, "share_disks": true})).await).await;
    assert_eq!(volumes(client, "db").await, ["pgdata", "logs"]);
}

/// Creates a project that uses the profiles of the default project, with its own volume `pgdata` if it can have one.
async fn project(client: &Client, name: &str, has_volumes: bool) {
    let config = json!({"features.profiles": "false", "features.storage.volumes": has_volumes.to_string()});
    client.post("/1.0/projects", json!({"name": name, "config": config})).await.ok();
    if has_volumes {
        client.post(&format!("{VOLUMES}?project={name}"), json!({"name": "pgdata"})).await.ok();
    }
}

/// Imports a file into a project, and returns the warnings.
async fn import(client: &Client, file: &[u8], project: &str, name: &str) -> String {
    let url = format!("{INSTANCES}?project={project}");
    let answer = upload(client, &url, &[("x-lxd-name", name)], Body::from(file.to_vec())).await;
    let reported = warnings(&answer);
    client.done(answer).await;
    reported
}

#[tokio::test]
async fn an_import_gets_the_unused_volumes_that_its_original_never_had() {
    let world = with_target(1).await;
    let client = world.client();
    client.post(VOLUMES, json!({"name": "pgdata"})).await.ok();
    let body = json!({"name": "db", "source": {"type": "none"}, "devices": {"data": mount("pgdata")}});
    client.done(client.post(INSTANCES, body).await).await;
    client.done(client.post("/1.0/instances/db/snapshots", json!({"name": "s0"})).await).await;
    let file = export(client, "/1.0/instances/db").await;

    project(client, "own", true).await;
    assert_eq!(import(client, &file, "own", "db").await, "");
    for of in ["db?project=own", "db/snapshots/s0?project=own"] {
        assert_eq!(volumes(client, of).await, ["pgdata"]);
    }
    let reported = import(client, &file, "own", "second").await;
    assert!(reported.contains("default/pgdata is in use by db"), "{reported}");
    assert_eq!(volumes(client, "second?project=own").await, [""; 0]);

    // The volume remains the original's while it is detached.
    client.done(client.put("/1.0/instances/db", json!({"profiles": ["default"]})).await).await;
    project(client, "sharing", false).await;
    let id = world.state().volumes.values().find(|volume| volume.project.as_str() == "default").unwrap().id;
    let ids = format!(r#","volume_ids":["{id}"]"#);
    let earlier = String::from_utf8(file.clone()).unwrap().replace(&ids, "");
    assert!(!earlier.contains("volume_ids"), "{earlier}");
    for (name, file) in [("new", &file[..]), ("earlier", earlier.as_bytes())] {
        assert!(import(client, file, "sharing", name).await.contains("belongs to the original"));
        assert_eq!(volumes(client, &format!("{name}?project=sharing")).await, [""; 0]);
    }
    // A file without ids proves less: the volume must have been imported into another project.
    project(client, "other", true).await;
    assert!(import(client, earlier.as_bytes(), "other", "first").await.contains("left out: device data"));
    client.delete(&format!("{VOLUMES}/pgdata?project=other")).await.ok();
    let volume = Body::from(export(client, &format!("{VOLUMES}/pgdata")).await);
    client.done(upload(client, &format!("{VOLUMES}?project=other"), &[], volume).await).await;
    assert_eq!(import(client, earlier.as_bytes(), "other", "db").await, "");
}

#[tokio::test]
async fn an_inherited_root_disk_is_inherited_again() {
    let world = with_target(1).await;
    let client = world.client();
    world.set_default_driver(basalt_model::pool::PoolKind::Btrfs);
    let root = |size| json!({"root": {"type": "disk", "path": "/", "pool": "default", "size": size}});
    let devices = async |of: &str| client.get(&format!("{INSTANCES}/{of}")).await.ok()["devices"].clone();
    for (name, devices) in [("plain", json!({})), ("sized", root("50MiB"))] {
        let body = json!({"name": name, "source": {"type": "none"}, "devices": devices});
        client.done(client.post(INSTANCES, body).await).await;
    }
    client.done(client.post("/1.0/instances/plain/snapshots", json!({"name": "s0"})).await).await;
    let config = json!({"limits.disk": "100MiB", "features.profiles": "true"});
    client.post("/1.0/projects", json!({"name": "q", "config": config})).await.ok();
    client.put("/1.0/profiles/default?project=q", json!({"devices": root("30MiB")})).await.ok();
    for name in ["plain", "sized"] {
        import(client, &export(client, &format!("{INSTANCES}/{name}")).await, "q", name).await;
    }
    assert_eq!(devices("plain?project=q").await, json!({}));
    assert_eq!(devices("plain/snapshots/s0?project=q").await, json!({}));
    assert_eq!(devices("sized?project=q").await, root("50MiB"));

    client.put("/1.0/profiles/default", json!({"devices": root("50MiB")})).await.ok();
    let stored = store(client, "", json!({"name": "plain"})).await;
    client.put("/1.0/profiles/default", json!({"devices": root("200MiB")})).await.ok();
    client.done(client.post(&stored, json!({"name": "restored"})).await).await;
    assert_eq!(devices("restored").await, json!({}));

    // Only the size of a container's current files can be raised to fit.
    client
        .done(
            client.post(INSTANCES, json!({"name": "vm", "type": "virtual-machine", "source": {"type": "none"}})).await,
        )
        .await;
    let plain = export(client, "/1.0/instances/plain").await;
    let vm = export(client, "/1.0/instances/vm").await;
    client.patch("/1.0/projects/q", json!({"config": {"limits.disk": "1GiB"}})).await.ok();
    import(client, &plain, "q", "large").await;
    import(client, &vm, "q", "vm").await;
    assert_eq!(devices("large?project=q").await, json!({}));
    for of in ["large/snapshots/s0?project=q", "vm?project=q"] {
        assert_eq!(devices(of).await, root("200MiB"), "{of}");
    }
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
    assert!(failed.contains("storage volume default/damaged of device more"), "{failed}");
    assert_eq!(count(), before);
}

#[tokio::test]
async fn a_copy_gets_copies_of_its_volumes() {
    let world = database().await;
    let client = world.client();
    let start = json!({"action": "start"});
    client.done(client.put("/1.0/instances/db/state", start).await).await;
    // The stock clients send the devices of the source back.
    let sent = client.get("/1.0/instances/db").await.ok()["devices"].clone();
    for (name, source, devices) in [("second", "db", json!({})), ("third", "db/s0", json!({})), ("stock", "db", sent)] {
        let body = json!({"name": name, "source": {"type": "copy", "source": source}, "devices": devices});
        client.done(client.post(INSTANCES, body).await).await;
        assert_eq!(volumes(client, name).await, [format!("{name}-pgdata"), format!("{name}-logs")]);
    }
    let state = world.state();
    assert!(state.volumes.values().all(|volume| !volume.config.contains_key("volatile.restores")));
    assert!(state.volume_snapshots.is_empty(), "the temporary snapshots are gone");
    assert_eq!(client.get("/1.0/instances/db/snapshots").await.ok().as_array().unwrap().len(), 1);

    let copy = |name: &str, share_disks: bool| json!({"name": name, "source": {"type": "copy", "source": "db", "share_disks": share_disks}});
    client.done(client.post(INSTANCES, copy("twin", true)).await).await;
    assert_eq!(volumes(client, "twin").await, ["pgdata", "logs"]);
    let count = || world.state().volumes.values().filter(|volume| volume.is_not_being_deleted()).count();
    let before = count();
    client.post(INSTANCES, copy("twin", false)).await.error(409);
    client.fails(client.post(INSTANCES, copy("broken", false)).await).await;
    assert_eq!(count(), before);
}

#[tokio::test]
async fn a_refresh_spares_a_volume_that_the_user_has_copied() {
    let world = database().await;
    let client = world.client();
    let copy = json!({"name": "trial", "source": {"type": "copy", "source": "db", "refresh": true}});
    client.done(client.post(INSTANCES, copy.clone()).await).await;
    let mine = json!({"name": "mine", "source": {"type": "copy", "pool": "default", "name": "pgdata"}});
    client.done(client.post(VOLUMES, mine).await).await;
    client.patch("/1.0/instances/trial", json!({"devices": {"mine": mount("mine")}})).await.ok();
    let jobs = || world.state().volumes.values().find(|volume| volume.name.as_str() == "mine").unwrap().job.number;
    let before = jobs();
    client.done(client.post(INSTANCES, copy).await).await;
    assert_eq!(jobs(), before);
}

#[tokio::test]
async fn a_copy_does_not_go_back_to_the_volumes_of_its_source() {
    const COPY: &str = "/1.0/instances/trial";
    let world = database().await;
    let client = world.client();
    let copy = json!({"name": "trial", "source": {"type": "copy", "source": "db", "refresh": true}});
    client.done(client.post(INSTANCES, copy.clone()).await).await;
    let jobs = || world.state().volumes.values().map(|volume| volume.job.number).sum::<u64>();
    let before = jobs();
    let answer = client.post(INSTANCES, copy.clone()).await;
    assert!(!warnings(&answer).contains("keeps its own device"), "{}", warnings(&answer));
    client.done(answer).await;
    assert_eq!(volumes(client, "trial").await, ["trial-pgdata", "trial-logs"]);
    assert_eq!(jobs(), before + 2, "both are refreshed");
    client.post(VOLUMES, json!({"name": "own"})).await.ok();
    let devices = async || client.get(COPY).await.ok()["devices"].clone();
    let refresh = async || {
        let answer = client.post(INSTANCES, copy.clone()).await;
        let reported = warnings(&answer);
        client.done(answer).await;
        reported
    };
    let restore = async || client.done(client.put(COPY, json!({"restore": "s0"})).await).await;
    let at_same_path = json!({"type": "disk", "pool": "default", "source": "own", "path": "/srv/pgdata"});
    for (name, disk) in [("data", mount("own")), ("mine", at_same_path)] {
        let own = json!({name: disk, "logs": {"type": "none"}});
        client.done(client.put(COPY, json!({"profiles": ["default", "logging"], "devices": own})).await).await;
        assert!(refresh().await.contains(&format!("trial keeps its own device {name}")));
        assert_eq!(devices().await, own);
        // As the stock clients do after a refresh.
        let sent = client.get("/1.0/instances/db").await.ok();
        client.done(crate::volatile::put_back(client, &client.get(COPY).await, COPY, &sent).await).await;
        assert_eq!(devices().await, own);
        restore().await;
        assert_eq!(devices().await, own);
    }

    client.done(client.put(COPY, json!({"profiles": ["default", "logging"]})).await).await;
    restore().await;
    assert_eq!(devices().await, json!({}));
    let refused = client.post(INSTANCES, copy.clone()).await.error(400);
    assert!(refused.contains("trial would not get the data of storage volume default/pgdata"), "{refused}");
    let mut without = copy.clone();
    // `basalt` and `lxc` merge the option into the device of the source.
    without["devices"] = json!({"data": mount("pgdata")});
    without["devices"]["data"]["type"] = json!("none");
    client.done(client.post(INSTANCES, without).await).await;
    assert_eq!(volumes(client, "trial").await, ["logs"], "it has that one through its profile");
}

#[tokio::test]
async fn a_refresh_that_would_leave_a_copied_volume_outdated_is_refused() {
    let world = database().await;
    let client = world.client();
    let copy = json!({"name": "trial", "source": {"type": "copy", "source": "db", "refresh": true}});
    client.done(client.post(INSTANCES, copy.clone()).await).await;
    client.post(VOLUMES, json!({"name": "restored"})).await.ok();
    client.patch("/1.0/instances/db", json!({"devices": {"data": mount("restored")}})).await.ok();
    let mut with_outdated_volume = copy.clone();
    with_outdated_volume["devices"] = json!({"data": mount("trial-pgdata")});
    for request in [copy, with_outdated_volume] {
        let refused = client.post(INSTANCES, request).await.error(400);
        assert!(refused.contains("storage volume default/restored") && refused.contains("--device data,"), "{refused}");
    }
}

#[tokio::test]
async fn a_copy_keeps_its_own_volume_on_another_member() {
    const COPY: &str = "/1.0/instances/trial";
    let world = World::of(2).await;
    let client = world.client();
    for (name, member) in [("pgdata", "node1"), ("own", "node2")] {
        client.post(&format!("{VOLUMES}?target={member}"), json!({"name": name})).await.ok();
    }
    let body = json!({"name": "db", "source": {"type": "none"}, "devices": {"data": mount("pgdata")}});
    client.done(client.post(&format!("{INSTANCES}?target=node1"), body).await).await;
    client.done(client.post("/1.0/instances/db/snapshots", json!({"name": "s0"})).await).await;
    let source = json!({"type": "copy", "source": "db", "refresh": true});
    let own = json!({"data": mount("own")});
    let copy = json!({"name": "trial", "source": source, "devices": own});
    client.done(client.post(&format!("{INSTANCES}?target=node2"), copy).await).await;

    client.patch("/1.0/instances/db", json!({"config": {"user.new": "1"}})).await.ok();
    client.done(client.post(INSTANCES, json!({"name": "trial", "source": source})).await).await;
    let refreshed = client.get(COPY).await.ok();
    assert_eq!((&refreshed["devices"], &refreshed["config"]["user.new"]), (&own, &json!("1")));
    client.done(client.put(COPY, json!({"restore": "s0"})).await).await;
    assert_eq!(client.get(COPY).await.ok()["devices"], own);

    client.done(client.put(COPY, json!({"profiles": ["default"]})).await).await;
    let refused = client.post(INSTANCES, json!({"name": "trial", "source": source})).await.error(400);
    assert!(refused.contains("--device data,type=none"), "{refused}");
}

#[tokio::test]
async fn a_writable_host_path_is_shared_only_on_request() {
    let world = with_target(1).await;
    let client = world.client();
    let devices = json!({
        "data": {"type": "disk", "source": "/srv/data", "path": "/data"},
        "docs": {"type": "disk", "source": "/srv/docs", "path": "/docs", "readonly": "true"},
    });
    let body = json!({"name": "db", "source": {"type": "none"}, "devices": devices});
    client.done(client.post(INSTANCES, body).await).await;
    let stored = store(client, "", json!({"name": "db"})).await;
    let file = export(client, "/1.0/instances/db").await;
    for (share_disks, expected) in [(false, &["/srv/docs"][..]), (true, &["/srv/data", "/srv/docs"][..])] {
        let [restored, imported, copied] =
            ["restored", "imported", "copied"].map(|name| format!("{name}-{share_disks}"));
        let check = async |name: &str, answer: Answer| {
            assert_eq!(warnings(&answer).contains("writes to host path /srv/data"), !share_disks, "{answer:?}");
            client.done(answer).await;
            assert_eq!(volumes(client, name).await, expected, "{name}");
        };
        check(&restored, client.post(&stored, json!({"name": restored, "share_disks": share_disks})).await).await;
        let url = format!("{INSTANCES}?share-disks={share_disks}");
        check(&imported, upload(client, &url, &[("x-lxd-name", &imported)], Body::from(file.clone())).await).await;
        let source = json!({"type": "copy", "source": "db", "share_disks": share_disks});
        check(&copied, client.post(INSTANCES, json!({"name": copied, "source": source})).await).await;
    }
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
