//! Real containers: what users see of them, and what exists on the host.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::path::Path;
use std::time::{Duration, Instant};

use basalt_tests::api::Api;
use basalt_tests::image::{self, Archive, hostile};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{census, facility, host, require, wait};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

mod bridges;
mod hotplug;
mod life;
mod power_cut;
mod proxy;
mod span;
mod surroundings;
mod volumes;

/// Deadline for asynchronous changes on hosts and in guests; two suites may share two cores.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a cluster with the image `busybox`.
fn cluster(nodes: usize, storage: &str) -> Testbed {
    let mut options = Options::real(nodes);
    options.storage = storage.to_owned();
    let bed = Testbed::cluster(&options).unwrap();
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    bed.nodes[0].basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
    bed
}

fn launch(api: &Api, name: &str, target: Option<&str>, config: &Value) {
    api.create(name, "busybox", target, config).unwrap();
    api.act(name, "start", false).unwrap();
}

/// The container's IPv4 address from DHCP.
fn address(api: &Api, name: &str) -> String {
    wait::until(&format!("{name} has an address"), TIMEOUT, || {
        let state = api.get(&format!("/1.0/instances/{name}/state"))?;
        let all = state["network"]["eth0"]["addresses"].as_array().cloned().unwrap_or_default();
        let found = all.iter().find(|a| a["family"] == "inet" && a["scope"] == "global");
        Ok(found.and_then(|a| a["address"].as_str().map(str::to_owned)))
    })
    .unwrap()
}

fn exec(node: &Node, name: &str, script: &str) -> String {
    node.basalt(&["exec", name, "--", "sh", "-c", script]).unwrap().trim().to_owned()
}

/// Waits until the member reports the instance as running: it learns of a start through another member a moment later,
/// and may still be catching up after a restart.
fn runs(api: &Api, name: &str) {
    wait::until_true(&format!("{name} runs"), TIMEOUT, || Ok(api.status(name)? == "Running")).unwrap();
}

fn pid(api: &Api, name: &str) -> i64 {
    api.get(&format!("/1.0/instances/{name}/state")).unwrap()["pid"].as_i64().unwrap()
}

/// Asks for a key as a program of the container's root does at `/dev/lxd/sock` or `/dev/incus/sock`.
fn own_key(api: &Api, name: &str, directory: &str, key: &str) -> anyhow::Result<String> {
    let pid = pid(api, name).to_string();
    let enter = ["nsenter", "--target", &pid, "--user", "--setuid", "0", "--setgid", "0"];
    let socket = format!("/proc/{pid}/root/dev/{directory}/sock");
    let url = format!("http://host/1.0/config/{key}");
    host::run(&[&enter[..], &["curl", "--silent", "--show-error", "--fail", "--unix-socket", &socket, &url]].concat())
}

