//! Groups, identities and what their roles permit, over real TLS.

use std::net::SocketAddr;
use std::time::Duration;

use basalt_service::token;
use basalt_types::auth::Permission;
use http::Method;
use serde_json::{Value, json};

use crate::access::{Remote, listen, tenant};
use crate::streams::{exec, next};
use crate::world::World;

/// Creates a restricted project that has its own objects of all kinds.
pub(crate) async fn tenant_project(world: &World, name: &str) {
    let config = json!({"restricted": "true", "features.networks": "true", "restricted.snapshots": "allow"});
    world.client().post("/1.0/projects", json!({"name": name, "config": config})).await.ok();
}

fn permissions(roles: &[(Option<&str>, &str)]) -> Value {
    json!(roles.iter().map(|(project, role)| Permission::new(*project, role)).collect::<Vec<_>>())
}

/// Returns a client in a new group with these roles. Both are named after its fingerprint.
pub(crate) async fn member_of(world: &World, address: SocketAddr, roles: &[(Option<&str>, &str)]) -> Remote {
    let remote = Remote::new(address, true);
    let name = group_of(&remote);
    world.client().post("/1.0/auth/groups", json!({"name": name, "permissions": permissions(roles)})).await.ok();
    let pending = world.client().post(TLS, json!({"name": name, "token": true, "groups": [name]})).await.ok();
    assert_eq!(remote.post(TLS, json!({"trust_token": token::encode(&pending)})).await.code, 201);
    remote
}

fn group_of(remote: &Remote) -> String {
    remote.fingerprint()[..12].to_owned()
}

const TLS: &str = "/1.0/auth/identities/tls";
const CURRENT: &str = "/1.0/auth/identities/current";

#[tokio::test]
async fn groups_are_edited_and_keep_their_members() {
    let world = World::of(1).await;
    let admin = world.client();
    tenant_project(&world, "acme").await;
    let ann = member_of(&world, listen(&world, 0).await, &[(Some("acme"), "viewer")]).await;
    admin.post(&format!("/1.0/auth/groups/{}", group_of(&ann)), json!({"name": "staff"})).await.ok();
    let added = json!({"permissions": permissions(&[(Some("default"), "operator")])});
    admin.patch("/1.0/auth/groups/staff", added).await.ok();
    admin.post("/1.0/auth/identity-provider-groups", json!({"name": "/org/a b", "groups": ["staff"]})).await.ok();
    let mapping = admin.get("/1.0/auth/identity-provider-groups").await.ok()[0].as_str().unwrap().to_owned();
    let both = permissions(&[(Some("acme"), "viewer"), (Some("default"), "operator")]);
    let expected = json!({"name": "staff", "description": "", "permissions": both,
        "identities": {"tls": [ann.fingerprint()]}, "identity_provider_groups": ["/org/a b"]});
    assert_eq!(admin.get("/1.0/auth/groups/staff").await.ok(), expected);
    let current = ann.get(CURRENT).await.ok();
    assert_eq!((&current["effective_permissions"], &current["type"]), (&both, &json!("Client certificate")));
    let operator = ["view", "power", "console", "guest", "protect", "recover", "edit"];
    assert_eq!(current["needs"], json!({"server": [], "projects": {"acme": ["view"], "default": operator}}));
    let holders = admin.get("/1.0/auth/permissions?project=acme").await.ok();
    assert_eq!((&holders[3]["entitlement"], &holders[3]["groups"]), (&json!("viewer"), &json!(["staff"])));

    for (permission, why) in [
        (json!(Permission::new(None, "can_edit")), "admin, project_manager, viewer, can_view_metrics"),
        (json!(Permission::new(Some("acme"), "admin")), "operator, customer"),
        (json!(Permission::new(Some("absent"), "viewer")), "no project"),
        (json!({"entity_type": "instance", "url": "/1.0/instances/c1", "entitlement": "user"}), "neither server"),
    ] {
        let error = admin.put("/1.0/auth/groups/staff", json!({"permissions": [permission]})).await.error(400);
        assert!(error.contains(why), "{error}");
    }
    let stale = admin.request(Method::PUT, "/1.0/auth/groups/staff").header("if-match", "other");
    admin.send(stale.body("{}".into()).unwrap()).await.error(412);
    admin.post("/1.0/auth/groups", json!({"name": "staff"})).await.error(409);

    admin.delete("/1.0/auth/groups/staff").await.ok();
    admin.post("/1.0/auth/groups", json!({"name": "staff", "permissions": permissions(&[(None, "admin")])})).await.ok();
    assert!(ann.get("/1.0/instances").await.error(403).contains("\"view\""));
    assert_eq!(admin.get(&mapping).await.ok()["groups"], json!([]));
    assert_eq!(ann.get("/1.0").await.ok()["auth"], "trusted");
    assert_eq!(ann.get("/1.0/auth/identities").await.ok(), json!([format!("{TLS}/{}", ann.fingerprint())]));
}

