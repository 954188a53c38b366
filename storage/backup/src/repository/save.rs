//! Makes a backup: compares a volume's state with the description of an earlier backup, and stores what has changed.
//!
//! A backup has three streams, each stored in parts: the changes, the description (checksums of the content) and the
//! extent map, a cache of a disk's checksums by which the next backup avoids reading unchanged blocks. A backup exists
//! once its manifest, which lists these parts, is written.
//!
//! A series is all backups of one volume. The chain of a backup is that backup and all its bases, back to a full
//! backup. Errors of kind `Invalid` mean damaged or missing data, and those of kind `Host` a temporary failure.

use basalt_model::{Timestamp, VolumeId};
use basalt_storage::delta::{self, ReceiverContent, State};
use basalt_storage::{Error, ErrorKind, Progress, StateGuid};
use serde_json::Value;

use super::Repository;
use super::chain::{candidate_bases, chain};
use super::manifest::{self, BackupEntry, Manifest};
use super::parts::Parts;
use crate::store::ERROR_SUBJECT;

/// Size of the buffers between reading the volume and storing it, in bytes.
const BUFFER_SIZE: usize = 1 << 20;
/// The longest time in seconds that making a backup may take: two weeks.
const MAX_RUN_SECS: u64 = 14 * 86_400;
/// Prefixes of the part names of the changes, the description and the extent map.
pub(super) const CHANGES_PREFIX: char = 'c';
pub(super) const DESCRIPTION_PREFIX: char = 'd';
const EXTENT_MAP_PREFIX: char = 'e';

/// A volume state to back up.
#[derive(Debug, Clone)]
pub struct Source {
    /// The series that the backup belongs to.
    pub series: VolumeId,
    /// Identifies the volume's state.
    pub guid: StateGuid,
    /// When the volume was in this state.
    pub taken_at: Timestamp,
    /// The content, which must not change. All files are read unless their checksums are [cached](delta::cache_checksums).
    pub state: State,
    /// The configuration of the instance or storage volume, for the restore. It is unrelated to the description stream.
    pub subject_description: Value,
}

/// A backup whose data is stored, and whose manifest is not yet written.
#[derive(Debug)]
pub struct UncommittedBackup {
    series: VolumeId,
    manifest: Manifest,
}

impl Repository {
    /// Stores the data of a new backup of `source`. Returns `None` if the series already has a backup of this state.
    /// `progress` counts the stored bytes before compression. A failed call removes what it has stored.
    pub async fn save(&self, source: &Source, progress: &Progress) -> Result<Option<UncommittedBackup>, Error> {
        // From now on, calls wait for the end of an outage of the store instead of failing.
        self.store.begin_transfer();
        // Remove the data that any earlier, interrupted backup of the series has left.
        self.remove_unreferenced_data(source.series, |_| true).await?;
        let backups = self.list_backups(source.series).await?;
        if backups.iter().any(|backup| backup.guid == source.guid) {
            return Ok(None);
        }
        let uncommitted_backup = self.store_backup_data(source, &backups, progress).await;
        if uncommitted_backup.is_err() {
            self.remove_incomplete(source.series, source.guid).await;
        }
        uncommitted_backup.map(Some)
    }

    /// Removes the data of a backup unless it is complete. If that fails, the next run removes it.
    pub async fn remove_incomplete(&self, series: VolumeId, guid: StateGuid) {
        if let Err(error) = self.remove_unreferenced_data(series, |candidate_guid| candidate_guid == guid).await {
            tracing::warn!(%series, error = basalt_runtime::error_chain(&error), "cannot remove the data of a failed backup");
        }
    }

    async fn store_backup_data(
        &self,
        source: &Source,
        backups: &[BackupEntry],
        progress: &Progress,
    ) -> Result<UncommittedBackup, Error> {
        let bases = candidate_bases(backups, &self.list_damaged(source.series, backups).await?, source.taken_at);
        let previous_backup = if bases.is_empty() { None } else { backups.last() };
        let (base, [changes, description, extent_map]) = match previous_backup {
            None => (None, Box::pin(self.store_full_backup(source, progress)).await?),
            Some(previous_backup) => {
                let (description, extent_map) =
                    Box::pin(self.store_description(source, previous_backup, progress)).await?;
                let (base, changes) =
                    Box::pin(self.store_changes(source, description, backups, &bases, progress)).await?;
                (base, [changes, description, extent_map])
            }
        };
        let bytes = changes.stored_bytes + description.stored_bytes + extent_map.stored_bytes;
        let backup = BackupEntry { taken_at: source.taken_at, guid: source.guid, base, bytes };
        let mut manifest = Manifest::new(backup, source.subject_description.clone());
        manifest.disk_bytes = delta::disk_size(source.state.clone()).await?;
        manifest.changes = changes;
        manifest.description = description;
        manifest.extent_map = extent_map;
        Ok(UncommittedBackup { series: source.series, manifest })
    }

