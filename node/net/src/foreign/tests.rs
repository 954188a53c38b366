use basalt_runtime::{Answer, ScriptedRunner};
use serde_json::{Value, json};

use super::*;

// What `iptables-save` and `nft -j -t list table` print while these programs run with their defaults, without handles
// and counters.
const DOCKER: &str = include_str!("tests/docker.rules");
const UFW: &str = include_str!("tests/ufw.rules");
const FIREWALLD: &str = include_str!("tests/firewalld.json");

const UPLINKS: Uplinks<'static> = [Some("eth0"), Some("eth0")];

fn rules(saved: &str) -> Value {
    saved::to_nft_listing("ip", saved)
}

/// One rule of a table that exists already.
fn rule(text: &str) -> Value {
    rules(&format!("*filter\n-A {text}\n"))
}

fn bridge(name: &str) -> BridgeSpec {
    BridgeSpec { ipv4: "10.1.2.1/24".parse().ok(), ..BridgeSpec::new(IfName::new(name).unwrap()) }
}

/// What the warning about the bridge `lab` says.
fn reported(listings: &[Value]) -> Option<String> {
    let mut ruleset = Ruleset::default();
    listings.iter().for_each(|listing| ruleset.add(listing));
    describe_blocking_tables(&ruleset, &bridge("lab"), UPLINKS)
}

#[test]
fn docker_drops_what_is_routed() {
    let why = reported(&[rules(DOCKER)]).unwrap();
    let expected = "the firewall table \"ip filter\" drops connections to other networks, replies from other networks: \
                    run `iptables -I DOCKER-USER -i lab -j ACCEPT` and `iptables -I DOCKER-USER -o lab -m conntrack \
                    --ctstate RELATED,ESTABLISHED -j ACCEPT`";
    assert_eq!(why, expected);
    // Half of the remedy, then all of it; both rules come before those of Docker.
    let out = rule("DOCKER-USER -i lab -j ACCEPT");
    let back = rule("DOCKER-USER -o lab -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT");
    let why = reported(&[out.clone(), rules(DOCKER)]).unwrap();
    assert!(why.contains("drops replies from other networks:"), "{why}");
    assert_eq!(reported(&[out, back, rules(DOCKER)]), None);
}

#[test]
fn ufw_drops_dhcp_and_dns_too() {
    let why = reported(&[rules(UFW)]).unwrap();
    let expected = "the firewall table \"ip filter\" drops DHCP requests, DNS requests, connections to other networks: \
                    run `ufw allow in on lab`, `ufw route allow in on lab` and `ufw route allow out on lab`";
    assert_eq!(why, expected);
    let remedy = ["ufw-user-input", "ufw-user-forward"].map(|chain| rule(&format!("{chain} -i lab -j ACCEPT")));
    let [input, forward] = remedy;
    assert_eq!(reported(&[rules(UFW), input, forward]), None);
}

#[test]
fn remedies_for_a_bridge_that_spans_the_cluster_include_the_relay() {
    let spanning = BridgeSpec { span: Some(crate::Span::default()), ..bridge("lab") };
    for (listing, ending) in [
        (rules(UFW), "`ufw route allow in on bsx0` and `ufw route allow out on bsx0`"),
        (rules(DOCKER), "`iptables -I DOCKER-USER -i bsx0 -j ACCEPT` and `iptables -I DOCKER-USER -o bsx0 -j ACCEPT`"),
        (serde_json::from_str(FIREWALLD).unwrap(), "=lab --add-interface=bsx0` and `firewall-cmd --reload`"),
        (rules("*filter\n:INPUT DROP [0:0]\n"), "from and to lab and bsx0"),
    ] {
        let mut ruleset = Ruleset::default();
        ruleset.add(&listing);
        let why = describe_blocking_tables(&ruleset, &spanning, UPLINKS).unwrap();
        assert!(why.ends_with(ending), "{why}");
    }
}

#[test]
fn ufw_must_accept_the_tunnel_packets_of_every_member() {
    let [local, second, third] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
    let underlay = Underlay { interface: "eth0".into(), local_address: local, peers: vec![second, third] };
    let mut ruleset = Ruleset::default();
    ruleset.add(&rules(UFW));
    for peer in [second, third] {
        let why = describe_blocked_tunnel(&ruleset, &underlay).unwrap();
        assert!(why.contains(&format!("from {peer}: open UDP port 8444")), "{why}");
        ruleset.add(&rule(&format!("ufw-user-input -s {peer}/32 -p udp -m multiport --dports 6081,8444 -j ACCEPT")));
    }
    assert_eq!(describe_blocked_tunnel(&ruleset, &underlay), None);
}

