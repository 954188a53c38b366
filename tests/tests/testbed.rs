//! The testbed itself: its nodes, its faults, and its clean-up.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::os::unix::process::ExitStatusExt;
use std::process::Command;
use std::time::Duration;

use basalt_tests::compat::Inventory;
use basalt_tests::testbed::{Cut, Node, Options, Testbed};
use basalt_tests::{facility, host, image, require, wait};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

/// Generous, as two suites may share two cores.
const TIMEOUT: Duration = Duration::from_secs(60);

fn ping(from: &Node, to: &Node) -> bool {
    let mut command = from.inside("/bin/busybox".as_ref());
    command.args(["ping", "-c", "1", "-W", "1", &to.address.to_string()]);
    command.output().is_ok_and(|output| output.status.success())
}

/// Waits until a ping succeeds, as a single packet may be late.
fn reaches(from: &Node, to: &Node) {
    wait::until_true(&format!("{} reaches {}", from.name, to.name), TIMEOUT, || Ok(ping(from, to))).unwrap();
}

fn missing() -> facility::Missing {
    facility::testbed().or_else(|| host::which("busybox").is_none().then(|| "busybox is not installed".into()))
}

#[test]
fn cut_nodes_can_be_healed() {
    require!(missing());
    let bed = Testbed::unstarted(&Options::fake(3)).unwrap();
    let [a, b, c] = &bed.nodes[..] else { panic!("three nodes") };
    reaches(a, b);
    reaches(b, c);
    for how in [Cut::Both, Cut::Deaf, Cut::Mute] {
        a.cut(how).unwrap();
        assert!(!ping(a, b) && !ping(b, a), "{how:?} lets a response through");
        // Other nodes are not affected.
        reaches(b, c);
    }
    a.cut(Cut::Peer(b.address)).unwrap();
    assert!(!ping(a, b) && !ping(b, a), "one of them lets a response through");
    reaches(a, c);
    reaches(b, c);
    a.heal();
    reaches(a, b);
    reaches(b, a);
}

