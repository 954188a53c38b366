//! Bridges that span the cluster (`bridge.scope=cluster`): the bridges of all members form one network over VXLAN.
//!
//! Each member is the gateway and the DHCP server of its own guests, and members that chose addresses independently
//! could choose the same one. So the replicated state machine assigns the addresses, and stores them in the same tables
//! as the addresses on logical networks.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;

use super::{Network, NetworkKind};
use crate::keys::bridge;
use crate::rejected::{Outcome, invalid};

/// UDP port of the VXLAN tunnels between the members. It is not the standard VXLAN port, so firewall rules for this
/// port do not affect other tunnels of the hosts.
pub const VXLAN_PORT: u16 = 8444;

/// The value of `bridge.scope` for a bridge that spans the cluster.
pub const CLUSTER_SCOPE: &str = "cluster";

/// Returns the bytes that a tunnel from this address adds to each packet.
pub fn tunnel_overhead_bytes(address: IpAddr) -> u32 {
    if address.is_ipv4() { 50 } else { 70 }
}

/// Whether a bridge with this configuration spans the cluster.
pub fn has_cluster_scope(config: &std::collections::BTreeMap<String, String>) -> bool {
    bridge::BRIDGE_SCOPE.text(config) == Some(CLUSTER_SCOPE)
}

impl Network {
    /// Whether the network is a bridge that spans the cluster.
    pub fn spans_cluster(&self) -> bool {
        self.kind == NetworkKind::Bridge && has_cluster_scope(&self.config)
    }

    /// Whether the network is a bridge on which the cluster state assigns an IPv4 address to every interface.
    pub fn assigns_ipv4(&self) -> bool {
        self.spans_cluster() && self.has_dhcp() && self.subnet4().is_some()
    }
}

/// Refuses a bridge that spans the cluster and also has external interfaces, OVN ranges (which make it an uplink of
/// logical networks) or tunnels of its own. These would give frames a second path between two members, and so a loop.
pub(super) fn check(network: &Network) -> Outcome {
    if !network.spans_cluster() {
        return Ok(());
    }
    let keys = [bridge::BRIDGE_EXTERNAL_INTERFACES.name(), bridge::IPV4_OVN_RANGES.name()];
    let describe_tunnel = || (!super::tunnel::tunnels_of(network).is_empty()).then_some("a tunnel");
    match keys.into_iter().find(|key| network.config_value(key).is_some()).or_else(describe_tunnel) {
        Some(conflict) => Err(invalid(
            bridge::BRIDGE_SCOPE.name(),
            format!("cluster does not work with {conflict}: use another bridge"),
        )),
        None => Ok(()),
    }
}

/// Parses the text of `/proc/net/route` into interfaces and their subnets. Routes to a /8 or a larger subnet are left
/// out, because such a route does not show which parts of its subnet are in use.
pub fn host_routes(text: &str) -> impl Iterator<Item = (&str, Ipv4Net)> {
    let parse_address = |hex: &str| u32::from_str_radix(hex, 16).ok().map(|raw| Ipv4Addr::from(raw.to_ne_bytes()));
    text.lines().filter_map(move |line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // Field 0 is the interface, field 1 the destination, and field 7 the netmask.
        let subnet = Ipv4Net::with_netmask(parse_address(fields.get(1)?)?, parse_address(fields.get(7)?)?).ok()?;
        (subnet.prefix_len() > 8).then_some((*fields.first()?, subnet))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_of_the_host_are_read() {
        let hex = |octets: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(octets));
        let route =
            |name: &str, to, mask| format!("{name}\t{}\t00000000\t0001\t0\t0\t0\t{}\t0\t0\t0\n", hex(to), hex(mask));
        let text = [
            "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n".to_owned(),
            route("eth0", [0; 4], [0; 4]),
            route("tun0", [128, 0, 0, 0], [128, 0, 0, 0]),
            route("eth1", [10, 208, 4, 0], [255, 255, 252, 0]),
        ];
        let text = text.concat();
        assert_eq!(host_routes(&text).collect::<Vec<_>>(), [("eth1", "10.208.4.0/22".parse().unwrap())]);
    }
}
