//! Limits for the files of volumes, on file systems that have them. The file system alone records them.

use std::fmt::Debug;
use std::io;
use std::path::Path;

use basalt_model::VolumeId;

use super::Inner;
use crate::{Content, Error, NewVolume, filesystem};

/// The limits of a file system, each for all files in one directory. Everything here blocks.
pub(crate) trait Limits: Debug + Send + Sync {
    /// Bytes that count towards the limit of a directory. Some file systems only count what is on disk.
    fn used(&self, directory: &Path) -> io::Result<u64>;

    /// The same, if the file system counts them already.
    fn counted(&self, directory: &Path) -> io::Result<Option<u64>> {
        self.limit(directory)?.map(|_| self.used(directory)).transpose()
    }

    /// Does what the file system does not do by itself to keep the volumes in this directory within their limits.
    fn adjust(&self, _volumes: &Path) -> io::Result<()> {
        Ok(())
    }

    /// The limit of a directory, in bytes.
    fn limit(&self, directory: &Path) -> io::Result<Option<u64>>;

    /// Sets or removes the limit of a directory.
    fn set_limit(&self, directory: &Path, bytes: Option<u64>) -> io::Result<()>;
}

impl Inner {
    /// Limits the files of a volume that is being made to its size.
    pub(super) fn fit_files(&self, directory: &Path, volume: &NewVolume) -> Result<(), Error> {
        match volume.content {
            Content::Files => self.limit(directory, volume.size),
            Content::Block | Content::Iso => Ok(()),
        }
    }

    /// Changes the limit for the files of a volume that may be in use.
    pub(super) fn resize_files(&self, id: VolumeId, size: Option<u64>) -> Result<(), Error> {
        let directory = self.volume(id);
        if size.is_some() && self.abilities.limits.is_some() {
            filesystem::sync(&directory).map_err(|error| self.failed("limit files", error))?;
        }
        self.limit(&directory, size)
    }

    /// Limits the files in the directory of a volume, or removes their limit.
    fn limit(&self, directory: &Path, size: Option<u64>) -> Result<(), Error> {
        let failed = |error| self.failed("limit files", error);
        let (limits, size) = match (&self.abilities.limits, size) {
            (None, None) => return Ok(()),
            (None, Some(_)) => return Err(self.no_quota()),
            (Some(limits), None) => return limits.set_limit(directory, None).map_err(failed),
            (Some(limits), Some(size)) => (limits, size),
        };
        let used = limits.used(directory).map_err(failed)?;
        // A volume that exceeds its limit must not keep other settings from being applied.
        if used > size && limits.limit(directory).map_err(failed)? != Some(size) {
            return Err(Error::invalid("size", format!("must be at least {used} bytes, the size of the content")));
        }
        limits.set_limit(directory, Some(size)).map_err(failed)
    }

    /// See [`Limits::adjust`]. If it fails, the next call tries again.
    pub(super) fn adjust_limits(&self) {
        if let Some(limits) = &self.abilities.limits
            && let Err(error) = limits.adjust(&self.base.join("instances"))
        {
            tracing::warn!(pool = %self.pool, %error, "cannot adjust the limits of volumes");
        }
    }

    /// Gives the files in directory `to` the limit of those in `from`, even if they take more.
    pub(super) fn keep_limit(&self, from: &Path, to: &Path) -> Result<(), Error> {
        let Some(limits) = &self.abilities.limits else { return Ok(()) };
        let keep = || match limits.limit(from)? {
            None => Ok(()),
            limit => limits.set_limit(to, limit),
        };
        keep().map_err(|error| self.failed("limit files", error))
    }

    /// Removes the limit of the files in a directory.
    pub(super) fn remove_limit(&self, directory: &Path) -> io::Result<()> {
        match &self.abilities.limits {
            None => Ok(()),
            Some(limits) => limits.set_limit(directory, None),
        }
    }
}
