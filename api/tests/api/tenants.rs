//! What a client with a certificate for one restricted project can store, and where.

use axum::body::Body;
use http::Request;
use serde_json::{Value, json};

use crate::access::{Remote, add_token, listen};
use crate::backups::{back_up, download};
use crate::client::Answer;
use crate::world::World;

const VOLUMES: &str = "/1.0/storage-pools/default/volumes/custom";

/// Creates the restricted project `lab` with more keys, and returns its client.
async fn tenant(world: &World, mut config: Value) -> Remote {
    (config["restricted"], config["features.profiles"]) = (json!("true"), json!("false"));
    world.client().post("/1.0/projects", json!({"name": "lab", "config": config})).await.ok();
    let token = add_token(world, json!({"name": "t", "token": true, "restricted": true, "projects": ["lab"]})).await;
    let remote = Remote::new(listen(world, 0).await, true);
    remote.post("/1.0/certificates", json!({"trust_token": token})).await.ok();
    remote
}

async fn upload(tenant: &Remote, path: &str, file: Vec<u8>) -> Answer {
    let request = Request::post(format!("{path}?project=lab")).header("content-type", "application/octet-stream");
    tenant.request(request.body(Body::from(file)).unwrap()).await
}

#[tokio::test]
async fn images_of_a_tenant_count_whether_or_not_it_shares_them() {
    for has_own in ["true", "false"] {
        let world = World::of(1).await;
        let tenant = tenant(&world, json!({"limits.disk": "100B", "features.images": has_own})).await;
        let client = world.client();
        world.remotes.images.lock().insert("first".into(), &[b'a'; 60]);
        let first = json!({"source": {"type": "image", "server": "https://far", "alias": "first"}});
        client.done(tenant.post("/1.0/images?project=lab", first).await).await;
        let refused = upload(&tenant, "/1.0/images", vec![b'b'; 60]).await.error(400);
        assert!(refused.contains("limits.disk") && refused.contains("40 bytes"), "{refused}");
        world.remotes.images.lock().insert("big".into(), &[b'c'; 60]);
        let source = json!({"type": "image", "server": "https://far", "alias": "big"});
        let refused = client.fails(tenant.post("/1.0/images?project=lab", json!({"source": source})).await).await;
        assert!(refused.contains("limits.disk"), "{refused}");
        let resources = tenant.get("/1.0/projects/lab/state").await.ok()["resources"].clone();
        assert_eq!((&resources["disk"]["Usage"], &resources["images"]["Usage"]), (&json!(60), &json!(60)));
    }
}

#[tokio::test]
async fn a_tenant_only_caches_downloads_in_the_default_project() {
    const IMAGES: &str = "/1.0/images?project=lab";
    let world = World::of(1).await;
    let client = world.client();
    let tenant = tenant(&world, json!({"features.images": "false"})).await;
    world.create_on("a", false, "?project=lab").await;
    world.remotes.images.lock().insert("tiny".into(), b"tiny");
    let far = json!({"type": "image", "server": "https://far", "alias": "tiny"});
    let pushed = json!({"type": "image", "mode": "push", "fingerprint": basalt_port::secret::sha256(b"own").as_str()});
    upload(&tenant, "/1.0/images", b"own".to_vec()).await.error(403);
    for body in [
        json!({"source": {"type": "instance", "name": "a"}}),
        json!({"source": pushed}),
        json!({"source": far, "aliases": [{"name": "debian"}]}),
        json!({"source": far, "public": true}),
    ] {
        assert!(tenant.post(IMAGES, body).await.error(403).contains("features.images=true"));
    }
    assert_eq!(client.get("/1.0/images").await.ok(), json!([]));
    for _ in 0..2 {
        let body = json!({"source": far, "properties": {"note": "official"}, "profiles": []});
        client.done(tenant.post(IMAGES, body).await).await;
        let image = client.get("/1.0/images?recursion=1").await.ok()[0].clone();
        assert_eq!((&image["cached"], image["properties"].get("note")), (&json!(true), None));
        assert_eq!(image["profiles"], json!(["default"]));
    }
}

