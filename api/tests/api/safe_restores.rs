//! What comes back from a copy, a file, a backup or a snapshot has its own disks, its filters and its identity.

use std::collections::{BTreeMap, BTreeSet};

use axum::body::Body;
use http::Method;
use serde_json::{Value, json};

use crate::access::listen;
use crate::backups::{back_up, download, upload};
use crate::client::{Answer, Client};
use crate::restores::{mount, store, warnings, with_target};
use crate::roles::member_of;
use crate::world::World;

const INSTANCES: &str = "/1.0/instances";
const ACLS: &str = "/1.0/network-acls";
const VOLUMES: &str = "/1.0/storage-pools/default/volumes/custom";

/// Creates a cluster with a backup target, the ACL `closed`, and the network `lab`, which assigns addresses.
async fn world() -> World {
    let world = with_target(1).await;
    add_lab(world.client(), "10.9.0.1/24").await;
    world.client().post(ACLS, json!({"name": "closed"})).await.ok();
    world
}

async fn add_lab(client: &Client, address: &str) {
    let config = json!({"ipv4.address": address, "ipv6.address": "none", "bridge.scope": "cluster"});
    client.post("/1.0/networks", json!({"name": "lab", "type": "bridge", "config": config})).await.ok();
}

fn interface(keys: &[(&str, &str)]) -> Value {
    let all: BTreeMap<&str, &str> = [("type", "nic"), ("network", "lab")].iter().chain(keys).copied().collect();
    json!(all)
}

async fn create(client: &Client, name: &str, devices: Value, profiles: &[&str]) {
    let body = json!({"name": name, "source": {"type": "none"}, "devices": devices, "profiles": profiles});
    client.done(client.post(INSTANCES, body).await).await;
}

async fn delete(client: &Client, name: &str) {
    client.done(client.delete(&format!("{INSTANCES}/{name}")).await).await;
}

async fn export(client: &Client, name: &str) -> Vec<u8> {
    let backups = format!("{INSTANCES}/{name}/backups");
    download(client, &format!("{backups}/{}", back_up(client, &backups, json!({})).await)).await
}

async fn import(client: &Client, file: &[u8], query: &str, name: &str) -> Answer {
    upload(client, &format!("{INSTANCES}{query}"), &[("x-lxd-name", name)], Body::from(file.to_vec())).await
}

async fn devices(client: &Client, name: &str) -> Value {
    client.get(&format!("{INSTANCES}/{name}")).await.ok()["expanded_devices"].clone()
}

fn is_connected(device: &Value) -> bool {
    device["type"] == "nic"
}

#[tokio::test]
async fn an_interface_stays_disconnected_until_its_acl_exists() {
    let world = world().await;
    let client = world.client();
    let filtered = interface(&[("security.acls", "closed")]);
    create(client, "web", json!({"eth0": filtered}), &["default"]).await;
    client.done(client.post("/1.0/instances/web/snapshots", json!({"name": "s"})).await).await;
    let stored = store(client, "", json!({"name": "web"})).await;
    let file = export(client, "web").await;
    client.done(client.put("/1.0/instances/web", json!({"profiles": ["default"]})).await).await;
    client.delete(&format!("{ACLS}/closed")).await.ok();

    client.done(import(client, &file, "", "imported").await).await;
    client.done(client.post(&stored, json!({"name": "restored"})).await).await;
    client
        .done(client.post(INSTANCES, json!({"name": "copy", "source": {"type": "copy", "source": "web/s"}})).await)
        .await;
    client.done(client.put("/1.0/instances/web", json!({"restore": "s"})).await).await;
    let names = ["imported", "restored", "copy", "web"];
    for name in names {
        let started = client.put(&format!("{INSTANCES}/{name}/state"), json!({"action": "start"})).await;
        assert!(warnings(&started).contains("eth0 stays disconnected"), "{name}: {started:?}");
        client.done(started).await;
        assert!(!is_connected(&devices(client, name).await["eth0"]), "{name}");
    }
    client.post(ACLS, json!({"name": "closed"})).await.ok();
    for name in names {
        client.done(client.put(&format!("{INSTANCES}/{name}/state"), json!({"action": "restart"})).await).await;
        assert_eq!(devices(client, name).await["eth0"], filtered, "{name}");
    }
}

#[tokio::test]
async fn a_start_connects_no_interface_of_the_host() {
    let world = world().await;
    let client = world.client();
    let marked = json!({"type": "none", "user.set_aside": "true", "nictype": "physical", "parent": "eno1"});
    create(client, "web", json!({"eth1": marked}), &["default"]).await;
    client.done(client.put("/1.0/instances/web/state", json!({"action": "start"})).await).await;
    assert!(!is_connected(&devices(client, "web").await["eth1"]));
}

