//! Chooses subnets: `auto` becomes a private subnet that neither the cluster nor this host uses. The model's module
//! `span` is about bridges that span the cluster over VXLAN tunnels.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_model::keys::{bridge, instance, logical};
use basalt_model::network::{Network, NetworkKind, nat_key, span};
use basalt_model::{ProjectName, StateView};
use basalt_runtime::fs;
use basalt_types::Map;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use rand::RngExt;
use rand::seq::IteratorRandom;

use crate::call::Call;
use crate::error::Error;

const IPV4_ADDRESS_KEY: &str = logical::IPV4_ADDRESS.name();

const IPV6_ADDRESS_KEY: &str = logical::IPV6_ADDRESS.name();

const UPLINK_KEY: &str = logical::NETWORK.name();

/// Number of random subnets to try.
const MAX_SUBNET_ATTEMPTS: usize = 1000;

/// Address blocks from which bridges that span the cluster get their subnets, in order of preference, as (address of
/// the block, prefix length of the block, prefix length of a subnet). Container platforms and clouds do not use the
/// first block by default.
const CLUSTER_SUBNET_BLOCKS: [(Ipv4Addr, u8, u8); 4] = [
    (Ipv4Addr::new(10, 208, 0, 0), 12, 18),
    (Ipv4Addr::new(10, 0, 0, 0), 8, 18),
    (Ipv4Addr::new(172, 16, 0, 0), 12, 18),
    (Ipv4Addr::new(192, 168, 128, 0), 17, 19),
];

/// MTU of a link about which nothing is known.
const ETHERNET_MTU: u32 = 1500;

/// The lowest MTU with which IPv6 works.
const MIN_IPV6_MTU: u32 = 1280;

/// Returns a warning if an update has changed the subnet of `old_network`, and instances or profiles have fixed
/// addresses outside the new subnet.
pub(crate) fn stranded_addresses_warning(call: &Call, old_network: &Network) -> Option<String> {
    let view = call.latest_view();
    let id = old_network.id();
    view.networks.get(&id).filter(|new_network| !new_network.subnets().eq(old_network.subnets()))?;
    let users = call.visible_urls(view.users_with_unusable_address(&id));
    let (first_user, other_users) = users.split_first()?;
    let suffix = if other_users.is_empty() { String::new() } else { format!(" and {} more", other_users.len()) };
    Some(format!(
        "the subnet does not contain fixed addresses of {first_user}{suffix}: DHCP assigns them different ones"
    ))
}

/// Returns a warning if a change of a bridge takes effect in running instances only after a restart.
pub(crate) fn restart_warning(call: &Call, old_network: &Network) -> Option<String> {
    const MAX_NAMED_INSTANCES: usize = 10;
    let view = call.latest_view();
    let new_network =
        view.networks.get(&old_network.id()).filter(|new_network| new_network.kind == NetworkKind::Bridge)?;
    let mtu_key = bridge::BRIDGE_MTU.name();
    let changed_setting = match () {
        () if old_network.subnet4().is_some() && new_network.subnet4() != old_network.subnet4() => "addresses",
        () if new_network.config_value(mtu_key) != old_network.config_value(mtu_key) => "MTU",
        () => return None,
    };
    let running_instances = view
        .instances
        .values()
        .filter(|guest| guest.is_running_or_frozen() && call.caller.is_allowed_in(&guest.project));
    let users = running_instances.filter(|guest| {
        let devices = view.parsed_devices(&guest.project, &guest.spec);
        devices
            .iter()
            .filter_map(|(_, device)| view.network_of_nic(&guest.project, device.nic()?))
            .any(|nic_network| nic_network.is_same_network(new_network))
    });
    let mut names: Vec<String> = users.map(|guest| guest.name.to_string()).collect();
    names.sort();
    let suffix = if names.len() > MAX_NAMED_INSTANCES {
        format!(" and {} more", names.len() - MAX_NAMED_INSTANCES)
    } else {
        String::new()
    };
    names.truncate(MAX_NAMED_INSTANCES);
    (!names.is_empty()).then(|| {
        format!("running instances keep their {changed_setting} until they restart: {}{suffix}", names.join(", "))
    })
}

