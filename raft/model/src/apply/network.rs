//! Applies the commands for networks. Addresses are handled in `address`; forwards, load balancers and peerings in
//! `listen`.
//!
//! A bridge spans the cluster if tunnels connect it across all members, to form one network. The functions in
//! `address::span` assign the addresses on such a bridge. Levels are feature levels.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Outcome, address, already_exists, check_generation, listen, not_found, spec};
use crate::change::{Change, ProjectObject, Scope, Section};
use crate::command::{Allocation, NetworkCommand};
use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use crate::network::check::{self, values};
use crate::network::{Network, NetworkKind, RouterAddress, subnet, tunnel, zone};
use crate::{ClusterState, Generation, NetworkKey, ProjectName, Rejected, keys};

/// Network keys that members of level 1 do not check.
const KEYS_CHECKED_FROM_LEVEL_2: [&str; 5] = [
    zone::FORWARD_KEY,
    zone::REVERSE4_KEY,
    zone::REVERSE6_KEY,
    keys::bridge::IPV4_OVN_RANGES.name(),
    keys::bridge::SECURITY_ACLS.name(),
];

impl Change for NetworkCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            NetworkCommand::Add(network) => add(state, network),
            NetworkCommand::Update { name, expected_generation: expect, description, config } => {
                let new_network = edited_network(state, name, *expect, description, config)?;
                update(state, new_network, &[])
            }
            // An update after which a bridge spans the cluster. `leases` are its current DHCP leases.
            NetworkCommand::SpanCluster {
                name,
                expected_generation: expect,
                description,
                config,
                leased_addresses: leases,
            } => {
                let new_network = edited_network(state, name, *expect, description, config)?;
                update(state, new_network, leases)
            }
            NetworkCommand::Rename { name, to } => {
                let Some(network) = state.networks.get(name).cloned() else {
                    return Err(not_found("network", &name.name));
                };
                check_unused(state, name)?;
                let new_key = name.in_same_project(to.clone());
                if state.networks.contains_key(&new_key) {
                    return Err(already_exists("network", to));
                }
                let renamed_network = Network { name: to.clone(), ..network };
                tunnel::check(&renamed_network)?;
                let mut new_state = state.clone();
                new_state.networks.remove(name);
                new_state.networks.insert(new_key.clone(), renamed_network);
                address::span::reassign_addresses(&mut new_state, name, &[])?;
                address::span::reassign_addresses(&mut new_state, &new_key, &[])?;
                // Updates the name in the restrictions of projects, and in saved configurations.
                super::renamed::update_network_references(&mut new_state, name, to);
                *state = new_state;
                Ok(())
            }
            NetworkCommand::Remove(name) => {
                if !state.networks.contains_key(name) {
                    return Err(not_found("network", &name.name));
                }
                check_unused(state, name)?;
                state.networks.remove(name);
                address::span::reassign_addresses(state, name, &[])
            }
            NetworkCommand::Allocate { addresses } => address::allocate(state, addresses),
            NetworkCommand::AllocateUplink { network, ipv4, ipv6 } => {
                address::allocate_uplink(state, network, *ipv4, *ipv6)
            }
            NetworkCommand::PutForward { network, forward, expect } => {
                listen::put_forward(state, network, forward, *expect)
            }
            NetworkCommand::RemoveForward { network, listen_address: listen } => {
                listen::remove_forward(state, network, *listen)
            }
            NetworkCommand::PutBalancer { network, balancer, expect } => {
                listen::put_balancer(state, network, balancer, *expect)
            }
            NetworkCommand::RemoveBalancer { network, listen_address: listen } => {
                listen::remove_balancer(state, network, *listen)
            }
            NetworkCommand::PutPeer { network, peer, expect } => listen::put_peer(state, network, peer, *expect),
            NetworkCommand::RemovePeer { network, name } => listen::remove_peer(state, network, name),
        }
    }

    fn feature_level(&self) -> u32 {
        match self {
            NetworkCommand::SpanCluster { .. } => LEVEL_10,
            NetworkCommand::Add(Network { config, .. }) | NetworkCommand::Update { config, .. }
                if config.contains_key(keys::bridge::SECURITY_PROTECTED_SUBNETS.name()) =>
            {
                LEVEL_11
            }
            NetworkCommand::Add(Network { config, .. }) | NetworkCommand::Update { config, .. }
                if config.contains_key(keys::bridge::BRIDGE_SCOPE.name()) =>
            {
                LEVEL_10
            }
            NetworkCommand::Add(network) if network.kind != NetworkKind::Bridge => 2,
            // Members check these keys from level 2 on.
            NetworkCommand::Add(Network { config, .. }) | NetworkCommand::Update { config, .. }
                if KEYS_CHECKED_FROM_LEVEL_2.iter().any(|key| config.contains_key(*key)) =>
            {
                2
            }
            // Level 1 in the default project, level 2 in any other.
            NetworkCommand::Add(Network { project, .. })
            | NetworkCommand::Update { name: NetworkKey { project, .. }, .. }
            | NetworkCommand::Rename { name: NetworkKey { project, .. }, .. }
            | NetworkCommand::Remove(NetworkKey { project, .. }) => 1 + u32::from(!project.is_default()),
            NetworkCommand::Allocate { .. }
            | NetworkCommand::AllocateUplink { .. }
            | NetworkCommand::PutForward { .. }
            | NetworkCommand::RemoveForward { .. }
            | NetworkCommand::PutBalancer { .. }
            | NetworkCommand::RemoveBalancer { .. }
            | NetworkCommand::PutPeer { .. }
            | NetworkCommand::RemovePeer { .. } => 2,
        }
    }

    /// Returns the project whose limits the command could violate; `Scope::Nothing` if there is none.
    fn scope(&self, state: &ClusterState) -> Scope {
        match self {
            NetworkCommand::Add(Network { project, .. })
            | NetworkCommand::SpanCluster { name: NetworkKey { project, .. }, .. }
            | NetworkCommand::Update { name: NetworkKey { project, .. }, .. } => Scope::Project(project.clone()),
            // Members below level 9 do not check a project's restrictions on listen addresses, so no member checks them
            // until the cluster is at that level.
            NetworkCommand::PutForward { network, .. } | NetworkCommand::PutBalancer { network, .. }
                if state.feature_level >= LEVEL_9 =>
            {
                Scope::Project(network.project.clone())
            }
            NetworkCommand::Rename { .. }
            | NetworkCommand::Remove(_)
            | NetworkCommand::Allocate { .. }
            | NetworkCommand::AllocateUplink { .. }
            | NetworkCommand::PutForward { .. }
            | NetworkCommand::RemoveForward { .. }
            | NetworkCommand::PutBalancer { .. }
            | NetworkCommand::RemoveBalancer { .. }
            | NetworkCommand::PutPeer { .. }
            | NetworkCommand::RemovePeer { .. } => Scope::Nothing,
        }
    }

    fn project_objects(state: &ClusterState, project: &ProjectName) -> Vec<ProjectObject<Self>> {
        let to_object = |id: &NetworkKey| ProjectObject {
            section: Section::Networks,
            object_type: "network",
            collection: "networks",
            name: id.name.to_string(),
            removal_command: Some(NetworkCommand::Remove(id.clone())),
        };
        state.networks.keys().filter(|id| id.project == *project).map(to_object).collect()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        let mut numbers = BTreeSet::new();
        for (id, network) in state.networks.iter() {
            let name = &network.name;
            if *id != network.id() {
                violations.push(format!("network {name} is kept under another name"));
            }
            if network.ovn_number > state.last_network_number
                || (network.ovn_number > 0 && !numbers.insert(network.ovn_number))
            {
                violations.push(format!("network {name} has a number that was not given out, or twice"));
            }
            if let Err(why) = check::check_network(state, network) {
                violations.push(format!("network {name} may not be as it is: {why}"));
            }
            let router_addresses =
                [network.router_address.ipv4.map(IpAddr::V4), network.router_address.ipv6.map(IpAddr::V6)];
            let uplink = network.uplink().and_then(|u| state.networks.get(&u));
            for ip in router_addresses.into_iter().flatten() {
                let check_result = uplink.map(|uplink| check::check_free_on_uplink(state, uplink, network, ip));
                if !matches!(check_result, Some(Ok(()))) {
                    violations.push(format!("the router of network {name} has {ip}, which is not its own"));
                }
            }
        }
        address::check_invariants(state, violations);
    }
}

