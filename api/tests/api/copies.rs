//! Copies and moves of instances within the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};

use crate::world::{World, offline};

async fn copy(world: &World, name: &str, source: Value, query: &str) {
    let mut source = source;
    source["type"] = json!("copy");
    let answer = world.client().post(&format!("/1.0/instances{query}"), json!({"name": name, "source": source})).await;
    world.client().done(answer).await;
}

async fn snapshot(world: &World, of: &str, name: &str) {
    let url = format!("/1.0/instances/{of}/snapshots");
    world.client().done(world.client().post(&url, json!({"name": name})).await).await;
}

#[tokio::test]
async fn a_copy_is_like_its_source_but_for_what_is_its_own() {
    let world = World::of(2).await;
    let client = world.client();
    let body =
        json!({"name": "a", "source": {"type": "none"}, "config": {"user.a": "1", "user.b": "2"}, "description": "d"});
    client.done(client.post("/1.0/instances", body).await).await;
    snapshot(&world, "a", "s0").await;
    snapshot(&world, "a", "s1").await;
    let body = json!({"name": "b", "config": {"user.b": "3"}, "source": {"type": "copy", "source": "a"}});
    client.done(client.post("/1.0/instances", body).await).await;
    let a = client.get("/1.0/instances/a").await.ok();
    let b = client.get("/1.0/instances/b").await.ok();
    assert_eq!(
        (&b["config"]["user.a"], &b["config"]["user.b"], &b["description"]),
        (&json!("1"), &json!("3"), &json!("d"))
    );
    for key in ["volatile.uuid", "volatile.cloud-init.instance-id", "volatile.eth0.hwaddr"] {
        assert!(b["config"][key].is_string());
        assert_ne!(a["config"][key], b["config"][key], "{key}");
    }
    let names =
        |full: &Value| full["snapshots"].as_array().unwrap().iter().map(|s| s["name"].clone()).collect::<Vec<_>>();
    assert_eq!(names(&client.get("/1.0/instances/b?recursion=1").await.ok()), [json!("s0"), json!("s1")]);
    copy(&world, "c", json!({"source": "a", "instance_only": true}), "").await;
    copy(&world, "d", json!({"source": "a", "container_only": true}), "?target=node2").await;
    copy(&world, "e", json!({"source": "a/s1"}), "").await;
    for name in ["c", "d", "e"] {
        let full = client.get(&format!("/1.0/instances/{name}?recursion=1")).await.ok();
        assert_eq!(names(&full), Vec::<Value>::new(), "{name}");
    }
    assert_eq!(client.get("/1.0/instances/d").await.ok()["location"], "node2");
    // The copy has its own snapshots.
    client.done(client.delete("/1.0/instances/b/snapshots/s0").await).await;
    client.get("/1.0/instances/a/snapshots/s0").await.ok();
    client.done(client.delete("/1.0/instances/a").await).await;
}

#[tokio::test]
async fn what_cannot_be_copied_is_refused() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    for (source, code, text) in [
        (json!({"type": "copy"}), 400, "source.source"),
        (json!({"type": "copy", "source": "none"}), 404, "none"),
        (json!({"type": "copy", "source": "a/none"}), 404, "none"),
        (json!({"type": "copy", "source": "a", "project": "none"}), 404, "none"),
    ] {
        let answer = client.post("/1.0/instances", json!({"name": "b", "source": source})).await;
        assert!(answer.error(code).contains(text), "{source}");
    }
    let itself = json!({"name": "a", "source": {"type": "copy", "source": "a", "refresh": true}});
    assert!(client.post("/1.0/instances", itself).await.error(400).contains("itself"));
    for (source, code, text) in [
        (json!({"type": "copy", "source": "a"}), 400, "source.type"),
        (json!({"type": "image", "alias": "no"}), 404, "no"),
    ] {
        let answer = client.post("/1.0/instances/a/rebuild", json!({"source": source})).await;
        assert!(answer.error(code).contains(text), "{source}");
    }
    let text = client
        .fails(
            client.post("/1.0/instances", json!({"name": "broken1", "source": {"type": "copy", "source": "a"}})).await,
        )
        .await;
    assert!(text.contains("corrupt"), "{text}");
    // A failed copy leaves nothing behind and releases its source.
    client.done(client.delete("/1.0/instances/a").await).await;
}

