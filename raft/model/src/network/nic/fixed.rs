//! Addresses that are fixed (statically configured) for interfaces: hardware addresses on every network, and IP
//! addresses on bridges. They must fit the network, and no two interfaces on a network may have the same address, even
//! in different projects: the second interface would take over the traffic of the first.
//!
//! Only the addresses that a command changes are checked. Earlier releases accepted more, and a change of subnet can
//! invalidate existing addresses; neither may block other changes to an instance or its profiles. IP addresses on
//! logical networks are in `ClusterState::nic_addresses`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{Properties, check_fixed_addresses, routed, routes};
use crate::device::{self, Device, Nic};
use crate::instance::address::{Address, fixed_addresses_in_device};
use crate::instance::{Devices, Instance};
use crate::keys::{bridge, nic};
use crate::level::{LEVEL_9, LEVEL_10};
use crate::network::{Network, NetworkKind, eui64};
use crate::profile::Profile;
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, Mac, NetworkKey, ProjectName, Rejected};

/// The device name for checks whose error messages, which would contain the name, are discarded.
const UNNAMED_DEVICE: &str = "";

/// An interface on a managed network, with its fixed addresses.
struct Interface<'a> {
    device: String,
    network: &'a Network,
    mac: Option<Mac>,
    /// The fixed IP addresses. Empty unless the network is a bridge.
    ips: Vec<IpAddr>,
}

impl<'a> Interface<'a> {
    fn new(state: &'a ClusterState, project: &ProjectName, device: &str, nic: &Nic) -> Option<Self> {
        let network = state.network_of_nic(project, nic)?;
        let ips = if network.kind == NetworkKind::Bridge { nic.addresses().collect() } else { Vec::new() };
        Some(Interface { device: device.to_owned(), network, mac: nic.mac, ips })
    }

    fn of_device(
        state: &'a ClusterState,
        project: &ProjectName,
        name: &str,
        device_config: &Properties,
    ) -> Option<Self> {
        let device = device::parse(device_config).ok()?;
        Interface::new(state, project, name, device.nic()?)
    }

    /// Returns the interfaces of an instance.
    fn all(state: &'a ClusterState, instance: &Instance) -> Vec<Self> {
        let devices = state.parsed_devices(&instance.project, &instance.spec);
        let to_interface = |(name, device): (String, Device)| {
            let interface = Interface::new(state, &instance.project, &name, device.nic()?)?;
            Some(Interface { mac: instance.spec.mac(&name, interface.mac), ..interface })
        };
        devices.into_iter().filter_map(to_interface).collect()
    }

    fn addresses(&self) -> impl Iterator<Item = Address> {
        self.mac.map(Address::Mac).into_iter().chain(self.ips.iter().copied().map(Address::Ip))
    }

    fn has_address(&self, address: Address) -> bool {
        self.addresses().any(|interface_address| interface_address == address)
    }

    /// On a bridge, returns the EUI-64 IPv6 address that is derived from a MAC address, or the MAC address from which
    /// an IPv6 address is derived. An interface that has the MAC address also uses the derived IPv6 address.
    fn eui64_counterpart(&self, address: Address) -> Option<Address> {
        if self.network.kind != NetworkKind::Bridge {
            return None;
        }
        let subnet = self.network.subnet6()?;
        match address {
            Address::Mac(mac) => Some(Address::Ip(eui64(subnet, mac)?.into())),
            Address::Ip(IpAddr::V6(ip)) => {
                let [.., a, b, c, _, _, d, e, f] = ip.octets();
                // EUI-64 inverts the universal/local bit, and inserts two bytes in the middle of the MAC address.
                let mac = Mac([a ^ 2, b, c, d, e, f]);
                (eui64(subnet, mac) == Some(ip)).then_some(Address::Mac(mac))
            }
            Address::Ip(IpAddr::V4(_)) => None,
        }
    }

    /// Checks that the bridge can assign the address. A bridge without a subnet assigns none; on such a bridge, fixed
    /// addresses only define the source addresses that the interface may use.
    fn check_in_subnet(&self, ip: IpAddr) -> Outcome {
        let result = match ip {
            IpAddr::V4(ip) if self.network.subnet4().is_some() => check_fixed_addresses(self.network, Some(ip), None),
            IpAddr::V6(ip) if self.network.subnet6().is_some() => check_fixed_addresses(self.network, None, Some(ip)),
            IpAddr::V4(_) | IpAddr::V6(_) => Ok(()),
        };
        result.map_err(|error| invalid(&format!("devices.{}.{}", self.device, error.key), error.why))
    }

