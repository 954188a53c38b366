//! Refuses proxy devices that would listen on a TCP or UDP port that the cluster, a network forward, a load balancer or
//! another proxy uses. Also refuses fixed addresses of NIC devices that would have no effect. The helper functions
//! return a refusal as the offending key and the message.

use basalt_model::device::{self, Device, Nic, Parent, Proxy, Side};
use basalt_model::keys::{nic, proxy};
use basalt_model::network::cluster_ports;
use basalt_model::{ClusterState, NetworkKey, NetworkName};
use basalt_types::{Devices, Map};

use super::taken_port::{self, is_wildcard_for, listen_ranges};
use crate::error::Error;

/// Checks the devices that a user has just written. Configurations restored from snapshots or backups are not checked.
pub(super) fn check(state: &ClusterState, devices: &Devices, current_devices: &Devices) -> Result<(), Error> {
    let parse = |properties: &Map| device::parse(properties).ok();
    for (name, properties) in
        devices.iter().filter(|(name, properties)| current_devices.get(*name) != Some(*properties))
    {
        let old_device = current_devices.get(name).and_then(parse);
        let refusal = match parse(properties) {
            Some(Device::Proxy(new_proxy)) => match old_device {
                Some(Device::Proxy(old_proxy))
                    if old_proxy.listen == new_proxy.listen && old_proxy.listening_side == new_proxy.listening_side =>
                {
                    None
                }
                Some(_) | None => cluster_port_conflict(state, &new_proxy)
                    .or_else(|| forwarded_port_conflict(state, &new_proxy, devices, current_devices)),
            },
            Some(Device::Nic(new_nic)) => {
                let existing_fault = old_device
                    .as_ref()
                    .and_then(Device::nic)
                    .and_then(|old_nic| ineffective_address(state, old_nic, devices));
                if existing_fault.is_some() { None } else { ineffective_address(state, &new_nic, devices) }
            }
            Some(_) | None => None,
        };
        if let Some((key, why)) = refusal {
            return Err(Error::invalid(format!("devices.{name}.{key}"), why));
        }
    }
    Ok(())
}

/// Returns the error for a proxy that listens on a port that the cluster uses. The addresses of all members count,
/// because the instance can move to any of them.
fn cluster_port_conflict(state: &ClusterState, device: &Proxy) -> Option<(&'static str, String)> {
    if device.listening_side != Side::Member {
        return None;
    }
    let proxy_ranges = listen_ranges(&device.listen);
    let cluster_port = cluster_ports::all(state).into_iter().find(|cluster_port| {
        proxy_ranges.iter().any(|&(transport, ip, first_port, last_port)| {
            let has_address = cluster_port
                .ip()
                .map_or(ip.is_unspecified(), |cluster_ip| cluster_ip == ip || is_wildcard_for(ip, cluster_ip));
            has_address && cluster_port.is_within(transport, first_port, last_port)
        })
    })?;
    Some((proxy::LISTEN.name(), format!("{cluster_port}: choose another port")))
}

/// Returns the error for a proxy whose port is taken by a forward, a load balancer or another proxy.
fn forwarded_port_conflict(
    state: &ClusterState,
    device: &Proxy,
    devices: &Devices,
    current_devices: &Devices,
) -> Option<(&'static str, String)> {
    let conflict = taken_port::describe_conflict(state, device, devices, current_devices)?;
    Some((proxy::LISTEN.name(), format!("{conflict}: choose another port or address")))
}

/// Returns the refusal of a fixed address on an unmanaged bridge. Basalt assigns no addresses there, so the
/// address has an effect only with IP filtering, or with a proxy device that uses NAT.
fn ineffective_address(state: &ClusterState, device: &Nic, all_devices: &Devices) -> Option<(&'static str, String)> {
    let Parent::Bridge(bridge) = &device.parent else { return None };
    let is_managed =
        NetworkName::new(bridge.as_str()).is_ok_and(|name| state.networks.contains_key(&NetworkKey::in_default(name)));
    if is_managed || all_devices.values().any(|properties| proxy::NAT.of(properties)) {
        return None;
    }
    let (key, filter_key) = if device.ipv4.is_some() && !device.filter.filters_ipv4 {
        (nic::IPV4_ADDRESS.name(), nic::SECURITY_IPV4_FILTERING.name())
    } else if device.ipv6.is_some() && !device.filter.filters_ipv6 {
        (nic::IPV6_ADDRESS.name(), nic::SECURITY_IPV6_FILTERING.name())
    } else {
        return None;
    };
    let why = format!(
        "Basalt assigns no addresses on the unmanaged bridge {bridge}: set the address in the instance. To limit the \
         instance to it, also set {filter_key}=true"
    );
    Some((key, why))
}
