//! Logins by link, and the rules for what a browser presents.

mod local;
mod provider;
mod tokens;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::body::Body;
use basalt_model::access::login::LoginCommand;
use basalt_model::access::{AccessCommand, IdentityId, Method as Kind};
use basalt_model::{Cluster, Command};
use basalt_port::clock;
use http::{HeaderName, Method, Request};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

use crate::access::{Remote, SecureSocket, listen, tenant};
use crate::client::Answer;
use crate::streams::next;
use crate::world::World;

const LOGINS: &str = "/1.0/auth/logins";
const ME: &str = "/1.0/auth/identities/current";

/// Client without a certificate that sends these headers. Its requests have the host `x`.
#[derive(Debug, Clone)]
struct Caller {
    address: SocketAddr,
    headers: Vec<(&'static str, String)>,
}

impl Caller {
    async fn stranger(world: &World, node: usize) -> Self {
        Caller { address: listen(world, node).await, headers: Vec::new() }
    }

    fn with(&self, name: &'static str, value: &str) -> Self {
        let mut changed = self.without(name);
        changed.headers.push((name, value.to_owned()));
        changed
    }

    fn without(&self, name: &str) -> Self {
        Caller { headers: self.headers.iter().filter(|(other, _)| *other != name).cloned().collect(), ..*self }
    }

    fn header(&self, name: &str) -> &str {
        &self.headers.iter().find(|(other, _)| *other == name).unwrap().1
    }

    fn request(&self, method: Method, path: &str, body: &Value) -> Request<Body> {
        let start = Request::builder().method(method).uri(path);
        let request = self.headers.iter().fold(start, |request, (name, value)| request.header(*name, value));
        request.body(Body::from(body.to_string())).unwrap()
    }

    async fn send(&self, method: Method, path: &str, body: Value) -> Answer {
        Remote::new(self.address, false).request(self.request(method, path, &body)).await
    }

    async fn get(&self, path: &str) -> Answer {
        self.send(Method::GET, path, Value::Null).await
    }

    async fn post(&self, path: &str, body: Value) -> Answer {
        self.send(Method::POST, path, body).await
    }

    async fn delete(&self, path: &str) -> Answer {
        self.send(Method::DELETE, path, Value::Null).await
    }

    /// Returns the browser that has received this response to a login.
    fn accept(&self, answer: &Answer) -> Self {
        let proof = answer.ok()["proof"].as_str().unwrap().to_owned();
        assert!(!proof.is_empty(), "{}", answer.json());
        let cookie = answer.header("set-cookie").split(';').next().unwrap();
        self.with("cookie", &format!("other=1; {cookie}")).with("x-basalt-proof", &proof)
    }

    async fn log_in(&self, body: Value) -> Self {
        self.accept(&self.post(LOGINS, body).await)
    }

