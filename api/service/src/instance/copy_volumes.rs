//! Gives the copy of an instance its own copies of the storage volumes that it can write to.
//!
//! ```text
//!  check everything on a copy of the state --> snapshot, if a guest runs --> copy each volume, marked --> copy the instance
//! ```
//! As in a restore, the new volumes are marked until the instance is complete. After a failure, the volumes are
//! deleted. After a crash, this member, which owns them, deletes the marked volumes when it restarts.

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

/// Time after which the cluster deletes the temporary snapshots of a copy that a crash has interrupted. They cannot be
/// deleted while a copy reads them.
const SNAPSHOT_LIFETIME: Duration = Duration::from_secs(24 * 3600);

struct NewVolume {
    source: VolumeId,
    record: CustomVolume,
    snapshots: Vec<Snapshot<VolumeSpec>>,
}

/// The volumes that a copy will get.
pub(super) struct VolumeCopies {
    source: Instance,
    volumes: Vec<NewVolume>,
    /// The state in which the volumes already exist.
    pub(super) preview: StateView,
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
        let (source, point, spec) = copy::find_source(call, &instance.project, body)?;
        let original = Instance { spec, ..source.clone() };
        let mut warnings = Vec::new();
        let source_paths = shared_volumes::writable_host_paths(view, &original);
        for (name, path) in shared_volumes::writable_host_paths(view, instance) {
            if source_paths.iter().any(|(_, source_path)| *source_path == path) {
                set_aside::detach_or_mask(view, &instance.project, &mut instance.spec, &name);
                warnings.push(shared_volumes::host_path_warning(&name, &path));
            }
        }
        let mut planned =
            VolumeCopies { source, volumes: Vec::new(), preview: view.clone(), warnings: omission_warnings(warnings) };
        let devices = view.expanded_devices(&instance.project, &instance.spec);
        for volume in view.volumes_of(&original) {
            let mut volume_devices = devices.clone();
            volume_devices.retain(|_, properties| device::is_volume(properties, &volume.pool, &volume.name));
            if volume.content == Content::Iso || volume_devices.values().all(|user| disk::READONLY.of(user)) {
                continue;
            }
            let new = planned.plan_volume_copy(call, instance, volume, point, &body.source)?;
            for (name, mut properties) in volume_devices {
                device::set_volume(&mut properties, &new.pool, &new.name);
                // This overrides a device of a profile, which refers to the original.
                instance.spec.devices.insert(name, properties);
            }
        }
        if let Some(first) = planned.volumes.first() {
            call.forward_unless_local(first.record.owner)?;
            planned.apply_to_preview(&Command::Instance(InstanceCommand::Create(Box::new(instance.clone()))))?;
        }
        Ok(Some(planned))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.volumes.is_empty()
    }

    fn plan_volume_copy(
        &mut self,
        call: &Call,
        instance: &Instance,
        source: &CustomVolume,
        instance_point: Option<SnapshotId>,
        requested: &Source,
    ) -> Result<CustomVolume, Error> {
        let view = &call.view;
        host_access::check_volume(&call.caller, view, source)?;
        fail_if_some(wait::owner_offline_error(view, source.id))?;
        let pool = self.choose_pool(instance, source);
        let keeps_name = view.volume_project(&instance.project) != source.project;
        let name = new_volumes::choose_free_name(
            &self.preview,
            &pool,
            &instance.project,
            instance.name.as_str(),
            source.name.as_str(),
            keeps_name,
        )?;
        let mut config = config::for_copy(view, source, Default::default())?;
        config.insert(VOLATILE_RESTORES.to_string(), instance.id.to_string());
        let blank = record::new_volume(call, &pool, name.as_str(), source.content, volume::Origin::Empty, config)?;
        let without_snapshots = instance_point.is_some() || requested.instance_only || requested.container_only;
        let snapshots =
            if without_snapshots { Vec::new() } else { volume_copy::copied_snapshots(view, source, blank.id) };
        let point = instance_point.and_then(|point| self.simultaneous_snapshot(view, point, source.id));
        let (copy, snapshots) = volume_copy::plan_copy(source.id, point, snapshots);
        let record = CustomVolume {
            origin: volume::Origin::Copy(Box::new(copy)),
            description: source.description.clone(),
            owner: self.choose_owner(call, instance, source)?,
            // A refresh of the instance uses the equal timestamp to distinguish these volumes from those that a user
            // has copied.
            created_at: instance.created_at,
            ..blank
        };
        let create = VolumeCommand::Create { volume: Box::new(record.clone()), snapshots: snapshots.clone() };
        self.apply_to_preview(&Command::Volume(create)).map_err(|error| copy_error(source, &error))?;
        let ready = VolumeCommand::Report { id: record.id, epoch: record.epoch, report: Report::Ready };
        self.apply_to_preview(&Command::Volume(ready))?;
        self.warnings
            .push(format!("the copy of storage volume {}/{} is named {pool}/{name}", source.pool, source.name));
        self.volumes.push(NewVolume { source: source.id, record: record.clone(), snapshots });
        Ok(record)
    }

    /// Returns the pool of the copy's root disk if the request has chosen another one, or else that of the volume.
    fn choose_pool(&self, instance: &Instance, volume: &CustomVolume) -> PoolName {
        let of_source = self.preview.root_pool(&self.source.project, &self.source.spec);
        match self.preview.root_pool(&instance.project, &instance.spec) {
            Some(pool) if of_source.as_ref() != Some(&pool) => pool,
            Some(_) | None => volume.pool.clone(),
        }
    }

    /// Returns the member that will own the new volumes, and therefore the instance.
    fn choose_owner(&self, call: &Call, instance: &Instance, volume: &CustomVolume) -> Result<NodeId, Error> {
        match self.volumes.first() {
            Some(first) => Ok(first.record.owner),
            None => owner::choose_preferring(&call.view, &instance.project, &instance.target, volume.owner),
        }
    }

    /// Returns the snapshot of a volume that was taken together with a snapshot of the source.
    fn simultaneous_snapshot(&self, view: &StateView, point: SnapshotId, volume: VolumeId) -> Option<SnapshotId> {
        let time = view.snapshots.get(&(self.source.id, point))?.created_at;
        let mut snapshots = view.snapshots_of_volume(volume);
        snapshots.find(|snapshot| snapshot.is_ready() && snapshot.created_at == time).map(|snapshot| snapshot.id)
    }

    fn apply_to_preview(&mut self, command: &Command) -> Result<(), Error> {
        self.preview.check_new_snapshots(command).map_err(Error::Forbidden)?;
        let mut state = ClusterState::clone(&self.preview);
        state.apply(command)?;
        self.preview = StateView::new(self.preview.version, Arc::new(state));
        Ok(())
    }

    /// Copies the volumes and then the instance. If either step fails, the new volumes are deleted.
    pub(super) async fn run(
        mut self,
        call: &Call,
        mut instance: Instance,
        handle: &OperationHandle,
    ) -> Result<(), Error> {
        let mut temporary = Vec::new();
        let mut created_volumes = Vec::new();
        let copied = async {
            self.snapshot_sources(call, &mut instance, &mut temporary).await?;
            for NewVolume { source, record, snapshots } in &self.volumes {
                let create = VolumeCommand::Create { volume: Box::new(record.clone()), snapshots: snapshots.clone() };
                let creation = async {
                    call.propose(Command::Volume(create)).await?;
                    created_volumes.push(record.id);
                    wait::volume::created_or_abandon(&call.tasks, record.id, handle).await
                };
                creation.await.map_err(|error| match call.view.volumes.get(source) {
                    Some(source) => copy_error(source, &error),
                    None => error,
                })?;
            }
            call.propose(Command::Instance(InstanceCommand::Create(Box::new(instance.clone())))).await?;
            wait::created(&call.tasks, instance.id, handle).await
        };
        let copied = Box::pin(copied).await;
        for (volume, snapshot) in temporary {
            delete_snapshot(call, volume, snapshot).await;
        }
        match copied {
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
    /// makes them the sources of the copies. Adds the snapshots to `temporary`.
    async fn snapshot_sources(
        &mut self,
        call: &Call,
        instance: &mut Instance,
        temporary: &mut Vec<(VolumeId, SnapshotId)>,
    ) -> Result<(), Error> {
        let Origin::Copy(copy) = &mut instance.spec.origin else { return Ok(()) };
        let may_be_written = call.view.group_of(&self.source).instances.iter().any(|user| user.may_run());
        if copy.point.is_some() || !may_be_written || call.view.volumes_to_back_up(&self.source).is_empty() {
            return Ok(());
        }
        let id = SnapshotId(uuid::Uuid::now_v7());
        let name = SnapshotName::new(format!("copy-{}", id.0.simple())).map_err(|why| Error::invalid("name", why))?;
        let at = clock::now();
        let expires_at = Timestamp(at.0 + SNAPSHOT_LIFETIME.as_secs() * 1_000_000);
        let create = SnapshotCommand::CreateWithVolumes { instance: self.source.id, id, name, at, expires_at };
        // Bypasses the check in `Call::propose`: a project that blocks snapshots may still copy, as these are
        // temporary.
        call.tasks.propose(Command::Snapshot(create)).await?;
        wait::snapshot::taken_or_delete(&call.tasks, self.source.id.into(), id).await?;
        temporary.push((self.source.id.into(), id));
        copy.point = Some(id);
        let view = call.latest_view();
        for volume in call.view.volumes_of(&self.source) {
            let Some(point) = self.simultaneous_snapshot(&view, id, volume.id) else { continue };
            temporary.push((volume.id, point));
            let new = self.volumes.iter_mut().find(|new| new.source == volume.id);
            if let Some(volume::Origin::Copy(copy)) = new.map(|new| &mut new.record.origin) {
                copy.point = Some(point);
            }
        }
        Ok(())
    }
}

async fn delete_snapshot(call: &Call, volume: VolumeId, snapshot: SnapshotId) {
    let Some(delete) = call.latest_view().volume(volume).map(|volume| volume.delete_snapshot_command(snapshot)) else {
        return;
    };
    let deleted = async {
        call.tasks.propose(delete).await?;
        wait::snapshot::gone(&call.tasks, volume, snapshot).await
    };
    if let Err(error) = deleted.await {
        tracing::warn!(%volume, %snapshot, %error, "cannot delete the temporary snapshot of a copy; it will expire");
    }
}

fn copy_error(volume: &CustomVolume, error: &Error) -> Error {
    let CustomVolume { pool, name, .. } = volume;
    Error::Refused(format!(
        "cannot copy storage volume {pool}/{name}: {error} (`--device DEVICE,type=none` copies the instance without it)"
    ))
}

/// Refuses a refresh that would leave out a writable volume of the source, unless the user has chosen another device in
/// its place. The source is often deleted after the last refresh.
pub(super) fn check_refresh(view: &StateView, source: &Instance, copy: &Instance, body: &Post) -> Result<(), Error> {
    if body.source.share_disks {
        return Ok(());
    }
    let own_volumes = view.volumes_of(copy);
    let is_automatic_copy = |properties: &Map| {
        own_volumes
            .iter()
            .any(|own| copied_from(copy, own).is_some() && device::is_volume(properties, &own.pool, &own.name))
    };
    let mut own_devices = view.expanded_devices(&copy.project, &copy.spec);
    // Also include the devices of type `none`, which expansion removes.
    own_devices.extend(copy.spec.devices.clone());
    let devices = view.expanded_devices(&source.project, &source.spec);
    for original in view.volumes_of(source) {
        let is_current =
            |own: &&CustomVolume| own.id == original.id || refreshed_from(view, copy, own) == Some(original.id);
        if original.content == Content::Iso || own_volumes.iter().any(is_current) {
            continue;
        }
        for (name, properties) in &devices {
            if !device::is_volume(properties, &original.pool, &original.name) || disk::READONLY.of(properties) {
                continue;
            }
            let path = disk::PATH.text(properties);
            let at_path = own_devices.values().find(|own| path.is_some() && disk::PATH.text(own) == path);
            let was_replaced = at_path.or(own_devices.get(name)).is_some_and(|own| !is_automatic_copy(own));
            // The copy of an earlier volume of the source is no replacement: it would silently stay outdated.
            let is_replacement =
                |asked: &Map| !device::is_volume(asked, &original.pool, &original.name) && !is_automatic_copy(asked);
            let is_requested = body.devices.get(name).is_some_and(is_replacement);
            if !was_replaced && !is_requested {
                return Err(Error::Refused(format!(
                    "{} would not get the data of storage volume {}/{}, as it has no copy of its own. Make a new copy of {}, \
                     or refresh without that data: `--device {name},type=none`",
                    copy.name, original.pool, original.name, source.name
                )));
            }
        }
    }
    Ok(())
}

/// Refreshes the volumes that `copy` got as copies of those of `source`, unless another instance uses them too.
pub(super) async fn refresh_copied_volumes(
    call: &Call,
    source: InstanceId,
    copy: InstanceId,
    requested: &Source,
) -> Result<(), Error> {
    let view = call.latest_view();
    let Some((source, copy)) = view.instances.get(&source).zip(view.instances.get(&copy)) else { return Ok(()) };
    // A refresh from a snapshot skips the volumes, because their current content does not match the snapshot's root
    // disk.
    if requested.source.contains('/') {
        return Ok(());
    }
    let originals = view.volumes_of(source);
    for own in view.volumes_of(copy) {
        let origin = refreshed_from(&view, copy, own);
        let Some(original) = originals.iter().find(|original| Some(original.id) == origin) else { continue };
        let member = |volume: &CustomVolume| view.members.get(&volume.owner).map(|member| member.name.to_string());
        let body = basalt_types::volume::Post {
            name: own.name.to_string(),
            source: basalt_types::volume::Source {
                name: original.name.to_string(),
                pool: original.pool.to_string(),
                project: source.project.to_string(),
                location: member(original).unwrap_or_default(),
                refresh: true,
                refresh_exclude_older: requested.refresh_exclude_older,
                volume_only: requested.instance_only || requested.container_only,
                ..Default::default()
            },
            ..Default::default()
        };
        let mut request = Call { view: call.latest_view(), ..call.clone() };
        request.parameters.target = member(own);
        let pool = call.find_pool(own.pool.as_str())?;
        let refreshed = match Box::pin(volume_copy::post(request, &pool, body)).await.map(|done| done.effect) {
            Ok(Effect::Started(operation)) => {
                let operation = wait_for_operation(call, *operation).await;
                if operation.succeeded() { Ok(()) } else { Err(Error::Refused(operation.err)) }
            }
            Ok(Effect::Completed | Effect::Created(_)) => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(why) = refreshed {
            let CustomVolume { pool, name, .. } = own;
            return Err(Error::Refused(format!(
                "the root disk is refreshed, but storage volume {pool}/{name} is not: {why}. Repeat the refresh"
            )));
        }
    }
    Ok(())
}
