//! Projects.

use std::collections::BTreeSet;

use super::spec::check_devices;
use super::{Outcome, exists, expect_generation, limits, not_found};
use crate::change::{Change, Held, Scope, Section};
use crate::command::ProjectCommand;
use crate::device::Rates;
use crate::identity::Grant;
use crate::instance::{Config, Devices};
use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use crate::network::{check, own, zone};
use crate::profile::{self, Profile};
use crate::project::Project;
use crate::{ClusterState, Command, Generation, ProfileName, ProjectName, Rejected, image, keys, volume};

impl Change for ProjectCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            ProjectCommand::Add(project) => add(state, project),
            ProjectCommand::Update { name, expect, description, config } => {
                let found = state.projects.get(name).ok_or_else(|| not_found("project", name))?;
                expect_generation("project", *expect, found.generation)?;
                super::zone::stay(state, name, config)?;
                super::image::stay(state, name, config)?;
                super::volume::stay(state, name, config)?;
                let mut changed = Project {
                    description: description.clone(),
                    config: config.clone(),
                    generation: found.generation.next(),
                    ..found.clone()
                };
                changed.over_traffic = found.over_traffic.filter(|crossing| crossing.applies_to(&changed));
                let elsewhere = own::has(name, config) != own::has(name, &found.config);
                let otherwise = profile::has(name, config) != profile::has(name, &found.config);
                update(state, changed, elsewhere, otherwise)
            }
            ProjectCommand::SetTraffic { name, expect, crossing } => {
                let found = state.projects.get(name).ok_or_else(|| not_found("project", name))?;
                expect_generation("project", Some(*expect), found.generation)?;
                if crossing.is_some_and(|crossing| !crossing.applies_to(found)) {
                    return Err(Rejected::Stale(format!("project {name} is within its traffic limit")));
                }
                // The generation stays: it counts the edits of users.
                let changed = Project { over_traffic: *crossing, ..found.clone() };
                update(state, changed, false, false)
            }
            ProjectCommand::Rename { name, to } => rename(state, name, to),
            ProjectCommand::Remove(name) => {
                empty(state, name)?;
                if state.images_of(name).next().is_some() {
                    return Err(Rejected::Busy(NOT_EMPTY.into()));
                }
                state.profiles.retain(|(project, _), _| project != name);
                state.projects.remove(name);
                super::image::change_tenant(state, name, None);
                regrant(state, name, None);
                Ok(())
            }
        }
    }

    fn feature_level(&self) -> u32 {
        // Limits and restrictions apply to every later command, so members that do not know them would decide
        // differently.
        let is_new = |key: &String| keys::find(keys::project::TABLE, key).is_some_and(|entry| entry.since == LEVEL_10);
        match self {
            ProjectCommand::Add(Project { config, .. }) | ProjectCommand::Update { config, .. }
                if config.contains_key(keys::project::RESTRICTED_NETWORKS_REACHABLE.name()) =>
            {
                LEVEL_11
            }
            ProjectCommand::Add(Project { config, .. }) | ProjectCommand::Update { config, .. }
                if config.keys().any(is_new) =>
            {
                LEVEL_10
            }
            ProjectCommand::Add(Project { name, config, .. }) | ProjectCommand::Update { name, config, .. }
                if !volume::has(name, config) =>
            {
                LEVEL_9
            }
            ProjectCommand::Add(Project { config, .. }) | ProjectCommand::Update { config, .. } => {
                let features =
                    [own::FEATURE, profile::FEATURE, zone::FEATURE, image::own::FEATURE].map(|key| key.name());
                let own = features.iter().any(|key| config.contains_key(*key));
                1 + u32::from(own || crate::quota::enforced_from_level_2(config))
            }
            ProjectCommand::Rename { .. } | ProjectCommand::Remove(_) => 1,
            ProjectCommand::SetTraffic { .. } => LEVEL_10,
        }
    }

    fn scope(&self, _: &ClusterState) -> Scope {
        match self {
            ProjectCommand::Add(Project { name, .. }) | ProjectCommand::Update { name, .. } => Scope::One(name.clone()),
            ProjectCommand::Rename { .. } | ProjectCommand::Remove(_) | ProjectCommand::SetTraffic { .. } => {
                Scope::Nothing
            }
        }
    }

    fn held(_: &ClusterState, _: &ProjectName) -> Vec<Held<Self>> {
        Vec::new()
    }

    fn broken(state: &ClusterState, broken: &mut Vec<String>) {
        let check = |name: &ProjectName| limits::check(state, state, &Scope::One(name.clone())).err();
        broken.extend(state.projects.keys().filter_map(check).map(|error| error.to_string()));
    }
}

