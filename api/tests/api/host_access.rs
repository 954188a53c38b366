//! A role on a project reaches neither the host nor another project.

use axum::body::Body;
use http::{Method, Request};
use serde_json::{Value, json};

use crate::access::{Remote, listen, tenant};
use crate::backups::{back_up, download};
use crate::client::Answer;
use crate::roles::member_of;
use crate::world::World;

const INSTANCES: &str = "/1.0/instances";
const VOLUMES: &str = "/1.0/storage-pools/default/volumes/custom";

fn instance(name: &str, mut settings: Value) -> Value {
    settings["name"] = json!(name);
    settings["source"] = json!({"type": "none"});
    settings
}

fn device(properties: &Value) -> Value {
    json!({"devices": {"extra": properties}})
}

fn privileged() -> Value {
    json!({"config": {"security.privileged": "true"}})
}

/// Checks that a request was refused for host access, at once or in its operation.
async fn refused(world: &World, answer: Answer) {
    let why = if answer.code == 202 { world.client().fails(answer).await } else { answer.error(403) };
    assert!(why.contains("access to the host"), "{why}");
}

/// Returns a certificate for the unrestricted default project.
async fn operator(world: &World) -> Remote {
    tenant(world, listen(world, 0).await, "default").await
}

#[tokio::test]
async fn no_setting_gives_an_operator_the_host() {
    let world = World::of(1).await;
    let in_group = member_of(&world, listen(&world, 0).await, &[(Some("default"), "operator"), (None, "viewer")]).await;
    world.create("c1", false).await;
    for caller in [operator(&world).await, in_group] {
        for settings in [
            privileged(),
            json!({"config": {"raw.lxc": "lxc.apparmor.profile=unconfined"}}),
            json!({"config": {"raw.idmap": "both 1000 1000"}}),
            json!({"config": {"linux.kernel_modules": "dummy"}}),
            device(&json!({"type": "disk", "source": "/", "path": "/host"})),
            device(&json!({"type": "unix-block", "source": "/dev/sda"})),
            device(&json!({"type": "nic", "nictype": "macvlan", "parent": "eth0"})),
            device(&json!({"type": "nic", "nictype": "bridged", "parent": "br7"})),
            device(&json!({"type": "proxy", "listen": "tcp:0.0.0.0:2222", "connect": "tcp:127.0.0.1:22"})),
        ] {
            refused(&world, caller.post(INSTANCES, instance("c2", settings.clone())).await).await;
            refused(&world, caller.send(Method::PATCH, "/1.0/instances/c1", settings.clone()).await).await;
            refused(&world, caller.send(Method::PATCH, "/1.0/profiles/default", settings).await).await;
        }
        let harmless = json!({"config": {"security.nesting": "true", "limits.cpu": "1"}});
        caller.send(Method::PATCH, "/1.0/instances/c1", harmless).await.ok();
    }
    assert_eq!(world.state().instances.len(), 1);
}

