//! Images that a cluster copies from itself, as clients ask for it to get one into another project.

use basalt_port::secret::sha256;
use serde_json::{Value, json};

use crate::client::{Answer, Client};
use crate::own_images::{image, world};

/// Copies an image of the default project to `project`, as if from another server.
async fn copy(client: &Client, project: &str, bytes: &[u8], more: Value) -> Answer {
    let certificate = client.get("/1.0").await.ok()["environment"]["certificate"].clone();
    let mut source = json!({"type": "image", "mode": "pull", "server": "https://127.0.0.1:8443", "protocol": "incus",
        "certificate": certificate, "fingerprint": sha256(bytes).as_str()});
    source.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let body = json!({"source": source, "aliases": [{"name": "copied"}]});
    client.post(&format!("/1.0/images?project={project}"), body).await
}

#[tokio::test]
async fn an_image_comes_into_another_project_without_a_connection() {
    let world = world().await;
    let client = world.client();
    let path = image(client, "default", b"one", "").await;
    client.patch(&path, json!({"properties": {"os": "Mine"}})).await.ok();
    let answer = client.post(&format!("{path}/secret"), json!({})).await;
    let secret = json!({"secret": answer.json()["metadata"]["metadata"]["secret"]});
    client.done(copy(client, "own", b"one", secret.clone()).await).await;
    let copied = client.get(&format!("{path}?project=own")).await.ok();
    assert_eq!((&copied["properties"]["os"], &copied["filename"]), (&json!("Mine"), &json!("tiny.tar")));
    assert_eq!(copied["aliases"][0]["name"], "copied");
    assert_eq!(client.wait(&answer).await.status, "Success", "the secret is used up");

    // The in-memory image server has no images, so whatever is looked for there is not found.
    for (why, more) in [("used before", secret), ("none", json!({})), ("wrong", json!({"secret": "0".repeat(96)}))] {
        let refused = client.fails(copy(client, "other", b"one", more).await).await;
        assert!(refused.contains("not found"), "{why}: {refused}");
    }
    client.patch(&path, json!({"public": true})).await.ok();
    let elsewhere = copy(client, "other", b"one", json!({"certificate": ""})).await;
    assert!(client.fails(elsewhere).await.contains("not found"), "another server");
    client.done(copy(client, "other", b"one", json!({})).await).await;
    assert_eq!(client.get(&format!("{path}?project=other")).await.ok()["public"], false);
    assert_eq!(world.remotes.pulls.lock().len(), 0);
}