#[tokio::test]
async fn a_copy_is_not_given_up_for_a_source_that_cannot_be_read() {
    let world = World::of(2).await;
    let client = world.client();
    world.create_on("a", false, "?target=node2").await;
    copy(&world, "b", json!({"source": "a"}), "?target=node1").await;
    snapshot(&world, "b", "s0").await;
    world.propose(offline(2)).await;
    let refresh = json!({"name": "b", "source": {"type": "copy", "source": "a", "refresh": true}});
    assert!(client.post("/1.0/instances", refresh).await.error(503).contains("node2"));
    client.get("/1.0/instances/b/snapshots/s0").await.ok();
    client.done(client.put("/1.0/instances/b/state", json!({"action": "start"})).await).await;
}

#[tokio::test]
async fn a_refresh_that_fails_leaves_the_copy_as_it_was() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    copy(&world, "full1", json!({"source": "a"}), "").await;
    snapshot(&world, "full1", "s0").await;
    let refresh = json!({"name": "full1", "source": {"type": "copy", "source": "a", "refresh": true}});
    let text = client.fails(client.post("/1.0/instances", refresh).await).await;
    assert!(text.ends_with(", which stays as it was: no space"), "{text}");
    client.get("/1.0/instances/full1/snapshots/s0").await.ok();
    client.done(client.put("/1.0/instances/full1/state", json!({"action": "start"})).await).await;
}

#[tokio::test]
async fn a_refresh_without_snapshots_deletes_none() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    copy(&world, "b", json!({"source": "a"}), "").await;
    snapshot(&world, "b", "s0").await;
    let source = json!({"type": "copy", "source": "a", "refresh": true, "instance_only": true});
    let refresh = json!({"name": "b", "source": source});
    client.done(client.post("/1.0/instances", refresh).await).await;
    client.get("/1.0/instances/b/snapshots/s0").await.ok();
}

#[tokio::test]
async fn a_refresh_copies_the_snapshots_that_are_missing() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    snapshot(&world, "a", "s0").await;
    snapshot(&world, "a", "s1").await;
    copy(&world, "b", json!({"source": "a"}), "").await;
    let held = |world: &World| {
        let state = world.state();
        let b = state.instances.values().find(|i| i.name.as_str() == "b").unwrap().id;
        state
            .snapshots_of_instance(b)
            .filter(|s| s.is_ready())
            .map(|s| (s.name.to_string(), s.id))
            .collect::<BTreeMap<_, _>>()
    };
    let before = held(&world);
    // One is gone at the source, one is only here, and one has the name of another.
    for (of, name) in [("a", "s0"), ("b", "s1")] {
        client.done(client.delete(&format!("/1.0/instances/{of}/snapshots/{name}")).await).await;
    }
    for (of, name) in [("a", "s2"), ("b", "s2"), ("b", "s3")] {
        snapshot(&world, of, name).await;
    }
    copy(&world, "b", json!({"source": "a", "refresh": true}), "").await;
    let after = held(&world);
    let ready = client.get("/1.0/instances/b/snapshots").await.ok();
    assert_eq!(ready, json!(["/1.0/instances/b/snapshots/s1", "/1.0/instances/b/snapshots/s2"]));
    assert_ne!(after["s1"], before["s1"]);
    copy(&world, "b", json!({"source": "a", "refresh": true}), "").await;
    assert_eq!((held(&world)["s1"], held(&world)["s2"]), (after["s1"], after["s2"]), "they are there already");
}

