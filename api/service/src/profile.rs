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
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::redact::HasGuestSecrets;
use crate::{etag, render, spec};

fn to_wire(call: &Call, profile: &Profile) -> wire::Profile {
    let users = call.view.profile_users(&profile.project, &profile.name);
    let mut config = profile.config.clone();
    if !call.may_read_secrets_of(profile) {
        config.blank_secrets();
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

fn compute_etag(profile: &Profile) -> String {
    etag::of(&(&profile.description, &profile.config, &profile.devices))
}

fn url(profile: &Profile) -> String {
    format!("/1.0/profiles/{}{}", profile.name, profile.project.query_suffix())
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Profile> {
    let projects: BTreeSet<_> = call.projects()?.iter().map(|project| call.view.profile_project(project)).collect();
    let profiles = call.view.profiles.values().filter(|p| projects.contains(&p.project));
    filter.select(profiles.map(|profile| (url(profile), to_wire(&call, profile))))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Profile> {
    let profile = find(&call, &name)?;
    let shown = to_wire(&call, &profile);
    // A hash of secrets would let a viewer test guesses.
    let tag = compute_etag(&Profile { config: shown.config.clone(), ..profile });
    outcome::with_etag(shown, &tag)
}

/// Checks the configuration that a profile gets. Volatile keys belong to single instances; those that an earlier release
/// has stored may stay.
fn validate_config(call: &Call, current: &Map, given: Map) -> Result<Map, Error> {
    spec::check_volatile_unchanged(current, &given, |_| false)?;
    spec::validate_config(&call.view, spec::ConfigInput::replacing(current, given))
}

pub async fn create(call: Call, body: wire::Profile) -> Outcome {
    let profile = Profile {
        project: call.profile_project()?,
        name: ProfileName::new(body.name).map_err(|e| Error::invalid("name", e))?,
        description: body.description,
        config: validate_config(&call, &Map::new(), body.config)?,
        devices: spec::validate_edited_devices(&call.view, body.devices, &Default::default())?,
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
    changed.config = spec::config_after_patch(&changed.config, body.config.unwrap_or_default());
    changed.devices.extend(body.devices.unwrap_or_default());
    if let Some(description) = body.description {
        changed.description = description;
    }
    update(&call, &profile, changed).await
}

async fn update(call: &Call, current: &Profile, changed: Profile) -> Outcome {
    call.check_etag(|| compute_etag(current))?;
    let devices = spec::validate_edited_devices(&call.view, changed.devices, &current.devices)?;
    spec::check_profile_users(&call.view, current, &devices, |project| call.caller.is_allowed_in(project))?;
    let config = validate_config(call, &current.config, changed.config)?;
    let after = Profile { config: config.clone(), devices: devices.clone(), ..current.clone() };
    spec::vm::check_profile_users(&call.view, current, &after)?;
    spec::unfulfilled::check_profile_users(&call.view, current, &after)?;
    let affects_guests =
        await_applied::affects_hosts(&current.description, &current.config, &changed.description, &config)
            || devices != current.devices;
    let may_resize = devices != current.devices;
    let update = Command::Profile(ProfileCommand::Update {
        project: changed.project,
        name: changed.name,
        expect: call.expected_generation(current.generation),
        description: changed.description,
        config,
        devices,
    });
    if may_resize {
        spec::unenforced::check_profile_users(&call.view, &after, |project| call.caller.is_allowed_in(project))?;
        let users: Vec<_> = call.view.profile_users(&current.project, &current.name).collect();
        crate::root_size::check_content_fits(call, &update, &users).await?;
    }
    let updated = call.propose(update).await?;
    call.publish_event("profile-updated", format!("/1.0/profiles/{}", current.name), Some(&current.project));
    let pending_members = if affects_guests {
        call.await_profile_change(current, updated.version).await?
    } else {
        PendingMembers::default()
    };
    pending_members.add_warning(outcome::done())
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
