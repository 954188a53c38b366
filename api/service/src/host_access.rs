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
fn needs_check(who: &Identity) -> bool {
    let enters = matches!(who.need, Need::Console | Need::Guest | Need::Protect | Need::Recover | Need::Edit);
    enters && !who.rights.on_server(Need::Cluster)
}

/// Whether the objects of a project may give access to a host or to another project. The default project always may,
/// because other projects can share its objects.
fn is_unconfined(state: &ClusterState, project: &ProjectName) -> bool {
    project.is_default() || state.projects.get(project).is_some_and(|found| !restriction::restricted(found))
}

fn refusal(object: &str, setting: &str, project: &ProjectName) -> Error {
    Error::Forbidden(format!(
        "{setting} gives {object} access to the host, which needs the right {:?}: ask an administrator to do this, or \
         to restrict project {project} and allow the setting there",
        Need::Cluster.as_str()
    ))
}

/// Checks that the caller may use an instance of one of its projects for its request.
pub(crate) fn check_instance(who: &Identity, state: &ClusterState, instance: &Instance) -> Result<(), Error> {
    if !needs_check(who) {
        return Ok(());
    }
    let planned = instance.placement.moving().map(|moving| (&moving.plan.project, &moving.plan.spec));
    for (project, spec) in planned.into_iter().chain([(&instance.project, &instance.spec)]) {
        if let Some(setting) = state.host_access_of(project, spec) {
            return Err(refusal(&format!("instance {}", instance.name), &setting, project));
        }
    }
    Ok(())
}

/// Checks that the caller may influence an instance through an `object` that the instance uses.
fn check_user(who: &Identity, state: &ClusterState, object: &str, user: &Instance) -> Result<(), Error> {
    if !who.may(who.need, &user.project) {
        return Err(Error::Forbidden(format!("{object} is used by another project: ask an administrator")));
    }
    check_instance(who, state, user)
}

/// Checks that the caller may use a volume for its request.
pub(crate) fn check_volume(who: &Identity, state: &ClusterState, volume: &CustomVolume) -> Result<(), Error> {
    if !needs_check(who) || !is_unconfined(state, &volume.project) {
        return Ok(());
    }
    let object = format!("storage volume {}", volume.name);
    state.instances_with(volume).try_for_each(|user| check_user(who, state, &object, user))
}

/// Checks the effect of applying a command to the state `before`. This covers every kind of request, wherever its
/// settings come from.
pub(crate) fn check_command(who: &Identity, before: &ClusterState, command: &Command) -> Result<(), Error> {
    if !needs_check(who) || !who.rights.projects.keys().any(|project| is_unconfined(before, project)) {
        return Ok(());
    }
    let mut after = before.clone();
    after.apply(command)?;
    check_instances(who, before, &after)?;
    check_profiles(who, before, &after)?;
    check_volumes(who, before, &after)
}

fn check_instances(who: &Identity, before: &ClusterState, after: &ClusterState) -> Result<(), Error> {
    for instance in after.instances.values().filter(|instance| who.may(who.need, &instance.project)) {
        let earlier = before.instances.get(&instance.id);
        if earlier != Some(instance) {
            check_instance(who, after, instance)?;
            earlier.map_or(Ok(()), |earlier| check_instance(who, before, earlier))?;
        }
    }
    Ok(())
}

fn check_profiles(who: &Identity, before: &ClusterState, after: &ClusterState) -> Result<(), Error> {
    for (key, profile) in after.profiles.iter() {
        let earlier = before.profiles.get(key);
        if earlier.is_some_and(|earlier| earlier.config == profile.config && earlier.devices == profile.devices) {
            continue;
        }
        let object = format!("profile {}", profile.name);
        if let Some(setting) = after.host_access(&profile.project, &profile.config, &profile.devices) {
            return Err(refusal(&object, &setting, &profile.project));
        }
        for state in [before, after] {
            let mut users = state.profile_users(&profile.project, &profile.name);
            users.try_for_each(|user| check_user(who, state, &object, user))?;
        }
    }
    Ok(())
}

fn check_volumes(who: &Identity, before: &ClusterState, after: &ClusterState) -> Result<(), Error> {
    for volume in after.volumes.values().filter(|volume| is_unconfined(after, &volume.project)) {
        let Some(earlier) = before.volumes.get(&volume.id) else { continue };
        if earlier != volume || after.instances_with(volume).count() > before.instances_with(earlier).count() {
            check_volume(who, before, earlier)?;
        }
    }
    Ok(())
}
