//! Trust: tokens, certificates, restrictions.

use basalt_tests::compat::{Cli, Client, Rows, token};
use basalt_tests::testbed::Testbed;
use basalt_tests::wait;
use serde_json::Value;

use super::{Bed, TIMEOUT};

/// Adds remotes in both ways, with separate clients.
pub(crate) fn join(rows: &mut Rows, client: Client, bed: &Testbed) {
    rows.row("remote: add by URL and token, once", || {
        let secret = token(bed, "once").unwrap();
        let first = Cli::named(client, bed, "first").unwrap();
        first.trust(bed.follower().unwrap(), &secret).unwrap();
        first.run(&["list"]);
        let second = Cli::named(client, bed, "second").unwrap();
        let again = second.trust(bed.follower().unwrap(), &secret);
        assert!(again.is_err() || !second.output(&["list"]).status.success(), "a used token was accepted again");
    });
    rows.row("remote: add by token alone", || {
        // The token contains the addresses of the cluster.
        let cli = Cli::named(client, bed, "alone").unwrap();
        cli.run(&["remote", "add", "basalt", &token(bed, "alone").unwrap()]);
        cli.run(&["remote", "switch", "basalt"]);
        cli.run(&["list"]);
        let error = cli.refused(&["remote", "add", "bad", &token(bed, "x").unwrap().replace('e', "f")]);
        assert!(!error.is_empty());
    });
}

pub(crate) fn rows(rows: &mut Rows, bed: &Bed) {
    rows.row("config trust: add, list, show, edit, remove", || certificates(bed));
    rows.row("config trust: tokens, list, revoke", || tokens(bed));
    rows.row("config trust: restricted to a project", || restricted(bed));
}

/// Creates a trust token for another client.
pub(crate) fn add(bed: &Bed, name: &str, more: &[&str]) -> String {
    let how: &[&str] = match bed.cli.client {
        Client::Lxc => &["config", "trust", "add", "--name", name],
        Client::Basalt => &["trust", "token", name],
        _ => &["config", "trust", "add", name],
    };
    let output = bed.run(&[how, more].concat());
    output.split_whitespace().last().unwrap().to_owned()
}

/// The command `config trust`, which is `trust` in our own client.
fn command<'a>(bed: &Bed, words: &[&'a str]) -> Vec<&'a str> {
    let first: &[&str] = if bed.ours() { &["trust"] } else { &["config", "trust"] };
    [first, words].concat()
}

fn trust(bed: &Bed, words: &[&str]) -> String {
    bed.run(&command(bed, words))
}

fn certificates(bed: &Bed) {
    // A certificate that another program has created, added by the operator.
    let openssl = bed
        .tool(&[
            "openssl",
            "req",
            "-x509",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-384",
            "-nodes",
            "-keyout",
            "other.key",
            "-out",
            "other.crt",
            "-days",
            "2",
            "-subj",
            "/CN=other",
        ])
        .output()
        .unwrap();
    assert!(openssl.status.success(), "{openssl:?}");
    trust(bed, &[if bed.lxc() { "add" } else { "add-certificate" }, "other.crt", "--name", "other"]);
    let list = serde_json::from_str::<Value>(&trust(bed, &["list", "--format", "json"])).unwrap();
    let other = list.as_array().unwrap().iter().find(|c| c["name"] == "other").unwrap();
    let fingerprint = other["fingerprint"].as_str().unwrap();
    let shown = trust(bed, &["show", fingerprint]);
    assert!(shown.contains("name: other") && shown.contains("restricted: false"), "{shown}");
    bed.run_with_input(&command(bed, &["edit", fingerprint]), &shown.replace("name: other", "name: renamed"));
    assert!(trust(bed, &["show", fingerprint]).contains("name: renamed"));
    let url = format!("{}/1.0/instances", bed.bed.nodes[2].url());
    let with = ["curl", "-sk", "--cert", "other.crt", "--key", "other.key", &url];
    // Another member learns of the change a moment later.
    let wait_response = |part: &str| {
        wait::until(&format!("{url} returns {part:?}"), TIMEOUT, || {
            let output = bed.tool(&with).output()?;
            let text = String::from_utf8_lossy(&output.stdout);
            anyhow::ensure!(text.contains(part), "{text}");
            Ok(Some(()))
        })
        .unwrap();
    };
    wait_response("/1.0/instances/c1");
    trust(bed, &["remove", &fingerprint[..12]]);
    wait_response("not authorized");
}

