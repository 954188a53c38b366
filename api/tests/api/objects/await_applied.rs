//! Responses to changes wait until the members have applied them, and say when they have not.

mod taken_back;

use std::process::Stdio;
use std::sync::atomic::Ordering;
use std::time::Duration;

use basalt_model::command::{InstanceCommand, NetworkCommand};
use basalt_model::instance::Report;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::{Command, NetworkName, NodeId};
use basalt_port::HostPart;
use serde_json::json;

use crate::access::{listen, tenant};
use crate::world::{World, eventually, offline};

impl World {
    /// Returns how many members were asked for a part of their host since the last call.
    fn asked(&self, part: HostPart) -> usize {
        let mut asked = self.telemetry.2.lock();
        assert!(asked.iter().all(|(which, version)| *which == part && *version <= self.state().version), "{asked:?}");
        std::mem::take(&mut *asked).len()
    }

    /// Makes an instance's owner report why the configuration is not applied to the guest.
    async fn refuse(&self, name: &str, why: &str) {
        let view = self.state();
        let instance = view.instances.values().find(|instance| instance.name.as_str() == name).unwrap();
        let generation = instance.generation;
        let reason = Some(why.into());
        let at = basalt_port::clock::now();
        let report = Report { generation, reason, at, ..instance.report.clone().unwrap() };
        self.propose(Command::Instance(InstanceCommand::Report { id: instance.id, report })).await;
    }
}

#[tokio::test]
async fn a_pool_that_a_member_cannot_open_is_not_created() {
    let world = World::of(2).await;
    let client = world.client();
    let pool = |name: &str| json!({"name": name, "driver": "zfs", "config": {"source": "/dev/none"}});
    let why = client.post("/1.0/storage-pools", pool("broken1")).await.error(400);
    assert_eq!(why, "member node2: no such device");
    client.get("/1.0/storage-pools/broken1").await.error(404);
    let created = client.post("/1.0/storage-pools", pool("fast")).await;
    assert_eq!((created.code.as_u16(), created.header("warning")), (201, ""));
    assert_eq!(client.get("/1.0/storage-pools/fast").await.ok()["status"], "Created");
    let alone = World::of(1).await;
    assert_eq!(alone.client().post("/1.0/storage-pools", pool("broken1")).await.error(400), "no such device");
}

#[tokio::test]
async fn what_was_set_for_members_outlives_a_creation_that_fails() {
    let world = World::of(2).await;
    let client = world.client();
    let set = async |member: &str, source: &str| {
        let part = json!({"name": "broken1", "driver": "btrfs", "config": {"source": source}});
        client.post(&format!("/1.0/storage-pools?target={member}"), part).await.ok();
    };
    let pool = json!({"name": "broken1", "driver": "btrfs"});
    set("node1", "/dev/one").await;
    client.post("/1.0/storage-pools", pool.clone()).await.error(400);
    assert_eq!(client.get("/1.0/storage-pools/broken1").await.ok()["status"], "Pending");
    set("node2", "/dev/two").await;
    client.post("/1.0/storage-pools", pool).await.ok();
    for (member, source) in [("node1", "/dev/one"), ("node2", "/dev/two")] {
        let shown = client.get(&format!("/1.0/storage-pools/broken1?target={member}")).await.ok();
        assert_eq!((&shown["status"], &shown["config"]["source"]), (&json!("Created"), &json!(source)));
    }
    client.post("/1.0/networks?target=node1", json!({"name": "foreign0"})).await.ok();
    client.post("/1.0/networks", json!({"name": "foreign0"})).await.error(400);
    assert_eq!(client.get("/1.0/networks/foreign0").await.ok()["status"], "Pending");
    client.delete("/1.0/networks/foreign0").await.ok();
    client.get("/1.0/networks/foreign0").await.error(404);
}

