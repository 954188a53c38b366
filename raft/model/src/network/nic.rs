//! Checks which instance devices may be attached to which network.

// Addresses that are statically configured for interfaces.
pub(crate) mod fixed;
// Addresses of interfaces with `nictype=routed` or `ipvlan`, which have no managed network: the host routes to them.
mod routed;
// Subnets that a member routes to an interface on a managed bridge.
mod routes;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use super::check::OVN_ONLY_REASON;
use super::subnet::{is_usable4, is_usable6};
use super::{Network, NetworkKind, listen};
use crate::acl::KEYS as ACL_KEYS;
use crate::device::{ManagedSettings, Nic, Parent};
use crate::keys::{InvalidKey, nic};
use crate::level::LEVEL_10;
use crate::{ClusterState, NetworkName, ProjectName};

/// Keys that only interfaces on logical networks accept.
const EXTERNAL_ROUTE_KEYS: &[&str] = &[nic::IPV4_ROUTES_EXTERNAL.name(), nic::IPV6_ROUTES_EXTERNAL.name()];

/// All keys that route subnets to an interface. Below feature level 10, interfaces on bridges accept none of them.
const ROUTE_KEYS: &[&str] = &[
    nic::IPV4_ROUTES.name(),
    nic::IPV4_ROUTES_EXTERNAL.name(),
    nic::IPV6_ROUTES.name(),
    nic::IPV6_ROUTES_EXTERNAL.name(),
];

/// Keys that only interfaces on bridges accept.
const BRIDGED_KEYS: &[&str] =
    &[nic::LIMITS_PRIORITY.name(), nic::SECURITY_IPV4_FILTERING.name(), nic::SECURITY_IPV6_FILTERING.name()];

/// The keys and values of one device, as the user wrote them.
type Properties = BTreeMap<String, String>;

/// Checks whether an interface, read from `device_config`, may be attached to the network.
pub(crate) fn check_on_network(
    state: &ClusterState,
    network: &Network,
    device_config: &Properties,
    device: &Nic,
) -> Result<(), InvalidKey> {
    let key_error = |key: &str, why: String| Err(InvalidKey { key: key.into(), why });
    let name = &network.name;
    match network.kind {
        NetworkKind::Bridge => {
            check_bridged(state, Some(network), device_config, device)?;
            return check_bridge_acls(state, network, device);
        }
        NetworkKind::Physical => {
            return key_error("network", format!("{name} is an uplink: use a network of type ovn on it, or a bridge"));
        }
        NetworkKind::Ovn => check_keys_unset(BRIDGED_KEYS, device_config, "only works on bridges")?,
    }
    if let Some(key) = device.filter.disabled_address_key() {
        return key_error(key, "none only works on bridges: use a network without such addresses".into());
    }
    check_fixed_addresses(network, device.ipv4, device.ipv6)?;
    let settings = &device.managed_settings;
    if let Some(missing_acl) =
        settings.acls.iter().find(|name| !state.acls.contains_key(&network.in_same_project((*name).clone())))
    {
        return key_error(nic::SECURITY_ACLS.name(), format!("there is no network ACL {missing_acl}"));
    }
    check_routes(state, network, settings)
}

/// Checks that fixed addresses are ones that the network can assign.
fn check_fixed_addresses(network: &Network, ipv4: Option<Ipv4Addr>, ipv6: Option<Ipv6Addr>) -> Result<(), InvalidKey> {
    let key_error = |key: &str, why: String| Err(InvalidKey { key: key.into(), why });
    let name = &network.name;
    if let Some(ip) = ipv4 {
        match network.subnet4() {
            None => return key_error(nic::IPV4_ADDRESS.name(), format!("network {name} has no IPv4")),
            Some(subnet) if is_usable4(network, subnet, ip) => {}
            Some(subnet) if subnet.addr() == ip => {
                return key_error(nic::IPV4_ADDRESS.name(), format!("{ip} is the gateway of network {name}"));
            }
            Some(subnet) => {
                return key_error(
                    nic::IPV4_ADDRESS.name(),
                    format!("{ip} is not for an instance in {} of network {name}", subnet.trunc()),
                );
            }
        }
    }
    if let Some(ip) = ipv6 {
        match network.subnet6() {
            None => return key_error(nic::IPV6_ADDRESS.name(), format!("network {name} has no IPv6")),
            Some(subnet) if is_usable6(subnet, ip) => {}
            Some(subnet) => {
                return key_error(
                    nic::IPV6_ADDRESS.name(),
                    format!("{ip} is not for an instance in {} of network {name}", subnet.trunc()),
                );
            }
        }
    }
    Ok(())
}

