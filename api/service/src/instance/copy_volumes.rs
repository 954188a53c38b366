//! Gives the copy of an instance its own copies of the storage volumes that it can write to.
//!
//! ```text
//!  check all commands on a simulated state --> snapshot, if a guest runs --> copy each volume --> copy the instance
//! ```
//! Until the instance is complete, the new volumes are marked with its id in the key `VOLATILE_RESTORES`. Restoring a
//! backup marks its new volumes in the same way, hence the name. After a failure, the volumes are deleted. After a
//! crash, this member, which owns them, deletes the marked volumes when it restarts.
//!
//! In this file, a source is the instance or volume that is copied.

use std::sync::Arc;
use std::time::Duration;

use basalt_model::command::{InstanceCommand, SnapshotCommand, VolumeCommand};
use basalt_model::instance::{Instance, Origin};
use basalt_model::keys::disk;
use basalt_model::keys::volume::VOLATILE_RESTORES;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{self, Content, CustomVolume, Report};
use basalt_model::{
    ClusterState, Command, InstanceId, NodeId, PoolName, SnapshotId, SnapshotName, StateView, Timestamp, VolumeId,
    device,
};
use basalt_port::clock;
use basalt_types::Map;
use basalt_types::instance::{Post, Source};

use super::import::{new_volumes, owner};
use super::shared_volumes::{copied_from, refreshed_from};
use super::{copy, set_aside, shared_volumes};
use crate::backup::{omission_warnings, wait_for_operation};
use crate::call::Call;
use crate::error::{Error, fail_if_some};
use crate::operation::OperationHandle;
use crate::outcome::Effect;
use crate::volume::{config, copy as volume_copy, record};
use crate::{host_access, volume_resource, wait};

/// Time after which the cluster deletes the temporary snapshots of a copy that a crash has interrupted. A copy that
/// takes longer is not affected, because a snapshot cannot be deleted while a copy reads it.
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(24 * 3600);

struct NewVolume {
    source_volume_id: VolumeId,
    record: CustomVolume,
    snapshots: Vec<Snapshot<VolumeSpec>>,
}

/// The volumes that a copy will get.
pub(super) struct VolumeCopies {
    source: Instance,
    volumes: Vec<NewVolume>,
    /// A simulated state in which the new volumes already exist.
    pub(super) simulated_view: StateView,
    pub(super) warnings: Vec<String>,
}

impl VolumeCopies {
    /// Plans copies of the source's writable volumes, and points the devices of the new instance at them. Nothing is
    /// changed in the cluster. `None` if the request is not for a copy, or asks to share the disks.
    ///
    /// # Errors
    /// A volume cannot be copied, or the request must be forwarded to the member that will own the volumes.
    pub(super) fn plan(call: &Call, instance: &mut Instance, body: &Post) -> Result<Option<Self>, Error> {
        if body.source.kind != "copy" || body.source.share_disks {
            return Ok(None);
        }
        let view = &call.view;
        let (source, source_snapshot, spec) = copy::find_source(call, &instance.project, body)?;
        let source_at_copy_time = Instance { spec, ..source.clone() };
        let mut warnings = Vec::new();
        // The new instance must not write to the same host paths as the source. Remove such devices, or mask them with
        // a device of type `none` if they come from a profile.
        let source_paths = shared_volumes::writable_host_paths(view, &source_at_copy_time);
        for (name, path) in shared_volumes::writable_host_paths(view, instance) {
            if source_paths.iter().any(|(_, source_path)| *source_path == path) {
                set_aside::detach_or_mask(view, &instance.project, &mut instance.spec, &name);
                warnings.push(shared_volumes::host_path_warning(&name, &path));
            }
        }
        let mut copies = VolumeCopies {
            source,
            volumes: Vec::new(),
            simulated_view: view.clone(),
            warnings: omission_warnings(warnings),
        };
        let devices = view.expanded_devices(&instance.project, &instance.spec);
        for volume in view.volumes_of(&source_at_copy_time) {
            let mut volume_devices = devices.clone();
            volume_devices
                .retain(|_, device_config| device::refers_to_volume(device_config, &volume.pool, &volume.name));
            if volume.content == Content::Iso || volume_devices.values().all(|config| disk::READONLY.of(config)) {
                continue;
            }
            let new_volume = copies.plan_volume_copy(call, instance, volume, source_snapshot, &body.source)?;
            for (name, mut device_config) in volume_devices {
                device::set_volume(&mut device_config, &new_volume.pool, &new_volume.name);
                // If the device comes from a profile, this local device overrides it. The profile's device still refers
                // to the original volume.
                instance.spec.devices.insert(name, device_config);
            }
        }
        if let Some(first_volume) = copies.volumes.first() {
            call.forward_unless_local(first_volume.record.owner)?;
            copies.apply_to_simulated_view(&Command::Instance(InstanceCommand::Create(Box::new(instance.clone()))))?;
        }
        Ok(Some(copies))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.volumes.is_empty()
    }

