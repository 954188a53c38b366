//! Ansible's modules for LXD, as packaged by Debian, on a cluster of three real nodes: over a member's unix socket and
//! over HTTPS. Running a playbook again must change nothing. Our own inventory plugin is tested on the same cluster.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::path::Path;

use basalt_tests::compat::{Cli, Client, Rows, token};
use basalt_tests::testbed::Testbed;
use basalt_tests::{facility, host, require};
use serde_json::json;

const FEATURES: [&str; 3] = [
    "modules: lxd_container, lxd_profile, lxd_project, run twice",
    "modules: restarted, frozen, changed, absent",
    "modules: over HTTPS",
];

fn missing() -> facility::Missing {
    let no_ansible = || host::which("ansible-playbook").is_none().then(|| "ansible is not installed".to_owned());
    facility::containers().or_else(no_ansible)
}

/// Runs a playbook, and returns how many tasks changed something.
fn play(client: &Cli, book: &str, variables: &serde_json::Value) -> u32 {
    let book = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/ansible").join(book).display().to_string();
    let variables = variables.to_string();
    // The modules trust only certificates that the system trusts, and check host names. An administrator would edit
    // /etc/hosts; here a mount namespace limits that to this process.
    let script = "mount --bind hosts /etc/hosts && exec \"$@\"";
    let shell = ["unshare", "--mount", "--propagation=slave", "sh", "-ec", script, "sh"];
    let ansible = ["ansible-playbook", "-i", "localhost,", "-e", &variables, &book];
    let mut command = client.tool(&[&shell[..], &ansible[..]].concat());
    command
        .env("ANSIBLE_NOCOLOR", "1")
        .env("ANSIBLE_PIPELINING", "1")
        .env("ANSIBLE_HOME", client.home().join("ansible"));
    command.env("SSL_CERT_FILE", client.home().join("server.crt"));
    let output = command.output().unwrap();
    let out = String::from_utf8_lossy(&output.stdout);
    let err = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{book}: {out}{err}");
    let recap = out.lines().last().into_iter().chain(out.lines().rev()).find(|l| l.contains("changed=")).unwrap();
    let changed = recap.split_once("changed=").unwrap().1.split_whitespace().next().unwrap();
    changed.parse().unwrap()
}

fn twice(client: &Cli, variables: &serde_json::Value) {
    assert!(play(client, "play.yml", variables) >= 5);
    assert_eq!(play(client, "play.yml", variables), 0, "the second run changed something");
}

/// Creates a trusted client certificate, fetches the cluster's own one, and finds a name in it for a member.
fn set_up_tls(client: &Cli, bed: &Testbed) -> serde_json::Value {
    let follower = bed.follower().unwrap();
    let script = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -days 2 -subj /CN=ansible \
                -keyout client.key -out client.crt && \
                openssl s_client -connect \"$1\" </dev/null | openssl x509 -out server.crt && \
                openssl x509 -in server.crt -noout -ext subjectAltName | grep -o 'DNS:[^, ]*' | head -1 | cut -d: -f2";
    let output = client.tool(&["sh", "-ec", script, "sh", &follower.api_address()]).output().unwrap();
    let name = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    assert!(output.status.success() && !name.is_empty(), "{output:?}");
    std::fs::write(client.home().join("hosts"), format!("127.0.0.1 localhost\n{} {name}\n", follower.address)).unwrap();
    let file = |name: &str| client.home().join(name).display().to_string();
    json!({"url": format!("https://{name}:8443"), "client_cert": file("client.crt"), "client_key": file("client.key")})
}

/// Runs `inventory.py`, the test of the inventory plugin.
fn inventory(bed: &Testbed) {
    let client = Cli::named(Client::Basalt, bed, "inventory").unwrap();
    let follower = bed.follower().unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/ansible/inventory.py");
    let socket = follower.dir.join("unix.socket").display().to_string();
    let url = follower.url();
    let output = client.tool(&["/usr/bin/python3", script, socket.as_str(), url.as_str(), "busybox"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "make deep"]
fn playbooks() {
    require!(missing());
    let bed = Cli::cluster().unwrap();
    let client = Cli::named(Client::Basalt, &bed, "ansible").unwrap();
    let mut https = set_up_tls(&client, &bed);
    let mut rows = Rows::on(Client::Ansible, &bed);

    let socket = bed.follower().unwrap().dir.join("unix.socket");
    let target = &bed.nodes[2].name;
    let unix =
        json!({"url": format!("unix:{}", socket.display()), "image": "busybox", "target": target, "prefix": "u"});
    let api = bed.follower().unwrap().api();
    rows.row(FEATURES[0], || {
        twice(&client, &unix);
        let started = api.get("/1.0/instances/u-started").unwrap();
        assert_eq!((&started["status"], &started["location"]), (&json!("Running"), &json!(target)));
        assert_eq!(started["expanded_config"]["limits.processes"], "300");
        assert_eq!(api.status("u-stopped").unwrap(), "Stopped");
        assert_eq!(api.get("/1.0/projects/u-project").unwrap()["config"]["user.team"], "one");
    });
    rows.row(FEATURES[1], || {
        assert!(play(&client, "turns.yml", &unix) >= 8);
        assert_eq!(api.instances().unwrap(), Vec::<serde_json::Value>::new());
    });
    rows.row(FEATURES[2], || {
        // The modules have an option `trust_password`, which takes a token.
        let curl = ["curl", "-sk", "--cert", "client.crt", "--key", "client.key", "-d"];
        let body = json!({"type": "client", "password": token(&bed, "ansible").unwrap()}).to_string();
        let url = format!("{}/1.0/certificates", bed.follower().unwrap().url());
        let output = client.tool(&[&curl[..], &[&body, &url]].concat()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("\"status_code\":20"), "{output:?}");
        for (key, value) in [("image", "busybox"), ("target", target.as_str()), ("prefix", "h")] {
            https[key] = json!(value);
        }
        twice(&client, &https);
        play(&client, "turns.yml", &https);
    });
    rows.done();
    inventory(&bed);
}
