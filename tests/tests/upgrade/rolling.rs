//! Upgrades a cluster of a release one member at a time, while containers run and a client writes.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use basalt_tests::api::Api;
use basalt_tests::load::Load;
use basalt_tests::testbed::{self, Node, Options, Testbed};
use basalt_tests::{census, facility, image, migration, require, wait};
use serde_json::{Value, json};

use super::{Release, SOON, text};

type Guests = BTreeMap<String, census::Guest>;

fn guests(bed: &Testbed) -> Result<Guests> {
    bed.nodes.iter().map(census::of).try_fold(Guests::new(), |mut all, census| {
        all.extend(census?.guests);
        Ok(all)
    })
}

/// Stops the agent, and starts another version of it.
fn exchange(bed: &Testbed, node: &Node, programs: &Path, before: &Guests) {
    println!("{} now runs {}", node.name, programs.display());
    node.stop().unwrap();
    node.install(programs);
    node.start().unwrap();
    node.wait_ready().unwrap();
    bed.wait_online(bed.nodes.len()).unwrap();
    assert_eq!(guests(bed).unwrap(), *before, "a container was stopped or started");
}

/// Typical requests, through `node`: every member must understand everything that is stored and sent for them.
fn a_day(bed: &Testbed, node: &Node, day: usize) {
    let api = node.api();
    let name = |what: &str| format!("{what}{day}");
    let done = |method: &str, path: &str, body: Value| {
        api.run(method, path, &body).unwrap_or_else(|error| panic!("day {day}, through {}: {error:#}", node.name));
    };
    done("POST", "/1.0/profiles", json!({"name": name("p"), "config": {"limits.memory": "64MiB"}}));
    done("POST", "/1.0/projects", json!({"name": name("j"), "config": {"features.images": "false"}}));
    done("POST", "/1.0/networks", json!({"name": name("br"), "type": "bridge", "config": {"ipv4.address": "none"}}));
    done("POST", "/1.0/network-acls", json!({"name": name("acl")}));
    done("POST", "/1.0/network-zones", json!({"name": format!("{}.example", name("z"))}));
    done("PATCH", "/1.0", json!({"config": {"user.day": day.to_string()}}));
    // Each member sends a volume to the next one.
    for (at, home) in bed.nodes.iter().enumerate() {
        let (next, c) = (&bed.nodes[(at + 1) % bed.nodes.len()].name, name(&format!("t{at}-")));
        let source = json!({"type": "image", "alias": "busybox"});
        let body = json!({"name": c, "source": source, "profiles": ["default", name("p")]});
        done("POST", &format!("/1.0/instances?target={}", home.name), body);
        done("POST", &format!("/1.0/instances/{c}/snapshots"), json!({"name": "s"}));
        done("POST", &format!("/1.0/instances/{c}?target={next}"), json!({"migration": true}));
        done("PUT", &format!("/1.0/instances/{c}/state"), json!({"action": "start", "timeout": 30}));
        done("PUT", &format!("/1.0/instances/{c}/state"), json!({"action": "stop", "force": true}));
        done("DELETE", &format!("/1.0/instances/{c}"), Value::Null);
    }
    for member in &bed.nodes {
        let (api, path) = (member.api(), format!("/1.0/profiles/{}", name("p")));
        wait::until_true(&format!("{} has applied it", member.name), SOON, || api.get(&path).map(|_| true)).unwrap();
    }
}

/// Moves a running container with a volume from `home` to the next member, where it is also restored from a backup that
/// the first member stores. Streams and backups then pass between members of different releases.
fn carry_data(bed: &Testbed, home: &Node, day: usize) {
    let at = bed.nodes.iter().position(|node| node.name == home.name).unwrap();
    let (from, to) = (&home.name, &bed.nodes[(at + 1) % bed.nodes.len()].name);
    let (api, c, volume) = (home.api(), format!("m{day}"), format!("v{day}"));
    let run = |line: String| basalt(home, &line);
    run(format!("storage volume create default {volume} --target {from}"));
    run(format!("launch busybox {c} --target {from}"));
    api.write_file(&c, "/root/file", b"root\n").unwrap();
    run(format!("backup run nas {c}"));
    run(format!("storage volume attach default {volume} {c} /srv"));
    api.write_file(&c, "/srv/file", b"volume\n").unwrap();
    run(format!("move {c} --target {to}"));
    assert_eq!(run(format!("exec {c} -- cat /root/file /srv/file")), "root\nvolume\n");
    run(format!("delete --force {c}"));
    assert_eq!(run(format!("storage volume file pull default {volume}/file -")), "volume\n");
    run(format!("storage volume delete default {volume}"));
    run(format!("backup restore nas {c} --target {to}"));
    assert_eq!(api.read_file(&c, "/root/file").unwrap(), "root\n");
    api.delete(&c).unwrap();
}

