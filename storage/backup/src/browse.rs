//! Browses the files of a backup as the guest saw them: the volumes are at their mount points, and symbolic links are
//! resolved across them.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_model::VolumeId;
use basalt_port::backup_targets::{StoredContent, StoredFile};
use basalt_port::files::{FileAttributes, FileError, FileKind, MAX_LINKS};
use basalt_runtime::error_chain;
use basalt_storage::StateGuid;
use basalt_storage::catalog::{Content, Entry};
use basalt_types::backup_file::Index;
use basalt_types::file_name;
use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::OnceCell;

use crate::repository::{Repository, SavedFiles};

/// A disk that the guest had mounted.
#[derive(Debug)]
pub struct Mount {
    /// Absolute path in the guest.
    pub path: PathBuf,
    /// The mounted directory or file, relative to the top of the volume.
    pub source_path: PathBuf,
    /// The backup of the volume: the id of its series, which has the form of a volume id, and the GUID of the backup in
    /// that series. `None` if the volume was left out of the backup.
    pub backup: Option<(VolumeId, StateGuid)>,
}

impl Mount {
    /// Returns the disks of the instance in a backup, whose `index` describes the instance and lists its volumes. The
    /// backup of a storage volume has only that volume.
    pub fn list(backup: (VolumeId, StateGuid), index: &Index) -> Vec<Mount> {
        let devices = index.config.container.iter().flat_map(|instance| &instance.expanded_devices);
        let disks = devices.filter(|(_, device)| device.get("type").is_some_and(|kind| kind == "disk"));
        let attached_mounts = disks.filter_map(|(name, device)| {
            let saved_volume = index.volumes.iter().find(|volume| volume.devices.contains(name));
            let id = saved_volume.and_then(|volume| volume.id.split_once('.'));
            Some(Mount {
                path: Path::new("/").join(device.get("path")?),
                // The source of a volume is NAME or NAME/PATH. The root disk has none.
                source_path: Path::new(device.get("source")?).iter().skip(1).collect(),
                // The id is `SERIES.GUID`: the series of the volume's backups, and the backup in it.
                backup: id.and_then(|(series, guid)| series.parse().ok().zip(guid.parse().ok())),
            })
        });
        let root = Mount { path: "/".into(), source_path: PathBuf::new(), backup: Some(backup) };
        std::iter::once(root).chain(attached_mounts).collect()
    }
}

/// An open backup. Each volume is read when it is first needed.
#[derive(Debug)]
pub struct Browser {
    repository: Repository,
    mounts: Vec<(Mount, OnceCell<Arc<SavedFiles>>)>,
}

impl Browser {
    /// The first mount is the root disk.
    pub fn new(repository: Repository, mounts: impl IntoIterator<Item = Mount>) -> Self {
        Browser { repository, mounts: mounts.into_iter().map(|mount| (mount, OnceCell::new())).collect() }
    }

    /// Opens a file. A link in the last component is not followed, unless the path ends with a slash.
    pub async fn open(&self, path: &Path) -> Result<StoredFile, FileError> {
        let mount_points = self.mount_points(path).await?;
        let (files, entry) = self.find_entry(&mount_points, &self.resolve(&mount_points, path).await?).await?;
        let (kind, size, content) = match &entry.content {
            Content::Directory(entries) => {
                let names = entries.keys().map(|name| file_name::encode(name));
                (FileKind::Dir, 0, StoredContent::DirectoryEntries(names.collect()))
            }
            Content::Symlink(target) => {
                (FileKind::Symlink, target.len() as u64, StoredContent::LinkTarget(target.clone()))
            }
            Content::File(layout) => {
                let data = files.read(layout.clone()).map_err(io::Error::other);
                (FileKind::File, layout.size, StoredContent::Data(data.boxed()))
            }
            Content::Special => return Err(FileError::Invalid("is a device, pipe or socket".into())),
        };
        let Entry { mode, uid, gid, modified, .. } = *entry;
        Ok(StoredFile {
            attributes: FileAttributes { kind, mode, uid, gid, size, link_count: 1, modified_at_secs: modified },
            content,
        })
    }

