//! Backups of instances and storage volumes, and files that become instances and volumes.

use std::sync::atomic::Ordering;

use axum::body::Body;
use basalt_model::backup::Options;
use basalt_model::image::Compression;
use bytes::Bytes;
use futures_util::stream;
use http::Method;
use serde_json::{Value, json};

use crate::client::{Answer, Client};
use crate::world::{World, eventually, offline};

const INSTANCE: &str = "/1.0/instances/c1/backups";
const VOLUMES: &str = "/1.0/storage-pools/default/volumes/custom";
const VOLUME: &str = "/1.0/storage-pools/default/volumes/custom/data/backups";

/// Makes a backup as the stock clients do, and returns its name.
pub(crate) async fn back_up(client: &Client, url: &str, body: Value) -> String {
    let ended = client.done(client.post(url, body).await).await;
    let resources = ended.resources.unwrap();
    resources["backups"][0].strip_prefix("/1.0/backups/").unwrap().to_owned()
}

pub(crate) async fn download(client: &Client, url: &str) -> Vec<u8> {
    let answer = client.get(&format!("{url}/export")).await;
    assert_eq!((answer.code.as_u16(), answer.header("content-type")), (200, "application/octet-stream"));
    assert!(answer.header("content-disposition").starts_with("attachment;filename="), "{answer:?}");
    answer.bytes.to_vec()
}

pub(crate) async fn upload(client: &Client, url: &str, headers: &[(&str, &str)], body: Body) -> Answer {
    let request = client.request(Method::POST, url).header("content-type", "application/octet-stream");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    client.send(request.body(body).unwrap()).await
}

/// The index in a file of the fake port.
fn index(file: &[u8]) -> Value {
    serde_json::from_slice(file.split(|byte| *byte == b'\n').next().unwrap()).unwrap()
}

/// The file with another index.
fn with(file: &[u8], change: impl Fn(&mut Value)) -> Vec<u8> {
    let mut index = index(file);
    change(&mut index);
    let rest = file.iter().position(|byte| *byte == b'\n').unwrap();
    [index.to_string().as_bytes(), &file[rest..]].concat()
}

#[tokio::test]
async fn the_life_of_a_backup() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", true).await;
    client.post(VOLUMES, json!({"name": "data"})).await.ok();
    for (url, only) in [(INSTANCE, "instance_only"), (VOLUME, "volume_only")] {
        assert_eq!(client.get(url).await.ok(), json!([]));
        assert_eq!(back_up(client, url, json!({"name": ""})).await, "backup0");
        assert_eq!(back_up(client, url, json!({"name": "backup7"})).await, "backup7");
        assert_eq!(back_up(client, url, json!({})).await, "backup8");
        let body = json!({"name": "one", "expires_at": "2040-01-02T03:04:05Z", only: true, "optimized_storage": true});
        assert_eq!(back_up(client, url, body).await, "one");
        assert_eq!(client.get(url).await.ok()[3], format!("{url}/one"));
        let all = client.get(&format!("{url}?recursion=1")).await.ok();
        assert_eq!((&all[0]["name"], &all[0]["expires_at"]), (&json!("backup0"), &json!("0001-01-01T00:00:00Z")));
        let one = client.get(&format!("{url}/one")).await.ok();
        assert_eq!(one, all[3]);
        assert_eq!((&one[only], &one["expires_at"]), (&json!(true), &json!("2040-01-02T03:04:05Z")));
        assert_eq!(one["optimized_storage"], false, "the file is not in such a format");

        client.post(url, json!({"name": "one"})).await.error(409);
        client.done(client.post(&format!("{url}/one"), json!({"name": "two"})).await).await;
        client.get(&format!("{url}/one/export")).await.error(404);
        client.done(client.delete(&format!("{url}/two")).await).await;
        client.delete(&format!("{url}/two")).await.error(404);
        let failed = client.fails(client.post(url, json!({"name": "full"})).await).await;
        assert!(failed.contains("no space"), "{failed}");
        assert_eq!(client.get(url).await.ok().as_array().unwrap().len(), 3);
    }
    assert_eq!(client.get("/1.0/instances?recursion=2").await.ok()[0]["backups"].as_array().unwrap().len(), 3);
    assert_eq!(client.get("/1.0/instances/c1/snapshots").await.ok(), json!([]), "users do not see the snapshots");
    client.delete("/1.0/storage-pools/default/volumes/custom/data").await.ok();
    client.done(client.put("/1.0/instances/c1/state", json!({"action": "stop", "force": true})).await).await;
    client.done(client.delete("/1.0/instances/c1").await).await;
    eventually("the backups are gone", async || world.state().backups.is_empty()).await;
}

