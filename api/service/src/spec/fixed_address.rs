//! Warnings about fixed addresses that an interface does not get, or gets only with its next DHCP request.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_model::device::Device;
use basalt_model::instance::{Instance, Spec};
use basalt_model::keys::bridge;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::{ClusterState, ProjectName};

/// Returns a warning for each fixed address that `spec` adds to `current_instance`, if the guest has to configure the
/// address itself or gets it only with its next DHCP request.
pub(super) fn warnings(
    state: &ClusterState,
    project: &ProjectName,
    spec: &Spec,
    current_instance: Option<&Instance>,
) -> Vec<String> {
    let old_devices = current_instance
        .map(|current_instance| state.parsed_devices(project, &current_instance.spec))
        .unwrap_or_default();
    let old_devices: BTreeMap<String, Device> = old_devices.into_iter().collect();
    let is_running = current_instance.is_some_and(Instance::is_running_or_frozen);
    let mut warnings = Vec::new();
    for (name, device) in state.parsed_devices(project, spec) {
        let Some(nic) = device.nic() else { continue };
        let Some(network) = nic.network().and_then(|network| state.find_network(project, network)) else { continue };
        let old_nic = old_devices.get(&name).and_then(Device::nic);
        let had_address = |ip: &IpAddr| old_nic.is_some_and(|old_nic| old_nic.addresses().any(|old_ip| old_ip == *ip));
        // A running guest keeps the DHCP lease of an existing interface. A new interface requests its address at once.
        let keeps_old_lease = is_running && old_nic.is_some_and(|old_nic| old_nic.parent == nic.parent);
        for ip in nic.addresses().filter(|ip| network.kind == NetworkKind::Bridge && !had_address(ip)) {
            let advice = match can_assign(network, ip) {
                false => format!("network {} does not assign {ip}: set it in the instance", network.name),
                true if keeps_old_lease => {
                    format!("the instance gets {ip} with its next DHCP request: restart it to apply the address")
                }
                true => continue,
            };
            warnings.push(format!("device {name}: {advice}"));
        }
    }
    warnings
}

/// Whether the network's DHCP server can assign this address.
fn can_assign(network: &Network, ip: IpAddr) -> bool {
    let has_dhcp = if ip.is_ipv4() {
        bridge::IPV4_DHCP.of(&network.config)
    } else {
        bridge::IPV6_DHCP.of(&network.config) && bridge::IPV6_DHCP_STATEFUL.of(&network.config)
    };
    has_dhcp && network.subnets().any(|subnet| subnet.contains(&ip))
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Phase, Placement, Report};
    use basalt_model::testing::{self, map};
    use basalt_model::{Epoch, Generation, NetworkName, NodeId, Timestamp};

    use super::*;

    #[test]
    fn a_fixed_address_comes_with_the_next_lease_or_never() {
        let mut state = ClusterState::default();
        let network = Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge);
        let config = map(&[("ipv4.address", "10.1.0.1/24"), ("ipv6.address", "fd42::1/64")]);
        state.networks.insert(network.id(), Network { config, ..network });
        let nic = |key: &str, ip: &str| map(&[("type", "nic"), ("network", "lab"), (key, ip)]);
        let mut instance = testing::instance("c1");
        instance.spec.devices.insert("eth0".into(), nic("ipv4.address", "10.1.0.5"));
        let warning_for = |instance: &Instance, device: &str, key: &str, ip: &str| {
            let mut spec = instance.spec.clone();
            spec.devices.insert(device.into(), nic(key, ip));
            warnings(&state, &instance.project, &spec, Some(instance)).concat()
        };
        let ipv6_warning = warning_for(&instance, "eth1", "ipv6.address", "fd42::5");
        assert_eq!(ipv6_warning, "device eth1: network lab does not assign fd42::5: set it in the instance");
        assert_eq!(warning_for(&instance, "eth0", "ipv4.address", "10.1.0.6"), "", "it does not run");
        let epoch = Epoch(1);
        let generation = Generation(1);
        let phase = Phase::Running;
        instance.placement = Placement::On { node: NodeId(1), epoch };
        let at = Timestamp(1);
        instance.report =
            Some(Report { epoch, generation, phase, is_root_created: true, request_number: 0, reason: None, at });
        let warning = warning_for(&instance, "eth0", "ipv4.address", "10.1.0.6");
        assert!(warning.starts_with("device eth0: the instance gets 10.1.0.6 with its next DHCP request"), "{warning}");
        assert_eq!(warning_for(&instance, "eth0", "ipv4.address", "10.1.0.5"), "", "it has that");
        assert_eq!(warning_for(&instance, "eth1", "ipv4.address", "10.1.0.7"), "", "a new interface asks at once");
    }
}