/// Resolves every `auto` in the configuration. A new network without explicit addresses gets an IPv4 and an IPv6
/// subnet. A bridge gets no IPv6 subnet by default if this host lacks IPv6, or if `ipv4.address` is `none`. A logical
/// network also gets an uplink. An existing network that is set to `auto` again keeps its addresses.
pub(crate) fn resolve_auto(
    view: &StateView,
    project: &ProjectName,
    kind: NetworkKind,
    mut config: Map,
    existing_network: Option<&Network>,
) -> Result<Map, Error> {
    // Drop empty values and the `volatile.*` keys.
    config.retain(|key, value| !value.is_empty() && instance::VOLATILE.wildcard_part(key).is_none());
    if kind == NetworkKind::Physical {
        return Ok(config);
    }
    if kind == NetworkKind::Ovn && !config.contains_key(UPLINK_KEY) {
        config.insert(UPLINK_KEY.into(), only_uplink(view, project)?);
    }
    let spans_cluster = kind == NetworkKind::Bridge && span::has_cluster_scope(&config);
    if spans_cluster {
        config.entry(bridge::BRIDGE_MTU.name().into()).or_insert_with(|| tunnel_mtu(view).to_string());
    }
    let uses_nat = config.get(UPLINK_KEY).is_none_or(|uplink| uplink != "none");
    let is_auto = |config: &Map, key: &str, default: &str| config.get(key).map_or(default, String::as_str) == "auto";
    let existing_address =
        |key: &str| existing_network.and_then(|n| n.config.get(key)).filter(|v| v.parse::<IpNet>().is_ok()).cloned();
    let ipv4_default = if existing_network.is_some() { "none" } else { "auto" };
    if is_auto(&config, IPV4_ADDRESS_KEY, ipv4_default) {
        let address = match existing_address(IPV4_ADDRESS_KEY) {
            Some(address) => address,
            None if spans_cluster => free_cluster_subnet(&used_subnets(view))
                .ok_or_else(|| no_free_subnet_error(IPV4_ADDRESS_KEY))?
                .to_string(),
            None => {
                free_ipv4_subnet(&used_subnets(view)).ok_or_else(|| no_free_subnet_error(IPV4_ADDRESS_KEY))?.to_string()
            }
        };
        config.insert(IPV4_ADDRESS_KEY.into(), address);
        if uses_nat {
            let is_ipv4 = true;
            config.entry(nat_key(is_ipv4).into()).or_insert_with(|| "true".into());
        }
    }
    let has_ipv4 = config.get(IPV4_ADDRESS_KEY).is_some_and(|address| address != "none");
    let ipv6_default = match kind {
        NetworkKind::Ovn if existing_network.is_none() => "auto",
        NetworkKind::Bridge if existing_network.is_none() && has_ipv4 && has_ipv6() => "auto",
        NetworkKind::Ovn | NetworkKind::Bridge | NetworkKind::Physical => "none",
    };
    if is_auto(&config, IPV6_ADDRESS_KEY, ipv6_default) {
        let address = match existing_address(IPV6_ADDRESS_KEY) {
            Some(address) => address,
            None => {
                free_ipv6_subnet(&used_subnets(view)).ok_or_else(|| no_free_subnet_error(IPV6_ADDRESS_KEY))?.to_string()
            }
        };
        config.insert(IPV6_ADDRESS_KEY.into(), address);
        if uses_nat {
            let is_ipv4 = false;
            config.entry(nat_key(is_ipv4).into()).or_insert_with(|| "true".into());
        }
    }
    check_bridge_address(&config)?;
    Ok(config)
}

/// Returns the MTU inside a tunnel from this member. The other members are assumed to have the same MTU.
fn tunnel_mtu(view: &StateView) -> u32 {
    let cluster_addresses = view.members.values().filter_map(|member| member.announced.cluster_address.parse().ok());
    let cluster_addresses: Vec<IpAddr> = cluster_addresses.map(|address: std::net::SocketAddr| address.ip()).collect();
    let link_mtu =
        cluster_addresses.iter().filter(|ip| !ip.is_loopback()).find_map(|ip| super::host::mtu_for_address(*ip));
    // If all members are known only by host names, which may resolve to either family, assume IPv6 with its larger
    // header.
    let overhead =
        span::tunnel_overhead_bytes(cluster_addresses.first().copied().unwrap_or(Ipv6Addr::UNSPECIFIED.into()));
    link_mtu.unwrap_or(ETHERNET_MTU).saturating_sub(overhead).max(MIN_IPV6_MTU)
}