fn tokens(bed: &Bed) {
    let secret = add(bed, "guest-1", &[]);
    let list = trust(bed, &["list-tokens"]);
    assert!(list.contains("guest-1"), "{list}");
    trust(bed, &["revoke-token", "guest-1"]);
    let list = trust(bed, &["list-tokens"]);
    assert!(!list.contains("guest-1"), "{list}");
    let late = Cli::named(bed.cli.client, &bed.bed, "late").unwrap();
    let trusted = late.trust(bed.bed.follower().unwrap(), &secret);
    assert!(trusted.is_err() || !late.output(&["list"]).status.success(), "a revoked token was accepted");
    // One that was used is not listed any more.
    let secret = add(bed, "guest-2", &[]);
    Cli::named(bed.cli.client, &bed.bed, "guest-2").unwrap().trust(bed.bed.follower().unwrap(), &secret).unwrap();
    let list = trust(bed, &["list-tokens"]);
    assert!(!list.contains("guest-2"), "{list}");
}

/// A tenant copies and moves within the cluster. For a volume, `lxc` names a member's private address as the source.
fn moves_between_members(bed: &Bed, tenant: &Cli) {
    let run = |line: &str| tenant.run(&line.split(' ').collect::<Vec<_>>());
    let source = &bed.bed.nodes[0].name;
    let target = &bed.bed.nodes[1].name;
    run(&format!("storage volume create default data --target {source}"));
    run(&format!("storage volume move default/data default/data --destination-target {target}"));
    let shown = run("storage volume show default data");
    assert!(shown.contains(&format!("location: {target}")), "{shown}");
    run("storage volume delete default data");
    run(&format!("{} --empty first -s default --target {source}", bed.create()));
    run(&format!("copy first second --target {target}"));
    run(&format!("move first --target {target}"));
    run("delete first second");
}

fn restricted(bed: &Bed) {
    bed.run(&["project", "create", "fence", "-c", "features.images=false"]);
    let restricted: &[&str] =
        if bed.ours() { &["--projects", "fence"] } else { &["--restricted", "--projects", "fence"] };
    let secret = add(bed, "fenced", restricted);
    let other = Cli::named(bed.cli.client, &bed.bed, "fenced").unwrap();
    let option = if bed.lxc() { "--password" } else { "--token" };
    let url = bed.bed.nodes[2].url();
    let line = ["remote", "add", "basalt", &url, "--accept-certificate", option, &secret];
    other.run(&[&line[..], if bed.ours() { &[] } else { &["--project", "fence"] }].concat());
    other.run(&["remote", "switch", "basalt"]);
    other.run(&[bed.create(), "busybox", "mine", "-s", "default"]);
    assert_eq!(other.line(&["list", "--format", "csv", "-c", "n"]), "mine");
    other.refused(&["info", "c1", "--project", "default"]);
    other.refused(&["config", "set", "user.x=y"]);
    other.refused(&["project", "delete", "fence"]);
    moves_between_members(bed, &other);
    other.run(&["delete", "mine"]);
    // Each of the two clients sees the other's changes a moment later.
    let fenced = wait::until("the certificate is listed", TIMEOUT, || {
        let list: Value = serde_json::from_str(&trust(bed, &["list", "--format", "json"]))?;
        Ok(list.as_array().and_then(|all| all.iter().find(|c| c["name"] == "fenced")).cloned())
    })
    .unwrap();
    assert_eq!(fenced["restricted"], true);
    trust(bed, &["remove", fenced["fingerprint"].as_str().unwrap()]);
    wait::until_true("the client is no longer trusted", TIMEOUT, || Ok(!other.output(&["list"]).status.success()))
        .unwrap();
    bed.run(&["project", "delete", "fence"]);
}