#[tokio::test]
async fn blocked_snapshots_arrive_on_no_path() {
    let world = World::of(1).await;
    let client = world.client();
    let tenant = tenant(&world, json!({})).await;
    world.create("a", false).await;
    client.post(VOLUMES, json!({"name": "a"})).await.ok();
    for all in [VOLUMES, "/1.0/instances"] {
        client.done(client.post(&format!("{all}/a/snapshots"), json!({"name": "s"})).await).await;
        let name = back_up(client, &format!("{all}/a/backups"), json!({})).await;
        let file = download(client, &format!("{all}/a/backups/{name}")).await;
        let copy = async |alone: bool, refresh: bool| {
            let source = json!({"type": "copy", "name": "a", "source": "a", "project": "default", "refresh": refresh,
                "instance_only": alone, "volume_only": alone});
            client.post(&format!("{all}?project=lab"), json!({"name": "b", "source": source})).await
        };
        let relocate = json!({"name": "a", "project": "lab", "migration": all != VOLUMES});
        let mut answers = vec![upload(&tenant, all, file).await, copy(false, false).await];
        answers.push(client.post(&format!("{all}/a"), relocate).await);
        client.done(copy(true, false).await).await;
        answers.push(copy(false, true).await);
        for answer in answers {
            assert!(answer.error(403).starts_with("restricted.snapshots: "), "{all}: {answer:?}");
        }
    }
}

#[tokio::test]
async fn a_refusal_says_who_can_allow_the_request_and_with_which_key() {
    let world = World::of(1).await;
    let tenant = tenant(&world, json!({})).await;
    tenant.post(&format!("{VOLUMES}?project=lab"), json!({"name": "a"})).await.ok();
    let instance = |config: Value, device: Value| json!({"name": "c", "source": {"type": "none"}, "config": config, "devices": {"extra": device}});
    let with_key = |key: &str, value: &str| instance(json!({key: value}), json!({"type": "none"}));
    let directory = instance(json!({}), json!({"type": "disk", "source": "/srv", "path": "/srv"}));
    let interface = instance(json!({}), json!({"type": "nic", "nictype": "macvlan", "parent": "eth0"}));
    let instances = "/1.0/instances?project=lab";
    let snapshots = format!("{VOLUMES}/a/snapshots?project=lab");
    let backups = format!("{VOLUMES}/a/backups?project=lab");
    let plain = instance(json!({}), json!({"type": "none"}));
    for (path, body, status, step) in [
        (instances, with_key("security.privileged", "true"), 400, "set restricted.containers.privilege=allow"),
        (instances, with_key("security.nesting", "true"), 400, "set restricted.containers.nesting=allow"),
        (instances, with_key("linux.kernel_modules", "dummy"), 400, "set restricted.containers.lowlevel=allow"),
        (instances, directory, 400, "set restricted.devices.disk"),
        (instances, interface, 400, "set restricted.devices.nic"),
        (snapshots.as_str(), json!({"name": "s"}), 403, "set restricted.snapshots=allow"),
        (backups.as_str(), json!({"name": "b"}), 403, "set restricted.backups=allow"),
        ("/1.0/instances?project=lab&target=node1", plain, 403, "set restricted.cluster.target=allow"),
    ] {
        let refused = tenant.post(path, body).await.error(status);
        assert!(refused.contains(&format!("an administrator can {step} on the project")), "{refused}");
    }
}

#[tokio::test]
async fn a_tenant_puts_volumes_only_on_members_that_it_already_uses() {
    let world = World::of(2).await;
    let tenant = tenant(&world, json!({})).await;
    let there = format!("{VOLUMES}?project=lab&target=node2");
    tenant.post(&format!("{VOLUMES}?project=lab"), json!({"name": "a"})).await.ok();
    let relocate = json!({"name": "a", "migration": true, "source": {"location": "node1"}});
    for (path, body) in [
        (&there, json!({"name": "b"})),
        (&there, json!({"name": "b", "source": {"type": "copy", "name": "a"}})),
        (&format!("{VOLUMES}/a?project=lab&target=node2"), relocate),
    ] {
        let refused = tenant.post(path, body).await.error(403);
        assert!(refused.starts_with("restricted.cluster.target: "), "{refused}");
    }
    world.create_on("c", false, "?project=lab&target=node2").await;
    tenant.post(&there, json!({"name": "b"})).await.ok();
}

