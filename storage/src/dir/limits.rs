//! Size limits for file system volumes, where the host's file system supports quotas. The limits are stored only as
//! quotas of that file system.

use std::fmt::Debug;
use std::io;
use std::path::Path;

use basalt_model::VolumeId;

use super::DirStoreInner;
use crate::{Content, Error, NewVolume, filesystem};

/// A file system's size limits, each of which covers one directory tree. All methods do blocking I/O.
pub(crate) trait Limits: Debug + Send + Sync {
    /// Bytes that count towards the limit of a directory. Some file systems count only data that has been synced.
    /// Enables space accounting for the directory if necessary.
    fn used(&self, directory: &Path) -> io::Result<u64>;

    /// Like `used`, but returns `None` instead of enabling space accounting for the directory.
    fn used_if_accounted(&self, directory: &Path) -> io::Result<Option<u64>> {
        self.limit(directory)?.map(|_| self.used(directory)).transpose()
    }

    /// Does any periodic maintenance that the file system needs to enforce the limits of the volumes in the directory
    /// `_volumes`.
    fn adjust(&self, _volumes: &Path) -> io::Result<()> {
        Ok(())
    }

    /// The limit of a directory, in bytes.
    fn limit(&self, directory: &Path) -> io::Result<Option<u64>>;

    /// Sets or removes the limit of a directory.
    fn set_limit(&self, directory: &Path, bytes: Option<u64>) -> io::Result<()>;
}

impl DirStoreInner {
    /// Applies the size limit to a volume under construction.
    pub(super) fn limit_new_volume(&self, directory: &Path, volume: &NewVolume) -> Result<(), Error> {
        match volume.content {
            Content::Files => self.apply_limit(directory, volume.size),
            Content::Block | Content::Iso => Ok(()),
        }
    }

    /// Changes the limit for the files of a volume that may be in use.
    pub(super) fn resize_files(&self, id: VolumeId, size: Option<u64>) -> Result<(), Error> {
        let directory = self.volume_path(id);
        if size.is_some() && self.capabilities.limits.is_some() {
            // Sync first, because the new limit is compared with the usage, which may not include cached writes.
            filesystem::sync(&directory).map_err(|error| self.io_error("limit files", error))?;
        }
        self.apply_limit(&directory, size)
    }

    /// Limits the files in the directory of a volume, or removes their limit.
    fn apply_limit(&self, directory: &Path, size: Option<u64>) -> Result<(), Error> {
        let io_error = |error| self.io_error("limit files", error);
        let (limits, size) = match (&self.capabilities.limits, size) {
            (None, None) => return Ok(()),
            (None, Some(_)) => return Err(self.no_quota_error()),
            (Some(limits), None) => return limits.set_limit(directory, None).map_err(io_error),
            (Some(limits), Some(size)) => (limits, size),
        };
        let used_bytes = limits.used(directory).map_err(io_error)?;
        // Accept an unchanged limit even if it is exceeded, so that other settings can still be applied.
        if used_bytes > size && limits.limit(directory).map_err(io_error)? != Some(size) {
            return Err(Error::invalid(
                "size",
                format!("must be at least {used_bytes} bytes, the size of the content"),
            ));
        }
        limits.set_limit(directory, Some(size)).map_err(io_error)
    }

    /// Runs the periodic maintenance of [`Limits::adjust`]. A failure is only logged, as the next call tries again.
    pub(super) fn adjust_limits(&self) {
        if let Some(limits) = &self.capabilities.limits
            && let Err(error) = limits.adjust(&self.pool_directory.join("instances"))
        {
            tracing::warn!(pool = %self.pool, %error, "cannot adjust the limits of volumes");
        }
    }

    /// Copies the limit of directory `from` to directory `to`, even if the files in `to` exceed it.
    pub(super) fn copy_size_limit(&self, from: &Path, to: &Path) -> Result<(), Error> {
        let Some(limits) = &self.capabilities.limits else { return Ok(()) };
        let copy = || match limits.limit(from)? {
            None => Ok(()),
            limit => limits.set_limit(to, limit),
        };
        copy().map_err(|error| self.io_error("limit files", error))
    }

    /// Removes the limit of the files in a directory.
    pub(super) fn remove_limit(&self, directory: &Path) -> io::Result<()> {
        match &self.capabilities.limits {
            None => Ok(()),
            Some(limits) => limits.set_limit(directory, None),
        }
    }
}
