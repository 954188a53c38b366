//! Storage volumes: their life, copies, moves, snapshots, uploads, and where they are in a cluster.

use axum::body::Body;
use basalt_model::command::{MemberCommand, VolumeCommand};
use basalt_model::member::Health;
use basalt_model::{Command, Fingerprint, NodeId};
use http::Method;
use serde_json::{Value, json};

use crate::client::{Answer, Client};
use crate::world::{World, eventually, offline};

const URL: &str = "/1.0/storage-pools/default/volumes/custom";
const DATA: &str = "/1.0/storage-pools/default/volumes/custom/data";

async fn create(client: &Client, name: &str, config: Value) {
    client.post(URL, json!({"name": name, "config": config})).await.ok();
}

/// Gives `c1` the volume, as `incus storage volume attach` does.
async fn attach(client: &Client, volume: &str) -> Answer {
    let device = json!({"type": "disk", "pool": "default", "source": volume, "path": "/mnt"});
    client.patch("/1.0/instances/c1", json!({"devices": {"data": device}})).await
}

async fn upload(client: &Client, name: &str, content: Vec<u8>) -> Answer {
    let request = client.request(Method::POST, URL).header("content-type", "application/octet-stream");
    let request = request.header("x-incus-name", name).header("x-incus-type", "iso");
    client.send(request.body(Body::from(content)).unwrap()).await
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|volume| volume["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn the_life_of_a_volume() {
    let world = World::of(1).await;
    let client = world.client();
    let made = client.post(URL, json!({"name": "data", "description": "mine", "config": {"size": "1GiB"}})).await;
    assert_eq!((made.code.as_u16(), made.header("location"), made.ok()), (200, "", json!({})));
    client.post(URL, json!({"name": "data"})).await.error(409);
    let shown = client.get(DATA).await;
    assert_eq!(shown.ok()["created_at"].as_str().map(|at| at.starts_with("20")), Some(true));
    for (field, value) in [
        ("type", json!("custom")),
        ("content_type", json!("filesystem")),
        ("config", json!({"size": "1GiB"})),
        ("used_by", json!([])),
        ("location", json!("none")),
        ("project", json!("default")),
    ] {
        assert_eq!(shown.ok()[field], value, "{field}");
    }
    // A lone server says that its volumes are on "none", and lxc names that as the target.
    assert_eq!(client.get(&format!("{DATA}?target=none")).await.ok(), shown.ok());

    // A PATCH keeps what it does not name.
    client.patch(DATA, json!({"config": {"user.a": "b"}})).await.ok();
    let changed = client.get(DATA).await.ok();
    assert_eq!((&changed["description"], &changed["config"]["user.a"]), (&json!("mine"), &json!("b")));
    let stale = client.request(Method::PUT, DATA).header("if-match", shown.header("etag"));
    client.send(stale.body(Body::from("{}")).unwrap()).await.error(412);
    client.put(DATA, json!({"config": {"size": "2GiB"}})).await.ok();
    let changed = client.get(DATA).await.ok();
    assert_eq!((&changed["description"], &changed["config"]), (&json!(""), &json!({"size": "2GiB"})));
    for (config, why) in [
        (json!({"colour": "red"}), "colour"),
        (json!({"size": "1KiB"}), "config.size: is less than the 4096 bytes"),
        (json!({"initial.uid": "5"}), "config.initial.uid"),
        (json!({"snapshots.schedule": "@startup"}), "snapshots.schedule: @startup is for"),
    ] {
        let refused = client.patch(DATA, json!({"config": config})).await.error(400);
        assert!(refused.contains(why), "{refused}");
    }
    assert_eq!(client.get(&format!("{DATA}/state")).await.ok()["usage"], json!({"used": 4096, "total": 2u64 << 30}));
    client.delete(DATA).await.ok();
    client.get(DATA).await.error(404);
    client.delete(DATA).await.error(404);
    assert!(world.state().volumes.is_empty());
}

#[tokio::test]
async fn what_cannot_be_made_leaves_nothing_behind() {
    let world = World::of(1).await;
    let client = world.client();
    for (body, why) in [
        (json!({}), "name: "),
        (json!({"name": "a/b"}), "name: "),
        (json!({"name": "a", "content_type": "tape"}), "content_type: "),
        (json!({"name": "a", "content_type": "iso"}), "content_type: "),
        (json!({"name": "a", "content_type": "block", "config": {"size": "20B"}}), "config.size: is only 20 bytes"),
        (json!({"name": "a", "source": {"type": "tape"}}), "source.type: "),
        (json!({"name": "a", "source": {"type": "copy"}}), "source.name: "),
        (json!({"name": "full", "source": {}}), "Failed creating storage volume: no space"),
    ] {
        let refused = client.post(URL, body.clone()).await.error(400);
        assert!(refused.starts_with(why), "{body}: {refused}");
    }
    client.post("/1.0/storage-pools/none/volumes/custom", json!({"name": "a"})).await.error(404);
    client.post("/1.0/storage-pools/default/volumes/image", json!({"name": "a"})).await.error(400);
    client.post("/1.0/storage-pools/default/volumes", json!({"name": "a", "type": "container"})).await.error(400);
    assert_eq!(client.get(URL).await.ok(), json!([]));
    // The name is free again, whatever its owner still has to remove.
    assert!(client.post(URL, json!({"name": "full"})).await.error(400).contains("no space"));
}

#[tokio::test]
async fn volumes_of_every_kind_are_listed() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    client.done(client.post("/1.0/instances/c1/snapshots", json!({"name": "s"})).await).await;
    create(client, "old backups", json!({})).await;
    client.done(client.post(&format!("{URL}/old%20backups/snapshots"), json!({"name": "s"})).await).await;
    let image = client.request(Method::POST, "/1.0/images").header("content-type", "application/octet-stream");
    let image = client.done(client.send(image.body("an image".into()).unwrap()).await).await;
    let fingerprint = image.metadata.unwrap()["fingerprint"].as_str().unwrap().to_owned();
    world.nodes[0].volumes.images.lock().push(Fingerprint::new(fingerprint.as_str()).unwrap());

    const POOL: &str = "/1.0/storage-pools/default/volumes";
    let all = client.get(&format!("{POOL}?recursion=1")).await.ok();
    assert_eq!(names(&all), ["c1", "c1/s", "old backups", "old backups/s", fingerprint.as_str()]);
    let urls = client.get(POOL).await.ok();
    assert_eq!(urls[1], json!(format!("{POOL}/container/c1/snapshots/s")));
    assert_eq!(urls[3], json!(format!("{URL}/old%20backups/snapshots/s")));
    for url in urls.as_array().unwrap() {
        client.get(url.as_str().unwrap()).await.ok();
    }
    let filtered = client.get(&format!("{POOL}?recursion=1&filter=type+eq+custom")).await.ok();
    assert_eq!(names(&filtered), ["old backups", "old backups/s"]);
    assert_eq!(client.get(&format!("{POOL}/container/c1/snapshots")).await.ok().as_array().unwrap().len(), 1);
    // They belong to others, who can be asked to change them.
    let refused = client.delete(&format!("{POOL}/container/c1")).await.error(400);
    assert!(refused.contains("instance"), "{refused}");
    client.delete(&format!("{POOL}/image/{fingerprint}")).await.ok();
    client.get(&format!("{POOL}/image/{fingerprint}")).await.error(404);
}

