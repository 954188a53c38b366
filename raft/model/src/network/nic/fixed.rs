//! Addresses that are fixed for interfaces: hardware addresses on every network, and IP addresses on bridges. They must
//! fit the network, and no two interfaces on it may have the same, whatever their projects: the second would take over
//! the traffic of the first.
//!
//! Only the addresses that a command changes are checked. Earlier releases accepted more, and a change of subnet can
//! invalidate existing addresses; neither may block other changes to an instance or its profiles. IP addresses on
//! logical networks are in `ClusterState::addresses`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{Properties, check_fixed_addresses, routed, routes};
use crate::device::{self, Device, Nic};
use crate::instance::address::{Address, in_device};
use crate::instance::{Devices, Instance};
use crate::keys::{bridge, nic};
use crate::level::{LEVEL_9, LEVEL_10};
use crate::network::{Network, NetworkKind, eui64};
use crate::profile::Profile;
use crate::rejected::{Outcome, invalid};
use crate::{ClusterState, Mac, NetworkKey, ProjectName, Rejected};

/// An interface on a managed network, with its fixed addresses.
struct Interface<'a> {
    device: String,
    network: &'a Network,
    mac: Option<Mac>,
    /// Only on bridges.
    ips: Vec<IpAddr>,
}

impl<'a> Interface<'a> {
    fn new(state: &'a ClusterState, project: &ProjectName, device: &str, nic: &Nic) -> Option<Self> {
        let network = state.network_of_nic(project, nic)?;
        let ips = if network.kind == NetworkKind::Bridge { nic.addresses().collect() } else { Vec::new() };
        Some(Interface { device: device.to_owned(), network, mac: nic.mac, ips })
    }

    fn of_device(state: &'a ClusterState, project: &ProjectName, name: &str, properties: &Properties) -> Option<Self> {
        let device = device::parse(properties).ok()?;
        Interface::new(state, project, name, device.nic()?)
    }

    /// Returns the interfaces of an instance.
    fn all(state: &'a ClusterState, instance: &Instance) -> Vec<Self> {
        let devices = state.parsed_devices(&instance.project, &instance.spec);
        let one = |(name, device): (String, Device)| {
            let interface = Interface::new(state, &instance.project, &name, device.nic()?)?;
            Some(Interface { mac: instance.spec.mac(&name, interface.mac), ..interface })
        };
        devices.into_iter().filter_map(one).collect()
    }

    fn addresses(&self) -> impl Iterator<Item = Address> {
        self.mac.map(Address::Mac).into_iter().chain(self.ips.iter().copied().map(Address::Ip))
    }

    fn has_address(&self, address: Address) -> bool {
        self.addresses().any(|own| own == address)
    }

    /// Returns the EUI-64 address that is derived from a MAC address on a bridge, or the reverse. An interface that has
    /// the MAC address uses both.
    fn eui64_counterpart(&self, address: Address) -> Option<Address> {
        if self.network.kind != NetworkKind::Bridge {
            return None;
        }
        let subnet = self.network.subnet6()?;
        match address {
            Address::Mac(mac) => Some(Address::Ip(eui64(subnet, mac)?.into())),
            Address::Ip(IpAddr::V6(ip)) => {
                let [.., a, b, c, _, _, d, e, f] = ip.octets();
                let mac = Mac([a ^ 2, b, c, d, e, f]);
                (eui64(subnet, mac) == Some(ip)).then_some(Address::Mac(mac))
            }
            Address::Ip(IpAddr::V4(_)) => None,
        }
    }

    /// Checks that the bridge can assign the address. A bridge without a subnet assigns none; there, addresses only
    /// say what the interface may send.
    fn check_in_subnet(&self, ip: IpAddr) -> Outcome {
        let fit = match ip {
            IpAddr::V4(ip) if self.network.subnet4().is_some() => check_fixed_addresses(self.network, Some(ip), None),
            IpAddr::V6(ip) if self.network.subnet6().is_some() => check_fixed_addresses(self.network, None, Some(ip)),
            IpAddr::V4(_) | IpAddr::V6(_) => Ok(()),
        };
        fit.map_err(|wrong| invalid(&format!("devices.{}.{}", self.device, wrong.key), wrong.why))
    }

