//! Applies the commands for profiles, and validates the instances that use a changed profile.

use std::collections::BTreeMap;

use super::spec::{check_device_invariants, check_devices, check_spec, remove_stale_interface_keys};
use super::{Outcome, already_exists, check_generation, invalid, not_found};
use crate::change::{Change, ProjectObject, Scope, Section};
use crate::command::ProfileCommand;
use crate::instance::Devices;
use crate::keys::disk;
use crate::level::{LEVEL_9, LEVEL_10};
use crate::network::nic::fixed;
use crate::profile::{OWN_PROFILES_KEY, Profile};
use crate::snapshot::Snapshot;
use crate::{ClusterState, Generation, ProfileName, ProjectName, Rejected, held_device};

impl Change for ProfileCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            ProfileCommand::Add(profile) => {
                let key = (profile.project.clone(), profile.name.clone());
                if !state.projects.contains_key(&profile.project) {
                    return Err(not_found("project", &profile.project));
                }
                if state.profile_project(&profile.project) != profile.project {
                    let why = format!("{} has no profiles of its own: {OWN_PROFILES_KEY} is false", profile.project);
                    return Err(invalid("project", why));
                }
                if state.profiles.contains_key(&key) {
                    return Err(already_exists("profile", &profile.name));
                }
                check_devices(state, &profile.project, &profile.devices)?;
                check_changed_devices(state, profile, &Devices::new())?;
                state.profiles.insert(key, Profile { generation: Generation(1), ..profile.clone() });
                Ok(())
            }
            ProfileCommand::Update { project, name, expected_generation: expect, description, config, devices } => {
                let key = (project.clone(), name.clone());
                let Some(old_profile) = state.profiles.get(&key).cloned() else {
                    return Err(not_found("profile", name));
                };
                check_generation("profile", *expect, old_profile.generation)?;
                let new_profile = Profile {
                    description: description.clone(),
                    config: config.clone(),
                    devices: devices.clone(),
                    generation: old_profile.generation.next(),
                    ..old_profile
                };
                update(state, key, new_profile)
            }
            ProfileCommand::Rename { project, name, to } => rename(state, project, name, to),
            ProfileCommand::Remove { project, name } => remove(state, project, name),
        }
    }

    fn feature_level(&self) -> u32 {
        1
    }

    /// Returns the projects whose limits the command could violate. `Scope::Profiles` stands for all projects that use
    /// the profiles of the named project.
    fn scope(&self, _: &ClusterState) -> Scope {
        match self {
            ProfileCommand::Add(profile) => Scope::Project(profile.project.clone()),
            ProfileCommand::Update { project, .. } => Scope::Profiles(project.clone()),
            ProfileCommand::Rename { .. } | ProfileCommand::Remove { .. } => Scope::Nothing,
        }
    }

    fn devices(&self) -> Option<&Devices> {
        match self {
            ProfileCommand::Add(profile) => Some(&profile.devices),
            ProfileCommand::Update { devices, .. } => Some(devices),
            ProfileCommand::Rename { .. } | ProfileCommand::Remove { .. } => None,
        }
    }

    fn project_objects(state: &ClusterState, project: &ProjectName) -> Vec<ProjectObject<Self>> {
        let removal_command =
            |name: &ProfileName| ProfileCommand::Remove { project: project.clone(), name: name.clone() };
        let to_object = |profile: &Profile| ProjectObject {
            section: Section::Profiles,
            object_type: "profile",
            collection: "profiles",
            name: profile.name.to_string(),
            removal_command: (profile.name != ProfileName::default_profile()).then(|| removal_command(&profile.name)),
        };
        state.profiles.values().filter(|profile| profile.project == *project).map(to_object).collect()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        for profile in state.profiles.values() {
            let Profile { name, project, devices, .. } = profile;
            if !state.projects.contains_key(project) {
                violations.push(format!("profile {name} is in a project that does not exist"));
            } else if state.profile_project(project) != *project {
                violations.push(format!("profile {name} is in a project that has none of its own"));
            }
            check_device_invariants(state, &format!("profile {name}"), project, devices, violations);
        }
    }
}

