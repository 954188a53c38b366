//! Bridge networks: limits and filters of interfaces, ACLs and forwards.

use std::net::IpAddr;

use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::{Value, json};

use super::{TIMEOUT, address, cluster, exec, runs};

/// A node with the network `lab`, `10.77.5.1/24`.
struct Lab {
    bed: Testbed,
}

impl Lab {
    fn new() -> Self {
        let lab = Self { bed: cluster(1, "dir") };
        let config = json!({"ipv4.address": "10.77.5.1/24", "ipv4.nat": "true", "bridge.scope": "member"});
        lab.run("POST", "/1.0/networks", &json!({"name": "lab", "type": "bridge", "config": config}));
        lab
    }

    fn node(&self) -> &Node {
        &self.bed.nodes[0]
    }

    fn run(&self, method: &str, path: &str, body: &Value) -> Value {
        self.node().api().run(method, path, body).unwrap()
    }

    /// Sends a request that must be refused, and returns the status and the error.
    fn refused(&self, method: &str, path: &str, body: &Value) -> (u16, String) {
        let response = self.node().api().call(method, path, body).unwrap();
        let error = response.json()["error"].as_str().unwrap_or_default().to_owned();
        assert!(response.status >= 400, "{method} {path} {body}: {}", response.status);
        (response.status, error)
    }

    fn nic(more: &Value) -> Value {
        let mut nic = json!({"type": "nic", "name": "eth0", "network": "lab"});
        for (key, value) in more.as_object().into_iter().flatten() {
            nic[key] = value.clone();
        }
        json!({"devices": {"eth0": nic}})
    }

    /// Launches a container on the network, and returns its address.
    fn launch(&self, name: &str, more: &Value) -> IpAddr {
        let mut body = Self::nic(more);
        body["name"] = name.into();
        body["source"] = json!({"type": "image", "alias": "busybox"});
        self.run("POST", "/1.0/instances", &body);
        self.node().api().act(name, "start", false).unwrap();
        address(&self.node().api(), name).parse().unwrap()
    }

    fn set(&self, name: &str, more: &Value) {
        self.run("PATCH", &format!("/1.0/instances/{name}"), &Self::nic(more));
    }

    /// Whether a script succeeds in the container.
    fn does(&self, name: &str, script: &str) -> bool {
        self.node().basalt_raw(&["exec", name, "--", "sh", "-c", script]).unwrap().status.success()
    }

    /// Seconds that it takes to send 10 MB from one container to another, by the sender's clock.
    fn seconds(&self, from: &str, to: &str, address: IpAddr) -> f64 {
        // Returns once port 5001 is open.
        let listen = "(sleep 60 | nc -l -p 5001 | wc -c >/run/count) </dev/null >/dev/null 2>&1 & \
                      for i in $(seq 100); do grep -qs ':1389 .*:0000 0A' /proc/net/tcp /proc/net/tcp6 && break; \
                      sleep 0.2; done";
        exec(self.node(), to, listen);
        let script = format!(
            "read a x </proc/uptime; dd if=/dev/zero bs=10000 count=1000 2>/dev/null | nc {address} 5001; \
             read b x </proc/uptime; echo $a $b"
        );
        let times = exec(self.node(), from, &script);
        let counted =
            "for i in $(seq 100); do [ -s /run/count ] && break; sleep 0.2; done; cat /run/count; rm /run/count";
        assert_eq!(exec(self.node(), to, counted), "10000000", "all data arrives");
        let (begun, ended) = times.split_once(' ').unwrap();
        ended.parse::<f64>().unwrap() - begun.parse::<f64>().unwrap()
    }

    /// The rules of a table in the node's namespace; empty if there is no such table.
    fn rules(&self, table: &str) -> String {
        let netns = format!("--net=/run/netns/{}", self.node().netns);
        host::try_run(&["nsenter", &netns, "nft", "list", "table", "bridge", table]).unwrap_or_default()
    }
}

