//! Checks and updates for the users of storage volumes, which here means the instances and profiles that refer to them.
//!
//! A disk device names a volume by pool and name. Several members can each have a volume of that name, and an instance
//! uses the one that its own member can reach. While its guest runs, the volumes cannot be overwritten or moved. When a
//! volume is renamed or moved, the devices that refer to it are updated.

use std::collections::BTreeSet;

use crate::apply::{Outcome, invalid, not_found};
use crate::device::{self, VolumeDisk, refers_to_volume, set_volume};
use crate::instance::{Devices, Instance, Placement};
use crate::keys::InvalidKey;
use crate::keys::disk::{PATH, SOURCE};
use crate::keys::volume::SECURITY_SHARED;
use crate::volume::{Content, CustomVolume, Volume};
use crate::{ClusterState, InstanceId, NodeId, ProjectName, Rejected};

fn key_error(key: &str, why: String) -> InvalidKey {
    InvalidKey { key: key.to_owned(), why }
}

/// Checks that the paths of the disk device suit the content type of the volume.
fn check_content_type(volume: &CustomVolume, disk: &VolumeDisk) -> Result<(), InvalidKey> {
    let name = &volume.name;
    match (volume.content, &disk.path) {
        (Content::Files, Some(_)) => Ok(()),
        (Content::Files, None) => {
            Err(key_error(PATH.name(), format!("is missing: it says where to mount volume {name}")))
        }
        (Content::Block | Content::Iso, Some(_)) => {
            Err(key_error(PATH.name(), format!("is for file systems: virtual machines have volume {name} as a disk")))
        }
        (Content::Block | Content::Iso, None) if !disk.subpath.is_empty() => {
            Err(key_error(SOURCE.name(), format!("volume {name} has no folders of its own: leave out the path in it")))
        }
        (Content::Block | Content::Iso, None) => Ok(()),
    }
}

/// Checks that a disk device suits the content type of at least one of the ready volumes that it names. The check also
/// passes if no ready volume has that name.
pub(in crate::apply) fn check_disk(
    state: &ClusterState,
    project: &ProjectName,
    disk: &VolumeDisk,
) -> Result<(), InvalidKey> {
    let mut result = Ok(());
    for volume in state.volumes_named(&disk.pool, project, &disk.volume).filter(|volume| volume.is_ready()) {
        result = check_content_type(volume, disk);
        if result.is_ok() {
            break;
        }
    }
    result
}

/// Checks that an instance can use its volumes on its member, or on any member if it is not placed yet. `is_running`
/// means that its guest is running or about to start.
pub(in crate::apply) fn check_instance_can_use_volumes(
    state: &ClusterState,
    instance: &Instance,
    is_running: bool,
) -> Outcome {
    let owner = instance.placement.owner().map(|(node, _)| node);
    for (device, disk) in state.volume_disks(&instance.project, &instance.spec) {
        let device_error = |error: InvalidKey| invalid(&format!("devices.{device}.{}", error.key), error.why);
        let candidates = state.volumes_named(&disk.pool, &instance.project, &disk.volume);
        let candidates: Vec<&CustomVolume> = candidates.filter(|volume| volume.is_ready()).collect();
        let Some(first_candidate) = candidates.first() else { return Err(not_found("storage volume", &disk.volume)) };
        let mut reachable_volumes = candidates
            .iter()
            .filter(|volume| owner.is_none_or(|node| Volume::custom(state, volume).is_reachable_from(node)))
            .peekable();
        if reachable_volumes.peek().is_none() {
            let volume = &first_candidate.name;
            let pool = &first_candidate.pool;
            let volume_member = member_name(state, first_candidate.owner);
            let instance_member = owner.map_or("MEMBER", |owner| member_name(state, owner));
            let why = format!(
                "storage volume {volume} is on {volume_member}, and instance {} is not. If nobody uses the volume, `basalt storage \
                 volume move {pool}/{volume} {pool}/{volume} --destination-target {instance_member}` brings it there",
                instance.name
            );
            return Err(device_error(key_error(SOURCE.name(), why)));
        }
        for volume in reachable_volumes {
            check_content_type(volume, &disk).map_err(device_error)?;
            if is_running && let Some(why) = state.volume_busy_reason(volume) {
                return Err(Rejected::Busy(format!("storage volume {} {why}", volume.name)));
            }
            // The volume may be moving only with this instance, or with another one of the same instance group.
            let is_other_group = |moving_instance: &&Instance| {
                moving_instance.id != instance.id
                    && !moving_instance.pending.instances_moving_along.contains(&instance.id)
            };
            if let Some(moving_instance) = state.instance_moving_volume(volume.id).filter(is_other_group) {
                let volume = &volume.name;
                let moving_instance = &moving_instance.name;
                return Err(Rejected::Busy(format!(
                    "storage volume {volume} is being moved with instance {moving_instance}"
                )));
            }
            check_sharing(state, volume, Some(instance))?;
        }
    }
    Ok(())
}

