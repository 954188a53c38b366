//! Converts permissions to and from their form in the API, and lists those that can be granted. A permission is a role
//! (in the API, an entitlement) on an entity, which is the server or a project.

use basalt_model::ProjectName;
use basalt_model::access::{Permission, Role};
use basalt_service::{Call, Error};
use basalt_types::auth as wire;

// The module `reach` decides which permissions the caller may see and grant.
use crate::reach;

pub(crate) fn to_wire(permission: &Permission) -> wire::Permission {
    wire::Permission::new(permission.project.as_ref().map(ProjectName::as_str), permission.role.as_str())
}

/// Parses a permission that the caller may grant.
pub(crate) fn parse(call: &Call, wire_permission: &wire::Permission) -> Result<Permission, Error> {
    let invalid_error = |why: String| Error::invalid("permissions", why);
    let project = match (wire_permission.entity_type.as_str(), wire_permission.project()) {
        ("server", None) if wire_permission.url == "/1.0" => None,
        ("project", Some(name)) => {
            let is_visible_project =
                |name: &ProjectName| call.view.projects.contains_key(name) && call.caller.is_allowed_in(name);
            let no_project_error = || invalid_error(format!("there is no project {name:?}: see `basalt project list`"));
            Some(ProjectName::new(name).ok().filter(is_visible_project).ok_or_else(no_project_error)?)
        }
        (kind, _) => {
            let url = &wire_permission.url;
            return Err(invalid_error(format!(
                "{kind:?} at {url:?} is neither server at /1.0 nor project at /1.0/projects/NAME"
            )));
        }
    };
    let Some(role) = Permission::grantable_roles(project.as_ref())
        .into_iter()
        .find(|role| role.as_str() == wire_permission.entitlement)
    else {
        let [server_roles, project_roles] =
            [Role::ON_SERVER, Role::ON_PROJECT].map(|roles| roles.map(Role::as_str).join(", "));
        let role = &wire_permission.entitlement;
        let kind = &wire_permission.entity_type;
        return Err(invalid_error(format!(
            "a {kind} has no role {role:?}: the server has {server_roles}; a project has {project_roles}"
        )));
    };
    let permission = Permission { project, role };
    if !reach::may_grant(call, [&permission]) {
        return Err(Error::Forbidden("only an administrator can grant a role on the server".into()));
    }
    Ok(permission)
}

/// Lists the permissions that the caller may grant or inspect, each with the groups that have it. The list is limited
/// to `entity_type` and to the request's project, if these are given.
pub fn list(call: &Call, entity_type: Option<&str>) -> Result<Vec<wire::PermissionInfo>, Error> {
    if let Some(unknown_type) = entity_type.filter(|kind| !["server", "project"].contains(kind)) {
        return Err(Error::invalid("entity-type", format!("{unknown_type:?} is neither server nor project")));
    }
    // `None` stands for the whole server.
    let projects: Vec<Option<ProjectName>> = match call.parameters.project {
        Some(_) => vec![Some(call.project()?)],
        None => [None].into_iter().chain(call.view.projects.keys().cloned().map(Some)).collect(),
    };
    let all_permissions = projects.into_iter().flat_map(|project| {
        Permission::grantable_roles(project.as_ref()).map(|role| Permission { project: project.clone(), role })
    });
    let mut groups_by_permission = std::collections::BTreeMap::<&Permission, Vec<String>>::new();
    for (name, group) in
        call.view.access.groups.iter().filter(|(_, group)| reach::may_inspect(call, &group.permissions))
    {
        group
            .permissions
            .iter()
            .for_each(|permission| groups_by_permission.entry(permission).or_default().push(name.to_string()));
    }
    let to_info = |permission: Permission| wire::PermissionInfo {
        permission: to_wire(&permission),
        groups: groups_by_permission.get(&permission).cloned().unwrap_or_default(),
    };
    let visible_permissions = all_permissions.filter(|permission| reach::may_inspect(call, [permission])).map(to_info);
    Ok(visible_permissions.filter(|info| entity_type.is_none_or(|kind| kind == info.permission.entity_type)).collect())
}