fn check_keys_unset(keys: &[&str], device_config: &Properties, why: &str) -> Result<(), InvalidKey> {
    match keys.iter().find(|key| device_config.get(**key).is_some_and(|v| !v.is_empty())) {
        Some(key) => Err(InvalidKey { key: (*key).into(), why: why.into() }),
        None => Ok(()),
    }
}

/// Checks an interface that does not name a managed network. Clients of LXD 5.0 mistake networks of type ovn for host
/// interfaces, and attach to them with macvlan; that is refused.
pub(crate) fn check_unmanaged(
    state: &ClusterState,
    project: &ProjectName,
    device_config: &Properties,
    device: &Nic,
) -> Result<(), InvalidKey> {
    if let Parent::Macvlan(parent) = &device.parent
        && let Ok(name) = NetworkName::new(parent.as_str())
        && state.find_network(project, &name).is_some_and(|network| network.kind == NetworkKind::Ovn)
    {
        let why = format!("{name} is a network of type ovn: use network={name}, without nictype and parent");
        return Err(InvalidKey { key: nic::PARENT.name().into(), why });
    }
    check_bridged(state, None, device_config, device)?;
    match state.network_of_nic(project, device) {
        Some(_) => Ok(()),
        None => {
            check_keys_unset(ROUTE_KEYS, device_config, "only works on managed networks: add the route on the host")
        }
    }
}

/// Checks an interface on a bridge. Keys of logical networks are refused, and IP filtering needs addresses that are
/// known in advance. Without a network, the interface is on an unmanaged bridge of the host.
fn check_bridged(
    state: &ClusterState,
    network: Option<&Network>,
    device_config: &Properties,
    device: &Nic,
) -> Result<(), InvalidKey> {
    let filter = device.filter;
    let ovn_only_keys = if state.feature_level < LEVEL_10 { ROUTE_KEYS } else { EXTERNAL_ROUTE_KEYS };
    check_keys_unset(ovn_only_keys, device_config, "only works on networks of type ovn")?;
    if network.is_none() {
        check_keys_unset(&ACL_KEYS, device_config, "only works on managed networks")?;
    }
    let key_error = |key: &str, why: &str| Err(InvalidKey { key: key.into(), why: why.into() });
    // In a subnet of up to /64, the IPv6 address is derived from the MAC address. `has_ipv4_setting` and
    // `has_ipv6_setting` tell whether the device sets its address, or disables it with `none`.
    let has_derived_ipv6 = network.and_then(Network::subnet6).is_some_and(|net| net.prefix_len() <= 64);
    if filter.filters_ipv4 && !device.has_ipv4_setting() && !network.is_some_and(Network::assigns_ipv4) {
        return key_error(nic::SECURITY_IPV4_FILTERING.name(), "needs ipv4.address");
    }
    if filter.filters_ipv6 && !device.has_ipv6_setting() && !has_derived_ipv6 {
        return key_error(
            nic::SECURITY_IPV6_FILTERING.name(),
            "needs ipv6.address, or a network with an IPv6 subnet of up to /64",
        );
    }
    Ok(())
}

/// Checks the ACLs of an interface on a bridge. Rules identify the interface by its addresses, so these must not
/// change.
fn check_bridge_acls(state: &ClusterState, network: &Network, device: &Nic) -> Result<(), InvalidKey> {
    let Nic { filter, managed_settings: settings, .. } = device;
    let acl_error = |why: String| Err(InvalidKey { key: nic::SECURITY_ACLS.name().into(), why });
    if !settings.has_acls() {
        return Ok(());
    }
    for name in &settings.acls {
        let Some(acl) = state.acls.get(&network.in_same_project(name.clone())) else {
            return acl_error(format!("there is no network ACL {name}"));
        };
        if let Some(field) = acl.ovn_only_field() {
            return acl_error(format!("{field} of network ACL {name} is about more than addresses: {OVN_ONLY_REASON}"));
        }
    }
    let has_derived_ipv6 = network.subnet6().is_none_or(|net| net.prefix_len() <= 64);
    if filter.filters_mac == Some(false) {
        return acl_error("needs security.mac_filtering".into());
    }
    if network.subnet4().is_some() && !device.has_ipv4_setting() && !network.assigns_ipv4() {
        return acl_error("needs ipv4.address, on a bridge".into());
    }
    if !device.has_ipv6_setting() && !has_derived_ipv6 {
        return acl_error("needs ipv6.address, on a bridge with this subnet".into());
    }
    Ok(())
}

