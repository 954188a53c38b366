//! Moves a completely built volume of a `dir` pool to its final path, and removes what failed or interrupted storage
//! calls have left behind.
//!
//! A volume that replaces another is exchanged with it atomically. That also switches the snapshots, because a volume's
//! stamp names the directory of its snapshots. On file systems that cannot exchange directories, the old volume is
//! moved aside first. After a crash, it is moved back when the pool is opened, unless the new volume is in place.

use std::fs::File;
use std::io;
use std::path::Path;

use basalt_model::VolumeId;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::DirStoreInner;
use super::stamp::{VolumeStamp, volume_of_snapshots};
use crate::cancellation::Cancellation;
use crate::{Attached, Content, Error, NewVolume, VolumePurpose};

/// Extension of a volume that was moved aside.
const REPLACED_EXTENSION: &str = "old";

impl DirStoreInner {
    /// Attaches the volume if it exists and is complete. A volume with another epoch is an error, unless it will be
    /// replaced. If the volume has to be created, removes the leftovers of earlier attempts and returns `None`.
    pub(super) fn attach_existing_or_clean_up(&self, new_volume: &NewVolume) -> Result<Option<Attached>, Error> {
        self.check_size(new_volume)?;
        match self.read_stamp(new_volume.id)? {
            Some(stamp) if stamp.epoch == new_volume.epoch => return self.attach(new_volume.id).map(Some),
            Some(stamp) if new_volume.may_replace && stamp.epoch < new_volume.epoch => {
                self.remove_orphaned_snapshots(Some(new_volume.id))?
            }
            Some(stamp) => {
                return Err(Error::EpochMismatch { id: new_volume.id, found: stamp.epoch, wanted: new_volume.epoch });
            }
            None => self.remove(new_volume.id)?,
        }
        Ok(None)
    }

    /// Refuses a size limit that the pool cannot enforce.
    pub(super) fn check_size(&self, new_volume: &NewVolume) -> Result<(), Error> {
        match new_volume.content {
            Content::Files if new_volume.size.is_some() && self.capabilities.limits.is_none() => {
                Err(self.no_quota_error())
            }
            Content::Files | Content::Block | Content::Iso => Ok(()),
        }
    }

    /// The stamp of a new volume.
    pub(super) fn new_stamp(&self, volume: &NewVolume) -> Result<VolumeStamp, Error> {
        let replaces_volume = volume.may_replace && self.read_stamp(volume.id)?.is_some();
        let is_custom = volume.belongs_to == VolumePurpose::Custom;
        Ok(VolumeStamp {
            volume: volume.id,
            epoch: volume.epoch,
            has_replaced_another: replaces_volume,
            is_custom_volume: is_custom,
            last_refresh_id: None,
            is_layered: volume.is_layered,
        })
    }

    /// Makes the final change to the directory of a volume, unless the call was cancelled.
    ///
    /// A task that cancels the call has to wait while `cancellation.commit` runs. So the lock on the volume's chain of
    /// qcow2 layers, which a long merge of layers may hold, is taken beforehand.
    pub(super) fn commit(
        &self,
        id: VolumeId,
        cancellation: &Cancellation,
        change: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let _guard = self.chain_locks.lock(id);
        cancellation.commit(change)
    }

    /// Moves a complete volume into place. An existing volume ends up in the directory `new_directory`.
    pub(super) fn move_into_place(&self, new_directory: &Path, id: VolumeId) -> Result<(), Error> {
        if self.exists(id)? {
            self.exchange(new_directory, id)
        } else {
            self.rename_durably(new_directory, &self.volume_path(id))
        }
    }

    /// Exchanges the directory of a volume with another one.
    pub(super) fn exchange(&self, new_directory: &Path, id: VolumeId) -> Result<(), Error> {
        let volume_path = self.volume_path(id);
        let exchange_result = match renameat_with(CWD, new_directory, CWD, &volume_path, RenameFlags::EXCHANGE) {
            Err(Errno::INVAL | Errno::NOSYS) => exchange_in_steps(new_directory, &volume_path),
            other => other.map_err(io::Error::from),
        };
        let sync_result =
            exchange_result.and_then(|()| File::open(volume_path.parent().unwrap_or(&self.pool_directory))?.sync_all());
        sync_result.map_err(|error| self.io_error("move into place", error))?;
        // `new_directory` holds the replaced volume at this point. A failure to remove its size limit is harmless,
        // because the limit has no effect once its files are removed.
        let _ = self.remove_limit(new_directory);
        Ok(())
    }

    /// Completes or rolls back the exchanges that a crash has interrupted. Only call this while opening the pool.
    pub(super) fn recover_exchanges(&self) -> Result<(), Error> {
        for name in self.list_names("instances")? {
            let Some(id) = name.strip_suffix(REPLACED_EXTENSION).and_then(|id| id.strip_suffix('.')?.parse().ok())
            else {
                continue;
            };
            let volume_path = self.volume_path(id);
            let replaced_path = self.volume_path(id).with_extension(REPLACED_EXTENSION);
            match self.read_stamp(id)? {
                Some(_) => self.discard(&replaced_path, "remove replaced volume")?,
                None => {
                    self.discard(&volume_path, "remove incomplete volume")?;
                    self.rename_durably(&replaced_path, &volume_path)?;
                }
            }
        }
        Ok(())
    }

    /// Removes the snapshot directories that no volume's stamp refers to, for one volume or for all. Crashes and
    /// replaced volumes leave such directories.
    pub(super) fn remove_orphaned_snapshots(&self, only_volume: Option<VolumeId>) -> Result<(), Error> {
        for name in self.list_names("snapshots")? {
            let Some(id) =
                volume_of_snapshots(&name).filter(|id| only_volume.is_none_or(|only_volume| only_volume == *id))
            else {
                continue;
            };
            if self.read_stamp(id)?.is_none_or(|stamp| !stamp.owns_snapshots_in(&name)) {
                self.discard(&self.pool_directory.join("snapshots").join(name), "remove obsolete snapshots")?;
            }
        }
        Ok(())
    }

    /// Removes the snapshots of a volume that was replaced. After a failure, they are removed when the pool is next
    /// opened.
    pub(super) fn remove_replaced_snapshots(&self, stamp: &VolumeStamp) {
        if stamp.has_replaced_another
            && let Err(error) = self.remove_orphaned_snapshots(Some(stamp.volume))
        {
            tracing::warn!(volume = %stamp.volume, %error, "cannot remove the snapshots of the replaced volume");
        }
    }
}

/// Exchanges two directories on a file system that lacks `RENAME_EXCHANGE`.
fn exchange_in_steps(new_directory: &Path, volume_path: &Path) -> io::Result<()> {
    let replaced_path = volume_path.with_extension(REPLACED_EXTENSION);
    std::fs::rename(volume_path, &replaced_path)?;
    match std::fs::rename(new_directory, volume_path) {
        Ok(()) => std::fs::rename(replaced_path, new_directory),
        Err(error) => std::fs::rename(replaced_path, volume_path).and(Err(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_exchanged_in_steps_too() {
        let dir = tempfile::tempdir().unwrap();
        let [new, place, missing] = ["new", "place", "missing"].map(|name| dir.path().join(name));
        let make =
            |directory: &Path| std::fs::create_dir(directory).and_then(|()| std::fs::write(directory.join("f"), "x"));
        make(&new).unwrap();
        std::fs::create_dir(&place).unwrap();
        exchange_in_steps(&new, &place).unwrap();
        assert!(place.join("f").exists() && !new.join("f").exists());
        exchange_in_steps(&missing, &place).unwrap_err();
        assert!(place.join("f").exists(), "it is back");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
