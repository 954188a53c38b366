//! Moves in progress, plans of moves and evacuations, and moves that even out the use of the members.

use std::sync::atomic::Ordering;
use std::time::Duration;

use basalt_model::command::InstanceCommand;
use basalt_model::evacuation::Stage;
use basalt_model::instance::LiveStage;
use basalt_model::reason::{Cause, Problem};
use basalt_model::target::PlacementTarget;
use basalt_model::{Command, NodeId, Timestamp};
use basalt_port::{Downtime, LiveState};
use http::Method;
use serde_json::{Value, json};

use crate::access::{listen, tenant};
use crate::client::Answer;
use crate::members::migration;
use crate::world::{World, eventually, offline};

const MOVE: &str = "/1.0/migrations/heavy1";

/// Starts a move that continues until it is explicitly ended.
async fn begun(world: &World) -> Answer {
    world.create_on("heavy1", true, "?target=node1").await;
    let moving = world.client().post("/1.0/instances/heavy1?target=node2", json!({"migration": true})).await;
    let copies = async || world.client().get(MOVE).await.ok()["status"] == "copying";
    eventually("it is copied", copies).await;
    moving
}

#[tokio::test]
async fn a_move_can_be_cancelled_by_others_than_its_client() {
    let world = World::of(2).await;
    let moving = begun(&world).await;
    let other = &world.nodes[1].client;
    assert_eq!(other.get("/1.0/migrations").await.ok(), json!([MOVE]));
    let shown = other.get("/1.0/migrations?recursion=1&all-projects=true").await.ok()[0].clone();
    assert_eq!(
        (&shown["instance"], &shown["from"], &shown["to"]),
        (&json!("heavy1"), &json!("node1"), &json!("node2"))
    );
    let progress = shown["progress"].as_str().unwrap();
    assert!(progress.starts_with("Copying to node2: 50% "), "{shown}");
    assert!(progress.ends_with("after 3 rounds, the last changes would take 0.4 s"), "{shown}");
    assert!(shown["since"].is_string(), "{shown}");
    other.delete(MOVE).await.ok();
    assert!(world.client().fails(moving).await.contains("it was cancelled"));
    let stays = other.get("/1.0/instances/heavy1").await.ok();
    assert_eq!((&stays["location"], &stays["status"]), (&json!("node1"), &json!("Running")));
    assert!(other.delete(MOVE).await.error(404).contains("heavy1"));
    assert_eq!(other.get("/1.0/migrations").await.ok(), json!([]));
}

#[tokio::test]
async fn a_move_cannot_be_cancelled_once_the_guest_is_asked_to_stop() {
    let world = World::of(2).await;
    begun(&world).await;
    let state = world.state();
    let (id, instance) = state.instances.iter().next().unwrap();
    let target_epoch = instance.placement.current_move().unwrap().target_epoch;
    let stop = InstanceCommand::AdvanceMove { id: *id, target_epoch, stage: LiveStage::Stopping };
    world.propose(Command::Instance(stop)).await;
    assert_eq!(world.client().get(MOVE).await.ok()["status"], "stopping");
    assert!(world.client().delete(MOVE).await.error(400).contains("move it back once it runs"));
    assert!(world.state().instances.get(id).unwrap().placement.current_move().is_some());
}

#[tokio::test]
async fn a_vm_that_stays_paused_at_its_target_is_no_success() {
    let world = World::of(2).await;
    let moving = begun(&world).await;
    let state = world.state();
    let (id, instance) = state.instances.iter().next().unwrap();
    let id = *id;
    let target_epoch = instance.placement.current_move().unwrap().target_epoch;
    let advance = |stage| Command::Instance(InstanceCommand::AdvanceMove { id, target_epoch, stage });
    world.propose(advance(LiveStage::Paused)).await;
    let is_down = async || world.client().get(MOVE).await.ok()["status"] == "down";
    eventually("it is paused", is_down).await;
    world.propose(advance(LiveStage::Sent)).await;
    world.propose(Command::Instance(InstanceCommand::CommitMove { id, target_epoch, at: Timestamp(9) })).await;
    let why = world.client().fails(moving).await;
    assert!(why.contains("does not run there: no such bridge. It is paused on node2"), "{why}");
}

