//! Streams of restricted clients: who may attach to them, what they show, and when they end.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use http::Method;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio_tungstenite::tungstenite::Message;

use crate::access::{Remote, SecureSocket, listen, tenant};
use crate::world::World;

/// Returns the next text message; `None` once the socket is closed.
pub(crate) async fn next(socket: &mut SecureSocket) -> Option<String> {
    loop {
        match tokio::time::timeout(Duration::from_secs(10), socket.next()).await.expect("a message or the end") {
            Some(Ok(Message::Text(text))) => return Some(text.to_string()),
            Some(Ok(Message::Close(_)) | Err(_)) | None => return None,
            Some(Ok(_)) => {}
        }
    }
}

/// Starts a program and returns its operation and the paths of its sockets.
pub(crate) async fn exec(client: &Remote, command: &[&str]) -> (String, Value, Vec<String>) {
    let body = json!({"command": command, "environment": {"PASSWORD": "hunter2"}, "wait-for-websocket": true});
    let answer = client.post("/1.0/instances/c1/exec", body).await;
    assert_eq!(answer.code, 202, "{}", answer.json());
    let operation = answer.json()["operation"].as_str().unwrap().to_owned();
    let metadata = answer.json()["metadata"]["metadata"].clone();
    let path = |fd: &str| format!("{operation}/websocket?secret={}", metadata["fds"][fd].as_str().unwrap());
    let paths = ["0", "1", "2"].map(path).to_vec();
    (operation, metadata, paths)
}

#[tokio::test]
async fn secrets_are_for_the_client_that_asked() {
    let world = World::of(1).await;
    world.create("c1", true).await;
    let address = listen(&world, 0).await;
    let ann = tenant(&world, address, "default").await;
    let bob = tenant(&world, address, "default").await;
    let mut heard = bob.websocket("/1.0/events?type=operation").await.unwrap();
    let (operation, metadata, paths) = exec(&ann, &["cat"]).await;
    assert_eq!((&metadata["environment"]["PASSWORD"], &metadata["command"]), (&json!("hunter2"), &json!(["cat"])));
    let event = next(&mut heard).await.unwrap();
    let listed = bob.get("/1.0/operations?recursion=1").await.ok().to_string();
    for seen in [event, listed, bob.get(&operation).await.ok().to_string()] {
        assert!(seen.contains("Executing command"), "{seen}");
        for private in ["hunter2", "fds", "\"command\""] {
            assert!(!seen.contains(private), "{private} in {seen}");
        }
    }
    for path in &paths {
        assert!(bob.websocket(path).await.unwrap_err().contains("403"));
    }
    let mut stdin = ann.websocket(&paths[0]).await.unwrap();
    // Some client libraries open websockets without their certificate.
    let mut stdout = Remote::new(address, false).websocket(&paths[1]).await.unwrap();
    let _stderr = ann.websocket(&paths[2]).await.unwrap();
    stdin.send(Message::Text("".into())).await.unwrap();
    assert_eq!(next(&mut stdout).await.as_deref(), Some(""));
    let ended = ann.get(&format!("{operation}/wait?timeout=10")).await.ok();
    assert_eq!(ended["metadata"], json!({"interactive": false, "return": 0}));
}

#[tokio::test]
async fn streams_end_with_the_trust() {
    let world = World::of(1).await;
    world.create("c1", true).await;
    let address = listen(&world, 0).await;
    for (method, change) in [(Method::DELETE, json!(null)), (Method::PATCH, json!({"projects": []}))] {
        let ann = tenant(&world, address, "default").await;
        let bob = tenant(&world, address, "default").await;
        let mut withdrawn = ann.websocket("/1.0/events").await.unwrap();
        let mut kept = bob.websocket("/1.0/events?type=lifecycle").await.unwrap();
        let (operation, _, paths) = exec(&ann, &["sleep", "60"]).await;
        let mut sockets = Vec::new();
        for path in &paths {
            sockets.push(ann.websocket(path).await.unwrap());
        }
        let mut files = ann.sftp("c1").await;
        let certificate = format!("/1.0/certificates/{}", ann.fingerprint());
        let request = world.client().request(method, &certificate);
        world.client().send(request.body(axum::body::Body::from(change.to_string())).unwrap()).await.ok();
        while next(&mut withdrawn).await.is_some() {}
        for socket in &mut sockets {
            assert_eq!(next(socket).await, None);
        }
        let read = tokio::time::timeout(Duration::from_secs(10), files.read(&mut [0])).await;
        assert!(!matches!(read.expect("the session ends"), Ok(1..)));
        let ended = world.client().get(&format!("{operation}/wait?timeout=10")).await.ok();
        assert_eq!(ended["metadata"]["return"], 129);
        let happened = next(&mut kept).await.unwrap();
        assert!(happened.contains("instance-exec"), "{happened}");
    }
}

#[tokio::test]
async fn an_isolated_member_lets_only_its_unix_socket_into_guests() {
    let world = World::of(1).await;
    world.create("c1", true).await;
    let remote = tenant(&world, listen(&world, 0).await, "default").await;
    world.shared.stale.store(true, Ordering::SeqCst);
    // During an election, nothing changes.
    let (_, _, paths) = exec(&remote, &["sleep", "60"]).await;
    let mut sockets = Vec::new();
    for path in &paths {
        sockets.push(remote.websocket(path).await.unwrap());
    }
    world.shared.silence.store(30, Ordering::SeqCst);
    let command = json!({"command": ["true"]});
    let refused = remote.post("/1.0/instances/c1/exec", command.clone()).await.error(503);
    assert!(refused.contains("Unix socket"), "{refused}");
    for socket in &mut sockets {
        assert_eq!(next(socket).await, None);
    }
    remote.get("/1.0/instances").await.ok();
    assert_eq!(world.client().post("/1.0/instances/c1/exec", command).await.code, 202);
}

#[tokio::test]
async fn events_are_of_the_own_projects() {
    let world = World::of(1).await;
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "p1"})).await.ok();
    let tenant = tenant(&world, listen(&world, 0).await, "p1").await;
    let mut heard = tenant.websocket("/1.0/events?type=lifecycle&project=p1").await.unwrap();
    client.post("/1.0/projects", json!({"name": "p2"})).await.ok();
    client.post("/1.0/profiles?project=p2", json!({"name": "theirs"})).await.ok();
    client.patch("/1.0", json!({"config": {"user.x": "y"}})).await.ok();
    client.patch("/1.0/storage-pools/default", json!({"description": "d"})).await.ok();
    // The project uses the networks of the default project.
    client.patch("/1.0/networks/basaltbr0", json!({"description": "d"})).await.ok();
    client.post("/1.0/profiles?project=p1", json!({"name": "own"})).await.ok();
    let mut actions = Vec::new();
    while actions.last().is_none_or(|action| action != "profile-created") {
        let event: Value = serde_json::from_str(&next(&mut heard).await.unwrap()).unwrap();
        actions.push(event["metadata"]["action"].as_str().unwrap().to_owned());
    }
    assert_eq!(actions, ["network-updated", "profile-created"]);
}
