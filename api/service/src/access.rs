//! Access lists of an instance or a project: the identities that have a role there.

use basalt_model::ProjectName;
use basalt_model::access::{IdentityId, Need, Role};
use basalt_port::clock;
use basalt_types::access::Entry;

use crate::call::Call;
use crate::error::Error;
use crate::identity;
use crate::outcome::{self, ObjectResult};

/// Returns an entry with the highest role that an identity has in the project. The server's staff (identities that may
/// view the whole server or manage tenants) are shown only to themselves and to callers with access to the whole
/// server.
fn access_entry(call: &Call, id: IdentityId, project: &ProjectName) -> Option<Entry> {
    let rights = call.view.access.rights(&id, &*call.view, clock::now())?;
    let is_server_staff = rights.has_on_server(Need::View) || rights.has_anywhere(Need::ManageTenants);
    if is_server_staff && !call.caller.has_full_access() && call.caller.id().as_ref() != Some(&id) {
        return None;
    }
    // The roles, highest first. `Role::ON_PROJECT` lists those that can be granted on a single project.
    let mut roles = [Role::Admin, Role::ProjectManager].into_iter().chain(Role::ON_PROJECT);
    let role = roles.find(|role| role.needs().iter().all(|need| rights.has_in_project(need, project)))?;
    Some(Entry { identifier: id.id, role: role.as_str().into(), provider: id.method.as_str().into() })
}

fn list_entries(call: &Call, project: &ProjectName) -> ObjectResult<Vec<Entry>> {
    outcome::without_etag(
        identity::all_identity_ids(&call.view).into_iter().filter_map(|id| access_entry(call, id, project)).collect(),
    )
}

pub async fn list_for_instance(call: Call, name: String) -> ObjectResult<Vec<Entry>> {
    let instance = call.find_instance(&name)?;
    list_entries(&call, &instance.project)
}

pub async fn list_for_project(call: Call, name: String) -> ObjectResult<Vec<Entry>> {
    let not_found = || Error::NotFound("Project".into());
    let name = ProjectName::new(name).map_err(|_| not_found())?;
    if call.view.projects.contains_key(&name) && call.caller.is_allowed_in(&name) {
        list_entries(&call, &name)
    } else {
        Err(not_found())
    }
}
