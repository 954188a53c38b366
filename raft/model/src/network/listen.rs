//! Checks of the listen addresses of forwards and load balancers. A logical network listens on addresses of its
//! uplink, the network through which its router reaches the outside. A bridge listens on addresses of the members.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::balance::{Forward, Transport};
use super::{Network, NetworkKind, port, subnet};
use crate::ClusterState;
use crate::keys::uplink;

/// Checks that a logical network may listen on an address. The address must be unused, and must be in the uplink's
/// routes or in the ranges that the uplink sets aside for OVN routers. An error names the object that uses the address,
/// if any; `describe_to_users_of` hides the names of other projects' networks.
pub fn check_listen_address(state: &ClusterState, network: &Network, ip: IpAddr) -> Result<(), String> {
    let Some(id) = network.uplink() else {
        return Err(format!("network {} has no uplink to listen on", network.name));
    };
    let Some(uplink) = state.networks.get(&id) else { return Err(format!("network {} does not exist", id.name)) };
    let name = &uplink.name;
    let is_in_router_range = match ip {
        IpAddr::V4(ip) => subnet::check_router_address4(uplink, ip).is_ok(),
        IpAddr::V6(ip) => subnet::check_router_address6(uplink, ip).is_ok(),
    };
    if !is_in_router_range && !uplink.routes().iter().any(|net| net.contains(&ip)) {
        return Err(format!("{ip} is neither in the ranges for routers nor in the routes of network {name}"));
    }
    let is_listening_bridge = |n: &&Network| n.kind == NetworkKind::Bridge && n.forwards.contains_key(&ip);
    if let Some(other) = state.networks.values().find(is_listening_bridge) {
        return Err(format!("{ip} is listened on by {}", other.describe_to_users_of(network)));
    }
    let networks_on_uplink = state.networks.values().filter(|n| n.uplink().as_ref() == Some(&id));
    for other in networks_on_uplink {
        let router_addresses = [other.router_address.ipv4.map(IpAddr::V4), other.router_address.ipv6.map(IpAddr::V6)];
        if router_addresses.contains(&Some(ip)) {
            return Err(format!("{ip} is taken by the router of {}", other.describe_to_users_of(network)));
        }
        if !other.is_same_network(network) && listens_on(other, ip) {
            return Err(format!("{ip} is listened on by {}", other.describe_to_users_of(network)));
        }
    }
    let contains_address = |n: &&Network| n.kind == NetworkKind::Ovn && n.subnets().any(|net| net.contains(&ip));
    if let Some(other) = state.networks.values().find(contains_address) {
        return Err(format!("{ip} is in the subnet of {}", other.describe_to_users_of(network)));
    }
    for instance in state.instances.values() {
        for port in port::logical_ports_of(state, instance) {
            if port.managed_settings.external_routes.iter().any(|net| net.contains(&ip)) {
                let device = &port.device;
                let instance = &instance.name;
                return Err(if network.project.is_default() || port.network.project == network.project {
                    format!("{ip} is routed to device {device} of instance {instance}")
                } else {
                    format!("{ip} is routed to an instance of another project")
                });
            }
        }
    }
    Ok(())
}

/// Checks that a bridge may have a forward on this address, regardless of other networks: it must be a unicast address
/// that a member can have, outside the bridge's subnet.
pub(super) fn check_bridge_address(network: &Network, ip: IpAddr) -> Result<(), String> {
    let is_unicast = match ip {
        IpAddr::V4(ip) => !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast() && !ip.is_broadcast(),
        IpAddr::V6(ip) => {
            !ip.is_unspecified() && !ip.is_loopback() && !ip.is_multicast() && !ip.is_unicast_link_local()
        }
    };
    match (is_unicast, is_in_subnet(network, ip)) {
        (false, _) => Err(format!("{ip} is not an address that others can send to")),
        (true, true) => Err(format!("{ip} is in the subnet of network {} itself", network.name)),
        (true, false) => Ok(()),
    }
}

fn is_in_subnet(network: &Network, ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => network.subnet4().is_some_and(|net| net.contains(&ip)),
        IpAddr::V6(ip) => network.subnet6().is_some_and(|net| net.contains(&ip)),
    }
}