#[test]
fn interface_limits_are_enforced() {
    require!(facility::containers());
    let lab = Lab::new();
    let limit = json!({"limits.egress": "10Mbit"});
    lab.launch("a", &Value::Null);
    let b = lab.launch("b", &Value::Null);
    // 10 MB take 8 s at 10 Mbit/s, 4 s at 20 and 1.6 s at 50. On a busy host this may need several attempts.
    let unlimited = |what: &str| wait::until_true(what, TIMEOUT, || Ok(lab.seconds("a", "b", b) < 1.6)).unwrap();
    unlimited("nothing is limited");
    lab.set("a", &limit);
    let applied = || Ok(lab.rules("basalt_ports").contains("limit rate over"));
    wait::until_true("the limit is applied", TIMEOUT, applied).unwrap();
    let took = lab.seconds("a", "b", b);
    assert!(took > 4.0, "{took}");

    // The limit survives the death of the agent, and a reboot of the guest while there is no agent.
    let node = lab.node();
    let pid = super::pid(&node.api(), "a");
    exec(node, "a", "(sleep 1; reboot) >/dev/null 2>&1 </dev/null &");
    node.kill();
    let gone = || Ok(!std::path::Path::new(&format!("/proc/{pid}")).exists());
    wait::until_true("the guest has rebooted", TIMEOUT, gone).unwrap();
    assert!(lab.rules("basalt_ports").contains("limit rate over"));
    node.start().unwrap();
    node.wait_ready().unwrap();
    runs(&node.api(), "a");
    address(&node.api(), "a");
    let took = lab.seconds("a", "b", b);
    assert!(took > 4.0, "{took}");

    // A limit for received traffic, then no limit: both apply at once.
    lab.set("a", &Value::Null);
    lab.set("b", &json!({"limits.ingress": "10Mbit"}));
    wait::until_true("only received traffic is limited", TIMEOUT, || {
        let rules = lab.rules("basalt_ports");
        Ok(rules.contains("chain to_") && !rules.contains("chain from_"))
    })
    .unwrap();
    let took = lab.seconds("a", "b", b);
    assert!(took > 4.0, "{took}");
    lab.set("b", &Value::Null);
    wait::until_true("no rules", TIMEOUT, || Ok(lab.rules("basalt_ports").is_empty())).unwrap();
    unlimited("nothing is limited any more");

    for (more, key) in [
        (json!({"limits.egress": "10MB"}), "devices.eth0.limits.egress"),
        (json!({"limits.max": "0"}), "devices.eth0.limits.max"),
        (json!({"limits.priority": "high"}), "devices.eth0.limits.priority"),
        (json!({"security.ipv4_filtering": "true"}), "devices.eth0.security.ipv4_filtering"),
        (json!({"ipv4.routes": "10.77.0.0/16"}), "devices.eth0.ipv4.routes"),
    ] {
        let (status, error) = lab.refused("PATCH", "/1.0/instances/a", &Lab::nic(&more));
        assert!(status == 400 && error.contains(key), "{more}: {status} {error}");
    }
}

#[test]
fn interfaces_cannot_forge_addresses() {
    require!(facility::containers());
    let lab = Lab::new();
    let b = lab.launch("b", &json!({"ipv4.address": "10.77.5.10"}));
    let own = json!({"ipv4.address": "10.77.5.9", "security.ipv4_filtering": "true", "limits.ingress": "1Gbit"});
    let a = lab.launch("a", &own);
    assert_eq!(a, IpAddr::from([10, 77, 5, 9]), "DHCP works with the filter");
    let pings = |from: &str| lab.does("a", &format!("ping -c 1 -W 1 -I {from} {b}"));
    wait::until_true("its own address passes", TIMEOUT, || Ok(pings("10.77.5.9"))).unwrap();
    exec(lab.node(), "a", "ip addr add 10.77.5.66/24 dev eth0");
    assert!(!pings("10.77.5.66"), "a forged address passes");
    exec(lab.node(), "a", "ip link set eth0 down; ip link set eth0 address 02:00:00:00:00:66; ip link set eth0 up");
    assert!(!pings("10.77.5.9"), "a forged hardware address passes");
    lab.set("a", &json!({"ipv4.address": "10.77.5.9"}));
    wait::until_true("both addresses pass without the filter", TIMEOUT, || {
        Ok(pings("10.77.5.9") && pings("10.77.5.66"))
    })
    .unwrap();

    // A project imposes its filters and limits on running guests.
    let restrict = |config: Value| lab.run("PATCH", "/1.0/projects/default", &json!({"config": config}));
    restrict(json!({"restricted": "true", "restricted.devices.nic.filtering": "required",
        "restricted.devices.nic.limit": "1Gbit"}));
    wait::until_true("the project's filter and limit apply", TIMEOUT, || {
        Ok(lab.rules("basalt_ports").contains("limit rate over") && !pings("10.77.5.66"))
    })
    .unwrap();
    restrict(json!({"restricted": "false"}));
    wait::until_true("they end with the restriction", TIMEOUT, || Ok(pings("10.77.5.66"))).unwrap();

    let alone = json!({"security.port_isolation": "true"});
    lab.set("a", &alone);
    lab.set("b", &alone);
    wait::until_true("the containers are isolated from each other", TIMEOUT, || Ok(!pings("10.77.5.9"))).unwrap();
    let gateway = || Ok(lab.does("b", "ping -c 1 -W 2 10.77.5.1"));
    wait::until_true("the gateway is still reachable", TIMEOUT, gateway).unwrap();
    for name in ["a", "b"] {
        lab.node().api().act(name, "stop", true).unwrap();
        lab.node().api().delete(name).unwrap();
    }
    wait::until_true("nothing is left", TIMEOUT, || Ok(lab.rules("basalt_ports").is_empty())).unwrap();
}