#[tokio::test]
async fn what_an_administrator_made_gives_an_operator_no_host() {
    let world = World::of(1).await;
    let admin = world.client();
    let caller = operator(&world).await;
    admin.post(VOLUMES, json!({"name": "etc"})).await.ok();
    let volume = device(&json!({"type": "disk", "pool": "default", "source": "etc", "path": "/etc/cron.d"}));
    let mut settings = privileged();
    settings["devices"] = volume["devices"].clone();
    admin.done(admin.post(INSTANCES, instance("root", settings)).await).await;
    admin.post("/1.0/profiles", json!({"name": "open", "config": privileged()["config"]})).await.ok();

    caller.get("/1.0/instances/root").await.ok();
    admin.done(caller.send(Method::PUT, "/1.0/instances/root/state", json!({"action": "start"})).await).await;
    for (method, path, body) in [
        (Method::POST, "/1.0/instances/root/exec", json!({"command": ["true"]})),
        (Method::POST, "/1.0/instances/root/console", json!({})),
        (Method::GET, "/1.0/instances/root/files?path=/etc/shadow", json!(null)),
        (Method::POST, "/1.0/instances/root/rebuild", json!({"source": {"type": "none"}})),
        (Method::PATCH, "/1.0/instances/root", json!({"config": {"environment.LD_PRELOAD": "/tmp/x"}})),
        (Method::PATCH, "/1.0/profiles/default", json!({"config": {"environment.LD_PRELOAD": "/tmp/x"}})),
        (Method::GET, "/1.0/storage-pools/default/volumes/custom/etc/files?path=/", json!(null)),
        (Method::POST, INSTANCES, instance("c1", volume)),
        (Method::POST, INSTANCES, instance("c1", json!({"profiles": ["default", "open"]}))),
    ] {
        refused(&world, caller.send(method, path, body).await).await;
    }

    admin.done(admin.post(INSTANCES, instance("was", privileged())).await).await;
    let copy = json!({"name": "c1", "source": {"type": "copy", "source": "was"}});
    refused(&world, caller.post(INSTANCES, copy).await).await;
    admin.done(admin.post("/1.0/instances/was/snapshots", json!({"name": "s"})).await).await;
    back_up(admin, "/1.0/instances/was/backups", json!({"name": "b"})).await;
    let file = download(admin, "/1.0/instances/was/backups/b").await;
    admin.patch("/1.0/instances/was", json!({"config": {"security.privileged": "false"}})).await.ok();
    refused(&world, caller.send(Method::PUT, "/1.0/instances/was", json!({"restore": "s"})).await).await;
    let import =
        Request::post(INSTANCES).header("content-type", "application/octet-stream").header("x-incus-name", "c1");
    refused(&world, caller.request(import.body(Body::from(file)).unwrap()).await).await;
}

#[tokio::test]
async fn a_restricted_project_gets_what_it_is_allowed() {
    let world = World::of(1).await;
    let config = json!({"restricted": "true", "restricted.containers.privilege": "allow"});
    world.client().patch("/1.0/projects/default", json!({"config": config})).await.ok();
    world.client().done(operator(&world).await.post(INSTANCES, instance("c1", privileged())).await).await;
}

#[tokio::test]
async fn a_shared_profile_does_not_lead_into_another_project() {
    let world = World::of(1).await;
    let caller = operator(&world).await;
    let change = json!({"config": {"cloud-init.user-data": "#cloud-config"}});
    world.client().post("/1.0/projects", json!({"name": "other", "config": {"features.profiles": "false"}})).await.ok();
    world.create_on("theirs", false, "?project=other").await;
    let why = caller.send(Method::PATCH, "/1.0/profiles/default", change).await.error(403);
    assert!(why.contains("another project") && !why.contains("theirs"), "{why}");
}

#[tokio::test]
async fn a_restricted_project_has_the_default_network_and_those_that_it_used() {
    const KEY: &str = "restricted.networks.access";
    let world = World::of(1).await;
    let admin = world.client();
    admin.post("/1.0/networks", json!({"name": "office", "config": {"ipv4.address": "10.98.0.1/24"}})).await.ok();
    let on = |network: &str| json!({"name": network, "devices": {"eth0": {"type": "nic", "network": network}}});
    admin.post("/1.0/projects", json!({"name": "new", "config": {"restricted": "true"}})).await.ok();
    let caller = tenant(&world, listen(&world, 0).await, "new").await;
    caller.post("/1.0/profiles?project=new", on("basaltbr0")).await.ok();
    admin.patch("/1.0/projects/new", json!({"config": {KEY: ""}})).await.ok();
    assert!(caller.post("/1.0/profiles?project=new", on("office")).await.error(400).starts_with(KEY));

    admin.post("/1.0/projects", json!({"name": "later"})).await.ok();
    admin.post("/1.0/profiles?project=later", on("office")).await.ok();
    admin.patch("/1.0/projects/later", json!({"config": {"restricted": "true"}})).await.ok();
    assert_eq!(admin.get("/1.0/projects/later").await.ok()["config"][KEY], "basaltbr0,office");
}
