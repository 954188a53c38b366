//! Copies of instances and storage volumes between two clusters, in all the ways that the stock clients know.

use basalt_types::operation::Operation;
use futures_util::stream::{SplitSink, SplitStream};
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use crate::client::{Answer, Client, Socket};
use crate::world::World;

const INSTANCES: &str = "/1.0/instances";
const VOLUMES: &str = "/1.0/storage-pools/default/volumes/custom";

/// Describes an operation that waits for websockets to another server.
fn waiting(world: &World, answer: &Answer) -> Value {
    assert_eq!(answer.code.as_u16(), 202, "{answer:?}");
    let begun = answer.json();
    let url = begun["operation"].as_str().unwrap();
    let secrets = &begun["metadata"]["metadata"];
    assert_eq!(begun["metadata"]["class"], "websocket");
    json!({
        "operation": format!("{},{url}", world.nodes[0].socket.display()),
        "secrets": {"control": secrets["control"], "fs": secrets["fs"]},
    })
}

/// Connects two operations, as a client does whose servers cannot reach each other.
async fn relay(worlds: [&World; 2], operations: [&Value; 2]) {
    for name in ["control", "fs"] {
        let mut sockets = Vec::new();
        for (world, operation) in worlds.into_iter().zip(operations) {
            let (_, url) = operation["operation"].as_str().unwrap().split_once(',').unwrap();
            let secret = operation["secrets"][name].as_str().unwrap();
            let path = format!("{url}/websocket?secret={secret}");
            sockets.push(world.client().websocket(&path).await.unwrap().split());
        }
        let (to_second, from_second) = sockets.pop().unwrap();
        let (to_first, from_first) = sockets.pop().unwrap();
        tokio::spawn(pass(from_first, to_second));
        tokio::spawn(pass(from_second, to_first));
    }
}

/// Passes on each message at once: the last one counts, even if its sender hangs up right after it.
async fn pass(mut from: SplitStream<Socket>, mut to: SplitSink<Socket, Message>) {
    while let Some(Ok(message)) = from.next().await {
        if to.send(message).await.is_err() {
            return;
        }
    }
    // The receiver may have hung up, too.
    let _ = to.close().await;
}