#[tokio::test]
async fn a_network_that_a_member_cannot_set_up_is_not_created() {
    let world = World::of(2).await;
    let client = world.client();
    let why = client.post("/1.0/networks", json!({"name": "foreign0"})).await.error(400);
    assert_eq!(why, "member node1: foreign0 belongs to somebody else; member node2: foreign0 belongs to somebody else");
    client.get("/1.0/networks/foreign0").await.error(404);
    // A change of an existing network is kept.
    let network = Network::new(NetworkName::new("foreign0").unwrap(), NetworkKind::Bridge);
    world.propose(Command::Network(NetworkCommand::Add(network))).await;
    let mtu = json!({"config": {"bridge.mtu": "1400"}});
    let why = client.patch("/1.0/networks/foreign0", mtu.clone()).await.error(500);
    assert!(why.starts_with("saved, but cannot be applied: member node1: "), "{why}");
    assert_eq!(client.patch("/1.0/networks/foreign0", mtu).await.error(500), why, "it still is not applied");
    assert_eq!(client.get("/1.0/networks/foreign0").await.ok()["config"]["bridge.mtu"], "1400");
    // Members have nothing to apply here, so the older fault does not matter.
    client.patch("/1.0/networks/foreign0", json!({"description": "mine", "config": {"user.a": "b"}})).await.ok();
}

#[tokio::test]
async fn members_that_are_away_do_not_hold_up_a_change() {
    let world = World::of(3).await;
    let client = world.client();
    drop(world.peers.cut_off(NodeId(2)));
    world.propose(offline(3)).await;
    let created = client.post("/1.0/networks", json!({"name": "br1"})).await;
    let warning = "199 basalt \"saved, but not yet applied on node3 (offline), node2 (no answer)\"";
    assert_eq!((created.code.as_u16(), created.header("warning")), (201, warning));
    let created = client.post("/1.0/storage-pools", json!({"name": "fast", "driver": "dir"})).await;
    let warning = "199 basalt \"saved, but not yet applied on node3 (offline)\"";
    assert_eq!((created.code.as_u16(), created.header("warning")), (201, warning));
}

#[tokio::test]
async fn only_members_with_something_to_do_are_asked() {
    let world = World::of(3).await;
    let client = world.client();
    client.patch("/1.0/networks/basaltbr0", json!({"description": "x", "config": {"user.a": "b"}})).await.ok();
    assert_eq!(world.asked(HostPart::Networks), 0, "members use neither");
    client.patch("/1.0/networks/basaltbr0", json!({"config": {"bridge.mtu": "1400"}})).await.ok();
    assert_eq!(world.asked(HostPart::Networks), 3);
    client.post("/1.0/network-acls", json!({"name": "web"})).await.ok();
    client.patch("/1.0/network-acls/web", json!({"description": "x"})).await.ok();
    client.post("/1.0/network-zones", json!({"name": "lab.example"})).await.ok();
    assert_eq!(world.asked(HostPart::Networks), 0, "no network has the list, and no member serves zones");
    client.patch("/1.0/networks/basaltbr0", json!({"config": {"security.acls": "web"}})).await.ok();
    client.patch("/1.0/network-acls/web", json!({"description": "y"})).await.ok();
    let forward = json!({"listen_address": "192.0.2.1", "config": {"target_address": "10.99.0.5"}});
    client.post("/1.0/networks/basaltbr0/forwards", forward).await.ok();
    assert_eq!(world.asked(HostPart::Networks), 9);
    client.patch("/1.0", json!({"config": {"core.dns_address": "192.0.2.9"}})).await.ok();
    let record = json!({"name": "www", "entries": [{"type": "A", "value": "192.0.2.7"}]});
    client.post("/1.0/network-zones/lab.example/records", record).await.ok();
    assert_eq!(world.asked(HostPart::Zones), 1);
}

