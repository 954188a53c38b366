//! Resolves the target of a `proxy` device with `nat=true`: the address of one of the instance's interfaces, to which
//! the member's firewall forwards the proxy's packets.

use std::net::IpAddr;

use ipnet::IpNet;

use super::NetworkKind;
use crate::device::{Device, Nic, Parent, Proxy};
use crate::keys::{InvalidKey, nic, proxy};
use crate::{ClusterState, ProjectName};

/// The interface address to which a NAT proxy forwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NatDestination {
    pub ip: IpAddr,
    /// The addresses that reach the interface without being routed by the member: the subnet of its bridge, or else
    /// only the interface's own address.
    pub subnet: IpNet,
}

/// Returns the target of a proxy of an instance with these `devices`; `None` without `nat=true`. The `connect` address
/// must be the fixed address of an interface, because a dynamic one could be reassigned to another instance. `0.0.0.0`
/// and `[::]` stand for the first fixed address.
pub fn target(
    state: &ClusterState,
    project: &ProjectName,
    devices: &[(String, Device)],
    proxy: &Proxy,
) -> Result<Option<NatDestination>, InvalidKey> {
    if !proxy.nat {
        return Ok(None);
    }
    // `ports` returns the IP address and the ports of a TCP or UDP endpoint, and `None` for a unix socket.
    let Some(ip) = proxy.connect.ports().map(|ports| ports.ip) else { return Ok(None) };
    let mut targets =
        devices.iter().filter_map(|(_, device)| fixed_target(state, project, device.nic()?, ip.is_ipv4()));
    if let Some(target) = targets.find(|target| ip.is_unspecified() || target.ip == ip) {
        return Ok(Some(target));
    }
    let key = if ip.is_ipv4() { nic::IPV4_ADDRESS.name() } else { nic::IPV6_ADDRESS.name() };
    let why = if ip.is_unspecified() {
        format!("no interface of the instance on a bridge has a fixed address: set its {key}")
    } else {
        format!("{ip} is not the fixed address of an interface on a bridge: set its {key}")
    };
    Err(InvalidKey { key: proxy::CONNECT.name().into(), why })
}

/// Returns the fixed address of an interface, if the member can send packets to that address: the interface must be on
/// a bridge, or be a routed interface.
fn fixed_target(state: &ClusterState, project: &ProjectName, nic: &Nic, is_ipv4: bool) -> Option<NatDestination> {
    let ip = if is_ipv4 { IpAddr::V4(nic.ipv4?) } else { IpAddr::V6(nic.ipv6?) };
    let network = match &nic.parent {
        Parent::Network(_) => Some(state.network_of_nic(project, nic)?),
        Parent::Bridge(_) => state.network_of_nic(project, nic),
        Parent::Routed(_) => None,
        Parent::PointToPoint | Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) => return None,
    };
    if network.is_some_and(|network| network.kind != NetworkKind::Bridge) {
        return None;
    }
    let subnet = network.and_then(|network| network.subnets().find(|net| net.contains(&ip)));
    Some(NatDestination { ip, subnet: subnet.unwrap_or_else(|| ip.into()) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::Network;
    use crate::testing::map;
    use crate::{NetworkName, device};

    #[test]
    fn proxies_lead_to_fixed_addresses_that_the_member_reaches() {
        let mut state = ClusterState::default();
        for (name, kind, subnet) in
            [("lab", NetworkKind::Bridge, "10.1.0.1/24"), ("inner", NetworkKind::Ovn, "10.2.0.1/24")]
        {
            let network = Network::new(NetworkName::new(name).unwrap(), kind);
            let network = Network { config: map(&[("ipv4.address", subnet)]), ..network };
            state.networks.insert(network.id(), network);
        }
        let devices = [
            &[("network", "inner"), ("ipv4.address", "10.2.0.5")][..],
            &[("network", "lab")],
            &[("network", "lab"), ("ipv4.address", "10.1.0.5")],
            &[("nictype", "routed"), ("ipv4.address", "192.0.2.5")],
        ];
        let devices = devices.map(|pairs| {
            let nic = device::parse(&map(&[&[("type", "nic")][..], pairs].concat())).unwrap();
            (String::new(), nic)
        });
        let resolve = |ip: &str, nat: &str| {
            let connect = format!("tcp:{ip}:80");
            let pairs = [("type", "proxy"), ("listen", "tcp:192.0.2.1:80"), ("connect", &*connect), ("nat", nat)];
            let Ok(Device::Proxy(proxy)) = device::parse(&map(&pairs)) else { panic!("{pairs:?}") };
            target(&state, &ProjectName::default_project(), &devices, &proxy)
        };
        for (connect, ip, subnet) in [
            ("10.1.0.5", "10.1.0.5", "10.1.0.0/24"),
            ("0.0.0.0", "10.1.0.5", "10.1.0.0/24"),
            ("192.0.2.5", "192.0.2.5", "192.0.2.5/32"),
        ] {
            let target = NatDestination { ip: ip.parse().unwrap(), subnet: subnet.parse().unwrap() };
            assert_eq!(resolve(connect, "true"), Ok(Some(target)));
        }
        assert_eq!(resolve("10.1.0.6", "false"), Ok(None));
        for ip in ["10.1.0.6", "10.2.0.5"] {
            assert_eq!(resolve(ip, "true").unwrap_err().key, "connect", "{ip}");
        }
    }
}
