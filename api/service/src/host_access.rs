//! Prevents a user with a role on a project from gaining access to the host or to another project.
//!
//! The state machine confines restricted projects for every caller. In any other project, only an administrator may
//! give an instance access to its host. Other users can view, start and stop such an instance, but cannot change it,
//! run commands in it, or change the profiles and volumes that it uses.

use basalt_model::access::Need;
use basalt_model::instance::Instance;
use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, Command, ProjectName, restriction};

use crate::error::Error;
use crate::identity::Identity;

/// Whether the request can read or change what runs in a guest, and its caller is not an administrator.
fn needs_check(caller: &Identity) -> bool {
    // An administrator is a caller with the right `EditCluster`.
    let reaches_guest = matches!(
        caller.required_right,
        Need::Console | Need::GuestData | Need::SnapshotsAndBackups | Need::Rebuild | Need::Edit
    );
    reaches_guest && !caller.rights.has_on_server(Need::EditCluster)
}

/// Whether the objects of a project may give access to a host or to another project. This is true of every project that
/// is not restricted. It is always true of the default project, because other projects can share its objects.
fn is_unconfined(state: &ClusterState, project: &ProjectName) -> bool {
    project.is_default() || state.projects.get(project).is_some_and(|record| !restriction::is_restricted(record))
}

fn host_access_error(object: &str, setting: &str, project: &ProjectName) -> Error {
    Error::Forbidden(format!(
        "{setting} gives {object} access to the host, which needs the right {:?}: ask an administrator to do this, or \
         to restrict project {project} and allow the setting there",
        Need::EditCluster.as_str()
    ))
}

/// Checks that the caller may use an instance of one of its projects for its request.
pub(crate) fn check_instance(caller: &Identity, state: &ClusterState, instance: &Instance) -> Result<(), Error> {
    if !needs_check(caller) {
        return Ok(());
    }
    let spec_after_move =
        instance.placement.current_move().map(|current_move| (&current_move.plan.project, &current_move.plan.spec));
    for (project, spec) in spec_after_move.into_iter().chain([(&instance.project, &instance.spec)]) {
        if let Some(setting) = state.find_host_access_in_spec(project, spec) {
            return Err(host_access_error(&format!("instance {}", instance.name), &setting, project));
        }
    }
    Ok(())
}

/// Checks that the caller may influence an instance through an `object` that the instance uses.
fn check_using_instance(
    caller: &Identity,
    state: &ClusterState,
    object: &str,
    instance: &Instance,
) -> Result<(), Error> {
    if !caller.has_right(caller.required_right, &instance.project) {
        return Err(Error::Forbidden(format!("{object} is used by another project: ask an administrator")));
    }
    check_instance(caller, state, instance)
}

/// Checks that the caller may use a volume for its request.
pub(crate) fn check_volume(caller: &Identity, state: &ClusterState, volume: &CustomVolume) -> Result<(), Error> {
    if !needs_check(caller) || !is_unconfined(state, &volume.project) {
        return Ok(());
    }
    let object = format!("storage volume {}", volume.name);
    state.instances_using(volume).try_for_each(|instance| check_using_instance(caller, state, &object, instance))
}

/// Applies a command to a copy of `old_state`, and checks the instances, profiles and volumes that it has changed.
/// Checking the result covers every kind of request, wherever the request takes its settings from.
pub(crate) fn check_command(caller: &Identity, old_state: &ClusterState, command: &Command) -> Result<(), Error> {
    if !needs_check(caller)
        || !caller.rights.needs_granted_by_project.keys().any(|project| is_unconfined(old_state, project))
    {
        return Ok(());
    }
    let mut new_state = old_state.clone();
    new_state.apply(command)?;
    check_instances(caller, old_state, &new_state)?;
    check_profiles(caller, old_state, &new_state)?;
    check_volumes(caller, old_state, &new_state)
}

fn check_instances(caller: &Identity, old_state: &ClusterState, new_state: &ClusterState) -> Result<(), Error> {
    for instance in
        new_state.instances.values().filter(|instance| caller.has_right(caller.required_right, &instance.project))
    {
        let old_instance = old_state.instances.get(&instance.id);
        if old_instance != Some(instance) {
            check_instance(caller, new_state, instance)?;
            old_instance.map_or(Ok(()), |old_instance| check_instance(caller, old_state, old_instance))?;
        }
    }
    Ok(())
}

fn check_profiles(caller: &Identity, old_state: &ClusterState, new_state: &ClusterState) -> Result<(), Error> {
    for (key, profile) in new_state.profiles.iter() {
        let old_profile = old_state.profiles.get(key);
        if old_profile
            .is_some_and(|old_profile| old_profile.config == profile.config && old_profile.devices == profile.devices)
        {
            continue;
        }
        let object = format!("profile {}", profile.name);
        if let Some(setting) = new_state.find_host_access(&profile.project, &profile.config, &profile.devices) {
            return Err(host_access_error(&object, &setting, &profile.project));
        }
        for state in [old_state, new_state] {
            let mut instances = state.instances_using_profile(&profile.project, &profile.name);
            instances.try_for_each(|instance| check_using_instance(caller, state, &object, instance))?;
        }
    }
    Ok(())
}

fn check_volumes(caller: &Identity, old_state: &ClusterState, new_state: &ClusterState) -> Result<(), Error> {
    for volume in new_state.volumes.values().filter(|volume| is_unconfined(new_state, &volume.project)) {
        let Some(old_volume) = old_state.volumes.get(&volume.id) else { continue };
        if old_volume != volume
            || new_state.instances_using(volume).count() > old_state.instances_using(old_volume).count()
        {
            check_volume(caller, old_state, old_volume)?;
        }
    }
    Ok(())
}
