//! Applies the commands for projects.
//!
//! A `FEATURE` is the key that gives a project its own objects of one kind, instead of those of the default project;
//! `own::FEATURE` is that key for networks. A traffic excess records the bytes that a project had sent in a month when
//! it reached its traffic limit. A `Section` is a category of a project's objects, such as its DNS zones.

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
            ProjectCommand::Update { name, expected_generation: expect, description, config } => {
                let old_project = state.projects.get(name).ok_or_else(|| not_found("project", name))?;
                check_generation("project", *expect, old_project.generation)?;
                super::zone::check_feature_change(state, name, config)?;
                super::image::check_feature_change(state, name, config)?;
                super::volume::check_feature_change(state, name, config)?;
                let mut new_project = Project {
                    description: description.clone(),
                    config: config.clone(),
                    generation: old_project.generation.next(),
                    ..old_project.clone()
                };
                new_project.traffic_excess =
                    old_project.traffic_excess.filter(|excess| excess.reaches_limit_of(&new_project));
                let switches_networks =
                    own::has_own_networks(name, config) != own::has_own_networks(name, &old_project.config);
                let switches_profiles =
                    profile::has_own_profiles(name, config) != profile::has_own_profiles(name, &old_project.config);
                update(state, new_project, switches_networks, switches_profiles)
            }
            ProjectCommand::SetTrafficExcess { name, expected_generation: expect, excess } => {
                let old_project = state.projects.get(name).ok_or_else(|| not_found("project", name))?;
                check_generation("project", Some(*expect), old_project.generation)?;
                if excess.is_some_and(|excess| !excess.reaches_limit_of(old_project)) {
                    return Err(Rejected::Stale(format!("project {name} is within its traffic limit")));
                }
                // The generation is unchanged, because it only counts edits by users.
                let new_project = Project { traffic_excess: *excess, ..old_project.clone() };
                let switches_networks = false;
                let switches_profiles = false;
                update(state, new_project, switches_networks, switches_profiles)
            }
            ProjectCommand::Rename { name, to } => rename(state, name, to),
            ProjectCommand::Remove(name) => {
                check_empty(state, name)?;
                if state.images_of(name).next().is_some() {
                    return Err(Rejected::Busy(NOT_EMPTY_ERROR.into()));
                }
                state.profiles.retain(|(project, _), _| project != name);
                state.projects.remove(name);
                super::image::replace_tenant_project(state, name, None);
                update_grants(state, name, None);
                Ok(())
            }
        }
    }

    fn feature_level(&self) -> u32 {
        // A project's limits and restrictions are checked for every later command. A member that does not know one of
        // their keys would accept commands that the other members refuse, so each key requires its feature level.
        let needs_level_10 =
            |key: &String| keys::find(keys::project::TABLE, key).is_some_and(|entry| entry.since_level == LEVEL_10);
        match self {
            ProjectCommand::Add(Project { config, .. }) | ProjectCommand::Update { config, .. }
                if config.contains_key(keys::project::RESTRICTED_NETWORKS_REACHABLE.name()) =>
            {
                LEVEL_11
            }
            ProjectCommand::Add(Project { config, .. }) | ProjectCommand::Update { config, .. }
                if config.keys().any(needs_level_10) =>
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
                    [own::OWN_NETWORKS_KEY, profile::OWN_PROFILES_KEY, zone::OWN_ZONES_KEY, image::own::OWN_IMAGES_KEY]
                        .map(|key| key.name());
                let has_feature_key = features.iter().any(|key| config.contains_key(*key));
                if has_feature_key || crate::quota::has_keys_enforced_from_level_2(config) { 2 } else { 1 }
            }
            ProjectCommand::Rename { .. } | ProjectCommand::Remove(_) => 1,
            ProjectCommand::SetTrafficExcess { .. } => LEVEL_10,
        }
    }

    /// Returns the projects whose limits the command could violate.
    fn scope(&self, _: &ClusterState) -> Scope {
        match self {
            ProjectCommand::Add(Project { name, .. }) | ProjectCommand::Update { name, .. } => {
                Scope::Project(name.clone())
            }
            ProjectCommand::Rename { .. } | ProjectCommand::Remove(_) | ProjectCommand::SetTrafficExcess { .. } => {
                Scope::Nothing
            }
        }
    }

    fn project_objects(_: &ClusterState, _: &ProjectName) -> Vec<ProjectObject<Self>> {
        Vec::new()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        let find_violation = |name: &ProjectName| limits::check(state, state, &Scope::Project(name.clone())).err();
        violations.extend(state.projects.keys().filter_map(find_violation).map(|error| error.to_string()));
    }
}

