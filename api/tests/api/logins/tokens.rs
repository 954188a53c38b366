//! API tokens.

use serde_json::{Value, json};

use super::local::invite;
use super::{Caller, LOGINS, ME, admin_link, group, redeem};
use crate::world::{World, eventually};

pub(super) const TOKENS: &str = "/1.0/auth/identities/bearer";

pub(super) fn bearer(caller: &Caller, made: &Value) -> Caller {
    caller.with("authorization", &format!("Bearer {}", made["token"].as_str().unwrap()))
}

#[tokio::test]
async fn a_token_has_at_most_the_present_rights_of_its_maker() {
    let world = World::of(1).await;
    group(&world, "operator").await;
    group(&world, "admin").await;
    let stranger = Caller::stranger(&world, 0).await;
    let alice = stranger.log_in(invite(&world, "alice", "operator").await).await;
    for (field, value) in [
        ("groups", json!(["admin"])),
        ("expiry", json!("never")),
        ("expiry", json!("91d")),
        ("expiry", json!("soon")),
        ("subnets", json!(["10.0.0.0/33"])),
    ] {
        assert!(alice.post(TOKENS, json!({"name": "ci", field: value})).await.error(400).starts_with(field));
    }
    let made = alice.post(TOKENS, json!({"name": "ci"})).await.ok();
    let token = bearer(&stranger, &made);
    let text = made["token"].as_str().unwrap();
    token.post("/1.0/profiles", json!({"name": "p1"})).await.ok();
    let secret = text.rsplit('.').next().unwrap();
    assert!(!serde_json::to_string(&world.state().access).unwrap().contains(secret));
    stranger.with("authorization", &format!("Bearer {text}x")).get("/1.0").await.error(401);
    // The token counts, not the login.
    bearer(&stranger.log_in(admin_link(&world).await).await, &made).get("/1.0/certificates").await.error(403);

    world.client().put("/1.0/auth/identities/local/alice", json!({"groups": []})).await.ok();
    token.post("/1.0/profiles", json!({"name": "p2"})).await.error(403);
    alice.delete(&format!("{TOKENS}/ci")).await.ok();
    token.get(ME).await.error(401);
}

#[tokio::test]
async fn subnets_and_the_expiry_bind_a_token_and_what_it_makes() {
    let world = World::of(1).await;
    group(&world, "admin").await;
    let stranger = Caller::stranger(&world, 0).await;
    let make = async |name: &str, expiry: &str, subnet: &str| {
        let body = json!({"name": name, "groups": ["admin"], "expiry": expiry, "subnets": [subnet]});
        world.client().post(TOKENS, body).await.ok()
    };
    let brief = bearer(&stranger, &make("brief", "1S", "127.0.0.1").await);
    world.client().post(TOKENS, json!({"name": "no-groups"})).await.error(400);
    let far = bearer(&stranger, &make("far", "never", "192.0.2.0/24").await);
    assert!(far.get(ME).await.error(403).contains("127.0.0.1"));

    let made = make("near", "1H", "127.0.0.0/8").await;
    let near = bearer(&stranger, &made);
    let login = stranger.post(LOGINS, redeem(&near.post("/1.0/auth/links", json!({})).await)).await;
    assert_eq!(login.ok()["login"]["expires_at"], made["expires_at"]);
    let child = near.post(TOKENS, json!({"name": "child"})).await.ok();
    bearer(&stranger, &child).get(ME).await.ok();
    let text = child["token"].as_str().unwrap();
    let id = basalt_auth::token::unverified_subject(text).unwrap();
    let elsewhere = "192.0.2.1:1".parse().unwrap();
    let refused = basalt_auth::token::identify(&world.nodes[0].api, &id, text, elsewhere).await;
    assert!(refused.unwrap_err().to_string().contains("192.0.2.1"));
    eventually("the token expires", async || brief.get(ME).await.code == 401).await;
}

#[tokio::test]
async fn tokens_follow_their_user() {
    const ALICE: &str = "/1.0/auth/identities/local/alice";
    let world = World::of(1).await;
    let admin = world.client();
    group(&world, "operator").await;
    let stranger = Caller::stranger(&world, 0).await;
    let alice = stranger.log_in(invite(&world, "alice", "operator").await).await;
    let token = bearer(&stranger, &alice.post(TOKENS, json!({"name": "ci"})).await.ok());
    let child = bearer(&stranger, &token.post(TOKENS, json!({"name": "child"})).await.ok());
    for (disabled, shown) in [(true, json!(true)), (false, Value::Null)] {
        admin.patch(ALICE, json!({"disabled": disabled})).await.ok();
        assert_eq!(admin.get(&format!("{TOKENS}/child")).await.ok()["maker_disabled"], shown);
    }
    child.get(ME).await.ok();
    admin.post(&format!("{ALICE}/reset"), json!({})).await.ok();
    token.get(ME).await.error(401);
    child.get(ME).await.error(401);
    assert_eq!(admin.get(TOKENS).await.ok(), json!([]));
}

#[tokio::test]
async fn an_unused_trust_token_expires_after_a_day() {
    let world = World::of(1).await;
    crate::access::add_token(&world, json!({"name": "bob", "token": true})).await;
    let token = world.state().tokens.values().next().unwrap().clone();
    assert_eq!(token.expires_at, token.created_at.plus_secs(86_400));
}