#[tokio::test]
async fn protection_from_a_profile_survives_the_profile() {
    let world = world().await;
    let client = world.client();
    let filtered = interface(&[("security.acls", "closed"), ("security.ipv4_filtering", "true")]);
    client.post("/1.0/profiles", json!({"name": "strict", "devices": {"eth0": filtered}})).await.ok();
    create(client, "web", json!({}), &["default", "strict"]).await;
    let stored = store(client, "", json!({"name": "web"})).await;
    delete(client, "web").await;
    let lax = json!({"eth0": interface(&[]), "eth1": interface(&[])});
    client.put("/1.0/profiles/strict", json!({"devices": lax, "config": {"security.privileged": "true"}})).await.ok();

    client.done(client.post(&stored, json!({})).await).await;
    let restored = client.get("/1.0/instances/web").await.ok();
    assert_eq!(restored["expanded_devices"]["eth0"], filtered);
    assert!(!is_connected(&restored["expanded_devices"]["eth1"]));
    assert_eq!(restored["expanded_config"]["security.privileged"], "false");
}

#[tokio::test]
async fn without_the_right_to_edit_a_snapshot_restores_only_the_disk() {
    let world = world().await;
    let admin = world.client();
    let url = "/1.0/instances/web";
    world.create("web", false).await;
    admin.done(admin.post(&format!("{url}/snapshots"), json!({"name": "s"})).await).await;
    let filtered = interface(&[("security.acls", "closed")]);
    admin.patch(url, json!({"config": {"limits.memory": "64MiB"}, "devices": {"eth0": filtered}})).await.ok();
    let before = admin.get(url).await.ok();
    let customer = member_of(&world, listen(&world, 0).await, &[(Some("default"), "customer")]).await;

    admin.done(customer.send(Method::PUT, url, json!({"restore": "s"})).await).await;
    let after = admin.get(url).await.ok();
    assert_eq!(after["devices"], before["devices"]);
    assert_eq!(after["config"]["limits.memory"], "64MiB");
    assert!(world.state().instances.values().all(|web| web.pending.last_restore.is_some()), "the disk was restored");

    admin.done(admin.put(url, json!({"restore": "s"})).await).await;
    assert_eq!(admin.get(url).await.ok()["devices"], json!({}));
}

#[tokio::test]
async fn an_address_of_another_subnet_is_set_aside() {
    let world = world().await;
    let client = world.client();
    create(client, "web", json!({"eth0": interface(&[("ipv4.address", "10.9.0.5")])}), &["default"]).await;
    let stored = store(client, "", json!({"name": "web"})).await;
    delete(client, "web").await;
    client.delete("/1.0/networks/lab").await.ok();
    add_lab(client, "10.8.0.1/24").await;

    let restored = client.post(&stored, json!({})).await;
    assert!(warnings(&restored).contains("left out: devices.eth0.ipv4.address: 10.9.0.5"), "{restored:?}");
    client.done(restored).await;
    assert_eq!(devices(client, "web").await["eth0"], interface(&[]));
}

#[tokio::test]
async fn a_restored_instance_gets_its_address_back_if_it_is_free() {
    let world = world().await;
    let client = world.client();
    let address = || {
        let state = world.state();
        let web = state.instances.values().find(|instance| instance.name.as_str() == "web").unwrap();
        state.nic_addresses.get(&(web.id, "eth0".to_owned())).unwrap().ipv4.unwrap()
    };
    create(client, "web", json!({"eth0": interface(&[])}), &["default"]).await;
    let saved = address();
    let stored = store(client, "", json!({"name": "web"})).await;
    let file = export(client, "web").await;
    delete(client, "web").await;
    client.done(client.post(&stored, json!({})).await).await;
    assert_eq!(address(), saved);
    delete(client, "web").await;
    client.done(import(client, &file, "", "web").await).await;
    assert_eq!(address(), saved);

    delete(client, "web").await;
    create(client, "other", json!({"eth0": interface(&[("ipv4.address", &saved.to_string())])}), &["default"]).await;
    let restored = client.done(client.post(&stored, json!({})).await).await;
    assert!(json!(restored.metadata).to_string().contains("eth0 has a new address"), "{restored:?}");
    assert_ne!(address(), saved);
}

