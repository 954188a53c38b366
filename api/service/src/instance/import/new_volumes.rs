//! Restores an instance with the storage volumes that were saved with it, from a backup target or from files. They always
//! become new volumes.
//!
//! ```text
//!  check everything on a copy of the state --> restore each volume, marked --> restore the instance: removes the marks
//! ```
//! After a failure, the volumes are deleted. After a crash, this member deletes the marked ones when it starts again.

use std::sync::Arc;

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::Instance;
use basalt_model::keys::disk;
use basalt_model::keys::volume::VOLATILE_RESTORES;
use basalt_model::snapshot::{Snapshot, VolumeSpec};
use basalt_model::volume::{CustomVolume, Report};
use basalt_model::{ClusterState, Command, PoolName, ProjectName, StateView, VolumeId, VolumeName, device};
use basalt_port::backups::BackupFile;
use basalt_types::backup_file::{AttachedVolume, Index};
use basalt_types::operation::Operation;
use basalt_types::{Devices, Map};

use super::{ImportOptions, coexists_with_original, records_without_shared_disks};
use crate::backup::addresses::Addresses;
use crate::backup::progress::ReceivedBytes;
use crate::backup::restore::{Restore, RestoredRecord};
use crate::call::Call;
use crate::error::Error;
use crate::instance::set_aside;
use crate::operation::OperationHandle;
use crate::volume::edit;
use crate::volume::import::build_records;
use crate::{instance_resource, volume_resource, wait};

/// Length of a generated name, without its number.
const MAX_NAME_STEM_CHARS: usize = 56;

/// An instance to restore: its record, those of its snapshots, and the content.
pub(crate) type InstanceToRestore = (Instance, Vec<Snapshot>, Box<dyn BackupFile>);

pub(crate) struct NewVolume {
    pub(crate) record: CustomVolume,
    saved: AttachedVolume,
    snapshots: Vec<Snapshot<VolumeSpec>>,
    file: Box<dyn BackupFile>,
}

/// The volumes that a restore will create.
pub(crate) struct NewVolumes {
    /// The request, with a view in which the volumes already exist.
    pub(crate) preview: Call,
    /// The index of the instance, whose devices refer to the new volumes.
    pub(crate) index: Index,
    pub(crate) volumes: Vec<NewVolume>,
    /// The addresses that the instance gets back if they are free.
    addresses: Addresses,
    warnings: Vec<String>,
    /// The command that restores the instance without its volumes, which error messages suggest.
    alternative_command: &'static str,
}

impl NewVolumes {
    /// Chooses names and pools for the volumes that `index` lists, whose `files` are in that order. Nothing is changed yet.
    pub(crate) fn plan(
        call: &Call,
        options: &ImportOptions,
        index: Index,
        files: Vec<Box<dyn BackupFile>>,
        alternative: &'static str,
    ) -> Result<Self, Error> {
        let saved = index.volumes.clone();
        let preview = call.clone();
        let addresses = if coexists_with_original(&call.view, options, &index) {
            Addresses::new()
        } else {
            index.addresses.clone()
        };
        let mut planned = NewVolumes {
            preview,
            index,
            addresses,
            volumes: Vec::new(),
            warnings: Vec::new(),
            alternative_command: alternative,
        };
        for (volume, file) in saved.iter().zip(files) {
            planned.plan_volume(options, volume, file)?;
        }
        let pairs = || saved.iter().zip(planned.volumes.iter().map(|find_new_volume| &find_new_volume.record));
        let config = &mut planned.index.config;
        if let Some(found) = &mut config.container {
            let find_new_volume = |name: &String, _: &Map| pairs().find(|(old, _)| old.devices.contains(name));
            redirect_devices(&mut found.devices, &mut found.expanded_devices, find_new_volume);
        }
        // A snapshot may have the volume under another device, or another volume under the same device.
        for found in &mut config.snapshots {
            let find_new_volume = |_: &String, properties: &Map| pairs().find(|(old, _)| refers_to(properties, old));
            redirect_devices(&mut found.devices, &mut found.expanded_devices, find_new_volume);
        }
        Ok(planned)
    }