#[test]
fn firewalld_lets_a_trusted_bridge_pass() {
    let mut ruleset = Ruleset::default();
    ruleset.add(&serde_json::from_str(FIREWALLD).unwrap());
    let why = describe_blocking_tables(&ruleset, &bridge("lab"), UPLINKS).unwrap();
    assert!(why.starts_with("the firewall table \"inet firewalld\" drops DHCP requests, DNS requests: run "), "{why}");
    assert!(why.contains("--zone=trusted --add-interface=lab`"), "{why}");
    assert_eq!(describe_blocking_tables(&ruleset, &bridge("trusted0"), UPLINKS), None);
}

#[test]
fn rules_written_by_hand() {
    let state = json!({"ct": {"key": "state"}});
    let verdicts = json!({"set": [["established", {"accept": null}], ["invalid", {"drop": null}]]});
    let subnet = json!({"set": [{"prefix": {"addr": "10.1.0.0", "len": 16}}]});
    let rule =
        |statements: Value| json!({"rule": {"family": "inet", "table": "mine", "chain": "routed", "expr": statements}});
    let base = |table: &str| {
        json!({"chain": {"family": "inet", "table": table, "name": "routed", "type": "filter", "hook": "forward",
            "prio": 0, "policy": "drop"}})
    };
    let states = rule(json!([{"vmap": {"key": state, "data": verdicts}}]));
    let source = json!({"payload": {"protocol": "ip", "field": "saddr"}});
    let from_subnet = rule(json!([{"match": {"op": "==", "left": source, "right": subnet}}, {"accept": null}]));
    let port = json!({"payload": {"protocol": "udp", "field": "dport"}});
    let other_protocol = rule(json!([{"match": {"op": "!=", "left": port, "right": 53}}, {"accept": null}]));
    let closed = json!({"nftables": [base("mine"), states, other_protocol]});
    let why = reported(std::slice::from_ref(&closed)).unwrap();
    let end = "\"inet mine\" drops connections to other networks: add rules there that accept packets from and to lab";
    assert!(why.ends_with(end), "{why}");
    assert_eq!(reported(&[closed.clone(), json!({"nftables": [from_subnet]})]), None);
    assert_eq!(reported(&[json!({"nftables": [base("basalt_lab")]})]), None, "our own tables");
    // The elements of a named map are not listed.
    let interface = json!({"meta": {"key": "iifname"}});
    let named = rule(json!([{"vmap": {"key": interface, "data": "@zones"}}]));
    assert_eq!(reported(&[closed, json!({"nftables": [named]})]), None);
}

#[test]
fn what_may_let_guests_pass_is_no_reason_for_a_warning() {
    let closed = "*filter\n:INPUT DROP [0:0]\n:FORWARD DROP [0:0]\n";
    assert!(reported(&[rules(closed)]).is_some());
    for (inward, routed) in [
        ("-i lab -p udp -m multiport --dports 53,67", "-i lab -m conntrack --ctstate NEW"),
        ("-m set --match-set guests src", "-m mark --mark 0x1"),
        ("-i lab -m limit --limit 50/sec", "-s 10.1.2.7/32"),
        ("-i la+", "-s 10.0.0.0/8 -d 10.0.0.0/8"),
    ] {
        let input = rule(&format!("INPUT {inward} -j ACCEPT"));
        let forward = rule(&format!("FORWARD {routed} -j ACCEPT"));
        let replies = rule("FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT");
        assert_eq!(reported(&[rules(closed), input, forward, replies]), None, "{inward}; {routed}");
    }
    let others = rule("INPUT -m comment --comment \"as \\\"we\\\" said: -j ACCEPT\" -p tcp -j ACCEPT");
    assert!(reported(&[rules(closed), others]).unwrap().contains("drops DHCP requests, DNS requests"));
}