#[tokio::test]
async fn a_refresh_can_leave_out_older_snapshots() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    snapshot(&world, "a", "s4").await;
    snapshot(&world, "a", "s5").await;
    copy(&world, "b", json!({"source": "a"}), "").await;
    let [s4, s6] = ["s4", "s6"].map(|name| format!("/1.0/instances/b/snapshots/{name}"));
    client.done(client.delete(&s4).await).await;
    snapshot(&world, "a", "s6").await;
    copy(&world, "b", json!({"source": "a", "refresh": true, "refresh_exclude_older": true}), "").await;
    client.get(&s4).await.error(404);
    client.get(&s6).await.ok();
    copy(&world, "b", json!({"source": "a", "refresh": true}), "").await;
    client.get(&s4).await.ok();
}

#[tokio::test]
async fn who_waits_for_a_copy_sees_how_far_it_is() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    let copy = json!({"name": "stalled1", "source": {"type": "copy", "source": "a"}});
    let answer = client.post("/1.0/instances", copy).await;
    let url = answer.json()["operation"].as_str().unwrap().to_owned();
    let shown = async {
        loop {
            let operation = client.get(&url).await.ok();
            let text = operation["metadata"]["create_instance_progress"].as_str().unwrap_or_default().to_owned();
            if text.contains('%') {
                return text;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let shown = tokio::time::timeout(Duration::from_secs(10), shown).await.unwrap();
    assert_eq!(shown, "Copying to node1: 50% (1.00kB/s), 1s left");
}

#[tokio::test]
async fn a_copy_goes_to_another_project_with_the_profiles_of_that_one() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "dev"})).await.ok();
    world.create("a", false).await;
    let source = json!({"type": "copy", "source": "a", "project": "default"});
    let body =
        json!({"name": "a", "source": source, "devices": {"root": {"type": "disk", "path": "/", "pool": "default"}}});
    client.done(client.post("/1.0/instances?project=dev", body).await).await;
    assert_eq!(client.get("/1.0/instances?project=dev").await.ok(), json!(["/1.0/instances/a?project=dev"]));
}

#[tokio::test]
async fn a_move_ends_on_the_target_with_all_that_is_its_own() {
    let world = World::of(3).await;
    let client = world.client();
    world.create_on("a", false, "?target=node1").await;
    snapshot(&world, "a", "s0").await;
    // Both stock clients send this for a stopped instance.
    let body = json!({"name": "a", "migration": true, "live": true, "Config": {"user.x": "y"}, "Devices": {}, "Profiles": ["default"]});
    client.done(client.post("/1.0/instances/a?target=node3", body).await).await;
    let full = client.get("/1.0/instances/a?recursion=1").await.ok();
    assert_eq!((&full["location"], &full["config"]["user.x"]), (&json!("node3"), &json!("y")));
    assert_eq!(full["snapshots"][0]["name"], "s0");
    let before = world.state().instances.values().next().unwrap().placement.owner().unwrap();
    // Moves and renames in one request.
    client.done(client.post("/1.0/instances/a?target=node2", json!({"name": "b", "migration": true})).await).await;
    assert_eq!(client.get("/1.0/instances/b").await.ok()["location"], "node2");
    client.get("/1.0/instances/a").await.error(404);
    assert!(world.state().instances.values().next().unwrap().placement.owner().unwrap().1 > before.1);
    client.done(client.put("/1.0/instances/b/state", json!({"action": "start"})).await).await;
    assert_eq!(client.get("/1.0/instances/b").await.ok()["status"], "Running");
}

#[tokio::test]
async fn a_move_that_fails_leaves_the_instance_where_it_was() {
    let world = World::of(2).await;
    let client = world.client();
    world.create_on("full1", false, "?target=node1").await;
    let text = client.fails(client.post("/1.0/instances/full1?target=node2", json!({"migration": true})).await).await;
    assert!(text.contains("no space"), "{text}");
    assert_eq!(client.get("/1.0/instances/full1").await.ok()["location"], "node1");
    client.done(client.put("/1.0/instances/full1/state", json!({"action": "start"})).await).await;
    let text = client.fails(client.post("/1.0/instances/full1?target=node2", json!({"migration": true})).await).await;
    assert!(text.contains("no space"), "{text}");
    let full = client.get("/1.0/instances/full1").await.ok();
    assert_eq!((&full["location"], &full["status"]), (&json!("node1"), &json!("Running")));
}

