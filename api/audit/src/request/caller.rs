//! Fills in the fields of an audit record that describe the caller and its credential.

use basalt_model::access::{IdentityId, Need};
use basalt_model::{ProjectName, StateView};
use basalt_service::identity::{self, Identity};
use basalt_types::audit::{Record, Role};

use super::scrub::truncate;

/// Maximum length of an identity's name in a record, in bytes. Longer names are truncated.
const MAX_NAME_BYTES: usize = 256;

/// Returns the caller's authentication method and identity id as `METHOD/ID`; empty if the caller has no credentials.
pub fn method_and_id(caller: &Identity) -> String {
    let id = &caller.principal.username;
    if id.is_empty() { String::new() } else { format!("{}/{id}", caller.principal.protocol.as_str()) }
}

/// Whether the caller has rights beyond single projects, which makes it one of the hosting provider's staff.
pub fn is_staff(caller: &Identity) -> bool {
    caller.rights.has_on_server(Need::View) || caller.rights.has_anywhere(Need::ManageTenants)
}

/// Returns the caller's relation to a project.
pub fn role(caller: &Identity, project: Option<&ProjectName>) -> Role {
    if !caller.is_trusted() {
        Role::Outsider
    } else if is_staff(caller) {
        Role::Provider
    } else if project.is_none_or(|project| caller.has_right(Need::View, project)) {
        Role::Tenant
    } else {
        Role::Outsider
    }
}

/// Returns a record in which only the fields about the caller are set.
pub fn base_record(caller: &Identity, view: &StateView) -> Record {
    if caller.principal.username.is_empty() {
        return Record::default();
    }
    let login = caller.principal.login.and_then(|id| view.access.logins.active.get(&id));
    let id = caller.id();
    // An API token can create further tokens. The owner of all of them is the identity that created the first token.
    let creator_of = |id: &IdentityId| view.access.identities.get(id)?.creator().cloned();
    let token_owner = std::iter::successors(id.as_ref().and_then(creator_of), creator_of).last();
    Record {
        identity: method_and_id(caller),
        name: id.map(|_| truncate(&caller.name(view), MAX_NAME_BYTES)).unwrap_or_default(),
        method: login.map_or(caller.principal.protocol.as_str(), |login| login.source.as_str()).into(),
        owner_name: token_owner
            .as_ref()
            .map(|id| truncate(&identity::display_name(view, id), MAX_NAME_BYTES))
            .unwrap_or_default(),
        owner: token_owner.map(|id| id.to_string()).unwrap_or_default(),
        ..Record::default()
    }
}
