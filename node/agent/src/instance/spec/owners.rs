//! Shifts the uids and gids of files in storage volumes. In this file, "owners" are these ids, not members. If the file
//! system has no id-mapped mounts, as with zfs-fuse, the owners are shifted on disk for the guest that uses the volume.
//! Guests can share such a volume only if they have the same ID map. If an upgrade adds id-mapped mounts, the shift is
//! undone.

use basalt_driver::IdMap;
use basalt_model::instance::{Instance, Kind};
use basalt_model::keys::instance::{SECURITY_IDMAP_ISOLATED, SECURITY_PRIVILEGED};
use basalt_model::{ClusterState, StateView, VolumeId};
use basalt_step::StepError;
use basalt_storage::{Root, shift};

use crate::Context;
use crate::device::MissingDevices;
use crate::device::volume::FilesystemVolume;
use crate::instance::id_map;

/// Shifts the file owners in these volumes to `ids`, the ID map of the instance's guest. `ids` is `None` for a VM and
/// for a container that uses the host's ids. Returns the devices whose shift has failed, each with its error.
pub(super) async fn shift_volumes_for_guest(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    ids: Option<IdMap>,
    volumes: Vec<FilesystemVolume>,
) -> MissingDevices {
    let mut failed_devices = MissingDevices::new();
    for FilesystemVolume { device, volume, root } in volumes {
        let ids = if root.supports_idmap_mounts { None } else { ids };
        if let Err(error) = shift_volume(ctx, view, instance, ids, volume, &root).await {
            failed_devices.push((device.clone(), error.with_device_name(&device)));
        }
    }
    failed_devices
}

async fn shift_volume(
    ctx: &Context,
    view: &StateView,
    instance: &Instance,
    ids: Option<IdMap>,
    volume: VolumeId,
    root: &Root,
) -> Result<(), StepError> {
    if read_current_shift(root).await? == Some(ids) {
        return Ok(());
    }
    let _guard = ctx.pools.volume_lock(volume).write().await;
    // Check again under the lock: another task may have shifted the files.
    match read_current_shift(root).await? {
        Some(current_shift) if current_shift == ids => return Ok(()),
        Some(current_shift) if !root.supports_idmap_mounts => {
            check_no_other_guest_needs_shift(view, instance, volume, current_shift)?
        }
        // If the file system has gained id-mapped mounts, the host has rebooted, so no guest needs the old owners. An
        // interrupted shift must be finished.
        Some(_) | None => {}
    }
    match ids {
        Some(ids) => shift::shift(&root.path, ids.base, ids.size).await?,
        None => shift::unshift(&root.path).await?,
    }
    Ok(())
}

/// Returns the shift on disk: `Some(None)` if the files are not shifted, and `None` if a shift was interrupted.
async fn read_current_shift(root: &Root) -> Result<Option<Option<IdMap>>, StepError> {
    let map = shift::current_map(&root.path).await?;
    Ok(map.map(|map| (map.first_host_id != 0).then_some(IdMap { base: map.first_host_id, size: map.id_count })))
}

/// Refuses to change the file owners while another instance that is running or starting needs the current shift.
fn check_no_other_guest_needs_shift(
    state: &ClusterState,
    instance: &Instance,
    volume: VolumeId,
    current_shift: Option<IdMap>,
) -> Result<(), StepError> {
    let volume = state.volumes.get(&volume).ok_or("the storage volume no longer exists")?;
    let needs_current_shift = |user: &&Instance| {
        user.id != instance.id && user.is_running_or_starting() && needs_id_map(state, user, current_shift)
    };
    match state.instances_using(volume).find(needs_current_shift) {
        Some(other_user) => Err(StepError::Refused(format!(
            "the files of storage volume {} belong to the IDs of instance {}, and storage pool {} cannot translate them: \
             stop that instance, or give both {SECURITY_IDMAP_ISOLATED}=false",
            volume.name, other_user.name, volume.pool
        ))),
        None => Ok(()),
    }
}

/// Whether the guest of an instance needs these ids on disk. An instance that was never started has no ID map yet.
fn needs_id_map(state: &ClusterState, user: &Instance, ids: Option<IdMap>) -> bool {
    let config = state.expanded_config(&user.project, &user.spec);
    let uses_host_ids = user.spec.kind == Kind::VirtualMachine || SECURITY_PRIVILEGED.of(&config);
    match ids {
        None => uses_host_ids,
        Some(_) => !uses_host_ids && id_map::recorded_range(user) == ids,
    }
}

#[cfg(test)]
mod tests {
    use basalt_model::instance::{Intent, Phase, Placement, Report, Run};
    use basalt_model::testing::{self, map};
    use basalt_model::{Epoch, Generation, NodeId, Timestamp};

    use super::*;

    fn instance_using_volume(name: &str, config: &[(&str, &str)], runs: bool) -> Instance {
        let phase = if runs { Phase::Running } else { Phase::Stopped };
        let epoch = Epoch(1);
        let mut instance = testing::instance(name);
        let disk = [("type", "disk"), ("pool", "default"), ("source", "data"), ("path", "/data")];
        instance.spec.devices = [("data".to_owned(), map(&disk))].into();
        instance.spec.config = map(config);
        instance.desired_run = Run { intent: if runs { Intent::Running } else { Intent::Stopped }, ..Run::stopped() };
        instance.placement = Placement::On { node: NodeId(1), epoch };
        instance.report = Some(Report {
            epoch,
            generation: Generation(1),
            phase,
            is_root_created: true,
            request_number: 1,
            reason: None,
            at: Timestamp(1),
        });
        instance
    }

    #[test]
    fn file_owners_are_not_shifted_while_a_running_guest_needs_them() {
        let ids = [("volatile.idmap.base", "2000000"), ("volatile.idmap.size", "65536")];
        let range = Some(IdMap { base: 2_000_000, size: 65_536 });
        let mut state = ClusterState::default();
        let volume = testing::volume("default", "data");
        let new = instance_using_volume("new", &[], true);
        let key = (volume.pool.clone(), volume.project.clone(), volume.name.clone(), volume.owner);
        state.volume_names.insert(key, volume.id);
        let id = volume.id;
        state.volumes.insert(id, volume);
        for (other_instance, current_shift, may_shift) in [
            (instance_using_volume("c1", &ids, true), range, false),
            (instance_using_volume("c1", &ids, true), None, true),
            (instance_using_volume("c1", &ids, false), range, true),
            (instance_using_volume("c1", &[], true), None, true),
            (instance_using_volume("c1", &[("security.privileged", "true")], true), None, false),
        ] {
            state.instances.insert(other_instance.id, other_instance.clone());
            let checked = check_no_other_guest_needs_shift(&state, &new, id, current_shift);
            assert_eq!(checked.is_ok(), may_shift, "{other_instance:?}: {checked:?}");
        }
        let why = check_no_other_guest_needs_shift(&state, &new, id, None).unwrap_err().to_string();
        assert!(why.contains("the IDs of instance c1"), "{why}");
    }
}
