//! Requests about load balancers. A load balancer listens on an address of a network's uplink, and distributes the
//! traffic over backend addresses inside the network.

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
use crate::spec::taken_port::balancer_listen_ranges;
use crate::{etag, spec};

fn to_wire(balancer: &Balancer) -> wire::Balancer {
    let port_to_wire = |port: &BalancerPort| wire::BalancerPort {
        description: port.description.clone(),
        protocol: port.protocol.as_str().into(),
        listen_port: port.listen_port.clone(),
        target_backend: port.target_backend.clone(),
    };
    let backend_to_wire = |backend: &Backend| wire::Backend {
        name: backend.name.clone(),
        description: backend.description.clone(),
        target_port: backend.target_port.clone(),
        target_address: backend.target_address.to_string(),
    };
    wire::Balancer {
        listen_address: balancer.listen_address.to_string(),
        location: String::new(),
        description: balancer.description.clone(),
        config: balancer.config.clone(),
        backends: balancer.backends.iter().map(backend_to_wire).collect(),
        ports: balancer.ports.iter().map(port_to_wire).collect(),
    }
}

fn parse_ports(wire_ports: Vec<wire::BalancerPort>) -> Result<Vec<BalancerPort>, Error> {
    let parse_port = |(index, port): (usize, wire::BalancerPort)| {
        let protocol = port.protocol.parse().map_err(|why| Error::invalid(format!("ports[{index}].protocol"), why))?;
        let description = port.description;
        let listen_port = port.listen_port;
        Ok(BalancerPort { description, protocol, listen_port, target_backend: port.target_backend })
    };
    wire_ports.into_iter().enumerate().map(parse_port).collect()
}

fn parse_backends(wire_backends: Vec<wire::Backend>) -> Result<Vec<Backend>, Error> {
    let parse_backend = |(index, backend): (usize, wire::Backend)| {
        let field = format!("backends[{index}].target_address");
        Ok(Backend {
            name: backend.name,
            description: backend.description,
            target_port: backend.target_port,
            target_address: listen::parse_address(&field, &backend.target_address)?,
        })
    };
    wire_backends.into_iter().enumerate().map(parse_backend).collect()
}

fn find(call: &Call, network_name: &str, listen_address: &str) -> Result<(NetworkKey, Balancer), Error> {
    let network = call.find_network(network_name)?;
    let not_found_error = || Error::NotFound("Network load balancer".into());
    let listen_address: IpAddr = listen_address.parse().map_err(|_| not_found_error())?;
    network.balancers.get(&listen_address).cloned().map(|balancer| (network.id(), balancer)).ok_or_else(not_found_error)
}

/// Finds a load balancer that the caller may see.
pub async fn find_visible(
    call: &Call,
    network_name: &str,
    listen_address: &str,
) -> Result<(NetworkKey, Balancer), Error> {
    let (network, balancer) = find(call, network_name, listen_address)?;
    let visible_balancers = super::shared::visible_balancers(call, &call.find_network(network_name)?).await;
    if visible_balancers.iter().all(|other| other.listen_address != balancer.listen_address) {
        return Err(Error::NotFound("Network load balancer".into()));
    }
    Ok((network, balancer))
}

fn path(network: &NetworkKey, listen_address: IpAddr) -> String {
    format!("/1.0/networks/{}/load-balancers/{listen_address}", network.name)
}

fn url(network: &NetworkKey, listen_address: IpAddr) -> String {
    path(network, listen_address) + &network.project.query_suffix()
}

fn compute_etag(balancer: &Balancer) -> String {
    etag::of(&to_wire(balancer))
}

pub async fn list(call: Call, name: String) -> ListResult<wire::Balancer> {
    let network = call.find_network(&name)?;
    let balancers = super::shared::visible_balancers(&call, &network).await;
    Ok(balancers.iter().map(|balancer| (url(&network.id(), balancer.listen_address), to_wire(balancer))).collect())
}

pub async fn get(call: Call, network_name: String, listen_address: String) -> ObjectResult<wire::Balancer> {
    let (_, balancer) = find_visible(&call, &network_name, &listen_address).await?;
    outcome::with_etag(to_wire(&balancer), &compute_etag(&balancer))
}