    /// Refuses the addresses that routers of logical networks get on this bridge.
    fn check_not_reserved(&self, ip: IpAddr) -> Outcome {
        let router_ranges = self.network.ranges(&bridge::IPV4_OVN_RANGES);
        if router_ranges.iter().any(|(first, last)| (IpAddr::V4(*first)..=IpAddr::V4(*last)).contains(&ip)) {
            let field = format!("devices.{}.{}", self.device, nic::IPV4_ADDRESS);
            Err(invalid(&field, format!("{ip} is in {} of the network", bridge::IPV4_OVN_RANGES)))
        } else {
            Ok(())
        }
    }
}

/// Checks the fixed addresses that a change adds to an instance. Refuses an address that does not fit its network, or
/// that another interface has. The error does not name the other instance, which may be in another project.
pub(crate) fn check(old_state: &ClusterState, new_state: &ClusterState, instance: &Instance) -> Outcome {
    if new_state.feature_level < LEVEL_9 {
        return Ok(());
    }
    let old_interfaces = old_state
        .instances
        .get(&instance.id)
        .map(|old_instance| Interface::all(old_state, old_instance))
        .unwrap_or_default();
    let old_by_device: BTreeMap<&str, &Interface<'_>> = old_interfaces.iter().map(|i| (i.device.as_str(), i)).collect();
    let new_interfaces = Interface::all(new_state, instance);
    let mut use_counts: BTreeMap<(NetworkKey, Address), usize> = BTreeMap::new();
    for interface in &new_interfaces {
        for address in interface.addresses() {
            *use_counts.entry((interface.network.id(), address)).or_default() += 1;
        }
    }
    let mut profiles_by_address = None;
    for interface in &new_interfaces {
        let Interface { device, network, .. } = interface;
        let old_interface = old_by_device.get(device.as_str()).filter(|i| i.network.is_same_network(network));
        for address in interface.addresses().filter(|address| !old_interface.is_some_and(|i| i.has_address(*address))) {
            if let Address::Ip(ip) = address {
                interface.check_in_subnet(ip)?;
                interface.check_not_reserved(ip)?;
            }
            let is_duplicate = use_counts.get(&(network.id(), address)).is_some_and(|count| *count > 1);
            let profiles = profiles_by_address.get_or_insert_with(|| addresses_in_profiles(new_state));
            let counterpart =
                if new_state.feature_level >= LEVEL_10 { interface.eui64_counterpart(address) } else { None };
            let mut addresses_to_check = counterpart.into_iter().chain([address]);
            if is_duplicate
                || addresses_to_check
                    .any(|address| is_used_by_other_instance(new_state, profiles, instance, network, address))
            {
                let why = format!("devices.{device}: another interface on network {} has {address}", network.name);
                return Err(Rejected::Taken(why));
            }
        }
    }
    // Also check the subnets that are routed to the instance, and the addresses of its `routed` and `ipvlan`
    // interfaces.
    routes::check(old_state, new_state, instance)?;
    routed::check(old_state, new_state, instance)
}

impl ClusterState {
    /// Whether a new interface with this configuration could keep the address in `key`: the address fits the network,
    /// and no other interface or profile has it. A hardware address must be free on all networks.
    pub fn can_keep_fixed_address(&self, project: &ProjectName, device_config: &Properties, key: &str) -> bool {
        let single_key_config: Properties =
            device_config.get_key_value(key).map(|(k, v)| (k.clone(), v.clone())).into_iter().collect();
        let Some(address) = fixed_addresses_in_device(&single_key_config).next() else { return true };
        if addresses_in_profiles(self).contains_key(&address) {
            return false;
        }
        let mut instances_with_address = self.instances.with_address(address);
        let (Address::Ip(ip), Some(new_interface)) =
            (address, Interface::of_device(self, project, UNNAMED_DEVICE, device_config))
        else {
            return instances_with_address.next().is_none();
        };
        let has_address = |other: &Instance| {
            Interface::all(self, other)
                .iter()
                .any(|i| i.network.is_same_network(new_interface.network) && i.has_address(address))
        };
        let is_taken = self.nics_by_address.contains_key(&(new_interface.network.id(), ip))
            || instances_with_address.any(has_address);
        !is_taken && new_interface.check_in_subnet(ip).is_ok() && new_interface.check_not_reserved(ip).is_ok()
    }
}

