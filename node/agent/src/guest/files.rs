//! Files of this member's containers and storage volumes, reached from the host.
//!
//! ```text
//!   running container --> /proc/PID/root, all mounts of the guest     ids by /proc/PID/{uid,gid}_map
//!   stopped container --> its root volume, mounted by the pool        ids as on disk, or shifted (volume's record)
//!   storage volume -----> the volume, mounted by the pool             the same
//!                          |
//!                  Chroot (links stay inside) --> permission check for the guest's root --> act as the guest's root
//! ```
//!
//! The right column says how the uids and gids on the host are converted to the guest's values. The files of a volume
//! are "shifted" if their IDs on disk are the host IDs of an id map; the volume has a record of that map. In this
//! module, an owner is the uid and gid of a file, and a `Tree` names the instance, volume or snapshot whose files are
//! accessed.
//!
//! **Invariants.** No call does anything that the guest's own root could not do. Files whose owners are not in the
//! guest's id map are accessible only as far as their mode allows others. `/proc`, `/sys` and similar file systems are
//! listed but never opened or changed, because this program would access them with the host's rights. New files belong
//! to the guest's root. The guest's process is held open by its directory in `/proc` and checked again afterwards, so a
//! reused pid is detected.
//!
//! **Failure.** If a guest starts or stops during a call, the call fails with a conflict or an I/O error; the next call
//! uses the new state. File systems served by the guest itself (FUSE in a user namespace) refuse the host: permission
//! denied.

// Runs file access under the host IDs of a guest's root user.
mod identity;
// Converts uids and gids between the guest's and the host's values.
mod owner;
// The root directory of a guest's files, and the permission checks for access to it.
mod root;

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_driver::{Drivers, GuestStatus, State};
use basalt_model::instance::{Instance, Kind};
use basalt_model::volume::Content;
use basalt_model::{Cluster, InstanceId, PoolName, SnapshotId, VolumeId};
use basalt_pools::Pools;
use basalt_port::PortError;
use basalt_port::files::{
    FileAttributes, FileEntry, FileError, FileKind, Files, OpenDir, OpenFile, OpenOptions, SetAttributes, Tree,
};
use basalt_runtime::spawn_blocking;
use basalt_step::port_error::from_kind;
use basalt_step::user_error::redact_for_response;
use basalt_storage::confined::{Attributes, Chroot, Listing, Node, NodeKind};
use basalt_storage::shift;
use bytes::Bytes;
use parking_lot::Mutex;
use rustix::io::Errno;

use owner::{IdMapping, OwnerMappings};
use root::Root;

/// Access to files, through the guests' processes and the pools.
#[derive(Debug)]
pub struct NodeFiles {
    pub cluster: Arc<dyn Cluster>,
    pub drivers: Drivers,
    pub pools: Arc<Pools>,
}

impl NodeFiles {
    /// Opens the root directory of the instance, volume or snapshot that `tree` names, wherever it currently is.
    async fn open_root(&self, tree: Tree) -> Result<Root, FileError> {
        match tree {
            Tree::Instance(id) => self.open_instance_root(id).await,
            Tree::Volume(id) => self.open_storage_volume(id).await,
            Tree::Snapshot(id, snapshot) => self.open_snapshot(id, snapshot).await,
        }
    }

    /// Returns the pool of the volume that holds `tree`.
    fn pool_of(&self, tree: Tree) -> Option<PoolName> {
        self.cluster.view().pool_of(match tree {
            Tree::Instance(id) => id.into(),
            Tree::Volume(id) | Tree::Snapshot(id, _) => id,
        })
    }

