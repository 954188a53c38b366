//! The storage below a ZFS pool: the configured file, device or dataset, or the default loop file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use basalt_model::{PoolName, keys};
use basalt_runtime::{block_in_place, fs, ignore_missing};

use super::names;
use crate::dir::make_directory;
use crate::zpool::{self, default_name};
use crate::{Error, StorageHost, loop_file};

/// Storage of a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    /// A sparse file. `is_default_path` is set if the file is at the default path in the state directory, so that the
    /// agent may remove it.
    File { path: PathBuf, size: Option<u64>, is_default_path: bool },
    /// A whole disk or partition.
    Device(PathBuf),
    /// A dataset, or a whole zpool, that the operator has created.
    ExistingDataset(String),
}

/// Storage configuration of a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PoolStorage {
    pub(super) source: Source,
    /// Name of the zpool. For an existing dataset, the zpool that contains it.
    pub(super) zpool: String,
    /// The directory that `zpool import` searches. It holds a link to the vdev, or the default file itself.
    pub(super) import_directory: PathBuf,
}

/// Reads the configuration. The error names the first invalid key.
pub(super) fn read_storage(
    host: &StorageHost,
    pool: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<PoolStorage, Error> {
    let invalid_error = |reason: String| Error::invalid(format!("pool {pool}"), reason);
    let disks_directory = host.state_dir.join("disks");
    let size = loop_file::configured_size(pool, config)?;
    let source = match keys::pool::SOURCE.text(config) {
        None => Source::File { path: disks_directory.join(format!("{pool}.img")), size, is_default_path: true },
        Some(path) if path.split('/').any(|part| part == "..") => {
            return Err(invalid_error(format!("source {path:?} contains ..")));
        }
        Some(path) if path.starts_with("/dev/") => Source::Device(path.into()),
        Some(path) if path.starts_with('/') => Source::File { path: path.into(), size, is_default_path: false },
        Some(name) if names::is_dataset(name) => Source::ExistingDataset(name.to_owned()),
        Some(other) => return Err(invalid_error(format!("source {other:?} is neither a path nor a dataset"))),
    };
    let zpool = match (&source, keys::pool::ZFS_POOL_NAME.text(config)) {
        (Source::ExistingDataset(dataset), None) => dataset.split('/').next().unwrap_or(dataset).to_owned(),
        (Source::ExistingDataset(_), Some(_)) => {
            return Err(invalid_error("zfs.pool_name and a dataset source are mutually exclusive".into()));
        }
        (Source::File { path, is_default_path: true, .. }, None) => {
            let existing_name =
                zpool::read_zpool_name(path).map_err(|error| Error::io(format!("pool {pool}"), "read label", error))?;
            // If the file already has a ZFS label, use the name in the label. A new zpool is named after the member and
            // the pool.
            existing_name.unwrap_or_else(|| default_name(&host.member_name, pool))
        }
        (Source::File { .. } | Source::Device(_), None) => default_name(&host.member_name, pool),
        (Source::File { .. } | Source::Device(_), Some(name)) => {
            let starts_with_letter = name.starts_with(|c: char| c.is_ascii_alphabetic());
            if !starts_with_letter || name.contains('/') || !names::is_dataset(name) {
                return Err(invalid_error(format!("zfs.pool_name {name:?} cannot name a zpool")));
            }
            name.to_owned()
        }
    };
    let import_directory = match &source {
        Source::File { is_default_path: true, .. } => disks_directory,
        Source::File { .. } | Source::Device(_) | Source::ExistingDataset(_) => {
            disks_directory.join(format!("{pool}.import"))
        }
    };
    Ok(PoolStorage { source, zpool, import_directory })
}

impl PoolStorage {
    /// The file or device; `None` for an existing dataset.
    pub(super) fn vdev(&self) -> Option<&Path> {
        match &self.source {
            Source::File { path, .. } | Source::Device(path) => Some(path),
            Source::ExistingDataset(_) => None,
        }
    }

    /// Whether the pool's data is in the state directory.
    pub(super) fn is_in_state_dir(&self) -> bool {
        matches!(self.source, Source::File { is_default_path: true, .. })
    }

    /// The dataset that contains all datasets of the pool.
    pub(super) fn root_dataset(&self) -> &str {
        match &self.source {
            Source::File { .. } | Source::Device(_) => &self.zpool,
            Source::ExistingDataset(dataset) => dataset,
        }
    }

    /// Marks the vdev, durably, as being created: nothing on it is in use yet.
    pub(super) fn mark_as_being_made(&self) -> io::Result<()> {
        block_in_place(|| {
            make_directory(&self.import_directory, 0o700)?;
            File::create(self.creation_mark_path())?.sync_all()?;
            File::open(&self.import_directory)?.sync_all()
        })
    }

    pub(super) fn is_being_made(&self) -> io::Result<bool> {
        fs::try_exists(self.creation_mark_path())
    }

    /// Removes the mark: the pool is complete.
    pub(super) fn remove_creation_mark(&self) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.creation_mark_path()))
    }

    fn creation_mark_path(&self) -> PathBuf {
        self.import_directory.join(format!("{}.making", self.zpool))
    }

    /// Creates the sparse file if the source is a file. An existing file that the operator supplied keeps its length.
    /// The default file is always truncated, because ZFS would mistake the remains of an earlier attempt for another
    /// pool.
    pub(super) fn make_file(&self) -> io::Result<()> {
        let Source::File { path, size, is_default_path } = &self.source else { return Ok(()) };
        if *is_default_path {
            make_directory(path.parent().unwrap_or(path), 0o700)?;
        }
        match fs::metadata(path) {
            Ok(metadata) if !is_default_path && metadata.len() > 0 => Ok(()),
            Ok(_) | Err(_) => loop_file::create(path, *size),
        }
    }

    /// Prepares the directory from which the pool is imported. Searching `/dev`, or a directory with unrelated files,
    /// would be slow.
    pub(super) fn prepare_import_directory(&self, vdev: &Path) -> io::Result<()> {
        block_in_place(|| {
            make_directory(&self.import_directory, 0o700)?;
            if self.is_in_state_dir() {
                return Ok(());
            }
            let link = self.import_directory.join("vdev");
            ignore_missing(std::fs::remove_file(&link))?;
            std::os::unix::fs::symlink(zpool::labelled_device(vdev)?, link)
        })
    }

    /// Returns the file that stores the path of a stable link to the source device.
    fn stable_link_file(&self) -> PathBuf {
        self.import_directory.with_extension("link")
    }

    /// Whether the pool's zpool is on a disk. An unreadable disk, such as a drive without a medium, does not match.
    fn is_on(&self, disk: &Path) -> bool {
        zpool::read_zpool_name(disk).is_ok_and(|name| name.as_ref() == Some(&self.zpool))
    }

    /// The udev link that [`Self::record_stable_disk_link`] has recorded, if it still leads to the pool's zpool. The
    /// disk is not found by a search for its ZFS label, because clones of a disk have the same label, and guests can
    /// write labels to their own disks.
    pub(super) fn recorded_stable_disk_link(&self) -> Option<PathBuf> {
        let link = PathBuf::from(fs::read_to_string(self.stable_link_file()).ok()?);
        self.is_on(&link).then_some(link)
    }

    /// Records one of udev's stable links to the source device. `links_directory` is `/dev/disk`, except in tests.
    pub(super) fn record_stable_disk_link(&self, links_directory: &Path) -> io::Result<()> {
        let Source::Device(source) = &self.source else { return Ok(()) };
        if self.recorded_stable_disk_link().is_some() || !self.is_on(source) {
            return Ok(());
        }
        let device = fs::canonicalize(source)?;
        // A disk without a serial number has only a `by-path` link.
        let directories =
            ["by-id", "by-path"].into_iter().filter_map(|kind| fs::read_dir(links_directory.join(kind)).ok());
        let mut candidate_links = directories.flatten().flatten().map(|entry| entry.path());
        match candidate_links.find(|link| fs::canonicalize(link).is_ok_and(|target| target == device)) {
            Some(link) => {
                basalt_runtime::replace_file(&self.stable_link_file(), names::path_text(&link).as_bytes(), 0o644)
            }
            None => Ok(()),
        }
    }

    /// Removes the helper files for the vdev, and the loop file itself if it is at the default path.
    pub(super) fn remove(&self) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.creation_mark_path()))?;
        match &self.source {
            Source::File { path, is_default_path: true, .. } => ignore_missing(fs::remove_file(path)),
            Source::File { .. } | Source::Device(_) | Source::ExistingDataset(_) => {
                ignore_missing(fs::remove_file(self.stable_link_file()))?;
                ignore_missing(fs::remove_file(self.import_directory.join("vdev")))?;
                ignore_missing(fs::remove_dir(&self.import_directory))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::MemberName;
    use basalt_runtime::ScriptedRunner;

    use super::*;

    fn read(pairs: &[(&str, &str)]) -> Result<PoolStorage, Error> {
        let host = StorageHost {
            state_dir: "/s".into(),
            runner: Arc::new(ScriptedRunner::new()),
            member_name: MemberName::new("n1").unwrap(),
            layer_switcher: None,
        };
        let config = pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        read_storage(&host, &PoolName::new("fast").unwrap(), &config)
    }

    #[test]
    fn sources() {
        let default_file = |size| Source::File { path: "/s/disks/fast.img".into(), size, is_default_path: true };
        let found = read(&[]).unwrap();
        assert_eq!((found.source, found.zpool.as_str()), (default_file(None), "basalt-n1-fast"));
        assert_eq!(found.import_directory, Path::new("/s/disks"));
        assert_eq!(read(&[("size", "2GiB"), ("source", "")]).unwrap().source, default_file(Some(2 << 30)));
        let found = read(&[("source", "/dev/vdb"), ("zfs.pool_name", "tank")]).unwrap();
        assert_eq!((found.source, found.zpool.as_str()), (Source::Device("/dev/vdb".into()), "tank"));
        let found = read(&[("source", "/srv/x.img")]).unwrap();
        assert_eq!(found.import_directory, Path::new("/s/disks/fast.import"));
        let found = read(&[("source", "tank/basalt")]).unwrap();
        assert_eq!((found.root_dataset(), found.zpool.as_str()), ("tank/basalt", "tank"));
        for bad in [
            [("source", "../x"), ("size", "")],
            [("source", "/dev/../etc/passwd"), ("size", "")],
            [("source", "-f"), ("size", "")],
            [("source", "tank@snap"), ("size", "")],
            [("source", "tank"), ("zfs.pool_name", "x")],
            [("zfs.pool_name", "a/b"), ("size", "")],
            [("zfs.pool_name", "1a"), ("size", "")],
            [("size", "0"), ("source", "")],
            [("size", "5 elephants"), ("source", "")],
        ] {
            assert!(read(&bad).is_err(), "{bad:?}");
        }
    }
}
