//! Features of the stock clients that concern the cluster: members, groups, evacuation, networks, pools, project
//! limits, and server configuration. Everything goes through a follower.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::time::Duration;

use basalt_tests::compat::{Cli, Client, Rows};
use basalt_tests::testbed::Testbed;
use basalt_tests::{host, require, wait};

/// Deadline for asynchronous changes on hosts and other members; two suites may share two cores.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Bed {
    bed: Testbed,
    cli: Cli,
}

impl Bed {
    fn run(&self, arguments: &[&str]) -> String {
        self.cli.run(arguments)
    }

    fn refused(&self, arguments: &[&str], words: &[&str]) {
        let error = self.cli.refused(arguments);
        for word in words {
            assert!(error.contains(word), "{arguments:?}: {error:?} does not say {word:?}");
        }
    }

    fn shows(&self, arguments: &[&str], words: &[&str]) {
        let text = self.run(arguments);
        for word in words {
            assert!(text.contains(word), "{arguments:?} does not show {word:?}:\n{text}");
        }
    }

    fn hides(&self, arguments: &[&str], word: &str) {
        let text = self.run(arguments);
        assert!(!text.contains(word), "{arguments:?} shows {word:?}:\n{text}");
    }

    /// Creates a stopped instance on that node.
    fn create(&self, name: &str, node: usize) {
        self.run(&["init", "busybox", name, "--target", &self.bed.nodes[node].name]);
    }

    fn delete(&self, name: &str) {
        self.run(&["delete", "--force", name]);
    }
}

fn walk(client: Client) {
    let bed = Cli::cluster().unwrap();
    let cli = Cli::connect(client, &bed).unwrap();
    let mut rows = Rows::on(client, &bed);
    let bed = &Bed { bed, cli };
    rows.row("project: limits", || limits(bed));
    rows.row("project: restrictions", || restrictions(bed));
    rows.row("network: create, list, show, info, get, set, unset, edit, rename, delete", || networks(bed));
    rows.row("network: attach, detach", || attach(bed));
    rows.row("network: leases", || leases(bed));
    if client == Client::Incus {
        rows.row("network: allocations", || allocations(bed));
    }
    rows.row("storage: create by member, list, show, info, get, set, unset, edit, delete", || pools(bed));
    rows.row("storage volume: list, show of instances", || volumes(bed));
    rows.row("config: of the server, get, set, unset, edit, by member", || server(bed));
    rows.row("cluster: edit, get, set, unset, rename of a member", || members(bed));
    rows.row("cluster: groups", || groups(bed));
    rows.row("cluster: tokens, add, list, revoke", || tokens(bed));
    rows.row("cluster: evacuate, restore", || evacuate(bed));
    rows.row("cluster: evacuation outlives who carries it out", || evacuate_with_kill(bed));
    rows.row("cluster: update-certificate", || certificate(bed));
    rows.row("cluster: remove", || remove(bed));
    rows.done();
}

#[test]
#[ignore = "make deep"]
fn lxc_of_lxd_5() {
    require!(Cli::missing(Client::Lxc));
    walk(Client::Lxc);
}

#[test]
fn incus_6() {
    require!(Cli::missing(Client::Incus));
    walk(Client::Incus);
}

fn limits(bed: &Bed) {
    let limits = ["limits.instances=1", "limits.memory=1GiB"];
    bed.run(&["project", "create", "small", "-c", "features.images=false", "-c", limits[0], "-c", limits[1]]);
    let device =
        ["profile", "device", "add", "default", "root", "disk", "path=/", "pool=default", "--project", "small"];
    bed.run(&device);
    bed.refused(&["init", "busybox", "a", "--project", "small"], &["limits.memory", "\"a\""]);
    bed.run(&["init", "busybox", "a", "-c", "limits.memory=600MiB", "--project", "small"]);
    let second = ["init", "busybox", "b", "-c", "limits.memory=100MiB", "--project", "small"];
    bed.refused(&second, &["limits.instances", "limited to 1", "would use 2"]);
    bed.refused(&["project", "set", "small", "limits.memory", "500MiB"], &["limits.memory", "500MiB", "600MiB"]);
    bed.refused(&["config", "set", "a", "limits.memory", "2GiB", "--project", "small"], &["1024MiB", "2048MiB"]);
    bed.shows(&["project", "info", "small", "--format", "csv"], &["INSTANCES,1,1", "600.00MiB"]);
    bed.run(&["project", "set", "small", "limits.instances", "2"]);
    bed.run(&second);
    bed.run(&["delete", "a", "b", "--project", "small"]);
    bed.run(&["project", "delete", "small"]);
}