#[tokio::test]
async fn an_interface_that_was_set_aside_gets_its_address_back() {
    let world = world().await;
    let client = world.client();
    let url = "/1.0/instances/web";
    let address = |name: &str| {
        let state = world.state();
        let found = state.instances.values().find(|instance| instance.name.as_str() == name).unwrap();
        state.nic_addresses.get(&(found.id, "eth0".to_owned())).unwrap().ipv4.unwrap()
    };
    let start = async |name: &str| {
        let started = client.put(&format!("{INSTANCES}/{name}/state"), json!({"action": "start"})).await;
        let text = warnings(&started);
        client.done(started).await;
        client.done(client.put(&format!("{INSTANCES}/{name}/state"), json!({"action": "stop"})).await).await;
        text
    };
    let create_acl = async || client.post(ACLS, json!({"name": "closed"})).await.ok();
    let delete_acl = async || client.delete(&format!("{ACLS}/closed")).await.ok();
    create(client, "web", json!({"eth0": interface(&[("security.acls", "closed")])}), &["default"]).await;
    let saved = address("web");
    client.done(client.post(&format!("{url}/snapshots"), json!({"name": "s"})).await).await;
    let stored = store(client, "", json!({"name": "web"})).await;
    let file = export(client, "web").await;

    client.patch(url, json!({"devices": {"eth0": interface(&[])}})).await.ok();
    delete_acl().await;
    client.done(client.put(url, json!({"restore": "s"})).await).await;
    create_acl().await;
    start("web").await;
    assert_eq!(address("web"), saved, "after a snapshot");

    delete(client, "web").await;
    delete_acl().await;
    client.done(client.post(&stored, json!({})).await).await;
    client
        .done(client.post(INSTANCES, json!({"name": "copy", "source": {"type": "copy", "source": "web"}})).await)
        .await;
    create_acl().await;
    start("copy").await;
    start("web").await;
    assert_eq!(address("web"), saved, "after a backup, and although its copy has started first");
    assert!(!client.get(url).await.ok()["config"].to_string().contains("last_state.ipv4"));

    delete(client, "copy").await;
    delete(client, "web").await;
    delete_acl().await;
    client.done(import(client, &file, "", "web").await).await;
    create_acl().await;
    create(client, "other", json!({"eth0": interface(&[("ipv4.address", &saved.to_string())])}), &["default"]).await;
    assert!(start("web").await.contains("eth0 has a new address"));
    assert_ne!(address("web"), saved);
}

#[tokio::test]
async fn a_series_follows_its_instance() {
    let world = world().await;
    let client = world.client();
    world.create("a", false).await;
    let stored = store(client, "", json!({"name": "a"})).await;
    client.done(client.post("/1.0/instances/a", json!({"name": "b"})).await).await;
    world.create("a", false).await;
    store(client, "", json!({"name": "a"})).await;
    let all = client.get("/1.0/backup-targets/nas/backups?recursion=1").await.ok();
    let names: Vec<&Value> = all.as_array().unwrap().iter().map(|backup| &backup["name"]).collect();
    assert_eq!(names, ["b", "a"]);
    let refused = client.post(&stored, json!({})).await.error(409);
    assert!(refused.contains("\"b\""), "{refused}");
}

#[tokio::test]
async fn a_moved_file_arrives_whole_or_is_refused() {
    let world = world().await;
    let client = world.client();
    create(client, "web", json!({"eth0": interface(&[("security.acls", "closed")])}), &["default"]).await;
    let file = export(client, "web").await;
    let uuid = client.get("/1.0/instances/web").await.ok()["config"]["volatile.uuid"].clone();
    delete(client, "web").await;
    client.delete(&format!("{ACLS}/closed")).await.ok();
    let refused = import(client, &file, "?move=%7B%7D", "www").await.error(400);
    assert!(refused.contains("closed") && refused.contains("nothing was changed"), "{refused}");

    client.post(ACLS, json!({"name": "closed"})).await.ok();
    client.done(import(client, &file, "?move=%7B%7D", "www").await).await;
    assert_eq!(client.get("/1.0/instances/www").await.ok()["config"]["volatile.uuid"], uuid);
}

/// A generator whose sequence depends only on its seed.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }

    fn coin(&mut self) -> bool {
        self.below(2) == 0
    }
}