#[tokio::test]
async fn a_new_restricted_project_filters_its_interfaces() {
    const KEY: &str = "restricted.devices.nic.filtering";
    for (config, filters) in [(json!({}), "true"), (json!({KEY: "optional"}), "false")] {
        let world = World::of(1).await;
        let client = world.client();
        let tenant = tenant(&world, config).await;
        let devices = json!({"eth0": {"type": "nic", "network": "basaltbr0", "security.mac_filtering": "false"}});
        let body = json!({"name": "a", "source": {"type": "none"}, "devices": devices});
        let mut answer = tenant.post("/1.0/instances?project=lab", body).await;
        if filters == "true" {
            let refused = answer.error(400);
            assert!(refused.starts_with("devices.eth0.security.mac_filtering: the project requires"), "{refused}");
            let devices = json!({"eth0": {"type": "nic", "network": "basaltbr0"}});
            let body = json!({"name": "a", "source": {"type": "none"}, "devices": devices});
            answer = tenant.post("/1.0/instances?project=lab", body).await;
        }
        client.done(answer).await;
        // A preseed names only its own keys.
        let preseed = json!({"config": {"restricted": "true", "features.profiles": "false"}});
        client.put("/1.0/projects/lab", preseed).await.ok();
        let shown = tenant.get("/1.0/instances/a?project=lab").await.ok();
        assert_eq!(shown["expanded_devices"]["eth0"]["security.mac_filtering"], filters);
        tenant.send(http::Method::PATCH, "/1.0/projects/lab", json!({"config": {KEY: "optional"}})).await.error(403);
    }
}

#[tokio::test]
async fn the_policy_of_a_tenant_also_holds_for_later_updates_of_its_image() {
    let world = World::of(1).await;
    let tenant = tenant(&world, json!({"restricted.images.servers": "far", "features.images": "false"})).await;
    let client = world.client();
    let policy = || {
        let policy = std::mem::take(&mut *world.remotes.policy.lock());
        (policy.allowed_servers == Some(["far".to_owned()].into()), policy.requires_public_addresses)
    };
    world.remotes.images.lock().insert("tiny".into(), b"first");
    let body = json!({"source": {"type": "image", "server": "https://far", "alias": "tiny"}, "auto_update": true});
    client.done(tenant.post("/1.0/images?project=lab", body.clone()).await).await;
    assert_eq!(policy(), (true, true));
    let refresh = format!("/1.0/images/{}/refresh", basalt_port::secret::sha256(b"first"));
    client.done(client.post(&refresh, json!({})).await).await;
    assert_eq!(policy(), (true, true));
    client.done(client.post("/1.0/images?project=lab", body).await).await;
    assert_eq!(policy(), (true, false));
}

#[tokio::test]
async fn the_policy_of_a_tenant_holds_for_pushes_and_copies() {
    let world = World::of(1).await;
    let client = world.client();
    let tenant = tenant(&world, json!({})).await;
    client.done(upload(&tenant, "/1.0/images", b"first".to_vec()).await).await;
    let export = format!("/1.0/images/{}/export?project=lab", basalt_port::secret::sha256(b"first"));
    client.done(tenant.post(&export, json!({"target": "https://far", "secret": "s"})).await).await;
    assert!(world.remotes.policy.lock().requires_public_addresses);

    world.create_on("a", false, "?project=lab").await;
    tenant.post(&format!("{VOLUMES}?project=lab"), json!({"name": "a"})).await.ok();
    let operation = format!("{},/1.0/operations/1", world.nodes[0].socket.display());
    let secrets = json!({"control": "a", "fs": "b"});
    for all in [VOLUMES, "/1.0/instances"] {
        let source = json!({"type": "migration", "mode": "pull", "operation": operation, "secrets": secrets});
        let push = json!({"name": "a", "migration": true, "target": {"operation": operation, "secrets": secrets}});
        for (path, body) in [("", json!({"name": "b", "source": source})), ("/a", push)] {
            let refused = tenant.post(&format!("{all}{path}?project=lab"), body).await.error(400);
            assert!(refused.contains("has a private address"), "{all}{path}: {refused}");
        }
    }
}

#[tokio::test]
async fn a_tenant_may_copy_from_an_operation_of_its_own_cluster_only() {
    const ID: &str = "01900000-0000-7000-8000-000000000001";
    let world = World::of(2).await;
    let tenant = tenant(&world, json!({})).await;
    for (operation, expected) in [
        (format!("https://127.0.0.1:8443/1.0/operations/{ID}"), "is allowed"),
        (format!("https://127.0.0.2:8443/1.0/operations/{ID}"), "is allowed"),
        (format!("https://127.0.0.3:8443/1.0/operations/{ID}"), "has a private address"),
        (format!("https://127.0.0.2:8444/1.0/operations/{ID}"), "has a private address"),
        (format!("https://127.0.0.2:8443@127.0.0.3/1.0/operations/{ID}"), "has a private address"),
        (format!("https://127.0.0.2:8443/other/1.0/operations/{ID}"), "has a private address"),
        (format!("https://127.0.0.2:8443/1.0/operations/{ID}/../../events"), "has a private address"),
    ] {
        let secrets = json!({"control": "a", "fs": "b"});
        let source = json!({"type": "migration", "mode": "pull", "operation": operation, "secrets": secrets});
        for collection in [VOLUMES, "/1.0/instances"] {
            let body = json!({"name": "b", "source": source});
            let error = tenant.post(&format!("{collection}?project=lab"), body).await.error(400);
            assert!(error.contains(expected), "{operation}: {error}");
        }
    }
}