#[tokio::test]
async fn a_move_that_loses_an_agent_says_what_became_of_the_guest() {
    for (loses_source, expected) in [
        (false, "the agent of the target member was restarted. It is running on node1"),
        (true, "It stays on node1, which is offline. It may be paused or stopped for the move, and runs again"),
    ] {
        let world = World::of(2).await;
        let moving = begun(&world).await;
        let state = world.state();
        let instance = state.instances.values().next().unwrap();
        let id = instance.id;
        let target_epoch = instance.placement.current_move().unwrap().target_epoch;
        let pause = InstanceCommand::AdvanceMove { id, target_epoch, stage: LiveStage::Paused };
        world.propose(Command::Instance(pause)).await;
        if loses_source {
            world.propose(offline(1)).await;
        }
        let reason = Problem::new(Cause::TargetRestarted, "restarted").into();
        world.propose(Command::Instance(InstanceCommand::AbortMove { id, target_epoch, reason })).await;
        let why = world.client().fails(moving).await;
        assert!(why.contains(expected), "{why}");
    }
}

#[tokio::test]
async fn a_move_to_another_project_does_not_attach_the_volume_of_another_instance() {
    let world = World::of(1).await;
    let client = world.client();
    let config = json!({"features.profiles": "false", "features.storage.volumes": "true"});
    client.post("/1.0/projects", json!({"name": "lab", "config": config})).await.ok();
    let devices = json!({"data": {"type": "disk", "pool": "default", "source": "data", "path": "/data"}});
    for (name, project) in [("a", "default"), ("b", "lab")] {
        let volumes = format!("/1.0/storage-pools/default/volumes/custom?project={project}");
        client.post(&volumes, json!({"name": "data"})).await.ok();
        let instance = json!({"name": name, "source": {"type": "none"}, "devices": devices});
        client.done(client.post(&format!("/1.0/instances?project={project}"), instance).await).await;
    }
    let refusal = client.post("/1.0/instances/a", json!({"migration": true, "project": "lab"})).await.error(400);
    assert!(refusal.contains("--device data,source=data"), "{refusal}");
    let named = json!({"migration": true, "project": "lab", "Devices": devices});
    client.done(client.post("/1.0/instances/a", named).await).await;
}

#[tokio::test]
async fn only_administrators_cancel_what_an_evacuation_moves() {
    let world = World::of(2).await;
    let client = world.client();
    let tenant = tenant(&world, listen(&world, 0).await, "default").await;
    world.create_on("heavy1", true, "?target=node2").await;
    client.post("/1.0/cluster/members/node2/state", json!({"action": "evacuate"})).await.ok();
    migration(&world, "heavy1", Stage::Leaving { from: NodeId(2), moves_away: true }, None).await;
    client.post("/1.0/instances/heavy1?target=node1", json!({"migration": true})).await.ok();
    assert!(tenant.send(Method::DELETE, MOVE, json!(null)).await.error(403).contains("evacuated"));
    client.delete(MOVE).await.ok();
}

#[tokio::test]
async fn a_move_goes_to_the_member_of_its_plan() {
    let world = World::of(3).await;
    let client = world.client();
    world.create_on("heavy1", true, "?target=node1").await;
    let path = "/1.0/instances/heavy1?target=@default";
    let best = client.post("/1.0/instances/heavy1/plan?target=@default", json!({"migration": true})).await.ok();
    // As if the plan had been made under another load.
    let shown = if best["to"] == "node2" { "node3" } else { "node2" };
    let body = |member: &str| json!({"migration": true, "planned_member": member});
    assert!(client.post(path, body("node1")).await.error(409).contains("the plan is out of date"));
    let tenant = tenant(&world, listen(&world, 0).await, "default").await;
    tenant.send(Method::POST, path, body(shown)).await.error(409);
    client.post(path, body(shown)).await.ok();
    assert_eq!(client.get(MOVE).await.ok()["to"], shown);
    let state = world.state();
    let moving = state.instances.values().next().unwrap();
    assert!(moving.pending.move_target_explanation.is_some(), "it is not taken for a rebalancing");
}