#[test]
fn container_lifecycle_on_three_nodes() {
    require!(facility::containers());
    let bed = cluster(3, "dir");
    let [a, b, c] = &bed.nodes[..] else { panic!("three nodes") };
    for (name, node) in [("c1", a), ("c2", b), ("c3", c)] {
        a.basalt(&["launch", "busybox", name, "--target", &node.name]).unwrap();
    }
    for name in ["c1", "c2", "c3"] {
        // Through one member, regardless of the container's owner.
        assert_eq!(exec(b, name, "hostname"), name);
        let ip = address(&a.api(), name);
        assert!(exec(c, name, "ip -4 addr show eth0").contains(&ip));
        // The default route is set a moment after the address.
        let ping = "ping -c 1 -W 2 $(ip route | sed -n 's/default via \\([^ ]*\\).*/\\1/p')";
        let responds = || Ok(a.basalt(&["exec", name, "--", "sh", "-c", ping]).is_ok());
        wait::until_true(&format!("the gateway of {name} responds"), TIMEOUT, responds).unwrap();
    }
    let failed = a.basalt_raw(&["exec", "c2", "--", "sh", "-c", "exit 42"]).unwrap();
    assert_eq!(failed.status.code(), Some(42), "the guest's exit code is the client's");

    let api = b.api();
    let first = pid(&api, "c1");
    api.act("c1", "restart", false).unwrap();
    assert_ne!(pid(&api, "c1"), first);
    api.act("c1", "freeze", false).unwrap();
    assert_eq!(api.status("c1").unwrap(), "Frozen");
    api.act("c1", "unfreeze", false).unwrap();
    runs(&a.api(), "c1");
    assert_eq!(exec(a, "c1", "echo thawed"), "thawed");
    api.act("c1", "stop", false).unwrap();
    assert_eq!(api.status("c1").unwrap(), "Stopped");
    api.act("c1", "start", false).unwrap();
    runs(&a.api(), "c1");
    assert_eq!(exec(a, "c1", "echo again"), "again");
    census::agree(&bed, TIMEOUT).unwrap();

    let refused = api.call("DELETE", "/1.0/instances/c1", &Value::Null).unwrap();
    assert!(refused.status >= 400, "a running instance is not deleted: {:?}", refused.json());
    for name in ["c1", "c2", "c3"] {
        api.act(name, "stop", true).unwrap();
        api.delete(name).unwrap();
    }
    census::agree(&bed, TIMEOUT).unwrap();
    assert!(census::of(a).unwrap().volumes.is_empty());
}

#[test]
fn guests_are_unprivileged_and_limited() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let limits = json!({"limits.memory": "64MiB", "limits.processes": "40", "limits.cpu": "1"});
    launch(&api, "limited", None, &limits);
    launch(&api, "other", None, &Value::Null);
    launch(&api, "root", None, &json!({"security.privileged": "true"}));

    let base = |name: &str| {
        let map = std::fs::read_to_string(format!("/proc/{}/uid_map", pid(&api, name))).unwrap();
        map.split_whitespace().nth(1).unwrap().parse::<u32>().unwrap()
    };
    assert!(base("limited") > 0 && base("other") > 0, "root of a guest is unprivileged on the host");
    assert_ne!(base("limited"), base("other"), "each container has its own ids");
    assert_eq!(base("root"), 0, "unless asked for");
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid(&api, "limited"))).unwrap();
    assert!(status.contains("Seccomp:\t2"), "a seccomp filter is on");

    assert_eq!(exec(node, "limited", "nproc"), "1");
    // Forks until that fails. The shell itself must survive to report the end.
    let forks = "n=0; while [ $n -lt 100 ]; do sleep 5 & n=$((n+1)); done 2>/dev/null; echo done";
    let _ = node.basalt_raw(&["exec", "limited", "--", "sh", "-c", forks]).unwrap();
    let processes = api.get("/1.0/instances/limited/state").unwrap()["processes"].as_i64().unwrap();
    assert!((1..=40).contains(&processes), "{processes} processes");
    wait::until_true("exec works again after the processes have ended", TIMEOUT, || {
        Ok(node.basalt(&["exec", "limited", "--", "true"]).is_ok())
    })
    .unwrap();
    let script = "dd if=/dev/zero of=/dev/null bs=200M count=1 && echo survived";
    let output = node.basalt_raw(&["exec", "limited", "--", "sh", "-c", script]).unwrap();
    assert!(!String::from_utf8_lossy(&output.stdout).contains("survived"), "the memory limit is enforced");
    assert_eq!(exec(node, "limited", "echo alive"), "alive");

    let response = api.call("PATCH", "/1.0/instances/limited", &json!({"config": {"limits.memory": "much"}})).unwrap();
    assert_eq!(response.status, 400, "{:?}", response.json());
}

