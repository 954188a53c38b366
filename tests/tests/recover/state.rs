//! A cluster goes on from one member's copy of the state, or from a backup of that.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, require, wait};
use serde_json::json;

use super::{POOLS, TIMEOUT, create, empty, recorded};

/// Runs `basaltd` with the options of the node and these. Returns what it prints if it succeeds, or its error.
fn basaltd(node: &Node, more: &[&str]) -> Result<String, String> {
    let line = node.command_line();
    let done = node.inside(Path::new(&line[0])).args(&line[1..]).args(more).output().unwrap();
    match done.status.success() {
        true => Ok(String::from_utf8(done.stdout).unwrap()),
        false => Err(String::from_utf8(done.stderr).unwrap()),
    }
}

fn refuses(node: &Node, more: &[&str], why: &str) {
    let error = basaltd(node, more).unwrap_err();
    assert!(error.contains(why), "{error}");
}

fn start(node: &Node) {
    node.start().unwrap();
    node.wait_ready().unwrap();
}

fn add_profile(node: &Node, name: &str) {
    node.api().run("POST", "/1.0/profiles", &json!({"name": name})).unwrap();
}

fn has_profiles(node: &Node, names: &[&str]) {
    let urls: Vec<String> = names.iter().map(|name| format!("/1.0/profiles/{name}")).collect();
    let has_them = || Ok(node.api().get("/1.0/profiles")? == json!(urls));
    wait::until_true(&format!("{} has {names:?}", node.name), TIMEOUT, has_them).unwrap();
}

#[test]
fn one_of_three_voters_goes_on() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(3)).unwrap();
    let [first, second, third] = &bed.nodes[..] else { panic!("three nodes") };
    add_profile(third, "kept");
    third.stop().unwrap();
    refuses(third, &["--recover-majority"], "the majority is not lost");
    // The others get a longer log.
    add_profile(first, "missed");
    first.kill();
    second.kill();

    assert!(basaltd(third, &["--recover-majority"]).unwrap().contains("basalt cluster remove --force"));
    assert!(basaltd(third, &["--recover-majority"]).unwrap().contains("nothing was changed"));
    start(third);
    add_profile(third, "new");

    // Both come back at once, as a majority of the old group.
    first.start().unwrap();
    second.start().unwrap();
    bed.nodes.iter().for_each(|node| has_profiles(node, &["default", "kept", "new"]));
    bed.wait_online(3).unwrap();
    first.kill();
    third.basalt(&["cluster", "remove", "--force", &first.name]).unwrap();
    third.restart().unwrap();
    add_profile(second, "next");
    has_profiles(third, &["default", "kept", "new", "next"]);
}

#[test]
fn a_backup_is_older_than_the_pools() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let (node, api) = (&bed.nodes[0], bed.nodes[0].api());
    let (file, cut) = (bed.dir().join("backup"), bed.dir().join("cut"));
    let restore = ["--restore-state", file.to_str().unwrap()];
    let place = bed.dir().join("fast");
    api.run("POST", "/1.0/storage-pools", &json!({"name": "fast", "driver": "dir", "config": {"source": place}}))
        .unwrap();
    add_profile(node, "unused");
    create(node, "", &json!({"name": "old", "source": {"type": "none"}}));
    create(node, "", &json!({"name": "deleted", "source": {"type": "none"}}));
    basaltd(node, &["--save-state", restore[1]]).unwrap();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    api.delete("deleted").unwrap();
    api.run("POST", "/1.0/instances/old/snapshots", &json!({"name": "monday"})).unwrap();
    create(node, "", &json!({"name": "young", "source": {"type": "none"}}));
    recorded(node, 2, &["monday", "young"]);
    node.kill();
    refuses(node, &restore, "has the state of a cluster");
    empty(node, POOLS);
    refuses(node, &["--recover-majority"], "not a member");
    let whole = std::fs::read(&file).unwrap();
    std::fs::write(&cut, &whole[..whole.len() - 1]).unwrap();
    refuses(node, &["--restore-state", cut.to_str().unwrap()], "damaged or cut off");

    basaltd(node, &restore).unwrap();
    start(node);
    has_profiles(node, &["default", "unused"]);
    // It needs the pools open, the one outside of the state folder too.
    wait::until("a volume", TIMEOUT, || {
        api.run("POST", "/1.0/storage-pools/fast/volumes/custom", &json!({"name": "data"})).map(Some)
    })
    .unwrap();
    node.basalt(&["recover", "--yes"]).unwrap();
    assert_eq!(api.get("/1.0/instances").unwrap(), json!(["/1.0/instances/old", "/1.0/instances/young"]));
    assert_eq!(api.get("/1.0/instances/old/snapshots").unwrap(), json!(["/1.0/instances/old/snapshots/monday"]));
    api.act("young", "start", false).unwrap();
}
