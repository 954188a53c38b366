//! Local users: invitations, passwords, second factors and delays.

use basalt_port::clock;
use http::Method;
use ring::hmac;
use serde_json::{Value, json};

use super::{Caller, LOGINS, ME, group};
use crate::world::World;

const USERS: &str = "/1.0/auth/identities/local";
const PASSWORD: &str = "correct horse battery";

/// Invites a user with one group, and returns the body that accepts the invitation.
pub(super) async fn invite(world: &World, name: &str, group: &str) -> Value {
    let link = world.client().post(USERS, json!({"name": name, "groups": [group]})).await.ok();
    json!({"link": link["secret"], "password": PASSWORD})
}

fn with(body: &Value, field: &str, value: &str) -> Value {
    let mut body = body.clone();
    body[field] = value.into();
    body
}

/// Returns the code of an authenticator app, so many steps from now.
fn code(secret: &str, ahead: u64) -> String {
    let key = data_encoding::BASE32_NOPAD.decode(secret.as_bytes()).unwrap();
    let step = clock::now().secs() / 30 + ahead;
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &key), &step.to_be_bytes());
    let part = &tag.as_ref()[usize::from(tag.as_ref()[19] % 16)..][..4];
    format!("{:06}", (u32::from_be_bytes(part.try_into().unwrap()) & 0x7fff_ffff) % 1_000_000)
}

#[tokio::test]
async fn a_user_chooses_changes_and_loses_a_password() {
    let world = World::of(1).await;
    group(&world, "viewer").await;
    let stranger = Caller::stranger(&world, 0).await;
    for name in ["", "a/b", "<b>", "-a", &"a".repeat(65)] {
        assert!(world.client().post(USERS, json!({"name": name})).await.error(400).starts_with("name: "));
    }
    let invitation = invite(&world, "alice", "viewer").await;
    let info = stranger.post("/1.0/auth/links/inspect", invitation.clone()).await.ok();
    assert_eq!((&info["purpose"], &info["identity"]), (&json!("password"), &json!("local/alice")));
    assert!(stranger.post(LOGINS, with(&invitation, "password", "eleven char")).await.error(400).contains("12"));
    let first = stranger.log_in(invitation.clone()).await;
    stranger.post(LOGINS, invitation).await.error(403);
    first.get("/1.0/instances").await.ok();
    first.post(USERS, json!({"name": "bob"})).await.error(403);
    let stored = serde_json::to_string(&world.state().access).unwrap();
    assert!(stored.contains("$argon2id$v=19$m=19456,t=2,p=1$") && !stored.contains(PASSWORD), "{stored}");

    let alice = json!({"name": "alice", "password": PASSWORD});
    let wrong = stranger.post(LOGINS, with(&alice, "password", "wrong")).await.error(403);
    assert_eq!(stranger.post(LOGINS, with(&alice, "name", "nobody")).await.error(403), wrong);
    let second = stranger.log_in(alice.clone()).await;
    let change = json!({"password": PASSWORD, "new_password": "another long password"});
    let put = async |body| second.send(Method::PUT, "/1.0/auth/account/password", body).await;
    put(with(&change, "password", "wrong")).await.error(400);
    put(change).await.ok();
    first.get(ME).await.error(401);
    second.get(ME).await.ok();
    stranger.post(LOGINS, alice.clone()).await.error(403);

    let link = world.client().post(&format!("{USERS}/alice/reset"), json!({})).await.ok();
    second.get(ME).await.error(401);
    stranger.post(LOGINS, with(&alice, "password", "another long password")).await.error(403);
    let third = stranger.log_in(json!({"link": link["secret"], "password": PASSWORD})).await;
    world.client().patch(&format!("{USERS}/alice"), json!({"disabled": true})).await.ok();
    third.get(ME).await.error(401);
    assert_eq!(stranger.post(LOGINS, alice).await.error(403), wrong);
}

