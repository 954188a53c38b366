//! Reports the status and the address leases (the assigned IP addresses) of logical (OVN) networks. Both are computed
//! from the replicated state, so no other member is queried.

use std::net::IpAddr;

use basalt_model::keys::logical;
use basalt_model::network::{self, Network, NetworkKind, port};
use basalt_types::network::{Lease, Ovn, State};
use ipnet::IpNet;

use crate::call::Call;
use crate::render;

/// Returns the state of a logical network, including the names of its router and switch in OVN's northbound database,
/// and the router's addresses on its uplink.
pub fn state(call: &Call, network: &Network) -> State {
    let prefix = network::northbound_prefix(network.ovn_number);
    let subnets = [network.subnet4().map(IpNet::V4), network.subnet6().map(IpNet::V6)];
    let format_address = |ip: Option<IpAddr>| ip.map(|ip| ip.to_string()).unwrap_or_default();
    State {
        addresses: subnets.into_iter().flatten().map(|net| render::address(net.addr(), net.prefix_len())).collect(),
        hwaddr: network::router_mac(call.view.cluster_id, network.ovn_number).to_string(),
        mtu: i64::try_from(logical::BRIDGE_MTU.of(&network.config)).unwrap_or(i64::MAX),
        state: "up".into(),
        kind: "broadcast".into(),
        ovn: Some(Ovn {
            chassis: String::new(),
            logical_router: format!("{prefix}-lr"),
            logical_switch: format!("{prefix}-ls-int"),
            uplink_ipv4: format_address(network.router_address.ipv4.map(IpAddr::V4)),
            uplink_ipv6: format_address(network.router_address.ipv6.map(IpAddr::V6)),
        }),
        ..State::default()
    }
}

/// Returns the addresses on a logical network or a bridge that spans the cluster: the gateway's, and those of the
/// instances that the caller may see.
pub(crate) fn leases(call: &Call, network: &Network) -> Vec<Lease> {
    let subnets = [network.subnet4().map(IpNet::V4), network.subnet6().map(IpNet::V6)];
    let mac = (!network.spans_cluster()).then(|| network::router_mac(call.view.cluster_id, network.ovn_number));
    let mut leases: Vec<Lease> = subnets
        .into_iter()
        .flatten()
        .map(|net| Lease {
            hostname: format!("{}.gw", network.name),
            hwaddr: mac.map(|mac| mac.to_string()).unwrap_or_default(),
            address: net.addr().to_string(),
            kind: "gateway".into(),
            location: String::new(),
        })
        .collect();
    let visible_instances = call.view.instances.values().filter(|i| call.caller.is_allowed_in(&i.project));
    for instance in visible_instances {
        // A port is a network interface of the instance. `fixed_addresses` are its IPv4 and IPv6 addresses, if the user
        // has set them.
        for port in port::ports_with_stored_addresses(&call.view, instance)
            .into_iter()
            .filter(|p| p.network.is_same_network(network))
        {
            let (ipv4, ipv6) = port.addresses();
            let fixed_addresses = [port.fixed_addresses.0.map(IpAddr::V4), port.fixed_addresses.1.map(IpAddr::V6)];
            leases.extend(ipv4.map(IpAddr::V4).into_iter().chain(ipv6.map(IpAddr::V6)).map(|ip| Lease {
                hostname: instance.name.to_string(),
                hwaddr: port.mac.map(|mac| mac.to_string()).unwrap_or_default(),
                address: ip.to_string(),
                kind: if fixed_addresses.contains(&Some(ip)) { "static" } else { "dynamic" }.into(),
                location: render::location(&call.view, instance),
            }));
        }
    }
    leases.sort_by(|a, b| (&a.hostname, &a.address).cmp(&(&b.hostname, &b.address)));
    leases
}

/// Returns the addresses that the routers of logical networks have on this uplink, as address leases. Only networks
/// that the caller may see are included.
pub(crate) fn router_leases(call: &Call, uplink: &Network) -> Vec<Lease> {
    let logical_networks = call.view.networks.values();
    let logical_networks = logical_networks.filter(|logical_network| {
        logical_network.kind == NetworkKind::Ovn && logical_network.uplink() == Some(uplink.id())
    });
    let logical_networks =
        logical_networks.filter(|logical_network| call.caller.is_allowed_in(&logical_network.project));
    logical_networks
        .flat_map(|logical_network| {
            let addresses = logical_network
                .router_address
                .ipv4
                .map(IpAddr::V4)
                .into_iter()
                .chain(logical_network.router_address.ipv6.map(IpAddr::V6));
            addresses.map(|ip| Lease {
                hostname: format!("{}.uplink", logical_network.name),
                hwaddr: network::router_mac(call.view.cluster_id, logical_network.ovn_number).to_string(),
                address: ip.to_string(),
                kind: "uplink".into(),
                location: String::new(),
            })
        })
        .collect()
}