    /// Plans the copy of the volume `source`, adds it to the simulated state, and returns its record.
    /// `instance_snapshot` is set if the instance is copied from a snapshot.
    fn plan_volume_copy(
        &mut self,
        call: &Call,
        instance: &Instance,
        source: &CustomVolume,
        instance_snapshot: Option<SnapshotId>,
        requested_source: &Source,
    ) -> Result<CustomVolume, Error> {
        let view = &call.view;
        host_access::check_volume(&call.caller, view, source)?;
        fail_if_some(wait::owner_offline_error(view, source.id))?;
        let pool = self.choose_pool(instance, source);
        let may_keep_name = view.volume_project(&instance.project) != source.project;
        let name = new_volumes::choose_free_name(
            &self.simulated_view,
            &pool,
            &instance.project,
            instance.name.as_str(),
            source.name.as_str(),
            may_keep_name,
        )?;
        let mut config = config::for_copy(view, source, Default::default())?;
        config.insert(VOLATILE_RESTORES.to_string(), instance.id.to_string());
        let empty_volume =
            record::new_volume(call, &pool, name.as_str(), source.content, volume::Origin::Empty, config)?;
        let without_snapshots =
            instance_snapshot.is_some() || requested_source.instance_only || requested_source.container_only;
        let snapshots =
            if without_snapshots { Vec::new() } else { volume_copy::copied_snapshots(view, source, empty_volume.id) };
        let volume_snapshot = instance_snapshot.and_then(|id| self.simultaneous_snapshot(view, id, source.id));
        let (copy, snapshots) = volume_copy::plan_copy(source.id, volume_snapshot, snapshots);
        let record = CustomVolume {
            origin: volume::Origin::Copy(Box::new(copy)),
            description: source.description.clone(),
            owner: self.choose_owner(call, instance, source)?,
            // The volume gets exactly the creation time of the instance. By this time, a later refresh of the instance
            // tells these volumes from volumes that a user has copied separately.
            created_at: instance.created_at,
            ..empty_volume
        };
        let create_command = VolumeCommand::Create { volume: Box::new(record.clone()), snapshots: snapshots.clone() };
        self.apply_to_simulated_view(&Command::Volume(create_command)).map_err(|error| copy_error(source, &error))?;
        let ready_report = VolumeCommand::Report { id: record.id, epoch: record.epoch, report: Report::Ready };
        self.apply_to_simulated_view(&Command::Volume(ready_report))?;
        self.warnings
            .push(format!("the copy of storage volume {}/{} is named {pool}/{name}", source.pool, source.name));
        self.volumes.push(NewVolume { source_volume_id: source.id, record: record.clone(), snapshots });
        Ok(record)
    }

    /// Returns the pool for the copy of `volume`. If the root disk of the new instance is in another pool than that of
    /// the source instance, the volume follows the root disk. Otherwise the copy stays in the pool of `volume`.
    fn choose_pool(&self, instance: &Instance, volume: &CustomVolume) -> PoolName {
        let source_root_pool = self.simulated_view.root_pool(&self.source.project, &self.source.spec);
        match self.simulated_view.root_pool(&instance.project, &instance.spec) {
            Some(pool) if source_root_pool.as_ref() != Some(&pool) => pool,
            Some(_) | None => volume.pool.clone(),
        }
    }