    async fn open_instance_root(&self, id: InstanceId) -> Result<Root, FileError> {
        let view = self.cluster.view();
        let instance = view.instances.get(&id).ok_or_else(|| PortError::NotFound("Instance".into()))?;
        match instance.spec.kind {
            Kind::Container => {}
            Kind::VirtualMachine => {
                return Err(PortError::Invalid("the host cannot access the files of a virtual machine".into()).into());
            }
        }
        if let Some((status_before, pid)) = self.inspect_if_running(id, instance).await? {
            let process = run_blocking("open a guest's process", move || root::open_process_directory(pid)).await?;
            // The process belonged to the guest before and after its directory was opened, so the directory is the guest's.
            match (process, self.inspect_if_running(id, instance).await?) {
                (Some(process), Some((_, current_pid))) if current_pid == pid => {
                    return run_blocking("enter a guest", move || Root::of_process(&process)).await;
                }
                // Guests of the fake engine, which tests use, are not processes of this host; they only have a volume.
                (None, Some((status_after, current_pid))) if current_pid == pid && status_after == status_before => {}
                (Some(_) | None, Some(_) | None) => {
                    return Err(PortError::Conflict("the instance is changing: try again".into()).into());
                }
            }
        }
        self.open_root_volume(id).await
    }

    /// Returns the guest's status and the pid of its init; `None` while it does not run.
    async fn inspect_if_running(
        &self,
        id: InstanceId,
        instance: &Instance,
    ) -> Result<Option<(GuestStatus, u32)>, FileError> {
        let Some(driver) = self.drivers.for_instance(instance) else { return Ok(None) };
        let status = driver
            .inspect(id)
            .await
            .map_err(|e| PortError::Internal(redact_for_response(basalt_runtime::error_chain(&e))))?;
        let Some(status) = status else { return Ok(None) };
        match (status.state, status.pid) {
            (State::Stopped, _) => Ok(None),
            (State::Running | State::Frozen, Some(pid)) => Ok(Some((status, pid))),
            (State::Running | State::Frozen, None) => {
                Err(PortError::Conflict("the instance is starting or stopping: try again".into()).into())
            }
        }
    }

    async fn open_root_volume(&self, id: InstanceId) -> Result<Root, FileError> {
        let pool = self.pool_of(Tree::Instance(id));
        let pool = pool.ok_or_else(|| PortError::Invalid("the instance has no root disk".into()))?;
        self.open_mounted_volume(&pool, id.into()).await
    }

    async fn open_storage_volume(&self, id: VolumeId) -> Result<Root, FileError> {
        let view = self.cluster.view();
        let volume = view.volumes.get(&id).ok_or_else(|| PortError::NotFound("Storage volume".into()))?;
        match volume.content {
            Content::Files => self.open_mounted_volume(&volume.pool, id).await,
            Content::Block | Content::Iso => {
                Err(PortError::Invalid("a disk has no files that the host can access".into()).into())
            }
        }
    }

    /// Returns the root directory of a volume, as the pool has mounted it.
    async fn open_mounted_volume(&self, pool: &PoolName, id: VolumeId) -> Result<Root, FileError> {
        let store = self.pools.get(pool).map_err(PortError::Unavailable)?;
        let storage_error = |error: basalt_storage::Error| {
            PortError::Internal(redact_for_response(basalt_runtime::error_chain(&error)))
        };
        let attachment = store.volumes.open(id).await.map_err(storage_error)?;
        let attachment = attachment.ok_or_else(|| PortError::Conflict("the volume is not there yet".into()))?;
        let block_volume_error =
            || PortError::Conflict("the files of a virtual machine are accessible only while it is running".into());
        let root = attachment.root().ok_or_else(block_volume_error)?;
        let id_map = shift::current_map(&root.path).await.map_err(storage_error)?;
        let id_map =
            id_map.ok_or_else(|| PortError::Conflict("the IDs of its files are being changed: try again".into()))?;
        let build_mapping = || {
            if id_map.first_host_id == 0 {
                IdMapping::identity()
            } else {
                IdMapping::from_range(id_map.first_host_id, id_map.id_count)
            }
        };
        let owners = OwnerMappings { uids: build_mapping(), gids: build_mapping() };
        let snapshot_view = None;
        run_blocking("open a volume", move || Ok(Root::of_volume(Chroot::open(&root.path)?, owners, snapshot_view)))
            .await
    }

