//! A repository of encrypted, incremental backups of volumes, stored as objects in a directory or on S3.
//!
//! A series is all backups of one volume. Each backup holds one state of the volume, which is its content at one point
//! in time. An incremental backup holds only the changes since an earlier backup, its base. A description lists the
//! content of a backed-up state by checksums. To seal an object is to compress and encrypt it, and to open an object is
//! to reverse that.
//!
//! ```text
//!  basalt-vault                                   the marker object, which only the right key can open
//!  data/SERIES/GUID/c000000, c000001, ...         changes since the base, split into parts
//!                  /d000000, ...                  description of the state, for later backups to compare with
//!                  /e000000, ...                  extent map of a disk, so that later backups read only changed data
//!  backups/SERIES/TIME.GUID.BASE.BYTES            the manifest, written last: without it the backup does not exist
//!  damaged/SERIES/GUID                            marks a backup that was found damaged when it was read
//!
//!  save --compare with the description of a base--> changes --parts, compressed, sealed--> ObjectStore
//!  restore --the full backup, then its increments--> a new volume
//! ```
//!
//! **Chains** of incremental backups follow the calendar. The first backup of a month is a full backup. The first
//! backup of a week is based on the month's first backup, the first backup of a day on the week's first backup, and any
//! other backup on the day's first backup. So a restore reads at most four backups, and the bases are the backups that
//! retention keeps longest. A state is identified by its [`StateGuid`], which stays the same when the volume moves. A
//! description is enough to find the changes, so no snapshot is kept in the pool between two backups.
//!
//! **Invariants.** A backup is either complete or does not exist. A backup is never removed before those that depend on
//! it. An object can only be opened with the key, and under its own name: modified, swapped and missing objects are
//! detected. Every format is versioned.
//!
//! **Failure.** Each call can be repeated. The leftovers of a killed call are removed by the next call for the same
//! series. Only one call per series may run at a time. A lost or damaged object affects only the backups that need it,
//! and new backups are not based on the affected backups.
//!
//! **Out of scope.** The caller decides when backups are made, and how a store is reached.

mod chain;
mod damage;
mod files;
// Backups of an instance that include its storage volumes.
mod group;
mod key;
mod manifest;
// Stores streams as sequences of objects.
mod parts;
mod restore;
mod save;

use std::sync::Arc;

use basalt_model::backup_target::Retention;
use basalt_model::{Timestamp, VolumeId};
use basalt_storage::{Error, ErrorKind, StateGuid};

use crate::store::{ERROR_SUBJECT, ObjectStore};
use chain::expired_backups;
pub use files::SavedFiles;
pub use group::{belongs_to, is_volume_series, volume_series};
pub use key::Key;
pub use manifest::{BackupEntry, Manifest};
pub use save::{Source, UncommittedBackup};

/// Name of the marker object, which is written first. A key that decrypts it is the repository's key.
const MARKER_OBJECT: &str = "basalt-vault";
const WRONG_KEY_MESSAGE: &str = "was made with another key: use the original key of these backups";
/// Number of series whose newest manifest is tried if the marker object cannot be decrypted.
const MAX_KEY_PROBES: usize = 8;

/// An object store with backups, and their key. Clones share the same store.
#[derive(Debug, Clone)]
pub struct Repository {
    store: Arc<dyn ObjectStore>,
    key: Key,
}

impl Repository {
    /// Opens an initialised repository. An empty store is an error, because its disk may just not be mounted.
    pub async fn open(store: Arc<dyn ObjectStore>, key: Key) -> Result<Self, Error> {
        let repository = Repository { store, key };
        if repository.is_initialised().await? {
            Ok(repository)
        } else {
            let reason = "no Basalt data found: was it emptied, or is its disk not mounted?";
            Err(Error::invalid(ERROR_SUBJECT, reason))
        }
    }

    /// Opens a repository of this key, or initialises an empty store.
    pub async fn open_or_initialise(store: Arc<dyn ObjectStore>, key: Key) -> Result<Self, Error> {
        let repository = Repository { store, key };
        if repository.is_initialised().await? {
            return Ok(repository);
        }
        repository.write_marker().await?;
        // Verify the marker: another cluster may have initialised the store at the same time, with another key.
        Repository::open(repository.store, repository.key).await
    }

