//! The audit log: what is recorded, who sees it, and how the logs of several members are merged.

use std::sync::Arc;

use axum::body::Body;
use basalt_api::Origin;
use basalt_model::{NodeId, ProjectName};
use basalt_service::event::LifecycleEvent;
use basalt_service::identity::PeerCertificate;
use basalt_types::audit::{Kind, Page, Record, Role};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{Method, Request};
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::access::{Remote, listen, tenant};
use crate::client::Answer;
use crate::roles::{member_of, tenant_project};
use crate::world::{World, eventually, offline};

#[track_caller]
fn page(answer: &Answer) -> Page {
    serde_json::from_value(answer.ok()).unwrap()
}

/// Returns the records that an administrator gets, oldest first.
async fn records(world: &World, query: &str) -> Vec<Record> {
    let page = page(&world.client().get(&format!("/1.0/audit?limit=1000&{query}")).await);
    page.records.into_iter().rev().collect()
}

async fn project(world: &World, name: &str, mut config: Value) {
    config["features.profiles"] = json!("true");
    world.client().post("/1.0/projects", json!({"name": name, "config": config})).await.ok();
    let devices = json!({"root": {"type": "disk", "path": "/", "pool": "default"}});
    world.client().patch(&format!("/1.0/profiles/default?project={name}"), json!({"devices": devices})).await.ok();
}

