//! Saved memory of virtual machines, as clients ask for it.

use basalt_model::Command;
use basalt_model::command::InstanceCommand;
use basalt_model::instance::{Instance, Memory};
use serde_json::{Value, json};

use crate::world::World;

const URL: &str = "/1.0/instances/v1";

/// Starts a virtual machine called `v1`.
async fn start(world: &World, config: Value) {
    let source = json!({"type": "none"});
    let body = json!({"name": "v1", "type": "virtual-machine", "source": source, "start": true, "config": config});
    world.client().done(world.client().post("/1.0/instances", body).await).await;
}

fn found(world: &World) -> Instance {
    world.state().instances.values().find(|found| found.name.as_str() == "v1").unwrap().clone()
}

/// Changes the VM's state. Returns what happens to its memory.
async fn change(world: &World, body: Value) -> Memory {
    world.client().done(world.client().put(&format!("{URL}/state"), body).await).await;
    found(world).desired_run.memory_action
}

#[tokio::test]
async fn only_vms_that_are_set_up_for_it_have_their_memory_saved() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("c1", true).await;
    start(&world, json!({})).await;
    for (name, why) in [("c1", "is for virtual machines"), ("v1", "needs migration.stateful=true")] {
        let url = format!("/1.0/instances/{name}");
        let stop = json!({"action": "stop", "stateful": true});
        for refused in [
            client.put(&format!("{url}/state"), stop).await,
            client.post(&format!("{url}/snapshots"), json!({"stateful": true})).await,
        ] {
            let reported = refused.error(400);
            assert!(reported.starts_with(&format!("stateful: {why}")), "{reported}");
        }
    }
}

#[tokio::test]
async fn a_vm_goes_on_with_its_memory_if_clients_say_so() {
    let world = World::of(1).await;
    let client = world.client();
    start(&world, json!({"migration.stateful": "true"})).await;
    assert_eq!(change(&world, json!({"action": "stop", "stateful": true})).await, Memory::Save);
    // Its owner reports that there is saved memory.
    let key = "volatile.last_state.memory";
    let name = "0189f7ea-0b5c-7c3e-8f00-000000000001";
    let id = found(&world).id;
    let epoch = found(&world).placement.owner().unwrap().1;
    let set = [(key.to_owned(), Some(name.to_owned()))].into();
    world.propose(Command::Instance(InstanceCommand::SetVolatile { id, epoch, changes: set })).await;
    let shown = client.get(URL).await.ok();
    assert_eq!((&shown["stateful"], shown["config"].get(key)), (&json!(true), None));
    for (stateful, memory) in [(true, Memory::Usual), (false, Memory::DiscardSaved)] {
        assert_eq!(change(&world, json!({"action": "start", "stateful": stateful})).await, memory);
        assert_eq!(change(&world, json!({"action": "stop"})).await, Memory::Usual);
    }
    client.done(client.put("/1.0/instances", json!({"state": {"action": "start"}})).await).await;
    assert_eq!(found(&world).desired_run.memory_action, Memory::Usual, "whoever starts all of them has not looked");
}

#[tokio::test]
async fn a_vm_that_gets_the_memory_of_a_snapshot_runs() {
    let world = World::of(1).await;
    let client = world.client();
    start(&world, json!({"migration.stateful": "true"})).await;
    client.done(client.post(&format!("{URL}/snapshots"), json!({"name": "s0", "stateful": true})).await).await;
    assert_eq!(client.get(&format!("{URL}/snapshots/s0")).await.ok()["stateful"], true);
    change(&world, json!({"action": "stop"})).await;
    for alone in [false, true] {
        let answer = client.post(&format!("{URL}/backups"), json!({"instance_only": alone})).await;
        assert_eq!(answer.header("warning").contains("saved memory is not included"), !alone, "{answer:?}");
        client.done(answer).await;
    }
    let taken = world.state().snapshots_of_instance(found(&world).id).next().unwrap().id;
    for (stateful, memory) in [(true, Some(taken.0)), (false, None)] {
        client.done(client.put(URL, json!({"restore": "s0", "stateful": stateful})).await).await;
        assert_eq!(client.get(URL).await.ok()["status"], "Running");
        assert_eq!(found(&world).spec.saved_memory_id(), memory);
    }
}