#[test]
fn a_node_sees_its_own_links_and_the_cgroups() {
    require!(missing());
    let bed = Testbed::unstarted(&Options::fake(1)).unwrap();
    let list = |directory: &str| {
        let output = bed.nodes[0].inside("/bin/ls".as_ref()).arg(directory).output().unwrap();
        String::from_utf8_lossy(&output.stdout).split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    let links = list("/sys/class/net");
    assert!(links.contains(&"eth0".to_owned()) && links.len() == 2, "{links:?}");
    let own: Vec<String> =
        host::run(&["ls", "/sys/fs/cgroup"]).unwrap().split_whitespace().map(str::to_owned).collect();
    assert_eq!(list("/sys/fs/cgroup"), own);
}

#[test]
fn mounts_of_the_host_reach_the_nodes() {
    require!(missing());
    let bed = Testbed::unstarted(&Options::fake(1)).unwrap();
    let directory = bed.dir().join("late");
    std::fs::create_dir(&directory).unwrap();
    let directory = directory.to_str().unwrap();
    host::run(&["mount", "-t", "tmpfs", "none", directory]).unwrap();
    let output = bed.nodes[0].inside("mountpoint".as_ref()).arg(directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_dropped_testbed_leaves_nothing() {
    require!(missing());
    let bed = Testbed::unstarted(&Options::fake(2)).unwrap();
    let prefix = bed.prefix().to_owned();
    let dir = bed.dir().to_owned();
    let holder = bed.nodes[0].holder();
    assert!(namespaces(&prefix) > 0 && dir.exists() && host::alive(holder));
    drop(bed);
    assert_eq!(namespaces(&prefix), 0);
    assert!(!dir.exists() && !host::alive(holder));
}

/// Its volumes are still mounted when the agent is killed.
#[test]
fn a_dropped_testbed_leaves_no_zfs_pool() {
    require!(missing().or_else(facility::zfs));
    let bed = Testbed::cluster(&Options { storage: "zfs".into(), ..Options::fake(1) }).unwrap();
    bed.nodes[0].api().create("c1", "", None, &Value::Null).unwrap();
    let dir = bed.dir().to_owned();
    let holds_ours = || {
        // Other suites may destroy theirs at the same time.
        let status = wait::until("the status of all pools", TIMEOUT, || host::run(&["zpool", "status"]).map(Some));
        status.unwrap().contains(&format!("{}/", dir.display()))
    };
    assert!(holds_ours());
    drop(bed);
    assert!(!holds_ours() && !dir.exists());
}

fn namespaces(prefix: &str) -> usize {
    let names = host::run(&["ip", "netns", "list"]).unwrap();
    names.lines().filter(|l| l.starts_with(&format!("{prefix}-"))).count()
}

/// Runs in a separate process, which [`sweeps_after_a_killed_run`] starts and kills.
#[test]
fn victim() {
    let Some(out) = std::env::var_os("BASALT_TESTBED_VICTIM") else { return };
    let bed = Testbed::unstarted(&Options::fake(1)).unwrap();
    std::fs::write(out, bed.prefix()).unwrap();
    loop {
        std::thread::park();
    }
}

#[test]
fn sweeps_after_a_killed_run() {
    require!(missing());
    let directory = tempfile::tempdir().unwrap();
    let out = directory.path().join("prefix");
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "testbed::victim"])
        .env("BASALT_TESTBED_VICTIM", &out)
        .spawn()
        .unwrap();
    let prefix = wait::until("the victim's testbed", TIMEOUT, || {
        Ok(std::fs::read_to_string(&out).ok().filter(|p| !p.is_empty()))
    })
    .unwrap();
    // Before the kill: after it, any test that starts a testbed may sweep them.
    let before = namespaces(&prefix);
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(before > 0, "the victim has namespaces");
    drop(Testbed::unstarted(&Options::fake(1)).unwrap());
    // If another test has begun to sweep, ours does not wait for it.
    wait::until_true("the next testbed sweeps", TIMEOUT, || Ok(namespaces(&prefix) == 0)).unwrap();
}

#[test]
fn images_are_complete() {
    if host::which("busybox").is_none() {
        facility::skip("images", "busybox is not installed");
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("root");
    image::busybox_root(&root).unwrap();
    assert!(root.join("metadata.yaml").is_file());
    let output = Command::new(root.join("rootfs/bin/busybox")).arg("true").status().unwrap();
    assert!(output.success());
    for applet in ["sbin/init", "sbin/udhcpc", "bin/sh"] {
        assert!(root.join("rootfs").join(applet).exists(), "{applet} is a broken link");
    }
    let bad = image::hostile::all(directory.path()).unwrap();
    assert_eq!(bad.len(), 13);
    for hostile in &bad {
        // The archives must be on disk, but must not have done any harm yet.
        assert!(hostile.file.is_file() && !hostile.canary.exists(), "{}", hostile.name);
        assert!(std::fs::metadata(&hostile.file).unwrap().len() < 100 << 20, "{} is too big to ship", hostile.name);
    }
}

/// Restoring deletes what a failed row has created, and undoes its changes.
#[test]
fn an_inventory_can_be_restored() {
    require!(missing());
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let api = bed.nodes[0].api();
    let run = |method: &str, path: &str, body: Value| api.run(method, path, &body).unwrap();
    api.create("kept", "", None, &Value::Null).unwrap();
    api.act("kept", "start", false).unwrap();
    let before = Inventory::take(std::slice::from_ref(&api)).unwrap();

    run("POST", "/1.0/projects", json!({"name": "j"}));
    run("POST", "/1.0/profiles", json!({"name": "p"}));
    run("POST", "/1.0/networks", json!({"name": "br9", "type": "bridge", "config": {"ipv4.address": "none"}}));
    let nic = json!({"eth1": {"type": "nic", "network": "br9"}});
    let made = json!({"name": "made", "source": {"type": "none"}, "profiles": ["default", "p"], "devices": nic});
    run("POST", "/1.0/instances", made);
    api.act("made", "start", false).unwrap();
    run("PATCH", "/1.0/profiles/default", json!({"config": {"user.a": "b"}}));
    api.act("kept", "stop", true).unwrap();
    before.restore();

    let names: Vec<Value> = api.instances().unwrap().iter().map(|i| json!([i["name"], i["status"]])).collect();
    assert_eq!(names, [json!(["kept", "Running"])]);
    assert_eq!(api.get("/1.0/profiles/default").unwrap()["config"], json!({}));
    assert_eq!(api.get("/1.0/profiles").unwrap(), json!(["/1.0/profiles/default"]));
    assert_eq!(api.get("/1.0/projects").unwrap(), json!(["/1.0/projects/default"]));
    assert_eq!(api.call("GET", "/1.0/networks/br9", &Value::Null).unwrap().status, 404);
}

/// Packets pass between nodes, and pass again after a switch was killed and restarted.
#[test]
fn ovn_runs_in_the_testbed() {
    require!(facility::ovn());
    let bed = Testbed::unstarted(&Options { ovn: true, ..Options::fake(2) }).unwrap();
    let central = bed.central().unwrap();
    central.nbctl(&["ls-add", "ls"]).unwrap();
    for (number, node) in (1..).zip(&bed.nodes) {
        let mac = format!("00:00:00:00:00:0{number}");
        let port = format!("w{number}");
        central.nbctl(&["lsp-add", "ls", &port, "--", "lsp-set-addresses", &port, &mac]).unwrap();
        node.switch().unwrap().identify().unwrap();
        wait::until_true("the integration bridge", TIMEOUT, || {
            Ok(node.switch()?.vsctl(&["br-exists", "br-int"]).is_ok())
        })
        .unwrap();
        let guest = format!("{}-w{number}", bed.prefix());
        host::run(&["ip", "netns", "add", &guest]).unwrap();
        let end = ["ip", "-n", &node.netns, "link", "add", "guest", "type", "veth", "peer", "name", "eth0"];
        host::run(&[&end[..], &["address", &mac, "netns", &guest]].concat()).unwrap();
        host::run(&["ip", "-n", &node.netns, "link", "set", "guest", "up"]).unwrap();
        host::run(&["ip", "-n", &guest, "addr", "add", &format!("192.168.9.{number}/24"), "dev", "eth0"]).unwrap();
        host::run(&["ip", "-n", &guest, "link", "set", "eth0", "up"]).unwrap();
        let bind = ["add-port", "br-int", "guest", "--", "set", "interface", "guest"];
        let id = format!("external_ids:iface-id={port}");
        node.switch().unwrap().vsctl(&[&bind[..], &[id.as_str()]].concat()).unwrap();
        assert_eq!(node.switch().unwrap().bound().unwrap(), [("guest".to_owned(), port)]);
    }
    let enter = format!("--net=/run/netns/{}-w1", bed.prefix());
    let reached =
        || Ok(host::run(&["nsenter", &enter, "busybox", "ping", "-c", "1", "-W", "1", "192.168.9.2"]).is_ok());
    wait::until_true("a packet passes", TIMEOUT, reached).unwrap();
    let switch = bed.nodes[1].switch().unwrap();
    switch.kill();
    assert!(!reached().unwrap(), "a packet passes a dead switch");
    switch.up().unwrap();
    wait::until_true("a packet passes again", TIMEOUT, reached).unwrap();
}

/// Ends once, to be respawned, and then sends `$SIGNAL` to init. It needs some time to end.
const SERVICE: &str = r#"
[ -e /tmp/once ] || exec touch /tmp/once
grep SigIgn /proc/self/status
set -- $(cat /proc/1/stat)
[ $((${14} + ${15})) -lt 15 ] || echo init uses CPU time while it waits
trap '' HUP
trap 'sleep 0.05; echo service ended; exit' TERM
touch /tmp/signalled
kill -$SIGNAL 1
while :; do sleep 1; done
"#;

#[test]
fn the_init_of_the_images_shuts_down_cleanly_and_at_once() {
    require!(missing());
    let directory = tempfile::tempdir().unwrap();
    image::busybox_root(&directory.path().join("image")).unwrap();
    let root = directory.path().join("image/rootfs");
    let inittab =
        "::sysinit:/bin/mount -t proc proc /proc\n::respawn:/bin/sh /service\n::shutdown:/bin/echo shutdown\n";
    for (path, content) in [("etc/inittab", inittab), ("service", SERVICE), ("dev/null", "")] {
        std::fs::write(root.join(path), content).unwrap();
    }
    // In a PID namespace, reboot(2) ends init with one of these signals.
    let off = Signal::SIGINT;
    let reboot = Signal::SIGHUP;
    let signals = [("USR1", off), ("USR2", off), ("PWR", off), ("TERM", reboot), ("INT", reboot)];
    let times = signals.map(|(signal, end)| {
        let mut init = Command::new("unshare");
        init.args(["--pid", "--mount", "--kill-child", "chroot"]).arg(&root).arg("/sbin/init");
        let done = init.env("container", "lxc").env("SIGNAL", signal).output().unwrap();
        let took = root.join("tmp/signalled").metadata().unwrap().modified().unwrap().elapsed().unwrap();
        assert_eq!(done.status.signal(), Some(end as i32), "{signal}: {done:?}");
        let said = String::from_utf8(done.stdout).unwrap();
        let (ignored, rest) = said.strip_prefix("SigIgn:\t").unwrap().split_once('\n').unwrap();
        assert_eq!(u64::from_str_radix(ignored, 16).unwrap() & 0b110, 0, "the service ignores INT or QUIT");
        assert_eq!(rest, "shutdown\nservice ended\n", "{signal}");
        took
    });
    // The shortest one, as a busy host may delay some. BusyBox's init takes at least two seconds.
    assert!(times.iter().any(|took| *took < Duration::from_secs(1)), "{times:?}");
}
