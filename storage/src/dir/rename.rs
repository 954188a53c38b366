//! Gives a volume and its snapshots other ids, without reading their content.
//!
//! A rename takes several steps, so a journal is first written to the `snapshots` directory. Once the journal exists,
//! the rename is always completed: at the latest when the pool is opened, and before any part of the volume is removed.

use std::io;
use std::path::PathBuf;

use basalt_model::{SnapshotId, VolumeId};
use basalt_runtime::ignore_missing;
use serde::{Deserialize, Serialize};

use super::DirStoreInner;
use super::stamp::{SnapshotStamp, VolumeStamp};
use crate::confined::Tree;
use crate::{Error, NewVolume, filesystem};

/// A journal has this name, followed by the old id of its volume.
const JOURNAL_PREFIX: &str = "rename-";

#[derive(Debug, Serialize, Deserialize)]
struct Journal {
    from: VolumeStamp,
    to: VolumeStamp,
    /// Old and new id of each snapshot.
    snapshots: Vec<(SnapshotId, SnapshotId)>,
}

impl DirStoreInner {
    /// Turns the volume `from` into the volume `to`, for [`Streams::rename`](crate::Streams::rename). `snapshots` holds
    /// the old and the new id of each snapshot to keep; the other snapshots are removed. Returns `false` for a disk
    /// with qcow2 layers, which has to be copied instead.
    pub(super) fn rename_volume(
        &self,
        from: VolumeId,
        snapshots: Vec<(SnapshotId, SnapshotId)>,
        to: &NewVolume,
    ) -> Result<bool, Error> {
        self.finish_rename(from)?;
        // The volume may already exist under its new id.
        if self.attach_existing_or_clean_up(to)?.is_some() {
            return Ok(true);
        }
        let stamp = self.read_stamp(from)?.ok_or_else(|| Error::not_found(format!("volume {from}")))?;
        if stamp.is_layered || to.is_layered {
            return Ok(false);
        }
        // Release the files that were kept for periodic copies of the volume.
        self.periodic_draft_cache.forget(from);
        let directory = self.pool_directory.join("snapshots").join(stamp.snapshots_directory_name());
        for snapshot_stamp in self.list_snapshot_stamps(from)? {
            if snapshots.iter().all(|(old, _)| *old != snapshot_stamp.snapshot) {
                self.discard(&directory.join(snapshot_stamp.snapshot.to_string()), "remove snapshot")?;
            }
        }
        let journal = Journal { from: stamp, to: self.new_stamp(to)?, snapshots };
        let write_journal = || {
            let tree = Tree::open(&self.pool_directory.join("snapshots"))?;
            tree.replace(format!("{JOURNAL_PREFIX}{from}"), &serde_json::to_vec(&journal)?, 0o600)?;
            tree.sync()
        };
        write_journal().map_err(|error| self.io_error("rename volume", error))?;
        self.finish_rename(from).map(|()| true)
    }

    /// Completes the renames that a crash has interrupted.
    pub(super) fn finish_renames(&self) -> Result<(), Error> {
        for name in self.list_names("snapshots")? {
            if let Some(id) = name.strip_prefix(JOURNAL_PREFIX).and_then(|id| id.parse().ok()) {
                self.finish_rename(id)?;
            }
        }
        Ok(())
    }

    /// Completes the rename of the volume with this old id, if one was begun.
    pub(super) fn finish_rename(&self, from: VolumeId) -> Result<(), Error> {
        let finish = || {
            let journal: Journal = match std::fs::read(self.journal_path(from)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                content => serde_json::from_slice(&content?)?,
            };
            self.apply_journal(&journal)?;
            std::fs::remove_file(self.journal_path(from))?;
            // Sync the removal: a journal that reappeared after a crash could rename a later volume with the old id.
            Tree::open(&self.pool_directory.join("snapshots"))?.sync()
        };
        finish().map_err(|error| self.io_error("rename volume", error))
    }

    fn journal_path(&self, from: VolumeId) -> PathBuf {
        self.pool_directory.join("snapshots").join(format!("{JOURNAL_PREFIX}{from}"))
    }

    /// Performs the rename that a journal describes. Each step is idempotent.
    fn apply_journal(&self, Journal { from, to, snapshots }: &Journal) -> io::Result<()> {
        let snapshots_root = self.pool_directory.join("snapshots");
        let directory = snapshots_root.join(to.snapshots_directory_name());
        ignore_missing(std::fs::rename(snapshots_root.join(from.snapshots_directory_name()), &directory))?;
        for (old_id, new_id) in snapshots {
            let new_path = directory.join(new_id.to_string());
            ignore_missing(std::fs::rename(directory.join(old_id.to_string()), &new_path))?;
            if let Some(stamp) = SnapshotStamp::read(&new_path)? {
                SnapshotStamp { volume: to.volume, snapshot: *new_id, guid: Some(stamp.guid()), ..stamp }
                    .replace(&new_path)?;
            }
        }
        let new_path = self.volume_path(to.volume);
        ignore_missing(std::fs::rename(self.volume_path(from.volume), &new_path))?;
        // Remove the size limit first: a full volume has no space for its new stamp.
        self.remove_limit(&new_path)?;
        to.replace(&new_path)?;
        filesystem::sync(&new_path)
    }
}
