//! Tries every role on every route. The expectation is stated here by path, and does not read the route table's needs.

use http::Method;
use serde_json::{Value, json};

use super::{filled, routes, secrets, send};
use crate::access::listen;
use crate::roles::{member_of, tenant_project};
use crate::world::World;

/// Roles, each with its project and the needs that it has there.
const ROLES: &[(&str, Option<&str>, &str)] = &[
    ("viewer", Some("mine"), "view"),
    ("can_operate_instances", Some("mine"), "view power console guest protect"),
    ("customer", Some("mine"), "view power console guest protect recover"),
    ("operator", Some("mine"), "view power console guest protect recover edit"),
    ("can_view_metrics", None, ""),
    ("viewer", None, "view inspect"),
    ("project_manager", None, "view power console guest protect recover edit tenancy"),
    ("admin", None, "view power console guest protect recover edit tenancy inspect cluster"),
];

/// Parts of paths, with the needs for reading and for changing. The first that a path contains decides; `$` is its end.
const NEEDS: &[(&str, &str, &str)] = &[
    ("/auth/identity-provider-groups", "inspect", "cluster"),
    ("/auth/identities/bearer$", "nothing", "nothing"),
    ("/auth/identities", "nothing", "tenancy"),
    ("/auth/groups", "nothing", "tenancy"),
    ("/auth/", "nothing", "nothing"),
    ("/certificates$", "inspect", "cluster"),
    ("/certificates/", "nothing", "nothing"),
    ("/1.0$", "nothing", "cluster"),
    ("/cluster/members/{name}/plan", "", "inspect"),
    ("/1.0/cluster", "inspect", "cluster"),
    ("/1.0/resources", "inspect", ""),
    ("/warnings", "inspect", "cluster"),
    ("/doctor", "inspect", ""),
    ("/support-bundle", "cluster", ""),
    // The member connects to a server that the caller names.
    ("/remote-images", "edit", ""),
    ("/network-acls/{name}/log", "inspect", ""),
    ("/network-zones", "view", "cluster"),
    ("/backup-targets/{name}/backups$", "view", "cluster"),
    ("/backup-targets/{name}/backups/{backup}/files", "cluster", ""),
    ("/backup-targets", "inspect", "cluster"),
    ("/projects$", "nothing", "tenancy"),
    ("/projects", "view", "tenancy"),
    ("/operations/", "view", "power"),
    ("/console", "console", "console"),
    ("/exec", "guest", "guest"),
    ("/files", "guest", "guest"),
    ("/sftp", "guest", "guest"),
    ("/logs", "guest", "guest"),
    ("/templates", "guest", "guest"),
    ("/export", "guest", "edit"),
    ("/images/{fingerprint}/secret", "", "guest"),
    ("/snapshots", "view", "protect"),
    ("/backups", "view", "protect"),
    ("/rebuild", "", "recover"),
    ("plan$", "", "view"),
    ("/state$", "view", "power"),
    ("/volumes", "view", "edit"),
    ("/storage-pools/{name}/history", "inspect", ""),
    ("/storage-pools", "view", "cluster"),
    ("", "view", "edit"),
];

/// Routes whose verb matters beyond reading and changing.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("PUT /1.0/instances", "power"),
    // These two also restore a snapshot. `roles.rs` tests that they need more for anything else.
    ("PUT /1.0/instances/{name}", "protect"),
    ("PUT /1.0/storage-pools/{name}/volumes/{kind}/{volume}", "protect"),
    ("POST /1.0/backup-targets/{name}/backups/{backup}", "edit"),
    ("DELETE /1.0/certificates/{fingerprint}", "cluster"),
    ("DELETE /1.0/auth/identities/bearer/{name}", "nothing"),
];

fn need(method: &Method, path: &str) -> &'static str {
    let path = path.replace("/containers", "/instances").replace("/virtual-machines", "/instances");
    let exception = EXCEPTIONS.iter().find(|(route, _)| *route == format!("{method} {path}"));
    let (_, read, change) = NEEDS.iter().find(|(part, ..)| format!("{path}$").contains(part)).unwrap();
    exception.map_or(if method == Method::GET { read } else { change }, |(_, need)| need)
}

/// Returns the routes that are closed to strangers, with their expected needs.
fn guarded() -> Vec<(String, Method, &'static str)> {
    let closed = routes().into_iter().filter(|(.., callers)| !callers.contains('u'));
    closed.map(|(path, method, _)| (path.clone(), method.clone(), need(&method, &path))).collect()
}

