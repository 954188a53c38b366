//! Devices and disk sizes of running containers: changes apply at once, wherever they are made.

use std::path::Path;
use std::time::Instant;

use basalt_tests::testbed::Node;
use basalt_tests::{facility, host, require, wait};
use serde_json::{Value, json};

use super::{TIMEOUT, cluster, exec, launch, pid, runs};

/// Runs a `basalt` command, and waits until a script in the container prints `expected`.
fn applies(node: &Node, command: &[&str], script: &str, expected: &str) {
    node.basalt(command).unwrap();
    let begun = Instant::now();
    let prints = || Ok(node.basalt_raw(&["exec", "c1", "--", "sh", "-c", script])?.stdout == expected.as_bytes());
    wait::until_true(&format!("{command:?} applies"), TIMEOUT, prints).unwrap();
    println!("{command:?}: applied after {:?}, with the time that exec takes", begun.elapsed());
}

const INTERFACES: &str = "cd /sys/class/net; echo -n *";
const DATA: &str = "cat /data/file 2>/dev/null || echo -n none";
/// Whether the guest reaches the first address of a subnet, which is the bridge's, through its new interface.
const REACHES: &str = "for n in 1 2; do ip addr flush dev eth5; ip addr add 10.78.$n.9/24 dev eth5; \
                       ping -c 1 -W 1 10.78.$n.1 >/dev/null && echo -n $n; done";

#[test]
fn interfaces_change_while_a_container_runs() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    for n in ["1", "2"] {
        node.basalt(&["network", "create", &format!("lab{n}"), &format!("ipv4.address=10.78.{n}.1/24")]).unwrap();
    }
    launch(&api, "c1", None, &Value::Null);
    let first = pid(&api, "c1");
    let add = ["config", "device", "add", "c1", "extra", "nic", "network=lab1", "name=eth5"];
    applies(node, &add, INTERFACES, "eth0 eth5 lo");
    applies(node, &["config", "set", "c1", "user.a=b"], REACHES, "1");
    applies(node, &["config", "device", "set", "c1", "extra", "network=lab2"], REACHES, "2");

    // Another program deletes the bridge: the next change of any network brings it back, with its guests.
    host::run(&["ip", "-n", &node.netns, "link", "delete", "lab2"]).unwrap();
    applies(node, &["network", "set", "lab1", "dns.domain=lab"], REACHES, "2");

    // A bridge that does not exist: the error names the device, which is not kept, and the old interface stays.
    let bad = ["config", "device", "add", "c1", "bad", "nic", "nictype=bridged", "parent=missing"];
    let error = format!("{:#}", node.basalt(&bad).unwrap_err());
    assert!(error.contains("device bad") && error.contains("the change was not saved"), "{error}");
    assert_eq!(api.get("/1.0/instances/c1").unwrap()["devices"]["bad"], Value::Null);
    assert_eq!(exec(node, "c1", REACHES), "2");

    assert_eq!(pid(&api, "c1"), first, "nothing has restarted the guest");
    node.restart().unwrap();
    runs(&api, "c1");
    assert_eq!(exec(node, "c1", REACHES), "2");
    let _ = node.basalt_raw(&["exec", "c1", "--", "reboot"]).unwrap();
    let again = || Ok(pid(&api, "c1") != first && node.basalt(&["exec", "c1", "--", "true"]).is_ok());
    wait::until_true("the guest has rebooted", TIMEOUT, again).unwrap();
    applies(node, &["config", "set", "c1", "user.a=c"], REACHES, "2");
    applies(node, &["config", "device", "remove", "c1", "extra"], INTERFACES, "eth0 lo");

    // A bridge of the host itself: its administrator deletes it and makes a new one.
    node.basalt(&["network", "delete", "lab2"]).unwrap();
    let ip = |command: &str| {
        let words: Vec<&str> = ["ip", "-n", &node.netns].into_iter().chain(command.split(' ')).collect();
        host::run(&words).unwrap();
    };
    let make = || ["link add br1 type bridge", "addr add 10.78.2.1/24 dev br1", "link set br1 up"].map(ip);
    make();
    let add = ["config", "device", "add", "c1", "extra", "nic", "nictype=bridged", "parent=br1", "name=eth5"];
    applies(node, &add, REACHES, "2");
    ip("link delete br1");
    make();
    applies(node, &["network", "set", "lab1", "dns.domain=lab.example"], REACHES, "2");
    applies(node, &["config", "device", "remove", "c1", "extra"], INTERFACES, "eth0 lo");

    // The same through a profile.
    node.basalt(&["profile", "create", "more"]).unwrap();
    node.basalt(&["profile", "add", "c1", "more"]).unwrap();
    let add = ["profile", "device", "add", "more", "extra", "nic", "network=lab1", "name=eth5"];
    applies(node, &add, INTERFACES, "eth0 eth5 lo");
    // Here the device is kept, for other instances: the error and a warning name those that do not get it.
    let bad = ["profile", "device", "add", "more", "bad", "nic", "nictype=bridged", "parent=missing"];
    let error = format!("{:#}", node.basalt(&bad).unwrap_err());
    assert!(error.contains("saved, but not applied on: c1 (") && error.contains("device bad"), "{error}");
    let warned = || Ok(api.get("/1.0/warnings?recursion=1")?.to_string().contains("device bad"));
    wait::until_true("there is a warning", TIMEOUT, warned).unwrap();
    node.basalt(&["profile", "device", "remove", "more", "bad"]).unwrap();
    applies(node, &["profile", "device", "remove", "more", "extra"], INTERFACES, "eth0 lo");
}