#[tokio::test]
async fn snapshots_are_taken_restored_and_deleted() {
    let world = World::of(1).await;
    let client = world.client();
    create(client, "data", json!({"user.a": "then", "snapshots.expiry": "1d"})).await;
    let url = format!("{DATA}/snapshots");
    let taken = client.done(client.post(&url, json!({"name": "", "expires_at": null})).await).await.resources.unwrap();
    assert_eq!(taken["storage_volume_snapshots"], [format!("{url}/snap0")]);
    assert_eq!(taken["storage_volumes"], [DATA]);
    let never = json!({"name": "kept", "expires_at": "0001-01-01T00:00:00Z", "description": "good"});
    client.done(client.post(&url, never).await).await;
    client.post(&url, json!({"name": "kept"})).await.error(409);
    assert!(client.fails(client.post(&url, json!({"name": "full"})).await).await.contains("no space"));

    assert_eq!(client.get(&url).await.ok(), json!([format!("{url}/snap0"), format!("{url}/kept")]));
    let all = client.get(&format!("{url}?recursion=1")).await.ok();
    assert_eq!(names(&all), ["data/snap0", "data/kept"]);
    assert_eq!((all[0]["expires_at"].is_string(), &all[1]["expires_at"]), (true, &Value::Null));
    let one = client.get(&format!("{url}/kept")).await.ok();
    assert_eq!((&one["name"], &one["expires_at"]), (&json!("kept"), &json!("0001-01-01T00:00:00Z")));

    client.patch(&format!("{url}/kept"), json!({"expires_at": "2041-01-01T00:00:00Z"})).await.ok();
    client.done(client.post(&format!("{url}/kept"), json!({"name": "best"})).await).await;
    let one = client.get(&format!("{url}/best")).await.ok();
    assert_eq!((&one["description"], &one["expires_at"]), (&json!("good"), &json!("2041-01-01T00:00:00Z")));

    client.patch(DATA, json!({"config": {"user.a": "now"}, "description": "mine"})).await.ok();
    // As both stock clients send it: the configuration stays.
    client.put(DATA, json!({"config": null, "description": "", "restore": "best"})).await.ok();
    let shown = client.get(DATA).await.ok();
    assert_eq!((&shown["config"]["user.a"], &shown["description"]), (&json!("now"), &json!("mine")));
    client.put(DATA, json!({"restore": "none"})).await.error(404);
    client.done(client.delete(&format!("{url}/best")).await).await;
    client.get(&format!("{url}/best")).await.error(404);
}

