//! The live table of instances, explanations of placements, and the history of resource usage.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use basalt_model::command::InstanceCommand;
use basalt_model::{Command, InstanceId, NodeId};
use basalt_port::rates::Rates;
use basalt_port::{LiveInterface, LiveState, PortError, clock};
use basalt_types::history::History;
use basalt_types::watch::{Message, Row};
use basalt_watch::history::{PreviousOwners, Recorder, Store};
use futures_util::{Stream, StreamExt};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::{self, Message as Frame};

use crate::access::{listen, tenant};
use crate::world::{World, offline};

/// A client that keeps the table.
struct Watcher<S> {
    socket: S,
    rows: BTreeMap<String, Row>,
    messages: Vec<Message>,
}

impl<S: Stream<Item = Result<Frame, tungstenite::Error>> + Unpin> Watcher<S> {
    async fn new(socket: S) -> Self {
        let mut watcher = Watcher { socket, rows: BTreeMap::new(), messages: Vec::new() };
        assert_eq!(watcher.next().await.unwrap().kind, "snapshot");
        watcher
    }

    /// Applies the next message; `None` once the socket is closed.
    async fn next(&mut self) -> Option<&Message> {
        let frame = tokio::time::timeout(Duration::from_secs(20), self.socket.next()).await.expect("a message in time");
        let Frame::Text(text) = frame?.ok()? else { return None };
        let message: Message = serde_json::from_str(&text).unwrap();
        self.rows.retain(|id, _| !message.removed.contains(id));
        self.rows.extend(message.rows.iter().map(|row| (row.id.clone(), row.clone())));
        self.messages.push(message);
        self.messages.last()
    }

    async fn until(&mut self, name: &str, so: impl Fn(Option<&Row>) -> bool) {
        for _ in 0..10 {
            if so(self.rows.values().find(|row| row.name == name)) {
                return;
            }
            self.next().await.unwrap();
        }
        panic!("{name} is not as expected in {:?}", self.rows);
    }
}

fn id(world: &World, name: &str) -> InstanceId {
    world.state().instances.values().find(|instance| instance.name.as_str() == name).unwrap().id
}

fn sample(world: &World, name: &str, cpu: f32) {
    let addresses = ["fd42::2", "fe80::1", "10.99.0.2"].map(|ip| (ip.parse().unwrap(), 24)).into();
    let interfaces = vec![LiveInterface { addresses, ..LiveInterface::default() }];
    let rates = Some(Rates { busy_cpus: cpu, network_send_rate: 500.0, ..Rates::default() });
    let live = LiveState { memory_used_bytes: 4096, interfaces, rates, ..LiveState::default() };
    world.telemetry.0.lock().insert(id(world, name), live);
}

#[tokio::test]
async fn a_snapshot_is_followed_by_changed_rows() {
    let world = World::of(2).await;
    let client = world.client();
    world.create_on("web", true, "?target=node2").await;
    world.create("db", false).await;
    client.patch("/1.0/profiles/default", json!({"config": {"user.tags": "prod, eu", "limits.cpu": "2"}})).await.ok();
    sample(&world, "web", 0.5);
    world.telemetry.4.lock().insert(id(&world, "web"), vec![(NodeId(1), 42)]);
    let rounds = world.telemetry.rounds();
    let mut table = Watcher::new(client.websocket("/1.0/instance-watch").await.unwrap()).await;
    let second = Watcher::new(client.websocket("/1.0/instance-watch?all-projects=true").await.unwrap()).await;
    assert_eq!((world.telemetry.rounds() - rounds, &second.rows), (1, &table.rows), "listeners share their samples");
    let web = &table.rows[&id(&world, "web").to_string()];
    assert_eq!([&web.status, &web.location, &web.limits_cpu], ["Running", "node2", "2"]);
    assert_eq!((web.addresses.join(" "), web.tags.join(" ")), ("10.99.0.2 fd42::2".into(), "prod eu".into()));
    let [usage] = table.messages[0].usage.as_deref().unwrap() else { panic!("{:?}", table.messages) };
    assert_eq!((&usage.id, usage.cpu, usage.memory, usage.standby_age), (&web.id, Some(0.5), Some(4096), Some(42)));

    client.done(client.post("/1.0/instances/web/snapshots", json!({"name": "s1"})).await).await;
    let standbys = InstanceCommand::SetStandbys { id: id(&world, "web"), nodes: [NodeId(1)].into() };
    table.until("web", |web| web.unwrap().snapshots == 1).await;
    world.propose(Command::Instance(standbys)).await;
    table.until("web", |web| web.unwrap().standbys == ["node1"]).await;
    world.propose(offline(2)).await;
    table.until("web", |web| web.is_some_and(|web| web.status == "Error" && web.error.contains("node2"))).await;
    assert!(table.messages[1..].iter().flat_map(|message| &message.rows).all(|row| row.name == "web"));

    client.done(client.put("/1.0/instances/db/state", json!({"action": "start"})).await).await;
    sample(&world, "db", 0.0);
    table.until("db", |db| db.unwrap().addresses.len() == 2).await;
    assert!(table.messages.last().unwrap().quorum);
    world.shared.stale.store(true, Ordering::SeqCst);
    while !table.next().await.unwrap().stale {}
    assert!(!table.messages.last().unwrap().quorum);
}

