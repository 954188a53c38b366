//! What guests ask their host about themselves.

use std::sync::Arc;

use http::Method;
use serde_json::{Value, json};
use tokio::net::UnixListener;
use tokio::sync::Semaphore;

use crate::client::Client;
use crate::members::event;
use crate::world::{World, eventually};

const A: &str = "/1.0/instances/a";

/// Serves the guest API of an instance on a dedicated socket, as its owner does.
fn serve(world: &World, name: &str, places: usize) -> Client {
    let id = world.state().instances.values().find(|i| i.name.as_str() == name).unwrap().id;
    let socket = world.directory.path().join(format!("{name}.guest"));
    let listener = UnixListener::bind(&socket).unwrap();
    let api = world.nodes[0].api.clone();
    let places = Arc::new(Semaphore::new(places));
    tokio::spawn(async move {
        while let Ok(place) = places.clone().acquire_owned().await {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::spawn(basalt_api::guest::serve(api.clone(), id, place, stream));
        }
    });
    Client::new(&socket)
}

async fn text(guest: &Client, path: &str) -> String {
    let answer = guest.get(path).await;
    String::from_utf8(answer.bytes.to_vec()).unwrap()
}

async fn code(guest: &Client, path: &str) -> u16 {
    guest.get(path).await.code.as_u16()
}

#[tokio::test]
async fn a_container_reads_only_what_is_meant_for_it() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", true).await;
    let set = json!({"user.a b": "1", "user.meta-data": "more: 1", "limits.cpu": "1"});
    client.patch(A, json!({"config": set})).await.ok();
    let guest = serve(&world, "a", 4);

    assert_eq!(guest.get("/").await.json(), json!(["/1.0"]));
    let about = guest.get("/1.0").await.json();
    assert_eq!((&about["instance_type"], &about["state"]), (&json!("container"), &json!("Started")));
    let keys = guest.get("/1.0/config").await.json();
    assert_eq!(keys, json!(["/1.0/config/user.a b", "/1.0/config/user.meta-data"]));
    assert_eq!(text(&guest, "/1.0/config/user.a%20b").await, "1");
    assert_eq!(code(&guest, "/1.0/config/user.b").await, 404);
    assert_eq!(code(&guest, "/1.0/config/limits.cpu").await, 403);
    assert_eq!(code(&guest, "/1.0/images/x/export").await, 403);
    assert_eq!(code(&guest, "/1.0/instances").await, 404);
    let metadata = text(&guest, "/1.0/meta-data").await;
    assert!(metadata.ends_with("\nlocal-hostname: a\nmore: 1"), "{metadata}");
    let devices = guest.get("/1.0/devices").await.json();
    let mac = &client.get(A).await.ok()["config"]["volatile.eth0.hwaddr"];
    assert_eq!((&devices["eth0"]["type"], &devices["eth0"]["hwaddr"]), (&json!("nic"), mac));

    client.patch(A, json!({"config": {"security.guestapi": "false"}})).await.ok();
    assert_eq!((code(&guest, "/1.0/config").await, code(&guest, "/1.0").await), (403, 200));
}

#[tokio::test]
async fn a_guest_reports_that_it_is_ready() {
    let world = World::of(1).await;
    world.create("a", true).await;
    let guest = serve(&world, "a", 4);
    let mut listener = world.client().websocket("/1.0/events?type=lifecycle").await.unwrap();
    for _ in 0..2 {
        assert!(guest.patch("/1.0", json!({"state": "Ready"})).await.code.is_success());
        assert_eq!(guest.get("/1.0").await.json()["state"], "Ready");
    }
    // LXD refuses an instance with a key that it does not know.
    assert!(world.client().get(A).await.ok()["config"]["volatile.last_state.ready"].is_null());
    world.client().patch(A, json!({"description": "x"})).await.ok();
    let mut actions = Vec::<Value>::new();
    while actions.last().is_none_or(|action| action != "instance-updated") {
        actions.push(event(&mut listener).await["metadata"]["action"].clone());
    }
    assert_eq!(actions, ["instance-ready", "instance-updated"], "once");
    assert_eq!(guest.patch("/1.0", json!({"state": "x"})).await.code, 400);
    let large = json!({"state": "x".repeat(5000)});
    assert_eq!(guest.call(Method::PATCH, "/1.0", large).await.code, 413);
}

#[tokio::test]
async fn a_guest_hears_of_changes_while_it_has_a_place() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", true).await;
    let guest = serve(&world, "a", 2);
    let mut listener = guest.websocket("/1.0/events?type=config").await.unwrap();
    client.patch(A, json!({"config": {"user.a": "1", "limits.cpu": "1"}})).await.ok();
    let heard = event(&mut listener).await;
    assert_eq!(heard["type"], "config");
    assert_eq!(heard["metadata"], json!({"key": "user.a", "old_value": "", "value": "1"}));

    let second = guest.websocket("/1.0/events").await.unwrap();
    let third = async || {
        let asked = tokio::time::timeout(std::time::Duration::from_millis(100), guest.get("/1.0")).await;
        asked.is_ok()
    };
    assert!(!third().await, "a websocket keeps its place");
    drop(second);
    eventually("the place is free again", third).await;
    assert_eq!(code(&guest, "/1.0/events?type=x").await, 400);
}