#[test]
fn disks_change_while_a_container_runs() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let directory = bed.dir().join("shared");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("file"), "of the host").unwrap();
    let source = format!("source={}", directory.display());
    launch(&api, "c1", None, &Value::Null);
    let add = ["config", "device", "add", "c1", "data", "disk", &source, "path=/data"];
    applies(node, &add, DATA, "of the host");
    let readonly = ["config", "device", "set", "c1", "data", "readonly=true"];
    applies(node, &readonly, "grep -q ' /data ro' /proc/1/mountinfo && echo -n ro", "ro");

    // The agent may die at any moment of a change.
    for (n, path) in ["/data", "/other", "/data", "/other"].into_iter().enumerate() {
        node.basalt(&["config", "device", "set", "c1", "data", &format!("path={path}")]).unwrap();
        std::thread::sleep(std::time::Duration::from_millis(n as u64 * 8));
        node.kill();
        node.start().unwrap();
        node.wait_ready().unwrap();
        let mounts = "grep -o -e ' /data ro' -e ' /other ro' /proc/1/mountinfo; ls -d /data /other 2>/dev/null";
        applies(node, &["config", "set", "c1", &format!("user.n={n}")], mounts, &format!(" {path} ro\n{path}\n"));
    }
    applies(node, &["config", "device", "remove", "c1", "data"], "ls -d /other || echo -n none", "none");
}

