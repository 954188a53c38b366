//! Requests that list, show, create, change and delete network forwards. A forward sends the traffic for an external
//! listen address to target addresses inside the network.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::command::{Expect, NetworkCommand};
use basalt_model::network::balance::{Forward, ForwardPort};
use basalt_model::{Command, Generation, NetworkKey};
use basalt_types::balance as wire;

use super::{listen, reach};
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::spec::taken_port::forward_listen_ranges;
use crate::{etag, spec};

fn to_wire(forward: &Forward) -> wire::Forward {
    let port_to_wire = |port: &ForwardPort| wire::ForwardPort {
        description: port.description.clone(),
        protocol: port.protocol.as_str().into(),
        listen_port: port.listen_port.clone(),
        target_port: port.target_port.clone(),
        target_address: port.target_address.to_string(),
    };
    wire::Forward {
        listen_address: forward.listen_address.to_string(),
        location: String::new(),
        description: forward.description.clone(),
        config: forward.config.clone(),
        ports: forward.ports.iter().map(port_to_wire).collect(),
    }
}

fn parse_ports(wire_ports: Vec<wire::ForwardPort>) -> Result<Vec<ForwardPort>, Error> {
    let parse_port = |(index, port): (usize, wire::ForwardPort)| {
        let field_path = |name: &str| format!("ports[{index}].{name}");
        Ok(ForwardPort {
            description: port.description,
            protocol: port.protocol.parse().map_err(|why| Error::invalid(field_path("protocol"), why))?,
            listen_port: port.listen_port,
            target_port: port.target_port,
            target_address: listen::parse_address(&field_path("target_address"), &port.target_address)?,
        })
    };
    wire_ports.into_iter().enumerate().map(parse_port).collect()
}

fn find(call: &Call, network_name: &str, listen_address: &str) -> Result<(NetworkKey, Forward), Error> {
    let network = call.find_network(network_name)?;
    let not_found_error = || Error::NotFound("Network forward".into());
    let listen_address: IpAddr = listen_address.parse().map_err(|_| not_found_error())?;
    network.forwards.get(&listen_address).cloned().map(|forward| (network.id(), forward)).ok_or_else(not_found_error)
}

fn path(network: &NetworkKey, listen_address: IpAddr) -> String {
    format!("/1.0/networks/{}/forwards/{listen_address}", network.name)
}

fn url(network: &NetworkKey, listen_address: IpAddr) -> String {
    path(network, listen_address) + &network.project.query_suffix()
}

fn compute_etag(forward: &Forward) -> String {
    etag::of(&to_wire(forward))
}

pub async fn list(call: Call, name: String) -> ListResult<wire::Forward> {
    let network = call.find_network(&name)?;
    // If the network belongs to a project in which the caller has no role, and is only shared with the caller's
    // projects, the caller sees only the ports that are forwarded to its own instances.
    let forwards = super::shared::visible_forwards(&call, &network).await;
    Ok(forwards.iter().map(|forward| (url(&network.id(), forward.listen_address), to_wire(forward))).collect())
}

pub async fn get(call: Call, network_name: String, listen_address: String) -> ObjectResult<wire::Forward> {
    let (_, stored_forward) = find(&call, &network_name, &listen_address)?;
    let visible_forwards = super::shared::visible_forwards(&call, &call.find_network(&network_name)?).await;
    let visible_forward =
        visible_forwards.into_iter().find(|forward| forward.listen_address == stored_forward.listen_address);
    let forward = visible_forward.ok_or_else(|| Error::NotFound("Network forward".into()))?;
    outcome::with_etag(to_wire(&forward), &compute_etag(&forward))
}