#[tokio::test]
async fn a_request_decides_on_the_compression_before_the_configuration() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    let options = async |body: Value| -> Options {
        let name = back_up(client, INSTANCE, body).await;
        download(client, &format!("{INSTANCE}/{name}")).await;
        world.nodes[0].backups.last.lock().as_ref().unwrap().backup.options
    };
    assert_eq!(options(json!({})).await.compression, Compression::Gzip);
    let key = "backups.compression_algorithm";
    client.patch("/1.0", json!({"config": {key: "zstd"}})).await.ok();
    assert_eq!(options(json!({})).await.compression, Compression::Zstd);
    client.patch("/1.0/projects/default", json!({"config": {key: "xz"}})).await.ok();
    assert_eq!(options(json!({})).await.compression, Compression::Xz);
    assert_eq!(options(json!({"compression_algorithm": "none"})).await.compression, Compression::None);
    let refused = client.post(INSTANCE, json!({"compression_algorithm": "rar"})).await.error(400);
    assert!(refused.starts_with("compression_algorithm: "), "{refused}");

    // Plain directories are copied file by file. Nobody writes to these, so the copy can be left out.
    assert!(options(json!({})).await.reads_without_snapshot);
    assert!(!options(json!({"name": "kept"})).await.reads_without_snapshot, "it may be downloaded much later");
    client.done(client.put("/1.0/instances/c1/state", json!({"action": "start"})).await).await;
    assert!(!options(json!({})).await.reads_without_snapshot);
}

#[tokio::test]
async fn a_restricted_project_may_forbid_them() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "narrow", "config": {"restricted": "true"}})).await.ok();
    let root = json!({"root": {"type": "disk", "path": "/", "pool": "default"}});
    let body = json!({"name": "c1", "source": {"type": "none"}, "devices": root});
    client.done(client.post("/1.0/instances?project=narrow", body).await).await;
    client.post(&format!("{VOLUMES}?project=narrow"), json!({"name": "data"})).await.ok();
    for url in [INSTANCE, VOLUME] {
        let url = format!("{url}?project=narrow");
        let refused = client.post(&url, json!({})).await.error(403);
        assert!(refused.starts_with("restricted.backups: project \"narrow\""), "{refused}");
    }
    client.patch("/1.0/projects/narrow", json!({"config": {"restricted.backups": "allow"}})).await.ok();
    back_up(client, &format!("{INSTANCE}?project=narrow"), json!({})).await;
}

#[tokio::test]
async fn the_index_is_what_lxd_and_incus_accept() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    let changed = json!({"config": {"user.a": "b", "limits.cpu": "1"}, "description": "mine"});
    client.patch("/1.0/instances/c1", changed).await.ok();
    client.done(client.post("/1.0/instances/c1/snapshots", json!({"name": "s0"})).await).await;
    let name = back_up(client, INSTANCE, json!({"name": "b"})).await;
    client.patch("/1.0/instances/c1", json!({"config": {"user.a": "later"}})).await.ok();
    client.done(client.post("/1.0/instances/c1/snapshots", json!({"name": "later"})).await).await;
    let index = index(&download(client, &format!("{INSTANCE}/{name}")).await);
    for (field, value) in [
        ("name", json!("c1")),
        ("backend", json!("dir")),
        ("pool", json!("default")),
        ("snapshots", json!(["s0"])),
        ("optimized", json!(false)),
        ("optimized_header", json!(false)),
        ("type", json!("container")),
    ] {
        assert_eq!(index[field], value, "{field}");
    }
    let config = &index["config"];
    assert_eq!(config["container"]["config"]["user.a"], "b", "as it was then");
    assert_eq!(config["container"]["devices"]["root"]["pool"], "default", "they look for it here, not in a profile");
    let known = ["volatile.base_image", "volatile.cloud-init.instance-id", "volatile.uuid"];
    for of in [&config["container"], &config["snapshots"][0]] {
        for key in of["config"].as_object().unwrap().keys().filter(|key| key.starts_with("volatile.")) {
            assert!(known.contains(&key.as_str()) || key.ends_with(".hwaddr"), "LXD does not know {key}");
        }
    }
    assert_eq!(config["volume"]["type"], "container");
    assert_eq!(config["volume_snapshots"][0]["expires_at"], "0001-01-01T00:00:00Z", "without it, they crash");

    client.post(VOLUMES, json!({"name": "data", "config": {"initial.uid": "5", "user.a": "b"}})).await.ok();
    client.done(client.post(&VOLUME.replace("backups", "snapshots"), json!({"name": "s0"})).await).await;
    let name = back_up(client, VOLUME, json!({})).await;
    let index = self::index(&download(client, &format!("{VOLUME}/{name}")).await);
    assert_eq!((&index["type"], &index["config"]["container"]), (&json!("custom"), &Value::Null));
    assert_eq!(index["config"]["volume"]["config"], json!({"user.a": "b"}));
    assert_eq!(index["config"]["volume_snapshots"][0]["expires_at"], "0001-01-01T00:00:00Z");
    let name = back_up(client, VOLUME, json!({"volume_only": true})).await;
    assert_eq!(self::index(&download(client, &format!("{VOLUME}/{name}")).await)["snapshots"], json!([]));
}

