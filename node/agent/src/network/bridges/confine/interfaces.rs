//! Describes the interfaces of an instance on managed bridges, with their assigned addresses, for confinement (the
//! isolation of restricted projects).

use std::net::{IpAddr, Ipv4Addr};

use basalt_model::device::Nic;
use basalt_model::instance::Instance;
use basalt_model::keys::{bridge, nic, project};
use basalt_model::network::subnet::{is_usable4, is_usable6};
use basalt_model::network::{Network, NetworkKind, eui64, port, tunnel};
use basalt_model::restriction::confinement;
use basalt_model::{Mac, NetworkName, NodeId, ProjectName, StateView, Timestamp};
use basalt_net::{DnsName, HwAddr, IfName};
use ipnet::IpNet;

use crate::device::nic::{MAC_PREFIX, host_interface_name};
use crate::network::bridges::spec::{names, stays_stopped};

/// What confinement needs to know about an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Guest {
    pub(super) project: ProjectName,
    /// DNS name, relative to a bridge's domain.
    pub(super) name: Option<DnsName>,
    pub(super) created_at: Timestamp,
    /// Whether the instance is on this member, or moving to it.
    pub(super) is_here_or_incoming: bool,
    pub(super) is_stopped: bool,
    /// The interfaces on managed bridges. The guest's primary interface, `eth0`, comes first.
    pub(super) interfaces: Vec<Interface>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) device: String,
    pub(super) host_interface: IfName,
    pub(super) bridge: NetworkName,
    pub(super) mac: Option<HwAddr>,
    pub(super) ipv4: Ipv4Assignment,
    pub(super) ipv6: Vec<IpAddr>,
    pub(super) routes: Vec<IpNet>,
    /// Why the guest may not start with this interface.
    pub(super) refusal_reason: Option<String>,
}

/// How an interface gets its IPv4 address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ipv4Assignment {
    None,
    /// The address is in the replicated state: the user has set it, or the cluster has assigned it.
    Known(Ipv4Addr),
    /// This member reserves an address in its DHCP server. The value is the interface's fixed address, if it has one,
    /// which is reserved if it is free.
    Reserved(Option<Ipv4Addr>),
}

/// Whether external interfaces or tunnels connect a bridge to machines whose addresses the cluster does not know.
pub(super) fn has_external_machines(network: &Network) -> bool {
    network.config_value(bridge::BRIDGE_EXTERNAL_INTERFACES.name()).is_some() || !tunnel::tunnels_of(network).is_empty()
}

/// Whether the DHCP server of each member chooses the IPv4 addresses on a bridge.
pub(super) fn uses_dynamic_leases(network: &Network) -> bool {
    !network.spans_cluster() && network.has_dhcp() && network.subnet4().is_some()
}

pub(super) fn describe_guest(view: &StateView, instance: &Instance, local_member: NodeId) -> Guest {
    let is_filtered = confinement::of(view, &instance.project)
        .is_some_and(|project_confinement| project_confinement.filters_addresses);
    let mut devices = view.parsed_devices(&instance.project, &instance.spec);
    devices.sort_by_key(|(name, device)| !device.nic().is_some_and(|nic| port::is_primary(instance, name, nic)));
    let mut interfaces = Vec::new();
    for (device, parsed_device) in &devices {
        if let Some(nic) = parsed_device.nic()
            && let Some(network) = view.network_of_nic(&instance.project, nic)
            && network.kind == NetworkKind::Bridge
        {
            interfaces.extend(Attachment { view, instance, device, nic, network, is_filtered }.to_interface());
        }
    }
    let owner = instance.placement.owner().map(|(node, _)| node);
    let target = instance.placement.current_move().and_then(|active_move| active_move.to);
    Guest {
        project: instance.project.clone(),
        name: names::of_instance(instance),
        created_at: instance.created_at,
        is_here_or_incoming: owner == Some(local_member) || target == Some(local_member),
        is_stopped: stays_stopped(instance),
        interfaces,
    }
}

/// An instance's interface together with the bridge that it is attached to.
struct Attachment<'a> {
    view: &'a StateView,
    instance: &'a Instance,
    device: &'a str,
    nic: &'a Nic,
    network: &'a Network,
    /// Whether the interface may use only the addresses that were assigned to it.
    is_filtered: bool,
}

