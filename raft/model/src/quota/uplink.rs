//! Counts the addresses that a project uses on an uplink, the external network through which logical networks reach
//! the outside. The project's quota limits this number.

use ipnet::IpNet;

use super::instances;
use crate::device::{Nic, Parent};
use crate::keys::uplink::PARENT;
use crate::network::Network;
use crate::{ClusterState, NetworkKey, NetworkName, ProjectName};

/// Counts the addresses of one IP family that a project uses on the uplink `name`. The routers of logical networks and
/// the interfaces of instances count as soon as they are configured. The leader allocates their addresses later, and
/// that allocation therefore never exceeds the quota.
pub(super) fn count_addresses(state: &ClusterState, project: &ProjectName, name: &NetworkName, is_ipv4: bool) -> u64 {
    // Uplinks belong to the default project.
    let id = NetworkKey::in_default(name.clone());
    let Some(uplink) = state.networks.get(&id) else { return 0 };
    // Each router or interface on the uplink takes one address, if the uplink has a subnet of this family.
    let count_per_attachment = u64::from(uplink.subnets().any(|subnet| subnet.addr().is_ipv4() == is_ipv4));
    let uses_uplink = |network: &&Network| network.uplink().as_ref() == Some(&id);
    let mut used = 0;
    for network in state.networks.values().filter(|network| network.project == *project).filter(uses_uplink) {
        // Count the network's router, and the listen addresses of its forwards and load balancers.
        used += count_per_attachment + network.listen_addresses().filter(|ip| ip.is_ipv4() == is_ipv4).count() as u64;
    }
    let devices = instances(state, project).flat_map(|instance| state.parsed_devices(project, &instance.spec));
    for (_, device) in devices {
        let Some(nic) = device.nic() else { continue };
        let count_route_addresses = |routes: &[IpNet]| {
            routes.iter().filter(|route| route.addr().is_ipv4() == is_ipv4).map(route_address_count).sum::<u64>()
        };
        if is_on_uplink(state, project, nic, uplink) {
            used += count_per_attachment + count_route_addresses(&nic.managed_settings.routes);
        } else if state.network_of_nic(project, nic).filter(uses_uplink).is_some() {
            // The interface is on a logical network, and its external routes are taken from the uplink's routes.
            used += count_route_addresses(&nic.managed_settings.external_routes);
        }
    }
    used
}

/// Whether an instance's interface is attached to the uplink, or to the host interface that is the uplink's `parent`.
fn is_on_uplink(state: &ClusterState, project: &ProjectName, nic: &Nic, uplink: &Network) -> bool {
    let parent = match &nic.parent {
        Parent::Network(_) => {
            return state.network_of_nic(project, nic).is_some_and(|network| network.is_same_network(uplink));
        }
        Parent::PointToPoint => None,
        Parent::Bridge(parent) | Parent::Macvlan(parent) | Parent::Physical(parent) => Some(parent),
        Parent::Ipvlan(ipvlan) => Some(&ipvlan.host_interface),
        Parent::Routed(routed) => routed.parent.as_ref(),
    };
    parent.is_some_and(|parent| parent == uplink.name.as_str() || uplink.config_value(PARENT.name()) == Some(parent))
}

/// Returns the number of addresses that a route counts for. IPv6 is assigned in prefixes, so an IPv6 route counts as
/// one.
fn route_address_count(route: &IpNet) -> u64 {
    match route {
        IpNet::V4(route) => 1 << (32 - route.prefix_len()),
        IpNet::V6(_) => 1,
    }
}