fn add(state: &mut ClusterState, project: &Project) -> Outcome {
    if state.projects.contains_key(&project.name) {
        return Err(exists("project", &project.name));
    }
    state
        .projects
        .insert(project.name.clone(), Project { generation: Generation(1), over_traffic: None, ..project.clone() });
    if profile::has(&project.name, &project.config) {
        add_default_profile(state, &project.name);
    }
    Ok(())
}

fn add_default_profile(state: &mut ClusterState, project: &ProjectName) {
    let name = ProfileName::default_profile();
    let profile = Profile {
        project: project.clone(),
        name: name.clone(),
        description: format!("Default profile for project {project}"),
        config: Config::new(),
        devices: Devices::new(),
        generation: Generation(1),
    };
    state.profiles.insert((project.clone(), name), profile);
}

/// Stores `changed`, if the contents of the project are valid under the new configuration. `elsewhere` says that the
/// project switches to other networks, `otherwise` that it switches to other profiles.
fn update(state: &mut ClusterState, changed: Project, elsewhere: bool, otherwise: bool) -> Outcome {
    let name = &changed.name;
    if elsewhere {
        shares_nothing(state, name)?;
    }
    let mut after = state.clone();
    after.projects.insert(name.clone(), changed.clone());
    if otherwise {
        switch_profiles(&mut after, name)?;
    }
    for network in after.networks.values().filter(|network| network.project == *name && !name.is_default()) {
        let refused = |why: Rejected| Rejected::Busy(format!("the project has network {}: {why}", network.name));
        check::network(&after, network).map_err(refused)?;
    }
    for profile in after.profiles.values().filter(|profile| elsewhere && profile.project == *name) {
        let refused = |why: Rejected| {
            Rejected::Busy(format!("{} cannot be changed for profile {}: {why}", own::FEATURE, profile.name))
        };
        check_devices(&after, name, &profile.devices).map_err(refused)?;
    }
    // Owners apply the limits and filters that the project imposes when they see a new generation.
    let is_switched = state.enforced_rates(name, Rates::default()) != after.enforced_rates(name, Rates::default());
    for instance in state.instances.values().filter(|i| state.feature_level >= LEVEL_10 && i.project == *name) {
        if is_switched || state.expanded_devices(name, &instance.spec) != after.expanded_devices(name, &instance.spec) {
            super::lookup::find(&mut after, instance.id)?.generation = instance.generation.next();
        }
    }
    *state = after;
    Ok(())
}

/// Gives a project its own profiles, or removes them. Refused if that would lose a profile or change an instance.
fn switch_profiles(state: &mut ClusterState, name: &ProjectName) -> Outcome {
    let instance = state.instances.values().find(|i| i.project == *name).map(|i| format!("instance {}", i.name));
    if let Some(holder) = instance.or_else(|| profiled(state, name)) {
        return Err(Rejected::Busy(format!("{} cannot be changed: the project has {holder}", profile::FEATURE)));
    }
    if state.profile_project(name) == *name {
        add_default_profile(state, name)
    } else {
        state.profiles.remove(&(name.clone(), ProfileName::default_profile()));
    }
    Ok(())
}

