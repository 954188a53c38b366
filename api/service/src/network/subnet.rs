//! Chooses subnets: `auto` becomes a private subnet that neither the cluster nor this host uses.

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

/// Where subnets of bridges that span the cluster come from, in this order, with the prefix lengths of the block and of a
/// subnet. Container platforms and clouds do not use the first block by default.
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

/// Returns a warning if the subnet has changed from `before`, and no longer contains some fixed addresses.
pub(crate) fn stranded_addresses_warning(call: &Call, before: &Network) -> Option<String> {
    let view = call.latest_view();
    let id = before.id();
    view.networks.get(&id).filter(|now| !now.subnets().eq(before.subnets()))?;
    let users = call.visible_urls(view.users_with_unusable_address(&id));
    let (first, more) = users.split_first()?;
    let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
    Some(format!("the subnet does not contain fixed addresses of {first}{more}: DHCP assigns them different ones"))
}

/// Returns a warning if a change of a bridge takes effect in running instances only after a restart.
pub(crate) fn restart_warning(call: &Call, before: &Network) -> Option<String> {
    const NAMED: usize = 10;
    let view = call.latest_view();
    let current = view.networks.get(&before.id()).filter(|current| current.kind == NetworkKind::Bridge)?;
    let mtu = bridge::BRIDGE_MTU.name();
    let what = match () {
        () if before.subnet4().is_some() && current.subnet4() != before.subnet4() => "addresses",
        () if current.config_value(mtu) != before.config_value(mtu) => "MTU",
        () => return None,
    };
    let running = view.instances.values().filter(|one| one.runs() && call.caller.is_allowed_in(&one.project));
    let users = running.filter(|one| {
        let devices = view.parsed_devices(&one.project, &one.spec);
        devices
            .iter()
            .filter_map(|(_, device)| view.network_of_nic(&one.project, device.nic()?))
            .any(|on| on.is_same_network(current))
    });
    let mut names: Vec<String> = users.map(|one| one.name.to_string()).collect();
    names.sort();
    let more = if names.len() > NAMED { format!(" and {} more", names.len() - NAMED) } else { String::new() };
    names.truncate(NAMED);
    (!names.is_empty())
        .then(|| format!("running instances keep their {what} until they restart: {}{more}", names.join(", ")))
}

/// Resolves every `auto` in the configuration. A new network without explicit addresses gets one of each family, except
/// a bridge on a host without IPv6, and one that should have no IPv4; a logical network also gets an uplink. An
/// existing network that is set to `auto` again keeps its addresses.
pub(crate) fn resolve_auto(
    view: &StateView,
    project: &ProjectName,
    kind: NetworkKind,
    mut config: Map,
    existing: Option<&Network>,
) -> Result<Map, Error> {
    config.retain(|key, value| !value.is_empty() && instance::VOLATILE.wildcard_part(key).is_none());
    if kind == NetworkKind::Physical {
        return Ok(config);
    }
    if kind == NetworkKind::Ovn && !config.contains_key(UPLINK_KEY) {
        config.insert(UPLINK_KEY.into(), only_uplink(view, project)?);
    }
    let spans = kind == NetworkKind::Bridge && span::has_cluster_scope(&config);
    if spans {
        config.entry(bridge::BRIDGE_MTU.name().into()).or_insert_with(|| tunnel_mtu(view).to_string());
    }
    let uses_nat = config.get(UPLINK_KEY).is_none_or(|uplink| uplink != "none");
    let is_auto = |config: &Map, key: &str, default: &str| config.get(key).map_or(default, String::as_str) == "auto";
    let existing_address =
        |key: &str| existing.and_then(|n| n.config.get(key)).filter(|v| v.parse::<IpNet>().is_ok()).cloned();
    let default4 = if existing.is_some() { "none" } else { "auto" };
    if is_auto(&config, IPV4_ADDRESS_KEY, default4) {
        let address = match existing_address(IPV4_ADDRESS_KEY) {
            Some(address) => address,
            None if spans => free_cluster_subnet(&used_subnets(view))
                .ok_or_else(|| no_free_subnet_error(IPV4_ADDRESS_KEY))?
                .to_string(),
            None => {
                free_ipv4_subnet(&used_subnets(view)).ok_or_else(|| no_free_subnet_error(IPV4_ADDRESS_KEY))?.to_string()
            }
        };
        config.insert(IPV4_ADDRESS_KEY.into(), address);
        if uses_nat {
            config.entry(nat_key(true).into()).or_insert_with(|| "true".into());
        }
    }
    let has_ipv4 = config.get(IPV4_ADDRESS_KEY).is_some_and(|address| address != "none");
    let default6 = match kind {
        NetworkKind::Ovn if existing.is_none() => "auto",
        NetworkKind::Bridge if existing.is_none() && has_ipv4 && has_ipv6() => "auto",
        NetworkKind::Ovn | NetworkKind::Bridge | NetworkKind::Physical => "none",
    };
    if is_auto(&config, IPV6_ADDRESS_KEY, default6) {
        let address = match existing_address(IPV6_ADDRESS_KEY) {
            Some(address) => address,
            None => {
                free_ipv6_subnet(&used_subnets(view)).ok_or_else(|| no_free_subnet_error(IPV6_ADDRESS_KEY))?.to_string()
            }
        };
        config.insert(IPV6_ADDRESS_KEY.into(), address);
        if uses_nat {
            config.entry(nat_key(false).into()).or_insert_with(|| "true".into());
        }
    }
    check_bridge_address(&config)?;
    Ok(config)
}

