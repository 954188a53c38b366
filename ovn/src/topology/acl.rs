//! Generates the northbound rows for the access control lists ("lists") of a network's interfaces.
//!
//! ```text
//!  priority                                          to interfaces (to-lport)   from interfaces (from-lport)
//!       0  no rule: allowed
//!     100  default of an interface with lists        outport == "port"          inport == "port"
//!     200  always allowed: ARP, ND, DHCP, DNS, pinging the gateway
//!     300  allow, allow-stateless                    outport == @basalt_acl4_net7 && ...
//!     400  reject                                                               inport == @basalt_acl4_net7 && ...
//!     500  drop
//! ```
//! A packet is checked twice, when it enters the switch and when it leaves it: what the sender's lists allow may still
//! be denied by the receiver's. (If all rows had the same OVN direction, the row with the higher priority would decide
//! for both interfaces.) Connections are tracked separately for each of the two interfaces, so that one can have
//! stateless rules and the other stateful rules.
//!
//! For each list and network there is a port group of the interfaces that use the list, and this group holds the list's
//! rules. Because each network has its own copy of the rules, `@internal`, `@external` and network peers in a rule are
//! resolved for that network, and a change of a network is one transaction. A rule whose source or destination is
//! another list uses the address sets that OVN derives from that list's port groups (`$basalt_acl4_net7_ip4`).
//!
//! Two ports that reject each other's rejections would loop forever, so ICMP errors and TCP resets on their first hop
//! are always allowed.
//!
//! During a live migration, both members get the packets for the interface, and the migration target does not know yet
//! which packets are replies. Rejecting them would reset the guest's connections, so packets to such an interface are
//! dropped instead of rejected.

// Translates the conditions of rules to OVN's match language.
mod terms;

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::AclKey;
use basalt_model::acl::{Action, Direction};

use super::facts::{AccessList, LogicalTopology, Network, Port, PortAcls};
use super::sets;
use crate::nb::{Rows, Table};

/// Adds the rows of the network `net`. `facts` describes all logical networks, lists and address sets.
pub(super) fn add(rows: &mut Rows, facts: &LogicalTopology, net: &Network) {
    let used_lists: BTreeSet<&AclKey> =
        net.ports.iter().filter_map(|p| p.acls.as_ref()).flat_map(|acls| &acls.lists).collect();
    if used_lists.is_empty() && !net.ports.iter().any(|port| port.acls.is_some()) {
        return;
    }
    add_baseline_rules(rows, net);
    let lists: Vec<&AccessList> = used_lists.into_iter().filter_map(|name| facts.access_lists.get(name)).collect();
    // The address sets that the rules refer to.
    sets::add(rows, facts, net, lists.iter().copied());
    for list in lists {
        add_port_group(rows, facts, net, list);
    }
    for port in &net.ports {
        let Some(acls) = &port.acls else { continue };
        add_default_rules(rows, net, port, acls);
    }
}

/// The name of the port group for a list in a network.
fn group_name(list_number: u32, network_number: u32) -> String {
    format!("basalt_acl{list_number}_net{network_number}")
}

/// The name of the port that connects the network's internal logical switch (`ls-int`) to its router.
fn router_port(net: &Network) -> String {
    format!("{}-ls-int-lsp-router", net.row_name_prefix())
}

fn add_port_group(rows: &mut Rows, facts: &LogicalTopology, net: &Network, list: &AccessList) {
    let key = net.row_key(&format!("acl/{}", list.number));
    let name = group_name(list.number, net.number);
    rows.add(Table::PortGroup, key.as_str()).set_text("name", name.as_str());
    let member_ports = net.ports.iter().filter(|p| p.acls.as_ref().is_some_and(|acls| acls.lists.contains(&list.name)));
    let mut has_migrating_port = false;
    for port in member_ports {
        rows.add(Table::PortGroup, key.as_str()).add_reference("ports", net.row_key(&format!("port/{}", port.key)));
        has_migrating_port |= is_migrating(port);
    }
    for rule in &list.rules {
        let Some(condition) = terms::match_expression(facts, net, rule.direction, &rule.match_terms) else { continue };
        let interface_field = port_field(rule.direction);
        let direction_label = direction_name(rule.direction);
        let key_suffix = format!("acl/{}/{direction_label}/{}", list.number, rule.index);
        let full_condition = if condition.is_empty() {
            format!("{interface_field} == @{name}")
        } else {
            format!("{interface_field} == @{name} && {condition}")
        };
        let log_name = rule.logged.then(|| format!("basalt_acl{}-{direction_label}-{}", list.number, rule.index));
        let action = action_during_migration(has_migrating_port, rule.direction, rule.action);
        let row = AclRow {
            direction: rule.direction,
            priority: priority(rule.action),
            condition: full_condition,
            action,
            log_name,
        };
        row.add(rows, Table::PortGroup, &key, net.row_key(&key_suffix));
    }
}

/// Whether the interface's instance is migrating, so that several members get its packets.
fn is_migrating(port: &Port) -> bool {
    port.chassis.len() > 1
}

/// Returns the action to use for a rule. An ingress rejection becomes a drop while any interface that the rule applies
/// to is migrating.
fn action_during_migration(has_migrating_port: bool, direction: Direction, action: Action) -> Action {
    let would_reset_connections = has_migrating_port && direction == Direction::Ingress && action == Action::Reject;
    if would_reset_connections { Action::Drop } else { action }
}

