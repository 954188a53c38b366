//! Shows the caller its own identity and effective permissions. A `Need` is one right that a request can require.

use std::collections::BTreeSet;

use basalt_model::access::{Identity, IdentityId, Method, Need, Needs, Permission, Rights, Role};
use basalt_service::outcome::{self, ObjectResult};
use basalt_service::{Call, Error};
use basalt_types::auth as wire;

use crate::permission;

pub async fn get(call: Call) -> ObjectResult<wire::Current> {
    let id = call.caller.id().ok_or_else(|| Error::NotFound("Identity".into()))?;
    let view = &call.view;
    let rights = &call.caller.rights;
    let need_names = |needs: Needs| needs.iter().map(|need| need.as_str().to_owned()).collect();
    // If the caller has `Need::ManageTenants` on the server or in any project, it is listed among the server's needs.
    let tenancy_need = Needs::from_iter(rights.has_anywhere(Need::ManageTenants).then_some(Need::ManageTenants));
    let visible_projects = view.projects.keys().filter(|project| rights.has_in_project(Need::View, project));
    let identity = super::to_wire(view, &id);
    outcome::without_etag(wire::Current {
        effective_groups: view.access.groups_of(&id).iter().map(ToString::to_string).collect(),
        effective_permissions: effective_permissions_of(&call, &id).iter().map(permission::to_wire).collect(),
        // `fine_grained` means that the identity's rights come only from groups.
        fine_grained: !matches!(id.method, Method::Tls | Method::Unix) || identity.kind == "Client certificate",
        needs: wire::Needs {
            server: need_names(rights.server_needs | tenancy_need),
            projects: visible_projects
                .map(|project| (project.to_string(), need_names(rights.in_project(project))))
                .collect(),
        },
        identity,
    })
}

/// Returns the effective permissions of an identity. An API token never has more rights than the identity that created
/// it, which may itself be a token. So a token has only the permissions that it shares with this whole chain.
fn effective_permissions_of(call: &Call, id: &IdentityId) -> BTreeSet<Permission> {
    let access = &call.view.access;
    let creator_chain = std::iter::successors(Some(id), |id| access.identities.get(*id).and_then(Identity::creator));
    let granted_permissions = creator_chain.flat_map(|id| access.permissions(id, &*call.view));
    let mut effective_permissions: BTreeSet<Permission> =
        granted_permissions.filter(|permission| has_permission(&call.caller.rights, permission)).collect();
    if effective_permissions.contains(&Permission::ADMIN) {
        effective_permissions.retain(|permission| *permission == Permission::ADMIN);
    }
    effective_permissions
}

fn has_permission(rights: &Rights, permission: &Permission) -> bool {
    let Permission { project, role } = permission;
    match (project, role) {
        (Some(project), _) => role.needs().iter().all(|need| rights.has_in_project(need, project)),
        (None, Role::ProjectManager) => rights.has_anywhere(Need::ManageTenants),
        (None, Role::CanViewMetrics) => rights.can_view_metrics,
        (None, _) => role.needs().iter().all(|need| rights.has_on_server(need)),
    }
}
