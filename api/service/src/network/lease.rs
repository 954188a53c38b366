//! Lists the IP addresses that are in use on a network. The API calls each of them a lease, even if DHCP has not
//! assigned it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::device::Nic;
use basalt_model::instance::Instance;
use basalt_model::network::{Network, NetworkKind, eui64};
use basalt_model::{Mac, keys};
use basalt_types::network::Lease;
use ipnet::IpNet;

use super::logical;
use crate::call::Call;
use crate::members;
use crate::outcome::{self, ObjectResult};
use crate::render;

/// Returns the leases of all members: the gateway's, static ones, and those that DHCP assigned.
pub async fn leases(call: Call, name: String) -> ObjectResult<Vec<Lease>> {
    let network = call.find_network(&name)?;
    outcome::without_etag(visible_leases(&call, &network).await)
}

/// Returns the leases of a network that the caller may see.
pub(crate) async fn visible_leases(call: &Call, network: &Network) -> Vec<Lease> {
    match network.kind {
        // The addresses on logical networks, and on bridges that span the cluster, are read from the replicated state.
        NetworkKind::Ovn => return logical::leases(call, network),
        // A physical network lists the addresses of the OVN routers that use it as their uplink.
        NetworkKind::Physical => return logical::router_leases(call, network),
        NetworkKind::Bridge if network.spans_cluster() => return logical::leases(call, network),
        NetworkKind::Bridge => {}
    }
    let mut leases = cluster_dhcp_leases(call, network).await;
    // A member that forwards the request adds the following addresses itself.
    if !call.caller.is_from_member {
        let known_leases = leases_from_state(call, network);
        leases.retain(|lease| !known_leases.iter().any(|known_lease| known_lease.address == lease.address));
        leases.extend(known_leases);
        leases.extend(gateway_leases(call, network));
        leases.extend(logical::router_leases(call, network));
    }
    leases.sort_by(|a, b| (&a.hostname, &a.address).cmp(&(&b.hostname, &b.address)));
    leases
}

/// Returns the DHCP leases that the caller may see: those of all members, or only this member's if another member asks.
pub(super) async fn cluster_dhcp_leases(call: &Call, network: &Network) -> Vec<Lease> {
    let mut leases = local_dhcp_leases(call, &network.name).await;
    if !call.caller.has_full_access() {
        // A lease reveals that a guest exists, so the caller does not see those of other projects.
        let visible_macs = visible_guest_macs(call);
        leases.retain(|lease| visible_macs.contains(&lease.hwaddr));
    }
    if let Ok(project) = call.project() {
        let path = format!("/1.0/networks/{}/leases?project={project}", network.name);
        let member_leases =
            call.query_other_members(|_| Some(path.clone()), members::parse_response_metadata::<Vec<Lease>>).await;
        leases.extend(member_leases.into_iter().flatten());
    }
    leases
}

async fn local_dhcp_leases(call: &Call, network: &basalt_model::NetworkName) -> Vec<Lease> {
    let dhcp_leases = call.ports.telemetry.leases(network).await;
    let location = call.tasks.events.local_location_name();
    let to_wire = |(mac, address, hostname): (Mac, IpAddr, String)| Lease {
        hostname,
        hwaddr: mac.to_string(),
        address: address.to_string(),
        kind: "dynamic".into(),
        location: location.clone(),
    };
    dhcp_leases.into_iter().map(to_wire).collect()
}

/// Returns the MAC addresses of the guests that the caller may see.
fn visible_guest_macs(call: &Call) -> BTreeSet<String> {
    let visible_instances = call.view.instances.values().filter(|i| call.caller.is_allowed_in(&i.project));
    let macs_of = |instance: &Instance| {
        let devices = call.view.parsed_devices(&instance.project, &instance.spec).into_iter();
        let fixed_macs = devices.filter_map(|(_, device)| Some(device.nic()?.mac?.to_string()));
        let generated_macs = instance.spec.config.iter().filter(|(key, _)| key.ends_with(".hwaddr"));
        fixed_macs.chain(generated_macs.map(|(_, mac)| mac.clone())).collect::<Vec<_>>()
    };
    visible_instances.flat_map(macs_of).collect()
}

/// Returns the addresses that are known from the replicated state: fixed addresses of interfaces, and those that
/// running guests derive from their MAC addresses.
fn leases_from_state(call: &Call, network: &Network) -> Vec<Lease> {
    let config = &network.config;
    let uses_slaac = keys::bridge::IPV6_DHCP.of(config) && !keys::bridge::IPV6_DHCP_STATEFUL.of(config);
    let mut leases = Vec::new();
    for instance in call.view.instances.values().filter(|i| call.caller.is_allowed_in(&i.project)) {
        for (name, device) in call.view.parsed_devices(&instance.project, &instance.spec) {
            let is_on_network = |nic: &&Nic| {
                call.view
                    .network_of_nic(&instance.project, nic)
                    .is_some_and(|nic_network| nic_network.is_same_network(network))
            };
            let Some(nic) = device.nic().filter(is_on_network) else { continue };
            let mac = instance.spec.mac(&name, nic.mac);
            let prefix = if uses_slaac && instance.is_running_or_frozen() && !nic.filter.is_ipv6_disabled {
                network.subnet6()
            } else {
                None
            };
            let slaac_address = prefix.zip(mac).and_then(|(prefix, mac)| eui64(prefix, mac));
            let addresses =
                nic.addresses().map(|ip| (ip, "static")).chain(slaac_address.map(|ip| (IpAddr::V6(ip), "dynamic")));
            leases.extend(addresses.map(|(address, kind)| Lease {
                hostname: instance.name.to_string(),
                hwaddr: mac.map(|mac| mac.to_string()).unwrap_or_default(),
                address: address.to_string(),
                kind: kind.into(),
                location: render::location(&call.view, instance),
            }));
        }
    }
    leases
}

fn gateway_leases(call: &Call, network: &Network) -> Vec<Lease> {
    let subnets = [network.subnet4().map(IpNet::V4), network.subnet6().map(IpNet::V6)];
    let gateway_lease_for = |net: IpNet| Lease {
        hostname: format!("{}.gw", call.local_member_name()),
        hwaddr: String::new(),
        address: net.addr().to_string(),
        kind: "gateway".into(),
        location: String::new(),
    };
    subnets.into_iter().flatten().map(gateway_lease_for).collect()
}