#[tokio::test]
async fn a_tenant_lists_and_restores_only_its_own_backups() {
    const BACKUPS: &str = "/1.0/backup-targets/nas/backups";
    let world = World::of(1).await;
    let client = world.client();
    for name in ["nas", "other"] {
        let target = json!({"name": name, "driver": "dir", "config": {"path": format!("/srv/{name}")}});
        client.post("/1.0/backup-targets", target).await.ok();
    }
    let store = async |name: &str, query: &str| {
        client.done(client.post(&format!("{BACKUPS}{query}"), json!({"name": name})).await).await;
        client.get(BACKUPS).await.ok().as_array().unwrap().last().unwrap().as_str().unwrap().to_owned()
    };
    // An earlier tenant had a project of the same name.
    client.post("/1.0/projects", json!({"name": "lab", "config": {"features.profiles": "false"}})).await.ok();
    world.create_on("former", false, "?project=lab").await;
    world.create("neighbour", false).await;
    let foreign = [store("former", "?project=lab").await, store("neighbour", "").await];
    client.done(client.delete("/1.0/instances/former?project=lab").await).await;
    client.delete("/1.0/projects/lab").await.ok();

    let tenant = tenant(&world, json!({"restricted.backups.targets": "nas", "limits.instances": "2"})).await;
    tenant.post(&format!("{VOLUMES}?project=lab"), json!({"name": "data"})).await.ok();
    let devices = json!({"data": {"type": "disk", "pool": "default", "source": "data", "path": "/srv"}});
    let db = json!({"name": "db", "source": {"type": "none"}, "devices": devices});
    client.done(tenant.post("/1.0/instances?project=lab", db).await).await;
    let own = store("db", "?project=lab").await;
    assert_eq!(tenant.get(BACKUPS).await.ok(), json!([own]));
    tenant.get("/1.0/backup-targets/other/backups").await.error(404);

    let restore = async |url: &str, name: &str| tenant.post(&format!("{url}?project=lab"), json!({"name": name})).await;
    let absent = restore(&format!("{BACKUPS}/absent"), "old").await.error(404);
    for backup in foreign {
        assert_eq!(restore(&backup, "old").await.error(404), absent);
    }
    client.done(restore(&own, "old").await).await;
    tenant.get(&format!("{VOLUMES}/old-data?project=lab")).await.ok();
    assert!(restore(&own, "third").await.error(400).contains("limits.instances"));
}

#[tokio::test]
async fn what_a_disk_quota_does_not_bound_is_refused() {
    let world = World::of(1).await;
    let client = world.client();
    let project = "/1.0/projects/default";
    let root = json!({"type": "disk", "path": "/", "pool": "default", "size": "1GiB"});
    client.patch("/1.0/profiles/default", json!({"devices": {"root": root}})).await.ok();
    let config = json!({"restricted": "true", "limits.disk": "9GiB"});
    client.patch(project, json!({"config": config})).await.ok();
    for what in ["snapshots", "backups"] {
        let permission = format!("restricted.{what}");
        let limit = format!("limits.{what}");
        let refused = client.patch(project, json!({"config": {&permission: "allow"}})).await.error(400);
        assert!(refused.contains(&format!("set {limit}")), "{refused}");
        client.patch(project, json!({"config": {&permission: "allow", &limit: "5"}})).await.ok();
    }
    let for_pool = json!({"limits.disk": "", "limits.disk.pool.default": "9GiB", "limits.snapshots": ""});
    assert!(client.patch(project, json!({"config": for_pool})).await.error(400).contains("set limits.snapshots"));
    let made = client.post("/1.0/instances", json!({"name": "c1", "source": {"type": "none"}})).await;
    assert!(made.error(400).contains("a ZFS or Btrfs pool"), "{made:?}");
}

