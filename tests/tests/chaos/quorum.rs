//! What the clients of a follower see while it loses first its leader, and then the quorum.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::Result;
use basalt_tests::migration::import_busybox;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{census, facility, host, require, wait};
use serde_json::json;

use super::SECOND;

const WRITERS: usize = 3;

#[test]
fn requests_outlast_the_leader_and_guests_are_shown_as_they_are() {
    require!(facility::containers());
    let bed = Testbed::cluster(&Options { slow_raft: false, ..Options::real(3) }).unwrap();
    import_busybox(&bed).unwrap();
    let follower = bed.follower().unwrap();
    let api = follower.api();
    for name in ["exits", "runs"] {
        api.create(name, "busybox", Some(&follower.name), &json!({})).unwrap();
        api.act(name, "start", false).unwrap();
    }
    let pid = api.get("/1.0/instances/exits/state").unwrap()["pid"].to_string();

    let leader = bed.leader().unwrap();
    let writer = bed.nodes.iter().find(|node| node.name != leader.name).unwrap();
    write_while(writer, || leader.freeze().unwrap());
    leader.thaw().unwrap();

    bed.nodes.iter().filter(|node| node.name != follower.name).for_each(Node::kill);
    host::run(&["kill", "-KILL", &pid]).unwrap();
    let is_true = || Ok(api.status("exits")? == "Stopped" && api.status("runs")? == "Running");
    wait::until_true("the member shows which guest has ended", 20 * SECOND, is_true).unwrap();
    follower.kill();
    follower.start().unwrap();
    wait::until_true("it does so after a restart", 30 * SECOND, is_true).unwrap();
    assert_eq!(census::guests(follower).len(), 1);
}

/// Creates profiles through `node` before, during and after a fault. Each request must succeed: one that was applied twice
/// would be refused for its name.
fn write_while(node: &Node, fault: impl FnOnce()) {
    let written = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    let write = |writer: usize| -> Result<()> {
        for number in (0..u32::MAX).take_while(|_| !is_over.load(Ordering::SeqCst)) {
            node.api().run("POST", "/1.0/profiles", &json!({"name": format!("p{writer}-{number}")}))?;
            written.fetch_add(1, Ordering::SeqCst);
        }
        Ok(())
    };
    let wait_for_writes = || {
        let goal = written.load(Ordering::SeqCst) + 3 * WRITERS;
        wait::until_true("profiles are created", 30 * SECOND, || Ok(written.load(Ordering::SeqCst) >= goal))
    };
    std::thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(writer))).collect();
        let progress = wait_for_writes().and_then(|()| {
            fault();
            wait_for_writes()
        });
        is_over.store(true, Ordering::SeqCst);
        for writer in writers {
            writer.join().unwrap().unwrap();
        }
        progress.unwrap();
    });
}
