//! Projects.

use std::collections::BTreeSet;

use super::spec::check_devices;
use super::{Outcome, already_exists, check_generation, limits, not_found};
use crate::change::{Change, ProjectObject, Scope, Section};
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
                check_generation("project", *expect, found.generation)?;
                super::zone::check_feature_change(state, name, config)?;
                super::image::check_feature_change(state, name, config)?;
                super::volume::check_feature_change(state, name, config)?;
                let mut changed = Project {
                    description: description.clone(),
                    config: config.clone(),
                    generation: found.generation.next(),
                    ..found.clone()
                };
                changed.over_traffic = found.over_traffic.filter(|crossing| crossing.reaches_limit_of(&changed));
                let networks_change = own::has_own_networks(name, config) != own::has_own_networks(name, &found.config);
                let profiles_change =
                    profile::has_own_profiles(name, config) != profile::has_own_profiles(name, &found.config);
                update(state, changed, networks_change, profiles_change)
            }
            ProjectCommand::SetTraffic { name, expect, crossing } => {
                let found = state.projects.get(name).ok_or_else(|| not_found("project", name))?;
                check_generation("project", Some(*expect), found.generation)?;
                if crossing.is_some_and(|crossing| !crossing.reaches_limit_of(found)) {
                    return Err(Rejected::Stale(format!("project {name} is within its traffic limit")));
                }
                // The generation is unchanged, because it only counts edits by users.
                let changed = Project { over_traffic: *crossing, ..found.clone() };
                update(state, changed, false, false)
            }
            ProjectCommand::Rename { name, to } => rename(state, name, to),
            ProjectCommand::Remove(name) => {
                check_empty(state, name)?;
                if state.images_of(name).next().is_some() {
                    return Err(Rejected::Busy(NOT_EMPTY_ERROR.into()));
                }
                state.profiles.retain(|(project, _), _| project != name);
                state.projects.remove(name);
                super::image::change_tenant(state, name, None);
                update_grants(state, name, None);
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
                if !volume::has_own_volumes(name, config) =>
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
            ProjectCommand::Add(Project { name, .. }) | ProjectCommand::Update { name, .. } => {
                Scope::Project(name.clone())
            }
            ProjectCommand::Rename { .. } | ProjectCommand::Remove(_) | ProjectCommand::SetTraffic { .. } => {
                Scope::Nothing
            }
        }
    }

    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        let check = |name: &ProjectName| limits::check(state, state, &Scope::Project(name.clone())).err();
        violations.extend(state.projects.keys().filter_map(check).map(|error| error.to_string()));
    }
}

