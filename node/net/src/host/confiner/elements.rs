//! Computes the elements of the nftables sets in `rules.nft`, which confine the guests of restricted projects: pure
//! functions of the policy. A group is the guests of one project on one bridge; its number is encoded in a packet mark.

use std::collections::BTreeSet;
use std::fmt::{self, Display};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_model::Mac;
use basalt_model::network::balance::Transport;
use basalt_model::network::{eui64, span};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::confinement::{Group, GroupId, Policy, Port, Sources};
use crate::{HwAddr, IfName};

pub(super) const TABLE: &str = "basalt__tenants";
/// The packet mark of group 0, whose guests may reach only the internet. Group N has this mark plus N.
const FIRST_MARK: u32 = 0xd000_0000;
/// OVN's databases, and the ports on which their servers replicate them.
const OVN_DATABASE_PORTS: [u16; 4] = [6641, 6642, 6643, 6644];
const GENEVE_PORT: u16 = 6081;
/// The IPv4 link-local subnet. Members have addresses in it on the tunnel that carries the traffic of network forwards
/// between them.
const LINK_LOCAL4: IpNet = IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(169, 254, 0, 0), 16));
const LINK_LOCAL6: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 64);

/// The nftables address family of a table.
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

/// One part of the key of an element, or its value. It is displayed in the syntax of nft.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Field {
    Interface(IfName),
    Mac(HwAddr),
    Address(IpAddr),
    Mark(u32),
    Port(u16),
    /// Bytes of a packet for which nft has no name.
    Raw(Vec<u8>),
    /// A range or a keyword. Only the program `nft` can convert it to the kernel's binary form.
    Text(String),
}

impl Field {
    fn text(value: impl Display) -> Self {
        Field::Text(value.to_string())
    }

    fn raw_address(address: Ipv6Addr) -> Self {
        Field::Raw(address.octets().to_vec())
    }
}

impl Display for Field {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Field::Interface(name) => write!(f, "\"{name}\""),
            Field::Mac(mac) => write!(f, "{mac}"),
            Field::Address(address) => write!(f, "{address}"),
            Field::Mark(mark) => write!(f, "{mark:#x}"),
            Field::Port(port) => write!(f, "{port}"),
            Field::Raw(bytes) => {
                f.write_str("0x")?;
                bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
            Field::Text(text) => f.write_str(text),
        }
    }
}

/// One element of a set or map. It is displayed in the syntax of nft.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Element {
    pub(super) family: Family,
    pub(super) set: &'static str,
    pub(super) key: Vec<Field>,
    /// The value to which a map maps the key; `None` for an element of a set.
    pub(super) value: Option<Field>,
}

impl Element {
    fn bridge(set: &'static str, key: Vec<Field>) -> Self {
        Element { family: Family::Bridge, set, key, value: None }
    }

    fn inet(set: &'static str, key: Vec<Field>) -> Self {
        Element { family: Family::Inet, set, key, value: None }
    }

    fn with_value(self, value: Field) -> Self {
        Element { value: Some(value), ..self }
    }
}

impl Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for field in &self.key {
            write!(f, "{separator}{field}")?;
            separator = " . ";
        }
        match &self.value {
            Some(value) => write!(f, " : {value}"),
            None => Ok(()),
        }
    }
}

/// Chooses the set for the family of an address.
fn set_for(address: IpAddr, ipv4: &'static str, ipv6: &'static str) -> &'static str {
    if address.is_ipv4() { ipv4 } else { ipv6 }
}

fn group_mark(group_number: u32) -> Field {
    Field::Mark(FIRST_MARK + group_number)
}

/// Returns the elements of a guest's interface (a bridge port) in the group with this number. `is_enclosed` means that
/// only the cluster's own guests are on the bridge, and no other machines such as those of a LAN.
pub(super) fn port_elements(port: &Port, group_number: u32, is_enclosed: bool) -> Vec<Element> {
    let interface_element = |set| Element::bridge(set, vec![Field::Interface(port.name.clone())]);
    let mut elements =
        vec![interface_element("confined"), interface_element("groups").with_value(group_mark(group_number))];
    if is_enclosed {
        elements.push(interface_element("enclosed"));
    }
    if let Some(sources) = &port.allowed_sources {
        elements.push(interface_element("filtered"));
        elements.extend(source_elements(&port.name, sources, group_number));
    }
    elements
}

