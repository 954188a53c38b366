//! Profiles.

use std::collections::BTreeSet;

use basalt_model::command::ProfileCommand;
use basalt_model::profile::Profile;
use basalt_model::{Command, Generation, ProfileName};
use basalt_types::network::Rename;
use basalt_types::{Map, profile as wire};

use crate::await_applied::{self, PendingMembers};
use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::outcome::{self, Listed, Outcome, Shown};
use crate::redact::Configured;
use crate::{etag, render, spec};

fn show(call: &Call, profile: &Profile) -> wire::Profile {
    let users = call.view.profile_users(&profile.project, &profile.name);
    let mut config = profile.config.clone();
    if !call.reads_secrets_of(profile) {
        config.blank();
    }
    wire::Profile {
        name: profile.name.to_string(),
        description: profile.description.clone(),
        config,
        devices: profile.devices.clone(),
        used_by: call.visible_urls(users.map(render::instance_url).collect()),
        project: profile.project.to_string(),
    }
}

fn find(call: &Call, name: &str) -> Result<Profile, Error> {
    let missing = || Error::NotFound("Profile".into());
    let name = ProfileName::new(name).map_err(|_| missing())?;
    call.view.profiles.get(&(call.profile_project()?, name)).cloned().ok_or_else(missing)
}

fn tag(profile: &Profile) -> String {
    etag::of(&(&profile.description, &profile.config, &profile.devices))
}

fn url(profile: &Profile) -> String {
    format!("/1.0/profiles/{}{}", profile.name, profile.project.suffix())
}

pub async fn list(call: Call, filter: Filter) -> Listed<wire::Profile> {
    let projects: BTreeSet<_> = call.projects()?.iter().map(|project| call.view.profile_project(project)).collect();
    let profiles = call.view.profiles.values().filter(|p| projects.contains(&p.project));
    filter.select(profiles.map(|profile| (url(profile), show(&call, profile))))
}

pub async fn get(call: Call, name: String) -> Shown<wire::Profile> {
    let profile = find(&call, &name)?;
    let shown = show(&call, &profile);
    // A hash of secrets would let a viewer test guesses.
    let tag = tag(&Profile { config: shown.config.clone(), ..profile });
    outcome::tagged(shown, &tag)
}

/// Checks the configuration that a profile gets. Volatile keys belong to single instances; those that an earlier release
/// has stored may stay.
fn config(call: &Call, present: &Map, given: Map) -> Result<Map, Error> {
    spec::keep_volatile(present, &given, |_| false)?;
    spec::config(&call.view, spec::Given::over(present, given))
}

pub async fn create(call: Call, body: wire::Profile) -> Outcome {
    let profile = Profile {
        project: call.profile_project()?,
        name: ProfileName::new(body.name).map_err(|e| Error::invalid("name", e))?,
        description: body.description,
        config: config(&call, &Map::new(), body.config)?,
        devices: spec::edited_devices(&call.view, body.devices, &Default::default())?,
        generation: Generation(1),
    };
    let location = format!("/1.0/profiles/{}", profile.name);
    let project = profile.project.clone();
    call.propose(Command::Profile(ProfileCommand::Add(profile))).await?;
    call.publish_event("profile-created", location.clone(), Some(&project));
    outcome::created(&location)
}

pub async fn put(call: Call, name: String, body: wire::Put) -> Outcome {
    let profile = find(&call, &name)?;
    let changed = Profile {
        description: body.description.unwrap_or_default(),
        config: body.config.unwrap_or_default(),
        devices: body.devices.unwrap_or_default(),
        ..profile.clone()
    };
    update(&call, &profile, changed).await
}

pub async fn patch(call: Call, name: String, body: wire::Put) -> Outcome {
    let profile = find(&call, &name)?;
    let mut changed = profile.clone();
    changed.config = spec::merged(&changed.config, body.config.unwrap_or_default());
    changed.devices.extend(body.devices.unwrap_or_default());
    if let Some(description) = body.description {
        changed.description = description;
    }
    update(&call, &profile, changed).await
}

async fn update(call: &Call, present: &Profile, changed: Profile) -> Outcome {
    call.check_tag(|| tag(present))?;
    let devices = spec::edited_devices(&call.view, changed.devices, &present.devices)?;
    spec::check_users(&call.view, present, &devices, |project| call.who.sees(project))?;
    let config = config(call, &present.config, changed.config)?;
    let after = Profile { config: config.clone(), devices: devices.clone(), ..present.clone() };
    spec::vm::check_users(&call.view, present, &after)?;
    spec::unfulfilled::check_users(&call.view, present, &after)?;
    let concerned = await_applied::affects_hosts(&present.description, &present.config, &changed.description, &config)
        || devices != present.devices;
    let may_resize = devices != present.devices;
    let update = Command::Profile(ProfileCommand::Update {
        project: changed.project,
        name: changed.name,
        expect: call.expected_generation(present.generation),
        description: changed.description,
        config,
        devices,
    });
    if may_resize {
        spec::unenforced::check_users(&call.view, &after, |project| call.who.sees(project))?;
        let users: Vec<_> = call.view.profile_users(&present.project, &present.name).collect();
        crate::root_size::check_content(call, &update, &users).await?;
    }
    let updated = call.propose(update).await?;
    call.publish_event("profile-updated", format!("/1.0/profiles/{}", present.name), Some(&present.project));
    let late =
        if concerned { call.profile_changed(present, updated.version).await? } else { PendingMembers::default() };
    late.add_warning(outcome::done())
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let profile = find(&call, &name)?;
    let to = ProfileName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let location = format!("/1.0/profiles/{to}");
    let rename = ProfileCommand::Rename { project: profile.project.clone(), name: profile.name, to };
    call.propose(Command::Profile(rename)).await?;
    call.publish_event("profile-renamed", location.clone(), Some(&profile.project));
    outcome::created(&location)
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let profile = find(&call, &name)?;
    let source = format!("/1.0/profiles/{}", profile.name);
    let remove = ProfileCommand::Remove { project: profile.project.clone(), name: profile.name };
    call.propose(Command::Profile(remove)).await?;
    call.publish_event("profile-deleted", source, Some(&profile.project));
    outcome::done()
}
