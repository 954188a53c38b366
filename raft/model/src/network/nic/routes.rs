//! Subnets that a member routes to an interface on a managed bridge. The interface's filters accept source addresses in
//! these subnets, so the subnets must not belong to anything else.
//!
//! Only the routes that a command adds are checked. [`super::fixed`] treats fixed addresses in the same way.

use std::cell::LazyCell;

use ipnet::IpNet;

use super::{Properties, ROUTE_KEYS};
use crate::device::{self, Nic};
use crate::instance::Instance;
use crate::keys::nic::{IPV4_ROUTES, IPV6_ROUTES};
use crate::network::{Network, NetworkKind, check};
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, InstanceId, ProjectName, Rejected};

/// Maximum number of routes of one instance. It bounds the time that apply spends comparing routes.
const MAX_ROUTES: usize = 256;

/// A subnet that is routed to an interface.
#[derive(Debug)]
pub struct Route<'a> {
    pub bridge: &'a Network,
    pub subnet: IpNet,
    device: String,
}

impl ClusterState {
    /// Returns the routes of an instance's interfaces on bridges.
    pub fn bridge_routes(&self, instance: &Instance) -> Vec<Route<'_>> {
        interfaces_if_routed(self, instance)
            .iter()
            .flat_map(|(name, nic)| routes_of_nic(self, &instance.project, name, nic))
            .collect()
    }

    /// Whether a new interface with `device_config` could be created without dropping the routes in its key `key`
    /// (`ipv4.routes` or `ipv6.routes`): they must suit the bridge, and overlap nothing else.
    pub fn can_keep_routes(&self, project: &ProjectName, device_config: &Properties, key: &str) -> bool {
        let device = device::parse(device_config).ok();
        let routes = device
            .as_ref()
            .and_then(|device| Some(routes_of_nic(self, project, "", device.nic()?)))
            .unwrap_or_default();
        let other_routes = LazyCell::new(|| routed_subnets(self, None));
        routes.iter().filter(|route| route.config_key() == key).all(|route| route.check(self, &other_routes).is_ok())
    }
}

impl Route<'_> {
    fn config_key(&self) -> &'static str {
        if self.subnet.addr().is_ipv4() { IPV4_ROUTES.name() } else { IPV6_ROUTES.name() }
    }

    /// Checks that the route overlaps nothing else. The errors do not name the other object, which may be in another
    /// project.
    fn check(&self, state: &ClusterState, other_routes: &[IpNet]) -> Outcome {
        let Route { bridge, subnet, device } = self;
        let field = format!("devices.{device}.{}", self.config_key());
        let overlaps = |other: IpNet| subnet.contains(&other) || other.contains(subnet);
        let overlaps_network = |network: &Network| {
            let is_other_bridge = network.kind == NetworkKind::Bridge && !network.is_same_network(bridge);
            (network.kind != NetworkKind::Physical && network.subnets().any(overlaps))
                || (is_other_bridge && network.routes().into_iter().any(overlaps))
                || network.listen_addresses().map(IpNet::from).any(overlaps)
        };
        let is_ipv4 = subnet.addr().is_ipv4();
        if !bridge.subnets().any(|net| net.addr().is_ipv4() == is_ipv4) {
            Err(invalid(&field, format!("needs {} of network {}", bridge.gateway_key(is_ipv4), bridge.name)))
        } else if check::find_member_in_subnet(state, subnet).is_some() {
            Err(invalid(&field, format!("{subnet} contains an address of a member")))
        } else if state.networks.values().any(overlaps_network) {
            Err(invalid(&field, format!("{subnet} overlaps a subnet, a route or a listen address of a network")))
        } else if other_routes.iter().copied().any(overlaps) {
            Err(Rejected::Taken(format!("{field}: {subnet} overlaps another route of an interface")))
        } else {
            Ok(())
        }
    }
}

/// Checks the routes that a change adds to an instance.
pub(super) fn check(old_state: &ClusterState, new_state: &ClusterState, instance: &Instance) -> Outcome {
    let mut old_routes = old_state
        .instances
        .get(&instance.id)
        .map(|old_instance| old_state.bridge_routes(old_instance))
        .unwrap_or_default();
    let (kept_routes, new_routes): (Vec<_>, Vec<_>) =
        new_state.bridge_routes(instance).into_iter().partition(|route| {
            let position =
                old_routes.iter().position(|r| r.subnet == route.subnet && r.bridge.is_same_network(route.bridge));
            position.map(|index| old_routes.swap_remove(index)).is_some()
        });
    if new_routes.is_empty() {
        return Ok(());
    }
    if kept_routes.len() + new_routes.len() > MAX_ROUTES {
        return Err(invalid(
            "devices",
            format!("at most {MAX_ROUTES} subnets can be routed to an instance on bridges"),
        ));
    }
    let mut other_routes = routed_subnets(new_state, Some(instance.id));
    other_routes.extend(kept_routes.iter().map(|route| route.subnet));
    new_routes
        .iter()
        .try_for_each(|route| route.check(new_state, &other_routes).map(|()| other_routes.push(route.subnet)))
}

fn routes_of_nic<'a>(state: &'a ClusterState, project: &ProjectName, device: &str, nic: &Nic) -> Vec<Route<'a>> {
    let bridge = state.network_of_nic(project, nic).filter(|network| network.kind == NetworkKind::Bridge);
    let to_route = |subnet: &IpNet| Some(Route { bridge: bridge?, subnet: *subnet, device: device.to_owned() });
    nic.managed_settings.routes.iter().filter_map(to_route).collect()
}

/// Returns the subnets that are routed to instances: by members on bridges, and by uplinks (`external_routes`).
fn routed_subnets(state: &ClusterState, excluded_instance: Option<InstanceId>) -> Vec<IpNet> {
    let mut subnets = Vec::new();
    for instance in state.instances.values().filter(|instance| Some(instance.id) != excluded_instance) {
        for (name, nic) in interfaces_if_routed(state, instance) {
            subnets.extend(routes_of_nic(state, &instance.project, &name, &nic).iter().map(|route| route.subnet));
            subnets.extend(nic.managed_settings.external_routes);
        }
    }
    subnets
}

/// Returns the interfaces of an instance, or none if it has no routes. Most instances have no routes, so their devices
/// need not be parsed.
fn interfaces_if_routed(state: &ClusterState, instance: &Instance) -> Vec<(String, Nic)> {
    if !state.has_device_key(instance, ROUTE_KEYS) {
        return Vec::new();
    }
    let devices = state.parsed_devices(&instance.project, &instance.spec);
    devices.into_iter().filter_map(|(name, device)| Some((name, device.nic()?.clone()))).collect()
}