    /// Commits a backup atomically, by writing its manifest. The caller has checked that the backup is still wanted.
    /// Fails if parts of it were removed meanwhile.
    pub async fn complete(&self, uncommitted_backup: UncommittedBackup) -> Result<BackupEntry, Error> {
        let series = uncommitted_backup.series;
        let guid = uncommitted_backup.manifest.entry.guid;
        let result = self.commit(uncommitted_backup).await;
        // Keep the data if the store did not answer: the manifest may still have been written.
        if result.as_ref().is_err_and(|error| error.kind() != ErrorKind::Host) {
            self.remove_incomplete(series, guid).await;
        }
        result
    }

    async fn commit(&self, uncommitted_backup: UncommittedBackup) -> Result<BackupEntry, Error> {
        let UncommittedBackup { series, manifest } = uncommitted_backup;
        let backup = manifest.entry;
        let backups = self.list_backups(series).await?;
        let mut is_intact = backup.base.is_none_or(|base| chain(&backups, base).is_ok());
        for (kind, parts) in [(CHANGES_PREFIX, manifest.changes), (DESCRIPTION_PREFIX, manifest.description)] {
            is_intact &= self.count_parts(series, &manifest, kind).await? == parts.count as usize;
        }
        if !is_intact {
            let reason = "the new backup, or one that it depends on, was removed by somebody else: create it again";
            return Err(Error::invalid(ERROR_SUBJECT, reason));
        }
        let name = backup.manifest_name(series);
        let object = self.key.seal(&name, manifest.encode()?).await?;
        self.store.put(&name, object).await?;
        if let Err(error) = self.remove_unused_descriptions(series, backup.guid).await {
            // The descriptions only take up space until their backups are removed.
            tracing::warn!(%series, %error, "cannot remove descriptions that no backup needs any more");
        }
        Ok(backup)
    }

    /// Removes the data of an uncommitted backup that is not wanted any more.
    pub async fn abandon(&self, uncommitted_backup: UncommittedBackup) -> Result<(), Error> {
        self.store
            .clear(&manifest::data_directory(uncommitted_backup.series, uncommitted_backup.manifest.entry.guid))
            .await
    }

    /// Removes the leftovers of interrupted backups: data that has no manifest, and is too old to belong to a running
    /// backup. `is_finished` selects the series to clean, which are those that get no more backups.
    pub async fn remove_stale_data(&self, now: Timestamp, is_finished: impl Fn(VolumeId) -> bool) -> Result<(), Error> {
        let names = self.store.list(manifest::DATA_DIRECTORY).await?;
        let series: Vec<VolumeId> =
            names.iter().filter_map(|name| name.parse().ok()).filter(|id| is_finished(*id)).collect();
        let is_old = move |guid: StateGuid| now.secs().saturating_sub(creation_time(guid)) > MAX_RUN_SECS;
        for series in series {
            self.remove_unreferenced_data(series, is_old).await?;
        }
        // An orphan is the backup of a storage volume whose instance has no manifest for the same backup.
        self.remove_orphans(is_finished, is_old).await
    }

    /// Stores what has changed since the best usable base, or everything if there is none. Returns that base, and the
    /// parts of the changes.
    async fn store_changes(
        &self,
        source: &Source,
        description: Parts,
        backups: &[BackupEntry],
        bases: &[&BackupEntry],
        progress: &Progress,
    ) -> Result<(Option<StateGuid>, Parts), Error> {
        for base in bases {
            let base_error = match self.read_usable_base(source.series, backups, base.guid).await {
                Ok(base_manifest) => match self.store_differences(source, description, &base_manifest, progress).await?
                {
                    Ok(changes) => return Ok((Some(base.guid), changes)),
                    Err(error) => error,
                },
                Err(error) if error.kind() == ErrorKind::Invalid => error,
                Err(error) => return Err(error),
            };
            let error = basalt_runtime::error_chain(&base_error);
            tracing::warn!(series = %source.series, base = %base.guid, error, "no new backup can be based on this one");
            self.remove_streams(source.series, source.guid, &[CHANGES_PREFIX]).await?;
        }
        let (mut changes_writer, changes_reader) = tokio::io::duplex(BUFFER_SIZE);
        // The future owns the writer, because dropping the writer ends the stream.
        let send =
            async move { delta::send_changes(ReceiverContent::Nothing, &source.state, &mut changes_writer).await };
        let name = stream_prefix(source.series, source.guid, CHANGES_PREFIX);
        let (store_result, send_result) = tokio::join!(self.store_stream(&name, changes_reader, progress), send);
        let parts = store_result?;
        send_result.map(|()| (None, parts))
    }

