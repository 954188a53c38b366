//! Image aliases.

use basalt_model::command::ImageCommand;
use basalt_model::image::Alias;
use basalt_model::{AliasKey, AliasName, Command};
use basalt_types::image as wire;
use basalt_types::network::Rename;

use super::scope::Scope;
use crate::call::Call;
use crate::error::Error;
use crate::etag;
use crate::filter::Filter;
use crate::outcome::{self, Listed, Outcome, Shown};

fn render(call: &Call, alias: &Alias) -> wire::Alias {
    let image = call.view.images.get(&alias.image());
    wire::Alias {
        name: alias.name.to_string(),
        description: alias.description.clone(),
        target: alias.target.to_string(),
        kind: image.map(|i| i.kind.as_str()).unwrap_or("container").into(),
    }
}

fn visible(call: &Call, scope: &Scope, alias: &Alias) -> bool {
    call.view.images.get(&alias.image()).is_some_and(|image| scope.shows(image))
}

fn find(call: &Call, name: &str) -> Result<Alias, Error> {
    let missing = || Error::NotFound("Image alias".into());
    let name = AliasName::new(name).map_err(|_| missing())?;
    let scope = call.image_scope()?;
    let mut named = call.view.aliases.values().filter(|alias| alias.name == name);
    named.find(|alias| visible(call, &scope, alias)).cloned().ok_or_else(missing)
}

fn tag(alias: &Alias) -> String {
    etag::of(&(&alias.description, &alias.target))
}

fn url(name: &AliasName) -> String {
    format!("/1.0/images/aliases/{name}")
}

fn shown_url(id: &AliasKey) -> String {
    url(&id.name) + &id.project.suffix()
}

pub async fn list(call: Call, filter: Filter) -> Listed<wire::Alias> {
    let scope = call.image_scope()?;
    let aliases = call.view.aliases.values().filter(|a| visible(&call, &scope, a));
    filter.select(aliases.map(|a| (shown_url(&a.id()), render(&call, a))))
}

pub async fn get(call: Call, name: String) -> Shown<wire::Alias> {
    let alias = find(&call, &name)?;
    outcome::tagged(render(&call, &alias), &tag(&alias))
}

pub async fn create(call: Call, body: wire::Alias) -> Outcome {
    let name = AliasName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    if body.target.is_empty() {
        return Err(Error::invalid("target", "is missing"));
    }
    let image = call.image(&body.target)?;
    let alias = Alias { project: image.project, name, target: image.fingerprint, description: body.description };
    let id = alias.id();
    call.propose(Command::Image(ImageCommand::SetAlias { alias, replace: false })).await?;
    call.publish_project_event("image-alias-created", url(&id.name), &id.project);
    outcome::created(&shown_url(&id))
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

async fn update(call: &Call, mut alias: Alias, present: &Alias, target: Option<String>) -> Outcome {
    call.check_tag(|| tag(present))?;
    if let Some(target) = target.filter(|t| !t.is_empty()) {
        alias.target = call.image(&target)?.fingerprint;
    }
    let id = alias.id();
    call.propose(Command::Image(ImageCommand::SetAlias { alias, replace: true })).await?;
    call.publish_project_event("image-alias-updated", url(&id.name), &id.project);
    outcome::done()
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let alias = find(&call, &name)?;
    let to = AliasName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    call.propose(Command::Image(ImageCommand::RenameAlias { name: alias.id(), to: to.clone() })).await?;
    let renamed = AliasKey { project: alias.project, name: to };
    call.publish_project_event("image-alias-renamed", url(&renamed.name), &renamed.project);
    outcome::created(&shown_url(&renamed))
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let alias = find(&call, &name)?;
    call.propose(Command::Image(ImageCommand::RemoveAlias(alias.id()))).await?;
    call.publish_project_event("image-alias-deleted", url(&alias.name), &alias.project);
    outcome::done()
}
