//! Access control lists. A project with its own networks has its own lists; others share those of the default project.

use std::collections::BTreeSet;

use basalt_model::acl::{Acl, Rule, RuleState};
use basalt_model::command::{AclCommand, Expect};
use basalt_model::network::Network;
use basalt_model::{AclKey, AclName, ClusterState, Command, NetworkKey};
use basalt_types::acl as wire;
use basalt_types::network::Rename;

use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{etag, spec};

fn to_wire(call: &Call, acl: &Acl) -> wire::Acl {
    // A tenant may put a shared list on its interfaces, but the rules name the addresses of others.
    let name_only = Acl { project: acl.project.clone(), ..Acl::new(acl.name.clone()) };
    let acl = if super::shared::lacks_role_in(call, &acl.project) { &name_only } else { acl };
    wire::Acl {
        name: acl.name.to_string(),
        description: acl.description.clone(),
        config: acl.config.clone(),
        ingress: acl.ingress.iter().map(rule_to_wire).collect(),
        egress: acl.egress.iter().map(rule_to_wire).collect(),
        used_by: call.visible_urls(call.view.acl_users(&acl.id())),
        project: acl.project.to_string(),
    }
}

fn rule_to_wire(rule: &Rule) -> wire::Rule {
    wire::Rule {
        action: rule.action.as_str().into(),
        source: rule.source.clone(),
        destination: rule.destination.clone(),
        protocol: rule.protocol.clone(),
        source_port: rule.source_port.clone(),
        destination_port: rule.destination_port.clone(),
        icmp_type: rule.icmp_type.clone(),
        icmp_code: rule.icmp_code.clone(),
        description: rule.description.clone(),
        state: rule.state.as_str().into(),
    }
}

/// Parses rules. Only the syntax is checked here; whether a rule makes sense is checked where it is applied.
fn parse_rules(list: &str, given: Vec<wire::Rule>) -> Result<Vec<Rule>, Error> {
    let rule = |(at, rule): (usize, wire::Rule)| {
        let field = |name: &str| format!("{list}[{at}].{name}");
        let action = rule.action.parse().map_err(|why| Error::invalid(field("action"), why))?;
        let state = match rule.state.as_str() {
            "" => RuleState::Enabled,
            word => word.parse().map_err(|why| Error::invalid(field("state"), why))?,
        };
        // Lists are shown without spaces, and clients compare them with what they sent.
        let without_spaces = |text: String| text.split(',').map(str::trim).collect::<Vec<_>>().join(",");
        Ok(Rule {
            action,
            state,
            description: rule.description,
            source: without_spaces(rule.source),
            destination: without_spaces(rule.destination),
            protocol: rule.protocol,
            source_port: without_spaces(rule.source_port),
            destination_port: without_spaces(rule.destination_port),
            icmp_type: rule.icmp_type,
            icmp_code: rule.icmp_code,
        })
    };
    given.into_iter().enumerate().map(rule).collect()
}

pub fn find(call: &Call, name: &str) -> Result<Acl, Error> {
    let missing = || Error::NotFound("Network ACL".into());
    let name = AclName::new(name).map_err(|_| missing())?;
    let id = AclKey { project: call.network_project()?, name };
    call.view.acls.get(&id).cloned().ok_or_else(missing)
}

pub fn path(id: &AclKey) -> String {
    format!("/1.0/network-acls/{}", id.name)
}

fn url(id: &AclKey) -> String {
    path(id) + &id.project.query_suffix()
}

