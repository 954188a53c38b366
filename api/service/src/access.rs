//! Access lists of an instance or a project: the identities that have a role there.

use basalt_model::ProjectName;
use basalt_model::access::{IdentityId, Need, Role};
use basalt_port::clock;
use basalt_types::access::Entry;

use crate::call::Call;
use crate::error::Error;
use crate::identity;
use crate::outcome::{self, Shown};

/// Returns the highest role that an identity has in the project now. Tenants do not learn who administers the server.
fn entry(call: &Call, id: IdentityId, project: &ProjectName) -> Option<Entry> {
    let rights = call.view.access.rights(&id, &*call.view, clock::now())?;
    let is_staff = rights.on_server(Need::View) || rights.anywhere(Need::Tenancy);
    if is_staff && !call.who.has_full_access() && call.who.id().as_ref() != Some(&id) {
        return None;
    }
    let mut roles = [Role::Admin, Role::ProjectManager].into_iter().chain(Role::ON_PROJECT);
    let role = roles.find(|role| role.needs().iter().all(|need| rights.may(need, project)))?;
    Some(Entry { identifier: id.id, role: role.as_str().into(), provider: id.method.as_str().into() })
}

fn answer(call: &Call, project: &ProjectName) -> Shown<Vec<Entry>> {
    outcome::shown(identity::all(&call.view).into_iter().filter_map(|id| entry(call, id, project)).collect())
}

pub async fn instance(call: Call, name: String) -> Shown<Vec<Entry>> {
    let instance = call.instance(&name)?;
    answer(&call, &instance.project)
}

pub async fn project(call: Call, name: String) -> Shown<Vec<Entry>> {
    let missing = || Error::NotFound("Project".into());
    let name = ProjectName::new(name).map_err(|_| missing())?;
    if call.view.projects.contains_key(&name) && call.who.sees(&name) { answer(&call, &name) } else { Err(missing()) }
}
