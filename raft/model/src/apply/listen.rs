//! Applies the commands for a network's forwards, load balancers and peerings. Forwards and load balancers are
//! identified by their listen address. The whole network is validated after each addition or update.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::{Outcome, invalid, next_generation, not_found};
use crate::command::Expect;
use crate::level::LEVEL_9;
use crate::network::balance::{Balancer, Forward};
use crate::network::peer::Peer;
use crate::network::{Network, NetworkKind, check, listen};
use crate::{ClusterState, NetworkKey, PeerName, Rejected};

fn find_logical_network(state: &ClusterState, id: &NetworkKey) -> Result<Network, Rejected> {
    let network = state.networks.get(id).cloned().ok_or_else(|| not_found("network", &id.name))?;
    match network.kind {
        NetworkKind::Ovn => Ok(network),
        kind @ (NetworkKind::Bridge | NetworkKind::Physical) => {
            let why = format!("{} is of type {}: only networks of type ovn have that", id.name, kind.as_str());
            Err(invalid("network", why))
        }
    }
}

/// Stores the changed network, if it is valid.
fn validate_and_store(state: &mut ClusterState, network: Network) -> Outcome {
    check::check_network(state, &network)?;
    state.networks.insert(network.id(), network);
    Ok(())
}

/// Removes an entry, which must exist.
fn remove_entry<K: Ord + ToString, V>(object_type: &str, entries: &mut BTreeMap<K, V>, key: &K) -> Outcome {
    entries.remove(key).map(|_| ()).ok_or_else(|| not_found(object_type, key.to_string()))
}

/// Returns a network that can have forwards: a bridge or a logical network.
fn find_forwarding_network(state: &ClusterState, id: &NetworkKey) -> Result<Network, Rejected> {
    match state.networks.get(id) {
        Some(network) if network.kind == NetworkKind::Bridge => Ok(network.clone()),
        Some(_) | None => find_logical_network(state, id),
    }
}

pub(super) fn put_forward(state: &mut ClusterState, id: &NetworkKey, forward: &Forward, expect: Expect) -> Outcome {
    let mut network = find_forwarding_network(state, id)?;
    let old_forward = network.forwards.get(&forward.listen_address);
    let generation =
        next_generation("network forward", forward.listen_address, old_forward.map(|f| f.generation), expect)?;
    // The default target address of a forward gets the traffic of all ports that are not listed, so a listed port must
    // not have that target address. Earlier releases accepted such a port, and a forward that has one may keep it.
    if state.feature_level >= LEVEL_9
        && let Some(port_index) = forward.first_port_with_default_target()
        && old_forward.is_none_or(|old_forward| old_forward.first_port_with_default_target().is_none())
    {
        let why = "is the forward's default target, which gets the traffic of all ports that are not listed";
        return Err(invalid(&format!("ports[{port_index}].target_address"), why));
    }
    if network.kind == NetworkKind::Bridge {
        let taken_error = |why| Rejected::Taken(format!("listen_address: {why}"));
        listen::check_free_for_bridge(state, &network, forward).map_err(taken_error)?;
    }
    network.forwards.insert(forward.listen_address, Forward { generation, ..forward.clone() });
    validate_and_store(state, network)
}

pub(super) fn remove_forward(state: &mut ClusterState, id: &NetworkKey, ip: IpAddr) -> Outcome {
    let mut network = find_forwarding_network(state, id)?;
    remove_entry("network forward", &mut network.forwards, &ip)?;
    state.networks.insert(id.clone(), network);
    Ok(())
}

pub(super) fn put_balancer(state: &mut ClusterState, id: &NetworkKey, balancer: &Balancer, expect: Expect) -> Outcome {
    let mut network = find_logical_network(state, id)?;
    let listen = balancer.listen_address;
    let old_generation = network.balancers.get(&listen).map(|b| b.generation);
    let generation = next_generation("network load balancer", listen, old_generation, expect)?;
    network.balancers.insert(listen, Balancer { generation, ..balancer.clone() });
    validate_and_store(state, network)
}

pub(super) fn remove_balancer(state: &mut ClusterState, id: &NetworkKey, listen: IpAddr) -> Outcome {
    let mut network = find_logical_network(state, id)?;
    remove_entry("network load balancer", &mut network.balancers, &listen)?;
    state.networks.insert(id.clone(), network);
    Ok(())
}

pub(super) fn put_peer(state: &mut ClusterState, id: &NetworkKey, peer: &Peer, expect: Expect) -> Outcome {
    let mut network = find_logical_network(state, id)?;
    let old_peer = network.peers.get(&peer.name);
    let generation = next_generation("network peer", &peer.name, old_peer.map(|p| p.generation), expect)?;
    if let Some(old_peer) = old_peer.filter(|old_peer| old_peer.target != peer.target) {
        return Err(invalid("target_network", format!("cannot be changed; it is {}", old_peer.target)));
    }
    network.peers.insert(peer.name.clone(), Peer { generation, ..peer.clone() });
    validate_and_store(state, network)
}

pub(super) fn remove_peer(state: &mut ClusterState, id: &NetworkKey, peer: &PeerName) -> Outcome {
    let mut network = find_logical_network(state, id)?;
    remove_entry("network peer", &mut network.peers, peer)?;
    if let Some(acl_url) = state.acl_urls_naming_peer(id, Some(peer)).first() {
        return Err(Rejected::Busy(format!("network peer {peer} is used by {acl_url}")));
    }
    state.networks.insert(id.clone(), network);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::ClusterCommand;
    use crate::network::balance::{ForwardPort, Transport};
    use crate::testing::{self, map};
    use crate::{Command, Generation, NetworkName};

    #[test]
    fn a_port_does_not_repeat_the_default_target() {
        let mut state = ClusterState::default();
        state.apply(&Command::Cluster(ClusterCommand::Init(Box::new(testing::init())))).unwrap();
        let bridge = Network::new(NetworkName::new("br0").unwrap(), NetworkKind::Bridge);
        let bridge = Network { config: map(&[("ipv4.address", "10.1.0.1/24")]), ..bridge };
        let id = bridge.id();
        state.networks.insert(id.clone(), bridge);
        let forward_with_port_to = |target: &str| Forward {
            listen_address: "192.0.2.1".parse().unwrap(),
            description: String::new(),
            config: map(&[("target_address", "10.1.0.5")]),
            ports: vec![ForwardPort {
                description: String::new(),
                protocol: Transport::Tcp,
                listen_port: "80".into(),
                target_port: String::new(),
                target_address: target.parse().unwrap(),
            }],
            generation: Generation(1),
        };
        let default = forward_with_port_to("10.1.0.5");
        let other = forward_with_port_to("10.1.0.6");
        let present = Expect::Present(None);

        state.feature_level = LEVEL_9;
        let refused = put_forward(&mut state, &id, &default, Expect::Absent).unwrap_err().to_string();
        assert!(refused.contains("ports[0].target_address"), "{refused}");
        put_forward(&mut state, &id, &other, Expect::Absent).unwrap();
        assert!(put_forward(&mut state, &id, &default, present).is_err());

        // At an earlier feature level, a port to the default target is accepted. Such a forward can still be edited
        // after the level was raised.
        state.feature_level = 2;
        put_forward(&mut state, &id, &default, present).unwrap();
        state.feature_level = LEVEL_9;
        put_forward(&mut state, &id, &Forward { description: "for the web".into(), ..default }, present).unwrap();
    }
}
