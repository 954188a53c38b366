//! Members that have lost their state, but not their storage pools: everything comes back from what the volumes say of
//! themselves.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod state;

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Directory of the pools without a place of their own.
const POOLS: &str = "storage-pools";

/// The directories of all volumes in a pool below the state directory.
fn volumes(node: &Node) -> Vec<PathBuf> {
    let found = std::fs::read_dir(node.dir.join(POOLS).join("default/instances")).unwrap();
    found.map(|entry| entry.unwrap().path()).collect()
}

/// Waits until the records of `count` volumes say all of this.
fn recorded(node: &Node, count: usize, words: &[&str]) {
    wait::until_true(&format!("{} records {words:?}", node.name), TIMEOUT, || {
        let records: Vec<String> = volumes(node)
            .iter()
            .filter_map(|volume| std::fs::read_to_string(volume.join("record.json")).ok())
            .collect();
        Ok(records.len() == count && words.iter().all(|word| records.iter().any(|record| record.contains(word))))
    })
    .unwrap();
}

/// Removes what is in the state directory, except for one directory.
fn empty(node: &Node, kept: &str) {
    let entries = std::fs::read_dir(&node.dir).unwrap().map(Result::unwrap);
    for entry in entries.filter(|entry| entry.file_name() != kept) {
        if entry.file_type().unwrap().is_dir() {
            std::fs::remove_dir_all(entry.path()).unwrap()
        } else {
            std::fs::remove_file(entry.path()).unwrap()
        }
    }
}

/// Kills the agents, and removes what is in their state directories, except for one directory.
fn lose_state(nodes: &[Node], kept: &str) {
    nodes.iter().for_each(Node::kill);
    nodes.iter().for_each(|node| empty(node, kept));
    nodes.iter().for_each(|node| node.start().unwrap());
    nodes.iter().for_each(|node| node.wait_ready().unwrap());
}

fn create(node: &Node, query: &str, instance: &Value) {
    node.api().run("POST", &format!("/1.0/instances?{query}"), instance).unwrap();
}

fn found(node: &Node) -> Value {
    serde_json::from_str(&node.basalt(&["recover", "--format", "json"]).unwrap()).unwrap()
}

