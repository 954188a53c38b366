//! Calls every path and verb of the OpenAPI document as every kind of caller. Access must match the document, and a
//! restricted certificate must neither see objects in other projects nor be able to detect that they exist.

mod leaks;
mod roles;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use basalt_port::LiveState;
use http::Method;
use serde_json::{Value, json};

use crate::access::{Remote, add_token, listen};
use crate::client::Answer;
use crate::world::World;

/// Kinds of callers that may use a route, by its access rule in the document: **u**ntrusted, **m**etrics,
/// **r**estricted, **c**lient. The restricted caller has a project that shares networks and images of the default one.
/// The unix socket may do everything.
const CALLERS: &[(&str, &str)] = &[
    ("public", "umrc"),
    ("metrics", "mrc"),
    ("projects", "rc"),
    // Untrusted callers need a secret, which these requests do not have.
    ("projects-or-secret", "rc"),
    ("owner-of-images", "c"),
    ("owner-of-networks", "c"),
    ("owner-of-profiles", "rc"),
    ("owner-of-volumes", "rc"),
    ("admin", "c"),
    // Without a token. With one, untrusted callers become trusted here.
    ("admin-or-token", "c"),
];

fn callers(access: &Value) -> &'static str {
    let access = access.as_str().unwrap();
    CALLERS.iter().find(|(name, _)| *name == access).unwrap_or_else(|| panic!("no callers for {access}")).1
}

/// Returns every path and verb with the callers that may use it.
fn routes() -> Vec<(String, Method, &'static str)> {
    let document: Value = serde_json::from_str(include_str!("../../openapi.json")).unwrap();
    let paths = document["paths"].as_object().unwrap().iter();
    let verbs = |(path, item): (&String, &Value)| {
        let known = ["get", "put", "post", "patch", "delete"].into_iter().filter(|v| item.get(*v).is_some());
        let route = |v: &str| (path.clone(), v.to_uppercase().parse().unwrap(), callers(&item[v]["x-access"]));
        known.map(route).collect::<Vec<_>>()
    };
    paths.flat_map(verbs).collect()
}

/// Routes for callers without a trusted certificate, repeated here so that none is added by accident.
const OPEN: &[(&str, &[&str])] = &[
    (
        "public",
        &[
            "GET /",
            "GET /1.0",
            "GET /1.0/images",
            "GET /1.0/images/aliases",
            "GET /1.0/images/aliases/{name}",
            "GET /1.0/images/{fingerprint}",
            "GET /1.0/images/{fingerprint}/export",
            "GET /1.0/metadata/configuration",
            "GET /1.0/openapi.json",
            "GET /1.0/operations/{id}/wait",
            "GET /1.0/operations/{id}/websocket",
            "GET /oidc/callback",
            "GET /oidc/login",
            "POST /1.0/auth/links/inspect",
            "POST /1.0/auth/logins",
        ],
    ),
    ("metrics", &["GET /1.0/metrics"]),
    ("projects-or-secret", &["POST /1.0/images"]),
    ("admin-or-token", &["POST /1.0/auth/identities/tls", "POST /1.0/certificates"]),
];

#[test]
fn strangers_have_no_other_routes() {
    let document: Value = serde_json::from_str(include_str!("../../openapi.json")).unwrap();
    let trusted =
        ["projects", "owner-of-images", "owner-of-networks", "owner-of-profiles", "owner-of-volumes", "admin"];
    let mut open: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for (verb, route) in item.as_object().unwrap().iter().filter(|(_, route)| route.get("x-access").is_some()) {
            let access = route["x-access"].as_str().unwrap();
            if !trusted.contains(&access) {
                open.entry(access).or_default().push(format!("{} {path}", verb.to_uppercase()));
            }
        }
    }
    open.values_mut().for_each(|routes| routes.sort());
    let sorted = |routes: &[&str]| {
        let mut routes: Vec<String> = routes.iter().map(ToString::to_string).collect();
        routes.sort();
        routes
    };
    assert_eq!(open, OPEN.iter().map(|(access, routes)| (*access, sorted(routes))).collect());
}

/// Fills in the names in a path: those of existing objects if `real`.
fn filled(path: &str, real: bool) -> String {
    let name = match path.split('/').nth(2).unwrap_or_default() {
        _ if !real => "nonesuch",
        "networks" => "basaltbr0",
        "storage-pools" | "profiles" => "default",
        "projects" => "mine",
        // Their errors repeat the name.
        "auth" => "x",
        "members" => "node1",
        _ => "topsecret1",
    };
    let id = "00000000-0001-8000-8000-000000000000";
    let path = path.replace("{name}", name).replace("{kind}", "container").replace("{type}", "container");
    let path = path.replace("{volume}", "topsecret1").replace("{fingerprint}", "abc").replace("{id}", id);
    path.split('/').map(|part| if part.starts_with('{') { "x" } else { part }).collect::<Vec<_>>().join("/")
}

async fn send(remote: &Remote, method: &Method, path: &str, query: &str) -> Answer {
    let separator = if path.contains('?') { '&' } else { '?' };
    let body = if matches!(*method, Method::GET | Method::DELETE) { json!(null) } else { json!({}) };
    remote.send(method.clone(), &format!("{path}{separator}{query}"), body).await
}

async fn caller(world: &World, address: SocketAddr, request: Value) -> Remote {
    let remote = Remote::new(address, true);
    let token = add_token(world, request).await;
    remote.post("/1.0/certificates", json!({"trust_token": token})).await.ok();
    remote
}

