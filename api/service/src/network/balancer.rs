//! Load balancers of a network: addresses on its uplink whose traffic is distributed over addresses inside.

use std::collections::BTreeSet;
use std::net::IpAddr;

use basalt_model::command::{Expect, NetworkCommand};
use basalt_model::network::balance::{Backend, Balancer, BalancerPort};
use basalt_model::{Command, Generation, NetworkKey};
use basalt_types::balance as wire;

use super::listen;
use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::spec::taken_port::balancer_ranges;
use crate::{etag, spec};

fn to_wire(balancer: &Balancer) -> wire::Balancer {
    let port = |port: &BalancerPort| wire::BalancerPort {
        description: port.description.clone(),
        protocol: port.protocol.as_str().into(),
        listen_port: port.listen_port.clone(),
        target_backend: port.target_backend.clone(),
    };
    let backend = |backend: &Backend| wire::Backend {
        name: backend.name.clone(),
        description: backend.description.clone(),
        target_port: backend.target_port.clone(),
        target_address: backend.target_address.to_string(),
    };
    wire::Balancer {
        listen_address: balancer.listen.to_string(),
        location: String::new(),
        description: balancer.description.clone(),
        config: balancer.config.clone(),
        backends: balancer.backends.iter().map(backend).collect(),
        ports: balancer.ports.iter().map(port).collect(),
    }
}

fn parse_ports(given: Vec<wire::BalancerPort>) -> Result<Vec<BalancerPort>, Error> {
    let port = |(at, port): (usize, wire::BalancerPort)| {
        let protocol = port.protocol.parse().map_err(|why| Error::invalid(format!("ports[{at}].protocol"), why))?;
        let description = port.description;
        let listen_port = port.listen_port;
        Ok(BalancerPort { description, protocol, listen_port, target_backend: port.target_backend })
    };
    given.into_iter().enumerate().map(port).collect()
}

fn parse_backends(given: Vec<wire::Backend>) -> Result<Vec<Backend>, Error> {
    let backend = |(at, backend): (usize, wire::Backend)| {
        let field = format!("backends[{at}].target_address");
        Ok(Backend {
            name: backend.name,
            description: backend.description,
            target_port: backend.target_port,
            target_address: listen::parse_address(&field, &backend.target_address)?,
        })
    };
    given.into_iter().enumerate().map(backend).collect()
}

fn find(call: &Call, name: &str, listen: &str) -> Result<(NetworkKey, Balancer), Error> {
    let network = call.find_network(name)?;
    let missing = || Error::NotFound("Network load balancer".into());
    let listen: IpAddr = listen.parse().map_err(|_| missing())?;
    network.balancers.get(&listen).cloned().map(|balancer| (network.id(), balancer)).ok_or_else(missing)
}

/// Finds a load balancer that the caller may see.
pub async fn find_visible(call: &Call, name: &str, listen: &str) -> Result<(NetworkKey, Balancer), Error> {
    let (network, balancer) = find(call, name, listen)?;
    let visible = super::shared::visible_balancers(call, &call.find_network(name)?).await;
    if visible.iter().all(|other| other.listen != balancer.listen) {
        return Err(Error::NotFound("Network load balancer".into()));
    }
    Ok((network, balancer))
}

fn path(network: &NetworkKey, listen: IpAddr) -> String {
    format!("/1.0/networks/{}/load-balancers/{listen}", network.name)
}

fn url(network: &NetworkKey, listen: IpAddr) -> String {
    path(network, listen) + &network.project.query_suffix()
}

fn compute_etag(balancer: &Balancer) -> String {
    etag::of(&to_wire(balancer))
}

pub async fn list(call: Call, name: String) -> ListResult<wire::Balancer> {
    let network = call.find_network(&name)?;
    let balancers = super::shared::visible_balancers(&call, &network).await;
    Ok(balancers.iter().map(|balancer| (url(&network.id(), balancer.listen), to_wire(balancer))).collect())
}