#[tokio::test]
async fn users_keep_their_volume_under_every_name() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/storage-pools", json!({"name": "fast", "driver": "dir"})).await.ok();
    world.create("c1", true).await;
    assert!(attach(client, "data").await.error(404).contains("data"));
    create(client, "data", json!({})).await;
    attach(client, "data").await.ok();
    assert_eq!(client.get(DATA).await.ok()["used_by"], json!(["/1.0/instances/c1"]));
    assert!(client.get("/1.0/storage-pools/default").await.ok()["used_by"].to_string().contains(DATA));
    assert_eq!(client.delete(DATA).await.error(400), "The storage volume is still in use: detach it from instance c1");
    let wanted = json!({"name": "data", "pool": "fast"});
    assert!(client.post(DATA, wanted.clone()).await.error(400).contains("c1"), "it runs");

    client.done(client.put("/1.0/instances/c1/state", json!({"action": "stop", "force": true})).await).await;
    let renamed = client.post(DATA, json!({"name": "renamed"})).await;
    assert_eq!((renamed.code.as_u16(), renamed.header("location")), (201, &*format!("{URL}/renamed")));
    let device = async || client.get("/1.0/instances/c1").await.ok()["devices"]["data"].clone();
    assert_eq!(device().await["source"], "renamed");
    client.done(client.post(&format!("{URL}/renamed/snapshots"), json!({"name": "s"})).await).await;
    client.done(client.post(&format!("{URL}/renamed"), wanted).await).await;
    assert_eq!((&device().await["source"], &device().await["pool"]), (&json!("data"), &json!("fast")));
    let there = "/1.0/storage-pools/fast/volumes/custom/data";
    assert_eq!(client.get(&format!("{there}/snapshots")).await.ok(), json!([format!("{there}/snapshots/s")]));
    eventually("the old one is gone", async || world.state().volumes.len() == 1).await;
}