/// Runs the client of the node's release with the words of this line.
fn basalt(node: &Node, line: &str) -> String {
    node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

pub(super) fn upgrade(release: &Release) {
    require!(facility::containers());
    let Some(released) = release.programs() else { return };
    let (today, keys) = (testbed::programs(), tempfile::tempdir().unwrap());
    let mut options = Options { programs: Some(released.clone()), ..Options::real(3) };
    if release.has_volumes {
        options.arguments = vec!["--backup-keys".to_owned(), text(keys.path()).to_owned()];
    }
    let bed = Testbed::cluster(&options).unwrap();
    let [first, second, last] = &bed.nodes[..] else { panic!("three nodes") };
    if release.has_volumes {
        let store = bed.dir().join("nas");
        std::fs::create_dir(&store).unwrap();
        basalt(first, &format!("backup key {}/nas.key", text(keys.path())));
        basalt(first, &format!("backup target create nas dir path={} --target {}", text(&store), first.name));
    }
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    first.basalt(&["image", "import", text(&file), "--alias", "busybox"]).unwrap();
    for (number, node) in bed.nodes.iter().enumerate() {
        let name = format!("c{number}");
        node.api().create(&name, "busybox", Some(&node.name), &Value::Null).unwrap();
        node.api().act(&name, "start", false).unwrap();
    }
    let before = guests(&bed).unwrap();
    assert_eq!(before.len(), 3);
    let apis: Vec<Api> = bed.nodes.iter().map(Node::api).collect();
    let load = Load::start(&apis, "c0", 1);

    let carry = |home, day| {
        if release.has_volumes {
            carry_data(&bed, home, day);
        }
    };
    a_day(&bed, first, 0);
    exchange(&bed, first, today, &before);
    a_day(&bed, first, 1);
    exchange(&bed, second, today, &before);
    a_day(&bed, second, 2);
    // One member returns to the release, and is then upgraded again.
    exchange(&bed, first, &released, &before);
    a_day(&bed, second, 3);
    // From today's programs to those of the release; on the next day the other way round.
    carry(second, 3);
    exchange(&bed, first, today, &before);
    a_day(&bed, last, 4);
    carry(last, 4);
    exchange(&bed, last, today, &before);
    a_day(&bed, last, 5);

    let (good, bad) = load.finish(&bed.leader().unwrap().api()).unwrap();
    println!("{good} writes acknowledged, {bad} refused or unknown, none lost");
    assert_eq!(guests(&bed).unwrap(), before);
    census::agree(&bed, SOON).unwrap();
}

#[test]
#[ignore = "make deep"]
fn a_vm_migrates_between_releases() {
    require!(facility::machines());
    let Some(released) = super::from_05a1929::RELEASE.programs() else { return };
    let bed = Testbed::cluster(&Options { programs: Some(released), ..Options::real(3) }).unwrap();
    let (old, new) = (&bed.nodes[0], &bed.nodes[1]);
    exchange(&bed, new, testbed::programs(), &Guests::new());
    migration::launch_vm(&bed, "v1", old, &migration::SMALL).unwrap();
    let boot_id = || {
        migration::wait_for_agent(new, "v1").unwrap();
        basalt(new, "exec v1 -- cat /proc/sys/kernel/random/boot_id")
    };
    let migrate = |target: &Node| {
        let (before, result) = (boot_id(), migration::relocate(&new.api(), "v1", &target.name, None));
        assert_eq!(boot_id(), before);
        result
    };
    migrate(new).unwrap();
    basalt(new, "restart --force v1");
    migrate(old).unwrap();
}
