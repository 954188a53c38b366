//! Requests for image aliases. An alias is a name for an image, and its `target` is the fingerprint of that image.

use basalt_model::command::ImageCommand;
use basalt_model::image::Alias;
use basalt_model::{AliasKey, AliasName, Command};
use basalt_types::image as wire;
use basalt_types::network::Rename;

use super::scope::ImageScope;
use crate::call::Call;
use crate::error::Error;
use crate::etag;
use crate::filter::Filter;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};

fn render(call: &Call, alias: &Alias) -> wire::Alias {
    let image = call.view.images.get(&alias.image());
    wire::Alias {
        name: alias.name.to_string(),
        description: alias.description.clone(),
        target: alias.target.to_string(),
        kind: image.map(|i| i.kind.as_str()).unwrap_or("container").into(),
    }
}

/// Whether the alias points to an image in `scope`, which is the set of images that the request can see.
fn is_visible(call: &Call, scope: &ImageScope, alias: &Alias) -> bool {
    call.view.images.get(&alias.image()).is_some_and(|image| scope.includes(image))
}

fn find(call: &Call, name: &str) -> Result<Alias, Error> {
    let not_found = || Error::NotFound("Image alias".into());
    let name = AliasName::new(name).map_err(|_| not_found())?;
    let scope = call.image_scope()?;
    let mut aliases = call.view.image_aliases.values().filter(|alias| alias.name == name);
    aliases.find(|alias| is_visible(call, &scope, alias)).cloned().ok_or_else(not_found)
}

fn compute_etag(alias: &Alias) -> String {
    etag::of(&(&alias.description, &alias.target))
}

fn url(name: &AliasName) -> String {
    format!("/1.0/images/aliases/{name}")
}

fn url_with_project(id: &AliasKey) -> String {
    url(&id.name) + &id.project.query_suffix()
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Alias> {
    let scope = call.image_scope()?;
    let aliases = call.view.image_aliases.values().filter(|a| is_visible(&call, &scope, a));
    filter.select(aliases.map(|a| (url_with_project(&a.id()), render(&call, a))))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Alias> {
    let alias = find(&call, &name)?;
    outcome::with_etag(render(&call, &alias), &compute_etag(&alias))
}

pub async fn create(call: Call, body: wire::Alias) -> Outcome {
    let name = AliasName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    if body.target.is_empty() {
        return Err(Error::invalid("target", "is missing"));
    }
    let image = call.find_image(&body.target)?;
    let alias = Alias { project: image.project, name, target: image.fingerprint, description: body.description };
    let id = alias.id();
    call.propose(Command::Image(ImageCommand::SetAlias { alias, replace: false })).await?;
    call.publish_project_event("image-alias-created", url(&id.name), &id.project);
    outcome::created(&url_with_project(&id))
}

pub async fn put(call: Call, name: String, body: wire::AliasPut) -> Outcome {
    let alias = find(&call, &name)?;
    if body.target.as_deref().is_none_or(str::is_empty) {
        return Err(Error::invalid("target", "is missing"));
    }
    let description = body.description.clone().unwrap_or_default();
    update(&call, Alias { description, ..alias.clone() }, &alias, body.target).await
}

pub async fn patch(call: Call, name: String, body: wire::AliasPut) -> Outcome {
    let alias = find(&call, &name)?;
    let description = body.description.clone().unwrap_or_else(|| alias.description.clone());
    update(&call, Alias { description, ..alias.clone() }, &alias, body.target).await
}

async fn update(call: &Call, mut alias: Alias, old_alias: &Alias, target: Option<String>) -> Outcome {
    call.check_etag(|| compute_etag(old_alias))?;
    if let Some(target) = target.filter(|t| !t.is_empty()) {
        alias.target = call.find_image(&target)?.fingerprint;
    }
    let id = alias.id();
    call.propose(Command::Image(ImageCommand::SetAlias { alias, replace: true })).await?;
    call.publish_project_event("image-alias-updated", url(&id.name), &id.project);
    outcome::done()
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let alias = find(&call, &name)?;
    let new_name = AliasName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    call.propose(Command::Image(ImageCommand::RenameAlias { name: alias.id(), to: new_name.clone() })).await?;
    let new_key = AliasKey { project: alias.project, name: new_name };
    call.publish_project_event("image-alias-renamed", url(&new_key.name), &new_key.project);
    outcome::created(&url_with_project(&new_key))
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let alias = find(&call, &name)?;
    call.propose(Command::Image(ImageCommand::RemoveAlias(alias.id()))).await?;
    call.publish_project_event("image-alias-deleted", url(&alias.name), &alias.project);
    outcome::done()
}
