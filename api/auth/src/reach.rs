//! Decides which groups and identities a caller may manage. A caller cannot grant permissions that it lacks, and a
//! project manager can only manage groups and identities that are confined to restricted projects.

use std::collections::BTreeSet;

use basalt_model::access::{AuthGroupName, Identity, IdentityId, Method, Need, Permission};
use basalt_service::identity::{all_identity_ids, display_name};
use basalt_service::{Call, Error};

/// Whether the caller may grant all of these permissions, and take them away.
pub(crate) fn may_grant<'a>(call: &Call, permissions: impl IntoIterator<Item = &'a Permission>) -> bool {
    let rights = &call.caller.rights;
    let is_in_managed_project =
        |p: &Permission| p.project.as_ref().is_some_and(|project| rights.has_in_project(Need::ManageTenants, project));
    rights.has_on_server(Need::EditCluster)
        || rights.has_anywhere(Need::ManageTenants) && permissions.into_iter().all(is_in_managed_project)
}

/// Whether the caller may change an identity, or replace its credentials.
pub(crate) fn may_manage(call: &Call, id: &IdentityId) -> bool {
    // A pending certificate is one whose client has a token but has not registered yet. Without a record in
    // `identities` its permissions are unknown and may be unrestricted, so nobody may manage it.
    let is_known = call.view.access.identities.contains_key(id) || call.view.access.has_identity(id, &*call.view);
    is_known && may_grant(call, &call.view.access.permissions(id, &*call.view))
}

/// Whether the caller may see who has these permissions.
pub(crate) fn may_inspect<'a>(call: &Call, permissions: impl IntoIterator<Item = &'a Permission>) -> bool {
    call.caller.rights.has_on_server(Need::ViewCluster) || may_grant(call, permissions)
}

/// Whether `id` is an API token that the caller created.
pub(crate) fn is_own_token(call: &Call, id: &IdentityId) -> bool {
    let creator = call.view.access.identities.get(id).and_then(Identity::creator);
    creator.is_some_and(|creator| call.caller.id().as_ref() == Some(creator))
}

/// Whether the caller may see an identity.
pub(crate) fn may_see(call: &Call, id: &IdentityId) -> bool {
    call.caller.rights.has_on_server(Need::ViewCluster)
        || call.caller.id().as_ref() == Some(id)
        || is_own_token(call, id)
        || may_manage(call, id)
}

/// Returns the groups with these names, if the caller may add identities to all of them.
///
/// # Errors
/// A group does not exist, or the caller may not grant it. The error is the same in both cases.
pub fn find_grantable_groups(call: &Call, names: &[String]) -> Result<BTreeSet<AuthGroupName>, Error> {
    let is_grantable =
        |group: &AuthGroupName| call.view.access.groups.get(group).is_some_and(|g| may_grant(call, &g.permissions));
    let find_group = |text: &String| {
        let no_group_error =
            || Error::invalid("groups", format!("there is no group {text:?}: see `basalt auth group list`"));
        AuthGroupName::new(text.as_str()).ok().filter(is_grantable).ok_or_else(no_group_error)
    };
    names.iter().map(find_group).collect()
}

/// Finds an identity that the caller may manage, by its id or its name.
///
/// # Errors
/// No such identity exists, or several identities have this name.
pub fn find_manageable_identity(call: &Call, method: Method, id_or_name: &str) -> Result<IdentityId, Error> {
    find_identity_where(call, method, id_or_name, |id| may_manage(call, id))
}

pub(crate) fn find_identity_where(
    call: &Call,
    method: Method,
    id_or_name: &str,
    is_accessible: impl Fn(&IdentityId) -> bool,
) -> Result<IdentityId, Error> {
    let all_ids = all_identity_ids(&call.view);
    let literal_id = IdentityId::new(method, id_or_name);
    // An id takes precedence over a name, even if the caller may not access that identity. Users of an OpenID Connect
    // provider can choose their names, so a user could otherwise pose as another by taking the other's id as a name.
    let is_id = all_ids.contains(&literal_id);
    let has_name = |id: &IdentityId| id.method == method && display_name(&call.view, id) == id_or_name;
    let mut candidates =
        all_ids.into_iter().filter(|id| if is_id { *id == literal_id } else { has_name(id) }).filter(is_accessible);
    match (candidates.next(), candidates.next()) {
        (Some(identity_id), None) => Ok(identity_id),
        (Some(_), Some(_)) => {
            Err(Error::invalid("name", format!("several identities are named {id_or_name:?}: use the id")))
        }
        (None, _) => Err(Error::NotFound(format!("Identity {:?}", literal_id.to_string()))),
    }
}