fn add(state: &mut ClusterState, network: &Network) -> Outcome {
    let id = network.id();
    if state.networks.contains_key(&id) {
        return Err(already_exists("network", &network.name));
    }
    // A network gets a unique number, which names its rows in the OVN database; 0 means none. Members of level 1 do not
    // number networks, so no member does until the cluster is at level 2.
    let is_numbered = state.feature_level >= 2;
    let number = state.last_network_number + u32::from(is_numbered);
    let mut new_network = Network {
        generation: Generation(1),
        project: network.project.clone(),
        ovn_number: if is_numbered { number } else { 0 },
        config: network.config.clone(),
        description: network.description.clone(),
        ..Network::new(network.name.clone(), network.kind)
    };
    // Drops the `volatile.*` keys.
    new_network.config.retain(|key, _| keys::instance::VOLATILE.wildcard_part(key).is_none());
    check::check_network(state, &new_network)?;
    if new_network.kind == NetworkKind::Bridge {
        values::check_changed(state, &new_network, None)?;
    }
    let mut new_state = state.clone();
    new_state.last_network_number = number;
    new_state.networks.insert(id.clone(), new_network);
    // Instances' interfaces may already use this name, if it has so far referred to an unmanaged bridge of the host.
    address::span::reassign_addresses(&mut new_state, &id, &[])?;
    *state = new_state;
    Ok(())
}