fn restrictions(bed: &Bed) {
    bed.run(&["project", "create", "walled", "-c", "restricted=true", "-c", "features.images=false"]);
    let device =
        ["profile", "device", "add", "default", "root", "disk", "path=/", "pool=default", "--project", "walled"];
    bed.run(&device);
    let nested = ["init", "busybox", "a", "-c", "security.nesting=true", "--project", "walled"];
    bed.refused(&nested, &["restricted.containers.nesting"]);
    bed.run(&["init", "busybox", "a", "--project", "walled"]);
    let disk = ["config", "device", "add", "a", "d", "disk", "source=/srv", "path=/srv", "--project", "walled"];
    bed.refused(&disk, &["restricted.devices.disk"]);
    bed.run(&["project", "set", "walled", "restricted.devices.disk", "allow"]);
    bed.run(&disk);
    bed.refused(&["project", "unset", "walled", "restricted.devices.disk"], &["restricted.devices.disk", "\"d\""]);
    bed.run(&["delete", "a", "--project", "walled"]);
    bed.run(&["project", "delete", "walled"]);
}

fn networks(bed: &Bed) {
    for node in &bed.bed.nodes {
        bed.run(&["network", "create", "br7", "--target", &node.name]);
    }
    bed.shows(&["network", "list"], &["br7", "PENDING"]);
    bed.run(&["network", "create", "br7", "ipv4.address=10.77.0.1/24", "ipv4.nat=true", "ipv6.address=none"]);
    bed.shows(&["network", "list", "--format", "csv"], &["br7,bridge,YES"]);
    bed.shows(&["network", "show", "br7"], &["ipv4.address: 10.77.0.1/24", "managed: true", "status: Created"]);
    // Each member has created the bridge by now.
    bed.shows(&["network", "info", "br7"], &["10.77.0.1"]);
    bed.shows(&["network", "info", "br7", "--target", &bed.bed.nodes[2].name], &["10.77.0.1"]);
    let on_hosts = |part: &str| {
        for node in &bed.bed.nodes {
            let link = host::run(&["ip", "-n", &node.netns, "link", "show", "br7"]).unwrap();
            assert!(link.contains(part), "{}: {link}", node.name);
        }
    };
    on_hosts("mtu 1450");
    bed.run(&["network", "set", "br7", "bridge.mtu", "1400"]);
    assert_eq!(bed.run(&["network", "get", "br7", "bridge.mtu"]).trim(), "1400");
    on_hosts("mtu 1400");
    bed.run(&["network", "unset", "br7", "bridge.mtu"]);
    assert_eq!(bed.run(&["network", "get", "br7", "bridge.mtu"]).trim(), "1450");
    bed.refused(&["network", "set", "br7", "colour", "red"], &["colour"]);
    let edited = bed.run(&["network", "show", "br7"]).replace("description: \"\"", "description: seven");
    bed.cli.run_with_input(&["network", "edit", "br7"], &edited);
    bed.shows(&["network", "show", "br7"], &["description: seven"]);
    bed.run(&["network", "rename", "br7", "br8"]);
    // The old bridge is listed as an unmanaged one until each member has removed it.
    let hidden =
        wait::until_true("the old bridge is gone", TIMEOUT, || Ok(!bed.run(&["network", "list"]).contains("br7")));
    hidden.unwrap();
    bed.run(&["network", "delete", "br8"]);
    // Until the host has removed the bridge, it is listed as an unmanaged one.
    let gone = || Ok(!bed.cli.output(&["network", "show", "br8"]).status.success());
    wait::until_true("the bridge goes", TIMEOUT, gone).unwrap();
    bed.refused(&["network", "show", "br8"], &["not found"]);
}