pub async fn create(call: Call, network_name: String, body: wire::Balancer) -> Outcome {
    let network = call.find_network(&network_name)?.id();
    let balancer = Balancer {
        listen_address: listen::parse_address("listen_address", &body.listen_address)?,
        description: body.description,
        config: listen::validated_config_without_unset_keys(body.config)?,
        backends: parse_backends(body.backends)?,
        ports: parse_ports(body.ports)?,
        generation: Generation(1),
    };
    // The balancer must not listen on a port that the cluster itself uses.
    listen::check_ports_unused_by_cluster(&call, &network, balancer.listen_address, &balancer_listen_ranges(&balancer))
        .await?;
    let location = url(&network, balancer.listen_address);
    let event_source = path(&network, balancer.listen_address);
    let project = network.project.clone();
    let removal = NetworkCommand::RemoveBalancer { network: network.clone(), listen_address: balancer.listen_address };
    // No proxy device may listen on the balancer's ports. The last argument holds the ports that the balancer had
    // before, which are exempt from the check.
    listen::check_ports_unused_by_proxies(&call, &network, &balancer_listen_ranges(&balancer), &BTreeSet::new())?;
    let expect = Expect::Absent;
    let command = NetworkCommand::PutBalancer { network: network.clone(), balancer: Box::new(balancer), expect };
    let commit = call.propose(Command::Network(command)).await?;
    // Wait until the members have set up the balancer on their hosts, and remove it again if a member fails to do so.
    // `pending_members` are the members that have not finished yet. The response names them in a warning.
    let pending_members = call.await_network_or_undo(network, commit.version, Command::Network(removal)).await?;
    call.publish_project_event("network-load-balancer-created", event_source, &project);
    pending_members.add_warning_to(outcome::created(&location))
}

pub async fn put(call: Call, network_name: String, listen_address: String, body: wire::BalancerPut) -> Outcome {
    let (network, current_balancer) = find(&call, &network_name, &listen_address)?;
    let balancer = Balancer {
        description: body.description.unwrap_or_default(),
        config: listen::validated_config_without_unset_keys(body.config.unwrap_or_default())?,
        backends: parse_backends(body.backends.unwrap_or_default())?,
        ports: parse_ports(body.ports.unwrap_or_default())?,
        ..current_balancer.clone()
    };
    update(&call, network, &current_balancer, balancer).await
}

pub async fn patch(call: Call, network_name: String, listen_address: String, body: wire::BalancerPut) -> Outcome {
    let (network, current_balancer) = find(&call, &network_name, &listen_address)?;
    let mut balancer = current_balancer.clone();
    balancer.description = body.description.unwrap_or(balancer.description);
    balancer.config = listen::validated_config_without_unset_keys(spec::config_after_patch(
        &current_balancer.config,
        body.config.unwrap_or_default(),
    ))?;
    if let Some(backends) = body.backends {
        balancer.backends = parse_backends(backends)?;
    }
    if let Some(ports) = body.ports {
        balancer.ports = parse_ports(ports)?;
    }
    update(&call, network, &current_balancer, balancer).await
}

async fn update(call: &Call, network: NetworkKey, current_balancer: &Balancer, balancer: Balancer) -> Outcome {
    call.check_etag(|| compute_etag(current_balancer))?;
    let event_source = path(&network, current_balancer.listen_address);
    let project = network.project.clone();
    listen::check_ports_unused_by_proxies(
        call,
        &network,
        &balancer_listen_ranges(&balancer),
        &balancer_listen_ranges(current_balancer),
    )?;
    let expect = Expect::Present(call.expected_generation(current_balancer.generation));
    let command = NetworkCommand::PutBalancer { network: network.clone(), balancer: Box::new(balancer), expect };
    let commit = call.propose(Command::Network(command)).await?;
    call.publish_project_event("network-load-balancer-updated", event_source, &project);
    let pending_members = call.await_network_changes([network], commit.version).await?;
    pending_members.add_warning_to(outcome::done())
}

pub async fn delete(call: Call, network_name: String, listen_address: String) -> Outcome {
    let (network, Balancer { listen_address, .. }) = find(&call, &network_name, &listen_address)?;
    let event_source = path(&network, listen_address);
    let project = network.project.clone();
    let removal = NetworkCommand::RemoveBalancer { network: network.clone(), listen_address };
    let commit = call.propose(Command::Network(removal)).await?;
    call.publish_project_event("network-load-balancer-deleted", event_source, &project);
    call.await_network_changes([network], commit.version).await?.add_warning_to(outcome::done())
}