#[tokio::test]
async fn changes_of_logical_networks_wait_for_the_northbound_database() {
    let world = crate::logical::world().await;
    let client = world.client();
    assert_eq!(world.asked(HostPart::Networks), 2, "the uplink");
    let network = |name: &str| json!({"name": name, "type": "ovn"});
    assert_eq!(client.post("/1.0/networks", network("foreign0")).await.error(400), "foreign0 belongs to somebody else");
    client.get("/1.0/networks/foreign0").await.error(404);
    assert_eq!(world.asked(HostPart::Northbound), 2, "its creation and its removal; only the leader writes");
    let created = client.post("/1.0/networks", network("net0")).await;
    assert_eq!((created.code.as_u16(), created.header("warning")), (201, ""));
    let balancer = json!({"listen_address": "198.51.100.1"});
    client.post("/1.0/networks/net0/load-balancers", balancer).await.ok();
    client.delete("/1.0/networks/net0/load-balancers/198.51.100.1").await.ok();
    assert_eq!(world.asked(HostPart::Northbound), 3);
    // Another member asks the leader. An outage does not undo what was accepted.
    world.telemetry.3.store(true, Ordering::SeqCst);
    let created = world.nodes[1].client.post("/1.0/networks", network("net1")).await;
    let warning = "199 basalt \"saved, but not yet applied on node1 (no database)\"";
    assert_eq!((created.code.as_u16(), created.header("warning")), (201, warning));
    client.get("/1.0/networks/net1").await.ok();
}

#[tokio::test]
async fn the_next_leader_writes_what_the_last_one_has_not() {
    let world = crate::logical::world().await;
    drop(world.peers.cut_off(NodeId(2)));
    let leads = |node| world.shared.leader.store(node, Ordering::SeqCst);
    leads(2);
    let elected = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        leads(1);
    };
    let created = world.client().post("/1.0/networks", json!({"name": "net0", "type": "ovn"}));
    let (created, ()) = tokio::join!(created, elected);
    assert_eq!((created.code.as_u16(), created.header("warning")), (201, ""));
}

#[tokio::test]
async fn only_members_may_ask() {
    let world = World::of(1).await;
    world.client().get("/1.0/applied/networks/1").await.error(404);
    assert_eq!(world.asked(HostPart::Networks), 0);
}

#[tokio::test]
async fn an_operation_stays_in_its_project() {
    let world = World::of(2).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "dev", "config": {"features.profiles": "false"}})).await.ok();
    world.create("a", false).await;
    let started = client.post("/1.0/instances/a", json!({"name": "a", "migration": true, "project": "dev"})).await;
    let url = started.json()["operation"].as_str().unwrap().to_owned();
    client.done(started).await;
    let listed = async |project: &str| client.get(&format!("/1.0/operations?project={project}")).await.ok().to_string();
    assert!(listed("default").await.contains(&url) && !listed("dev").await.contains(&url));
    client.get("/1.0/instances/a?project=dev").await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn stock_clients_remove_all_profiles() {
    let world = World::of(1).await;
    let client = world.client();
    let root = json!({"root": {"type": "disk", "path": "/", "pool": "default"}});
    for program in ["lxc", "incus"] {
        if std::process::Command::new(program).arg("version").output().is_err() {
            basalt_facility::skip("api::objects", &format!("{program} is not installed"));
            continue;
        }
        let body = json!({"name": program, "source": {"type": "none"}, "devices": root});
        client.done(client.post("/1.0/instances", body).await).await;
        let path = format!("/1.0/instances/{program}");
        assert_eq!(client.get(&path).await.ok()["profiles"], json!(["default"]));
        let mut command = tokio::process::Command::new(program);
        for name in ["LXD_SOCKET", "INCUS_SOCKET"] {
            command.env(name, &world.nodes[0].socket);
        }
        for name in ["HOME", "LXD_CONF", "INCUS_CONF"] {
            command.env(name, world.directory.path());
        }
        let done = command.args(["profile", "assign", program, ""]).stdin(Stdio::null()).output().await.unwrap();
        assert!(done.status.success(), "{program}: {}", String::from_utf8_lossy(&done.stderr));
        assert_eq!(client.get(&path).await.ok()["profiles"], json!([]), "{program}");
    }
}

