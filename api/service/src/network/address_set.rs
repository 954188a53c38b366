//! Requests about address sets: named lists of IP addresses, to which the rules of network ACLs refer. A project with
//! its own networks has its own sets; other projects share those of the default project.

use std::collections::BTreeSet;

use basalt_model::acl::Acl;
use basalt_model::address_set::AddressSet;
use basalt_model::command::{AddressSetCommand, Expect};
use basalt_model::{AclKey, Command, SetKey, SetName, Version};
use basalt_types::address_set as wire;
use basalt_types::network::Rename;

use super::acl::networks_using_acls;
use super::listen::validated_config_without_unset_keys;
use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{etag, spec};

fn to_wire(call: &Call, set: &AddressSet) -> wire::AddressSet {
    wire::AddressSet {
        name: set.name.to_string(),
        description: set.description.clone(),
        config: set.config.clone(),
        addresses: set.addresses.clone(),
        used_by: call.visible_urls(call.view.urls_of_acls_using_set(&set.id())),
        project: set.project.to_string(),
    }
}

fn find(call: &Call, name: &str) -> Result<AddressSet, Error> {
    let not_found_error = || Error::NotFound("Network address set".into());
    let name = SetName::new(name).map_err(|_| not_found_error())?;
    let id = SetKey { project: call.network_project()?, name };
    call.view.address_sets.get(&id).filter(|set| is_visible(call, set)).cloned().ok_or_else(not_found_error)
}

/// Whether the caller may see a set, which requires a role in the set's project. A tenant whose project shares the
/// networks of the default project does not see that project's sets: only ACLs of a set's own project can refer to it.
fn is_visible(call: &Call, set: &AddressSet) -> bool {
    !super::shared::lacks_role_in(call, &set.project)
}

fn compute_etag(set: &AddressSet) -> String {
    etag::of(&(&set.description, &set.config, &set.addresses))
}

fn path(id: &SetKey) -> String {
    format!("/1.0/network-address-sets/{}", id.name)
}

fn url(id: &SetKey) -> String {
    path(id) + &id.project.query_suffix()
}

fn trim_addresses(addresses: Vec<String>) -> Vec<String> {
    addresses.into_iter().map(|address| address.trim().to_owned()).collect()
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::AddressSet> {
    let projects = call.listed_network_projects()?;
    let sets = call.view.address_sets.values().filter(|set| projects.contains(&set.project) && is_visible(&call, set));
    filter.select(sets.map(|set| (url(&set.id()), to_wire(&call, set))))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::AddressSet> {
    let set = find(&call, &name)?;
    outcome::with_etag(to_wire(&call, &set), &compute_etag(&set))
}

pub async fn create(call: Call, body: wire::AddressSet) -> Outcome {
    let name = SetName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let description = body.description;
    let addresses = trim_addresses(body.addresses);
    let config = validated_config_without_unset_keys(body.config)?;
    let project = call.network_project()?;
    let set = AddressSet { description, project, config, addresses, ..AddressSet::new(name) };
    let id = set.id();
    propose_put(&call, set, Expect::Absent).await?;
    call.publish_project_event("network-address-set-created", path(&id), &id.project);
    outcome::created(&url(&id))
}

pub async fn put(call: Call, name: String, body: wire::Put) -> Outcome {
    let current_set = find(&call, &name)?;
    let set = AddressSet {
        description: body.description.unwrap_or_default(),
        config: validated_config_without_unset_keys(body.config.unwrap_or_default())?,
        addresses: trim_addresses(body.addresses.unwrap_or_default()),
        ..current_set.clone()
    };
    update(&call, &current_set, set).await
}

pub async fn patch(call: Call, name: String, body: wire::Put) -> Outcome {
    let current_set = find(&call, &name)?;
    let mut set = current_set.clone();
    set.description = body.description.unwrap_or(set.description);
    set.config = validated_config_without_unset_keys(spec::config_after_patch(
        &current_set.config,
        body.config.unwrap_or_default(),
    ))?;
    set.addresses = body.addresses.map_or(set.addresses, trim_addresses);
    update(&call, &current_set, set).await
}

async fn update(call: &Call, current_set: &AddressSet, set: AddressSet) -> Outcome {
    call.check_etag(|| compute_etag(current_set))?;
    // Refuse the change if a member would not update its firewall. Only sets of the default project can affect bridges.
    let is_member_affected = |_| current_set.project.is_default();
    call.check_members_can_change_firewall(is_member_affected).await?;
    let expect = Expect::Present(call.expected_generation(current_set.generation));
    let version = propose_put(call, set, expect).await?;
    call.publish_project_event("network-address-set-updated", path(&current_set.id()), &current_set.project);
    let acls: BTreeSet<AclKey> = call.view.acls_using_set(&current_set.id()).map(Acl::id).collect();
    let pending_members = call.await_network_changes(networks_using_acls(&call.view, &acls), version).await?;
    // The warning names the members on which the change has not taken effect yet, if there are any.
    pending_members.add_warning_to(outcome::done())
}

async fn propose_put(call: &Call, set: AddressSet, expect: Expect) -> Result<Version, Error> {
    let command = AddressSetCommand::Put { set: Box::new(set), expect };
    call.propose(Command::AddressSet(command)).await.map(|applied| applied.version)
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let set = find(&call, &name)?;
    let new_name = SetName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let new_key = set.id().in_same_project(new_name.clone());
    call.propose(Command::AddressSet(AddressSetCommand::Rename { name: set.id(), to: new_name })).await?;
    call.publish_project_event("network-address-set-renamed", path(&new_key), &new_key.project);
    outcome::created(&url(&new_key))
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let id = find(&call, &name)?.id();
    call.propose(Command::AddressSet(AddressSetCommand::Remove(id.clone()))).await?;
    call.publish_project_event("network-address-set-deleted", path(&id), &id.project);
    outcome::done()
}
