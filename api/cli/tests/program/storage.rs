//! Pools, volumes, exports and imports.

use std::path::Path;

use serde_json::json;

use crate::server::{Running, text};

#[test]
fn pools_grow_and_volumes_are_made_moved_and_attached() {
    const VOLUMES: &str = "/1.0/storage-pools/fast/volumes/custom";
    let running = Running::start(true);
    let sent = |line: &str| {
        let done = running.run_with(&line.split(' ').collect::<Vec<_>>(), b"");
        assert_eq!(done.status.code(), Some(0), "{line}: {}", text(&done.stderr));
        running.requests().into_iter().rfind(|(method, ..)| method != "GET").unwrap()
    };
    let (method, path, body) = sent("storage set fast size=20GiB --target node2");
    assert_eq!((&*method, &*path), ("PUT", "/1.0/storage-pools/fast?target=node2"));
    assert_eq!(body["config"]["size"], "20GiB");
    let (method, path, body) = sent("storage volume create fast data size=1GiB --type block --target node2");
    assert_eq!((&*method, path), ("POST", format!("{VOLUMES}?target=node2")));
    assert_eq!(
        (&body["name"], &body["content_type"], &body["config"]),
        (&json!("data"), &json!("block"), &json!({"size": "1GiB"}))
    );
    let (_, path, body) = sent("storage volume move fast/data slow/old --target-project lab");
    assert_eq!((path, body), (format!("{VOLUMES}/data"), json!({"name": "old", "pool": "slow", "project": "lab"})));
    let (_, path, body) = sent("storage volume move fast/data fast/data --target node1 --destination-target node2");
    assert_eq!(path, format!("{VOLUMES}/data?target=node2"), "the cluster moves it in one step");
    assert_eq!((&body["migration"], &body["source"]["location"]), (&json!(true), &json!("node1")));
    let (_, path, body) = sent("storage volume snapshot restore fast data snap0 --target node2");
    assert_eq!((path, &body["restore"]), (format!("{VOLUMES}/data?target=node2"), &json!("snap0")));
    let disk = json!({"type": "disk", "pool": "fast", "source": "data", "path": "/srv"});
    assert_eq!(sent("storage volume attach fast data c1 /srv").2["devices"], json!({ "data": disk }));
    let (_, path, _) = sent("storage volume file delete fast data/notes.txt");
    assert_eq!(path, format!("{VOLUMES}/data/files?path=%2Fnotes.txt"));
}

#[test]
fn the_space_of_a_pool_is_shown_without_a_broken_member() {
    let running = Running::start(true);
    let done = running.run(&["storage", "info", "half", "--format", "csv"]);
    let said = text(&done.stderr);
    assert_eq!((done.status.code(), &*text(&done.stdout)), (Some(0), "node2,1.00KiB,2.00KiB\n"), "{said}");
    assert!(said.contains("Warning: member node1: storage pool half is not available"), "{said}");
    let done = running.run(&["storage", "info", "half", "--target", "node1"]);
    let said = text(&done.stderr);
    assert!(done.status.code() == Some(1) && said.contains("disk is missing") && !said.contains("Hint"), "{said}");
}

#[test]
fn an_export_is_a_whole_file_or_none() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let directory = running.directory.path().join("exports");
    std::fs::create_dir(&directory).unwrap();
    let export = |name: &str, to: &Path| {
        let done = running.run(&["export", name, to.to_str().unwrap(), "--instance-only", "--compression", "zstd"]);
        let files = std::fs::read_dir(&directory).unwrap().count();
        (done.status.code().unwrap(), files, text(&done.stderr))
    };
    let (code, files, said) = export("c1", &directory);
    assert_eq!((code, files), (0, 1), "{said}");
    let file = directory.join("c1.tar.gz");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "a backup");
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&file.metadata().unwrap()) & 0o777, 0o600);
    let requests = running.requests();
    let (_, path, body) = requests.iter().find(|(method, ..)| method == "POST").unwrap();
    assert_eq!((path.as_str(), &body["instance_only"]), ("/1.0/instances/c1/backups", &json!(true)));
    assert_eq!(body["compression_algorithm"], "zstd");
    assert!(body["expires_at"].as_str().unwrap().starts_with("20"), "nobody may be left to delete it: {body}");
    let deleted = |name: &str| {
        let path = format!("/1.0/instances/{name}/backups/backup0");
        running.requests().iter().any(|(method, to, _)| method == "DELETE" && *to == path)
    };
    assert!(deleted("c1"));

    let (code, _, said) = export("c1", &file);
    assert!(code == 1 && said.contains("exists already"), "{said}");
    assert_eq!(running.requests().len(), requests.len(), "nothing was asked for");
    std::fs::remove_file(&file).unwrap();
    let (code, files, said) = export("cut", &directory);
    assert_eq!((code, files), (1, 0), "{said}");
    assert!(deleted("cut"));

    let piped = running.run(&["export", "c1", "-"]);
    assert_eq!((piped.status.code(), text(&piped.stdout)), (Some(0), "a backup".to_owned()), "and nothing else");
    assert_ne!(running.run(&["export", "cut", "-"]).status.code(), Some(0));
    let imported = running.run_with(&["import", "-", "c2"], &piped.stdout);
    assert_eq!(text(&imported.stdout), "Created instance c2\n", "{}", text(&imported.stderr));
}

#[test]
fn a_disk_becomes_a_virtual_machine() {
    let running = Running::start(true);
    running.server.exit.send_replace(Some(0));
    let file = running.directory.path().join("old server.img");
    let mut disk = vec![0u8; 4 << 20];
    // An MBR with code, and some data.
    for (at, byte) in [(0, 0xeb), (510, 0x55), (511, 0xaa), (3 << 20, 7)] {
        disk[at] = byte;
    }
    std::fs::write(&file, disk).unwrap();
    let words = ["import-vm", file.to_str().unwrap(), "--network", "lan"];
    let bare = running.command(&words).env("PATH", running.directory.path()).output().unwrap();
    assert!(text(&bare.stderr).contains("install the package qemu-utils"), "{}", text(&bare.stderr));
    if !Path::new("/usr/bin/qemu-nbd").exists() {
        return basalt_facility::skip("basalt import-vm", "there is no qemu-nbd");
    }
    let refused = running.run(&words);
    assert!(text(&refused.stderr).contains("starts with a BIOS"), "{}", text(&refused.stderr));

    let words = [&words[..], &["--firmware", "uefi"]].concat();
    let unknown = running.run(&[&words[..], &["--network", "a=lam"]].concat());
    assert!(text(&unknown.stderr).contains("--network lam"), "{}", text(&unknown.stderr));
    let nowhere = running.run(&[&words[..], &["--plan", "--target", "node9"]].concat());
    assert!(text(&nowhere.stderr).contains("--target node9"), "{}", text(&nowhere.stderr));
    let plan = text(&running.run(&[&words[..], &["--plan"]].concat()).stdout);
    assert!(plan.contains("name: old-server\n") && plan.contains("size: 4MiB\n"), "{plan}");
    assert!(running.requests().iter().all(|(method, ..)| method == "GET"));
    let made = running.run(&words);
    assert_eq!(text(&made.stdout), "Created instance old-server\n", "{}", text(&made.stderr));
    assert!(running.requests().iter().any(|(method, path, _)| method == "POST" && path == "/1.0/instances"));
}
