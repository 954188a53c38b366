//! Fencing of lost members.

use basalt_model::command::{FailoverCommand, InstanceCommand, MemberCommand, WarningCommand};
use basalt_model::failover::DecisionRound;
use basalt_model::instance::Instance;
use basalt_model::member::Health;
use basalt_model::warning::{Kind, WarningKey};
use basalt_model::{Command, NodeId, Timestamp, WarningId};
use serde_json::{Value, json};

use crate::client::Answer;
use crate::members::event;
use crate::world::{World, offline};

const MEMBER: &str = "/1.0/cluster/members/node2";
const LOST: NodeId = NodeId(2);
const KEEPER: NodeId = NodeId(3);

async fn ask(world: &World, what: &str) -> Answer {
    world.client().post(&format!("{MEMBER}/{what}"), json!({"action": "fence"})).await
}

fn find(world: &World, name: &str) -> Instance {
    world.state().instances.values().find(|i| i.name.as_str() == name).unwrap().clone()
}

/// Creates an instance on the second member, of which the third one has a copy.
async fn copied(world: &World, name: &str, runs: bool) {
    world.create_on(name, runs, "?target=node2").await;
    let id = find(world, name).id;
    world.propose(Command::Instance(InstanceCommand::SetStandbys { id, nodes: [KEEPER].into() })).await;
    world.telemetry.4.lock().insert(id, vec![(KEEPER, 5)]);
}

/// Acts as the leader: has the third member take over.
async fn take_over(world: &World, name: &str) {
    let lost = find(world, name);
    let (_, epoch) = lost.placement.owner().unwrap();
    let take_over = FailoverCommand::TakeOver { id: lost.id, epoch, to: KEEPER, round: DecisionRound::default() };
    world.propose(Command::Failover(take_over)).await;
}

/// The new member of an instance, what happens to its guest, and the reason.
fn reported(plans: &Value, name: &str) -> (String, String, String) {
    let plan = plans.as_array().unwrap().iter().find(|plan| plan["instance"] == name).unwrap();
    assert_eq!((&plan["project"], &plan["from"]), (&json!("default"), &json!("node2")));
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    (text(&plan["to"]), text(&plan["guest"]), text(&plan["obstacles"][0]))
}

#[tokio::test]
async fn others_take_over_from_a_fenced_member() {
    let world = World::of(3).await;
    let client = world.client();
    for (name, runs) in [("web", true), ("rests", false), ("full1", true)] {
        copied(&world, name, runs).await;
    }
    world.create_on("bare", true, "?target=node2").await;
    let beforehand = ask(&world, "plan").await.ok();
    assert!(ask(&world, "state").await.error(400).contains("turn it off"), "it may still run");
    world.propose(offline(2)).await;
    let message = async || client.get(MEMBER).await.ok()["message"].as_str().unwrap().to_owned();

    let plans = ask(&world, "plan").await.ok();
    assert_eq!(plans, beforehand, "what would happen can be seen before the member is off");
    let starts = ("node3".to_owned(), "stops".to_owned(), String::new());
    assert_eq!((reported(&plans, "web"), reported(&plans, "rests").1.as_str()), (starts.clone(), "down"));
    let (to, _, why) = reported(&plans, "bare");
    assert!(to.is_empty() && why.contains("has a copy"), "{why}");
    assert!(!message().await.contains("fenced"), "a plan changes nothing");

    let mut listener = client.websocket("/1.0/events?type=lifecycle").await.unwrap();
    let fencing = ask(&world, "state").await;
    let shown = message().await;
    assert!(shown.contains("; fenced at 20"), "{shown}");
    while event(&mut listener).await["metadata"]["action"] != "cluster-member-fenced" {}
    for name in ["web", "rests", "full1"] {
        take_over(&world, name).await;
    }
    let ended = client.done(fencing).await.metadata.unwrap();
    let plans = &ended["instances"];
    assert_eq!((reported(plans, "web"), reported(plans, "rests").0.as_str()), (starts, "node3"));
    let stays = |name| (reported(plans, name).0, reported(plans, name).2);
    assert_eq!(stays("full1"), (String::new(), "no space".to_owned()), "its copy could not be used");
    assert_eq!(stays("bare"), (String::new(), "no other member has a copy of it".to_owned()));
    let web = client.get("/1.0/instances/web").await.ok();
    assert_eq!((&web["location"], &web["status"]), (&json!("node3"), &json!("Running")));

    world.propose(Command::Member(MemberCommand::SetHealth { id: LOST, health: Health::Online })).await;
    assert_eq!(message().await, "Fully operational");
}