#[test]
fn guests_outlive_the_agent() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    launch(&api, "c1", None, &json!({"user.a": "own"}));
    launch(&api, "c2", None, &Value::Null);
    assert_eq!(own_key(&api, "c1", "lxd", "user.a").unwrap(), "own");
    let guests = census::of(node).unwrap().guests;
    assert_eq!(guests.len(), 2);
    for round in 0..2 {
        if round == 0 {
            node.kill()
        } else {
            node.stop().unwrap()
        }
        assert!(guests.values().all(census::Guest::is_running), "a guest stopped with its agent");
        node.start().unwrap();
        node.wait_ready().unwrap();
        for name in ["c1", "c2"] {
            runs(&api, name);
            assert_eq!(exec(node, name, "hostname"), name);
        }
        assert_eq!(census::of(node).unwrap().guests, guests, "adopted, not started again");
        let answers = || Ok(own_key(&api, "c1", "incus", "user.a").is_ok_and(|value| value == "own"));
        wait::until_true("the container reaches the new agent", TIMEOUT, answers).unwrap();
    }
    api.call("PATCH", "/1.0/instances/c1", &json!({"config": {"security.guestapi": "false"}})).unwrap();
    let socket = format!("/proc/{}/root/dev/lxd/sock", pid(&api, "c1"));
    wait::until_true("it has no socket", TIMEOUT, || Ok(!Path::new(&socket).exists())).unwrap();
    // A guest that ends while the agent is down.
    node.kill();
    let victim = guests.values().next().unwrap();
    host::run(&["kill", "-9", &victim.pid.to_string()]).unwrap();
    wait::until_true("the guest ends", TIMEOUT, || Ok(!victim.is_running())).unwrap();
    node.start().unwrap();
    node.wait_ready().unwrap();
    wait::until_true("one instance is reported as stopped", TIMEOUT, || {
        let stopped = api.instances()?.iter().filter(|i| i["status"] == "Stopped").count();
        Ok(stopped == 1)
    })
    .unwrap();
    census::agree(&bed, TIMEOUT).unwrap();
}

#[test]
fn a_guest_that_ends_is_started_again_when_asked() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    launch(&api, "c1", None, &json!({"boot.autorestart": "true"}));
    let guests = census::of(node).unwrap().guests;
    let first = guests.values().next().unwrap();
    host::run(&["kill", "-9", &first.pid.to_string()]).unwrap();
    wait::until_true("a new guest", TIMEOUT, || {
        Ok(census::of(node)?.guests.values().next().is_some_and(|g| g != first && g.is_running()))
    })
    .unwrap();
    runs(&api, "c1");
}

/// Kills the agent (`kill -9`) at random moments of create, start, stop and delete; `HOST_ROUNDS` and `HOST_SEED`
/// control the run.
fn killed_at_any_moment(storage: &str, rounds: u32) {
    let number = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    let seed = number("HOST_SEED").unwrap_or_else(rand::random);
    let rounds = number("HOST_ROUNDS").unwrap_or(u64::from(rounds));
    println!("HOST_SEED={seed} HOST_ROUNDS={rounds} replays this run");
    let mut random = StdRng::seed_from_u64(seed);
    let bed = cluster(1, storage);
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    for round in 0..rounds {
        let name = format!("r{round}");
        for step in ["create", "start", "stop", "delete"] {
            let moment = Duration::from_micros(random.random_range(0..350_000));
            std::thread::scope(|scope| {
                let api = &api;
                let name = &name;
                let attempt = scope.spawn(move || match step {
                    "create" => api.create(name, "busybox", None, &Value::Null),
                    "delete" => api.delete(name),
                    other => api.act(name, other, other == "stop"),
                });
                let begun = Instant::now();
                while begun.elapsed() < moment && !attempt.is_finished() {
                    std::thread::yield_now();
                }
                node.kill();
                // The outcome is unknown, as the agent died during the request.
                let _ = attempt.join().unwrap();
            });
            node.start().unwrap();
            node.wait_ready().unwrap();
            // The step is either finished or undone, and can be requested again.
            complete(&api, &name, step);
            census::agree(&bed, TIMEOUT).unwrap_or_else(|e| panic!("round {round}, {step} at {moment:?}: {e:#}"));
        }
    }
    let census = census::of(node).unwrap();
    assert_eq!(census, census::Census::default(), "nothing is left");
}