    async fn open_snapshot(&self, id: VolumeId, snapshot: SnapshotId) -> Result<Root, FileError> {
        let state = self.cluster.view();
        let pool = state.pool_of(id).ok_or_else(|| PortError::NotFound("Snapshot".into()))?;
        if state.volume(id).is_some_and(|volume| volume.content() != Content::Files) {
            let message = "files cannot be read from a VM's disk or a block volume: copy the snapshot under a new name";
            return Err(PortError::Invalid(message.into()).into());
        }
        let store = self.pools.get(&pool).map_err(PortError::Unavailable)?;
        let snapshot_view = self.pools.snapshot_views.open(&store, self.pools.volume_lock(id), id, snapshot).await;
        let snapshot_view = snapshot_view
            .map_err(|error| from_kind(error.kind(), redact_for_response(basalt_runtime::error_chain(&error))))?;
        let id_mapping = snapshot_view
            .id_map()
            .filter(|map| map.first_host_id != 0)
            .map_or_else(IdMapping::identity, |map| IdMapping::from_range(map.first_host_id, map.id_count));
        let owners = OwnerMappings { uids: id_mapping.clone(), gids: id_mapping };
        run_blocking("open a snapshot", move || {
            Ok(Root::of_volume(Chroot::open(&snapshot_view.root())?, owners, Some(snapshot_view)))
        })
        .await
    }

    /// Runs `work` on the guest's files, as the guest's root. Also returns the guest's uid and gid mappings.
    async fn run_as_guest_root<T: Send + 'static>(
        &self,
        tree: Tree,
        work: impl FnOnce(&Root) -> io::Result<T> + Send + 'static,
    ) -> Result<(T, Arc<OwnerMappings>), FileError> {
        let root = self.open_root(tree).await?;
        let owners = root.id_mappings();
        let task = run_blocking("guest files", move || {
            let (uid, gid) = root.id_mappings().host_ids_of_root()?;
            identity::act_as(uid, gid, || work(&root))
        });
        Ok((task.await?, owners))
    }
}

async fn run_blocking<T: Send + 'static>(
    name: &'static str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, FileError> {
    let result = spawn_blocking(name, work).await.map_err(|join_error| PortError::Internal(join_error.to_string()))?;
    result.map_err(to_file_error)
}

fn to_file_error(error: io::Error) -> FileError {
    match Errno::from_io_error(&error) {
        Some(Errno::NOENT) => FileError::NotFound,
        Some(Errno::ACCESS | Errno::PERM | Errno::XDEV) => FileError::Permission,
        Some(Errno::EXIST) => FileError::Exists,
        Some(Errno::NOTEMPTY) => FileError::NotEmpty,
        Some(Errno::ISDIR) => FileError::IsDir,
        Some(Errno::NOTDIR) => FileError::NotDir,
        Some(Errno::LOOP) => FileError::Loop,
        Some(Errno::NOSPC) => FileError::NoSpace(None),
        Some(Errno::DQUOT) => FileError::VolumeFull,
        Some(Errno::ROFS) => FileError::ReadOnly,
        Some(Errno::INVAL | Errno::NAMETOOLONG | Errno::TXTBSY | Errno::BUSY | Errno::FBIG) => {
            FileError::Invalid(error.to_string())
        }
        Some(_) => FileError::Other(error.to_string()),
        None if error.kind() == io::ErrorKind::InvalidInput => FileError::Invalid(error.to_string()),
        None => FileError::Other(error.to_string()),
    }
}

fn to_guest_attributes(host_attributes: &Attributes, owners: &OwnerMappings) -> FileAttributes {
    let kind = match host_attributes.kind {
        NodeKind::File => FileKind::File,
        NodeKind::Dir => FileKind::Dir,
        NodeKind::Symlink => FileKind::Symlink,
        NodeKind::Fifo => FileKind::Fifo,
        NodeKind::Socket => FileKind::Socket,
        NodeKind::CharDevice => FileKind::CharDevice,
        NodeKind::BlockDevice => FileKind::BlockDevice,
    };
    FileAttributes {
        kind,
        mode: host_attributes.mode,
        uid: owners.uids.to_guest_or_nobody(host_attributes.uid),
        gid: owners.gids.to_guest_or_nobody(host_attributes.gid),
        size: host_attributes.size,
        link_count: host_attributes.link_count,
        modified_at_secs: host_attributes.modified.0,
    }
}

/// An open file. It stays open even if the guest stops.
struct GuestFile {
    file: Arc<File>,
    root: Arc<Root>,
    /// The storage pool that holds the file, for error messages. `None` if the file is not on the root file system.
    pool: Option<PoolName>,
}