/// Whether this host has IPv6. The other members are assumed to be the same.
fn has_ipv6() -> bool {
    fs::read_to_string("/proc/sys/net/ipv6/conf/all/disable_ipv6").is_ok_and(|disabled| disabled.trim() == "0")
}

/// Returns the uplink of a logical network that names none: the only physical network that the project may use.
fn only_uplink(view: &StateView, project: &ProjectName) -> Result<String, Error> {
    let is_usable = |n: &&Network| n.kind == NetworkKind::Physical && view.may_use_uplink(project, &n.name);
    let mut uplinks = view.networks.values().filter(is_usable);
    match (uplinks.next(), uplinks.next()) {
        (Some(uplink), None) => Ok(uplink.name.to_string()),
        (None, _) | (Some(_), Some(_)) => {
            let why = "is missing: specify the uplink, a network of type physical or bridge, or none for an isolated \
                 network";
            Err(Error::invalid("config.network", why))
        }
    }
}

fn no_free_subnet_error(key: &str) -> Error {
    Error::invalid(key, "no free private subnet was found: specify one")
}

/// Checks that the bridge's own address is a valid host address.
fn check_bridge_address(config: &Map) -> Result<(), Error> {
    for key in [IPV4_ADDRESS_KEY, IPV6_ADDRESS_KEY] {
        let Some(net) = config.get(key).and_then(|v| v.parse::<IpNet>().ok()) else { continue };
        let is_too_small = net.max_prefix_len() - net.prefix_len() < 2;
        if is_too_small || net.addr() == net.network() || (net.addr().is_ipv4() && net.addr() == net.broadcast()) {
            return Err(Error::invalid(key, format!("{net} is not the address of a host in its subnet")));
        }
    }
    Ok(())
}

/// Returns the subnets in use: the subnets of the cluster's networks, the subnets that are routed to those networks,
/// the members' addresses, and the subnets of this host's interfaces and routes.
fn used_subnets(view: &StateView) -> Vec<IpNet> {
    let networks = view
        .networks
        .values()
        .flat_map(|n| [n.subnet4().map(IpNet::V4), n.subnet6().map(IpNet::V6)].into_iter().flatten());
    let members = view.members.values().flat_map(|member| member.addresses()).map(|address| IpNet::from(address.ip()));
    let routed_subnets = view.networks.values().flat_map(Network::routes);
    let routing_table = fs::read_to_string("/proc/net/route").unwrap_or_default();
    let host_routes = span::host_routes(&routing_table).map(|(_, net)| IpNet::V4(net));
    networks
        .chain(routed_subnets)
        .chain(members)
        .chain(super::host::interface_addresses(|_| true))
        .chain(host_routes)
        .collect()
}

fn overlaps(candidate: IpNet, subnets_in_use: &[IpNet]) -> bool {
    subnets_in_use.iter().any(|u| u.contains(&candidate.network()) || candidate.contains(&u.network()))
}

fn free_ipv4_subnet(subnets_in_use: &[IpNet]) -> Option<IpNet> {
    let mut random = rand::rng();
    (0..MAX_SUBNET_ATTEMPTS).find_map(|_| {
        let address = Ipv4Addr::new(10, random.random_range(1..255), random.random_range(0..255), 1);
        let net = IpNet::V4(Ipv4Net::new(address, 24).ok()?);
        (!overlaps(net, subnets_in_use)).then_some(net)
    })
}

/// Returns the first address of a free subnet that is large enough for the instances of a whole cluster.
fn free_cluster_subnet(subnets_in_use: &[IpNet]) -> Option<IpNet> {
    CLUSTER_SUBNET_BLOCKS.into_iter().find_map(|(block, block_prefix_len, subnet_prefix_len)| {
        let subnets = Ipv4Net::new(block, block_prefix_len).ok()?.subnets(subnet_prefix_len).ok()?;
        let free_subnet = subnets.filter(|net| !overlaps(IpNet::V4(*net), subnets_in_use)).choose(&mut rand::rng())?;
        Ipv4Net::new(free_subnet.hosts().next()?, subnet_prefix_len).ok().map(IpNet::V4)
    })
}

