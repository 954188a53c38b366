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
use crate::outcome::{self, Listed, Outcome, Shown};
use crate::spec::taken_port::of_balancer;
use crate::{etag, spec};

fn show(balancer: &Balancer) -> wire::Balancer {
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

fn ports(given: Vec<wire::BalancerPort>) -> Result<Vec<BalancerPort>, Error> {
    let port = |(at, port): (usize, wire::BalancerPort)| {
        let protocol = port.protocol.parse().map_err(|why| Error::invalid(format!("ports[{at}].protocol"), why))?;
        let description = port.description;
        let listen_port = port.listen_port;
        Ok(BalancerPort { description, protocol, listen_port, target_backend: port.target_backend })
    };
    given.into_iter().enumerate().map(port).collect()
}

fn backends(given: Vec<wire::Backend>) -> Result<Vec<Backend>, Error> {
    let backend = |(at, backend): (usize, wire::Backend)| {
        let field = format!("backends[{at}].target_address");
        Ok(Backend {
            name: backend.name,
            description: backend.description,
            target_port: backend.target_port,
            target_address: listen::address(&field, &backend.target_address)?,
        })
    };
    given.into_iter().enumerate().map(backend).collect()
}

fn find(call: &Call, name: &str, listen: &str) -> Result<(NetworkKey, Balancer), Error> {
    let network = call.network(name)?;
    let missing = || Error::NotFound("Network load balancer".into());
    let listen: IpAddr = listen.parse().map_err(|_| missing())?;
    network.balancers.get(&listen).cloned().map(|balancer| (network.id(), balancer)).ok_or_else(missing)
}

/// Finds a load balancer that the caller may see.
pub async fn find_visible(call: &Call, name: &str, listen: &str) -> Result<(NetworkKey, Balancer), Error> {
    let (network, balancer) = find(call, name, listen)?;
    let visible = super::shared::balancers(call, &call.network(name)?).await;
    if visible.iter().all(|other| other.listen != balancer.listen) {
        return Err(Error::NotFound("Network load balancer".into()));
    }
    Ok((network, balancer))
}

fn path(network: &NetworkKey, listen: IpAddr) -> String {
    format!("/1.0/networks/{}/load-balancers/{listen}", network.name)
}

fn url(network: &NetworkKey, listen: IpAddr) -> String {
    path(network, listen) + &network.project.suffix()
}

fn tag(balancer: &Balancer) -> String {
    etag::of(&show(balancer))
}

pub async fn list(call: Call, name: String) -> Listed<wire::Balancer> {
    let network = call.network(&name)?;
    let balancers = super::shared::balancers(&call, &network).await;
    Ok(balancers.iter().map(|balancer| (url(&network.id(), balancer.listen), show(balancer))).collect())
}

pub async fn get(call: Call, name: String, listen: String) -> Shown<wire::Balancer> {
    let (_, balancer) = find_visible(&call, &name, &listen).await?;
    outcome::tagged(show(&balancer), &tag(&balancer))
}

pub async fn create(call: Call, name: String, body: wire::Balancer) -> Outcome {
    let network = call.network(&name)?.id();
    let balancer = Balancer {
        listen: listen::address("listen_address", &body.listen_address)?,
        description: body.description,
        config: listen::config(body.config)?,
        backends: backends(body.backends)?,
        ports: ports(body.ports)?,
        generation: Generation(1),
    };
    listen::check_cluster_ports(&call, &network, balancer.listen, &of_balancer(&balancer)).await?;
    let location = url(&network, balancer.listen);
    let source = path(&network, balancer.listen);
    let project = network.project.clone();
    let removal = NetworkCommand::RemoveBalancer { network: network.clone(), listen: balancer.listen };
    listen::check_proxies(&call, &network, &of_balancer(&balancer), &BTreeSet::new())?;
    let expect = Expect::Absent;
    let put = NetworkCommand::PutBalancer { network: network.clone(), balancer: Box::new(balancer), expect };
    let added = call.propose(Command::Network(put)).await?;
    let late = call.network_created(network, added.version, Command::Network(removal)).await?;
    call.publish_project_event("network-load-balancer-created", source, &project);
    late.add_warning(outcome::created(&location))
}

pub async fn put(call: Call, name: String, listen: String, body: wire::BalancerPut) -> Outcome {
    let (network, present) = find(&call, &name, &listen)?;
    let balancer = Balancer {
        description: body.description.unwrap_or_default(),
        config: listen::config(body.config.unwrap_or_default())?,
        backends: backends(body.backends.unwrap_or_default())?,
        ports: ports(body.ports.unwrap_or_default())?,
        ..present.clone()
    };
    update(&call, network, &present, balancer).await
}

pub async fn patch(call: Call, name: String, listen: String, body: wire::BalancerPut) -> Outcome {
    let (network, present) = find(&call, &name, &listen)?;
    let mut balancer = present.clone();
    balancer.description = body.description.unwrap_or(balancer.description);
    balancer.config = listen::config(spec::merged(&present.config, body.config.unwrap_or_default()))?;
    if let Some(given) = body.backends {
        balancer.backends = backends(given)?;
    }
    if let Some(given) = body.ports {
        balancer.ports = ports(given)?;
    }
    update(&call, network, &present, balancer).await
}

async fn update(call: &Call, network: NetworkKey, present: &Balancer, balancer: Balancer) -> Outcome {
    call.check_tag(|| tag(present))?;
    let source = path(&network, present.listen);
    let project = network.project.clone();
    listen::check_proxies(call, &network, &of_balancer(&balancer), &of_balancer(present))?;
    let expect = Expect::Present(call.expected_generation(present.generation));
    let put = NetworkCommand::PutBalancer { network: network.clone(), balancer: Box::new(balancer), expect };
    let updated = call.propose(Command::Network(put)).await?;
    call.publish_project_event("network-load-balancer-updated", source, &project);
    let late = call.networks_changed([network], updated.version).await?;
    late.add_warning(outcome::done())
}

pub async fn delete(call: Call, name: String, listen: String) -> Outcome {
    let (network, Balancer { listen, .. }) = find(&call, &name, &listen)?;
    let source = path(&network, listen);
    let project = network.project.clone();
    let removal = NetworkCommand::RemoveBalancer { network: network.clone(), listen };
    let deleted = call.propose(Command::Network(removal)).await?;
    call.publish_project_event("network-load-balancer-deleted", source, &project);
    call.networks_changed([network], deleted.version).await?.add_warning(outcome::done())
}