#[tokio::test]
async fn permissions_follow_their_project_and_groups_their_certificate() {
    let world = World::of(1).await;
    let admin = world.client();
    let address = listen(&world, 0).await;
    tenant_project(&world, "old").await;
    let ann = member_of(&world, address, &[(Some("old"), "operator")]).await;
    admin.done(admin.post("/1.0/projects/old", json!({"name": "new"})).await).await;
    tenant_project(&world, "old").await;
    let renewed = Remote::new(address, true);
    let own = format!("/1.0/certificates/{}", ann.fingerprint());
    ann.send(Method::PATCH, &own, json!({"certificate": renewed.certificate()})).await.ok();
    ann.get("/1.0/projects").await.error(403);
    assert_eq!(renewed.get("/1.0/projects").await.ok(), json!(["/1.0/projects/new"]));
    admin.delete("/1.0/projects/new").await.ok();
    tenant_project(&world, "new").await;
    assert_eq!(renewed.get(CURRENT).await.ok()["effective_permissions"], json!([]));

    admin.delete(&format!("/1.0/certificates/{}", renewed.fingerprint())).await.ok();
    assert_eq!(admin.post(TLS, json!({"name": "again", "certificate": renewed.certificate()})).await.code, 201);
    assert_eq!(renewed.get(CURRENT).await.ok()["groups"], json!([]));
    admin.post(TLS, json!({"name": "again", "token": true})).await.error(409);
    let pending = admin.post(TLS, json!({"name": "later", "token": true})).await.ok();
    assert_eq!(admin.get(&format!("{TLS}/later")).await.ok()["type"], "Client certificate (pending)");
    admin.delete(&format!("{TLS}/later")).await.ok();
    ann.post(TLS, json!({"trust_token": token::encode(&pending)})).await.error(403);
    assert_eq!(world.state().access.identities.len(), 1);
}

#[tokio::test]
async fn a_customer_restores_but_does_not_edit() {
    let world = World::of(1).await;
    let admin = world.client();
    let address = listen(&world, 0).await;
    world.create("c1", false).await;
    tenant_project(&world, "own").await;
    const VOLUME: &str = "/1.0/storage-pools/default/volumes/custom";
    admin.post(VOLUME, json!({"name": "v"})).await.ok();
    let ann = member_of(&world, address, &[(Some("default"), "customer"), (Some("own"), "operator")]).await;
    for object in ["/1.0/instances/c1".to_owned(), format!("{VOLUME}/v")] {
        admin.done(ann.post(&format!("{object}/snapshots"), json!({"name": "s"})).await).await;
        ann.send(Method::PUT, &object, json!({"restore": "s", "description": "mine"})).await.ok();
        let refused = ann.send(Method::PUT, &object, json!({"description": "mine"})).await.error(403);
        assert!(refused.contains("\"edit\" in project default"), "{refused}");
        assert_eq!(admin.get(&object).await.ok()["description"], "");
    }
    // Data leaves a project only for those who may edit both.
    let copy = json!({"name": "c2", "source": {"type": "copy", "source": "c1", "project": "default"}});
    ann.post("/1.0/instances?project=own", copy).await.error(403);
    let volume = json!({"name": "w", "source": {"type": "copy", "name": "v", "pool": "default", "project": "default"}});
    ann.post(&format!("{VOLUME}?project=own"), volume).await.error(403);
    let publish = json!({"source": {"type": "instance", "name": "c1", "project": "default"}});
    assert!(ann.post("/1.0/images?project=own", publish).await.code.is_client_error());
    let root = json!({"root": {"type": "disk", "path": "/", "pool": "default"}});
    let create = json!({"name": "c3", "source": {"type": "none"}, "devices": root});
    admin.done(ann.post("/1.0/instances?project=own", create).await).await;
    ann.post("/1.0/instances/c3?project=own", json!({"migration": true, "project": "default"})).await.error(403);
}