#[tokio::test]
async fn copies_and_their_refresh() {
    let world = World::of(1).await;
    let client = world.client();
    create(client, "data", json!({"user.a": "b"})).await;
    let snapshot = async |name: &str| {
        client.done(client.post(&format!("{DATA}/snapshots"), json!({"name": name})).await).await;
    };
    snapshot("s0").await;
    let copy = |name: &str, more: Value| {
        let mut source = json!({"type": "copy", "name": "data", "pool": "default"});
        source.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        // The fields that stock clients always send.
        json!({"name": name, "type": "custom", "content_type": "filesystem", "config": {}, "source": source})
    };
    let done = async |body: Value| client.done(client.post(URL, body).await).await;
    let snapshots = async |name: &str| {
        let list = client.get(&format!("{URL}/{name}/snapshots?recursion=1")).await.ok();
        names(&list).into_iter().map(|name| name.rsplit('/').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let ended = done(copy("whole", json!({}))).await;
    assert_eq!(ended.resources, None);
    assert_eq!(client.get(&format!("{URL}/whole")).await.ok()["config"], json!({"user.a": "b"}));
    assert_eq!(snapshots("whole").await, ["s0"]);
    done(copy("bare", json!({"volume_only": true}))).await;
    assert!(snapshots("bare").await.is_empty());
    done(copy("old", json!({"name": "data/s0"}))).await;
    client.post(URL, copy("whole", json!({}))).await.error(409);
    client.post(URL, copy("x", json!({"name": "data/none"}))).await.error(404);
    assert!(client.fails(client.post(URL, copy("full", json!({}))).await).await.contains("no space"));

    snapshot("s1").await;
    done(copy("whole", json!({"refresh": true}))).await;
    assert_eq!(snapshots("whole").await, ["s0", "s1"]);
    // The copy gets exactly the snapshots of its source, and its size.
    for name in ["s0", "s1"] {
        client.done(client.delete(&format!("{DATA}/snapshots/{name}")).await).await;
    }
    snapshot("s1").await;
    client.patch(&format!("{URL}/whole"), json!({"config": {"size": "1GiB"}})).await.ok();
    client.patch(DATA, json!({"config": {"size": "2GiB"}})).await.ok();
    done(copy("whole", json!({"refresh": true, "volume_only": true}))).await;
    assert_eq!(snapshots("whole").await, ["s0", "s1"]);
    assert_eq!(client.get(&format!("{URL}/whole")).await.ok()["config"]["size"], "2GiB");
    done(copy("whole", json!({"refresh": true}))).await;
    assert_eq!(snapshots("whole").await, ["s1"]);
    let taken = async |name: &str| client.get(&format!("{URL}/{name}/snapshots/s1")).await.ok()["created_at"].clone();
    assert_eq!(taken("whole").await, taken("data").await);
    // Onto nothing, it is a copy.
    done(copy("fresh", json!({"refresh": true}))).await;
    client.post(URL, copy("data", json!({"refresh": true}))).await.error(400);
}

#[tokio::test]
async fn iso_images_are_uploaded() {
    let world = World::of(1).await;
    let client = world.client();
    client.done(upload(client, "installer", b"an image".to_vec()).await).await;
    let shown = client.get(&format!("{URL}/installer")).await.ok();
    assert_eq!((&shown["content_type"], &shown["config"]), (&json!("iso"), &json!({"size": "8"})));
    assert_eq!(client.get(&format!("{URL}/installer/state")).await.ok()["usage"]["total"], 8);
    client.patch(&format!("{URL}/installer"), json!({"config": {"size": "9"}})).await.error(400);
    upload(client, "installer", b"another".to_vec()).await.error(409);
    assert_eq!(upload(client, "empty", Vec::new()).await.error(400), "body: is empty");
    assert!(upload(client, "", b"x".to_vec()).await.error(400).starts_with("name: "));
    assert!(upload(client, "large", vec![0; 3 << 20]).await.error(507).contains("storage pool default is full"));
    let lost = client.fails(upload(client, "lost", b"x".to_vec()).await).await;
    assert_eq!(lost, "the pool is gone");
    assert_eq!(client.get(URL).await.ok(), json!([format!("{URL}/installer")]));
    client.post("/1.0/projects", json!({"name": "small", "config": {"limits.disk": "1MiB"}})).await.ok();
    let large = client.request(Method::POST, &format!("{URL}?project=small")).header("x-incus-type", "iso");
    let large = large.header("content-type", "application/octet-stream").header("x-incus-name", "large");
    let refused = client.send(large.body(Body::from(vec![0; 3 << 20])).unwrap()).await;
    assert!(refused.error(refused.code.as_u16()).contains("limits.disk"), "before it fills the pool: {refused:?}");
    let named = client.request(Method::POST, URL).header("content-type", "application/octet-stream");
    let named = named.header("x-incus-type", "iso").header("x-incus-name", "Bücher".as_bytes());
    client.done(client.send(named.body("an image".into()).unwrap()).await).await;
    assert_eq!(client.get(&format!("{URL}/B%C3%BCcher")).await.ok()["name"], "Bücher");
}

#[tokio::test]
async fn members_have_volumes_of_the_same_name() {
    let world = World::of(2).await;
    let client = world.client();
    let on1 = format!("{DATA}?target=node1");
    let on2 = format!("{DATA}?target=node2");
    client.post(&format!("{URL}?target=node2"), json!({"name": "data", "description": "second"})).await.ok();
    assert_eq!(client.get(DATA).await.ok()["location"], "node2", "only one has it");
    create(client, "data", json!({})).await;
    let refused = client.get(DATA).await.error(400);
    assert!(refused.starts_with("target: ") && refused.contains("node1, node2"), "{refused}");
    assert_eq!(client.get(&on1).await.ok()["location"], "node1");
    assert_eq!(client.get(&on2).await.ok()["description"], "second");
    client.get(&format!("{DATA}?target=node7")).await.error(404);
    assert_eq!(client.get(&format!("{URL}?recursion=1")).await.ok().as_array().unwrap().len(), 2);
    assert_eq!(names(&client.get(&format!("{URL}?recursion=1&target=node2")).await.ok()), ["data"]);

    // Incus leaves copies between members to the server.
    let source = json!({"type": "copy", "name": "data", "pool": "default", "location": "node2"});
    let copy = client.post(&format!("{URL}?target=node1"), json!({"name": "copy", "source": source})).await;
    client.done(copy).await;
    let copy = client.get(&format!("{URL}/copy")).await.ok();
    assert_eq!((&copy["location"], &copy["description"]), (&json!("node1"), &json!("second")));

    client.patch(&on2, json!({"description": "changed"})).await.ok();
    assert_eq!(client.get(&on2).await.ok()["description"], "changed");
    assert_eq!(client.get(&format!("{DATA}/state?target=node2")).await.ok()["usage"]["used"], 4096);
    world.propose(offline(2)).await;
    assert_eq!(client.get(&format!("{DATA}/state?target=node2")).await.ok()["usage"], Value::Null);
    assert!(client.delete(&on2).await.error(503).contains("node2"));
    client.patch(&on2, json!({"description": "while it is away"})).await.ok();
    client.delete(&on1).await.ok();
    assert_eq!(client.get(DATA).await.ok()["description"], "while it is away");
}

#[tokio::test]
async fn a_volume_moves_to_another_member_with_all_that_it_has() {
    let world = World::of(2).await;
    let client = world.client();
    create(client, "data", json!({"user.a": "b"})).await;
    client.done(client.post(&format!("{DATA}/snapshots"), json!({"name": "s"})).await).await;
    world.create_on("c1", false, "?target=node1").await;
    attach(client, "data").await.ok();
    // As Incus says it: `target=` is the new member here.
    let wanted = json!({"name": "data", "pool": "default", "migration": true, "source": {"location": "node1"}});
    let there = format!("{DATA}?target=node2");
    let refused = client.post(&there, wanted.clone()).await.error(400);
    assert!(refused.contains("c1"), "it needs the volume where it is: {refused}");
    client.done(client.delete("/1.0/instances/c1").await).await;
    let fails = json!({"name": "full", "migration": true, "source": {"location": "node1"}});
    assert!(client.fails(client.post(&there, fails).await).await.contains("no space"));
    assert_eq!(client.get(DATA).await.ok()["location"], "node1", "nothing is lost");
    client.get(&format!("{URL}/full")).await.error(404);
    client.done(client.post(&there, wanted).await).await;
    let moved = client.get(DATA).await.ok();
    assert_eq!((&moved["location"], &moved["config"]), (&json!("node2"), &json!({"user.a": "b"})));
    assert_eq!(client.get(&format!("{DATA}/snapshots")).await.ok(), json!([format!("{DATA}/snapshots/s")]));
    eventually("the old one is gone", async || world.state().volumes.len() == 1).await;
    world.propose(offline(2)).await;
    create(client, "more", json!({})).await;
    let wanted = json!({"name": "more", "migration": true, "source": {"location": "node1"}});
    client.post(&format!("{URL}/more?target=node2"), wanted).await.error(503);
}

#[tokio::test]
async fn a_project_has_volumes_where_it_may_have_instances() {
    let world = World::of(2).await;
    let client = world.client();
    assert_eq!(client.post("/1.0/cluster/groups", json!({"name": "far", "members": ["node2"]})).await.code, 201);
    let config = json!({"restricted": "true", "restricted.cluster.groups": "far"});
    client.post("/1.0/projects", json!({"name": "lab", "config": config})).await.ok();
    client.post(&format!("{URL}?project=lab"), json!({"name": "data"})).await.ok();
    assert_eq!(client.get(&format!("{DATA}?project=lab")).await.ok()["location"], "node2");
    world.propose(offline(2)).await;
    let refused = client.post(&format!("{URL}?project=lab"), json!({"name": "more"})).await.error(400);
    assert!(refused.starts_with("restricted.cluster.groups: "), "{refused}");
}

#[tokio::test]
async fn projects_have_their_own_or_share() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "own"})).await.ok();
    client
        .post("/1.0/projects", json!({"name": "sharing", "config": {"features.storage.volumes": "false"}}))
        .await
        .ok();
    create(client, "data", json!({})).await;
    client.get(&format!("{DATA}?project=own")).await.error(404);
    assert_eq!(client.get(&format!("{DATA}?project=sharing")).await.ok()["project"], "default");
    client.post(&format!("{URL}?project=own"), json!({"name": "data"})).await.ok();
    let all = client.get(&format!("{URL}?all-projects=true")).await.ok();
    assert_eq!(all, json!([DATA, format!("{DATA}?project=own")]));
    client.post(DATA, json!({"name": "data", "project": "own"})).await.error(409);
    client.done(client.post(DATA, json!({"name": "guest", "project": "own"})).await).await;
    assert_eq!(client.get(&format!("{URL}/guest?project=own")).await.ok()["project"], "own");
    let refused = client.post(&format!("{DATA}?project=own"), json!({"name": "x", "project": "sharing"})).await;
    assert!(refused.error(400).contains("features.storage.volumes"));

    // The first one has moved away.
    create(client, "data", json!({})).await;
    // Clients wait for the end of an operation among the events of the project that they have named.
    client.done(client.post(&format!("{DATA}/snapshots?project=sharing"), json!({"name": "s"})).await).await;
    client.done(client.post(&format!("{DATA}/backups?project=sharing"), json!({"name": "b"})).await).await;
    let copy = json!({"name": "copy", "source": {"type": "copy", "name": "data"}});
    client.done(client.post(&format!("{URL}?project=sharing"), copy).await).await;
    let operations = client.get("/1.0/operations?recursion=1&project=sharing").await.ok();
    assert_eq!(operations["success"].as_array().map(Vec::len), Some(3), "{operations}");

    client.patch("/1.0/projects/own", json!({"config": {"restricted": "true"}})).await.ok();
    let refused = client.post(&format!("{DATA}/snapshots?project=own"), json!({"name": "s"})).await.error(403);
    assert!(refused.starts_with("restricted.snapshots: "), "{refused}");
}

