//! The files of a backup as the guest saw them: its volumes are at their mount points, and links are resolved among them.

use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_model::VolumeId;
use basalt_port::backup_targets::{StoredContent, StoredFile};
use basalt_port::files::{FileAttributes, FileError, FileKind};
use basalt_runtime::chain;
use basalt_storage::Guid;
use basalt_storage::catalog::{Content, Entry};
use basalt_types::backup_file::Index;
use futures_util::{StreamExt, TryStreamExt};
use tokio::sync::OnceCell;

use crate::repository::{Repository, SavedFiles};

/// Maximum number of links in one path, as in the kernel.
const MAX_LINKS: usize = 40;

/// A disk that the guest had mounted.
#[derive(Debug)]
pub struct Mount {
    /// Absolute path in the guest.
    pub path: PathBuf,
    /// The mounted directory or file, relative to the top of the volume.
    pub within: PathBuf,
    /// The backup of the volume; `None` if it was left out.
    pub backup: Option<(VolumeId, Guid)>,
}

impl Mount {
    /// Returns the disks of the instance in a backup, or the only volume.
    pub fn all(backup: (VolumeId, Guid), index: &Index) -> Vec<Mount> {
        let devices = index.config.container.iter().flat_map(|instance| &instance.expanded_devices);
        let disks = devices.filter(|(_, device)| device.get("type").is_some_and(|kind| kind == "disk"));
        let attached = disks.filter_map(|(name, device)| {
            let saved = index.volumes.iter().find(|volume| volume.devices.contains(name));
            let id = saved.and_then(|volume| volume.id.split_once('.'));
            Some(Mount {
                path: Path::new("/").join(device.get("path")?),
                // The source of a volume is NAME or NAME/PATH. The root disk has none.
                within: Path::new(device.get("source")?).iter().skip(1).collect(),
                backup: id.and_then(|(series, guid)| series.parse().ok().zip(guid.parse().ok())),
            })
        });
        let root = Mount { path: "/".into(), within: PathBuf::new(), backup: Some(backup) };
        std::iter::once(root).chain(attached).collect()
    }
}

/// An open backup. Each volume is read when it is first needed.
#[derive(Debug)]
pub struct Browser {
    repository: Repository,
    mounts: Vec<(Mount, OnceCell<Arc<SavedFiles>>)>,
}

impl Browser {
    pub fn new(repository: Repository, mounts: impl IntoIterator<Item = Mount>) -> Self {
        Browser { repository, mounts: mounts.into_iter().map(|mount| (mount, OnceCell::new())).collect() }
    }

    /// Opens a file. A link in the last component is not followed, unless the path ends with a slash.
    pub async fn open(&self, path: &Path) -> Result<StoredFile, FileError> {
        let (files, entry) = self.entry(&self.resolve(path).await?).await?;
        let (kind, size, content) = match &entry.content {
            Content::Directory(entries) => {
                let names = entries.keys().map(|name| String::from_utf8_lossy(name).into_owned());
                (FileKind::Dir, 0, StoredContent::Names(names.collect()))
            }
            Content::Symlink(target) => (FileKind::Symlink, target.len() as u64, StoredContent::Target(target.clone())),
            Content::File(layout) => {
                let data = files.read(layout.clone()).map_err(io::Error::other);
                (FileKind::File, layout.size, StoredContent::Data(data.boxed()))
            }
            Content::Special => return Err(FileError::Invalid("is a device, pipe or socket".into())),
        };
        let Entry { mode, uid, gid, modified, .. } = *entry;
        Ok(StoredFile { attributes: FileAttributes { kind, mode, uid, gid, size, links: 1, modified }, content })
    }

    /// Returns the absolute path of a file, without `.`, `..` or links to directories.
    async fn resolve(&self, path: &Path) -> Result<PathBuf, FileError> {
        let reversed = |path: &[u8]| path.rsplit(|byte| *byte == b'/').map(<[u8]>::to_vec).collect::<Vec<_>>();
        let (mut resolved, mut rest, mut links) = (PathBuf::from("/"), reversed(path.as_os_str().as_bytes()), 0);
        while let Some(name) = rest.pop() {
            match name.as_slice() {
                b"" | b"." => continue,
                b".." => {
                    resolved.pop();
                    continue;
                }
                name => resolved.push(OsStr::from_bytes(name)),
            }
            // A file in a volume is found without reading the root disk.
            if rest.is_empty() || self.mounts.iter().any(|(mount, _)| mount.path.starts_with(&resolved)) {
                continue;
            }
            match &self.entry(&resolved).await?.1.content {
                Content::Directory(_) => {}
                Content::Symlink(_) if links == MAX_LINKS => return Err(FileError::Loop),
                Content::Symlink(target) => {
                    links += 1;
                    resolved.pop();
                    if target.starts_with(b"/") {
                        resolved = PathBuf::from("/");
                    }
                    rest.extend(reversed(target));
                }
                Content::File(_) | Content::Special => return Err(FileError::NotDir),
            }
        }
        Ok(resolved)
    }

    /// Looks up a resolved path in the innermost volume that contains it.
    async fn entry(&self, path: &Path) -> Result<(Arc<SavedFiles>, Arc<Entry>), FileError> {
        let mounts = self.mounts.iter().filter_map(|mount| Some((mount, path.strip_prefix(&mount.0.path).ok()?)));
        let ((mount, files), rest) = mounts.min_by_key(|(_, rest)| rest.iter().count()).ok_or(FileError::NotFound)?;
        let files = files.get_or_try_init(|| self.files(mount)).await?;
        let mut entry = &files.root;
        for name in mount.within.iter().chain(rest) {
            entry = entry.entries().ok_or(FileError::NotDir)?.get(name.as_bytes()).ok_or(FileError::NotFound)?;
        }
        Ok((files.clone(), entry.clone()))
    }

    async fn files(&self, mount: &Mount) -> Result<Arc<SavedFiles>, FileError> {
        let left_out = || FileError::Invalid(format!("the disk at {} is not in this backup", mount.path.display()));
        let (series, guid) = mount.backup.ok_or_else(left_out)?;
        let files = self.repository.files(series, guid).await.map_err(|error| FileError::Other(chain(&error)))?;
        let disk = "files cannot be read from a VM's disk or a block volume: restore the backup under a new name";
        files.map(Arc::new).ok_or_else(|| FileError::Invalid(disk.into()))
    }
}