/// Returns a network with the description and configuration of an update.
fn edited_network(
    state: &ClusterState,
    id: &NetworkKey,
    expect: Option<Generation>,
    description: &str,
    config: &BTreeMap<String, String>,
) -> Result<Network, Rejected> {
    let old_network = state.networks.get(id).cloned().ok_or_else(|| not_found("network", &id.name))?;
    check_generation("network", expect, old_network.generation)?;
    let mut config = config.clone();
    // Drops the `volatile.*` keys.
    config.retain(|key, _| keys::instance::VOLATILE.wildcard_part(key).is_none());
    Ok(Network {
        description: description.to_owned(),
        config,
        generation: old_network.generation.next(),
        ..old_network
    })
}

/// Stores `new_network`, if everything that uses the network remains valid. Interfaces keep their addresses from the
/// DHCP `leases` where possible.
fn update(state: &mut ClusterState, mut new_network: Network, leases: &[Allocation]) -> Outcome {
    check::check_network(state, &new_network)?;
    let id = new_network.id();
    if new_network.kind == NetworkKind::Bridge {
        values::check_changed(state, &new_network, state.networks.get(&id))?;
    }
    let old_uplink = state.networks.get(&id).and_then(Network::uplink);
    if new_network.uplink() != old_uplink {
        new_network.router_address = RouterAddress::default();
    }
    let mut new_state = state.clone();
    // The number identifies the tunnels of a spanning bridge. Bridges created at feature level 1 have no number.
    if new_network.spans_cluster() && new_network.ovn_number == 0 {
        new_state.last_network_number += 1;
        new_network.ovn_number = new_state.last_network_number;
    }
    new_state.networks.insert(id.clone(), new_network.clone());
    match new_network.kind {
        NetworkKind::Ovn => spec::update_addresses_on_network(&mut new_state, &new_network)?,
        NetworkKind::Bridge | NetworkKind::Physical => {
            check_uplink_users(&new_state, &new_network)?;
            let has_assigned_ipv4 = state.networks.get(&id).is_some_and(Network::assigns_ipv4);
            if has_assigned_ipv4 && !new_network.assigns_ipv4() && new_network.subnet4().is_some() {
                // The network stops assigning IPv4 addresses, so no interface's anti-spoofing filter or access control
                // list may depend on an assigned address.
                address::span::check_filters(&new_state, &new_network)?;
            }
            address::span::reassign_addresses(&mut new_state, &id, leases)?;
        }
    }
    *state = new_state;
    Ok(())
}

/// Checks that a changed uplink still provides what the networks on it use.
fn check_uplink_users(new_state: &ClusterState, uplink: &Network) -> Outcome {
    for network in new_state.networks.values().filter(|n| n.uplink() == Some(uplink.id())) {
        let busy_error = |why: String| {
            Rejected::Busy(format!(
                "network {} is used by {}: {why}",
                uplink.name,
                network.describe_to_users_of(uplink)
            ))
        };
        check::check_network(new_state, network).map_err(|e| busy_error(e.to_string()))?;
        if let Some(ip) = network.router_address.ipv4 {
            subnet::check_router_address4(uplink, ip).map_err(busy_error)?;
        }
        if let Some(ip) = network.router_address.ipv6 {
            subnet::check_router_address6(uplink, ip).map_err(busy_error)?;
        }
    }
    Ok(())
}

fn check_unused(state: &ClusterState, id: &NetworkKey) -> Outcome {
    let Some(network) = state.networks.get(id) else { return Err(not_found("network", &id.name)) };
    let name = &network.name;
    for other_network in state.networks.values().filter(|n| !n.is_same_network(network)) {
        if let Some(peer) = other_network.peers.values().find(|p| p.target == *id) {
            let why = format!(
                "network {name} is the target of peer {} of {}",
                peer.name,
                other_network.describe_to_users_of(network)
            );
            return Err(Rejected::Busy(why));
        }
    }
    if let Some(user) = state.acl_urls_naming_peer(id, None).first() {
        return Err(Rejected::Busy(format!("a peering of network {name} is used by {user}")));
    }
    match state.network_user_urls(id).into_iter().next() {
        Some(user) => Err(Rejected::Busy(format!("network {name} is used by {user}"))),
        None => Ok(()),
    }
}