/// Returns the addresses that are fixed in profiles, each with the profiles that contain it.
fn addresses_in_profiles(state: &ClusterState) -> BTreeMap<Address, Vec<&Profile>> {
    let mut profiles_by_address: BTreeMap<Address, Vec<&Profile>> = BTreeMap::new();
    for profile in state.profiles.values() {
        for address in profile.devices.values().flat_map(fixed_addresses_in_device) {
            profiles_by_address.entry(address).or_default().push(profile);
        }
    }
    profiles_by_address
}

/// Whether an interface of another instance has the address on this network.
fn is_used_by_other_instance(
    state: &ClusterState,
    profiles: &BTreeMap<Address, Vec<&Profile>>,
    instance: &Instance,
    network: &Network,
    address: Address,
) -> bool {
    let profiles_with_address = profiles.get(&address).into_iter().flatten();
    let profile_users =
        profiles_with_address.flat_map(|profile| state.instances_using_profile(&profile.project, &profile.name));
    let mut other_instances =
        state.instances.with_address(address).chain(profile_users).filter(|other| other.id != instance.id);
    other_instances.any(|other| {
        Interface::all(state, other).iter().any(|i| i.network.is_same_network(network) && i.has_address(address))
    })
}

/// Checks that the fixed addresses of a profile's devices fit their networks, except for addresses that `old_devices`
/// already has on the same network.
pub(crate) fn check_profile(state: &ClusterState, profile: &Profile, old_devices: &Devices) -> Outcome {
    if state.feature_level < LEVEL_9 {
        return Ok(());
    }
    for (name, device_config) in &profile.devices {
        let Some(interface) = Interface::of_device(state, &profile.project, name, device_config) else { continue };
        let old_interface = old_devices
            .get(name)
            .and_then(|old_config| Interface::of_device(state, &profile.project, name, old_config));
        let old_interface = old_interface.filter(|i| i.network.is_same_network(interface.network));
        let mut new_ips = interface.ips.iter().filter(|ip| !old_interface.as_ref().is_some_and(|i| i.ips.contains(ip)));
        new_ips.try_for_each(|ip| interface.check_in_subnet(*ip))?;
    }
    Ok(())
}

/// Returns a warning for each fixed address of the instance that does not fit its bridge, and that DHCP therefore
/// ignores.
pub(crate) fn unusable_address_warnings(state: &ClusterState, instance: &Instance) -> Vec<String> {
    let profiles = instance.spec.profiles.iter().filter_map(|name| state.profile_of(&instance.project, name));
    let mut device_configs =
        instance.spec.devices.values().chain(profiles.flat_map(|profile| profile.devices.values()));
    // Most instances have no fixed IP address, so avoid expanding their devices.
    if !device_configs
        .any(|device_config| fixed_addresses_in_device(device_config).any(|address| matches!(address, Address::Ip(_))))
    {
        return Vec::new();
    }
    let devices = state.expanded_devices(&instance.project, &instance.spec);
    let errors = devices.iter().filter_map(|(name, device_config)| {
        check_device_addresses(state, &instance.project, name, device_config).err()
    });
    errors.map(|why| format!("{why}; it gets another address")).collect()
}

/// Whether a device has a fixed address that does not fit this network.
pub(crate) fn has_unusable_address(
    state: &ClusterState,
    project: &ProjectName,
    device: &Device,
    network: &NetworkKey,
) -> bool {
    let interface = device.nic().and_then(|nic| Interface::new(state, project, UNNAMED_DEVICE, nic));
    let interface = interface.filter(|interface| interface.network.has_id(network));
    interface.is_some_and(|interface| interface.ips.iter().any(|ip| interface.check_in_subnet(*ip).is_err()))
}

fn check_device_addresses(
    state: &ClusterState,
    project: &ProjectName,
    name: &str,
    device_config: &Properties,
) -> Outcome {
    let interface = Interface::of_device(state, project, name, device_config);
    interface.map_or(Ok(()), |interface| interface.ips.iter().try_for_each(|ip| interface.check_in_subnet(*ip)))
}