/// Checks that the listen address and ports of a bridge's forward are unused elsewhere. An error names the object that
/// uses them.
pub(crate) fn check_free_for_bridge(state: &ClusterState, network: &Network, forward: &Forward) -> Result<(), String> {
    let ip = forward.listen_address;
    for other in state.networks.values().filter(|other| !other.is_same_network(network)) {
        let name = other.describe_to_users_of(network);
        let is_for_routers = match ip {
            IpAddr::V4(ip) => subnet::check_router_address4(other, ip).is_ok(),
            IpAddr::V6(ip) => {
                !other.ranges(&uplink::IPV6_OVN_RANGES).is_empty() && subnet::check_router_address6(other, ip).is_ok()
            }
        };
        if listens_on(other, ip) {
            return Err(format!("{ip} is listened on by {name}"));
        }
        if is_for_routers {
            return Err(format!("{ip} is for routers of networks behind {name}"));
        }
        // The subnet of a physical network is allowed, because members can have their own addresses in it. In the
        // subnet of any other network, a member has at most the gateway address.
        if other.kind != NetworkKind::Physical && is_in_subnet(other, ip) {
            return Err(format!("{ip} is in the subnet of {name}"));
        }
    }
    // The forward must not capture the API or cluster port of a member. A port mapping consists of the transport, the
    // listen port, the target address and the target port. A default target receives all ports that have no mapping.
    for member in state.members.values() {
        for member_address in member.addresses() {
            let uses_member_port = |(transport, listen_port, ..): &(Transport, u16, IpAddr, u16)| {
                *transport == Transport::Tcp && *listen_port == member_address.port()
            };
            if member_address.ip() == ip
                && (forward.default_target().is_some() || forward.port_mappings().iter().any(uses_member_port))
            {
                return Err(format!("{member_address} is an address of member {}", member.name));
            }
        }
    }
    Ok(())
}

/// Whether the OVN routers on this uplink answer ARP and NDP requests for the addresses behind them
/// (`ovn.ingress_mode=l2proxy`). Otherwise, the uplink's gateway needs routes to these addresses.
pub fn uses_l2_proxy(uplink: &Network) -> bool {
    uplink::OVN_INGRESS_MODE.of(&uplink.config) != "routed"
}

/// Maximum number of host bits in an external route (a subnet from the uplink's routes that is routed to an instance)
/// for whose addresses a router answers ARP and NDP requests. Each address is proxied separately; 6 bits allow 64.
pub const MAX_PROXIED_HOST_BITS: u8 = 6;

/// Returns every address of an external route, or none if the route exceeds [`MAX_PROXIED_HOST_BITS`].
pub fn proxied_addresses(route: &IpNet) -> impl Iterator<Item = IpAddr> + use<> {
    let host_bits = route.max_prefix_len() - route.prefix_len();
    let count: u32 = if host_bits <= MAX_PROXIED_HOST_BITS { 1 << host_bits } else { 0 };
    let first = route.network();
    (0..count).map(move |offset| match first {
        IpAddr::V4(ip) => Ipv4Addr::from(u32::from(ip) | offset).into(),
        IpAddr::V6(ip) => Ipv6Addr::from(u128::from(ip) | u128::from(offset)).into(),
    })
}

/// Whether the network listens on an address.
pub fn listens_on(network: &Network, ip: IpAddr) -> bool {
    network.forwards.contains_key(&ip) || network.balancers.contains_key(&ip)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::balance::ForwardPort;
    use crate::{Generation, NetworkName, NodeId, testing};

    #[test]
    fn forwards_cannot_capture_the_ports_of_members() {
        let mut member = testing::member(NodeId(1), "node1");
        member.announced.api_address = "192.0.2.1:8443".into();
        member.announced.cluster_address = "[2001:db8::1]:8444".into();
        let mut state = ClusterState::default();
        state.members.insert(member.id, member);
        let network = Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge);
        let verdict = |listen: &str, protocol, listen_port: &str, forward_config: &[(&str, &str)]| {
            let listen: IpAddr = listen.parse().unwrap();
            let description = String::new();
            let target_port = String::new();
            let port = ForwardPort {
                description: description.clone(),
                protocol,
                listen_port: listen_port.into(),
                target_port,
                target_address: listen,
            };
            let config = testing::map(forward_config);
            let forward =
                Forward { listen_address: listen, description, config, ports: vec![port], generation: Generation(1) };
            check_free_for_bridge(&state, &network, &forward)
        };
        let default_target = [("target_address", "10.0.0.9")];
        assert_eq!(verdict("192.0.2.1", Transport::Tcp, "80,443", &[]), Ok(()));
        assert_eq!(verdict("192.0.2.1", Transport::Udp, "8443", &[]), Ok(()));
        assert_eq!(verdict("192.0.2.2", Transport::Tcp, "8443", &default_target), Ok(()));
        for (listen, port, forward_config) in
            [("192.0.2.1", "8000-9000", &[][..]), ("192.0.2.1", "80", &default_target), ("2001:db8::1", "8444", &[])]
        {
            let why = verdict(listen, Transport::Tcp, port, forward_config).unwrap_err();
            assert!(why.ends_with("is an address of member node1"), "{why}");
        }
    }
}
