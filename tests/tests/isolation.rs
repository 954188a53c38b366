//! What the guests of restricted projects reach, with real packets, on each kind of network.
//!
//! `t` and `s` are restricted projects, and `default` is the provider. The namespace between the members is their
//! management network, their router and the internet. Each denial has a control: the provider's guest gets an answer there.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod bridges;
mod logical;
mod restarts;
mod vm;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::wait;

use crate::ovn::endpoint::{Case, Endpoint, Expected, Kind, Server, expect_all};
use crate::ovn::world::TIMEOUT;

const PORT: u16 = 7001;
/// One of OVN's databases, which no guest may reach on a member.
const CLUSTER_PORT: u16 = 6644;
const INTERNET: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 1))];
/// The IPv6 subnet of the members is public, as it usually is.
const MANAGEMENT_SUBNET: &str = "2001:db8:a::/64";
const ROUTER: u16 = 0xfe;

fn management_address(host: u16) -> IpAddr {
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xa, 0, 0, 0, 0, host))
}

fn run(bed: &Testbed, line: &str) -> String {
    bed.nodes[0].basalt(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

fn soon(what: &str, done: impl Fn() -> bool) {
    wait::until_true(what, TIMEOUT, || Ok(done())).unwrap();
}

fn shell(endpoint: &Endpoint, script: &str) -> String {
    endpoint.run(&["sh", "-ec", script]).unwrap()
}

/// A network stack that answers on [`PORT`], with one address of each family.
struct Machine {
    endpoint: Endpoint,
    addresses: [IpAddr; 2],
    _server: Server,
}

impl Machine {
    fn new(endpoint: Endpoint, addresses: [IpAddr; 2]) -> Self {
        Machine { _server: endpoint.serve(&[PORT, CLUSTER_PORT]), endpoint, addresses }
    }

    /// Waits until a running container has both addresses.
    fn of_guest(bed: &Testbed, project: &str, name: &str) -> Self {
        let endpoint = guest_endpoint(bed, project, name);
        let addresses = ["-4", "-6"].map(|family| {
            let found = wait::until(&format!("{name} has an address ({family})"), TIMEOUT, || {
                let line = endpoint.run(&["ip", "-o", family, "address", "show", "scope", "global", "-tentative"])?;
                Ok(line.split([' ', '/']).find_map(|word| word.parse::<IpAddr>().ok()))
            });
            found.unwrap()
        });
        Machine::new(endpoint, addresses)
    }

    /// Whether a DNS query has an answer that contains `expected`.
    fn resolves(&self, server: IpAddr, query: &str, expected: &str) -> bool {
        let answer = self.endpoint.run(&["busybox", "nslookup", "-timeout=1", "-retry=1", query, &server.to_string()]);
        answer.is_ok_and(|text| text.contains(expected))
    }
}

fn guest_endpoint(bed: &Testbed, project: &str, name: &str) -> Endpoint {
    let state = bed.nodes[0].api().get(&format!("/1.0/instances/{name}/state?project={project}")).unwrap();
    Endpoint::new(name, format!("/proc/{}/ns/net", state["pid"]))
}

/// Everything around the guests.
struct Site {
    router: Machine,
    members: Vec<Machine>,
}

impl Site {
    fn new(bed: &Testbed) -> Self {
        let endpoint = Endpoint::new("router", format!("/run/netns/{}", bed.fabric.netns()));
        let [ipv4, ipv6] = [bed.fabric.gateway().into(), management_address(ROUTER)];
        let [internet4, internet6] = INTERNET;
        shell(
            &endpoint,
            &format!(
                "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1; ip address add {internet4} dev lo
                 ip address add {internet6} dev lo; ip address add {ipv6}/64 dev br0 nodad"
            ),
        );
        let member = |(node, number): (&Node, u16)| {
            let endpoint = Endpoint::new(&node.name, format!("/run/netns/{}", node.netns));
            let own = management_address(number);
            let routes = format!("ip route add default via {ipv4}; ip route add default via {ipv6}");
            shell(&endpoint, &format!("ip address add {own}/64 dev eth0 nodad; {routes}"));
            Machine::new(endpoint, [node.address.into(), own])
        };
        Site { members: bed.nodes.iter().zip(1..).map(member).collect(), router: Machine::new(endpoint, [ipv4, ipv6]) }
    }
}

/// Creates `t` with its restriction, and `s` without it.
fn create_projects(bed: &Testbed, networks: &str) {
    let shared =
        format!("-c features.profiles=false -c features.images=false -c restricted.networks.access={networks}");
    run(bed, &format!("project create t -c restricted=true {shared}"));
    run(bed, &format!("project create s {shared}"));
}

/// The guests on one network.
struct Guests {
    network: &'static str,
    gateways: [IpAddr; 2],
    /// What a TCP client sees of a denial.
    denial: Expected,
    /// On the first member, like `neighbour` and `provider`.
    tenant: Machine,
    /// In the same project. It and `distant` are on the second member if the network spans the members.
    sibling: Machine,
    /// In `s`, like `distant`.
    neighbour: Machine,
    distant: Machine,
    provider: Machine,
}

impl Guests {
    /// `second` is the index of the second member.
    fn launch(bed: &Testbed, network: &'static str, second: usize, denial: Expected) -> Self {
        let all = [("t", "tenant", 0), ("t", "sibling", second), ("s", "neighbour", 0), ("s", "distant", second)];
        let all = [all.as_slice(), &[("default", "provider", 0)]].concat();
        for (project, role, member) in &all {
            let place = format!("--project {project} --network {network} --target {}", bed.nodes[*member].name);
            run(bed, &format!("launch busybox {role}-{network} {place}"));
        }
        let guest = |project: &str, role: &str| Machine::of_guest(bed, project, &format!("{role}-{network}"));
        let gateways = ["ipv4", "ipv6"].map(|family| {
            let subnet = run(bed, &format!("network get {network} {family}.address"));
            subnet.split('/').next().unwrap().parse::<IpAddr>().unwrap()
        });
        Guests {
            network,
            gateways,
            denial,
            tenant: guest("t", "tenant"),
            sibling: guest("t", "sibling"),
            neighbour: guest("s", "neighbour"),
            distant: guest("s", "distant"),
            provider: guest("default", "provider"),
        }
    }

    /// Returns the whole matrix.
    fn cases<'a>(&'a self, site: &'a Site) -> Vec<Case<'a>> {
        let mut cases = Vec::new();
        let mut add = |what: &'a str, from: &'a Machine, kind: Kind, to: [IpAddr; 2], expected: Expected| {
            let case =
                |address| Case { what, from: &from.endpoint, kind, to: SocketAddr::new(address, PORT), expected };
            cases.extend(to.map(case));
        };
        for from in [&self.tenant, &self.neighbour] {
            add("the internet", from, Kind::Tcp, INTERNET, Expected::Passes);
            add("the gateway", from, Kind::Ping, self.gateways, Expected::Passes);
        }
        for kind in [Kind::Tcp, Kind::Udp] {
            add("its own project", &self.tenant, kind, self.sibling.addresses, Expected::Passes);
            add("its own project", &self.distant, kind, self.neighbour.addresses, Expected::Passes);
            add("from the provider", &self.provider, kind, self.tenant.addresses, Expected::Passes);
        }
        for (what, from, to) in [
            ("its own member", &self.tenant, &site.members[0]),
            ("another member", &self.tenant, &site.members[1]),
            ("the management network", &self.tenant, &site.router),
            ("the management network", &self.neighbour, &site.router),
            ("another tenant", &self.tenant, &self.neighbour),
            ("another tenant", &self.tenant, &self.distant),
            ("another tenant", &self.distant, &self.tenant),
            ("the provider", &self.tenant, &self.provider),
        ] {
            add(what, from, Kind::Tcp, to.addresses, self.denial);
            add(what, from, Kind::Udp, to.addresses, Expected::Silent);
            add("control", &self.provider, Kind::Tcp, to.addresses, Expected::Passes);
        }
        for to in [&self.distant, &site.members[1]] {
            add("control", &self.provider, Kind::Udp, to.addresses, Expected::Passes);
        }
        cases
    }

    /// `restricted.networks.reachable` opens what it names, in one direction.
    fn can_be_opened(&self, bed: &Testbed, site: &Site) {
        let router = site.router.addresses[0];
        run(bed, &format!("project set t restricted.networks.reachable={router}/32,s"));
        expect_all(&[
            tcp("an opened subnet", &self.tenant, router, Expected::Passes),
            tcp("an opened project", &self.tenant, self.distant.addresses[1], Expected::Passes),
            tcp("the rest", &self.tenant, site.members[1].addresses[0], self.denial),
            tcp("the way back", &self.distant, self.tenant.addresses[1], self.denial),
            tcp("another project", &self.neighbour, router, self.denial),
        ]);
        run(bed, "project unset t restricted.networks.reachable");
        expect_all(&[tcp("closed again", &self.tenant, router, self.denial)]);
    }

    /// A guest of `s`, which was restricted while it ran, cannot use a free address of its subnet.
    fn cannot_forge(&self) {
        let IpAddr::V4(gateway) = self.gateways[0] else { panic!("IPv4 comes first") };
        let guests = [&self.tenant, &self.sibling, &self.neighbour, &self.distant, &self.provider];
        let candidates = (240..250).map(|offset| IpAddr::V4(Ipv4Addr::from_bits(gateway.to_bits() + offset)));
        let free = candidates.into_iter().find(|ip| guests.iter().all(|guest| guest.addresses[0] != *ip)).unwrap();
        let pings_from = |source: IpAddr| {
            let ping = format!("busybox ping -c 1 -W 1 -I {source} {}", self.distant.addresses[0]);
            self.neighbour.endpoint.run(&["sh", "-c", &ping]).is_ok()
        };
        shell(&self.neighbour.endpoint, &format!("ip address add {free}/32 dev eth0"));
        assert!(!pings_from(free), "{}: a forged address passes", self.network);
        shell(&self.neighbour.endpoint, &format!("ip address del {free}/32 dev eth0; ip neighbour flush all"));
        soon("its own address passes", || pings_from(self.neighbour.addresses[0]));
    }
}

fn tcp<'a>(what: &'a str, from: &'a Machine, to: IpAddr, expected: Expected) -> Case<'a> {
    Case { what, from: &from.endpoint, kind: Kind::Tcp, to: SocketAddr::new(to, PORT), expected }
}