#[tokio::test]
async fn a_size_is_a_limit_only_where_the_pool_can_limit() {
    let world = World::of(1).await;
    let client = world.client();
    client.patch("/1.0/storage-pools/default", json!({"config": {"volume.size": "3GiB"}})).await.ok();
    create(client, "data", json!({})).await;
    assert_eq!(client.get(DATA).await.ok()["config"], json!({"size": "3GiB"}));
    client.post("/1.0/storage-pools", json!({"name": "plain", "driver": "dir"})).await.ok();
    let plain = "/1.0/storage-pools/plain/volumes/custom";
    let sized = json!({"name": "data", "config": {"size": "1GiB"}});
    assert!(client.post(plain, sized.clone()).await.error(400).starts_with("config.size: pool plain cannot limit"));
    assert!(client.post(DATA, json!({"name": "data", "pool": "plain"})).await.error(400).starts_with("config.size"));
    client.patch("/1.0/storage-pools/plain", json!({"config": {"volume.size": "10GiB"}})).await.ok();
    client.post(plain, json!({"name": "data"})).await.ok();
    assert_eq!(client.get(&format!("{plain}/data")).await.ok()["config"], json!({}));
    assert!(client.patch(&format!("{plain}/data"), sized).await.error(400).starts_with("config.size"));
    let state = client.get(&format!("{plain}/data/state")).await.ok();
    assert_eq!(state["usage"], json!({"used": 4096, "total": 0}), "a total would be a promise");
    let disk = client.post(plain, json!({"name": "disk", "content_type": "block"})).await;
    assert_eq!(disk.header("warning"), "", "disks always have a size");
    assert_eq!(client.get(&format!("{plain}/disk/state")).await.ok()["usage"]["total"], 10u64 << 30);
    assert!(
        client.put(&format!("{plain}/disk"), json!({"config": {"size": "1GiB"}})).await.error(400).contains("size")
    );
}