fn add(state: &mut ClusterState, project: &Project) -> Outcome {
    if state.projects.contains_key(&project.name) {
        return Err(already_exists("project", &project.name));
    }
    state
        .projects
        .insert(project.name.clone(), Project { generation: Generation(1), traffic_excess: None, ..project.clone() });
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

/// Stores `new_project`, if the contents of the project are valid under the new configuration. The flags say whether the
/// project switches between its own networks or profiles and those of the default project.
fn update(state: &mut ClusterState, new_project: Project, switches_networks: bool, switches_profiles: bool) -> Outcome {
    let name = &new_project.name;
    if switches_networks {
        check_no_network_users(state, name)?;
    }
    let mut new_state = state.clone();
    new_state.projects.insert(name.clone(), new_project.clone());
    if switches_profiles {
        switch_profiles(&mut new_state, name)?;
    }
    for network in new_state.networks.values().filter(|network| network.project == *name && !name.is_default()) {
        let busy_error = |why: Rejected| Rejected::Busy(format!("the project has network {}: {why}", network.name));
        check::check_network(&new_state, network).map_err(busy_error)?;
    }
    for profile in new_state.profiles.values().filter(|profile| switches_networks && profile.project == *name) {
        let busy_error = |why: Rejected| {
            Rejected::Busy(format!("{} cannot be changed for profile {}: {why}", own::OWN_NETWORKS_KEY, profile.name))
        };
        check_devices(&new_state, name, &profile.devices).map_err(busy_error)?;
    }
    // A project can impose rate limits and traffic filters on its instances. An instance's owner enforces them only
    // when it sees a new generation of the instance, so increment the generation of each affected instance.
    let have_rates_changed =
        state.enforced_rates(name, Rates::default()) != new_state.enforced_rates(name, Rates::default());
    for instance in state.instances.values().filter(|i| state.feature_level >= LEVEL_10 && i.project == *name) {
        if have_rates_changed
            || state.expanded_devices(name, &instance.spec) != new_state.expanded_devices(name, &instance.spec)
        {
            super::lookup::find_instance_mut(&mut new_state, instance.id)?.generation = instance.generation.next();
        }
    }
    *state = new_state;
    Ok(())
}

/// Gives a project its own profiles, or removes them. Refused if that would lose a profile or change an instance.
fn switch_profiles(state: &mut ClusterState, name: &ProjectName) -> Outcome {
    let instance = state.instances.values().find(|i| i.project == *name).map(|i| format!("instance {}", i.name));
    if let Some(object) = instance.or_else(|| describe_own_profile(state, name)) {
        return Err(Rejected::Busy(format!(
            "{} cannot be changed: the project has {object}",
            profile::OWN_PROFILES_KEY
        )));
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
    let mut profiles = state.profiles.values().filter(|profile| profile.project == *name);
    profiles.find_map(|p| match p.name == ProfileName::default_profile() {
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
            let object_type = object.object_type;
            let name = &object.name;
            Err(Rejected::Busy(format!(
                "{} cannot be changed: the project has {object_type} {name}",
                own::OWN_NETWORKS_KEY
            )))
        }
        None => Ok(()),
    }
}

/// Reason for refusing to rename or remove a project.
const NOT_EMPTY_ERROR: &str = "only empty projects can be renamed or removed";

/// Checks that a project may be renamed or removed: it must not be the default one, and must contain nothing but its
/// default profile and images. Images do not prevent a rename, because hosts do not identify image files by project.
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
    let default_profile = ProfileName::default_profile();
    if let Some(profile) = state.profiles.get(&(name.clone(), default_profile.clone())).cloned() {
        state.profiles.remove(&(name.clone(), default_profile.clone()));
        state.profiles.insert((to.clone(), default_profile), Profile { project: to.clone(), ..profile });
    }
    state.projects.remove(name);
    state.projects.insert(to.clone(), Project { name: to.clone(), ..project });
    super::image::rename_project(state, name, to);
    super::image::replace_tenant_project(state, name, Some(to));
    update_grants(state, name, Some(to));
    Ok(())
}

/// Updates access rights after a project was renamed, or revokes them after it was removed: a later project that
/// happens to have the old name is a different one.
fn update_grants(state: &mut ClusterState, name: &ProjectName, to: Option<&ProjectName>) {
    state.access.replace_project(name, to);
    crate::restriction::confinement::replace_project(state, name, to);
    let replace_project = |projects: &BTreeSet<ProjectName>| {
        let other_projects = projects.iter().filter(|p| *p != name).cloned();
        projects.contains(name).then(|| other_projects.chain(to.cloned()).collect::<BTreeSet<_>>())
    };
    let certificates: Vec<_> = state.certificates.values().cloned().collect();
    for mut certificate in certificates {
        if let Some(projects) = replace_project(&certificate.projects) {
            certificate.projects = projects;
            state.certificates.insert(certificate.fingerprint.clone(), certificate);
        }
    }
    let tokens: Vec<_> = state.tokens.values().cloned().collect();
    for mut token in tokens {
        if let Grant::Trust { projects, .. } = &mut token.grant
            && let Some(new_projects) = replace_project(projects)
        {
            *projects = new_projects;
            state.tokens.insert(token.id, token);
        }
    }
}