#[tokio::test]
async fn backups_from_a_closed_pool_come_back_in_another() {
    const NAS: &str = "/1.0/backup-targets/nas";
    let world = World::of(1).await;
    let client = world.client();
    let target = json!({"name": "nas", "driver": "dir", "config": {"path": "/srv/nas"}});
    client.post("/1.0/backup-targets", target).await.ok();
    client.post("/1.0/storage-pools", json!({"name": "safe", "driver": "btrfs"})).await.ok();
    let root = json!({"type": "disk", "path": "/", "pool": "default", "size": "1GiB"});
    world.set_default_driver(basalt_model::pool::PoolKind::Btrfs);
    client.patch("/1.0/profiles/default", json!({"devices": {"root": root}})).await.ok();
    client.post(VOLUMES, json!({"name": "data", "config": {"size": "1GiB"}})).await.ok();
    let devices = json!({"data": {"type": "disk", "pool": "default", "source": "data", "path": "/srv"}});
    let db = json!({"name": "db", "source": {"type": "none"}, "devices": devices});
    client.done(client.post("/1.0/instances", db).await).await;
    client.done(client.post(&format!("{NAS}/backups"), json!({"name": "db"})).await).await;
    // An earlier release accepted the size and the quota.
    world.set_default_driver(basalt_model::pool::PoolKind::Dir);
    world.set_level(basalt_model::level::LEVEL_10);
    client.patch("/1.0/projects/default", json!({"config": {"restricted": "true", "limits.disk": "9GiB"}})).await.ok();
    world.set_level(basalt_model::level::LEVEL_11);

    let all = client.get(&format!("{NAS}/backups?recursion=1")).await.ok();
    let id = all.as_array().unwrap().iter().find(|one| one["name"] == "db").unwrap()["id"].as_str().unwrap();
    client.done(client.post(&format!("{NAS}/verify"), json!({"backup": id})).await).await;
    let backup = format!("{NAS}/backups/{id}");
    let named = client.post(&backup, json!({"name": "old", "pool": "default"})).await;
    assert!(named.error(400).contains("use pool safe"), "{named:?}");
    client.done(client.post(&backup, json!({"name": "old"})).await).await;
    let devices = client.get("/1.0/instances/old").await.ok()["expanded_devices"].clone();
    assert_eq!((&devices["root"]["pool"], &devices["data"]["pool"]), (&json!("safe"), &json!("safe")));
}

#[tokio::test]
async fn settings_that_an_instance_would_not_get_are_refused() {
    let world = World::of(1).await;
    let client = world.client();
    world.create_on("a", false, "").await;
    let disk = json!({"type": "disk", "source": "/srv", "path": "/srv", "readonly": "true", "propagation": "rslave"});
    let shared_range = json!({"security.idmap.isolated": "false", "security.idmap.size": "100000"});
    for (change, field) in [
        (json!({"config": {"replication.failover": "true"}}), "config.replication.failover: "),
        (json!({"devices": {"data": disk}}), "devices.data.propagation: "),
    ] {
        for path in ["/1.0/instances/a", "/1.0/profiles/default"] {
            let refused = client.patch(path, change.clone()).await.error(400);
            assert!(refused.starts_with(field), "{path}: {refused}");
        }
    }
    let new = json!({"name": "b", "source": {"type": "none"}, "config": shared_range});
    assert!(client.post("/1.0/instances", new).await.error(400).starts_with("config.security.idmap.size: "));
    let both = json!({"config": {"replication.failover": "true", "replication.targets": "1"}});
    client.patch("/1.0/instances/a", both).await.ok();
    client.patch("/1.0/instances/a", json!({"config": {"replication.targets": "0"}})).await.error(400);
}

#[tokio::test]
async fn a_tenant_cannot_lift_the_confinement_of_its_container() {
    let world = World::of(1).await;
    let client = world.client();
    let tenant = tenant(&world, json!({"limits.memory": "4GiB"})).await;
    let escapes = [
        ("security.syscalls.deny_default", "false"),
        ("security.syscalls.allow", "socket"),
        ("limits.kernel.rtprio", "99"),
        ("limits.memory.enforce", "soft"),
    ];
    let create = async |name: &str, key: &str, value: &str| {
        let body = json!({"name": name, "source": {"type": "none"}, "config": {"limits.memory": "128MiB", key: value}});
        tenant.post("/1.0/instances?project=lab", body).await
    };
    for (key, value) in escapes {
        let refused = create("a", key, value).await.error(400);
        assert!(refused.starts_with(&format!("config.{key}: would let the container")), "{refused}");
    }
    client.patch("/1.0/projects/lab", json!({"config": {"restricted.containers.lowlevel": "allow"}})).await.ok();
    for (number, (key, value)) in escapes.into_iter().enumerate() {
        client.done(create(&format!("c{number}"), key, value).await).await;
    }
}