    /// Refuses the addresses that routers of logical networks get on this bridge.
    fn check_not_reserved(&self, ip: IpAddr) -> Outcome {
        let routers = self.network.ranges(&bridge::IPV4_OVN_RANGES);
        if routers.iter().any(|(first, last)| (IpAddr::V4(*first)..=IpAddr::V4(*last)).contains(&ip)) {
            let field = format!("devices.{}.{}", self.device, nic::IPV4_ADDRESS);
            Err(invalid(&field, format!("{ip} is in {} of the network", bridge::IPV4_OVN_RANGES)))
        } else {
            Ok(())
        }
    }
}

/// Checks the fixed addresses that a change adds to an instance. Refuses an address that does not fit its network, or
/// that another interface has. The error does not name the holder, which may be in another project.
pub(crate) fn check(before: &ClusterState, after: &ClusterState, instance: &Instance) -> Outcome {
    if after.feature_level < LEVEL_9 {
        return Ok(());
    }
    let known = before.instances.get(&instance.id).map(|known| Interface::all(before, known)).unwrap_or_default();
    let known: BTreeMap<&str, &Interface<'_>> = known.iter().map(|old| (old.device.as_str(), old)).collect();
    let new_interfaces = Interface::all(after, instance);
    let mut holders: BTreeMap<(NetworkKey, Address), usize> = BTreeMap::new();
    for interface in &new_interfaces {
        for address in interface.addresses() {
            *holders.entry((interface.network.id(), address)).or_default() += 1;
        }
    }
    let mut profiles = None;
    for interface in &new_interfaces {
        let Interface { device, network, .. } = interface;
        let old = known.get(device.as_str()).filter(|old| old.network.is_same_network(network));
        for address in interface.addresses().filter(|address| !old.is_some_and(|old| old.has_address(*address))) {
            if let Address::Ip(ip) = address {
                interface.check_in_subnet(ip)?;
                interface.check_not_reserved(ip)?;
            }
            let is_duplicate = holders.get(&(network.id(), address)).is_some_and(|holders| *holders > 1);
            let profiles = profiles.get_or_insert_with(|| addresses_in_profiles(after));
            let counterpart = if after.feature_level >= LEVEL_10 { interface.eui64_counterpart(address) } else { None };
            let mut both = counterpart.into_iter().chain([address]);
            if is_duplicate
                || both.any(|address| is_used_by_other_instance(after, profiles, instance, network, address))
            {
                let why = format!("devices.{device}: another interface on network {} has {address}", network.name);
                return Err(Rejected::Taken(why));
            }
        }
    }
    routes::check(before, after, instance)?;
    routed::check(before, after, instance)
}

impl ClusterState {
    /// Whether a new interface with these properties could keep the address in `key`: it fits the network, and no other
    /// interface or profile has it. A hardware address must be free on all networks.
    pub fn can_keep_fixed_address(&self, project: &ProjectName, properties: &Properties, key: &str) -> bool {
        let only: Properties = properties.get_key_value(key).map(|(k, v)| (k.clone(), v.clone())).into_iter().collect();
        let Some(address) = in_device(&only).next() else { return true };
        if addresses_in_profiles(self).contains_key(&address) {
            return false;
        }
        let mut holders = self.instances.with_address(address);
        let (Address::Ip(ip), Some(new)) = (address, Interface::of_device(self, project, "", properties)) else {
            return holders.next().is_none();
        };
        let has_it = |other: &Instance| {
            Interface::all(self, other).iter().any(|i| i.network.is_same_network(new.network) && i.has_address(address))
        };
        let is_taken = self.address_holders.contains_key(&(new.network.id(), ip)) || holders.any(has_it);
        !is_taken && new.check_in_subnet(ip).is_ok() && new.check_not_reserved(ip).is_ok()
    }
}