    /// Returns the member that will own the new volumes, and therefore the instance.
    fn choose_owner(&self, call: &Call, instance: &Instance, volume: &CustomVolume) -> Result<NodeId, Error> {
        match self.volumes.first() {
            Some(first_volume) => Ok(first_volume.record.owner),
            None => owner::choose_preferring(&call.view, &instance.project, &instance.placement_target, volume.owner),
        }
    }

    /// Returns the snapshot of a volume that was taken together with a snapshot of the source instance.
    fn simultaneous_snapshot(
        &self,
        view: &StateView,
        instance_snapshot: SnapshotId,
        volume: VolumeId,
    ) -> Option<SnapshotId> {
        let time = view.snapshots.get(&(self.source.id, instance_snapshot))?.created_at;
        let mut snapshots = view.snapshots_of_volume(volume);
        snapshots.find(|snapshot| snapshot.is_ready() && snapshot.created_at == time).map(|snapshot| snapshot.id)
    }

    /// Applies a command to `simulated_view`, to find out whether the cluster would accept it.
    fn apply_to_simulated_view(&mut self, command: &Command) -> Result<(), Error> {
        self.simulated_view.check_new_snapshots(command).map_err(Error::Forbidden)?;
        let mut state = ClusterState::clone(&self.simulated_view);
        state.apply(command)?;
        self.simulated_view = StateView::new(self.simulated_view.version, Arc::new(state));
        Ok(())
    }

    /// Copies the volumes and then the instance. If either step fails, the new volumes are deleted.
    pub(super) async fn run(
        mut self,
        call: &Call,
        mut instance: Instance,
        handle: &OperationHandle,
    ) -> Result<(), Error> {
        let mut temporary_snapshots = Vec::new();
        let mut created_volumes = Vec::new();
        let copy_steps = async {
            self.snapshot_sources(call, &mut instance, &mut temporary_snapshots).await?;
            for NewVolume { source_volume_id: source, record, snapshots } in &self.volumes {
                let create_command =
                    VolumeCommand::Create { volume: Box::new(record.clone()), snapshots: snapshots.clone() };
                let creation = async {
                    call.propose(Command::Volume(create_command)).await?;
                    created_volumes.push(record.id);
                    wait::volume::created_or_delete(&call.tasks, record.id, handle).await
                };
                creation.await.map_err(|error| match call.view.volumes.get(source) {
                    Some(source) => copy_error(source, &error),
                    None => error,
                })?;
            }
            call.propose(Command::Instance(InstanceCommand::Create(Box::new(instance.clone())))).await?;
            wait::created(&call.tasks, instance.id, handle).await
        };
        let copy_result = Box::pin(copy_steps).await;
        for (volume, snapshot) in temporary_snapshots {
            delete_snapshot(call, volume, snapshot).await;
        }
        match copy_result {
            // An instance that only failed to start is kept.
            Err(error) if !call.latest_view().instances.get(&instance.id).is_some_and(Instance::has_root_volume) => {
                Err(new_volumes::delete_after_failure(call, &created_volumes, error).await)
            }
            outcome => {
                for NewVolume { record, .. } in &self.volumes {
                    call.publish_event("storage-volume-created", volume_resource::url(record), Some(&record.project));
                }
                outcome
            }
        }
    }

