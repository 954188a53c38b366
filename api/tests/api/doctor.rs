//! `/1.0/doctor` and `/1.0/support-bundle`.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use basalt_model::{NodeId, StateView};
use basalt_port::doctor::{Doctor, NETWORKS_CHECK};
use basalt_port::{HostFacts, HostPart};
use basalt_types::diagnosis::Finding;
use basalt_types::doctor::{Checkup, ERROR, Link, WARNING};
use serde_json::{Value, json};

use crate::ports::FakeTelemetry;
use crate::world::World;

/// A key of the server that makes the tunnels `late`, until somebody has waited for them, or `broken`.
const TUNNELS: &str = "user.tunnels";

/// A host with low limits, which reaches all members.
pub(crate) struct FakeDoctor {
    pub(crate) telemetry: Arc<FakeTelemetry>,
}

#[async_trait]
impl Doctor for FakeDoctor {
    async fn examine(&self, view: &StateView, _facts: &HostFacts) -> Checkup {
        let mut findings = vec![Finding::new(WARNING, "limits", "low", "raise them")];
        let is_awaited = self.telemetry.2.lock().contains(&(HostPart::Tunnels, view.version));
        if view.config.get(TUNNELS).is_some_and(|state| state == "broken" || !is_awaited) {
            findings.push(Finding::new(ERROR, NETWORKS_CHECK, "no answer", "open the port"));
        }
        Checkup { findings, ..Checkup::default() }
    }

    async fn probe_link(&self, _cluster_address: &str, _api_address: &str) -> Link {
        Link { mtu: 1500, ..Link::default() }
    }

    fn recent_log(&self) -> String {
        "dnsmasq refuses hunter2\n".into()
    }
}

fn found(checkup: &Value) -> Vec<String> {
    let line = |one: &Value| ["severity", "station", "location"].map(|field| one[field].as_str().unwrap()).join(" ");
    checkup["findings"].as_array().unwrap().iter().map(line).collect()
}

#[tokio::test]
async fn every_member_is_asked_also_without_a_quorum() {
    let world = World::of(3).await;
    let client = &world.nodes[1].client;
    let all = client.get("/1.0/doctor").await.ok();
    assert_eq!(found(&all), ["warning limits node1", "warning limits node2", "warning limits node3"]);
    assert_eq!((&all["healthy"], &all["hosts"]["node3"]["links"]["node1"]["mtu"]), (&json!(true), &json!(1500)));
    for name in ["node2", "node3"] {
        let one = client.get(&format!("/1.0/doctor?target={name}")).await.ok();
        assert_eq!(found(&one), [format!("warning limits {name}")]);
    }
    client.get("/1.0/doctor?target=nonesuch").await.error(404);

    let _ = world.peers.cut_off(NodeId(3));
    world.shared.stale.store(true, Ordering::SeqCst);
    let all = client.get("/1.0/doctor").await.ok();
    assert_eq!(found(&all), ["error members node3", "error quorum ", "warning limits node1", "warning limits node2"]);
    assert_eq!(all["healthy"], false);
}

#[tokio::test]
async fn a_tunnel_is_reported_only_after_all_members_have_set_it_up() {
    let world = World::of(3).await;
    let client = world.client();
    let waits = || world.telemetry.2.lock().iter().filter(|(part, _)| *part == HostPart::Tunnels).count();
    client.get("/1.0/doctor").await.ok();
    assert_eq!(waits(), 0, "nothing was found, so nobody waits");

    client.patch("/1.0", json!({"config": {TUNNELS: "late"}})).await.ok();
    assert_eq!(found(&client.get("/1.0/doctor?target=node2").await.ok()), ["warning limits node2"]);
    assert_eq!(waits(), 3, "any member can be the other end");

    client.patch("/1.0", json!({"config": {TUNNELS: "broken"}})).await.ok();
    let checkup = client.get("/1.0/doctor?target=node2").await.ok();
    assert_eq!(found(&checkup), ["error networks node2", "warning limits node2"]);
}

#[tokio::test]
async fn a_host_is_checked_before_it_has_a_cluster() {
    let world = World::fresh().await;
    assert_eq!(found(&world.client().get("/1.0/doctor").await.ok()), ["warning limits fresh"]);
    assert!(world.client().get("/1.0/support-bundle").await.ok()["files"]["members/fresh/host.json"].is_string());
    assert!(!world.state().is_initialised());
}

#[tokio::test]
async fn a_bundle_has_the_logs_of_all_members_without_secrets() {
    let world = World::of(2).await;
    world.client().patch("/1.0/networks/basaltbr0", json!({"config": {"user.a": "hunter2"}})).await.ok();
    let bundle = world.client().get("/1.0/support-bundle").await.ok();
    assert_eq!(bundle["files"]["members/node2/agent.log"], "dnsmasq refuses <omitted>\n");
    let text = bundle.to_string();
    assert!(text.contains("10.99.0.1/24") && !text.contains("hunter2") && !text.contains("PRIVATE KEY"), "{text}");
}