/// Recovers with the client of Incus, as its users do.
fn with_incus(node: &Node) {
    let mut client = Command::new("incus")
        .args(["admin", "recover"])
        .env("INCUS_SOCKET", node.dir.join("unix.socket"))
        .env("INCUS_CONF", node.dir.join("incus"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    // Whether there are other pools, whether to search, and whether to recover what was found.
    client.stdin.take().unwrap().write_all(b"no\nyes\nyes\n").unwrap();
    let done = client.wait_with_output().unwrap();
    assert!(done.status.success(), "{done:?}");
}

#[test]
fn a_single_member_gets_everything_back() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    api.run("POST", "/1.0/projects", &json!({"name": "lab", "config": {"features.profiles": "true"}})).unwrap();
    let root = json!({"type": "disk", "path": "/", "pool": "default"});
    let web = json!({"name": "web", "config": {"limits.memory": "64MiB"}, "devices": {"root": root}});
    api.run("POST", "/1.0/profiles?project=lab", &web).unwrap();
    let data = json!({"name": "data", "description": "letters", "config": {"user.a": "b"}});
    api.run("POST", "/1.0/storage-pools/default/volumes/custom", &data).unwrap();
    let disk = json!({"type": "disk", "pool": "default", "source": "data", "path": "/data"});
    create(node, "", &json!({"name": "mail", "source": {"type": "none"}, "devices": {"data": disk}}));
    create(node, "project=lab", &json!({"name": "mail", "source": {"type": "none"}, "profiles": ["web"]}));
    api.run("POST", "/1.0/instances/mail/snapshots", &json!({"name": "monday"})).unwrap();
    api.act("mail", "start", false).unwrap();
    recorded(node, 3, &["monday", "letters", "64MiB"]);
    let letter = volumes(node)[0].join("rootfs/letter");
    std::fs::write(&letter, "dear all").unwrap();

    for by_incus in [false, true] {
        if by_incus && host::which("incus").is_none() {
            facility::skip("recover", "incus is not installed");
            continue;
        }
        lose_state(&bed.nodes, POOLS);
        node.init().unwrap();
        assert_eq!(found(node).as_array().unwrap().len(), 3);
        assert!(api.instances().unwrap().is_empty(), "nothing comes back by itself");
        wait::until_true("a warning about unknown volumes", TIMEOUT, || {
            Ok(api.get("/1.0/warnings?recursion=1")?.to_string().contains("basalt recover"))
        })
        .unwrap();
        if by_incus {
            with_incus(node)
        } else {
            drop(node.basalt(&["recover", "--yes", "--start"]).unwrap())
        }
        let mail = api.get("/1.0/instances/mail?recursion=1").unwrap();
        assert_eq!(mail["devices"]["data"], disk, "{mail}");
        assert_eq!(api.get("/1.0/instances/mail/snapshots").unwrap(), json!(["/1.0/instances/mail/snapshots/monday"]));
        assert_eq!(api.get("/1.0/instances/mail?project=lab").unwrap()["expanded_config"]["limits.memory"], "64MiB");
        let back = api.get("/1.0/storage-pools/default/volumes/custom/data").unwrap();
        assert_eq!((&back["description"], &back["config"]["user.a"]), (&json!("letters"), &json!("b")));
        assert_eq!(std::fs::read_to_string(&letter).unwrap(), "dear all");
        assert_eq!(found(node), json!([]));
        if !by_incus {
            wait::until_true("it runs again", TIMEOUT, || Ok(api.status("mail")? == "Running")).unwrap();
        }
        recorded(node, 3, &["monday", "letters", "64MiB"]);
    }
    // A recovered instance is like any other.
    if api.status("mail").unwrap() != "Running" {
        api.act("mail", "start", false).unwrap();
    }
    api.act("mail", "stop", true).unwrap();
    api.delete("mail").unwrap();
    wait::until_true("its volume is gone", TIMEOUT, || Ok(volumes(node).len() == 2)).unwrap();
}

#[test]
fn a_pool_in_a_place_of_its_own_is_taken_over() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let place = bed.dir().join("fast");
    let fast = json!({"name": "fast", "driver": "dir", "config": {"source": place}});
    api.run("POST", "/1.0/storage-pools", &fast).unwrap();
    let root = json!({"type": "disk", "path": "/", "pool": "fast"});
    create(node, "", &json!({"name": "mail", "source": {"type": "none"}, "devices": {"root": root}}));
    // A clean stop writes the record, however new the volume is.
    node.stop().unwrap();
    empty(node, "");
    node.start().unwrap();
    node.wait_ready().unwrap();
    node.init().unwrap();
    assert_eq!(found(node), json!([]), "nobody knows of the pool");
    let pool = format!("fast,driver=dir,source={}", place.display());
    let refused = node.basalt(&["recover", "--yes", "--pool", &format!("{pool}-unmounted")]).unwrap_err();
    assert!(refused.to_string().contains("not all pools could be searched: storage pool fast: "), "{refused}");
    node.basalt(&["recover", "--yes", "--pool", &pool]).unwrap();
    assert_eq!(api.get("/1.0/instances/mail").unwrap()["devices"]["root"]["pool"], "fast");
    assert_eq!(api.get("/1.0/storage-pools/fast").unwrap()["status"], "Created");
    api.act("mail", "start", false).unwrap();
}

#[test]
fn a_cluster_gets_the_volumes_of_all_members_back() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(3)).unwrap();
    let [first, second, third] = &bed.nodes[..] else { panic!("three nodes") };
    let api = first.api();
    // All members can reach these directories, as on a network share.
    let create_pool = |pool: &str, directories: [&str; 3]| {
        for (node, directory) in bed.nodes.iter().zip(directories) {
            let own = json!({"name": pool, "driver": "dir", "config": {"source": bed.dir().join(directory)}});
            api.run("POST", &format!("/1.0/storage-pools?target={}", node.name), &own).unwrap();
        }
        api.run("POST", "/1.0/storage-pools", &json!({"name": pool, "driver": "dir"}))
    };
    create_pool("one", ["shared", "a", "b"]).unwrap();
    let refused = create_pool("two", ["c", "shared", "d"]).expect_err("a pool has one owner");
    assert!(format!("{refused:#}").contains("belongs to pool one"), "{refused:#}");

    for node in &bed.nodes {
        create(first, &format!("target={}", node.name), &json!({"name": node.name, "source": {"type": "none"}}));
        recorded(node, 1, &[&node.name]);
    }
    lose_state(&bed.nodes, POOLS);
    bed.form().unwrap();
    assert_eq!(found(second).as_array().unwrap().len(), 3);
    second.basalt(&["recover", "--yes"]).unwrap();
    for node in &bed.nodes {
        // Its replica may lag for a moment.
        let there = || Ok(third.api().get(&format!("/1.0/instances/{}", node.name))?["location"] == node.name);
        wait::until_true("it is back where it was", TIMEOUT, there).unwrap();
    }
}