#[tokio::test]
async fn a_file_becomes_an_instance() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    client.patch("/1.0/instances/c1", json!({"config": {"user.a": "b"}, "description": "mine"})).await.ok();
    client.done(client.post("/1.0/instances/c1/snapshots", json!({"name": "s0"})).await).await;
    let name = back_up(client, INSTANCE, json!({})).await;
    let file = download(client, &format!("{INSTANCE}/{name}")).await;
    let import = async |headers: &[(&str, &str)], file: Vec<u8>| {
        upload(client, "/1.0/instances", headers, Body::from(file)).await
    };
    import(&[], file.clone()).await.error(409);
    let config = async |name: &str| client.get(&format!("/1.0/instances/{name}")).await.ok()["config"].clone();
    let first = config("c1").await;

    client.done(import(&[("x-lxd-name", "c2")], file.clone()).await).await;
    let second = client.get("/1.0/instances/c2").await.ok();
    assert_eq!((&second["description"], &second["config"]["user.a"]), (&json!("mine"), &json!("b")));
    assert_eq!(second["devices"], json!({}), "they are in the profile");
    for key in ["volatile.uuid", "volatile.eth0.hwaddr"] {
        assert!(second["config"][key].is_string() && second["config"][key] != first[key], "both have {key}");
    }
    let snapshots = client.get("/1.0/instances/c2/snapshots?recursion=1").await.ok();
    assert_eq!((&snapshots[0]["name"], &snapshots[0]["config"]["user.a"]), (&json!("s0"), &json!("b")));

    // What was lost comes back as it was.
    client.done(client.delete("/1.0/instances/c1").await).await;
    let back = import(&[], file.clone()).await;
    assert_eq!(back.json()["metadata"]["status_code"], 200, "all of the body was read");
    client.done(back).await;
    for key in ["volatile.uuid", "volatile.eth0.hwaddr"] {
        assert_eq!(config("c1").await[key], first[key], "{key}");
    }

    let foreign = with(&file, |index| {
        index["pool"] = json!("tank");
        index["config"]["container"]["profiles"] = json!(["default", "web"]);
        index["config"]["container"]["config"]["colour"] = json!("red");
        index["config"]["container"]["config"]["volatile.last_state.ready"] = json!("false");
        index["config"]["container"]["devices"]["root"]["pool"] = json!("tank");
        index["config"]["container"]["devices"]["gpu0"] = json!({"type": "gpu"});
    });
    let made = import(&[("x-incus-name", "c3")], foreign.clone()).await;
    let warnings: Vec<&str> = made.headers.get_all("warning").iter().map(|value| value.to_str().unwrap()).collect();
    for what in ["web", "colour", "gpu0"] {
        assert!(warnings.iter().any(|warning| warning.contains(what)), "{what}: {warnings:?}");
    }
    client.done(made).await;
    assert_eq!(client.get("/1.0/instances/c3").await.ok()["profiles"], json!(["default"]));
    import(&[("x-incus-name", "c4"), ("x-incus-pool", "tank")], foreign).await.error(404);
}

