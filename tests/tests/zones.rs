//! Network zones, transferred by `dig` like a secondary name server: authorised by address and by key, the same from
//! every member, and up to date when instances are created, get addresses and are deleted.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::path::Path;
use std::time::Duration;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, image, require, wait};
use serde_json::{Value, json};

/// Deadline until a member has applied a change and updated its zones.
const TIMEOUT: Duration = Duration::from_secs(60);
/// `secret`, in base64.
const SECRET: &str = "c2VjcmV0";

fn missing() -> Option<String> {
    facility::testbed().or_else(|| host::which("dig").is_none().then(|| "there is no dig (bind9-dnsutils)".into()))
}

/// Runs `dig` in a node's namespace against another node, and returns all its output.
fn dig(from: &Node, at: &str, arguments: &str) -> String {
    let mut command = from.inside(Path::new("dig"));
    command.arg(format!("@{at}")).args("+time=10 +tries=1".split(' ')).args(arguments.split(' '));
    let output = command.output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr)
}

/// The sorted records of a zone as `name type value`; empty if the transfer is refused.
fn transfer(from: &Node, at: &str, arguments: &str) -> Vec<String> {
    let text = dig(from, at, &format!("+noall +answer +onesoa {arguments}"));
    let words = |line: &str| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let records = text.lines().map(words).filter(|w| w.len() > 4 && w[2] == "IN" && w[3] != "TSIG");
    let mut all: Vec<String> = records.map(|w| format!("{} {} {}", w[0], w[3], w[4..].join(" "))).collect();
    all.sort();
    all
}

fn serial(from: &Node, at: &str, transport: &str) -> Option<u32> {
    let text = dig(from, at, &format!("{transport} +noall +answer lab.example SOA"));
    text.split_whitespace().nth(6)?.parse().ok()
}

fn run(node: &Node, method: &str, path: &str, body: &Value) {
    node.api().run(method, path, body).unwrap();
}

fn listen(node: &Node) -> String {
    // Not all addresses, as port 53 of the bridges is in use.
    let address = node.api_address().rsplit_once(':').unwrap().0.to_owned();
    run(node, "PATCH", "/1.0", &json!({"config": {"core.dns_address": address}}));
    address
}

/// Waits until a transfer contains the record `wanted`.
fn wait_record(from: &Node, at: &str, wanted: &str) {
    wait::until_true(&format!("{at} serves {wanted}"), TIMEOUT, || {
        Ok(transfer(from, at, "lab.example AXFR").iter().any(|line| line == wanted))
    })
    .unwrap();
}