#[test]
fn a_proxy_leads_into_a_container_while_it_runs() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    launch(&api, "c1", None, &Value::Null);
    // The image has a web server of its own at port 80.
    let serve = "ip link set lo up; mkdir -p /www; echo -n inside > /www/file; busybox httpd -p 127.0.0.1:81 -h /www";
    exec(node, "c1", serve);
    let leads = |port: u16| -> anyhow::Result<bool> {
        let connect = format!("exec 3<>/dev/tcp/127.0.0.1/{port}");
        let fetch = format!(r"{connect} && printf 'GET /file HTTP/1.0\r\n\r\n' >&3 && cat <&3");
        Ok(node.inside(Path::new("/bin/bash")).args(["-c", &fetch]).output()?.stdout.ends_with(b"inside"))
    };
    let works = || leads(8080);
    let add = |name: &str| {
        let listen = "listen=tcp:127.0.0.1:8080";
        let connect = "connect=tcp:127.0.0.1:81";
        node.basalt(&["config", "device", "add", "c1", name, "proxy", listen, connect])
    };
    add("web").unwrap();
    wait::until_true("the proxy works", TIMEOUT, works).unwrap();
    let name = format!("cat /proc/$(ls {}/lxc/*/proxies)/comm", node.dir.display());
    assert_eq!(host::run(&["sh", "-c", &name]).unwrap().trim(), "basalt-proxy", "what `ss` shows");
    let error = format!("{:#}", add("again").unwrap_err());
    assert!(error.contains("device again: listen: tcp:127.0.0.1:8080"), "{error}");
    let ports = ["listen=tcp:127.0.0.1:8090-8091,8095", "connect=tcp:127.0.0.1:81"];
    node.basalt(&[&["config", "device", "add", "c1", "more", "proxy"][..], &ports].concat()).unwrap();
    wait::until_true("each port leads there", TIMEOUT, || Ok(leads(8090)? && leads(8091)? && leads(8095)?)).unwrap();
    node.basalt(&["config", "device", "remove", "c1", "more"]).unwrap();
    wait::until_true("none does any more", TIMEOUT, || Ok(!leads(8090)? && !leads(8095)?)).unwrap();

    node.kill();
    wait::until_true("the proxy works without the agent", TIMEOUT, works).unwrap();
    // As with a service manager that ends all processes of the agent's unit.
    host::run(&["sh", "-c", &format!("kill -9 $(ls {}/lxc/*/proxies)", node.dir.display())]).unwrap();
    node.start().unwrap();
    node.wait_ready().unwrap();
    wait::until_true("the proxy is back", TIMEOUT, works).unwrap();
    let first = pid(&api, "c1");
    let _ = node.basalt_raw(&["exec", "c1", "--", "reboot"]).unwrap();
    let again = || Ok(pid(&api, "c1") != first && node.basalt(&["exec", "c1", "--", "true"]).is_ok());
    wait::until_true("the guest has rebooted", TIMEOUT, again).unwrap();
    exec(node, "c1", serve);
    wait::until_true("the proxy works after a reboot", TIMEOUT, works).unwrap();

    api.act("c1", "stop", true).unwrap();
    wait::until_true("the proxy ends with the guest", TIMEOUT, || Ok(!works()?)).unwrap();
}

#[test]
fn the_size_of_a_running_container_changes_on_zfs() {
    require!(facility::containers().or_else(facility::zfs));
    let bed = cluster(1, "zfs");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    launch(&api, "c1", None, &Value::Null);
    let size = "df -m / | tail -1 | tr -s ' ' | cut -d ' ' -f 2";
    applies(node, &["config", "device", "override", "c1", "root", "size=100MiB"], size, "100\n");
    let fill = "dd if=/dev/zero of=/root/big bs=1M count=150 2>/dev/null || echo -n full; rm /root/big";
    assert_eq!(exec(node, "c1", fill), "full");
}

/// Directories have no limits: the size of an imported container is kept for a move to a pool that has them.
#[test]
fn a_size_is_no_obstacle_on_plain_directories() {
    require!(facility::containers().or_else(facility::btrfs));
    let bed = cluster(2, "dir");
    let [a, b] = &bed.nodes[..] else { panic!("two nodes") };
    a.basalt(&["create", "busybox", "c0", "--target", &a.name]).unwrap();
    assert!(a.basalt(&["config", "device", "override", "c0", "root", "size=100MiB"]).is_err());
    a.basalt(&["storage", "create", "limited", "btrfs", "size=1GiB"]).unwrap();
    a.basalt(&["move", "c0", "--storage", "limited", "--device", "root,size=100MiB"]).unwrap();
    let file = bed.dir().join("c0.tar").display().to_string();
    a.basalt(&["export", "c0", &file, "--compression", "none"]).unwrap();
    assert!(a.basalt(&["move", "c0", "--storage", "default"]).is_err());
    a.basalt(&["move", "c0", "--storage", "default", "--device", "root,size="]).unwrap();
    a.basalt(&["import", &file, "c1", "--storage", "default"]).unwrap();
    a.basalt(&["start", "c1"]).unwrap();
    a.basalt(&["copy", "c1", "c2"]).unwrap();
    a.basalt(&["stop", "c1", "--force"]).unwrap();
    a.basalt(&["move", "c1", "--target", &b.name]).unwrap();
    a.basalt(&["start", "c1", "c2"]).unwrap();
    assert_eq!(a.api().get("/1.0/instances/c1").unwrap()["devices"]["root"]["size"], json!("100MiB"));
    assert_eq!(exec(b, "c1", "hostname"), "c1");
    a.basalt(&["cluster", "evacuate", &b.name]).unwrap();
    assert_eq!(a.api().get("/1.0/instances/c1").unwrap()["location"], a.name.as_str());
    runs(&a.api(), "c1");
}
