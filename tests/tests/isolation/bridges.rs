//! The matrix on the default network, on a bridge of each member, and on a LAN.

use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, migration, require, wait};
use serde_json::Value;

use super::{
    CLUSTER_PORT, Guests, INTERNET, Machine, PORT, Site, create_projects, guest_endpoint, run, shell, soon, tcp,
};
use crate::ovn::endpoint::{Case, Expected, Kind, Outcome, expect_all};

#[test]
fn tenants_are_confined_on_bridges() {
    require!(facility::containers());
    let bed = Testbed::cluster(&Options::real(2)).unwrap();
    migration::import_busybox(&bed).unwrap();
    let site = Site::new(&bed);
    let subnets = "ipv4.address=10.77.6.1/24 ipv4.nat=true ipv6.address=fd42:77:6::1/64 ipv6.nat=true";
    run(&bed, &format!("network create lab bridge.scope=member {subnets}"));
    create_lan(&bed, &site);
    create_projects(&bed, "basaltbr0,lab,lan");
    let spanning = Guests::launch(&bed, "basaltbr0", 1, Expected::Refused);
    let separate = Guests::launch(&bed, "lab", 0, Expected::Refused);
    expect_all(&[tcp("not restricted yet", &spanning.neighbour, site.router.addresses[0], Expected::Passes)]);
    run(&bed, "project set s restricted=true");

    let both = [&spanning, &separate];
    let matrix: Vec<Case<'_>> = both.iter().flat_map(|guests| guests.cases(&site)).collect();
    expect_all(&matrix);
    for guests in both {
        println!("{}", guests.network);
        resolves_only_its_project(guests);
        guests.cannot_forge();
    }
    does_not_reach_the_next_holder_of_an_address(&separate);
    spanning.can_be_opened(&bed, &site);
    ports_of_members(&bed, &site, &spanning, &separate);
    uses_only_its_address_on_a_lan(&bed, &site);
    does_not_start_unconfined(&bed);
    protects_a_new_subnet_of_its_member(&site, &spanning);

    println!("without an agent, and after a reload of the host's firewall");
    let first = &bed.nodes[0];
    first.kill();
    expect_all(&matrix);
    resolves_only_its_project(&spanning);
    keeps_filters_without_a_quorum(&bed, &site, &spanning);
    is_disconnected_by_a_flush(&site, &both);
    first.start().unwrap();
    first.wait_ready().unwrap();
    bed.wait_online(2).unwrap();
    expect_all(&INTERNET.map(|address| tcp("the agent is back", &spanning.tenant, address, Expected::Passes)));
    run(&bed, "network set lab user.wait=for-the-first-pass");
    shell(&site.members[0].endpoint, "nft flush ruleset");
    expect_all(&matrix);
    resolves_only_its_project(&spanning);

    run(&bed, "project set s restricted=false");
    expect_all(&[tcp("no longer restricted", &spanning.neighbour, site.router.addresses[0], Expected::Passes)]);
}

/// The first member has no agent, so nothing restores its tables.
fn is_disconnected_by_a_flush(site: &Site, networks: &[&Guests]) {
    shell(&site.members[0].endpoint, "nft flush ruleset");
    let mut cases = Vec::new();
    for guests in networks {
        for (what, addresses) in [
            ("the gateway", guests.gateways),
            ("its own member", site.members[0].addresses),
            ("another member", site.members[1].addresses),
            ("another tenant", guests.neighbour.addresses),
            ("another tenant", guests.distant.addresses),
            ("the provider", guests.provider.addresses),
        ] {
            cases.extend(addresses.map(|address| tcp(what, &guests.tenant, address, Expected::Silent)));
        }
    }
    cases.extend(site.members[0].addresses.map(|address| tcp("control", &site.router, address, Expected::Passes)));
    expect_all(&cases);
}

/// A member that cannot follow the state still has the address of a deleted guest among those of its project.
fn does_not_reach_the_next_holder_of_an_address(guests: &Guests) {
    let Guests { tenant, sibling, provider, .. } = guests;
    let address = sibling.addresses[0];
    let link = shell(&provider.endpoint, "ip -br link show dev eth0");
    let mac = link.split_whitespace().nth(2).unwrap();
    shell(&provider.endpoint, &format!("ip address add {address}/32 dev eth0"));
    shell(&tenant.endpoint, &format!("ip neighbour replace {address} lladdr {mac} dev eth0"));
    assert_eq!(tenant.endpoint.tcp((address, PORT).into()).responder(), None);
    shell(&provider.endpoint, &format!("ip address del {address}/32 dev eth0"));
    shell(&tenant.endpoint, &format!("ip neighbour del {address} dev eth0"));
    tenant.endpoint.wait_response((address, PORT).into(), &sibling.endpoint.name);
}