#[tokio::test]
async fn tenants_watch_only_their_projects_while_they_may() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "p1", "config": {"features.profiles": "false"}})).await.ok();
    world.create("secret", true).await;
    sample(&world, "secret", 1.0);
    let tenant = tenant(&world, listen(&world, 0).await, "p1").await;
    assert!(tenant.websocket("/1.0/instance-watch?project=default").await.unwrap_err().contains("404"));
    assert!(client.get("/1.0/instance-watch").await.error(400).contains("websocket"));
    let mut table = Watcher::new(tenant.websocket("/1.0/instance-watch?all-projects=true").await.unwrap()).await;
    let hidden = id(&world, "secret").to_string();
    client.done(client.put("/1.0/instances/secret/state", json!({"action": "stop"})).await).await;
    client.done(client.delete("/1.0/instances/secret").await).await;
    world.create_on("own", false, "?project=p1").await;
    table.until("own", |own| own.is_some()).await;
    let away = json!({"migration": true, "project": "default"});
    client.done(client.post("/1.0/instances/own?project=p1", away).await).await;
    table.until("own", |own| own.is_none()).await;
    client.delete(&format!("/1.0/certificates/{}", tenant.fingerprint())).await.ok();
    for _ in 0..3 {
        if table.next().await.is_none() {
            let seen = serde_json::to_string(&table.messages).unwrap();
            return assert!(!seen.contains(&hidden) && !seen.contains("default"), "{seen}");
        }
    }
    panic!("the stream has outlived the certificate");
}

#[tokio::test]
async fn placements_are_planned_and_explained() {
    let world = World::of(2).await;
    let client = &world.nodes[1].client;
    let tenant = tenant(&world, listen(&world, 0).await, "default").await;
    let new = |name: &str, memory: &str| json!({"name": name, "source": {"type": "none"}, "config": {"limits.memory": memory}});
    client.done(client.post("/1.0/instances?target=node1", new("web", "1GiB")).await).await;
    let plan = client.post("/1.0/instance-plan", new("db", "1GiB")).await.ok();
    assert_eq!(plan, json!({"member": "node2", "reason": "it has committed less of its memory", "obstacles": []}));
    assert_eq!(world.state().instances.len(), 1);
    let plan = tenant.post("/1.0/instance-plan", new("db", "1GiB")).await.ok();
    assert_eq!(plan, json!({"member": "node2", "reason": "", "obstacles": []}));
    let obstacle = |plan: Value| plan["obstacles"][0].as_str().unwrap().to_owned();
    assert!(obstacle(client.post("/1.0/instance-plan", new("db", "1TiB")).await.ok()).contains("GiB free of"));
    let hidden = obstacle(tenant.post("/1.0/instance-plan", new("db", "1TiB")).await.ok());
    assert_eq!(hidden, "no member can take instance db: node1: not enough memory; node2: not enough memory");
    assert!(client.post("/1.0/instance-plan", new("web", "1GiB")).await.error(409).contains("already exists"));
    assert!(client.post("/1.0/instance-plan", new("db", "much")).await.error(400).contains("limits.memory"));

    const WEB: &str = "/1.0/instances/web?recursion=1";
    client.done(client.post("/1.0/instances/web?target=node2", json!({"migration": true})).await).await;
    assert_eq!(client.get(WEB).await.ok()["placement"]["message"], "Chosen with --target");
    let grouped = json!({"migration": true});
    let plan = tenant.post("/1.0/instances/web/plan?target=@default", grouped.clone()).await.ok();
    assert_eq!((&plan["to"], plan.get("reason")), (&json!("node1"), None));
    client.done(client.post("/1.0/instances/web?target=@default", grouped).await).await;
    let mut placement = json!({"cause": "move", "message": "Moved from node2", "reason": "it is the first"});
    assert_eq!(client.get(WEB).await.ok()["placement"], placement);
    placement["reason"] = json!("");
    assert_eq!(tenant.get(WEB).await.ok()["placement"], placement);
}