#[tokio::test]
async fn a_running_container_runs_at_its_target() {
    let world = World::of(2).await;
    let client = world.client();
    world.create_on("a", true, "?target=node1").await;
    let moves = json!({"migration": true, "live": true, "max_downtime_ms": 500});
    let ended = client.done(client.post("/1.0/instances/a?target=node2", moves).await).await;
    let reported = |key: &str| ended.metadata.as_ref().and_then(|metadata| metadata.get(key)?.as_u64());
    for key in ["downtime_ms", "shutdown_ms", "last_copy_ms", "start_ms"] {
        assert!(reported(key).is_some(), "{key}: {ended:?}");
    }
    assert_eq!(reported("rounds"), Some(3));
    let moved = client.get("/1.0/instances/a").await.ok();
    assert_eq!((&moved["location"], &moved["status"]), (&json!("node2"), &json!("Running")));
}

#[tokio::test]
async fn moves_that_make_no_sense_are_refused_with_their_field() {
    let world = World::of(2).await;
    let client = world.client();
    world.create_on("a", false, "?target=node1").await;
    for (query, body, code, text) in [
        ("?target=none", json!({"migration": true}), 404, "none"),
        ("", json!({"migration": true, "pool": "none"}), 404, "none"),
        ("", json!({"migration": true, "project": "none"}), 404, "none"),
        ("", json!({"migration": true, "target": {"operation": "x"}}), 400, "target.secrets"),
        ("?target=node2", json!({"migration": true, "Config": {"colour": "red"}}), 400, "colour"),
    ] {
        let answer = client.call(Method::POST, &format!("/1.0/instances/a{query}"), body.clone()).await;
        assert!(answer.error(code).contains(text), "{body}");
    }
    assert_eq!(client.get("/1.0/instances/a").await.ok()["location"], "node1");
}

#[tokio::test]
async fn an_instance_moves_without_its_snapshots_on_request() {
    let world = World::of(2).await;
    let client = world.client();
    for (name, left) in [("a", json!([])), ("full1", json!(["/1.0/instances/full1/snapshots/s0"]))] {
        world.create_on(name, false, "?target=node1").await;
        snapshot(&world, name, "s0").await;
        let path = format!("/1.0/instances/{name}");
        let body = json!({"name": name, "migration": true, "instance_only": true});
        let ended = client.wait(&client.post(&format!("{path}?target=node2"), body).await).await;
        assert_eq!(ended.succeeded(), name == "a", "a failed move loses nothing");
        assert_eq!(client.get(&format!("{path}/snapshots")).await.ok(), left);
    }
}

#[tokio::test]
async fn the_root_disk_comes_along_where_profiles_have_none() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "dev"})).await.ok();
    world.create("a", false).await;
    copy(&world, "b", json!({"source": "a", "project": "default"}), "?project=dev").await;
    let body = json!({"name": "a", "migration": true, "project": "dev", "Profiles": null});
    client.done(client.post("/1.0/instances/a", body).await).await;
    for name in ["a", "b"] {
        let shown = client.get(&format!("/1.0/instances/{name}?project=dev")).await.ok();
        assert_eq!(shown["devices"], json!({"root": {"type": "disk", "path": "/", "pool": "default"}}), "{name}");
    }
}