    /// If a guest may write during the copy, takes snapshots of the root disk and the volumes at one point in time, and
    /// makes them the sources of the copies. Adds the snapshots to `temporary_snapshots`.
    async fn snapshot_sources(
        &mut self,
        call: &Call,
        instance: &mut Instance,
        temporary_snapshots: &mut Vec<(VolumeId, SnapshotId)>,
    ) -> Result<(), Error> {
        let Origin::Copy(copy) = &mut instance.spec.origin else { return Ok(()) };
        let may_be_written =
            call.view.instance_group_of(&self.source).instances.iter().any(|user| user.is_running_or_starting());
        if copy.source_snapshot.is_some() || !may_be_written || call.view.volumes_to_back_up(&self.source).is_empty() {
            return Ok(());
        }
        let id = SnapshotId(uuid::Uuid::now_v7());
        let name = SnapshotName::new(format!("copy-{}", id.0.simple())).map_err(|why| Error::invalid("name", why))?;
        let created_at = clock::now();
        let expires_at = Timestamp(created_at.0 + SNAPSHOT_LIFETIME.as_secs() * 1_000_000);
        let create_command =
            SnapshotCommand::CreateWithVolumes { instance: self.source.id, id, name, at: created_at, expires_at };
        // `Call::propose` would refuse this command in a project that blocks snapshots. It is bypassed because these
        // snapshots are temporary, and such a project may still copy instances.
        call.tasks.propose(Command::Snapshot(create_command)).await?;
        // Wait until the snapshot is taken. If it fails, its record is deleted.
        wait::snapshot::taken_or_delete(&call.tasks, self.source.id.into(), id).await?;
        temporary_snapshots.push((self.source.id.into(), id));
        copy.source_snapshot = Some(id);
        let view = call.latest_view();
        for volume in call.view.volumes_of(&self.source) {
            let Some(volume_snapshot) = self.simultaneous_snapshot(&view, id, volume.id) else { continue };
            temporary_snapshots.push((volume.id, volume_snapshot));
            let new_volume = self.volumes.iter_mut().find(|new_volume| new_volume.source_volume_id == volume.id);
            if let Some(volume::Origin::Copy(copy)) = new_volume.map(|new_volume| &mut new_volume.record.origin) {
                copy.source_snapshot = Some(volume_snapshot);
            }
        }
        Ok(())
    }
}

async fn delete_snapshot(call: &Call, volume: VolumeId, snapshot: SnapshotId) {
    let Some(delete_command) = call.latest_view().volume(volume).map(|volume| volume.delete_snapshot_command(snapshot))
    else {
        return;
    };
    let deletion = async {
        call.tasks.propose(delete_command).await?;
        wait::snapshot::gone(&call.tasks, volume, snapshot).await
    };
    if let Err(error) = deletion.await {
        tracing::warn!(%volume, %snapshot, %error, "cannot delete the temporary snapshot of a copy; it will expire");
    }
}

fn copy_error(volume: &CustomVolume, error: &Error) -> Error {
    let CustomVolume { pool, name, .. } = volume;
    error.for_whole_request(format!(
        "cannot copy storage volume {pool}/{name}: {error} (`--device DEVICE,type=none` copies the instance without it)"
    ))
}

