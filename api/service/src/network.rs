//! Requests about managed networks. Addresses set to `auto` are resolved before the command is proposed, so the record
//! contains a concrete subnet.
//!
//! A network is pending while clients define it member by member with `?target=`, until a final request creates it.

pub mod acl;
pub mod address_set;
// The addresses in use on all managed networks.
pub mod allocation;
pub mod balancer;
mod dnsmasq;
pub mod forward;
pub mod host;
pub mod lease;
// The checks that are common to forwards and load balancers.
mod listen;
pub mod logical;
pub mod peer;
// Warnings about network forwards on bridges that do not span the cluster.
mod reach;
// Limits what a tenant sees of the default project's networks.
mod shared;
// Bridges that span the cluster.
mod span;
mod subnet;
pub mod zone;

use std::net::IpAddr;

use basalt_model::command::NetworkCommand;
use basalt_model::network::{Network, NetworkKind, tunnel};
use basalt_model::pending::{Object, PendingSettings};
use basalt_model::{Command, NetworkKey, NetworkName, ProjectName, keys, restriction};
use basalt_runtime::fs;
use basalt_types::network as wire;

use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{await_applied, etag, spec};

const PARENT_KEY: &str = keys::uplink::PARENT.name();

/// Returns the `locations` of a network: the names of all members, or `none` on a single server, as in LXD and Incus.
fn member_names(call: &Call) -> Vec<String> {
    match call.view.members.len() {
        0 | 1 => vec!["none".into()],
        _ => call.view.members.values().map(|m| m.name.to_string()).collect(),
    }
}

fn to_wire(call: &Call, network: &Network) -> wire::Network {
    wire::Network {
        name: network.name.to_string(),
        description: network.description.clone(),
        kind: network.kind.as_str().into(),
        config: shared::visible_config(call, network, config_with_router_addresses(network)),
        managed: true,
        status: "Created".into(),
        locations: member_names(call),
        used_by: call.visible_urls(call.view.network_user_urls(&network.id())),
        project: network.project.to_string(),
    }
}

/// Returns the configuration with the addresses that Basalt chose, as LXD and Incus show it.
fn config_with_router_addresses(network: &Network) -> basalt_types::Map {
    let mut config = network.config.clone();
    let router_addresses = [
        (keys::logical::VOLATILE_NETWORK_IPV4_ADDRESS, network.router_address.ipv4.map(IpAddr::V4)),
        (keys::logical::VOLATILE_NETWORK_IPV6_ADDRESS, network.router_address.ipv6.map(IpAddr::V6)),
    ];
    for (key, address) in router_addresses {
        config.extend(address.map(|ip| (key.to_string(), ip.to_string())));
    }
    config
}

/// Returns the key under which the per-member settings of a pending network are stored. Only networks of the default
/// project can be pending.
fn pending_object(id: &NetworkKey) -> Option<Object> {
    id.project.is_default().then(|| Object::Network(id.name.clone()))
}

fn pending_to_wire(call: &Call, id: &NetworkKey, pending_settings: &PendingSettings) -> wire::Network {
    let members = pending_settings.members.keys().filter_map(|id| call.view.members.get(id));
    wire::Network {
        name: id.name.to_string(),
        kind: pending_settings.driver.clone(),
        managed: true,
        status: "Pending".into(),
        locations: members.map(|m| m.name.to_string()).collect(),
        project: id.project.to_string(),
        ..wire::Network::default()
    }
}

/// Renders a host interface that does not belong to a managed network; it is listed for reference only.
fn unmanaged_to_wire(name: &str) -> wire::Network {
    let is_bridge = fs::exists(std::path::Path::new("/sys/class/net").join(name).join("bridge"));
    wire::Network {
        name: name.to_owned(),
        kind: match (name, is_bridge) {
            ("lo", _) => "loopback".into(),
            (_, true) => "bridge".into(),
            (_, false) => "physical".into(),
        },
        managed: false,
        project: "default".into(),
        ..wire::Network::default()
    }
}

impl Call {
    /// Returns the managed network of that name.
    ///
    /// # Errors
    /// The network does not exist, or the project may not use it.
    pub fn find_network(&self, name: &str) -> Result<Network, Error> {
        let not_found_error = || Error::NotFound("Network".into());
        let id = self.network_id(name)?;
        let project = self.project()?;
        let network = self.view.networks.get(&id).filter(|n| self.view.may_use_network(&project, n));
        network.cloned().ok_or_else(not_found_error)
    }