#[tokio::test]
async fn files_that_are_imported_together_are_open_one_at_a_time() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    client.post("/1.0/storage-pools", json!({"name": "plain", "driver": "dir"})).await.ok();
    client.post(VOLUMES, json!({"name": "data", "config": {"size": "1GiB"}})).await.ok();
    let export = async |url: &str| download(client, &format!("{url}/{}", back_up(client, url, json!({})).await)).await;
    let instance = export(INSTANCE).await;
    let volume = export(VOLUME).await;
    let listed = ["a", "b"].map(|name| json!({"id": name, "pool": "default", "name": name}));
    let instance = with(&instance, |index| index["volumes"] = json!(listed));
    let import = async |padding: usize| {
        let volume = |id: &str| {
            with(&volume, |index| (index["backup_id"], index["backend"]) = (json!(id), json!("x".repeat(padding))))
        };
        // The rest of each file is its last line, which is empty.
        let heads = [instance.clone(), volume("a"), volume("b")].map(|file| file[..file.len() - 1].to_vec());
        let lengths: Vec<String> = heads.iter().map(|head| format!("{}:1", head.len())).collect();
        let url = format!("/1.0/instances?files={}", lengths.join(","));
        let body = [&heads.concat()[..], b"\n\n\n"].concat();
        upload(client, &url, &[("x-incus-name", "c2"), ("x-incus-pool", "plain")], Body::from(body)).await
    };
    assert!(import(16 << 20).await.error(400).contains("indexes are too large"));
    let made = import(0).await;
    let warnings = format!("{:?}", made.headers.get_all("warning").iter().collect::<Vec<_>>());
    assert!(warnings.contains("size of storage volume c2-b is not enforced"), "{warnings}");
    client.done(made).await;
    assert_eq!(world.state().volumes.len(), 3);
    assert_eq!(world.nodes[0].backups.most_open.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_file_becomes_a_volume() {
    let world = World::of(1).await;
    let client = world.client();
    client.post(VOLUMES, json!({"name": "data", "content_type": "block", "config": {"size": "1GiB"}})).await.ok();
    client.done(client.post(&VOLUME.replace("backups", "snapshots"), json!({"name": "s0"})).await).await;
    let name = back_up(client, VOLUME, json!({})).await;
    let file = download(client, &format!("{VOLUME}/{name}")).await;
    upload(client, VOLUMES, &[], Body::from(file.clone())).await.error(409);
    let foreign = with(&file, |index| {
        index["snapshots"] = json!(["s 0"]);
        index["config"]["volume_snapshots"][0] = json!({"name": "s 0", "expires_at": null});
        index["config"]["volume"]["config"]["block.filesystem"] = json!("ext4");
    });
    let foreign = String::from_utf8(foreign).unwrap().replace("\ns0\n", "\ns 0\n");
    let made = upload(client, VOLUMES, &[("x-lxd-name", "more")], Body::from(foreign)).await;
    assert!(made.header("warning").contains("block.filesystem"), "{}", made.header("warning"));
    client.done(made).await;
    let more = client.get(&format!("{VOLUMES}/more")).await.ok();
    assert_eq!((&more["content_type"], &more["config"]), (&json!("block"), &json!({"size": "1GiB"})));
    let snapshots = client.get(&format!("{VOLUMES}/more/snapshots?recursion=1")).await.ok();
    assert_eq!(snapshots[0]["name"], "more/s-0");

    let wrong = upload(client, "/1.0/instances", &[], Body::from(file)).await.error(400);
    assert!(wrong.starts_with("Backup file is missing required information"), "{wrong}");
    world.create("c1", false).await;
    let name = back_up(client, INSTANCE, json!({})).await;
    let file = download(client, &format!("{INSTANCE}/{name}")).await;
    let wrong = upload(client, VOLUMES, &[], Body::from(file)).await.error(400);
    assert!(wrong.starts_with("Backup file is missing required information"), "{wrong}");
}

#[tokio::test]
async fn a_file_gives_nobody_more_than_a_request_would() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    let name = back_up(client, INSTANCE, json!({})).await;
    let file = download(client, &format!("{INSTANCE}/{name}")).await;
    let config = json!({"restricted": "true", "limits.containers": "1", "features.profiles": "false"});
    client.post("/1.0/projects", json!({"name": "narrow", "config": config})).await.ok();
    let import = async |name: &str, file: Vec<u8>| {
        upload(client, "/1.0/instances?project=narrow", &[("x-lxd-name", name)], Body::from(file)).await
    };
    let privileged = with(&file, |index| index["config"]["container"]["config"]["security.privileged"] = json!("true"));
    let imported = import("a", privileged).await;
    assert!(format!("{:?}", imported.headers).contains("left out: security.privileged"), "{imported:?}");
    client.done(imported).await;
    let config = client.get("/1.0/instances/a?project=narrow").await.ok()["expanded_config"].clone();
    assert_eq!(config["security.privileged"], Value::Null);
    let refused = import("b", file.clone()).await;
    assert!(refused.error(refused.code.as_u16()).contains("limits.containers"), "{refused:?}");

    // A pool that is hidden from the project is no pool for it.
    client.post("/1.0/storage-pools", json!({"name": "fast", "driver": "dir"})).await.ok();
    let config = json!({"limits.disk.pool.fast": "0", "features.profiles": "false"});
    client.post("/1.0/projects", json!({"name": "blind", "config": config})).await.ok();
    let elsewhere = with(&file, |index| index["pool"] = json!("fast"));
    let url = "/1.0/instances?project=blind";
    client.done(upload(client, url, &[("x-lxd-name", "a")], Body::from(elsewhere.clone())).await).await;
    upload(client, url, &[("x-lxd-name", "b"), ("x-lxd-pool", "fast")], Body::from(elsewhere)).await.error(404);
    assert_eq!(world.state().instances.values().filter(|i| i.project.as_str() == "narrow").count(), 1);
}