#[tokio::test]
async fn a_pool_reserves_only_what_it_has() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/storage-pools", json!({"name": "tank", "driver": "zfs"})).await.ok();
    let volumes = "/1.0/storage-pools/tank/volumes/custom";
    let made = client.post(volumes, json!({"name": "data", "config": {"size": "4150B"}})).await;
    assert_eq!((made.code.as_u16(), made.header("warning")), (200, ""));
    let data = format!("{volumes}/data");
    // It takes 4096 bytes already, and 60 are free.
    client.patch(&data, json!({"config": {"zfs.reserve_space": "true"}})).await.ok();
    let refused = client.patch(&data, json!({"config": {"size": "5000B"}})).await.error(400);
    assert!(refused.starts_with("config.zfs.reserve_space: needs 850 more bytes"), "{refused}");
    client.patch(&data, json!({"config": {"size": "5000B", "zfs.reserve_space": "false"}})).await.ok();
}

#[tokio::test]
async fn files_of_a_volume() {
    let world = World::of(1).await;
    let client = world.client();
    create(client, "data", json!({})).await;
    assert_eq!(client.get(&format!("{DATA}/files?path=/")).await.ok(), json!([]));
    client.get(&format!("{DATA}/files?path=/none")).await.error(404);
    assert!(client.get(&format!("{DATA}/sftp")).await.error(400).contains("upgrade"));
    client.get(&format!("{URL}/none/files?path=/")).await.error(404);
}

