//! Generates the OVN rules that keep the interfaces of restricted projects ("confined" interfaces) from reaching
//! members, management networks and other projects. A protected subnet is any subnet that does not count as the
//! internet. In this file, a "tenant" is one restricted project with its ports on the network.
//!
//! ```text
//!  priority   from confined interfaces, after load balancing
//!       100   drop: to a protected subnet
//!       200   allow: to their project and the subnets that it is allowed to reach; to the ports that members
//!             publish; DHCP, DNS, neighbour discovery
//! ```
//! The rules are rows of OVN's ACL table. The switch evaluates them in a different pipeline stage from the users'
//! access control lists, so a packet must pass both. Replies pass, because the `allow-related` rows make the switch
//! track connections.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_model::network::subnet::health_check_address;
use ipnet::IpNet;

use super::facts::Network;
use crate::nb::{Rows, Table};

const DROP_PRIORITY: i64 = 100;
const ALLOW_PRIORITY: i64 = 200;

/// Adds the confinement rules of one network to `rows`, the desired rows of OVN's northbound database.
pub(super) fn add(rows: &mut Rows, net: &Network) {
    let confinement = &net.confinement;
    if confinement.tenants.is_empty() {
        return;
    }
    let all_ports = confinement.tenants.iter().flat_map(|tenant| &tenant.ports);
    let confined_group = Group::add(rows, net, "confined".to_owned(), all_ports);
    let protected_match = confined_group.add_destination_sets(rows, "protected", &confinement.protected_subnets);
    confined_group.add_rule(rows, "protected", Verdict::Drop, &protected_match);
    // The protected addresses on which routers have forwards or load balancers.
    let routers_match = confined_group.add_destination_sets(rows, "routers", &confinement.router_listeners);
    confined_group.add_rule(rows, "routers", Verdict::Allow, &routers_match);
    for (name, condition) in always_allowed(net) {
        confined_group.add_rule(rows, &name, Verdict::Allow, &condition);
    }
    for tenant in &confinement.tenants {
        // Project names may contain characters that OVN's match language does not allow in names.
        let hex_name: String = tenant.project.as_str().bytes().map(|byte| format!("{byte:02x}")).collect();
        let group = Group::add(rows, net, format!("tenant{hex_name}"), tenant.ports.iter());
        let reachable_match = group.add_destination_sets(rows, "reachable", &tenant.reachable_subnets);
        group.add_rule(rows, "reachable", Verdict::Allow, &reachable_match);
    }
}

/// Returns the traffic that all confined interfaces may send, by the name of its rule.
fn always_allowed(net: &Network) -> BTreeMap<String, String> {
    let mut exceptions = BTreeMap::new();
    for (name, condition) in [
        // The ICMPv6 types 131, 132 and 143 are the messages of multicast listeners (MLD).
        ("neighbours", "nd || nd_rs || (icmp6 && icmp6.type == {131, 132, 143} && ip6.dst == ff02::/16)"),
        ("dhcp4", "udp.dst == 67 && ip4.dst == 255.255.255.255"),
        ("dhcp6", "udp.dst == 547 && ip6.dst == ff02::1:2"),
        // Packets to a network forward or load balancer: the switch has already translated their destination address to
        // that of the backend.
        ("balanced", "ct.dnat"),
    ] {
        exceptions.insert(name.to_owned(), condition.to_owned());
    }
    // Guests may ping their gateway (ICMP type 8, ICMPv6 type 128), and use its DNS and DHCP services. They may also
    // answer the health checks of load balancers.
    if let Some(gateway) = net.gateway4 {
        let condition = format!("ip4.dst == {} && (icmp4.type == 8 || udp.dst == {{53, 67}})", gateway.addr());
        exceptions.insert("gateway4".to_owned(), condition);
        exceptions.insert("health-checks".to_owned(), format!("ip4.dst == {}", health_check_address(gateway)));
    }
    if let Some(gateway) = net.gateway6 {
        let condition = format!("ip6.dst == {} && (icmp6.type == 128 || udp.dst == 53)", gateway.addr());
        exceptions.insert("gateway6".to_owned(), condition);
    }
    for resolver in &net.resolvers {
        let condition = format!("{}.dst == {resolver} && (udp.dst == 53 || tcp.dst == 53)", ip_family_name(*resolver));
        exceptions.insert(format!("names-{resolver}"), condition);
    }
    // The ports that members publish on protected addresses.
    for service in &net.confinement.services {
        let address = service.address;
        let transport = service.transport.as_str();
        let ports = format!("{} <= {transport}.dst <= {}", service.first_port, service.last_port);
        let condition = format!("{}.dst == {address} && {transport} && {ports}", ip_family_name(address));
        exceptions.insert(format!("service-{address}-{transport}-{}", service.first_port), condition);
    }
    exceptions
}

fn ip_family_name(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip4" } else { "ip6" }
}

#[derive(Clone, Copy)]
enum Verdict {
    Allow,
    Drop,
}

/// A port group, which holds the rules for the packets that its interfaces send.
struct Group {
    /// The key of the group's row in `Rows`.
    key: String,
    /// The group's name in OVN, by which match expressions refer to it.
    name: String,
}

impl Group {
    fn add<'a>(rows: &mut Rows, net: &Network, label: String, ports: impl Iterator<Item = &'a String>) -> Self {
        let group = Group { key: net.row_key(&label), name: format!("basalt_net{}_{label}", net.number) };
        let row = rows.add(Table::PortGroup, group.key.as_str());
        row.set_text("name", group.name.as_str());
        for port in ports {
            row.add_reference("ports", net.row_key(&format!("port/{port}")));
        }
        group
    }

    /// Adds the address sets for these subnets, and returns the match for packets to them.
    fn add_destination_sets(&self, rows: &mut Rows, label: &str, subnets: &[IpNet]) -> String {
        let mut matches = Vec::new();
        for family_name in ["ip4", "ip6"] {
            let family_subnets = subnets.iter().filter(|subnet| ip_family_name(subnet.addr()) == family_name);
            let addresses: Vec<String> = family_subnets.map(ToString::to_string).collect();
            if addresses.is_empty() {
                continue;
            }
            let name = format!("{}_{label}_{family_name}", self.name);
            matches.push(format!("{family_name}.dst == ${name}"));
            let row = rows.add(Table::AddressSet, format!("{}/{label}-{family_name}", self.key));
            row.set_text("name", name).set_texts("addresses", addresses);
        }
        matches.join(" || ")
    }

    /// Adds a rule, unless its condition is empty.
    fn add_rule(&self, rows: &mut Rows, label: &str, verdict: Verdict, condition: &str) {
        if condition.is_empty() {
            return;
        }
        let (priority, action) = match verdict {
            Verdict::Allow => (ALLOW_PRIORITY, "allow-related"),
            Verdict::Drop => (DROP_PRIORITY, "drop"),
        };
        let key = format!("{}/rule/{label}", self.key);
        let row = rows.add(Table::Acl, key.as_str());
        row.set_integer("priority", priority).set_text("direction", "from-lport").set_text("action", action);
        row.set_text("match", format!("inport == @{} && ({condition})", self.name));
        row.put_map_entry("options", "apply-after-lb", "true");
        rows.add(Table::PortGroup, self.key.as_str()).add_reference("acls", key);
    }
}