/// Completes a step from any state that the kill may have left.
fn complete(api: &Api, name: &str, step: &str) {
    wait::until_true(&format!("{step} of {name}"), 2 * TIMEOUT, || {
        // Only "not found" means that the instance does not exist: an agent that has just started may refuse for other
        // reasons.
        let response = api.call("GET", &format!("/1.0/instances/{name}"), &Value::Null)?;
        let status = match response.status {
            404 => None,
            _ => response.metadata()?["status"].as_str().map(str::to_owned),
        };
        let busy = |status: &str| !["Running", "Stopped", "Error"].contains(&status);
        match (step, status.as_deref()) {
            ("create", Some("Stopped")) | ("start", Some("Running")) | ("stop", Some("Stopped")) | ("delete", None) => {
                return Ok(true);
            }
            (_, Some(other)) if busy(other) => {}
            ("create", None) => drop(api.create(name, "busybox", None, &Value::Null)?),
            ("create", Some("Error")) => drop(api.delete(name)?),
            ("start", Some(_)) => drop(api.act(name, "start", false)?),
            ("stop", Some(_)) => drop(api.act(name, "stop", true)?),
            ("delete", Some("Running")) => drop(api.act(name, "stop", true)?),
            ("delete", Some(_)) => drop(api.delete(name)?),
            (_, other) => anyhow::bail!("{name} is {other:?}"),
        }
        Ok(false)
    })
    .unwrap();
}

#[test]
fn killed_at_any_moment_on_dir() {
    require!(facility::containers());
    killed_at_any_moment("dir", 6);
}

#[test]
#[ignore = "make deep"]
fn killed_at_any_moment_on_zfs() {
    require!(facility::containers().or_else(facility::zfs));
    killed_at_any_moment("zfs", 4);
}

#[test]
fn instances_on_zfs_are_clones() {
    require!(facility::containers().or_else(facility::zfs));
    let bed = cluster(1, "zfs");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    launch(&api, "c1", None, &Value::Null);
    launch(&api, "c2", None, &Value::Null);
    exec(node, "c1", "echo mine > /root/mine");
    assert_eq!(exec(node, "c2", "ls /root"), "");
    // Listing may fail while another suite removes a dataset.
    let list = || host::run(&["zfs", "list", "-H", "-o", "basalt:state-dir,name,origin"]).map(Some);
    let datasets = wait::until("the datasets", TIMEOUT, list).unwrap();
    let own = format!("{}\t", node.dir.display());
    let clones =
        datasets.lines().filter(|l| l.starts_with(&own) && l.contains("/instances/") && l.contains("@readonly"));
    assert_eq!(clones.count(), 2, "roots are clones of the image:\n{datasets}");
    node.restart().unwrap();
    runs(&api, "c1");
    assert_eq!(exec(node, "c1", "cat /root/mine"), "mine");
    api.act("c1", "restart", true).unwrap();
    assert_eq!(exec(node, "c1", "cat /root/mine"), "mine");
    for name in ["c1", "c2"] {
        api.act(name, "stop", true).unwrap();
        api.delete(name).unwrap();
    }
    census::agree(&bed, TIMEOUT).unwrap();
}