fn protects_a_new_subnet_of_its_member(site: &Site, guests: &Guests) {
    let router = IpAddr::from([198, 51, 100, 254]);
    shell(&site.router.endpoint, &format!("ip address add {router}/24 dev br0"));
    expect_all(&[tcp("part of the internet so far", &guests.tenant, router, Expected::Passes)]);
    shell(&site.members[0].endpoint, "ip address add 198.51.100.1/24 dev eth0");
    let is_refused = || Ok(guests.tenant.endpoint.tcp((router, PORT).into()) == Outcome::Refused);
    // The regular pass comes every 30 s.
    wait::until_true("the new subnet is protected", Duration::from_secs(10), is_refused).unwrap();
    expect_all(&[tcp("control", &guests.provider, router, Expected::Passes)]);
}

/// The only voter is down, so the second member cannot build its rules from the state.
fn keeps_filters_without_a_quorum(bed: &Testbed, site: &Site, guests: &Guests) {
    let second = &bed.nodes[1];
    let router = site.router.addresses[0];
    let cases = [
        tcp("the internet", &guests.distant, INTERNET[0], Expected::Passes),
        tcp("the management network", &guests.distant, router, Expected::Refused),
        tcp("another tenant", &guests.distant, guests.sibling.addresses[0], Expected::Refused),
        tcp("control", &guests.tenant, guests.sibling.addresses[0], Expected::Passes),
        tcp("control", &guests.provider, router, Expected::Passes),
    ];
    second.kill();
    shell(&site.members[1].endpoint, "nft flush ruleset");
    second.start().unwrap();
    soon("the rules are back", || shell(&site.members[1].endpoint, "nft list tables").contains("basalt_vx"));
    expect_all(&cases);
}

fn resolves_only_its_project(guests: &Guests) {
    let Guests { network, tenant, sibling, neighbour, provider, .. } = guests;
    let knows = |client: &Machine, server: IpAddr, name: &str, guest: &Machine| {
        let address = guest.addresses[0].to_string();
        [client.resolves(server, &format!("{name}.basalt"), &address), client.resolves(server, &address, name)]
    };
    let own = format!("sibling-{network}.t");
    let foreign = format!("neighbour-{network}.s");
    let of_provider = format!("provider-{network}");
    for server in guests.gateways {
        soon("a tenant resolves its project", || knows(tenant, server, &own, sibling) == [true; 2]);
        soon("control", || knows(neighbour, server, &foreign, neighbour) == [true; 2]);
        soon("control", || knows(provider, server, &own, sibling) == [true; 2]);
        soon("control", || knows(provider, server, &of_provider, provider) == [true; 2]);
        assert_eq!(knows(tenant, server, &foreign, neighbour), [false; 2]);
        assert_eq!(knows(tenant, server, &of_provider, provider), [false; 2]);
        assert!(!tenant.resolves(server, &of_provider, &provider.addresses[0].to_string()));
        assert_eq!(knows(neighbour, server, &own, sibling), [false; 2]);
    }
}

/// Also the traffic between two bridges, forwards, names outside the cluster, and the counters.
fn ports_of_members(bed: &Testbed, site: &Site, spanning: &Guests, separate: &Guests) {
    let [own, other] = [0, 1].map(|index| site.members[index].addresses[0]);
    run(bed, &format!("network forward create basaltbr0 {own}"));
    let target = spanning.neighbour.addresses[0];
    run(bed, &format!("network forward port add basaltbr0 {own} tcp 7002 {target} {PORT}"));
    let Guests { tenant, provider, .. } = spanning;
    let at = |what, from, address, port, expected| Case {
        to: SocketAddr::new(address, port),
        ..tcp(what, from, address, expected)
    };
    expect_all(&[
        at("a forward", tenant, own, 7002, Expected::Passes),
        at("Raft", provider, other, 8444, Expected::Refused),
        at("a database", provider, other, CLUSTER_PORT, Expected::Refused),
        at("a database", provider, site.members[1].addresses[1], CLUSTER_PORT, Expected::Refused),
        at("a database", provider, own, CLUSTER_PORT, Expected::Refused),
        at("control", &site.router, other, CLUSTER_PORT, Expected::Passes),
        at("control", provider, INTERNET[0], CLUSTER_PORT, Expected::Passes),
        at("the name server of another bridge", tenant, separate.gateways[0], 53, Expected::Refused),
        tcp("the gateway", tenant, spanning.gateways[0], Expected::Refused),
        tcp("control", provider, spanning.gateways[0], Expected::Passes),
        tcp("its project on another bridge", tenant, separate.tenant.addresses[0], Expected::Passes),
        tcp("a tenant on another bridge", tenant, separate.neighbour.addresses[0], Expected::Refused),
        tcp("control", provider, separate.neighbour.addresses[0], Expected::Passes),
    ]);
    let mut greeting = String::new();
    tenant.endpoint.connect((own, 7002).into()).read_to_string(&mut greeting).unwrap();
    assert!(greeting.starts_with("neighbour-basaltbr0 "), "{greeting}");

    run(bed, "network set basaltbr0 raw.dnsmasq=host-record=outside.example,203.0.113.1,2001:db8:1::1");
    soon("other names resolve", || tenant.resolves(spanning.gateways[0], "outside.example", "203.0.113.1"));
    let metrics = bed.nodes[0].api().call("GET", "/1.0/metrics", &Value::Null).unwrap();
    let metrics = String::from_utf8(metrics.bytes).unwrap();
    let counters: Vec<&str> = metrics.lines().filter(|line| line.starts_with("basalt_network_denied")).collect();
    for rule in ["cluster_port", "forged_source", "member", "neighbour", "protected_subnet"] {
        let has_counted = |line: &&str| line.contains(&format!("\"{rule}\"")) && !line.ends_with(" 0");
        assert!(counters.iter().any(has_counted), "{rule}: {counters:?}");
    }
}

