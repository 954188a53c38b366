//! The elements of the sets in `rules.nft`: pure functions of the policy.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_model::Mac;
use basalt_model::network::{eui64, span};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::IfName;
use crate::confinement::{Group, GroupId, Policy, Sources};

pub(super) const TABLE: &str = "basalt__tenants";
/// The map from interfaces to the marks of their groups.
const GROUPS: &str = "groups";
/// The mark of group 0, which reaches only the internet.
const FIRST_MARK: u32 = 0xd000_0000;
/// OVN's databases, and the ports on which their servers replicate them.
const OVN_DATABASE_PORTS: [u16; 4] = [6641, 6642, 6643, 6644];
const GENEVE_PORT: u16 = 6081;
/// Members have addresses here on the relay between them.
const LINK_LOCAL4: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16));
const LINK_LOCAL6: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Family {
    Bridge,
    Inet,
}

impl Family {
    pub(super) const ALL: [Family; 2] = [Family::Bridge, Family::Inet];

    pub(super) fn as_str(self) -> &'static str {
        match self {
            Family::Bridge => "bridge",
            Family::Inet => "inet",
        }
    }
}

/// One element of a set or map, in the syntax of nft.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Element {
    pub(super) family: Family,
    pub(super) set: Cow<'static, str>,
    pub(super) text: String,
}

impl Element {
    pub(super) fn bridge(set: impl Into<Cow<'static, str>>, text: String) -> Self {
        Element { family: Family::Bridge, set: set.into(), text }
    }

    fn inet(set: impl Into<Cow<'static, str>>, text: String) -> Self {
        Element { family: Family::Inet, set: set.into(), text }
    }
}

/// The elements whose key is an interface, by interface.
pub(super) type Ports = BTreeMap<IfName, Vec<Element>>;

/// The name of the set for the family of an address.
fn set_for(set: &str, address: IpAddr) -> String {
    format!("{set}{}", if address.is_ipv4() { 4 } else { 6 })
}

fn mark(number: u32) -> String {
    format!("{:#x}", FIRST_MARK + number)
}

/// Returns the elements of the interfaces of a group.
pub(super) fn of_ports(group: &Group, number: u32, is_enclosed: bool) -> Ports {
    let mut ports = Ports::new();
    for port in &group.ports {
        let name = format!("\"{}\"", port.name);
        let mut elements = vec![Element::bridge(GROUPS, format!("{name} : {}", mark(number)))];
        if is_enclosed {
            elements.push(Element::bridge("enclosed", name.clone()));
        }
        if let Some(sources) = &port.sources {
            elements.extend(of_sources(&name, sources));
            elements.push(Element::bridge("filtered", name));
        }
        ports.insert(port.name.clone(), elements);
    }
    ports
}

fn of_sources(port: &str, sources: &Sources) -> Vec<Element> {
    let Some(mac) = sources.mac else { return Vec::new() };
    let element = |set: &str, value: &dyn Display| Element::bridge(set.to_owned(), format!("{port} . {value}"));
    let raw = |address: Ipv6Addr| format!("0x{:032x}", u128::from(address));
    let raw_mac = format!("0x{}", mac.to_string().replace(':', ""));
    let mut elements = vec![element("macs", &mac), element("dhcp_clients", &raw_mac)];
    let link_local = eui64(LINK_LOCAL6, Mac(mac.0)).map(IpAddr::V6);
    for address in sources.addresses.iter().copied().chain(link_local) {
        elements.push(element(&set_for("sources", address), &address));
        if let IpAddr::V6(address) = address {
            elements.push(element("targets", &raw(address)));
        }
    }
    for route in IpNet::aggregate(&sources.routes) {
        elements.push(element(&set_for("routes", route.addr()), &route));
        if let IpNet::V6(route) = route {
            elements.push(element("target_routes", &format!("{}-{}", raw(route.network()), raw(route.broadcast()))));
        }
    }
    elements
}

/// Returns the elements of an interface that the policy no longer has. It keeps its addresses, but leaves its group, whose
/// number may go to another project.
pub(super) fn of_former_port(name: &IfName, elements: &[Element]) -> Vec<Element> {
    let others = elements.iter().filter(|element| element.set != GROUPS).cloned();
    others.chain([Element::bridge(GROUPS, format!("\"{name}\" : {}", mark(0)))]).collect()
}

