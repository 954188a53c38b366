//! Mappings from the groups of the identity provider to the groups of this cluster.

use std::collections::BTreeSet;

use basalt_model::Command;
use basalt_model::access::{AccessCommand, AuthGroupName, ProviderGroup};
use basalt_model::generation::Expect;
use basalt_service::outcome::{self, ListResult, ObjectResult, Outcome};
use basalt_service::{Call, Error, etag};
use basalt_types::auth as wire;
use basalt_types::network::Rename;

// Decides which groups the caller may manage. A caller may grant only groups whose permissions it has itself.
use crate::reach;

/// Returns the URL of a mapping. The name is escaped, because the provider chooses it and it may contain slashes and
/// blanks.
fn url(name: &str) -> String {
    let escaped: String = form_urlencoded::byte_serialize(name.as_bytes()).collect();
    format!("/1.0/auth/identity-provider-groups/{}", escaped.replace('+', "%20"))
}

fn to_wire(name: &str, mapping: &ProviderGroup) -> wire::ProviderGroup {
    wire::ProviderGroup { name: name.into(), groups: mapping.groups.iter().map(ToString::to_string).collect() }
}

fn find<'a>(call: &'a Call, name: &str) -> Result<&'a ProviderGroup, Error> {
    let mapping = call.view.access.provider_groups.get(name);
    mapping.ok_or_else(|| Error::NotFound(format!("Identity provider group {name:?}")))
}

pub async fn list(call: Call) -> ListResult<wire::ProviderGroup> {
    Ok(call.view.access.provider_groups.iter().map(|(name, mapping)| (url(name), to_wire(name, mapping))).collect())
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::ProviderGroup> {
    let mapping = find(&call, &name)?;
    outcome::with_etag(to_wire(&name, mapping), &etag::of(&mapping.groups))
}

pub async fn create(call: Call, body: wire::ProviderGroup) -> Outcome {
    let location = url(&body.name);
    let groups = reach::find_grantable_groups(&call, &body.groups)?;
    let command = AccessCommand::PutProviderGroup { name: body.name, expect: Expect::Absent, groups };
    call.propose(Command::Access(command)).await?;
    let project = None;
    call.publish_event("identity-provider-group-created", location.clone(), project);
    outcome::created(&location)
}

pub async fn put(call: Call, name: String, body: wire::ProviderGroup) -> Outcome {
    update(&call, name, reach::find_grantable_groups(&call, &body.groups)?).await
}

pub async fn patch(call: Call, name: String, body: wire::ProviderGroup) -> Outcome {
    let groups = &find(&call, &name)?.groups | &reach::find_grantable_groups(&call, &body.groups)?;
    update(&call, name, groups).await
}

async fn update(call: &Call, name: String, groups: BTreeSet<AuthGroupName>) -> Outcome {
    let old_mapping = find(call, &name)?;
    call.check_etag(|| etag::of(&old_mapping.groups))?;
    let location = url(&name);
    let expect = Expect::Present(call.expected_generation(old_mapping.generation));
    call.propose(Command::Access(AccessCommand::PutProviderGroup { name, expect, groups })).await?;
    call.publish_event("identity-provider-group-updated", location, None);
    outcome::done()
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let location = url(&body.name);
    call.propose(Command::Access(AccessCommand::RenameProviderGroup { name, to: body.name })).await?;
    call.publish_event("identity-provider-group-renamed", location.clone(), None);
    outcome::created(&location)
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let location = url(&name);
    call.propose(Command::Access(AccessCommand::RemoveProviderGroup(name))).await?;
    call.publish_event("identity-provider-group-deleted", location, None);
    outcome::done()
}
