//! The stock Incus client sets up an uninitialised host, waits for `basaltd` and stops it.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::process::Command;
use std::time::Duration;

use basalt_tests::compat::{Client, Rows};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, require, wait};

fn incus(node: &Node, line: &str) {
    let mut command = Command::new("incus");
    command.args(line.split(' ')).env("INCUS_SOCKET", node.dir.join("unix.socket"));
    let done = command.env("INCUS_CONF", node.dir.join("incus")).output().unwrap();
    assert!(done.status.success(), "incus {line}: {}", String::from_utf8_lossy(&done.stderr));
}

#[test]
fn incus_sets_up_waits_and_stops() {
    require!(facility::testbed());
    if host::which("incus").is_none() {
        facility::skip("fresh", "incus is not installed");
        return;
    }
    let bed = Testbed::start(&Options::fake(3)).unwrap();
    let [node, first, second] = &bed.nodes[..] else { panic!("three nodes") };
    let mut rows = Rows::of(Client::Incus);
    // Not with the LXD 5.0 client: a host without a cluster answers only the Incus client.
    rows.row("cluster: enable", || {
        incus(first, &format!("cluster enable {}", first.name));
        first.admit(second).unwrap();
        wait::until_true("both are online", Duration::from_secs(60), || {
            let members = second.api().members()?;
            Ok(members.len() == 2 && members.iter().all(|member| member["status"] == "Online"))
        })
        .unwrap();
    });
    incus(node, "admin waitready --timeout=30");
    incus(node, "admin init --auto");
    incus(node, "admin waitready --timeout=30");
    let api = node.api();
    assert_eq!(api.get("/1.0").unwrap()["config"]["core.https_address"], node.api_address());
    assert_eq!(api.get("/1.0/profiles/default").unwrap()["devices"]["root"]["pool"], "default");
    let pool = || Ok(api.get("/1.0/storage-pools/default")?["status"] == "Created");
    wait::until_true("the pool is there", Duration::from_secs(30), pool).unwrap();
    node.basalt(&["init", "--auto"]).unwrap();
    incus(node, "admin shutdown");
    wait::until_true("basaltd has ended", Duration::from_secs(30), || Ok(!node.running())).unwrap();
    rows.done();
}