#[tokio::test]
async fn a_fence_carries_out_its_plan_or_nothing() {
    let world = World::of(3).await;
    world.create_on("web", true, "?target=node2").await;
    let id = find(&world, "web").id;
    world.propose(Command::Instance(InstanceCommand::SetStandbys { id, nodes: [NodeId(1), KEEPER].into() })).await;
    world.propose(offline(2)).await;
    let set_copies = |copies: &[(NodeId, u64)]| world.telemetry.4.lock().insert(id, copies.to_vec());
    set_copies(&[(NodeId(1), 100), (KEEPER, 5)]);
    let shown = ask(&world, "plan").await.ok();
    assert_eq!(reported(&shown, "web").0, "node3");
    let body = json!({"action": "fence", "plan": shown});
    let fence = async || world.client().post(&format!("{MEMBER}/state"), body.clone()).await;

    set_copies(&[(NodeId(1), 5)]);
    assert!(fence().await.error(409).contains("out of date for instance web"));
    assert!(!world.state().is_fenced(LOST));

    set_copies(&[(NodeId(1), 5), (KEEPER, 100)]);
    fence().await.ok();
    assert_eq!(world.state().planned_member(&find(&world, "web")), Some(KEEPER));
    world.propose(Command::Member(MemberCommand::SetHealth { id: LOST, health: Health::Online })).await;
    assert_eq!(world.state().planned_member(&find(&world, "web")), None);
}

#[tokio::test]
async fn the_plan_promises_no_takeover_without_a_majority() {
    let world = World::of(2).await;
    world.create_on("web", true, "?target=node2").await;
    let id = find(&world, "web").id;
    world.propose(Command::Instance(InstanceCommand::SetStandbys { id, nodes: [NodeId(1)].into() })).await;
    world.telemetry.4.lock().insert(id, vec![(NodeId(1), 5)]);
    let (to, _, why) = reported(&ask(&world, "plan").await.ok(), "web");
    assert!(to.is_empty() && why.contains("no majority"), "{to}: {why}");
}

#[tokio::test]
async fn a_removal_by_force_waits_for_the_fence_if_there_are_copies() {
    let world = World::of(3).await;
    copied(&world, "web", true).await;
    let remove = async || world.client().delete(&format!("{MEMBER}?force=1")).await;
    assert!(remove().await.error(409).contains("instance web would be lost"));
    world.propose(offline(2)).await;
    assert!(remove().await.error(409).contains("basalt cluster fence node2"));
    ask(&world, "state").await;
    take_over(&world, "web").await;
    remove().await.ok();
}

#[tokio::test]
async fn the_leader_says_why_nobody_takes_over() {
    let world = World::of(3).await;
    copied(&world, "web", true).await;
    world.propose(offline(2)).await;
    let fencing = ask(&world, "state").await;
    let project = Some(find(&world, "web").project);
    let entity = "/1.0/instances/web".to_owned();
    let cause = WarningKey { kind: Kind::Failover, project, entity, node: None };
    let id = WarningId(uuid::Uuid::new_v4());
    let message = "node3: not enough memory".to_owned();
    let at = Timestamp(1);
    world.propose(Command::Warning(WarningCommand::Raise { id, cause, message: message.clone(), at })).await;
    let ended = world.client().done(fencing).await.metadata.unwrap();
    assert_eq!(reported(&ended["instances"], "web"), (String::new(), "stops".to_owned(), message));
}

#[tokio::test]
async fn an_instance_is_deleted_without_its_member() {
    let world = World::of(2).await;
    let client = world.client();
    for name in ["web", "db"] {
        world.create_on(name, true, "?target=node2").await;
    }
    world.propose(offline(2)).await;
    let refused = client.delete("/1.0/instances/web").await.error(503);
    assert!(refused.contains("node2") && refused.contains("force"), "{refused}");
    let delete = async |path: &str| {
        let ended = client.done(client.delete(path).await).await;
        ended.metadata.unwrap()["warning"].as_str().unwrap().to_owned()
    };
    let warning = delete("/1.0/instances/web?force=1").await;
    assert!(warning.contains("node2") && warning.contains("keeps its name"), "it may still run: {warning}");
    assert_eq!(client.get("/1.0/instances/web").await.ok()["status"], "Error");

    client.done(ask(&world, "state").await).await;
    client.get("/1.0/instances/web").await.error(404);
    world.create_on("web", false, "?target=node1").await;
    // As LXD's and Incus's clients do it.
    client.done(client.put("/1.0/instances/db/state", json!({"action": "stop", "force": true})).await).await;
    let warning = delete("/1.0/instances/db").await;
    assert!(warning.contains("node2") && warning.contains("disk"), "{warning}");
    client.get("/1.0/instances/db").await.error(404);
}
