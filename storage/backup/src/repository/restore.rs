//! Restores a volume from a backup.
//!
//! A backup stores the changes since an earlier backup, its base. The new volume is built as a sequence of states
//! (versions of its content), one for each backup in the chain. `begin_state` starts a state, and returns the directory
//! or disk (`Attached`) to which the changes are written.

use basalt_model::VolumeId;
use basalt_storage::delta::{self, ReceiverContent, State};
use basalt_storage::{Attached, BuildStart, Error, NewVolume, Progress, StateGuid, Store, TreeView};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio_util::io::InspectReader;

use super::manifest::{self, BackupEntry};
use super::save::{CHANGES_PREFIX, DESCRIPTION_PREFIX};
use super::{Repository, chain};
use crate::store::ERROR_SUBJECT;

const BUFFER_SIZE: usize = 1 << 20;
/// How error messages name the destination of a restore.
const DESTINATION_IN_ERRORS: &str = "the storage pool";

impl Repository {
    /// Creates a new volume from a backup in a series (the backups of one volume). With `should_verify`, the result is
    /// compared with the backup's description (its checksums), if that still exists, as it always does for the newest
    /// backup. `progress` counts the bytes of the backup and its bases.
    pub async fn restore(
        &self,
        series: VolumeId,
        guid: StateGuid,
        store: &Store,
        new_volume: &NewVolume,
        should_verify: bool,
        progress: &Progress,
    ) -> Result<(), Error> {
        // From here on, requests to the backup target wait for the end of an outage instead of failing.
        self.store.begin_transfer();
        // The requested backup and all its bases, the full backup first.
        let chain = chain::chain(&self.list_backups(series).await?, guid)?;
        let base_snapshot = None;
        let mut build = match store.streams.build(new_volume, base_snapshot).await? {
            BuildStart::AlreadyComplete(_) => return Ok(()),
            BuildStart::New(build) => build,
        };
        let mut manifests = Vec::new();
        for backup in &chain {
            manifests.push(self.read_manifest(series, backup).await?);
        }
        progress.set_total(manifests.iter().map(|manifest| manifest.changes.bytes).sum());
        for (number, (backup, manifest)) in chain.iter().zip(manifests).enumerate() {
            // Each backup after the first starts from the content that the previous one has left.
            let keeps_content = number > 0;
            let attached = build.begin_state(keeps_content, manifest.disk_bytes).await?;
            // `count` is the number of parts in which the changes are stored. A backup without changes has no parts.
            if manifest.changes.count > 0 {
                let (writer, reader) = tokio::io::duplex(BUFFER_SIZE);
                let mut reader = InspectReader::new(reader, |bytes: &[u8]| progress.add(bytes.len() as u64));
                let name = format!("{}/{CHANGES_PREFIX}", manifest::data_directory(series, backup.guid));
                let apply_changes = async move {
                    let unpack_progress = Progress::new();
                    delta::receive_changes(DESTINATION_IN_ERRORS, &attached, &mut reader, &unpack_progress).await?;
                    // Pass on the number of Btrfs subvolumes that were restored as plain directories.
                    progress.record_flattened_subvolumes(unpack_progress.flattened_subvolumes());
                    check_end_of_stream(&mut reader).await
                };
                let (load_result, apply_result) =
                    tokio::join!(self.load_stream(&name, manifest.changes, writer), apply_changes);
                load_result?;
                apply_result?;
            }
        }
        if should_verify && let Some(newest_backup) = chain.last() {
            // Begin a state with the restored content, only to read it.
            let keeps_content = true;
            let new_size = None;
            let attached = build.begin_state(keeps_content, new_size).await?;
            self.verify_restored(series, newest_backup, &attached).await?;
            // The check has passed. If a backup of the chain is marked as damaged, the damage was repaired or
            // temporary.
            if let Err(error) =
                self.remove_damage_marks(series, |guid| chain.iter().any(|backup| backup.guid == guid)).await
            {
                tracing::warn!(%series, error = basalt_runtime::error_chain(&error), "cannot mark a backup as good");
            }
        }
        build.finish().await?;
        Ok(())
    }

    /// Compares a restored state with the description of its backup.
    async fn verify_restored(&self, series: VolumeId, backup: &BackupEntry, attached: &Attached) -> Result<(), Error> {
        let manifest = self.read_manifest(series, backup).await?;
        if !self.has_description(series, &manifest).await? {
            return Ok(());
        }
        let state = State { view: TreeView::of(attached).into(), is_live: false };
        let (writer, mut reader) = tokio::io::duplex(BUFFER_SIZE);
        let name = format!("{}/{DESCRIPTION_PREFIX}", manifest::data_directory(series, backup.guid));
        let (mut differences_writer, mut differences_reader) = tokio::io::duplex(BUFFER_SIZE);
        // Compute the changes from the described content to the restored content. If the two match, nothing is written.
        let compare = async move {
            delta::send_changes(ReceiverContent::DescribedOriginal(&mut reader), &state, &mut differences_writer).await
        };
        let mut sink = tokio::io::sink();
        let count_differences = tokio::io::copy(&mut differences_reader, &mut sink);
        let (load_result, compare_result, difference_bytes) =
            tokio::join!(self.load_stream(&name, manifest.description, writer), compare, count_differences);
        load_result?;
        compare_result?;
        match difference_bytes {
            Ok(0) => Ok(()),
            Ok(_) | Err(_) => {
                self.mark_damaged(series, backup.guid).await;
                Err(Error::invalid(ERROR_SUBJECT, "what was restored differs from what was saved"))
            }
        }
    }
}

/// Checks that no data follows: a partly read stream would hide errors in its remainder.
async fn check_end_of_stream(input: &mut (impl AsyncRead + Unpin)) -> Result<(), Error> {
    match input.read(&mut [0]).await {
        Ok(0) => Ok(()),
        Ok(_) | Err(_) => Err(Error::invalid(ERROR_SUBJECT, "a backup has trailing data")),
    }
}