#[test]
fn traffic_is_counted_across_restarts_and_limited() {
    require!(facility::containers());
    let lab = Lab::new();
    let node = lab.node();
    let set = |config: Value| lab.run("PATCH", "/1.0/projects/default", &json!({"config": config}));
    let soon = |what: &str, done: &dyn Fn() -> bool| wait::until_true(what, TIMEOUT, || Ok(done())).unwrap();
    let megabytes = || {
        let state = node.api().get("/1.0/projects/default/state").unwrap();
        state["resources"]["traffic"]["Usage"].as_u64().unwrap() / 10_000_000 * 10
    };
    let warns = || {
        let all = node.api().get("/1.0/warnings?recursion=1").unwrap();
        all.as_array().unwrap().iter().any(|one| one["type"] == "Traffic limit reached" && one["status"] == "new")
    };
    set(json!({"limits.traffic": "1GB"}));
    lab.launch("a", &Value::Null);
    let b = lab.launch("b", &Value::Null);
    lab.seconds("a", "b", b);
    node.api().act("a", "restart", true).unwrap();
    assert_eq!(megabytes(), 10, "read once more before the stop");
    address(&node.api(), "a");
    lab.seconds("a", "b", b);
    node.kill();
    node.start().unwrap();
    node.wait_ready().unwrap();
    soon("both transfers are counted", &|| megabytes() >= 20);

    let pings = || lab.does("a", "ping -c 1 -W 1 10.77.5.1");
    set(json!({"limits.traffic": "15MB"}));
    soon("there is a warning", &warns);
    assert!(pings() && lab.rules("basalt_ports").is_empty());
    set(json!({"limits.traffic.action": "throttle", "limits.traffic.rate": "8kbit"}));
    soon("it is throttled", &|| lab.rules("basalt_ports").matches("limit rate over 1000 bytes/second").count() == 4);
    set(json!({"limits.traffic.action": "suspend"}));
    soon("it is blocked", &|| !lab.rules("basalt_ports").contains("limit rate"));
    assert!(!pings());
    set(json!({"limits.traffic": "1GB"}));
    soon("a higher limit ends it", &|| pings() && !warns());
    assert_eq!(megabytes(), 20);
    let shown = node.basalt(&["project", "info", "default"]).unwrap();
    assert!(shown.lines().any(|line| line.contains("TRAFFIC") && line.contains("MiB")), "{shown}");
}