    /// Whether the store is initialised with this key. If the marker object is lost or damaged, the key is checked
    /// against the manifests, because a restore does not need the marker.
    async fn is_initialised(&self) -> Result<bool, Error> {
        let marker = match self.store.get(MARKER_OBJECT).await {
            Ok(marker) => self.key.open(MARKER_OBJECT, marker).await,
            Err(error) => Err(error),
        };
        let error = match marker {
            Ok(_) => return Ok(true),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Invalid) => error,
            Err(error) => return Err(error),
        };
        match (self.can_decrypt_manifests().await?, error.kind()) {
            (Some(true), _) => {
                // The store may be read-only, as after a disaster.
                if let Err(error) = self.write_marker().await {
                    tracing::warn!(error = basalt_runtime::error_chain(&error), "cannot repair a backup target");
                }
                Ok(true)
            }
            (None, ErrorKind::NotFound) => Ok(false),
            (Some(false), ErrorKind::NotFound) => {
                Err(Error::invalid(ERROR_SUBJECT, format!("the existing data {WRONG_KEY_MESSAGE}")))
            }
            (Some(false) | None, _) => Err(error),
        }
    }

    async fn write_marker(&self) -> Result<(), Error> {
        self.store.put(MARKER_OBJECT, self.key.seal(MARKER_OBJECT, Vec::new()).await?).await
    }

    /// Whether the key opens one of the newest manifests; `None` if there are no backups.
    async fn can_decrypt_manifests(&self) -> Result<Option<bool>, Error> {
        let mut outcome = None;
        for series in self.list_series().await?.into_iter().take(MAX_KEY_PROBES) {
            if let Some(newest_backup) = self.list_backups(series).await?.last() {
                match self.fetch(&newest_backup.manifest_name(series)).await? {
                    Ok(_) => return Ok(Some(true)),
                    Err(error) if error.kind() == ErrorKind::Invalid => outcome = Some(false),
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(outcome)
    }

    /// The series that have backups.
    pub async fn list_series(&self) -> Result<Vec<VolumeId>, Error> {
        let names = self.store.list("backups").await?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// The backups of a series, oldest first.
    pub async fn list_backups(&self, series: VolumeId) -> Result<Vec<BackupEntry>, Error> {
        let names = self.store.list(&manifest::manifests_directory(series)).await?;
        let mut backups: Vec<BackupEntry> = names.iter().filter_map(|name| BackupEntry::parse(name)).collect();
        backups.sort_by_key(|backup| (backup.taken_at, backup.guid));
        Ok(backups)
    }

    /// Reads the manifest of a backup.
    pub async fn read_manifest(&self, series: VolumeId, backup: &BackupEntry) -> Result<Manifest, Error> {
        let name = backup.manifest_name(series);
        let manifest = Manifest::decode(&self.read(&name).await?)?;
        // `backup` was parsed from the manifest's object name, and the manifest repeats that information in `entry`.
        if manifest.entry == *backup {
            Ok(manifest)
        } else {
            Err(Error::invalid(ERROR_SUBJECT, format!("{name} is the manifest of another backup")))
        }
    }

    /// Removes one backup. Succeeds if it does not exist, and fails with [`Error::Busy`] if other backups are based on
    /// it.
    pub async fn remove(&self, series: VolumeId, guid: StateGuid) -> Result<(), Error> {
        let backups = self.list_backups(series).await?;
        let dependent_backup = backups.iter().find(|backup| backup.base == Some(guid));
        if let Some(dependent_backup) = dependent_backup {
            let reason = format!("backup {} builds on it: remove that one first", dependent_backup.guid);
            return Err(Error::Busy { object: format!("backup {guid}"), why: reason });
        }
        match backups.iter().find(|backup| backup.guid == guid) {
            Some(backup) => self.discard(series, backup).await,
            None => Ok(()),
        }
    }

    /// Removes the backups that have expired under `retention`.
    pub async fn prune(&self, series: VolumeId, retention: Retention, now: Timestamp) -> Result<(), Error> {
        let backups = self.list_backups(series).await?;
        // An instance's backup also counts as damaged if the backup of one of its storage volumes is.
        let damaged_guids = self.list_damaged_groups(series, &backups, &self.list_series().await?).await?;
        for backup in expired_backups(&backups, &damaged_guids, retention, now) {
            self.discard(series, backup).await?;
        }
        Ok(())
    }

    /// Removes a backup, starting with its manifest. Without the manifest the backup does not exist, whatever data is
    /// left.
    async fn discard(&self, series: VolumeId, backup: &BackupEntry) -> Result<(), Error> {
        self.store.remove(&backup.manifest_name(series)).await?;
        self.remove_damage_marks(series, |guid| guid == backup.guid).await?;
        self.store.clear(&manifest::data_directory(series, backup.guid)).await
    }

    /// Whether the store can be reached.
    async fn is_reachable(&self) -> bool {
        self.store.get(MARKER_OBJECT).await.map_or_else(|error| error.kind() == ErrorKind::NotFound, |_| true)
    }

    /// Reads an object of a backup. If the object is damaged, marks that backup as damaged.
    async fn read(&self, name: &str) -> Result<Vec<u8>, Error> {
        let content = self.fetch(name).await?;
        if content.as_ref().is_err_and(|error| error.kind() == ErrorKind::Invalid)
            && let Some((series, guid)) = damage::backup_needing(name)
        {
            self.mark_damaged(series, guid).await;
        }
        content
    }

    /// Reads an object. The outer error is a failure of the store. The inner error concerns only this object: it is
    /// missing, altered, or cannot be read while other objects can, as on a disk with bad sectors. `ErrorKind::Host` is
    /// the kind of I/O and network errors.
    async fn fetch(&self, name: &str) -> Result<Result<Vec<u8>, Error>, Error> {
        let error = match self.store.get(name).await {
            Ok(object) => return Ok(self.key.open(name, object).await),
            Err(error) => error,
        };
        let reason = match error.kind() {
            ErrorKind::NotFound => format!("{name} is missing"),
            ErrorKind::Host if self.is_reachable().await => {
                format!("{name} cannot be read: {}", basalt_runtime::error_chain(&error))
            }
            ErrorKind::NoSpace | ErrorKind::Invalid | ErrorKind::Unsupported | ErrorKind::Busy | ErrorKind::Host => {
                return Err(error);
            }
        };
        Ok(Err(Error::invalid(ERROR_SUBJECT, reason)))
    }
}

#[cfg(test)]
mod tests;
