//! Derives the expected configuration of an OVN network from the replicated state, for the checks of `basalt doctor`
//! other than the comparison of northbound rows.

use std::collections::BTreeMap;

use basalt_model::command::NetworkCommand;
use basalt_model::decision::address;
use basalt_model::network::{self as model, port};
use basalt_model::{ClusterState, ProjectName};

use super::{Component, Finding};
use crate::topology;

/// The expected configuration of one network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExpectedNetwork {
    /// The prefix of the names of the network's northbound rows.
    pub row_name_prefix: String,
    /// The name of the network's unit, the group of northbound rows that is written in one transaction, such as
    /// `net7`.
    pub unit_name: String,
    /// The MTU of guests, in bytes.
    pub mtu: u32,
    /// The uplink's name in the chassis' bridge mappings; `None` for an isolated network.
    pub uplink: Option<String>,
    /// Chassis that can be the gateway, the preferred one first.
    pub gateways: Vec<String>,
    pub ports: Vec<Port>,
    /// Member names by chassis name.
    pub members: BTreeMap<String, String>,
    /// Problems in the replicated state itself.
    pub state_findings: Vec<Finding>,
}

/// An interface of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    /// The name of the logical switch port.
    pub name: String,
    /// A description for users, such as `eth0 of c1`.
    pub label: String,
    /// The chassis on which the port may be bound. The chassis of the instance's owner is first.
    pub chassis: Vec<String>,
    /// Whether the instance runs; if not, the port is not bound anywhere.
    pub is_running: bool,
}

impl ExpectedNetwork {
    /// Returns the name of the member that has this chassis, or `chassis NAME` if no member has it.
    pub(super) fn member_name(&self, chassis: &str) -> String {
        self.members.get(chassis).cloned().unwrap_or_else(|| format!("chassis {chassis}"))
    }
}

/// Derives the expected configuration from the replicated state.
pub fn expected_network(state: &ClusterState, network: &model::Network) -> ExpectedNetwork {
    let topology_facts = topology::read_logical_topology(state);
    let Some(net) = topology_facts.networks.iter().find(|net| net.number == network.ovn_number) else {
        return ExpectedNetwork::default();
    };
    let chassis: BTreeMap<&str, &[String]> =
        net.ports.iter().map(|port| (port.name.as_str(), port.chassis.as_slice())).collect();
    let mut state_findings = router_findings(state, network);
    let mut ports = Vec::new();
    for port in port::all_logical_ports(state).into_iter().filter(|port| port.network.is_same_network(network)) {
        let label = label(&port);
        if let Some(reason) = address::describe_missing_address(state, port.instance.id, &port.device) {
            state_findings.push(Finding::error(
                Component::State,
                format!("{label} cannot be used: {reason}"),
                "enlarge its subnet or ipv4.dhcp.ranges, or remove instances",
            ));
        }
        let name = port.name();
        let chassis = chassis.get(name.as_str()).map(|names| names.to_vec()).unwrap_or_default();
        ports.push(Port { name, label, chassis, is_running: port.instance.is_running_or_frozen() });
    }
    let members = state.members.values();
    ExpectedNetwork {
        row_name_prefix: net.row_name_prefix(),
        unit_name: format!("net{}", net.number),
        mtu: net.mtu,
        uplink: net
            .uplink
            .as_ref()
            .filter(|attachment| !attachment.addresses.is_empty())
            .map(|attachment| attachment.uplink.clone()),
        gateways: topology::gateways(state, network),
        ports,
        members: members.filter_map(|m| Some((m.announced.ovn_chassis.clone()?, m.name.to_string()))).collect(),
        state_findings,
    }
}

/// Describes a port for users, as `eth0 of c1` or, outside the default project, as `eth0 of PROJECT/c1`.
fn label(port: &port::Port<'_>) -> String {
    let instance = port.instance;
    if instance.project == ProjectName::default_project() {
        format!("{} of {}", port.device, instance.name)
    } else {
        format!("{} of {}/{}", port.device, instance.project, instance.name)
    }
}

/// Reports the addresses that the router lacks on its uplink, except those that the leader is about to allocate.
fn router_findings(state: &ClusterState, network: &model::Network) -> Vec<Finding> {
    let Some(uplink) = network.uplink().and_then(|name| state.networks.get(&name)) else { return Vec::new() };
    let router = &network.router_address;
    let name = &uplink.name;
    let mut is_ipv4_pending = false;
    let mut is_ipv6_pending = false;
    for command in address::allocation_commands(state) {
        if let NetworkCommand::AllocateUplink { network: network_id, ipv4, ipv6 } = command
            && network.has_id(&network_id)
        {
            is_ipv4_pending = ipv4.is_some();
            is_ipv6_pending = ipv6.is_some();
        }
    }
    let needs_ipv4 = network.subnet4().is_some() && uplink.subnet4().is_some();
    let needs_ipv6 = network.subnet6().is_some() && uplink.subnet6().is_some();
    let families = [
        ("IPv4", "ipv4", needs_ipv4 && router.ipv4.is_none() && !is_ipv4_pending),
        ("IPv6", "ipv6", needs_ipv6 && router.ipv6.is_none() && !is_ipv6_pending),
    ];
    families.into_iter().filter(|(.., lacks_address)| *lacks_address)
.map(|(family, key_prefix, _)| {
Finding::error(
Component::State,
format!(
"the router has no {family} address on {name}: no address in {key_prefix}.ovn.ranges of {name} is free"
),
format!("enlarge {key_prefix}.ovn.ranges of {name}, or delete networks behind it"),
)
})
.collect()
}
