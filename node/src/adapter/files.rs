//! Access to the files of this member's guests and storage volumes. The host accesses those of containers and volumes
//! directly, and those of virtual machines through the guest agent. A `Tree` selects whose files are accessed: those of
//! an instance, a storage volume or a snapshot.

// Refuses writes to storage volumes that are about to be replaced or moved.
mod kept;
// Refuses access to paths of a stopped container that lie on its disk devices, which are not mounted.
mod unmounted;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use basalt_agent::guest::files::NodeFiles;
use basalt_driver::Drivers;
use basalt_migration::pause_lock::PauseLocks;
use basalt_model::Cluster;
use basalt_model::instance::Kind;
use basalt_port::PortError;
use basalt_port::files::{
    ByteStream, FileAttributes, FileError, FileServers, Files, OpenDir, OpenFile, OpenOptions, SetAttributes, Tree,
};
use basalt_sftp::client::ServedFiles;

use self::kept::{CheckedFile, check_writable};
use super::guests;

/// Forwards each call to the implementation for volumes, or for the guest's kind.
#[derive(Debug)]
pub struct AllFiles {
    /// Direct access to the files of containers, and also to those of storage volumes and snapshots.
    containers: NodeFiles,
    /// Access to the files of virtual machines, which their guest agents serve over SFTP.
    vms: ServedFiles<GuestAgents>,
}

impl AllFiles {
    pub fn new(containers: NodeFiles, pause_locks: Arc<PauseLocks>) -> Self {
        let cluster = containers.cluster.clone();
        let drivers = containers.drivers.clone();
        let vms = ServedFiles(GuestAgents { cluster, drivers, pause_locks });
        Self { containers, vms }
    }

    fn files_for(&self, tree: Tree, path: &Path) -> Result<&dyn Files, FileError> {
        let Tree::Instance(id) = tree else { return Ok(&self.containers) };
        let view = self.containers.cluster.view();
        let instance = view.instances.get(&id).ok_or_else(|| PortError::NotFound("Instance".into()))?;
        match instance.spec.kind {
            Kind::Container => {
                unmounted::check(&view, instance, path)?;
                Ok(&self.containers)
            }
            Kind::VirtualMachine => Ok(&self.vms),
        }
    }

    /// Like [`Self::files_for`], but first checks that the tree may be modified.
    fn writable_files_for(&self, tree: Tree, path: &Path) -> Result<&dyn Files, FileError> {
        if matches!(tree, Tree::Snapshot(..)) {
            return Err(FileError::ReadOnly);
        }
        check_writable(&*self.containers.cluster, tree)?;
        self.files_for(tree, path)
    }
}

/// The guest agents of virtual machines, reached through their drivers.
#[derive(Debug)]
struct GuestAgents {
    cluster: Arc<dyn Cluster>,
    drivers: Drivers,
    /// Tracks the guests that this member has paused for its own work, such as a migration.
    pause_locks: Arc<PauseLocks>,
}

#[async_trait]
impl FileServers for GuestAgents {
    async fn connect(&self, tree: Tree) -> Result<Box<dyn ByteStream>, PortError> {
        let Tree::Instance(id) = tree else {
            return Err(PortError::Invalid("no agent serves the files of a storage volume".into()));
        };
        let view = self.cluster.view();
        let instance = view.instances.get(&id).ok_or_else(|| PortError::NotFound("Instance".into()))?;
        let files = self.drivers.for_instance(instance).and_then(|driver| driver.files());
        let files =
            files.ok_or_else(|| PortError::Invalid("this kind of instance does not support file access".into()))?;
        // Retries if this member has paused the guest meanwhile.
        self.pause_locks.retry_after_pause(id, || files.sftp(id)).await.map_err(guests::to_port_error)
    }
}

#[async_trait]
impl Files for AllFiles {
    async fn stat(&self, tree: Tree, path: &Path, follow_symlinks: bool) -> Result<FileAttributes, FileError> {
        self.files_for(tree, path)?.stat(tree, path, follow_symlinks).await
    }

    async fn set_attributes(&self, tree: Tree, path: &Path, attributes: SetAttributes) -> Result<(), FileError> {
        self.writable_files_for(tree, path)?.set_attributes(tree, path, attributes).await
    }

    async fn open(&self, tree: Tree, path: &Path, options: OpenOptions) -> Result<Arc<dyn OpenFile>, FileError> {
        if !(options.write || options.append || options.truncate || options.create_mode.is_some()) {
            return self.files_for(tree, path)?.open(tree, path, options).await;
        }
        let file = self.writable_files_for(tree, path)?.open(tree, path, options).await?;
        // `CheckedFile` repeats `check_writable` for later writes, because the file may stay open for a long time.
        Ok(Arc::new(CheckedFile { file, tree, cluster: Arc::clone(&self.containers.cluster) }))
    }

    async fn open_dir(&self, tree: Tree, path: &Path) -> Result<Box<dyn OpenDir>, FileError> {
        self.files_for(tree, path)?.open_dir(tree, path).await
    }

    async fn mkdir(&self, tree: Tree, path: &Path, mode: u32) -> Result<(), FileError> {
        self.writable_files_for(tree, path)?.mkdir(tree, path, mode).await
    }

    async fn remove_file(&self, tree: Tree, path: &Path) -> Result<(), FileError> {
        self.writable_files_for(tree, path)?.remove_file(tree, path).await
    }

    async fn remove_dir(&self, tree: Tree, path: &Path) -> Result<(), FileError> {
        self.writable_files_for(tree, path)?.remove_dir(tree, path).await
    }

    async fn rename(&self, tree: Tree, from: &Path, to: &Path, replace: bool) -> Result<(), FileError> {
        // This call only checks that `from` may be accessed.
        self.files_for(tree, from)?;
        self.writable_files_for(tree, to)?.rename(tree, from, to, replace).await
    }

    async fn symlink(&self, tree: Tree, target: &Path, path: &Path) -> Result<(), FileError> {
        self.writable_files_for(tree, path)?.symlink(tree, target, path).await
    }

    async fn hard_link(&self, tree: Tree, existing_path: &Path, path: &Path) -> Result<(), FileError> {
        // This call only checks that `existing_path` may be accessed.
        self.files_for(tree, existing_path)?;
        self.writable_files_for(tree, path)?.hard_link(tree, existing_path, path).await
    }

    async fn readlink(&self, tree: Tree, path: &Path) -> Result<PathBuf, FileError> {
        self.files_for(tree, path)?.readlink(tree, path).await
    }

    /// Has a VM's guest sync the replacement file, and copy the extended attributes of the existing file to it. Returns
    /// whether renaming the replacement over the existing file would then change only the content.
    async fn prepare_replacement(&self, tree: Tree, existing_path: &Path, replacement_path: &Path) -> bool {
        let Tree::Instance(id) = tree else { return false };
        let view = self.containers.cluster.view();
        let driver = view.instances.get(&id).and_then(|instance| self.containers.drivers.for_instance(instance));
        let Some(files) = driver.and_then(|driver| driver.files()) else { return false };
        let root = Path::new("/");
        match (root.join(existing_path).to_str(), root.join(replacement_path).to_str()) {
            (Some(existing_path), Some(replacement_path)) => {
                files.prepare_replacement(id, existing_path, replacement_path).await
            }
            // The guest agent takes the arguments of a command as UTF-8 text.
            (None, _) | (_, None) => false,
        }
    }
}
