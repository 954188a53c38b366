//! What needs Debian's kernel. A test of the parent module runs this in an emulated host.

#![allow(clippy::unwrap_used)] // fails by panicking

use std::time::Duration;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{host, image, wait};

fn run(node: &Node, line: &str) -> String {
    node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

#[test]
#[ignore = "needs AppArmor and VLANs"]
fn a_container_is_confined_and_has_vlans() {
    let bed = Testbed::cluster(&Options::real(1)).unwrap();
    let node = &bed.nodes[0];
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    node.basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
    run(node, "launch busybox c -c limits.memory=64MiB");
    let seen = run(node, "exec c -- cat /proc/self/attr/current /sys/fs/cgroup/memory.max");
    assert_eq!(seen.trim(), "lxc-basalt-unprivileged (enforce)\n67108864");
    confines_a_tenant(node);
    has_vlans(node);
    names_of_interfaces_load_no_modules(node);
}

/// A tenant has an address and resolves its own name, but only the provider's container reaches the API.
fn confines_a_tenant(node: &Node) {
    run(node, "project create tenant -c restricted=true -c features.images=false -c features.profiles=false");
    run(node, "launch busybox web --project tenant");
    let succeeds = |project: &str, instance: &str, script: &str| {
        node.basalt(&["exec", instance, "--project", project, "--", "sh", "-c", script]).is_ok()
    };
    let connect = format!("nc -w 10 {} 8443 </dev/null", node.address);
    let timeout = Duration::from_secs(120);
    wait::until_true("the provider reaches the API", timeout, || Ok(succeeds("default", "c", &connect))).unwrap();
    let resolve = "nslookup -type=a web.tenant.basalt";
    wait::until_true("the tenant resolves its name", timeout, || Ok(succeeds("tenant", "web", resolve))).unwrap();
    assert!(succeeds("tenant", "web", &format!("{connect} 2>&1 | grep -q refused")));
    run(node, "delete --force web --project tenant");
}

/// When root looks up a missing interface by ioctl, the kernel loads the module of that name.
fn names_of_interfaces_load_no_modules(node: &Node) {
    let fails = |line: &str| node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap_err().to_string();
    let error = fails("config device add c missing nic nictype=macvlan parent=minix");
    assert!(error.contains("has no interface minix"), "{error}");

    // The guest renames the interface while it is being plugged in, which usually makes that fail.
    let rename = "setsid sh -c 'until ip link set bfs name other; do :; done' >/dev/null 2>&1 </dev/null & sleep 1";
    node.basalt(&["exec", "c", "--", "sh", "-c", rename]).unwrap();
    node.basalt_raw(&["config", "device", "add", "c", "renamed", "nic", "nictype=p2p", "name=bfs"]).unwrap();

    run(node, "stop --force c");
    run(node, "config device add c missing nic nictype=bridged parent=efs");
    let error = fails("start c");
    assert!(error.contains("has no bridge efs"), "{error}");

    let modules = ["minix", "bfs", "efs"];
    let loaded = || modules.map(|name| std::fs::exists(format!("/sys/module/{name}")).unwrap());
    assert_eq!(loaded(), [false; 3], "{modules:?}");
    host::run(&[&["modprobe", "--all"], &modules[..]].concat()).unwrap();
    assert_eq!(loaded(), [true; 3], "the host has {modules:?}");
}

/// The member is also the far end of both links, where it answers only in each VLAN.
fn has_vlans(node: &Node) {
    let links = "echo 1 >/proc/sys/net/ipv4/conf/all/arp_ignore
        ip link add up0 up type veth peer name far; ip link set far up
        ip link add link far name far.5 up type vlan id 5; ip address add 10.5.0.1/24 dev far.5
        ip link add br7 up type bridge vlan_filtering 1; bridge vlan add dev br7 vid 7 self
        ip link add link br7 name br7.7 up type vlan id 7; ip address add 10.7.0.1/24 dev br7.7";
    host::run(&["nsenter", &format!("--net=/run/netns/{}", node.netns), "sh", "-ec", links]).unwrap();
    let reaches = |vlan: u8| {
        run(node, &format!("exec c -- ip address add 10.{vlan}.0.2/24 dev lan{vlan}"));
        run(node, &format!("exec c -- ping -c 1 -W 20 10.{vlan}.0.1"));
    };
    run(node, "config device add c shared nic nictype=macvlan parent=up0 vlan=5 name=lan5");
    reaches(5);
    run(node, "stop --force c");
    run(node, "config device add c port nic nictype=bridged parent=br7 vlan=7 name=lan7");
    run(node, "start c");
    reaches(5);
    reaches(7);
}