    fn plan_volume(
        &mut self,
        options: &ImportOptions,
        saved: &AttachedVolume,
        file: Box<dyn BackupFile>,
    ) -> Result<(), Error> {
        let call = &self.preview;
        let pool = super::choose_pool(&call.view, &options.project, &options.pool, file.index())?;
        let instance = if options.name.is_empty() { &self.index.name } else { &options.name };
        let replaces_original = !coexists_with_original(&call.view, options, &self.index);
        let name = choose_free_name(&call.view, &pool, &options.project, instance, &saved.name, replaces_original)?;
        let (volume, snapshots, left_out) =
            build_records(call, &call.find_pool(pool.as_str())?, name.as_str(), file.index())?;
        self.warnings.extend(left_out.into_iter().chain(edit::unenforced_size_warning(call, &volume)));
        if (pool.as_str(), name.as_str()) != (saved.pool.as_str(), saved.name.as_str()) {
            let old = format!("{}/{}", saved.pool, saved.name);
            self.warnings.push(format!("storage volume {old} is being restored as {pool}/{name}"));
        }
        let id = volume.id;
        let epoch = volume.epoch;
        self.apply_to_preview(&Command::Volume(VolumeCommand::Create {
            volume: Box::new(volume.clone()),
            snapshots: snapshots.clone(),
        }))?;
        self.apply_to_preview(&Command::Volume(VolumeCommand::Report { id, epoch, report: Report::Ready }))?;
        self.volumes.push(NewVolume { record: volume, saved: saved.clone(), snapshots, file });
        Ok(())
    }

    fn apply_to_preview(&mut self, command: &Command) -> Result<(), Error> {
        let mut state = ClusterState::clone(&self.preview.view);
        state.apply(command)?;
        self.preview.view = StateView::new(self.preview.view.version, Arc::new(state));
        Ok(())
    }

    /// Returns the records of the instance and its snapshots, which have no volumes of other instances, and warnings.
    pub(crate) fn instance_records(
        &self,
        options: &ImportOptions,
    ) -> Result<(Instance, Vec<Snapshot>, Vec<String>), Error> {
        let own: Vec<VolumeId> = self.volumes.iter().map(|new| new.record.id).collect();
        let (mut instance, snapshots, mut warnings) =
            records_without_shared_disks(&self.preview, options, &self.index, &own)?;
        set_aside::remember_addresses(&mut instance.spec, &self.addresses);
        warnings.extend_from_slice(&self.warnings);
        Ok((instance, snapshots, warnings))
    }

    /// Checks the name, the quotas and the restrictions of the instance before any data is read.
    pub(crate) fn check_instance(&mut self, (instance, snapshots, _): &InstanceToRestore) -> Result<(), Error> {
        let instance = Box::new(instance.clone());
        let snapshots = snapshots.clone();
        self.apply_to_preview(&Command::Instance(InstanceCommand::Import { instance, snapshots }))
    }

    /// Starts the operation that restores everything. See [`Restore::start`].
    pub(crate) async fn start(
        mut self,
        root: InstanceToRestore,
        call: Call,
        received_bytes: Option<ReceivedBytes>,
    ) -> Result<Operation, Error> {
        if self.volumes.is_empty() {
            let (instance, snapshots, file) = root;
            return Restore { record: RestoredRecord::Instance(Box::new(instance), snapshots, self.addresses), file }
                .start(call, received_bytes)
                .await;
        }
        self.check_instance(&root)?;
        let instance = root.0.clone();
        let new = instance_resource::creation_operation_spec(&instance.name, &instance.project);
        Ok(call.service.clone().start_operation(new, |handle| async move {
            let restored = self.restore(root, &call, &handle).await?;
            let view = call.latest_view();
            for volume in restored.iter().filter_map(|id| view.volumes.get(id)) {
                call.publish_event("storage-volume-created", volume_resource::url(volume), Some(&volume.project));
            }
            call.publish_instance_event("instance-created", &instance);
            Ok(serde_json::Map::new())
        }))
    }

