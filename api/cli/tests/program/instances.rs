//! Requests that create and change instances.

use serde_json::json;

use crate::server::{Running, sent, text};

#[test]
fn instances_are_connected_and_disconnected() {
    let running = Running::start(true);
    let devices = |words: &[&str]| {
        let done = running.run(words);
        assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
        running.requests().into_iter().rfind(|(method, ..)| method == "PUT").unwrap().2["devices"].clone()
    };
    let nic = json!({"type": "nic", "network": "lan", "name": "eth1"});
    assert_eq!(devices(&["network", "attach", "lan", "c1", "second", "eth1"]), json!({ "second": nic }));
    assert_eq!(devices(&["network", "detach", "lan", "running"]), json!({}));
}

#[test]
fn launch_sends_the_options_of_the_user() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let line = ["launch", "debian", "-c", "limits.cpu=2", "-d", "root,size=1GiB", "--target", "@fast", "-t", "c1-m2"];
    let launched = running.run(&line);
    assert_eq!(text(&launched.stdout), "Launched calm-otter\n", "{}", text(&launched.stderr));
    let (_, path, body) = running.requests().into_iter().find(|(method, ..)| method == "POST").unwrap();
    assert_eq!(path, "/1.0/instances?target=%40fast");
    assert_eq!((&body["start"], &body["config"]["limits.cpu"]), (&json!(true), &json!("2")));
    assert_eq!(body["instance_type"], "c1-m2");
    assert_eq!(body["source"], json!({"type": "image", "fingerprint": "ab".repeat(32)}));
    let missing = running.run(&["launch", "fedora"]);
    assert!(text(&missing.stderr).contains("there is no image \"fedora\""), "{}", text(&missing.stderr));
    let missing = running.run(&["launch", "imags:debian"]);
    assert!(text(&missing.stderr).contains("no remote \"imags\""), "{}", text(&missing.stderr));
}

#[test]
fn an_ephemeral_instance_survives_being_killed_for_another_command() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let done = running.run(&["rebuild", "brief", "--empty", "--force"]);
    assert_eq!(done.status.code(), Some(0), "{}", text(&done.stderr));
    let sent = running.requests().into_iter().filter(|(method, ..)| method != "GET");
    let sent: Vec<_> = sent.map(|(method, _, body)| format!("{method} {}", body["ephemeral"])).collect();
    // Nothing else is wrong, so it is killed while it is not ephemeral, then rebuilt and started.
    assert_eq!(sent, ["POST null", "PATCH false", "PUT null", "PATCH true", "POST null", "PUT null"]);
}

#[test]
fn nothing_is_stopped_for_a_request_that_is_refused_anyway() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let changes = || running.requests().into_iter().map(|(method, ..)| method).filter(|method| method != "GET").count();
    for more in [&[][..], &["--reuse"]] {
        let done = running.run(&[&["publish", "running", "--force", "--alias", "taken"][..], more].concat());
        assert!(text(&done.stderr).contains("alias already exists"), "{}", text(&done.stderr));
    }
    assert_eq!(changes(), 2, "only the requests for an image");
    let refused = running.run(&["publish", "running", "--alias", "free"]);
    assert_eq!(text(&refused.stderr), "Error: running is running: stop it first, or use --force\n");
    running.run(&["publish", "running", "--force", "--alias", "free"]);
    assert!(sent(&running.server, "PUT"), "here the guest was the only obstacle");
}

#[test]
fn saved_memory_is_used_unless_the_user_gives_it_up() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    for (line, stateful) in
        [("start saved", true), ("start saved --stateless", false), ("stop c1 --stateful", true), ("stop c1", false)]
    {
        let done = running.run(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(done.status.code(), Some(0), "{line}: {}", text(&done.stderr));
        let (_, _, body) = running.requests().into_iter().rfind(|(method, ..)| method == "PUT").unwrap();
        assert_eq!(body["stateful"], stateful, "{line}");
    }
}

#[test]
fn copies_and_moves_may_change_devices_and_profiles() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let nic = json!({"eth0": {"type": "nic", "network": "lan", "mtu": "1400"}});
    let copy = running.run(&["copy", "running", "other", "-d", "eth0,mtu=1400", "--no-profiles"]);
    let (_, path, body) = running.requests().into_iter().find(|(method, ..)| method == "POST").unwrap();
    assert_eq!((path.as_str(), &body["devices"], &body["profiles"]), ("/1.0/instances", &nic, &json!([])), "{copy:?}");
    let refused = running.run(&["move", "running/s1", "other/s2"]);
    assert!(text(&refused.stderr).contains("running/NAME"), "{}", text(&refused.stderr));
    assert_eq!(running.run(&["move", "running/s1", "running/s2"]).status.code(), Some(0));
    let (_, path, body) = running.requests().pop().unwrap();
    assert_eq!((path.as_str(), &body["name"]), ("/1.0/instances/running/snapshots/s1", &json!("s2")));
}

#[test]
fn a_copy_that_does_not_last_is_announced() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let warned = |words: &[&str]| text(&running.run(words).stderr).contains("ephemeral=false");
    assert!(warned(&["copy", "brief"]));
    assert!(!warned(&["copy", "brief", "--ephemeral"]) && !warned(&["copy", "running"]));
}

#[test]
fn a_snapshot_without_the_attached_volumes_is_not_restored_with_volumes() {
    let running = Running::start(true);
    let refused = text(&running.run(&["snapshot", "restore", "imported", "s1", "--with-volumes"]).stderr);
    assert!(refused.contains("fast/data has no snapshot that was taken with imported/s1"), "{refused}");
    assert!(running.requests().iter().all(|(method, ..)| method == "GET"));
}