#[tokio::test]
async fn a_pool_is_deleted_once_its_volumes_are_gone() {
    const POOL: &str = "/1.0/storage-pools/spare";
    let world = World::of(2).await;
    let client = world.client();
    assert_eq!(client.post("/1.0/storage-pools", json!({"name": "spare", "driver": "dir"})).await.code, 201);
    client.post(&format!("{POOL}/volumes/custom?target=node2"), json!({"name": "data"})).await.ok();
    let id = world.state().volumes.values().next().unwrap().id;
    world.propose(offline(2)).await;
    world.propose(Command::Volume(VolumeCommand::Delete { id })).await;
    let refused = client.delete(POOL).await.error(400);
    assert!(refused.contains("storage volume data in storage pool spare is still being deleted"), "{refused}");
    world.propose(Command::Member(MemberCommand::SetHealth { id: NodeId(2), health: Health::Online })).await;
    client.delete(POOL).await.ok();
}

#[tokio::test]
async fn a_disk_keeps_its_size_when_the_key_is_unset() {
    let world = World::of(1).await;
    let client = world.client();
    client.post(URL, json!({"name": "data", "content_type": "block", "config": {"size": "32MiB"}})).await.ok();
    let patched = client.patch(DATA, json!({"config": {"size": ""}})).await;
    for answer in [patched, client.put(DATA, json!({"config": {}})).await] {
        assert_eq!(client.get(DATA).await.ok()["config"], json!({"size": "32MiB"}));
        assert!(answer.header("warning").contains("keeps its size of 32MiB"), "{answer:?}");
    }
}

#[tokio::test]
async fn a_root_volume_has_a_description_and_user_keys() {
    const ROOT: &str = "/1.0/storage-pools/default/volumes/container/c1";
    let world = World::of(2).await;
    let client = &world.nodes[1].client;
    world.create("c1", false).await;
    client.put(ROOT, json!({"description": "d", "config": {"user.a": "1"}})).await.ok();
    client.patch(ROOT, json!({"config": {"user.b": "2"}})).await.ok();
    let instance = client.get("/1.0/instances/c1").await.ok();
    assert!(!instance.to_string().contains("user.a"), "{instance}");
    client.done(client.put("/1.0/instances/c1", instance).await).await;
    let shown = client.get(ROOT).await.ok();
    assert_eq!((&shown["description"], &shown["config"]), (&json!("d"), &json!({"user.a": "1", "user.b": "2"})));
    let why = client.patch(ROOT, json!({"config": {"size": "1GiB"}})).await.error(400);
    assert!(why.starts_with("config.size: ") && why.contains("root disk"), "{why}");
    client.put(ROOT, json!({})).await.ok();
    assert_eq!(client.get(ROOT).await.ok()["config"], json!({}));
}

#[tokio::test]
async fn a_relative_path_of_a_volume_begins_at_the_root() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    client.post(URL, json!({"name": "data"})).await.ok();
    let disk = json!({"type": "disk", "pool": "default", "source": "data", "path": "srv/data"});
    client.patch("/1.0/instances/c1", json!({"devices": {"data": disk}})).await.ok();
    assert_eq!(client.get("/1.0/instances/c1").await.ok()["devices"]["data"]["path"], "/srv/data");
}
