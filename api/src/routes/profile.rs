//! Profiles.

use std::collections::BTreeSet;

use basalt_model::command::ProfileCommand;
use basalt_model::profile::Profile;
use basalt_model::{Command, Generation, ProfileName};
use basalt_service::spec;
use basalt_types::network::Rename;
use basalt_types::{Map, profile as wire};

use crate::await_applied::{self, Late};
use crate::body::Json;
use crate::call::{Call, Segment};
use crate::error::Error;
use crate::filter::Filter;
use crate::reply::{self, Reply};
use crate::route::{Access, Feature, Parameter, Route};
use crate::{etag, render};

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::get("/1.0/profiles", Access::Projects, list, "Profiles.")
            .in_project()
            .with(&[Parameter::AllProjects])
            .lists::<wire::Profile>(),
        Route::post("/1.0/profiles", Access::Owner(Feature::Profiles), create, "Creates a profile.")
            .in_project()
            .takes::<wire::Profile>()
            .creates(),
        Route::get("/1.0/profiles/{name}", Access::Projects, get, "A profile.")
            .in_project()
            .returns_editable::<wire::Profile>(),
        Route::put("/1.0/profiles/{name}", Access::Owner(Feature::Profiles), put, "Replaces a profile.")
            .in_project()
            .takes::<wire::Put>()
            .edits(),
        Route::patch("/1.0/profiles/{name}", Access::Owner(Feature::Profiles), patch, "Changes a profile.")
            .in_project()
            .takes::<wire::Put>()
            .edits(),
        Route::post("/1.0/profiles/{name}", Access::Owner(Feature::Profiles), rename, "Renames a profile.")
            .in_project()
            .takes::<Rename>()
            .creates(),
        Route::delete("/1.0/profiles/{name}", Access::Owner(Feature::Profiles), delete, "Removes a profile.")
            .in_project()
            .returns_nothing(),
    ]
}

fn show(call: &Call, profile: &Profile) -> wire::Profile {
    let users = call.view.profile_users(&profile.project, &profile.name);
    wire::Profile {
        name: profile.name.to_string(),
        description: profile.description.clone(),
        config: profile.config.clone(),
        devices: profile.devices.clone(),
        used_by: call.seen(users.map(render::instance_url).collect()),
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

async fn list(call: Call) -> Reply {
    let projects: BTreeSet<_> = call.projects()?.iter().map(|project| call.view.profile_project(project)).collect();
    let filter = Filter::parse(call.query("filter").unwrap_or_default())?;
    let profiles = call.view.profiles.values().filter(|p| projects.contains(&p.project));
    let profiles = profiles.filter(|p| filter.takes(&show(&call, p)));
    match call.recursion() {
        0 => reply::sync(profiles.map(url).collect::<Vec<_>>()),
        _ => reply::sync(profiles.map(|p| show(&call, p)).collect::<Vec<_>>()),
    }
}

async fn get(call: Call, Segment(name): Segment<String>) -> Reply {
    let profile = find(&call, &name)?;
    reply::sync_etag(show(&call, &profile), &tag(&profile))
}

/// Checks the configuration that a profile gets. Volatile keys belong to single instances; those that an earlier release
/// has stored may stay.
fn config(call: &Call, present: &Map, given: Map) -> Result<Map, Error> {
    spec::keep_volatile(present, &given, |_| false)?;
    Ok(spec::config(&call.view, spec::Given::over(present, given))?)
}

async fn create(call: Call, Json(body): Json<wire::Profile>) -> Reply {
    let profile = Profile {
        project: call.profile_project()?,
        name: ProfileName::new(body.name).map_err(|e| Error::invalid("name", e))?,
        description: body.description,
        config: config(&call, &Map::new(), body.config)?,
        devices: spec::devices(&call.view, body.devices, &Default::default())?,
        generation: Generation(1),
    };
    let (location, project) = (format!("/1.0/profiles/{}", profile.name), profile.project.clone());
    let unlimited = spec::root_disk::warning(&call.view, None, &profile.devices, &Default::default());
    call.propose(Command::Profile(ProfileCommand::Add(profile))).await?;
    call.happened("profile-created", location.clone(), Some(&project));
    reply::warned(reply::created(&location), unlimited)
}

async fn put(call: Call, Segment(name): Segment<String>, Json(body): Json<wire::Put>) -> Reply {
    let profile = find(&call, &name)?;
    let changed = Profile {
        description: body.description.unwrap_or_default(),
        config: body.config.unwrap_or_default(),
        devices: body.devices.unwrap_or_default(),
        ..profile.clone()
    };
    update(&call, &profile, changed).await
}

async fn patch(call: Call, Segment(name): Segment<String>, Json(body): Json<wire::Put>) -> Reply {
    let profile = find(&call, &name)?;
    let mut changed = profile.clone();
    changed.config = spec::merged(&changed.config, body.config.unwrap_or_default());
    changed.devices.extend(body.devices.unwrap_or_default());
    if let Some(description) = body.description {
        changed.description = description;
    }
    update(&call, &profile, changed).await
}

async fn update(call: &Call, present: &Profile, changed: Profile) -> Reply {
    etag::check(&call.headers, || tag(present))?;
    let devices = spec::devices(&call.view, changed.devices, &present.devices)?;
    let hidden = spec::check_users(&call.view, present, &devices, |project| call.who.sees(project))?;
    let config = config(call, &present.config, changed.config)?;
    let after = Profile { config: config.clone(), devices: devices.clone(), ..present.clone() };
    spec::vm::check_users(&call.view, present, &after)?;
    let mut warnings = spec::taken_port::warnings(&call.view, &devices, &present.devices);
    warnings.extend(hidden);
    warnings.extend(spec::root_disk::warning(&call.view, None, &devices, &present.devices));
    let concerned =
        await_applied::concerns_hosts((&present.description, &present.config), (&changed.description, &config))
            || devices != present.devices;
    let update = ProfileCommand::Update {
        project: changed.project,
        name: changed.name,
        expect: call.bound_to(present.generation),
        description: changed.description,
        config,
        devices,
    };
    let updated = call.propose(Command::Profile(update)).await?;
    call.happened("profile-updated", format!("/1.0/profiles/{}", present.name), Some(&present.project));
    let late = if concerned { call.profile_changed(present, updated.version).await? } else { Late::default() };
    late.tell(reply::warned(reply::empty(), warnings))
}

async fn rename(call: Call, Segment(name): Segment<String>, Json(body): Json<Rename>) -> Reply {
    let profile = find(&call, &name)?;
    let to = ProfileName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let location = format!("/1.0/profiles/{to}");
    let rename = ProfileCommand::Rename { project: profile.project.clone(), name: profile.name, to };
    call.propose(Command::Profile(rename)).await?;
    call.happened("profile-renamed", location.clone(), Some(&profile.project));
    reply::created(&location)
}

async fn delete(call: Call, Segment(name): Segment<String>) -> Reply {
    let profile = find(&call, &name)?;
    let source = format!("/1.0/profiles/{}", profile.name);
    let remove = ProfileCommand::Remove { project: profile.project.clone(), name: profile.name };
    call.propose(Command::Profile(remove)).await?;
    call.happened("profile-deleted", source, Some(&profile.project));
    reply::empty()
}
