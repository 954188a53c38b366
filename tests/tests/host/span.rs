//! The default network, which spans the cluster.

use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::{Value, json};

use super::{TIMEOUT, address, cluster, exec, launch, pid};

const NETWORK: &str = "/1.0/networks/basaltbr0";

/// A name and a step. Each one starts from what the one before has left.
type Row = (&'static str, fn(&Testbed));

#[test]
fn the_default_network_spans_the_cluster() {
    require!(facility::containers());
    let bed = cluster(3, "dir");
    let rows: [Row; 12] = [
        ("names, addresses, large packets and NAT", connects),
        ("names in a project, and with a second interface", names),
        ("only members reach the tunnel", only_members_reach_the_tunnel),
        ("ACLs and filters without fixed addresses", filters),
        ("an address passes to another instance", reassigns),
        ("an instance is created again with its address", recreates),
        ("forwards follow their target", forwards),
        ("doctor finds a blocked tunnel", finds_a_blocked_tunnel),
        ("moves", follows_moves),
        ("routes, and an interface without addresses", routes),
        ("conversion", converts),
        ("loss of a member", survives_a_member),
    ];
    for (name, row) in rows {
        let begun = std::time::Instant::now();
        row(&bed);
        println!("{name} ... ok ({:.1} s)", begun.elapsed().as_secs_f64());
    }
}

fn run(bed: &Testbed, line: &str) -> String {
    bed.nodes[0].basalt(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

fn soon(what: &str, done: impl Fn() -> bool) {
    wait::until_true(what, TIMEOUT, || Ok(done())).unwrap();
}

/// Whether a script succeeds in a container.
fn does(bed: &Testbed, name: &str, script: &str) -> bool {
    bed.nodes[0].basalt_raw(&["exec", name, "--", "sh", "-c", script]).unwrap().status.success()
}

fn pings(bed: &Testbed, from: &str, to: &str) -> bool {
    does(bed, from, &format!("ping -c 1 -W 1 {to}"))
}

/// Waits until one container gets the page of another, by name.
fn reaches(bed: &Testbed, from: &str, to: &str) {
    let script = format!("ping -c 1 -W 1 {to} && wget -qO- http://{to}/ | grep -q '<h1>{to}</h1>'");
    soon(&format!("{from} reaches {to}"), || does(bed, from, &script));
}

/// Runs a script of the host in a network namespace.
fn within(namespace: &str, script: &str) -> String {
    host::run(&["nsenter", &format!("--net={namespace}"), "bash", "-c", script]).unwrap()
}

fn on(node: &Node, script: &str) -> String {
    within(&format!("/run/netns/{}", node.netns), script)
}

/// The addresses that the cluster lists for a container.
fn leases(bed: &Testbed, name: &str) -> Vec<String> {
    let all = bed.nodes[0].api().get(&format!("{NETWORK}/leases")).unwrap();
    let own = all.as_array().unwrap().iter().filter(|lease| lease["hostname"] == name);
    own.map(|lease| lease["address"].as_str().unwrap().to_owned()).collect()
}

fn connects(bed: &Testbed) {
    let api = bed.nodes[0].api();
    for (name, node) in ["a", "b", "c"].into_iter().zip(&bed.nodes) {
        launch(&api, name, Some(&node.name), &Value::Null);
        let shown = api.get(&format!("/1.0/instances/{name}?recursion=1")).unwrap();
        assert!(shown["state"]["processes"].as_i64().unwrap() > 0, "{shown}");
    }
    for (from, to) in [("a", "b"), ("b", "c"), ("c", "a")] {
        reaches(bed, from, to);
        let listed = leases(bed, to);
        assert_eq!(listed[0], address(&api, to));
        assert!(listed[1].contains(':'), "{listed:?}");
        for ip in listed {
            soon(&format!("{from} reaches {ip}"), || pings(bed, from, &ip));
            soon(&format!("{to} is {ip}"), || does(bed, from, &format!("nslookup {to}.basalt | grep -q {ip}")));
        }
        soon(&format!("{from} has NAT"), || pings(bed, from, &bed.fabric.gateway().to_string()));
    }
    let networks = run(bed, "network list -f csv");
    assert!(!networks.contains("bst") && !networks.contains("bsx"), "our own ports are no networks: {networks}");
    assert_eq!(exec(&bed.nodes[0], "a", "cat /sys/class/net/eth0/mtu"), "1450");
    soon("a packet of the full size passes", || pings(bed, "a", "-4 -s 1422 b"));
    exec(&bed.nodes[0], "b", "dd if=/dev/zero of=/var/www/large bs=1000 count=1000 2>/dev/null");
    assert_eq!(exec(&bed.nodes[0], "a", "wget -qO- http://b/large | wc -c"), "1000000");
    on(&bed.nodes[1], &format!("busybox ping -c 1 -W 5 {}", address(&api, "b")));
}

fn names(bed: &Testbed) {
    let first = &bed.nodes[0];
    let a = address(&first.api(), "a");
    let dnsmasq = || std::fs::read_to_string(first.dir.join("networks/basaltbr0/dnsmasq.pid")).unwrap();
    let before = dnsmasq();
    run(bed, "config device add a data nic network=basaltbr0 name=eth1");
    run(bed, "project create blue -c features.profiles=false -c features.images=false");
    run(bed, "create busybox b --project blue");
    run(bed, &format!("launch busybox tenant --project blue --target {}", first.name));
    let resolves = |name: &str, ip: &str| {
        let ping = first.basalt_raw(&["exec", "tenant", "--project=blue", "--", "ping", "-4c1", "-W1", name]).unwrap();
        String::from_utf8_lossy(&ping.stdout).contains(&format!("({ip})"))
    };
    let other = address(&first.api(), "b");
    let own = leases(bed, "b").into_iter().find(|ip| *ip != other && ip.contains('.')).unwrap();
    soon("a short name is in the tenant's project", || resolves("b", &own));
    assert!(resolves("a.basalt", &a));
    run(bed, "rename b db --project blue");
    soon("the new name resolves", || resolves("db", &own));
    assert_eq!(dnsmasq(), before, "dnsmasq has not survived a reload after the tenant's DHCP request");
    assert!(!exec(first, "a", "cat /etc/resolv.conf").contains("blue"));
    run(bed, "network set basaltbr0 dns.mode=dynamic");
    run(bed, "exec tenant --project blue -- rm /etc/resolv.conf");
    run(bed, "restart --force tenant --project blue");
    soon("the tenant still searches its project", || resolves("db", &own));
    soon("a name without a domain resolves on every member", || resolves("b.", &other));
    run(bed, "network unset basaltbr0 dns.mode");
    run(bed, "delete --force db tenant --project blue");
    run(bed, "config device remove a data");
}

/// Counts the datagrams that get past the rules of the second member.
fn only_members_reach_the_tunnel(bed: &Testbed) {
    let [first, second, _] = &bed.nodes[..] else { panic!("three nodes") };
    let member = second.address;
    let spare = bed.fabric.address(102);
    let chain = "chain input { type filter hook input priority 0; udp dport 8444 udp length 13 counter; }";
    on(second, &format!("ip address add {spare}/24 dev eth0; nft 'table inet seen {{ {chain}; }}'"));
    let guest = |name: &str| format!("/proc/{}/ns/net", pid(&first.api(), name));
    let send = |to: std::net::Ipv4Addr| format!("echo test > /dev/udp/{to}/8444");
    // The ping resolves the neighbours, so that the datagram is not held back.
    let try_from = |namespace: &str, to| within(namespace, &format!("busybox ping -c 1 -W 5 {to} && {}", send(to)));
    try_from(&format!("/run/netns/{}", bed.fabric.netns()), member);
    try_from(&guest("a"), member);
    try_from(&guest("a"), spare);
    try_from(&guest("b"), member);
    let source = first.address;
    let gateway = "$(ip -4 route show default | cut -d' ' -f3)";
    let borrow = format!("ip address add {source}/32 dev eth0; ip route add {member} via {gateway} src {source}");
    within(&guest("b"), &format!("{borrow} && {} && ip address del {source}/32 dev eth0", send(member)));
    on(first, &send(member));
    let seen = || on(second, "nft list table inet seen");
    soon("the datagram of a member arrives", || !seen().contains("packets 0 "));
    assert!(seen().contains("packets 1 "), "{}", seen());
}

fn filters(bed: &Testbed) {
    let api = bed.nodes[0].api();
    let set = |name: &str, more: Value| {
        let mut nic = json!({"type": "nic", "name": "eth0", "network": "basaltbr0"});
        nic.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        api.run("PATCH", &format!("/1.0/instances/{name}"), &json!({"devices": {"eth0": nic}})).unwrap();
    };
    let ingress = json!([{"action": "allow", "source": leases(bed, "a").join(",")}]);
    api.run("POST", "/1.0/network-acls", &json!({"name": "from-a", "ingress": ingress})).unwrap();
    set("b", json!({"security.acls": "from-a", "security.acls.default.egress.action": "allow"}));
    soon("the ACL keeps c out", || !pings(bed, "c", "b"));
    reaches(bed, "a", "b");
    reaches(bed, "b", "c");
    assert!(on(&bed.nodes[1], "nft -n list ruleset").contains("udp dport { 68, 546 } drop"), "b can answer DHCP");
    let used = ["a", "b", "c"].map(|name| address(&api, name));
    let subnet = used[0].rsplit_once('.').unwrap().0;
    let free = (250..254).map(|last| format!("{subnet}.{last}")).find(|ip| !used.contains(ip)).unwrap();
    let to = &used[2];
    let guest = format!("/proc/{}/ns/net", pid(&api, "b"));
    within(&guest, &format!("ip address add {free}/32 dev eth0"));
    for filtered in [false, true] {
        set("b", json!({"security.ipv4_filtering": filtered.to_string()}));
        soon("the filter decides about another address", || pings(bed, "b", &format!("-I {free} {to}")) != filtered);
    }
    within(&guest, &format!("ip address del {free}/32 dev eth0"));
    reaches(bed, "b", "c");
    set("b", json!({"security.port_isolation": "true"}));
    set("a", json!({"security.port_isolation": "true"}));
    soon("a and b are isolated", || !pings(bed, "a", "b"));
    reaches(bed, "c", "b");
    set("a", json!({}));
    set("b", json!({}));
    reaches(bed, "a", "b");
}

/// The first guest is not restarted, so it still has the addresses that others get, on its member and on another.
fn reassigns(bed: &Testbed) {
    let [first, second, _] = &bed.nodes[..] else { panic!("three nodes") };
    let prefix = |key: &str, separator: char| {
        run(bed, &format!("network get basaltbr0 {key}")).rsplit_once(separator).unwrap().0.to_owned()
    };
    let v4 = prefix("ipv4.address", '.');
    let v6 = prefix("ipv6.address", ':');
    let keys = |last: u8| format!("eth0 ipv4.address={v4}.{last} ipv6.address={v6}:{last}");
    let inside = |name: &str, script: &str| within(&format!("/proc/{}/ns/net", pid(&first.api(), name)), script);
    let create = |name: &str, node: &Node| {
        run(bed, &format!("create busybox {name} --target {}", node.name));
        run(bed, &format!("config device override {name} {}", keys(200)));
    };
    let hosts = [format!("{v4}.200"), format!("[{v6}:200]")];
    let serve = |name: &str| {
        run(bed, &format!("start {name}"));
        assert_eq!(address(&first.api(), name), hosts[0]);
        inside(name, &format!("ip address add {v6}:200/64 dev eth0 nodad"));
        inside("c", "ip neighbour flush all");
        for host in &hosts {
            assert_eq!(exec(first, "c", &format!("wget -qO- http://{host}/")), format!("<h1>{name}</h1>"));
        }
    };
    let answers = || pings(bed, "c", &hosts[0]) || pings(bed, "c", &format!("{v6}:200"));
    create("old", first);
    serve("old");
    run(bed, &format!("config device set old {}", keys(201)));
    assert!(answers(), "the guest has lost an address that nobody needs");
    create("new", first);
    soon("the old guest no longer answers", || !answers());
    serve("new");
    run(bed, "delete --force new");
    inside("c", "ip neighbour flush all");
    soon("the unused address is not blocked", answers);
    create("far", second);
    soon("the old guest does not answer", || !answers());
    serve("far");
    run(bed, "delete --force old far");
    let has_no_rules = || !on(first, "nft list tables").contains("reassigned");
    soon("no rules are left", has_no_rules);
    on(first, "nft add table bridge basalt_reassigned_basaltbr0");
    soon("the table of a saved ruleset is removed", has_no_rules);
}

fn recreates(bed: &Testbed) {
    let subnet = run(bed, "network get basaltbr0 ipv4.address");
    let fixed = format!("{}.210", subnet.rsplit_once('.').unwrap().0);
    let first = &bed.nodes[0];
    for _ in 0..2 {
        run(bed, &format!("launch busybox again --target {} -d eth0,ipv4.address={fixed}", first.name));
        assert_eq!(address(&first.api(), "again"), fixed);
        let ping = format!("ping -c 1 -W 3 {fixed}");
        assert!(does(bed, "a", &ping) && does(bed, "c", &ping));
        on(first, &format!("busybox {ping}"));
        run(bed, "delete --force again");
    }
}

/// The first member has the listen address.
fn forwards(bed: &Testbed) {
    let [first, second, third] = &bed.nodes[..] else { panic!("three nodes") };
    let api = first.api();
    launch(&api, "web", Some(&second.name), &Value::Null);
    let listen = [first.address.to_string(), "2001:db8:77::1".to_owned()];
    for (listen, target) in listen.iter().zip(leases(bed, "web")) {
        run(bed, &format!("network forward create basaltbr0 {listen}"));
        run(bed, &format!("network forward port add basaltbr0 {listen} tcp 8000 {target} 80"));
    }
    let fetch = |to: &str| format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | busybox nc -w 1 {to} 8000 2>&1 || true");
    let fetches = |namespace: &str, to: &str| within(namespace, &fetch(to)).contains("<h1>web</h1>");
    let outside = format!("/run/netns/{}", bed.fabric.netns());
    let guest = |name: &str| format!("/proc/{}/ns/net", pid(&api, name));
    let works_from_everywhere = || {
        soon("it works from outside", || fetches(&outside, &listen[0]));
        for node in &bed.nodes {
            soon(&format!("it works from {}", node.name), || {
                fetches(&format!("/run/netns/{}", node.netns), &listen[0])
            });
        }
        for name in ["a", "b", "web"] {
            for to in &listen {
                soon(&format!("{to} works from {name}"), || fetches(&guest(name), to));
            }
        }
    };
    works_from_everywhere();
    run(bed, &format!("move web --target {}", third.name));
    works_from_everywhere();

    // A deleted instance comes back with its addresses, here on another member.
    let addresses = leases(bed, "web");
    let file = bed.dir().join("web.tar").display().to_string();
    run(bed, "stop --force web");
    run(bed, &format!("export web {file} --compression none"));
    run(bed, "delete web");
    run(bed, &format!("import {file} --target {}", second.name));
    run(bed, "start web");
    assert_eq!(leases(bed, "web"), addresses);
    assert_eq!(address(&api, "web"), addresses[0]);
    soon("the forward works again", || fetches(&outside, &listen[0]) && fetches(&guest("a"), &listen[1]));

    // The ACL of the target sees the address of the client.
    let ingress = json!([{"action": "allow", "source": bed.fabric.gateway().to_string()}]);
    api.run("POST", "/1.0/network-acls", &json!({"name": "office", "ingress": ingress})).unwrap();
    run(bed, "config device override web eth0 security.acls=office");
    soon("the ACL keeps a out", || !fetches(&guest("a"), &listen[0]));
    assert!(fetches(&outside, &listen[0]));

    // A member applies the ACL of the network only to its own guests: the ACL of web lets the office in, and a too.
    run(bed, &format!("network acl rule add office ingress action=allow source={}", address(&api, "a")));
    run(bed, "network acl create closed");
    run(bed, "network set basaltbr0 security.acls=closed security.acls.default.egress.action=allow");
    assert!(!pings(bed, "a", &address(&api, "b")));
    assert!(pings(bed, "a", &address(&api, "web")) && fetches(&outside, &listen[0]));
    run(bed, "network set basaltbr0 security.acls= security.acls.default.egress.action=");

    for listen in &listen {
        run(bed, &format!("network forward delete basaltbr0 {listen}"));
    }
    assert!(!on(first, "ip rule; ip -6 rule").contains("fwmark"));
    run(bed, "delete --force web");
}

fn finds_a_blocked_tunnel(bed: &Testbed) {
    let second = &bed.nodes[1];
    let report =
        || String::from_utf8(second.basalt_raw(&["doctor", "--target", &second.name]).unwrap().stdout).unwrap();
    on(second, "nft 'table inet own { chain input { type filter hook input priority 0; udp dport 8444 drop; }; }'");
    soon("doctor names the port", || report().contains("open UDP port 8444"));
    on(second, "nft delete table inet own");
    soon("the finding is gone", || !report().contains("open UDP port 8444"));
    assert!(!report().contains("test packets"));
    // Like a firewall between the hosts, this rule is not among those that a member evaluates.
    let third = &bed.nodes[2];
    on(third, "nft 'table inet own { chain input { type filter hook input priority 0; udp dport 8444 drop; }; }'");
    assert!(report().contains(&format!("the tunnel to {} get no answer", third.name)));
    on(third, "nft delete table inet own");
}

fn follows_moves(bed: &Testbed) {
    let [first, second, third] = &bed.nodes[..] else { panic!("three nodes") };
    let api = first.api();
    let before = ["a", "b"].map(|name| address(&api, name));
    run(bed, &format!("move a --target {}", second.name));
    reaches(bed, "c", "a");
    reaches(bed, "a", "b");

    // A stopped guest announces nothing.
    reaches(bed, "c", "b");
    let mac = run(bed, "config get b volatile.eth0.hwaddr");
    let is_known = || on(third, "bridge fdb show dev bsx1").contains(mac.trim());
    assert!(is_known());
    run(bed, "stop --force b");
    run(bed, &format!("move b --target {}", first.name));
    soon("the third member forgets where b was", || !is_known());
    run(bed, "start b");
    reaches(bed, "c", "b");
    reaches(bed, "b", "a");
    assert_eq!(["a", "b"].map(|name| address(&api, name)), before);
}

/// A guest with public addresses only, as providers set one up.
fn routes(bed: &Testbed) {
    const PUBLIC: [&str; 2] = ["203.0.113.9", "2001:db8:9::9"];
    let [first, second, _] = &bed.nodes[..] else { panic!("three nodes") };
    let keys = "ipv4.address=none ipv6.address=none ipv4.routes=203.0.113.8/30 ipv6.routes=2001:db8:9::/64";
    run(bed, &format!("create busybox e --target {}", first.name));
    run(bed, &format!("config device override e eth0 {keys}"));
    run(bed, "start e");
    let answers = |node: &Node| {
        PUBLIC.map(|ip| on(node, &format!("busybox ping -c 1 -W 1 {ip} 2>&1 || true")).contains("1 packets received"))
    };
    let is_routed = |node: &Node| on(node, "ip route").contains("203.0.113.8/30");
    let serve = |node: &Node| {
        soon("its member has the route", || is_routed(node));
        let guest = format!("/proc/{}/ns/net", pid(&first.api(), "e"));
        // The DHCP client flushes the addresses of the interface before it opens its socket.
        soon("the DHCP client listens", || within(&guest, "cat /proc/net/packet").contains(" 0800 "));
        let add = PUBLIC.map(|ip| format!("ip address add {ip} dev eth0 nodad")).join("; ");
        let script = format!("{add}; ip route add default dev eth0; ip -6 route add default dev eth0");
        within(&guest, &script);
        soon("its member reaches the guest", || answers(node) == [true; 2]);
    };
    serve(first);
    assert_eq!(exec(first, "e", "ip address show eth0 | grep -c global"), "2");
    assert!(leases(bed, "e").is_empty() && !is_routed(second));

    run(bed, "copy e twin");
    let copied = run(bed, "config device show twin");
    assert!(copied.contains("none") && !copied.contains("routes"), "{copied}");
    run(bed, "stop --force e");
    run(bed, &format!("move e --target {}", second.name));
    run(bed, "start e");
    serve(second);
    soon("the source drops the route", || !is_routed(first));
    run(bed, "config device set e eth0 security.acls=from-a");
    soon("its ACL covers the routes", || answers(second) == [false; 2]);

    second.kill();
    first.basalt_raw(&["config", "device", "set", "e", "eth0", "ipv4.routes=203.0.113.16/30"]).unwrap();
    second.start().unwrap();
    let has_new_route = || on(second, "ip route").contains("203.0.113.16/30");
    soon("a restarted agent replaces the route", || has_new_route() && !is_routed(second));
    run(bed, "delete --force e twin");
    soon("the route ends with the instance", || !has_new_route());
}

fn converts(bed: &Testbed) {
    let first = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let a = address(&api, "a");
    run(bed, "network set basaltbr0 bridge.scope=member");
    assert!(!pings(bed, "b", &a));
    let left = on(first, "ip link show type vxlan; nft list tables");
    assert!(!left.contains("bsx") && !left.contains("basalt_vx"), "{left}");
    for name in ["d", "gone"] {
        launch(&api, name, Some(&first.name), &Value::Null);
    }
    let d = address(&api, "d");
    let gone = address(&api, "gone");
    assert!(leases(bed, "gone").contains(&gone));
    assert!(leases(bed, "d").iter().any(|ip| ip.contains(':')));
    run(bed, "delete --force gone");
    soon("the lease of a deleted instance ends", || leases(bed, "gone").is_empty());

    run(bed, "network set basaltbr0 bridge.scope=cluster");
    assert_eq!(leases(bed, "a")[0], a);
    let changed = first.basalt_raw(&["network", "set", "basaltbr0", "bridge.mtu=1400"]).unwrap();
    assert!(String::from_utf8_lossy(&changed.stderr).contains("MTU until they restart: a, b, c, d"), "{changed:?}");
    // dnsmasq chose the address of d, and may have taken that of a guest on another member.
    if ["a", "c"].iter().all(|name| address(&api, name) != d) {
        assert_eq!(leases(bed, "d")[0], d);
        reaches(bed, "a", "d");
    }
}

fn survives_a_member(bed: &Testbed) {
    let third = &bed.nodes[2];
    run(bed, "pause c");
    // As when the host restarts its network and its firewall.
    on(third, "ip -4 address flush dev eth0; nft flush ruleset");
    soon("the tunnel has its rules again", || on(third, "nft list tables").contains("basalt_vx"));
    on(third, "ip link show bsx1");
    third.lose_power().unwrap();
    reaches(bed, "b", "a");
    soon("NAT works", || pings(bed, "a", &bed.fabric.gateway().to_string()));
    wait::until("a restarts", TIMEOUT, || bed.nodes[0].api().act("a", "restart", true).map(Some)).unwrap();
    reaches(bed, "a", "b");
}
