//! How records name a caller and its credential.

use basalt_model::access::{IdentityId, Need};
use basalt_model::{ProjectName, StateView};
use basalt_service::identity::{self, Identity};
use basalt_types::audit::{Record, Role};

use super::scrub::shortened;

/// Longest name, in bytes.
const MAX_NAME_BYTES: usize = 256;

/// Returns `METHOD/ID`; empty if the caller has no credentials.
pub fn identity(who: &Identity) -> String {
    let id = &who.seen.username;
    if id.is_empty() { String::new() } else { format!("{}/{id}", who.seen.protocol.as_str()) }
}

pub fn is_staff(who: &Identity) -> bool {
    who.rights.on_server(Need::View) || who.rights.anywhere(Need::Tenancy)
}

/// Returns the caller's relation to a project.
pub fn role(who: &Identity, project: Option<&ProjectName>) -> Role {
    if !who.trusted() {
        Role::Outsider
    } else if is_staff(who) {
        Role::Provider
    } else if project.is_none_or(|project| who.may(Need::View, project)) {
        Role::Tenant
    } else {
        Role::Outsider
    }
}

/// Returns a record with only the caller.
pub fn record(who: &Identity, view: &StateView) -> Record {
    if who.seen.username.is_empty() {
        return Record::default();
    }
    let login = who.seen.login.and_then(|id| view.access.logins.open.get(&id));
    let id = who.id();
    // A token can create further tokens. All of them belong to the identity that created the first.
    let maker_of = |id: &IdentityId| view.access.identities.get(id)?.maker().cloned();
    let owner = std::iter::successors(id.as_ref().and_then(maker_of), maker_of).last();
    Record {
        identity: identity(who),
        name: id.map(|_| shortened(&who.name(view), MAX_NAME_BYTES)).unwrap_or_default(),
        method: login.map_or(who.seen.protocol.as_str(), |login| login.source.as_str()).into(),
        owner_name: owner.as_ref().map(|id| shortened(&identity::name(view, id), MAX_NAME_BYTES)).unwrap_or_default(),
        owner: owner.map(|id| id.to_string()).unwrap_or_default(),
        ..Record::default()
    }
}
