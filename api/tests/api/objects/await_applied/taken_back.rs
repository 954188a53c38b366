//! Changes of a running instance that are taken back, and what must not be lost with them.

use basalt_model::command::InstanceCommand;
use basalt_model::{Command, Epoch};
use serde_json::json;

use crate::world::{World, eventually};

#[tokio::test]
async fn an_interface_comes_back_as_it_was() {
    const RIGID: &str = "/1.0/instances/rigid";
    let world = World::of(1).await;
    let client = world.client();
    world.create("rigid", true).await;
    client.patch(RIGID, json!({"devices": {"lan": {"type": "nic", "nictype": "p2p"}}})).await.ok();
    let id = *world.state().instances.keys().next().unwrap();
    let set = [("volatile.lan.name".to_owned(), Some("eth7".to_owned()))].into();
    world.propose(Command::Instance(InstanceCommand::SetVolatile { id, epoch: Epoch(1), changes: set })).await;
    let before = client.get(RIGID).await.ok();
    let mut changed = before.clone();
    changed["devices"].as_object_mut().unwrap().remove("lan");
    changed["config"]["limits.cpu"] = json!("7");
    let why = client.fails(client.put(RIGID, changed).await).await;
    assert!(why.ends_with("the change was not saved"), "{why}");
    let after = client.get(RIGID).await.ok();
    assert_eq!([&after["config"], &after["devices"]], [&before["config"], &before["devices"]]);
    assert_eq!(after["config"]["volatile.lan.name"], "eth7", "the guest still has it under this name");
}

/// The owner applies both at once, so both clients get the same reason.
#[tokio::test]
async fn a_change_is_not_taken_back_for_an_earlier_one() {
    const ABSENT: &str = "/1.0/instances/absent1";
    let world = World::of(1).await;
    let client = world.client();
    world.create("absent1", true).await;
    let put = async |key: &str, value: &str| {
        let mut shown = client.get(ABSENT).await.ok();
        shown["config"][key] = json!(value);
        client.put(ABSENT, shown).await
    };
    let broken = put("limits.cpu", "7").await;
    let sound = put("limits.memory", "1GiB").await;
    let generation = || world.state().instances.values().next().unwrap().generation;
    let both = generation();
    let owner = async {
        // The second time, it has the first change alone.
        for expected in [both, both.next()] {
            eventually("the configuration changes", async || generation() == expected).await;
            world.refuse("absent1", "no such CPU").await;
        }
    };
    let (broken, sound, ()) = tokio::join!(client.fails(broken), client.fails(sound), owner);
    assert_eq!([broken, sound], ["saved, but not applied: no such CPU"; 2]);
    let config = client.get(ABSENT).await.ok()["config"].clone();
    assert_eq!([&config["limits.cpu"], &config["limits.memory"]], ["7", "1GiB"]);
}

#[tokio::test]
async fn a_change_is_not_taken_back_for_a_stop_that_fails() {
    const ABSENT: &str = "/1.0/instances/absent-minded";
    let world = World::of(1).await;
    let client = world.client();
    world.create("absent-minded", true).await;
    let mut changed = client.get(ABSENT).await.ok();
    changed["config"]["limits.cpu"] = json!("1");
    let changed = client.put(ABSENT, changed).await;
    let stopped = client.put(&format!("{ABSENT}/state"), json!({"action": "stop", "timeout": 5})).await;
    let (changed, stopped) = tokio::join!(client.fails(changed), client.fails(stopped));
    assert!(stopped.contains("it did not stop"), "{stopped}");
    assert_eq!(changed, "saved, but not applied: it did not stop");
    assert_eq!(client.get(ABSENT).await.ok()["config"]["limits.cpu"], "1");
}
