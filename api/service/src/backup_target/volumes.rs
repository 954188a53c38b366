//! Restores the storage volumes in the backup of an instance. They always become new volumes.
//!
//! ```text
//!  check everything on a copy of the state --> restore each volume, marked --> restore the instance: removes the marks
//! ```
//! After a failure, the volumes are deleted. After a crash, this member deletes the marked ones when it starts again.

use std::sync::Arc;

use basalt_model::command::{InstanceCommand, VolumeCommand};
use basalt_model::instance::Instance;
use basalt_model::keys::volume::VOLATILE_RESTORES;
use basalt_model::level::LEVEL_10;
use basalt_model::volume::{CustomVolume, Report};
use basalt_model::{BackupTargetName, ClusterState, Command, PoolName, StateView, VolumeId, VolumeName, device};
use basalt_port::backups::BackupFile;
use basalt_types::backup_file::{AttachedVolume, Index};

use super::visible;
use crate::backup::restore::{Record, Restore};
use crate::call::Call;
use crate::error::Error;
use crate::instance::import::{self, ImportOptions};
use crate::operation::Handle;
use crate::volume::import::record;
use crate::wait;

/// Length of a generated name, without its number.
const NAME_CHARS: usize = 56;

/// The volumes that a restore will create.
pub(super) struct NewVolumes {
    /// The request, with a view in which the volumes already exist.
    pub(super) preview: Call,
    /// The index of the instance, whose devices refer to the new volumes.
    pub(super) index: Index,
    pub(super) volumes: Vec<(CustomVolume, Box<dyn BackupFile>)>,
    pub(super) warnings: Vec<String>,
}

impl NewVolumes {
    /// Opens the volumes that `index` lists, and chooses their names and pools. Nothing is changed yet.
    pub(super) async fn plan(
        call: &Call,
        (backup_target, check): (&BackupTargetName, bool),
        wanted: &ImportOptions,
        index: Index,
    ) -> Result<Self, Error> {
        let saved = index.volumes.clone();
        if !saved.is_empty() && call.view.feature_level < LEVEL_10 {
            let why = "the backup includes storage volumes: upgrade all members first, or use --instance-only";
            return Err(Error::Refused(why.into()));
        }
        let mut planned = NewVolumes { preview: call.clone(), index, volumes: Vec::new(), warnings: Vec::new() };
        for volume in saved {
            let file = visible::open(call, backup_target, &volume.id, check).await;
            planned.add(wanted, &volume, file.map_err(|error| failed(&volume.name, &error))?)?;
        }
        Ok(planned)
    }

    fn add(&mut self, wanted: &ImportOptions, saved: &AttachedVolume, file: Box<dyn BackupFile>) -> Result<(), Error> {
        let call = &self.preview;
        let pool = import::pool(&call.view, &wanted.project, &wanted.pool, file.index())?;
        let name = self.free_name(wanted, &pool, &saved.name)?;
        let (volume, _, left_out) = record(call, &call.pool(pool.as_str())?, name.as_str(), file.index())?;
        self.warnings.extend(left_out);
        if (pool.as_str(), name.as_str()) != (saved.pool.as_str(), saved.name.as_str()) {
            self.warnings.push(format!("storage volume {}/{} is restored as {pool}/{name}", saved.pool, saved.name));
        }
        let (id, epoch) = (volume.id, volume.epoch);
        self.assume(&Command::Volume(VolumeCommand::Create {
            volume: Box::new(volume.clone()),
            snapshots: Vec::new(),
        }))?;
        self.assume(&Command::Volume(VolumeCommand::Report { id, epoch, report: Report::Ready }))?;
        if let Some(instance) = &mut self.index.config.container {
            for (key, properties) in instance.expanded_devices.iter_mut().filter(|(key, _)| saved.devices.contains(key))
            {
                device::set_volume(properties, &pool, &name);
                // This overrides a device of a profile, which refers to the original.
                instance.devices.insert(key.clone(), properties.clone());
            }
        }
        self.volumes.push((volume, file));
        Ok(())
    }

    /// Returns the old name if the instance replaces its original, or else one that starts with the instance's name.
    fn free_name(&self, wanted: &ImportOptions, pool: &PoolName, old: &str) -> Result<VolumeName, Error> {
        let view = &self.preview.view;
        let instance = if wanted.name.is_empty() { &self.index.name } else { &wanted.name };
        let stem: String = format!("{instance}-{old}").chars().take(NAME_CHARS).collect();
        let old = (!import::is_second(view, wanted, &self.index)).then(|| old.to_owned());
        let numbered = (2..view.volumes.len() + 2).map(|number| format!("{stem}-{number}"));
        let mut names =
            old.into_iter().chain([stem.clone()]).chain(numbered).filter_map(|name| VolumeName::new(name).ok());
        let free = names.find(|name| view.volumes_named(pool, &wanted.project, name).next().is_none());
        free.ok_or_else(|| Error::invalid("name", format!("{stem:?} is not a valid name for a storage volume")))
    }

    fn assume(&mut self, command: &Command) -> Result<(), Error> {
        let mut state = ClusterState::clone(&self.preview.view);
        state.apply(command)?;
        self.preview.view = StateView::new(self.preview.view.version, Arc::new(state));
        Ok(())
    }

    /// Checks the name, the quotas and the restrictions of the instance before any data is read.
    pub(super) fn check(&mut self, instance: &Instance) -> Result<(), Error> {
        let instance = Box::new(instance.clone());
        self.assume(&Command::Instance(InstanceCommand::Import { instance, snapshots: Vec::new() }))
    }

    /// Restores the volumes and then the instance, or nothing. Returns the volumes.
    pub(super) async fn restore(
        self,
        (instance, root): (Instance, Box<dyn BackupFile>),
        call: &Call,
        handle: &Handle,
    ) -> Result<Vec<VolumeId>, Error> {
        let (volumes, mut begun) = (self.volumes, Vec::new());
        let restored = async {
            for (mut volume, file) in volumes {
                begun.push(volume.id);
                volume.config.insert(VOLATILE_RESTORES.to_string(), instance.id.to_string());
                let name = volume.name.clone();
                let restore = Restore { record: Record::Volume(Box::new(volume), Vec::new()), file };
                restore.run(call, handle).await.map_err(|error| failed(name.as_str(), &error))?;
            }
            Restore { record: Record::Instance(Box::new(instance), Vec::new()), file: root }.run(call, handle).await
        };
        let restored = Box::pin(restored).await;
        if restored.is_err()
            && let Err(error) = delete(call, &begun).await
        {
            tracing::warn!(%error, "cannot delete the storage volumes of a failed restore");
        }
        restored.map(|()| begun)
    }
}

fn failed(volume: &str, error: &Error) -> Error {
    Error::Refused(format!(
        "storage volume {volume}: {error} (`basalt backup restore --instance-only` omits the volumes)"
    ))
}

/// Deletes volumes that no instance uses, and waits until they are gone.
pub(super) async fn delete(call: &Call, volumes: &[VolumeId]) -> Result<(), Error> {
    for &id in volumes {
        call.propose(Command::Volume(VolumeCommand::Delete { id })).await?;
        wait::volume::gone(&call.tasks, id).await?;
    }
    Ok(())
}