/// Stores `new_profile`, if all instances that use the profile remain valid. A change of its devices can make an
/// instance invalid, for example by removing its root disk.
fn update(state: &mut ClusterState, key: (ProjectName, ProfileName), new_profile: Profile) -> Outcome {
    let old_devices = state.profiles.get(&key).map(|existing| existing.devices.clone()).unwrap_or_default();
    let mut new_state = state.clone();
    new_state.profiles.insert(key.clone(), new_profile.clone());
    let (project, name) = &key;
    for instance in state.instances_using_profile(project, name) {
        new_state.instances.mark_changed(instance.id);
    }
    if old_devices != new_profile.devices {
        check_devices(&new_state, &new_profile.project, &new_profile.devices)?;
        check_changed_devices(&new_state, &new_profile, &old_devices)?;
        let instances: Vec<_> = state.instances_using_profile(project, name).cloned().collect();
        for instance in instances {
            if state.feature_level >= LEVEL_10 {
                // A running microVM holds its disks and interfaces until it stops, so refuse a change that removes one.
                held_device::check_profile_change(state, &new_state, &instance)?;
            }
            check_spec(&new_state, &instance.project, &instance.spec)?;
            super::volume::check_instance_can_use_volumes(&new_state, &instance, instance.is_running_or_starting())?;
            super::volume::attached_move::check_disks_unchanged(state, &new_state, &instance)?;
            state.check_root_not_shrunk(&instance, &new_state, &instance.project, &instance.spec)?;
            // Checks the fixed addresses that the change gives to the instance's interfaces.
            fixed::check(state, &new_state, &instance)?;
            super::address::update_instance_addresses(&mut new_state, &instance)?;
            if new_state.root_pool(&instance.project, &instance.spec)
                != state.root_pool(&instance.project, &instance.spec)
            {
                let why = format!("would change the pool of the root disk of instance {}", instance.name);
                return Err(invalid("devices", why));
            }
            let mut new_instance = instance.clone();
            remove_stale_interface_keys(state, &instance, &new_state, &mut new_instance);
            if new_instance != instance {
                new_state.instances.insert(instance.id, new_instance);
            }
        }
    }
    *state = new_state;
    Ok(())
}

/// Checks that fixed addresses fit their networks, and that no two disks have the same path. Values that are already in
/// `old_devices` are exempt, because earlier releases did not check them.
fn check_changed_devices(state: &ClusterState, profile: &Profile, old_devices: &Devices) -> Outcome {
    fixed::check_profile(state, profile, old_devices)?;
    if state.feature_level < LEVEL_9 {
        return Ok(());
    }
    let mut devices_by_path: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
    for (name, device_config) in &profile.devices {
        if let Some(path) = disk::PATH.text(device_config) {
            devices_by_path.entry(path).or_default().push(name);
        }
    }
    for (path, names) in &devices_by_path {
        let old_path = |name: &str| old_devices.get(name).and_then(|device| disk::PATH.text(device));
        let changed_device = names.iter().find(|name| old_path(name) != Some(*path));
        let other_device = names.iter().find(|other_device| Some(*other_device) != changed_device);
        if let (Some(name), Some(other_device)) = (changed_device, other_device) {
            let field = format!("devices.{name}.{}", disk::PATH);
            return Err(invalid(&field, format!("is also the path of device {other_device}")));
        }
    }
    Ok(())
}