    /// Returns the mount point of each mount, for a lookup of `path`. A configured mount path may lead through symbolic
    /// links on the root disk, such as `/var/run`, which are resolved.
    async fn mount_points(&self, path: &Path) -> Result<Vec<PathBuf>, FileError> {
        let mut mount_points: Vec<PathBuf> = self.mounts.iter().map(|(mount, _)| mount.path.clone()).collect();
        let (root, attached_points) = mount_points.split_at_mut_checked(1).ok_or(FileError::NotFound)?;
        // If `path` is below the configured path of a volume, the mount points are left unresolved. Resolving them
        // would read the root disk, which the lookup then does not need.
        if attached_points.iter().any(|mount_point| path.starts_with(mount_point)) {
            return Ok(mount_points);
        }
        self.find_entry(root, Path::new("/")).await?;
        for mount_point in attached_points {
            let mut resolved_path = PathBuf::new();
            for name in mount_point.iter() {
                resolved_path.push(name);
                // A path that cannot be resolved is kept as it is. The root disk lacks the mount points that are inside
                // other volumes, and before the instance's first start it lacks all mount points.
                resolved_path = self.resolve(root, &resolved_path.join(".")).await.unwrap_or(resolved_path);
            }
            *mount_point = resolved_path;
        }
        Ok(mount_points)
    }

    /// Returns the absolute path of a file, without `.`, `..` or links to directories.
    async fn resolve(&self, mount_points: &[PathBuf], path: &Path) -> Result<PathBuf, FileError> {
        let reversed_components =
            |path: &[u8]| path.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec).collect::<Vec<_>>();
        let mut resolved_path = PathBuf::from("/");
        let mut remaining_components = reversed_components(path.as_os_str().as_bytes());
        let mut link_count = 0;
        while let Some(name) = remaining_components.pop() {
            match name.as_slice() {
                b"" | b"." => continue,
                b".." => {
                    resolved_path.pop();
                    continue;
                }
                name => resolved_path.push(OsStr::from_bytes(name)),
            }
            // The last component is not looked up here. Neither are mount points and the directories above them, so
            // that a file in a volume is found without reading the root disk.
            if remaining_components.is_empty()
                || mount_points.iter().any(|mount_point| mount_point.starts_with(&resolved_path))
            {
                continue;
            }
            match &self.find_entry(mount_points, &resolved_path).await?.1.content {
                Content::Directory(_) => {}
                Content::Symlink(_) if link_count == MAX_LINKS => return Err(FileError::Loop),
                Content::Symlink(target) => {
                    link_count += 1;
                    resolved_path.pop();
                    if target.starts_with(b"/") {
                        resolved_path = PathBuf::from("/");
                    }
                    remaining_components.extend(reversed_components(target));
                }
                Content::File(_) | Content::Special => return Err(FileError::NotDir),
            }
        }
        Ok(resolved_path)
    }

    /// Looks up a resolved path in the innermost volume that contains it.
    async fn find_entry(
        &self,
        mount_points: &[PathBuf],
        path: &Path,
    ) -> Result<(Arc<SavedFiles>, Arc<Entry>), FileError> {
        let mounts = self
            .mounts
            .iter()
            .zip(mount_points)
            .filter_map(|(mount, mount_point)| Some((mount, path.strip_prefix(mount_point).ok()?)));
        let ((mount, files), rest) = mounts.min_by_key(|(_, rest)| rest.iter().count()).ok_or(FileError::NotFound)?;
        let files = files.get_or_try_init(|| self.load_files(mount)).await?;
        let mut entry = &files.root;
        for name in mount.source_path.iter().chain(rest) {
            entry = entry.entries().ok_or(FileError::NotDir)?.get(name.as_bytes()).ok_or(FileError::NotFound)?;
        }
        Ok((files.clone(), entry.clone()))
    }

    async fn load_files(&self, mount: &Mount) -> Result<Arc<SavedFiles>, FileError> {
        let missing_disk_error =
            || FileError::Invalid(format!("the disk at {} is not in this backup", mount.path.display()));
        let (series, guid) = mount.backup.ok_or_else(missing_disk_error)?;
        let files =
            self.repository.list_files(series, guid).await.map_err(|error| FileError::Other(error_chain(&error)))?;
        let disk_message =
            "files cannot be read from a VM's disk or a block volume: restore the backup under a new name";
        files.map(Arc::new).ok_or_else(|| FileError::Invalid(disk_message.into()))
    }
}
