//! Managed networks. The proposer resolves `auto` here, so the record contains a concrete subnet.

pub mod acl;
pub mod address_set;
pub mod allocation;
pub mod balancer;
mod dnsmasq;
pub mod forward;
pub mod host;
pub mod lease;
mod listen;
pub mod logical;
pub mod peer;
mod reach;
mod shared;
mod span;
mod subnet;
pub mod zone;

use std::net::IpAddr;

use basalt_model::command::NetworkCommand;
use basalt_model::network::{Network, NetworkKind, tunnel};
use basalt_model::pending::{Object, Parts};
use basalt_model::{Command, NetworkKey, NetworkName, ProjectName, keys, restriction};
use basalt_runtime::fs;
use basalt_types::network as wire;

use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::outcome::{self, Listed, Outcome, Shown};
use crate::{await_applied, etag, spec};

const PARENT: &str = keys::uplink::PARENT.name();

fn member_names(call: &Call) -> Vec<String> {
    match call.view.members.len() {
        0 | 1 => vec!["none".into()],
        _ => call.view.members.values().map(|m| m.name.to_string()).collect(),
    }
}

fn show(call: &Call, network: &Network) -> wire::Network {
    wire::Network {
        name: network.name.to_string(),
        description: network.description.clone(),
        kind: network.kind.as_str().into(),
        config: shared::config(call, network, shown_config(network)),
        managed: true,
        status: "Created".into(),
        locations: member_names(call),
        used_by: call.visible_urls(call.view.network_users(&network.id())),
        project: network.project.to_string(),
    }
}

/// Returns the configuration with the addresses that Basalt chose, as LXD and Incus show it.
fn shown_config(network: &Network) -> basalt_types::Map {
    let mut config = network.config.clone();
    let router = [
        (keys::logical::VOLATILE_NETWORK_IPV4_ADDRESS, network.router.ipv4.map(IpAddr::V4)),
        (keys::logical::VOLATILE_NETWORK_IPV6_ADDRESS, network.router.ipv6.map(IpAddr::V6)),
    ];
    for (key, address) in router {
        config.extend(address.map(|ip| (key.to_string(), ip.to_string())));
    }
    config
}

/// Returns the pending object of a network. Only networks of the default project can be pending.
fn pending(id: &NetworkKey) -> Option<Object> {
    id.project.is_default().then(|| Object::Network(id.name.clone()))
}

fn show_pending(call: &Call, id: &NetworkKey, waiting: &Parts) -> wire::Network {
    let members = waiting.members.keys().filter_map(|id| call.view.members.get(id));
    wire::Network {
        name: id.name.to_string(),
        kind: waiting.driver.clone(),
        managed: true,
        status: "Pending".into(),
        locations: members.map(|m| m.name.to_string()).collect(),
        project: id.project.to_string(),
        ..wire::Network::default()
    }
}

