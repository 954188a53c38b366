//! Volatile keys in changes of an instance, as the clients send them.

use basalt_model::command::InstanceCommand;
use basalt_model::{Command, Epoch};
use http::Method;
use serde_json::{Value, json};

use crate::client::{Answer, Client};
use crate::world::World;

const A: &str = "/1.0/instances/a";
const B: &str = "/1.0/instances/b";
const MAC: &str = "volatile.eth0.hwaddr";
const UUID: &str = "volatile.uuid";
const IDS: &str = "volatile.idmap.base";

/// Sends `body` in a `PUT` with the ETag of `read`, as the stock clients do after they have read the instance.
pub(crate) async fn put_back(client: &Client, read: &Answer, path: &str, body: &Value) -> Answer {
    let request = client.request(Method::PUT, path).header("if-match", read.header("etag"));
    client.send(request.body(body.to_string().into()).unwrap()).await
}

async fn config(client: &Client, path: &str) -> Value {
    client.get(path).await.ok()["config"].clone()
}

/// Sets or removes a key of an instance as its owner does.
async fn set<'a>(world: &World, name: &str, key: &str, value: impl Into<Option<&'a str>>) {
    let id = world.state().instances.values().find(|i| i.name.as_str() == name).unwrap().id;
    let set = [(key.to_owned(), value.into().map(str::to_owned))].into();
    world.propose(Command::Instance(InstanceCommand::SetVolatile { id, epoch: Epoch(1), changes: set })).await;
}

fn with(read: &Answer, key: &str, value: &str) -> Value {
    let mut changed = read.ok();
    changed["config"][key] = json!(value);
    changed
}

#[tokio::test]
async fn a_client_cannot_change_them() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    let read = client.get(A).await;
    let other = "2d8bbd10-6b1f-4b6a-a1b5-1d5b8c9c2f10";
    for (key, value) in [(UUID, other), (UUID, ""), ("volatile.idmap.base", "5"), ("volatile.made.up", "x")] {
        let why = put_back(client, &read, A, &with(&read, key, value)).await.error(400);
        assert!(why.starts_with(&format!("config.{key}: ")), "{why}");
        let why = client.patch(A, json!({"config": {key: value}})).await.error(400);
        assert!(why.starts_with(&format!("config.{key}: ")), "{why}");
    }
    // Whether it runs is shown with them, and changes by itself.
    client.done(put_back(client, &read, A, &with(&read, "volatile.last_state.power", "RUNNING")).await).await;
    assert_eq!(config(client, A).await, read.ok()["config"]);
    // A file may be older than the instance.
    let ended = client.done(client.put(A, with(&read, UUID, other)).await).await;
    let warning = ended.metadata.unwrap()["warning"].as_str().unwrap().to_owned();
    assert!(warning.ends_with(": volatile.uuid"), "{warning}");
    client.patch(A, json!({"config": with(&read, UUID, other)["config"]})).await.ok();
    assert_eq!(config(client, A).await, read.ok()["config"]);
}

#[tokio::test]
async fn templates_can_be_asked_for_until_the_next_start() {
    const KEY: &str = "volatile.apply_template";
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    let read = client.get(A).await;
    assert!(put_back(client, &read, A, &with(&read, KEY, "start")).await.error(400).contains(KEY));
    for event in ["create", "copy", "rename"] {
        let read = client.get(A).await;
        client.done(put_back(client, &read, A, &with(&read, KEY, event)).await).await;
        assert_eq!(config(client, A).await[KEY], event);
    }
    // Whoever has read it before the start does not ask again.
    let read = client.get(A).await;
    set(&world, "a", KEY, None).await;
    client.done(put_back(client, &read, A, &with(&read, "user.a", "b")).await).await;
    let now = config(client, A).await;
    assert_eq!((&now["user.a"], &now[KEY]), (&json!("b"), &Value::Null));
    // It can be taken back: `unset` of the stock clients leaves it out.
    client.patch(A, json!({"config": {KEY: "copy"}})).await.ok();
    client.done(client.put(A, json!({"config": {}})).await).await;
    assert_eq!(config(client, A).await[KEY], "copy", "a file may have no volatile keys");
    let read = client.get(A).await;
    let mut without = read.ok();
    without["config"].as_object_mut().unwrap().remove(KEY).unwrap();
    client.done(put_back(client, &read, A, &without).await).await;
    assert!(config(client, A).await[KEY].is_null());
    client.patch(A, json!({"config": {KEY: "copy"}})).await.ok();
    client.patch(A, json!({"config": {KEY: ""}})).await.ok();
    assert!(config(client, A).await[KEY].is_null());
}

#[tokio::test]
async fn an_edit_may_send_back_what_has_changed_meanwhile() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    set(&world, "a", IDS, "1000000").await;
    let read = client.get(A).await;
    set(&world, "a", IDS, "2000000").await;
    client.done(put_back(client, &read, A, &with(&read, "user.a", "b")).await).await;
    let now = config(client, A).await;
    assert_eq!((&now["user.a"], &now[IDS]), (&json!("b"), &json!("2000000")));
}

#[tokio::test]
async fn a_member_that_is_behind_brings_no_old_values_back() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    set(&world, "a", IDS, "1000000").await;
    let older = world.state();
    set(&world, "a", IDS, "2000000").await;
    *world.shared.behind.lock() = Some(older);
    client.patch(A, json!({"config": {"user.a": "b"}})).await.ok();
    *world.shared.behind.lock() = None;
    let now = config(client, A).await;
    assert_eq!((&now["user.a"], &now[IDS]), (&json!("b"), &json!("2000000")));
}