/// Returns the addresses that are fixed in profiles, each with the profiles that contain it.
fn addresses_in_profiles(state: &ClusterState) -> BTreeMap<Address, Vec<&Profile>> {
    let mut found: BTreeMap<Address, Vec<&Profile>> = BTreeMap::new();
    for profile in state.profiles.values() {
        for address in profile.devices.values().flat_map(in_device) {
            found.entry(address).or_default().push(profile);
        }
    }
    found
}

/// Whether an interface of another instance has the address on this network.
fn is_used_by_other_instance(
    state: &ClusterState,
    profiles: &BTreeMap<Address, Vec<&Profile>>,
    instance: &Instance,
    network: &Network,
    address: Address,
) -> bool {
    let shared = profiles.get(&address).into_iter().flatten();
    let users = shared.flat_map(|profile| state.profile_users(&profile.project, &profile.name));
    let mut others = state.instances.with_address(address).chain(users).filter(|other| other.id != instance.id);
    others.any(|other| {
        Interface::all(state, other).iter().any(|i| i.network.is_same_network(network) && i.has_address(address))
    })
}

/// Checks that the fixed addresses of a profile's devices fit their networks, except for those that are already
/// `old_devices` on the same network.
pub(crate) fn check_profile(state: &ClusterState, profile: &Profile, old_devices: &Devices) -> Outcome {
    if state.feature_level < LEVEL_9 {
        return Ok(());
    }
    for (name, properties) in &profile.devices {
        let Some(interface) = Interface::of_device(state, &profile.project, name, properties) else { continue };
        let old = old_devices.get(name).and_then(|old| Interface::of_device(state, &profile.project, name, old));
        let old = old.filter(|old| old.network.is_same_network(interface.network));
        let mut new = interface.ips.iter().filter(|ip| !old.as_ref().is_some_and(|old| old.ips.contains(ip)));
        new.try_for_each(|ip| interface.check_in_subnet(*ip))?;
    }
    Ok(())
}

/// Returns a warning for each fixed address of the instance that does not fit its bridge, and that DHCP therefore
/// ignores.
pub(crate) fn unusable_address_warnings(state: &ClusterState, instance: &Instance) -> Vec<String> {
    let profiles = instance.spec.profiles.iter().filter_map(|name| state.profile_of(&instance.project, name));
    let mut all = instance.spec.devices.values().chain(profiles.flat_map(|profile| profile.devices.values()));
    // Most instances have no fixed IP address, so avoid expanding their devices.
    if !all.any(|properties| in_device(properties).any(|address| matches!(address, Address::Ip(_)))) {
        return Vec::new();
    }
    let devices = state.expanded_devices(&instance.project, &instance.spec);
    let unfit = devices
        .iter()
        .filter_map(|(name, properties)| check_device_addresses(state, &instance.project, name, properties).err());
    unfit.map(|why| format!("{why}; it gets another address")).collect()
}

/// Whether a device has a fixed address that does not fit this network.
pub(crate) fn has_unusable_address(
    state: &ClusterState,
    project: &ProjectName,
    device: &Device,
    network: &NetworkKey,
) -> bool {
    let interface = device.nic().and_then(|nic| Interface::new(state, project, "", nic));
    let interface = interface.filter(|interface| interface.network.has_id(network));
    interface.is_some_and(|interface| interface.ips.iter().any(|ip| interface.check_in_subnet(*ip).is_err()))
}

fn check_device_addresses(state: &ClusterState, project: &ProjectName, name: &str, properties: &Properties) -> Outcome {
    let interface = Interface::of_device(state, project, name, properties);
    interface.map_or(Ok(()), |interface| interface.ips.iter().try_for_each(|ip| interface.check_in_subnet(*ip)))
}
