//! Applies the commands for custom storage volumes and their snapshots.
//!
//! A removed volume or snapshot leaves a tombstone: a record of its id, by which apply recognises a repeated command.

// Volumes that move to another member with their instance.
pub(super) mod attached_move;
mod copy;

mod job;
mod report;
// Volumes in shared pools, whose owner can change without a transfer of data.
pub(super) mod shared;
mod snapshot;
// Checks and updates for a volume's users: the instances and profiles that refer to it.
mod user;

use super::lookup::{add_tombstone, find_available_volume};
use super::{Outcome, already_exists, check_generation, copy_source, invalid, not_found};
use crate::change::{Change, ProjectObject, Scope, Section};
use crate::command::VolumeCommand;
use crate::instance::Config;
use crate::keys::volume::SNAPSHOTS_SCHEDULE;
use crate::level::{LEVEL_9, LEVEL_10, LEVEL_11};
use crate::snapshot::{Snapshot, VolumeSpec};
use crate::volume::{Content, CustomVolume, JobRecord, OWN_VOLUMES_KEY, Origin, POOLS_URL_SEGMENT, Stage, size};
use crate::{ClusterState, Generation, NodeId, PoolName, ProjectName, Rejected, VolumeId, VolumeName};

pub(super) use user::{check_disk, check_instance_can_use_volumes, check_none_left_behind};

impl Change for VolumeCommand {
    fn apply(&self, state: &mut ClusterState) -> Outcome {
        match self {
            VolumeCommand::Create { volume, snapshots } => create(state, volume, snapshots),
            VolumeCommand::Update { id, expected_generation, description, config } => {
                update(state, *id, *expected_generation, description, config)
            }
            VolumeCommand::Rename { id, name } => rename(state, *id, name),
            VolumeCommand::BeginJob { id, work, snapshots, obsolete_snapshots } => {
                job::begin(state, *id, work, snapshots, obsolete_snapshots)
            }
            VolumeCommand::Delete { id } => delete(state, *id),
            VolumeCommand::AddSnapshot(snapshot) => snapshot::add(state, snapshot),
            VolumeCommand::UpdateSnapshot { volume, id, name, description, expires_at } => {
                snapshot::update(state, (*volume, *id), name, description, *expires_at)
            }
            VolumeCommand::DeleteSnapshot { id, .. } if state.snapshot_tombstones.contains_key(id) => Ok(()),
            VolumeCommand::DeleteSnapshot { volume, id } => {
                super::snapshot_stage::request_deletion(state, (*volume, *id))
            }
            VolumeCommand::Report { id, epoch, report } => report::accept(state, *id, *epoch, report),
            VolumeCommand::HandOver { id, epoch, to } => shared::hand_over(state, *id, *epoch, *to),
        }
    }

    fn feature_level(&self) -> u32 {
        match self {
            VolumeCommand::Create { volume, .. } => volume.origin.required_feature_level(),
            VolumeCommand::HandOver { .. } => LEVEL_10,
            VolumeCommand::BeginJob { obsolete_snapshots: obsolete, .. } if !obsolete.is_empty() => LEVEL_11,
            VolumeCommand::Update { .. }
            | VolumeCommand::Rename { .. }
            | VolumeCommand::BeginJob { .. }
            | VolumeCommand::Delete { .. }
            | VolumeCommand::AddSnapshot(_)
            | VolumeCommand::UpdateSnapshot { .. }
            | VolumeCommand::DeleteSnapshot { .. }
            | VolumeCommand::Report { .. } => LEVEL_9,
        }
    }

    /// Returns the project whose limits the command could violate. The variant of `Scope` selects the limits to check:
    /// a recovered volume is checked only against the project's restrictions, and new snapshots only against its
    /// quotas.
    fn scope(&self, state: &ClusterState) -> Scope {
        match self {
            VolumeCommand::Create { volume, .. }
                if volume.origin == Origin::Recovered && state.feature_level >= LEVEL_10 =>
            {
                Scope::Recovered(volume.project.clone())
            }
            VolumeCommand::Create { volume, .. } => Scope::Project(volume.project.clone()),
            VolumeCommand::Update { id, .. } => {
                state.volumes.get(id).map_or(Scope::Nothing, |volume| Scope::Project(volume.project.clone()))
            }
            VolumeCommand::BeginJob { id, .. } => Scope::of_volume_data(state, *id),
            VolumeCommand::AddSnapshot(snapshot) => Scope::of_volume_data(state, snapshot.volume),
            VolumeCommand::Rename { .. }
            | VolumeCommand::Delete { .. }
            | VolumeCommand::UpdateSnapshot { .. }
            | VolumeCommand::DeleteSnapshot { .. }
            | VolumeCommand::HandOver { .. }
            | VolumeCommand::Report { .. } => Scope::Nothing,
        }
    }

