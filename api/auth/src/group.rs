//! Requests about groups of identities. Permissions are granted to groups, and an identity has those of its groups.

use std::collections::{BTreeMap, BTreeSet};

use basalt_model::Command;
use basalt_model::access::{AccessCommand, AuthGroupName, Group, Need, Permission};
use basalt_model::generation::Expect;
use basalt_service::outcome::{self, ListResult, ObjectResult, Outcome};
use basalt_service::{Call, Error, etag};
use basalt_types::auth as wire;
use basalt_types::network::Rename;

// `reach` decides which groups and identities a caller may see and manage.
use crate::{permission, reach};

fn url(name: &AuthGroupName) -> String {
    format!("/1.0/auth/groups/{name}")
}

fn compute_etag(group: &Group) -> String {
    etag::of(&(&group.description, &group.permissions))
}

fn to_wire(call: &Call, name: &AuthGroupName, group: &Group) -> wire::Group {
    let access_state = &call.view.access;
    let mut identities = BTreeMap::<String, Vec<String>>::new();
    for identity in access_state.identities.values().filter(|i| i.groups.contains(name) && reach::may_see(call, &i.id))
    {
        identities.entry(identity.id.method.as_str().into()).or_default().push(identity.id.id.clone());
    }
    let may_inspect_server = call.caller.rights.has_on_server(Need::ViewCluster);
    let mapped_provider_groups =
        access_state.provider_groups.iter().filter(|(_, mapping)| may_inspect_server && mapping.groups.contains(name));
    wire::Group {
        name: name.to_string(),
        description: group.description.clone(),
        permissions: group.permissions.iter().map(permission::to_wire).collect(),
        identities,
        identity_provider_groups: mapped_provider_groups.map(|(name, _)| name.clone()).collect(),
    }
}

/// Returns the groups that the caller may see: those that it may inspect or manage, and its own.
fn visible_groups(call: &Call) -> impl Iterator<Item = (&AuthGroupName, &Group)> {
    let caller_groups = call.caller.id().map(|id| call.view.access.groups_of(&id)).unwrap_or_default();
    let groups = call.view.access.groups.iter();
    groups.filter(move |(name, group)| caller_groups.contains(*name) || reach::may_inspect(call, &group.permissions))
}

fn find<'a>(call: &'a Call, text: &str) -> Result<(&'a AuthGroupName, &'a Group), Error> {
    visible_groups(call)
        .find(|(name, _)| name.as_str() == text)
        .ok_or_else(|| Error::NotFound(format!("Group {text:?}")))
}

/// Finds a group that the caller may change.
fn find_manageable<'a>(call: &'a Call, text: &str) -> Result<(&'a AuthGroupName, &'a Group), Error> {
    let (name, group) = find(call, text)?;
    if !reach::may_grant(call, &group.permissions) {
        return Err(Error::Forbidden(format!("group {name} reaches beyond restricted projects: ask an administrator")));
    }
    Ok((name, group))
}

fn parse_permissions(call: &Call, wire_permissions: &[wire::Permission]) -> Result<BTreeSet<Permission>, Error> {
    wire_permissions.iter().map(|wire_permission| permission::parse(call, wire_permission)).collect()
}

pub async fn list(call: Call) -> ListResult<wire::Group> {
    Ok(visible_groups(&call).map(|(name, group)| (url(name), to_wire(&call, name, group))).collect())
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Group> {
    let (name, group) = find(&call, &name)?;
    outcome::with_etag(to_wire(&call, name, group), &compute_etag(group))
}

pub async fn create(call: Call, body: wire::Group) -> Outcome {
    let name = AuthGroupName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let description = body.description;
    let permissions = parse_permissions(&call, &body.permissions)?;
    let location = url(&name);
    let command = AccessCommand::PutGroup { name, expect: Expect::Absent, description, permissions };
    call.propose(Command::Access(command)).await?;
    call.publish_event("auth-group-created", location.clone(), None);
    outcome::created(&location)
}

pub async fn put(call: Call, name: String, body: wire::GroupPut) -> Outcome {
    let (name, group) = find_manageable(&call, &name)?;
    update(&call, name, group, body.description, parse_permissions(&call, &body.permissions)?).await
}

pub async fn patch(call: Call, name: String, body: wire::GroupPut) -> Outcome {
    let (name, group) = find_manageable(&call, &name)?;
    let description = if body.description.is_empty() { group.description.clone() } else { body.description };
    update(&call, name, group, description, &group.permissions | &parse_permissions(&call, &body.permissions)?).await
}

async fn update(
    call: &Call,
    name: &AuthGroupName,
    old_group: &Group,
    description: String,
    permissions: BTreeSet<Permission>,
) -> Outcome {
    call.check_etag(|| compute_etag(old_group))?;
    // The caller's right to change the group was checked against this generation of the group, so the command must be
    // refused if the group has changed since.
    let expect = Expect::Present(Some(old_group.generation));
    call.propose(Command::Access(AccessCommand::PutGroup { name: name.clone(), expect, description, permissions }))
        .await?;
    call.publish_event("auth-group-updated", url(name), None);
    outcome::done()
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let name = find_manageable(&call, &name)?.0.clone();
    let new_name = AuthGroupName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let location = url(&new_name);
    call.propose(Command::Access(AccessCommand::RenameGroup { name, to: new_name })).await?;
    call.publish_event("auth-group-renamed", location.clone(), None);
    outcome::created(&location)
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let name = find_manageable(&call, &name)?.0;
    call.propose(Command::Access(AccessCommand::RemoveGroup(name.clone()))).await?;
    call.publish_event("auth-group-deleted", url(name), None);
    outcome::done()
}