/// Returns the elements that say what a group may reach. `resolver` is the port of its name server.
pub(super) fn of_group(id: &GroupId, group: &Group, number: u32, resolver: Option<u16>) -> Vec<Element> {
    let mark = mark(number);
    let mut elements = Vec::new();
    for peer in &group.peers {
        elements.push(Element::bridge("peers", format!("{mark} . {peer}")));
    }
    for address in &group.addresses {
        elements.push(Element::inet(set_for("guests", *address), format!("{mark} . {address}")));
    }
    for subnet in IpNet::aggregate(&group.subnets) {
        elements.push(Element::inet(set_for("opened", subnet.addr()), format!("{mark} . {subnet}")));
    }
    if let Some(port) = resolver {
        for client in &group.clients {
            elements.push(Element::inet("resolvers", format!("\"{}\" . {client} : {port}", id.bridge)));
        }
    }
    elements
}

/// Returns the elements that apply to all groups. `hosts` are the subnets in which members are.
pub(super) fn of_cluster(policy: &Policy, hosts: &[IpNet]) -> Vec<Element> {
    let mut elements = Vec::new();
    for (name, bridge) in &policy.bridges {
        let name = format!("\"{name}\"");
        elements.push(Element::inet("same_bridge", format!("{name} . {name}")));
        for server in &bridge.name_servers {
            elements.push(Element::inet(set_for("name_servers", *server), format!("{name} . {server}")));
        }
        if !bridge.has_other_machines {
            elements.push(Element::inet("enclosed_bridges", name.clone()));
        }
        elements.push(Element::inet("bridges", name));
    }
    let configured = policy.cluster_endpoints.iter().filter_map(|endpoint| endpoint.rsplit_once(':')?.1.parse().ok());
    for port in configured.chain(OVN_DATABASE_PORTS) {
        elements.push(Element::inet("cluster_ports", format!("tcp . {port}")));
    }
    for port in [span::PORT, GENEVE_PORT] {
        elements.push(Element::inet("cluster_ports", format!("udp . {port}")));
    }
    let protected = [hosts, policy.protected.as_slice()].concat();
    for (set, subnets) in [("hosts", [hosts, &[LINK_LOCAL4]].concat()), ("protected", protected)] {
        for subnet in IpNet::aggregate(&subnets) {
            elements.push(Element::inet(set_for(set, subnet.addr()), subnet.to_string()));
        }
    }
    for service in &policy.services {
        let set = set_for(&format!("{}_services", service.transport.as_str()), service.address);
        let text = format!("{} . {}-{}", service.address, service.first_port, service.last_port);
        elements.push(Element::inet(set, text));
    }
    elements.extend(policy.web_port.map(|port| Element::inet("web_ports", port.to_string())));
    elements
}

/// Returns the commands that turn the elements `before` into those `after`.
pub(super) fn changes(before: &BTreeSet<Element>, after: &BTreeSet<Element>) -> String {
    commands("delete", before.difference(after)) + &commands("add", after.difference(before))
}

fn commands<'a>(verb: &str, elements: impl Iterator<Item = &'a Element>) -> String {
    let elements: Vec<&Element> = elements.collect();
    let mut script = String::new();
    for of_set in elements.chunk_by(|one, next| one.family == next.family && one.set == next.set) {
        let Element { family, set, .. } = of_set[0];
        let texts: Vec<&str> = of_set.iter().map(|element| element.text.as_str()).collect();
        script += &format!("{verb} element {} {TABLE} {set} {{ {} }}\n", family.as_str(), texts.join(", "));
    }
    script
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HwAddr;
    use crate::confinement::Port;

    /// The elements of projects with one guest each.
    fn projects(count: u8) -> BTreeSet<Element> {
        let mut elements = BTreeSet::new();
        for number in 1..=count {
            let mac = HwAddr([0, 0x16, 0x3e, 0, 0, number]);
            let address = IpAddr::from([10, 0, 0, number]);
            let sources = Sources { mac: Some(mac), addresses: vec![address], routes: Vec::new() };
            let group = Group {
                ports: vec![Port { name: IfName::new(format!("bst{number}")).unwrap(), sources: Some(sources) }],
                peers: [mac].into(),
                addresses: [address].into(),
                ..Group::default()
            };
            let id = GroupId { bridge: IfName::new("br0").unwrap(), project: number.to_string() };
            elements.extend(of_ports(&group, number.into(), true).into_values().flatten());
            elements.extend(of_group(&id, &group, number.into(), None));
        }
        elements
    }

    #[test]
    fn a_new_guest_adds_as_many_elements_among_many_as_among_few() {
        let among_few = changes(&projects(1), &projects(2));
        let among_many = changes(&projects(200), &projects(201));
        assert!(among_few.contains("add element bridge basalt__tenants sources4 { \"bst2\" . 10.0.0.2 }\n"));
        assert_eq!(among_few.lines().count(), among_many.lines().count());
        assert!(!among_many.contains(',') && !among_many.contains("delete"), "{among_many}");
    }
}
