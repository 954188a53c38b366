//! Permissions as clients write them, and the list of those that can be granted.

use basalt_model::ProjectName;
use basalt_model::access::{Permission, Role};
use basalt_service::{Call, Error};
use basalt_types::auth as wire;

use crate::reach;

pub(crate) fn to_wire(permission: &Permission) -> wire::Permission {
    wire::Permission::new(permission.project.as_ref().map(ProjectName::as_str), permission.role.as_str())
}

/// Parses a permission that the caller may grant.
pub(crate) fn parse(call: &Call, given: &wire::Permission) -> Result<Permission, Error> {
    let invalid = |why: String| Error::invalid("permissions", why);
    let project = match (given.entity_type.as_str(), given.project()) {
        ("server", None) if given.url == "/1.0" => None,
        ("project", Some(name)) => {
            let is_visible_project =
                |name: &ProjectName| call.view.projects.contains_key(name) && call.caller.is_allowed_in(name);
            let missing = || invalid(format!("there is no project {name:?}: see `basalt project list`"));
            Some(ProjectName::new(name).ok().filter(is_visible_project).ok_or_else(missing)?)
        }
        (kind, _) => {
            let url = &given.url;
            return Err(invalid(format!(
                "{kind:?} at {url:?} is neither server at /1.0 nor project at /1.0/projects/NAME"
            )));
        }
    };
    let Some(role) =
        Permission::grantable_roles(project.as_ref()).into_iter().find(|role| role.as_str() == given.entitlement)
    else {
        let [server, project] = [Role::ON_SERVER, Role::ON_PROJECT].map(|roles| roles.map(Role::as_str).join(", "));
        let role = &given.entitlement;
        let kind = &given.entity_type;
        return Err(invalid(format!(
            "a {kind} has no role {role:?}: the server has {server}; a project has {project}"
        )));
    };
    let permission = Permission { project, role };
    if !reach::may_grant(call, [&permission]) {
        return Err(Error::Forbidden("only an administrator can grant a role on the server".into()));
    }
    Ok(permission)
}

/// Lists the permissions that the caller may grant or inspect, of one type of entity or of one project if given.
pub fn list(call: &Call, entity_type: Option<&str>) -> Result<Vec<wire::PermissionInfo>, Error> {
    if let Some(other) = entity_type.filter(|kind| !["server", "project"].contains(kind)) {
        return Err(Error::invalid("entity-type", format!("{other:?} is neither server nor project")));
    }
    let scopes: Vec<Option<ProjectName>> = match call.parameters.project {
        Some(_) => vec![Some(call.project()?)],
        None => [None].into_iter().chain(call.view.projects.keys().cloned().map(Some)).collect(),
    };
    let all = scopes.into_iter().flat_map(|project| {
        Permission::grantable_roles(project.as_ref()).map(|role| Permission { project: project.clone(), role })
    });
    let mut holders = std::collections::BTreeMap::<&Permission, Vec<String>>::new();
    for (name, group) in
        call.view.access.groups.iter().filter(|(_, group)| reach::may_inspect(call, &group.permissions))
    {
        group.permissions.iter().for_each(|permission| holders.entry(permission).or_default().push(name.to_string()));
    }
    let info = |permission: Permission| wire::PermissionInfo {
        permission: to_wire(&permission),
        groups: holders.get(&permission).cloned().unwrap_or_default(),
    };
    let visible = all.filter(|permission| reach::may_inspect(call, [permission])).map(info);
    Ok(visible.filter(|info| entity_type.is_none_or(|kind| kind == info.permission.entity_type)).collect())
}