#[async_trait]
impl OpenFile for GuestFile {
    async fn read_at(&self, offset: u64, length: usize) -> Result<Bytes, FileError> {
        let file = Arc::clone(&self.file);
        let read = move || {
            let mut data = vec![0; length];
            let mut filled_bytes = 0;
            while filled_bytes < length {
                match file.read_at(&mut data[filled_bytes..], offset.saturating_add(filled_bytes as u64)) {
                    Ok(0) => break,
                    Ok(count) => filled_bytes += count,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            }
            data.truncate(filled_bytes);
            Ok(Bytes::from(data))
        };
        run_blocking("read a guest's file", read).await
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), FileError> {
        let file = Arc::clone(&self.file);
        let result = run_blocking("write a guest's file", move || file.write_all_at(&bytes, offset)).await;
        result.map_err(|error| match error {
            FileError::NoSpace(_) => FileError::NoSpace(self.pool.clone()),
            other => other,
        })
    }

    async fn attributes(&self) -> Result<FileAttributes, FileError> {
        let file = Arc::clone(&self.file);
        let root = Arc::clone(&self.root);
        let stat = move || Ok(to_guest_attributes(Node::of_file(&file)?.attributes(), &root.id_mappings()));
        run_blocking("look at a guest's file", stat).await
    }

    async fn set_attributes(&self, changes: SetAttributes) -> Result<(), FileError> {
        let file = Arc::clone(&self.file);
        let root = Arc::clone(&self.root);
        let change = move || {
            let (uid, gid) = root.id_mappings().host_ids_of_root()?;
            identity::act_as(uid, gid, || root.set_attributes(&Node::of_file(&file)?, changes))
        };
        run_blocking("change a guest's file", change).await
    }

    async fn sync(&self) -> Result<(), FileError> {
        let file = Arc::clone(&self.file);
        run_blocking("sync a guest's file", move || file.sync_all()).await
    }

    /// Whether the file can be replaced by a new one without loss: it has one name, no extended attributes, and an
    /// owner that the guest's root may act as.
    async fn has_no_links_or_xattrs(&self) -> bool {
        let file = Arc::clone(&self.file);
        let root = Arc::clone(&self.root);
        let examine = move || {
            let node = Node::of_file(&file)?;
            // A replacement file could not get an owner that is not in the guest's id map.
            Ok(root.check_may_act_as_owner(&node).is_ok()
                && node.attributes().link_count == 1
                && node.xattr_names()?.is_empty())
        };
        run_blocking("look at a guest's file", examine).await.unwrap_or(false)
    }
}

/// An open directory listing.
struct GuestDirectory {
    listing: Arc<Mutex<Listing>>,
    id_mappings: Arc<OwnerMappings>,
}

#[async_trait]
impl OpenDir for GuestDirectory {
    async fn next(&mut self, count: usize) -> Result<Vec<FileEntry>, FileError> {
        let listing = Arc::clone(&self.listing);
        let owners = Arc::clone(&self.id_mappings);
        let list = move || {
            let entries = listing.lock().next_entries(count)?;
            let to_file_entry = |(name, host_attributes): (OsString, Attributes)| FileEntry {
                name,
                attributes: to_guest_attributes(&host_attributes, &owners),
            };
            Ok(entries.into_iter().map(to_file_entry).collect())
        };
        run_blocking("list a guest's directory", list).await
    }
}

#[async_trait]
impl Files for NodeFiles {
    async fn stat(&self, tree: Tree, path: &Path, follow_symlink: bool) -> Result<FileAttributes, FileError> {
        let path = path.to_owned();
        let (node, owners) = self.run_as_guest_root(tree, move |root| root.open_entry(&path, follow_symlink)).await?;
        Ok(to_guest_attributes(node.attributes(), &owners))
    }

    async fn set_attributes(&self, tree: Tree, path: &Path, changes: SetAttributes) -> Result<(), FileError> {
        let path = path.to_owned();
        let follow_symlink = true;
        self.run_as_guest_root(tree, move |root| root.set_attributes(&root.open_entry(&path, follow_symlink)?, changes))
            .await
            .map(|_| ())
    }

