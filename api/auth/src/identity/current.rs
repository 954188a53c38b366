//! The caller, and what it may do.

use std::collections::BTreeSet;

use basalt_model::access::{Identity, IdentityId, Method, Need, Needs, Permission, Rights, Role};
use basalt_service::outcome::{self, Shown};
use basalt_service::{Call, Error};
use basalt_types::auth as wire;

use crate::permission;

pub async fn get(call: Call) -> Shown<wire::Current> {
    let id = call.who.id().ok_or_else(|| Error::NotFound("Identity".into()))?;
    let view = &call.view;
    let rights = &call.who.rights;
    let words = |needs: Needs| needs.iter().map(|need| need.as_str().to_owned()).collect();
    let manages = Needs::from_iter(rights.anywhere(Need::Tenancy).then_some(Need::Tenancy));
    let viewed = view.projects.keys().filter(|project| rights.may(Need::View, project));
    let identity = super::show(view, &id);
    outcome::shown(wire::Current {
        effective_groups: view.access.groups_of(&id).iter().map(ToString::to_string).collect(),
        effective_permissions: permissions(&call, &id).iter().map(permission::show).collect(),
        fine_grained: !matches!(id.method, Method::Tls | Method::Unix) || identity.kind == "Client certificate",
        needs: wire::Needs {
            server: words(rights.server | manages),
            projects: viewed.map(|project| (project.to_string(), words(rights.in_project(project)))).collect(),
        },
        identity,
    })
}

/// Returns the effective permissions of an identity. For a token, these are the permissions that both it and all of its
/// creators have.
fn permissions(call: &Call, id: &IdentityId) -> BTreeSet<Permission> {
    let access = &call.view.access;
    let chain = std::iter::successors(Some(id), |id| access.identities.get(*id).and_then(Identity::maker));
    let granted = chain.flat_map(|id| access.permissions(id, &*call.view));
    let mut effective: BTreeSet<Permission> =
        granted.filter(|permission| has_permission(&call.who.rights, permission)).collect();
    if effective.contains(&Permission::ADMIN) {
        effective.retain(|permission| *permission == Permission::ADMIN);
    }
    effective
}

fn has_permission(rights: &Rights, Permission { project, role }: &Permission) -> bool {
    match (project, role) {
        (Some(project), _) => role.needs().iter().all(|need| rights.may(need, project)),
        (None, Role::ProjectManager) => rights.anywhere(Need::Tenancy),
        (None, Role::CanViewMetrics) => rights.metrics,
        (None, _) => role.needs().iter().all(|need| rights.on_server(need)),
    }
}