/// The OVN match field that holds the port of the interface whose traffic is filtered.
fn port_field(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "outport",
        Direction::Egress => "inport",
    }
}

fn direction_name(direction: Direction) -> &'static str {
    match direction {
        Direction::Ingress => "ingress",
        Direction::Egress => "egress",
    }
}

fn priority(action: Action) -> i64 {
    match action {
        Action::Allow | Action::AllowStateless => 300,
        Action::Reject => 400,
        Action::Drop => 500,
    }
}

/// A row of the table `ACL`.
struct AclRow {
    direction: Direction,
    priority: i64,
    condition: String,
    action: Action,
    /// The name in the log; `None` to log nothing.
    log_name: Option<String>,
}

impl AclRow {
    /// Adds the row under `key`, and attaches it to the row `parent_key` of `parent_table`.
    fn add(self, rows: &mut Rows, parent_table: Table, parent_key: &str, key: String) {
        let action = match self.action {
            Action::Allow => "allow-related",
            Action::AllowStateless => "allow-stateless",
            Action::Drop => "drop",
            Action::Reject => "reject",
        };
        let row = rows.add(Table::Acl, key.as_str());
        row.set_integer("priority", self.priority).set_text("match", self.condition).set_text("action", action);
        let direction = match self.direction {
            Direction::Ingress => "to-lport",
            Direction::Egress => "from-lport",
        };
        row.set_text("direction", direction);
        row.set_boolean("log", self.log_name.is_some());
        if let Some(name) = self.log_name {
            row.set_texts("name", [name]).set_texts("severity", ["info"]);
        }
        rows.add(parent_table, parent_key).add_reference("acls", key);
    }
}

fn add_default_rules(rows: &mut Rows, net: &Network, port: &Port, acls: &PortAcls) {
    // The port group of the whole network.
    let group_key = net.row_key("group");
    for (direction, (action, is_logged)) in
        [(Direction::Ingress, acls.default_ingress), (Direction::Egress, acls.default_egress)]
    {
        let direction_label = direction_name(direction);
        // The log name omits the port, because OVN limits it to 63 characters and the log entry identifies the port.
        let log_name = is_logged.then(|| format!("basalt_net{}-default-{direction_label}", net.number));
        let condition = format!("{} == \"{}\"", port_field(direction), port.name);
        let action = action_during_migration(is_migrating(port), direction, action);
        let row = AclRow { direction, priority: 100, condition, action, log_name };
        row.add(
            rows,
            Table::PortGroup,
            &group_key,
            net.row_key(&format!("acl-default/{}/{direction_label}", port.key)),
        );
    }
}

/// Adds the rules for the traffic that is allowed regardless of the lists.
fn add_baseline_rules(rows: &mut Rows, net: &Network) {
    use Direction::{Egress, Ingress};
    let router = router_port(net);
    let mut rules = Vec::new();
    // These are allowed in both directions: neighbour discovery, multicast membership reports, ICMP errors on their
    // first hop (TTL 255), and TCP resets (flags RST and ACK).
    for (label, condition) in [
        ("neighbours", "arp || nd"),
        ("mld", "icmp6 && icmp6.type == 143 && ip.ttl == 1 && ip6.dst == ff02::16"),
        ("igmp", "igmp && ip.ttl == 1 && ip4.mcast"),
        ("errors4", "icmp4 && icmp4.type == {3, 11, 12} && ip.ttl == 255"),
        ("errors6", "icmp6 && icmp6.type == {1, 2, 3, 4} && ip.ttl == 255"),
        ("resets", "tcp && tcp.flags == 0x014"),
    ] {
        rules.extend([Ingress, Egress].map(|direction| (direction, label.to_owned(), condition.to_owned())));
    }
    rules.push((Ingress, "advertisements".to_owned(), format!("inport == \"{router}\" && nd_ra")));
    let gateways = net.gateway4.map(|n| n.addr().into()).into_iter().chain(net.gateway6.map(|n| n.addr().into()));
    let gateways: BTreeSet<IpAddr> = gateways.collect();
    let mut egress_rules = vec![
        ("solicitations".to_owned(), "nd_rs".to_owned()),
        ("dhcp4".to_owned(), "ip4 && udp.src == 68 && udp.dst == 67".to_owned()),
        ("dhcp6".to_owned(), "ip6 && udp.src == 546 && udp.dst == 547".to_owned()),
    ];
    for gateway in &gateways {
        egress_rules.push(match gateway {
            IpAddr::V4(ip) => ("ping4".to_owned(), format!("icmp4.type == 8 && ip4.dst == {ip}")),
            IpAddr::V6(ip) => ("ping6".to_owned(), format!("icmp6.type == 128 && ip6.dst == {ip}")),
        });
    }
    for ip in net.resolvers.iter().copied().chain(gateways).collect::<BTreeSet<IpAddr>>() {
        let family = if ip.is_ipv4() { "ip4" } else { "ip6" };
        egress_rules.push((format!("names-{ip}"), format!("{family}.dst == {ip} && (udp.dst == 53 || tcp.dst == 53)")));
    }
    rules.extend(egress_rules.into_iter().map(|(label, condition)| (Egress, label, condition)));
    for (direction, rule_label, condition) in rules {
        let row = AclRow { direction, priority: 200, condition, action: Action::Allow, log_name: None };
        let key = net.row_key(&format!("acl-baseline/{rule_label}/{}", direction_name(direction)));
        row.add(rows, Table::LogicalSwitch, &net.row_key("ls-int"), key);
    }
}