#[tokio::test]
async fn a_plan_does_without_a_slow_estimate_before_its_client_gives_up() {
    let world = World::of(2).await;
    world.create_on("a", true, "?target=node1").await;
    let (stalled, started) = tokio::sync::oneshot::channel();
    *world.nodes[0].volumes.stalled.lock() = Some(stalled);
    let plan = world.client().post("/1.0/instances/a/plan?target=node2", json!({"migration": true}));
    let (plan, ()) = tokio::join!(tokio::time::timeout(Duration::from_secs(50), plan), async {
        started.await.unwrap();
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(20)).await;
        tokio::time::resume();
    });
    assert_eq!(plan.unwrap().ok()["to"], "node2");
}

#[tokio::test]
async fn a_plan_says_what_the_move_would_do() {
    let world = World::of(3).await;
    // The leader is another member.
    let client = &world.nodes[1].client;
    world.create_on("a", true, "?target=node1").await;
    let directory = json!({"srv": {"type": "disk", "source": "/srv", "path": "/srv"}});
    let bound = json!({"name": "bound", "source": {"type": "none"}, "start": true, "devices": directory});
    client.done(client.post("/1.0/instances?target=node1", bound).await).await;
    let ask = async |path: &str, body: Value| client.post(&format!("/1.0/instances/{path}"), body).await;
    let moves = || json!({"migration": true});
    let plan = json!({"instance": "a", "project": "default", "from": "node1", "to": "node2",
                      "reason": "it is the target", "guest": "restarts"});
    assert_eq!(ask("a/plan?target=node2", moves()).await.ok(), plan);

    let why = "device srv is tied to this member";
    let shown = ask("bound/plan?target=node2", moves()).await.ok();
    assert_eq!((&shown["to"], &shown["guest"], &shown["obstacles"]), (&json!("node2"), &json!("stops"), &json!([why])));
    assert!(ask("bound?target=node2", moves()).await.error(400).contains(why));

    let sealed = json!({"name": "sealed", "type": "virtual-machine", "source": {"type": "none"}, "start": true,
                        "devices": {"tpm": {"type": "tpm"}}});
    client.done(client.post("/1.0/instances?target=node1", sealed).await).await;
    let shown = ask("sealed/plan?target=node2", moves()).await.ok();
    assert!(shown["obstacles"].to_string().contains("device tpm is a TPM"), "{shown}");

    let pool = json!({"migration": true, "pool": "default"});
    let shown = ask("a/plan", pool).await.ok();
    assert_eq!((&shown["to"], &shown["guest"]), (&json!(""), &json!("stops")));

    client.done(client.put("/1.0/instances/a/state", json!({"action": "freeze"})).await).await;
    world.propose(offline(3)).await;
    let shown = ask("a/plan?target=node3", moves()).await.ok();
    let obstacles: Vec<&str> = shown["obstacles"].as_array().unwrap().iter().map(|o| o.as_str().unwrap()).collect();
    assert!(
        obstacles.len() == 2 && obstacles[0] == "it is frozen" && obstacles[1].contains("node3: offline"),
        "{shown}"
    );

    ask("a/plan?target=node4", moves()).await.error(404);
    ask("a/plan?target=node2", json!({"name": "bound", "migration": true})).await.error(409);
    ask("a/plan", json!({"name": "b"})).await.error(400);
    assert_eq!(client.get("/1.0/migrations").await.ok(), json!([]));
    assert_eq!(client.get("/1.0/instances/a").await.ok()["location"], "node1");
}

#[tokio::test]
async fn an_evacuation_can_be_planned() {
    let world = World::of(2).await;
    let client = world.client();
    for (name, runs) in [("runs", true), ("rests", false)] {
        world.create_on(name, runs, "?target=node2").await;
    }
    let plan = async |body: Value| client.post("/1.0/cluster/members/node2/plan", body).await;
    let shown = plan(json!({})).await.ok();
    let of = |name: &str| shown.as_array().unwrap().iter().find(|plan| plan["instance"] == name).cloned().unwrap();
    for (name, guest) in [("runs", "restarts"), ("rests", "down")] {
        assert_eq!((&of(name)["to"], &of(name)["guest"]), (&json!("node1"), &json!(guest)), "{name}");
    }
    let stopped = plan(json!({"action": "evacuate", "mode": "stop"})).await.ok();
    assert!(stopped.as_array().unwrap().iter().all(|plan| plan["to"] == ""), "{stopped}");
    assert!(plan(json!({"mode": "x"})).await.error(400).starts_with("mode"));
    assert!(plan(json!({"action": "x"})).await.error(400).starts_with("action"));
    assert_eq!(plan(json!({"action": "restore"})).await.ok(), json!([]), "nothing was evacuated");
    assert_eq!(client.get("/1.0/cluster/members/node2").await.ok()["status"], "Online");
    world.propose(offline(2)).await;
    assert!(plan(json!({})).await.error(400).contains("offline"));
}