    async fn open(&self, tree: Tree, path: &Path, options: OpenOptions) -> Result<Arc<dyn OpenFile>, FileError> {
        let path = path.to_owned();
        let root = self.open_root(tree).await?;
        let pool = self.pool_of(tree);
        let open = move || {
            let (uid, gid) = root.id_mappings().host_ids_of_root()?;
            let file = identity::act_as(uid, gid, || root.open(&path, options))?;
            let pool = if pool.is_some() && root.is_on_root_file_system(&file) { pool } else { None };
            Ok(GuestFile { file: Arc::new(file), root: Arc::new(root), pool })
        };
        Ok(Arc::new(run_blocking("open a guest's file", open).await?))
    }

    async fn open_dir(&self, tree: Tree, path: &Path) -> Result<Box<dyn OpenDir>, FileError> {
        let path = path.to_owned();
        let (listing, owners) = self.run_as_guest_root(tree, move |root| root.list(&path)).await?;
        Ok(Box::new(GuestDirectory { listing: Arc::new(Mutex::new(listing)), id_mappings: owners }))
    }

    async fn mkdir(&self, tree: Tree, path: &Path, mode: u32) -> Result<(), FileError> {
        let path = path.to_owned();
        self.run_as_guest_root(tree, move |root| {
            root.open_writable_parent(&path).and_then(|(directory, name)| directory.mkdir(&name, mode))
        })
        .await
        .map(|_| ())
    }

    async fn remove_file(&self, tree: Tree, path: &Path) -> Result<(), FileError> {
        let path = path.to_owned();
        self.run_as_guest_root(tree, move |root| {
            root.open_writable_parent(&path).and_then(|(directory, name)| directory.unlink(&name))
        })
        .await
        .map(|_| ())
    }

    async fn remove_dir(&self, tree: Tree, path: &Path) -> Result<(), FileError> {
        let path = path.to_owned();
        self.run_as_guest_root(tree, move |root| {
            root.open_writable_parent(&path).and_then(|(directory, name)| directory.rmdir(&name))
        })
        .await
        .map(|_| ())
    }

    async fn rename(&self, tree: Tree, from: &Path, to: &Path, replace: bool) -> Result<(), FileError> {
        let from = from.to_owned();
        let to = to.to_owned();
        let rename = move |root: &Root| {
            let (old_directory, name) = root.open_writable_parent(&from)?;
            let (new_directory, new_name) = root.open_writable_parent(&to)?;
            old_directory.rename(&name, &new_directory, &new_name, replace)
        };
        self.run_as_guest_root(tree, rename).await.map(|_| ())
    }

    async fn symlink(&self, tree: Tree, target: &Path, path: &Path) -> Result<(), FileError> {
        let target = target.to_owned();
        let path = path.to_owned();
        let link = move |root: &Root| {
            root.open_writable_parent(&path).and_then(|(directory, name)| directory.symlink(&name, &target))
        };
        self.run_as_guest_root(tree, link).await.map(|_| ())
    }

    async fn hard_link(&self, tree: Tree, existing_path: &Path, path: &Path) -> Result<(), FileError> {
        let existing_path = existing_path.to_owned();
        let path = path.to_owned();
        let link = move |root: &Root| {
            let (old_directory, name) = root.open_writable_parent(&existing_path)?;
            let (new_directory, link_name) = root.open_writable_parent(&path)?;
            root.check_may_act_as_owner(&old_directory.entry(&name)?)?;
            old_directory.hard_link(&name, &new_directory, &link_name)
        };
        self.run_as_guest_root(tree, link).await.map(|_| ())
    }

    async fn readlink(&self, tree: Tree, path: &Path) -> Result<PathBuf, FileError> {
        let path = path.to_owned();
        let follow_symlink = false;
        Ok(self.run_as_guest_root(tree, move |root| root.open_entry(&path, follow_symlink)?.link_target()).await?.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_volume_is_not_a_full_pool() {
        assert!(matches!(to_file_error(Errno::DQUOT.into()), FileError::VolumeFull));
        assert!(matches!(to_file_error(Errno::NOSPC.into()), FileError::NoSpace(None)));
    }
}