/// Creates the bridge `lan`, whose router is 192.168.7.1 and leases 192.168.7.20.
fn create_lan(bed: &Testbed, site: &Site) {
    let router = &site.router.endpoint;
    shell(router, "ip link add br3 up type bridge; ip address add 192.168.7.1/24 dev br3");
    for (number, node) in bed.nodes.iter().enumerate() {
        shell(router, &format!("ip link add l{number} up master br3 type veth peer name eth3 netns {}", node.netns));
    }
    let leases = bed.dir().join("lan.leases");
    let server = "dnsmasq --conf-file=/dev/null --pid-file --user=root --port=0 --interface=br3 --bind-interfaces";
    let range = "--no-ping --dhcp-range=192.168.7.20,192.168.7.20";
    shell(router, &format!("{server} {range} --dhcp-leasefile={}", leases.display()));
    run(bed, "network create lan ipv4.address=none ipv6.address=none bridge.external_interfaces=eth3");
}

fn uses_only_its_address_on_a_lan(bed: &Testbed, site: &Site) {
    let first = &bed.nodes[0];
    let refusal = |keys: &str| {
        run(bed, &format!("config device set office eth0 {keys} --project t"));
        format!("{:#}", first.basalt(&["start", "office", "--project", "t"]).unwrap_err())
    };
    run(bed, &format!("create busybox office --project t --network lan --target {}", first.name));
    run(bed, "project set t restricted.networks.subnets=lan:192.168.7.16/28");
    for (keys, reason) in [
        ("ipv4.address=192.168.7.1", "192.168.7.1 is not assigned to project t"),
        ("ipv4.address=192.168.7.20 hwaddr=02:00:00:00:00:01", "may have the MAC address"),
    ] {
        let why = refusal(keys);
        assert!(why.contains(reason), "{why}");
    }
    run(bed, "config device unset office eth0 hwaddr --project t");
    run(bed, "start office --project t");
    let guest = guest_endpoint(bed, "t", "office");
    let [router, own, other] = [1, 20, 21].map(|last| IpAddr::from([192, 168, 7, last]));
    let case = |what, from, address, expected| Case {
        what,
        from,
        kind: Kind::Tcp,
        to: SocketAddr::new(address, PORT),
        expected,
    };
    expect_all(&[
        case("the internet", &guest, INTERNET[0], Expected::Passes),
        case("control", &site.members[0].endpoint, router, Expected::Passes),
    ]);
    // Whether the reset arrives depends on the member's route to the LAN.
    assert_eq!(guest.tcp((router, PORT).into()).responder(), None, "the tenant reaches a private address of the LAN");
    shell(&guest, &format!("ip address add {other}/24 dev eth0"));
    assert!(site.router.endpoint.ping(own));
    assert!(!site.router.endpoint.ping(other), "the tenant answers for another address");
    assert!(!shell(&site.router.endpoint, &format!("ip neighbour show {other}")).contains("lladdr"));
}

/// The member's own mount namespace gets an `nft` that fails.
fn does_not_start_unconfined(bed: &Testbed) {
    let first = &bed.nodes[0];
    let inside = |script: &str| assert!(first.inside(Path::new("sh")).args(["-c", script]).status().unwrap().success());
    run(bed, &format!("launch busybox early --project t --target {}", first.name));
    inside("mount --bind /bin/false /usr/sbin/nft");
    // Elements are added without nft, but not removed.
    run(bed, "delete early --force --project t");
    run(bed, &format!("create busybox late --project t --target {}", first.name));
    let started = first.basalt(&["start", "late", "--project", "t"]);
    inside("umount --lazy /usr/sbin/nft");
    let why = format!("{:#}", started.unwrap_err());
    assert!(why.contains("firewall rules"), "{why}");
    run(bed, "start late --project t");
}