/// Checks the subnets that are routed to an interface: they must not overlap the subnet of any network. External
/// routes, which are also announced on the uplink, must be within the subnets that are routed to the uplink, and must
/// not contain the listen address of a forward or load balancer.
fn check_routes(state: &ClusterState, network: &Network, settings: &ManagedSettings) -> Result<(), InvalidKey> {
    let route_key = |net: &IpNet, is_external: bool| {
        let key = match (net.addr().is_ipv4(), is_external) {
            (true, false) => nic::IPV4_ROUTES,
            (true, true) => nic::IPV4_ROUTES_EXTERNAL,
            (false, false) => nic::IPV6_ROUTES,
            (false, true) => nic::IPV6_ROUTES_EXTERNAL,
        };
        key.name().to_owned()
    };
    let routes = settings.routes.iter().map(|n| (n, false)).chain(settings.external_routes.iter().map(|n| (n, true)));
    for (route, is_external) in routes {
        let overlaps =
            |n: &&Network| n.subnets().any(|net| net.contains(&route.network()) || route.contains(&net.network()));
        if let Some(other) = state.networks.values().find(overlaps) {
            let why = format!("{route} overlaps the subnet of {}", other.describe_to_users_of(network));
            return Err(InvalidKey { key: route_key(route, is_external), why });
        }
    }
    if settings.external_routes.is_empty() {
        return Ok(());
    }
    let uplink = network.uplink().and_then(|name| state.networks.get(&name));
    let uplink_routes = uplink.map(Network::routes).unwrap_or_default();
    // With proxy ARP and NDP, the router answers on the uplink for each address separately, which limits a route's
    // size.
    let uses_proxy = uplink.is_some_and(listen::uses_l2_proxy);
    for route in &settings.external_routes {
        let is_external = true;
        let route_error = |why: String| Err(InvalidKey { key: route_key(route, is_external), why });
        if !uplink_routes.iter().any(|net| net.contains(route)) {
            let name = &network.name;
            return route_error(format!(
                "{route} is not within ipv4.routes or ipv6.routes of the uplink of network {name}"
            ));
        }
        if uses_proxy && listen::proxied_addresses(route).next().is_none() {
            let min_prefix_len = route.max_prefix_len() - listen::MAX_PROXIED_HOST_BITS;
            return route_error(format!(
                "{route} is too large: at most /{min_prefix_len}, unless the uplink has ovn.ingress_mode=routed"
            ));
        }
        let listen_address_in_route = |n: &Network| n.listen_addresses().find(|ip| route.contains(ip));
        if let Some((other, ip)) = state.networks.values().find_map(|n| Some((n, listen_address_in_route(n)?))) {
            return route_error(format!(
                "{route} contains {ip}, on which {} listens",
                other.describe_to_users_of(network)
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device;
    use crate::testing::map;

    #[test]
    fn a_logical_network_cannot_be_a_macvlan_parent() {
        let mut state = ClusterState::default();
        let inner = Network::new(NetworkName::new("inner").unwrap(), NetworkKind::Ovn);
        state.networks.insert(inner.id(), inner);
        let verdict = |parent: &str| {
            let device_config = map(&[("type", "nic"), ("nictype", "macvlan"), ("parent", parent)]);
            let device = device::parse(&device_config).unwrap();
            let checked =
                check_unmanaged(&state, &ProjectName::default_project(), &device_config, device.nic().unwrap());
            checked.map_err(|wrong| wrong.key)
        };
        assert_eq!((verdict("inner"), verdict("eth0")), (Err("parent".into()), Ok(())));
    }
}