/// Describes a profile of the project, if it has one besides an empty default profile.
fn profiled(state: &ClusterState, name: &ProjectName) -> Option<String> {
    let mut own = state.profiles.values().filter(|profile| profile.project == *name);
    own.find_map(|p| match p.name == ProfileName::default_profile() {
        true if p.config.is_empty() && p.devices.is_empty() => None,
        true => Some("a default profile that is not empty".to_owned()),
        false => Some(format!("profile {}", p.name)),
    })
}

/// Refuses to change which project's networks a project uses while it has anything that could be on a network.
fn shares_nothing(state: &ClusterState, name: &ProjectName) -> Outcome {
    let held = state.held_by(name);
    match held.iter().find(|held| matches!(held.section, Section::Instances | Section::Networks)) {
        Some(held) => {
            let what = held.what;
            let name = &held.name;
            Err(Rejected::Busy(format!("{} cannot be changed: the project has {what} {name}", own::FEATURE)))
        }
        None => Ok(()),
    }
}

/// Reason for refusing to rename or remove a project.
const NOT_EMPTY: &str = "only empty projects can be renamed or removed";

/// Checks that a project may be renamed: it must not be the default one, and must contain nothing but its default
/// profile and images. Images may stay because hosts do not identify them by project.
fn empty(state: &ClusterState, name: &ProjectName) -> Outcome {
    if *name == ProjectName::default_project() {
        return Err(Rejected::Busy("the default project cannot be renamed or deleted".into()));
    }
    if !state.projects.contains_key(name) {
        return Err(not_found("project", name));
    }
    let stays = |held: &Held<Command>| match held.section {
        Section::Instances | Section::Zones | Section::Networks | Section::Volumes => true,
        Section::Profiles => held.name != ProfileName::default_profile().as_str(),
        Section::Images => false,
    };
    if state.held_by(name).iter().any(stays) { Err(Rejected::Busy(NOT_EMPTY.into())) } else { Ok(()) }
}

fn rename(state: &mut ClusterState, name: &ProjectName, to: &ProjectName) -> Outcome {
    empty(state, name)?;
    if state.projects.contains_key(to) {
        return Err(exists("project", to));
    }
    let Some(project) = state.projects.get(name).cloned() else { return Err(not_found("project", name)) };
    let default = ProfileName::default_profile();
    if let Some(profile) = state.profiles.get(&(name.clone(), default.clone())).cloned() {
        state.profiles.remove(&(name.clone(), default.clone()));
        state.profiles.insert((to.clone(), default), Profile { project: to.clone(), ..profile });
    }
    state.projects.remove(name);
    state.projects.insert(to.clone(), Project { name: to.clone(), ..project });
    super::image::follow(state, name, to);
    super::image::change_tenant(state, name, Some(to));
    regrant(state, name, Some(to));
    Ok(())
}

/// Updates access rights after a project was renamed, or revokes them after it was removed: a later project that
/// happens to have the old name is a different one.
fn regrant(state: &mut ClusterState, name: &ProjectName, to: Option<&ProjectName>) {
    state.access.replace_project(name, to);
    crate::restriction::confinement::replace_project(state, name, to);
    let moved = |projects: &BTreeSet<ProjectName>| {
        let kept = projects.iter().filter(|p| *p != name).cloned();
        projects.contains(name).then(|| kept.chain(to.cloned()).collect::<BTreeSet<_>>())
    };
    let certificates: Vec<_> = state.certificates.values().cloned().collect();
    for mut certificate in certificates {
        if let Some(projects) = moved(&certificate.projects) {
            certificate.projects = projects;
            state.certificates.insert(certificate.fingerprint.clone(), certificate);
        }
    }
    let tokens: Vec<_> = state.tokens.values().cloned().collect();
    for mut token in tokens {
        if let Grant::Trust { projects, .. } = &mut token.grant
            && let Some(now) = moved(projects)
        {
            *projects = now;
            state.tokens.insert(token.id, token);
        }
    }
}
