//! Moves complete volumes into place, and removes the leftovers of failed or killed calls.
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

use super::Inner;
use super::stamp::{VolumeStamp, owner};
use crate::cancellation::Cancellation;
use crate::{Attached, Content, Error, NewVolume, Owner};

/// Extension of a volume that was moved aside.
const REPLACED_EXTENSION: &str = "old";

impl Inner {
    /// The volume if it is complete. A volume with another epoch is an error, unless it will be replaced. If the volume
    /// has to be created, this removes the leftovers of earlier attempts.
    pub(super) fn existing_or_clean(&self, wanted: &NewVolume) -> Result<Option<Attached>, Error> {
        self.check_size(wanted)?;
        match self.stamp(wanted.id)? {
            Some(stamp) if stamp.epoch == wanted.epoch => return self.attach(wanted.id).map(Some),
            Some(stamp) if wanted.replaces && stamp.epoch < wanted.epoch => self.sweep_snapshots(Some(wanted.id))?,
            Some(stamp) => return Err(Error::Epoch { id: wanted.id, found: stamp.epoch, wanted: wanted.epoch }),
            None => self.remove(wanted.id)?,
        }
        Ok(None)
    }

    /// Refuses a size limit that the pool cannot enforce.
    pub(super) fn check_size(&self, wanted: &NewVolume) -> Result<(), Error> {
        match wanted.content {
            Content::Files if wanted.size.is_some() && self.capabilities.limits.is_none() => Err(self.no_quota()),
            Content::Files | Content::Block | Content::Iso => Ok(()),
        }
    }

    /// The stamp of a new volume.
    pub(super) fn new_stamp(&self, volume: &NewVolume) -> Result<VolumeStamp, Error> {
        let replaced = volume.replaces && self.stamp(volume.id)?.is_some();
        let custom = volume.owner == Owner::Custom;
        Ok(VolumeStamp {
            volume: volume.id,
            epoch: volume.epoch,
            replaced,
            custom,
            refresh: None,
            layered: volume.layered,
        })
    }

    /// Makes the final change to the directory of a volume, unless the call was cancelled. The chain lock is taken
    /// first: waiting for a merge of layers inside the commit would block the task that cancels.
    pub(super) fn commit(
        &self,
        id: VolumeId,
        cancellation: &Cancellation,
        change: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let _guard = self.chain_locks.lock(id);
        cancellation.commit(change)
    }

    /// Moves a complete volume into place. An existing volume ends up in the directory `new`.
    pub(super) fn put(&self, new: &Path, id: VolumeId) -> Result<(), Error> {
        if self.exists(id)? { self.exchange(new, id) } else { self.rename(new, &self.volume(id)) }
    }

    /// Exchanges the directory of a volume with another one.
    pub(super) fn exchange(&self, new: &Path, id: VolumeId) -> Result<(), Error> {
        let place = self.volume(id);
        let exchanged = match renameat_with(CWD, new, CWD, &place, RenameFlags::EXCHANGE) {
            Err(Errno::INVAL | Errno::NOSYS) => exchange_in_steps(new, &place),
            other => other.map_err(io::Error::from),
        };
        let synced = exchanged.and_then(|()| File::open(place.parent().unwrap_or(&self.base))?.sync_all());
        synced.map_err(|error| self.failed("move into place", error))?;
        // A failure is harmless: the limit has no effect once the old files are removed.
        let _ = self.remove_limit(new);
        Ok(())
    }

    /// Completes or rolls back the exchanges that a crash has interrupted. Only call this while opening the pool.
    pub(super) fn recover_exchanges(&self) -> Result<(), Error> {
        for name in self.names("instances")? {
            let Some(id) = name.strip_suffix(REPLACED_EXTENSION).and_then(|id| id.strip_suffix('.')?.parse().ok())
            else {
                continue;
            };
            let place = self.volume(id);
            let aside = self.volume(id).with_extension(REPLACED_EXTENSION);
            match self.stamp(id)? {
                Some(_) => self.discard(&aside, "remove replaced volume")?,
                None => {
                    self.discard(&place, "remove incomplete volume")?;
                    self.rename(&aside, &place)?;
                }
            }
        }
        Ok(())
    }

    /// Removes the snapshot directories that no volume's stamp refers to, for one volume or for all. Crashes and
    /// replaced volumes leave such directories.
    pub(super) fn sweep_snapshots(&self, of: Option<VolumeId>) -> Result<(), Error> {
        for name in self.names("snapshots")? {
            let Some(id) = owner(&name).filter(|id| of.is_none_or(|of| of == *id)) else { continue };
            if self.stamp(id)?.is_none_or(|stamp| !stamp.names(&name)) {
                self.discard(&self.base.join("snapshots").join(name), "remove obsolete snapshots")?;
            }
        }
        Ok(())
    }

    /// Removes the snapshots of a volume that was replaced. If that fails, it is done when the pool is opened next.
    pub(super) fn remove_replaced_snapshots(&self, stamp: &VolumeStamp) {
        if stamp.replaced
            && let Err(error) = self.sweep_snapshots(Some(stamp.volume))
        {
            tracing::warn!(volume = %stamp.volume, %error, "cannot remove the snapshots of the replaced volume");
        }
    }
}

/// Exchanges two directories on a file system that lacks `RENAME_EXCHANGE`.
fn exchange_in_steps(new: &Path, place: &Path) -> io::Result<()> {
    let aside = place.with_extension(REPLACED_EXTENSION);
    std::fs::rename(place, &aside)?;
    match std::fs::rename(new, place) {
        Ok(()) => std::fs::rename(aside, new),
        Err(error) => std::fs::rename(aside, place).and(Err(error)),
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
