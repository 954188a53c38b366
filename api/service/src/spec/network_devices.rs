//! Network devices that would cut the cluster off, or have no effect.

use basalt_model::device::{self, Device, Nic, Parent, Proxy, Side};
use basalt_model::keys::{nic, proxy};
use basalt_model::network::cluster_ports;
use basalt_model::{ClusterState, NetworkKey, NetworkName};
use basalt_types::{Devices, Map};

use super::taken_port::{self, is_wildcard_for, listen_ranges};
use crate::error::Error;

/// Checks the devices that a user has just written. Saved configurations come back without this check.
pub(super) fn check(state: &ClusterState, given: &Devices, current: &Devices) -> Result<(), Error> {
    let parse = |properties: &Map| device::parse(properties).ok();
    for (name, properties) in given.iter().filter(|(name, properties)| current.get(*name) != Some(*properties)) {
        let before = current.get(name).and_then(parse);
        let refusal = match parse(properties) {
            Some(Device::Proxy(now)) => match before {
                Some(Device::Proxy(before)) if before.listen == now.listen && before.bind == now.bind => None,
                Some(_) | None => {
                    cluster_port_conflict(state, &now).or_else(|| forwarded_port_conflict(state, &now, given, current))
                }
            },
            Some(Device::Nic(now)) => {
                let existing_fault =
                    before.as_ref().and_then(Device::nic).and_then(|before| ineffective_address(state, before, given));
                if existing_fault.is_some() { None } else { ineffective_address(state, &now, given) }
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
    if device.bind != Side::Member {
        return None;
    }
    let listen = listen_ranges(&device.listen);
    let used = cluster_ports::all(state).into_iter().find(|used| {
        listen.iter().any(|&(transport, ip, first, last)| {
            let has_address = used.ip().map_or(ip.is_unspecified(), |own| own == ip || is_wildcard_for(ip, own));
            has_address && used.is_within(transport, first, last)
        })
    })?;
    Some((proxy::LISTEN.name(), format!("{used}: choose another port")))
}

/// Returns the error for a proxy whose port is taken by a forward, a load balancer or another proxy.
fn forwarded_port_conflict(
    state: &ClusterState,
    device: &Proxy,
    given: &Devices,
    current: &Devices,
) -> Option<(&'static str, String)> {
    let conflict = taken_port::describe_conflict(state, device, given, current)?;
    Some((proxy::LISTEN.name(), format!("{conflict}: choose another port or address")))
}

/// Returns the refusal of a fixed address on an unmanaged bridge. Only a filter or a proxy with NAT can use one there.
fn ineffective_address(state: &ClusterState, device: &Nic, all: &Devices) -> Option<(&'static str, String)> {
    let Parent::Bridge(bridge) = &device.parent else { return None };
    let is_managed =
        NetworkName::new(bridge.as_str()).is_ok_and(|name| state.networks.contains_key(&NetworkKey::in_default(name)));
    if is_managed || all.values().any(|properties| proxy::NAT.of(properties)) {
        return None;
    }
    let (key, filter) = if device.ipv4.is_some() && !device.filter.ipv4 {
        (nic::IPV4_ADDRESS.name(), nic::SECURITY_IPV4_FILTERING.name())
    } else if device.ipv6.is_some() && !device.filter.ipv6 {
        (nic::IPV6_ADDRESS.name(), nic::SECURITY_IPV6_FILTERING.name())
    } else {
        return None;
    };
    let why = format!(
        "Basalt assigns no addresses on the unmanaged bridge {bridge}: set the address in the instance. To limit the \
         instance to it, also set {filter}=true"
    );
    Some((key, why))
}