#[tokio::test]
async fn what_does_not_arrive_leaves_nothing() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", false).await;
    client.done(client.post("/1.0/instances/c1/snapshots", json!({"name": "s0"})).await).await;
    let name = back_up(client, INSTANCE, json!({})).await;
    let file = download(client, &format!("{INSTANCE}/{name}")).await;
    let short = file[..file.len() - 4].to_vec();
    let failed = upload(client, "/1.0/instances", &[("x-lxd-name", "c2")], Body::from(short)).await;
    assert!(client.fails(failed).await.contains("the backup lacks"));
    assert_eq!(world.state().instances.len(), 1);

    // The connection breaks, just where the file could end.
    let parts = [Ok(Bytes::from(file)), Err(std::io::Error::from(std::io::ErrorKind::ConnectionReset))];
    let without_end = client.request(Method::POST, "/1.0/instances").header("content-type", "application/octet-stream");
    let without_end = without_end.header("x-lxd-name", "c3").body(Body::from_stream(stream::iter(parts))).unwrap();
    let socket = tokio::net::UnixStream::connect(&world.nodes[0].socket).await.unwrap();
    let io = hyper_util::rt::TokioIo::new(socket);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await.unwrap();
    tokio::spawn(connection);
    assert!(sender.send_request(without_end).await.is_err());
    eventually("nothing is left of it", async || world.state().instances.len() == 1).await;
    for bad in ["", "{}", "not an index", "{\"config\": 5}\n"] {
        let refused = upload(client, "/1.0/instances", &[], Body::from(bad)).await;
        assert!(refused.code.is_client_error(), "{bad:?}: {refused:?}");
    }
}

#[tokio::test]
async fn the_owner_has_the_files() {
    let world = World::of(3).await;
    let client = world.client();
    world.create_on("c1", false, "?target=node2").await;
    let name = back_up(client, INSTANCE, json!({})).await;
    let file = download(client, &format!("{INSTANCE}/{name}")).await;
    assert!(world.nodes[0].backups.last.lock().is_none());
    assert!(world.nodes[1].backups.last.lock().is_some());
    for (number, query) in [("1", ""), ("3", "?target=node3")] {
        let name = format!("c{number}0");
        let url = format!("/1.0/instances{query}");
        client.done(upload(client, &url, &[("x-lxd-name", &name)], Body::from(file.clone())).await).await;
        assert_eq!(client.get(&format!("/1.0/instances/{name}")).await.ok()["location"], format!("node{number}"));
    }
    world.propose(offline(2)).await;
    client.post(INSTANCE, json!({})).await.error(503);
}