/// Copies `url` of the first cluster to `collection` of the second. Returns how both operations have ended.
async fn copy(
    mode: &str,
    worlds: [&World; 2],
    (url, mut send): (&str, Value),
    (collection, mut post): (&str, Value),
) -> [Operation; 2] {
    let [from, to] = worlds.map(World::client);
    send["migration"] = json!(true);
    let (sent, received) = if mode == "pull" {
        let sent = from.post(url, send).await;
        let source = waiting(worlds[0], &sent);
        post["source"]["operation"] = source["operation"].clone();
        post["source"]["secrets"] = source["secrets"].clone();
        post["source"]["mode"] = json!("pull");
        (sent, to.post(collection, post).await)
    } else {
        post["source"]["mode"] = json!("push");
        let received = to.post(collection, post).await;
        let target = waiting(worlds[1], &received);
        if mode == "push" {
            send["target"] = target;
            (from.post(url, send).await, received)
        } else {
            let sent = from.post(url, send).await;
            relay(worlds, [&waiting(worlds[0], &sent), &target]).await;
            (sent, received)
        }
    };
    [from.wait(&sent).await, to.wait(&received).await]
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|one| one["name"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn instances_are_copied_and_refreshed_in_every_mode() {
    let near = World::of(2).await;
    let far = World::of(1).await;
    let source = near.client();
    let target = far.client();
    // The client talks to another member than the one that has it.
    near.create_on("c1", true, "?target=node2").await;
    source.done(source.post("/1.0/instances/c1/snapshots", json!({"name": "s0"})).await).await;
    for (number, mode) in ["pull", "push", "relay"].into_iter().enumerate() {
        let url = format!("{INSTANCES}/{mode}");
        let post = json!({"name": mode, "type": "container", "config": {"user.a": "b", "colour": "red"},
            "profiles": ["default", "lost"], "source": {"type": "migration", "refresh": true}});
        let sent = (format!("{INSTANCES}/c1"), json!({"name": "c1"}));
        let wanted = (INSTANCES, post);
        for run in 0..2 {
            let mut wanted = wanted.clone();
            let root = json!({"type": "disk", "path": "/", "pool": "default", "size": format!("{}GiB", run + 1)});
            (wanted.1["config"]["user.run"], wanted.1["devices"]) = (json!(run.to_string()), json!({"root": root}));
            let ended = copy(mode, [&near, &far], (&sent.0, sent.1.clone()), wanted).await;
            assert!(ended.iter().all(Operation::succeeded), "{mode}: {ended:?}");
            assert_eq!(ended[0].metadata.as_ref().unwrap()["fs_progress"], "rootfs: all of it");
            let copied = target.get(&url).await.ok();
            assert_eq!((&copied["status"], &copied["profiles"]), (&json!("Stopped"), &json!(["default"])));
            assert_eq!((&copied["config"]["user.a"], &copied["config"]["colour"]), (&json!("b"), &Value::Null));
            assert_eq!((&copied["config"]["user.run"], &copied["devices"]["root"]), (&json!(run.to_string()), &root));
            let snapshots = target.get(&format!("{url}/snapshots?recursion=1")).await.ok();
            let theirs = source.get("/1.0/instances/c1/snapshots?recursion=1").await.ok();
            assert_eq!(names(&snapshots), names(&theirs));
            let second = |list: &Value| list[0]["created_at"].as_str().unwrap()[..19].to_owned();
            assert_eq!(second(&snapshots), second(&theirs));
            if run == 0 {
                let name = format!("later{number}");
                source.done(source.post("/1.0/instances/c1/snapshots", json!({"name": name})).await).await;
            }
        }
    }
    // One of its snapshots, as an instance.
    let post = json!({"name": "then", "source": {"type": "migration"}});
    let url = "/1.0/instances/c1/snapshots/s0";
    let ended = copy("pull", [&near, &far], (url, json!({"name": "c1/s0"})), (INSTANCES, post)).await;
    assert!(ended.iter().all(Operation::succeeded), "{ended:?}");
    assert_eq!(target.get("/1.0/instances/then/snapshots").await.ok(), json!([]));
}

#[tokio::test]
async fn a_copy_does_not_share_a_disk_silently() {
    let near = World::of(1).await;
    let far = World::of(1).await;
    let target = far.client();
    let url = "/1.0/instances/c1";
    let devices = |source: &str| json!({"data": {"type": "disk", "source": source, "path": "/data"}});
    near.create("c1", false).await;
    far.create("db", false).await;
    target.patch("/1.0/instances/db", json!({"devices": devices("/srv/data")})).await.ok();
    let post = json!({"name": "c1", "devices": devices("/srv/data"), "source": {"type": "migration", "refresh": true}});
    for expected in
        ["left out: device data: the original instance writes to host path /srv/data", "c1 keeps its own device data"]
    {
        let [_, received] = copy("push", [&near, &far], (url, json!({"name": "c1"})), (INSTANCES, post.clone())).await;
        assert!(received.succeeded() && json!(received.metadata).to_string().contains(expected), "{received:?}");
        target.patch(url, json!({"devices": devices("/srv/own")})).await.ok();
    }
}

#[tokio::test]
async fn a_move_brings_everything_or_is_refused() {
    let near = World::of(1).await;
    let far = World::of(1).await;
    near.create("c1", false).await;
    let url = "/1.0/instances/c1";
    let uuid = near.client().get(url).await.ok()["config"]["volatile.uuid"].clone();
    let post =
        json!({"name": "c1", "config": {"volatile.uuid": uuid}, "source": {"type": "migration", "mode": "push"}});
    for (field, key, value) in [("config", "colour", json!("red")), ("devices", "ib0", json!({"type": "infiniband"}))] {
        let mut post = post.clone();
        post[field][key] = value;
        let refused = far.client().post(INSTANCES, post).await.error(400);
        assert!(refused.contains(key) && refused.contains("nothing was changed"), "{refused}");
    }
    let snapshots = format!("{url}/snapshots");
    near.client().done(near.client().post(&snapshots, json!({"name": "incus"})).await).await;
    let relocate = async || copy("push", [&near, &far], (url, json!({"name": "c1"})), (INSTANCES, post.clone())).await;
    let [sent, received] = relocate().await;
    assert!(!sent.succeeded() && received.err.contains("hard links"), "{sent:?} {received:?}");
    far.client().get(url).await.error(404);

    near.client().done(near.client().delete(&format!("{snapshots}/incus")).await).await;
    assert!(relocate().await.iter().all(Operation::succeeded));
    assert_eq!(far.client().get(url).await.ok()["config"]["volatile.uuid"], uuid);
}

#[tokio::test]
async fn volumes_are_copied_and_refreshed_in_every_mode() {
    let near = World::of(2).await;
    let far = World::of(1).await;
    let source = near.client();
    let target = far.client();
    for (name, kind) in [("data", "filesystem"), ("disk", "block")] {
        let url = format!("{VOLUMES}/{name}");
        let wanted = json!({"name": name, "content_type": kind, "config": {"size": "1GiB"}});
        source.post(&format!("{VOLUMES}?target=node2"), wanted).await.ok();
        let snapshots = format!("{url}/snapshots");
        source.done(source.post(&snapshots, json!({"name": "s0", "description": "first"})).await).await;
        for mode in ["pull", "push", "relay"] {
            let copy_of = format!("{name}-{mode}");
            let post = json!({"name": copy_of, "content_type": kind, "config": {"size": "1GiB"},
                "source": {"type": "migration", "refresh": true}});
            for _ in 0..2 {
                let sent = (url.as_str(), json!({"name": name, "pool": "default"}));
                let ended = copy(mode, [&near, &far], sent, (VOLUMES, post.clone())).await;
                assert!(ended.iter().all(Operation::succeeded), "{mode}: {ended:?}");
                let copied = target.get(&format!("{VOLUMES}/{copy_of}")).await.ok();
                assert_eq!((&copied["content_type"], &copied["config"]["size"]), (&json!(kind), &json!("1GiB")));
                let held = target.get(&format!("{VOLUMES}/{copy_of}/snapshots?recursion=1")).await.ok();
                let theirs = source.get(&format!("{snapshots}?recursion=1")).await.ok();
                assert_eq!(held.as_array().unwrap().len(), theirs.as_array().unwrap().len());
                assert_eq!(held[0]["description"], "first");
                source.done(source.post(&snapshots, json!({"name": ""})).await).await;
            }
        }
    }
}

#[tokio::test]
async fn what_cannot_be_copied_is_refused_on_both_sides() {
    let near = World::of(1).await;
    let far = World::of(1).await;
    let source = near.client();
    let target = far.client();
    near.create("c1", true).await;
    far.create("taken", false).await;
    let refused = source.post("/1.0/instances/c1", json!({"migration": true, "live": true})).await.error(400);
    assert!(refused.contains("--stateless"), "{refused}");
    for (target, field) in [
        (json!({"operation": "x"}), "target.secrets"),
        (json!({"operation": "x", "secrets": {"control": "y"}}), "target.secrets"),
        (json!({"operation": "http://x", "secrets": {"control": "y", "fs": "z"}}), "https"),
    ] {
        for url in ["/1.0/instances/c1", "/1.0/instances/c1/snapshots/none"] {
            let answer = source.post(url, json!({"migration": true, "target": target})).await;
            if url.ends_with("none") {
                drop(answer.error(404))
            } else {
                assert!(answer.error(400).contains(field), "{target}")
            }
        }
    }
    let taken = |mode: &str| json!({"name": "taken", "source": {"type": "migration", "mode": mode}});
    target.post(INSTANCES, taken("push")).await.error(409);
    target.post(INSTANCES, taken("sideways")).await.error(400);
    target.post(VOLUMES, json!({"name": "a/b", "source": {"type": "migration", "mode": "push"}})).await.error(400);

    // The project has no capacity left. The other server receives the reason.
    target.patch("/1.0/projects/default", json!({"config": {"limits.instances": "1"}})).await.ok();
    let post = |mode: &str| json!({"name": "more", "source": {"type": "migration", "mode": mode}});
    target.post(INSTANCES, post("push")).await.error(400);
    let sent = source.post("/1.0/instances/c1", json!({"migration": true})).await;
    let mut wanted = post("pull");
    let other = waiting(&near, &sent);
    wanted["source"]["operation"] = other["operation"].clone();
    wanted["source"]["secrets"] = other["secrets"].clone();
    target.post(INSTANCES, wanted).await.error(400);
    let why = source.fails(sent).await;
    assert!(why.contains("limits.instances"), "{why}");
    assert_eq!(target.get(INSTANCES).await.ok(), json!(["/1.0/instances/taken"]));
}

#[tokio::test]
async fn another_server_brings_no_snapshots_that_the_project_blocks() {
    let near = World::of(1).await;
    let far = World::of(1).await;
    let config = json!({"restricted": "true", "features.profiles": "false"});
    far.client().post("/1.0/projects", json!({"name": "lab", "config": config})).await.ok();
    near.create("a", false).await;
    let source = near.client();
    source.post(VOLUMES, json!({"name": "a"})).await.ok();
    for all in [INSTANCES, VOLUMES] {
        let from = format!("{all}/a");
        let to = format!("{all}?project=lab");
        source.done(source.post(&format!("{from}/snapshots"), json!({"name": "s0"})).await).await;
        let post = json!({"name": "a", "source": {"type": "migration"}});
        let [_, received] = copy("push", [&near, &far], (&from, json!({"name": "a"})), (&to, post)).await;
        assert!(received.err.contains("restricted.snapshots"), "{received:?}");
    }
}

/// The stock clients end a move with this deletion. It goes to a member that has taken no part in the copy here.
#[tokio::test]
async fn the_deletion_after_an_incomplete_copy_is_refused_once() {
    let near = World::of(3).await;
    let far = World::of(1).await;
    let source = near.client();
    let bystander = Client::new(&near.nodes[2].socket);
    for (name, snapshot) in [("whole", "s0"), ("partial", "linked")] {
        near.create_on(name, false, "?target=node2").await;
        source.post(&format!("{VOLUMES}?target=node2"), json!({"name": name})).await.ok();
        for collection in [INSTANCES, VOLUMES] {
            let url = format!("{collection}/{name}");
            source.done(source.post(&format!("{url}/snapshots"), json!({"name": snapshot})).await).await;
            let post = json!({"name": name, "source": {"type": "migration"}});
            let [sent, _] = copy("pull", [&near, &far], (&url, json!({"name": name})), (collection, post)).await;
            assert!(sent.succeeded(), "{sent:?}");
            if name == "partial" {
                assert_eq!(sent.metadata.unwrap()["warning"], "the copy lacks hard links");
                let refused = bystander.delete(&url).await.error(400);
                assert!(refused.contains("lacks hard links") && refused.contains("again"), "{refused}");
                source.get(&url).await.ok();
            }
            let deleted = source.delete(&url).await;
            if collection == INSTANCES {
                source.done(deleted).await;
            }
            source.get(&url).await.error(404);
        }
    }
}