#[test]
fn hostile_images_are_refused_and_leave_nothing() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let directory = bed.dir().join("hostile");
    std::fs::create_dir(&directory).unwrap();
    let before = images(node);
    for bad in hostile::all(&directory).unwrap() {
        let file = bad.file.to_str().unwrap();
        let import = node.basalt_raw(&["image", "import", file, "--alias", bad.name]).unwrap();
        // An import may check only the outside of the image; then its first use must fail.
        if import.status.success() {
            let launch = node.basalt_raw(&["launch", bad.name, "victim"]).unwrap();
            assert!(!launch.status.success(), "{} was launched", bad.name);
            let _ = node.basalt_raw(&["delete", "--force", "victim"]);
            let deleted = node.basalt_raw(&["image", "delete", bad.name]).unwrap();
            assert!(deleted.status.success(), "{}: {}", bad.name, String::from_utf8_lossy(&deleted.stderr));
        }
        assert!(!bad.canary.exists(), "{} wrote outside", bad.name);
        assert!(
            std::fs::read_dir(directory.join("canaries")).unwrap().next().is_none(),
            "{} wrote another file",
            bad.name
        );
        assert!(node.answers(), "the agent still responds after {}", bad.name);
        std::fs::remove_file(&bad.file).unwrap();
    }
    // The agent removes the files of a deleted image later.
    wait::until_true("no files of refused images are left", TIMEOUT, || {
        anyhow::ensure!(images(node) == before, "{:?}", images(node));
        Ok(true)
    })
    .unwrap();
    assert!(size(&node.dir) < 300 << 20, "a bomb was unpacked");
    census::agree(&bed, TIMEOUT).unwrap();
    launch(&node.api(), "good", None, &Value::Null);
}

/// Names of all files and unpacked trees of images.
fn images(node: &Node) -> Vec<String> {
    let mut names = Vec::new();
    for directory in ["images", "storage-pools/default/images", "storage-pools/default/tmp"] {
        let entries = std::fs::read_dir(node.dir.join(directory)).into_iter().flatten().flatten();
        names.extend(entries.map(|e| format!("{directory}/{}", e.file_name().to_string_lossy())));
    }
    names.sort();
    names
}

fn size(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|e| match e.metadata() {
            Ok(meta) if meta.is_dir() => size(&e.path()),
            Ok(meta) => std::os::unix::fs::MetadataExt::blocks(&meta) * 512,
            Err(_) => 0,
        })
        .sum()
}

#[test]
fn links_in_a_guest_are_not_followed_on_the_host() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let outside = bed.dir().join("outside");
    std::fs::create_dir(&outside).unwrap();
    let file = bed.dir().join("links.tar.gz");
    let mut archive = Archive::create(&file).unwrap();
    archive.metadata("links").unwrap();
    archive.directory("rootfs", 0o755).unwrap();
    archive.directory("rootfs/bin", 0o755).unwrap();
    archive.file("rootfs/bin/busybox", 0o755, &std::fs::read("/bin/busybox").unwrap()).unwrap();
    // A guest may have any link in its own tree, but nothing on the host may follow it.
    for name in ["etc", "dev", "proc", "sys", "run", "tmp", "sbin"] {
        archive.symlink(&format!("rootfs/{name}"), outside.to_str().unwrap()).unwrap();
    }
    archive.finish().unwrap();
    let _ = node.basalt_raw(&["image", "import", file.to_str().unwrap(), "--alias", "links"]).unwrap();
    let _ = node.basalt_raw(&["launch", "links", "c1"]).unwrap();
    let found: Vec<_> = std::fs::read_dir(&outside).unwrap().flatten().map(|e| e.file_name()).collect();
    assert!(found.is_empty(), "written through a guest's links: {found:?}");
    assert!(node.answers());
}

#[test]
fn a_full_pool_is_reported_and_recovers() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    launch(&api, "c1", None, &Value::Null);
    let pool = node.dir.join("storage-pools/default");
    // A small file system over the directory where volumes are created.
    let small = pool.join("tmp");
    host::run(&["mount", "-t", "tmpfs", "-o", "size=256k", "none", small.to_str().unwrap()]).unwrap();
    node.restart().unwrap();
    let error = format!("{:#}", api.create("c2", "busybox", None, &Value::Null).unwrap_err());
    assert!(error.to_lowercase().contains("space") || error.contains("cross-device"), "it says why: {error}");
    host::run(&["umount", "-l", small.to_str().unwrap()]).unwrap();
    node.restart().unwrap();
    runs(&api, "c1");
    launch(&api, "c3", None, &Value::Null);
    census::agree(&bed, TIMEOUT).unwrap();
}