#[tokio::test]
async fn a_running_instance_follows_before_the_response() {
    let world = World::of(2).await;
    let client = world.client();
    let follows = || world.state().instances.values().all(|i| i.report.as_ref().unwrap().generation == i.generation);
    world.create("c1", true).await;
    client.patch("/1.0/instances/c1", json!({"config": {"limits.cpu": "1"}})).await.ok();
    assert!(follows());
    let mut shown = client.get("/1.0/instances/c1").await.ok();
    shown["config"]["limits.memory"] = json!("1GiB");
    client.done(client.put("/1.0/instances/c1", shown).await).await;
    assert!(follows());
}

#[tokio::test]
async fn a_change_that_a_running_instance_cannot_follow_is_taken_back() {
    let world = World::of(2).await;
    let client = world.client();
    let limit = json!({"config": {"limits.cpu": "7"}});
    world.create("rigid", true).await;
    let before = client.get("/1.0/instances/rigid").await;
    let why = "no such CPU; the change was not saved";
    assert_eq!(client.patch("/1.0/instances/rigid", limit.clone()).await.error(500), why);
    let after = client.get("/1.0/instances/rigid").await;
    assert_eq!((after.ok(), after.header("etag")), (before.ok(), before.header("etag")));
    let view = world.state();
    let rigid = view.instances.values().find(|instance| instance.name.as_str() == "rigid").unwrap();
    let report = rigid.report.clone().unwrap();
    assert_eq!((report.generation, report.reason), (rigid.generation, None), "the guest is as it was");
    let mut changed = after.ok();
    changed["config"]["limits.cpu"] = json!("8");
    assert_eq!(client.fails(client.put("/1.0/instances/rigid", changed).await).await, why);
    assert_eq!(client.get("/1.0/instances/rigid").await.ok()["config"], before.ok()["config"]);

    // The change of another client stays, and with it this one.
    world.create("contested", true).await;
    let why = "saved, but not applied: no such CPU";
    assert_eq!(client.patch("/1.0/instances/contested", limit.clone()).await.error(500), why);
    let shown = client.get("/1.0/instances/contested").await.ok();
    assert_eq!([&shown["description"], &shown["config"]["limits.cpu"]], ["of another client", "7"]);

    // An older problem is not solved by taking back something else.
    world.create("rigid2", true).await;
    world.refuse("rigid2", "no such CPU").await;
    assert_eq!(client.patch("/1.0/instances/rigid2", limit).await.error(500), why);
}

#[tokio::test]
async fn a_change_is_taken_back_even_if_its_client_has_left() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("absent1", true).await;
    let limit = async || client.get("/1.0/instances/absent1").await.ok()["config"]["limits.cpu"].clone();
    let patched = client.patch("/1.0/instances/absent1", json!({"config": {"limits.cpu": "7"}}));
    assert!(tokio::time::timeout(Duration::from_millis(300), patched).await.is_err());
    assert_eq!(limit().await, "7");
    world.refuse("absent1", "no such CPU").await;
    eventually("the change is taken back", async || limit().await.is_null()).await;
}

#[tokio::test]
async fn a_change_that_waits_for_the_next_start_is_saved() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("absent1", true).await;
    let patched = client.patch("/1.0/instances/absent1", json!({"config": {"limits.cpu": "7"}}));
    let reported = async {
        eventually("the change is stored", async || {
            let view = world.state();
            view.instances.values().any(|instance| instance.spec.config.contains_key("limits.cpu"))
        })
        .await;
        world.refuse("absent1", "device eth1: it gets this interface at its next start").await;
    };
    let (patched, ()) = tokio::join!(patched, reported);
    let warning = "199 basalt \"saved, but not yet applied: device eth1: it gets this interface at its next start\"";
    assert_eq!((patched.code.as_u16(), patched.header("warning")), (200, warning));
    assert_eq!(client.get("/1.0/instances/absent1").await.ok()["config"]["limits.cpu"], "7");
}

