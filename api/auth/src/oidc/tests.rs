//! What depends on time, or on a provider that misbehaves. The suite `oidc` has a real provider.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::ClusterState;
use basalt_port::https::{Https, Request, Response};
use basalt_port::{PortError, clock};
use basalt_service::Error;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use tokio::time::advance;

use super::account::Account;
use super::bearer::TokenCache;
use super::browser::BrowserFlow;
use super::budget::MAX_FAILED_ATTEMPTS;
use super::provider::Provider;
use super::settings::Settings;

const ISSUER: &str = "https://id.invalid";

/// Answers each path with a fixed document, or with a 401 if it has none.
#[derive(Default)]
struct Server {
    /// `null` while it is down.
    documents: Mutex<Value>,
    asked: Mutex<Vec<String>>,
}

#[async_trait::async_trait]
impl Https for Server {
    async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, PortError> {
        self.asked.lock().push(request.uri().path().to_owned());
        let documents = self.documents.lock();
        let documents = documents.as_object().ok_or_else(|| PortError::Unavailable("down".into()))?;
        Ok(match documents.get(request.uri().path()) {
            Some(document) => Response::new(document.to_string().into_bytes()),
            None => Response::builder().status(401).body(Vec::new()).unwrap(),
        })
    }
}

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn pair(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

/// Returns the header and the valid claims, with those of `changes`.
fn unsigned(header: &Value, changes: &Value) -> String {
    let expiry = clock::now().0 / 1_000_000 + 600;
    let mut claims = json!({"iss": ISSUER, "aud": "basalt", "sub": "a", "exp": expiry, "email": "a@b", "groups": []});
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    format!("{}.{}", encoded(header.to_string()), encoded(claims.to_string()))
}

fn token(key: u8, changes: &Value) -> String {
    let text = unsigned(&json!({"alg": "EdDSA", "kid": key.to_string()}), changes);
    format!("{text}.{}", encoded(pair(key).sign(text.as_bytes())))
}

struct Member {
    state: ClusterState,
    server: Arc<Server>,
    provider: Provider,
    tokens: TokenCache,
}

impl Member {
    fn new(groups_claim: &str) -> Self {
        let config = [
            ("oidc.issuer", ISSUER),
            ("oidc.client.id", "basalt"),
            ("oidc.groups.claim", groups_claim),
            ("oidc.opaque_tokens", "true"),
            ("core.web_url", "https://console.invalid"),
        ];
        let mut state = ClusterState::default();
        state.config.extend(config.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let server = Arc::new(Server::default());
        let provider = Provider::new(Settings::from_state(&state).unwrap(), server.clone());
        let member = Member { state, server, provider, tokens: TokenCache::default() };
        member.publish(1);
        member
    }

    fn serve(&self, path: &str, document: Value) {
        self.server.documents.lock()[path] = document;
    }

    fn publish(&self, key: u8) {
        let at = |path| format!("{ISSUER}/{path}");
        let endpoints = json!({"issuer": ISSUER, "jwks_uri": at("keys"), "userinfo_endpoint": at("me"),
            "authorization_endpoint": at("auth"), "token_endpoint": at("token")});
        self.serve("/.well-known/openid-configuration", endpoints);
        let key = json!({"kid": key.to_string(), "crv": "Ed25519", "x": encoded(pair(key).public_key())});
        self.serve("/keys", json!({"keys": [{"kty": "unknown"}, key]}));
    }

    fn asked(&self, path: &str) -> usize {
        self.server.asked.lock().iter().filter(|asked| asked.starts_with(path)).count()
    }

    async fn check(&self, token: &str) -> Result<Account, Error> {
        self.tokens.verify_token(&self.provider, token).await.map(|(account, _)| account)
    }

    async fn status(&self, token: &str) -> u16 {
        match self.check(token).await {
            Ok(_) => 200,
            Err(Error::Unauthenticated(_)) => 401,
            Err(Error::Unavailable(_)) => 503,
            Err(other) => panic!("{other}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unknown_keys_are_fetched_once_a_minute() {
    let member = Member::new("groups");
    let valid = json!({});
    assert_eq!(member.status(&token(1, &valid)).await, 200);
    for key in 2..10 {
        assert_eq!(member.status(&token(key, &valid)).await, 401);
    }
    member.publish(2);
    assert_eq!((member.status(&token(2, &valid)).await, member.asked("/keys")), (401, 2));
    advance(Duration::from_secs(60)).await;
    assert_eq!([member.status(&token(2, &valid)).await, member.status(&token(1, &valid)).await], [200, 401]);
}

#[tokio::test(start_paused = true)]
async fn old_keys_last_through_an_outage_and_no_longer() {
    let member = Member::new("groups");
    let valid = json!({});
    assert_eq!(member.status(&token(1, &valid)).await, 200);
    *member.server.documents.lock() = Value::Null;
    advance(Duration::from_secs(3600)).await;
    for _ in 0..5 {
        assert_eq!([member.status(&token(1, &valid)).await, member.status(&token(2, &valid)).await], [200, 503]);
    }
    assert_eq!(member.asked("/.well-known"), 2);
    member.publish(2);
    advance(Duration::from_secs(60)).await;
    assert_eq!(member.status(&token(1, &valid)).await, 401);
}

#[tokio::test(start_paused = true)]
async fn bad_opaque_tokens_neither_flood_the_provider_nor_lock_users_out() {
    let member = Member::new("groups");
    member.tokens.remember("known", "a".into(), tokio::time::Instant::now());
    assert_eq!(member.tokens.cached_subject("known"), None, "it is due for a check");
    for number in 0..100 {
        assert_eq!(member.status(&format!("bad{number}")).await, if number < MAX_FAILED_ATTEMPTS { 401 } else { 503 });
    }
    assert_eq!(member.asked("/me"), MAX_FAILED_ATTEMPTS as usize);
    member.serve("/me", json!({"sub": "a"}));
    assert_eq!(member.status("known").await, 200);
    advance(Duration::from_secs(10)).await;
    for number in 0..100 {
        assert_eq!(member.status(&format!("good{number}")).await, 200);
    }
}

#[tokio::test]
async fn times_have_slack_and_the_client_may_be_in_three_claims() {
    let member = Member::new("groups");
    let now = clock::now().0 / 1_000_000;
    for (changes, status) in [
        (json!({"exp": now - 5, "nbf": now + 30}), 200),
        (json!({"exp": 1e300}), 200),
        (json!({"exp": now - 61}), 401),
        (json!({"exp": null}), 401),
        (json!({"nbf": now + 600}), 401),
        (json!({"aud": ["other", "basalt"]}), 200),
        (json!({"aud": "other", "azp": "basalt"}), 200),
        (json!({"aud": null, "client_id": "basalt"}), 200),
        (json!({"aud": "other"}), 401),
        (json!({"sub": ""}), 401),
        (json!({"groups": (0..1001).map(|number| number.to_string()).collect::<Vec<_>>()}), 401),
        (json!({"padding": "x".repeat(40_000)}), 401),
    ] {
        assert_eq!(member.status(&token(1, &changes)).await, status, "{changes}");
    }
}

#[tokio::test]
async fn missing_claims_come_from_userinfo_of_the_same_subject() {
    let member = Member::new("realm.roles");
    let token = token(1, &json!({}));
    assert!(member.check(&token).await.unwrap().groups.is_empty(), "userinfo refuses the token");
    member.serve("/me", json!({"sub": "a", "email": "other", "realm": {"roles": ["staff", 5]}}));
    let account = Account { subject: "a".into(), name: Some("a@b".into()), groups: ["staff".to_owned()].into() };
    assert_eq!(member.check(&token).await, Ok(account));
    member.serve("/me", json!({"sub": "b", "realm": {"roles": "staff"}}));
    assert_eq!(member.status(&token).await, 401);
}

#[tokio::test]
async fn elliptic_curve_keys_need_no_name() {
    let member = Member::new("groups");
    let random = SystemRandom::new();
    let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
    let stored = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(algorithm, stored.as_ref(), &random).unwrap();
    let (x, y) = pair.public_key().as_ref()[1..].split_at(32);
    member.serve("/keys", json!({"keys": [{"crv": "P-256", "x": encoded(x), "y": encoded(y)}]}));
    let [text, other] = [json!({}), json!({"sub": "b"})].map(|changes| unsigned(&json!({"alg": "ES256"}), &changes));
    let signature = encoded(pair.sign(&random, text.as_bytes()).unwrap());
    assert_eq!(member.status(&format!("{text}.{signature}")).await, 200);
    assert_eq!(member.status(&format!("{other}.{signature}")).await, 401);
}

#[tokio::test]
async fn an_id_token_is_for_one_login_and_client() {
    let member = Member::new("groups");
    let flow = BrowserFlow::begin(&member.state).unwrap();
    let location = flow.authorization_url(&member.provider).await.unwrap();
    let query = |name| form_urlencoded::parse(location.as_bytes()).find(|(key, _)| key == name).unwrap().1;
    assert!(BrowserFlow::resume(&member.state, &flow.cookie, &query("state")).is_ok());
    assert!(BrowserFlow::resume(&member.state, &format!("0{}", flow.cookie), &query("state")).is_err());
    for (changes, accepted) in [
        (json!({"nonce": query("nonce")}), true),
        (json!({"nonce": "other"}), false),
        (json!({"nonce": query("nonce"), "aud": "other", "azp": "basalt"}), false),
        (json!({"nonce": query("nonce"), "azp": "other"}), false),
    ] {
        member.serve("/token", json!({"id_token": token(1, &changes), "access_token": "x"}));
        assert_eq!(flow.authenticate(&member.provider, "code").await.is_ok(), accepted, "{changes}");
    }
}
