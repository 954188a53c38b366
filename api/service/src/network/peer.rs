//! Peerings between logical networks. Each of the two networks needs a `Peer` whose `target` is the other network. The
//! two are created separately, and traffic flows once both exist.

use basalt_model::command::{Expect, NetworkCommand};
use basalt_model::network::Network;
use basalt_model::network::peer::{self, Peer};
use basalt_model::{Command, Generation, NetworkKey, NetworkName, PeerName, ProjectName};
use basalt_types::network::Put;
use basalt_types::peer as wire;

use super::listen;
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{etag, spec};

fn to_wire(call: &Call, network: &Network, peer: &Peer) -> wire::Peer {
    let is_established = peer::established_target(&call.view, network, peer).is_some();
    wire::Peer {
        name: peer.name.to_string(),
        description: peer.description.clone(),
        config: peer.config.clone(),
        target_project: peer.target.project.to_string(),
        target_network: peer.target.name.to_string(),
        status: if is_established { "Created" } else { "Pending" }.into(),
        used_by: call.visible_urls(call.view.acl_urls_naming_peer(&network.id(), Some(&peer.name))),
        kind: "local".into(),
    }
}

/// Returns a network with only the peerings that the caller may see. A network that is shared with other projects may
/// have peerings that name the networks of other tenants.
fn with_visible_peers(call: &Call, network_name: &str) -> Result<Network, Error> {
    let mut network = call.find_network(network_name)?;
    if super::shared::lacks_role_in(call, &network.project) {
        network.peers.retain(|_, peer| !super::shared::lacks_role_in(call, &peer.target.project));
    }
    Ok(network)
}

fn find(call: &Call, network_name: &str, peer: &str) -> Result<(Network, Peer), Error> {
    let network = with_visible_peers(call, network_name)?;
    let not_found_error = || Error::NotFound("Network peer".into());
    let peer = PeerName::new(peer).map_err(|_| not_found_error())?;
    let peer = network.peers.get(&peer).cloned().ok_or_else(not_found_error)?;
    Ok((network, peer))
}

fn path(network: &NetworkKey, peer: &PeerName) -> String {
    format!("/1.0/networks/{}/peers/{peer}", network.name)
}

fn url(network: &NetworkKey, peer: &PeerName) -> String {
    path(network, peer) + &network.project.query_suffix()
}

/// Returns the network that a peering leads to: in the project that the request names, or else in that of `network`.
fn resolve_target(call: &Call, network: &NetworkKey, body: &wire::Peer) -> Result<NetworkKey, Error> {
    let name = NetworkName::new(body.target_network.as_str()).map_err(|e| Error::invalid("target_network", e))?;
    if body.target_project.is_empty() {
        return Ok(network.in_same_project(name));
    }
    let target_project = ProjectName::new(body.target_project.as_str()).ok();
    match target_project
        .filter(|project| call.view.projects.contains_key(project) && call.caller.is_allowed_in(project))
    {
        Some(project) => Ok(call.view.resolve_network_name(&project, &name)),
        None => Err(Error::invalid("target_project", format!("there is no project {:?}", body.target_project))),
    }
}

fn compute_etag(peer: &Peer) -> String {
    etag::of(&(&peer.description, &peer.config))
}

pub async fn list(call: Call, name: String) -> ListResult<wire::Peer> {
    let network = with_visible_peers(&call, &name)?;
    Ok(network.peers.values().map(|peer| (url(&network.id(), &peer.name), to_wire(&call, &network, peer))).collect())
}

pub async fn get(call: Call, name: String, peer: String) -> ObjectResult<wire::Peer> {
    let (network, peer) = find(&call, &name, &peer)?;
    outcome::with_etag(to_wire(&call, &network, &peer), &compute_etag(&peer))
}

pub async fn create(call: Call, name: String, body: wire::Peer) -> Outcome {
    let network = call.find_network(&name)?.id();
    if !matches!(body.kind.as_str(), "" | "local") {
        return Err(Error::invalid("type", format!("{:?} is not supported: use local", body.kind)));
    }
    let target = resolve_target(&call, &network, &body)?;
    let peer = Peer {
        name: PeerName::new(body.name).map_err(|e| Error::invalid("name", e))?,
        description: body.description,
        config: listen::validated_config_without_unset_keys(body.config)?,
        target,
        generation: Generation(1),
    };
    let location = url(&network, &peer.name);
    let event_source = path(&network, &peer.name);
    let project = network.project.clone();
    let removal = Command::Network(NetworkCommand::RemovePeer { network: network.clone(), name: peer.name.clone() });
    let command = NetworkCommand::PutPeer { network: network.clone(), peer: Box::new(peer), expect: Expect::Absent };
    let commit = call.propose(Command::Network(command)).await?;
    // Waits for the members to apply the change, and proposes `removal` if one of them cannot set up the network.
    let pending_members = call.await_network_or_undo(network, commit.version, removal).await?;
    call.publish_project_event("network-peer-created", event_source, &project);
    pending_members.add_warning_to(outcome::created(&location))
}

pub async fn put(call: Call, name: String, peer: String, body: Put) -> Outcome {
    let (network, current_peer) = find(&call, &name, &peer)?;
    let config = listen::validated_config_without_unset_keys(body.config.unwrap_or_default())?;
    let peer = Peer { description: body.description.unwrap_or_default(), config, ..current_peer.clone() };
    update(&call, network.id(), &current_peer, peer).await
}

pub async fn patch(call: Call, name: String, peer: String, body: Put) -> Outcome {
    let (network, current_peer) = find(&call, &name, &peer)?;
    let config = listen::validated_config_without_unset_keys(spec::config_after_patch(
        &current_peer.config,
        body.config.unwrap_or_default(),
    ))?;
    let description = body.description.unwrap_or_else(|| current_peer.description.clone());
    update(&call, network.id(), &current_peer, Peer { description, config, ..current_peer.clone() }).await
}

async fn update(call: &Call, network: NetworkKey, current_peer: &Peer, peer: Peer) -> Outcome {
    call.check_etag(|| compute_etag(current_peer))?;
    let event_source = path(&network, &current_peer.name);
    let project = network.project.clone();
    let expect = Expect::Present(call.expected_generation(current_peer.generation));
    call.propose(Command::Network(NetworkCommand::PutPeer { network, peer: Box::new(peer), expect })).await?;
    call.publish_project_event("network-peer-updated", event_source, &project);
    outcome::done()
}

pub async fn delete(call: Call, name: String, peer: String) -> Outcome {
    let (network, Peer { name, .. }) = find(&call, &name, &peer)?;
    let event_source = path(&network.id(), &name);
    let network = network.id();
    let project = network.project.clone();
    let removal = NetworkCommand::RemovePeer { network: network.clone(), name };
    let commit = call.propose(Command::Network(removal)).await?;
    call.publish_project_event("network-peer-deleted", event_source, &project);
    call.await_network_changes([network], commit.version).await?.add_warning_to(outcome::done())
}
