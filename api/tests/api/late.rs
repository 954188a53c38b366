//! A member that applies changes later than the others: clients that talk only to this member still find what they
//! changed, whichever member made the change.

use std::time::Duration;

use axum::body::Body;
use basalt_model::Cluster;
use http::Method;
use serde_json::{Value, json};

use crate::members::event;
use crate::world::World;

/// Much longer than a request takes.
const LATE: Duration = Duration::from_millis(300);

/// Creates one object of each kind that the leader changes. Returns their paths, each with a field to change.
async fn objects(world: &World) -> Vec<(String, &'static str)> {
    let client = world.client();
    let upload = client.request(Method::POST, "/1.0/images").header("content-type", "application/octet-stream");
    let image = client.done(client.send(upload.body(Body::from("image")).unwrap()).await).await.metadata.unwrap();
    let fingerprint = image["fingerprint"].as_str().unwrap();
    let alias = json!({"name": "debian", "target": fingerprint});
    assert_eq!(client.post("/1.0/images/aliases", alias).await.code, 201);
    assert_eq!(client.post("/1.0/cluster/groups", json!({"name": "gpu"})).await.code, 201);
    let key = rcgen::generate_simple_self_signed(vec!["client".to_owned()]).unwrap();
    let certificate = json!({"name": "c", "type": "client", "certificate": key.cert.pem()});
    let trusted = client.post("/1.0/certificates", certificate).await;
    assert_eq!(trusted.code, 201, "{}", trusted.json());
    vec![
        (format!("/1.0/images/{fingerprint}"), "properties"),
        ("/1.0/images/aliases/debian".to_owned(), "description"),
        (trusted.header("location").to_owned(), "description"),
        ("/1.0/cluster/members/node1".to_owned(), "description"),
        ("/1.0/cluster/groups/gpu".to_owned(), "description"),
    ]
}

#[tokio::test]
async fn a_change_made_by_the_leader_is_visible_here_at_once() {
    let world = World::with_late_member(2, LATE).await;
    let objects = objects(&world).await;
    world.nodes[1].cluster.linearizable().await.unwrap();
    let late = &world.nodes[1].client;
    for (path, field) in &objects {
        let wanted = if *field == "properties" { json!({"os": "changed"}) } else { json!("changed") };
        let changed = late.patch(path, json!({*field: wanted})).await;
        changed.ok();
        assert_eq!(changed.header("x-basalt-applied"), "", "clients do not see it");
        assert_eq!(late.get(path).await.ok()[*field], wanted, "{path}");
    }
    late.patch("/1.0", json!({"config": {"core.dns_address": "192.0.2.2"}})).await.ok();
    assert_eq!(late.get("/1.0").await.ok()["config"]["core.dns_address"], "192.0.2.2");
}

#[tokio::test]
async fn the_result_of_an_operation_of_another_member_is_visible_here_at_its_end() {
    let world = World::with_late_member(2, LATE).await;
    let late = &world.nodes[1].client;
    let create = async |name: &str| {
        let body = json!({"name": name, "source": {"type": "none"}});
        world.client().post("/1.0/instances", body).await
    };
    late.done(create("waited").await).await;
    assert_eq!(late.get("/1.0/instances").await.ok(), json!(["/1.0/instances/waited"]));

    let url = create("polled").await.json()["operation"].as_str().unwrap().to_owned();
    while late.get(&url).await.ok()["status"] != "Success" {}
    assert_eq!(late.get("/1.0/instances").await.ok(), json!(["/1.0/instances/polled", "/1.0/instances/waited"]));
}

#[tokio::test]
async fn who_hears_of_the_end_of_an_operation_finds_its_result_here() {
    let world = World::with_late_member(2, LATE).await;
    let late = &world.nodes[1].client;
    let mut listener = late.websocket("/1.0/events?type=operation").await.unwrap();
    let body = json!({"name": "c1", "source": {"type": "none"}});
    let id = world.client().post("/1.0/instances", body).await.json()["metadata"]["id"].clone();
    let ended = |event: &Value| event["metadata"]["id"] == id && event["metadata"]["status_code"] == 200;
    while !ended(&event(&mut listener).await) {}
    assert_eq!(late.get("/1.0/instances").await.ok(), json!(["/1.0/instances/c1"]));
}

#[tokio::test]
async fn an_owner_does_not_respond_from_an_older_state_than_the_client_has_seen() {
    let world = World::with_late_member(2, LATE).await;
    let client = world.client();
    let path = "/1.0/instances/c1/state";
    world.create_on("c1", false, "?target=node2").await;
    for (action, status) in [("start", "Running"), ("stop", "Stopped")] {
        world.nodes[1].cluster.linearizable().await.unwrap();
        client.done(client.put(path, json!({"action": action})).await).await;
        assert_eq!(client.get(path).await.ok()["status"], status);
    }
}