#[tokio::test]
async fn a_code_is_accepted_once_in_the_whole_cluster() {
    let world = World::of(2).await;
    group(&world, "viewer").await;
    let here = Caller::stranger(&world, 0).await;
    let there = Caller::stranger(&world, 1).await;
    let browser = here.log_in(invite(&world, "alice", "viewer").await).await;
    let totp = "/1.0/auth/account/totp";
    let alice = json!({"name": "alice", "password": PASSWORD});
    let secret = browser.post(totp, alice.clone()).await.ok()["totp"]["secret"].as_str().unwrap().to_owned();
    let enrol = with(&alice, "totp_secret", &secret);
    assert!(browser.post(totp, with(&enrol, "code", "x")).await.error(400).starts_with("code: "));
    let codes = browser.post(totp, with(&enrol, "code", &code(&secret, 0))).await.ok()["recovery_codes"].clone();

    let asked = here.post(LOGINS, alice.clone()).await;
    assert_eq!((&asked.ok()["next"], asked.header("set-cookie")), (&json!("code"), ""));
    let complete = with(&alice, "code", &code(&secret, 1));
    let (one, two) = tokio::join!(here.post(LOGINS, complete.clone()), there.post(LOGINS, complete.clone()));
    assert_ne!(one.code.is_success(), two.code.is_success(), "{one:?} {two:?}");
    there.post(LOGINS, complete).await.error(403);
    let recovery = with(&alice, "code", &codes[0].as_str().unwrap().to_uppercase());
    here.log_in(recovery.clone()).await;
    there.post(LOGINS, recovery.clone()).await.error(403);
    let account = json!({"local": true, "totp": true, "totp_required": false, "recovery_codes": 9});
    assert_eq!(browser.get("/1.0/auth/account").await.ok(), account);

    browser.post(&format!("{totp}/disable"), recovery).await.error(403);
    browser.post(&format!("{totp}/disable"), with(&alice, "code", codes[1].as_str().unwrap())).await.ok();
    here.log_in(alice).await;
}

#[tokio::test]
async fn a_required_second_factor_is_enrolled_before_the_first_login_and_survives_a_reset() {
    let world = World::of(1).await;
    group(&world, "viewer").await;
    group(&world, "admin").await;
    let stranger = Caller::stranger(&world, 0).await;
    let require = async |who| world.client().patch("/1.0", json!({"config": {"auth.require_totp": who}})).await.ok();
    require("admins").await;
    stranger.log_in(invite(&world, "bob", "viewer").await).await;
    let invitation = invite(&world, "alice", "admin").await;
    let asked = stranger.post(LOGINS, invitation.clone()).await.ok();
    assert_eq!((&asked["next"], &asked["proof"]), (&json!("enrol"), &json!("")));
    let secret = asked["totp"]["secret"].as_str().unwrap();
    let enrol = with(&with(&invitation, "totp_secret", secret), "code", &code(secret, 0));
    assert_eq!(stranger.post(LOGINS, enrol).await.ok()["recovery_codes"].as_array().unwrap().len(), 10);

    for (totp, next) in [(false, "code"), (true, "enrol")] {
        let link = world.client().post(&format!("{USERS}/alice/reset"), json!({"totp": totp})).await.ok();
        let body = json!({"link": link["secret"], "password": PASSWORD});
        assert_eq!(stranger.post(LOGINS, body).await.ok()["next"], next);
    }
    require("all").await;
    assert_eq!(stranger.post(LOGINS, json!({"name": "bob", "password": PASSWORD})).await.ok()["next"], "enrol");
}

#[tokio::test]
async fn concurrent_guesses_are_delayed_and_others_are_not() {
    let world = World::of(1).await;
    group(&world, "viewer").await;
    let stranger = Caller::stranger(&world, 0).await;
    let invitation = invite(&world, "alice", "viewer").await;
    let guesses = (0..12).map(|_| stranger.post(LOGINS, json!({"name": "alice", "password": "guess"})));
    let answers = futures_util::future::join_all(guesses).await;
    let delayed = answers.iter().find(|answer| answer.code == 429).expect("some must wait");
    assert!(delayed.error(429).contains("try again in"));
    stranger.log_in(invitation).await;
}
