//! Lists every address in use on the managed networks, with the object that uses it. In this file, a lease is the DHCP
//! lease or fixed address of an instance's interface, not a failover lease.

use std::collections::BTreeMap;
use std::net::IpAddr;

use basalt_model::network::{Network, NetworkKind};
use basalt_types::network::{Allocation, Lease};
use ipnet::IpNet;

use super::lease;
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, ObjectResult};
use crate::render;

pub async fn list(call: Call) -> ObjectResult<Vec<Allocation>> {
    let projects = call.listed_projects()?;
    let instance_urls = instance_urls_by_mac(&call, &projects);
    let mut allocations = Vec::new();
    for network in call.view.networks.values() {
        if !projects.iter().any(|p| call.view.may_use_network(p, network)) {
            continue;
        }
        allocations.extend(network_allocations(network));
        let leases = lease::visible_leases(&call, network).await;
        allocations.extend(
            leases.iter().filter_map(|lease| lease_allocation(network, lease, instance_urls.get(&lease.hwaddr)?).ok()),
        );
    }
    outcome::without_etag(allocations)
}

/// Returns the URLs of instances by the MAC addresses of their interfaces.
fn instance_urls_by_mac(call: &Call, projects: &[basalt_model::ProjectName]) -> BTreeMap<String, String> {
    let mut instance_urls = BTreeMap::new();
    for instance in call.view.instances.values().filter(|i| projects.contains(&i.project)) {
        let generated_macs =
            instance.spec.config.iter().filter(|(key, _)| key.ends_with(".hwaddr")).map(|(_, mac)| mac.clone());
        let devices = call.view.parsed_devices(&instance.project, &instance.spec).into_iter();
        let fixed_macs = devices.filter_map(|(_, device)| Some(device.nic()?.mac?.to_string()));
        instance_urls.extend(generated_macs.chain(fixed_macs).map(|mac| (mac, render::instance_url(instance))));
    }
    instance_urls
}

/// Returns the network's own addresses.
fn network_allocations(network: &Network) -> Vec<Allocation> {
    let subnets = if network.kind == NetworkKind::Physical {
        [None, None]
    } else {
        [network.subnet4().map(IpNet::V4), network.subnet6().map(IpNet::V6)]
    };
    // Each address is paired with the uplink network that it is on; `None` for the network's own subnets.
    let subnets = subnets.into_iter().flatten().map(|net| (net, None));
    // The router's address on the uplink belongs to the logical network, but is in the uplink's subnet.
    let router_addresses = [network.router_address.ipv4.map(IpAddr::V4), network.router_address.ipv6.map(IpAddr::V6)];
    let router_addresses = router_addresses.into_iter().flatten().map(|ip| (IpNet::from(ip), network.uplink()));
    subnets
        .chain(router_addresses)
        .map(|(net, uplink)| Allocation {
            addresses: net.to_string(),
            used_by: format!("/1.0/networks/{}{}", network.name, network.project.query_suffix()),
            kind: if uplink.is_some() { "uplink" } else { "network" }.into(),
            hwaddr: String::new(),
            nat: uplink.is_none() && network.has_nat(net.addr().is_ipv4()),
            network: uplink.as_ref().map_or(&network.name, |uplink| &uplink.name).to_string(),
        })
        .collect()
}

fn lease_allocation(network: &Network, lease: &Lease, instance_url: &str) -> Result<Allocation, Error> {
    let address: IpAddr = lease.address.parse().map_err(|_| Error::invalid("address", "is not an IP address"))?;
    Ok(Allocation {
        addresses: IpNet::from(address).to_string(),
        used_by: instance_url.to_owned(),
        kind: "instance".into(),
        hwaddr: lease.hwaddr.clone(),
        nat: network.has_nat(address.is_ipv4()),
        network: network.name.to_string(),
    })
}