/// Returns the elements that restrict a bridge port to the source addresses from which its guest may send.
fn source_elements(port: &IfName, sources: &Sources, group_number: u32) -> Vec<Element> {
    let Some(mac) = sources.mac else { return Vec::new() };
    let port_element = |set, field| Element::bridge(set, vec![Field::Interface(port.clone()), field]);
    let mut elements =
        vec![port_element("macs", Field::Mac(mac)), port_element("dhcp_clients", Field::Raw(mac.0.to_vec()))];
    for &address in &sources.addresses {
        let key = vec![Field::Interface(port.clone()), Field::Mac(mac), Field::Address(address)];
        elements
            .push(Element::bridge(set_for(address, "senders4", "senders6"), key).with_value(group_mark(group_number)));
    }
    let link_local = eui64(LINK_LOCAL6, Mac(mac.0)).map(IpAddr::V6);
    for address in sources.addresses.iter().copied().chain(link_local) {
        elements.push(port_element(set_for(address, "sources4", "sources6"), Field::Address(address)));
        if let IpAddr::V6(address) = address {
            // The addresses that the guest may claim as the target of an IPv6 neighbor advertisement.
            elements.push(port_element("targets", Field::raw_address(address)));
        }
    }
    for route in IpNet::aggregate(&sources.routes) {
        elements.push(port_element(set_for(route.addr(), "routes4", "routes6"), Field::text(route)));
        if let IpNet::V6(route) = route {
            let first = Field::raw_address(route.network());
            let last = Field::raw_address(route.broadcast());
            // Like `targets`, for the address ranges that are routed to the guest.
            elements.push(port_element("target_routes", Field::Text(format!("{first}-{last}"))));
        }
    }
    elements
}

/// Returns the elements that define what a group may reach. `resolver_port` is the port of its name server.
pub(super) fn group_elements(
    id: &GroupId,
    group: &Group,
    group_number: u32,
    resolver_port: Option<u16>,
) -> Vec<Element> {
    let key = |field| vec![group_mark(group_number), field];
    let mut elements = Vec::new();
    for &peer in &group.reachable_macs {
        elements.push(Element::bridge("peers", key(Field::Mac(peer))));
    }
    for &address in &group.reachable_addresses {
        elements.push(Element::inet(set_for(address, "guests4", "guests6"), key(Field::Address(address))));
    }
    for subnet in IpNet::aggregate(&group.reachable_subnets) {
        elements.push(Element::inet(set_for(subnet.addr(), "opened4", "opened6"), key(Field::text(subnet))));
    }
    if let Some(port) = resolver_port {
        for &client in &group.dns_clients {
            let key = vec![Field::Interface(id.bridge.clone()), Field::Mac(client)];
            elements.push(Element::inet("resolver_clients", key.clone()));
            elements.push(Element::inet("resolvers", key).with_value(Field::Port(port)));
        }
    }
    elements
}

/// Returns the elements that apply to all groups. `host_subnets` are the subnets that contain members.
pub(super) fn cluster_elements(policy: &Policy, host_subnets: &[IpNet]) -> BTreeSet<Element> {
    let mut elements = BTreeSet::new();
    let mut add_element = |set, key| elements.insert(Element::inet(set, key));
    for (name, bridge) in &policy.bridges {
        let name = Field::Interface(name.clone());
        add_element("same_bridge", vec![name.clone(), name.clone()]);
        for &server in &bridge.name_servers {
            add_element(set_for(server, "name_servers4", "name_servers6"), vec![name.clone(), Field::Address(server)]);
        }
        if !bridge.has_other_machines {
            add_element("enclosed_bridges", vec![name.clone()]);
        }
        add_element("bridges", vec![name]);
    }
    let endpoint_ports =
        policy.cluster_endpoints.iter().filter_map(|endpoint| endpoint.rsplit_once(':')?.1.parse().ok());
    for port in endpoint_ports.chain(OVN_DATABASE_PORTS) {
        add_element("cluster_ports", vec![Field::text("tcp"), Field::Port(port)]);
    }
    for port in [span::VXLAN_PORT, GENEVE_PORT] {
        add_element("cluster_ports", vec![Field::text("udp"), Field::Port(port)]);
    }
    for subnet in IpNet::aggregate(&[host_subnets, &[LINK_LOCAL4]].concat()) {
        add_element(set_for(subnet.addr(), "hosts4", "hosts6"), vec![Field::text(subnet)]);
    }
    for subnet in IpNet::aggregate(&[host_subnets, policy.protected_subnets.as_slice()].concat()) {
        add_element(set_for(subnet.addr(), "protected4", "protected6"), vec![Field::text(subnet)]);
    }
    // Services are the ports that members publish. Confined guests may reach them.
    for service in &policy.services {
        let set = match service.transport {
            Transport::Tcp => set_for(service.address, "tcp_services4", "tcp_services6"),
            Transport::Udp => set_for(service.address, "udp_services4", "udp_services6"),
        };
        let ports = Field::Text(format!("{}-{}", service.first_port, service.last_port));
        add_element(set, vec![Field::Address(service.address), ports]);
    }
    // Confined guests may also reach the TCP port of this member's web listener.
    if let Some(port) = policy.web_port {
        add_element("web_ports", vec![Field::Port(port)]);
    }
    elements
}

/// Returns the commands of nft that `add` or `delete` these elements.
pub(super) fn commands(verb: &str, elements: &BTreeSet<&Element>) -> String {
    let elements: Vec<&Element> = elements.iter().copied().collect();
    let mut script = String::new();
    for set_elements in elements.chunk_by(|a, b| a.family == b.family && a.set == b.set) {
        let Element { family, set, .. } = set_elements[0];
        let texts: Vec<String> = set_elements.iter().map(ToString::to_string).collect();
        script += &format!("{verb} element {} {TABLE} {set} {{ {} }}\n", family.as_str(), texts.join(", "));
    }
    script
}