/// Renders a host interface that does not belong to a managed network; it is listed for reference only.
fn show_unmanaged(name: &str) -> wire::Network {
    let bridge = fs::exists(std::path::Path::new("/sys/class/net").join(name).join("bridge"));
    wire::Network {
        name: name.to_owned(),
        kind: match (name, bridge) {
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
    pub fn network(&self, name: &str) -> Result<Network, Error> {
        let missing = || Error::NotFound("Network".into());
        let id = self.network_id(name)?;
        let project = self.project()?;
        let found = self.view.networks.get(&id).filter(|n| self.view.may_use_network(&project, n));
        found.cloned().ok_or_else(missing)
    }

    /// Returns the key of the network that a name refers to in this request.
    ///
    /// # Errors
    /// The name is not valid for a network, or as [`Call::network_project`].
    fn network_id(&self, name: &str) -> Result<NetworkKey, Error> {
        let name = NetworkName::new(name).map_err(|_| Error::NotFound("Network".into()))?;
        Ok(NetworkKey { project: self.network_project()?, name })
    }

    /// Returns the interfaces of this host that are not managed networks. They concern only callers with full access,
    /// and are listed with the networks of the default project, as far as the request's project may use them.
    pub fn unmanaged(&self) -> Vec<String> {
        let project = self.project().ok().and_then(|name| self.view.projects.get(&name));
        let open = self.who.has_full_access() && project.is_none_or(restriction::opens_host_interfaces);
        if !open || !self.network_projects().is_ok_and(|all| all.iter().any(ProjectName::is_default)) {
            return Vec::new();
        }
        let waiting = self.pending_objects();
        let managed = |name: &str| self.view.networks.get(&NetworkKey::in_default(NetworkName::new(name).ok()?));
        let is_pending = |name: &str| NetworkName::new(name).is_ok_and(|n| waiting.contains_key(&Object::Network(n)));
        // Ports that Basalt has added to a managed bridge, such as its tunnels.
        let is_our_port = |name: &str| {
            let bridge = host::master(name).and_then(|master| managed(&master));
            bridge.is_some_and(|bridge| {
                let external = keys::bridge::BRIDGE_EXTERNAL_INTERFACES.text(&bridge.config).unwrap_or_default();
                !external.split(',').any(|entry| entry.trim().split('/').next() == Some(name))
            })
        };
        let mut names = host::host_interfaces();
        names.retain(|name| project.is_none_or(|project| restriction::opens_network(project, name)));
        names.retain(|name| managed(name).is_none() && !is_pending(name) && !host::is_ours(name) && !is_our_port(name));
        names
    }
}

fn path(id: &NetworkKey) -> String {
    format!("/1.0/networks/{}", id.name)
}

fn url(id: &NetworkKey) -> String {
    path(id) + &id.project.suffix()
}

fn shown_url(network: &wire::Network) -> String {
    let project = ProjectName::new(network.project.as_str()).unwrap_or_else(|_| ProjectName::default_project());
    format!("/1.0/networks/{}{}", network.name, project.suffix())
}

fn tag(network: &Network) -> String {
    etag::of(&(&network.description, &network.config))
}

pub async fn list(call: Call, filter: Filter) -> Listed<wire::Network> {
    let projects = call.projects()?;
    let open = |network: &&Network| projects.iter().any(|p| call.view.may_use_network(p, network));

    let mut networks: Vec<wire::Network> = call.view.networks.values().filter(open).map(|n| show(&call, n)).collect();
    for (object, waiting) in call.pending_objects() {
        let Object::Network(name) = object else { continue };
        let network = Network::new(name, NetworkKind::Bridge);
        networks.extend(open(&&network).then(|| show_pending(&call, &network.id(), &waiting)));
    }
    networks.extend(call.unmanaged().iter().map(|name| show_unmanaged(name)));
    filter.select(networks.into_iter().map(|network| (shown_url(&network), network)))
}

pub async fn get(call: Call, name: String) -> Shown<wire::Network> {
    // `target=` asks for the view of one member; a bridge is the same on all.
    call.other_target()?;
    // Host interfaces may have names that are not valid for networks.
    if let Ok(id) = call.network_id(&name)
        && let Some(waiting) = pending(&id).and_then(|object| call.pending_parts(&object))
        && call.view.may_use_network(&call.project()?, &Network::new(id.name.clone(), NetworkKind::Bridge))
    {
        return outcome::shown(show_pending(&call, &id, &waiting));
    }
    match call.network(&name) {
        Ok(network) => outcome::tagged(show(&call, &network), &tag(&network)),
        Err(_) if call.unmanaged().contains(&name) => outcome::shown(show_unmanaged(&name)),
        Err(missing) => Err(missing),
    }
}

pub async fn create(call: Call, body: wire::Post) -> Outcome {
    let name = NetworkName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let kind = match body.kind.as_str() {
        "" => NetworkKind::Bridge,
        word => word.parse().map_err(|why| Error::invalid("type", why))?,
    };
    refuse_classless(&body.config)?;
    spec::check(&call.view, kind.keys(), &body.config)?;
    let id = NetworkKey { project: call.network_project()?, name };
    let location = url(&id);
    if let Some(member) = call.target() {
        let object =
            pending(&id).ok_or_else(|| Error::invalid("target", "must be omitted for networks in projects"))?;
        if call.view.networks.contains_key(&id) {
            return Err(Error::Conflict("The network already exists".into()));
        }
        if let Some(key) = body.config.keys().find(|key| (kind, key.as_str()) != (NetworkKind::Physical, PARENT)) {
            return Err(Error::invalid(
                format!("config.{key}"),
                "is not member-specific: set it in the final request, without target",
            ));
        }
        call.set_pending(object, kind.as_str(), member, body.config).await?;
        return outcome::created(&location);
    }
    let given = span::with_scope(kind, with_parent(&call, &id, kind, body.config)?, None)?;
    let config = subnet::resolve_auto(&call.view, &id.project, kind, given, None)?;
    let warnings = tunnel::incomplete(&config);
    let description = body.description;
    let project = id.project.clone();
    let network = Network { description, project, config, ..Network::new(id.name.clone(), kind) };
    dnsmasq::check(&call, &network).await?;
    let added = call.propose(Command::Network(NetworkCommand::Add(network))).await?;
    let removal = Command::Network(NetworkCommand::Remove(id.clone()));
    let of = call.clone();
    let created = id.clone();
    let creation = async move { of.network_created(created, added.version, removal).await };
    let late = call.complete(pending(&id), creation).await?;
    call.publish_project_event("network-created", path(&id), &id.project);
    outcome::warned(late.add_warning(outcome::created(&location)), warnings)
}

/// Refuses a classless reverse zone (RFC 2317). It would get no records, because no address's reverse name is in it.
fn refuse_classless(config: &basalt_types::Map) -> Result<(), Error> {
    let key = &keys::bridge::DNS_ZONE_REVERSE_IPV4;
    let prefix = key.text(config).and_then(|zone| zone.strip_suffix(".in-addr.arpa"));
    if prefix.is_some_and(|prefix| prefix.contains('-')) {
        let why = "a classless zone would get no records: use the zone of the whole /24";
        return Err(Error::invalid(format!("config.{key}"), why));
    }
    Ok(())
}

/// Adds the parent interface of an uplink if it was set member by member; it must be the same on all members.
fn with_parent(
    call: &Call,
    id: &NetworkKey,
    kind: NetworkKind,
    mut config: basalt_types::Map,
) -> Result<basalt_types::Map, Error> {
    if kind != NetworkKind::Physical || config.contains_key(PARENT) {
        return Ok(config);
    }
    let waiting = pending(id).and_then(|object| call.pending_parts(&object)).unwrap_or_default();
    let mut parents: Vec<&String> = waiting.members.values().filter_map(|own| own.get(PARENT)).collect();
    parents.dedup();
    match parents.as_slice() {
        [] => {}
        [one] => {
            config.insert(PARENT.into(), (*one).clone());
        }
        _ => return Err(Error::invalid("config.parent", "must be the same on all members")),
    }
    Ok(config)
}

pub async fn put(call: Call, name: String, body: wire::Put) -> Outcome {
    let network = call.network(&name)?;
    let description = body.description.unwrap_or_default();
    update(&call, &network, description, body.config.unwrap_or_default()).await
}

pub async fn patch(call: Call, name: String, body: wire::Put) -> Outcome {
    let network = call.network(&name)?;
    let description = body.description.unwrap_or_else(|| network.description.clone());
    let config = spec::merged(&network.config, body.config.unwrap_or_default());
    update(&call, &network, description, config).await
}

async fn update(call: &Call, present: &Network, description: String, given: basalt_types::Map) -> Outcome {
    call.check_tag(|| tag(present))?;
    spec::check_new(&call.view, present.kind.keys(), &given, &present.config)?;
    let given = span::with_scope(present.kind, given, Some(present))?;
    let config = subnet::resolve_auto(&call.view, &present.project, present.kind, given, Some(present))?;
    if call.target().is_some() && call.view.members.len() > 1 && config != present.config {
        return Err(Error::invalid("target", "a network has the same configuration on all members: omit the target"));
    }
    let new_values = spec::new_values(&config, &present.config);
    refuse_classless(&new_values)?;
    let concerned = await_applied::affects_hosts(&present.description, &present.config, &description, &config);
    if concerned {
        call.check_network_can_apply(&present.id()).await?;
    }
    let has_new_lines = new_values.contains_key(keys::bridge::RAW_DNSMASQ.name());
    if has_new_lines {
        dnsmasq::check(call, &Network { config: config.clone(), ..present.clone() }).await?;
    }
    let changed = concerned.then(|| present.id());
    let warnings = tunnel::incomplete(&config);
    let expect = call.expected_generation(present.generation);
    let converts = !present.spans() && basalt_model::network::span::is_set(&config);
    let leased = if converts { span::leased(call, present).await } else { Vec::new() };
    let update = if converts {
        NetworkCommand::Span { name: present.id(), expect, description, config, leased: leased.clone() }
    } else {
        NetworkCommand::Update { name: present.id(), expect, description, config }
    };
    let updated = call.propose(Command::Network(update)).await?;
    // Only the members can tell whether their dnsmasq starts with the new lines, so a failure reverts the change.
    let late = if has_new_lines {
        let description = present.description.clone();
        let expect = Some(present.generation.next());
        let revert = NetworkCommand::Update { name: present.id(), expect, description, config: present.config.clone() };
        let late = call.network_created(present.id(), updated.version, Command::Network(revert)).await?;
        call.publish_project_event("network-updated", path(&present.id()), &present.project);
        late
    } else {
        call.publish_project_event("network-updated", path(&present.id()), &present.project);
        call.networks_changed(changed, updated.version).await?
    };
    let moved = subnet::stranded_addresses_warning(call, present).into_iter().chain(span::renumbered(call, &leased));
    let moved = moved.chain(subnet::restart_warning(call, present));
    outcome::warned(late.add_warning(outcome::done()), warnings.into_iter().chain(moved))
}

pub async fn rename(call: Call, name: String, body: wire::Rename) -> Outcome {
    let network = call.network(&name)?;
    let to = NetworkName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let fresh = network.in_same_project(to.clone());
    let renamed = call.propose(Command::Network(NetworkCommand::Rename { name: network.id(), to })).await?;
    call.publish_project_event("network-renamed", path(&fresh), &fresh.project);
    let location = url(&fresh);
    call.networks_changed([fresh], renamed.version).await?.add_warning(outcome::created(&location))
}

pub async fn delete(call: Call, name: String) -> Outcome {
    if let Some(object) = pending(&call.network_id(&name)?)
        && call.remove_pending(object).await?
    {
        return outcome::done();
    }
    let network = call.network(&name)?;
    let deleted = call.propose(Command::Network(NetworkCommand::Remove(network.id()))).await?;
    call.publish_project_event("network-deleted", path(&network.id()), &network.project);
    call.network_deleted(network.kind, deleted.version).await.add_warning(outcome::done())
}