fn attach(bed: &Bed) {
    bed.run(&["network", "create", "br9", "ipv4.address=10.79.0.1/24"]);
    bed.create("n1", 0);
    bed.run(&["start", "n1"]);
    // What an instance is connected to changes while it runs.
    let has = |interfaces: &str| {
        wait::until_true(&format!("n1 has {interfaces}"), TIMEOUT, || {
            let shown = bed.cli.try_run(&["exec", "n1", "--", "ls", "/sys/class/net"])?;
            Ok(shown.split_whitespace().collect::<Vec<_>>().join(" ") == interfaces)
        })
        .unwrap();
    };
    bed.run(&["network", "attach", "br9", "n1", "eth5", "eth5"]);
    has("eth0 eth5 lo");
    bed.shows(&["network", "show", "br9"], &["/1.0/instances/n1"]);
    bed.refused(&["network", "delete", "br9"], &["used by", "n1"]);
    bed.run(&["network", "detach", "br9", "n1"]);
    has("eth0 lo");
    bed.run(&["profile", "create", "wired"]);
    bed.run(&["profile", "add", "n1", "wired"]);
    bed.run(&["network", "attach-profile", "br9", "wired", "eth5", "eth5"]);
    bed.shows(&["profile", "show", "wired"], &[": br9"]);
    has("eth0 eth5 lo");
    bed.run(&["network", "detach-profile", "br9", "wired"]);
    has("eth0 lo");
    bed.run(&["profile", "remove", "n1", "wired"]);
    bed.run(&["profile", "delete", "wired"]);
    bed.delete("n1");
    bed.run(&["network", "delete", "br9"]);
}

/// Name of the default profile's network.
fn default_network(bed: &Bed) -> String {
    let text = bed.run(&["profile", "show", "default"]);
    text.lines().find_map(|line| line.trim().strip_prefix("network: ")).unwrap().to_owned()
}

fn leases(bed: &Bed) {
    let network = default_network(bed);
    bed.create("l1", 2);
    bed.run(&["start", "l1"]);
    let address = wait::until("the lease of l1", TIMEOUT, || {
        let csv = bed.cli.try_run(&["network", "list-leases", &network, "--format", "csv"])?;
        anyhow::ensure!(csv.contains("GATEWAY"), "{csv}");
        let mut own = csv.lines().filter(|line| line.starts_with("l1,")).flat_map(|line| line.split(','));
        Ok(own.find(|field| field.parse::<std::net::Ipv4Addr>().is_ok()).map(str::to_owned))
    })
    .unwrap();
    // The guest sets the address a moment after it was given.
    let set = || Ok(bed.cli.try_run(&["exec", "l1", "--", "ip", "-4", "addr", "show", "eth0"])?.contains(&address));
    wait::until_true(&format!("l1 has {address}"), TIMEOUT, set).unwrap();
    bed.delete("l1");
}

fn allocations(bed: &Bed) {
    let network = default_network(bed);
    bed.shows(&["network", "list-allocations"], &[&format!("/1.0/networks/{network}"), "network"]);
}