#[tokio::test]
async fn an_interface_that_stays_in_its_project_is_named() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "dev"})).await.ok();
    world.create("a", false).await;
    let copies = json!({"name": "b", "source": {"type": "copy", "source": "a", "project": "default"}});
    let moves = json!({"name": "a", "migration": true, "project": "dev", "Profiles": ["default"]});
    for (path, body) in [("/1.0/instances?project=dev", copies), ("/1.0/instances/a", moves)] {
        let answer = client.post(path, body).await;
        assert!(answer.header("warning").contains("is missing interface eth0, "), "{path}: {answer:?}");
        client.done(answer).await;
    }
    let back = json!({"name": "a", "migration": true, "project": "default", "Profiles": ["default"]});
    let answer = client.post("/1.0/instances/a?project=dev", back).await;
    assert_eq!(answer.header("warning"), "");
    client.done(answer).await;
}

#[tokio::test]
async fn to_another_project_is_a_matter_of_the_record() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "dev"})).await.ok();
    world.create("a", false).await;
    let root = json!({"root": {"type": "disk", "path": "/", "pool": "default"}});
    let body = json!({"name": "a", "migration": true, "project": "dev", "Devices": root});
    client.done(client.post("/1.0/instances/a", body).await).await;
    assert_eq!(client.get("/1.0/instances").await.ok(), json!([]));
    assert_eq!(client.get("/1.0/instances/a?project=dev").await.ok()["status"], "Stopped");
}

#[tokio::test]
async fn an_instance_leaves_a_member_that_its_new_project_may_not_use() {
    let world = World::of(2).await;
    let client = world.client();
    assert_eq!(client.post("/1.0/cluster/groups", json!({"name": "far", "members": ["node2"]})).await.code, 201);
    let config = json!({"restricted": "true", "restricted.cluster.groups": "far"});
    client.post("/1.0/projects", json!({"name": "lab", "config": config})).await.ok();
    world.create_on("a", false, "?target=node1").await;
    let root = json!({"root": {"type": "disk", "path": "/", "pool": "default"}});
    let body = json!({"name": "a", "migration": true, "project": "lab", "Devices": root});
    for query in ["", "?target=node1"] {
        let refused = client.post(&format!("/1.0/instances/a{query}"), body.clone()).await.error(400);
        assert!(refused.contains("restricted.cluster.groups") && refused.contains("--target"), "{refused}");
    }
    client.done(client.post("/1.0/instances/a?target=node2", body).await).await;
    assert_eq!(client.get("/1.0/instances/a?project=lab").await.ok()["location"], "node2");
}

#[tokio::test]
async fn an_instance_stays_in_its_pool_unless_another_is_asked_for() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/storage-pools", json!({"name": "other", "driver": "dir"})).await.ok();
    let disk = |pool: &str| json!({"type": "disk", "path": "/", "pool": pool});
    for (project, config) in [("dev", json!({})), ("closed", json!({"limits.disk.pool.default": "0"}))] {
        client.post("/1.0/projects", json!({"name": project, "config": config})).await.ok();
        let profile = json!({"devices": {"root": disk("other")}});
        client.patch(&format!("/1.0/profiles/default?project={project}"), profile).await.ok();
    }
    let moves = async |name: &str, project: &str, pool: &str| {
        let body = json!({"name": name, "migration": true, "project": project, "pool": pool, "Profiles": ["default"]});
        client.post(&format!("/1.0/instances/{name}"), body).await
    };
    for (name, pool, expect) in [("a", "", "default"), ("b", "other", "other")] {
        world.create(name, false).await;
        client.done(moves(name, "dev", pool).await).await;
        let shown = client.get(&format!("/1.0/instances/{name}?project=dev")).await.ok();
        assert_eq!(shown["expanded_devices"]["root"]["pool"], expect, "{name}");
    }
    client.post("/1.0/profiles", json!({"name": "far", "devices": {"root": disk("other")}})).await.ok();
    world.create("e", false).await;
    let body = json!({"name": "e", "migration": true, "Profiles": ["far"]});
    client.done(client.post("/1.0/instances/e?target=node1", body).await).await;
    let shown = client.get("/1.0/instances/e").await.ok();
    assert_eq!(shown["expanded_devices"]["root"]["pool"], "other", "of the profile that the client chose");
    world.create("c", false).await;
    let own = json!({"name": "d", "source": {"type": "none"}, "profiles": [], "devices": {"disk0": disk("default")}});
    client.done(client.post("/1.0/instances", own).await).await;
    for (name, project, flag) in [("c", "closed", "--storage other"), ("d", "dev", "--profile")] {
        let why = moves(name, project, "").await.error(400);
        assert!(["default", "other", flag].iter().all(|word| why.contains(word)), "{why}");
    }
}

