//! Rules for guest interfaces on bridges, from their device configuration: rate limits and filters.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use basalt_model::device::{Device, ManagedSettings, Nic, Parent, Rates};
use basalt_model::instance::Instance;
use basalt_model::network::{Network, NetworkKind, eui64};
use basalt_model::restriction::confinement;
use basalt_model::{ClusterState, Mac};
use basalt_net::{HwAddr, IfName, PortRules, SourceFilter, Unbridged};

use crate::device::nic;

/// Returns the rules for those interfaces of an instance that need any. Interfaces on logical networks get none,
/// because Open vSwitch enforces their limits and filters.
pub(crate) fn rules_for_instance(state: &ClusterState, instance: &Instance) -> Vec<PortRules> {
    let devices = state.parsed_devices(&instance.project, &instance.spec);
    devices.iter().filter_map(|(name, device)| rules_for_nic(state, instance, name, device.nic()?)).collect()
}

/// The network and addresses of an interface.
struct Addressing<'a> {
    network: Option<&'a Network>,
    mac: Option<Mac>,
    /// The fixed or assigned addresses, and the IPv6 address that is derived from the MAC address.
    addresses: (Vec<Ipv4Addr>, Vec<Ipv6Addr>),
}

/// Returns `None` for an interface on a managed network that is not a bridge.
fn addressing<'a>(state: &'a ClusterState, instance: &Instance, name: &str, nic: &Nic) -> Option<Addressing<'a>> {
    let network = state.network_of_nic(&instance.project, nic);
    if network.is_some_and(|network| network.kind != NetworkKind::Bridge) {
        return None;
    }
    let mac = instance.spec.mac(name, nic.mac);
    let derive_ipv6 =
        || if nic.filter.is_ipv6_disabled { None } else { eui64(network.and_then(Network::subnet6)?, mac?) };
    let assigned_ipv4 = state.nic_addresses.get(&(instance.id, name.to_owned())).and_then(|assignment| assignment.ipv4);
    let addresses =
        (assigned_ipv4.or(nic.ipv4).into_iter().collect(), nic.ipv6.into_iter().chain(derive_ipv6()).collect());
    Some(Addressing { network, mac, addresses })
}

fn rules_for_nic(state: &ClusterState, instance: &Instance, name: &str, device: &Nic) -> Option<PortRules> {
    let Nic { filter, managed_settings, .. } = device;
    let rates = state.enforced_rates(&instance.project, device.rate_limits);
    let Addressing { network, mac, addresses: (ipv4, ipv6) } = addressing(state, instance, name, device)?;
    let has_acls = managed_settings.has_acls();
    let needs_source_filter =
        filter.filters_mac == Some(true) || filter.filters_ipv4 || filter.filters_ipv6 || has_acls;
    // ACLs need source address filters only for routed traffic. A bridge without subnets only connects the guest to a
    // LAN, whose own servers assign its addresses. Such a guest is filtered only if it has fixed addresses.
    let has_subnets = network.is_some_and(|network| network.subnets().next().is_some());
    let has_acl_filters = has_acls && (has_subnets || device.addresses().next().is_some());
    // A confined guest needs no source filter here. Confinement checks the same source addresses with nftables sets,
    // whose cost does not grow with the number of guests. The exception is an interface whose `ipv4.address` or
    // `ipv6.address` is `none`, which `disabled_address_key` detects.
    let is_confined = confinement::of(state, &instance.project)
        .is_some_and(|project_confinement| project_confinement.filters_addresses);
    let needs_source_filter =
        needs_source_filter && !(is_confined && network.is_some() && filter.disabled_address_key().is_none());
    let source = needs_source_filter.then(|| SourceFilter {
        mac: mac.map(|mac| HwAddr(mac.0)),
        ipv4: (filter.filters_ipv4 || has_acl_filters).then_some(ipv4),
        ipv6: (filter.filters_ipv6 || has_acl_filters).then_some(ipv6),
        routes: managed_settings.routes.clone(),
        // Whether the guest may answer DHCP requests.
        serves_dhcp: !network.is_some_and(Network::spans_cluster),
    });
    let unbridged = match device.parent {
        Parent::PointToPoint => Some(Unbridged::PointToPoint),
        Parent::Routed(_) => Some(Unbridged::Routed),
        Parent::Network(_) | Parent::Bridge(_) | Parent::Ipvlan(_) | Parent::Macvlan(_) | Parent::Physical(_) => None,
    };
    if rates == Rates::default() && source.is_none() && !filter.isolated && unbridged.is_none() {
        return None;
    }
    let name = IfName::new(nic::host_interface_name(instance.id, name)).ok()?;
    Some(PortRules { name, rates, source_filter: source, isolated: filter.isolated, unbridged_kind: unbridged })
}

/// A guest interface on a managed bridge.
pub(super) struct Interface<'a> {
    pub(super) network: &'a Network,
    /// Its end on the host.
    pub(super) port: IfName,
    pub(super) mac: HwAddr,
    /// The addresses that follow from the cluster state. Those that a member's DHCP server chooses are not included.
    pub(super) addresses: Vec<IpAddr>,
    /// The settings that need a managed network, such as ACLs and routes.
    pub(super) managed_settings: ManagedSettings,
    /// Whether its instance has a proxy with `nat=true`.
    pub(super) has_nat_proxy: bool,
}

/// Returns the interfaces of an instance on managed bridges. Interfaces without a MAC address are left out,
/// because they are not in use yet.
pub(super) fn managed_bridge_interfaces<'a>(state: &'a ClusterState, instance: &Instance) -> Vec<Interface<'a>> {
    let devices = state.parsed_devices(&instance.project, &instance.spec);
    let has_nat_proxy = devices.iter().any(|(_, device)| matches!(device, Device::Proxy(proxy) if proxy.nat));
    let to_interface = |(name, device): &(String, Device)| {
        let device = device.nic()?;
        let Addressing { network, mac, addresses: (ipv4, ipv6) } = addressing(state, instance, name, device)?;
        Some(Interface {
            network: network?,
            port: IfName::new(nic::host_interface_name(instance.id, name)).ok()?,
            mac: HwAddr(mac?.0),
            addresses: ipv4.into_iter().map(IpAddr::V4).chain(ipv6.into_iter().map(IpAddr::V6)).collect(),
            managed_settings: device.managed_settings.clone(),
            has_nat_proxy,
        })
    };
    devices.iter().filter_map(to_interface).collect()
}
