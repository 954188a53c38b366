//! Forwards of a network: addresses on its uplink whose traffic goes to addresses inside.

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
use crate::spec::taken_port::forward_ranges;
use crate::{etag, spec};

fn to_wire(forward: &Forward) -> wire::Forward {
    let port = |port: &ForwardPort| wire::ForwardPort {
        description: port.description.clone(),
        protocol: port.protocol.as_str().into(),
        listen_port: port.listen_port.clone(),
        target_port: port.target_port.clone(),
        target_address: port.target_address.to_string(),
    };
    wire::Forward {
        listen_address: forward.listen.to_string(),
        location: String::new(),
        description: forward.description.clone(),
        config: forward.config.clone(),
        ports: forward.ports.iter().map(port).collect(),
    }
}

fn parse_ports(given: Vec<wire::ForwardPort>) -> Result<Vec<ForwardPort>, Error> {
    let port = |(at, port): (usize, wire::ForwardPort)| {
        let field = |name: &str| format!("ports[{at}].{name}");
        Ok(ForwardPort {
            description: port.description,
            protocol: port.protocol.parse().map_err(|why| Error::invalid(field("protocol"), why))?,
            listen_port: port.listen_port,
            target_port: port.target_port,
            target_address: listen::parse_address(&field("target_address"), &port.target_address)?,
        })
    };
    given.into_iter().enumerate().map(port).collect()
}

fn find(call: &Call, name: &str, listen: &str) -> Result<(NetworkKey, Forward), Error> {
    let network = call.find_network(name)?;
    let missing = || Error::NotFound("Network forward".into());
    let listen: IpAddr = listen.parse().map_err(|_| missing())?;
    network.forwards.get(&listen).cloned().map(|forward| (network.id(), forward)).ok_or_else(missing)
}

fn path(network: &NetworkKey, listen: IpAddr) -> String {
    format!("/1.0/networks/{}/forwards/{listen}", network.name)
}

fn url(network: &NetworkKey, listen: IpAddr) -> String {
    path(network, listen) + &network.project.query_suffix()
}

fn compute_etag(forward: &Forward) -> String {
    etag::of(&to_wire(forward))
}

pub async fn list(call: Call, name: String) -> ListResult<wire::Forward> {
    let network = call.find_network(&name)?;
    let forwards = super::shared::visible_forwards(&call, &network).await;
    Ok(forwards.iter().map(|forward| (url(&network.id(), forward.listen), to_wire(forward))).collect())
}

pub async fn get(call: Call, name: String, listen: String) -> ObjectResult<wire::Forward> {
    let (_, stored) = find(&call, &name, &listen)?;
    let visible = super::shared::visible_forwards(&call, &call.find_network(&name)?).await;
    let found = visible.into_iter().find(|forward| forward.listen == stored.listen);
    let forward = found.ok_or_else(|| Error::NotFound("Network forward".into()))?;
    outcome::with_etag(to_wire(&forward), &compute_etag(&forward))
}

pub async fn create(call: Call, name: String, body: wire::Forward) -> Outcome {
    let network = call.find_network(&name)?.id();
    let forward = Forward {
        listen: listen::parse_address("listen_address", &body.listen_address)?,
        description: body.description,
        config: listen::clean_config(body.config)?,
        ports: parse_ports(body.ports)?,
        generation: Generation(1),
    };
    listen::check_cluster_ports(&call, &network, forward.listen, &forward_ranges(&forward)).await?;
    listen::check_proxies(&call, &network, &forward_ranges(&forward), &BTreeSet::new())?;
    call.check_network_can_apply(&network).await?;
    let location = url(&network, forward.listen);
    let source = path(&network, forward.listen);
    let project = network.project.clone();
    let removal = Command::Network(NetworkCommand::RemoveForward { network: network.clone(), listen: forward.listen });
    let boxed = Box::new(forward.clone());
    let expect = Expect::Absent;
    let put = NetworkCommand::PutForward { network: network.clone(), forward: boxed, expect };
    let added = call.propose(Command::Network(put)).await?;
    let pending_members = call.await_network_or_undo(network.clone(), added.version, removal).await?;
    call.publish_project_event("network-forward-created", source, &project);
    let warnings = reach::unreachable_target_warnings(&call, &network, &forward, None).await;
    outcome::with_warnings(pending_members.add_warning(outcome::created(&location)), warnings)
}

pub async fn put(call: Call, name: String, listen: String, body: wire::ForwardPut) -> Outcome {
    let (network, current) = find(&call, &name, &listen)?;
    let forward = Forward {
        description: body.description.unwrap_or_default(),
        config: listen::clean_config(body.config.unwrap_or_default())?,
        ports: parse_ports(body.ports.unwrap_or_default())?,
        ..current.clone()
    };
    update(&call, network, &current, forward).await
}

pub async fn patch(call: Call, name: String, listen: String, body: wire::ForwardPut) -> Outcome {
    let (network, current) = find(&call, &name, &listen)?;
    let mut forward = current.clone();
    forward.description = body.description.unwrap_or(forward.description);
    forward.config = listen::clean_config(spec::config_after_patch(&current.config, body.config.unwrap_or_default()))?;
    if let Some(given) = body.ports {
        forward.ports = parse_ports(given)?;
    }
    update(&call, network, &current, forward).await
}

async fn update(call: &Call, network: NetworkKey, current: &Forward, forward: Forward) -> Outcome {
    call.check_etag(|| compute_etag(current))?;
    listen::check_cluster_ports(call, &network, forward.listen, &forward_ranges(&forward)).await?;
    listen::check_proxies(call, &network, &forward_ranges(&forward), &forward_ranges(current))?;
    call.check_network_can_apply(&network).await?;
    let source = path(&network, current.listen);
    let project = network.project.clone();
    let expect = Expect::Present(call.expected_generation(current.generation));
    let put = NetworkCommand::PutForward { network: network.clone(), forward: Box::new(forward.clone()), expect };
    let updated = call.propose(Command::Network(put)).await?;
    call.publish_project_event("network-forward-updated", source, &project);
    let pending_members = call.await_network_changes([network.clone()], updated.version).await?;
    let warnings = reach::unreachable_target_warnings(call, &network, &forward, Some(current)).await;
    outcome::with_warnings(pending_members.add_warning(outcome::done()), warnings)
}

pub async fn delete(call: Call, name: String, listen: String) -> Outcome {
    let (network, Forward { listen, .. }) = find(&call, &name, &listen)?;
    call.check_network_can_apply(&network).await?;
    let source = path(&network, listen);
    let project = network.project.clone();
    let removal = NetworkCommand::RemoveForward { network: network.clone(), listen };
    let deleted = call.propose(Command::Network(removal)).await?;
    call.publish_project_event("network-forward-deleted", source, &project);
    call.await_network_changes([network], deleted.version).await?.add_warning(outcome::done())
}