#[tokio::test]
async fn that_the_guest_runs_is_the_last_thing_to_be_refused() {
    let world = World::of(2).await;
    let client = world.client();
    world.create_on("a", true, "?target=node1").await;
    world.create("b", false).await;
    snapshot(&world, "a", "s0").await;
    for (path, body, code, text) in [
        ("/rebuild", json!({"source": {"type": "none"}}), 400, "snapshots"),
        ("", json!({"name": "b"}), 409, "already exists"),
        ("?target=node2", json!({"name": "b", "migration": true}), 409, "already exists"),
        ("?target=node1", json!({"name": "c", "migration": true}), 400, "running"),
        ("?target=node1", json!({"name": "a", "migration": true}), 400, "Instance a is on that member already"),
    ] {
        let why = client.post(&format!("/1.0/instances/a{path}"), body).await.error(code);
        assert!(why.contains(text), "{path}: {why}");
    }
    client.patch("/1.0/instances/a", json!({"config": {"security.protection.delete": "true"}})).await.ok();
    assert!(client.delete("/1.0/instances/a").await.error(400).contains("protected"));
    assert_eq!(client.get("/1.0/instances/a").await.ok()["status"], "Running");
}

#[tokio::test]
async fn nothing_replaces_the_content_of_a_protected_instance() {
    let world = World::of(1).await;
    let client = world.client();
    for name in ["source", "plain", "saved"] {
        world.create(name, false).await;
    }
    snapshot(&world, "saved", "s0").await;
    let refresh = |source: Value| (Method::POST, "/1.0/instances", json!({"name": "plain", "source": source}));
    let requests = [
        (Method::POST, "/1.0/instances/plain/rebuild", json!({"source": {"type": "none"}})),
        (Method::PUT, "/1.0/instances/saved", json!({"restore": "s0"})),
        refresh(json!({"type": "copy", "source": "source", "refresh": true})),
        refresh(json!({"type": "migration", "mode": "push", "refresh": true})),
    ];
    let protect = |value: &str| json!({"config": {"security.protection.delete": value}});
    for owners in [&["instances/plain", "instances/saved"][..], &["profiles/default"]] {
        for owner in owners {
            client.patch(&format!("/1.0/{owner}"), protect("true")).await.ok();
        }
        let before = world.state();
        for (method, path, body) in requests.clone() {
            let why = client.call(method, path, body).await.error(400);
            assert!(why.contains("security.protection.delete=false"), "{path}: {why}");
        }
        assert!(world.state().instances.values().eq(before.instances.values()));
        // It can still be the source of a copy.
        copy(&world, &format!("copy{}", owners.len()), json!({"source": "plain", "refresh": true}), "").await;
        for owner in owners {
            client.patch(&format!("/1.0/{owner}"), protect("")).await.ok();
        }
    }
    for (method, path, body) in requests.into_iter().take(3) {
        client.done(client.call(method, path, body).await).await;
    }
}