#[tokio::test]
async fn an_evacuation_and_a_restore_carry_out_their_plan_or_nothing() {
    let world = World::of(3).await;
    let client = world.client();
    let member = "/1.0/cluster/members/node1";
    let act = async |action: &str, plan: &Value| {
        client.post(&format!("{member}/state"), json!({"action": action, "plan": plan})).await
    };
    world.create_on("a", true, "?target=node1").await;
    let without_b = client.post(&format!("{member}/plan"), json!({})).await.ok();
    world.create_on("b", true, "?target=node1").await;
    assert!(act("evacuate", &without_b).await.error(409).contains("out of date for instance b"));
    assert!(act("restore", &without_b).await.error(409).contains("out of date for instance a"));
    assert_eq!(client.get(member).await.ok()["status"], "Online");

    // As if the plan had been made under another load.
    let mut shown = client.post(&format!("{member}/plan"), json!({})).await.ok();
    for plan in shown.as_array_mut().unwrap() {
        plan["to"] = json!(if plan["to"] == "node2" { "node3" } else { "node2" });
    }
    act("evacuate", &shown).await.ok();
    let state = world.state();
    for plan in shown.as_array().unwrap() {
        let instance = state.instances.values().find(|instance| plan["instance"] == instance.name.as_str()).unwrap();
        assert_eq!(plan["to"], format!("node{}", state.planned_member(instance).unwrap()));
    }
}

#[tokio::test]
async fn a_rebalance_names_what_has_stayed() {
    let world = World::of(2).await;
    let client = world.client();
    world.create("heavy1", true).await;
    let id = *world.state().instances.keys().next().unwrap();
    world.telemetry.0.lock().insert(id, LiveState { memory_used_bytes: 2 << 30, ..LiveState::default() });
    let begun = client.post("/1.0/cluster/rebalance", json!({})).await;
    eventually("it is moved", async || client.get("/1.0/migrations").await.ok() == json!([MOVE])).await;
    client.delete(MOVE).await.ok();
    let why = client.fails(begun).await;
    assert!(why.starts_with("moved 0 of 1 instances: heavy1: ") && why.contains("it was cancelled"), "{why}");
}

#[tokio::test]
async fn a_full_member_is_relieved() {
    let world = World::of(2).await;
    let client = &world.nodes[1].client;
    let path = "/1.0/cluster/rebalance";
    world.create("a", true).await;
    assert_eq!(client.get(path).await.ok(), json!([]), "nobody knows what it uses");
    let id = *world.state().instances.keys().next().unwrap();
    let downtime = Downtime { stop_ms: Some(1500), final_transfer_ms: None, start_ms: Some(400) };
    let live = LiveState { memory_used_bytes: 2 << 30, downtime, ..LiveState::default() };
    world.telemetry.0.lock().insert(id, live);
    let too_short = json!({"migration": true, "max_downtime_ms": 1900});
    for path in ["/1.0/instances/a?target=node2", "/1.0/instances/a/plan?target=node2"] {
        let refused = client.post(path, too_short.clone()).await.error(400);
        assert!(refused.starts_with("max_downtime_ms") && refused.contains("1.9 s"), "{path}: {refused}");
    }
    let plan = json!([{"instance": "a", "project": "default", "from": "node1", "to": "node2", "guest": "restarts",
                       "downtime_ms": 1900}]);
    assert_eq!(client.get(path).await.ok(), plan);
    let ended = client.done(client.post(path, json!({})).await).await;
    assert_eq!(ended.metadata.unwrap()["moved"], 1);
    let moved = client.get("/1.0/instances/a").await.ok();
    assert_eq!((&moved["location"], &moved["status"]), (&json!("node2"), &json!("Running")));
    assert_eq!(world.state().instances.get(&id).unwrap().placement_target, PlacementTarget::Any);
    assert_eq!(client.get(path).await.ok(), json!([]));
    world.shared.stale.store(true, Ordering::SeqCst);
    assert!(client.get(path).await.error(503).contains("no leader"), "nobody knows whether there is something to move");
}