    fn project_objects(state: &ClusterState, project: &ProjectName) -> Vec<ProjectObject<Self>> {
        let to_object = |volume: &CustomVolume| ProjectObject {
            section: Section::Volumes,
            object_type: "storage volume",
            collection: POOLS_URL_SEGMENT,
            name: volume.url_suffix(),
            removal_command: Some(VolumeCommand::Delete { id: volume.id }),
        };
        // A volume that is being deleted is left out, because users do not see it.
        state.volumes.values().filter(|v| v.project == *project && v.is_not_being_deleted()).map(to_object).collect()
    }

    fn check_invariants(state: &ClusterState, violations: &mut Vec<String>) {
        let named_volume_count = state.volumes.values().filter(|volume| volume.is_not_being_deleted()).count();
        if named_volume_count != state.volume_names.len() {
            violations.push("the index of names does not match the storage volumes".into());
        }
        for (id, volume) in state.volumes.iter() {
            let name = &volume.name;
            if volume.is_not_being_deleted() && state.volume_names.get(&name_key(volume)) != Some(id) {
                violations.push(format!("storage volume {id} is not found by its name {name}"));
            }
            if state.volume_tombstones.contains_key(id) {
                violations.push(format!("storage volume {name} is said to be gone"));
            }
            if !state.pools.contains_key(&volume.pool) || !state.members.contains_key(&volume.owner) {
                violations.push(format!("storage volume {name} is in a pool or on a member that does not exist"));
            }
            let has_project = state.projects.contains_key(&volume.project);
            // `volume_project` is the project whose volumes a project uses: itself, or the default project.
            if volume.is_not_being_deleted()
                && !(has_project && state.volume_project(&volume.project) == volume.project)
            {
                violations.push(format!("storage volume {name} is in a project that has none of its own"));
            }
        }

        user::check_invariants(state, violations);
        attached_move::check_invariants(state, violations);
        shared::check_invariants(state, violations);
    }
}

/// Key of a volume in the index of names.
fn name_key(volume: &CustomVolume) -> (PoolName, ProjectName, VolumeName, NodeId) {
    (volume.pool.clone(), volume.project.clone(), volume.name.clone(), volume.owner)
}

fn find_volume_mut(state: &mut ClusterState, id: VolumeId) -> Result<&mut CustomVolume, Rejected> {
    state.volumes.get_mut(&id).ok_or_else(|| not_found("storage volume", id))
}

