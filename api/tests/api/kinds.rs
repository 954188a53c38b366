//! Configuration keys that only one type of instance has: refused when set on an instance of the other type, ignored
//! when they come from a profile.

use basalt_model::Command;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::Report;
use basalt_model::reason::{Cause, Problem};
use serde_json::{Value, json};

use crate::world::World;

const BOTH: [(&str, &str); 2] = [("c1", "container"), ("v1", "virtual-machine")];

fn wanted(name: &str, kind: &str, config: Value) -> Value {
    json!({"name": name, "type": kind, "source": {"type": "none"}, "config": config})
}

#[tokio::test]
async fn keys_of_the_other_type_are_refused_on_every_path() {
    let world = World::of(1).await;
    let client = world.client();
    let raw = ("raw.lxc", "lxc.cap.drop = sys_time");
    let secure = ("security.secureboot", "false");
    for ((name, kind), good, bad, only) in
        [(BOTH[0], raw, secure, "virtual machines only"), (BOTH[1], secure, raw, "containers only")]
    {
        let url = format!("/1.0/instances/{name}");
        let with = |(key, value): (&str, &str)| json!({"config": {key: value}});
        let copy = json!({"name": "copy", "source": {"type": "copy", "source": name}, "config": with(bad)["config"]});
        let moved = json!({"name": name, "migration": true, "config": with(bad)["config"]});
        let refused_at_once = client.post("/1.0/instances", wanted(name, kind, with(bad)["config"].clone())).await;
        client.done(client.post("/1.0/instances", wanted(name, kind, with(good)["config"].clone())).await).await;
        for refused in [
            refused_at_once,
            client.put(&url, with(bad)).await,
            client.patch(&url, with(bad)).await,
            client.post("/1.0/instances", copy).await,
            client.post(&format!("{url}?target=node1"), moved).await,
        ] {
            let why = refused.error(400);
            assert!(why.contains(bad.0) && why.contains(only), "{name}: {why}");
        }
    }
}

#[tokio::test]
async fn profiles_may_hold_the_keys_of_both() {
    let world = World::of(1).await;
    let client = world.client();
    let both = json!({"config": {"raw.lxc": "lxc.cap.drop = sys_time", "security.secureboot": "false"}});
    client.patch("/1.0/profiles/default", both).await.ok();
    for (name, kind) in BOTH {
        client.done(client.post("/1.0/instances", wanted(name, kind, json!({"user.a": "1"}))).await).await;
        client.patch(&format!("/1.0/instances/{name}"), json!({"config": {"user.a": "2"}})).await.ok();
    }
}

#[tokio::test]
async fn what_is_stored_stays_until_it_is_changed() {
    let world = World::of(1).await;
    let client = world.client();
    client.done(client.post("/1.0/instances", wanted("v1", "virtual-machine", json!({}))).await).await;
    let stored = world.state().instances.values().next().unwrap().clone();
    let mut spec = stored.spec;
    spec.config.insert("limits.processes".into(), "100".into());
    world
        .propose(Command::Instance(InstanceCommand::UpdateSpec {
            id: stored.id,
            expected_generation: None,
            spec: Box::new(spec),
        }))
        .await;

    client.patch("/1.0/instances/v1", json!({"description": "mine"})).await.ok();
    let shown = client.get("/1.0/instances/v1").await.ok();
    assert_eq!(shown["config"]["limits.processes"], "100");
    client.done(client.put("/1.0/instances/v1", shown).await).await;
    let changed = client.patch("/1.0/instances/v1", json!({"config": {"limits.processes": "200"}})).await;
    assert!(changed.error(400).contains("limits.processes"));
    client.patch("/1.0/instances/v1", json!({"config": {"limits.processes": ""}})).await.ok();
}

#[tokio::test]
async fn settings_that_would_not_take_effect_are_refused() {
    let world = World::of(1).await;
    let client = world.client();
    for (key, value, why) in [
        ("raw.idmap", "both 1000 1000", "containers only"),
        ("limits.memory", "512", "512MiB"),
        ("volatile.uuid", "11111111-1111-4111-8111-111111111111", "managed by Basalt"),
    ] {
        let refused = client.post("/1.0/instances", wanted("v1", "virtual-machine", json!({key: value}))).await;
        assert!(refused.error(400).contains(why), "{key}");
    }
    assert!(client.patch("/1.0", json!({"config": {"audit.size": "512"}})).await.error(400).contains("512MiB"));
    let root = json!({"devices": {"root": {"type": "disk", "path": "/", "pool": "default", "size": "10"}}});
    assert!(client.patch("/1.0/profiles/default", root).await.error(400).contains("10GiB"));
}

#[tokio::test]
async fn a_device_may_be_named_after_its_path() {
    let world = World::of(1).await;
    let client = world.client();
    let devices = json!({"/dev/mem": {"type": "unix-char", "path": "/dev/mem"}});
    client.post("/1.0/profiles", json!({"name": "raw", "devices": devices})).await.ok();
    assert_eq!(client.get("/1.0/profiles/raw").await.ok()["devices"], devices);
}

#[tokio::test]
async fn a_guest_whose_engine_hangs_is_not_shown_as_running() {
    let world = World::of(1).await;
    world.create("web", true).await;
    let state = world.state();
    let instance = state.instances.values().next().unwrap();
    for (reason, status) in [(Some(Problem::new(Cause::Unresponsive, "no answer").into()), "Error"), (None, "Running")]
    {
        let report = Report { reason, ..instance.report.clone().unwrap() };
        world.propose(Command::Instance(InstanceCommand::Report { id: instance.id, report })).await;
        assert_eq!(world.client().get("/1.0/instances/web").await.ok()["status"], status);
    }
}
