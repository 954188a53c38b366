//! Restores an instance with the storage volumes that were saved with it, from a backup target or from files. The
//! volumes are always restored as new volumes.
//!
//! ```text
//!  check everything on a copy of the state --> restore each volume, marked --> restore the instance: removes the marks
//! ```
//! The new volumes are marked with the key `VOLATILE_RESTORES` until the instance is complete. After a failure, they
//! are deleted. After a crash, this member deletes the marked volumes when it starts again.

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

/// Maximum length of a generated volume name, without the number that may be appended to make it unique.
const MAX_NAME_STEM_CHARS: usize = 56;

/// An instance to restore: its record, those of its snapshots, and the content.
pub(crate) type InstanceToRestore = (Instance, Vec<Snapshot>, Box<dyn BackupFile>);

pub(crate) struct NewVolume {
    pub(crate) record: CustomVolume,
    /// The volume's entry in the backup of the instance.
    backup_entry: AttachedVolume,
    snapshots: Vec<Snapshot<VolumeSpec>>,
    file: Box<dyn BackupFile>,
}

/// The volumes that a restore will create.
pub(crate) struct NewVolumes {
    /// The request, with a view in which the volumes already exist.
    pub(crate) simulated_call: Call,
    /// The index of the instance, whose devices refer to the new volumes.
    pub(crate) index: Index,
    pub(crate) volumes: Vec<NewVolume>,
    /// The addresses that the instance gets back if they are free.
    addresses: Addresses,
    warnings: Vec<String>,
    /// The command that restores the instance without its volumes, which error messages suggest.
    command_without_volumes: &'static str,
}

impl NewVolumes {
    /// Chooses names and pools for the volumes that `index` lists. `files` are the backups of these volumes, in the
    /// same order. Nothing is changed yet.
    pub(crate) fn plan(
        call: &Call,
        options: &ImportOptions,
        index: Index,
        files: Vec<Box<dyn BackupFile>>,
        command_without_volumes: &'static str,
    ) -> Result<Self, Error> {
        let saved_volumes = index.volumes.clone();
        let simulated_call = call.clone();
        let addresses = if coexists_with_original(&call.view, options, &index) {
            Addresses::new()
        } else {
            index.addresses.clone()
        };
        let mut new_volumes = NewVolumes {
            simulated_call,
            index,
            addresses,
            volumes: Vec::new(),
            warnings: Vec::new(),
            command_without_volumes,
        };
        for (volume, file) in saved_volumes.iter().zip(files) {
            new_volumes.plan_volume(options, volume, file)?;
        }
        let saved_and_new_volumes =
            || saved_volumes.iter().zip(new_volumes.volumes.iter().map(|volume| &volume.record));
        let config = &mut new_volumes.index.config;
        // In the backup format, `container` describes the instance, even if that is a VM.
        if let Some(saved_instance) = &mut config.container {
            let find_new_volume = |name: &String, _: &Map| {
                saved_and_new_volumes().find(|(saved_volume, _)| saved_volume.devices.contains(name))
            };
            redirect_devices(&mut saved_instance.devices, &mut saved_instance.expanded_devices, find_new_volume);
        }
        // Match the devices of snapshots by pool and volume name. Their device names are not reliable: when the
        // snapshot was taken, a device of the same name may have referred to another volume.
        for saved_snapshot in &mut config.snapshots {
            let find_new_volume = |_: &String, device_config: &Map| {
                saved_and_new_volumes().find(|(saved_volume, _)| refers_to(device_config, saved_volume))
            };
            redirect_devices(&mut saved_snapshot.devices, &mut saved_snapshot.expanded_devices, find_new_volume);
        }
        Ok(new_volumes)
    }

