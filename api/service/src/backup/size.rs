//! Raises the size of a restored instance or volume whose content needs more. The record then says what the pool enforces, and
//! the limits of the project count it.

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::{self, Config, Intent};
use basalt_model::keys::disk;
use basalt_model::quota::{self, Resource};
use basalt_model::{Command, InstanceId, ProjectName, StateView, VolumeId, volume};

use crate::call::Call;
use crate::error::Error;

const MIB: u64 = 1 << 20;

/// Returns the bytes by which the limits of its project let a volume grow; `None` if there are none. The root volume of an
/// instance has the instance's id.
pub(crate) fn spare_bytes(view: &StateView, id: VolumeId) -> Option<u64> {
    let project = view.volume(id)?.project();
    let shares = quota::limits_and_use(view, view.projects.get(project)?);
    let remaining_bytes = |resource: Resource| {
        let share = shares.get(&resource)?;
        Some(share.limit?.saturating_sub(share.used))
    };
    let spare = [Resource::Disk, Resource::DiskIn(view.pool_of(id)?)].into_iter().filter_map(remaining_bytes).min()?;
    // The spare bytes are not reserved, so parallel restores could each take all of them.
    Some(if unfinished_restores(view, project).any(|other| other != id) { 0 } else { spare })
}

/// Returns the volumes of a project whose content is still being received.
fn unfinished_restores<'a>(view: &'a StateView, project: &'a ProjectName) -> impl Iterator<Item = VolumeId> + 'a {
    let instances = view.instances.values().filter(move |found| {
        let is_pending = !found.has_root_volume() && found.run.intent != Intent::Deleted;
        found.project == *project && found.spec.origin == instance::Origin::External && is_pending
    });
    let volumes = view.volumes.values().filter(move |found| {
        found.project == *project && found.origin == volume::Origin::External && found.stage == volume::Stage::Pending
    });
    instances.map(|found| VolumeId::from(found.id)).chain(volumes.map(|found| found.id))
}

/// Records the new size of a volume, and returns the warning for its user.
///
/// # Errors
/// The limits of the project do not allow it any more, or the volume is gone.
pub(crate) async fn record_raised_size(call: &Call, id: VolumeId, bytes: u64) -> Result<String, Error> {
    let view = call.latest_view();
    let size = if bytes.is_multiple_of(MIB) { format!("{}MiB", bytes / MIB) } else { bytes.to_string() };
    // Storage volumes have the same key.
    let set = |config: &mut Config| config.insert(disk::SIZE.name().to_owned(), size.clone()).unwrap_or_default();
    let deleted_error = || Error::Refused("it was deleted while it was being restored".into());
    let (volume_name, old, command) = match view.instances.get(&InstanceId(id.0)) {
        Some(instance) => {
            let mut spec = Box::new(instance.spec.clone());
            let (device, mut root) = view.root_device(&instance.project, &spec).ok_or_else(deleted_error)?;
            let old = set(&mut root);
            spec.devices.insert(device, root);
            let update = InstanceCommand::UpdateSpec { id: instance.id, expect: None, spec };
            (format!("the root disk of {}", instance.name), old, Command::Instance(update))
        }
        None => {
            let volume = view.volumes.get(&id).ok_or_else(deleted_error)?;
            let description = volume.description.clone();
            let mut config = volume.config.clone();
            let old = set(&mut config);
            let update = VolumeCommand::Update { id, expect: None, description, config };
            (format!("storage volume {}", volume.name), old, Command::Volume(update))
        }
    };
    call.propose(command).await?;
    Ok(format!("the size of {volume_name} was raised from {old} to {size}, because the saved data did not fit"))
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