impl Attachment<'_> {
    fn to_interface(&self) -> Option<Interface> {
        let Attachment { instance, device, nic, network, .. } = *self;
        let configured_mac = instance.spec.mac(device, nic.mac);
        let mac = configured_mac.filter(|mac| self.may_use_mac(*mac));
        let mut ipv6: Vec<IpAddr> =
            nic.ipv6.map(IpAddr::V6).filter(|ip| self.may_use_address(*ip)).into_iter().collect();
        if !nic.filter.is_ipv6_disabled
            && let Some(subnet) = network.subnet6()
        {
            ipv6.extend(mac.and_then(|mac| eui64(subnet, mac)).map(IpAddr::V6));
        }
        let ipv4 = self.ipv4_assignment();
        let has_address = ipv4 != Ipv4Assignment::None || !ipv6.is_empty() || !nic.managed_settings.routes.is_empty();
        Some(Interface {
            device: device.to_owned(),
            host_interface: IfName::new(host_interface_name(instance.id, device)).ok()?,
            bridge: network.name.clone(),
            mac: mac.map(|mac| HwAddr(mac.0)),
            ipv4,
            ipv6,
            routes: nic.managed_settings.routes.clone(),
            refusal_reason: self.refusal_reason(configured_mac, has_address),
        })
    }

    fn ipv4_assignment(&self) -> Ipv4Assignment {
        // The interface has `ipv4.address=none`.
        if self.nic.filter.is_ipv4_disabled {
            return Ipv4Assignment::None;
        }
        let key = (self.instance.id, self.device.to_owned());
        let fixed_address = self.nic.ipv4.filter(|ip| self.is_usable_in_subnet(IpAddr::V4(*ip)));
        let address = if self.network.assigns_ipv4() {
            self.view.nic_addresses.get(&key).and_then(|assignment| assignment.ipv4)
        } else {
            fixed_address.filter(|ip| self.may_use_address(IpAddr::V4(*ip)))
        };
        if self.is_filtered && uses_dynamic_leases(self.network) && address == fixed_address {
            return Ipv4Assignment::Reserved(address);
        }
        address.map_or(Ipv4Assignment::None, Ipv4Assignment::Known)
    }

    /// Whether a fixed address is usable in the bridge's subnet, which may have changed since the address was set.
    fn is_usable_in_subnet(&self, address: IpAddr) -> bool {
        match address {
            IpAddr::V4(ip) => self.network.subnet4().is_none_or(|subnet| is_usable4(self.network, subnet, ip)),
            IpAddr::V6(ip) => self.network.subnet6().is_none_or(|subnet| is_usable6(subnet, ip)),
        }
    }

    /// Whether the guest may use a fixed address. Tenants may choose an address freely only on a bridge where the
    /// cluster knows which addresses are in use. Elsewhere, an administrator must have assigned it to their project.
    fn may_use_address(&self, address: IpAddr) -> bool {
        let network = self.network;
        let is_managed = match address {
            IpAddr::V4(_) => network.subnet4().is_some() && network.has_dhcp(),
            IpAddr::V6(_) => network.subnet6().is_some(),
        };
        let may_choose_freely = !self.is_filtered || (is_managed && !has_external_machines(network));
        self.is_usable_in_subnet(address)
            && (may_choose_freely
                || confinement::is_address_assigned(self.view, &self.instance.project, network, address))
    }

    /// Whether the guest may use a MAC address. The cluster keeps its guests' addresses unique, but does not know those
    /// of routers and other machines. On a bridge with such machines, a filtered interface must therefore use
    /// `MAC_PREFIX`, the prefix of the addresses that the cluster generates.
    fn may_use_mac(&self, mac: Mac) -> bool {
        let is_uplink = self.network.config_value(bridge::IPV4_OVN_RANGES.name()).is_some();
        let has_foreign_machines = is_uplink || has_external_machines(self.network);
        !self.is_filtered || !has_foreign_machines || mac.0.starts_with(&MAC_PREFIX)
    }

    fn refusal_reason(&self, mac: Option<Mac>, has_address: bool) -> Option<String> {
        if !self.is_filtered {
            return None;
        }
        let network = &self.network.name;
        let project = &self.instance.project;
        let key = project::RESTRICTED_NETWORKS_SUBNETS;
        if let Some(mac) = mac.filter(|mac| !self.may_use_mac(*mac)) {
            return Some(format!(
                "another machine on network {network} may have the MAC address {mac}: unset {}, or use one that \
                 begins with 00:16:3e",
                nic::HWADDR
            ));
        }
        if let Some(address) =
            self.nic.addresses().find(|ip| self.is_usable_in_subnet(*ip) && !self.may_use_address(*ip))
        {
            return Some(format!(
                "{address} is not assigned to project {project}: ask an administrator to add {network}:{} to its {key}",
                IpNet::from(address)
            ));
        }
        // Without a MAC address, the IPv6 address is not known yet.
        if has_address || mac.is_none() || self.nic.filter.is_ipv4_disabled {
            return None;
        }
        Some(format!(
            "network {network} assigns no addresses: set {} to one that an administrator has added to {key} of project \
             {project}",
            nic::IPV4_ADDRESS
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::instance::Kind;
    use basalt_model::keys::instance::VM_ENGINE;
    use basalt_model::level::FEATURE_LEVEL;
    use basalt_model::testing::{self, map};
    use basalt_model::{ClusterState, Version};

    use super::*;

    /// The tests that send real packets cover only containers and QEMU, because microVMs need KVM. This test shows that
    /// a microVM is described in the same way as a container.
    #[test]
    fn a_microvm_is_confined_like_a_container() {
        let mut state = ClusterState { feature_level: FEATURE_LEVEL, ..ClusterState::default() };
        let mut tenant = testing::project("t");
        tenant.config = map(&[("restricted", "true")]);
        let mut lab = Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge);
        lab.config = map(&[("ipv4.address", "10.9.0.1/24")]);
        let mut container = testing::instance("web");
        container.project = tenant.name.clone();
        let nic = map(&[("type", "nic"), ("network", "lab"), ("hwaddr", "00:16:3e:00:00:01")]);
        container.spec.devices.insert("eth0".into(), nic);
        let mut microvm = container.clone();
        microvm.spec.kind = Kind::VirtualMachine;
        microvm.spec.config.insert(VM_ENGINE.to_string(), "micro".into());
        state.projects.insert(tenant.name.clone(), tenant);
        state.networks.insert(lab.id(), lab);
        let view = StateView::new(Version(1), Arc::new(state));

        let confined = describe_guest(&view, &microvm, NodeId(1));
        assert_eq!(confined, describe_guest(&view, &container, NodeId(1)));
        let [interface] = &confined.interfaces[..] else { panic!("{confined:?}") };
        assert_eq!(interface.host_interface.as_str(), host_interface_name(microvm.id, "eth0"));
        assert_eq!(interface.ipv4, Ipv4Assignment::Reserved(None), "its addresses are filtered");
    }
}