    /// Returns the manifest of a backup that can serve as a base. Fails if any part of its chain is missing, because a
    /// backup based on it could not be restored.
    async fn read_usable_base(
        &self,
        series: VolumeId,
        backups: &[BackupEntry],
        guid: StateGuid,
    ) -> Result<Manifest, Error> {
        let mut last_manifest = None;
        for backup in chain(backups, guid)? {
            let manifest = self.read_manifest(series, &backup).await?;
            if self.count_parts(series, &manifest, CHANGES_PREFIX).await? != manifest.changes.count as usize {
                self.mark_damaged(series, backup.guid).await;
                return Err(Error::invalid(ERROR_SUBJECT, format!("parts of backup {} are missing", backup.guid)));
            }
            last_manifest = Some(manifest);
        }
        match last_manifest {
            Some(base) if self.has_description(series, &base).await? => Ok(base),
            Some(_) | None => Err(Error::invalid(ERROR_SUBJECT, format!("backup {guid} no longer has a description"))),
        }
    }

    /// Stores the differences between the state and the base. The inner error is a failure that the base may have
    /// caused.
    async fn store_differences(
        &self,
        source: &Source,
        description: Parts,
        base: &Manifest,
        progress: &Progress,
    ) -> Result<Result<Parts, Error>, Error> {
        let (mut changes_writer, changes_reader) = tokio::io::duplex(BUFFER_SIZE);
        let (old_writer, mut old_description) = tokio::io::duplex(BUFFER_SIZE);
        let (new_writer, mut new_description) = tokio::io::duplex(BUFFER_SIZE);
        let stream_name = |guid, kind| stream_prefix(source.series, guid, kind);
        let (store_result, load_old_result, load_new_result, compare_result) = tokio::join!(
            async { self.store_stream(&stream_name(source.guid, CHANGES_PREFIX), changes_reader, progress).await },
            async {
                self.load_stream(&stream_name(base.entry.guid, DESCRIPTION_PREFIX), base.description, old_writer).await
            },
            // The new description is read back from the store, because it may not fit into memory.
            async { self.load_stream(&stream_name(source.guid, DESCRIPTION_PREFIX), description, new_writer).await },
            async move {
                delta::send_described_changes(
                    &mut old_description,
                    &source.state,
                    &mut new_description,
                    &mut changes_writer,
                )
                .await
            },
        );
        // The first failure also fails the other futures, so the store's error is reported as the cause.
        let parts = store_result?;
        load_new_result?;
        match load_old_result {
            Err(error) if error.kind() != ErrorKind::Invalid => Err(error),
            result => Ok(result.and(compare_result).map(|()| parts)),
        }
    }

    /// Stores the changes, the description and the extent map of a full backup, and returns their parts in that order.
    /// A full backup uses no cached checksum.
    async fn store_full_backup(&self, source: &Source, progress: &Progress) -> Result<[Parts; 3], Error> {
        let (mut changes_writer, changes_reader) = tokio::io::duplex(BUFFER_SIZE);
        let (mut description_writer, description_reader) = tokio::io::duplex(BUFFER_SIZE);
        let (mut map_writer, map_reader) = tokio::io::duplex(BUFFER_SIZE);
        let stream_name = |kind| stream_prefix(source.series, source.guid, kind);
        let (changes, description, map, send_result) = tokio::join!(
            async { self.store_stream(&stream_name(CHANGES_PREFIX), changes_reader, progress).await },
            async { self.store_stream(&stream_name(DESCRIPTION_PREFIX), description_reader, progress).await },
            async { self.store_stream(&stream_name(EXTENT_MAP_PREFIX), map_reader, progress).await },
            async move {
                delta::describe_and_send(
                    source.state.clone(),
                    &mut changes_writer,
                    &mut map_writer,
                    &mut description_writer,
                )
                .await
            },
        );
        let parts = [changes?, description?, map?];
        send_result.map(|()| parts)
    }

