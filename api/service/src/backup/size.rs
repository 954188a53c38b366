//! When a backup is restored and its content does not fit into the configured size, the volume is enlarged. This module
//! records the larger size, so that the configuration matches the size that the pool enforces, and the project's limits
//! count that size.

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::{self, Config, Intent};
use basalt_model::keys::disk;
use basalt_model::quota::{self, Resource};
use basalt_model::{Command, InstanceId, ProjectName, StateView, VolumeId, volume};

use crate::call::Call;
use crate::error::Error;

const MIB: u64 = 1 << 20;

/// Returns the bytes by which the limits of its project let a volume grow; `None` if the project has no such limits.
/// The root volume of an instance has the instance's id.
pub(crate) fn spare_bytes(view: &StateView, id: VolumeId) -> Option<u64> {
    let project = view.volume(id)?.project();
    let quotas = quota::limits_and_use(view, view.projects.get(project)?);
    let remaining_bytes = |resource: Resource| {
        let quota_use = quotas.get(&resource)?;
        Some(quota_use.limit?.saturating_sub(quota_use.used))
    };
    let available_bytes =
        [Resource::Disk, Resource::DiskIn(view.pool_of(id)?)].into_iter().filter_map(remaining_bytes).min()?;
    // The spare bytes are not reserved, so parallel restores could each take all of them. A volume may therefore grow
    // only if no other restore is in progress in its project.
    Some(if unfinished_restores(view, project).any(|other_id| other_id != id) { 0 } else { available_bytes })
}

/// Returns the volumes of a project whose content is still being received from another program or server
/// (`Origin::External`).
fn unfinished_restores<'a>(view: &'a StateView, project: &'a ProjectName) -> impl Iterator<Item = VolumeId> + 'a {
    let instances = view.instances.values().filter(move |instance| {
        let is_pending = !instance.has_root_volume() && instance.desired_run.intent != Intent::Deleted;
        instance.project == *project && instance.spec.origin == instance::Origin::External && is_pending
    });
    let volumes = view.volumes.values().filter(move |volume| {
        volume.project == *project
            && volume.origin == volume::Origin::External
            && volume.stage == volume::Stage::Pending
    });
    instances.map(|instance| VolumeId::from(instance.id)).chain(volumes.map(|volume| volume.id))
}

/// Records the new size of a volume, and returns the warning for its user.
///
/// # Errors
/// The limits of the project do not allow the size, or the volume has been deleted.
pub(crate) async fn record_raised_size(call: &Call, id: VolumeId, bytes: u64) -> Result<String, Error> {
    let view = call.latest_view();
    let size = if bytes.is_multiple_of(MIB) { format!("{}MiB", bytes / MIB) } else { bytes.to_string() };
    // Storage volumes have the same `size` key as disk devices.
    let replace_size =
        |config: &mut Config| config.insert(disk::SIZE.name().to_owned(), size.clone()).unwrap_or_default();
    let deleted_error = || Error::Refused("it was deleted while it was being restored".into());
    let (volume_name, old_size, command) = match view.instances.get(&InstanceId(id.0)) {
        Some(instance) => {
            let mut spec = Box::new(instance.spec.clone());
            let (device, mut root_device) = view.root_device(&instance.project, &spec).ok_or_else(deleted_error)?;
            let old_size = replace_size(&mut root_device);
            spec.devices.insert(device, root_device);
            let update = InstanceCommand::UpdateSpec { id: instance.id, expected_generation: None, spec };
            (format!("the root disk of {}", instance.name), old_size, Command::Instance(update))
        }
        None => {
            let volume = view.volumes.get(&id).ok_or_else(deleted_error)?;
            let description = volume.description.clone();
            let mut config = volume.config.clone();
            let old_size = replace_size(&mut config);
            let update = VolumeCommand::Update { id, expected_generation: None, description, config };
            (format!("storage volume {}", volume.name), old_size, Command::Volume(update))
        }
    };
    call.propose(command).await?;
    Ok(format!("the size of {volume_name} was raised from {old_size} to {size}, because the saved data did not fit"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::project::Project;
    use basalt_model::volume::{CustomVolume, Origin, Stage};
    use basalt_model::{ClusterState, Version, testing};

    use super::*;

    #[test]
    fn only_one_restore_at_a_time_may_grow() {
        let mut state = ClusterState::default();
        let project = Project { config: testing::map(&[("limits.disk", "10MiB")]), ..testing::project("default") };
        state.projects.insert(project.name.clone(), project);
        let [first, second] = ["a", "b"].map(|name| CustomVolume {
            origin: Origin::External,
            stage: Stage::Pending,
            config: testing::map(&[("size", "1MiB")]),
            ..testing::volume("default", name)
        });
        let mut spare_of = |volume: CustomVolume| {
            let id = volume.id;
            state.volumes.insert(id, volume);
            spare_bytes(&StateView::new(Version(1), Arc::new(state.clone())), id)
        };
        assert_eq!([spare_of(first), spare_of(second)], [Some(9 * MIB), Some(0)]);
    }
}