/// Refuses a refresh that would leave out a writable volume of the source, unless the user has chosen another device in
/// its place. The data would otherwise be lost, because the source is often deleted after the last refresh.
pub(super) fn check_refresh(view: &StateView, source: &Instance, copy: &Instance, body: &Post) -> Result<(), Error> {
    if body.source.share_disks {
        return Ok(());
    }
    let copy_volumes = view.volumes_of(copy);
    // An automatic copy is a volume that was copied as part of making `copy`.
    let is_automatic_copy = |device_config: &Map| {
        copy_volumes.iter().any(|volume| {
            copied_from(copy, volume).is_some() && device::refers_to_volume(device_config, &volume.pool, &volume.name)
        })
    };
    let mut copy_devices = view.expanded_devices(&copy.project, &copy.spec);
    // Also include the devices of type `none`, which expansion removes.
    copy_devices.extend(copy.spec.devices.clone());
    let source_devices = view.expanded_devices(&source.project, &source.spec);
    for source_volume in view.volumes_of(source) {
        let is_current = |volume: &&CustomVolume| {
            volume.id == source_volume.id || refreshed_from(view, copy, volume) == Some(source_volume.id)
        };
        if source_volume.content == Content::Iso || copy_volumes.iter().any(is_current) {
            continue;
        }
        for (name, device_config) in &source_devices {
            if !device::refers_to_volume(device_config, &source_volume.pool, &source_volume.name)
                || disk::READONLY.of(device_config)
            {
                continue;
            }
            let path = disk::PATH.text(device_config);
            let device_at_path =
                copy_devices.values().find(|copy_device| path.is_some() && disk::PATH.text(copy_device) == path);
            let was_replaced =
                device_at_path.or(copy_devices.get(name)).is_some_and(|copy_device| !is_automatic_copy(copy_device));
            // An automatic copy of a volume that the source used earlier does not count as a replacement: the refresh
            // would not update it, and the user would not notice.
            let is_replacement = |requested_device: &Map| {
                !device::refers_to_volume(requested_device, &source_volume.pool, &source_volume.name)
                    && !is_automatic_copy(requested_device)
            };
            let is_requested = body.devices.get(name).is_some_and(is_replacement);
            if !was_replaced && !is_requested {
                return Err(Error::Refused(format!(
                    "{} would not get the data of storage volume {}/{}, as it has no copy of its own. Make a new copy of {}, \
                     or refresh without that data: `--device {name},type=none`",
                    copy.name, source_volume.pool, source_volume.name, source.name
                )));
            }
        }
    }
    Ok(())
}

/// Refreshes the volumes of `copy` that were created as copies of the volumes of `source`, unless another instance uses
/// them too.
pub(super) async fn refresh_copied_volumes(
    call: &Call,
    source: InstanceId,
    copy: InstanceId,
    requested_source: &Source,
) -> Result<(), Error> {
    let view = call.latest_view();
    let Some((source, copy)) = view.instances.get(&source).zip(view.instances.get(&copy)) else { return Ok(()) };
    // A refresh from a snapshot (`INSTANCE/SNAPSHOT`) skips the volumes, because their current content does not match
    // the snapshot's root disk.
    if requested_source.source.contains('/') {
        return Ok(());
    }
    let source_volumes = view.volumes_of(source);
    for copy_volume in view.volumes_of(copy) {
        let origin = refreshed_from(&view, copy, copy_volume);
        let Some(source_volume) = source_volumes.iter().find(|source_volume| Some(source_volume.id) == origin) else {
            continue;
        };
        let owner_name = |volume: &CustomVolume| view.members.get(&volume.owner).map(|owner| owner.name.to_string());
        let body = basalt_types::volume::Post {
            name: copy_volume.name.to_string(),
            source: basalt_types::volume::Source {
                name: source_volume.name.to_string(),
                pool: source_volume.pool.to_string(),
                project: source.project.to_string(),
                location: owner_name(source_volume).unwrap_or_default(),
                refresh: true,
                refresh_exclude_older: requested_source.refresh_exclude_older,
                volume_only: requested_source.instance_only || requested_source.container_only,
                ..Default::default()
            },
            ..Default::default()
        };
        // Refresh the volume as if a client had sent `POST` for it, addressed to the member that owns it.
        let mut request = Call { view: call.latest_view(), ..call.clone() };
        request.parameters.target = owner_name(copy_volume);
        let pool = call.find_pool(copy_volume.pool.as_str())?;
        let refresh_result =
            match Box::pin(volume_copy::post(request, &pool, body)).await.map(|response| response.effect) {
                Ok(Effect::Started(operation)) => {
                    let operation = wait_for_operation(call, *operation).await;
                    if operation.succeeded() { Ok(()) } else { Err(Error::Refused(operation.err)) }
                }
                Ok(Effect::Completed | Effect::Created(_)) => Ok(()),
                Err(error) => Err(error),
            };
        if let Err(why) = refresh_result {
            let CustomVolume { pool, name, .. } = copy_volume;
            return Err(Error::Refused(format!(
                "the root disk is refreshed, but storage volume {pool}/{name} is not: {why}. Repeat the refresh"
            )));
        }
    }
    Ok(())
}