/// Creates `original`, with a snapshot. Each of its devices is its own, in its profile, or missing.
async fn create_at_random(client: &Client, random: &mut Random) {
    let mut filters =
        vec![("security.acls", "closed"), ("security.ipv4_filtering", "true"), ("security.port_isolation", "true")];
    filters.retain(|_| random.coin());
    let mut read_only = mount("docs");
    read_only["readonly"] = json!("true");
    let candidates = [
        ("eth0", interface(&filters)),
        ("data", mount("data")),
        ("part", json!({"type": "disk", "pool": "default", "source": "data/part", "path": "/part"})),
        ("logs", mount("logs")),
        ("docs", read_only),
        ("host", json!({"type": "disk", "source": "/srv/host", "path": "/host"})),
    ];
    for name in ["data", "logs", "docs"] {
        client.post(VOLUMES, json!({"name": name})).await.ok();
    }
    let mut places = [json!({}), json!({}), json!({})];
    for (name, device) in candidates {
        places[usize::try_from(random.below(3)).unwrap()][name] = device;
    }
    let [own, inherited, _] = places;
    client.post("/1.0/profiles", json!({"name": "extra", "devices": inherited})).await.ok();
    create(client, "original", own, &["default", "extra"]).await;
    client.done(client.post("/1.0/instances/original/snapshots", json!({"name": "s"})).await).await;
}

/// Returns the volumes and host paths that the devices can write to.
fn writable(devices: &Value) -> BTreeSet<String> {
    let disks =
        devices.as_object().unwrap().values().filter(|device| device["type"] == "disk" && device["readonly"] != "true");
    let sources = disks.filter_map(|device| device["source"].as_str());
    sources.map(|source| source.trim_suffix("/part").to_owned()).collect()
}

/// Checks that `new` writes to no disk of another instance, and that it has the `saved` filters or no connection.
async fn check(client: &Client, saved: &Value, history: &str) {
    let new = devices(client, "new").await;
    let all = client.get("/1.0/instances?recursion=1").await.ok();
    for other in all.as_array().unwrap().iter().filter(|other| other["name"] != "new") {
        assert!(writable(&new).is_disjoint(&writable(&other["expanded_devices"])), "{history}: {new} and {other}");
    }
    if is_connected(&new["eth0"]) {
        for (key, value) in saved["eth0"].as_object().unwrap().iter().filter(|(key, _)| key.starts_with("security.")) {
            assert_eq!(&new["eth0"][key], value, "{history}: {new}");
        }
    }
}

#[tokio::test]
async fn a_new_instance_shares_no_writable_disk_and_keeps_its_filters() {
    for seed in 0..32 {
        let mut random = Random(seed);
        let world = world().await;
        let client = world.client();
        create_at_random(client, &mut random).await;
        let saved = devices(client, "original").await;
        let stored = store(client, "", json!({"name": "original"})).await;
        let file = export(client, "original").await;

        let way = seed % 8;
        let history = format!("seed {seed}");
        if way >= 2 && random.coin() {
            // The original is gone, another instance has its disks, and its profile and its ACL may have changed.
            delete(client, "original").await;
            let mut disks = saved.clone();
            disks["eth0"] = interface(&[]);
            create(client, "successor", disks, &["default"]).await;
            if random.coin() {
                client.put("/1.0/profiles/extra", json!({"devices": {"eth0": interface(&[])}})).await.ok();
                client.delete(&format!("{ACLS}/closed")).await.ok();
            }
        }
        let copy = |source: &str| json!({"name": "new", "source": {"type": "copy", "source": source}});
        let answer = match way {
            0 => client.post(INSTANCES, copy("original")).await,
            1 => client.post(INSTANCES, copy("original/s")).await,
            2 => import(client, &file, "", "new").await,
            3 => import(client, &file, "?without-volumes=true", "new").await,
            4 => client.post(&stored, json!({"name": "new"})).await,
            5 => client.post(&stored, json!({"name": "new", "instance_only": true})).await,
            6 => import(client, &file, "?move=%7B%7D", "new").await,
            _ => import(client, &file, "?move=%7B%7D&without-volumes=true", "new").await,
        };
        if way >= 6 && answer.code == 400 {
            assert!(answer.error(400).contains("the move would lose"), "{history}: {answer:?}");
            continue;
        }
        client.done(answer).await;
        check(client, &saved, &history).await;
        if client.get("/1.0/instances/new/snapshots/s").await.code == 200 {
            client.done(client.put("/1.0/instances/new", json!({"restore": "s"})).await).await;
            check(client, &saved, &format!("{history}, after restoring its snapshot")).await;
        }
    }
}

#[tokio::test]
async fn a_failed_start_after_a_restore_says_that_the_snapshot_was_restored() {
    let world = world().await;
    let admin = world.client();
    let url = "/1.0/instances/fragile1";
    world.create("fragile1", true).await;
    admin.done(admin.post(&format!("{url}/snapshots"), json!({"name": "s"})).await).await;
    let message = admin.fails(admin.put(url, json!({"restore": "s"})).await).await;
    assert!(message.starts_with("The snapshot was restored") && message.contains("no such init"), "{message}");
}