fn free_ipv6_subnet(subnets_in_use: &[IpNet]) -> Option<IpNet> {
    let mut random = rand::rng();
    (0..MAX_SUBNET_ATTEMPTS).find_map(|_| {
        // A unique local address with a random global id (RFC 4193).
        let random_segment = |random: &mut rand::rngs::ThreadRng| random.random::<u16>();
        let prefix_segments =
            [0xfd42, random_segment(&mut random), random_segment(&mut random), random_segment(&mut random)];
        let address =
            Ipv6Addr::new(prefix_segments[0], prefix_segments[1], prefix_segments[2], prefix_segments[3], 0, 0, 0, 1);
        let net = IpNet::V6(Ipv6Net::new(address, 64).ok()?);
        (!overlaps(net, subnets_in_use)).then_some(net)
    })
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn auto_becomes_a_subnet_with_nat() {
        let config =
            resolve_auto(&StateView::default(), &ProjectName::default_project(), NetworkKind::Bridge, Map::new(), None)
                .unwrap();
        let net: IpNet = config["ipv4.address"].parse().unwrap();
        assert_eq!(net.prefix_len(), 24);
        assert_eq!(config["ipv4.nat"], "true");
        for key in ["ipv6.address", "ipv6.nat"] {
            assert_eq!(config.contains_key(key), has_ipv6(), "{key}");
        }
    }

    #[test]
    fn none_stays_none_and_own_addresses_are_kept() {
        let view = StateView::default();
        let project = ProjectName::default_project();
        let config =
            resolve_auto(&view, &project, NetworkKind::Bridge, map(&[("ipv4.address", "none")]), None).unwrap();
        assert_eq!(config, map(&[("ipv4.address", "none")]));
        let given = map(&[("ipv4.address", "10.3.4.1/24"), ("ipv6.address", "none")]);
        assert_eq!(resolve_auto(&view, &project, NetworkKind::Bridge, given.clone(), None).unwrap(), given);
        for bad in ["10.3.4.0/24", "10.3.4.255/24", "10.3.4.1/32"] {
            assert!(
                resolve_auto(&view, &project, NetworkKind::Bridge, map(&[("ipv4.address", bad)]), None).is_err(),
                "{bad}"
            );
        }
    }

    #[test]
    fn logical_networks_get_both_families_and_an_uplink() {
        let view = StateView::default();
        let project = ProjectName::default_project();
        assert!(
            resolve_auto(&view, &project, NetworkKind::Ovn, Map::new(), None)
                .unwrap_err()
                .to_string()
                .contains("network")
        );
        let config = resolve_auto(&view, &project, NetworkKind::Ovn, map(&[("network", "none")]), None).unwrap();
        assert!(config["ipv4.address"].ends_with("/24") && config["ipv6.address"].ends_with("/64"));
        assert!(!config.contains_key("ipv4.nat") && !config.contains_key("ipv6.nat"));
        let config =
            resolve_auto(&view, &project, NetworkKind::Ovn, map(&[("network", "up"), ("ipv6.address", "none")]), None)
                .unwrap();
        assert_eq!((config["ipv4.nat"].as_str(), config.get("ipv6.nat")), ("true", None));
    }

    #[test]
    fn a_bridge_for_the_cluster_has_space_for_instances_and_headers() {
        let view = StateView::default();
        let project = ProjectName::default_project();
        let config =
            resolve_auto(&view, &project, NetworkKind::Bridge, map(&[("bridge.scope", "cluster")]), None).unwrap();
        assert!(config["ipv4.address"].ends_with(".1/18"), "{config:?}");
        assert_eq!(config["bridge.mtu"], "1430");
        let elsewhere = free_cluster_subnet(&["10.0.0.0/8".parse().unwrap()]).unwrap();
        assert!(elsewhere.to_string().starts_with("172."), "{elsewhere}");
    }

    #[test]
    fn used_subnets_are_avoided() {
        let used: Vec<IpNet> = (1..255)
            .filter(|second| *second != 77)
            .map(|second| format!("10.{second}.0.0/16").parse().unwrap())
            .collect();
        let net = (0..50).find_map(|_| free_ipv4_subnet(&used)).unwrap();
        assert!(net.to_string().starts_with("10.77."), "{net}");
    }
}