    /// Returns the key of the network that a name refers to in this request.
    ///
    /// # Errors
    /// The name is not valid for a network, or the request's project does not exist or may not be used by the caller.
    fn network_id(&self, name: &str) -> Result<NetworkKey, Error> {
        let name = NetworkName::new(name).map_err(|_| Error::NotFound("Network".into()))?;
        Ok(NetworkKey { project: self.network_project()?, name })
    }

    /// Returns the interfaces of this host that are not managed networks. The list is empty unless the caller has full
    /// access and the request covers the networks of the default project. It omits interfaces that the request's
    /// project may not use.
    pub fn unmanaged_interfaces(&self) -> Vec<String> {
        let project = self.project().ok().and_then(|name| self.view.projects.get(&name));
        let is_allowed = self.caller.has_full_access() && project.is_none_or(restriction::allows_host_interfaces);
        if !is_allowed
            || !self.listed_network_projects().is_ok_and(|projects| projects.iter().any(ProjectName::is_default))
        {
            return Vec::new();
        }
        let pending_objects = self.pending_objects();
        let find_managed_network =
            |name: &str| self.view.networks.get(&NetworkKey::in_default(NetworkName::new(name).ok()?));
        let is_pending =
            |name: &str| NetworkName::new(name).is_ok_and(|n| pending_objects.contains_key(&Object::Network(n)));
        // Ports that Basalt has added to a managed bridge, such as its tunnels.
        let is_basalt_port = |name: &str| {
            let bridge = host::parent_bridge(name).and_then(|master| find_managed_network(&master));
            bridge.is_some_and(|bridge| {
                let external_interfaces =
                    keys::bridge::BRIDGE_EXTERNAL_INTERFACES.text(&bridge.config).unwrap_or_default();
                !external_interfaces.split(',').any(|entry| entry.trim().split('/').next() == Some(name))
            })
        };
        let mut names = host::host_interfaces();
        names.retain(|name| project.is_none_or(|project| restriction::allows_network(project, name)));
        names.retain(|name| {
            find_managed_network(name).is_none()
                && !is_pending(name)
                && !host::is_created_by_basalt(name)
                && !is_basalt_port(name)
        });
        names
    }
}

fn path(id: &NetworkKey) -> String {
    format!("/1.0/networks/{}", id.name)
}

fn url(id: &NetworkKey) -> String {
    path(id) + &id.project.query_suffix()
}

fn wire_network_url(network: &wire::Network) -> String {
    let project = ProjectName::new(network.project.as_str()).unwrap_or_else(|_| ProjectName::default_project());
    format!("/1.0/networks/{}{}", network.name, project.query_suffix())
}