fn pools(bed: &Bed) {
    for node in &bed.bed.nodes {
        bed.run(&["storage", "create", "spare", "dir", "--target", &node.name]);
    }
    bed.shows(&["storage", "list"], &["spare", "PENDING"]);
    bed.run(&["storage", "create", "spare", "dir", "user.a=b"]);
    // Each member has opened the pool by now, and knows its space.
    let directories = || bed.bed.nodes.iter().map(|node| node.dir.join("storage-pools/spare"));
    assert!(directories().all(|directory| directory.is_dir()));
    bed.shows(&["storage", "list", "--format", "csv"], &["spare,dir"]);
    bed.shows(&["storage", "show", "spare"], &["status: Created", "user.a: b", &bed.bed.nodes[2].name]);
    bed.run(&["storage", "show", "spare", "--target", &bed.bed.nodes[1].name]);
    let space = ["driver: dir", "space used", "total space"];
    bed.shows(&["storage", "info", "spare"], &space);
    bed.shows(&["storage", "info", "spare", "--target", &bed.bed.nodes[1].name], &space);
    bed.run(&["storage", "set", "spare", "user.c", "d"]);
    assert_eq!(bed.run(&["storage", "get", "spare", "user.c"]).trim(), "d");
    bed.run(&["storage", "unset", "spare", "user.c"]);
    assert_eq!(bed.run(&["storage", "get", "spare", "user.c"]).trim(), "");
    let edited = bed.run(&["storage", "show", "spare"]).replace("description: \"\"", "description: more");
    bed.cli.run_with_input(&["storage", "edit", "spare"], &edited);
    bed.shows(&["storage", "show", "spare"], &["description: more"]);
    bed.refused(&["storage", "delete", "default"], &["used"]);
    bed.run(&["storage", "delete", "spare"]);
    bed.refused(&["storage", "show", "spare"], &["not found"]);
    wait::until_true("its directories are gone", TIMEOUT, || Ok(!directories().any(|directory| directory.exists())))
        .unwrap();
}

fn volumes(bed: &Bed) {
    bed.create("v1", 1);
    let word = "container/v1";
    bed.shows(&["storage", "volume", "list", "default", "--format", "csv"], &["container,v1", &bed.bed.nodes[1].name]);
    bed.shows(&["storage", "volume", "show", "default", word], &["content_type: filesystem", "/1.0/instances/v1"]);
    bed.delete("v1");
}

fn server(bed: &Bed) {
    bed.run(&["config", "set", "user.motto", "hard as stone"]);
    assert_eq!(bed.run(&["config", "get", "user.motto"]).trim(), "hard as stone");
    bed.shows(&["config", "show"], &["user.motto: hard as stone", "core.https_address"]);
    bed.run(&["config", "unset", "user.motto"]);
    assert_eq!(bed.run(&["config", "get", "user.motto"]).trim(), "");
    bed.refused(&["config", "set", "cluster.max_voters", "4"], &["cluster.max_voters"]);
    bed.refused(&["config", "set", "no.such", "key"], &["no.such"]);
    let edited = bed.run(&["config", "show"]).replace("config:\n", "config:\n  user.edited: \"yes\"\n");
    bed.cli.run_with_input(&["config", "edit"], &edited);
    assert_eq!(bed.run(&["config", "get", "user.edited"]).trim(), "yes");
    let node = &bed.bed.nodes[2];
    let address = bed.run(&["config", "get", "core.https_address", "--target", &node.name]);
    assert!(address.contains(&node.address.to_string()), "{address}");
    bed.run(&["config", "unset", "user.edited"]);
}

fn members(bed: &Bed) {
    let name = bed.bed.nodes[2].name.as_str();
    bed.run(&["cluster", "set", name, "user.rack", "7"]);
    assert_eq!(bed.run(&["cluster", "get", name, "user.rack"]).trim(), "7");
    bed.run(&["cluster", "unset", name, "user.rack"]);
    bed.refused(&["cluster", "get", name, "user.rack"], &["does not exist"]);
    bed.refused(&["cluster", "set", name, "scheduler.instance", "x"], &["scheduler.instance"]);
    let edited = bed.run(&["cluster", "show", name]).replace("failure_domain: default", "failure_domain: cellar");
    bed.cli.run_with_input(&["cluster", "edit", name], &edited);
    bed.shows(&["cluster", "show", name], &["failure_domain: cellar", "status: Online"]);
    bed.run(&["cluster", "rename", name, "renamed"]);
    bed.shows(&["cluster", "list", "--format", "csv"], &["renamed,", "cellar"]);
    bed.run(&["cluster", "rename", "renamed", name]);
}

