//! Requests about network access control lists (ACLs). A project with its own networks has its own ACLs, and the other
//! projects share the ACLs of the default project. `Call::network_project` returns the project whose ACLs a request
//! uses.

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
    // A tenant may attach a shared ACL to its interfaces, but must not see the rules, which contain other tenants'
    // addresses.
    let acl_without_rules = Acl { project: acl.project.clone(), ..Acl::new(acl.name.clone()) };
    let acl = if super::shared::lacks_role_in(call, &acl.project) { &acl_without_rules } else { acl };
    wire::Acl {
        name: acl.name.to_string(),
        description: acl.description.clone(),
        config: acl.config.clone(),
        ingress: acl.ingress.iter().map(rule_to_wire).collect(),
        egress: acl.egress.iter().map(rule_to_wire).collect(),
        used_by: call.visible_urls(call.view.acl_user_urls(&acl.id())),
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

/// Parses the rules for one `direction`, `ingress` or `egress`. Only the syntax is checked here; the meaning of a rule
/// is checked where it is applied.
fn parse_rules(direction: &str, wire_rules: Vec<wire::Rule>) -> Result<Vec<Rule>, Error> {
    let parse_rule = |(index, rule): (usize, wire::Rule)| {
        let field_path = |name: &str| format!("{direction}[{index}].{name}");
        let action = rule.action.parse().map_err(|why| Error::invalid(field_path("action"), why))?;
        let state = match rule.state.as_str() {
            "" => RuleState::Enabled,
            text => text.parse().map_err(|why| Error::invalid(field_path("state"), why))?,
        };
        // Comma-separated lists are shown without spaces, and clients compare them with what they sent.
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
    wire_rules.into_iter().enumerate().map(parse_rule).collect()
}

pub fn find(call: &Call, name: &str) -> Result<Acl, Error> {
    let not_found_error = || Error::NotFound("Network ACL".into());
    let name = AclName::new(name).map_err(|_| not_found_error())?;
    let id = AclKey { project: call.network_project()?, name };
    call.view.acls.get(&id).cloned().ok_or_else(not_found_error)
}

/// Returns the ACL's URL without the `project` parameter.
pub fn path(id: &AclKey) -> String {
    format!("/1.0/network-acls/{}", id.name)
}

fn url(id: &AclKey) -> String {
    path(id) + &id.project.query_suffix()
}

fn compute_etag(acl: &Acl) -> String {
    let rule_lists = [&acl.ingress, &acl.egress].map(|rules| rules.iter().map(rule_to_wire).collect::<Vec<_>>());
    etag::of(&(&acl.description, &acl.config, rule_lists))
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Acl> {
    let projects = call.listed_network_projects()?;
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
    let current_acl = find(&call, &name)?;
    let acl = Acl {
        description: body.description.unwrap_or_default(),
        config: body.config.unwrap_or_default(),
        ingress: parse_rules("ingress", body.ingress.unwrap_or_default())?,
        egress: parse_rules("egress", body.egress.unwrap_or_default())?,
        ..current_acl.clone()
    };
    update(&call, &current_acl, acl).await
}

pub async fn patch(call: Call, name: String, body: wire::Put) -> Outcome {
    let current_acl = find(&call, &name)?;
    let mut acl = current_acl.clone();
    acl.description = body.description.unwrap_or(acl.description);
    acl.config = spec::config_after_patch(&current_acl.config, body.config.unwrap_or_default());
    if let Some(rules) = body.ingress {
        acl.ingress = parse_rules("ingress", rules)?;
    }
    if let Some(rules) = body.egress {
        acl.egress = parse_rules("egress", rules)?;
    }
    update(&call, &current_acl, acl).await
}

async fn update(call: &Call, current_acl: &Acl, new_acl: Acl) -> Outcome {
    call.check_etag(|| compute_etag(current_acl))?;
    spec::check_plain_text("config", &new_acl.config)?;
    // Fails if a member leaves its firewall unchanged because it runs guests that the cluster does not know. Such
    // guests may use any ACL of the default project, the only project that has bridges.
    call.check_members_can_change_firewall(|_| current_acl.project.is_default()).await?;
    let expect = Expect::Present(call.expected_generation(current_acl.generation));
    let commit = call.propose(Command::Acl(AclCommand::Put { acl: Box::new(new_acl), expect })).await?;
    call.publish_project_event("network-acl-updated", path(&current_acl.id()), &current_acl.project);
    let networks = networks_using_acls(&call.view, &BTreeSet::from([current_acl.id()]));
    call.await_network_changes(networks, commit.version).await?.add_warning_to(outcome::done())
}

/// Returns the networks that use one of the ACLs, directly or on an instance's interface.
pub(crate) fn networks_using_acls(state: &ClusterState, acls: &BTreeSet<AclKey>) -> BTreeSet<NetworkKey> {
    if acls.is_empty() {
        return BTreeSet::new();
    }
    let uses_any_acl = |network: &&Network| {
        let (network_acls, _default_actions) = network.acls();
        network_acls.iter().any(|acl| acls.contains(acl))
    };
    let direct_users = state.networks.values().filter(uses_any_acl).map(Network::id);
    let interface_networks = state.instances.values().flat_map(|instance| {
        let devices = state.parsed_devices(&instance.project, &instance.spec).into_iter();
        devices.filter_map(|(_, device)| {
            let nic = device.nic().filter(|nic| !nic.managed_settings.acls.is_empty())?;
            let network = state.resolve_network_name(&instance.project, nic.network()?);
            let uses_acl =
                nic.managed_settings.acls.iter().any(|name| acls.contains(&network.in_same_project(name.clone())));
            uses_acl.then_some(network)
        })
    });
    direct_users.chain(interface_networks).collect()
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let acl = find(&call, &name)?;
    let new_name = AclName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let new_key = acl.id().in_same_project(new_name.clone());
    call.propose(Command::Acl(AclCommand::Rename { name: acl.id(), to: new_name })).await?;
    call.publish_project_event("network-acl-renamed", path(&new_key), &new_key.project);
    outcome::created(&url(&new_key))
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let id = find(&call, &name)?.id();
    call.propose(Command::Acl(AclCommand::Remove(id.clone()))).await?;
    call.publish_project_event("network-acl-deleted", path(&id), &id.project);
    outcome::done()
}