    /// Restores the volumes and then the instance, and returns the volumes. If either step fails, the new volumes are
    /// deleted.
    pub(crate) async fn restore(
        self,
        root: InstanceToRestore,
        call: &Call,
        handle: &OperationHandle,
    ) -> Result<Vec<VolumeId>, Error> {
        let NewVolumes { volumes, addresses, alternative_command: alternative, .. } = self;
        let mut created_volumes = Vec::new();
        let restored = async {
            let (instance, snapshots, file) = root;
            for NewVolume { mut record, saved, snapshots, file } in volumes {
                created_volumes.push(record.id);
                record.config.insert(VOLATILE_RESTORES.to_string(), instance.id.to_string());
                let restore = Restore { record: RestoredRecord::Volume(Box::new(record), snapshots), file };
                restore.run(call, handle).await.map_err(|error| volume_restore_error(&saved, &error, alternative))?;
            }
            Restore { record: RestoredRecord::Instance(Box::new(instance), snapshots, addresses), file }
                .run(call, handle)
                .await
        };
        match Box::pin(restored).await {
            Ok(()) => Ok(created_volumes),
            Err(error) => Err(delete_after_failure(call, &created_volumes, error).await),
        }
    }
}

/// Returns a free name for the volume `old` of a new instance: the old name if it is free and `may_keep` is set, or
/// else one that starts with the instance's name.
pub(crate) fn choose_free_name(
    view: &StateView,
    pool: &PoolName,
    project: &ProjectName,
    instance: &str,
    old: &str,
    may_keep: bool,
) -> Result<VolumeName, Error> {
    let stem: String = format!("{instance}-{old}").chars().take(MAX_NAME_STEM_CHARS).collect();
    let old = may_keep.then(|| old.to_owned());
    let numbered = (2..view.volumes.len() + 2).map(|number| format!("{stem}-{number}"));
    let mut names = old.into_iter().chain([stem.clone()]).chain(numbered).filter_map(|name| VolumeName::new(name).ok());
    let free = names.find(|name| view.volumes_named(pool, project, name).next().is_none());
    free.ok_or_else(|| Error::invalid("name", format!("{stem:?} is not a valid name for a storage volume")))
}

fn refers_to(properties: &Map, volume: &AttachedVolume) -> bool {
    // A directory in the volume may follow its name.
    let name = disk::SOURCE.text(properties).and_then(|source| source.split('/').next());
    (disk::POOL.text(properties), name) == (Some(&volume.pool), Some(&volume.name))
}

/// Makes each device refer to the volume that `find_new_volume` finds for it, if any.
fn redirect_devices<'a>(
    own: &mut Devices,
    expanded: &mut Devices,
    find_new_volume: impl Fn(&String, &Map) -> Option<(&'a AttachedVolume, &'a CustomVolume)>,
) {
    for (name, properties) in expanded {
        let Some((_, volume)) = find_new_volume(name, properties) else { continue };
        device::set_volume(properties, &volume.pool, &volume.name);
        // This overrides a device of a profile, which refers to the original.
        own.insert(name.clone(), properties.clone());
    }
}

/// Returns the error for a volume that cannot be restored. It uses the name in the backup, because the new volume does
/// not exist after a failure.
pub(crate) fn volume_restore_error(volume: &AttachedVolume, error: &Error, alternative: &str) -> Error {
    let AttachedVolume { pool, name, devices, .. } = volume;
    let device = devices.first().map(|device| format!(" of device {device}")).unwrap_or_default();
    Error::Refused(format!("storage volume {pool}/{name}{device}: {error} (`{alternative}` omits the volumes)"))
}

/// Deletes the volumes of a failed restore or copy. Returns its error, which also names those that remain.
pub(crate) async fn delete_after_failure(call: &Call, volumes: &[VolumeId], mut error: Error) -> Error {
    for id in volumes {
        if let Err(why) = delete_and_wait(call, &[*id]).await
            && let Some(CustomVolume { pool, name, .. }) = call.latest_view().volumes.get(id)
        {
            error = Error::Refused(format!("{error}; cannot delete the new storage volume {pool}/{name}: {why}"));
        }
    }
    error
}

/// Deletes volumes that no instance uses, and waits until they are gone.
pub(crate) async fn delete_and_wait(call: &Call, volumes: &[VolumeId]) -> Result<(), Error> {
    for &id in volumes {
        call.propose(Command::Volume(VolumeCommand::Delete { id })).await?;
        wait::volume::gone(&call.tasks, id).await?;
    }
    Ok(())
}