fn create(state: &mut ClusterState, volume: &CustomVolume, snapshots: &[Snapshot<VolumeSpec>]) -> Outcome {
    if let Some(existing_volume) = state.volumes.get(&volume.id) {
        // A member proposes a command again if the reply was lost. Such a repetition is recognised by the owner and the
        // creation time, because other fields may have been changed since the first command.
        return if (existing_volume.owner, existing_volume.created_at) == (volume.owner, volume.created_at) {
            Ok(())
        } else {
            Err(already_exists("storage volume id", volume.id))
        };
    }
    // A volume that was lost with its member has a tombstone, but may be recovered under its old id.
    let is_recovered = volume.origin == Origin::Recovered && state.lost_volumes.contains_key(&volume.id);
    if state.volume_tombstones.contains_key(&volume.id) && !is_recovered {
        return Err(Rejected::Stale(format!("storage volume {} was created before, and is deleted", volume.id)));
    }
    if !state.projects.contains_key(&volume.project) {
        return Err(not_found("project", &volume.project));
    }
    if state.volume_project(&volume.project) != volume.project {
        let why = format!("{} has no storage volumes of its own: {OWN_VOLUMES_KEY} is false", volume.project);
        return Err(invalid("project", why));
    }
    if !state.pools.contains_key(&volume.pool) {
        return Err(not_found("storage pool", &volume.pool));
    }
    if !state.members.contains_key(&volume.owner) {
        return Err(not_found("member", volume.owner));
    }
    check_name_free(state, volume)?;
    check_config(state, &volume.config)?;
    match &volume.origin {
        Origin::Copy(copy) => copy::check(state, volume, copy, snapshots)?,
        Origin::Empty if !snapshots.is_empty() => return Err(invalid("snapshots", "an empty volume has none")),
        Origin::Empty | Origin::External | Origin::Recovered | Origin::Abandoned => {}
    }
    let incoming_snapshots = snapshot::incoming_snapshots(state, volume.id, snapshots)?;
    let new_volume =
        CustomVolume { generation: Generation(1), stage: Stage::Pending, job: JobRecord::default(), ..volume.clone() };
    let mut pending_state = state.clone();
    if pending_state.lost_volumes.remove(&new_volume.id) {
        pending_state.volume_tombstones.remove(&new_volume.id);
    }
    pending_state.volume_names.insert(name_key(&new_volume), new_volume.id);
    pending_state.volumes.insert(new_volume.id, new_volume);
    snapshot::insert(&mut pending_state, incoming_snapshots);
    // `copy::complete` marks the volume as ready. It is tried on a copy of the state in order to refuse the command
    // early: if the new volume will replace its source, the instances and profiles that use the source must be able to
    // use the new volume.
    let mut completed_state = pending_state.clone();
    copy::complete(&mut completed_state, volume.id)?;
    // A volume whose data is already on disk is ready immediately. If it were pending, its owner would mark it as
    // failed whenever the data is temporarily unreachable.
    *state = if volume.origin.is_already_on_disk() { completed_state } else { pending_state };
    Ok(())
}

fn check_name_free(state: &ClusterState, volume: &CustomVolume) -> Outcome {
    let CustomVolume { pool, project, name, .. } = volume;
    let is_taken_anywhere = state.is_shared_pool(pool) && state.volumes_named(pool, project, name).next().is_some();
    if is_taken_anywhere
        || state.volume_names.contains_key(&name_key(volume))
        || state.has_volume_of_same_name(volume.owner, volume)
    {
        Err(already_exists("storage volume", &volume.name))
    } else {
        Ok(())
    }
}

fn check_config(state: &ClusterState, config: &Config) -> Outcome {
    let schedule = SNAPSHOTS_SCHEDULE.text(config).unwrap_or_default();
    let result = SNAPSHOTS_SCHEDULE.entry.accepts(schedule, state.feature_level);
    result.map_err(|why| invalid(&format!("config.{SNAPSHOTS_SCHEDULE}"), why))
}

fn update(
    state: &mut ClusterState,
    id: VolumeId,
    expected_generation: Option<Generation>,
    description: &str,
    config: &Config,
) -> Outcome {
    let old_volume = find_available_volume(state, id)?;
    check_generation("storage volume", expected_generation, old_volume.generation)?;
    check_config(state, config)?;
    let size_error = |why: &str| Err(invalid("config.size", why));
    let old_size = old_volume.size();
    let new_size = size(old_volume.content, config);
    match old_volume.content {
        Content::Files if new_size != old_size && state.is_shared_pool(&old_volume.pool) => {
            if shared::would_shrink(old_size, new_size) {
                return size_error("a file system on shared storage cannot shrink: copy its files to a smaller volume");
            }
            if let Some(instance) =
                state.instances_using(&old_volume).find(|instance| instance.is_running_or_starting())
            {
                let name = &instance.name;
                return size_error(&format!(
                    "a file system on shared storage cannot grow while it is in use: stop {name}"
                ));
            }
        }
        Content::Files => {}
        Content::Block if new_size < old_size => {
            return size_error("a disk cannot shrink: copy what is on it to a smaller volume");
        }
        Content::Iso if new_size != old_size => return size_error("an ISO image keeps its size"),
        Content::Block | Content::Iso => {}
    }
    let new_volume = CustomVolume {
        description: description.to_owned(),
        config: config.clone(),
        generation: old_volume.generation.next(),
        ..old_volume
    };
    // The new configuration must still allow several instances to use the volume, if they do. `None` means that no
    // instance is being added.
    user::check_sharing(state, &new_volume, None)?;
    // Wake the agents of the instances, so that running guests get the larger disk at once.
    let instance_ids: Vec<_> = state.instances_using(&new_volume).map(|instance| instance.id).collect();
    instance_ids.into_iter().for_each(|instance| state.instances.mark_changed(instance));
    *find_volume_mut(state, id)? = new_volume;
    Ok(())
}

