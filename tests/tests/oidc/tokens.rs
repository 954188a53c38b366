//! Access tokens, sent by `curl`.

use basalt_tests::provider::Provider;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::{AUDIENCE, Bed, device};

const CURRENT: &str = "/1.0/auth/identities/current";

/// Returns a valid token of `carol` with the claims of `changes`.
pub(crate) fn signed(bed: &Bed, provider: &Provider, changes: &Value) -> String {
    let mut claims = json!({"iss": bed.issuer, "aud": AUDIENCE, "sub": "carol", "exp": 1_u64 << 33,
        "email": "carol@example.org", "groups": ["staff"]});
    claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    provider.control("sign", &json!({"claims": claims})).unwrap().as_str().unwrap().to_owned()
}

/// Configures the provider.
pub(crate) fn challenge(bed: &Bed) {
    let methods = || bed.curl(&[&bed.url(0, "/1.0")]).json()["metadata"]["auth_methods"].clone();
    assert_eq!(methods(), json!(["tls"]));
    let plain = bed.bed.nodes[0].basalt(&["config", "set", "oidc.issuer=http://id.invalid"]).unwrap_err();
    assert!(plain.to_string().contains("not an https URL"), "{plain}");
    bed.set(&json!({"oidc.issuer": bed.issuer, "oidc.audience": AUDIENCE, "oidc.groups.claim": "groups",
        "oidc.client.id": "web", "oidc.client.secret": "a secret:+/", "oidc.device.client.id": "basalt"}));
    assert_eq!(methods(), json!(["tls", "oidc"]));
    assert_eq!(bed.curl(&[&bed.url(0, "/1.0/instances")]).status, 403);
    let answer = bed.get("", "/1.0");
    assert_eq!((answer.status, &answer.json()["error_code"]), (401, &json!(401)));
    for prefix in ["x-incus-oidc", "x-lxd-oidc"] {
        let found = ["issuer", "clientid", "audience"].map(|name| answer.header(&format!("{prefix}-{name}")));
        assert_eq!(found, [&bed.issuer, "basalt", AUDIENCE]);
    }
    assert_eq!(answer.header("x-incus-oidc-scopes"), "openid,offline_access,email,profile");
    assert_eq!(answer.header("x-lxd-oidc-scopes"), r#"["openid","offline_access","email","profile"]"#);
}

pub(crate) fn bad_ones(bed: &Bed, provider: &Provider) {
    let with = |changes: Value| signed(bed, provider, &changes);
    let good = with(json!({}));
    let other = with(json!({"sub": "dave", "groups": ["auditors"]}));
    let parts: Vec<_> = good.split('.').collect();
    let others: Vec<_> = other.split('.').collect();
    let headed = |header: Value| format!("{}.{}.", URL_SAFE_NO_PAD.encode(header.to_string()), parts[1]);
    let requests = || {
        let all = provider.control("requests", &json!({})).unwrap();
        (all["/jwks"].clone(), all["/me"].clone())
    };
    let before = requests();
    for (token, why) in [
        (with(json!({"aud": "urn:other", "client_id": "basalt"})), "its audience is not"),
        (with(json!({"iss": "https://id.invalid"})), "its issuer is not"),
        (with(json!({"exp": 1000})), "expired"),
        (headed(json!({"alg": "none"})), "its signature is not one of"),
        (headed(json!({"alg": "HS256"})) + parts[2], "its signature is not one of"),
        (format!("{}.{}.{}", parts[0], others[1], parts[2]), "not signed by a key"),
        ("opaque".to_owned(), "oidc.opaque_tokens"),
    ] {
        let answer = bed.get(&token, "/1.0");
        assert!(answer.status == 401 && answer.body.contains(why), "{why}: {answer:?}");
        assert_eq!(answer.header("x-incus-oidc-issuer"), bed.issuer);
    }
    assert_eq!(requests(), before, "the provider was asked");

    // The same address with another subject is another identity.
    let viewer = json!({"entity_type": "server", "url": "/1.0", "entitlement": "viewer"});
    bed.admin("POST", "/1.0/auth/groups", &json!({"name": "viewers", "permissions": [viewer]}));
    bed.admin("POST", "/1.0/auth/identity-provider-groups", &json!({"name": "auditors", "groups": ["viewers"]}));
    let [carol, dave] = [&good, &other].map(|token| bed.get(token, CURRENT).json()["metadata"].clone());
    assert!(carol["id"] != dave["id"] && carol["name"] == dave["name"], "{carol} {dave}");
    assert_eq!([&carol["effective_groups"][0], &dave["effective_groups"][0]], ["operators", "viewers"]);
    let server = bed.get(&other, "/1.0");
    assert!(server.json()["metadata"]["auth"] == "trusted" && !server.body.contains("a secret"), "{server:?}");

    let path = format!("/1.0/auth/identities/oidc/{}", carol["id"].as_str().unwrap());
    bed.admin("PATCH", &path, &json!({"disabled": true}));
    assert_eq!(bed.get(&good, "/1.0/instances").status, 403, "a 401 would start another login");
    bed.admin("DELETE", &path, &Value::Null);
    assert_eq!(bed.get(&good, "/1.0/instances").status, 200, "a deleted identity is created again");
}

pub(crate) fn opaque_ones(bed: &Bed) {
    let post = |path: &str, form: &str| bed.curl(&["-d", form, &format!("{}/{path}", bed.issuer)]).json();
    let begun = post("device/auth", "client_id=basalt&scope=openid+email");
    device::confirm(bed, begun["user_code"].as_str().unwrap(), "bob");
    let grant = "client_id=basalt&grant_type=urn:ietf:params:oauth:grant-type:device_code&device_code=";
    let granted = post("token", &format!("{grant}{}", begun["device_code"].as_str().unwrap()));
    let token = granted["access_token"].as_str().unwrap();
    bed.set(&json!({"oidc.opaque_tokens": "true"}));
    assert_eq!(bed.get(token, CURRENT).json()["metadata"]["name"], "bob@example.org");
    assert_eq!(bed.get("unknown", CURRENT).status, 401);
    bed.set(&json!({"oidc.opaque_tokens": ""}));
    assert_eq!(bed.get(token, CURRENT).status, 401);
}

pub(crate) fn outage(bed: &Bed, provider: Provider) {
    let [first, complete, without_groups] =
        [json!({"jti": "1"}), json!({"jti": "2"}), json!({"groups": null})].map(|c| signed(bed, &provider, &c));
    assert_eq!(bed.get(&first, "/1.0/instances").status, 200);
    drop(provider);
    assert_eq!(bed.get(&complete, "/1.0/instances").status, 200, "the keys are cached");
    let answer = bed.get(&without_groups, "/1.0/instances");
    assert!(answer.status == 503 && answer.body.contains("provider is unavailable"), "{answer:?}");
}