    /// Opens a websocket as a page does.
    async fn websocket(&self, path: &str) -> Result<SecureSocket, String> {
        let mut request = format!("ws://x{path}").into_client_request().unwrap();
        for (name, value) in &self.headers {
            let (name, value) = match *name {
                "x-basalt-proof" => ("sec-websocket-protocol", format!("basalt, basalt.proof.{value}")),
                name => (name, value.clone()),
            };
            request.headers_mut().insert(HeaderName::from_static(name), value.parse().unwrap());
        }
        // Fails like a browser unless the server selects one of the offered subprotocols.
        let opened = tokio_tungstenite::client_async(request, Remote::new(self.address, false).connect().await).await;
        opened.map(|(socket, _)| socket).map_err(|error| error.to_string())
    }
}

/// Returns the body that redeems the link in a response.
fn redeem(link: &Answer) -> Value {
    json!({"link": link.ok()["secret"]})
}

async fn admin_link(world: &World) -> Value {
    redeem(&world.client().post("/1.0/auth/links", json!({})).await)
}

/// Creates a group with a role on the server, or in the default project.
async fn group(world: &World, role: &str) {
    let (kind, url) = if role == "admin" { ("server", "/1.0") } else { ("project", "/1.0/projects/default") };
    let permissions = json!([{"entity_type": kind, "url": url, "entitlement": role}]);
    world.client().post("/1.0/auth/groups", json!({"name": role, "permissions": permissions})).await.ok();
}

#[tokio::test]
async fn a_link_works_once_and_a_login_needs_both_secrets() {
    let world = World::of(1).await;
    let stranger = Caller::stranger(&world, 0).await;
    let link = world.client().post("/1.0/auth/links", json!({})).await;
    let secret = link.ok()["secret"].as_str().unwrap().to_owned();
    assert_eq!(link.ok()["url"], format!("https://127.0.0.1:8443/ui/login#{secret}"));
    assert_eq!(stranger.post("/1.0/auth/links/inspect", redeem(&link)).await.ok()["purpose"], "login");
    let answer = stranger.post(LOGINS, redeem(&link)).await;
    let cookie = answer.header("set-cookie");
    assert!(cookie.starts_with("__Host-"), "{cookie}");
    assert!(cookie.ends_with("; Path=/; Max-Age=43200; Secure; HttpOnly; SameSite=Strict"), "{cookie}");
    assert!(stranger.post(LOGINS, redeem(&link)).await.error(403).contains("used already"));

    let browser = stranger.accept(&answer);
    browser.get("/1.0/certificates").await.ok();
    browser.without("x-basalt-proof").get(ME).await.error(403);
    browser.without("cookie").get(ME).await.error(401);
    browser.with("x-basalt-proof", &format!("{}0", browser.header("x-basalt-proof"))).get(ME).await.error(401);
    let stored = serde_json::to_string(&world.state().access).unwrap();
    for secret in [browser.header("cookie"), browser.header("x-basalt-proof")] {
        assert!(!stored.contains(&secret[secret.len() - 64..]));
    }

    let listed = browser.get(&format!("{LOGINS}?recursion=1")).await.ok();
    assert_eq!(listed, json!([answer.ok()["login"]]));
    assert!(browser.delete(&format!("{LOGINS}/current")).await.header("set-cookie").contains("Max-Age=0"));
    browser.get(ME).await.error(401);
    assert_eq!(browser.get("/1.0").await.ok()["auth"], "untrusted");
    assert!(world.state().access.is_empty());
    browser.log_in(admin_link(&world).await).await.get(ME).await.ok();
}

#[tokio::test]
async fn a_login_has_the_rights_of_its_certificate_and_ends_with_it() {
    let world = World::of(1).await;
    let stranger = Caller::stranger(&world, 0).await;
    let client = tenant(&world, stranger.address, "default").await;
    let browser = stranger.log_in(redeem(&client.post("/1.0/auth/links", json!({})).await)).await;
    browser.get("/1.0/instances").await.ok();
    browser.get("/1.0/certificates").await.error(403);
    let own = format!("/1.0/certificates/{}", client.fingerprint());
    let other = json!({"certificate": Remote::new(stranger.address, true).certificate()});
    assert!(browser.send(Method::PATCH, &own, other).await.error(403).contains("a login cannot"));

    let admin = stranger.post(LOGINS, admin_link(&world).await).await;
    let of_admin = format!("{LOGINS}/{}", admin.ok()["login"]["id"].as_str().unwrap());
    let all = format!("{LOGINS}?all=true");
    assert_eq!(browser.get(&all).await.ok().as_array().unwrap().len(), 1);
    assert_eq!(world.client().get(&all).await.ok().as_array().unwrap().len(), 2);
    browser.get(&of_admin).await.error(404);
    browser.delete(&of_admin).await.error(404);
    // The login counts, not the certificate.
    let both = stranger.accept(&admin).request(Method::GET, "/1.0/certificates", &Value::Null);
    client.request(both).await.ok();

    let unused = redeem(&client.post("/1.0/auth/links", json!({})).await);
    world.client().delete(&format!("/1.0/certificates/{}", client.fingerprint())).await.ok();
    browser.get(ME).await.error(401);
    stranger.post(LOGINS, unused).await.error(403);
}

#[tokio::test]
async fn a_page_of_another_origin_has_no_login_and_no_certificate() {
    let world = World::of(1).await;
    world.client().patch("/1.0", json!({"config": {"core.web_url": "https://cloud.example.org"}})).await.ok();
    let stranger = Caller::stranger(&world, 0).await;
    let browser = stranger.log_in(admin_link(&world).await).await;
    let client = tenant(&world, stranger.address, "default").await;
    for (name, value, code) in [
        ("origin", "https://x", 200),
        ("origin", "https://cloud.example.org", 200),
        ("origin", "wss://x:8443", 200),
        ("sec-fetch-site", "same-origin", 200),
        ("sec-fetch-site", "none", 200),
        ("origin", "https://x:8080", 403),
        ("origin", "http://x", 403),
        ("origin", "https://x.example.org", 403),
        ("origin", "http://localhost:1234", 403),
        ("origin", "null", 403),
        ("sec-fetch-site", "same-site", 403),
        ("sec-fetch-site", "cross-site", 403),
    ] {
        let certified = client.request(stranger.with(name, value).request(Method::GET, ME, &Value::Null)).await;
        let codes = [browser.with(name, value).get(ME).await.code.as_u16(), certified.code.as_u16()];
        assert_eq!(codes, [code; 2], "{name}: {value}");
    }
    let foreign = browser.with("origin", "https://x:8080");
    assert!(foreign.websocket("/1.0/events").await.unwrap_err().contains("403"));
    assert!(foreign.post(LOGINS, admin_link(&world).await).await.error(403).contains("another origin"));
}

#[tokio::test]
async fn streams_take_the_proof_as_a_subprotocol_and_end_with_the_login() {
    // Without a quorum, the login is in the memory of the first member.
    for (has_quorum, owner) in [(true, "node2"), (false, "node1"), (false, "node2")] {
        let world = World::of(2).await;
        world.create_on("c1", true, &format!("?target={owner}")).await;
        let stranger = Caller::stranger(&world, 0).await;
        world.shared.stale.store(!has_quorum, Ordering::SeqCst);
        let browser = stranger.log_in(admin_link(&world).await).await.with("origin", "https://x");
        assert!(browser.without("x-basalt-proof").websocket("/1.0/events").await.unwrap_err().contains("403"));
        let mut events = browser.websocket("/1.0/events?type=logging").await.unwrap();
        let body = json!({"command": ["cat"], "wait-for-websocket": true, "interactive": true});
        let exec = browser.post("/1.0/instances/c1/exec", body).await.ok();
        let path = |fd: &str| {
            let id = exec["id"].as_str().unwrap();
            let secret = exec["metadata"]["fds"][fd].as_str().unwrap();
            format!("/1.0/operations/{id}/websocket?secret={secret}")
        };
        let mut terminal = browser.websocket(&path("0")).await.unwrap();
        let _control = browser.websocket(&path("control")).await.unwrap();
        let listed = world.client().get(LOGINS).await.ok();
        world.client().delete(listed[0].as_str().unwrap()).await.ok();
        for socket in [&mut events, &mut terminal] {
            while next(socket).await.is_some() {}
        }
    }
}

#[tokio::test]
async fn a_ticket_is_for_one_url_and_needs_the_cookie() {
    let world = World::of(2).await;
    let browser = Caller::stranger(&world, 0).await.log_in(admin_link(&world).await).await;
    let ticket = browser.post("/1.0/auth/tickets", json!({"url": "/1.0/profiles/default?project=default"})).await.ok();
    let url = ticket["url"].as_str().unwrap();
    let download = Caller { address: listen(&world, 1).await, ..browser.without("x-basalt-proof") };
    assert_eq!(download.get(url).await.ok()["name"], "default");
    download.get(&url.replace("profiles", "projects")).await.error(401);
    download.without("cookie").get(url).await.error(401);
    download.delete(url).await.error(403);
    browser.post("/1.0/auth/tickets", json!({"url": "https://example.org/1.0/"})).await.error(400);
    browser.delete(&format!("{LOGINS}/current")).await.ok();
    download.get(url).await.error(401);
}

#[tokio::test]
async fn a_member_that_lags_accepts_new_links_and_logins() {
    let world = World::with_late_member(2, Duration::from_millis(150)).await;
    let prompt = Caller::stranger(&world, 0).await;
    let late = Caller::stranger(&world, 1).await;
    late.log_in(admin_link(&world).await).await;
    let browser = prompt.log_in(admin_link(&world).await).await;
    Caller { address: late.address, ..browser }.get(ME).await.ok();
}

#[tokio::test]
async fn the_unix_socket_makes_links_that_the_cluster_cannot_store() {
    let world = World::of(2).await;
    let stranger = Caller::stranger(&world, 0).await;
    world.shared.stale.store(true, Ordering::SeqCst);
    let link = admin_link(&world).await;
    Caller::stranger(&world, 1).await.post(LOGINS, link.clone()).await.error(503);
    let browser = stranger.log_in(link.clone()).await;
    browser.get("/1.0/certificates").await.ok();
    browser.delete(&format!("{LOGINS}/current")).await.ok();
    world.shared.stale.store(false, Ordering::SeqCst);
    browser.get(ME).await.error(401);
    stranger.post(LOGINS, link).await.error(403);
    assert!(world.state().access.is_empty());
}

#[tokio::test]
async fn logins_and_links_are_bounded_in_number_and_time() {
    let world = World::of(1).await;
    let stranger = Caller::stranger(&world, 0).await;
    let answer = stranger.post(LOGINS, admin_link(&world).await).await;
    let first = stranger.accept(&answer);
    let second = stranger.post(LOGINS, redeem(&first.post("/1.0/auth/links", json!({})).await)).await;
    assert_eq!(second.ok()["login"]["expires_at"], answer.ok()["login"]["expires_at"], "no login extends itself");
    for _ in 0..19 {
        stranger.log_in(admin_link(&world).await).await;
    }
    first.get(ME).await.error(401);
    stranger.accept(&second).get(ME).await.ok();
    for _ in 0..21 {
        admin_link(&world).await;
    }
    let count = || (world.state().access.logins.active.len(), world.state().access.logins.links.len());
    assert_eq!(count(), (20, 20));

    let command = |command| Command::Access(AccessCommand::Login(command));
    let mut link = world.state().access.logins.links.values().next().unwrap().clone();
    (link.expires_at, link.identity) = (clock::now(), IdentityId::new(Kind::Unix, "other"));
    let hash = basalt_service::token::hash_secret("old");
    world.nodes[0].cluster.propose(command(LoginCommand::AddLink { hash, link })).await.unwrap();
    assert!(stranger.post(LOGINS, json!({"link": "old"})).await.error(403).contains("expired"));
    for (minutes, left) in [(1, (20, 20)), (5, (20, 0)), (12 * 60, (0, 0))] {
        world.propose(command(LoginCommand::DropExpired { at: clock::now().plus_secs(minutes * 60) })).await;
        assert_eq!(count(), left, "{minutes}");
    }
}

#[tokio::test]
async fn a_login_in_memory_does_not_extend_itself() {
    let world = World::of(2).await;
    let stranger = Caller::stranger(&world, 0).await;
    world.shared.stale.store(true, Ordering::SeqCst);
    let first = stranger.post(LOGINS, admin_link(&world).await).await;
    for is_stale in [true, false] {
        world.shared.stale.store(is_stale, Ordering::SeqCst);
        let link = stranger.accept(&first).post("/1.0/auth/links", json!({})).await;
        let second = stranger.post(LOGINS, redeem(&link)).await;
        assert_eq!(second.ok()["login"]["expires_at"], first.ok()["login"]["expires_at"], "{is_stale}");
    }
}
