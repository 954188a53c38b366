//! The device flow of the stock `incus`.

use basalt_tests::compat::{self, Client, Terminal};
use basalt_tests::provider::Provider;
use serde_json::{Value, json};

use super::Bed;

fn incus(bed: &Bed, arguments: &[&str]) -> Terminal {
    let mut command = bed.cli.command(arguments);
    command.env("SSL_CERT_FILE", &bed.authority.file).env("BROWSER", "none");
    Terminal::start(&command, 200, 24).unwrap()
}

/// Runs `incus`, and returns whether it succeeded, with its output.
fn run(bed: &Bed, arguments: &[&str]) -> (bool, String) {
    let mut terminal = incus(bed, arguments);
    (terminal.wait().unwrap().success(), terminal.shown().trim().to_owned())
}

/// Confirms the code of a device at the provider, as `user`.
pub(crate) fn confirm(bed: &Bed, code: &str, user: &str) {
    let url = format!("{}/device", bed.issuer);
    let jar = format!("{code}.jar");
    let form = bed.browse(&jar, &[&url]).body;
    let secret = form.split("name=\"xsrf\" value=\"").nth(1).unwrap().split('"').next().unwrap();
    let page = bed.browse(&jar, &["-L", "-d", &format!("xsrf={secret}&user_code={code}&confirm=yes"), &url]);
    let end = bed.browse(&jar, &["-L", "-d", &format!("login={user}"), &page.url]);
    assert!(end.body.contains("The device is logged in"), "{end:?}");
}

/// Replaces the client's access token by one that has expired, and has it list the instances.
fn list_after_expiry(bed: &Bed, provider: &Provider) -> (bool, String) {
    let file = bed.cli.home().join("conf/oidctokens/sso.json");
    let read = || serde_json::from_slice::<Value>(&std::fs::read(&file).unwrap()).unwrap();
    let mut stored = read();
    let expired = super::tokens::signed(bed, provider, &json!({"exp": 1000}));
    stored["access_token"] = json!(expired);
    std::fs::write(&file, stored.to_string()).unwrap();
    let listed = run(bed, &["list", "sso:", "-f", "csv", "-c", "n"]);
    // The client stores its new token only after a command has succeeded.
    assert_eq!(read()["access_token"] != expired, listed.0, "{listed:?}");
    listed
}

pub(crate) fn log_in(bed: &Bed, provider: &Provider) {
    let _row = compat::row("remote: log in by OpenID Connect, refresh", Client::Incus);
    let mut adding = incus(bed, &["remote", "add", "sso", &bed.url(0, ""), "--accept-certificate"]);
    adding.expect("Code: ").and_then(|()| adding.expect("\n")).unwrap();
    confirm(bed, adding.shown().split("Code: ").nth(1).unwrap().split_whitespace().next().unwrap(), "alice");
    assert!(adding.wait().unwrap().success(), "{}", adding.shown());

    let first = bed.bed.nodes[0].api();
    let identity = first.get("/1.0/auth/identities/oidc/alice@example.org").unwrap();
    assert_eq!((&identity["groups"], &identity["provider_groups"]), (&json!([]), &json!(["staff"])));
    let exec = ["exec", "sso:c1", "--", "hostname"];
    assert!(!run(bed, &exec).0, "a new identity has no rights");

    let operator = json!({"entity_type": "project", "url": "/1.0/projects/default", "entitlement": "operator"});
    bed.admin("POST", "/1.0/auth/groups", &json!({"name": "operators", "permissions": [operator]}));
    bed.admin("POST", "/1.0/auth/identity-provider-groups", &json!({"name": "staff", "groups": ["operators"]}));
    assert_eq!(run(bed, &exec), (true, "c1".into()));

    // The refreshed token is signed with a key that no member has seen.
    provider.control("rotate", &json!({})).unwrap();
    assert_eq!(list_after_expiry(bed, provider), (true, "c1".into()));

    let mut shell = incus(bed, &["exec", "sso:c1", "--", "sh", "-c", "echo started; sleep 600"]);
    shell.expect("started").unwrap();
    provider.control("groups", &json!({"sub": "alice"})).unwrap();
    let (_, refusal) = list_after_expiry(bed, provider);
    assert!(refusal.contains("needs the right"), "{refusal}");
    shell.wait().expect("the stream ends with the group");
    provider.control("groups", &json!({"sub": "alice", "names": ["staff"]})).unwrap();
}
