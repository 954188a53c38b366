//! Volume transfers between real agents, either of which is killed (`kill -9`) or disconnected midway: volumes arrive
//! complete, and do not exist until then.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use basalt_tests::api::Api;
use basalt_tests::testbed::{Cut, Node, Options, Testbed};
use basalt_tests::{census, facility, require, wait};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use serde_json::{Value, json};

const SECOND: Duration = Duration::from_secs(1);
/// Bytes of the large file, and how many of them pass in a second: a transfer takes four.
const SIZE: usize = 32 << 20;
const RATE: &str = "8MiB";

/// Path of everything in a directory, with its mode, owners and content.
type Tree = BTreeMap<PathBuf, (u32, u32, u32, u32)>;

fn tree(directory: &Path) -> Tree {
    let mut found = Tree::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(next) = directories.pop() {
        for entry in std::fs::read_dir(&next).unwrap() {
            let path = entry.unwrap().path();
            let about = path.symlink_metadata().unwrap();
            let mut content = flate2::Crc::new();
            if about.is_dir() {
                directories.push(path.clone());
            } else if about.is_file() {
                content.update(&std::fs::read(&path).unwrap());
            }
            let name = path.strip_prefix(directory).unwrap().to_owned();
            found.insert(name, (about.mode(), about.uid(), about.gid(), content.sum()));
        }
    }
    found
}

/// The root file system of an instance, if this node has one.
fn root(node: &Node, id: &str) -> Option<PathBuf> {
    let pools = std::fs::read_dir(node.dir.join("storage-pools")).unwrap();
    let mut roots = pools.map(|pool| pool.unwrap().path().join("instances").join(id).join("rootfs"));
    roots.find(|root| root.exists())
}

/// Gives a root file system something new to send.
fn fill(root: &Path, random: &mut StdRng) {
    for number in 0..100 {
        let directory = root.join(format!("etc/{}", number % 7));
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join(format!("{number}.conf")), random.random::<u64>().to_string()).unwrap();
    }
    // Without optimisation, random numbers for all of it take seconds.
    let mut part = vec![0; SIZE / 32];
    random.fill_bytes(&mut part);
    std::fs::write(root.join("large"), part.repeat(32)).unwrap();
}

/// What happens in the middle of a transfer.
#[derive(Debug, Clone, Copy)]
enum Fault {
    SenderKilled,
    ReceiverKilled,
    CutOff,
}

/// A request that transfers a volume from one node to another.
struct Step<'a> {
    name: &'a str,
    path: String,
    body: Value,
    /// Metadata key of its progress.
    progress: &'a str,
    nodes: [&'a Node; 2],
}

impl Step<'_> {
    /// Sends the request through `api`, and injects the fault while the volume is in transit.
    fn run(&self, api: &Api, fault: Fault, while_down: impl Fn()) {
        let [from, to] = self.nodes;
        let answer = api.call("POST", &self.path, &self.body).unwrap();
        let operation = answer.json()["operation"].as_str().unwrap_or_else(|| panic!("{:?}", answer.json())).to_owned();
        wait::until_true(&format!("{} is under way", self.name), 30 * SECOND, || {
            let shown = api.get(&operation)?["metadata"][self.progress].as_str().unwrap_or_default().to_owned();
            Ok(shown.contains('%') && shown.contains("left"))
        })
        .unwrap();
        match fault {
            Fault::SenderKilled => from.restart().unwrap(),
            Fault::ReceiverKilled => {
                to.kill();
                while_down();
                to.start().unwrap();
                to.wait_ready().unwrap();
            }
            Fault::CutOff => {
                to.cut(Cut::Both).unwrap();
                std::thread::sleep(3 * SECOND);
                to.heal();
            }
        }
        api.finish(&answer).unwrap_or_else(|error| panic!("{}, {fault:?}: {error:#}", self.name));
    }
}

#[test]
#[ignore = "make deep"]
fn either_end_may_die() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(3)).unwrap();
    let [one, two, other] = &bed.nodes[..] else { panic!("three nodes") };
    let api = other.api().timeout(120 * SECOND);
    let pool = api.get("/1.0/storage-pools").unwrap()[0].as_str().unwrap().to_owned();
    api.run("PATCH", &pool, &json!({"config": {"rsync.bwlimit": RATE}})).unwrap();
    api.create("a", "", Some(&one.name), &Value::Null).unwrap();
    let a = census::of(one).unwrap().volumes.pop_first().unwrap();
    let source = root(one, &a).unwrap();
    let mut random = StdRng::seed_from_u64(8);
    for fault in [Fault::SenderKilled, Fault::ReceiverKilled, Fault::CutOff] {
        fill(&source, &mut random);
        let copy = |refresh: bool| json!({"name": "b", "source": {"type": "copy", "source": "a", "refresh": refresh}});
        let nodes = [one, two];
        let path = format!("/1.0/instances?target={}", two.name);
        let progress = "create_instance_progress";
        let step = Step { name: "copy", path, body: copy(false), progress, nodes };
        step.run(&api, fault, || assert!(census::of(two).unwrap().volumes.is_empty(), "there is nothing of it yet"));
        let b = census::of(two).unwrap().volumes.pop_first().unwrap();
        let before = tree(&root(two, &b).unwrap());
        assert!(before == tree(&source), "copy, {fault:?}");

        fill(&source, &mut random);
        let path = "/1.0/instances".to_owned();
        let progress = "fs_progress";
        let step = Step { name: "refresh", path, body: copy(true), progress, nodes };
        step.run(&api, fault, || assert!(tree(&root(two, &b).unwrap()) == before, "it is as it was"));
        let refreshed = tree(&root(two, &b).unwrap());
        assert!(refreshed == tree(&source), "refresh, {fault:?}");

        let path = format!("/1.0/instances/b?target={}", one.name);
        let step = Step { name: "move", path, body: json!({"migration": true}), progress, nodes: [two, one] };
        step.run(&api, fault, || assert!(root(one, &b).is_none(), "there is nothing of it yet"));
        assert!(tree(&root(one, &b).unwrap()) == refreshed, "move, {fault:?}");
        api.delete("b").unwrap();
    }
    api.delete("a").unwrap();
    for node in &bed.nodes {
        wait::until_true(&format!("nothing is left on {}", node.name), 30 * SECOND, || {
            Ok(census::of(node)? == census::Census::default() && census::is_clean(node))
        })
        .unwrap();
    }
}