fn member_name(state: &ClusterState, node: NodeId) -> &str {
    state.members.get(&node).map_or("another member", |member| member.name.as_str())
}

/// Refuses a move that would leave a volume of the instance behind. A volume of the same name on the migration
/// target is not accepted as a substitute.
pub(in crate::apply) fn check_none_left_behind(
    state: &ClusterState,
    old_instance: &Instance,
    new_instance: &Instance,
) -> Outcome {
    let Some(((from, _), (to, _))) = old_instance.placement.owner().zip(new_instance.placement.owner()) else {
        return Ok(());
    };
    let old_disks = state.volume_disks(&old_instance.project, &old_instance.spec);
    for (device, disk) in state.volume_disks(&new_instance.project, &new_instance.spec) {
        let is_kept =
            old_disks.iter().any(|(_, old_disk)| (&old_disk.pool, &old_disk.volume) == (&disk.pool, &disk.volume));
        if !is_kept {
            continue;
        }
        let Some(volume) = state.volume_on(from, &old_instance.project, &disk) else { continue };
        let name = &volume.name;
        let project = &new_instance.project;
        // `volume_project` returns the project whose volumes `project` uses: itself or the default project.
        let why = match state.volume_project(project) == volume.project {
            true if from != to => {
                let member = member_name(state, from);
                format!("storage volume {name} is on {member}, and does not move with the instance: detach it first")
            }
            false if !state.volumes_named(&disk.pool, project, name).any(CustomVolume::is_ready) => {
                format!("project {project} has no storage volume {name}: copy it there, or detach it first")
            }
            true | false => continue,
        };
        return Err(invalid(&format!("devices.{device}.{}", SOURCE.name()), why));
    }
    Ok(())
}

/// Refuses a block volume that several instances would write to, unless `security.shared` declares that its file system
/// supports several writers. `new_user` is counted as a user, whether or not the volume is already attached to it.
pub(super) fn check_sharing(state: &ClusterState, volume: &CustomVolume, new_user: Option<&Instance>) -> Outcome {
    if volume.content != Content::Block || SECURITY_SHARED.of(&volume.config) {
        return Ok(());
    }
    let mut users = state.instances_using(volume).filter(|user| new_user.is_none_or(|new_user| new_user.id != user.id));
    let first_user = new_user.or_else(|| users.next());
    match first_user.zip(users.next()) {
        Some((requester, other_user)) => Err(Rejected::Busy(format!(
            "storage volume {} is a disk of instance {}: instance {} can only have it too with {SECURITY_SHARED}=true",
            volume.name, other_user.name, requester.name
        ))),
        None => Ok(()),
    }
}

/// Refuses to overwrite or move a volume while a guest uses it.
pub(super) fn check_not_in_use(state: &ClusterState, volume: &CustomVolume) -> Outcome {
    for user in state.instances_using(volume) {
        if let Placement::Moving(current_move) = &user.placement {
            return Err(current_move.busy_error(&user.name));
        }
        if user.is_running_or_starting() {
            let volume = &volume.name;
            let user = &user.name;
            return Err(Rejected::Busy(format!("storage volume {volume} is used by instance {user}: stop it first")));
        }
    }
    Ok(())
}