#[tokio::test]
async fn a_changed_profile_names_the_instances_that_do_not_follow() {
    const PROFILE: &str = "/1.0/profiles/default";
    let world = World::of(3).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "dev", "config": {"features.profiles": "false"}})).await.ok();
    world.create("c1", true).await;
    world.create_on("c2", true, "?target=node2").await;
    world.create_on("stopped", false, "?target=node3").await;
    world.create_on("other", true, "?project=dev").await;
    let tag = client.get("/1.0/instances/c1").await.header("etag").to_owned();
    client.patch(PROFILE, json!({"description": "x", "config": {"user.a": "b"}})).await.ok();
    assert_eq!(world.asked(HostPart::Guests), 0, "guests use neither");
    let limit = json!({"config": {"limits.cpu": "1"}});
    let changed = client.patch(PROFILE, limit.clone()).await;
    assert_eq!((changed.code.as_u16(), changed.header("warning")), (200, ""));
    assert_eq!(world.asked(HostPart::Guests), 2, "the homes of running guests");

    world.refuse("c2", "device eth1: it gets this interface at its next start").await;
    let changed = client.patch(PROFILE, limit.clone()).await;
    let late = "saved, but not yet applied on c2 (device eth1: it gets this interface at its next start)";
    assert_eq!((changed.code.as_u16(), changed.header("warning")), (200, &*format!("199 basalt \"{late}\"")));

    for name in ["c1", "c2", "other"] {
        world.refuse(name, "no bridge br9").await;
    }
    let shown = client.get(PROFILE).await.ok();
    let why = client.put(PROFILE, shown).await.error(500);
    let expected = "the profile is saved, but not applied on: c1 (no bridge br9), c2 (no bridge br9)";
    assert_eq!(why, format!("{expected}, other in project dev (no bridge br9)"));
    let address = listen(&world, 0).await;
    let restricted = tenant(&world, address, "default").await;
    let why = restricted.send(http::Method::PATCH, PROFILE, limit.clone()).await.error(500);
    assert_eq!(why, format!("{expected}, and 1 more"), "it may not see the other project");
    assert_eq!(client.get("/1.0/instances/c1").await.header("etag"), tag);
    // Older problems of some instances are no failure of another change.
    let changed = client.patch(PROFILE, json!({"config": {"limits.memory": "1GiB"}})).await;
    let late = "199 basalt \"saved, but not yet applied on c1 (no bridge br9), c2 (";
    assert!(changed.code.is_success() && changed.header("warning").starts_with(late));

    for n in 0..12 {
        world.create(&format!("d{n}"), true).await;
        world.refuse(&format!("d{n}"), "no bridge br9").await;
    }
    let why = client.patch(PROFILE, limit.clone()).await.error(500);
    assert!(why.matches("no bridge br9").count() == 10 && why.ends_with(", and 5 more"), "{why}");

    // A member that does not answer holds up nothing.
    let world = World::of(2).await;
    world.create_on("c2", true, "?target=node2").await;
    drop(world.peers.cut_off(NodeId(2)));
    let changed = world.client().patch(PROFILE, limit).await;
    let warning = "199 basalt \"saved, but not yet applied on node2 (no answer)\"";
    assert_eq!((changed.code.as_u16(), changed.header("warning")), (200, warning));
}

#[tokio::test]
async fn a_change_that_a_running_instance_does_not_follow_yet_says_when_it_will() {
    let world = World::of(2).await;
    let client = world.client();
    world.create_on("absent1", true, "?target=node2").await;
    world.propose(offline(2)).await;
    let late = "saved, but not yet applied on node2: it applies when the member is back online";
    let patched = client.patch("/1.0/instances/absent1", json!({"config": {"limits.cpu": "1"}})).await;
    assert_eq!((patched.code.as_u16(), patched.header("warning")), (200, &*format!("199 basalt \"{late}\"")));
    let mut shown = client.get("/1.0/instances/absent1").await.ok();
    shown["config"]["limits.cpu"] = json!("2");
    let ended = client.done(client.put("/1.0/instances/absent1", shown).await).await;
    assert_eq!(ended.metadata.unwrap()["warning"], late);
}