#[test]
fn acls_and_forwards_apply_on_a_bridge_of_one_member() {
    require!(facility::containers());
    let lab = Lab::new();
    let node = lab.node();
    let fabric = lab.bed.fabric.netns();
    let web = lab.launch("web", &json!({"ipv4.address": "10.77.5.20"}));
    let peer = lab.launch("peer", &Value::Null);
    let outside = lab.bed.fabric.gateway();
    host::run(&["ip", "-n", &fabric, "route", "add", "10.77.5.0/24", "via", &node.address.to_string()]).unwrap();
    // The image serves its name on port 80.
    let fetches = |to: &str, port: u16| {
        let enter = format!("--net=/run/netns/{fabric}");
        let script = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | busybox nc -w 2 {to} {port}");
        host::try_run(&["nsenter", &enter, "sh", "-c", &script]).is_some_and(|page| page.contains("<h1>web</h1>"))
    };
    let soon = |what: &str, done: &dyn Fn() -> bool| wait::until_true(what, TIMEOUT, || Ok(done())).unwrap();
    let out = |name: &str| lab.does(name, &format!("ping -c 1 -W 1 {outside}"));
    let inside = || lab.does("peer", &format!("ping -c 1 -W 1 {web}"));
    soon("the page is served", &|| fetches("10.77.5.20", 80));
    soon("the way out and the neighbour are open", &|| out("web") && inside());

    // The ACL blocks incoming traffic that it does not allow. Connections that guests open are not affected.
    let rules = |port: &str| {
        let ingress = json!([{"action": "allow", "protocol": "tcp", "destination_port": port, "state": "logged"}]);
        json!({"name": "web", "ingress": ingress})
    };
    lab.run("POST", "/1.0/network-acls", &rules("81"));
    let assigned = json!({"config": {"security.acls": "web", "security.acls.default.egress.action": "allow"}});
    lab.run("PATCH", "/1.0/networks/lab", &assigned);
    soon("incoming traffic is blocked", &|| !fetches("10.77.5.20", 80));
    soon("only outgoing traffic still passes", &|| out("web") && !inside());
    lab.run("PUT", "/1.0/network-acls/web", &rules("80"));
    soon("the changed ACL applies", &|| fetches("10.77.5.20", 80));
    node.restart().unwrap();
    soon("the ACL applies after a restart of the agent", &|| fetches("10.77.5.20", 80));
    assert!(!fetches("10.77.5.20", 81));

    // An ACL of a single interface, instead of the network's.
    let alone = json!({"ipv4.address": "10.77.5.20", "security.acls": "none-in",
        "security.acls.default.ingress.action": "drop", "security.acls.default.egress.action": "allow"});
    lab.run("POST", "/1.0/network-acls", &json!({"name": "none-in"}));
    lab.run("PATCH", "/1.0/networks/lab", &json!({"config": {"security.acls": ""}}));
    lab.set("web", &alone);
    soon("incoming traffic is blocked", &|| !fetches("10.77.5.20", 80));
    soon("only outgoing traffic still passes", &|| out("web") && !inside());
    lab.set("web", &json!({"ipv4.address": "10.77.5.20"}));
    soon("incoming traffic passes again", &|| fetches("10.77.5.20", 80));
    lab.run("PATCH", "/1.0/networks/lab", &assigned);

    // A forward, on the member's own address.
    let own = node.address.to_string();
    let port = json!([{"protocol": "tcp", "listen_port": "8000", "target_port": "80", "target_address": "10.77.5.20"}]);
    lab.run("POST", "/1.0/networks/lab/forwards", &json!({"listen_address": own, "ports": port}));
    soon("the forward works from outside", &|| fetches(&own, 8000));
    let script = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc -w 2 {own} 8000 | grep -q '<h1>web</h1>'");
    soon(&format!("the forward works from the neighbour {peer}"), &|| lab.does("peer", &script));
    soon("the forward works from its target", &|| lab.does("web", &script));
    let listen = node.api().get("/1.0/networks/lab/forwards").unwrap();
    assert_eq!(listen, json!([format!("/1.0/networks/lab/forwards/{own}")]));
    let port = json!([{"protocol": "tcp", "listen_port": "8443", "target_address": "10.77.5.20"}]);
    let path = format!("/1.0/networks/lab/forwards/{own}");
    let (status, error) = lab.refused("PUT", &path, &json!({"ports": port}));
    assert!(status == 409 && error.contains(&node.name), "{status} {error}");
    lab.run("DELETE", &path, &Value::Null);
    soon("the forward is gone", &|| !fetches(&own, 8000));

    let dnsmasq = |lines: &str| json!({"config": {"raw.dnsmasq": lines}});
    lab.run("PATCH", "/1.0/networks/lab", &dnsmasq("no-resolv"));
    let (status, error) = lab.refused("PATCH", "/1.0/networks/lab", &dnsmasq("nonsense"));
    assert!(status == 400 && error.contains("config.raw.dnsmasq: dnsmasq: bad option at line 1"), "{status} {error}");
    assert_eq!(node.api().get("/1.0/networks/lab").unwrap()["config"]["raw.dnsmasq"], "no-resolv");

    // Features of OVN networks are refused, and deleting the network removes its rules.
    let inner = json!({"ingress": [{"action": "allow", "source": "@internal"}]});
    let (status, error) = lab.refused("PUT", "/1.0/network-acls/web", &inner);
    assert!(status == 400 && error.contains("ingress[0].source"), "{status} {error}");
    for name in ["web", "peer"] {
        node.api().act(name, "stop", true).unwrap();
        node.api().delete(name).unwrap();
    }
    lab.run("DELETE", "/1.0/networks/lab", &Value::Null);
    let netns = format!("--net=/run/netns/{}", node.netns);
    let tables = || host::run(&["nsenter", &netns, "nft", "list", "tables"]).unwrap();
    soon("no rules are left", &|| !tables().contains("_lab"));
}

#[test]
fn tables_are_back_at_once_when_the_firewall_is_reloaded() {
    require!(facility::containers());
    let lab = Lab::new();
    lab.launch("a", &json!({"security.mac_filtering": "true"}));
    let netns = format!("--net=/run/netns/{}", lab.node().netns);
    let nft = |command: &str| host::run(&["nsenter", &netns, "nft", command]);
    let are_there = || Ok(nft("list tables")?.contains("basalt_lab") && !lab.rules("basalt_ports").is_empty());
    // The regular pass, every 30 s, can be in time for one of them only.
    for _ in 0..3 {
        nft("flush ruleset").unwrap();
        wait::until_true("the tables are back", std::time::Duration::from_secs(20), are_there).unwrap();
    }
    // As from a ruleset that was saved before the interface had its filter.
    for _ in 0..3 {
        // A pass that is still running would restore the table, too.
        std::thread::sleep(std::time::Duration::from_secs(1));
        nft("delete table bridge basalt_ports; add table bridge basalt_ports").unwrap();
        let filters = || Ok(nft("list table bridge basalt_ports")?.contains("ether saddr"));
        wait::until_true("the filter is back", std::time::Duration::from_secs(20), filters).unwrap();
    }
}