#[tokio::test]
async fn only_editors_cancel_the_operations_of_others() {
    let world = World::of(1).await;
    let address = listen(&world, 0).await;
    world.create("c1", false).await;
    let ann = member_of(&world, address, &[(Some("default"), "customer")]).await;
    let bob = member_of(&world, address, &[(Some("default"), "operator")]).await;
    let upload = world.client().request(Method::POST, "/1.0/images").header("content-type", "application/octet-stream");
    world.client().done(world.client().send(upload.body("image".into()).unwrap()).await).await;
    let image = ann.get("/1.0/images").await.ok()[0].as_str().unwrap().to_owned();
    let start = async |caller: &Remote| {
        caller.post(&format!("{image}/secret"), json!({})).await.json()["operation"].as_str().unwrap().to_owned()
    };
    ann.send(Method::DELETE, &start(&bob).await, json!(null)).await.error(403);
    ann.send(Method::DELETE, &start(&ann).await, json!(null)).await.ok();
    bob.send(Method::DELETE, &start(&ann).await, json!(null)).await.ok();
    let viewer = member_of(&world, address, &[(None, "viewer")]).await;
    viewer.get(&image).await.ok();
    viewer.get(&format!("{image}/export")).await.error(404);
    assert_eq!(ann.get(&format!("{image}/export")).await.code, 200);
}

#[tokio::test]
async fn a_project_manager_stays_within_restricted_projects() {
    let world = World::of(1).await;
    let admin = world.client();
    let address = listen(&world, 0).await;
    let panel = member_of(&world, address, &[(None, "project_manager")]).await;
    let project = |config: Value| json!({"name": "acme", "config": config});
    panel.post("/1.0/projects", project(json!({}))).await.error(403);
    panel.post("/1.0/projects", project(json!({"restricted": "true", "features.images": "false"}))).await.error(403);
    let config = json!({"restricted": "true", "limits.instances": "2", "restricted.snapshots": "allow"});
    panel.post("/1.0/projects", project(config)).await.ok();
    assert_eq!(panel.get("/1.0/projects").await.ok(), json!(["/1.0/projects/acme"]));
    admin
        .patch(
            "/1.0/projects/acme",
            project(json!({"restricted.devices.disk": "allow", "restricted.devices.disk.paths": "/srv",
                "restricted.devices.nic": "allow", "restricted.networks.access": "br-tenants"})),
        )
        .await
        .ok();
    for (key, value, code) in [
        ("restricted", "false", 403),
        ("restricted.containers.privilege", "allow", 403),
        ("restricted.devices.disk.paths", "", 403),
        ("restricted.idmap.uid", "0", 403),
        ("features.storage.volumes", "false", 403),
        ("features.images", "false", 403),
        ("restricted.networks.access", "", 403),
        ("restricted.networks.access", "eth0", 403),
        ("limits.instances", "3", 200),
        ("restricted.devices.nic", "managed", 200),
        ("restricted.networks.access", "", 200),
        ("restricted.devices.disk", "managed", 200),
    ] {
        assert_eq!(
            panel.send(Method::PATCH, "/1.0/projects/acme", project(json!({key: value}))).await.code,
            code,
            "{key}"
        );
    }
    panel.send(Method::PATCH, "/1.0/projects/default", project(json!({"restricted": "true"}))).await.error(404);

    let group = |role| json!({"name": "acme", "permissions": permissions(&[role])});
    panel.post("/1.0/auth/groups", group((None, "project_manager"))).await.error(403);
    panel.post("/1.0/auth/groups", group((Some("default"), "viewer"))).await.error(400);
    panel.post("/1.0/auth/groups", group((Some("acme"), "customer"))).await.ok();
    let customer = Remote::new(address, true);
    panel.post(TLS, json!({"name": "c", "certificate": customer.certificate(), "groups": ["acme"]})).await.ok();
    let listed = customer.get("/1.0/projects/acme/access").await.ok();
    assert_eq!(listed, json!([{"identifier": customer.fingerprint(), "role": "customer", "provider": "tls"}]));

    let staff = member_of(&world, address, &[(None, "viewer"), (Some("acme"), "viewer")]).await;
    let theirs = format!("/1.0/auth/groups/{}", group_of(&staff));
    let own = format!("/1.0/auth/groups/{}", group_of(&panel));
    panel.send(Method::PUT, &theirs, json!({})).await.error(404);
    panel.send(Method::PUT, &own, json!({})).await.error(403);
    panel.send(Method::PATCH, &format!("{TLS}/c"), json!({"groups": [group_of(&staff)]})).await.error(400);
    for method in [Method::GET, Method::PATCH, Method::DELETE] {
        panel.send(method, &format!("{TLS}/{}", staff.fingerprint()), json!({"disabled": true})).await.error(404);
    }
    // A viewer of the server reads a certificate, but cannot put its own in its place.
    let certificate = format!("/1.0/certificates/{}", panel.fingerprint());
    staff.get(&certificate).await.ok();
    staff
        .send(Method::PATCH, &certificate, json!({"certificate": Remote::new(address, true).certificate()}))
        .await
        .error(404);

    let mut events = panel.websocket("/1.0/events?type=lifecycle&project=acme").await.unwrap();
    panel.post("/1.0/projects", json!({"name": "brief", "config": {"restricted": "true"}})).await.ok();
    let mut later = panel.websocket("/1.0/events?type=lifecycle&project=acme").await.unwrap();
    let renamed = panel.post("/1.0/projects/brief", json!({"name": "short"})).await.json();
    panel.get(&format!("{}/wait", renamed["operation"].as_str().unwrap())).await.ok();
    panel.send(Method::DELETE, "/1.0/projects/short", json!(null)).await.ok();
    panel.post("/1.0/profiles?project=acme", json!({"name": "p"})).await.ok();
    for socket in [&mut events, &mut later] {
        assert!(next(socket).await.unwrap().contains("profile-created"), "other tenants come and go");
    }
}