fn rename(state: &mut ClusterState, project: &ProjectName, name: &ProfileName, to: &ProfileName) -> Outcome {
    if *name == ProfileName::default_profile() {
        return Err(Rejected::Busy("the default profile cannot be renamed".into()));
    }
    let key = (project.clone(), name.clone());
    let Some(profile) = state.profiles.get(&key).cloned() else { return Err(not_found("profile", name)) };
    let new_key = (project.clone(), to.clone());
    if state.profiles.contains_key(&new_key) {
        return Err(already_exists("profile", to));
    }
    state.profiles.remove(&key);
    state.profiles.insert(new_key, Profile { name: to.clone(), ..profile });
    let users: Vec<_> = state.instances_using_profile(project, name).cloned().collect();
    for mut instance in users {
        for profile_name in instance.spec.profiles.iter_mut().filter(|p| *p == name) {
            *profile_name = to.clone();
        }
        state.instances.insert(instance.id, instance);
    }
    // Members of older releases do not rename the profile in snapshots. All members must reach the same state, so none
    // does so below feature level 9.
    if state.feature_level >= LEVEL_9 {
        rename_in_snapshots(state, project, name, to);
    }
    // Renames the profile in images, and in the configurations that instances get after a move or a failed restore.
    super::renamed::update_profile_references(state, project, name, to);
    Ok(())
}

fn rename_in_snapshots(state: &mut ClusterState, project: &ProjectName, name: &ProfileName, to: &ProfileName) {
    let is_in_project = |snapshot: &&Snapshot| {
        let instance = state.instances.get(&snapshot.instance());
        instance.is_some_and(|instance| state.profile_project(&instance.project) == *project)
    };
    let snapshots =
        state.snapshots.values().filter(|snapshot| snapshot.spec.profiles.contains(name)).filter(is_in_project);
    let snapshots: Vec<Snapshot> = snapshots.cloned().collect();
    for mut snapshot in snapshots {
        for profile_name in snapshot.spec.profiles.iter_mut().filter(|p| *p == name) {
            *profile_name = to.clone();
        }
        state.snapshots.insert((snapshot.instance(), snapshot.id), snapshot);
    }
}

fn remove(state: &mut ClusterState, project: &ProjectName, name: &ProfileName) -> Outcome {
    if *name == ProfileName::default_profile() {
        return Err(Rejected::Busy("the default profile cannot be deleted".into()));
    }
    let key = (project.clone(), name.clone());
    if !state.profiles.contains_key(&key) {
        return Err(not_found("profile", name));
    }
    if let Some(user) = state.instances_using_profile(project, name).next() {
        return Err(Rejected::Busy(format!("profile {name} is used by instance {}", user.name)));
    }
    state.profiles.remove(&key);
    Ok(())
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::snapshot::Stage;
    use crate::{SnapshotId, SnapshotName, Timestamp, testing};

    #[test]
    fn snapshots_follow_a_renamed_profile() {
        let [web, shop] = ["web", "shop"].map(|name| ProfileName::new(name).unwrap());
        for (level, expected) in [(2, &web), (LEVEL_9, &shop)] {
            let mut state = ClusterState { feature_level: level, ..ClusterState::default() };
            let profile = testing::profile("web");
            let project = profile.project.clone();
            state.profiles.insert((project.clone(), web.clone()), profile);
            let mut instance = testing::instance("c1");
            instance.spec.profiles = vec![web.clone()];
            let snapshot = Snapshot {
                id: SnapshotId(Uuid::nil()),
                volume: instance.id.into(),
                name: SnapshotName::new("s").unwrap(),
                created_at: Timestamp(1),
                expires_at: Timestamp::NEVER,
                spec: instance.spec.clone(),
                stage: Stage::Ready,
                size: 0,
            };
            let key = (instance.id, snapshot.id);
            state.instances.insert(instance.id, instance);
            state.snapshots.insert(key, snapshot);
            rename(&mut state, &project, &web, &shop).unwrap();
            assert_eq!(
                state.snapshots.get(&key).unwrap().spec.profiles,
                std::slice::from_ref(expected),
                "level {level}"
            );
        }
    }
}