/// Earlier releases gave a copy the number of its source when a copied snapshot was restored.
#[tokio::test]
async fn a_copy_with_the_number_of_its_source_can_be_refreshed() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    world.create("b", false).await;
    set(&world, "a", IDS, "1000000").await;
    set(&world, "b", IDS, "2000000").await;
    let a = client.get(A).await;
    set(&world, "b", UUID, a.ok()["config"][UUID].as_str().unwrap()).await;
    let b = client.get(B).await;
    client.done(put_back(client, &b, B, &a.ok()).await).await;
    assert_eq!(config(client, B).await, b.ok()["config"]);
}

/// After `copy --refresh` from another server, the stock clients send all that it has drawn for the source.
#[tokio::test]
async fn a_copy_from_another_server_can_be_refreshed() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    let read = client.get(A).await;
    let mut theirs = read.ok();
    let id = "2d8bbd10-6b1f-4b6a-a1b5-1d5b8c9c2f10";
    let drawn = [(UUID, id), ("volatile.cloud-init.instance-id", id), (MAC, "00:16:3e:00:00:07"), (IDS, "0")];
    for (key, value) in drawn.into_iter().chain([("volatile.idmap.next", "[]"), ("user.a", "b")]) {
        theirs["config"][key] = json!(value);
    }
    client.done(put_back(client, &read, A, &theirs).await).await;
    let mut expected = read.ok()["config"].clone();
    expected["user.a"] = json!("b");
    assert_eq!(config(client, A).await, expected);
}

#[tokio::test]
async fn hardware_addresses_are_not_taken_from_other_instances() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    world.create("b", false).await;
    let a = client.get(A).await;
    let b = client.get(B).await;
    // As the stock clients do after `copy --refresh`: the configuration of the source, the ETag of the copy.
    client.done(put_back(client, &b, B, &with(&a, "user.a", "b")).await).await;
    let now = config(client, B).await;
    assert_eq!((&now[MAC], &now[UUID]), (&b.ok()["config"][MAC], &b.ok()["config"][UUID]));
    assert_eq!(now["user.a"], "b");
    // One that the user names is refused.
    let b = client.get(B).await;
    let taken = a.ok()["config"][MAC].clone();
    assert!(put_back(client, &b, B, &with(&b, MAC, taken.as_str().unwrap())).await.error(409).contains("eth0"));
    client.done(put_back(client, &b, B, &with(&b, MAC, "00:16:3e:00:00:07")).await).await;
    assert_eq!(config(client, B).await[MAC], "00:16:3e:00:00:07");
    // Without one, it gets a new one.
    client.patch(B, json!({"config": {MAC: ""}})).await.ok();
    let drawn = config(client, B).await[MAC].clone();
    assert!(drawn.is_string() && drawn != "00:16:3e:00:00:07", "{drawn}");
}

#[tokio::test]
async fn a_copy_keeps_its_identity_when_a_copied_snapshot_is_restored() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    client.done(client.post(&format!("{A}/snapshots"), json!({"name": "s"})).await).await;
    let copy = json!({"name": "b", "source": {"type": "copy", "source": "a"}});
    client.done(client.post("/1.0/instances", copy).await).await;
    // Clients do not see it, as they would send it to LXD.
    let generation = || {
        let state = world.state();
        let found = state.instances.values().find(|i| i.name.as_str() == "b").unwrap();
        found.spec.config["volatile.uuid.generation"].clone()
    };
    let before = config(client, B).await;
    let earlier = generation();
    client.done(client.put(B, json!({"restore": "s"})).await).await;
    let after = config(client, B).await;
    assert_eq!((&after[UUID], &after[MAC]), (&before[UUID], &before[MAC]));
    assert!(generation() != earlier && after["volatile.uuid.generation"].is_null());
}

/// This invalidates the standby copies of the old disk.
#[tokio::test]
async fn a_rebuild_begins_a_new_generation() {
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    let generation =
        || world.state().instances.values().next().unwrap().spec.config["volatile.uuid.generation"].clone();
    let earlier = generation();
    client.done(client.post(&format!("{A}/rebuild"), json!({"source": {"type": "none"}})).await).await;
    assert_ne!(generation(), earlier);
}

#[tokio::test]
async fn what_was_drawn_for_an_interface_goes_with_it() {
    const SECOND: &str = "volatile.eth1.hwaddr";
    let world = World::of(1).await;
    let client = world.client();
    world.create("a", false).await;
    let change = async |devices: Value| {
        let read = client.get(A).await;
        let mut changed = read.ok();
        changed["devices"] = devices;
        client.done(put_back(client, &read, A, &changed).await).await;
        config(client, A).await
    };
    let with_second = json!({"eth1": {"type": "nic", "network": "basaltbr0"}});
    let first = change(with_second.clone()).await;
    set(&world, "a", "volatile.eth1.name", "eth1").await;
    let without = change(json!({})).await;
    assert!(without[SECOND].is_null() && without["volatile.eth1.name"].is_null(), "{without}");
    assert_eq!(without[MAC], first[MAC], "the other one stays");
    let again = change(with_second).await;
    assert!(again[SECOND].is_string() && again[SECOND] != first[SECOND], "{again}");
    // Its profile brings the other one.
    let mut profile = client.get("/1.0/profiles/default").await.ok();
    profile["devices"].as_object_mut().unwrap().remove("eth0").unwrap();
    client.put("/1.0/profiles/default", json!({"devices": profile["devices"]})).await.ok();
    let now = config(client, A).await;
    assert!(now[MAC].is_null() && now[SECOND] == again[SECOND], "{now}");
}