#[tokio::test]
async fn a_plan_says_when_its_size_is_only_a_sample() {
    let world = World::of(2).await;
    world.create_on("web", true, "?target=node1").await;
    let plan = async || world.client().post("/1.0/instances/web/plan?target=node2", json!({})).await.ok();
    assert_eq!(plan().await.get("size_is_fallback"), None, "there is no size");
    world.telemetry.0.lock().insert(id(&world, "web"), LiveState { disk_used: 77, ..LiveState::default() });
    let sampled = plan().await;
    assert_eq!((&sampled["size"], &sampled["size_is_fallback"]), (&json!(77), &json!(true)));
}

/// The stores of all members.
#[derive(Debug)]
struct Stores(Vec<Arc<Store>>);

#[async_trait]
impl PreviousOwners for Stores {
    async fn history(&self, node: NodeId, id: InstanceId) -> Result<Vec<u8>, PortError> {
        Ok(self.0[node.0 as usize - 1].export(id))
    }
}

#[tokio::test]
async fn history_follows_an_instance_and_is_deleted_with_it() {
    let world = World::of(2).await;
    let client = world.client();
    let [mut first, mut second] = [0, 1].map(|at| {
        let api = &world.nodes[at].api;
        let stores = world.nodes.iter().map(|node| node.api.history()).collect();
        Recorder::new(api.service(), api.history(), Arc::new(Stores(stores)))
    });
    let read = async |path: &str| serde_json::from_value::<History>(client.get(path).await.ok()).unwrap();
    let known = |values: &[Option<f32>]| values.iter().flatten().copied().collect::<Vec<_>>();
    let begun = (clock::now().0 / 1_000_000 / 300 - 3) * 300;
    world.create_on("web", true, "?target=node2").await;
    for (time, cpu) in [(0, 1.0), (20, 3.0), (300, 0.5)] {
        sample(&world, "web", cpu);
        second.run_pass(begun + time).await;
    }
    let hour = read("/1.0/instances/web/history").await;
    let at = ((begun - hour.start) / hour.step) as usize;
    assert_eq!((hour.cpu.len(), &hour.cpu[at..at + 3]), (360, &[Some(1.0), None, Some(3.0)][..]));
    assert_eq!((hour.memory[at], hour.sent[at], hour.disk[at]), (Some(4096.0), Some(500.0), None));
    assert_eq!(known(&read("/1.0/storage-pools/default/history?target=node2&range=day").await.disk), [40.0; 2]);
    assert_eq!(known(&read("/1.0/cluster/members/node2/history?range=day").await.memory), [(2u64 << 30) as f32; 2]);
    assert!(client.get("/1.0/instances/web/history?range=week").await.error(400).contains("hour, day, month or year"));
    client.get("/1.0/cluster/members/node9/history").await.error(404);

    client.done(client.post("/1.0/instances/web?target=node1", json!({"migration": true})).await).await;
    world.telemetry.0.lock().clear();
    first.run_pass(begun + 310).await;
    let day = read("/1.0/instances/web/history?range=day").await;
    assert_eq!((known(&day.cpu), known(&day.cpu_peak)), (vec![2.0, 0.5], vec![3.0, 0.5]));
    assert_eq!(known(&read("/1.0/instances/web/history").await.cpu), [1.0, 3.0, 0.5]);

    let name = format!("history/instance-{}", id(&world, "web"));
    let files = || ["state1", "state2"].map(|state| world.directory.path().join(state).join(&name).exists());
    second.run_pass(begun + 320).await;
    assert_eq!(files(), [true, true]);
    second.run_pass(begun + 4000).await;
    assert_eq!(files(), [true, false]);
    client.done(client.put("/1.0/instances/web/state", json!({"action": "stop"})).await).await;
    client.done(client.delete("/1.0/instances/web").await).await;
    first.run_pass(begun + 330).await;
    assert_eq!(files(), [false, false]);
}