fn compute_etag(network: &Network) -> String {
    etag::of(&(&network.description, &network.config))
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Network> {
    let projects = call.listed_projects()?;
    let is_usable = |network: &&Network| projects.iter().any(|p| call.view.may_use_network(p, network));

    let mut networks: Vec<wire::Network> =
        call.view.networks.values().filter(is_usable).map(|n| to_wire(&call, n)).collect();
    for (object, pending_settings) in call.pending_objects() {
        let Object::Network(name) = object else { continue };
        let network = Network::new(name, NetworkKind::Bridge);
        networks.extend(is_usable(&&network).then(|| pending_to_wire(&call, &network.id(), &pending_settings)));
    }
    networks.extend(call.unmanaged_interfaces().iter().map(|name| unmanaged_to_wire(name)));
    filter.select(networks.into_iter().map(|network| (wire_network_url(&network), network)))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Network> {
    // Only check that the member in `?target=` exists. The request is not forwarded to that member, because a bridge
    // is the same on all members.
    call.remote_target_member()?;
    // Host interfaces may have names that are not valid for networks.
    if let Ok(id) = call.network_id(&name)
        && let Some(pending_settings) = pending_object(&id).and_then(|object| call.pending_settings_of(&object))
        && call.view.may_use_network(&call.project()?, &Network::new(id.name.clone(), NetworkKind::Bridge))
    {
        return outcome::without_etag(pending_to_wire(&call, &id, &pending_settings));
    }
    match call.find_network(&name) {
        Ok(network) => outcome::with_etag(to_wire(&call, &network), &compute_etag(&network)),
        Err(_) if call.unmanaged_interfaces().contains(&name) => outcome::without_etag(unmanaged_to_wire(&name)),
        Err(not_found_error) => Err(not_found_error),
    }
}

pub async fn create(call: Call, body: wire::Post) -> Outcome {
    let name = NetworkName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let kind = match body.kind.as_str() {
        "" => NetworkKind::Bridge,
        type_name => type_name.parse().map_err(|why| Error::invalid("type", why))?,
    };
    refuse_classless_zone(&body.config)?;
    spec::check_config(&call.view, kind.keys(), &body.config)?;
    let id = NetworkKey { project: call.network_project()?, name };
    let location = url(&id);
    if let Some(member) = call.target() {
        let object =
            pending_object(&id).ok_or_else(|| Error::invalid("target", "must be omitted for networks in projects"))?;
        if call.view.networks.contains_key(&id) {
            return Err(Error::AlreadyExists("The network already exists".into()));
        }
        if let Some(key) = body.config.keys().find(|key| (kind, key.as_str()) != (NetworkKind::Physical, PARENT_KEY)) {
            return Err(Error::invalid(
                format!("config.{key}"),
                "is not member-specific: set it in the final request, without target",
            ));
        }
        call.set_pending_settings(object, kind.as_str(), member, body.config).await?;
        return outcome::created(&location);
    }
    // A new bridge spans the cluster (`bridge.scope=cluster`) by default, unless it has its own link to other hosts.
    let requested_config = span::with_default_scope(kind, with_pending_parent(&call, &id, kind, body.config)?, None)?;
    let config = subnet::resolve_auto(&call.view, &id.project, kind, requested_config, None)?;
    let warnings = tunnel::incomplete_warnings(&config);
    let description = body.description;
    let project = id.project.clone();
    let network = Network { description, project, config, ..Network::new(id.name.clone(), kind) };
    dnsmasq::check(&call, &network).await?;
    let commit = call.propose(Command::Network(NetworkCommand::Add(network))).await?;
    let removal = Command::Network(NetworkCommand::Remove(id.clone()));
    let owned_call = call.clone();
    let created_id = id.clone();
    let creation = async move { owned_call.await_network_or_undo(created_id, commit.version, removal).await };
    // `unconfirmed_members` are those that have not confirmed in time that they have set up the network.
    let unconfirmed_members = call.await_creation_and_clear_pending(pending_object(&id), creation).await?;
    call.publish_project_event("network-created", path(&id), &id.project);
    outcome::with_warnings(unconfirmed_members.add_warning_to(outcome::created(&location)), warnings)
}

/// Refuses a classless reverse zone (RFC 2317). It would get no records, because no address's reverse name is in it.
fn refuse_classless_zone(config: &basalt_types::Map) -> Result<(), Error> {
    let key = &keys::bridge::DNS_ZONE_REVERSE_IPV4;
    let prefix = key.text(config).and_then(|zone| zone.strip_suffix(".in-addr.arpa"));
    if prefix.is_some_and(|prefix| prefix.contains('-')) {
        let why = "a classless zone would get no records: use the zone of the whole /24";
        return Err(Error::invalid(format!("config.{key}"), why));
    }
    Ok(())
}

/// Adds the parent interface of an uplink if it was set member by member; it must be the same on all members.
fn with_pending_parent(
    call: &Call,
    id: &NetworkKey,
    kind: NetworkKind,
    mut config: basalt_types::Map,
) -> Result<basalt_types::Map, Error> {
    if kind != NetworkKind::Physical || config.contains_key(PARENT_KEY) {
        return Ok(config);
    }
    let pending_settings = pending_object(id).and_then(|object| call.pending_settings_of(&object)).unwrap_or_default();
    let mut parents: Vec<&String> =
        pending_settings.members.values().filter_map(|member_config| member_config.get(PARENT_KEY)).collect();
    parents.dedup();
    match parents.as_slice() {
        [] => {}
        [parent] => {
            config.insert(PARENT_KEY.into(), (*parent).clone());
        }
        _ => return Err(Error::invalid("config.parent", "must be the same on all members")),
    }
    Ok(config)
}

pub async fn put(call: Call, name: String, body: wire::Put) -> Outcome {
    let network = call.find_network(&name)?;
    let description = body.description.unwrap_or_default();
    update(&call, &network, description, body.config.unwrap_or_default()).await
}

pub async fn patch(call: Call, name: String, body: wire::Put) -> Outcome {
    let network = call.find_network(&name)?;
    let description = body.description.unwrap_or_else(|| network.description.clone());
    let config = spec::config_after_patch(&network.config, body.config.unwrap_or_default());
    update(&call, &network, description, config).await
}

async fn update(
    call: &Call,
    current_network: &Network,
    description: String,
    requested_config: basalt_types::Map,
) -> Outcome {
    call.check_etag(|| compute_etag(current_network))?;
    spec::check_changed_config(&call.view, current_network.kind.keys(), &requested_config, &current_network.config)?;
    let requested_config = span::with_default_scope(current_network.kind, requested_config, Some(current_network))?;
    let config = subnet::resolve_auto(
        &call.view,
        &current_network.project,
        current_network.kind,
        requested_config,
        Some(current_network),
    )?;
    if call.target().is_some() && call.view.members.len() > 1 && config != current_network.config {
        return Err(Error::invalid("target", "a network has the same configuration on all members: omit the target"));
    }
    let new_values = spec::changed_values(&config, &current_network.config);
    refuse_classless_zone(&new_values)?;
    let affects_members =
        await_applied::affects_hosts(&current_network.description, &current_network.config, &description, &config);
    if affects_members {
        call.check_members_can_apply_network_change(&current_network.id()).await?;
    }
    let has_new_dnsmasq_lines = new_values.contains_key(keys::bridge::RAW_DNSMASQ.name());
    if has_new_dnsmasq_lines {
        dnsmasq::check(call, &Network { config: config.clone(), ..current_network.clone() }).await?;
    }
    let changed_network = affects_members.then(|| current_network.id());
    let warnings = tunnel::incomplete_warnings(&config);
    let expected_generation = call.expected_generation(current_network.generation);
    let becomes_cluster_wide =
        !current_network.spans_cluster() && basalt_model::network::span::has_cluster_scope(&config);
    let leased_addresses =
        if becomes_cluster_wide { span::leased_addresses(call, current_network).await } else { Vec::new() };
    let update = if becomes_cluster_wide {
        // After this update the bridge spans the cluster, and its interfaces keep the addresses of their DHCP leases.
        NetworkCommand::SpanCluster {
            name: current_network.id(),
            expected_generation,
            description,
            config,
            leased_addresses: leased_addresses.clone(),
        }
    } else {
        NetworkCommand::Update { name: current_network.id(), expected_generation, description, config }
    };
    let commit = call.propose(Command::Network(update)).await?;
    // Only the members can tell whether their dnsmasq starts with the new lines, so a failure reverts the change.
    let unconfirmed_members = if has_new_dnsmasq_lines {
        let description = current_network.description.clone();
        let expected_generation = Some(current_network.generation.next());
        let revert = NetworkCommand::Update {
            name: current_network.id(),
            expected_generation,
            description,
            config: current_network.config.clone(),
        };
        let unconfirmed_members =
            call.await_network_or_undo(current_network.id(), commit.version, Command::Network(revert)).await?;
        call.publish_project_event("network-updated", path(&current_network.id()), &current_network.project);
        unconfirmed_members
    } else {
        call.publish_project_event("network-updated", path(&current_network.id()), &current_network.project);
        call.await_network_changes(changed_network, commit.version).await?
    };
    // Warn about fixed addresses outside a new subnet, about leased addresses that instances could not keep, and about
    // changes that running instances get only after a restart.
    let address_warnings = subnet::stranded_addresses_warning(call, current_network)
        .into_iter()
        .chain(span::renumbering_warning(call, &leased_addresses));
    let address_warnings = address_warnings.chain(subnet::restart_warning(call, current_network));
    outcome::with_warnings(
        unconfirmed_members.add_warning_to(outcome::done()),
        warnings.into_iter().chain(address_warnings),
    )
}

pub async fn rename(call: Call, name: String, body: wire::Rename) -> Outcome {
    let network = call.find_network(&name)?;
    let new_name = NetworkName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let new_key = network.in_same_project(new_name.clone());
    let commit = call.propose(Command::Network(NetworkCommand::Rename { name: network.id(), to: new_name })).await?;
    call.publish_project_event("network-renamed", path(&new_key), &new_key.project);
    let location = url(&new_key);
    call.await_network_changes([new_key], commit.version).await?.add_warning_to(outcome::created(&location))
}

pub async fn delete(call: Call, name: String) -> Outcome {
    if let Some(object) = pending_object(&call.network_id(&name)?)
        && call.remove_pending(object).await?
    {
        return outcome::done();
    }
    let network = call.find_network(&name)?;
    let commit = call.propose(Command::Network(NetworkCommand::Remove(network.id()))).await?;
    call.publish_project_event("network-deleted", path(&network.id()), &network.project);
    call.await_network_deletion(network.kind, commit.version).await.add_warning_to(outcome::done())
}