fn groups(bed: &Bed) {
    let name = bed.bed.nodes[1].name.as_str();
    bed.run(&["cluster", "group", "create", "blue"]);
    bed.shows(&["cluster", "group", "list"], &["blue"]);
    bed.run(&["cluster", "group", "assign", name, "blue"]);
    bed.shows(&["cluster", "group", "show", "blue"], &[name]);
    bed.run(&["init", "busybox", "g1", "--target", "@blue"]);
    assert_eq!(bed.cli.json(&["list", "--format", "json"])[0]["location"], name);
    bed.delete("g1");
    let edited = bed.run(&["cluster", "group", "show", "blue"]).replace("description: \"\"", "description: sky");
    bed.cli.run_with_input(&["cluster", "group", "edit", "blue"], &edited);
    bed.shows(&["cluster", "group", "show", "blue"], &["description: sky", name]);
    bed.run(&["cluster", "group", "rename", "blue", "green"]);
    bed.refused(&["cluster", "group", "delete", "green"], &["members"]);
    bed.run(&["cluster", "group", "remove", name, "green"]);
    bed.run(&["cluster", "group", "delete", "green"]);
    bed.hides(&["cluster", "group", "list"], "green");
}

fn tokens(bed: &Bed) {
    bed.run(&["cluster", "add", "fourth"]);
    bed.shows(&["cluster", "list-tokens"], &["fourth"]);
    bed.run(&["cluster", "revoke-token", "fourth"]);
    bed.hides(&["cluster", "list-tokens"], "fourth");
}

fn evacuate(bed: &Bed) {
    let node = &bed.bed.nodes[2];
    let state = |name: &str| bed.run(&["list", name, "--format", "csv", "-c", "nsL"]).trim().to_owned();
    let elsewhere = |name: &str, word: &str| {
        let shown = state(name);
        assert!(shown.starts_with(&format!("{name},{word},")) && !shown.ends_with(&node.name), "{shown}");
    };
    let e1 = format!("e1,RUNNING,{}", node.name);
    let e2 = format!("e2,STOPPED,{}", node.name);
    bed.create("e1", 2);
    bed.create("e2", 2);
    bed.run(&["init", "busybox", "e4", "--target", &node.name, "-c", "cluster.evacuate=stop"]);
    bed.run(&["start", "e1", "e4"]);
    bed.run(&["exec", "e1", "--", "sh", "-c", "echo held > /root/diary"]);
    let word = |command: &'static str| ["cluster", command, node.name.as_str(), "--force"];
    bed.run(&word("evacuate"));
    bed.shows(&["cluster", "list", "--format", "csv"], &["EVACUATED"]);
    elsewhere("e1", "RUNNING");
    elsewhere("e2", "STOPPED");
    assert_eq!(bed.run(&["exec", "e1", "--", "cat", "/root/diary"]).trim(), "held");
    assert_eq!(bed.run(&["config", "get", "e1", "volatile.evacuate.origin"]).trim(), node.name);
    assert_eq!(state("e4"), format!("e4,STOPPED,{}", node.name));
    bed.refused(&["init", "busybox", "e3", "--target", &node.name], &["evacuated"]);
    // A restart of the member must not start what the evacuation has stopped.
    node.restart().unwrap();
    assert_eq!(state("e4"), format!("e4,STOPPED,{}", node.name));
    bed.run(&word("restore"));
    assert_eq!((state("e1"), state("e2")), (e1.clone(), e2.clone()));
    assert_eq!(state("e4"), format!("e4,RUNNING,{}", node.name));
    assert_eq!(bed.run(&["exec", "e1", "--", "cat", "/root/diary"]).trim(), "held");
    bed.hides(&["cluster", "list", "--format", "csv"], "EVACUATED");
    if bed.cli.client == Client::Incus {
        bed.run(&["cluster", "evacuate", &node.name, "--action", "stop", "--force"]);
        assert_eq!((state("e1"), state("e2")), (e1.replace("RUNNING", "STOPPED"), e2.clone()));
        bed.run(&word("restore"));
        assert_eq!(state("e1"), e1);
    }
    for name in ["e1", "e2", "e4"] {
        bed.delete(name);
    }
}

