//! Logins with the real programs, on a cluster of three members. The steps depend on each other.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::os::unix::fs::PermissionsExt;

use basalt_tests::compat::{Cli, Client, Terminal};
use basalt_tests::require;
use basalt_tests::testbed::{Options, Testbed};
use serde_json::{Value, json};

const PASSWORD: &str = "correct horse battery";

fn curl(cli: &Cli, arguments: &[&str]) -> Value {
    let output = cli.tool(&[&["curl", "-sSk", "-b", "jar", "-c", "jar"], arguments].concat()).output().unwrap();
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Redeems a link as the login page does, and returns the caller of a request with the new login.
fn open(cli: &Cli, link: &str, password: &str) -> Value {
    let (base, secret) = link.trim().split_once("/ui/login#").unwrap();
    let body = json!({"link": secret, "password": password}).to_string();
    let origin = format!("Origin: {base}");
    let login = curl(cli, &["-H", &origin, "-d", &body, &format!("{base}/1.0/auth/logins")]);
    let proof = format!("X-Basalt-Proof: {}", login["metadata"]["proof"].as_str().unwrap_or_else(|| panic!("{login}")));
    curl(cli, &["-H", &origin, "-H", &proof, &format!("{base}/1.0/auth/identities/current")])["metadata"].take()
}

fn password(bed: &Testbed, cli: &Cli) {
    let first = &bed.nodes[0];
    first.basalt(&["auth", "group", "create", "admins", "--role", "admin"]).unwrap();
    let invitation = first.basalt(&["auth", "user", "create", "alice", "--group", "admins"]).unwrap();
    assert_eq!(open(cli, &invitation, PASSWORD)["name"], "alice");

    let url = bed.nodes[1].url();
    let arguments = ["login", &url, "--user", "alice", "--name", "lab", "--switch", "--accept-certificate"];
    let mut terminal = Terminal::start(&cli.command(&arguments), 200, 24).unwrap();
    terminal.expect("Password: ").unwrap();
    terminal.type_in(&format!("{PASSWORD}\n")).unwrap();
    terminal.expect("Logged in to lab as local/alice").unwrap();
    assert!(terminal.wait().unwrap().success() && !terminal.shown().contains(PASSWORD), "{}", terminal.shown());
    let file = cli.home().join("conf/credentials.toml");
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    cli.run_with_input(&["auth", "user", "password"], &format!("{PASSWORD}\n{PASSWORD}2\n{PASSWORD}2\n"));
    cli.run(&["remote", "rename", "lab", "prod"]);
    let logins = cli.line(&["auth", "login", "list", "-f", "csv"]);
    assert!(logins.lines().count() == 1 && logins.ends_with("YES"), "{logins}");
}

fn tunnel(cli: &Cli) {
    let mut terminal = Terminal::start(&cli.command(&["web", "--tunnel", "--quiet"]), 200, 24).unwrap();
    terminal.expect("\n").unwrap();
    let link = terminal.shown().trim().to_owned();
    assert!(link.starts_with("http://localhost:"), "{link}");
    let server = curl(cli, &[&format!("{}/1.0", link.split("/ui/").next().unwrap())]);
    assert_eq!(server["metadata"]["auth"], "untrusted", "the tunnel adds no credential");
    assert_eq!(open(cli, &link, "")["name"], "alice");
    terminal.type_in("\x03").unwrap();
    assert!(terminal.wait().unwrap().success());
}

fn token(bed: &Testbed, cli: &Cli) {
    let token = cli.line(&["auth", "token", "create", "ci", "--expiry", "1d"]);
    cli.run(&["logout"]);
    assert!(cli.try_run(&["auth", "identity", "info"]).is_err());
    let from_environment = cli.command(&["auth", "identity", "info"]).env("BASALT_TOKEN", &token).output().unwrap();
    assert!(String::from_utf8_lossy(&from_environment.stdout).contains("name: ci"), "{from_environment:?}");
    cli.run_with_input(&["login", "prod"], &token);
    assert!(cli.line(&["auth", "token", "list", "-f", "csv"]).starts_with("ci,admins,"));
    for (action, state) in [("disable", ",maker disabled"), ("enable", ",enabled")] {
        bed.nodes[1].basalt(&["auth", "identity", action, "local/alice"]).unwrap();
        let listed = bed.nodes[1].basalt(&["auth", "token", "list", "-f", "csv"]).unwrap();
        assert!(listed.trim_end().ends_with(state), "{listed}");
    }
    // Follows an operation.
    cli.run(&["create", "--empty", "c1"]);

    let incus = Cli::new(Client::Incus, bed).unwrap();
    std::fs::create_dir_all(incus.home().join("conf/oidctokens")).unwrap();
    std::fs::write(incus.home().join("conf/oidctokens/prod.json"), json!({"access_token": token}).to_string()).unwrap();
    // Without a provider, `incus` refuses `--auth-type oidc`.
    let url = bed.nodes[2].url();
    incus.run(&["remote", "add", "prod", &url, "--accept-certificate", "--public"]);
    let remotes = json!({"remotes": {"prod": {"addr": url, "auth_type": "oidc", "public": false}}});
    std::fs::write(incus.home().join("conf/config.yml"), remotes.to_string()).unwrap();
    assert_eq!(incus.line(&["list", "prod:", "-f", "csv", "-c", "n"]), "c1");
    incus.run(&["delete", "prod:c1"]);

    cli.run(&["auth", "token", "delete", "ci"]);
    assert!(cli.try_run(&["list"]).unwrap_err().to_string().contains("basalt login"));
}

#[test]
fn clients_log_in_without_a_certificate() {
    require!(Cli::missing(Client::Incus));
    let bed = Testbed::cluster(&Options::fake(3)).unwrap();
    let cli = Cli::new(Client::Basalt, &bed).unwrap();
    password(&bed, &cli);
    tunnel(&cli);
    token(&bed, &cli);

    bed.nodes[1..].iter().for_each(|node| node.kill());
    let link = bed.nodes[0].basalt(&["web"]).unwrap();
    assert_eq!(link.lines().count(), 1, "{link}");
    assert_eq!(open(&cli, &link, "")["authentication_method"], "unix");
}