    fn plan_volume(
        &mut self,
        options: &ImportOptions,
        saved_volume: &AttachedVolume,
        file: Box<dyn BackupFile>,
    ) -> Result<(), Error> {
        let call = &self.simulated_call;
        let pool = super::choose_pool(&call.view, &options.project, &options.pool, file.index())?;
        let instance_name = if options.name.is_empty() { &self.index.name } else { &options.name };
        let replaces_original = !coexists_with_original(&call.view, options, &self.index);
        let name = choose_free_name(
            &call.view,
            &pool,
            &options.project,
            instance_name,
            &saved_volume.name,
            replaces_original,
        )?;
        let (volume, snapshots, omissions) =
            build_records(call, &call.find_pool(pool.as_str())?, name.as_str(), file.index())?;
        self.warnings.extend(omissions.into_iter().chain(edit::unenforced_size_warning(call, &volume)));
        if (pool.as_str(), name.as_str()) != (saved_volume.pool.as_str(), saved_volume.name.as_str()) {
            let old_path = format!("{}/{}", saved_volume.pool, saved_volume.name);
            self.warnings.push(format!("storage volume {old_path} is being restored as {pool}/{name}"));
        }
        let id = volume.id;
        let epoch = volume.epoch;
        self.apply_to_simulated_view(&Command::Volume(VolumeCommand::Create {
            volume: Box::new(volume.clone()),
            snapshots: snapshots.clone(),
        }))?;
        self.apply_to_simulated_view(&Command::Volume(VolumeCommand::Report { id, epoch, report: Report::Ready }))?;
        self.volumes.push(NewVolume { record: volume, backup_entry: saved_volume.clone(), snapshots, file });
        Ok(())
    }

    fn apply_to_simulated_view(&mut self, command: &Command) -> Result<(), Error> {
        let mut state = ClusterState::clone(&self.simulated_call.view);
        state.apply(command)?;
        self.simulated_call.view = StateView::new(self.simulated_call.view.version, Arc::new(state));
        Ok(())
    }

    /// Returns the records of the instance and its snapshots, with the volumes of other instances detached, and the
    /// warnings for the user.
    pub(crate) fn instance_records(
        &self,
        options: &ImportOptions,
    ) -> Result<(Instance, Vec<Snapshot>, Vec<String>), Error> {
        let new_volume_ids: Vec<VolumeId> = self.volumes.iter().map(|volume| volume.record.id).collect();
        let (mut instance, snapshots, mut warnings) =
            records_without_shared_disks(&self.simulated_call, options, &self.index, &new_volume_ids)?;
        // The restore disables (sets aside) interfaces whose saved settings have become invalid. Record their
        // addresses, so that they get them back when they are connected again.
        set_aside::remember_addresses(&mut instance.spec, &self.addresses);
        warnings.extend_from_slice(&self.warnings);
        Ok((instance, snapshots, warnings))
    }

    /// Checks the name, the quotas and the restrictions of the instance before any data is read.
    pub(crate) fn check_instance(&mut self, (instance, snapshots, _): &InstanceToRestore) -> Result<(), Error> {
        let instance = Box::new(instance.clone());
        let snapshots = snapshots.clone();
        self.apply_to_simulated_view(&Command::Instance(InstanceCommand::Import { instance, snapshots }))
    }