#[test]
fn only_peers_can_transfer_zones() {
    require!(missing());
    let bed = Testbed::cluster(&Options::fake(3)).unwrap();
    let [first, second, third] = &bed.nodes[..] else { panic!("three nodes") };
    let at = listen(first);
    let also = listen(second);
    let peer = third.api_address().rsplit_once(':').unwrap().0.to_owned();
    let zone = json!({"name": "lab.example", "config": {
        "dns.nameservers": "ns1.example.org.,ns2.example.org.", "peers.third.address": peer, "peers.any.key": SECRET}});
    run(first, "POST", "/1.0/network-zones", &zone);
    run(
        first,
        "POST",
        "/1.0/network-zones",
        &json!({"name": "77.10.in-addr.arpa", "config": {"peers.any.key": SECRET}}),
    );
    let lan = json!({"name": "lan0", "config": {"ipv4.address": "10.77.0.1/24", "ipv6.address": "none",
        "dns.zone.forward": "lab.example", "dns.zone.reverse.ipv4": "77.10.in-addr.arpa"}});
    run(first, "POST", "/1.0/networks", &lan);
    let nic = json!({"eth0": {"type": "nic", "network": "lan0", "ipv4.address": "10.77.0.9"}});
    run(first, "POST", "/1.0/instances", &json!({"name": "web", "source": {"type": "none"}, "devices": nic}));
    let record = json!({"name": "www", "entries": [{"type": "CNAME", "value": "web"}]});
    run(first, "POST", "/1.0/network-zones/lab.example/records", &record);

    wait_record(third, &at, "www.lab.example. CNAME web.lab.example.");
    wait_record(third, &also, "www.lab.example. CNAME web.lab.example.");
    let all = transfer(third, &at, "lab.example AXFR");
    let soa = all.iter().find(|line| line.starts_with("lab.example. SOA ns1.example.org. hostmaster.lab.example. "));
    assert!(soa.is_some(), "{all:?}");
    for wanted in [
        "lab.example. NS ns1.example.org.",
        "lab.example. NS ns2.example.org.",
        "lan0.gw.lab.example. A 10.77.0.1",
        "web.lab.example. A 10.77.0.9",
    ] {
        assert!(all.iter().any(|line| line == wanted), "{wanted}: {all:?}");
    }
    let without = |all: Vec<String>| all.into_iter().filter(|line| !line.contains(" SOA ")).collect::<Vec<_>>();
    assert_eq!(without(all.clone()), without(transfer(third, &also, "lab.example AXFR")));
    let changes = transfer(third, &at, "lab.example IXFR=1");
    assert_eq!(without(all.clone()), without(changes), "an incremental transfer returns the whole zone");
    let now = serial(third, &at, "+notcp").expect("a response over UDP");
    assert_eq!(serial(third, &at, "+tcp"), Some(now));

    // The second node's address is not a peer, but with the key it can transfer both zones.
    for question in ["lab.example AXFR", "lab.example SOA", "nonesuch.example AXFR", "77.10.in-addr.arpa AXFR"] {
        let text = dig(second, &at, question);
        assert!(text.contains("REFUSED") || text.contains("Transfer failed"), "{question}: {text}");
        assert!(!text.contains("10.77.0"), "{question}: {text}");
    }
    let signed = |key: &str, question: &str| format!("-y hmac-sha256:{key} {question}");
    let found = transfer(second, &at, &signed(&format!("lab.example_any:{SECRET}"), "lab.example AXFR"));
    assert_eq!(found, all, "signed with the key of the zone");
    let back = signed(&format!("77.10.in-addr.arpa_any:{SECRET}"), "77.10.in-addr.arpa AXFR");
    wait::until("the records of the other zone", TIMEOUT, || {
        let found = transfer(second, &at, &back);
        anyhow::ensure!(found.iter().any(|line| line == "9.0.77.10.in-addr.arpa. PTR web.lab.example."), "{found:?}");
        Ok(Some(()))
    })
    .unwrap();
    for wrong in ["lab.example_any:Z3Vlc3M=", "lab.example_nobody:c2VjcmV0", "77.10.in-addr.arpa_any:c2VjcmV0"] {
        assert_eq!(transfer(second, &at, &signed(wrong, "lab.example AXFR")), Vec::<String>::new(), "{wrong}");
    }

    // A change is served with a higher serial. A member without an address stops serving.
    run(
        first,
        "PATCH",
        "/1.0/network-zones/lab.example/records/www",
        &json!({"entries": [{"type": "TXT", "value": "x"}]}),
    );
    wait_record(third, &at, "www.lab.example. TXT \"x\"");
    assert!(serial(third, &at, "+notcp").unwrap() > now);
    run(first, "PATCH", "/1.0", &json!({"config": {"core.dns_address": ""}}));
    wait::until_true("the first member stops serving", TIMEOUT, || Ok(serial(third, &at, "+tcp").is_none())).unwrap();
    assert!(serial(third, &also, "+tcp").is_some(), "the address is a setting of the first member only");
    second.restart().unwrap();
    wait_record(third, &also, "www.lab.example. TXT \"x\"");
}

/// The address of a guest on a bridge comes from DHCP, so only its host knows it.
#[test]
fn every_member_serves_addresses_from_dhcp() {
    require!(facility::containers().or_else(missing));
    let bed = Testbed::cluster(&Options::real(2)).unwrap();
    let [first, second] = &bed.nodes[..] else { panic!("two nodes") };
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    first.basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
    let at = listen(first);
    let peer = second.api_address().rsplit_once(':').unwrap().0.to_owned();
    let zone = json!({"name": "lab.example", "config": {"peers.second.address": peer}});
    run(first, "POST", "/1.0/network-zones", &zone);
    run(
        first,
        "PATCH",
        "/1.0/networks/basaltbr0",
        &json!({"config": {"dns.zone.forward": "lab.example", "bridge.scope": "member"}}),
    );
    // On the other node, so that the first has to ask for the address.
    let target = format!("--target={}", second.name);
    first.basalt(&["launch", "busybox", "c1", &target]).unwrap();
    let record =
        || transfer(second, &at, "lab.example AXFR").into_iter().find(|line| line.starts_with("c1.lab.example. A "));
    let line = wait::until("c1 has a record", TIMEOUT, || Ok(record())).unwrap();
    let address = line.rsplit(' ').next().unwrap();
    let shown = first.basalt(&["exec", "c1", "--", "ip", "-4", "addr", "show", "eth0"]).unwrap();
    assert!(shown.contains(&format!("inet {address}/")), "{line}: {shown}");
    first.basalt(&["delete", "-f", "c1"]).unwrap();
    wait::until_true("c1 has no record", TIMEOUT, || Ok(record().is_none())).unwrap();
}