#[tokio::test]
async fn a_refresh_brings_the_configuration() {
    let world = World::of(2).await;
    let client = world.client();
    world.set_default_driver(basalt_model::pool::PoolKind::Btrfs);
    let root = |size: &str| json!({"root": {"type": "disk", "path": "/", "pool": "default", "size": size}});
    let first = json!({"config": {"user.old": "1", "security.protection.delete": "true"}, "devices": root("56MiB")});
    world.create("a", false).await;
    client.patch("/1.0/instances/a", first).await.ok();
    for name in ["b", "full1"] {
        copy(&world, name, json!({"source": "a"}), "?target=node1").await;
        client
            .patch(&format!("/1.0/instances/{name}"), json!({"config": {"security.protection.delete": ""}}))
            .await
            .ok();
    }
    let own = json!({"config": {"boot.autostart": "false", "replication.failover": "false"}});
    client.patch("/1.0/instances/b", own).await.ok();
    let before = client.get("/1.0/instances/b").await.ok();
    let changed = json!({"description": "new", "config": {"user.old": "", "user.new": "2"}, "devices": root("64MiB")});
    client.patch("/1.0/instances/a", changed).await.ok();
    let refresh = |name: &str, config: Value| json!({"name": name, "config": config, "source": {"type": "copy", "source": "a", "refresh": true}});
    client.post("/1.0/instances", refresh("b", json!({"colour": "red"}))).await.error(400);
    assert_eq!(client.get("/1.0/instances/b").await.ok(), before);

    let refused = client.post("/1.0/instances?target=node2", refresh("b", json!({}))).await.error(400);
    assert!(refused.starts_with("target: b exists already on another member"), "{refused}");
    let answer = client.post("/1.0/instances", refresh("b", json!({"user.given": "3"}))).await;
    let warnings = format!("{:?}", answer.headers);
    assert!(warnings.contains("does not have: user.old"), "{warnings}");
    client.done(answer).await;
    let after = client.get("/1.0/instances/b").await.ok();
    let mut config = before["config"].clone();
    config.as_object_mut().unwrap().remove("user.old");
    (config["user.new"], config["user.given"]) = (json!("2"), json!("3"));
    assert_eq!((&after["config"], &after["devices"], &after["description"]), (&config, &root("64MiB"), &json!("new")));

    // The size comes before the content, the rest after it.
    client.fails(client.post("/1.0/instances", refresh("full1", json!({}))).await).await;
    let failed = client.get("/1.0/instances/full1").await.ok();
    assert_eq!((&failed["config"]["user.old"], &failed["devices"]), (&json!("1"), &root("64MiB")));
}

#[tokio::test]
async fn failover_does_not_leave_a_shared_pool_without_a_standby_copy() {
    let world = World::of(2).await;
    let client = world.client();
    world.set_default_driver(basalt_model::pool::PoolKind::Ceph);
    client.post("/1.0/storage-pools", json!({"name": "local", "driver": "btrfs"})).await.ok();
    let failover = json!({"replication.failover": "true"});
    let has_failover = async |name: &str| {
        client.get(&format!("/1.0/instances/{name}")).await.ok()["expanded_config"]["replication.failover"] == "true"
    };
    for name in ["a", "plain"] {
        world.create(name, false).await;
    }
    client.patch("/1.0/instances/a", json!({"config": failover})).await.ok();
    copy(&world, "shared", json!({"source": "a"}), "").await;
    assert!(has_failover("shared").await);

    let devices = json!({"root": {"type": "disk", "path": "/", "pool": "local"}});
    let local_copy = |source: &str, refresh: bool| {
        let source = json!({"type": "copy", "source": source, "refresh": refresh});
        json!({"name": "b", "config": failover, "devices": devices, "source": source})
    };
    let refused = client.post("/1.0/instances", local_copy("plain", false)).await.error(400);
    assert!(refused.starts_with("config.replication.failover: "), "{refused}");
    for refresh in [false, true] {
        let answer = client.post("/1.0/instances", local_copy("a", refresh)).await;
        let warnings = format!("{:?}", answer.headers);
        assert!(warnings.contains("left out: replication.failover"), "{warnings}");
        client.done(answer).await;
        assert!(!has_failover("b").await);
    }

    let mut request = json!({"migration": true, "pool": "local"});
    let refused = client.post("/1.0/instances/a", request.clone()).await.error(400);
    assert!(refused.starts_with("config.replication.failover: "), "{refused}");
    request["Config"] = json!({"replication.targets": "1"});
    client.done(client.post("/1.0/instances/a", request).await).await;
    assert!(has_failover("a").await);
}