    /// Starts the operation that restores everything. See [`Restore::start`].
    pub(crate) async fn start(
        mut self,
        instance_to_restore: InstanceToRestore,
        call: Call,
        received_bytes: Option<ReceivedBytes>,
    ) -> Result<Operation, Error> {
        if self.volumes.is_empty() {
            let (instance, snapshots, file) = instance_to_restore;
            return Restore { record: RestoredRecord::Instance(Box::new(instance), snapshots, self.addresses), file }
                .start(call, received_bytes)
                .await;
        }
        self.check_instance(&instance_to_restore)?;
        let instance = instance_to_restore.0.clone();
        let operation_spec = instance_resource::creation_operation_spec(&instance.name, &instance.project);
        Ok(call.service.clone().start_operation(operation_spec, |handle| async move {
            let volume_ids = self.restore(instance_to_restore, &call, &handle).await?;
            let view = call.latest_view();
            for volume in volume_ids.iter().filter_map(|id| view.volumes.get(id)) {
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
        instance_to_restore: InstanceToRestore,
        call: &Call,
        handle: &OperationHandle,
    ) -> Result<Vec<VolumeId>, Error> {
        let NewVolumes { volumes, addresses, command_without_volumes, .. } = self;
        let mut created_volumes = Vec::new();
        let restore_steps = async {
            let (instance, snapshots, file) = instance_to_restore;
            for NewVolume { mut record, backup_entry: saved, snapshots, file } in volumes {
                created_volumes.push(record.id);
                record.config.insert(VOLATILE_RESTORES.to_string(), instance.id.to_string());
                let restore = Restore { record: RestoredRecord::Volume(Box::new(record), snapshots), file };
                restore
                    .run(call, handle)
                    .await
                    .map_err(|error| volume_restore_error(&saved, &error, command_without_volumes))?;
            }
            Restore { record: RestoredRecord::Instance(Box::new(instance), snapshots, addresses), file }
                .run(call, handle)
                .await
        };
        match Box::pin(restore_steps).await {
            Ok(()) => Ok(created_volumes),
            Err(error) => Err(delete_after_failure(call, &created_volumes, error).await),
        }
    }
}

/// Returns a free name for a volume of a new instance: `old_name` if it is free and `may_keep_name` is set, or else a
/// name that starts with the instance's name.
pub(crate) fn choose_free_name(
    view: &StateView,
    pool: &PoolName,
    project: &ProjectName,
    instance_name: &str,
    old_name: &str,
    may_keep_name: bool,
) -> Result<VolumeName, Error> {
    let stem: String = format!("{instance_name}-{old_name}").chars().take(MAX_NAME_STEM_CHARS).collect();
    let unchanged_name = may_keep_name.then(|| old_name.to_owned());
    let numbered_names = (2..view.volumes.len() + 2).map(|number| format!("{stem}-{number}"));
    let mut names = unchanged_name
        .into_iter()
        .chain([stem.clone()])
        .chain(numbered_names)
        .filter_map(|name| VolumeName::new(name).ok());
    let free_name = names.find(|name| view.volumes_named(pool, project, name).next().is_none());
    free_name.ok_or_else(|| Error::invalid("name", format!("{stem:?} is not a valid name for a storage volume")))
}

fn refers_to(device_config: &Map, volume: &AttachedVolume) -> bool {
    // The `source` may name a directory in the volume, as `VOLUME/DIRECTORY`.
    let name = disk::SOURCE.text(device_config).and_then(|source| source.split('/').next());
    (disk::POOL.text(device_config), name) == (Some(&volume.pool), Some(&volume.name))
}

/// Makes each device refer to the new volume that `find_new_volume` returns for it, if any. `expanded_devices` includes
/// the devices of profiles, and `local_devices` does not.
fn redirect_devices<'a>(
    local_devices: &mut Devices,
    expanded_devices: &mut Devices,
    find_new_volume: impl Fn(&String, &Map) -> Option<(&'a AttachedVolume, &'a CustomVolume)>,
) {
    for (name, device_config) in expanded_devices {
        let Some((_, volume)) = find_new_volume(name, device_config) else { continue };
        device::set_volume(device_config, &volume.pool, &volume.name);
        // If the device comes from a profile, that profile refers to the original volume. A local device overrides it.
        local_devices.insert(name.clone(), device_config.clone());
    }
}

/// Returns the error for a volume that cannot be restored. It uses the name in the backup, because the new volume does
/// not exist after a failure.
pub(crate) fn volume_restore_error(volume: &AttachedVolume, error: &Error, command_without_volumes: &str) -> Error {
    let AttachedVolume { pool, name, devices, .. } = volume;
    let device = devices.first().map(|device| format!(" of device {device}")).unwrap_or_default();
    error.for_whole_request(format!(
        "storage volume {pool}/{name}{device}: {error} (`{command_without_volumes}` omits the volumes)"
    ))
}

/// Deletes the volumes of a failed restore or copy. Returns `error`, extended by the names of the volumes that could
/// not be deleted.
pub(crate) async fn delete_after_failure(call: &Call, volumes: &[VolumeId], mut error: Error) -> Error {
    for id in volumes {
        if let Err(why) = delete_and_wait(call, &[*id]).await
            && let Some(CustomVolume { pool, name, .. }) = call.latest_view().volumes.get(id)
        {
            error =
                error.for_whole_request(format!("{error}; cannot delete the new storage volume {pool}/{name}: {why}"));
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