/// An evacuation finishes, and loses nothing, when any member is killed in the middle of it.
fn evacuate_with_kill(bed: &Bed) {
    for (round, victim) in [2, 0, 1].into_iter().enumerate() {
        let node = &bed.bed.nodes[2];
        let victim = &bed.bed.nodes[victim];
        bed.create("e1", 2);
        bed.run(&["start", "e1"]);
        bed.run(&["exec", "e1", "--", "sh", "-c", "echo held > /root/diary; sync"]);
        let api = bed.bed.nodes[2 - round % 2].api();
        let order = |action: &str| {
            let body = serde_json::json!({"action": action});
            api.call("POST", &format!("/1.0/cluster/members/{}/state", node.name), &body)
        };
        let settled = |what: &str, here: bool| {
            wait::until_true(what, Duration::from_secs(120), || {
                // Each member reads from its own replica, and that of the client's member may lag.
                let seen = bed.bed.nodes.iter().map(|member| member.api().get("/1.0/instances/e1"));
                let seen: Vec<serde_json::Value> = seen.collect::<anyhow::Result<_>>()?;
                Ok(seen.iter().all(|instance| {
                    let on_owner = instance["location"] == node.name.as_str();
                    let marked = !instance["config"]["volatile.evacuate.origin"].is_null();
                    instance["status"] == "Running" && on_owner == here && marked != here
                }))
            })
            .unwrap();
        };
        for (action, here) in [("evacuate", false), ("restore", true)] {
            let response = order(action).unwrap();
            assert_eq!(response.status, 202, "{:?}", response.json());
            std::thread::sleep(Duration::from_millis(300 * (round as u64 + 1)));
            victim.kill();
            victim.start().unwrap();
            victim.wait_ready().unwrap();
            settled(&format!("{action}, with {} killed", victim.name), here);
            // A restarted member first has to find its guests and the other members.
            wait::until("the file", TIMEOUT, || {
                let path = "/1.0/instances/e1/files?path=/root/diary";
                let response = bed.bed.leader()?.api().call("GET", path, &serde_json::Value::Null)?;
                let held = String::from_utf8_lossy(&response.bytes);
                anyhow::ensure!(held.trim() == "held", "{held}");
                Ok(Some(()))
            })
            .unwrap();
        }
        bed.delete("e1");
    }
}

fn certificate(bed: &Bed) {
    let certificate = bed.cli.home().join("new.crt");
    let key = bed.cli.home().join("new.key");
    let mut openssl = bed.cli.tool(&[
        "openssl",
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:prime256v1",
        "-nodes",
        "-days",
        "30",
        "-subj",
        "/CN=basalt",
        "-addext",
        "subjectAltName=DNS:basalt.internal",
        "-keyout",
        key.to_str().unwrap(),
        "-out",
        certificate.to_str().unwrap(),
    ]);
    assert!(openssl.output().unwrap().status.success(), "openssl");
    let certificate = certificate.to_str().unwrap();
    let key = key.to_str().unwrap();
    bed.refused(&["cluster", "update-certificate", "basalt:", certificate, certificate], &["cluster_certificate_key"]);
    bed.run(&["cluster", "update-certificate", "basalt:", certificate, key]);
    // Every member serves it a moment later; the client has pinned it.
    let pem = std::fs::read_to_string(certificate).unwrap();
    for node in &bed.bed.nodes {
        let shown = wait::until_true("the new certificate is served", TIMEOUT, || {
            let address = format!("{}:8443", node.address);
            let text = bed.cli.tool(&["openssl", "s_client", "-connect", &address]).output()?.stdout;
            Ok(String::from_utf8_lossy(&text).contains(pem.trim()))
        });
        shown.unwrap();
    }
    bed.run(&["list"]);
}

fn remove(bed: &Bed) {
    let first = &bed.bed.nodes[0].name;
    let follower = bed.bed.follower().unwrap().name.clone();
    let leaver = bed.bed.nodes.iter().rev().find(|n| n.name != follower && n.name != *first).unwrap();
    bed.run(&["cluster", "remove", &leaver.name]);
    bed.hides(&["cluster", "list"], &leaver.name);
    wait::until_true("its basaltd ends", TIMEOUT, || Ok(!leaver.running())).unwrap();
}