#[test]
fn the_old_interface_of_iptables() {
    let saved = "\
*filter
:INPUT ACCEPT [0:0]
:FORWARD DROP [12:720]
:office - [0:0]
-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A FORWARD -s 10.0.0.0/8 ! -o eth0 -m comment --comment \"not outside\" -j ACCEPT
-A FORWARD -i la+ -p tcp -m tcp --dport 400:500 -j office
-A office ! -i lab -j ACCEPT
COMMIT
";
    let why = reported(&[saved::to_nft_listing("iptables-legacy", saved)]).unwrap();
    assert!(why.contains("\"iptables-legacy filter\" drops connections to other networks:"), "{why}");
    let open = saved.replace("! -i lab", "-i lab");
    assert_eq!(reported(&[saved::to_nft_listing("iptables-legacy", &open)]), None);
    let other_family = saved::to_nft_listing("ip6tables-legacy", saved);
    assert_eq!(reported(&[other_family]), None, "the bridge has no IPv6");
}

#[test]
fn what_a_bridge_does_not_offer_is_not_missed() {
    let mut ruleset = Ruleset::default();
    ruleset.add(&rules(UFW));
    let unfiltered = BridgeSpec { ipv4_firewall: false, ..bridge("lab") };
    assert_eq!(describe_blocking_tables(&ruleset, &unfiltered, UPLINKS), None);
    let isolated = BridgeSpec { ipv4_routing: false, ipv4_dhcp: false, ..bridge("lab") };
    let why = describe_blocking_tables(&ruleset, &isolated, UPLINKS).unwrap();
    assert!(why.contains("drops DNS requests:"), "{why}");
    assert!(
        !describe_blocking_tables(&ruleset, &bridge("lab"), [None, Some("eth0")]).unwrap().contains("other networks")
    );
}

#[test]
fn the_default_route_names_the_uplink() {
    let routes = "\
Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
lab\t0002010A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
eth1\t00000000\t0102000A\t0003\t0\t0\t100\t00000000\t0\t0\t0
";
    assert_eq!(default_interface(routes, 0, [1, 7]), Some("eth1"));
    assert_eq!(default_interface("", 0, [1, 7]), None);
    let none = "0".repeat(32);
    let refusing = format!("{none} 00 {none} 00 {none} ffffffff 00000001 00000000 00200200       lo\n");
    assert_eq!(default_interface(&refusing, 9, [0, 1]), None);
    let gateway = "fe800000000000000000000000000001";
    let default = format!("{refusing}{none} 00 {none} 00 {gateway} 00000400 00000001 00000000 00000003     eth1\n");
    assert_eq!(default_interface(&default, 9, [0, 1]), Some("eth1"));
}

#[tokio::test]
async fn only_tables_that_filter_are_listed() {
    let chain = |family: &str, table: &str, name: &str, kind: &str| {
        json!({"chain": {"family": family, "table": table, "name": name, "type": kind, "hook": name.to_lowercase(),
            "prio": 0, "policy": "accept"}})
    };
    let listed = |chains: &[Value]| Answer::ok(json!({ "nftables": chains }).to_string());
    let ours = chain("inet", "basalt_lab", "forward", "filter");
    let runner = ScriptedRunner::new();
    let list = ["nft", "-j", "-t", "list", "chains"];
    runner.on(&list, listed(&[ours.clone(), chain("ip", "nat", "INPUT", "nat")]));
    runner.on(&list, listed(&[ours, chain("ip", "filter", "INPUT", "filter")]));
    assert_eq!(find_blocked_bridges(&runner, vec![bridge("lab")], None).await.unwrap(), BTreeMap::new());
    assert_eq!(runner.argvs().iter().filter(|argv| argv[0] == "nft").count(), 1);
    runner.on(&["iptables-nft-save", "-t", "filter"], Answer::ok(UFW));
    let found = find_blocked_bridges(&runner, vec![bridge("lab")], None).await.unwrap();
    assert!(found[&IfName::new("lab").unwrap()].contains("drops DHCP requests, DNS requests"), "{found:?}");
    // iptables does not list a table that also has rules of nft.
    let incompatible = Answer::ok("# Table `filter' is incompatible, use 'nft' tool.\n");
    let runner = ScriptedRunner::new();
    runner.on(&list, listed(&[chain("ip", "filter", "INPUT", "filter")]));
    runner.on(&["iptables-nft-save", "-t", "filter"], incompatible);
    runner.on(&["nft", "-j", "-t", "list", "table", "ip", "filter"], Answer::fail(1, "busy"));
    assert!(find_blocked_bridges(&runner, vec![bridge("lab")], None).await.is_err());
}