/// Returns the contents of a member's files.
fn stored(world: &World, number: u64) -> String {
    let files = std::fs::read_dir(world.directory.path().join(format!("state{number}/audit"))).into_iter().flatten();
    files.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forwarded_request_is_recorded_once_with_its_end_and_without_values() {
    let world = World::of(2).await;
    let client = world.client();
    let config = json!({"user.kept": "hunter2", "user.gone": "hunter2"});
    let body = json!({"name": "c1", "source": {"type": "none"}, "start": true, "config": config});
    client.done(client.post("/1.0/instances?target=node2", body).await).await;
    let mut instance = client.get("/1.0/instances/c1").await.ok();
    instance["config"].as_object_mut().unwrap().remove("user.gone");
    instance["config"]["user.new"] = json!("hunter2");
    client.done(client.put("/1.0/containers/%631", instance).await).await;
    client.patch("/1.0/instances/c1", json!({"config": {"limits.memory": "hunter2"}})).await.error(400);
    let exec = json!({"command": ["true", "hunter2"], "environment": {"A": "hunter2"}});
    let exec = client.done(client.post("/1.0/instances/c1/exec", exec).await).await;
    let file = client.get("/1.0/instances/c1/files?path=/hunter2").await.code.as_u16();
    client.post("/1.0/instances/c1/plan", json!({})).await;
    world.create("c10", false).await;

    let of_c1 = async |kind: Kind| {
        let all = records(&world, "object=/1.0/instances/c1").await;
        all.into_iter().filter(|record| record.kind == kind).collect::<Vec<_>>()
    };
    let requests = of_c1(Kind::Request).await;
    let line =
        |r: &Record| format!("{} {} {} {} [{}] {}", r.member, r.verb, r.route, r.status, r.keys.join(" "), r.program);
    assert_eq!(
        requests.iter().map(line).collect::<Vec<_>>(),
        [
            "node1 POST /1.0/instances 202 [user.gone user.kept] ",
            "node1 PUT /1.0/containers/{name} 202 [user.gone user.new] ",
            "node1 PATCH /1.0/instances/{name} 400 [limits.memory] ",
            "node1 POST /1.0/instances/{name}/exec 202 [] true",
            &format!("node1 GET /1.0/instances/{{name}}/files {file} [] "),
        ]
    );
    assert!(requests.iter().all(|r| r.identity.starts_with("unix/") && r.project == "default"), "{requests:?}");
    assert!(requests[2].error.contains("limits.memory"), "{:?}", requests[2]);

    eventually("the ends are recorded", async || of_c1(Kind::Operation).await.len() == 3).await;
    let end = of_c1(Kind::Operation).await.pop().unwrap();
    assert_eq!((end.member.as_str(), end.status, &end.operation), ("node2", 200, &exec.id));
    assert_eq!((&end.identity, &end.operation), (&requests[3].identity, &requests[3].operation));
    let files = stored(&world, 1) + &stored(&world, 2);
    assert!(files.contains("user.new") && !files.contains("hunter2"), "{files}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_merge_all_members_and_name_the_missing() {
    let world = World::of(4).await;
    let names: Vec<String> = (0..14).map(|number| format!("p{number}")).collect();
    for (name, node) in names.iter().zip([0, 1, 1, 1, 2, 3].into_iter().cycle()) {
        world.nodes[node].client.post("/1.0/profiles", json!({"name": name})).await.ok();
    }
    let mut found = Vec::new();
    let mut cursor = String::new();
    loop {
        let next = page(&world.client().get(&format!("/1.0/audit?limit=3&cursor={cursor}")).await);
        assert!(next.records.len() <= 3 && next.missing.is_empty(), "{next:?}");
        found.extend(next.records);
        // Later records do not shift the pages.
        world.nodes[2].client.patch("/1.0/profiles/p0", json!({})).await.ok();
        cursor = next.cursor;
        if cursor.is_empty() {
            break;
        }
    }
    found.reverse();
    let objects =
        |records: &[Record]| records.iter().map(|r| r.object.replace("/1.0/profiles/", "")).collect::<Vec<_>>();
    assert_eq!(objects(&found), names);
    let between = format!("since={}&until={}", found[3].time, found[6].time);
    assert_eq!(objects(&records(&world, &between).await), names[3..6]);
    for wrong in ["limit=0", "limit=1001", "since=yesterday", "cursor=x", "object=c1"] {
        let error = world.client().get(&format!("/1.0/audit?{wrong}")).await.error(400);
        assert!(error.starts_with(wrong.split('=').next().unwrap()), "{error}");
    }

    let _router = world.peers.cut_off(NodeId(2));
    world.propose(offline(3)).await;
    let partial = page(&world.client().get("/1.0/audit").await);
    assert_eq!(objects(&partial.records), ["p12", "p11", "p6", "p5", "p0"]);
    let missing: Vec<String> = partial.missing.iter().map(|m| format!("{}: {}", m.member, m.reason)).collect();
    assert_eq!(missing, ["node2: member 2 cannot be reached", "node3: it is offline"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_sees_its_own_project_and_nothing_about_others() {
    let world = World::of(2).await;
    project(&world, "shop", json!({})).await;
    world.client().post("/1.0/profiles?project=shop", json!({"name": "former"})).await.ok();
    world.client().delete("/1.0/profiles/former?project=shop").await.ok();
    world.client().delete("/1.0/projects/shop").await.ok();
    project(&world, "shop", json!({"limits.instances": "0"})).await;
    project(&world, "rival", json!({})).await;
    let address = listen(&world, 1).await;
    let own = tenant(&world, address, "shop").await;
    let rival = tenant(&world, address, "rival").await;
    rival.post("/1.0/profiles?project=shop", json!({"name": "intruder"})).await.error(404);
    own.post("/1.0/instances?project=shop", json!({"name": "c1", "source": {"type": "none"}})).await.error(400);
    own.send(Method::PATCH, "/1.0/projects/shop", json!({"config": {"limits.instances": "9"}})).await.error(403);
    world.nodes[0].api.tasks.events.publish_lifecycle(LifecycleEvent {
        action: "instance-migrated".into(),
        source_url: "/1.0/instances/web".into(),
        name: "web".into(),
        project: ProjectName::new("shop").ok(),
        requestor: None,
        context: serde_json::from_value(json!({"reason": "failover", "from": "node2", "to": "node1"})).unwrap(),
    });
    eventually("the failover is recorded", async || !records(&world, "object=/1.0/instances/web").await.is_empty())
        .await;
    assert_eq!(records(&world, "object=/1.0/instances/web").await[0].detail, "from node2 to node1");

    let answer = own.get("/1.0/audit").await;
    let me = format!("tls/{}", own.fingerprint());
    let line = |r: &Record| format!("{}|{}|{}|{}", r.identity.replace(&me, "me"), r.address, r.object, r.action);
    assert_eq!(
        page(&answer).records.iter().rev().map(line).collect::<Vec<_>>(),
        [
            "provider||/1.0/projects/shop|",
            "provider||/1.0/profiles/default|",
            "me|127.0.0.1|/1.0/instances/c1|",
            "||/1.0/projects/shop|quota-reached",
            "me|127.0.0.1|/1.0/projects/shop|",
            "||/1.0/instances/web|instance-failover",
        ]
    );
    let text = String::from_utf8_lossy(&answer.bytes);
    assert!(!text.contains("node") && !text.contains("unix"), "{text}");
    let all = records(&world, "project=shop").await;
    let intruder = all.iter().find(|record| record.object == "/1.0/profiles/intruder").unwrap();
    assert_eq!((intruder.role, intruder.name.as_str()), (Some(Role::Outsider), "tenant"));
    for (query, count) in [(format!("identity={}", all[0].identity), 0), ("identity=provider".into(), 2)] {
        assert_eq!(page(&own.get(&format!("/1.0/audit?{query}")).await).records.len(), count, "{query}");
    }
    assert_eq!(page(&own.get("/1.0/audit?project=rival").await).records, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_strangers_are_summed_and_a_shutdown_loses_nothing() {
    let world = World::of(1).await;
    let stranger = Remote::new(listen(&world, 0).await, false);
    stranger.get("/1.0").await.ok();
    for number in 0..10 {
        stranger.get(&format!("/1.0/nonesuch{number}")).await.error(403);
    }
    let api = &world.nodes[0].api;
    api.tasks.spawner.shutdown().cancel();
    api.wait_until_drained().await;
    let records: Vec<Record> = stored(&world, 1).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let counts: Vec<_> = records.iter().map(|r| (r.address.as_str(), r.status, r.count)).collect();
    assert_eq!(counts, [1, 1, 1, 7].map(|count| ("127.0.0.1", 403, count)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_gets_429_and_abandoned_requests_are_recorded() {
    let world = World::of(1).await;
    project(&world, "shop", json!({})).await;
    let own = tenant(&world, listen(&world, 0).await, "shop").await;
    let router = basalt_api::router(&world.nodes[0].api);
    let certificate = Arc::new(PeerCertificate::new(&own.der));
    let send = |_| {
        let origin = Origin::Tls { certificate: Some(certificate.clone()), remote: "127.0.0.1:1".parse().unwrap() };
        let request = Request::delete("/1.0/profiles/nonesuch?project=shop").extension(origin);
        router.clone().oneshot(request.body(Body::empty()).unwrap())
    };
    let mut flood = (0..10_000).map(send).collect::<FuturesUnordered<_>>();
    let mut served = 0;
    let refused = loop {
        match flood.next().await.unwrap().unwrap() {
            response if response.status() == 404 => served += 1,
            response => break response,
        }
    };
    // Requests that were admitted can end after the first refusal.
    assert!(served > 0);
    assert_eq!((refused.status().as_u16(), refused.headers()["retry-after"].to_str().unwrap()), (429, "11"));
    // As a server does when its clients disconnect.
    drop(flood);
    let newest = records(&world, "project=shop").await;
    assert!(newest.iter().any(|record| record.status == 429));
    assert!(newest.iter().any(|record| record.status == 0 && record.error.contains("may have taken effect")));
    world.client().post("/1.0/profiles?project=shop", json!({"name": "staff"})).await.ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_cannot_be_written_warns_and_catches_up() {
    let world = World::of(1).await;
    let obstacle = world.directory.path().join("state1/audit");
    std::fs::write(&obstacle, "").unwrap();
    world.client().post("/1.0/profiles", json!({"name": "p"})).await.ok();
    let is = async |status: &str| {
        let warnings = world.client().get("/1.0/warnings?recursion=1").await.ok();
        warnings.as_array().unwrap().iter().any(|w| w["type"] == "Audit log cannot be written" && w["status"] == status)
    };
    eventually("the warning is raised", async || is("new").await).await;
    assert_eq!(page(&world.client().get("/1.0/audit").await).missing[0].member, "node1");
    std::fs::remove_file(&obstacle).unwrap();
    eventually("the warning is resolved", async || is("resolved").await).await;
    assert_eq!(records(&world, "").await[0].object, "/1.0/profiles/p");
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_and_their_failures_name_the_identity_and_no_secret() {
    let world = World::of(1).await;
    let browser = Remote::new(listen(&world, 0).await, false);
    let link = world.client().post("/1.0/auth/links", json!({})).await.ok()["secret"].clone();
    browser.post("/1.0/auth/logins", json!({"link": link})).await.ok();
    browser.post("/1.0/auth/logins", json!({"name": "alice", "password": "hunter2 hunter2"})).await.error(403);
    assert_eq!(browser.get("/oidc/callback?code=hunter2").await.code, 303);
    let all = records(&world, "").await;
    let line = |r: &Record| format!("{:?} {} {} {} {}", r.kind, r.identity, r.method, r.address, r.error.is_empty());
    assert_eq!(
        all[1..].iter().map(line).collect::<Vec<_>>(),
        [
            &format!("Login {} link 127.0.0.1 true", all[0].identity),
            "Login local/alice password 127.0.0.1 false",
            "Login  oidc 127.0.0.1 false",
        ]
    );
    let files = stored(&world, 1);
    assert!(!files.contains("hunter2") && !files.contains(link.as_str().unwrap()), "{files}");
}

#[tokio::test(flavor = "multi_thread")]
async fn inspections_of_a_link_are_summed() {
    let world = World::of(1).await;
    let stranger = Remote::new(listen(&world, 0).await, false);
    let link = world.client().post("/1.0/auth/links", json!({})).await.ok()["secret"].clone();
    for _ in 0..10 {
        stranger.post("/1.0/auth/links/inspect", json!({"link": link})).await.ok();
    }
    let api = &world.nodes[0].api;
    api.tasks.spawner.shutdown().cancel();
    api.wait_until_drained().await;
    let records: Vec<Record> = stored(&world, 1).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let counts: Vec<_> = records.iter().filter(|r| r.route.ends_with("/inspect")).map(|r| r.count).collect();
    assert_eq!(counts, [1, 1, 1, 7]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_sees_a_project_manager_as_the_provider() {
    let world = World::of(1).await;
    let address = listen(&world, 0).await;
    let panel = member_of(&world, address, &[(None, "project_manager")]).await;
    panel.post("/1.0/projects", json!({"name": "shop", "config": {"restricted": "true"}})).await.ok();
    panel.post("/1.0/profiles?project=shop", json!({"name": "p"})).await.ok();
    let seen = page(&tenant(&world, address, "shop").await.get("/1.0/audit").await);
    assert_eq!(seen.records.iter().map(|r| r.identity.as_str()).collect::<Vec<_>>(), ["provider"; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tokens_of_a_tenant_share_one_rate() {
    let world = World::of(1).await;
    tenant_project(&world, "shop").await;
    let own = member_of(&world, listen(&world, 0).await, &[(Some("shop"), "viewer")]).await;
    let mut tokens = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        let made = own.post("/1.0/auth/identities/bearer", json!({"name": name})).await.ok();
        tokens.push(format!("Bearer {}", made["token"].as_str().unwrap()));
    }
    let router = basalt_api::router(&world.nodes[0].api);
    let send = |token: &String| {
        let origin = Origin::Tls { certificate: None, remote: "127.0.0.1:1".parse().unwrap() };
        let request = Request::delete("/1.0/auth/logins/nonesuch").extension(origin).header("authorization", token);
        router.clone().oneshot(request.body(Body::empty()).unwrap())
    };
    // No token exceeds the burst by itself.
    let mut flood = tokens.iter().cycle().take(5000).map(send).collect::<FuturesUnordered<_>>();
    while flood.next().await.expect("the flood is refused").unwrap().status() != 429 {}
}

/// Returns the descriptions of the records, oldest first.
async fn described(world: &World, query: &str) -> Vec<String> {
    records(world, query).await.into_iter().map(|record| record.description).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_covers_all_members_and_only_what_its_reader_sees() {
    let world = World::of(2).await;
    project(&world, "shop", json!({})).await;
    let other = &world.nodes[1].client;
    other.post("/1.0/profiles?project=shop", json!({"name": "old"})).await.ok();
    other.delete("/1.0/profiles/old?project=shop").await.ok();
    for _ in 0..10 {
        other.patch("/1.0/profiles/default?project=shop", json!({})).await.ok();
    }
    let found = page(&world.client().get("/1.0/audit?limit=2&search=delete+OLD").await);
    assert_eq!(found.records.iter().map(|r| r.description.as_str()).collect::<Vec<_>>(), ["Delete profile"]);
    let own = tenant(&world, listen(&world, 0).await, "shop").await;
    for (search, count) in [("delete", 1), ("delete+node2", 0), ("delete+unix", 0)] {
        assert_eq!(records(&world, &format!("search={search}")).await.len(), 1, "{search}");
        assert_eq!(page(&own.get(&format!("/1.0/audit?search={search}")).await).records.len(), count, "{search}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_names_the_credential_and_only_what_has_changed() {
    let world = World::of(1).await;
    project(&world, "shop", json!({})).await;
    let client = world.client();
    let mut shop = client.get("/1.0/projects/shop").await.ok();
    shop["config"]["user.plan"] = json!("small");
    shop["description"] = json!("A shop");
    client.put("/1.0/projects/shop", shop).await.ok();
    assert_eq!(described(&world, "search=change+project+shop").await, ["Change project: description, user.plan"]);
    client.post("/1.0/network-acls", json!({"name": "web", "config": {"user.a": "b"}})).await.ok();
    let mut acl = client.get("/1.0/network-acls/web").await.ok();
    acl["ingress"] = json!([{"action": "allow", "state": "enabled"}]);
    client.put("/1.0/network-acls/web", acl).await.ok();
    assert_eq!(described(&world, "search=change+acl").await, ["Change network ACL: ingress"]);

    let address = listen(&world, 0).await;
    let owner = member_of(&world, address, &[(None, "admin")]).await;
    let made = owner.post("/1.0/auth/identities/bearer", json!({"name": "ci"})).await.ok();
    let request = Request::delete("/1.0/network-acls/web")
        .header("authorization", format!("Bearer {}", made["token"].as_str().unwrap()));
    Remote::new(address, false).request(request.body(Body::empty()).unwrap()).await.ok();
    let of_owner = records(&world, &format!("identity=tls/{}", owner.fingerprint())).await;
    let [.., creation, deletion] = &of_owner[..] else { panic!("{of_owner:?}") };
    assert_eq!(creation.credential, "certificate");
    assert_eq!(deletion.name, "ci");
    assert_eq!(deletion.credential, format!("API token of {}", creation.name));
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_backups_and_the_end_with_a_project_are_found_under_the_instance() {
    let world = World::of(1).await;
    project(&world, "shop", json!({})).await;
    let client = world.client();
    let web = json!({"name": "web", "source": {"type": "none"}});
    client.done(client.post("/1.0/instances?project=shop", web).await).await;
    let copy = json!({"name": "copy", "source": {"type": "copy", "source": "web", "project": "shop"}});
    client.done(client.post("/1.0/instances", copy).await).await;
    client.post("/1.0/backup-targets", json!({"name": "nas", "driver": "dir", "config": {"path": "/srv"}})).await.ok();
    let run = client.post("/1.0/backup-targets/nas/backups?project=shop", json!({"name": "web"})).await;
    client.done(run).await;
    let backup = client.get("/1.0/backup-targets/nas/backups").await.ok()[0].as_str().unwrap().to_owned();
    client.get(&format!("{backup}/files?path=/etc/shadow")).await;
    let deletion = client.delete("/1.0/projects/shop?force=1").await;
    assert!(deletion.code.is_success(), "{}", deletion.code);

    let traced = async || {
        let all = records(&world, "project=shop&object=/1.0/instances/web").await;
        let own = all.into_iter().filter(|record| record.kind == Kind::Cluster && record.identity.starts_with("unix/"));
        own.map(|record| record.description).collect::<Vec<_>>()
    };
    eventually("the deletion is recorded", async || traced().await.len() >= 4).await;
    assert_eq!(traced().await, ["Read for copy", "Backup requested", "File read from backup", "Deleted with project"]);
}

#[tokio::test]
async fn the_end_with_a_member_is_found_under_the_instance() {
    let world = World::of(2).await;
    world.create_on("web", false, "?target=node2").await;
    world.propose(offline(2)).await;
    world.client().delete("/1.0/cluster/members/node2?force=1").await.ok();
    let is_recorded = async || {
        let all = records(&world, "object=/1.0/instances/web").await;
        all.iter().any(|record| record.action == "deleted-with-member" && record.identity.starts_with("unix/"))
    };
    eventually("the deletion is recorded", is_recorded).await;
}