fn add(state: &mut ClusterState, project: &Project) -> Outcome {
    if state.projects.contains_key(&project.name) {
        return Err(already_exists("project", &project.name));
    }
    state
        .projects
        .insert(project.name.clone(), Project { generation: Generation(1), over_traffic: None, ..project.clone() });
    if profile::has_own_profiles(&project.name, &project.config) {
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

/// Stores `changed`, if the contents of the project are valid under the new configuration. The flags say whether the
/// project switches between its own networks or profiles and those of the default project.
fn update(state: &mut ClusterState, changed: Project, networks_change: bool, profiles_change: bool) -> Outcome {
    let name = &changed.name;
    if networks_change {
        check_no_network_users(state, name)?;
    }
    let mut after = state.clone();
    after.projects.insert(name.clone(), changed.clone());
    if profiles_change {
        switch_profiles(&mut after, name)?;
    }
    for network in after.networks.values().filter(|network| network.project == *name && !name.is_default()) {
        let refused = |why: Rejected| Rejected::Busy(format!("the project has network {}: {why}", network.name));
        check::network(&after, network).map_err(refused)?;
    }
    for profile in after.profiles.values().filter(|profile| networks_change && profile.project == *name) {
        let refused = |why: Rejected| {
            Rejected::Busy(format!("{} cannot be changed for profile {}: {why}", own::FEATURE, profile.name))
        };
        check_devices(&after, name, &profile.devices).map_err(refused)?;
    }
    // Owners apply the limits and filters that the project imposes when they see a new generation.
    let have_rates_changed =
        state.enforced_rates(name, Rates::default()) != after.enforced_rates(name, Rates::default());
    for instance in state.instances.values().filter(|i| state.feature_level >= LEVEL_10 && i.project == *name) {
        if have_rates_changed
            || state.expanded_devices(name, &instance.spec) != after.expanded_devices(name, &instance.spec)
        {
            super::lookup::find_instance_mut(&mut after, instance.id)?.generation = instance.generation.next();
        }
    }
    *state = after;
    Ok(())
}

/// Gives a project its own profiles, or removes them. Refused if that would lose a profile or change an instance.
fn switch_profiles(state: &mut ClusterState, name: &ProjectName) -> Outcome {
    let instance = state.instances.values().find(|i| i.project == *name).map(|i| format!("instance {}", i.name));
    if let Some(holder) = instance.or_else(|| describe_own_profile(state, name)) {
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
fn describe_own_profile(state: &ClusterState, name: &ProjectName) -> Option<String> {
    let mut own = state.profiles.values().filter(|profile| profile.project == *name);
    own.find_map(|p| match p.name == ProfileName::default_profile() {
        true if p.config.is_empty() && p.devices.is_empty() => None,
        true => Some("a default profile that is not empty".to_owned()),
        false => Some(format!("profile {}", p.name)),
    })
}

/// Refuses to change which project's networks a project uses while it has anything that could be on a network.
fn check_no_network_users(state: &ClusterState, name: &ProjectName) -> Outcome {
    let objects = state.objects_in_project(name);
    match objects.iter().find(|object| matches!(object.section, Section::Instances | Section::Networks)) {
        Some(object) => {
            let what = object.object_type;
            let name = &object.name;
            Err(Rejected::Busy(format!("{} cannot be changed: the project has {what} {name}", own::FEATURE)))
        }
        None => Ok(()),
    }
}

/// Reason for refusing to rename or remove a project.
const NOT_EMPTY_ERROR: &str = "only empty projects can be renamed or removed";

/// Checks that a project may be renamed: it must not be the default one, and must contain nothing but its default
/// profile and images. Images may stay because hosts do not identify them by project.
fn check_empty(state: &ClusterState, name: &ProjectName) -> Outcome {
    if *name == ProjectName::default_project() {
        return Err(Rejected::Busy("the default project cannot be renamed or deleted".into()));
    }
    if !state.projects.contains_key(name) {
        return Err(not_found("project", name));
    }
    let prevents_removal = |object: &ProjectObject<Command>| match object.section {
        Section::Instances | Section::Zones | Section::Networks | Section::Volumes => true,
        Section::Profiles => object.name != ProfileName::default_profile().as_str(),
        Section::Images => false,
    };
    if state.objects_in_project(name).iter().any(prevents_removal) {
        Err(Rejected::Busy(NOT_EMPTY_ERROR.into()))
    } else {
        Ok(())
    }
}

fn rename(state: &mut ClusterState, name: &ProjectName, to: &ProjectName) -> Outcome {
    check_empty(state, name)?;
    if state.projects.contains_key(to) {
        return Err(already_exists("project", to));
    }
    let Some(project) = state.projects.get(name).cloned() else { return Err(not_found("project", name)) };
    let default = ProfileName::default_profile();
    if let Some(profile) = state.profiles.get(&(name.clone(), default.clone())).cloned() {
        state.profiles.remove(&(name.clone(), default.clone()));
        state.profiles.insert((to.clone(), default), Profile { project: to.clone(), ..profile });
    }
    state.projects.remove(name);
    state.projects.insert(to.clone(), Project { name: to.clone(), ..project });
    super::image::rename_project(state, name, to);
    super::image::change_tenant(state, name, Some(to));
    update_grants(state, name, Some(to));
    Ok(())
}

/// Updates access rights after a project was renamed, or revokes them after it was removed: a later project that
/// happens to have the old name is a different one.
fn update_grants(state: &mut ClusterState, name: &ProjectName, to: Option<&ProjectName>) {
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