async fn guest(world: &World, address: SocketAddr) -> Remote {
    let project = json!({"name": "mine", "config": {"features.images": "false"}});
    world.client().post("/1.0/projects", project).await.ok();
    let request = json!({"name": "guest", "token": true, "restricted": true, "projects": ["mine"]});
    caller(world, address, request).await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_by_every_caller() {
    let world = World::of(1).await;
    let address = listen(&world, 0).await;
    let callers = [
        ('u', Remote::new(address, true)),
        ('m', caller(&world, address, json!({"name": "prometheus", "type": "metrics", "token": true})).await),
        ('r', guest(&world, address).await),
        ('c', caller(&world, address, json!({"name": "admin", "token": true})).await),
    ];
    let mut wrong = Vec::new();
    // This route refuses every caller that has no valid link.
    for (path, method, allowed) in routes().into_iter().filter(|(path, ..)| path != "/1.0/auth/links/inspect") {
        let query = if allowed.contains('u') { "project=mine&secret=x" } else { "project=mine" };
        for (letter, remote) in &callers {
            let query = if *letter == 'r' { query } else { query.trim_start_matches("project=mine&") };
            // Use names that do not exist: an allowed request could otherwise delete objects that later callers need.
            let answer = send(remote, &method, &filled(&path, false), query).await;
            let denied = answer.code == 403;
            let expected = !allowed.contains(*letter);
            if denied != expected || answer.code == 500 {
                wrong.push(format!("{letter} {method} {path}: {} {}", answer.code, answer.json()["error"]));
            }
        }
        let unix = world.client().call(method.clone(), &filled(&path, false), json!({})).await;
        if unix.code == 403 || unix.code == 500 {
            wrong.push(format!("unix {method} {path}: {}", unix.code));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Creates two projects that the restricted caller must not see: one with a running instance, a profile and leases, and
/// one with its own networks and images.
async fn secrets(world: &World) {
    let client = world.client();
    client.post("/1.0/projects", json!({"name": "hidden", "description": "topsecret"})).await.ok();
    let root = json!({"type": "disk", "path": "/", "pool": "default"});
    let nic = json!({"type": "nic", "network": "basaltbr0", "hwaddr": "00:16:3e:00:00:09"});
    let fixed = json!({"type": "nic", "network": "basaltbr0", "ipv4.address": "10.99.0.77"});
    let devices = json!({"root": root, "eth0": nic, "eth1": fixed});
    client.post("/1.0/profiles?project=hidden", json!({"name": "topsecretp", "devices": devices})).await.ok();
    let body = json!({"name": "topsecret1", "source": {"type": "none"}, "start": true, "profiles": ["topsecretp"]});
    client.done(client.post("/1.0/instances?project=hidden", body).await).await;
    let own = json!({"name": "hidden-too", "config": {"features.networks": "true", "features.images": "true"}});
    client.post("/1.0/projects", own).await.ok();
    client.patch("/1.0", json!({"config": {"network.ovn.northbound_connection": "unix:/nb.sock"}})).await.ok();
    let network = json!({"name": "topsecretn", "type": "ovn", "config": {"network": "none"}});
    assert_eq!(client.post("/1.0/networks?project=hidden-too", network).await.code, 201);
    client.post("/1.0/network-acls?project=hidden-too", json!({"name": "topsecreta"})).await.ok();
    client.post("/1.0/network-address-sets?project=hidden-too", json!({"name": "topsecrets"})).await.ok();
    let upload =
        client.request(Method::POST, "/1.0/images?project=hidden-too").header("x-incus-aliases", "alias=topsecreti");
    let upload = upload.header("content-type", "application/octet-stream").header("x-incus-filename", "topsecret.tar");
    client.done(client.send(upload.body("hidden image".into()).unwrap()).await).await;
    let id = *world.state().instances.keys().next().unwrap();
    world.telemetry.0.lock().insert(id, LiveState { pid: 1, ..LiveState::default() });
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_of_others_is_shown_to_the_restricted() {
    let world = World::of(1).await;
    let guest = guest(&world, listen(&world, 0).await).await;
    secrets(&world).await;
    let mut leaks = Vec::new();
    for (path, method, allowed) in routes().into_iter().filter(|(_, method, _)| *method == Method::GET) {
        if !allowed.contains('r') || path.ends_with("/websocket") || path == "/1.0/openapi.json" {
            continue;
        }
        for query in ["recursion=2&project=mine", "recursion=2&all-projects=true", "recursion=0&project=mine"] {
            let answer = send(&guest, &method, &filled(&path, true), query).await;
            let text = String::from_utf8_lossy(&answer.bytes);
            if let Some(word) = ["topsecret", "hidden", "\"c9\"", "10.99.0.77"].iter().find(|w| text.contains(**w)) {
                leaks.push(format!("{path}?{query} shows {word}: {text}"));
            }
        }
    }
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hidden_project_is_as_good_as_none() {
    let world = World::of(1).await;
    let guest = guest(&world, listen(&world, 0).await).await;
    secrets(&world).await;
    let mut reported = Vec::new();
    for (path, method, allowed) in routes() {
        if !allowed.contains('r') {
            continue;
        }
        let ask = async |project: &str| {
            let path =
                if path.starts_with("/1.0/projects/") { path.replace("{name}", project) } else { filled(&path, true) };
            let answer = send(&guest, &method, &path, &format!("project={project}")).await;
            (answer.code, String::from_utf8_lossy(&answer.bytes).replace(project, "X"))
        };
        let hidden = ask("hidden").await;
        let absent = ask("absent").await;
        // Successful responses contain timestamps and metrics that change anyway. A leak would show in the status code
        // or in an error text.
        let same = hidden.0 == absent.0 && (hidden.0.is_success() || hidden.1 == absent.1);
        if !same {
            reported.push(format!("{method} {path}: {hidden:?} but {absent:?}"));
        }
    }
    assert!(reported.is_empty(), "{}", reported.join("\n"));
}