/// Points all instances and profiles that use `old_volume` to `new_volume`, which must already be in `state`. After an
/// error, the caller must discard the state.
pub(super) fn redirect_users(
    state: &mut ClusterState,
    old_volume: &CustomVolume,
    new_volume: &CustomVolume,
) -> Outcome {
    check_not_in_use(state, old_volume)?;
    let users: Vec<Instance> = state.instances_using(old_volume).cloned().collect();
    let mut profiles: Vec<_> = state.profiles_using(old_volume).cloned().collect();
    if old_volume.project != new_volume.project {
        let user = users.first().map(|user| format!("instance {}", user.name));
        let user = user.or_else(|| profiles.first().map(|profile| format!("profile {}", profile.name)));
        return user.map_or(Ok(()), |user| {
            let why = format!("storage volume {} is used by {user} of project {}", old_volume.name, old_volume.project);
            Err(Rejected::Busy(why))
        });
    }
    if let Some(user) =
        users.iter().find(|user| old_volume.owner != new_volume.owner && user.placement.owner().is_some())
    {
        let volume = &old_volume.name;
        let user = &user.name;
        let why =
            format!("storage volume {volume} is used by instance {user}, which stays on its member: detach it first");
        return Err(Rejected::Busy(why));
    }
    // If other members have volumes of the same name (namesakes), only the instances on the member of `old_volume` are
    // known to refer to `old_volume`. Profiles and unplaced instances are then left unchanged.
    let mut namesakes =
        state.volumes_named(&old_volume.pool, &old_volume.project, &old_volume.name).filter(|volume| volume.is_ready());
    let has_namesakes = namesakes.any(|volume| ![old_volume.id, new_volume.id].contains(&volume.id));
    drop(namesakes);
    if has_namesakes {
        profiles.clear();
    }
    let mut affected_instances: BTreeSet<InstanceId> = users.iter().map(|user| user.id).collect();
    for mut profile in profiles {
        replace_volume_references(&mut profile.devices, old_volume, new_volume);
        profile.generation = profile.generation.next();
        affected_instances.extend(state.instances_using_profile(&profile.project, &profile.name).map(|user| user.id));
        state.profiles.insert((profile.project.clone(), profile.name.clone()), profile);
    }
    for user in users.iter().filter(|user| !has_namesakes || user.placement.owner().is_some()) {
        let Some(mut instance) = state.instances.get_mut(&user.id) else { continue };
        if replace_volume_references(&mut instance.spec.devices, old_volume, new_volume) {
            instance.generation = instance.generation.next();
        }
        drop(instance);
        let snapshots: Vec<_> = state.snapshots_of_instance(user.id).cloned().collect();
        for mut snapshot in snapshots {
            if replace_volume_references(&mut snapshot.spec.devices, old_volume, new_volume) {
                state.snapshots.insert((snapshot.instance(), snapshot.id), snapshot);
            }
        }
    }
    if !has_namesakes {
        // Rename the volume in the configurations that snapshots and backups have saved, even if their instances do not
        // use the volume any more.
        crate::apply::renamed::update_volume_references(state, old_volume, new_volume);
    }
    for id in affected_instances {
        state.instances.mark_changed(id);
        if let Some(instance) = state.instances.get(&id) {
            let is_running = false;
            check_instance_can_use_volumes(state, instance, is_running)?;
        }
    }
    Ok(())
}

/// Replaces references to a volume in `devices`. Returns whether there were any.
fn replace_volume_references(devices: &mut Devices, old_volume: &CustomVolume, new_volume: &CustomVolume) -> bool {
    let mut has_replaced = false;
    for device_config in
        devices.values_mut().filter(|device| refers_to_volume(device, &old_volume.pool, &old_volume.name))
    {
        set_volume(device_config, &new_volume.pool, &new_volume.name);
        has_replaced = true;
    }
    has_replaced
}

/// Returns the text `profile NAME` or `instance NAME` for one object in the project that uses any storage volume.
pub(super) fn describe_user_in_project(state: &ClusterState, project: &ProjectName) -> Option<String> {
    let has_volume = |devices: &Devices| {
        let mut parsed_devices = devices.values().filter_map(|device_config| device::parse(device_config).ok());
        parsed_devices.any(|device| device.volume().is_some())
    };
    let mut profiles = state.profiles.values().filter(|profile| profile.project == *project);
    let profile = profiles.find(|profile| has_volume(&profile.devices)).map(|p| format!("profile {}", p.name));
    let describe_instance = || {
        let mut instances = state.instances.values().filter(|instance| instance.project == *project);
        let user = instances.find(|i| has_volume(&state.expanded_devices(&i.project, &i.spec)));
        user.map(|instance| format!("instance {}", instance.name))
    };
    profile.or_else(describe_instance)
}

/// Checks that each instance has its volumes on its member, and shares no block volume that lacks `security.shared`.
/// Profiles and instances without an owner are not checked, because they may name a volume that was lost with its
/// member.
pub(super) fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
    for instance in state.instances.values().filter(|instance| instance.placement.owner().is_some()) {
        let is_running = false;
        if let Err(why) = check_instance_can_use_volumes(state, instance, is_running) {
            violations.push(format!("instance {} lacks a storage volume: {why}", instance.name));
        }
    }
}
