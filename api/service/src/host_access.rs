//! Keeps a role on a project from reaching the host, or another project.
//!
//! The state machine confines restricted projects for every caller. In any other project, only an administrator may
//! give an instance access to its host. Others can view, start and stop such an instance, but cannot change or enter
//! it, nor change the profiles and volumes that it uses.

use basalt_model::access::Need;
use basalt_model::instance::Instance;
use basalt_model::volume::CustomVolume;
use basalt_model::{ClusterState, Command, ProjectName, restriction};

use crate::error::Error;
use crate::identity::Identity;

/// Whether the request can read or change what runs in a guest, and its caller is not an administrator.
fn needs_check(caller: &Identity) -> bool {
    let reaches_guest =
        matches!(caller.required_right, Need::Console | Need::Guest | Need::Protect | Need::Recover | Need::Edit);
    reaches_guest && !caller.rights.has_on_server(Need::Cluster)
}

/// Whether the objects of a project may give access to a host or to another project. The default project always may,
/// because other projects can share its objects.
fn is_unconfined(state: &ClusterState, project: &ProjectName) -> bool {
    project.is_default() || state.projects.get(project).is_some_and(|found| !restriction::is_restricted(found))
}

fn host_access_error(object: &str, setting: &str, project: &ProjectName) -> Error {
    Error::Forbidden(format!(
        "{setting} gives {object} access to the host, which needs the right {:?}: ask an administrator to do this, or \
         to restrict project {project} and allow the setting there",
        Need::Cluster.as_str()
    ))
}

/// Checks that the caller may use an instance of one of its projects for its request.
pub(crate) fn check_instance(caller: &Identity, state: &ClusterState, instance: &Instance) -> Result<(), Error> {
    if !needs_check(caller) {
        return Ok(());
    }
    let planned = instance.placement.moving().map(|moving| (&moving.plan.project, &moving.plan.spec));
    for (project, spec) in planned.into_iter().chain([(&instance.project, &instance.spec)]) {
        if let Some(setting) = state.find_host_access_in_spec(project, spec) {
            return Err(host_access_error(&format!("instance {}", instance.name), &setting, project));
        }
    }
    Ok(())
}

/// Checks that the caller may influence an instance through an `object` that the instance uses.
fn check_using_instance(caller: &Identity, state: &ClusterState, object: &str, user: &Instance) -> Result<(), Error> {
    if !caller.has_right(caller.required_right, &user.project) {
        return Err(Error::Forbidden(format!("{object} is used by another project: ask an administrator")));
    }
    check_instance(caller, state, user)
}

/// Checks that the caller may use a volume for its request.
pub(crate) fn check_volume(caller: &Identity, state: &ClusterState, volume: &CustomVolume) -> Result<(), Error> {
    if !needs_check(caller) || !is_unconfined(state, &volume.project) {
        return Ok(());
    }
    let object = format!("storage volume {}", volume.name);
    state.instances_using(volume).try_for_each(|user| check_using_instance(caller, state, &object, user))
}

/// Checks the effect of applying a command to the state `before`. This covers every kind of request, wherever its
/// settings come from.
pub(crate) fn check_command(caller: &Identity, before: &ClusterState, command: &Command) -> Result<(), Error> {
    if !needs_check(caller) || !caller.rights.projects.keys().any(|project| is_unconfined(before, project)) {
        return Ok(());
    }
    let mut after = before.clone();
    after.apply(command)?;
    check_instances(caller, before, &after)?;
    check_profiles(caller, before, &after)?;
    check_volumes(caller, before, &after)
}

fn check_instances(caller: &Identity, before: &ClusterState, after: &ClusterState) -> Result<(), Error> {
    for instance in
        after.instances.values().filter(|instance| caller.has_right(caller.required_right, &instance.project))
    {
        let earlier = before.instances.get(&instance.id);
        if earlier != Some(instance) {
            check_instance(caller, after, instance)?;
            earlier.map_or(Ok(()), |earlier| check_instance(caller, before, earlier))?;
        }
    }
    Ok(())
}

fn check_profiles(caller: &Identity, before: &ClusterState, after: &ClusterState) -> Result<(), Error> {
    for (key, profile) in after.profiles.iter() {
        let earlier = before.profiles.get(key);
        if earlier.is_some_and(|earlier| earlier.config == profile.config && earlier.devices == profile.devices) {
            continue;
        }
        let object = format!("profile {}", profile.name);
        if let Some(setting) = after.find_host_access(&profile.project, &profile.config, &profile.devices) {
            return Err(host_access_error(&object, &setting, &profile.project));
        }
        for state in [before, after] {
            let mut users = state.profile_users(&profile.project, &profile.name);
            users.try_for_each(|user| check_using_instance(caller, state, &object, user))?;
        }
    }
    Ok(())
}

fn check_volumes(caller: &Identity, before: &ClusterState, after: &ClusterState) -> Result<(), Error> {
    for volume in after.volumes.values().filter(|volume| is_unconfined(after, &volume.project)) {
        let Some(earlier) = before.volumes.get(&volume.id) else { continue };
        if earlier != volume || after.instances_using(volume).count() > before.instances_using(earlier).count() {
            check_volume(caller, before, earlier)?;
        }
    }
    Ok(())
}