#[test]
fn the_document_shows_the_expected_needs() {
    let document: Value = serde_json::from_str(include_str!("../../../openapi.json")).unwrap();
    let shown = |path: &str, method: &Method| &document["paths"][path][method.as_str().to_lowercase()]["x-need"];
    let wrong: Vec<_> = guarded().into_iter().filter(|(path, method, need)| shown(path, method) != need).collect();
    assert_eq!(wrong, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_by_every_role() {
    let world = World::of(1).await;
    let address = listen(&world, 0).await;
    tenant_project(&world, "mine").await;
    let mut callers = vec![("nobody".to_owned(), member_of(&world, address, &[]).await, "")];
    for (role, project, needs) in ROLES {
        let remote = member_of(&world, address, &[(*project, role)]).await;
        callers.push((format!("{role} of {project:?}"), remote, needs));
    }
    let mut wrong = Vec::new();
    // The older roots of instances have the same entries in the table.
    let aliases = |path: &str| path.starts_with("/1.0/containers") || path.starts_with("/1.0/virtual-machines");
    for (path, method, need) in guarded().into_iter().filter(|(path, ..)| !aliases(path)) {
        for (name, remote, needs) in &callers {
            let scrapes = path == "/1.0/metrics" && name.starts_with("can_view_metrics");
            let allowed = need == "nothing" || scrapes || needs.split(' ').any(|held| held == need);
            let body = json!({"name": "", "config": {"restricted": "true"}});
            let answer = match (path.as_str(), &method) {
                ("/1.0/projects", &Method::POST) => remote.post(&path, body).await,
                _ => send(remote, &method, &filled(&path, false), "project=mine").await,
            };
            if (answer.code == 403) == allowed || answer.code == 500 {
                wrong.push(format!(
                    "{name}: {method} {path}: {} {}",
                    answer.code,
                    String::from_utf8_lossy(&answer.bytes)
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_in_one_project_changes_nothing_in_another() {
    let world = World::of(1).await;
    tenant_project(&world, "mine").await;
    secrets(&world).await;
    let caller = member_of(&world, listen(&world, 0).await, &[(Some("mine"), "operator"), (None, "viewer")]).await;
    let mut wrong = Vec::new();
    for (path, method, need) in guarded() {
        if !["nothing", "view", "inspect"].contains(&need) {
            let answer = send(&caller, &method, &filled(&path, true), "project=hidden&path=/").await;
            // These name no project: they refuse what they do not find among the caller's own.
            let refused = answer.code == 403 || answer.code == 404 && path.starts_with("/1.0/operations/");
            if !refused {
                wrong.push(format!("{method} {path}: {} {}", answer.code, String::from_utf8_lossy(&answer.bytes)));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn viewers_get_no_secret() {
    let world = World::of(1).await;
    secrets(&world).await;
    let admin = world.client();
    let address = listen(&world, 0).await;
    let keys = ["environment.PASSWORD", "cloud-init.user-data", "user.vendor-data", "user.meta-data"];
    let config = json!({"config": keys.iter().map(|key| ((*key).to_owned(), json!("hunter2"))).collect::<serde_json::Map<_, _>>()});
    admin.patch("/1.0/profiles/default?project=hidden", config.clone()).await.ok();
    admin.patch("/1.0/profiles/topsecretp?project=hidden", config.clone()).await.ok();
    admin.patch("/1.0/instances/topsecret1?project=hidden", config).await.ok();
    admin.done(admin.post("/1.0/instances/topsecret1/snapshots?project=hidden", json!({"name": "x"})).await).await;
    let server = json!({"core.proxy_http": "http://u:hunter2@192.0.2.1:3128", "oidc.client.secret": "hunter2"});
    admin.patch("/1.0", json!({"config": server})).await.ok();
    let zone = json!({"name": "x", "config": {"peers.a.address": "192.0.2.1", "peers.a.key": "hunter2hunter2hunter2hunter2hunt"}});
    admin.post("/1.0/network-zones", zone).await.ok();
    let filtered = "/1.0/instances?project=hidden&filter=config.environment.PASSWORD%20eq%20hunter2";
    for (project, role, reads) in
        [(None, "viewer", false), (Some("hidden"), "viewer", false), (Some("hidden"), "customer", true)]
    {
        let caller = member_of(&world, address, &[(project, role)]).await;
        let mut leaks = std::collections::BTreeSet::new();
        for (path, method, _) in
            routes().into_iter().filter(|(path, method, _)| method == Method::GET && path != "/1.0/openapi.json")
        {
            for query in ["recursion=0&project=hidden", "recursion=1&project=hidden", "recursion=2&all-projects=true"] {
                if String::from_utf8_lossy(&send(&caller, &method, &filled(&path, true), query).await.bytes)
                    .contains("hunter2")
                {
                    leaks.insert(path.clone());
                }
            }
        }
        assert_eq!(caller.get(filtered).await.ok().as_array().unwrap().len(), usize::from(reads), "{role}");
        assert_eq!(!leaks.is_empty(), reads, "{role} of {project:?}: {leaks:?}");
        assert!(!leaks.contains("/1.0") && !leaks.iter().any(|path| path.contains("zones")), "{leaks:?}");
        let shown = caller.get("/1.0/instances/topsecret1?project=hidden").await.ok();
        assert_eq!(shown["config"]["environment.PASSWORD"], if reads { "hunter2" } else { "" });
    }
}