#[tokio::test]
async fn streams_on_any_member_end_with_the_need() {
    let world = World::with_late_member(2, Duration::from_millis(20)).await;
    world.create_on("c1", true, "?target=node2").await;
    let admin = world.client();
    let address = listen(&world, 0).await;
    let ann = member_of(&world, address, &[(Some("default"), "customer")]).await;
    let mut events = ann.websocket("/1.0/events?type=lifecycle").await.unwrap();
    // The owner of the instance does not know the identity yet.
    let (_, _, paths) = exec(&ann, &["sleep", "60"]).await;
    let mut sockets = Vec::new();
    for path in &paths {
        sockets.push(ann.websocket(path).await.unwrap());
    }
    let demoted = json!({"permissions": permissions(&[(Some("default"), "viewer")])});
    admin.put(&format!("/1.0/auth/groups/{}", group_of(&ann)), demoted).await.ok();
    for socket in &mut sockets {
        assert_eq!(next(socket).await, None);
    }
    admin.post("/1.0/profiles", json!({"name": "p"})).await.ok();
    while !next(&mut events).await.expect("a viewer keeps its events").contains("profile-created") {}
    let identity = format!("{TLS}/{}", ann.fingerprint());
    admin.patch(&identity, json!({"disabled": true})).await.ok();
    while next(&mut events).await.is_some() {}
    assert_eq!(ann.get("/1.0").await.ok()["auth"], "untrusted");
    admin.patch(&identity, json!({"disabled": false})).await.ok();
    ann.get("/1.0/instances/c1").await.ok();
}

#[tokio::test]
async fn events_name_only_the_tenant_itself() {
    let world = World::of(1).await;
    let ann = member_of(&world, listen(&world, 0).await, &[(Some("default"), "operator")]).await;
    let mut events = ann.websocket("/1.0/events?type=lifecycle").await.unwrap();
    world.client().post("/1.0/profiles", json!({"name": "theirs"})).await.ok();
    ann.post("/1.0/profiles", json!({"name": "own"})).await.ok();
    let mut heard = async || serde_json::from_str::<Value>(&next(&mut events).await.unwrap()).unwrap();
    let theirs = heard().await;
    let own = heard().await;
    assert_eq!((&theirs["metadata"]["name"], theirs["metadata"].get("requestor")), (&json!("theirs"), None));
    assert_eq!(own["metadata"]["requestor"]["username"], json!(ann.fingerprint()));
}

#[tokio::test]
async fn the_operation_of_an_administrator_shows_a_tenant_no_load() {
    const HIDDEN: &str = "node1: not enough memory";
    let world = World::of(2).await;
    let admin = world.client();
    let ann = tenant(&world, listen(&world, 1).await, "default").await;
    let mut events = ann.websocket("/1.0/events?type=operation").await.unwrap();
    let started = admin.post("/1.0/instances", json!({"name": "nowhere1", "source": {"type": "none"}})).await;
    let url = started.json()["operation"].as_str().unwrap().to_owned();
    assert!(admin.fails(started).await.contains("0 B free"));
    for path in [url.clone(), format!("{url}/wait")] {
        assert_eq!(ann.get(&path).await.ok()["err"], HIDDEN);
    }
    assert_eq!(ann.get("/1.0/operations?recursion=1").await.ok()["failure"][0]["err"], HIDDEN);
    loop {
        let event: Value = serde_json::from_str(&next(&mut events).await.unwrap()).unwrap();
        if event["metadata"]["status"] == "Failure" {
            assert_eq!(event["metadata"]["err"], HIDDEN);
            break;
        }
    }
}