/// Renames a volume, and updates the devices of the instances and profiles that use it.
fn rename(state: &mut ClusterState, id: VolumeId, name: &VolumeName) -> Outcome {
    let old_volume = find_available_volume(state, id)?;
    if old_volume.name == *name {
        return Ok(());
    }
    let renamed_volume =
        CustomVolume { name: name.clone(), generation: old_volume.generation.next(), ..old_volume.clone() };
    check_name_free(state, &renamed_volume)?;
    let mut new_state = state.clone();
    new_state.volume_names.remove(&name_key(&old_volume));
    new_state.volume_names.insert(name_key(&renamed_volume), id);
    new_state.volumes.insert(id, renamed_volume.clone());
    user::redirect_users(&mut new_state, &old_volume, &renamed_volume)?;
    *state = new_state;
    Ok(())
}

fn delete(state: &mut ClusterState, id: VolumeId) -> Outcome {
    let Some(volume) = state.volumes.get(&id) else {
        return if state.volume_tombstones.contains_key(&id) { Ok(()) } else { Err(not_found("storage volume", id)) };
    };
    if volume.stage == Stage::Deleting {
        return Ok(());
    }
    // A volume whose creation failed has no users: devices with its name refer to a volume on another member.
    let was_created = !matches!(volume.stage, Stage::Failed { .. });
    let has_users = || state.instances_using(volume).next().is_some() || state.profiles_using(volume).next().is_some();
    if was_created && has_users() {
        return Err(Rejected::Busy("The storage volume is still in use".into()));
    }
    // `None` checks the whole volume, and not a single snapshot.
    copy_source::check_not_being_copied(state, id, None)?;
    mark_for_deletion(state, id);
    Ok(())
}

/// Marks a volume for removal by its owner. Its name is free from now on.
fn mark_for_deletion(state: &mut ClusterState, id: VolumeId) {
    // A volume that is already being deleted may share its name with a new one.
    if let Some(volume) = state.volumes.get_mut(&id).filter(|volume| volume.is_not_being_deleted()) {
        volume.stage = Stage::Deleting;
        let key = name_key(volume);
        state.volume_names.remove(&key);
    }
}

/// Removes a volume permanently.
pub(super) fn remove(state: &mut ClusterState, id: VolumeId) {
    mark_for_deletion(state, id);
    state.volumes.remove(&id);
    state.volume_moves.remove(&id);
    // This table lists the epochs in which the volume's owner was lost in a failover.
    state.abandoned_volume_epochs.remove(&id);
    super::backup::remove_all_records(state, id);
    let snapshots: Vec<_> = state.snapshots_of_volume(id).map(|s| s.id).collect();
    for snapshot in snapshots {
        state.volume_snapshots.remove(&(id, snapshot));
    }
    // `removed_volume_count` counts all removals, and gives each tombstone its sequence number.
    add_tombstone(&mut state.volume_tombstones, &mut state.removed_volume_count, id);
}

/// Refuses a change of `features.storage.volumes` while the project has or uses storage volumes. That key decides
/// whether a project has its own volumes, or uses those of the default project.
pub(super) fn check_feature_change(state: &ClusterState, project: &ProjectName, config: &Config) -> Outcome {
    if (state.volume_project(project) == *project) == crate::volume::has_own_volumes(project, config) {
        return Ok(());
    }
    let volume = state.volumes.values().find(|v| v.project == *project && v.is_not_being_deleted());
    let volume_reason = volume.map(|volume| format!("has storage volume {}", volume.name));
    match volume_reason
        .or_else(|| user::describe_user_in_project(state, project).map(|user| format!("uses one in {user}")))
    {
        Some(why) => Err(Rejected::Busy(format!("{OWN_VOLUMES_KEY} cannot be changed: the project {why}"))),
        None => Ok(()),
    }
}
