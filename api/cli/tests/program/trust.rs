//! What trust tokens and trusted certificates allow, and for how long.

use basalt_client::Token;
use basalt_types::certificate::AddToken;

use crate::server::{Running, sent, text};

fn certificate(running: &Running) -> String {
    let file = running.directory.path().join("acme.crt");
    std::fs::write(&file, "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n").unwrap();
    file.to_str().unwrap().to_owned()
}

#[test]
fn project_is_not_taken_for_projects() {
    let running = Running::start(true);
    let file = certificate(&running);
    for words in [
        &["trust", "token", "acme", "--project", "acme"][..],
        &["--project=acme", "trust", "add", "acme"],
        &["config", "trust", "--project", "acme", "add", "acme"],
        &["trust", "add-certificate", &file, "--project", "acme"],
    ] {
        // The variable does not hide the option.
        let refused = running.command(words).env("BASALT_PROJECT", "acme").output().unwrap();
        assert_eq!((refused.status.code(), text(&refused.stdout).as_str()), (Some(1), ""), "{words:?}");
        assert!(text(&refused.stderr).contains("--projects acme"), "{}", text(&refused.stderr));
    }
    assert!(!sent(&running.server, "POST"));
    assert!(running.run(&["trust", "token", "acme", "--project", "lab", "--projects", "acme"]).status.success());
    let usual = running.command(&["trust", "token", "acme"]).env("BASALT_PROJECT", "lab").output().unwrap();
    assert!(usual.status.success(), "{}", text(&usual.stderr));
}

#[test]
fn scope_and_expiry_are_printed_beside_the_token() {
    let running = Running::start(true);
    for (words, reported) in [
        (&["trust", "token", "admin"][..], ["full access", "never expires"]),
        (&["-q", "trust", "token", "admin"], ["full access", "never expires"]),
        (&["trust", "token", "acme", "--projects", "a,b"], ["projects a, b", "2030-01-02 03:04 UTC"]),
    ] {
        let made = running.run(words);
        assert!(reported.iter().all(|part| text(&made.stderr).contains(part)), "{}", text(&made.stderr));
        let token = text(&made.stdout);
        assert_eq!(AddToken::decode(&token).unwrap().encode() + "\n", token, "scripts read this");
    }
    let added = running.run(&["trust", "add-certificate", &certificate(&running)]);
    assert_eq!(text(&added.stdout), "Added trusted client acme\n");
    assert!(text(&added.stderr).contains("full access"), "{}", text(&added.stderr));
}

#[test]
fn tokens_are_listed_with_scope_and_expiry() {
    let running = Running::start(true);
    let listed = text(&running.run(&["trust", "list-tokens", "-f", "csv"]).stdout);
    assert_eq!(listed, "acme,2030-01-02 03:04 UTC,client,lab\nadmin,never,client,(all)\n");
    let listed: serde_json::Value =
        serde_json::from_slice(&running.run(&["trust", "list-tokens", "-f", "json"]).stdout).unwrap();
    assert_eq!((&listed[0]["restricted"], &listed[0]["projects"][0]), (&true.into(), &"lab".into()));
}

#[test]
fn commands_for_the_whole_cluster_refuse_a_project() {
    let running = Running::start(true);
    for line in [
        "auth token create ci",
        "auth user create alice",
        "auth identity create tls/laptop",
        "web",
        "cluster evacuate node1",
        "storage delete default",
        "config set images.remote_cache_expiry=1",
    ] {
        let words: Vec<&str> = line.split(' ').chain(["--project", "acme"]).collect();
        let refused = running.run(&words);
        let why = text(&refused.stderr);
        assert!(!refused.status.success() && why.contains("--project does not limit"), "{line}: {why}");
    }
    assert!(["POST", "PUT", "DELETE"].iter().all(|method| !sent(&running.server, method)));
}
