//! Backup targets of members that only exist as records: what they contain, and what the owners report while sending to
//! them.
//!
//! Targets called `crowded…` take nothing, and those called `locked…` have another key. Backups of `damaged…` cannot be tried.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use basalt_model::backup_target::BackupTarget;
use basalt_model::command::BackupTargetCommand;
use basalt_model::{BackupTargetName, Command, SnapshotId, StateView, VolumeId};
use basalt_port::PortError;
use basalt_port::backup_targets::{BackupTargets, StoredBackup, StoredFile, StoredSeries};
use basalt_port::backups::{BackupFile, Backups};
use basalt_port::files::FileError;
use basalt_types::backup_file::Index;
use parking_lot::Mutex;

use crate::archives::FakeBackups;
use crate::world::LocalCluster;

/// What all targets hold, by target and volume.
pub(crate) type Held = Vec<((VolumeId, BackupTargetName), StoredSeries)>;

#[derive(Debug)]
pub(crate) struct FakeBackupTargets {
    files: FakeBackups,
    held: Arc<Mutex<Held>>,
}

/// Returns the owners' next reports on scheduled backups, and stores those backups.
pub(crate) fn reports(view: &StateView, held: &Mutex<Held>) -> Vec<Command> {
    let mut held = held.lock();
    let report = |((volume, backup_target), id): ((VolumeId, BackupTargetName), SnapshotId)| {
        let backup = view.backups.get(&(volume, id)).filter(|backup| backup.is_ready())?;
        let failed = backup_target.as_str().starts_with("crowded").then(|| "no space".to_owned());
        if failed.is_none() {
            let mut index = basalt_service::backup::index_of_backup(view, backup).unwrap();
            // The id of an attached volume is its whole file.
            for (part, listed) in view.snapshot_group_volumes(volume, id).iter().zip(&mut index.volumes) {
                let described =
                    basalt_service::backup::index_of_backup(view, view.backups.get(&part.key()).unwrap()).unwrap();
                let end = if listed.name.starts_with("damaged") { "" } else { "\n" };
                listed.id = format!("{}\n{end}", serde_json::to_string(&described).unwrap());
            }
            store(&mut held, (volume, backup_target.clone()), index, id.to_string());
        }
        Some(Command::BackupTarget(BackupTargetCommand::End {
            backup_target,
            volume,
            id,
            at: basalt_port::clock::now(),
            failure: failed,
        }))
    };
    let current = view.backup_series.iter().filter_map(|(key, series)| Some((key.clone(), series.running_backup_id?)));
    current.filter_map(report).collect()
}

fn store(held: &mut Held, key: (VolumeId, BackupTargetName), index: Index, id: String) {
    let new = StoredBackup { id, created_at: basalt_port::clock::now(), size: 1, ..StoredBackup::default() };
    match held.iter_mut().find(|(known, _)| *known == key) {
        None => held.push((key.clone(), StoredSeries { id: key.0, index, backups: vec![new] })),
        Some((_, series)) if series.backups.iter().any(|backup| backup.id == new.id) => {}
        Some((_, series)) => {
            series.index = index;
            series.backups.push(StoredBackup { incremental: true, ..new });
        }
    }
}

impl FakeBackupTargets {
    pub(crate) fn new(cluster: LocalCluster, held: Arc<Mutex<Held>>) -> Self {
        FakeBackupTargets { files: FakeBackups::new(cluster), held }
    }
}

#[async_trait]
impl BackupTargets for FakeBackupTargets {
    async fn check_and_initialize(&self, backup_target: &BackupTarget) -> Result<(), PortError> {
        match backup_target.name.as_str().starts_with("locked") {
            true => Err(PortError::Invalid("the key is another one".into())),
            false => Ok(()),
        }
    }

    async fn list(&self, backup_target: &BackupTargetName) -> Result<Vec<StoredSeries>, PortError> {
        let held = self.held.lock();
        Ok(held.iter().filter(|((_, of), _)| of == backup_target).map(|(_, series)| series.clone()).collect())
    }

    async fn open(
        &self,
        backup_target: &BackupTargetName,
        id: &str,
        check: bool,
    ) -> Result<Box<dyn BackupFile>, PortError> {
        if id.starts_with('{') {
            return self.files.open(Box::new(std::io::Cursor::new(id.as_bytes().to_vec()))).await;
        }
        let all = self.list(backup_target).await?;
        let found = all.iter().find(|series| series.backups.iter().any(|backup| backup.id == id));
        let index = &found.ok_or_else(|| PortError::NotFound("Backup".into()))?.index;
        if check && index.name.starts_with("damaged") {
            return Err(PortError::Invalid("what was restored differs from what was saved".into()));
        }
        let file = format!("{}\n\n", serde_json::to_string(index).unwrap());
        self.files.open(Box::new(std::io::Cursor::new(file.into_bytes()))).await
    }

    async fn open_file(&self, _: &BackupTargetName, _: &str, _: &Path) -> Result<StoredFile, FileError> {
        Err(FileError::NotFound)
    }

    async fn remove(&self, backup_target: &BackupTargetName, id: &str) -> Result<(), PortError> {
        let mut held = self.held.lock();
        for (_, series) in held.iter_mut().filter(|((_, of), _)| of == backup_target) {
            match series.backups.iter().position(|backup| backup.id == id) {
                Some(0) if series.backups.len() > 1 => return Err(PortError::Conflict("others build on it".into())),
                Some(at) => drop(series.backups.remove(at)),
                None => {}
            }
        }
        held.retain(|(_, series)| !series.backups.is_empty());
        Ok(())
    }
}