    /// Stores the description and the extent map, and returns their parts in that order.
    async fn store_description(
        &self,
        source: &Source,
        previous_backup: &BackupEntry,
        progress: &Progress,
    ) -> Result<(Parts, Parts), Error> {
        let (mut description_writer, description_reader) = tokio::io::duplex(BUFFER_SIZE);
        let (mut map_writer, map_reader) = tokio::io::duplex(BUFFER_SIZE);
        let (old_map_writer, mut old_map_reader) = tokio::io::duplex(BUFFER_SIZE);
        let stream_name = |guid, kind| stream_prefix(source.series, guid, kind);
        let load_old_map = async move {
            let parts = self.read_manifest(source.series, previous_backup).await?.extent_map;
            self.load_stream(&stream_name(previous_backup.guid, EXTENT_MAP_PREFIX), parts, old_map_writer).await
        };
        let (description, map, load_result, describe_result) = tokio::join!(
            async {
                self.store_stream(&stream_name(source.guid, DESCRIPTION_PREFIX), description_reader, progress).await
            },
            async { self.store_stream(&stream_name(source.guid, EXTENT_MAP_PREFIX), map_reader, progress).await },
            load_old_map,
            async move {
                delta::describe_since(
                    source.state.clone(),
                    &mut old_map_reader,
                    &mut map_writer,
                    &mut description_writer,
                )
                .await
            },
        );
        if let Err(error) = load_result {
            tracing::info!(series = %source.series, %error, "cannot use the extent map of the previous backup");
        }
        let parts = (description?, map?);
        describe_result.map(|()| parts)
    }

    /// Whether the description of a backup is still there.
    pub(super) async fn has_description(&self, series: VolumeId, manifest: &Manifest) -> Result<bool, Error> {
        let part_count = self.count_parts(series, manifest, DESCRIPTION_PREFIX).await?;
        Ok(part_count == manifest.description.count as usize && part_count > 0)
    }

    /// Counts the stored parts of one stream of a backup. `kind` is the stream's prefix.
    async fn count_parts(&self, series: VolumeId, manifest: &Manifest, kind: char) -> Result<usize, Error> {
        let names = self.store.list(&manifest::data_directory(series, manifest.entry.guid)).await?;
        Ok(names.iter().filter(|name| name.starts_with(kind)).count())
    }

    /// Removes the data of backups that have no manifest. `is_finished` must exclude any backup that is still being
    /// made. Data is kept if the name of any manifest contains its GUID, even a name that cannot be parsed: a later
    /// release may have written that manifest, or a file copying tool may have renamed it.
    pub(super) async fn remove_unreferenced_data(
        &self,
        series: VolumeId,
        is_finished: impl Fn(StateGuid) -> bool,
    ) -> Result<(), Error> {
        let names = self.store.list(&manifest::series_data_directory(series)).await?;
        let manifests = self.store.list(&manifest::manifests_directory(series)).await?;
        let has_manifest = |guid: &StateGuid| manifests.iter().any(|name| name.contains(&guid.to_string()));
        let stored_guids = names.iter().filter_map(|name| name.parse().ok());
        let leftovers: Vec<StateGuid> = stored_guids.filter(|guid| is_finished(*guid) && !has_manifest(guid)).collect();
        for guid in leftovers {
            self.remove_damage_marks(series, |marked_guid| marked_guid == guid).await?;
            self.store.clear(&manifest::data_directory(series, guid)).await?;
        }
        Ok(())
    }

    /// Removes the descriptions that the newest backup has made useless: later backups are based only on the backups in
    /// the newest backup's chain.
    async fn remove_unused_descriptions(&self, series: VolumeId, newest_guid: StateGuid) -> Result<(), Error> {
        let backups = self.list_backups(series).await?;
        let chain_of = |guid| chain(&backups, guid).unwrap_or_default();
        let current_chain = chain_of(newest_guid);
        let previous_chain = backups
            .iter()
            .rfind(|backup| backup.guid != newest_guid)
            .map(|backup| chain_of(backup.guid))
            .unwrap_or_default();
        // A damaged backup keeps its description. A trial restore compares the restored data with the description, so
        // without the description the damaged backup would pass the next trial restore.
        let damaged_guids = self.list_damaged(series, &backups).await?;
        for backup in previous_chain
            .iter()
            .filter(|backup| !current_chain.contains(backup) && !damaged_guids.contains(&backup.guid))
        {
            self.remove_streams(series, backup.guid, &[DESCRIPTION_PREFIX, EXTENT_MAP_PREFIX]).await?;
        }
        Ok(())
    }

    async fn remove_streams(&self, series: VolumeId, guid: StateGuid, kinds: &[char]) -> Result<(), Error> {
        let directory = manifest::data_directory(series, guid);
        for name in self.store.list(&directory).await?.iter().filter(|name| name.starts_with(kinds)) {
            self.store.remove(&format!("{directory}/{name}")).await?;
        }
        Ok(())
    }
}

/// Returns the common prefix of the names of a stream's parts.
fn stream_prefix(series: VolumeId, guid: StateGuid, kind: char) -> String {
    format!("{}/{kind}", manifest::data_directory(series, guid))
}

/// Returns the Unix time at which a state's id was created: the ids of snapshots begin with a timestamp.
fn creation_time(guid: StateGuid) -> u64 {
    guid.0.get_timestamp().map_or(0, |timestamp| timestamp.to_unix().0)
}
