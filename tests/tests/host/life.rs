//! The whole life of an instance, with its copies and its image: nobody waits for what was made from a deleted instance,
//! and in the end nothing is left in the pool or on the host.

use std::time::{Duration, Instant};

use basalt_tests::testbed::Node;
use basalt_tests::{census, facility, host, require, wait};

use super::{TIMEOUT, cluster, exec};

/// Limit for deleting an instance that has copies.
const AT_ONCE: Duration = Duration::from_secs(15);

fn live(node: &Node, pool: &str) {
    let run = |command: &[&str]| node.basalt(command).unwrap();
    let [first, whole, bare, renamed, published, last] =
        ["first", "whole", "bare", "renamed", "published", "last"].map(|name| format!("{pool}-{name}"));
    let write = |text: &str| exec(node, &first, &format!("echo {text} in {pool} > /root/diary"));
    let says = |name: &str, text: &str| {
        assert_eq!(exec(node, name, "cat /root/diary"), format!("{text} in {pool}"), "{name}");
    };
    let snapshots = |name: &str| node.api().get(&format!("/1.0/instances/{name}/snapshots")).unwrap();

    run(&["launch", "busybox", &first, "--storage", pool]);
    write("then");
    run(&["snapshot", "create", &first, "one"]);
    write("now");
    run(&["stop", &first, "--force"]);
    run(&["copy", &first, &whole]);
    run(&["copy", &first, &bare, "--instance-only"]);
    let begun = Instant::now();
    run(&["delete", &first]);
    assert!(begun.elapsed() < AT_ONCE, "{first} was deleted after {:?}", begun.elapsed());

    run(&["start", &whole, &bare]);
    says(&whole, "now");
    says(&bare, "now");
    assert_eq!(snapshots(&whole).as_array().map(Vec::len), Some(1));
    assert_eq!(snapshots(&bare).as_array().map(Vec::len), Some(0));
    run(&["snapshot", "restore", &whole, "one"]);
    says(&whole, "then");
    run(&["stop", &whole, "--force"]);
    run(&["move", &whole, &renamed]);
    run(&["publish", &renamed, "--alias", &published]);
    run(&["launch", &published, &last, "--storage", pool]);
    says(&last, "then");
    run(&["delete", "--force", &renamed, &bare, &last]);
    run(&["image", "delete", &published]);
}

/// The files of images, and all that the pools hold: paths of volumes, snapshots and unpacked images.
fn contents(node: &Node) -> anyhow::Result<Vec<String>> {
    let list = |directory: &str, depth: &str| {
        let directory = node.dir.join(directory).display().to_string();
        host::run(&["find", &directory, "-mindepth", depth, "-maxdepth", depth])
    };
    let text = list("images", "1")? + &list("storage-pools", "3")?;
    Ok(text.lines().map(str::to_owned).collect())
}

#[test]
fn instances_live_and_leave_nothing_in_their_pool() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let before = contents(node).unwrap();
    live(node, "default");
    node.basalt(&["image", "delete", "busybox"]).unwrap();
    // The agent removes the files of a deleted image later.
    wait::until_true("nothing is left in the pool", TIMEOUT, || {
        let left: Vec<String> = contents(node)?.into_iter().filter(|name| !before.contains(name)).collect();
        anyhow::ensure!(left.is_empty(), "{left:?}");
        Ok(true)
    })
    .unwrap();
    census::agree(&bed, TIMEOUT).unwrap();
    assert_eq!(census::of(node).unwrap(), census::Census::default(), "nothing is left on the host");
}
