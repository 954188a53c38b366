//! Network ports. In this file, a port is an instance's interface whose addresses are stored in the cluster state. Such
//! interfaces are on logical networks, and on bridges that span the cluster (`bridge.scope=cluster`).

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use super::subnet::{is_usable4, is_usable6};
use super::{Network, NetworkKind, NicAddress, eui64};
use crate::device::{self, Device, Filter, ManagedSettings, Nic, Rates};
use crate::instance::{Devices, Instance, Intent};
use crate::keys::bridge;
use crate::keys::instance::guest_interface_name_key;
use crate::{ClusterState, Mac, ProfileName, ProjectName};

/// An instance's interface on a logical network, or on a bridge that spans the cluster.
#[derive(Debug, Clone)]
pub struct Port<'a> {
    pub instance: &'a Instance,
    pub device: String,
    /// Whether the interface is the guest's `eth0`.
    pub is_primary: bool,
    pub network: &'a Network,
    /// The MAC address; `None` until one is generated.
    pub mac: Option<Mac>,
    /// Addresses set by the user.
    pub fixed_addresses: (Option<Ipv4Addr>, Option<Ipv6Addr>),
    pub rate_limits: Rates,
    /// The filters on the source MAC and IP addresses of the guest's packets.
    pub filter: Filter,
    /// Routes and access control lists of the interface.
    pub managed_settings: ManagedSettings,
    /// The addresses that the cluster state has assigned to the interface.
    pub allocated_addresses: Option<&'a NicAddress>,
}

impl Port<'_> {
    /// Returns the port's name in the northbound database and on the integration bridge.
    pub fn name(&self) -> String {
        super::port_name(self.network.ovn_number, self.instance.id, &self.device)
    }

    /// Returns the port's addresses. On a bridge, an IPv6 address that is not fixed follows from the hardware address,
    /// and is not stored.
    pub fn addresses(&self) -> (Option<Ipv4Addr>, Option<Ipv6Addr>) {
        let (ipv4, ipv6) = self.allocated_addresses.map_or((None, None), |address| (address.ipv4, address.ipv6));
        let is_derived =
            self.network.spans_cluster() && !self.filter.is_ipv6_disabled && bridge::IPV6_DHCP.of(&self.network.config);
        if !is_derived {
            return (ipv4, ipv6);
        }
        (ipv4, ipv6.or_else(|| eui64(self.network.subnet6()?, self.mac?)))
    }
}

/// Whether a device is the guest's `eth0`, the only interface that most images configure.
pub fn is_primary(instance: &Instance, device: &str, nic: &Nic) -> bool {
    let name = nic.name.as_ref().or_else(|| instance.spec.config.get(&guest_interface_name_key(device)));
    name.map_or(device, String::as_str) == "eth0"
}

/// Predicate that selects networks.
type NetworkFilter = fn(&Network) -> bool;

fn is_logical(network: &Network) -> bool {
    network.kind == NetworkKind::Ovn
}

/// Whether the addresses of the network's interfaces are in the state.
pub(crate) fn has_stored_addresses(network: &Network) -> bool {
    is_logical(network) || network.spans_cluster()
}

/// Returns the ports of one instance on logical networks, in device order.
pub fn logical_ports_of<'a>(state: &'a ClusterState, instance: &'a Instance) -> Vec<Port<'a>> {
    instance_ports_on(state, instance, is_logical)
}

/// Returns the ports of one instance on logical networks and on bridges that span the cluster.
pub fn ports_with_stored_addresses<'a>(state: &'a ClusterState, instance: &'a Instance) -> Vec<Port<'a>> {
    instance_ports_on(state, instance, has_stored_addresses)
}

fn instance_ports_on<'a>(
    state: &'a ClusterState,
    instance: &'a Instance,
    network_filter: NetworkFilter,
) -> Vec<Port<'a>> {
    let devices = state.expanded_devices(&instance.project, &instance.spec);
    devices
        .into_iter()
        .filter_map(|(name, config)| build_port(state, instance, &name, &device::parse(&config).ok()?, network_filter))
        .collect()
}

/// Returns the ports on logical networks of all instances that have an owner and are not being deleted, in instance
/// order.
pub fn all_logical_ports(state: &ClusterState) -> Vec<Port<'_>> {
    all_ports_on(state, is_logical)
}

/// Like [`all_logical_ports`], for bridges that span the cluster.
pub fn all_spanning_ports(state: &ClusterState) -> Vec<Port<'_>> {
    all_ports_on(state, Network::spans_cluster)
}

/// Returns the ports of all placed instances on the networks that `network_filter` selects. Most instances take their
/// interfaces from the same few profiles, so each combination of profiles is parsed only once.
fn all_ports_on(state: &ClusterState, network_filter: NetworkFilter) -> Vec<Port<'_>> {
    let mut devices_by_profiles: BTreeMap<(&ProjectName, &[ProfileName]), BTreeMap<String, Device>> = BTreeMap::new();
    let mut ports = Vec::new();
    if !state.networks.values().any(network_filter) {
        return ports;
    }
    let is_placed = |i: &&Instance| i.placement.owner().is_some() && i.desired_run.intent != Intent::Deleted;
    for instance in state.instances.values().filter(is_placed) {
        let profile_devices =
            devices_by_profiles.entry((&instance.project, &instance.spec.profiles)).or_insert_with(|| {
                let spec = crate::instance::Spec { devices: Devices::new(), ..instance.spec.clone() };
                state.parsed_devices(&instance.project, &spec).into_iter().collect()
            });
        let mut instance_devices = instance.spec.devices.clone();
        state.impose_project_limits(&instance.project, &mut instance_devices);
        let mut instance_ports: Vec<Port<'_>> = profile_devices
            .iter()
            .filter(|(name, _)| !instance_devices.contains_key(*name))
            .filter_map(|(name, device)| build_port(state, instance, name, device, network_filter))
            .collect();
        let parsed_devices =
            instance_devices.iter().filter_map(|(name, config)| Some((name, device::parse(config).ok()?)));
        instance_ports.extend(
            parsed_devices.filter_map(|(name, device)| build_port(state, instance, name, &device, network_filter)),
        );
        instance_ports.sort_by(|a, b| a.device.cmp(&b.device));
        ports.append(&mut instance_ports);
    }
    ports
}

fn build_port<'a>(
    state: &'a ClusterState,
    instance: &'a Instance,
    name: &str,
    device: &Device,
    network_filter: NetworkFilter,
) -> Option<Port<'a>> {
    let nic = device.nic()?;
    let network = state.network_of_nic(&instance.project, nic).filter(|network| network_filter(network))?;
    // After a bridge's subnet has changed, fixed addresses that no longer fit are ignored, and new ones are assigned.
    let fits4 =
        |ip: &Ipv4Addr| is_logical(network) || network.subnet4().is_some_and(|net| is_usable4(network, net, *ip));
    let fits6 = |ip: &Ipv6Addr| is_logical(network) || network.subnet6().is_some_and(|net| is_usable6(net, *ip));
    Some(Port {
        instance,
        device: name.to_owned(),
        is_primary: is_primary(instance, name, nic),
        network,
        mac: instance.spec.mac(name, nic.mac),
        fixed_addresses: (nic.ipv4.filter(fits4), nic.ipv6.filter(fits6)),
        rate_limits: state.enforced_rates(&instance.project, nic.rate_limits),
        filter: nic.filter,
        managed_settings: nic.managed_settings.clone(),
        allocated_addresses: state.nic_addresses.get(&(instance.id, name.to_owned())),
    })
}
