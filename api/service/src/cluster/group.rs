//! Requests about cluster groups, which are named sets of members.

use std::collections::BTreeSet;

use basalt_model::command::MemberCommand;
use basalt_model::level::LEVEL_11;
use basalt_model::member::{DEFAULT_GROUP, Group};
use basalt_model::{Command, GroupName, MemberName, keys};
use basalt_types::Map;
use basalt_types::cluster as wire;
use basalt_types::network::Rename;

use crate::call::Call;
use crate::error::Error;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{etag, spec};

/// Returns the default group if it is implicit: it is not stored in the state, and contains every member.
fn implicit_default_group(call: &Call) -> Option<wire::Group> {
    call.view.is_implicit_default_group(DEFAULT_GROUP).then(|| wire::Group {
        name: DEFAULT_GROUP.into(),
        description: "Every member".to_owned(),
        members: call.view.members.values().map(|member| member.name.to_string()).collect(),
        config: Some(Map::new()),
    })
}

fn member_names(call: &Call, group: &GroupName) -> Vec<String> {
    let has_all_members = call.view.is_implicit_default_group(group.as_str());
    let members = call.view.members.values().filter(|member| has_all_members || member.groups.contains(group));
    members.map(|m| m.name.to_string()).collect()
}

fn to_wire(call: &Call, group: &Group) -> wire::Group {
    wire::Group {
        name: group.name.to_string(),
        description: group.description.clone(),
        members: member_names(call, &group.name),
        config: Some(group.config.clone()),
    }
}

/// Returns the group to update. For the implicit default group, returns a new record, which the update then stores in
/// the replicated state.
pub(super) fn find_to_update(call: &Call, name: &str) -> Result<Group, Error> {
    if !call.view.is_implicit_default_group(name) {
        return find(call, name);
    }
    if call.view.feature_level < LEVEL_11 {
        return Err(Error::Refused(format!(
            "the group {DEFAULT_GROUP} cannot be changed yet: upgrade all members first"
        )));
    }
    let name = GroupName::new(name).map_err(|error| Error::invalid("name", error))?;
    Ok(Group { name, description: "Default cluster group".to_owned(), config: Map::new() })
}

/// Returns a stored group.
fn find(call: &Call, name: &str) -> Result<Group, Error> {
    if call.view.is_implicit_default_group(name) {
        return Err(Error::Refused(format!(
            "the group {DEFAULT_GROUP} contains every member, and cannot be renamed or deleted"
        )));
    }
    let not_found = || Error::NotFound("Cluster group".into());
    let name = GroupName::new(name).map_err(|_| not_found())?;
    call.view.cluster_groups.get(&name).cloned().ok_or_else(not_found)
}

fn parse_member_names(names: Vec<String>) -> Result<BTreeSet<MemberName>, Error> {
    names.into_iter().map(|m| MemberName::new(m).map_err(|e| Error::invalid("members", e))).collect()
}

pub async fn list(call: Call) -> ListResult<wire::Group> {
    let groups =
        implicit_default_group(&call).into_iter().chain(call.view.cluster_groups.values().map(|g| to_wire(&call, g)));
    Ok(groups.map(|group| (format!("/1.0/cluster/groups/{}", group.name), group)).collect())
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Group> {
    let wire_group = match implicit_default_group(&call).filter(|group| group.name == name) {
        Some(group) => group,
        None => to_wire(&call, &find(&call, &name)?),
    };
    let etag = etag::of(&wire_group);
    outcome::with_etag(wire_group, &etag)
}

pub async fn create(call: Call, body: wire::Group) -> Outcome {
    let name = GroupName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let initial_members = parse_member_names(body.members)?;
    if let Some(unknown_member) = initial_members.iter().find(|m| call.view.member_named(m).is_none()) {
        return Err(Error::invalid("members", format!("there is no member {unknown_member:?}")));
    }
    // Patching an empty configuration removes the keys whose values are empty.
    let config = spec::config_after_patch(&Map::new(), body.config.unwrap_or_default());
    spec::check_config(&call.view, keys::group::TABLE, &config)?;
    let group = Group { name: name.clone(), description: body.description.clone(), config };
    call.propose(Command::Member(MemberCommand::AddGroup(group))).await?;
    if !initial_members.is_empty() {
        let members = Some(initial_members);
        let update =
            MemberCommand::UpdateGroup { name: name.clone(), description: body.description, members, config: None };
        call.propose(Command::Member(update)).await?;
    }
    let location = format!("/1.0/cluster/groups/{name}");
    call.publish_event("cluster-group-created", location.clone(), None);
    outcome::created(&location)
}

pub async fn put(call: Call, name: String, body: wire::GroupPut) -> Outcome {
    let group = find_to_update(&call, &name)?;
    let members = Some(parse_member_names(body.members.unwrap_or_default())?);
    let config = body.config.map(|requested_config| spec::config_after_patch(&Map::new(), requested_config));
    update(&call, &group, body.description.unwrap_or_default(), config, members).await
}

pub async fn patch(call: Call, name: String, body: wire::GroupPut) -> Outcome {
    let group = find_to_update(&call, &name)?;
    let members = body.members.map(parse_member_names).transpose()?;
    let config = body.config.map(|requested_config| spec::config_after_patch(&group.config, requested_config));
    update(&call, &group, body.description.unwrap_or_else(|| group.description.clone()), config, members).await
}

async fn update(
    call: &Call,
    group: &Group,
    description: String,
    config: Option<Map>,
    members: Option<BTreeSet<MemberName>>,
) -> Outcome {
    call.check_etag(|| etag::of(&to_wire(call, group)))?;
    let config = config.filter(|config| *config != group.config);
    config.iter().try_for_each(|config| spec::check_config(&call.view, keys::group::TABLE, config))?;
    let update = MemberCommand::UpdateGroup { name: group.name.clone(), description, members, config };
    call.propose(Command::Member(update)).await?;
    call.publish_event("cluster-group-updated", format!("/1.0/cluster/groups/{}", group.name), None);
    outcome::done()
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let group = find(&call, &name)?;
    let new_name = GroupName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let location = format!("/1.0/cluster/groups/{new_name}");
    call.propose(Command::Member(MemberCommand::RenameGroup { name: group.name, to: new_name })).await?;
    call.publish_event("cluster-group-renamed", location.clone(), None);
    outcome::created(&location)
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let group = find(&call, &name)?;
    call.propose(Command::Member(MemberCommand::RemoveGroup(group.name))).await?;
    call.publish_event("cluster-group-deleted", format!("/1.0/cluster/groups/{name}"), None);
    outcome::done()
}
