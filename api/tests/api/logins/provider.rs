//! Users of an identity provider, after it has authenticated them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use basalt_api::Origin;
use basalt_model::Command;
use basalt_model::access::identity::Oidc;
use basalt_model::access::{AccessCommand, IdentityId, Method, Need};
use basalt_port::clock;
use basalt_service::identity::lease::RightsLease;
use basalt_service::identity::{Identity, PeerCertificate};
use http::Request;
use serde_json::json;
use tower::ServiceExt;

use super::tokens::{TOKENS, bearer};
use super::{Caller, LOGINS, ME, group};
use crate::streams::next;
use crate::world::{World, member};

const ISSUER: &str = "https://127.0.0.1:1/first";

async fn set_issuer(world: &World, issuer: &str) {
    world.client().patch("/1.0", json!({"config": {"oidc.issuer": issuer}})).await.ok();
}

/// Records a user who is an operator.
async fn user(world: &World) -> IdentityId {
    set_issuer(world, ISSUER).await;
    group(world, "operator").await;
    let mapping = json!({"name": "staff", "groups": ["operator"]});
    world.client().post("/1.0/auth/identity-provider-groups", mapping).await.ok();
    let oidc = Oidc { issuer: ISSUER.into(), subject: "s".into(), provider_groups: ["staff".to_owned()].into() };
    let seen = AccessCommand::RecordOidcUser { id: "s".into(), name: "ann".into(), oidc, at: clock::now() };
    world.propose(Command::Access(seen)).await;
    IdentityId::new(Method::Oidc, "s")
}

#[tokio::test]
async fn an_access_token_makes_no_other_credential() {
    let world = World::of(1).await;
    let who = Identity::authenticated(&user(&world).await, None, "127.0.0.1:1".into());
    let forwarded = who.with_rights_for(Need::Nothing, &world.state()).to_header_value();
    // The caller, as a member forwards it after checking its access token.
    let send = async |request: http::request::Builder| {
        let certificate = Arc::new(PeerCertificate { fingerprint: member(1).certificate_fingerprint, der: Vec::new() });
        let origin = Origin::Cluster { certificate, remote: "127.0.0.1:1".parse().unwrap() };
        let request = request.extension(origin).header("x-basalt-forwarded", &forwarded);
        let request = request.body(Body::from(json!({"name": "ci"}).to_string())).unwrap();
        basalt_api::router(&world.nodes[0].api).oneshot(request).await.unwrap().status()
    };
    assert_eq!(send(Request::get("/1.0/instances")).await, 200);
    for path in ["/1.0/auth/links", TOKENS] {
        assert_eq!(send(Request::post(path)).await, 403, "{path}");
    }
}

#[tokio::test]
async fn users_of_a_former_provider_lose_their_logins_tokens_and_streams() {
    for issuer in ["https://127.0.0.1:1/second", ""] {
        let world = World::of(1).await;
        let stranger = Caller::stranger(&world, 0).await;
        let link = basalt_auth::link::create_for_provider_user(&world.nodes[0].api, user(&world).await).await.unwrap();
        let browser = stranger.log_in(json!({"link": link})).await;
        let token = bearer(&stranger, &browser.post(TOKENS, json!({"name": "ci"})).await.ok());
        let mut events = token.websocket("/1.0/events").await.unwrap();
        set_issuer(&world, issuer).await;
        browser.get(ME).await.error(401);
        token.get(ME).await.error(401);
        while next(&mut events).await.is_some() {}
    }
}

#[tokio::test]
async fn tokens_work_only_while_their_user_is_logged_in() {
    let world = World::of(1).await;
    let stranger = Caller::stranger(&world, 0).await;
    let user = user(&world).await;
    let log_in = async || {
        let link = basalt_auth::link::create_for_provider_user(&world.nodes[0].api, user.clone()).await.unwrap();
        stranger.log_in(json!({"link": link})).await
    };
    let browser = log_in().await;
    let token = bearer(&stranger, &browser.post(TOKENS, json!({"name": "ci"})).await.ok());
    let child = bearer(&stranger, &token.post(TOKENS, json!({"name": "child"})).await.ok());
    // A login that the token starts must not keep the token alive.
    let link = token.post("/1.0/auth/links", json!({})).await.ok();
    let derived = stranger.log_in(json!({"link": link["secret"]})).await;
    let mut events = child.websocket("/1.0/events").await.unwrap();

    browser.delete(&format!("{LOGINS}/current")).await.ok();
    for (name, caller) in [("ci", &token), ("child", &child)] {
        assert!(caller.get(ME).await.error(401).contains("log in to the console again"));
        let shown = world.client().get(&format!("{TOKENS}/{name}")).await.ok();
        assert_eq!(shown["maker_logged_out"], true);
        assert_eq!(shown.get("maker_disabled"), None);
    }
    derived.get(ME).await.error(401);
    while next(&mut events).await.is_some() {}

    log_in().await;
    let id = IdentityId::new(Method::Bearer, child.get(ME).await.ok()["id"].as_str().unwrap());
    let state = world.state();
    assert!(state.access.rights(&id, &*state, clock::now()).is_some());
    let after_the_login = clock::now().plus_secs(12 * 3600);
    assert_eq!(state.access.rights(&id, &*state, after_the_login), None);
    assert!(state.access.awaits_login(&id, &*state, after_the_login));
}

#[tokio::test]
async fn a_stream_of_an_access_token_lasts_as_long_as_a_login() {
    let world = World::of(1).await;
    let who = Identity::authenticated(&user(&world).await, None, "127.0.0.1:1".into());
    world.client().patch("/1.0", json!({"config": {"auth.login_expiry": "1S"}})).await.ok();
    let opened_at = Instant::now();
    let lease = RightsLease::new(
        Arc::new(world.nodes[0].cluster.clone()),
        &who.with_rights_for(Need::GuestData, &world.state()),
    );
    tokio::time::timeout(Duration::from_secs(10), lease.wait_until_ended()).await.expect("the stream ends");
    assert!(opened_at.elapsed() >= Duration::from_secs(1));
}
