//! Requests about profiles: list, show, create, change, rename and delete.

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
    let users = call.view.instances_using_profile(&profile.project, &profile.name);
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
    let not_found_error = || Error::NotFound("Profile".into());
    let name = ProfileName::new(name).map_err(|_| not_found_error())?;
    call.view.profiles.get(&(call.profile_project()?, name)).cloned().ok_or_else(not_found_error)
}

fn compute_etag(profile: &Profile) -> String {
    etag::of(&(&profile.description, &profile.config, &profile.devices))
}

fn url(profile: &Profile) -> String {
    format!("/1.0/profiles/{}{}", profile.name, profile.project.query_suffix())
}

pub async fn list(call: Call, filter: Filter) -> ListResult<wire::Profile> {
    let projects: BTreeSet<_> =
        call.listed_projects()?.iter().map(|project| call.view.profile_project(project)).collect();
    let profiles = call.view.profiles.values().filter(|p| projects.contains(&p.project));
    filter.select(profiles.map(|profile| (url(profile), to_wire(&call, profile))))
}

pub async fn get(call: Call, name: String) -> ObjectResult<wire::Profile> {
    let profile = find(&call, &name)?;
    let wire_profile = to_wire(&call, &profile);
    // The ETag covers only the configuration that the caller sees. If it covered the blanked secrets, the caller could
    // check guesses of their values against it.
    let tag = compute_etag(&Profile { config: wire_profile.config.clone(), ..profile });
    outcome::with_etag(wire_profile, &tag)
}

/// Checks the new configuration of a profile. No `volatile.*` key may be set, because those keys belong to individual
/// instances. Volatile keys that an earlier release has stored in the profile may stay.
fn validate_config(call: &Call, current_config: &Map, requested_config: Map) -> Result<Map, Error> {
    let may_set = |_key: &str| false;
    spec::check_volatile_unchanged(current_config, &requested_config, may_set)?;
    spec::validate_config(&call.view, spec::ConfigInput::replacing(current_config, requested_config))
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
    let new_profile = Profile {
        description: body.description.unwrap_or_default(),
        config: body.config.unwrap_or_default(),
        devices: body.devices.unwrap_or_default(),
        ..profile.clone()
    };
    update(&call, &profile, new_profile).await
}

pub async fn patch(call: Call, name: String, body: wire::Put) -> Outcome {
    let profile = find(&call, &name)?;
    let mut new_profile = profile.clone();
    new_profile.config = spec::config_after_patch(&new_profile.config, body.config.unwrap_or_default());
    new_profile.devices.extend(body.devices.unwrap_or_default());
    if let Some(description) = body.description {
        new_profile.description = description;
    }
    update(&call, &profile, new_profile).await
}

async fn update(call: &Call, current_profile: &Profile, requested_profile: Profile) -> Outcome {
    call.check_etag(|| compute_etag(current_profile))?;
    let devices = spec::validate_edited_devices(&call.view, requested_profile.devices, &current_profile.devices)?;
    // Refuse devices that clash with other devices of the instances that use the profile. The closure selects the
    // projects whose instances the error may name.
    spec::check_profile_users(&call.view, current_profile, &devices, |project| call.caller.is_allowed_in(project))?;
    let config = validate_config(call, &current_profile.config, requested_profile.config)?;
    let new_profile = Profile { config: config.clone(), devices: devices.clone(), ..current_profile.clone() };
    // Check the instances that use the profile: first the VMs' settings, then settings that would not take effect as
    // written.
    spec::vm::check_profile_users(&call.view, current_profile, &new_profile)?;
    spec::unfulfilled::check_profile_users(&call.view, current_profile, &new_profile)?;
    let affects_guests = await_applied::affects_hosts(
        &current_profile.description,
        &current_profile.config,
        &requested_profile.description,
        &config,
    ) || devices != current_profile.devices;
    let may_resize = devices != current_profile.devices;
    let update = Command::Profile(ProfileCommand::Update {
        project: requested_profile.project,
        name: requested_profile.name,
        expected_generation: call.expected_generation(current_profile.generation),
        description: requested_profile.description,
        config,
        devices,
    });
    if may_resize {
        // Refuse limits that the pool of a container's disk cannot enforce.
        spec::unenforced::check_profile_users(&call.view, &new_profile, |project| call.caller.is_allowed_in(project))?;
        let users: Vec<_> =
            call.view.instances_using_profile(&current_profile.project, &current_profile.name).collect();
        crate::root_size::check_content_fits(call, &update, &users).await?;
    }
    let commit = call.propose(update).await?;
    call.publish_event(
        "profile-updated",
        format!("/1.0/profiles/{}", current_profile.name),
        Some(&current_profile.project),
    );
    let pending_members = if affects_guests {
        call.await_profile_change(current_profile, commit.version).await?
    } else {
        PendingMembers::default()
    };
    // The response warns of the members on which the change has not taken effect yet.
    pending_members.add_warning_to(outcome::done())
}

pub async fn rename(call: Call, name: String, body: Rename) -> Outcome {
    let profile = find(&call, &name)?;
    let new_name = ProfileName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let location = format!("/1.0/profiles/{new_name}");
    let rename = ProfileCommand::Rename { project: profile.project.clone(), name: profile.name, to: new_name };
    call.propose(Command::Profile(rename)).await?;
    call.publish_event("profile-renamed", location.clone(), Some(&profile.project));
    outcome::created(&location)
}

pub async fn delete(call: Call, name: String) -> Outcome {
    let profile = find(&call, &name)?;
    let event_source = format!("/1.0/profiles/{}", profile.name);
    let command = ProfileCommand::Remove { project: profile.project.clone(), name: profile.name };
    call.propose(Command::Profile(command)).await?;
    call.publish_event("profile-deleted", event_source, Some(&profile.project));
    outcome::done()
}
