//! Subnets that a member routes to an interface on a managed bridge. The filters of the interface pass their addresses, so
//! they must not belong to anything else.
//!
//! Only what a command changes is checked, as in [`super::fixed`].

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

    /// Whether a new interface with these properties could keep the routes in `key`.
    pub fn can_keep_routes(&self, project: &ProjectName, properties: &Properties, key: &str) -> bool {
        let device = device::parse(properties).ok();
        let routes = device
            .as_ref()
            .and_then(|device| Some(routes_of_nic(self, project, "", device.nic()?)))
            .unwrap_or_default();
        let claimed = LazyCell::new(|| routed_subnets(self, None));
        routes.iter().filter(|route| route.config_key() == key).all(|route| route.check(self, &claimed).is_ok())
    }
}

impl Route<'_> {
    fn config_key(&self) -> &'static str {
        if self.subnet.addr().is_ipv4() { IPV4_ROUTES.name() } else { IPV6_ROUTES.name() }
    }

    /// Checks that the route overlaps nothing else. The errors do not name the other object, which may be in another
    /// project.
    fn check(&self, state: &ClusterState, claimed: &[IpNet]) -> Outcome {
        let Route { bridge, subnet, device } = self;
        let field = format!("devices.{device}.{}", self.config_key());
        let overlaps = |other: IpNet| subnet.contains(&other) || other.contains(subnet);
        let uses_it = |network: &Network| {
            let is_other_bridge = network.kind == NetworkKind::Bridge && !network.is_same_network(bridge);
            (network.kind != NetworkKind::Physical && network.subnets().any(overlaps))
                || (is_other_bridge && network.routes().into_iter().any(overlaps))
                || network.listen_addresses().map(IpNet::from).any(overlaps)
        };
        let v4 = subnet.addr().is_ipv4();
        if !bridge.subnets().any(|own| own.addr().is_ipv4() == v4) {
            Err(invalid(&field, format!("needs {} of network {}", bridge.gateway_key(v4), bridge.name)))
        } else if check::find_member_in_subnet(state, subnet).is_some() {
            Err(invalid(&field, format!("{subnet} contains an address of a member")))
        } else if state.networks.values().any(uses_it) {
            Err(invalid(&field, format!("{subnet} overlaps a subnet, a route or a listen address of a network")))
        } else if claimed.iter().copied().any(overlaps) {
            Err(Rejected::Taken(format!("{field}: {subnet} overlaps another route of an interface")))
        } else {
            Ok(())
        }
    }
}

/// Checks the routes that a change adds to an instance.
pub(super) fn check(before: &ClusterState, after: &ClusterState, instance: &Instance) -> Outcome {
    let mut known = before.instances.get(&instance.id).map(|known| before.bridge_routes(known)).unwrap_or_default();
    let (old, new): (Vec<_>, Vec<_>) = after.bridge_routes(instance).into_iter().partition(|route| {
        let same = known.iter().position(|old| old.subnet == route.subnet && old.bridge.is_same_network(route.bridge));
        same.map(|at| known.swap_remove(at)).is_some()
    });
    if new.is_empty() {
        return Ok(());
    }
    if old.len() + new.len() > MAX_ROUTES {
        return Err(invalid(
            "devices",
            format!("at most {MAX_ROUTES} subnets can be routed to an instance on bridges"),
        ));
    }
    let mut claimed = routed_subnets(after, Some(instance.id));
    claimed.extend(old.iter().map(|route| route.subnet));
    new.iter().try_for_each(|route| route.check(after, &claimed).map(|()| claimed.push(route.subnet)))
}

fn routes_of_nic<'a>(state: &'a ClusterState, project: &ProjectName, device: &str, nic: &Nic) -> Vec<Route<'a>> {
    let bridge = state.network_of_nic(project, nic).filter(|network| network.kind == NetworkKind::Bridge);
    let route = |subnet: &IpNet| Some(Route { bridge: bridge?, subnet: *subnet, device: device.to_owned() });
    nic.managed.routes.iter().filter_map(route).collect()
}

/// Returns the subnets that members and uplinks route to instances.
fn routed_subnets(state: &ClusterState, except: Option<InstanceId>) -> Vec<IpNet> {
    let mut all = Vec::new();
    for instance in state.instances.values().filter(|instance| Some(instance.id) != except) {
        for (name, nic) in interfaces_if_routed(state, instance) {
            all.extend(routes_of_nic(state, &instance.project, &name, &nic).iter().map(|route| route.subnet));
            all.extend(nic.managed.external_routes);
        }
    }
    all
}

/// Returns the interfaces of an instance, or none if it has no routes. That avoids parsing the devices of most
/// instances.
fn interfaces_if_routed(state: &ClusterState, instance: &Instance) -> Vec<(String, Nic)> {
    if !state.has_device_key(instance, ROUTE_KEYS) {
        return Vec::new();
    }
    let devices = state.parsed_devices(&instance.project, &instance.spec);
    devices.into_iter().filter_map(|(name, device)| Some((name, device.nic()?.clone()))).collect()
}