/// Returns the MTU inside a tunnel from this member. The other members are assumed to have the same.
fn tunnel_mtu(view: &StateView) -> u32 {
    let cluster = view.members.values().filter_map(|member| member.announced.cluster_address.parse().ok());
    let cluster: Vec<IpAddr> = cluster.map(|address: std::net::SocketAddr| address.ip()).collect();
    let link_mtu = cluster.iter().filter(|ip| !ip.is_loopback()).find_map(|ip| super::host::mtu_for_address(*ip));
    // A host name may stand for an address of either family.
    let overhead = span::overhead(cluster.first().copied().unwrap_or(Ipv6Addr::UNSPECIFIED.into()));
    link_mtu.unwrap_or(ETHERNET_MTU).saturating_sub(overhead).max(MIN_IPV6_MTU)
}

/// Whether this host has IPv6. The other members are assumed to be the same.
fn has_ipv6() -> bool {
    fs::read_to_string("/proc/sys/net/ipv6/conf/all/disable_ipv6").is_ok_and(|disabled| disabled.trim() == "0")
}

/// Returns the uplink of a logical network that names none: the only physical network open to the project.
fn only_uplink(view: &StateView, project: &ProjectName) -> Result<String, Error> {
    let is_usable = |n: &&Network| n.kind == NetworkKind::Physical && view.may_use_uplink(project, &n.name);
    let mut physical = view.networks.values().filter(is_usable);
    match (physical.next(), physical.next()) {
        (Some(only), None) => Ok(only.name.to_string()),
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

/// Returns the subnets in use: those of the cluster's networks and this host's interfaces and routes, those that are routed to
/// networks, and the members' addresses.
fn used_subnets(view: &StateView) -> Vec<IpNet> {
    let networks = view
        .networks
        .values()
        .flat_map(|n| [n.subnet4().map(IpNet::V4), n.subnet6().map(IpNet::V6)].into_iter().flatten());
    let members = view.members.values().flat_map(|member| member.addresses()).map(|own| IpNet::from(own.ip()));
    let routed = view.networks.values().flat_map(Network::routes);
    let table = fs::read_to_string("/proc/net/route").unwrap_or_default();
    let of_host = span::host_routes(&table).map(|(_, net)| IpNet::V4(net));
    networks.chain(routed).chain(members).chain(super::host::interface_addresses(|_| true)).chain(of_host).collect()
}

fn overlaps(candidate: IpNet, used: &[IpNet]) -> bool {
    used.iter().any(|u| u.contains(&candidate.network()) || candidate.contains(&u.network()))
}

fn free_ipv4_subnet(used: &[IpNet]) -> Option<IpNet> {
    let mut random = rand::rng();
    (0..MAX_SUBNET_ATTEMPTS).find_map(|_| {
        let address = Ipv4Addr::new(10, random.random_range(1..255), random.random_range(0..255), 1);
        let net = IpNet::V4(Ipv4Net::new(address, 24).ok()?);
        (!overlaps(net, used)).then_some(net)
    })
}

/// Returns the first address of a free subnet that holds the instances of a whole cluster.
fn free_cluster_subnet(used: &[IpNet]) -> Option<IpNet> {
    CLUSTER_SUBNET_BLOCKS.into_iter().find_map(|(block, width, prefix)| {
        let subnets = Ipv4Net::new(block, width).ok()?.subnets(prefix).ok()?;
        let free = subnets.filter(|net| !overlaps(IpNet::V4(*net), used)).choose(&mut rand::rng())?;
        Ipv4Net::new(free.hosts().next()?, prefix).ok().map(IpNet::V4)
    })
}

fn free_ipv6_subnet(used: &[IpNet]) -> Option<IpNet> {
    let mut random = rand::rng();
    (0..MAX_SUBNET_ATTEMPTS).find_map(|_| {
        // A unique local address with a random global id (RFC 4193).
        let part = |random: &mut rand::rngs::ThreadRng| random.random::<u16>();
        let id = [0xfd42, part(&mut random), part(&mut random), part(&mut random)];
        let address = Ipv6Addr::new(id[0], id[1], id[2], id[3], 0, 0, 0, 1);
        let net = IpNet::V6(Ipv6Net::new(address, 64).ok()?);
        (!overlaps(net, used)).then_some(net)
    })
}

#[cfg(test)]
mod tests {
    use basalt_model::testing::map;

    use super::*;

    #[test]
    fn auto_becomes_concrete_and_masqueraded() {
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
        let all = ProjectName::default_project();
        let config = resolve_auto(&view, &all, NetworkKind::Bridge, map(&[("ipv4.address", "none")]), None).unwrap();
        assert_eq!(config, map(&[("ipv4.address", "none")]));
        let given = map(&[("ipv4.address", "10.3.4.1/24"), ("ipv6.address", "none")]);
        assert_eq!(resolve_auto(&view, &all, NetworkKind::Bridge, given.clone(), None).unwrap(), given);
        for bad in ["10.3.4.0/24", "10.3.4.255/24", "10.3.4.1/32"] {
            assert!(
                resolve_auto(&view, &all, NetworkKind::Bridge, map(&[("ipv4.address", bad)]), None).is_err(),
                "{bad}"
            );
        }
    }

    #[test]
    fn logical_networks_get_both_families_and_an_uplink() {
        let view = StateView::default();
        let all = ProjectName::default_project();
        assert!(
            resolve_auto(&view, &all, NetworkKind::Ovn, Map::new(), None).unwrap_err().to_string().contains("network")
        );
        let config = resolve_auto(&view, &all, NetworkKind::Ovn, map(&[("network", "none")]), None).unwrap();
        assert!(config["ipv4.address"].ends_with("/24") && config["ipv6.address"].ends_with("/64"));
        assert!(!config.contains_key("ipv4.nat") && !config.contains_key("ipv6.nat"));
        let config =
            resolve_auto(&view, &all, NetworkKind::Ovn, map(&[("network", "up"), ("ipv6.address", "none")]), None)
                .unwrap();
        assert_eq!((config["ipv4.nat"].as_str(), config.get("ipv6.nat")), ("true", None));
    }

    #[test]
    fn a_bridge_for_the_cluster_has_space_for_instances_and_headers() {
        let view = StateView::default();
        let all = ProjectName::default_project();
        let config = resolve_auto(&view, &all, NetworkKind::Bridge, map(&[("bridge.scope", "cluster")]), None).unwrap();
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