fn compute_etag(acl: &Acl) -> String {
    let lists = [&acl.ingress, &acl.egress].map(|rules| rules.iter().map(rule_to_wire).collect::<Vec<_>>());
    etag::of(&(&acl.description, &acl.config, lists))
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Acl> {
    let projects = call.network_projects()?;
    let acls = call.view.acls.values().filter(|acl| projects.contains(&acl.project));
    filter.select(acls.map(|acl| (url(&acl.id()), to_wire(&call, acl))))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Acl> {
    let acl = find(&call, &name)?;
    outcome::with_etag(to_wire(&call, &acl), &compute_etag(&acl))
}

pub async fn create(call: Call, body: wire::Acl) -> Outcome {
    let name = AclName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    spec::check_plain_text("config", &body.config)?;
    let acl = Acl {
        description: body.description,
        config: body.config,
        ingress: parse_rules("ingress", body.ingress)?,
        egress: parse_rules("egress", body.egress)?,
        project: call.network_project()?,
        ..Acl::new(name)
    };
    let id = acl.id();
    call.propose(Command::Acl(AclCommand::Put { acl: Box::new(acl), expect: Expect::Absent })).await?;
    call.publish_project_event("network-acl-created", path(&id), &id.project);
    outcome::created(&url(&id))
}

pub async fn put(call: Call, name: String, body: wire::Put) -> Outcome {
    let current = find(&call, &name)?;
    let acl = Acl {
        description: body.description.unwrap_or_default(),
        config: body.config.unwrap_or_default(),
        ingress: parse_rules("ingress", body.ingress.unwrap_or_default())?,
        egress: parse_rules("egress", body.egress.unwrap_or_default())?,
        ..current.clone()
    };
    update(&call, &current, acl).await
}

pub async fn patch(call: Call, name: String, body: wire::Put) -> Outcome {
    let current = find(&call, &name)?;
    let mut acl = current.clone();
    acl.description = body.description.unwrap_or(acl.description);
    acl.config = spec::config_after_patch(&current.config, body.config.unwrap_or_default());
    if let Some(given) = body.ingress {
        acl.ingress = parse_rules("ingress", given)?;
    }
    if let Some(given) = body.egress {
        acl.egress = parse_rules("egress", given)?;
    }
    update(&call, &current, acl).await
}

async fn update(call: &Call, current: &Acl, acl: Acl) -> Outcome {
    call.check_etag(|| compute_etag(current))?;
    spec::check_plain_text("config", &acl.config)?;
    // Only the default project has bridges. Guests that the cluster does not know may use any of its lists.
    call.check_members_can_apply(|_| current.project.is_default()).await?;
    let expect = Expect::Present(call.expected_generation(current.generation));
    let updated = call.propose(Command::Acl(AclCommand::Put { acl: Box::new(acl), expect })).await?;
    call.publish_project_event("network-acl-updated", path(&current.id()), &current.project);
    let networks = networks_using_acls(&call.view, &BTreeSet::from([current.id()]));
    call.await_network_changes(networks, updated.version).await?.add_warning(outcome::done())
}

/// Returns the networks that use one of the ACLs, directly or on an instance's interface.
pub(crate) fn networks_using_acls(state: &ClusterState, acls: &BTreeSet<AclKey>) -> BTreeSet<NetworkKey> {
    if acls.is_empty() {
        return BTreeSet::new();
    }
    let has_one = |network: &&Network| network.acls().0.iter().any(|acl| acls.contains(acl));
    let own = state.networks.values().filter(has_one).map(Network::id);
    let of_interfaces = state.instances.values().flat_map(|instance| {
        let devices = state.parsed_devices(&instance.project, &instance.spec).into_iter();
        devices.filter_map(|(_, device)| {
            let nic = device.nic().filter(|nic| !nic.managed.acls.is_empty())?;
            let network = state.resolve_network_name(&instance.project, nic.network()?);
            let named = nic.managed.acls.iter().any(|name| acls.contains(&network.in_same_project(name.clone())));
            named.then_some(network)
        })
    });
    own.chain(of_interfaces).collect()
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let acl = find(&call, &name)?;
    let to = AclName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let new_key = acl.id().in_same_project(to.clone());
    call.propose(Command::Acl(AclCommand::Rename { name: acl.id(), to })).await?;
    call.publish_project_event("network-acl-renamed", path(&new_key), &new_key.project);
    outcome::created(&url(&new_key))
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let id = find(&call, &name)?.id();
    call.propose(Command::Acl(AclCommand::Remove(id.clone()))).await?;
    call.publish_project_event("network-acl-deleted", path(&id), &id.project);
    outcome::done()
}
