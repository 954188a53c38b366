//! Devices that only one type of instance supports: refused when set on an instance of the other type, left out when
//! they come from a profile.

use basalt_model::Command;
use basalt_model::command::InstanceCommand;
use serde_json::{Value, json};

use crate::world::World;

fn directory() -> Value {
    json!({"type": "disk", "source": "/srv", "path": "/srv"})
}

fn device_file() -> Value {
    json!({"type": "unix-char", "source": "/dev/null"})
}

fn drive() -> Value {
    json!({"type": "disk", "source": "/dev/sdb"})
}

fn wanted(name: &str, kind: &str, devices: Value) -> Value {
    json!({"name": name, "type": kind, "source": {"type": "none"}, "devices": devices})
}

#[tokio::test]
async fn each_engine_refuses_what_it_cannot_do() {
    let world = World::of(1).await;
    let client = world.client();
    for (name, kind, good, (bad, key)) in [
        ("c1", "container", directory(), (drive(), "path")),
        ("v1", "virtual-machine", drive(), (device_file(), "type")),
    ] {
        let url = format!("/1.0/instances/{name}");
        let refused = client.post("/1.0/instances", wanted(name, kind, json!({"data": bad}))).await.error(400);
        assert!(refused.contains(&format!("devices.data.{key}")), "{refused}");
        client.done(client.post("/1.0/instances", wanted(name, kind, json!({"data": good}))).await).await;

        let field = format!("devices.more.{key}");
        let with_bad = json!({"devices": {"more": bad}});
        assert!(client.patch(&url, with_bad.clone()).await.error(400).contains(&field));
        assert!(client.put(&url, with_bad).await.error(400).contains(&field));
        let copy = json!({"name": "copy", "source": {"type": "copy", "source": name}, "devices": {"more": bad}});
        assert!(client.post("/1.0/instances", copy).await.error(400).contains(&field));
        let url = format!("{url}?target=node1");
        let moved = json!({"name": name, "migration": true, "devices": {"more": bad}});
        assert!(client.post(&url, moved).await.error(400).contains(&field));
    }
}

/// There, the root user of a VM is the root user of its member.
#[tokio::test]
async fn vms_of_restricted_projects_get_directories_only_with_low_level_access() {
    let world = World::of(1).await;
    let client = world.client();
    let config = json!({"restricted": "true", "restricted.devices.disk": "allow", "features.profiles": "false"});
    client.post("/1.0/projects", json!({"name": "p", "config": config})).await;
    let url = "/1.0/instances?project=p";
    let vm = wanted("v1", "virtual-machine", json!({"data": directory()}));
    let refused = client.post(url, vm.clone()).await.error(400);
    assert!(refused.contains("devices.data.path: restricted.containers.lowlevel"), "{refused}");
    client.patch("/1.0/projects/p", json!({"config": {"restricted.containers.lowlevel": "allow"}})).await.ok();
    client.done(client.post(url, vm).await).await;
}

#[tokio::test]
async fn profiles_may_hold_devices_for_both() {
    let world = World::of(1).await;
    let client = world.client();
    for (name, kind) in [("c1", "container"), ("v1", "virtual-machine")] {
        client.done(client.post("/1.0/instances", wanted(name, kind, json!({}))).await).await;
    }
    client.patch("/1.0/profiles/default", json!({"devices": {"folder": directory(), "drive": drive()}})).await.ok();
    for (name, kind) in [("c1", "container"), ("v1", "virtual-machine")] {
        let state = format!("/1.0/instances/{name}/state");
        client.done(client.put(&state, json!({"action": "start"})).await).await;
        client.done(client.post("/1.0/instances", wanted(&format!("{name}-b"), kind, json!({}))).await).await;
    }
}

/// Disks of virtual machines once had to have a path.
#[tokio::test]
async fn what_is_stored_stays_until_it_is_changed() {
    let world = World::of(1).await;
    let client = world.client();
    client.done(client.post("/1.0/instances", wanted("v1", "virtual-machine", json!({}))).await).await;
    let stored = world.state().instances.values().next().unwrap().clone();
    let mut spec = stored.spec;
    let device = serde_json::from_value(device_file()).unwrap();
    spec.devices.insert("data".into(), device);
    world
        .propose(Command::Instance(InstanceCommand::UpdateSpec {
            id: stored.id,
            expected_generation: None,
            spec: Box::new(spec),
        }))
        .await;

    client.patch("/1.0/instances/v1", json!({"description": "mine"})).await.ok();
    let other = json!({"devices": {"data": {"type": "unix-char", "source": "/dev/zero"}}});
    assert!(client.patch("/1.0/instances/v1", other).await.error(400).contains("devices.data.type"));
    client.done(client.put("/1.0/instances/v1/state", json!({"action": "start"})).await).await;
    client.done(client.put("/1.0/instances/v1", json!({"devices": {}})).await).await;
}