pub async fn create(call: Call, network_name: String, body: wire::Forward) -> Outcome {
    let network = call.find_network(&network_name)?.id();
    let forward = Forward {
        listen_address: listen::parse_address("listen_address", &body.listen_address)?,
        description: body.description,
        config: listen::validated_config_without_unset_keys(body.config)?,
        ports: parse_ports(body.ports)?,
        generation: Generation(1),
    };
    listen::check_ports_unused_by_cluster(&call, &network, forward.listen_address, &forward_listen_ranges(&forward))
        .await?;
    let previous_ranges = BTreeSet::new();
    listen::check_ports_unused_by_proxies(&call, &network, &forward_listen_ranges(&forward), &previous_ranges)?;
    call.check_members_can_apply_network_change(&network).await?;
    let location = url(&network, forward.listen_address);
    let event_source = path(&network, forward.listen_address);
    let project = network.project.clone();
    let removal = Command::Network(NetworkCommand::RemoveForward {
        network: network.clone(),
        listen_address: forward.listen_address,
    });
    let boxed_forward = Box::new(forward.clone());
    let expect = Expect::Absent;
    let command = NetworkCommand::PutForward { network: network.clone(), forward: boxed_forward, expect };
    let commit = call.propose(Command::Network(command)).await?;
    // Waits for the members to apply the change, and proposes `removal` if one of them cannot set up the network.
    let pending_members = call.await_network_or_undo(network.clone(), commit.version, removal).await?;
    call.publish_project_event("network-forward-created", event_source, &project);
    let previous_forward = None;
    let warnings = reach::unreachable_target_warnings(&call, &network, &forward, previous_forward).await;
    outcome::with_warnings(pending_members.add_warning_to(outcome::created(&location)), warnings)
}

pub async fn put(call: Call, network_name: String, listen_address: String, body: wire::ForwardPut) -> Outcome {
    let (network, current_forward) = find(&call, &network_name, &listen_address)?;
    let forward = Forward {
        description: body.description.unwrap_or_default(),
        config: listen::validated_config_without_unset_keys(body.config.unwrap_or_default())?,
        ports: parse_ports(body.ports.unwrap_or_default())?,
        ..current_forward.clone()
    };
    update(&call, network, &current_forward, forward).await
}

pub async fn patch(call: Call, network_name: String, listen_address: String, body: wire::ForwardPut) -> Outcome {
    let (network, current_forward) = find(&call, &network_name, &listen_address)?;
    let mut forward = current_forward.clone();
    forward.description = body.description.unwrap_or(forward.description);
    forward.config = listen::validated_config_without_unset_keys(spec::config_after_patch(
        &current_forward.config,
        body.config.unwrap_or_default(),
    ))?;
    if let Some(ports) = body.ports {
        forward.ports = parse_ports(ports)?;
    }
    update(&call, network, &current_forward, forward).await
}

async fn update(call: &Call, network: NetworkKey, current_forward: &Forward, forward: Forward) -> Outcome {
    call.check_etag(|| compute_etag(current_forward))?;
    listen::check_ports_unused_by_cluster(call, &network, forward.listen_address, &forward_listen_ranges(&forward))
        .await?;
    listen::check_ports_unused_by_proxies(
        call,
        &network,
        &forward_listen_ranges(&forward),
        &forward_listen_ranges(current_forward),
    )?;
    call.check_members_can_apply_network_change(&network).await?;
    let event_source = path(&network, current_forward.listen_address);
    let project = network.project.clone();
    let expect = Expect::Present(call.expected_generation(current_forward.generation));
    let command = NetworkCommand::PutForward { network: network.clone(), forward: Box::new(forward.clone()), expect };
    let commit = call.propose(Command::Network(command)).await?;
    call.publish_project_event("network-forward-updated", event_source, &project);
    let pending_members = call.await_network_changes([network.clone()], commit.version).await?;
    let warnings = reach::unreachable_target_warnings(call, &network, &forward, Some(current_forward)).await;
    outcome::with_warnings(pending_members.add_warning_to(outcome::done()), warnings)
}

pub async fn delete(call: Call, network_name: String, listen_address: String) -> Outcome {
    let (network, Forward { listen_address, .. }) = find(&call, &network_name, &listen_address)?;
    call.check_members_can_apply_network_change(&network).await?;
    let event_source = path(&network, listen_address);
    let project = network.project.clone();
    let removal = NetworkCommand::RemoveForward { network: network.clone(), listen_address };
    let commit = call.propose(Command::Network(removal)).await?;
    call.publish_project_event("network-forward-deleted", event_source, &project);
    call.await_network_changes([network], commit.version).await?.add_warning_to(outcome::done())
}