pub async fn get(call: Call, name: String, listen: String) -> ObjectResult<wire::Balancer> {
    let (_, balancer) = find_visible(&call, &name, &listen).await?;
    outcome::with_etag(to_wire(&balancer), &compute_etag(&balancer))
}

pub async fn create(call: Call, name: String, body: wire::Balancer) -> Outcome {
    let network = call.find_network(&name)?.id();
    let balancer = Balancer {
        listen: listen::parse_address("listen_address", &body.listen_address)?,
        description: body.description,
        config: listen::clean_config(body.config)?,
        backends: parse_backends(body.backends)?,
        ports: parse_ports(body.ports)?,
        generation: Generation(1),
    };
    listen::check_cluster_ports(&call, &network, balancer.listen, &balancer_ranges(&balancer)).await?;
    let location = url(&network, balancer.listen);
    let source = path(&network, balancer.listen);
    let project = network.project.clone();
    let removal = NetworkCommand::RemoveBalancer { network: network.clone(), listen: balancer.listen };
    listen::check_proxies(&call, &network, &balancer_ranges(&balancer), &BTreeSet::new())?;
    let expect = Expect::Absent;
    let put = NetworkCommand::PutBalancer { network: network.clone(), balancer: Box::new(balancer), expect };
    let added = call.propose(Command::Network(put)).await?;
    let pending_members = call.await_network_or_undo(network, added.version, Command::Network(removal)).await?;
    call.publish_project_event("network-load-balancer-created", source, &project);
    pending_members.add_warning(outcome::created(&location))
}

pub async fn put(call: Call, name: String, listen: String, body: wire::BalancerPut) -> Outcome {
    let (network, current) = find(&call, &name, &listen)?;
    let balancer = Balancer {
        description: body.description.unwrap_or_default(),
        config: listen::clean_config(body.config.unwrap_or_default())?,
        backends: parse_backends(body.backends.unwrap_or_default())?,
        ports: parse_ports(body.ports.unwrap_or_default())?,
        ..current.clone()
    };
    update(&call, network, &current, balancer).await
}

pub async fn patch(call: Call, name: String, listen: String, body: wire::BalancerPut) -> Outcome {
    let (network, current) = find(&call, &name, &listen)?;
    let mut balancer = current.clone();
    balancer.description = body.description.unwrap_or(balancer.description);
    balancer.config = listen::clean_config(spec::config_after_patch(&current.config, body.config.unwrap_or_default()))?;
    if let Some(given) = body.backends {
        balancer.backends = parse_backends(given)?;
    }
    if let Some(given) = body.ports {
        balancer.ports = parse_ports(given)?;
    }
    update(&call, network, &current, balancer).await
}

async fn update(call: &Call, network: NetworkKey, current: &Balancer, balancer: Balancer) -> Outcome {
    call.check_etag(|| compute_etag(current))?;
    let source = path(&network, current.listen);
    let project = network.project.clone();
    listen::check_proxies(call, &network, &balancer_ranges(&balancer), &balancer_ranges(current))?;
    let expect = Expect::Present(call.expected_generation(current.generation));
    let put = NetworkCommand::PutBalancer { network: network.clone(), balancer: Box::new(balancer), expect };
    let updated = call.propose(Command::Network(put)).await?;
    call.publish_project_event("network-load-balancer-updated", source, &project);
    let pending_members = call.await_network_changes([network], updated.version).await?;
    pending_members.add_warning(outcome::done())
}

pub async fn delete(call: Call, name: String, listen: String) -> Outcome {
    let (network, Balancer { listen, .. }) = find(&call, &name, &listen)?;
    let source = path(&network, listen);
    let project = network.project.clone();
    let removal = NetworkCommand::RemoveBalancer { network: network.clone(), listen };
    let deleted = call.propose(Command::Network(removal)).await?;
    call.publish_project_event("network-load-balancer-deleted", source, &project);
    call.await_network_changes([network], deleted.version).await?.add_warning(outcome::done())
}
